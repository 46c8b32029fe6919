//! HPACK, the header compression of HTTP/2 (RFC 7541). Decoding allocates nothing once its buffers have grown. Encoding uses no dynamic table.

use std::collections::VecDeque;

use super::huffman;

/// The size of the dynamic table, which is the protocol's default.
const TABLE_BYTES_MAX: usize = 4096;
/// The bytes that an entry counts for, in addition to its name and value.
const ENTRY_OVERHEAD: usize = 32;

#[rustfmt::skip]
static STATIC_TABLE: [(&str, &str); 61] = [
    (":authority", ""), (":method", "GET"), (":method", "POST"), (":path", "/"),
    (":path", "/index.html"), (":scheme", "http"), (":scheme", "https"), (":status", "200"),
    (":status", "204"), (":status", "206"), (":status", "304"), (":status", "400"),
    (":status", "404"), (":status", "500"), ("accept-charset", ""), ("accept-encoding", "gzip, deflate"),
    ("accept-language", ""), ("accept-ranges", ""), ("accept", ""), ("access-control-allow-origin", ""),
    ("age", ""), ("allow", ""), ("authorization", ""), ("cache-control", ""),
    ("content-disposition", ""), ("content-encoding", ""), ("content-language", ""), ("content-length", ""),
    ("content-location", ""), ("content-range", ""), ("content-type", ""), ("cookie", ""),
    ("date", ""), ("etag", ""), ("expect", ""), ("expires", ""),
    ("from", ""), ("host", ""), ("if-match", ""), ("if-modified-since", ""),
    ("if-none-match", ""), ("if-range", ""), ("if-unmodified-since", ""), ("last-modified", ""),
    ("link", ""), ("location", ""), ("max-forwards", ""), ("proxy-authenticate", ""),
    ("proxy-authorization", ""), ("range", ""), ("referer", ""), ("refresh", ""),
    ("retry-after", ""), ("server", ""), ("set-cookie", ""), ("strict-transport-security", ""),
    ("transfer-encoding", ""), ("user-agent", ""), ("vary", ""), ("via", ""),
    ("www-authenticate", ""),
];

/// The positions in the static table that the server uses.
pub const STATUS_200: usize = 8;
pub const CONTENT_TYPE: usize = 31;

/// The state that the header blocks of one connection share.
pub struct Decoder {
    /// The dynamic table, newest first: where the name, the value and the next entry begin in `bytes`.
    entries: VecDeque<[usize; 3]>,
    bytes: Vec<u8>,
    size: usize,
    size_max: usize,
    /// The name and value of the current literal.
    literal: Vec<u8>,
}

impl Default for Decoder {
    fn default() -> Decoder {
        Decoder::new()
    }
}

impl Decoder {
    pub fn new() -> Decoder {
        Decoder { entries: VecDeque::new(), bytes: Vec::new(), size: 0, size_max: TABLE_BYTES_MAX, literal: Vec::new() }
    }

    /// The memory of the table and of the buffer for literals.
    #[inline]
    pub fn held(&self) -> usize {
        self.entries.capacity() * size_of::<[usize; 3]>() + self.bytes.capacity() + self.literal.capacity()
    }

    /// Passes each header of a block to `take`. Returns `None` if the block is invalid, after which the decoder is unusable.
    #[inline]
    pub fn decode(&mut self, mut block: &[u8], mut take: impl FnMut(&[u8], &[u8])) -> Option<()> {
        while block.first().is_some_and(|first| first & 0xe0 == 0x20) {
            self.size_max = integer(&mut block, 5).filter(|size| *size <= TABLE_BYTES_MAX)?;
            self.evict(0);
        }
        let mut literal = std::mem::take(&mut self.literal);
        while let Some(&first) = block.first() {
            let index = match first {
                0x80.. => {
                    let (name, value) = self.entry(integer(&mut block, 7)?)?;
                    take(name, value);
                    continue;
                }
                0x40.. => integer(&mut block, 6)?,
                0x20.. => return None,
                _ => integer(&mut block, 4)?,
            };
            literal.clear();
            match index {
                0 => string(&mut block, &mut literal)?,
                _ => literal.extend_from_slice(self.entry(index)?.0),
            }
            let name_len = literal.len();
            string(&mut block, &mut literal)?;
            take(&literal[..name_len], &literal[name_len..]);
            if first >= 0x40 {
                self.insert(&literal, name_len);
            }
        }
        if literal.capacity() <= TABLE_BYTES_MAX {
            self.literal = literal;
        }
        Some(())
    }

