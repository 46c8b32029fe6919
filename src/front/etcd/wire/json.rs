//! Converts the gateway's JSON to and from protobuf, by the rules of proto3's JSON mapping.

use std::io::Write as _;

use base64::alphabet::{STANDARD, URL_SAFE};
use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig};
use base64::engine::DecodePaddingMode;
use base64::prelude::{Engine as _, BASE64_STANDARD};
use serde_json::Value as Json;

use super::table::{Field, Kind, Schema};
use super::{values, Sink, Value};
use crate::etcd::status::{Code, Status};

const ANY_PADDING: GeneralPurposeConfig =
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);
static ALPHABETS: [GeneralPurpose; 2] =
    [GeneralPurpose::new(&STANDARD, ANY_PADDING), GeneralPurpose::new(&URL_SAFE, ANY_PADDING)];

/// Converts the first JSON value of `text`. Returns the message and the length of its text, or `None` if the value is incomplete.
pub fn decode(text: &[u8], schema: &Schema) -> Result<Option<(Vec<u8>, usize)>, Status> {
    let unmarked = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
    let mut stream = serde_json::Deserializer::from_slice(unmarked).into_iter::<Json>();
    match stream.next() {
        Some(Ok(json)) => {
            Ok(Some((message(&json, "the request", schema)?, stream.byte_offset() + text.len() - unmarked.len())))
        }
        Some(Err(error)) if !error.is_eof() => Err(invalid(format!("the request is not JSON in UTF-8 ({error})"))),
        _ => Ok(None),
    }
}

pub fn invalid(why: String) -> Status {
    Status::new(Code::InvalidArgument, format!("raftkv: {why}; it was not executed"))
}

fn message(json: &Json, name: &str, schema: &Schema) -> Result<Vec<u8>, Status> {
    let mut out = Vec::new();
    for (key, value) in json.as_object().ok_or_else(|| invalid(format!("{name} must be an object")))? {
        // A name may be in snake case or in camel case.
        let letters = |name: &'_ str| {
            name.bytes().filter(|byte| *byte != b'_').map(|byte| byte.to_ascii_lowercase()).collect::<Vec<_>>()
        };
        let field = schema
            .iter()
            .find(|field| field.name == key)
            .or_else(|| schema.iter().find(|field| letters(field.name) == letters(key)));
        if let Some(&Field { number, name, kind }) = field.filter(|_| !value.is_null()) {
            put(value, (number, name, kind), &mut out)?;
        }
    }
    Ok(out)
}

fn put(json: &Json, (number, name, kind): (u32, &str, Kind), out: &mut Vec<u8>) -> Result<(), Status> {
    let expected = |what: &str| invalid(format!("the field \"{name}\" of the request must be {what}"));
    let text = || json.as_str().map_or_else(|| json.to_string(), str::to_owned);
    let value = match kind {
        Kind::List(kind) => {
            return json
                .as_array()
                .ok_or_else(|| expected("an array"))?
                .iter()
                .try_for_each(|json| put(json, (number, name, *kind), out))
        }
        Kind::Nested(schema) => {
            let nested = message(json, name, schema())?;
            out.begin(number, nested.len());
            out.raw(&nested);
            return Ok(());
        }
        Kind::Text => {
            return json.as_str().map(|text| out.bytes(number, text.as_bytes())).ok_or_else(|| expected("a string"))
        }
        Kind::Bytes => {
            // The tool `base64` breaks long lines.
            let text: Vec<u8> = json
                .as_str()
                .ok_or_else(|| expected("a string"))?
                .bytes()
                .filter(|byte| !b"\r\n".contains(byte))
                .collect();
            let bytes = ALPHABETS.iter().find_map(|alphabet| alphabet.decode(&text).ok());
            return bytes.map(|bytes| out.bytes(number, &bytes)).ok_or_else(|| expected("in base64"));
        }
        Kind::Bool => json.as_bool().map(u64::from).ok_or_else(|| expected("true or false"))?,
        Kind::Int => text().parse::<i64>().map_err(|_| expected("an integer"))?.cast_unsigned(),
        Kind::Unsigned | Kind::Short => text().parse().map_err(|_| expected("a non-negative integer"))?,
        Kind::Choice(names) => {
            let position = names.iter().position(|name| json == name).map(|position| position as u64);
            position.or(json.as_u64()).ok_or_else(|| expected(&format!("one of {}", names.join(", "))))?
        }
    };
    // A 0 in a list is not a default.
    out.varint(u64::from(number) << 3);
    out.varint(value);
    Ok(())
}

/// Appends one of the server's own messages as JSON. Fields that the message omits are omitted, because clients test their presence.
pub fn encode(message: &[u8], schema: &Schema, out: &mut Vec<u8>) {
    out.push(b'{');
    for &Field { number, name, kind } in schema {
        let mut values = values(message, number).peekable();
        if values.peek().is_none() {
            continue;
        }
        let _ = write!(out, "{}\"{name}\":", if out.ends_with(b"{") { "" } else { "," });
        let Kind::List(kind) = kind else {
            values.take(1).for_each(|value| encode_value(value, kind, out));
            continue;
        };
        for (position, value) in values.enumerate() {
            out.push(if position == 0 { b'[' } else { b',' });
            encode_value(value, *kind, out);
        }
        out.push(b']');
    }
    out.push(b'}');
}

fn encode_value(value: Value<'_>, kind: Kind, out: &mut Vec<u8>) {
    let _ = match (value, kind) {
        (Value::Bytes(message), Kind::Nested(schema)) => return encode(message, schema(), out),
        (Value::Bytes(text), Kind::Text) => write!(out, "{}", Json::from(String::from_utf8_lossy(text))),
        (Value::Bytes(bytes), _) => write!(out, "\"{}\"", BASE64_STANDARD.encode(bytes)),
        (Value::Number(number), Kind::Bool) => write!(out, "{}", number != 0),
        (Value::Number(number), Kind::Int) => write!(out, "\"{}\"", number.cast_signed()),
        (Value::Number(number), Kind::Short) => write!(out, "{number}"),
        (Value::Number(number), Kind::Choice(names)) => write!(out, "\"{}\"", names[number as usize]),
        (Value::Number(number), _) => write!(out, "\"{number}\""),
        (Value::Fixed, _) => unreachable!("the server writes no such field"),
    };
}

/// The text is in two fields, because clients that were written for etcd 3.4 look only at `error`.
pub fn error(status: &Status) -> String {
    let text = Json::from(&*status.text);
    format!(r#"{{"error":{text},"code":{},"message":{text}}}"#, status.code as u8)
}

/// An error in the middle of a stream.
pub fn stream_error(status: &Status) -> String {
    let (text, code) = (Json::from(&*status.text), status.code as u8);
    format!(r#"{{"error":{{"grpc_code":{code},"http_code":{},"code":{code},"message":{text}}}}}"#, status.http())
}
