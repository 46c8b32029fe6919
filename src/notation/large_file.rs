//! Writes a large file without stalling a node on the same disk.
#![allow(clippy::disallowed_types, reason = "commands write real files")]

use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};

/// A node's own sync waits while this many bytes are written.
const PIECE_BYTES: usize = 2 << 20;

/// A file that is synced in pieces while it is written. The caller syncs the last one.
#[derive(Debug)]
pub struct LargeFile {
    pub file: File,
    unsynced_bytes: usize,
}

impl LargeFile {
    pub fn new(file: File) -> Self {
        Self { file, unsynced_bytes: 0 }
    }
}

impl Write for LargeFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced_bytes == PIECE_BYTES {
            self.file.sync_data()?;
            self.unsynced_bytes = 0;
        }
        let written = self.file.write(&bytes[..bytes.len().min(PIECE_BYTES - self.unsynced_bytes)])?;
        self.unsynced_bytes += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Seek for LargeFile {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.file.seek(position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_of_several_pieces_arrives_whole() {
        let named = tempfile::NamedTempFile::new().expect("a file");
        let mut large = LargeFile::new(named.reopen().expect("opened"));
        let bytes: Vec<u8> = (0..2 * PIECE_BYTES + 5).map(|at| (at % 251) as u8).collect();
        large.write_all(&bytes).expect("written");
        assert_eq!(large.unsynced_bytes, 5);
        assert!(std::fs::read(named.path()).expect("read") == bytes);
    }
}
