//! The objects that Kubernetes' API server stores, decoded without their schemas (C-159).
//!
//! Built-in kinds are stored as protobuf, and custom resources as JSON or CBOR. All three become one tree. Protobuf has
//! no names, so only the kind and the metadata, which all objects share, get theirs. Other fields keep their numbers.
//! Each of the three may be compressed in a frame.

mod cbor;
mod frame;
mod protobuf;
#[cfg(test)]
mod tests;

use std::fmt;

use serde_json::{Map, Value};

pub use frame::{uncompressed, uncompressed_len};

const ENCRYPTED: &[u8] = b"k8s:enc:";
/// The hidden parts of a Secret. kubectl and other tools repeat its data in annotations, each under a name of its own.
const SECRET_PARTS: [&str; 3] = ["/data", "/stringData", "/metadata/annotations"];
/// The kind of a Secret in protobuf, and in CBOR with either type of string.
const SECRET_KINDS: [&[u8]; 3] = [b"v1\x12\x06Secret", b"kind\x46Secret", b"kind\x66Secret"];
const FIRST_FIELDS: [&str; 3] = ["apiVersion", "kind", "metadata"];
/// A value that nests deeper is not decoded, which bounds the stack.
const DEPTH_MAX: usize = 64;
/// The text of an object ends after this length. Indents and repeated names can make it far longer than the value.
const TEXT_BYTES_MAX: usize = 4 << 20;

/// An object of Kubernetes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object(Value);

/// The reason why a value shows nothing of its object. It may hide a deletion mark, an owner or a Secret.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Opaque {
    /// The name of the key, such as `aescbc:v1:key1`.
    Encrypted(String),
    /// An intact frame names this algorithm.
    UnknownCompression(u8),
    DamagedFrame,
    UnknownEncoding,
}

/// Whether the text of a Secret includes its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Secrets {
    Hidden,
    Shown,
}

/// The number of fields that may still be decoded. A field of two bytes can take several hundred in the tree.
struct Budget(usize);

impl Budget {
    fn spend(&mut self, fields: usize) -> Option<()> {
        self.0 = self.0.checked_sub(fields)?;
        Some(())
    }
}

impl Object {
    /// Decodes a whole object. Use this for a decision that depends on the absence of a field.
    pub fn read(value: &[u8]) -> Result<Object, Opaque> {
        if let Some(key) = encryption_key(value) {
            return Err(Opaque::Encrypted(key));
        }
        Object::parse(&uncompressed(value)?, &mut Budget(usize::MAX)).ok_or(Opaque::UnknownEncoding)
    }

    /// Decodes an object in order to show it. Unlike [`Object::read`], this accepts a Secret of which only the kind is
    /// intact.
    pub fn decode(value: &[u8]) -> Option<Object> {
        Object::decode_at_most(value, usize::MAX)
    }

    /// Like [`Object::decode`], but gives up after about `fields_max` fields, which bounds the memory.
    pub fn decode_at_most(value: &[u8], fields_max: usize) -> Option<Object> {
        let value = uncompressed(value).ok()?;
        let as_secret = || protobuf::opaque_secret(value.strip_prefix(protobuf::MAGIC)?).map(Object);
        Object::parse(&value, &mut Budget(fields_max)).or_else(as_secret)
    }

    fn parse(value: &[u8], budget: &mut Budget) -> Option<Object> {
        let has_version = || value.windows(b"apiVersion".len()).any(|window| window == b"apiVersion");
        let tree = if let Some(envelope) = value.strip_prefix(protobuf::MAGIC) {
            protobuf::object(envelope, budget)?
        } else if let Some(item) = value.strip_prefix(cbor::MAGIC) {
            cbor::decode(item, budget)?
        } else if value.trim_ascii_start().starts_with(b"{") && has_version() {
            // Each field follows one of these.
            budget.spend(value.iter().filter(|byte| b"{[,".contains(byte)).count())?;
            serde_json::from_slice(value).ok()?
        } else {
            return None;
        };
        tree.get("apiVersion")?.is_string().then_some(Object(tree))
    }

