//! Tests of both transports on bytes.

use base::random::SplitMix64;
use base::time::Span;
use etcd_wire::hpack;

use super::discarded::DISCARDED_STREAMS_MAX;
use super::http2::{END_HEADERS, END_STREAM, FRAME_HEAD_BYTES, PREFACE, TRACKED_STREAMS_MAX, kind, put_frame};
use super::*;

/// `:method: POST`, `:scheme: http` and `:path: /`.
const POST: &[u8] = &[0x83, 0x86, 0x84];
const DISCARDED_BYTES: usize = 100_000;

#[derive(Default)]
struct Seen(Vec<String>);

impl Requests for Seen {
    fn stream_limit(&self) -> StreamLimit {
        StreamLimit { lasting: 0, brief: 100 }
    }

    fn discarded_bytes_max(&self) -> usize {
        DISCARDED_BYTES
    }

    fn header(&mut self, name: &[u8], value: &[u8]) {
        self.0.push(format!("{}={}", name.escape_ascii(), value.escape_ascii()));
    }

    fn event(&mut self, stream: StreamId, event: Event<'_>) {
        self.0.push(if let Event::Data(data) = event {
            data.escape_ascii().to_string()
        } else {
            format!("{event:?} {stream}")
        });
    }
}

struct Rig {
    transport: Transport,
    seen: Seen,
    out: Vec<u8>,
}

impl Rig {
    fn new() -> Rig {
        Rig { transport: Transport::Unknown, seen: Seen::default(), out: Vec::new() }
    }

    fn http2() -> Rig {
        let mut rig = Rig::new();
        rig.feed(PREFACE);
        rig.frame(kind::SETTINGS, 0, 0, &[]);
        rig.out.clear();
        rig
    }

    fn feed(&mut self, mut input: &[u8]) -> Stop {
        loop {
            match self.transport.take(input, &mut self.seen, &mut self.out) {
                Ok(taken) => input = &input[taken..],
                Err(Stop::Needs(bytes)) if bytes <= input.len() || bytes > HEAD_BYTES_MAX => {
                    panic!("it needs {bytes} bytes")
                }
                Err(stop) => return stop,
            }
        }
    }

    fn frame(&mut self, kind: u8, flags: u8, stream: StreamId, payload: &[u8]) -> Stop {
        let mut frame = Vec::new();
        put_frame(&mut frame, kind, flags, stream, payload);
        self.feed(&frame)
    }

    /// Opens a stream, and ends its response at once.
    fn refuse(&mut self, stream: StreamId) {
        self.frame(kind::HEADERS, END_HEADERS, stream, POST);
        self.transport.finish(stream, None, &[("grpc-status", b"16")], &mut self.out);
    }

    /// Takes the output, and returns the type and the stream of each frame.
    fn sent(&mut self) -> Vec<(u8, StreamId)> {
        let mut frames = Vec::new();
        while let Some(&[l0, l1, l2, kind, _, stream @ ..]) = self.out.first_chunk::<FRAME_HEAD_BYTES>() {
            frames.push((kind, u32::from_be_bytes(stream)));
            self.out.drain(..FRAME_HEAD_BYTES + u32::from_be_bytes([0, l0, l1, l2]) as usize);
        }
        frames
    }

    /// The type and the error code of the first frame in the output, which is a GOAWAY or a RST_STREAM.
    fn error(&self) -> (u8, u8) {
        (self.out[3], self.out[FRAME_HEAD_BYTES + if self.out[3] == kind::GOAWAY { 7 } else { 3 }])
    }
}

fn hex(digits: &str) -> Vec<u8> {
    digits.as_bytes().chunks(2).map(|pair| u8::from_str_radix(str::from_utf8(pair).unwrap(), 16).unwrap()).collect()
}

/// The requests are those of RFC 7541, appendix C.4.
#[test]
fn header_blocks_share_a_table_and_use_the_huffman_code() {
    let mut rig = Rig::http2();
    let blocks = [
        "828684418cf1e3c2e5f23a6ba0ab90f4ff",
        "828684be5886a8eb10649cbf",
        "828785bf408825a849e95ba97d7f8925a849e95bb8e8b4bf",
    ];
    for (stream, block) in [1, 3, 5].into_iter().zip(blocks) {
        rig.seen.0.clear();
        rig.frame(kind::HEADERS, END_HEADERS | END_STREAM, stream, &hex(block));
    }
    let expected = ":method=GET :scheme=https :path=/index.html :authority=www.example.com custom-key=custom-value Opened 5 Ended 5";
    assert_eq!(rig.seen.0.join(" "), expected);
}

