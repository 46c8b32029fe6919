//! Decodes the Huffman code of HPACK (RFC 7541, appendix B). The code is canonical, so the lengths of its words determine it.

/// The length in bits of the word for each byte. The last word marks the end, and must not occur.
const LENGTHS: [u8; 257] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28, 28, 28, 28, 28, 28,
    28, 28, 28, 6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12,
    10, 13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6, 15, 5, 6,
    5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28, 20, 22, 20, 20, 22, 22,
    22, 23, 22, 23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24, 22, 21, 20,
    22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23,
    26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25, 19, 21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28,
    27, 27, 27, 20, 24, 20, 21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28,
    27, 27, 27, 27, 27, 26, 30,
];
const LENGTH_MIN: usize = 5;
const LENGTH_MAX: usize = 30;

struct Code {
    /// The symbols, in the order of their words.
    symbols: [u16; 257],
    /// For each length: its first word, the position of that word's symbol, and the number of its words.
    by_length: [(u32, u32, u32); LENGTH_MAX + 1],
}

static CODE: Code = {
    let mut code = Code { symbols: [0; 257], by_length: [(0, 0, 0); LENGTH_MAX + 1] };
    let (mut length, mut word, mut position) = (LENGTH_MIN, 0, 0);
    while length <= LENGTH_MAX {
        let (mut symbol, first) = (0, position);
        while symbol < LENGTHS.len() {
            if LENGTHS[symbol] as usize == length {
                code.symbols[position as usize] = symbol as u16;
                position += 1;
            }
            symbol += 1;
        }
        code.by_length[length] = (word, first, position - first);
        (length, word) = (length + 1, (word + position - first) << 1);
    }
    code
};

/// Appends the decoded bytes to `out`. Returns `None` if the input is invalid.
pub(super) fn decode(input: &[u8], out: &mut Vec<u8>) -> Option<()> {
    // The `count` unread bits are the highest bits of `bits`.
    let (mut input, mut bits, mut count) = (input.iter(), 0_u64, 0);
    loop {
        while count <= 56 {
            let Some(byte) = input.next() else { break };
            bits |= u64::from(*byte) << (56 - count);
            count += 8;
        }
        let word = (LENGTH_MIN..=LENGTH_MAX.min(count)).find_map(|length| {
            let (first, position, words) = CODE.by_length[length];
            let offset = ((bits >> (64 - length)) as u32).wrapping_sub(first);
            (offset < words).then(|| (length, CODE.symbols[(position + offset) as usize]))
        });
        let Some((length, symbol)) = word else {
            // The padding consists of at most seven ones.
            return (count < 8 && bits.leading_ones() as usize == count).then_some(());
        };
        out.push(u8::try_from(symbol).ok()?);
        (bits, count) = (bits << length, count - length);
    }
}
