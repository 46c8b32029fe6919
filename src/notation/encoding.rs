//! Detects UTF-8 and UTF-16, and converts them to UTF-8 piece by piece.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    Utf8,
    Utf16 { is_big_endian: bool },
}

impl Encoding {
    /// The number of leading bytes that [`Encoding::of`] looks at.
    pub const DETECTED_BY: usize = 2;

    /// Detects the encoding from the byte-order mark. Without a mark, the first character is assumed to be ASCII.
    pub fn of(start: &[u8]) -> Encoding {
        match start {
            [0xff, 0xfe, ..] | [1..=255, 0, ..] => Encoding::Utf16 { is_big_endian: false },
            [0xfe, 0xff, ..] | [0, 1..=255, ..] => Encoding::Utf16 { is_big_endian: true },
            _ => Encoding::Utf8,
        }
    }

    /// Moves the complete characters at the start of `raw` to `text`, as UTF-8. A byte-order mark is such a character.
    /// Returns false if the bytes that stay in `raw` are invalid, whatever follows them.
    pub fn convert(self, raw: &mut Vec<u8>, text: &mut Vec<u8>) -> bool {
        match self {
            Encoding::Utf8 => take_utf8(raw, text),
            Encoding::Utf16 { is_big_endian: true } => take_utf16(raw, text, u16::from_be_bytes),
            Encoding::Utf16 { is_big_endian: false } => take_utf16(raw, text, u16::from_le_bytes),
        }
    }
}

fn take_utf8(raw: &mut Vec<u8>, text: &mut Vec<u8>) -> bool {
    let Err(error) = str::from_utf8(raw) else {
        text.append(raw);
        return true;
    };
    text.extend(raw.drain(..error.valid_up_to()));
    error.error_len().is_none()
}

fn take_utf16(raw: &mut Vec<u8>, text: &mut Vec<u8>, unit: fn([u8; 2]) -> u16) -> bool {
    let units = raw.chunks_exact(2).map(|pair| unit([pair[0], pair[1]]));
    let mut taken = 0;
    for letter in char::decode_utf16(units).map_while(Result::ok) {
        text.extend(letter.encode_utf8(&mut [0; 4]).bytes());
        taken += 2 * letter.len_utf16();
    }
    raw.drain(..taken);
    // The longest character has four bytes.
    raw.len() < 4
}
