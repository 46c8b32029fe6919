//! This member's part of a freeze, which it keeps in its data directory (C-314). The file has a line with the id
//! of the freeze.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use base::disk::{Disk, Failed};
use datadir::data_directory::FREEZE_FILE;
use engine::node::text_file;
use health::{Finding, Kind};

/// The id of a freeze whose file cannot be read. Such a file still counts.
const UNKNOWN_ID: u64 = 1;

pub struct StoredFreeze {
    /// 0 if there is none. A status reads this without waiting for a disk.
    id: AtomicU64,
    /// Keeps the changes of the file and of the replica in the same order.
    turn: Mutex<()>,
}

impl StoredFreeze {
    pub fn read(disk: &Disk, dir: &Path) -> StoredFreeze {
        let id = match text_file::read(disk, &dir.join(FREEZE_FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => 0,
            text => text.ok().flatten().and_then(|text| text.trim().parse().ok()).unwrap_or(UNKNOWN_ID),
        };
        StoredFreeze { id: AtomicU64::new(id), turn: Mutex::new(()) }
    }

    pub fn id(&self) -> Option<u64> {
        Some(self.id.load(Ordering::Relaxed)).filter(|id| *id != 0)
    }

    pub fn take_turn(&self) -> MutexGuard<'_, ()> {
        self.turn.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Durably begins the freeze `id`, or ends the present one. The caller has the turn.
    pub fn store(&self, disk: &Disk, dir: &Path, id: Option<u64>) -> Result<(), Failed> {
        let path = dir.join(FREEZE_FILE);
        match id {
            Some(id) => text_file::write(disk, dir, FREEZE_FILE, format!("{id}\n"))?,
            None => {
                let removed = disk
                    .unlink(&path)
                    .or_else(|error| (error.kind() == ErrorKind::NotFound).then_some(()).ok_or(error));
                removed.map_err(Failed::to("remove", &path))?;
                disk.sync_dir(dir).map_err(Failed::to("sync", dir))?;
            }
        }
        self.id.store(id.unwrap_or(0), Ordering::Relaxed);
        Ok(())
    }

    pub fn finding(&self) -> Option<Finding> {
        self.id().map(|_| {
            Finding::new(Kind::Frozen, "frozen for a move back to etcd, so it refuses writes whenever it leads")
        })
    }
}
