//! The end mark: a record outside the segments of how far the log reaches (C-200). Without it, a log that has lost its
//! last file or its last sector looks like a shorter log.
//!
//! Every mark that was ever written stays true, so the file may be outdated, damaged or missing, and earlier releases
//! may ignore it. They move and delete it with the segments, because of its name.
//!
//! A mark is true of the directory in which it was written. A tool that copies a running node's files reads them at
//! different moments, so its copy of the mark can be ahead of its copy of the log. A running node therefore adds the id
//! of the mark's own file, and a mark that has another id refuses no start (C-225). It only restricts the node's vote
//! (`live_copy.rs`). The mark of a clean stop has no id, because no file changes after it. A node replaces that mark as
//! soon as it runs again.
//!
//! | offset | size | field |
//! |---|---|---|
//! | 0 | 8 | magic `RKVEND\r\n` |
//! | 8 | 16 | cluster id and incarnation |
//! | 24 | 16 | segment and offset up to which the log was synced |
//! | 40 | 24 | the last entry at that point: term, index, chain |
//! | 64 | 8 | the term that the node led when it stopped there, or 0 |
//! | 72 | 8 | CRC-32C of the above |
//! | 80 | 16 | only from a running node: the inode number of this file, and the time of its creation |
//! | 96 | 8 | only from a running node: CRC-32C of the above |
//! | 104 | 16 | the last entry that the node knew to be committed: term, index (C-284) |
//! | 120 | 8 | the node's term |
//! | 128 | 8 | 1 if the node has refused a leader that lacks committed entries, or else 0 |
//! | 136 | 8 | the index at which the committed entry's term began, or 0 if that is unknown |
//! | 144 | 8 | CRC-32C of the above |
//!
//! Zeroes fill the rest of the page. Version 0.6.0 reads 80 bytes and version 0.9.0 reads 104, and each writes zeroes
//! after them.
#![forbid(unsafe_code)]

use std::io;
use std::path::Path;

use base::disk::{self, Disk, File, FileId, PAGE_BYTES};
use byteorder::{ByteOrder, LittleEndian};
use protocol::{Chain, EntryId, Index, Position, Term};

use super::record::{FilePosition, Owner};
use super::tip::Tip;
use super::{Meta, WalError, segment};
use crate::limits::TERM_MAX;

pub(super) const NAME: &str = "log-end.mark";
const MAGIC: u64 = u64::from_le_bytes(*b"RKVEND\r\n");
const WORDS: usize = 9;
const FILE_ID_AT: usize = 8 * WORDS + CHECKSUM_BYTES;
const COMMIT_AT: usize = FILE_ID_AT + 16 + CHECKSUM_BYTES;
const BYTES: usize = COMMIT_AT + 40 + CHECKSUM_BYTES;
const CHECKSUM_BYTES: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EndMark {
    pub(super) synced_to: FilePosition,
    pub(super) last: EntryId,
    pub(super) chain: Chain,
    pub(super) occasion: Occasion,
    pub(super) commit: Commit,
    /// The node's term. Only the leaders of this and later terms are sure to have the committed entry.
    pub(super) term: Term,
}

/// What a node remembers of its commit index across a restart (C-284).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Commit {
    /// The last entry that is known to be committed. Later ones may be committed too.
    pub entry: EntryId,
    /// The index at which that entry's term began, if it is known. The log loses it at a compaction.
    pub term_start: Option<Index>,
    /// The node has refused a leader that lacks committed entries, and has followed none since.
    pub is_refusing: bool,
}

impl Commit {
    /// Moves on to the entry at `index`, if that is a later one in the log.
    pub(super) fn advance(&mut self, index: Index, tip: &Tip) {
        let Some(term) = tip.term_at(index).filter(|_| index > self.entry.index) else { return };
        if term != self.entry.term || self.term_start.is_none() {
            self.term_start = tip.start_of(term);
        }
        self.entry = EntryId { term, index };
    }
}

/// The state of the node that has written a mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Occasion {
    Running,
    /// The node stopped cleanly, as the leader of this term if there is one. A mark of 0.6.0 is read as such a mark.
    Stop {
        led: Option<Term>,
    },
}

/// The evidence outside the segments of how far the log has reached.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct EndEvidence {
    pub(super) mark: Option<EndMark>,
    /// The last entry in the node's safety copy (C-201).
    pub(super) copied: Option<EntryId>,
    /// A running node wrote the mark into another file, so this directory is a *live copy* (C-225).
    pub(super) is_live_copy: bool,
}