    /// Whether a value begins as only those of an API server do, whether or not it can be decoded.
    pub fn has_magic(value: &[u8]) -> bool {
        [protobuf::MAGIC, frame::MAGIC, ENCRYPTED].iter().any(|magic| value.starts_with(magic))
    }

    /// Whether a value that was not decoded may be a Secret. It may also only refer to one. Damage can be anywhere, so
    /// either the kind's field or the sign of the format is enough beside the name.
    pub fn may_be_secret(value: &[u8]) -> bool {
        // A frame that cannot be opened hides the kind, although it may have the data as plain text.
        let Ok(value) = uncompressed(value) else { return true };
        let has = |word: &[u8]| value.windows(word.len()).any(|window| window == word);
        let is_in_json = has(br#""Secret""#) && (has(br#""kind""#) || has(b"apiVersion"));
        let is_in_cbor = value.starts_with(cbor::MAGIC) && has(b"Secret");
        is_in_json || is_in_cbor || SECRET_KINDS.into_iter().any(has)
    }

    /// Whether the object is of this kind in this API group. The core group has an empty name.
    pub fn is(&self, group: &str, kind: &str) -> bool {
        let text = |name| self.0.get(name).and_then(Value::as_str).unwrap_or_default();
        let own_group = text("apiVersion").split_once('/').map_or("", |(group, _)| group);
        own_group == group && text("kind") == kind
    }

    /// Whether the metadata have this field.
    pub fn has_metadata(&self, field: &str) -> bool {
        self.0.get("metadata").and_then(|metadata| metadata.get(field)).is_some_and(|value| !value.is_null())
    }

    pub fn uid(&self) -> Option<&str> {
        self.0.pointer("/metadata/uid")?.as_str()
    }

    pub fn owner_uids(&self) -> impl Iterator<Item = &str> {
        let owners = self.0.pointer("/metadata/ownerReferences").and_then(Value::as_array);
        owners.into_iter().flatten().filter_map(|owner| owner.get("uid")?.as_str())
    }

    /// The `status.phase` of an object that is a Namespace.
    pub fn namespace_phase(&self) -> Option<&str> {
        // Protobuf has the numbers of those fields.
        ["/status/phase", "/3/1"].into_iter().find_map(|path| self.0.pointer(path)?.as_str())
    }

    /// Whether the spec or the data differ from those of `other`. The metadata and the status do not count.
    pub fn has_other_contents_than(&self, other: &Object) -> bool {
        // In protobuf, the status is the third field. A ConfigMap has none, and keeps its binary data there.
        let status = if self.is("", "ConfigMap") { "status" } else { "3" };
        let names = [self, other].into_iter().filter_map(|object| object.0.as_object()).flat_map(Map::keys);
        let mut contents = names.filter(|name| !["apiVersion", "metadata", "status", status].contains(&name.as_str()));
        contents.any(|name| self.0.get(name) != other.0.get(name))
    }

    /// Whether this is a Secret whose hidden parts differ from those of `other`.
    pub fn has_other_secrets_than(&self, other: &Object) -> bool {
        self.is("", "Secret") && SECRET_PARTS.iter().any(|part| self.0.pointer(part) != other.0.pointer(part))
    }

    /// Formats the object as an indented tree, with one line for each value. The items of a list repeat its name. The
    /// text may contain any character, so escape it for a terminal.
    pub fn text(&self, secrets: Secrets) -> String {
        let mut tree = self.0.clone();
        // These list the name of every field once more.
        let managers = tree.pointer_mut("/metadata/managedFields");
        for manager in managers.and_then(Value::as_array_mut).into_iter().flatten().filter_map(Value::as_object_mut) {
            manager.retain(|name, _| !name.starts_with("fields"));
        }
        if secrets == Secrets::Hidden && self.is("", "Secret") {
            hide_secrets(&mut tree);
        }
        let mut text = String::new();
        let fields = tree.as_object().expect("it has a field");
        if write_fields(&mut text, fields, 0).is_none() {
            text.push_str("(the rest is too long to be shown)\n");
        }
        text
    }
}

/// The text completes "the value is". The name of a key may contain any character, so escape it for a terminal.
impl fmt::Display for Opaque {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Opaque::Encrypted(key) => write!(f, "encrypted with {key}"),
            Opaque::UnknownCompression(algorithm) => write!(f, "compressed with the unknown algorithm {algorithm}"),
            Opaque::DamagedFrame => f.write_str("compressed and damaged"),
            Opaque::UnknownEncoding => f.write_str("in an unknown encoding"),
        }
    }
}

