//! The text form of messages in transcripts: `key="a" limit=2 sort_order=DESCEND nested{...}`.
//!
//! `"x"*100` repeats a text, and `nested{...}*100` a field. A number in place of a name gives a field that the message
//! lacks, or one with the wrong type. Replies leave out fields with default values, as proto3 does.

use serde_json::Value as Json;
use support::grpc::Message;

use super::servers::Server;

const MESSAGES: &str = include_str!("messages.txt");
/// A text of one repeated byte is shown in short form if it is longer than this.
const SPELLED_BYTES_MAX: usize = 16;

#[derive(Clone, Copy)]
pub struct Method {
    pub path: &'static str,
    pub takes_stream: bool,
    pub request: &'static str,
    pub reply: &'static str,
}

#[derive(Clone, Copy)]
struct Field {
    number: u64,
    name: &'static str,
    kind: &'static str,
}

impl Method {
    /// Finds a method by the end of its path, such as `KV/Put`.
    pub fn named(name: &str) -> Method {
        let line = MESSAGES.lines().find(|line| line.contains(&format!(".{name} "))).expect("a known method");
        let words: Vec<&str> = line.split(' ').collect();
        Method { path: words[0], request: words[1], reply: words[2], takes_stream: words.len() > 3 }
    }
}

/// Returns the fields of a message, or `None` if `name` is not that of a message.
fn fields(name: &str) -> Option<impl Iterator<Item = Field>> {
    let line = MESSAGES.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    Some(line.split(',').filter_map(|field| match field.split_whitespace().collect::<Vec<_>>()[..] {
        [number, name, kind] => Some(Field { number: number.parse().expect("a number"), name, kind }),
        _ => None,
    }))
}

pub fn encode(message: &str, mut text: &str, server: &impl Server) -> Message {
    let encoded = take_message(message, &mut text, server);
    assert_eq!(text, "", "the braces match");
    encoded
}

fn take_message(message: &str, text: &mut &str, server: &impl Server) -> Message {
    let mut encoded = Message::default();
    while !text.is_empty() && !skip(text, "}") {
        let name = take_word(text);
        let field = fields(message).and_then(|mut fields| fields.find(|field| field.name == name));
        let Field { number, kind, .. } =
            field.unwrap_or_else(|| Field { number: name.parse().expect(name), name: "", kind: "" });
        encoded = if skip(text, "{") {
            let nested = take_message(kind, text, server);
            (0..take_count(text)).fold(encoded, |encoded, _| encoded.with_bytes(number, &nested))
        } else if skip(text, "=\"") {
            encoded.with_bytes(number, take_bytes(text).repeat(take_count(text)))
        } else {
            assert!(skip(text, "="), "{name} needs a value");
            encoded.with_number(number, parse_number(take_word(text), kind, server) as u64)
        };
        *text = text.trim_start();
    }
    encoded
}

fn parse_number(word: &str, kind: &str, server: &impl Server) -> i64 {
    match (word.parse(), kind) {
        (Ok(counted), "revision") => server.revision(counted),
        (Ok(number), _) => number,
        (_, "bool") => word.parse::<bool>().expect(word).into(),
        (_, names) => names.split('|').position(|name| name == word).expect(word) as i64,
    }
}

/// Takes a text up to its closing quote. `\0` and `\xff` are its only escapes.
fn take_bytes(text: &mut &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    while !skip(text, "\"") {
        if let Some(&(_, byte)) = [("\\0", 0), ("\\xff", 0xff)].iter().find(|(escape, _)| skip(text, escape)) {
            bytes.push(byte);
            continue;
        }
        bytes.push(text.as_bytes()[0]);
        *text = &text[1..];
    }
    bytes
}

fn take_count(text: &mut &str) -> usize {
    if skip(text, "*") { take_word(text).parse().expect("a count") } else { 1 }
}

fn take_word<'t>(text: &mut &'t str) -> &'t str {
    let end = text.find(|letter: char| !letter.is_alphanumeric() && !"_-".contains(letter));
    let (word, rest) = text.split_at(end.unwrap_or(text.len()));
    *text = rest;
    word
}

fn skip(text: &mut &str, start: &str) -> bool {
    text.strip_prefix(start).map(|rest| *text = rest).is_some()
}

/// Shows a reply, with its fields in the order of their numbers.
pub fn show(message: &str, encoded: &Message, server: &impl Server) -> String {
    let mut values: Vec<_> = encoded.fields().collect();
    values.sort_by_key(|(number, ..)| *number);
    let show_field = |(number, value, bytes): (u64, u64, &[u8])| {
        let field = fields(message).and_then(|mut fields| fields.find(|field| field.number == number));
        let Field { name, kind, .. } = field.unwrap_or_else(|| panic!("{message} has no field {number}"));
        let (value, nested) = (value as i64, Message(bytes.to_vec()));
        match kind {
            "header" => format!("@{}", server.counted(nested.number(3) as i64)),
            "revision" => format!("{name}={}", server.counted(value)),
            "bool" => format!("{name}={}", value != 0),
            "id" => format!("{name}=*"),
            "varies" if value > 0 => format!("{name}=*"),
            "int" | "varies" => format!("{name}={value}"),
            "bytes" => format!("{name}={}", show_bytes(bytes)),
            _ if fields(kind).is_some() => format!("{name}{{{}}}", show(kind, &nested, server)),
            names => format!("{name}={}", names.split('|').nth(value as usize).expect("a known choice")),
        }
    };
    let mut shown: Vec<String> = values.into_iter().map(show_field).collect();
    // Members are the last field of their replies, and are ordered by id, which is random in etcd.
    let first_member = shown.iter().position(|field| field.starts_with("members{")).unwrap_or(shown.len());
    shown[first_member..].sort();
    let shown = shown.join(" ");
    if shown.is_empty() {
        return "nothing".to_owned();
    }
    shown
}

fn show_bytes(bytes: &[u8]) -> String {
    let quoted = |bytes: &[u8]| format!("\"{}\"", bytes.escape_ascii()).replace("\\x00", "\\0");
    if bytes.len() > SPELLED_BYTES_MAX && bytes.iter().all(|byte| *byte == bytes[0]) {
        return format!("{}*{}", quoted(&bytes[..1]), bytes.len());
    }
    quoted(bytes)
}

/// Renumbers the revisions of a reply of the gateway, and drops what differs between any two clusters.
pub fn normalise(json: Json, server: &impl Server) -> Json {
    let normalise_field = |(name, value): (String, Json)| {
        let value = match value.as_str() {
            _ if ["cluster_id", "member_id", "raft_term"].contains(&name.as_str()) => return None,
            Some(revision) if name.ends_with("revision") => server.counted(revision.parse().expect("a number")).into(),
            _ => normalise(value, server),
        };
        Some((name, value))
    };
    match json {
        Json::Object(fields) => Json::Object(fields.into_iter().filter_map(normalise_field).collect()),
        Json::Array(elements) => elements.into_iter().map(|element| normalise(element, server)).collect(),
        other => other,
    }
}
