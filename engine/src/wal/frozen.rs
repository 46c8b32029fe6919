//! The log of a node that does not run, read without changing a byte of it.
#![forbid(unsafe_code)]

use std::path::{Path, PathBuf};

use protocol::configuration::Configuration;
use protocol::{Entry, Index, Position};

use super::meta::MetaFiles;
use super::{owner, recovery, LogReader, Meta, ReadResult, WalError};
use crate::disk::{DirLock, Disk, LockError};

/// How many bytes of entries are read at once.
const READ_BYTES: usize = 4 * 1024 * 1024;

/// A data directory whose node is stopped, and cannot be started meanwhile.
#[derive(Debug)]
pub struct Frozen {
    disk: Disk,
    path: PathBuf,
    meta: Meta,
    _lock: DirLock,
}

/// Its log.
#[derive(Debug)]
pub struct FrozenLog {
    /// The last entry's; that of the snapshot if there is none behind it.
    pub last: Position,
    /// The position before the first entry.
    pub base: Position,
    /// Those of the entries that say who the members are, ascending.
    pub configurations: Vec<(Index, Configuration)>,
    /// What the log ends before, if it is damaged there.
    pub damage: Option<WalError>,
    reader: LogReader,
}

impl Frozen {
    /// Locks the directory and reads whose it is. `None`: no node has its data there.
    pub fn open(disk: &Disk, dir: &Path) -> Result<Option<Frozen>, WalError> {
        if MetaFiles::missing(disk, dir)? {
            return Ok(None);
        }
        let lock = disk.lock_dir(dir).map_err(|error| match error {
            LockError::Held => WalError::Locked { dir: dir.to_owned() },
            LockError::Io(failed) => failed.into(),
        })?;
        let meta = MetaFiles::look(disk, dir)?;
        Ok(Some(Frozen { disk: disk.clone(), path: dir.to_owned(), meta, _lock: lock }))
    }

    /// What the meta files hold.
    pub fn meta(&self) -> &Meta {
        &self.meta
    }

    /// Reads and checks the log, over which the snapshot that ends at `snapshot` is laid (C-5): all of it, or what is before its
    /// first damage. `None`: the node has none, because it belongs to no cluster yet.
    pub fn log(&self, snapshot: Option<Position>) -> Result<Option<FrozenLog>, WalError> {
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
        Ok(Some(FrozenLog { last, base, configurations: replayed.configurations, damage, reader }))
    }
}

impl FrozenLog {
    /// Some entries that follow `position`, which is part of the log; none at its end.
    pub fn behind(&self, position: Position) -> Result<Vec<Entry>, WalError> {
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
