//! The safety copy: a snapshot that a sole member keeps beside its other files, in case one of them is damaged (C-201).
//! Raft does not know it, so it replaces no snapshot and compacts no log. Earlier releases ignore the file.

use std::path::Path;

use base::disk::Disk;
use protocol::{ClusterId, EntryId, Incarnation};

use super::{Backup, SnapshotError, SnapshotReader, Snapshots, Summary};

pub(super) const NAME: &str = "snapshot-safety.copy";

/// Finds and verifies the safety copy in `dir`, unless it is missing, damaged, or of another cluster.
pub fn find_safety_copy(disk: &Disk, dir: &Path, cluster: ClusterId) -> Result<Option<Backup>, SnapshotError> {
    let path = dir.join(NAME);
    // The page cache would hide what the disk has lost.
    let uncached = disk.open_to_read(&path).map(|file| file.uncache()).map_err(SnapshotError::io("open", &path));
    match uncached.and_then(|()| Backup::open(disk, &path)) {
        Ok(copy) => Ok(Some(copy).filter(|copy| copy.summary().cluster == cluster)),
        Err(error) if error.is_not_found() || error.is_corruption() => Ok(None),
        Err(error) => Err(error),
    }
}

/// The last entry in the safety copy, if this disk of `cluster` has written it. Reads only the header.
pub fn last_copied(
    disk: &Disk,
    dir: &Path,
    cluster: ClusterId,
    incarnation: Incarnation,
) -> Result<Option<EntryId>, SnapshotError> {
    match SnapshotReader::open(disk, dir.join(NAME)).and_then(|mut reader| reader.header()) {
        Ok(header) => {
            Ok((header.cluster() == cluster && header.incarnation == incarnation).then_some(header.position.id))
        }
        Err(error) if error.is_not_found() || error.is_corruption() => Ok(None),
        Err(error) => Err(error),
    }
}

impl Snapshots {
    /// The size of the safety copy, or 0.
    pub fn copy_bytes(&self) -> u64 {
        self.copy_bytes
    }

    /// Makes the safety copy the newest snapshot, if it is newer than all others. Returns whether it was.
    pub fn promote_copy(&mut self, copy: &Backup) -> Result<bool, SnapshotError> {
        let summary = copy.summary();
        let index = summary.position.id.index;
        if self.newest().is_some_and(|newest| newest.position.id.index >= index) {
            return Ok(false);
        }
        // `adopt` would remove the file after an error, and it may be all that is left.
        let path = self.path_of(index);
        self.disk.rename(copy.path(), &path).map_err(SnapshotError::io("rename", copy.path()))?;
        self.copy_bytes = 0;
        self.kept.push(super::Kept::new(summary, path));
        self.sync_dir().map(|()| true)
    }

    pub fn remove_copy(&mut self) -> Result<(), SnapshotError> {
        if self.copy_bytes == 0 {
            return Ok(());
        }
        let path = self.dir.join(NAME);
        let removed = self.remove_unread(&path)?;
        self.copy_bytes = 0;
        self.sync_dir()?;
        self.unlinked.free_later(removed);
        Ok(())
    }

    /// Replaces the safety copy with a finished file.
    pub(super) fn adopt_copy(&mut self, unfinished: &Path, summary: Summary) -> Result<(), SnapshotError> {
        let renamed = self.unlinked.replace(&self.disk, unfinished, &self.dir.join(NAME));
        let replaced = renamed.map_err(SnapshotError::io("rename", unfinished))?;
        self.copy_bytes = summary.bytes;
        self.sync_dir()?;
        self.unlinked.free_later(replaced);
        Ok(())
    }
}
