//! Converts the gateway's JSON to and from protobuf, by the rules of proto3's JSON mapping.

pub mod encoder;

use std::fmt;

use base64::Engine as _;
use base64::alphabet::{STANDARD, URL_SAFE};
use base64::engine::DecodePaddingMode;
use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig};
use etcd_wire::protobuf::Sink;
use etcd_wire::table::{Field, Kind, Schema};
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value as Json;

use crate::etcd::status::{Code, Status};
use crate::http;

/// The most levels of messages in a request. A transaction takes two for each of its own.
const DEPTH_MAX: usize = 64;
/// Up to this number, a float that looks whole is exactly the number that was written.
const EXACT_FLOAT_MAX: f64 = ((1_u64 << f64::MANTISSA_DIGITS) - 1) as f64;
const ANY_PADDING: GeneralPurposeConfig =
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);
static ALPHABETS: [GeneralPurpose; 2] =
    [GeneralPurpose::new(&STANDARD, ANY_PADDING), GeneralPurpose::new(&URL_SAFE, ANY_PADDING)];

/// Writes the next JSON value to `out` as a field. No tree of values is built, because that can take forty times the
/// memory of its text. The protobuf is never much longer than the text.
struct Converter<'a> {
    field: &'a Field,
    /// The kind of the field, or of its elements.
    kind: Kind,
    depth: usize,
    out: &'a mut Vec<u8>,
}

/// Writes the members of a JSON object to `out`, as the fields of a message.
struct Members<'a> {
    schema: &'a Schema,
    depth: usize,
    out: &'a mut Vec<u8>,
}

/// Converts the first JSON value of `text`. Returns the message and the length of its text, or `None` if the value is incomplete.
pub fn decode(text: &[u8], schema: &Schema) -> Result<Option<(Vec<u8>, usize)>, Status> {
    let unmarked = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
    let refuse = |error: serde_json::Error| match error.is_data() {
        true => invalid(error.to_string()),
        false => invalid(format!("the request is not JSON in UTF-8 ({error})")),
    };
    let mut values = serde_json::Deserializer::from_slice(unmarked).into_iter::<IgnoredAny>();
    match values.next() {
        Some(Ok(_)) => {}
        Some(Err(error)) if !error.is_eof() => return Err(refuse(error)),
        _ => return Ok(None),
    }
    if !unmarked.trim_ascii_start().starts_with(b"{") {
        return Err(invalid("the request must be an object".to_owned()));
    }
    let mut message = Vec::new();
    let members = Members { schema, depth: 0, out: &mut message };
    serde_json::Deserializer::from_slice(unmarked).deserialize_map(members).map_err(refuse)?;
    Ok(Some((message, values.byte_offset() + text.len() - unmarked.len())))
}

pub fn invalid(why: String) -> Status {
    Status::new(Code::InvalidArgument, format!("raftkv: {why}; it was not executed"))
}

impl<'de> Visitor<'de> for Members<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        // A name may be in snake case or in camel case.
        fn letters(name: &str) -> impl Iterator<Item = u8> + '_ {
            name.bytes().filter(|byte| *byte != b'_').map(|byte| byte.to_ascii_lowercase())
        }
        if self.depth > DEPTH_MAX {
            return Err(Error::custom(format_args!("the request is nested more than {DEPTH_MAX} messages deep")));
        }
        while let Some(key) = map.next_key::<String>()? {
            match self.schema.iter().find(|field| letters(field.name).eq(letters(&key))) {
                Some(field) => {
                    map.next_value_seed(Converter { field, kind: field.kind, depth: self.depth, out: self.out })?
                }
                None => drop(map.next_value::<IgnoredAny>()?),
            }
        }
        Ok(())
    }
}