/// Names the key with which an API server has encrypted a value, such as `aescbc:v1:key1`.
fn encryption_key(value: &[u8]) -> Option<String> {
    let mut parts = value.strip_prefix(ENCRYPTED)?.splitn(4, |byte| *byte == b':');
    let name: Vec<_> = parts.by_ref().take(3).map(String::from_utf8_lossy).collect();
    // Version 2 of KMS names its provider here, and the key inside the value.
    let is_kms_2 = name.starts_with(&["kms".into(), "v2".into()]);
    let id = parts.next().filter(|_| is_kms_2).and_then(protobuf::kms_key_id);
    Some(name.join(":") + &id.map_or(String::new(), |id| format!(":{id}")))
}

fn hide_secrets(tree: &mut Value) {
    let hide = |value: &mut Value| *value = "(hidden)".into();
    for part in SECRET_PARTS {
        match tree.pointer_mut(part) {
            Some(Value::Object(entries)) => entries.values_mut().for_each(hide),
            other => other.into_iter().for_each(hide),
        }
    }
}

/// Returns `None` if the text has reached its limit.
fn write_fields(out: &mut String, fields: &Map<String, Value>, depth: usize) -> Option<()> {
    let mut sorted: Vec<(&String, &Value)> = fields.iter().collect();
    sorted.sort_by_key(|(name, _)| {
        let rank = FIRST_FIELDS.iter().position(|first| first == name).unwrap_or(FIRST_FIELDS.len());
        (rank, name.parse::<u64>().ok())
    });
    sorted.into_iter().try_for_each(|(name, value)| write_field(out, &name.replace('\n', "\\n"), value, depth))
}

fn write_field(out: &mut String, name: &str, value: &Value, depth: usize) -> Option<()> {
    let indent = "  ".repeat(depth);
    let mut line = |text: &str| (out.len() < TEXT_BYTES_MAX).then(|| out.extend([&indent, text, "\n"]));
    match value {
        Value::Array(items) if !items.is_empty() => {
            items.iter().try_for_each(|item| write_field(out, name, item, depth))
        }
        Value::Object(fields) if !fields.is_empty() => {
            line(&format!("{name}:"))?;
            write_fields(out, fields, depth + 1)
        }
        Value::String(text) if text.contains('\n') => {
            line(&format!("{name}: |"))?;
            text.split_terminator('\n').try_for_each(|part| line(&format!("  {part}")))
        }
        Value::String(text) if !text.is_empty() => line(&format!("{name}: {text}")),
        other => line(&format!("{name}: {other}")),
    }
}

/// Converts bytes to text, or to their hexadecimal digits if they are none.
fn text_or_hex(bytes: &[u8]) -> Value {
    let is_text = |text: &&str| !text.contains(|letter: char| letter.is_control() && !letter.is_ascii_whitespace());
    match str::from_utf8(bytes).ok().filter(is_text) {
        Some(text) => text.into(),
        None => format!("hex:{}", hex::encode(bytes)).into(),
    }
}
