//! Storage tests: a model test, torn tails at every byte, crashes at every disk operation, and the counterexamples of the contracts.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "readers beside the writer, real files")]

use std::path::{Path, PathBuf};

use base::disk::VirtualDisk;
use base::random::SplitMix64;
use bytes::Bytes;
use protocol::format::{ClusterIdentity, HardState, Member};
use protocol::{Chain, ClusterId, Entry, EntryId, EntryKind, Incarnation, Index, NodeId, Term};

use super::*;

mod crash;
mod end_marks;
mod live_copies;
mod log_rules;
mod meta_rules;
mod model;
mod preparation;
mod real_disk;
mod recycling;
mod torn;

const CLUSTER: ClusterId = ClusterId(77);
const NODE: NodeId = NodeId(2);
const DIR: &str = "/node";
const SEGMENT: u64 = 5 * 4096;

/// A virtual disk with one node's data directory, and the expected contents of its log.
struct Rig {
    disk: VirtualDisk,
    options: Options,
    wal: Option<Wal>,
    /// The entries pushed so far.
    entries: Vec<Entry>,
    /// The number of times the log has been opened. Seeds the salts.
    starts: u64,
}

impl Rig {
    /// A node of a formed cluster, with an empty log.
    fn new() -> Rig {
        let mut rig = Rig::on(VirtualDisk::new());
        let recovered = rig.open().unwrap();
        assert_eq!((recovered.last, recovered.meta.identity), (Position::default(), None));
        rig.form();
        rig
    }

    /// A node of a formed cluster whose further segments have this size.
    fn with_segments_of(bytes: u64) -> Rig {
        let mut rig = Rig::new();
        rig.options.segment_bytes = bytes;
        rig.reopen();
        rig
    }

    fn on(disk: VirtualDisk) -> Rig {
        let options = Options { segment_bytes: SEGMENT, tail_bytes: 1 << 20, ..Options::new(NODE, 0) };
        Rig { disk, options, wal: None, entries: Vec::new(), starts: 0 }
    }

    /// A node that is not started yet, on a copy of the disk with its page cache. It will draw other salts.
    fn copy(&self) -> Rig {
        Rig {
            disk: self.disk.duplicate(),
            options: self.options.clone(),
            wal: None,
            entries: self.entries.clone(),
            starts: self.starts + 50,
        }
    }

    /// The disk as a process sees it.
    fn files(&self) -> Disk {
        Disk::virtual_(self.disk.clone())
    }

    fn form(&mut self) {
        self.wal().push(None, Some(&identity()), &[]).unwrap();
        self.commit();
    }

    fn commit(&mut self) -> Synced {
        self.wal().commit().unwrap()
    }

    fn wal(&mut self) -> &mut Wal {
        self.wal.as_mut().expect("it is open")
    }

    /// Simulates a restart: closes the log, if it is open, and opens it again.
    fn open(&mut self) -> Result<Recovered, WalError> {
        self.wal = None;
        self.starts += 1;
        let options = Options { random: self.starts * 1_000_003, ..self.options.clone() };
        let (wal, recovered) = Wal::open(&self.files(), Path::new(DIR), options)?;
        self.wal = Some(wal);
        Ok(recovered)
    }

    /// Restarts, and compares the recovered log with the expected entries.
    fn reopen(&mut self) -> Recovered {
        let recovered = self.open().unwrap();
        self.check(&recovered);
        recovered
    }

    /// Restarts, and checks that the data directory is refused with a message that contains `why`.
    #[track_caller]
    fn assert_refused(&mut self, why: &str) {
        let error = self.open().unwrap_err();
        assert_eq!(error.exit_code(), 78, "{error}");
        assert!(error.to_string().contains(why), "{error}");
    }

    /// The position of the expected entry with this index.
    fn position(&self, index: usize) -> Position {
        self.entries[index - 1].header.position()
    }

    /// Creates the entry after index `after` and records it as expected, replacing any later entries. Does not push it.
    fn next(&mut self, after: u64, term: u64, body: &[u8]) -> Entry {
        self.entries.truncate(after as usize);
        let entry = entry(self.entries.last(), term, body);
        self.entries.push(entry.clone());
        entry
    }

