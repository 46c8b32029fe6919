//! Generates a request for each method of the etcd port, from the server's table of messages.

use etcd_wire::table::{Field, Kind, Schema};
use front::etcd::Route;
use front::etcd::limits::OPERATIONS_MAX;
use support::grpc::Message;

use super::draw::Draw;

const NESTING_MAX: usize = 4;

pub fn request(route: &Route, draw: &mut Draw<'_>) -> Message {
    message(route.request, draw, 0)
}

/// Encodes a request for the JSON gateway, or for a page, in HTTP/1.1.
pub fn over_http(route: &Route, request: &Message) -> Vec<u8> {
    if route.is_page {
        return format!("GET {} HTTP/1.1\r\nhost: localhost\r\n\r\n", route.grpc).into_bytes();
    }
    let mut body = Vec::new();
    front::etcd::json::encode(&request.0, route.request, &mut body);
    let head =
        format!("POST /v3/{} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n", route.gateway, body.len());
    [head.as_bytes(), &body].concat()
}

fn message(schema: &Schema, draw: &mut Draw<'_>, depth: usize) -> Message {
    let is_union = schema.len() > 1 && schema.iter().all(|field| field.name.contains("request"));
    let fields = match is_union {
        // The last member of each union nests or only asks for progress.
        true if depth >= NESTING_MAX || !draw.one_in(8) => &schema[draw.below(schema.len() - 1)..][..1],
        true => &schema[schema.len() - 1..],
        false => schema,
    };
    let has = |name| fields.iter().any(|field| field.name == name);
    let range = match has("key") {
        true if has("range_end") && !draw.one_in(3) => draw.range(),
        true => [draw.key(), Vec::new()],
        false => Default::default(),
    };
    let has_raised_limit = draw.known.large_bytes.is_some() && depth == 0;
    let operations_max = if has_raised_limit { front::etcd::limits::RAISED_OPERATIONS_MAX } else { OPERATIONS_MAX };
    let is_plain = draw.one_in(2);
    let mut message = Message::default();
    for field in fields {
        match field.kind {
            Kind::Bool | Kind::Choice(_) if is_plain => {}
            Kind::Int if is_plain && field.name.contains("_revision") => {}
            Kind::List(_) if field.name != "success" && draw.one_in(2) => {}
            Kind::List(&kind) => draw.list(operations_max, |draw| {
                message = with_field(std::mem::take(&mut message), &Field { kind, ..*field }, &range, draw, depth);
            }),
            _ => message = with_field(message, field, &range, draw, depth),
        }
    }
    message
}

fn with_field(message: Message, field: &Field, range: &[Vec<u8>; 2], draw: &mut Draw<'_>, depth: usize) -> Message {
    let number = u64::from(field.number);
    match field.kind {
        Kind::Nested(schema) => message.with_bytes(number, self::message(schema(), draw, depth + 1)),
        Kind::Choice(names) => message.with_number(number, draw.below(names.len()) as u64),
        Kind::Bool => message.with_number(number, draw.one_in(4).into()),
        Kind::Int | Kind::Unsigned | Kind::Short => message.with_number(number, integer(field.name, draw)),
        Kind::Bytes | Kind::Text => message.with_bytes(number, bytes(field.name, range, draw)),
        Kind::List(_) => unreachable!("a list has no lists"),
    }
}

fn integer(name: &str, draw: &mut Draw<'_>) -> u64 {
    match name {
        // No member has the id of a lease, so the calls that change members are refused.
        "ID" | "targetID" | "memberID" => draw.lease(),
        "TTL" => draw.ttl_seconds(),
        "limit" => draw.limit().into(),
        "watch_id" => 0,
        "lease" | "version" if draw.one_in(3) => draw.standing_lease(),
        "lease" | "version" => 0,
        _ if name == "rev" || name.ends_with("revision") => match draw.one_in(4) {
            true => draw.past_revision(),
            false => 0,
        },
        _ => panic!("etcd's field {name} has no generator"),
    }
}

fn bytes(name: &str, [from, to]: &[Vec<u8>; 2], draw: &mut Draw<'_>) -> Vec<u8> {
    match name {
        "key" => from.clone(),
        "range_end" => to.clone(),
        "value" if draw.one_in(8) => Vec::new(),
        "value" => draw.value(),
        "name" | "user" | "role" => draw.name().into(),
        "password" => "a password".into(),
        "hashedPassword" | "service" => Vec::new(),
        "peerURLs" => draw.known.peer_url.clone().into(),
        _ => panic!("etcd's field {name} has no generator"),
    }
}
