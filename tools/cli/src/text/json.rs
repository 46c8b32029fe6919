//! Bytes in JSON: a string where they are UTF-8, else `{"b64": ".."}`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::text::{self, digits};

/// Encodes bytes as a JSON value.
pub(crate) fn from_bytes(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => Value::from(text),
        Err(_) => json!({ "b64": STANDARD.encode(bytes) }),
    }
}

/// Adds a key's value, revisions and version to a JSON object.
pub(crate) fn with_entry(mut object: Value, entry: &client::Entry) -> Value {
    object["value"] = from_bytes(&entry.value);
    object["revision"] = entry.revision.0.into();
    object["create_revision"] = entry.create_revision.0.into();
    object["version"] = entry.version.into();
    object
}

/// Adds a revision's time and author to a JSON object. Each is null if it is unknown.
pub(crate) fn with_stamp(mut object: Value, stamp: &protocol::timeline::Stamp) -> Value {
    object["time"] = stamp.time.map(notation::rfc_3339).into();
    object["author"] = stamp.author.clone().into();
    object
}

/// Decodes a JSON value produced by [`from_bytes`].
pub(crate) fn to_bytes(value: &Value) -> Result<Vec<u8>, String> {
    if let Some(text) = value.as_str() {
        return Ok(text.as_bytes().to_vec());
    }
    let encoded = value.as_object().filter(|object| object.len() == 1).and_then(|object| object.get("b64"));
    let Some(encoded) = encoded.and_then(Value::as_str) else {
        let document = if value.is_object() || value.is_array() {
            "; `jq '.value |= tojson'` converts it to a string"
        } else {
            ""
        };
        let value = text::excerpt(&value.to_string());
        return Err(format!("{value} is neither a string nor {{\"b64\": \"..\"}}{document}"));
    };
    digits::from_base64(encoded).map_err(|error| format!("`{}` is not base64: {error}", text::excerpt(encoded)))
}

/// Formats one line of an export: a key, its value, and its time to live or lease.
pub(crate) fn record(key: &[u8], value: &[u8], (ttl_ms, owner): (Option<u64>, Option<u64>)) -> String {
    let end = ttl_ms.map(|ms| format!(",\"ttl_ms\":{ms}")).or(owner.map(|owner| format!(",\"owner\":{owner}")));
    // Written by hand for a stable order: key first.
    format!("{{\"key\":{},\"value\":{}{}}}", from_bytes(key), from_bytes(value), end.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn bytes_come_back(bytes in any::<Vec<u8>>()) {
            prop_assert_eq!(to_bytes(&from_bytes(&bytes)), Ok(bytes));
        }

        #[test]
        fn text_stays_text(text in "\\PC*") {
            prop_assert_eq!(from_bytes(text.as_bytes()), Value::from(text));
        }
    }

    #[test]
    fn a_non_string_value_is_reported_with_an_excerpt() {
        let long = Value::from(vec!["0".repeat(100); 3000]);
        for (value, word) in [
            (json!(1), "1 is neither a string"),
            (json!({ "b64": "?" }), "`?` is not base64"),
            (json!({ "b64": "", "x": 1 }), "neither"),
            (json!({ "b64": 1 }), "neither"),
            (long, "tojson"),
        ] {
            let error = to_bytes(&value).expect_err("no text");
            assert!(error.contains(word) && error.len() < 300, "{error}");
        }
    }
}
