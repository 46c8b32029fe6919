//! Decodes the protobuf of an API server: an envelope with the kind, around a message that begins with the metadata.

use protocol::varint::varint;
use serde_json::{Map, Value, json};

use super::{Budget, DEPTH_MAX, text_or_hex};

pub(super) const MAGIC: &[u8] = b"k8s\0";
/// The first field of a Secret's envelope.
const SECRET_START: &[u8] = b"\x0a\x0c\x0a\x02v1\x12\x06Secret";

/// The fields of a message that have a name. Any other field is named by its number.
type Names = &'static [(u64, &'static str, Type)];

#[derive(Clone, Copy)]
enum Type {
    /// A number or a string.
    Plain,
    Flag,
    Time,
    Map,
    Message(Names),
    List(Names),
}

#[derive(Clone, Copy)]
enum Wire<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

const TYPE: Names = &[(1, "apiVersion", Type::Plain), (2, "kind", Type::Plain)];
const OBJECT: Names = &[(1, "metadata", Type::Message(METADATA))];
/// The fields of a Secret have to be known, so that its data can be hidden.
const SECRET: Names = &[OBJECT[0], (2, "data", Type::Map), (3, "type", Type::Plain), (4, "stringData", Type::Map)];
const METADATA: Names = &[
    (1, "name", Type::Plain),
    (2, "generateName", Type::Plain),
    (3, "namespace", Type::Plain),
    (4, "selfLink", Type::Plain),
    (5, "uid", Type::Plain),
    (6, "resourceVersion", Type::Plain),
    (7, "generation", Type::Plain),
    (8, "creationTimestamp", Type::Time),
    (9, "deletionTimestamp", Type::Time),
    (10, "deletionGracePeriodSeconds", Type::Plain),
    (11, "labels", Type::Map),
    (12, "annotations", Type::Map),
    (13, "ownerReferences", Type::List(OWNER)),
    (14, "finalizers", Type::Plain),
    (17, "managedFields", Type::List(MANAGER)),
];
const OWNER: Names = &[
    (1, "kind", Type::Plain),
    (3, "name", Type::Plain),
    (4, "uid", Type::Plain),
    (5, "apiVersion", Type::Plain),
    (6, "controller", Type::Flag),
    (7, "blockOwnerDeletion", Type::Flag),
];
const MANAGER: Names = &[
    (1, "manager", Type::Plain),
    (2, "operation", Type::Plain),
    (3, "apiVersion", Type::Plain),
    (4, "time", Type::Time),
    (6, "fieldsType", Type::Plain),
    (7, "fieldsV1", Type::Message(&[])),
    (8, "subresource", Type::Plain),
];

/// Decodes the envelope after [`MAGIC`].
pub(super) fn object(envelope: &[u8], budget: &mut Budget) -> Option<Value> {
    let envelope = fields(envelope, budget)?;
    // No API server sets `contentEncoding` yet. With it, the message would be something other than protobuf.
    if bytes_of(&envelope, 3).is_some_and(|encoding| !encoding.is_empty()) {
        return None;
    }
    let mut object = message(bytes_of(&envelope, 1)?, TYPE, 0, budget)?;
    let names = if object.get("kind")? == "Secret" { SECRET } else { OBJECT };
    object.extend(message(bytes_of(&envelope, 2)?, names, 0, budget)?);
    Some(object.into())
}

/// Treats all of a Secret that cannot be decoded as its data, so that it stays hidden.
pub(super) fn opaque_secret(envelope: &[u8]) -> Option<Value> {
    let rest = envelope.strip_prefix(SECRET_START)?;
    Some(json!({ "apiVersion": "v1", "kind": "Secret", "data": text_or_hex(rest) }))
}

/// Returns the id of the key in a value that version 2 of KMS has encrypted.
pub(super) fn kms_key_id(encrypted: &[u8]) -> Option<&str> {
    str::from_utf8(bytes_of(&fields(encrypted, &mut Budget(usize::MAX))?, 2)?).ok()
}

