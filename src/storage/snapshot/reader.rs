//! Reads and verifies a snapshot file piece by piece.

use std::path::PathBuf;

use base::disk::{Disk, File};
use kv::Stamps;
use kv::snapshot::{Damaged, Decoder, FOOTER_BYTES, Header, Piece, Reason};

use super::error::READ;
use super::{SnapshotError, Summary};

/// An open snapshot file being read sequentially.
#[derive(Debug)]
pub(super) struct SnapshotReader {
    source: Source,
    buffer: Vec<u8>,
}

#[derive(Debug)]
struct Source {
    path: PathBuf,
    file: File,
    bytes: u64,
    decoder: Decoder,
}

impl Source {
    /// Reads and decodes as many bytes as the decoder wants, which is the length of `buffer`.
    fn read_into<'b>(&mut self, buffer: &'b mut [u8]) -> Result<Piece<'b>, SnapshotError> {
        let offset = self.decoder.offset();
        if self.bytes - offset < buffer.len() as u64 {
            return Err(SnapshotError::damaged(&self.path, self.decoder.truncated()));
        }
        self.file.read_once_at(offset, buffer).map_err(SnapshotError::io(READ, &self.path))?;
        match self.decoder.take(buffer).map_err(|damaged| SnapshotError::damaged(&self.path, damaged))? {
            Piece::End(footer) if footer.bytes < self.bytes => {
                let damaged = Damaged { offset: footer.bytes, reason: Reason::Trailing };
                Err(SnapshotError::damaged(&self.path, damaged))
            }
            piece => Ok(piece),
        }
    }
}

impl SnapshotReader {
    pub(super) fn open(disk: &Disk, path: PathBuf) -> Result<Self, SnapshotError> {
        let file = disk.open_to_read(&path).map_err(SnapshotError::io("open", &path))?;
        Self::over(file, path)
    }

    /// Opens the snapshot of `bytes` bytes at the start of a file that may have a trailer.
    pub(super) fn open_start(disk: &Disk, path: PathBuf, bytes: u64) -> Result<Self, SnapshotError> {
        let mut reader = Self::open(disk, path)?;
        reader.source.bytes = bytes.min(reader.bytes());
        Ok(reader)
    }

    /// Starts reading `file` from its beginning.
    pub(super) fn over(file: File, path: PathBuf) -> Result<Self, SnapshotError> {
        let bytes = file.size().map_err(SnapshotError::io(READ, &path))?;
        Ok(Self { source: Source { path, file, bytes, decoder: Decoder::new() }, buffer: Vec::new() })
    }

    /// The size of the file in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.source.bytes
    }

    /// The number of bytes read so far.
    pub(super) fn offset(&self) -> u64 {
        self.source.decoder.offset()
    }

    /// Reads the next piece. Call this until it returns [`Piece::End`].
    pub(super) fn next(&mut self) -> Result<Piece<'_>, SnapshotError> {
        self.buffer.resize(self.source.decoder.wants(), 0);
        self.source.read_into(&mut self.buffer)
    }

    /// Reads as many pieces as fit into `bytes`, but at least one unless the file has ended. They borrow `buffer` and
    /// not the reader, so the reader can go on while they are in use.
    pub(super) fn next_several<'b>(
        &mut self,
        buffer: &'b mut Vec<u8>,
        bytes: usize,
    ) -> Result<Vec<Piece<'b>>, SnapshotError> {
        let length = self.source.decoder.wants().max(self.bytes().min(bytes as u64) as usize);
        if buffer.len() < length {
            // Unlike `resize`, this neither copies the old contents nor clears new pages byte by byte.
            *buffer = vec![0; length];
        }
        let mut free = &mut buffer[..length];
        let mut pieces = Vec::new();
        while let Some(bytes) = free.split_off_mut(..self.source.decoder.wants()).filter(|bytes| !bytes.is_empty()) {
            pieces.push(self.source.read_into(bytes)?);
        }
        Ok(pieces)
    }

    /// The error for a defect that the caller has found in the pieces so far.
    pub(super) fn damaged(&self, reason: Reason) -> SnapshotError {
        SnapshotError::damaged(&self.source.path, Damaged { offset: self.offset(), reason })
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
        let Source { path, file, bytes, decoder } = &self.source;
        let mut tail = [0; FOOTER_BYTES];
        let offset = bytes.checked_sub(FOOTER_BYTES as u64).filter(|&offset| offset >= decoder.offset());
        let offset = offset.ok_or_else(|| SnapshotError::damaged(path, decoder.truncated()))?;
        file.read_at(offset, &mut tail).map_err(SnapshotError::io(READ, path))?;
        let footer = decoder.footer_ahead(&tail).and_then(|footer| match footer.bytes == *bytes {
            true => Ok(footer),
            false => Err(Reason::Footer),
        });
        let footer = footer.map_err(|reason| SnapshotError::damaged(path, Damaged { offset, reason }))?;
        Ok(Summary::new(&header, &footer))
    }

    /// Returns the file and the decoder, so that writing can resume where reading stopped.
    pub(super) fn into_parts(self) -> (File, Decoder) {
        (self.source.file, self.source.decoder)
    }
}
