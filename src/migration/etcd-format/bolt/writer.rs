//! Writes a bbolt file from sorted keys, in one pass and with one open page for each level of a tree.
//!
//! The file has two meta pages, an empty list of free pages, the pages of each bucket, and last the tree of the
//! buckets. A library for bbolt would hold a whole transaction in memory, and offers updates that this file never
//! needs.

use std::io;

use base::disk::File;
use bytes::BufMut as _;

use super::{BRANCH, ELEMENT_BYTES, HASH_BYTES, LEAF, MAGIC, PAGE_HEAD_BYTES, VERSION, hash_of, meta_checksum};

const PAGE_BYTES: usize = 4096;
const META: u16 = 4;
const FREE_LIST: u16 = 16;
const FREE_LIST_PAGE: u64 = 2;
/// The flag of a leaf's element whose value is the header of a bucket.
const IS_BUCKET: u32 = 1;
/// Finished pages are written once they have this size.
const WRITE_BYTES: usize = 1 << 20;

pub struct Writer<'f> {
    /// `None` if the file is only measured.
    file: Option<&'f File>,
    /// The finished pages that are not written yet. They end before `next_page`.
    unwritten: Vec<u8>,
    next_page: u64,
    /// The name and the root page of each finished bucket.
    buckets: Vec<(&'static str, u64)>,
}

/// A bucket that is being written.
pub struct Bucket<'w, 'f> {
    writer: &'w mut Writer<'f>,
    /// The open page of each level, the leaf first.
    levels: Vec<Page>,
    leaf_flags: u32,
}

/// The elements of an open page.
#[derive(Default)]
struct Page {
    /// The keys, each followed by its value. The value of a branch's element is the id of its child.
    data: Vec<u8>,
    /// The lengths of each key and its value.
    lengths: Vec<(usize, usize)>,
}

impl<'f> Writer<'f> {
    pub fn new(file: &'f File) -> Writer<'f> {
        Writer { file: Some(file), ..Writer::measuring() }
    }

    /// Returns a writer that discards its pages, and only finds the size of the file.
    pub fn measuring() -> Writer<'f> {
        // The meta pages are filled in last.
        let mut unwritten = vec![0; FREE_LIST_PAGE as usize * PAGE_BYTES];
        put_head(&mut unwritten, FREE_LIST_PAGE, FREE_LIST, 0, 0);
        unwritten.resize(unwritten.len().next_multiple_of(PAGE_BYTES), 0);
        Writer { file: None, unwritten, next_page: FREE_LIST_PAGE + 1, buckets: Vec::new() }
    }

    /// Adds a bucket with the keys that `fill` puts.
    pub fn bucket(
        &mut self,
        name: &'static str,
        fill: impl FnOnce(&mut Bucket<'_, 'f>) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut bucket = Bucket { writer: self, levels: vec![Page::default()], leaf_flags: 0 };
        fill(&mut bucket)?;
        let root = bucket.finish()?;
        self.buckets.push((name, root));
        Ok(())
    }

    /// Completes the file, appends its SHA-256 as etcd does for a snapshot, and syncs it. Returns its size.
    pub fn finish(mut self) -> io::Result<u64> {
        let mut buckets = std::mem::take(&mut self.buckets);
        buckets.sort_unstable();
        let mut top = Bucket { writer: &mut self, levels: vec![Page::default()], leaf_flags: IS_BUCKET };
        for (name, root) in buckets {
            // A bucket's header has its root page, and a counter that etcd does not use.
            top.put(name.as_bytes(), [root, 0].map(u64::to_le_bytes).as_flattened())?;
        }
        let root = top.finish()?;
        self.write()?;
        let bytes = self.next_page * PAGE_BYTES as u64;
        if let Some(file) = self.file {
            for page in 0..FREE_LIST_PAGE {
                file.write_at(page * PAGE_BYTES as u64, &self.meta(page, root))?;
            }
            let hash = hash_of(&mut |offset, buffer| file.read_at(offset, buffer), bytes)?;
            file.write_at(bytes, hash.as_ref())?;
            file.sync()?;
        }
        Ok(bytes + HASH_BYTES)
    }

    fn meta(&self, page: u64, root: u64) -> Vec<u8> {
        let mut out = Vec::new();
        put_head(&mut out, page, META, 0, 0);
        [MAGIC, VERSION, PAGE_BYTES as u32, 0].into_iter().for_each(|field| out.put_u32_le(field));
        // bbolt keeps a transaction in the meta page with the same parity.
        let transaction = page;
        [root, 0, FREE_LIST_PAGE, self.next_page, transaction].into_iter().for_each(|field| out.put_u64_le(field));
        out.put_u64_le(meta_checksum(&out[PAGE_HEAD_BYTES..]));
        out
    }

