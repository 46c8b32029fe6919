//! The file of a frozen etcd member, from which a takeover writes a node's first snapshot without loading the state
//! (C-216).

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::disk::{Disk, File};
use protocol::format::Member;
use storage::snapshot::{ForeignChange, ForeignOutline, ForeignWriter, RestorePoint, SnapshotError, Taker};

use super::bolt::{self, Hash, ReadError};
use super::buckets::{self, Contents, Scope};
use super::key_index::KeyIndex;
use super::recent::{Change, RULE_VERSION, RecentChanges};
use super::records::{Record, Records};
use super::{FileError, NodeLimits, Obstacle, unreadable, with_progress};

/// A member's own file that has been checked, and whose state fits the node. The caller holds etcd's lock on it.
pub struct FrozenFile {
    file: File,
    path: PathBuf,
    contents: Contents,
    checksum: u64,
}

impl FrozenFile {
    /// Reads the whole file once, and keeps no value.
    pub fn open(disk: &Disk, path: &Path, limits: &NodeLimits) -> Result<FrozenFile, FileError> {
        let file = disk.open_to_read(path).map_err(FileError::io("open", path))?;
        let bytes = file.size().map_err(FileError::io("read", path))?;
        let read = with_progress(&mut |offset, buffer| file.read_at(offset, buffer), bytes, |read_at| {
            buckets::contents(&mut bolt::File::open(read_at, bytes, Hash::Ignored)?, Scope::WHOLE)
        });
        let mut contents = read.map_err(|error| unreadable(path, error))?;
        contents.obstacles.extend(contents.footprint.obstacles(limits));
        if !contents.obstacles.is_empty() {
            let obstacles = contents.obstacles.into_iter().map(Obstacle::for_server_log).collect();
            return Err(unreadable(path, ReadError::Unsupported(obstacles)));
        }
        Ok(FrozenFile { file, path: path.to_owned(), checksum: contents.checksum(), contents })
    }

    /// Writes the first snapshot of a cluster of `members` into `dir`. Before that, `prepare` writes the node's other
    /// files, given the point at which the cluster begins and the feature level of the state.
    pub fn convert<E: From<FileError> + From<SnapshotError>>(
        self,
        disk: &Disk,
        dir: &Path,
        members: &[Member],
        boot: u64,
        prepare: impl FnOnce(&RestorePoint, u32) -> Result<Taker, E>,
    ) -> Result<(), E> {
        let longest_value = self.contents.longest_value();
        let FrozenFile { file, path, contents: Contents { revision, keys, recent, leases, users, .. }, checksum } =
            self;
        let outline = ForeignOutline::new(revision, &leases, Arc::new(users), longest_value);
        let beginning = outline.continuation(members, checksum);
        let taker = prepare(&beginning, outline.level())?;
        let first = recent.summary().first;
        outline.write_continuation((disk, dir), (&beginning, taker, boot), first, |writer| {
            let mut read_at = |offset, buffer: &mut [u8]| file.read_at(offset, buffer);
            let mut records = Records::new(&mut read_at);
            write_changes::<E>(recent, &mut records, writer, &path)?;
            write_keys::<E>(keys, &mut records, writer, &path)
        })?;
        Ok(())
    }
}

/// The line is equal for two files exactly if their conversions have the same state.
impl fmt::Display for FrozenFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Contents { revision, keys, recent, leases, .. } = &self.contents;
        write!(f, "revision {revision}, keys {}, leases {}, ", keys.count(), leases.len())?;
        write!(f, "history from {} by rule {RULE_VERSION}, checksum {:016x}", recent.summary().first, self.checksum)
    }
}

fn write_changes<E: From<FileError> + From<SnapshotError>>(
    recent: RecentChanges,
    records: &mut Records<'_>,
    writer: &mut ForeignWriter<'_>,
    path: &Path,
) -> Result<(), E> {
    let mut replaced = Vec::with_capacity(recent.changes().len());
    replaced.extend(recent.changes().iter().filter_map(|change| change.replaced).map(|extent| extent.offset));
    replaced.sort_unstable();
    let extents = |change: &Change| [change.extent].into_iter().chain(change.replaced);
    let write = |changes: &[Change], records: &[Record<'_>]| {
        let mut records = records.iter();
        let mut next = || records.next().expect("each extent has a record");
        writer.changes(changes.iter().map(|change| {
            let record = next();
            ForeignChange {
                key: record.key,
                revision: change.revision,
                written: (!change.is_removal).then_some(record.version),
                replaced: change.replaced.map(|_| next().version),
                is_current: replaced.binary_search(&change.extent.offset).is_err(),
            }
        }))
    };
    Ok(records.visit(recent.changes(), extents, write).map_err(|error| unreadable(path, error))??)
}

fn write_keys<E: From<FileError> + From<SnapshotError>>(
    keys: KeyIndex,
    records: &mut Records<'_>,
    writer: &mut ForeignWriter<'_>,
    path: &Path,
) -> Result<(), E> {
    let written = records.visit(
        &keys.into_sorted(),
        |extent| [*extent],
        |_, records| writer.keys(records.iter().map(|record| (record.key, record.version))),
    );
    Ok(written.map_err(|error| unreadable(path, error))??)
}