    /// Pushes one entry after index `after`.
    fn push(&mut self, after: u64, term: u64, body: &[u8]) {
        let entry = self.next(after, term, body);
        self.wal().push(None, None, &[entry]).unwrap();
    }

    /// Retries the commit with a little more free space each time. Returns the number of failed attempts.
    fn commit_when_there_is_space(&mut self) -> u32 {
        for refused in 0.. {
            match self.wal().commit() {
                Ok(_) => return refused,
                Err(error) => assert!(error.is_no_space(), "{error}"),
            }
            self.disk.set_free_space(Some(5_000 * u64::from(refused + 1)));
        }
        unreachable!("it fits some day")
    }

    /// Pushes one entry at the end and commits.
    fn append(&mut self, term: u64, body: &[u8]) {
        self.push(self.entries.len() as u64, term, body);
        self.commit();
    }

    /// Writes entries of 100 bytes after each of these indexes, as one group.
    fn write_group(&mut self, after: std::ops::Range<u64>, term: u64) {
        after.for_each(|index| self.push(index, term, &[term as u8; 100]));
        self.commit();
    }

    /// Takes the oldest segment out of the log if compaction covers it. Returns false if there was nothing to do.
    fn remove_oldest(&mut self) -> bool {
        self.wal().release_covered();
        self.wal().preparer.recycler().step().unwrap()
    }

    fn check(&mut self, recovered: &Recovered) {
        let entries = self.entries.clone();
        check_recovered(recovered, &entries);
        let reader = self.wal().reader();
        assert_eq!(read_all(&reader, 1000), entries);
    }

    fn file(name: &str) -> PathBuf {
        Path::new(DIR).join(name)
    }

    fn segment_path(sequence: u64) -> PathBuf {
        Rig::file(&segment::file_name(sequence))
    }

    /// The segment and offset of the next record.
    fn end(&mut self) -> record::FilePosition {
        self.wal().writer.as_ref().unwrap().end()
    }
}

fn check_recovered(recovered: &Recovered, entries: &[Entry]) {
    assert_eq!(recovered.last, entries.last().map_or(recovered.base, |entry| entry.header.position()));
    let mut runs: Vec<(Term, Index)> = Vec::new();
    for entry in entries {
        if runs.last().map(|run| run.0) != Some(entry.header.id.term) {
            runs.push((entry.header.id.term, entry.header.id.index));
        }
    }
    assert_eq!(recovered.runs, runs);
    assert!(recovered.tail.len() <= entries.len());
    assert_eq!(recovered.tail, entries[entries.len() - recovered.tail.len()..]);
    assert_eq!(recovered.tail.is_empty(), entries.is_empty());
}

/// All entries from index 1 on, read in pieces.
fn read_all(reader: &LogReader, bytes_max: usize) -> Vec<Entry> {
    let mut entries: Vec<Entry> = Vec::new();
    loop {
        let before = entries.last().map(|entry| (entry.header.id, entry.header.chain));
        let (previous, chain) = before.unwrap_or((EntryId::default(), Chain::origin(CLUSTER)));
        match reader.read(previous.index.next(), bytes_max, previous, Some(chain)).unwrap() {
            ReadResult::Entries(more) => entries.extend(more),
            ReadResult::Mismatch => return entries,
            ReadResult::Compacted => panic!("nothing was compacted"),
        }
    }
}

fn identity() -> ClusterIdentity {
    let member = |id| Member {
        id: NodeId(id),
        incarnation: Incarnation(id.into()),
        client_address: format!("node{id}:7400"),
        peer_address: format!("node{id}:7401"),
    };
    ClusterIdentity { cluster: CLUSTER, members: (0..3).map(member).collect() }
}

fn entry(previous: Option<&Entry>, term: u64, body: &[u8]) -> Entry {
    let before = previous.map_or_else(|| Position::origin(CLUSTER), |entry| entry.header.position());
    let kind = if body.is_empty() { EntryKind::Noop } else { EntryKind::Command };
    Entry::after(&before, Term(term), kind, body.to_vec())
}

fn voted(term: u64, vote: Option<u32>) -> HardState {
    HardState { term: Term(term), vote: vote.map(NodeId), lease_span_us: 0 }
}