    /// Appends a page, which overflows into further ones if it is large. It is a branch unless it has `leaf_flags`.
    /// Returns its id.
    fn append(&mut self, page: &Page, leaf_flags: Option<u32>) -> io::Result<u64> {
        let id = self.next_page;
        let pages = page.bytes().div_ceil(PAGE_BYTES);
        let out = &mut self.unwritten;
        let end = out.len() + pages * PAGE_BYTES;
        let kind = if leaf_flags.is_some() { LEAF } else { BRANCH };
        put_head(out, id, kind as u16, page.lengths.len() as u16, pages as u32 - 1);
        // An element has the distance from itself to its key. In a branch, the child's id after the key is unused.
        let mut distance = page.lengths.len() * ELEMENT_BYTES;
        for (key, value) in page.elements() {
            let [position, key_bytes, value_bytes] = [distance, key.len(), value.len()].map(|number| number as u32);
            if let Some(flags) = leaf_flags {
                [flags, position, key_bytes, value_bytes].into_iter().for_each(|field| out.put_u32_le(field));
            } else {
                [position, key_bytes].into_iter().for_each(|field| out.put_u32_le(field));
                out.put_slice(value);
            }
            distance = distance + key.len() + value.len() - ELEMENT_BYTES;
        }
        out.put_slice(&page.data);
        out.resize(end, 0);
        self.next_page += pages as u64;
        if self.unwritten.len() >= WRITE_BYTES {
            self.write()?;
        }
        Ok(id)
    }

    fn write(&mut self) -> io::Result<()> {
        let offset = self.next_page * PAGE_BYTES as u64 - self.unwritten.len() as u64;
        self.file.map_or(Ok(()), |file| file.write_at(offset, &self.unwritten))?;
        self.unwritten.clear();
        Ok(())
    }
}

impl Bucket<'_, '_> {
    /// Adds a key, which must be greater than all keys before it.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        assert!(self.levels[0].elements().last().is_none_or(|(last, _)| last < key), "keys come in ascending order");
        self.put_at(0, key, value)
    }

    fn put_at(&mut self, level: usize, key: &[u8], value: &[u8]) -> io::Result<()> {
        if level == self.levels.len() {
            self.levels.push(Page::default());
        }
        let page = &mut self.levels[level];
        let capacity = page.bytes().next_multiple_of(PAGE_BYTES);
        let is_full = page.bytes() + ELEMENT_BYTES + key.len() + value.len() > capacity;
        if is_full && !page.lengths.is_empty() {
            // bbolt panics at a removal below a branch with one child, so the next branch gets two from the start.
            let next = if level > 0 { page.split_off_last() } else { Page::default() };
            self.close(level, next)?;
        }
        self.levels[level].push(key, value);
        Ok(())
    }

    /// Replaces the open page of a level by `next`, and enters it in its parent.
    fn close(&mut self, level: usize, next: Page) -> io::Result<()> {
        let page = std::mem::replace(&mut self.levels[level], next);
        let id = self.append(level, &page)?;
        let (first, _) = page.elements().next().expect("only the root can be empty");
        self.put_at(level + 1, first, &id.to_le_bytes())
    }

    /// Writes the open pages, and returns the id of the root.
    fn finish(mut self) -> io::Result<u64> {
        let mut level = 0;
        while level + 1 < self.levels.len() {
            self.close(level, Page::default())?;
            level += 1;
        }
        let root = std::mem::take(&mut self.levels[level]);
        self.append(level, &root)
    }

    fn append(&mut self, level: usize, page: &Page) -> io::Result<u64> {
        assert!(level == 0 || page.lengths.len() >= 2, "a branch has two children or more");
        self.writer.append(page, (level == 0).then_some(self.leaf_flags))
    }
}

impl Page {
    fn bytes(&self) -> usize {
        PAGE_HEAD_BYTES + self.lengths.len() * ELEMENT_BYTES + self.data.len()
    }

    fn push(&mut self, key: &[u8], value: &[u8]) {
        self.data.extend_from_slice(key);
        self.data.extend_from_slice(value);
        self.lengths.push((key.len(), value.len()));
    }

    fn split_off_last(&mut self) -> Page {
        let (key, value) = self.lengths.pop().expect("the page is full");
        Page { data: self.data.split_off(self.data.len() - key - value), lengths: vec![(key, value)] }
    }

    fn elements(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut rest = &self.data[..];
        self.lengths.iter().map(move |(key, value)| {
            let element;
            (element, rest) = rest.split_at(key + value);
            element.split_at(*key)
        })
    }
}

fn put_head(out: &mut Vec<u8>, id: u64, kind: u16, elements: u16, overflow: u32) {
    out.put_u64_le(id);
    out.put_u16_le(kind);
    out.put_u16_le(elements);
    out.put_u32_le(overflow);
}
