//! Reads a bbolt file, in which etcd keeps its state. The file is untrusted: every offset is checked, and no page is read twice.

mod writer;

use std::io;

use ring::digest::{Context as Hasher, Digest, SHA256};

use super::Obstacle;
pub use writer::{Bucket, Writer};

const MAGIC: u32 = 0xed0c_daed;
const VERSION: u32 = 2;
const PAGE_HEAD_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
/// The size of a meta page's fields, which their checksum follows.
const META_BYTES: usize = 56;
const BRANCH: u64 = 1;
const LEAF: u64 = 2;
/// A snapshot ends with the SHA-256 of its pages. A copy of a member's file does not.
const HASH_BYTES: u64 = 32;
/// The first read of a page takes this much, which is usually all of it.
const USUAL_PAGE_BYTES: u64 = 4096;
/// A leaf holds at least two values, and etcd's operators may raise their limit to about 10 MiB.
const PAGE_BYTES_MAX: u64 = 256 << 20;

/// The number of leading bytes by which [`is_bolt`] recognises a file.
pub const RECOGNISED_BY: usize = PAGE_HEAD_BYTES + 4;

#[derive(Debug)]
pub enum ReadError {
    Io(io::Error),
    /// The file is not a whole snapshot of etcd. Holds the offset and the defect.
    Damaged(u64, &'static str),
    /// The size of the file shows that it does not end with a hash.
    NoHash,
    /// The file is intact, but raftkv cannot hold these parts of it.
    Unsupported(Vec<Obstacle>),
}

/// Whether a file must end with a valid SHA-256.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Hash {
    #[default]
    Required,
    Ignored,
}

/// Fills the buffer with the file's bytes at this offset.
pub type ReadAt<'a> = &'a mut dyn FnMut(u64, &mut [u8]) -> io::Result<()>;

/// Takes a key and its value.
type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<(), ReadError>;

/// Takes a key, its value, and the value's offset in the file.
type VisitAt<'a> = &'a mut dyn FnMut(&[u8], &[u8], u64) -> Result<(), ReadError>;

pub struct File<'a> {
    read_at: ReadAt<'a>,
    page_bytes: u64,
    /// Whether each page has been read.
    is_read: Vec<bool>,
    /// The name, the header and the header's offset of each top-level bucket.
    buckets: Vec<(Vec<u8>, Vec<u8>, u64)>,
}

pub fn is_bolt(start: &[u8]) -> bool {
    number(start, PAGE_HEAD_BYTES, 4) == Some(MAGIC.into())
}

impl<'a> File<'a> {
    pub fn open(read_at: ReadAt<'a>, bytes: u64, hash: Hash) -> Result<File<'a>, ReadError> {
        let has_hash = bytes % 512 == HASH_BYTES;
        if has_hash && hash == Hash::Required {
            check_hash(read_at, bytes - HASH_BYTES)?;
        }
        let first = meta(read_at, 0, bytes)?.ok_or(ReadError::Damaged(0, "the first page is invalid"))?;
        let second = meta(read_at, first.page_bytes, bytes)?.filter(|second| second.page_bytes == first.page_bytes);
        let Meta { page_bytes, root, pages, .. } =
            second.filter(|second| second.transaction > first.transaction).unwrap_or(first);
        if pages > bytes / page_bytes {
            return Err(ReadError::Damaged(bytes, "the file ends early"));
        }
        if !has_hash && hash == Hash::Required {
            return Err(ReadError::NoHash);
        }
        let (mut file, mut buckets) =
            (File { read_at, page_bytes, is_read: vec![false; pages as usize], buckets: Vec::new() }, Vec::new());
        file.tree(root, &mut |name, header, offset| {
            buckets.push((name.to_vec(), header.to_vec(), offset));
            Ok(())
        })?;
        Ok(File { buckets, ..file })
    }

    /// Visits the keys of a top-level bucket in ascending order. Returns false if there is no such bucket.
    pub fn bucket(&mut self, name: &str, visit: Visit<'_>) -> Result<bool, ReadError> {
        self.bucket_with_offsets(name, &mut |key, value, _| visit(key, value))
    }

    /// Like [`File::bucket`], for a reader that comes back for some of the values.
    pub fn bucket_with_offsets(&mut self, name: &str, visit: VisitAt<'_>) -> Result<bool, ReadError> {
        let found = self.buckets.iter().find(|(own, ..)| own == name.as_bytes());
        let Some((_, header, offset)) = found else { return Ok(false) };
        match (number(header, 0, 8), header.get(16..)) {
            // A small bucket's only page follows its header.
            (Some(0), Some(page)) => leaf(page, offset + 16, visit)?,
            (Some(root), _) => self.tree(root, visit)?,
            (None, _) => return Err(ReadError::Damaged(0, "the header of a bucket is incomplete")),
        }
        Ok(true)
    }

    fn tree(&mut self, root: u64, visit: VisitAt<'_>) -> Result<(), ReadError> {
        let mut unread = vec![root];
        let mut buffer = Vec::new();
        while let Some(id) = unread.pop() {
            let page = self.page(id, &mut buffer)?;
            let offset = id * self.page_bytes;
            if number(page, 8, 2) != Some(BRANCH) {
                leaf(page, offset, visit)?;
                continue;
            }
            for element in elements(page).rev() {
                unread.push(
                    number(page, element + 8, 8).ok_or(ReadError::Damaged(offset, "a branch page is incomplete"))?,
                );
            }
        }
        Ok(())
    }

    /// Reads a page, with those into which it overflows.
    fn page<'b>(&mut self, id: u64, buffer: &'b mut Vec<u8>) -> Result<&'b [u8], ReadError> {
        let offset = id.saturating_mul(self.page_bytes);
        let invalid = || ReadError::Damaged(offset, "a page lies outside the file, or is used twice");
        let marks = self.is_read.get_mut(id as usize..).filter(|marks| !marks.is_empty()).ok_or_else(invalid)?;
        let start = front(buffer, self.page_bytes.min(USUAL_PAGE_BYTES) as usize);
        (self.read_at)(offset, start).map_err(ReadError::Io)?;
        let pages = 1 + number(start, 12, 4).unwrap_or(0);
        let fits = number(start, 0, 8) == Some(id) && pages * self.page_bytes <= PAGE_BYTES_MAX;
        marks.get_mut(..pages as usize).filter(|marks| fits && !marks.contains(&true)).ok_or_else(invalid)?.fill(true);
        let done = start.len();
        let page = front(buffer, (pages * self.page_bytes) as usize);
        if page.len() > done {
            (self.read_at)(offset + done as u64, &mut page[done..]).map_err(ReadError::Io)?;
        }
        Ok(page)
    }
}