impl EndEvidence {
    /// Reads the mark, unless it is missing, damaged, or about another log.
    pub(super) fn read(
        disk: &Disk,
        dir: &Path,
        owner: Owner,
        copied: Option<EntryId>,
    ) -> Result<EndEvidence, WalError> {
        let (mark, is_live_copy) = EndMark::read(disk, &dir.join(NAME), owner)?.unzip();
        Ok(EndEvidence { mark, copied, is_live_copy: is_live_copy == Some(true) })
    }

    /// The evidence by which a start is refused. The safety copy stays in it: even a live copy must not start behind
    /// that file, which the next start would take for a sign of loss.
    pub(super) fn for_start(self) -> EndEvidence {
        EndEvidence { mark: self.mark.filter(|_| !self.is_live_copy), ..self }
    }

    /// Fails if a log whose records end at `end`, with the entry `last`, has lost some.
    pub(super) fn check(&self, dir: &Path, end: FilePosition, last: Index) -> Result<(), WalError> {
        if let Some(mark) = self.mark.filter(|mark| end < mark.synced_to) {
            return Err(if self.is_live_copy { mark.ahead_of_copy(dir) } else { mark.ahead_of_log(dir) });
        }
        match self.copied.filter(|copied| copied.index > last) {
            Some(copied) => Err(WalError::BehindSafetyCopy { dir: dir.to_owned(), last, copied: copied.index }),
            None => Ok(()),
        }
    }

    /// The mark's commit, unless the log or the meta files contradict it. The files of a live copy may be older than
    /// the mark, and an earlier version may have replaced entries and died before it wrote its own mark.
    pub(super) fn commit(&self, tip: &Tip, meta: &Meta) -> Commit {
        let Some(EndMark { commit, term, .. }) = self.mark else { return Commit::default() };
        let is_compacted = commit.entry.index < tip.base.id.index;
        let is_in_log = is_compacted || tip.term_at(commit.entry.index) == Some(commit.entry.term);
        if is_in_log && term <= meta.hard_state.term { commit } else { Commit::default() }
    }

    pub(super) fn newest(&self) -> Option<EntryId> {
        self.mark.map(|mark| mark.last).max(self.copied)
    }
}

