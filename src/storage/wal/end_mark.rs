//! The end mark: a record outside the segments of how far the log reaches (C-200). Without it, a log that has lost its
//! last file or its last sector looks like a shorter log.
//!
//! Every mark that was ever written stays true, so the file may be outdated, damaged or missing, and earlier releases
//! may ignore it. They move and delete it with the segments, because of its name.
//!
//! | offset | size | field |
//! |---|---|---|
//! | 0 | 8 | magic `RKVEND\r\n` |
//! | 8 | 16 | cluster id and incarnation |
//! | 24 | 16 | segment and offset up to which the log was synced |
//! | 40 | 24 | the last entry at that point: term, index, chain |
//! | 64 | 8 | the term that the node led when it stopped there, or 0 |
//! | 72 | 8 | CRC-32C of the above |
#![forbid(unsafe_code)]

use std::io;
use std::path::Path;

use base::disk::{self, Disk, File, PAGE_BYTES};
use base::sabotage;
use byteorder::{ByteOrder, LittleEndian};
use protocol::{Chain, EntryId, Index, Position, Term};

use super::record::{FilePosition, Owner};
use super::{segment, Meta, WalError};

pub(super) const NAME: &str = "log-end.mark";
const MAGIC: u64 = u64::from_le_bytes(*b"RKVEND\r\n");
const WORDS: usize = 9;
const CHECKSUM_AT: usize = 8 * WORDS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EndMark {
    pub(super) synced_to: FilePosition,
    pub(super) last: EntryId,
    pub(super) chain: Chain,
    /// The term that the node led when it stopped cleanly at this point.
    pub(super) stopped_in: Option<Term>,
}

/// The evidence outside the segments of how far the log has reached.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reach {
    pub(super) mark: Option<EndMark>,
    /// The last entry in the node's safety copy (C-201).
    pub(super) copied: Option<EntryId>,
}

impl Reach {
    /// Fails if a log whose records end at `end`, with the entry `last`, has lost some.
    pub(super) fn check(&self, dir: &Path, end: FilePosition, last: Index) -> Result<(), WalError> {
        self.mark.map_or(Ok(()), |mark| mark.check(dir, end))?;
        let Some(copied) = self.copied.filter(|copied| copied.index > last) else { return Ok(()) };
        Err(WalError::lost(format!(
            "the log in {} has lost its end: it ends at entry {last}, but the safety copy has entry {}",
            dir.display(),
            copied.index
        )))
    }

    pub(super) fn newest(&self) -> Option<EntryId> {
        self.mark.map(|mark| mark.last).max(self.copied)
    }
}

impl EndMark {
    /// Reads the mark, unless it is missing, damaged, or about another log.
    pub(super) fn read(disk: &Disk, dir: &Path, owner: Owner) -> Result<Option<EndMark>, WalError> {
        let path = dir.join(NAME);
        let mut bytes = [0; CHECKSUM_AT + 8];
        match disk.open_to_read(&path).and_then(|file| file.read_at(0, &mut bytes)) {
            Ok(()) => Ok(EndMark::decode(&bytes, owner)),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof) => Ok(None),
            Err(error) if disk::is_unreadable(&error) => Ok(None),
            Err(error) => Err(WalError::io("read", &path)(error)),
        }
    }

    /// Stores the mark durably. The log does not wait for it on a full disk.
    pub(super) fn write(&self, disk: &Disk, dir: &Path, owner: Owner) -> Result<(), WalError> {
        let path = dir.join(NAME);
        let store = |file: File| file.write_at(0, &self.encode(owner)).and_then(|()| file.sync());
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

    /// Fails if a log whose records end at `end` has lost some.
    fn check(&self, dir: &Path, end: FilePosition) -> Result<(), WalError> {
        if sabotage!(DamageIsCut, end >= self.synced_to, true) {
            return Ok(());
        }
        Err(WalError::lost(format!(
            "{} is missing or damaged at its end: {NAME} says that it was synced up to offset {} and entry {}. If this \
             directory was copied while its node ran, remove {NAME}, which accepts the loss of those writes",
            dir.join(segment::file_name(self.synced_to.segment)).display(),
            self.synced_to.offset,
            self.last.index
        )))
    }

    /// Whether no entry has followed the mark. A term has one leader, and a restart ends its leadership. Every release
    /// therefore stores a later term in both meta files before it appends again (C-7).
    pub(super) fn is_final(&self, meta: &Meta) -> bool {
        self.stopped_in == Some(meta.hard_state.term)
    }

    pub(super) fn is_at(&self, position: Position) -> bool {
        self.last == position.id && self.chain == position.chain
    }

    /// Fills a whole page, so that the write need not read a bad sector first.
    fn encode(&self, owner: Owner) -> Vec<u8> {
        let words: [u64; WORDS] = [
            MAGIC,
            owner.cluster.0,
            owner.incarnation.0,
            self.synced_to.segment,
            self.synced_to.offset,
            self.last.term.0,
            self.last.index.0,
            self.chain.0,
            self.stopped_in.map_or(0, |term| term.0),
        ];
        let mut page = vec![0; PAGE_BYTES as usize];
        let (fields, rest) = page.split_at_mut(CHECKSUM_AT);
        LittleEndian::write_u64_into(&words, fields);
        LittleEndian::write_u64(rest, crc32c::crc32c(fields).into());
        page
    }

    fn decode(bytes: &[u8], owner: Owner) -> Option<EndMark> {
        let (fields, checksum) = bytes.split_at(CHECKSUM_AT);
        let mut words = [0; WORDS];
        LittleEndian::read_u64_into(fields, &mut words);
        let [magic, cluster, incarnation, segment, offset, term, index, chain, stopped_in] = words;
        let is_intact = magic == MAGIC && LittleEndian::read_u64(checksum) == u64::from(crc32c::crc32c(fields));
        let is_own = cluster == owner.cluster.0 && incarnation == owner.incarnation.0;
        (is_intact && is_own).then_some(EndMark {
            synced_to: FilePosition { segment, offset },
            last: EntryId { term: Term(term), index: Index(index) },
            chain: Chain(chain),
            stopped_in: (stopped_in > 0).then_some(Term(stopped_in)),
        })
    }
}
