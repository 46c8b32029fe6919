//! Reading the snapshots of a node that does not run, without changing any.

use std::path::{Path, PathBuf};

use protocol::ClusterId;

use crate::disk::Disk;
use crate::kv::snapshot::Header;
use crate::kv::{Restored, Store};

use super::whole::Whole;
use super::{Backup, Loading, SnapshotError, Summary, PREFIX};

/// The newest snapshot in a directory that can be read, all of it.
#[derive(Debug, Default)]
pub struct Newest {
    /// None: there is none.
    pub found: Option<Backup>,
    /// What is wrong with newer ones.
    pub damaged: Vec<SnapshotError>,
}

impl Newest {
    /// Looks for one of `cluster`.
    pub fn find(disk: &Disk, dir: &Path, cluster: ClusterId) -> Result<Newest, SnapshotError> {
        let names = disk.list(dir).map_err(SnapshotError::io("list", dir))?;
        let is_whole =
            |name: &&PathBuf| name.extension().is_none() && name.to_str().is_some_and(|name| name.starts_with(PREFIX));
        let mut newest = Newest::default();
        // Indexes have one length, so names are ordered as they are.
        for path in names.iter().filter(is_whole).rev().map(|name| dir.join(name)) {
            match Backup::open(disk, &path) {
                Ok(backup) if backup.position_in(cluster).is_none() => {
                    let theirs = backup.summary().cluster;
                    return Err(SnapshotError::Foreign { path, cluster: theirs, expected: cluster });
                }
                Ok(backup) => {
                    newest.found = Some(backup);
                    break;
                }
                Err(error) if error.is_rot() => newest.damaged.push(error),
                Err(error) => return Err(error),
            }
        }
        Ok(newest)
    }
}

/// Reads all of a file.
pub fn load(disk: &Disk, path: &Path) -> Result<Restored, SnapshotError> {
    Loading::of(disk, path)?.run()
}

/// Writes all of `store` to a new file, sessions included; nobody writes to the store meanwhile. The file is durable when this
/// returns, its name once the directory is synced.
pub fn write(disk: &Disk, path: &Path, header: &Header, store: &Store) -> Result<Summary, SnapshotError> {
    assert_eq!(store.applied(), header.position.id.index, "the position is the state's");
    let mut whole = Whole::create(disk, path, header)?;
    let mut reader = store.reader();
    whole.items(reader.pin().range(&[], None).with_ends())?;
    whole.sessions(store.capture_sessions().iter().map(|session| &**session))?;
    whole.finish()
}
