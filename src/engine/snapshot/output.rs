//! Output to a snapshot file, with periodic syncs.

use std::io;
use std::path::{Path, PathBuf};

use crate::disk::{self, Disk, File, Pages};
use crate::limits;

use super::SnapshotError;

#[derive(Debug)]
pub(super) struct Output {
    pub(super) path: PathBuf,
    file: File,
    /// Bytes that are not written yet.
    pub(super) next: Vec<u8>,
    /// The aligned copy for a direct write.
    pages: Pages,
    written: u64,
    unsynced: u64,
    /// The length of the file, as far as it consists of blocks from the reserve.
    allocated: u64,
}

impl Output {
    pub(super) fn create(disk: &Disk, path: &Path) -> Result<Output, SnapshotError> {
        let file = disk.create(path).map_err(SnapshotError::io("create", path))?;
        Ok(Output::over(file, path))
    }

    /// Starts writing the empty `file`. Errors name `path`.
    pub(super) fn over(file: File, path: &Path) -> Output {
        let path = path.to_owned();
        Output { path, file, next: Vec::new(), pages: Pages::default(), written: 0, unsynced: 0, allocated: 0 }
    }

    /// Makes the output go into the blocks of the reserve. Call this before the first write.
    pub(super) fn write_over_reserve(&mut self, disk: &Disk) -> Result<(), SnapshotError> {
        assert_eq!(self.written, 0, "the file is replaced");
        if let Some(file) = disk.take_reserve(&self.path).map_err(SnapshotError::io("create", &self.path))? {
            self.allocated = file.size().map_err(SnapshotError::io("create", &self.path))?;
            self.file = file;
        }
        Ok(())
    }

    /// Makes the output bypass the page cache where that is possible. Call this before the first write.
    pub(super) fn prefer_direct(&mut self) {
        self.file.prefer_direct();
    }

    /// The bytes of output so far.
    pub(super) fn bytes(&self) -> u64 {
        self.written + self.next.len() as u64
    }

    /// The bytes that the file has for further output.
    pub(super) fn bytes_ahead(&self) -> u64 {
        self.allocated.saturating_sub(self.bytes())
    }

    /// Writes the bytes in `next`, unless they are too few for a direct write, and syncs now and then.
    pub(super) fn write(&mut self) -> Result<(), SnapshotError> {
        if self.file.is_direct() && self.next.len() < limits::SNAPSHOT_DIRECT_BYTES {
            return Ok(());
        }
        self.flush().map_err(SnapshotError::io("write", &self.path))?;
        // The log's syncs must never wait for a large write-back. Direct writes leave only the disk's cache to flush.
        let unsynced_max =
            if self.file.is_direct() { limits::SNAPSHOT_DIRECT_SYNC_BYTES } else { limits::SNAPSHOT_SYNC_BYTES };
        if self.unsynced >= unsynced_max {
            self.sync()?;
            self.file.uncache_before(self.written);
        }
        Ok(())
    }

    /// Writes the rest, and makes the file durable at its final length.
    pub(super) fn finish(&mut self) -> Result<(), SnapshotError> {
        self.flush().map_err(SnapshotError::io("write", &self.path))?;
        if self.file.size().map_err(SnapshotError::io("write", &self.path))? > self.written {
            self.file.truncate(self.written).map_err(SnapshotError::io("write", &self.path))?;
        }
        self.sync()
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.allocated > 0 && self.allocated < self.bytes() {
            self.allocated = self.file.extend_from_reserve()?;
        }
        match self.write_next() {
            // A copy-on-write file system needs new blocks for an overwrite.
            Err(error) if disk::is_full(&error) && self.allocated > self.written => {
                self.allocated = 0;
                self.file.truncate(self.written)?;
                self.file.sync()?;
                self.write_next()?;
            }
            written => written?,
        }
        self.written += self.next.len() as u64;
        self.unsynced += self.next.len() as u64;
        self.next.clear();
        Ok(())
    }

    fn write_next(&mut self) -> io::Result<()> {
        if !self.file.is_direct() {
            return self.file.write_at(self.written, &self.next);
        }
        self.pages.begin(self.written, self.next.len()).extend_from_slice(&self.next);
        self.file.append(&mut self.pages)
    }

    fn sync(&mut self) -> Result<(), SnapshotError> {
        self.unsynced = 0;
        self.file.sync().map_err(SnapshotError::io("sync", &self.path))
    }
}
