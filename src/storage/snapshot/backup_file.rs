//! The layout of a backup, which is a snapshot that may have other parts around it.
//!
//! ```text
//! from `raftkv snapshot save`:       snapshot
//! from the etcd port:                snapshot | padding | SHA-256
//! from that port without a majority: prelude | snapshot | entries | padding | SHA-256
//! ```
//!
//! etcd's clients discard a download unless its size is 32 more than a multiple of 512, and its backup tools check that
//! those 32 bytes are the SHA-256 of the rest. The padding is zeros, a mark, and the number of bytes before the zeros.
//! In files of earlier versions, the mark and the number take the place of the hash.
//!
//! A node without a majority cannot know which entries of its log are committed, so it sends them all. The prelude has
//! the id of their cluster and the number of their bytes. It comes first, so that a file that is cut off after the
//! snapshot is not a valid backup.

use std::io::{self, ErrorKind, Read};
use std::path::Path;

use base::disk::{Disk, File};
use base::limits;
use kv::Stamps;
use kv::snapshot::{Damaged, Decoder, Footer, Header, NewerFormat, Piece, Reason};
use protocol::{ClusterId, Entry, EntryHeader, EntryKind, Position};
use ring::digest::{Context as Hasher, SHA256, SHA256_OUTPUT_LEN};

use super::SnapshotError;
use super::error::READ;
use super::restore::position_in;

const PRELUDE_MAGIC: &[u8; 8] = b"RKVSNAP+";
const PRELUDE_BYTES: usize = PRELUDE_MAGIC.len() + 2 * size_of::<u64>();
const MARK: &[u8; 24] = b"padded for etcd clients\n";
/// The size of the mark and the number after it.
const MARKED_BYTES: usize = MARK.len() + size_of::<u64>();
const SECTOR_BYTES: u64 = 512;
const TRAILER_BYTES_MAX: usize = SECTOR_BYTES as usize + MARKED_BYTES + SHA256_OUTPUT_LEN;

/// Computes the trailer of a file, which is its padding and its hash.
#[derive(Clone)]
pub struct Trailer {
    hasher: Hasher,
    bytes: u64,
}

/// The entries that follow the snapshot in a backup from a node without a majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogTail {
    pub cluster: ClusterId,
    pub entries: u64,
    /// The position of the last entry, or of the snapshot if there is no entry.
    pub last: Position,
}

/// The description of a backup of which every byte was checked.
#[derive(Debug)]
pub(super) struct Verified {
    pub(super) header: Header,
    pub(super) footer: Footer,
    pub(super) stamps: Stamps,
    pub(super) log: Option<LogTail>,
}

/// A checked part of a backup.
pub(super) enum Part<'a> {
    Snapshot(Piece<'a>),
    /// The snapshot's position in the log that follows. It differs from the header's if a restore wrote the snapshot.
    LogStart(Position),
    Entry(Entry),
}

/// A backup that is being read from its first byte to its last.
struct Input<'a, E> {
    read: &'a mut dyn FnMut(&mut [u8]) -> Result<usize, E>,
    name: &'a Path,
    /// The bytes from `start` to `end` are read, but not taken yet.
    buffer: Vec<u8>,
    start: usize,
    end: usize,
    /// The number of bytes taken.
    offset: u64,
    /// `None` if the size of the file shows that it has no hash.
    trailer: Option<Trailer>,
}

/// The start of a backup whose snapshot is followed by `log_bytes` bytes of the entries of `cluster`.
pub fn prelude(cluster: ClusterId, log_bytes: u64) -> Vec<u8> {
    [&PRELUDE_MAGIC[..], &cluster.0.to_le_bytes(), &log_bytes.to_le_bytes()].concat()
}

impl Trailer {
    /// The size of the trailer that follows `bytes` bytes.
    pub fn size_after(bytes: u64) -> u64 {
        (padding(bytes).len() + SHA256_OUTPUT_LEN) as u64
    }

    /// Takes the next bytes of the file.
    pub fn update(&mut self, bytes: &[u8]) {
        self.hasher.update(bytes);
        self.bytes += bytes.len() as u64;
    }

    pub fn finish(&self) -> Vec<u8> {
        let mut trailer = padding(self.bytes);
        let mut hasher = self.hasher.clone();
        hasher.update(&trailer);
        trailer.extend_from_slice(hasher.finish().as_ref());
        trailer
    }
}

impl Default for Trailer {
    fn default() -> Trailer {
        Trailer { hasher: Hasher::new(&SHA256), bytes: 0 }
    }
}

fn padding(bytes: u64) -> Vec<u8> {
    marked_zeros((bytes + MARKED_BYTES as u64).wrapping_neg() % SECTOR_BYTES, bytes)
}

fn padding_without_hash(bytes: u64) -> Vec<u8> {
    marked_zeros(bytes.wrapping_neg() % SECTOR_BYTES, bytes)
}