/// Returns the first `bytes` of a buffer that is used again and again. It never shrinks, so no byte is zeroed twice.
pub(super) fn front(buffer: &mut Vec<u8>, bytes: usize) -> &mut [u8] {
    if buffer.len() < bytes {
        buffer.reserve_exact(bytes - buffer.len());
        buffer.resize(bytes, 0);
    }
    &mut buffer[..bytes]
}

struct Meta {
    page_bytes: u64,
    root: u64,
    pages: u64,
    transaction: u64,
}

/// Reads the meta page at `offset`. Returns `None` if it is invalid.
fn meta(read_at: ReadAt<'_>, offset: u64, file_bytes: u64) -> Result<Option<Meta>, ReadError> {
    let mut page = [0; PAGE_HEAD_BYTES + META_BYTES + 8];
    if offset + page.len() as u64 > file_bytes {
        return Ok(None);
    }
    read_at(offset, &mut page).map_err(ReadError::Io)?;
    let field = |at, bytes| number(&page, PAGE_HEAD_BYTES + at, bytes).unwrap_or(0);
    let checksum = meta_checksum(&page[PAGE_HEAD_BYTES..][..META_BYTES]);
    let is_valid =
        is_bolt(&page) && field(4, 4) == u64::from(VERSION) && field(META_BYTES, 8) == checksum && field(8, 4) >= 512;
    Ok(is_valid.then(|| Meta {
        page_bytes: field(8, 4),
        root: field(16, 8),
        pages: field(40, 8),
        transaction: field(48, 8),
    }))
}

/// FNV-1a with 64 bits.
fn meta_checksum(fields: &[u8]) -> u64 {
    fields.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}

/// Checks the hash that follows the first `bytes` of the file.
fn check_hash(read_at: ReadAt<'_>, bytes: u64) -> Result<(), ReadError> {
    let hash = hash_of(read_at, bytes).map_err(ReadError::Io)?;
    let mut stored = [0; HASH_BYTES as usize];
    read_at(bytes, &mut stored).map_err(ReadError::Io)?;
    (hash.as_ref() == stored).then_some(()).ok_or(ReadError::Damaged(bytes, "the SHA-256 at the end does not match"))
}

/// The SHA-256 of the first `bytes` of the file.
fn hash_of(read_at: ReadAt<'_>, bytes: u64) -> io::Result<Digest> {
    let mut hasher = Hasher::new(&SHA256);
    let mut buffer = vec![0; 1 << 20];
    for offset in (0..bytes).step_by(buffer.len()) {
        let piece = &mut buffer[..(bytes - offset).min(1 << 20) as usize];
        read_at(offset, piece)?;
        hasher.update(piece);
    }
    Ok(hasher.finish())
}

fn leaf(page: &[u8], offset: u64, visit: VisitAt<'_>) -> Result<(), ReadError> {
    if number(page, 8, 2) != Some(LEAF) {
        return Err(ReadError::Damaged(offset, "a page has an unexpected type"));
    }
    let pair = |element: usize| {
        let [position, key, value] = [4, 8, 12].map(|at| number(page, element + at, 4).map(|number| number as usize));
        let (key, rest) = page.get(element + position?..)?.split_at_checked(key?)?;
        Some((key, rest.get(..value?)?, page.len() - rest.len()))
    };
    elements(page).try_for_each(|element| {
        let (key, value, start) =
            pair(element).ok_or(ReadError::Damaged(offset, "a key or value lies outside its page"))?;
        visit(key, value, offset + start as u64)
    })
}

/// The offsets of a page's elements.
fn elements(page: &[u8]) -> impl DoubleEndedIterator<Item = usize> {
    (0..number(page, 10, 2).unwrap_or(0) as usize).map(|element| PAGE_HEAD_BYTES + element * ELEMENT_BYTES)
}

/// Reads a little-endian number of `bytes` bytes.
fn number(from: &[u8], at: usize, bytes: usize) -> Option<u64> {
    Some(from.get(at..at + bytes)?.iter().rfold(0, |number, byte| number << 8 | u64::from(*byte)))
}
