//! Reads and verifies a snapshot file piece by piece.

use std::path::PathBuf;

use crate::disk::{Disk, File};
use crate::kv::snapshot::{Damaged, Decoder, Header, Piece, Reason, FOOTER_BYTES};
use crate::kv::Stamps;

use super::error::READ;
use super::{SnapshotError, Summary};

/// An open snapshot file being read sequentially.
#[derive(Debug)]
pub(super) struct SnapshotReader {
    path: PathBuf,
    file: File,
    bytes: u64,
    decoder: Decoder,
    buffer: Vec<u8>,
}

impl SnapshotReader {
    pub(super) fn open(disk: &Disk, path: PathBuf) -> Result<Self, SnapshotError> {
        let file = disk.open_to_read(&path).map_err(SnapshotError::io("open", &path))?;
        Self::over(file, path)
    }

    /// Opens the snapshot of `bytes` bytes at the start of a file that may have a trailer.
    pub(super) fn open_start(disk: &Disk, path: PathBuf, bytes: u64) -> Result<Self, SnapshotError> {
        let reader = Self::open(disk, path)?;
        Ok(Self { bytes: bytes.min(reader.bytes), ..reader })
    }

    /// Starts reading `file` from its beginning.
    pub(super) fn over(file: File, path: PathBuf) -> Result<Self, SnapshotError> {
        let bytes = file.size().map_err(SnapshotError::io(READ, &path))?;
        Ok(Self { path, file, bytes, decoder: Decoder::new(), buffer: Vec::new() })
    }

    /// The size of the file in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The number of bytes read so far.
    pub(super) fn offset(&self) -> u64 {
        self.decoder.offset()
    }

    /// Reads the next piece. Call this until it returns [`Piece::End`].
    pub(super) fn next(&mut self) -> Result<Piece<'_>, SnapshotError> {
        let (offset, wants) = (self.decoder.offset(), self.decoder.wants());
        if self.bytes - offset < wants as u64 {
            return Err(SnapshotError::damaged(&self.path, self.decoder.truncated()));
        }
        self.buffer.resize(wants, 0);
        self.file.read_once_at(offset, &mut self.buffer).map_err(SnapshotError::io(READ, &self.path))?;
        let piece = self.decoder.take(&self.buffer).map_err(|damaged| SnapshotError::damaged(&self.path, damaged))?;
        match piece {
            Piece::End(footer) if footer.bytes < self.bytes => {
                let damaged = Damaged { offset: footer.bytes, reason: Reason::Trailing };
                Err(SnapshotError::damaged(&self.path, damaged))
            }
            piece => Ok(piece),
        }
    }

    /// The error for a defect that the caller has found in the pieces so far.
    pub(super) fn damaged(&self, reason: Reason) -> SnapshotError {
        SnapshotError::damaged(&self.path, Damaged { offset: self.offset(), reason })
    }

    /// Reads the header. Must be called at the beginning of the file.
    pub(super) fn header(&mut self) -> Result<Header, SnapshotError> {
        loop {
            if let Piece::Header(header) = self.next()? {
                return Ok(header);
            }
        }
    }

    /// Reads the times and authors. Must be called after [`SnapshotReader::header`].
    pub(super) fn stamps(&mut self) -> Result<Stamps, SnapshotError> {
        let mut stamps = Stamps::default();
        loop {
            match self.next()? {
                Piece::Part => {}
                Piece::Stamps(records) => records.into_iter().for_each(|record| stamps.add(record)),
                _ => return Ok(stamps),
            }
        }
    }

    /// Builds the summary from the header and footer, skipping the blocks between them. Must be called at the beginning of the file.
    pub(super) fn summary(&mut self) -> Result<Summary, SnapshotError> {
        let header = self.header()?;
        let mut tail = [0; FOOTER_BYTES];
        let offset = self.bytes.checked_sub(FOOTER_BYTES as u64).filter(|&offset| offset >= self.decoder.offset());
        let offset = offset.ok_or_else(|| SnapshotError::damaged(&self.path, self.decoder.truncated()))?;
        self.file.read_at(offset, &mut tail).map_err(SnapshotError::io(READ, &self.path))?;
        let footer = self.decoder.footer_ahead(&tail).and_then(|footer| match footer.bytes == self.bytes {
            true => Ok(footer),
            false => Err(Reason::Footer),
        });
        let footer = footer.map_err(|reason| SnapshotError::damaged(&self.path, Damaged { offset, reason }))?;
        Ok(Summary::new(&header, &footer))
    }

    /// Returns the file and the decoder, so that writing can resume where reading stopped.
    pub(super) fn into_parts(self) -> (File, Decoder) {
        (self.file, self.decoder)
    }
}
