//! Writes one of the server's own messages as JSON, in steps of bounded work.
//!
//! Members follow the order of their schema. Fields that the message omits are omitted, because clients test their
//! presence.

use std::io::Write as _;
use std::ops::Range;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use etcd_wire::protobuf::{Fields, Value};
use etcd_wire::table::{Kind, Schema};
use serde_json::Value as Json;

/// Encoding this many bytes of a value takes about as long as passing a field.
const BYTES_PER_FIELD: usize = 16;

/// A position in a message.
pub struct Encoder {
    /// The objects that have begun, with the innermost last.
    objects: Vec<Object>,
}

struct Object {
    /// The place of its message in the outermost one.
    bytes: Range<usize>,
    /// The fields that are not complete. The first is being searched for, from the offset `at` on.
    fields: &'static Schema,
    at: usize,
    has_members: bool,
    /// The first field is a list that has begun.
    is_in_list: bool,
}

/// A destination for JSON: a buffer, or a `usize` that adds up a close upper bound of its bytes.
pub trait Output {
    fn text(&mut self, text: &str);

    /// Takes a value that is neither a message nor a list.
    fn scalar(&mut self, value: Value<'_>, kind: Kind);
}

impl Encoder {
    pub fn new(message: &[u8], schema: &'static Schema) -> Encoder {
        Encoder { objects: vec![Object::new(0..message.len(), schema)] }
    }

    pub fn is_complete(&self) -> bool {
        self.objects.is_empty()
    }

    /// Continues for about as long as it takes to pass `fields_max` fields. Each step must get the same message.
    pub fn step(&mut self, message: &[u8], fields_max: usize, out: &mut impl Output) {
        let mut work = 0;
        while let Some(object) = self.objects.last_mut() {
            if work >= fields_max {
                return;
            }
            work += 1;
            let Some(field) = object.fields.first() else {
                out.text(if object.has_members { "}" } else { "{}" });
                self.objects.pop();
                continue;
            };
            let mut rest = Fields(&message[object.at..object.bytes.end]);
            let Some((number, value)) = rest.next() else {
                object.end_field(out);
                continue;
            };
            let end = object.bytes.end - rest.0.len();
            object.at = end;
            if number != field.number {
                continue;
            }
            match (value, object.begin_value(out)) {
                (Value::Bytes(nested), Kind::Nested(schema)) => {
                    self.objects.push(Object::new(end - nested.len()..end, schema()))
                }
                (value, kind) => {
                    work += value.bytes().map_or(0, <[u8]>::len) / BYTES_PER_FIELD;
                    out.scalar(value, kind);
                }
            }
        }
    }
}

impl Object {
    fn new(bytes: Range<usize>, fields: &'static Schema) -> Object {
        Object { at: bytes.start, bytes, fields, has_members: false, is_in_list: false }
    }

    /// Writes what precedes a value of the first field, and returns the value's kind.
    #[inline]
    fn begin_value(&mut self, out: &mut impl Output) -> Kind {
        let field = &self.fields[0];
        if !self.is_in_list {
            out.text(if self.has_members { ",\"" } else { "{\"" });
            out.text(field.name);
            out.text("\":");
            self.has_members = true;
        }
        let Kind::List(kind) = field.kind else {
            self.end_field(out);
            return field.kind;
        };
        out.text(if self.is_in_list { "," } else { "[" });
        self.is_in_list = true;
        *kind
    }

    #[inline]
    fn end_field(&mut self, out: &mut impl Output) {
        if std::mem::take(&mut self.is_in_list) {
            out.text("]");
        }
        self.fields = &self.fields[1..];
        self.at = self.bytes.start;
    }
}

impl Output for Vec<u8> {
    #[inline]
    fn text(&mut self, text: &str) {
        self.extend_from_slice(text.as_bytes());
    }

    fn scalar(&mut self, value: Value<'_>, kind: Kind) {
        let _ = match (value, kind) {
            (Value::Bytes(text), Kind::Text) => write!(self, "{}", Json::from(String::from_utf8_lossy(text))),
            (Value::Bytes(bytes), _) => return write_base64(bytes, self),
            (Value::Number(number), Kind::Bool) => write!(self, "{}", number != 0),
            (Value::Number(number), Kind::Int) => write!(self, "\"{}\"", number.cast_signed()),
            (Value::Number(number), Kind::Short) => write!(self, "{number}"),
            (Value::Number(number), Kind::Choice(names)) => write!(self, "\"{}\"", names[number as usize]),
            (Value::Number(number), _) => write!(self, "\"{number}\""),
            (Value::Fixed, _) => unreachable!("the server writes no such field"),
        };
    }
}

impl Output for usize {
    #[inline]
    fn text(&mut self, text: &str) {
        *self += text.len();
    }

    fn scalar(&mut self, value: Value<'_>, kind: Kind) {
        let quoted = match (value, kind) {
            (Value::Bytes(text), Kind::Text) => text.len() * r"\u0000".len(),
            (Value::Bytes(bytes), _) => base64_len(bytes),
            (Value::Number(number), Kind::Choice(names)) => names[number as usize].len(),
            // Three digits stand for the letters of `false`, and one for a sign.
            (Value::Number(number), _) => (number.checked_ilog10().unwrap_or(0) as usize + 2).max(3),
            (Value::Fixed, _) => 0,
        };
        *self += quoted + 2;
    }
}

fn base64_len(bytes: &[u8]) -> usize {
    bytes.len().div_ceil(3) * 4
}

fn write_base64(bytes: &[u8], out: &mut Vec<u8>) {
    let start = out.len() + 1;
    out.resize(start + base64_len(bytes) + 1, b'"');
    BASE64_STANDARD.encode_slice(bytes, &mut out[start..]).expect("the space was just made");
}
