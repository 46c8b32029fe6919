//! Keys and values in JSON.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// Bytes that appear in JSON as a string if they are UTF-8, and otherwise as `{"b64": ".."}`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Text(pub Vec<u8>);

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Form {
    Utf8(String),
    Other { b64: String },
}

impl Text {
    /// Copies at most `bytes_max` bytes from the start, without cutting a character of UTF-8 text in two.
    pub fn start_of(bytes: &[u8], bytes_max: usize) -> Text {
        let start = &bytes[..bytes.len().min(bytes_max)];
        match std::str::from_utf8(start) {
            Err(error) if error.error_len().is_none() && start.len() < bytes.len() => {
                start[..error.valid_up_to()].into()
            }
            _ => start.into(),
        }
    }
}

impl From<&[u8]> for Text {
    fn from(bytes: &[u8]) -> Text {
        Text(bytes.to_vec())
    }
}

impl Serialize for Text {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match std::str::from_utf8(&self.0) {
            Ok(text) => serializer.serialize_str(text),
            Err(_) => Form::Other { b64: BASE64_STANDARD.encode(&self.0) }.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Text, D::Error> {
        match Form::deserialize(deserializer)? {
            Form::Utf8(text) => Ok(Text(text.into_bytes())),
            Form::Other { b64 } => BASE64_STANDARD.decode(b64).map(Text).map_err(de::Error::custom),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_bytes_survive_json() {
        for (bytes, json) in [(&b"a\"b"[..], r#""a\"b""#), (b"\xff\0", r#"{"b64":"/wA="}"#), (b"", r#""""#)] {
            assert_eq!(serde_json::to_string(&Text::from(bytes)).expect("encoded"), json);
            assert_eq!(serde_json::from_str::<Text>(json).expect("decoded").0, bytes);
        }
    }

    #[test]
    fn the_start_of_text_is_text() {
        assert_eq!(Text::start_of("añb".as_bytes(), 2).0, b"a");
        assert_eq!(Text::start_of(b"\xffab", 2).0, b"\xffa");
        assert_eq!(Text::start_of(b"a\xc3", 2).0, b"a\xc3", "nothing was cut");
    }
}
