//! The key and the value that an object of `import` means: what raftkv prints itself, and what Consul and etcd export.

use serde_json::Value;

use super::Fields;
use crate::{digits, text};

/// No server takes a longer key.
const KEY_BYTES_MAX: usize = 4 * 1024;
/// No server takes a longer value.
const VALUE_BYTES_MAX: usize = 1024 * 1024;
/// What `raftkv get -o json` and `scan -o json` show beside key and value, always together.
const HISTORY: &[&str] = &["revision", "create_revision", "version"];

/// A key and its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pair {
    /// Where it stands, counted from 1.
    pub(crate) line: u64,
    pub(crate) key: Vec<u8>,
    pub(crate) value: Vec<u8>,
    /// Milliseconds that the key had left.
    pub(crate) ttl_ms: Option<u64>,
    /// The key belonged to a session, which no import can bring back.
    pub(crate) was_owned: bool,
}

impl Pair {
    /// What the object means; an error if any part of it would be lost.
    pub(crate) fn of(fields: &Fields) -> Result<Self, String> {
        let has = |name| fields.find(name).is_some();
        let (key, value) = match () {
            () if has("mod_revision") => of_etcd(fields)?,
            () if has("flags") => of_consul(fields, ["key", "flags", "value"])?,
            () if has("Flags") => of_consul(fields, ["Key", "Flags", "Value"])?,
            () => of_raftkv(fields)?,
        };
        if key.is_empty() {
            return Err("the key is empty: it has at least one byte".to_owned());
        }
        for (what, bytes, most) in [("key", &key, KEY_BYTES_MAX), ("value", &value, VALUE_BYTES_MAX)] {
            if bytes.len() > most {
                return Err(format!("the {what} has {} bytes, and {most} is the most", bytes.len()));
            }
        }
        let number = |name| {
            let given = fields.find(name).filter(|value| !value.is_null());
            given.map(|value| value.as_u64().ok_or_else(|| format!("\"{name}\" is no whole number"))).transpose()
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

/// `consul kv export`, and what its HTTP interface answers: the value is base64.
fn of_consul(fields: &Fields, [key, flags, value]: [&str; 3]) -> Result<(Vec<u8>, Vec<u8>), String> {
    let is_known = |name: &str| {
        [key, flags, value].contains(&name)
            || (key == "Key" && ["LockIndex", "CreateIndex", "ModifyIndex"].contains(&name))
    };
    refuse_unknown(fields, is_known)?;
    let kept = fields.part(flags)?;
    if kept.as_u64() != Some(0) {
        return Err(format!("\"{flags}\" is {kept}, and raftkv has none: make it 0 where it may be lost"));
    }
    let bytes = match fields.part(value)? {
        Value::Null => Vec::new(),
        encoded => from_base64(value, encoded)?,
    };
    Ok((fields.bytes(key)?, bytes))
}

/// One of the `kvs` of `etcdctl get -w json`: key and value are base64.
fn of_etcd(fields: &Fields) -> Result<(Vec<u8>, Vec<u8>), String> {
    let is_known = |name: &str| matches!(name, "key" | "value" | "create_revision" | "mod_revision" | "version");
    if fields.find("lease").is_some() {
        return Err(
            "\"lease\": the key expires in etcd, and the file does not say when; leave the field out to keep it for good".to_owned()
        );
    }
    refuse_unknown(fields, is_known)?;
    let key = from_base64("key", fields.part("key")?)?;
    let Some(value) = fields.find("value") else {
        return Err(format!(
            "no \"value\" of the key `{}`: etcdctl leaves out empty ones, and all of them with --keys-only; \
             `jq '.kvs[].value //= \"\"'` makes them empty",
            text::excerpt(&text::show(&key))
        ));
    };
    Ok((key, from_base64("value", value)?))
}

fn refuse_unknown(fields: &Fields, is_known: impl Fn(&str) -> bool) -> Result<(), String> {
    match fields.names().find(|name| !is_known(name)) {
        Some(name) => Err(format!("unknown field \"{}\": nothing of it would be kept", text::excerpt(name))),
        None => Ok(()),
    }
}

fn from_base64(name: &str, value: &Value) -> Result<Vec<u8>, String> {
    let encoded = value.as_str().ok_or_else(|| format!("\"{name}\" is no text in quotes"))?;
    digits::from_padded_base64(encoded)
        .map_err(|error| format!("\"{name}\": `{}` is not base64: {error}", text::excerpt(encoded)))
}