fn marked_zeros(zeros: u64, bytes: u64) -> Vec<u8> {
    [&vec![0; zeros as usize][..], MARK, &bytes.to_le_bytes()].concat()
}

/// Whether a file seems to come from the etcd port. If not, it can only be a plain snapshot.
pub(super) fn is_from_etcd_port(disk: &Disk, path: &Path) -> Result<bool, SnapshotError> {
    let (file, bytes) = open(disk, path)?;
    let length = bytes.min((MARKED_BYTES + SHA256_OUTPUT_LEN) as u64);
    let [mut first, mut last] = [(); 2].map(|()| vec![0; length as usize]);
    let read = file.read_at(0, &mut first).and_then(|()| file.read_at(bytes - length, &mut last));
    read.map_err(SnapshotError::io(READ, path))?;
    Ok(first.starts_with(PRELUDE_MAGIC) || last.windows(MARK.len()).any(|window| window == MARK))
}

/// Reads and checks a whole file, and passes its parts to `visit`.
pub(super) fn read_file(
    disk: &Disk,
    path: &Path,
    visit: &mut dyn FnMut(Part<'_>) -> Result<(), SnapshotError>,
) -> Result<Verified, SnapshotError> {
    let (file, bytes) = open(disk, path)?;
    let mut offset = 0;
    let mut read = |buffer: &mut [u8]| {
        let length = (bytes - offset).min(buffer.len() as u64) as usize;
        if length > 0 {
            file.read_once_at(offset, &mut buffer[..length]).map_err(SnapshotError::io(READ, path))?;
        }
        offset += length as u64;
        Ok(length)
    };
    let may_have_hash = bytes % SECTOR_BYTES == SHA256_OUTPUT_LEN as u64;
    Input::new(&mut read, path, may_have_hash).verify(visit)
}

/// Reads and checks a backup from a stream, and stops at the first error. Passes the bytes to `keep`. `name` is used in
/// error messages.
pub fn read_stream<E: From<SnapshotError>>(
    stream: impl Read,
    name: &Path,
    keep: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    verify_stream(stream, name, keep).map(drop)
}

pub(super) fn verify_stream<E: From<SnapshotError>>(
    mut stream: impl Read,
    name: &Path,
    mut keep: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<Verified, E> {
    let mut read = |buffer: &mut [u8]| {
        let length = read_some(&mut stream, buffer).map_err(SnapshotError::io(READ, name))?;
        keep(&buffer[..length])?;
        Ok(length)
    };
    Input::new(&mut read, name, true).verify(&mut |_| Ok(()))
}

fn open(disk: &Disk, path: &Path) -> Result<(File, u64), SnapshotError> {
    let file = disk.open_to_read(path).map_err(SnapshotError::io("open", path))?;
    let bytes = file.size().map_err(SnapshotError::io(READ, path))?;
    Ok((file, bytes))
}

fn read_some(stream: &mut impl Read, buffer: &mut [u8]) -> io::Result<usize> {
    loop {
        match stream.read(buffer) {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            read => return read,
        }
    }
}

impl<'a, E: From<SnapshotError>> Input<'a, E> {
    fn new(read: &'a mut dyn FnMut(&mut [u8]) -> Result<usize, E>, name: &'a Path, may_have_hash: bool) -> Self {
        let buffer = vec![0; limits::SNAPSHOT_BLOCK_BYTES];
        Input { read, name, buffer, start: 0, end: 0, offset: 0, trailer: may_have_hash.then(Trailer::default) }
    }

    fn verify(mut self, visit: &mut dyn FnMut(Part<'_>) -> Result<(), E>) -> Result<Verified, E> {
        let prelude = self.prelude()?;
        let (header, footer, stamps) = self.snapshot(visit)?;
        let log = prelude.map(|(cluster, bytes)| self.entries(&header, cluster, bytes, visit)).transpose()?;
        let hashed = self.trailer.as_ref().map(Trailer::finish);
        let end = self.offset;
        let rest = self.peek(TRAILER_BYTES_MAX + 1)?;
        let is_hashed = hashed.as_deref() == Some(rest);
        let needs_no_hash = log.is_none() && (rest.is_empty() || rest == padding_without_hash(end));
        let reason = match () {
            () if is_hashed || needs_no_hash => return Ok(Verified { header, footer, stamps, log }),
            () if log.is_some() && padding(end).starts_with(rest) => Reason::Truncated,
            () if rest.starts_with(&padding(end)) => Reason::Field("SHA-256"),
            () => Reason::Trailing,
        };
        Err(self.damaged(end, reason))
    }

    /// Takes the prelude if there is one, and returns the cluster and the size of the entries.
    fn prelude(&mut self) -> Result<Option<(ClusterId, u64)>, E> {
        let numbers = self.peek(PRELUDE_BYTES)?.strip_prefix(PRELUDE_MAGIC).unwrap_or_default();
        let &[cluster, log_bytes] = numbers.as_chunks().0 else { return Ok(None) };
        self.take(PRELUDE_BYTES)?;
        Ok(Some((ClusterId(u64::from_le_bytes(cluster)), u64::from_le_bytes(log_bytes))))
    }

    fn snapshot(&mut self, visit: &mut dyn FnMut(Part<'_>) -> Result<(), E>) -> Result<(Header, Footer, Stamps), E> {
        let (name, start) = (self.name, self.offset);
        let damaged =
            |Damaged { offset, reason }| SnapshotError::damaged(name, Damaged { offset: start + offset, reason });
        let mut decoder = Decoder::new();
        let mut header = None;
        let mut stamps = Stamps::default();
        loop {
            let bytes = self.take(decoder.wants())?.ok_or_else(|| damaged(decoder.truncated()))?;
            match decoder.take(bytes).map_err(damaged)? {
                Piece::End(footer) => return Ok((header.expect("the header comes first"), footer, stamps)),
                piece => {
                    match &piece {
                        Piece::Header(read) => header = Some(read.clone()),
                        Piece::Stamps(records) => records.iter().for_each(|record| stamps.add(record.clone())),
                        _ => {}
                    }
                    visit(Part::Snapshot(piece))?;
                }
            }
        }
    }

    /// Takes `bytes` bytes of entries, which must continue the log of `cluster` after the snapshot.
    fn entries(
        &mut self,
        snapshot: &Header,
        cluster: ClusterId,
        bytes: u64,
        visit: &mut dyn FnMut(Part<'_>) -> Result<(), E>,
    ) -> Result<LogTail, E> {
        let end = self.offset.saturating_add(bytes);
        let last = position_in(cluster, &snapshot.identity, snapshot.position);
        let last = last.ok_or_else(|| self.damaged(PRELUDE_MAGIC.len() as u64, Reason::Field("cluster of the log")))?;
        visit(Part::LogStart(last))?;
        let mut log = LogTail { cluster, entries: 0, last };
        while self.offset < end {
            let offset = self.offset;
            let entry = self.entry(log.last)?.map_err(|reason| self.damaged(offset, reason))?;
            if self.offset > end {
                return Err(self.damaged(offset, Reason::Length("length of the log")));
            }
            log = LogTail { cluster, entries: log.entries + 1, last: entry.header.position() };
            visit(Part::Entry(entry))?;
        }
        Ok(log)
    }

    /// Takes the entry after `previous`. The inner error is a defect of the file.
    fn entry(&mut self, previous: Position) -> Result<Result<Entry, Reason>, E> {
        let Some(encoded) = self.take(EntryHeader::BYTES)?.and_then(<[u8]>::first_chunk) else {
            return Ok(Err(Reason::Truncated));
        };
        let header = EntryHeader::decode(encoded).ok().filter(|header| header.verify_chain(previous.chain).is_ok());
        let Some(header) = header else { return Ok(Err(Reason::Checksum)) };
        let is_next = header.id.index.0.checked_sub(1) == Some(previous.id.index.0);
        if !is_next || header.body_len as usize > limits::LARGE_COMMAND_BYTES_MAX {
            return Ok(Err(Reason::Field("log entry")));
        }
        let Some(body) = self.take(header.body_len as usize)? else { return Ok(Err(Reason::Truncated)) };
        let entry = Entry { header, body: body.to_vec().into() };
        if entry.verify_body().is_err() {
            return Ok(Err(Reason::Checksum));
        }
        // A change of the level precedes all entries that need it.
        let is_configuration = header.kind == EntryKind::Configuration;
        Ok(match NewerFormat::of_configuration(&entry.body).filter(|_| is_configuration) {
            Some(format) => Err(Reason::Newer(format)),
            None => Ok(entry),
        })
    }

    /// Returns the next `bytes` bytes without taking them, or fewer at the end of the input.
    fn peek(&mut self, bytes: usize) -> Result<&[u8], E> {
        if self.end - self.start < bytes {
            self.buffer.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
            self.buffer.resize(self.buffer.len().max(bytes), 0);
            while self.end < bytes {
                match (self.read)(&mut self.buffer[self.end..])? {
                    0 => break,
                    length => self.end += length,
                }
            }
        }
        Ok(&self.buffer[self.start..self.end.min(self.start + bytes)])
    }

    /// Takes the next `bytes` bytes. Returns `None` if the input ends before them.
    fn take(&mut self, bytes: usize) -> Result<Option<&[u8]>, E> {
        if self.peek(bytes)?.len() < bytes {
            return Ok(None);
        }
        let taken = &self.buffer[self.start..][..bytes];
        self.start += bytes;
        self.offset += bytes as u64;
        self.trailer.iter_mut().for_each(|trailer| trailer.update(taken));
        Ok(Some(taken))
    }

    fn damaged(&self, offset: u64, reason: Reason) -> E {
        SnapshotError::damaged(self.name, Damaged { offset, reason }).into()
    }
}
