//! Fuzz targets for the etcd port: HTTP/1, HTTP/2 frames with their header blocks, and calls as protobuf and as JSON.

use front::Protocol;

use super::Input;
use crate::grpc::{self, Frame, Message};
use crate::rig::Rig;

const CALLS: [(&str, &str); 5] = [
    ("/etcdserverpb.KV/Put", "kv/put"),
    ("/etcdserverpb.KV/Range", "kv/range"),
    ("/etcdserverpb.KV/Txn", "kv/txn"),
    ("/etcdserverpb.KV/DeleteRange", "kv/deleterange"),
    ("/etcdserverpb.KV/Compact", "kv/compaction"),
];
const NAMES: &str = "key range_end value revision limit sort_order sort_target prev_kv ignore_value lease compare success failure \
    target result mod_revision request_put request_range request_delete_range request_txn";
const VALUES: &str =
    r#""YQ==" "Yg==" "AA==" "" "!" 0 1 2 "-1" 1e99 "9223372036854775808" true null "MOD" "DESCEND" [ }"#;

/// Sends arbitrary frames. The server must answer with whole frames.
pub fn etcd_frames(data: &[u8]) {
    let (mut input, mut packet) = (Input(data), grpc::greeting(65_535));
    for next in (1..).step_by(2).take(data.len() / 8) {
        let (kind, flags, length) = (input.below(16), input.byte(), input.below(12).into());
        let stream = next - u32::from(input.below(8)).min(next);
        packet.extend(match kind {
            0..=9 => grpc::frame(kind, flags, stream, input.take(length)),
            10 => grpc::frame(grpc::HEADERS, 4, next, &[&[0x83, 0x86, 0x84], input.take(length)].concat()),
            _ => grpc::call(next, CALLS[usize::from(kind) % CALLS.len()].0, &Message(input.take(length).to_vec())),
        });
    }
    let mut rig = Rig::with_history(Protocol::Etcd);
    let mut output = rig.send(0, &packet);
    while Frame::read(&mut output).is_some() {}
}

/// Sends arbitrary protobuf. Each call must get one reply with a header, or an error.
pub fn etcd_calls(data: &[u8]) {
    let (mut input, mut rig) = (Input(data), Rig::with_history(Protocol::Etcd));
    rig.send(0, &grpc::greeting(1 << 30));
    for stream in (1..).step_by(2) {
        if input.is_empty() {
            break;
        }
        let (path, _) = CALLS[usize::from(input.byte()) % CALLS.len()];
        let mut output = rig.send(0, &grpc::call(stream, path, &message(&mut input, 0)));
        let frames: Vec<Frame> = std::iter::from_fn(|| Frame::read(&mut output)).collect();
        let last = frames.last().filter(|last| last.is_last && last.kind == grpc::HEADERS).expect("a status");
        let data = frames.iter().filter(|frame| frame.kind == grpc::DATA);
        let mut data: Vec<u8> = data.flat_map(|frame| frame.payload.clone()).collect();
        let revision = grpc::take_message(&mut data).map(|reply| reply.nested(1).number(3));
        assert!(data.is_empty() && (revision > Some(0)) == last.is_ok() && !last.says("timed out"), "{frames:?}");
    }
}

/// Sends arbitrary JSON. Each call must get one response, and must leave the connection usable.
pub fn etcd_json(data: &[u8]) {
    let (mut input, mut rig) = (Input(data), Rig::with_history(Protocol::Etcd));
    while !input.is_empty() {
        let ((_, path), body) = (CALLS[usize::from(input.byte()) % CALLS.len()], object(&mut input, 0));
        let request = format!("POST /v3/{path} HTTP/1.1\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        let response = String::from_utf8(rig.send(0, request.as_bytes()).to_vec()).expect("text");
        let start = if response.starts_with("HTTP/1.1 200") { r#"{"header":"# } else { "{" };
        let is_whole =
            response.split_once("\r\n\r\n").is_some_and(|(_, body)| body.starts_with(start) && body.ends_with("}\n"));
        assert!(is_whole && !rig.is_closed, "{body}: {response}");
    }
}

/// Sends the input as it is, which reaches HTTP/1 and the calls of every service. A zero byte separates packets. The
/// first `#` of a packet stands for the length of its body, which a mutation would otherwise make wrong.
pub fn etcd_http(data: &[u8]) {
    let mut rig = Rig::with_history(Protocol::Etcd);
    rig.may_leave_unanswered = true;
    for packet in data.split(|byte| *byte == 0) {
        let body_bytes = packet.windows(4).position(|end| end == b"\r\n\r\n").map_or(0, |head| packet.len() - head - 4);
        let parts = Vec::from_iter(packet.splitn(2, |byte| *byte == b'#'));
        rig.send(0, &parts.join(body_bytes.to_string().as_bytes()));
        if rig.is_closed {
            break;
        }
    }
}

fn message(input: &mut Input<'_>, depth: u32) -> Message {
    // Most messages begin with a key.
    let start =
        if input.below(3) > 0 { Message::default().with_bytes(1, [input.below(3)]) } else { Message::default() };
    (0..input.below(4)).fold(start, |mut so_far, _| {
        let field = u64::from(1 + input.below(if input.0.len().is_multiple_of(4) { 13 } else { 4 }));
        match input.below(8) {
            0 | 1 => so_far.with_number(field, input.below(4).into()),
            2 => so_far.with_number(field, input.number()),
            3..=5 if depth < 20 => so_far.with_bytes(field, message(input, depth + 1)),
            6 if input.below(4) == 0 => {
                so_far.0.extend(input.take(3));
                so_far
            }
            _ => so_far.with_bytes(field, [input.below(3)]),
        }
    })
}

fn object(input: &mut Input<'_>, depth: u32) -> String {
    let pick = |words: &'static str, byte: u8| words.split(' ').cycle().nth(byte.into()).expect("it is endless");
    let count = input.below(4);
    let field = |_| {
        let (name, kind) = (pick(NAMES, input.byte()), input.below(6));
        match kind {
            0 if depth < 20 => format!(r#""{name}":{}"#, object(input, depth + 1)),
            1 if depth < 20 => format!(r#""{name}":[{}]"#, object(input, depth + 1)),
            _ => format!(r#""{name}":{}"#, pick(VALUES, input.byte())),
        }
    };
    format!("{{{}}}", (0..count).map(field).collect::<Vec<_>>().join(","))
}