#[test]
fn the_header_table_evicts_its_oldest_entries() {
    let (mut decoder, mut newest) = (hpack::Decoder::new(), Vec::new());
    for number in 0..1_000 {
        let block = [b"\x40\x01n\x1f", format!("{number:031}").as_bytes()].concat();
        decoder.decode(&block, |_, _| {}).expect("a literal");
    }
    // Each entry counts as 64 bytes, so the table has 64, at the indexes from 62 to 125.
    decoder.decode(&[0x80 | 62, 0x80 | 125], |_, value| newest.extend(decimal(value))).expect("both exist");
    assert_eq!((newest, decoder.decode(&[0x80 | 126], |_, _| {})), (vec![999, 936], None));
}

#[test]
fn endless_header_blocks_and_too_many_streams_are_refused_c90() {
    let mut rig = Rig::http2();
    rig.frame(kind::HEADERS, 0, 1, POST);
    let frames = (1..).find(|_| rig.frame(kind::CONTINUATION, 0, 1, &[]) == Stop::Close);
    assert!(frames < Some(HEAD_BYTES_MAX / 8) && rig.error() == (kind::GOAWAY, ErrorCode::EnhanceYourCalm as u8));

    // A small block that names one large entry many times.
    let mut rig = Rig::http2();
    rig.frame(
        kind::HEADERS,
        END_HEADERS,
        1,
        &[POST, b"\x40\x01n\x7f\x81\x0f", &[b'v'; 2048], &[0x80 | 62; 1_000]].concat(),
    );
    assert!(rig.seen.0.len() < 40 && rig.error() == (kind::RST_STREAM, ErrorCode::Protocol as u8));

    let mut rig = Rig::http2();
    for stream in (1..).step_by(2).take(TRACKED_STREAMS_MAX + 1) {
        assert!(rig.out.is_empty());
        rig.frame(kind::HEADERS, END_HEADERS, stream, POST);
    }
    assert_eq!(rig.error(), (kind::RST_STREAM, ErrorCode::RefusedStream as u8));
}

#[test]
fn a_header_value_with_a_line_break_or_outer_spaces_is_refused() {
    for value in ["a\nb", "a\r3456789abcdefgh", "012345678\0a", " ab", "ab\t"] {
        let mut rig = Rig::http2();
        rig.frame(kind::HEADERS, END_HEADERS, 1, &[POST, b"\0\x01n", &[value.len() as u8], value.as_bytes()].concat());
        assert_eq!(rig.error(), (kind::RST_STREAM, ErrorCode::Protocol as u8));
    }
}

#[test]
fn streams_are_found_whatever_order_they_end_in() {
    let (mut random, mut streams, mut model) =
        (SplitMix64::new(1), Streams::default(), std::collections::BTreeMap::new());
    for next in (1..20_000).step_by(2) {
        streams.push(next, next);
        model.insert(next, next);
        for id in [(); 4].map(|()| (next + 2).saturating_sub(random.below(40) as u32)) {
            assert_eq!(streams.remove(id), model.remove(&id));
        }
    }
    assert!(streams.values().eq(model.values()) && streams.len() > 100);
}

#[test]
fn sending_follows_both_windows_c90() {
    let mut rig = Rig::http2();
    [1, 3].into_iter().for_each(|stream| _ = rig.frame(kind::HEADERS, END_HEADERS, stream, POST));
    rig.transport.send_data(1, &[0; 65_535], &mut rig.out);
    assert_eq!([1, 3].map(|stream| rig.transport.window(stream)), [0, 0]);
    rig.seen.0.clear();
    rig.frame(kind::WINDOW_UPDATE, 0, 0, &100_u32.to_be_bytes());
    rig.frame(kind::SETTINGS, 0, 0, &[0, 4, 0, 1, 0, 9]);
    assert_eq!(
        ([1, 3].map(|stream| rig.transport.window(stream)), rig.seen.0.join(" ")),
        ([10, 100], "Unblocked 0 Unblocked 0".to_owned())
    );
}