impl Converter<'_> {
    fn wrong<E: Error>(&self) -> E {
        let expected = match self.kind {
            Kind::Bool => "true or false".into(),
            Kind::Int => "an integer".into(),
            Kind::Unsigned | Kind::Short => "a non-negative integer".into(),
            Kind::Bytes => "a string in base64".into(),
            Kind::Text => "a string".into(),
            Kind::Choice(names) => format!("one of {}", names.join(", ")),
            Kind::Nested(_) => "an object".into(),
            Kind::List(_) => "an array".into(),
        };
        E::custom(format_args!("the field \"{}\" of the request must be {expected}", self.field.name))
    }

    fn integer<E: Error>(self, number: i128) -> Result<(), E> {
        let value = match self.kind {
            Kind::Int => i64::try_from(number).ok().map(i64::cast_unsigned),
            Kind::Unsigned | Kind::Short | Kind::Choice(_) => u64::try_from(number).ok(),
            _ => None,
        };
        self.varint(value)
    }

    /// Writes the value even if it is 0, which is not a default in a list.
    fn varint<E: Error>(self, value: Option<u64>) -> Result<(), E> {
        let value = value.ok_or_else(|| self.wrong())?;
        self.out.varint(u64::from(self.field.number) << 3);
        self.out.varint(value);
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for Converter<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Converter<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.field.name)
    }

    /// A null leaves its field at the default.
    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E: Error>(self, flag: bool) -> Result<(), E> {
        let value = matches!(self.kind, Kind::Bool).then_some(flag.into());
        self.varint(value)
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<(), E> {
        self.integer(number.into())
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<(), E> {
        self.integer(number.into())
    }

    /// Some libraries write whole numbers as `60.0` or `6e1`.
    fn visit_f64<E: Error>(self, number: f64) -> Result<(), E> {
        if number.fract() != 0.0 || number.abs() > EXACT_FLOAT_MAX {
            return Err(self.wrong());
        }
        self.integer(number as i128)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        match self.kind {
            Kind::Text => self.out.bytes(self.field.number, text.as_bytes()),
            Kind::Bytes => self.out.bytes(self.field.number, &from_base64(text).ok_or_else(|| self.wrong())?),
            Kind::Choice(names) => return self.varint(names.iter().position(|name| *name == text).map(|at| at as u64)),
            _ => match text.parse() {
                Ok(number) => return self.integer(number),
                Err(_) => return self.visit_f64(text.parse().unwrap_or(f64::NAN)),
            },
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        let Kind::List(&kind) = self.kind else { return Err(self.wrong()) };
        let Converter { field, depth, out, .. } = self;
        while elements.next_element_seed(Converter { field, kind, depth, out })?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<(), A::Error> {
        let Kind::Nested(schema) = self.kind else { return Err(self.wrong()) };
        let mut nested = Vec::new();
        Members { schema: schema(), depth: self.depth + 1, out: &mut nested }.visit_map(map)?;
        self.out.begin(self.field.number, nested.len());
        self.out.raw(&nested);
        Ok(())
    }
}

fn from_base64(text: &str) -> Option<Vec<u8>> {
    // The tool `base64` breaks long lines.
    let is_broken = text.as_bytes().contains(&b'\n') || text.as_bytes().contains(&b'\r');
    let joined = is_broken.then(|| text.replace(['\r', '\n'], ""));
    ALPHABETS.iter().find_map(|alphabet| alphabet.decode(joined.as_deref().unwrap_or(text)).ok())
}

/// Appends a message as JSON, in one step.
pub fn encode(message: &[u8], schema: &'static Schema, out: &mut Vec<u8>) {
    encoder::Encoder::new(message, schema).step(message, usize::MAX, out);
}

/// The most memory for the conversion of `count` keys that have `bytes` as protobuf, which is held beside the JSON.
pub fn conversion_bytes(bytes: usize, count: usize) -> usize {
    /// The names, the punctuation and the decimal numbers of one key.
    const KEY_BYTES: usize = 144;
    bytes + bytes / 3 * 4 + count * KEY_BYTES
}

/// The body of an error, which begins with `more` members, each followed by a comma. The text is in two fields, because
/// clients that were written for etcd 3.4 look only at `error`.
pub fn error(status: &Status, more: &str) -> String {
    let text = Json::from(&*status.text);
    format!(r#"{{{more}"error":{text},"code":{},"message":{text}}}"#, status.code as u8)
}

/// An error in the middle of a stream, with the fields of all versions of etcd.
pub fn stream_error(status: &Status) -> String {
    let (text, code) = (Json::from(&*status.text), status.code as u8);
    let http = format!(r#""http_code":{},"http_status":"{}""#, status.http(), http::reason(status.http()));
    format!(r#"{{"error":{{"grpc_code":{code},{http},"code":{code},"message":{text}}}}}"#)
}
