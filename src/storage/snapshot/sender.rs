//! Serves a snapshot to other nodes, and rechecks a snapshot whose transfers keep failing.

use std::path::PathBuf;
use std::sync::Arc;

use base::disk::File;
use kv::snapshot::Piece;
use protocol::{Index, NodeId};

use super::error::READ;
use super::reader::SnapshotReader;
use super::{SnapshotError, Snapshots, Summary};
use crate::limits;

/// Detects a member that keeps fetching a snapshot from the first byte. Interrupted transfers resume, so starting over means that either
/// this node's file is damaged, or the member's disk is full or failing. This node verifies its file to find out which.
#[derive(Debug, Default)]
pub struct Rechecks {
    /// For each member, the snapshot that it last started to fetch, and the number of attempts. Only members can fetch, so the list is short.
    begun: Vec<(NodeId, Index, u32)>,
    checking: Option<Checking>,
}

/// A snapshot file being verified.
#[derive(Debug)]
struct Checking {
    member: NodeId,
    last: Index,
    reader: SnapshotReader,
    _held: Arc<()>,
}

/// The result of verifying a suspect snapshot.
#[derive(Debug)]
pub struct Checked {
    /// The member whose repeated fetches triggered the check.
    pub member: NodeId,
    /// The snapshot's last index.
    pub last: Index,
    /// The error, if the file is damaged or unreadable.
    pub result: Result<(), SnapshotError>,
}

impl Rechecks {
    /// Records that a member starts fetching the snapshot at `last` from its first byte. If the member has reached the limit of attempts,
    /// resets its count and starts verifying the file, unless a check is already running.
    pub fn begun(&mut self, snapshots: &Snapshots, member: NodeId, last: Index) {
        if !self.count(member, last) || self.checking.is_some() {
            return;
        }
        // A snapshot that has been removed meanwhile needs no check.
        let Ok(kept) = snapshots.find(last) else { return };
        if let Ok(reader) = SnapshotReader::open(&snapshots.disk, kept.path.clone()) {
            self.checking = Some(Checking { member, last, reader, _held: kept.senders.clone() });
        }
    }

    /// Counts one attempt. Returns true, and resets the count, if the limit is reached.
    fn count(&mut self, member: NodeId, last: Index) -> bool {
        let place = self.begun.iter().position(|(node, ..)| *node == member).unwrap_or_else(|| {
            self.begun.push((member, last, 0));
            self.begun.len() - 1
        });
        let (_, index, times) = &mut self.begun[place];
        *times = if *index == last { *times + 1 } else { 1 };
        *index = last;
        let is_over_limit = *times >= limits::SNAPSHOT_FETCH_STARTS_MAX;
        if is_over_limit {
            *times = 0;
        }
        is_over_limit
    }

    pub fn is_checking(&self) -> bool {
        self.checking.is_some()
    }

    /// Verifies one more piece of the file. Returns the number of bytes read, and the result if the check has finished.
    pub fn step(&mut self) -> (u64, Option<Checked>) {
        let Some(Checking { member, last, reader, .. }) = &mut self.checking else { return (0, None) };
        let (member, last, before) = (*member, *last, reader.offset());
        let result = match reader.next() {
            Ok(Piece::End(_)) => Ok(()),
            Ok(_) => return (reader.offset() - before, None),
            Err(error) => Err(error),
        };
        self.checking = None;
        (0, Some(Checked { member, last, result }))
    }
}

/// A snapshot being served to other nodes. It stays readable even after newer snapshots have replaced it.
#[derive(Debug)]
pub struct SnapshotSender {
    file: File,
    path: PathBuf,
    summary: Summary,
    /// Lets [`Snapshots::held_bytes`] count the file.
    _held: Arc<()>,
}

impl SnapshotSender {
    pub fn open(snapshots: &Snapshots, index: Index) -> Result<Self, SnapshotError> {
        let kept = snapshots.find(index)?;
        let file = snapshots.disk.open_to_read(&kept.path).map_err(SnapshotError::io("open", &kept.path))?;
        Ok(Self { file, path: kept.path.clone(), summary: kept.summary, _held: kept.senders.clone() })
    }

    pub fn summary(&self) -> Summary {
        self.summary
    }

    /// Reads up to `max` bytes at `offset`. The result is shorter only at the end of the file. The receiver verifies the bytes, so they are not
    /// checked here.
    pub fn read_at(&self, offset: u64, max: usize) -> Result<Vec<u8>, SnapshotError> {
        let left = self.summary.bytes.saturating_sub(offset);
        let mut bytes = vec![0; max.min(usize::try_from(left).unwrap_or(max))];
        if !bytes.is_empty() {
            self.file.read_once_at(offset, &mut bytes).map_err(SnapshotError::io(READ, &self.path))?;
        }
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_fetches_from_the_start_trigger_a_check() {
        let mut rechecks = Rechecks::default();
        let mut begin = |member, last| rechecks.count(NodeId(member), Index(last));
        for _ in 0..2 {
            for _ in 1..limits::SNAPSHOT_FETCH_STARTS_MAX {
                assert!(!begin(1, 10) && !begin(2, 10));
            }
            assert!(begin(1, 10) && begin(2, 10), "each member is counted by itself");
        }
        for last in 10..100 {
            assert!(!begin(1, last), "another one each time");
        }
    }
}
