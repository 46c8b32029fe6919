//! Buffered output to a snapshot file, with periodic syncs.

use std::path::{Path, PathBuf};

use crate::disk::{Disk, File};
use crate::limits;

use super::SnapshotError;

#[derive(Debug)]
pub(super) struct Output {
    pub(super) path: PathBuf,
    file: File,
    /// Bytes that are not written yet.
    pub(super) next: Vec<u8>,
    written: u64,
    unsynced: u64,
}

impl Output {
    pub(super) fn create(disk: &Disk, path: &Path) -> Result<Output, SnapshotError> {
        let file = disk.create(path).map_err(SnapshotError::io("create", path))?;
        Ok(Output::over(file, path))
    }

    /// Starts writing the empty `file`. Errors name `path`.
    pub(super) fn over(file: File, path: &Path) -> Output {
        Output { path: path.to_owned(), file, next: Vec::new(), written: 0, unsynced: 0 }
    }

    /// Bytes written so far.
    pub(super) fn written(&self) -> u64 {
        self.written
    }

    /// Writes the bytes in `next`, and syncs if enough unsynced bytes have accumulated.
    pub(super) fn write(&mut self) -> Result<(), SnapshotError> {
        self.file.write_at(self.written, &self.next).map_err(SnapshotError::io("write", &self.path))?;
        self.written += self.next.len() as u64;
        self.unsynced += self.next.len() as u64;
        self.next.clear();
        if self.unsynced >= limits::SNAPSHOT_SYNC_BYTES {
            self.sync()?;
            self.file.uncache_before(self.written);
        }
        Ok(())
    }

    /// Syncs the file. This is done often, so that the log's syncs never wait for a large write-back.
    pub(super) fn sync(&mut self) -> Result<(), SnapshotError> {
        self.unsynced = 0;
        self.file.sync().map_err(SnapshotError::io("sync", &self.path))
    }
}
