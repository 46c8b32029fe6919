//! The interface through which an undo reads a backup. The formats of backups belong to the server, so the program
//! supplies the reader.

use std::path::Path;

use backup_reader::BackupError;
use client::{Expiry, Index};
use notation::{Dated, Point};
use protocol::ClusterId;
use protocol::reply::Item;

use crate::backup::ArchiveArgs;

/// Opens a backup at a point in its history, or at its end. The last path is a directory for temporary files.
pub type OpenBackup = fn(&Path, &ArchiveArgs, Option<&Point>, &Path) -> Result<BackupKeys, BackupError>;

/// Passes the keys from the first bound up to the second, in ascending order, to a function that returns whether to go
/// on.
type ReadKeys = Box<dyn Fn(&[u8], &[u8], &mut dyn FnMut(Item<'_>, Expiry) -> bool) -> Result<(), BackupError>>;

/// The keys of a backup at one revision.
pub struct BackupKeys {
    /// The cluster that the backup is from, or 0 for etcd.
    pub cluster: ClusterId,
    pub revision: Index,
    /// The time of that revision in seconds since 1970, if the backup has times.
    pub time: Option<u64>,
    /// Set if the revision was chosen by a time.
    pub dated: Option<Dated>,
    /// The backup's wall clock minus its key time in milliseconds, if it has the time.
    pub offset_ms: Option<i64>,
    /// The log time of the backup's last entry.
    pub log_time: protocol::LogTime,
    pub read: ReadKeys,
}
