//! Decodes hexadecimal and base64 as common tools print them.

use base64::alphabet::{STANDARD, URL_SAFE};
use base64::engine::general_purpose::STANDARD as PADDED;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use base64::{DecodeError, Engine as _};

/// Accepts base64 with or without `=` padding.
const LENIENT: GeneralPurposeConfig =
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);

/// Decodes base64 in the standard or URL-safe alphabet, with or without padding. Whitespace is ignored, because `base64 FILE` wraps
/// lines at 76 characters.
pub(crate) fn from_base64(text: &str) -> Result<Vec<u8>, String> {
    let letters: Vec<u8> = text.bytes().filter(|byte| !byte.is_ascii_whitespace()).collect();
    let is_for_urls = letters.iter().any(|letter| matches!(letter, b'-' | b'_'));
    let alphabet = if is_for_urls { &URL_SAFE } else { &STANDARD };
    GeneralPurpose::new(alphabet, LENIENT).decode(letters).map_err(words)
}

/// Decodes strict base64: padded and without whitespace. A more lenient decoder would mistake much plain text for base64.
pub(crate) fn from_padded_base64(text: &str) -> Result<Vec<u8>, String> {
    PADDED.decode(text).map_err(words)
}

fn words(error: DecodeError) -> String {
    match error {
        DecodeError::InvalidByte(_, b'=') => "`=` is allowed only at its end".to_owned(),
        DecodeError::InvalidByte(_, letter @ b'!'..=b'~') => {
            format!("`{}` is not a valid character", char::from(letter))
        }
        DecodeError::InvalidByte(_, byte) => format!("the byte {byte:02x} is not a valid character"),
        _ => "its end is missing or damaged".to_owned(),
    }
}

/// Decodes pairs of hexadecimal digits. Whitespace is ignored, because `xxd -p` wraps lines at 60 digits.
pub(crate) fn from_hex(text: &str) -> Option<Vec<u8>> {
    hex::decode(text.replace(|letter: char| letter.is_ascii_whitespace(), "")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_may_have_line_ends_either_alphabet_and_no_padding() {
        let bytes: Vec<u8> = (0..60).collect();
        let letters = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4vMDEyMzQ1Njc4\r\nOTo7\n";
        assert_eq!(from_base64(letters), Ok(bytes));
        for letters in ["+/8=", "+/8", "-_8=", "-_8", " -_\n8"] {
            assert_eq!(from_base64(letters), Ok(vec![0xfb, 0xff]), "{letters}");
        }
        assert_eq!(from_base64(""), Ok(Vec::new()));
    }

    #[test]
    fn what_is_not_base64_is_named() {
        for (letters, word) in
            [("a?==", "`?`"), ("+_8=", "`+`"), ("A", "its end"), ("AP9=", "its end"), ("AA=A", "`=`"), ("\u{fc}", "c3")]
        {
            let error = from_base64(letters).expect_err(letters);
            assert!(error.contains(word), "{letters}: {error}");
        }
    }

    #[test]
    fn hexadecimal_digits_stand_in_pairs_and_may_have_line_ends() {
        assert_eq!(from_hex("00fF\n 10"), Some(vec![0, 255, 16]));
        assert_eq!(from_hex(""), Some(Vec::new()));
        assert!(["0", "0g", "0x00"].iter().all(|digits| from_hex(digits).is_none()));
    }
}
