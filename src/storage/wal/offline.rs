//! Reads the log of a stopped node.
#![forbid(unsafe_code)]

use std::path::{Path, PathBuf};

use base::disk::{DirLock, Disk};
use protocol::roster::Membership;
use protocol::{Entry, Index, Position};

use super::meta::MetaFiles;
use super::{owner, recovery, LogReader, Meta, ReadResult, WalError};

/// How many bytes of entries are read at once.
const READ_BYTES: usize = 4 * 1024 * 1024;

/// The data directory of a stopped node, locked so that the node cannot start.
#[derive(Debug)]
pub struct OfflineDirectory {
    disk: Disk,
    path: PathBuf,
    meta: Meta,
    _lock: DirLock,
}

/// The log of a stopped node.
#[derive(Debug)]
pub struct OfflineLog {
    /// The position of the last entry, or of the snapshot if no entry follows it.
    pub last: Position,
    /// The position before the first entry.
    pub base: Position,
    /// The configurations in the log, in log order.
    pub configurations: Vec<(Index, Membership)>,
    /// The damage at which reading stopped, if any.
    pub damage: Option<WalError>,
    reader: LogReader,
    /// The older segments that are damaged or precede a damaged one. The log does without them.
    unused: Vec<PathBuf>,
}

impl OfflineDirectory {
    /// Locks the directory and reads its meta files. Returns `None` if the directory is not initialised.
    pub fn open(disk: &Disk, dir: &Path) -> Result<Option<OfflineDirectory>, WalError> {
        if MetaFiles::missing(disk, dir)? {
            return Ok(None);
        }
        let lock = disk.lock_dir(dir)?;
        let meta = MetaFiles::read(disk, dir)?;
        Ok(Some(OfflineDirectory { disk: disk.clone(), path: dir.to_owned(), meta, _lock: lock }))
    }

    /// The contents of the meta files.
    pub fn meta(&self) -> &Meta {
        &self.meta
    }

    /// Reads and checks the log up to its end or its first damage, and reconciles it with the snapshot that ends at `snapshot` (C-5). Returns
    /// `None` if the node has no log because it belongs to no cluster yet.
    pub fn log(&self, snapshot: Option<Position>) -> Result<Option<OfflineLog>, WalError> {
        let Some(owner) = owner(&self.meta) else { return Ok(None) };
        let mut segments = recovery::open_segments(&self.disk, &self.path)?;
        if segments.readable.is_empty() {
            return Err(WalError::lost(format!("{} has no log files", self.path.display())));
        }
        recovery::check_owner(&segments.readable, owner)?;
        let reader = LogReader { view: std::sync::Arc::default() };
        let (replayed, damage) = match segments.replay(&reader.view, snapshot, 0) {
            Ok(replayed) => (replayed, None),
            Err(why @ WalError::Damaged { .. }) => {
                let segments = recovery::open_segments(&self.disk, &self.path)?;
                segments.replay_readable(&reader.view, snapshot).map_err(|_| why)?
            }
            Err(error) => return Err(error),
        };
        let (last, base) = (replayed.tip.last, replayed.tip.base);
        let unused = if damage.is_none() { segments.lost } else { Vec::new() };
        Ok(Some(OfflineLog { last, base, configurations: replayed.configurations, damage, reader, unused }))
    }

    /// Deletes the segments that a verified snapshot at `snapshot` covers (C-5).
    pub fn delete_covered(&self, log: OfflineLog, snapshot: Index) -> Result<(), WalError> {
        // A killed process may have left the newest segment unsynced, and it may become the only one.
        if let Some(newest) = log.reader.view.newest() {
            self.disk.open(&newest.path).and_then(|file| file.sync()).map_err(WalError::io("sync", &newest.path))?;
        }
        let covered = std::iter::from_fn(|| log.reader.view.remove_covered(snapshot));
        for path in log.unused.into_iter().chain(covered.map(|segment| segment.path.clone())) {
            self.disk.unlink(&path).map_err(WalError::io("remove", &path))?;
            self.disk.sync_dir(&self.path).map_err(WalError::io("sync", &self.path))?;
        }
        Ok(())
    }
}

impl OfflineLog {
    /// The next batch of entries after `position`, which must be in the log. Empty at the end of the log.
    pub fn entries_after(&self, position: Position) -> Result<Vec<Entry>, WalError> {
        if position.id.index >= self.last.id.index {
            return Ok(Vec::new());
        }
        let next = position.id.index.next();
        match self.reader.read(next, READ_BYTES, position.id, Some(position.chain))? {
            ReadResult::Entries(entries) => Ok(entries),
            other => {
                Err(WalError::impossible(format!("the entry {next} of a log that ends at {:?}: {other:?}", self.last)))
            }
        }
    }
}