    #[inline]
    fn entry(&self, index: usize) -> Option<(&[u8], &[u8])> {
        if let Some((name, value)) = STATIC_TABLE.get(index.checked_sub(1)?) {
            return Some((name.as_bytes(), value.as_bytes()));
        }
        let [name, value, end] = *self.entries.get(index - STATIC_TABLE.len() - 1)?;
        Some((&self.bytes[name..value], &self.bytes[value..end]))
    }

    fn insert(&mut self, header: &[u8], name_len: usize) {
        let size = header.len() + ENTRY_OVERHEAD;
        self.evict(size);
        if size > self.size_max {
            return;
        }
        let evicted = self.entries.back().map_or(self.bytes.len(), |oldest| oldest[0]);
        if evicted >= TABLE_BYTES_MAX / 2 {
            self.bytes.drain(..evicted);
            self.entries.iter_mut().flatten().for_each(|position| *position -= evicted);
        }
        let start = self.bytes.len();
        self.bytes.extend_from_slice(header);
        self.entries.push_front([start, start + name_len, self.bytes.len()]);
        self.size += size;
    }

    /// Drops the oldest entries until the table has room for `size` bytes, or is empty.
    fn evict(&mut self, size: usize) {
        while self.size + size > self.size_max {
            let Some([start, _, end]) = self.entries.pop_back() else { return };
            self.size -= end - start + ENTRY_OVERHEAD;
        }
    }
}

/// Appends the header at this position of the static table.
pub fn put_indexed(out: &mut Vec<u8>, index: usize) {
    put_integer(out, 0x80, 7, index);
}

/// Appends a header with the name at this position of the static table.
pub fn put_value(out: &mut Vec<u8>, name: usize, value: &[u8]) {
    put_integer(out, 0, 4, name);
    put_string(out, value);
}

pub fn put_literal(out: &mut Vec<u8>, name: &str, value: &[u8]) {
    out.push(0);
    put_string(out, name.as_bytes());
    put_string(out, value);
}

/// Appends the announcement that the server's dynamic table is empty.
pub fn put_no_table(out: &mut Vec<u8>) {
    out.push(0x20);
}

#[inline(always)]
fn put_string(out: &mut Vec<u8>, string: &[u8]) {
    put_integer(out, 0, 7, string.len());
    out.extend_from_slice(string);
}

#[inline]
fn put_integer(out: &mut Vec<u8>, flags: u8, prefix_bits: u32, number: usize) {
    let prefix_max = (1 << prefix_bits) - 1;
    out.push(flags | number.min(prefix_max) as u8);
    let Some(mut rest) = number.checked_sub(prefix_max) else { return };
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

#[inline]
fn integer(block: &mut &[u8], prefix_bits: u32) -> Option<usize> {
    let prefix_max = (1 << prefix_bits) - 1;
    let mut number = usize::from(*block.split_off_first()?) & prefix_max;
    if number < prefix_max {
        return Some(number);
    }
    for shift in [0, 7, 14, 21] {
        let byte = *block.split_off_first()?;
        number += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

fn string(block: &mut &[u8], out: &mut Vec<u8>) -> Option<()> {
    let is_compressed = *block.first()? >= 0x80;
    let length = integer(block, 7)?;
    let string = block.split_off(..length)?;
    if is_compressed {
        return huffman::decode(string, out);
    }
    out.extend_from_slice(string);
    Some(())
}
