//! The etcd protocol: calls of Put and Range, multiplexed on one HTTP/2 connection.

use front::etcd::messages::{PutRequest, RangeRequest, RangeResponse};

use super::grpc::{path, Channel, Method, Received};
use super::{Answer, Dialect, ProtocolError, Request, Step};
use crate::workload::Kind;

/// The client state of one connection to etcd.
pub(crate) struct Etcd {
    channel: Channel<Call>,
    put: Method,
    range: Method,
}

struct Call {
    slot: u32,
    /// Whether the call is a read that has not received a key.
    is_missing: bool,
}

impl Dialect for Etcd {
    /// The largest value size, chosen so that a key and its value fit in one frame.
    const VALUE_BYTES_MAX: u32 = 12 * 1024;

    fn new() -> Self {
        Self { channel: Channel::new(), put: Method::new(path::PUT, None), range: Method::new(path::RANGE, None) }
    }

    fn greet(&mut self, out: &mut Vec<u8>) {
        self.channel.greet(out);
    }

    fn is_ready(&self) -> bool {
        self.channel.is_open()
    }

    fn ask(&mut self, slot: u32, request: &Request<'_>, out: &mut Vec<u8>) {
        if matches!(request.kind, Kind::Create | Kind::Update) {
            self.channel.call(&self.put, Call { slot, is_missing: false }, out, |out| {
                PutRequest::write(out).key(request.key).value(request.value);
            });
        } else {
            self.channel.call(&self.range, Call { slot, is_missing: true }, out, |out| {
                RangeRequest::write(out).key(request.key);
            });
        }
    }

    fn next(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<Step, ProtocolError> {
        let mut ended = None;
        let bytes = self.channel.take(input, out, |call, received| match received {
            Received::Message(reply) if call.is_missing => {
                call.is_missing = !RangeResponse::decode(reply).is_ok_and(|range| range.kvs.count > 0);
            }
            Received::Message(_) => {}
            Received::End(Ok(())) if call.is_missing => ended = Some((call.slot, Answer::Missing)),
            Received::End(Ok(())) => ended = Some((call.slot, Answer::Done)),
            Received::End(Err(status)) => ended = Some((call.slot, Answer::Failed(status.text))),
        })?;
        Ok(match ended {
            Some((slot, answer)) => Step::Answered { bytes, slot, answer },
            None if bytes == 0 => Step::More,
            None => Step::Consumed { bytes },
        })
    }

    fn supports(kind: Kind) -> bool {
        kind != Kind::Scan
    }
}

#[cfg(test)]
mod tests {
    use super::super::grpc::tests::{put_trailers, with_prefix};
    use super::super::http2::{flag, kind, put_frame, put_settings, Frame, INITIAL_WINDOW, PREFACE};
    use super::*;

    fn opened() -> (Etcd, Vec<u8>) {
        let (mut etcd, mut out, mut incoming) = (Etcd::new(), Vec::new(), Vec::new());
        etcd.greet(&mut out);
        assert!(out.starts_with(PREFACE) && !etcd.is_ready());
        out.clear();
        put_settings(&mut incoming, &[]);
        assert_eq!(etcd.next(&incoming, &mut out), Ok(Step::Consumed { bytes: incoming.len() }));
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
        let (mut at, mut answers) = (0, Vec::new());
        loop {
            match etcd.next(&incoming[at..], &mut Vec::new()).expect("it makes sense") {
                Step::More => return answers,
                Step::Consumed { bytes } => at += bytes,
                Step::Answered { bytes, slot, answer } => {
                    at += bytes;
                    answers.push((slot, answer));
                }
            }
        }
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
        etcd.next(&update, &mut out).expect("it makes sense");
        assert_eq!(sent(&out), (0..calls).map(|call| 2 * call + 1).collect::<Vec<_>>());
    }
}
