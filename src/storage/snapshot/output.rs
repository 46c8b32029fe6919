//! Output to a snapshot file, in pieces of a limited size and with periodic syncs.

use std::io;
use std::path::{Path, PathBuf};

use base::disk::{self, Disk, File, Pages};

use super::SnapshotError;
use crate::limits;

#[derive(Debug)]
pub(super) struct Output {
    pub(super) path: PathBuf,
    file: File,
    /// The bytes that are not written yet. Their offset is the number of bytes that are.
    pages: Pages,
    /// The most bytes of one write or truncation (C-276).
    piece_bytes: usize,
    /// The end of a block that is larger than a piece. The bytes from `backlog_at` on are not in `pages` yet.
    backlog: Vec<u8>,
    backlog_at: usize,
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
        let pages = Pages::default();
        Output {
            path,
            file,
            pages,
            piece_bytes: usize::MAX,
            backlog: Vec::new(),
            backlog_at: 0,
            unsynced: 0,
            allocated: 0,
        }
    }

    /// Makes the output go into the blocks of the reserve. Call this before the first write.
    pub(super) fn write_over_reserve(&mut self, disk: &Disk) -> Result<(), SnapshotError> {
        assert_eq!(self.written(), 0, "the file is replaced");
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

    /// Limits the size of later writes. Call [`Output::write`] until there is no backlog, before the next block.
    pub(super) fn set_piece_bytes(&mut self, bytes: u64) {
        assert!(bytes > 0, "a step makes progress");
        self.piece_bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
    }

    pub(super) fn has_backlog(&self) -> bool {
        self.backlog_at < self.backlog.len()
    }

    /// The vector onto whose end the next block is encoded.
    pub(super) fn buffer(&mut self) -> &mut Vec<u8> {
        assert!(!self.has_backlog(), "blocks are written in their order");
        self.pages.buffer()
    }

    /// The bytes of output so far, without the backlog.
    pub(super) fn bytes(&self) -> u64 {
        self.written() + self.pages.appended().len() as u64
    }

    /// The bytes that the file has for further output.
    pub(super) fn bytes_ahead(&self) -> u64 {
        self.allocated.saturating_sub(self.bytes())
    }

    /// Writes a piece of the buffered bytes, unless they are too few for a direct write, and syncs now and then.
    pub(super) fn write(&mut self) -> Result<(), SnapshotError> {
        self.cut_piece();
        let is_small = self.pages.appended().len() < limits::SNAPSHOT_DIRECT_BYTES.min(self.piece_bytes);
        if self.file.is_direct() && is_small {
            return Ok(());
        }
        self.flush().map_err(SnapshotError::io("write", &self.path))?;
        // The log's syncs must never wait for a large write-back. Direct writes leave only the disk's cache to flush.
        let unsynced_max =
            if self.file.is_direct() { limits::SNAPSHOT_DIRECT_SYNC_BYTES } else { limits::SNAPSHOT_SYNC_BYTES };
        if self.unsynced >= unsynced_max {
            self.sync()?;
            self.file.uncache_before(self.written());
        }
        Ok(())
    }

    /// Frees a piece of the reserve's blocks that the output has not needed, unless [`Output::finish`] can free them
    /// all. Returns whether it did.
    pub(super) fn trim_piece(&mut self) -> Result<bool, SnapshotError> {
        if self.bytes_ahead() <= self.piece_bytes as u64 {
            return Ok(false);
        }
        self.allocated -= self.piece_bytes as u64;
        self.file.truncate(self.allocated).map_err(SnapshotError::io("write", &self.path))?;
        Ok(true)
    }

    /// Writes the rest, and makes the file durable at its final length.
    pub(super) fn finish(&mut self) -> Result<(), SnapshotError> {
        self.flush().map_err(SnapshotError::io("write", &self.path))?;
        if self.file.size().map_err(SnapshotError::io("write", &self.path))? > self.written() {
            self.file.truncate(self.written()).map_err(SnapshotError::io("write", &self.path))?;
        }
        self.sync()
    }

    /// Moves bytes between `pages` and the backlog, so that `pages` has one piece or all that is left.
    fn cut_piece(&mut self) {
        let buffered = self.pages.appended().len();
        let buffer = self.pages.buffer();
        if buffered > self.piece_bytes {
            assert_eq!(self.backlog_at, self.backlog.len(), "a piece that leaves a backlog is written at once");
            let end = buffer.len() - (buffered - self.piece_bytes);
            self.backlog.clear();
            self.backlog.extend_from_slice(&buffer[end..]);
            self.backlog_at = 0;
            buffer.truncate(end);
        } else {
            let rest = &self.backlog[self.backlog_at..];
            let bytes = rest.len().min(self.piece_bytes - buffered);
            buffer.extend_from_slice(&rest[..bytes]);
            self.backlog_at += bytes;
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.allocated > 0 && self.allocated < self.bytes() {
            self.allocated = self.file.extend_from_reserve()?;
        }
        match self.file.append(&mut self.pages) {
            // A copy-on-write file system needs new blocks for an overwrite.
            Err(error) if disk::is_full(&error) && self.allocated > self.written() => {
                self.allocated = 0;
                self.file.truncate(self.written())?;
                self.file.sync()?;
                self.file.append(&mut self.pages)?;
            }
            written => written?,
        }
        self.unsynced += self.pages.appended().len() as u64;
        self.pages.begin(self.bytes(), 0);
        Ok(())
    }

    fn written(&self) -> u64 {
        self.pages.offset()
    }

    fn sync(&mut self) -> Result<(), SnapshotError> {
        self.unsynced = 0;
        self.file.sync().map_err(SnapshotError::io("sync", &self.path))
    }
}