fn message(bytes: &[u8], names: Names, depth: usize, budget: &mut Budget) -> Option<Map<String, Value>> {
    let mut message = Map::new();
    let all = fields(bytes, budget).filter(|_| depth < DEPTH_MAX)?;
    for repeated in all.chunk_by(|one, other| one.0 == other.0) {
        let number = repeated[0].0;
        // An API server also writes the strings and messages that are not set.
        let set = repeated.iter().map(|(_, wire)| *wire).filter(|wire| !matches!(wire, Wire::Bytes([])));
        let known = names.iter().find(|(known, ..)| *known == number).map(|(_, name, kind)| (*name, *kind));
        let kind = known.map(|(_, kind)| kind);
        let mut values: Vec<Value> = set.map(|wire| value(wire, kind, depth + 1, budget)).collect::<Option<_>>()?;
        let value = match kind {
            _ if values.is_empty() => continue,
            Some(Type::Map) => values.iter().filter_map(Value::as_object).flat_map(Map::clone).collect(),
            Some(Type::List(_)) => values.into(),
            _ if values.len() > 1 => values.into(),
            _ => values.remove(0),
        };
        message.insert(known.map_or(number.to_string(), |(name, _)| name.to_owned()), value);
    }
    Some(message)
}

fn value(wire: Wire<'_>, kind: Option<Type>, depth: usize, budget: &mut Budget) -> Option<Value> {
    Some(match (wire, kind) {
        (Wire::Number(number), Some(Type::Flag)) => (number != 0).into(),
        (Wire::Number(number), _) => number.cast_signed().into(),
        (Wire::Bytes(bytes), Some(Type::Plain | Type::Flag)) => text_or_hex(bytes),
        (Wire::Bytes(bytes), Some(Type::Time)) => match fields(bytes, budget)?.first()? {
            (1, Wire::Number(seconds)) => crate::rfc_3339(*seconds).into(),
            _ => return None,
        },
        (Wire::Bytes(bytes), Some(Type::Map)) => {
            let entry = fields(bytes, budget)?;
            let name = String::from_utf8_lossy(bytes_of(&entry, 1)?);
            Value::from_iter([(name, text_or_hex(bytes_of(&entry, 2).unwrap_or_default()))])
        }
        (Wire::Bytes(bytes), Some(Type::Message(names) | Type::List(names))) => {
            message(bytes, names, depth, budget)?.into()
        }
        (Wire::Bytes(bytes), None) => {
            // A string and a message have the same wire type. A message nearly always has a control character.
            let nested = bytes.iter().any(u8::is_ascii_control).then(|| message(bytes, &[], depth, budget)).flatten();
            // An empty budget ends the decoding. It does not mean that these bytes are a string.
            budget.spend(1)?;
            nested.map_or_else(|| text_or_hex(bytes), Value::from)
        }
    })
}

/// Splits a message. An API server writes only two wire types, and its fields in ascending order. Insisting on both
/// keeps text from passing for a message.
fn fields<'a>(mut bytes: &'a [u8], budget: &mut Budget) -> Option<Vec<(u64, Wire<'a>)>> {
    let mut fields: Vec<(u64, Wire<'_>)> = Vec::new();
    while !bytes.is_empty() {
        let tag = varint(&mut bytes)?;
        let number = varint(&mut bytes)?;
        let wire = match tag & 7 {
            0 => Wire::Number(number),
            2 => Wire::Bytes(bytes.split_off(..usize::try_from(number).ok()?)?),
            _ => return None,
        };
        if tag >> 3 < fields.last().map_or(1, |(last, _)| *last) {
            return None;
        }
        budget.spend(1)?;
        fields.push((tag >> 3, wire));
    }
    Some(fields)
}

fn bytes_of<'a>(fields: &[(u64, Wire<'a>)], number: u64) -> Option<&'a [u8]> {
    fields.iter().find_map(|field| match *field {
        (own, Wire::Bytes(bytes)) if own == number => Some(bytes),
        _ => None,
    })
}
