//! Extracts the key and value from an `import` record in the export format of raftkv, Consul or etcd.

use serde_json::Value;

use super::{Fault, FaultKind, Fields};
use crate::args::Leased;
use crate::long_values;
use crate::text::{self, digits};

/// The longest key that any server accepts.
const KEY_BYTES_MAX: usize = 4 * 1024;
/// The metadata fields in the output of `get -o json` and `scan -o json`. They always appear together.
const HISTORY: &[&str] = &["revision", "create_revision", "version"];

/// A record of `import`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Record {
    KeyValue(KeyValue),
    /// A key with a lease, which is left out.
    Skipped,
}

/// A key and its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyValue {
    /// The record's line number, starting at 1.
    pub(crate) line: u64,
    pub(crate) key: Vec<u8>,
    pub(crate) value: Vec<u8>,
    /// The key's remaining time to live, in milliseconds.
    pub(crate) ttl_ms: Option<u64>,
}

impl Record {
    /// Converts an object. Fails if any of its data would be lost, unless that is a lease and `leased` allows it.
    pub(super) fn of(fields: &Fields, leased: Option<Leased>) -> Result<Self, Fault> {
        let invalid = |what| Fault::new(fields.line, what);
        let source = Source::of(fields);
        source.check_names(fields).map_err(invalid)?;
        let key = source.key(fields).map_err(invalid)?;
        // The lease comes before the value, because the locks of etcd have no value and those of Consul have flags.
        match (source.has_lease(fields), leased) {
            (true, None) => {
                let key = text::excerpt(&text::show(&key));
                let what = format!("the key `{key}` has a lease, which an import cannot restore");
                return Err(invalid(what).with_kind(FaultKind::Lease));
            }
            (true, Some(Leased::Skip)) => return Ok(Self::Skipped),
            (true, Some(Leased::Permanent)) | (false, _) => {}
        }
        let value = source.value(fields, &key).map_err(invalid)?;
        let pair = KeyValue::new(fields.line, key, value).map_err(invalid)?;
        Ok(Self::KeyValue(KeyValue { ttl_ms: ttl_ms(fields).map_err(invalid)?, ..pair }))
    }
}

impl KeyValue {
    /// Creates a pair without an expiry. Fails if no server would accept it.
    pub(super) fn new(line: u64, key: Vec<u8>, value: Vec<u8>) -> Result<Self, String> {
        if key.is_empty() {
            return Err("the key is empty; a key must have at least one byte".to_owned());
        }
        for (what, bytes, most) in [("key", &key, KEY_BYTES_MAX), ("value", &value, long_values::BYTES_MAX)] {
            if bytes.len() > most {
                return Err(format!("the {what} has {} bytes, but the limit is {most}", bytes.len()));
            }
        }
        Ok(Self { line, key, value, ttl_ms: None })
    }
}

/// What wrote an object. Each source has a field that no other has.
#[derive(Clone, Copy, Debug)]
enum Source {
    Raftkv,
    /// An element of `kvs` from `etcdctl get -w json`. The key and value are base64.
    Etcd,
    /// `consul kv export`. The value is base64.
    ConsulExport,
    /// Consul's HTTP API. The value is base64.
    ConsulApi,
}

impl Source {
    fn of(fields: &Fields) -> Self {
        let marked = fields.names().find_map(|name| match name {
            "mod_revision" => Some(Self::Etcd),
            "flags" => Some(Self::ConsulExport),
            "Flags" => Some(Self::ConsulApi),
            _ => None,
        });
        marked.unwrap_or(Self::Raftkv)
    }

    fn check_names(self, fields: &Fields) -> Result<(), String> {
        let has_history = || HISTORY.iter().all(|name| fields.find(name).is_some());
        let is_known = |name: &str| match self {
            Self::Raftkv if name == "ok" || HISTORY.contains(&name) => has_history(),
            Self::Raftkv => matches!(name, "key" | "value" | "ttl_ms" | "owner"),
            Self::Etcd => matches!(name, "key" | "value" | "lease" | "create_revision" | "mod_revision" | "version"),
            Self::ConsulExport => matches!(name, "key" | "value" | "flags"),
            Self::ConsulApi => {
                matches!(name, "Key" | "Value" | "Flags" | "Session" | "LockIndex" | "CreateIndex" | "ModifyIndex")
            }
        };
        match fields.names().find(|name| !is_known(name)) {
            Some("op") => Err("unknown field \"op\": `raftkv batch` applies operations".to_owned()),
            Some(name) => Err(format!("unknown field \"{}\": its contents would be lost", text::excerpt(name))),
            None => Ok(()),
        }
    }

    fn key(self, fields: &Fields) -> Result<Vec<u8>, String> {
        match self {
            Self::Raftkv | Self::ConsulExport => fields.bytes("key"),
            Self::Etcd => from_base64("key", fields.part("key")?),
            Self::ConsulApi => fields.bytes("Key"),
        }
    }

    fn has_lease(self, fields: &Fields) -> bool {
        let name = match self {
            Self::Raftkv => "owner",
            Self::Etcd => "lease",
            Self::ConsulApi => "Session",
            Self::ConsulExport => return false,
        };
        // Libraries write a zero or an empty string where the programs omit the field.
        let is_none = |id: &Value| id.is_null() || id == 0 || id == "0" || id == "";
        fields.find(name).is_some_and(|id| !is_none(id))
    }

    fn value(self, fields: &Fields, key: &[u8]) -> Result<Vec<u8>, String> {
        match self {
            Self::Raftkv => fields.bytes("value"),
            Self::Etcd => value_of_etcd(fields, key),
            Self::ConsulExport => value_of_consul(fields, "flags", "value"),
            Self::ConsulApi => value_of_consul(fields, "Flags", "Value"),
        }
    }
}

fn ttl_ms(fields: &Fields) -> Result<Option<u64>, String> {
    match fields.find("ttl_ms") {
        None | Some(Value::Null) => Ok(None),
        Some(ms) => ms.as_u64().map(Some).ok_or_else(|| "\"ttl_ms\" is not a non-negative integer".to_owned()),
    }
}

fn value_of_consul(fields: &Fields, flags: &str, value: &str) -> Result<Vec<u8>, String> {
    let kept = fields.part(flags)?;
    if kept.as_u64() != Some(0) {
        return Err(format!(
            "\"{flags}\" is {kept}, but raftkv does not store flags; set it to 0 to import the key without them"
        ));
    }
    match fields.part(value)? {
        Value::Null => Ok(Vec::new()),
        encoded => from_base64(value, encoded),
    }
}

fn value_of_etcd(fields: &Fields, key: &[u8]) -> Result<Vec<u8>, String> {
    let Some(value) = fields.find("value") else {
        return Err(format!(
            "no \"value\" of the key `{}`: etcdctl omits empty values, and all values with --keys-only; \
             `jq '.kvs[].value //= \"\"'` makes them empty",
            text::excerpt(&text::show(key))
        ));
    };
    from_base64("value", value)
}

fn from_base64(name: &str, value: &Value) -> Result<Vec<u8>, String> {
    let encoded = value.as_str().ok_or_else(|| format!("\"{name}\" is not a string"))?;
    digits::from_padded_base64(encoded)
        .map_err(|error| format!("\"{name}\": `{}` is not base64: {error}", text::excerpt(encoded)))
}
