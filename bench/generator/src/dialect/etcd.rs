//! The etcd protocol: calls of Put and Range, multiplexed on one HTTP/2 connection.

use etcd_wire::messages::{PutRequest, RangeRequest, RangeResponse};
use net::grpc::{Channel, Method, Received, path};

use super::{Answer, Dialect, Protocol, ProtocolError, Replies, Request, SINGLE_KEY_KINDS};
use crate::load::workload::Kind;

pub static ETCD: Protocol = Protocol {
    kinds: SINGLE_KEY_KINDS,
    // A key and its value must fit in one frame.
    value_bytes_max: 12 * 1024,
    open: |_, out| Box::new(Etcd::new(out)),
};

struct Etcd {
    channel: Channel<Call>,
    put: Method,
    range: Method,
}

struct Call {
    slot: u32,
    /// Whether the call is a read that has not received a key.
    is_missing: bool,
}

impl Etcd {
    fn new(out: &mut Vec<u8>) -> Self {
        Self { channel: Channel::new(out), put: Method::new(path::PUT, None), range: Method::new(path::RANGE, None) }
    }
}

impl Dialect for Etcd {
    fn is_ready(&self) -> bool {
        self.channel.is_open()
    }

    fn ask(&mut self, slot: u32, request: &Request<'_>, out: &mut Vec<u8>) {
        if matches!(request.kind, Kind::Create | Kind::Update) {
            self.channel.call(&self.put, Call { slot, is_missing: false }, out, &mut |out| {
                PutRequest::write(out).key(request.key).value(request.value);
            });
        } else {
            self.channel.call(&self.range, Call { slot, is_missing: true }, out, &mut |out| {
                RangeRequest::write(out).key(request.key);
            });
        }
    }

    fn take(&mut self, input: &[u8], out: &mut Vec<u8>, replies: &mut Replies) -> Result<usize, ProtocolError> {
        self.channel.take(input, out, &mut |call, received| match received {
            Received::Message(reply) if call.is_missing => {
                call.is_missing = !RangeResponse::decode(reply).is_ok_and(|range| range.kvs.count > 0);
            }
            Received::Message(_) => {}
            Received::End(Ok(())) if call.is_missing => replies.push((call.slot, Answer::Missing)),
            Received::End(Ok(())) => replies.push((call.slot, Answer::Done)),
            Received::End(Err(status)) => replies.push((call.slot, Answer::Failed(status.text))),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use net::for_tests::{put_trailers, with_prefix};
    use net::http2::{Frame, INITIAL_WINDOW, PREFACE, flag, kind, put_frame, put_settings};

    fn opened() -> (Etcd, Vec<u8>) {
        let (mut out, mut incoming) = (Vec::new(), Vec::new());
        let mut etcd = Etcd::new(&mut out);
        assert!(out.starts_with(PREFACE) && !etcd.is_ready());
        out.clear();
        put_settings(&mut incoming, &[]);
        assert_eq!(etcd.take(&incoming, &mut out, &mut Vec::new()), Ok(incoming.len()));
        assert!(etcd.is_ready() && Frame::split(&out).is_some_and(|frame| frame.has(flag::ACK)));
        out.clear();
        (etcd, out)
    }

    fn ask(etcd: &mut Etcd, slot: u32, kind: Kind, out: &mut Vec<u8>) {
        etcd.ask(slot, &Request { kind, key: b"key", value: &[b'v'; 200], keys: 0 }, out);
    }

    /// Encodes the frames that finish a stream with this response message.
    fn answer(stream: u32, message: Option<&[u8]>) -> Vec<u8> {
        let mut incoming = Vec::new();
        match message {
            Some(message) => {
                put_frame(&mut incoming, kind::DATA, 0, stream, &with_prefix(message));
                put_trailers(&mut incoming, stream, "0", "");
            }
            None => put_trailers(&mut incoming, stream, "14", "no leader"),
        }
        incoming
    }

    fn take(etcd: &mut Etcd, incoming: &[u8]) -> Vec<(u32, Answer)> {
        let mut replies = Vec::new();
        assert_eq!(etcd.take_all(incoming, &mut Vec::new(), &mut replies), Ok(incoming.len()));
        replies
    }

    #[test]
    fn a_put_is_headers_and_a_message_and_answers_come_in_any_order() {
        let (mut etcd, mut out) = opened();
        ask(&mut etcd, 0, Kind::Update, &mut out);
        let headers = Frame::split(&out).expect("a frame");
        assert_eq!((headers.kind, headers.stream, headers.flags), (kind::HEADERS, 1, flag::END_HEADERS));
        let data = Frame::split(&out[headers.bytes()..]).expect("a frame");
        assert_eq!((data.kind, data.flags), (kind::DATA, flag::END_STREAM));
        assert_eq!(data.payload[..10], [0, 0, 0, 0, 208, 10, 3, b'k', b'e', b'y']);
        assert_eq!(data.payload[10..14], [18, 200, 1, b'v']);
        ask(&mut etcd, 1, Kind::Read, &mut out);
        ask(&mut etcd, 2, Kind::Read, &mut out);
        let found = answer(5, Some(&[10, 0, 18, 0]));
        assert_eq!(take(&mut etcd, &found), [(2, Answer::Done)]);
        assert_eq!(take(&mut etcd, &answer(3, Some(&[10, 0]))), [(1, Answer::Missing)]);
        assert_eq!(take(&mut etcd, &answer(1, None)), [(0, Answer::Failed("no leader".to_owned()))]);
        assert_eq!(take(&mut etcd, &answer(1, None)), [], "a stream ends once");
    }

    #[test]
    fn calls_beyond_the_send_window_are_queued_in_order() {
        let (mut etcd, mut out) = opened();
        let calls = 400;
        (0..calls).for_each(|slot| ask(&mut etcd, slot, Kind::Update, &mut out));
        let sent = |out: &[u8]| {
            let (mut at, mut streams) = (0, Vec::new());
            while let Some(frame) = Frame::split(&out[at..]) {
                at += frame.bytes();
                if frame.kind == kind::DATA && frame.has(flag::END_STREAM) {
                    streams.push(frame.stream);
                }
            }
            assert_eq!(at, out.len(), "whole frames");
            streams
        };
        let first = sent(&out).len();
        assert_eq!(first, INITIAL_WINDOW as usize / 213);
        let mut update = Vec::new();
        put_frame(&mut update, kind::WINDOW_UPDATE, 0, 0, &100_000_u32.to_be_bytes());
        etcd.take(&update, &mut out, &mut Vec::new()).expect("it makes sense");
        assert_eq!(sent(&out), (0..calls).map(|call| 2 * call + 1).collect::<Vec<_>>());
    }
}
