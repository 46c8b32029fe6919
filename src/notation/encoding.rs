//! Decodes text files strictly. A file is UTF-8, unless its byte-order mark says that it is UTF-16.

use encoding_rs::{DecoderResult, UTF_8};

/// A decoding error: the line number, starting at 1, and the cause.
pub type DecodeError = (usize, String);

/// Decodes a whole file, without its byte-order mark. Line endings stay as they are.
pub fn decode(bytes: &[u8]) -> Result<String, DecodeError> {
    let mut text = String::new();
    match Decoder::default().push(bytes, true, &mut text) {
        Ok(()) => Ok(text),
        Err(why) => Err((1 + text.matches('\n').count(), why)),
    }
}

/// Decodes a file piece by piece. A piece may end within a character.
pub struct Decoder(encoding_rs::Decoder);

impl Default for Decoder {
    fn default() -> Self {
        Self(UTF_8.new_decoder())
    }
}

impl Decoder {
    /// Appends the next piece to `text`. On an error, `text` ends where the fault begins. The decoder must not be used
    /// after an error, or after the last piece.
    pub fn push(&mut self, piece: &[u8], is_last: bool, text: &mut String) -> Result<(), String> {
        let start = text.len();
        text.reserve(self.0.max_utf8_buffer_length_without_replacement(piece.len()).expect("the piece fits in memory"));
        let (result, _) = self.0.decode_to_string_without_replacement(piece, text, is_last);
        // UTF-16 without its mark, UTF-32 and most binary files are valid UTF-8 or UTF-16 up to their first NUL.
        let why = if let Some(position) = text[start..].find('\0') {
            text.truncate(start + position);
            "the text has a NUL".to_owned()
        } else if result != DecoderResult::InputEmpty {
            format!("the text is not valid {}", self.0.encoding().name())
        } else {
            return Ok(());
        };
        Err(format!("{why}; save it as UTF-8, or as UTF-16 with a byte-order mark"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "name = \"Zoë 😀\"\r\nid = 0\n";

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn the_same_text_in_every_encoding_that_says_what_it_is() {
        let marked = format!("\u{feff}{TEXT}");
        for bytes in
            [TEXT.into(), marked.clone().into(), utf16(&marked, u16::to_le_bytes), utf16(&marked, u16::to_be_bytes)]
        {
            assert_eq!(decode(&bytes).as_deref(), Ok(TEXT), "{bytes:?}");
            let (mut decoder, mut text) = (Decoder::default(), String::new());
            bytes.chunks(1).for_each(|byte| decoder.push(byte, false, &mut text).expect("valid so far"));
            assert_eq!((decoder.push(&[], true, &mut text), text.as_str()), (Ok(()), TEXT));
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn a_file_that_is_no_text_is_refused_with_the_line_and_the_cause() {
        for (bytes, line, cause) in [
            (&b"id = 0\n# Zo\xeb\n"[..], 2, "not valid UTF-8"),
            (b"id = 0\n# Zo\xc3", 2, "not valid UTF-8"),
            (b"\xef\xbb", 1, "not valid UTF-8"),
            (b"\x1f\x8b\x08\0", 1, "not valid UTF-8"),
            (b"\xff\xfei", 1, "not valid UTF-16LE"),
            (b"\xff\xfe\n\0\0\xd8i\0", 2, "not valid UTF-16LE"),
            (b"\xfe\xff\xd8\0", 1, "not valid UTF-16BE"),
            (b"a\n\0\n\xff", 2, "a NUL"),
            (b"\xff\xfe\0\0i\0\0\0", 1, "a NUL"),
            (&utf16(TEXT, u16::to_le_bytes), 1, "a NUL"),
            (&utf16(TEXT, u16::to_be_bytes), 1, "a NUL"),
        ] {
            let error = decode(bytes).expect_err(cause);
            assert!(error.0 == line && error.1.contains(cause), "{bytes:?}: {error:?}");
        }
    }
}
