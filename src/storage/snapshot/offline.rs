//! Offline access to snapshots: finding, loading and deleting those of a stopped node, and writing a new file.

use std::path::{Path, PathBuf};

use base::disk::Disk;
use kv::snapshot::Header;
use kv::{Restored, Store};
use protocol::format::Member;
use protocol::{ClusterId, Index};

use super::blocking_writer::BlockingWriter;
use super::loader::in_turn;
use super::output::Output;
use super::{Backup, DAMAGED, PREFIX, SnapshotError, SnapshotLoader, SnapshotReader, Summary, is_restore_point};

/// The result of searching a directory for its newest intact snapshot.
#[derive(Debug, Default)]
pub struct Newest {
    /// The newest intact snapshot, if there is one.
    pub found: Option<Backup>,
    /// The errors found in newer, damaged snapshots.
    pub damaged: Vec<SnapshotError>,
}

impl Newest {
    /// Finds and verifies the newest intact snapshot in `dir`, which must belong to `cluster`.
    pub fn find(disk: &Disk, dir: &Path, cluster: ClusterId) -> Result<Newest, SnapshotError> {
        let mut newest = Newest::default();
        for path in newest_first(disk, dir)? {
            match Backup::open(disk, &path) {
                Ok(backup) if backup.position_in(cluster).is_none() => {
                    let theirs = backup.summary().cluster;
                    return Err(SnapshotError::Foreign { path, cluster: theirs, expected: cluster });
                }
                Ok(backup) => {
                    newest.found = Some(backup);
                    break;
                }
                Err(error) if error.is_corruption() => newest.damaged.push(error),
                Err(error) => return Err(error),
            }
        }
        Ok(newest)
    }
}

/// The last snapshot in `dir` that is newer than `intact`, the newest intact one. A start may have set it aside.
pub fn newest_damaged(disk: &Disk, dir: &Path, intact: Option<&Backup>) -> Option<PathBuf> {
    let is_newer = |name: &PathBuf| {
        let is_whole = name.extension().is_none_or(|suffix| suffix == DAMAGED);
        is_whole
            && name.to_string_lossy().starts_with(PREFIX)
            && name.file_stem() > intact.and_then(|file| file.path().file_stem())
    };
    disk.list(dir).ok()?.into_iter().rfind(is_newer).map(|name| dir.join(name))
}

/// The member for which `dir` was restored, until its cluster has taken a snapshot. Reads only a header.
pub fn restored_member(disk: &Disk, dir: &Path) -> Option<Member> {
    let path = newest_first(disk, dir).ok()?.into_iter().next()?;
    let Header { node, identity, .. } = SnapshotReader::open(disk, path).ok()?.header().ok()?;
    let is_restored = is_restore_point(&identity);
    identity.members.into_iter().find(|member| is_restored && member.id == node)
}

/// The paths of the complete snapshots in `dir`.
fn newest_first(disk: &Disk, dir: &Path) -> Result<Vec<PathBuf>, SnapshotError> {
    let names = disk.list(dir).map_err(SnapshotError::io("list", dir))?;
    let is_whole =
        |name: &&PathBuf| name.extension().is_none() && name.to_str().is_some_and(|name| name.starts_with(PREFIX));
    // Indexes in names have a fixed width, so the names sort in index order.
    Ok(names.iter().filter(is_whole).rev().map(|name| dir.join(name)).collect())
}

/// Reads `kept` back from the disk, and deletes the node's other snapshots up to the index `last`, also damaged ones.
/// Returns false and deletes nothing if `kept` is not named like a snapshot of the node. It is then an operator's file.
pub fn keep_only(disk: &Disk, dir: &Path, kept: &Path, last: Index) -> Result<bool, SnapshotError> {
    let index_of = |path: &Path| {
        let digits = path.file_stem()?.to_str()?.strip_prefix(PREFIX).filter(|digits| digits.len() == 16)?;
        u64::from_str_radix(digits, 16).ok().filter(|_| path.extension().is_none_or(|suffix| suffix == DAMAGED))
    };
    if index_of(kept).is_none() {
        return Ok(false);
    }
    // The page cache would hide what the disk has lost.
    disk.open_to_read(kept).map_err(SnapshotError::io("open", kept))?.uncache();
    Backup::open(disk, kept)?;
    for path in disk.list(dir).map_err(SnapshotError::io("list", dir))?.iter().map(|name| dir.join(name)) {
        if path != kept && index_of(&path).is_some_and(|index| index <= last.0) {
            disk.unlink(&path).map_err(SnapshotError::io("remove", &path))?;
        }
    }
    disk.sync_dir(dir).map_err(SnapshotError::io("sync", dir))?;
    Ok(true)
}

/// Loads a whole snapshot file.
pub fn load(disk: &Disk, path: &Path) -> Result<Restored, SnapshotError> {
    SnapshotLoader::of(disk, path)?.run()
}

/// The result of [`load_within`].
pub enum Loaded {
    State(Box<Restored>),
    /// The keys alone need about this much memory.
    TooLarge {
        bytes: u64,
    },
}

/// Loads a snapshot file with as little of its history as possible, unless that takes more than `memory_max`.
pub fn load_within(disk: &Disk, path: &Path, memory_max: u64) -> Result<Loaded, SnapshotError> {
    let survey = SnapshotLoader::of(disk, path)?.survey()?;
    let restored = SnapshotLoader::of(disk, path)?.run_within(memory_max, Some(survey), in_turn)?;
    Ok(restored.map_or(Loaded::TooLarge { bytes: survey.bytes() }, |restored| Loaded::State(Box::new(restored))))
}

/// Writes all of `store`, including sessions, to a new file. The store must not be modified meanwhile. The contents are durable when this
/// returns, but the caller must sync the directory.
pub fn write(disk: &Disk, path: &Path, header: &Header, store: &Store) -> Result<Summary, SnapshotError> {
    write_to(Output::create(disk, path)?, header, store)
}

/// Like [`write`], but fills the empty file at `path`. Errors of writing call that file `name`.
pub fn write_into(
    disk: &Disk,
    path: &Path,
    name: &Path,
    header: &Header,
    store: &Store,
) -> Result<Summary, SnapshotError> {
    let file = disk.open(path).map_err(SnapshotError::io("open", path))?;
    write_to(Output::over(file, name), header, store)
}

fn write_to(output: Output, header: &Header, store: &Store) -> Result<Summary, SnapshotError> {
    assert_eq!(store.applied(), header.position.id.index, "the position is the state's");
    let mut blocking_writer = BlockingWriter::over(output, header);
    let mut reader = store.reader();
    let pinned = reader.pin();
    let mut stamps = store.capture_stamps();
    if let Some(offset) = store.backup_clock_offset() {
        stamps.add(kv::StampRecord::Offset(offset));
    }
    blocking_writer.stamps(stamps.into_records())?;
    if let Some(history) = pinned.history() {
        blocking_writer.changes(history.changes().stored(header.features.level))?;
    }
    finish_with_keys(blocking_writer, store)
}

/// Writes the keys and sessions, and finishes the file.
pub(super) fn finish_with_keys(
    mut blocking_writer: BlockingWriter<'_>,
    store: &Store,
) -> Result<Summary, SnapshotError> {
    blocking_writer.items(store.reader().pin().range(&[], None).with_expiry())?;
    blocking_writer.sessions(store.capture_sessions().iter())?;
    blocking_writer.finish()
}