impl EndMark {
    /// Returns the mark in this file, and whether a running node has written it into another file.
    pub(super) fn read(disk: &Disk, path: &Path, owner: Owner) -> Result<Option<(EndMark, bool)>, WalError> {
        let mut bytes = [0; BYTES];
        let read = |file: File| file.read_at(0, &mut bytes).and_then(|()| file.id());
        let file = match disk.open_to_read(path).and_then(read) {
            Ok(file) => file,
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof) => {
                return Ok(None);
            }
            Err(error) if disk::is_unreadable(&error) => return Ok(None),
            Err(error) => return Err(WalError::io("read", path)(error)),
        };
        let is_other = |written_into: Option<FileId>| written_into.is_some_and(|original| !original.matches(file));
        Ok(EndMark::decode(&bytes, owner).map(|(mark, written_into)| (mark, is_other(written_into))))
    }

    /// Stores the mark durably. The log does not wait for it on a full disk.
    pub(super) fn write(&self, disk: &Disk, dir: &Path, owner: Owner) -> Result<(), WalError> {
        let path = dir.join(NAME);
        let store = |file: File| file.write_at(0, &self.encode(owner, file.id()?)).and_then(|()| file.sync());
        let create = || disk.create(&path).and_then(store).and_then(|()| disk.sync_dir(dir));
        let stored = match disk.open(&path) {
            Ok(file) if disk.is_only_name(&path, &file) => store(file),
            // A backup that consists of hard links does not get the later segments, so it keeps its mark.
            Ok(_) => disk.unlink(&path).and_then(|()| create()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => create(),
            Err(error) => Err(error),
        };
        match stored {
            Err(error) if disk::is_full(&error) => Ok(()),
            stored => stored.map_err(WalError::io("write", &path)),
        }
    }

    /// Writes the mark over its file without a sync, so that it outlasts at least the process. The next
    /// [`EndMark::write`] reports any error.
    pub(super) fn overwrite(&self, disk: &Disk, path: &Path, owner: Owner) {
        let Some(file) = disk.open(path).ok().filter(|file| disk.is_only_name(path, file)) else { return };
        let _ = file.id().and_then(|id| file.write_at(0, &self.encode(owner, id)));
    }

    fn ahead_of_log(&self, dir: &Path) -> WalError {
        let reason = format!(
            "{} is missing or damaged at its end: {NAME} says that it was synced up to offset {} and entry {}",
            dir.join(segment::file_name(self.synced_to.segment)).display(),
            self.synced_to.offset,
            self.last.index
        );
        let remedy = format!(
            "If this directory was copied while its node ran, remove {NAME}, which accepts the loss of those writes"
        );
        WalError::lost_with_remedy(reason, remedy)
    }

    fn ahead_of_copy(&self, dir: &Path) -> WalError {
        WalError::lost(format!(
            "{} was copied from a node that had not stopped cleanly, and lacks the end of that node's log, which had \
             reached entry {}",
            dir.display(),
            self.last.index
        ))
    }

    /// Whether no entry has followed the mark. A term has one leader, and a restart ends its leadership. Every release
    /// therefore stores a later term in both meta files before it appends again (C-7).
    pub(super) fn is_final(&self, meta: &Meta) -> bool {
        self.occasion == Occasion::Stop { led: Some(meta.hard_state.term) }
    }

    pub(super) fn is_at(&self, position: Position) -> bool {
        self.last == position.id && self.chain == position.chain
    }

    /// Fills a whole page, so that the write need not read a bad sector first.
    fn encode(&self, owner: Owner, file: FileId) -> [u8; PAGE_BYTES as usize] {
        let led = match self.occasion {
            Occasion::Stop { led: Some(term) } => term.0,
            Occasion::Stop { led: None } | Occasion::Running => 0,
        };
        let words: [u64; WORDS] = [
            MAGIC,
            owner.cluster.0,
            owner.incarnation.0,
            self.synced_to.segment,
            self.synced_to.offset,
            self.last.term.0,
            self.last.index.0,
            self.chain.0,
            led,
        ];
        let mut page = [0; _];
        put_last_words(&mut page[..FILE_ID_AT], &words);
        if self.occasion == Occasion::Running {
            put_last_words(&mut page[..COMMIT_AT], &[file.inode, file.born_ns]);
        }
        let Commit { entry, term_start, is_refusing } = self.commit;
        let words = [entry.term.0, entry.index.0, self.term.0, is_refusing.into(), term_start.unwrap_or_default().0];
        put_last_words(&mut page[..BYTES], &words);
        page
    }

    /// Also returns the file into which a running node has written the mark. A mark whose file id is damaged counts in
    /// every copy.
    fn decode(bytes: &[u8; BYTES], owner: Owner) -> Option<(EndMark, Option<FileId>)> {
        let words: [u64; WORDS] = last_words(&bytes[..FILE_ID_AT])?;
        let [magic, cluster, incarnation, segment, offset, term, index, chain, led] = words;
        let is_own = magic == MAGIC && cluster == owner.cluster.0 && incarnation == owner.incarnation.0;
        let file = last_words(&bytes[..COMMIT_AT]).map(|[inode, born_ns]| FileId { inode, born_ns });
        let stop = Occasion::Stop { led: (led > 0).then_some(Term(led)) };
        let [commit_term, commit_index, own_term, is_refusing, term_start] = last_words(bytes).unwrap_or_default();
        let committed = EntryId { term: Term(commit_term), index: Index(commit_index) };
        let term_start = (term_start > 0).then_some(Index(term_start));
        let mark = EndMark {
            synced_to: FilePosition { segment, offset },
            last: EntryId { term: Term(term), index: Index(index) },
            chain: Chain(chain),
            occasion: if file.is_some() { Occasion::Running } else { stop },
            commit: Commit { entry: committed, term_start, is_refusing: is_refusing == 1 },
            term: Term(own_term),
        };
        (is_own && term <= TERM_MAX).then_some((mark, file))
    }
}

/// Ends `bytes` with `words`, and then a checksum of all bytes before it.
fn put_last_words(bytes: &mut [u8], words: &[u64]) {
    let (covered, checksum) = bytes.split_at_mut(bytes.len() - CHECKSUM_BYTES);
    let words_at = covered.len() - size_of_val(words);
    LittleEndian::write_u64_into(words, &mut covered[words_at..]);
    LittleEndian::write_u64(checksum, crc32c::crc32c(covered).into());
}

/// The words before the checksum with which `bytes` end, if that is right.
fn last_words<const N: usize>(bytes: &[u8]) -> Option<[u64; N]> {
    let (covered, checksum) = bytes.split_at(bytes.len() - CHECKSUM_BYTES);
    let mut words = [0; N];
    LittleEndian::read_u64_into(&covered[covered.len() - 8 * N..], &mut words);
    (LittleEndian::read_u64(checksum) == u64::from(crc32c::crc32c(covered))).then_some(words)
}
