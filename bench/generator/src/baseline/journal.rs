//! The baseline's log: a fixed-size file that wraps around when full.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use memmap2::MmapMut;
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};

use super::Sync;
use crate::machine::disk::zeroed_file;

/// The file size. Like the servers' log segments, the file is prefilled with page-sized writes. The page cache then
/// holds it in single pages, so a small append dirties only one page.
const FILE_BYTES: u64 = 64 * 1024 * 1024;
const PIECE_BYTES: usize = 4096;

/// A circular file to which batches are appended durably.
pub(super) struct Journal {
    file: File,
    sync: Sync,
    at: u64,
    /// An aligned buffer for direct writes. The buffer starts with the bytes of the current page that precede the
    /// offset `at`.
    pages: Option<MmapMut>,
    /// The number of bytes made durable since the journal was created.
    pub(super) durable: u64,
}

impl Journal {
    /// Creates the file, fills it with zeroes and syncs it.
    pub(super) fn new(path: &Path, sync: Sync) -> io::Result<Journal> {
        let file = zeroed_file(path, FILE_BYTES, PIECE_BYTES)?;
        let reopen = |flags| OpenOptions::new().write(true).custom_flags(flags).open(path);
        let (file, pages) = match sync {
            Sync::Dsync => (reopen(libc::O_DSYNC)?, None),
            Sync::Direct if takes_direct(&file)? => {
                rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
                (reopen(libc::O_DIRECT)?, Some(MmapMut::map_anon(FILE_BYTES as usize)?))
            }
            Sync::Direct | Sync::Fdatasync | Sync::None => (file, None),
        };
        Ok(Journal { file, sync, at: 0, pages, durable: 0 })
    }

    /// Appends a batch and makes it durable.
    pub(super) fn append(&mut self, batch: &[u8]) -> io::Result<()> {
        if self.at + batch.len() as u64 > FILE_BYTES {
            self.at = 0;
        }
        if let Some(pages) = &mut self.pages {
            let start = self.at as usize % PIECE_BYTES;
            let end = start + batch.len();
            pages[start..end].copy_from_slice(batch);
            self.file.write_all_at(&pages[..end.next_multiple_of(PIECE_BYTES)], self.at - start as u64)?;
            pages.copy_within(end - end % PIECE_BYTES..end, 0);
        } else {
            self.file.write_all_at(batch, self.at)?;
        }
        if matches!(self.sync, Sync::Fdatasync | Sync::Direct) {
            self.file.sync_data()?;
        }
        self.at += batch.len() as u64;
        self.durable += batch.len() as u64;
        Ok(())
    }
}

/// Returns true if the servers would use direct I/O for this file: the file system is ext4 or XFS, and a direct write
/// of one page succeeds. That write zeroes the file's first page.
fn takes_direct(file: &File) -> io::Result<bool> {
    let kind = i128::from(rustix::fs::fstatfs(file)?.f_type);
    if ![libc::EXT4_SUPER_MAGIC, libc::XFS_SUPER_MAGIC].map(i128::from).contains(&kind) {
        return Ok(false);
    }
    let (flags, page) = (fcntl_getfl(file)?, MmapMut::map_anon(PIECE_BYTES)?);
    let is_taken = fcntl_setfl(file, flags | OFlags::DIRECT).is_ok() && file.write_all_at(&page, 0).is_ok();
    fcntl_setfl(file, flags)?;
    Ok(is_taken)
}
