//! Reads small files, and decodes text files in the encodings that common editors use.

use std::borrow::Cow;
use std::io::{self, ErrorKind, Read};

use crate::Encoding;

/// A decoding error: the line number, starting at 1, and the cause.
pub type DecodeError = (usize, String);

/// Reads a whole file or pipe of at most `mib` MiB. A larger one fails with [`ErrorKind::FileTooLarge`], and is not
/// read to its end.
pub fn read_at_most(input: impl Read, mib: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if input.take((mib << 20) + 1).read_to_end(&mut bytes)? as u64 > mib << 20 {
        return Err(io::Error::new(ErrorKind::FileTooLarge, format!("it is larger than {mib} MiB")));
    }
    Ok(bytes)
}

/// Decodes a UTF-8 or UTF-16 file, with or without a byte-order mark, and with any style of line endings.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, DecodeError> {
    match bytes {
        [0x1f, 0x8b, ..] => return Err((1, "this file is gzip; decompress it first".to_owned())),
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
            return Err((1, "this file is UTF-32; save it as UTF-8".to_owned()));
        }
        _ => {}
    }
    let text = match Encoding::of(bytes) {
        Encoding::Utf8 => Cow::Borrowed(without_mark(utf8(bytes)?)),
        encoding => Cow::Owned(without_mark(&utf16(bytes, encoding)?).to_owned()),
    };
    let has_other_line_ends = text.contains('\r') && !text.contains('\n') || text.contains("\r\r\n");
    let normalised = || text.replace("\r\r\n", "\n").replace("\r\n", "\n").replace('\r', "\n");
    Ok(if has_other_line_ends { Cow::Owned(normalised()) } else { text })
}

fn utf8(bytes: &[u8]) -> Result<&str, DecodeError> {
    std::str::from_utf8(bytes).map_err(|error| {
        let before = &bytes[..error.valid_up_to()];
        let line = 1 + before.iter().filter(|byte| **byte == b'\n').count();
        let byte = bytes[error.valid_up_to()];
        (line, format!("the byte 0x{byte:02X} is not UTF-8; the file may be in a code page such as Windows-1252: save it as UTF-8"))
    })
}

fn without_mark(text: &str) -> &str {
    text.strip_prefix('\u{feff}').unwrap_or(text)
}

fn utf16(bytes: &[u8], encoding: Encoding) -> Result<String, DecodeError> {
    let mut rest = bytes.to_vec();
    let mut text = Vec::new();
    encoding.convert(&mut rest, &mut text);
    let whole = String::from_utf8(text).ok().filter(|text| rest.is_empty() && !text.contains('\0'));
    whole.ok_or_else(|| (1, "this file seems to be UTF-16, but parts of it are invalid; save it as UTF-8".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "name = \"Zoë\"\nid = 0\n";

    fn as_utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn the_same_text_in_every_encoding_that_says_what_it_is() {
        let marked = format!("\u{feff}{TEXT}");
        for bytes in [
            TEXT.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            as_utf16(&marked, u16::to_le_bytes),
            as_utf16(&marked, u16::to_be_bytes),
            as_utf16(TEXT, u16::to_le_bytes),
            as_utf16(TEXT, u16::to_be_bytes),
            TEXT.replace('\n', "\r").into_bytes(),
            TEXT.replace('\n', "\r\r\n").into_bytes(),
            TEXT.replace('\n', "\r\n").replacen('\r', "\r\r", 1).into_bytes(),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(TEXT), "{bytes:?}");
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn a_file_that_is_no_text_is_refused_with_the_line_and_the_cause() {
        let refused = |bytes: &[u8]| decode(bytes).expect_err("no text");
        let (line, why) = refused(b"id = 0\n# Zo\xeb\n");
        assert_eq!(line, 2);
        assert!(why.starts_with("the byte 0xEB is not UTF-8"), "{why}");
        assert!(refused(&[0xff, 0xfe, 0, 0, b'i', 0, 0, 0]).1.contains("UTF-32"));
        assert!(refused(&[0xff, 0xfe, b'i']).1.contains("UTF-16"));
        assert!(refused(b"\x1f\x8b\x08\x00").1.contains("gzip"));
    }
}
