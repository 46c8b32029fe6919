//! Reads records of etcd's keys again, in another order than that of the file, and with bounded memory.
//!
//! The wanted records are fetched in batches. Within a batch, they are read in the order of the file, and neighbours
//! share one read. So a record costs at most one system call, and small records cost far less.

use etcd_wire::messages::KeyValue;
use kv::limits::SNAPSHOT_BLOCK_KEYS;
use protocol::Index;
use protocol::reply::Versioned;
use storage::snapshot::ForeignVersion;

use super::bolt::{ReadAt, ReadError, front};
use crate::limits::ETCD_BATCH_BYTES;

/// Copying this many unwanted bytes takes about as long as another system call.
const GAP_BYTES_MAX: u64 = 4096;
/// Neighbours share a read up to this size, which stays in the CPU's cache.
const SPAN_BYTES_MAX: u64 = 256 << 10;

/// One change to a key. That of a removal has only the key.
pub(super) struct Record<'r> {
    pub(super) key: &'r [u8],
    pub(super) version: ForeignVersion<'r>,
}

/// Where a record is in the file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Extent {
    pub(super) offset: u64,
    pub(super) bytes: u32,
}

/// A record of a batch, and its offset in the batch's buffer.
struct Wanted {
    offset: u64,
    bytes: u32,
    start: u32,
}

pub(super) struct Records<'a> {
    read_at: ReadAt<'a>,
    wanted: Vec<Wanted>,
    batch: Vec<u8>,
    span: Vec<u8>,
}

impl<'a> Records<'a> {
    pub(super) fn new(read_at: ReadAt<'a>) -> Records<'a> {
        Records { read_at, wanted: Vec::new(), batch: Vec::new(), span: Vec::new() }
    }

    /// Passes some `items` at a time to `visit`, in their order, with the records at all their `extents`. The outer
    /// error is that of the file, and the inner one is that of `visit`.
    pub(super) fn visit<T, P: IntoIterator<Item = Extent>, E>(
        &mut self,
        mut items: &[T],
        extents: impl Fn(&T) -> P,
        mut visit: impl FnMut(&[T], &[Record<'_>]) -> Result<(), E>,
    ) -> Result<Result<(), E>, ReadError> {
        while !items.is_empty() {
            let (batch, later) = items.split_at(self.choose(items, &extents));
            items = later;
            let mut unread = self.fetch()?;
            let mut records = Vec::new();
            for group in batch.chunks(SNAPSHOT_BLOCK_KEYS) {
                records.clear();
                for extent in group.iter().flat_map(&extents) {
                    let record = unread.split_off(..extent.bytes as usize).expect("the batch has every record");
                    records.push(Record::decode(record)?);
                }
                if let Err(error) = visit(group, &records) {
                    return Ok(Err(error));
                }
            }
        }
        Ok(Ok(()))
    }

    /// Chooses the records of the next batch. Returns the number of its items, which is at least one.
    fn choose<T, P: IntoIterator<Item = Extent>>(&mut self, items: &[T], extents: impl Fn(&T) -> P) -> usize {
        self.wanted.clear();
        let mut start = 0;
        for (count, item) in items.iter().enumerate() {
            if start as usize + size_of_val(&self.wanted[..]) >= ETCD_BATCH_BYTES {
                return count;
            }
            for Extent { offset, bytes } in extents(item) {
                self.wanted.push(Wanted { offset, bytes, start });
                start += bytes;
            }
        }
        items.len()
    }

    /// Returns the chosen records, one after the other.
    fn fetch(&mut self) -> Result<&[u8], ReadError> {
        let batch = front(&mut self.batch, self.wanted.last().map_or(0, |last| last.in_batch().end));
        self.wanted.sort_unstable_by_key(|wanted| wanted.offset);
        let mut unread = &self.wanted[..];
        while let [first, others @ ..] = unread {
            let mut end = first.end();
            let is_near = |next: &&Wanted| {
                let is_near = next.offset <= end + GAP_BYTES_MAX && next.end() <= first.offset + SPAN_BYTES_MAX;
                end = if is_near { end.max(next.end()) } else { end };
                is_near
            };
            let (together, later) = unread.split_at(1 + others.iter().take_while(is_near).count());
            unread = later;
            if together.len() == 1 {
                (self.read_at)(first.offset, &mut batch[first.in_batch()]).map_err(ReadError::Io)?;
                continue;
            }
            let span = front(&mut self.span, (end - first.offset) as usize);
            (self.read_at)(first.offset, span).map_err(ReadError::Io)?;
            for wanted in together {
                let record = &span[(wanted.offset - first.offset) as usize..][..wanted.bytes as usize];
                batch[wanted.in_batch()].copy_from_slice(record);
            }
        }
        Ok(batch)
    }
}

impl Wanted {
    fn end(&self) -> u64 {
        self.offset + u64::from(self.bytes)
    }

    fn in_batch(&self) -> std::ops::Range<usize> {
        self.start as usize..(self.start + self.bytes) as usize
    }
}

impl<'r> Record<'r> {
    pub(super) fn decode(encoded: &'r [u8]) -> Result<Record<'r>, ReadError> {
        let record = KeyValue::decode(encoded)?;
        let versioned = Versioned {
            value: record.value,
            revision: Index(record.mod_revision.cast_unsigned()),
            create_revision: Index(record.create_revision.cast_unsigned()),
            version: record.version.cast_unsigned(),
        };
        Ok(Record { key: record.key, version: ForeignVersion { versioned, lease: record.lease.cast_unsigned() } })
    }
}
