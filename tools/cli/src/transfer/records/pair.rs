//! Extracts the key and value from an `import` record in the export format of raftkv, Consul or etcd.

use serde_json::Value;

use super::Fields;
use crate::long_values;
use crate::text::{self, digits};

/// The longest key that any server accepts.
const KEY_BYTES_MAX: usize = 4 * 1024;
/// The metadata fields in the output of `get -o json` and `scan -o json`. They always appear together.
const HISTORY: &[&str] = &["revision", "create_revision", "version"];

/// A key and its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pair {
    /// The record's line number, starting at 1.
    pub(crate) line: u64,
    pub(crate) key: Vec<u8>,
    pub(crate) value: Vec<u8>,
    /// The key's remaining time to live, in milliseconds.
    pub(crate) ttl_ms: Option<u64>,
    /// The key was attached to a lease, which an import cannot restore.
    pub(crate) was_owned: bool,
}

impl Pair {
    /// Converts an object to a pair. Fails if any of the object's data would be lost.
    pub(crate) fn of(fields: &Fields) -> Result<Self, String> {
        let has = |name| fields.find(name).is_some();
        let (key, value) = match () {
            () if has("mod_revision") => of_etcd(fields)?,
            () if has("flags") => of_consul(fields, ["key", "flags", "value"])?,
            () if has("Flags") => of_consul(fields, ["Key", "Flags", "Value"])?,
            () => of_raftkv(fields)?,
        };
        if key.is_empty() {
            return Err("the key is empty; a key must have at least one byte".to_owned());
        }
        for (what, bytes, most) in [("key", &key, KEY_BYTES_MAX), ("value", &value, long_values::BYTES_MAX)] {
            if bytes.len() > most {
                return Err(format!("the {what} has {} bytes, but the limit is {most}", bytes.len()));
            }
        }
        let number = |name| {
            let given = fields.find(name).filter(|value| !value.is_null());
            given
                .map(|value| value.as_u64().ok_or_else(|| format!("\"{name}\" is not a non-negative integer")))
                .transpose()
        };
        Ok(Self { line: fields.line, key, value, ttl_ms: number("ttl_ms")?, was_owned: number("owner")?.is_some() })
    }
}

fn of_raftkv(fields: &Fields) -> Result<(Vec<u8>, Vec<u8>), String> {
    let has_history = HISTORY.iter().all(|name| fields.find(name).is_some());
    let is_known = |name: &str| {
        matches!(name, "key" | "value" | "ttl_ms" | "owner")
            || (has_history && (name == "ok" || HISTORY.contains(&name)))
    };
    if fields.find("op").is_some() {
        return Err("unknown field \"op\": `raftkv batch` applies operations".to_owned());
    }
    refuse_unknown(fields, is_known)?;
    Ok((fields.bytes("key")?, fields.bytes("value")?))
}

/// Converts a record from `consul kv export` or Consul's HTTP API. The value is base64.
fn of_consul(fields: &Fields, [key, flags, value]: [&str; 3]) -> Result<(Vec<u8>, Vec<u8>), String> {
    let is_known = |name: &str| {
        [key, flags, value].contains(&name)
            || (key == "Key" && ["LockIndex", "CreateIndex", "ModifyIndex"].contains(&name))
    };
    refuse_unknown(fields, is_known)?;
    let kept = fields.part(flags)?;
    if kept.as_u64() != Some(0) {
        return Err(format!(
            "\"{flags}\" is {kept}, but raftkv does not store flags; set it to 0 to import the key without them"
        ));
    }
    let bytes = match fields.part(value)? {
        Value::Null => Vec::new(),
        encoded => from_base64(value, encoded)?,
    };
    Ok((fields.bytes(key)?, bytes))
}

/// Converts an element of `kvs` from `etcdctl get -w json`. The key and value are base64.
fn of_etcd(fields: &Fields) -> Result<(Vec<u8>, Vec<u8>), String> {
    let is_known = |name: &str| matches!(name, "key" | "value" | "create_revision" | "mod_revision" | "version");
    if fields.find("lease").is_some() {
        return Err(
            "\"lease\": the key expires in etcd, and the file does not say when; remove the field to import the key without expiry".to_owned()
        );
    }
    refuse_unknown(fields, is_known)?;
    let key = from_base64("key", fields.part("key")?)?;
    let Some(value) = fields.find("value") else {
        return Err(format!(
            "no \"value\" of the key `{}`: etcdctl omits empty values, and all values with --keys-only; \
             `jq '.kvs[].value //= \"\"'` makes them empty",
            text::excerpt(&text::show(&key))
        ));
    };
    Ok((key, from_base64("value", value)?))
}

fn refuse_unknown(fields: &Fields, is_known: impl Fn(&str) -> bool) -> Result<(), String> {
    match fields.names().find(|name| !is_known(name)) {
        Some(name) => Err(format!("unknown field \"{}\": its contents would be lost", text::excerpt(name))),
        None => Ok(()),
    }
}

fn from_base64(name: &str, value: &Value) -> Result<Vec<u8>, String> {
    let encoded = value.as_str().ok_or_else(|| format!("\"{name}\" is not a string"))?;
    digits::from_padded_base64(encoded)
        .map_err(|error| format!("\"{name}\": `{}` is not base64: {error}", text::excerpt(encoded)))
}
