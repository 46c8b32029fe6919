//! A fuzz target for HPACK, which compares the decoder with a naive reading of RFC 7541.

use std::collections::VecDeque;

use etcd_wire::hpack::Decoder;

use super::Input;

const STATIC_ENTRIES: usize = 61;
const TABLE_BYTES_MAX: usize = 4096;

type Header = (Vec<u8>, Vec<u8>);

/// Decodes the header blocks of one connection. The decoder must give the model's headers, and refuse what the model
/// refuses.
pub fn hpack(data: &[u8]) {
    let mut input = Input(data);
    let mut decoder = Decoder::default();
    let mut model = Model { table: VecDeque::new(), size_max: TABLE_BYTES_MAX };
    while !input.is_empty() {
        let length = input.byte().into();
        // Repeating a block fills the table, which a short input could not do otherwise.
        let repeats = 1 + input.below(16);
        let block = input.take(length);
        for _ in 0..repeats {
            let headers = decode(&mut decoder, block);
            assert_eq!(headers, model.decode(block), "{block:?}");
            if headers.is_none() {
                return;
            }
        }
    }
}

fn decode(decoder: &mut Decoder, block: &[u8]) -> Option<Vec<Header>> {
    let mut headers = Vec::new();
    decoder.decode(block, |name, value| headers.push((name.to_vec(), value.to_vec())))?;
    Some(headers)
}

/// The model has no static table and no Huffman code of its own. It asks a new decoder for them, because they have no
/// state.
struct Model {
    /// The newest entry is first.
    table: VecDeque<Header>,
    size_max: usize,
}

impl Model {
    fn decode(&mut self, mut block: &[u8]) -> Option<Vec<Header>> {
        let mut headers = Vec::new();
        while let Some(first) = block.first() {
            match first.leading_zeros() {
                0 => headers.push(self.entry(integer(&mut block, 7)?)?),
                1 => {
                    let header = self.literal(&mut block, 6)?;
                    self.table.push_front(header.clone());
                    headers.push(header);
                }
                2 if headers.is_empty() => {
                    self.size_max = integer(&mut block, 5).filter(|size| *size <= TABLE_BYTES_MAX)?;
                }
                2 => return None,
                _ => headers.push(self.literal(&mut block, 4)?),
            }
            while self.table.iter().map(|(name, value)| name.len() + value.len() + 32).sum::<usize>() > self.size_max {
                self.table.pop_back();
            }
        }
        Some(headers)
    }

    fn entry(&self, index: usize) -> Option<Header> {
        match index.checked_sub(STATIC_ENTRIES + 1) {
            Some(position) => self.table.get(position).cloned(),
            None => decode(&mut Decoder::default(), &[0x80 | index as u8])?.pop(),
        }
    }

    fn literal(&self, block: &mut &[u8], prefix_bits: u32) -> Option<Header> {
        let name = match integer(block, prefix_bits)? {
            0 => string(block)?,
            index => self.entry(index)?.0,
        };
        Some((name, string(block)?))
    }
}

/// Like the decoder, this accepts at most four bytes after the prefix.
fn integer(block: &mut &[u8], prefix_bits: u32) -> Option<usize> {
    let prefix_max = (1 << prefix_bits) - 1;
    let prefix = usize::from(*block.split_off_first()?) & prefix_max;
    if prefix < prefix_max {
        return Some(prefix);
    }
    let last = block.iter().take(4).position(|byte| *byte < 0x80)?;
    let digits = block.split_off(..=last)?;
    Some(prefix + digits.iter().rfold(0, |number, byte| number << 7 | usize::from(byte & 0x7f)))
}

fn string(block: &mut &[u8]) -> Option<Vec<u8>> {
    let start = *block;
    let length = integer(block, 7)?;
    let bytes = block.split_off(..length)?;
    if start[0] < 0x80 {
        return Some(bytes.to_vec());
    }
    let with_first_name = [&[1], &start[..start.len() - block.len()]].concat();
    Some(decode(&mut Decoder::default(), &with_first_name)?.pop()?.1)
}