#[test]
fn http1_takes_one_request_at_a_time_c90() {
    let (mut rig, next) = (Rig::new(), "POST /b HTTP/1.1\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n");
    let first = "POST /a HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n2;x\r\nab\r\n1\r\nc\r\n0\r\nTrailer: t\r\n\r\n";
    assert_eq!(rig.feed([first, next].concat().as_bytes()), Stop::Waits);
    assert_eq!(rig.seen.0.join(" "), ":method=POST :path=/a :authority=h Opened 1 ab c Ended 1");
    rig.transport.finish(1, None, &[], &mut rig.out);
    assert_eq!(
        (rig.feed(next.as_bytes()), rig.out.starts_with(b"HTTP/1.1 400")),
        (Stop::Close, true),
        "the body's length is ambiguous"
    );
}

#[test]
fn a_refused_stream_is_reset_only_if_it_goes_on_beyond_a_bound_c251() {
    let mut rig = Rig::http2();
    rig.refuse(1);
    assert_eq!(rig.sent(), [(kind::WINDOW_UPDATE, 1), (kind::HEADERS, 1)]);
    [3, 5, 7, 9].into_iter().for_each(|stream| rig.refuse(stream));
    rig.out.clear();
    for stream in [1, 3] {
        (1..DISCARDED_BYTES / 10_000).for_each(|_| _ = rig.frame(kind::DATA, 0, stream, &[0; 10_000]));
    }
    rig.frame(kind::DATA, END_STREAM, 1, &[0; 10_000]);
    rig.frame(kind::RST_STREAM, 0, 5, &[0; 4]);
    rig.frame(kind::HEADERS, END_HEADERS | END_STREAM, 7, &[]);
    assert_eq!(rig.sent(), []);
    rig.frame(kind::DATA, 0, 3, &[0; 10_000]);
    assert_eq!(rig.sent(), [(kind::RST_STREAM, 3)]);
    for (seconds, sent) in [(0, &[][..]), (4, &[]), (5, &[(kind::RST_STREAM, 9)]), (60, &[])] {
        rig.transport.sweep(Time(0) + Span::secs(seconds), &mut rig.out);
        assert_eq!(rig.sent(), sent, "after {seconds} s");
    }

    (11..).step_by(2).take(DISCARDED_STREAMS_MAX + 1).for_each(|stream| rig.refuse(stream));
    let resets: Vec<_> = rig.sent().into_iter().filter(|(sent, _)| *sent == kind::RST_STREAM).collect();
    assert_eq!(resets, [(kind::RST_STREAM, 11)]);
}

#[test]
fn http1_stays_open_after_a_refusal_unless_the_body_exceeds_a_bound_c251() {
    for (bytes, stop) in [(DISCARDED_BYTES, Stop::Needs(1)), (DISCARDED_BYTES + 1, Stop::Close)] {
        let mut rig = Rig::new();
        rig.feed(format!("POST /a HTTP/1.1\r\nContent-Length: {bytes}\r\n\r\n").as_bytes());
        rig.transport.finish(1, None, &[], &mut rig.out);
        assert_eq!(rig.feed(&vec![b'x'; bytes]), stop);
    }
}

#[test]
fn random_frames_cause_no_panic_c90() {
    let (mut random, mut opened) = (SplitMix64::new(1), 0);
    for _ in 0..5_000 {
        let mut rig = Rig::http2();
        for stream in (1..40).step_by(2) {
            let noise: Vec<u8> = (0..[0, 0, 4, 5, 6, 8, 20][random.below(7) as usize])
                .map(|_| (random.draw() as u8) >> random.below(8))
                .collect();
            let stop = match random.below(2) {
                0 => rig.frame(kind::HEADERS, END_HEADERS, stream, &[POST, &noise].concat()),
                _ => rig.frame(random.below(11) as u8, random.draw() as u8, random.below(stream.into()) as u32, &noise),
            };
            if stop == Stop::Close {
                break;
            }
        }
        opened += rig.seen.0.iter().filter(|seen| seen.starts_with("Opened")).count();
    }
    assert!(opened > 500, "{opened}");
}
