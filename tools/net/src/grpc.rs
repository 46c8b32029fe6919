//! The client side of gRPC on one HTTP/2 connection, without sockets or clocks. All calls to an etcd port go through
//! it.
//!
//! A request is encoded straight into the connection's output, and a reply that arrives in one frame is decoded in
//! place. Only what waits for a send window or spans several frames is copied.

use std::collections::{HashMap, VecDeque};

use etcd_wire::hpack::Decoder;
use etcd_wire::table::Malformed;

use super::ProtocolError;
use super::http2::{self, FRAME_BYTES_MAX, Frame, HEAD_BYTES, INITIAL_WINDOW, flag, kind, put_frame, setting};

/// The paths of etcd's methods.
pub mod path {
    pub const RANGE: &str = "/etcdserverpb.KV/Range";
    pub const PUT: &str = "/etcdserverpb.KV/Put";
    pub const DELETE_RANGE: &str = "/etcdserverpb.KV/DeleteRange";
    pub const TXN: &str = "/etcdserverpb.KV/Txn";
    pub const COMPACT: &str = "/etcdserverpb.KV/Compact";
    pub const WATCH: &str = "/etcdserverpb.Watch/Watch";
    pub const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
    pub const REVOKE: &str = "/etcdserverpb.Lease/LeaseRevoke";
    pub const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
    pub const MEMBER_LIST: &str = "/etcdserverpb.Cluster/MemberList";
    pub const ALARM: &str = "/etcdserverpb.Maintenance/Alarm";
    pub const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";
    pub const STATUS: &str = "/etcdserverpb.Maintenance/Status";
    pub const MOVE_LEADER: &str = "/etcdserverpb.Maintenance/MoveLeader";
    pub const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";
    pub const ROLE_LIST: &str = "/etcdserverpb.Auth/RoleList";
    pub const ROLE_ADD: &str = "/etcdserverpb.Auth/RoleAdd";
    pub const ROLE_DELETE: &str = "/etcdserverpb.Auth/RoleDelete";
    pub const ROLE_GRANT: &str = "/etcdserverpb.Auth/RoleGrantPermission";
}

/// The encoded headers with which the calls of a method begin.
pub struct Method {
    headers: Vec<u8>,
    drops_replies: bool,
}

/// One connection. Each call carries a tag of type `T`, which is handed back with whatever the call receives.
pub struct Channel<T> {
    /// Whether the server's SETTINGS frame has arrived.
    is_open: bool,
    next_stream: u32,
    calls: HashMap<u32, Call<T>>,
    calls_max: usize,
    /// The connection's send window: the DATA bytes that the server still accepts.
    window: i64,
    /// The send window of a new stream.
    first_window: i64,
    /// The streams whose held bytes wait for the connection's window, oldest first.
    waiting: VecDeque<u32>,
    /// Received DATA bytes that no WINDOW_UPDATE has acknowledged yet.
    taken: u32,
    decoder: Decoder,
}

struct Call<T> {
    tag: T,
    window: i64,
    /// Encoded messages that wait for a send window.
    held: Vec<u8>,
    /// Whether the request ends with its first message.
    is_unary: bool,
    drops_replies: bool,
    /// The received part of a message that spans several frames.
    partial: Vec<u8>,
    taken: u32,
}

/// The reply to a call: any number of messages, and then exactly one end.
#[derive(Debug)]
pub enum Received<'a> {
    Message(&'a [u8]),
    End(Result<(), Status>),
}

/// Appends a message to the buffer that it is given.
pub type Encoder<'a> = &'a mut dyn FnMut(&mut Vec<u8>);
/// Takes what the call with a tag has received.
pub type Deliver<'a, T> = &'a mut dyn FnMut(&mut T, Received<'_>);

/// The reason why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Status {
    pub code: u32,
    /// The server's text, without control characters.
    pub text: String,
}

/// A WINDOW_UPDATE is sent after this many received bytes.
const WINDOW_UPDATE_BYTES: u32 = 1 << 20;
/// Size of the gRPC message prefix: a compression flag and the length.
const PREFIX_BYTES: usize = 5;
/// The largest reply that is collected. A page of Kubernetes' largest objects is a third of this.
const MESSAGE_BYTES_MAX: usize = 256 << 20;
/// The last stream id that is used. The rest are left for calls that begin before the connection is given up.
const STREAM_MAX: u32 = http2::WINDOW_MAX - (1 << 24);
/// The error code of a RST_STREAM frame for a stream that is no longer needed.
const CANCEL: u32 = 8;

impl Method {
    pub fn new(path: &str, token: Option<&str>) -> Method {
        Method { headers: http2::call_headers(path, token), drops_replies: false }
    }

    /// Makes calls receive only their end, so that a reply of any size needs no memory.
    pub fn dropping_replies(self) -> Method {
        Method { drops_replies: true, ..self }
    }
}

impl<T> Channel<T> {
    /// Creates the state of a new connection, and appends its first bytes to `out`.
    pub fn new(out: &mut Vec<u8>) -> Self {
        http2::put_greeting(out);
        Self {
            is_open: false,
            next_stream: 1,
            calls: HashMap::new(),
            calls_max: usize::MAX,
            window: INITIAL_WINDOW,
            first_window: INITIAL_WINDOW,
            waiting: VecDeque::new(),
            taken: 0,
            decoder: Decoder::default(),
        }
    }

    pub fn is_open(&self) -> bool {
        self.is_open
    }

    /// Whether the server has greeted, and allows one more call.
    pub fn takes_calls(&self) -> bool {
        self.is_open && self.calls.len() < self.calls_max
    }

    /// The number of calls that have not ended.
    pub fn calls(&self) -> usize {
        self.calls.len()
    }

    /// Appends a unary call.
    pub fn call(&mut self, method: &Method, tag: T, out: &mut Vec<u8>, encode: Encoder<'_>) {
        let stream = self.begin(method, tag, true, out);
        self.send(stream, out, encode);
    }

    /// Begins a streaming call, and returns its id for [`Self::send`].
    pub fn open(&mut self, method: &Method, tag: T, out: &mut Vec<u8>) -> u32 {
        self.begin(method, tag, false, out)
    }

    /// Appends a message of a call, or holds it until the send windows allow it. Does nothing if the call has ended.
    pub fn send(&mut self, stream: u32, out: &mut Vec<u8>, encode: Encoder<'_>) {
        let Some(call) = self.calls.get_mut(&stream) else { return };
        let frame = out.len();
        let data = frame + HEAD_BYTES;
        out.resize(data + PREFIX_BYTES, 0);
        encode(out);
        let bytes = out.len() - data;
        let length = u32::try_from(bytes - PREFIX_BYTES).expect("requests are small");
        out[data + 1..data + PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
        let fits = bytes <= FRAME_BYTES_MAX && bytes as i64 <= self.window.min(call.window);
        if fits && call.held.is_empty() {
            out[frame..data].copy_from_slice(&http2::head(bytes, kind::DATA, call.last_flags(), stream));
            self.window -= bytes as i64;
            call.window -= bytes as i64;
            return;
        }
        if call.held.is_empty() {
            self.waiting.push_back(stream);
        }
        call.held.extend_from_slice(&out[data..]);
        out.truncate(frame);
        self.release(out);
    }

    /// Processes the first frame of `input` and returns its length, or 0 if the frame is incomplete.
    pub fn take(&mut self, input: &[u8], out: &mut Vec<u8>, deliver: Deliver<'_, T>) -> Result<usize, ProtocolError> {
        if !http2::may_begin_frame(input, (!self.is_open).then_some(kind::SETTINGS)) {
            return Err(ProtocolError("it does not speak gRPC; name the etcd port, and --tls-ca if it has TLS".into()));
        }
        if self.next_stream > STREAM_MAX {
            return Err(ProtocolError("the connection has used up its stream ids".into()));
        }
        let Some(frame) = Frame::split(input) else { return Ok(0) };
        match frame.kind {
            kind::DATA => self.take_data(&frame, out, deliver)?,
            kind::HEADERS if frame.has(flag::END_STREAM) => {
                let result = self.read_trailers(&frame).ok_or_else(|| ProtocolError("invalid trailers".into()))?;
                self.end(frame.stream, result, out, deliver);
            }
            kind::RST_STREAM => self.end(frame.stream, Err(Status::local("the server reset it")), out, deliver),
            kind::SETTINGS if !frame.has(flag::ACK) => self.take_settings(&frame, out),
            kind::WINDOW_UPDATE => self.widen(frame.stream, frame.increment(), out),
            kind::PING if !frame.has(flag::ACK) => put_frame(out, kind::PING, flag::ACK, 0, frame.payload),
            kind::GOAWAY => return Err(ProtocolError("the server is closing the connection".into())),
            kind::CONTINUATION => return Err(ProtocolError("its headers exceed a frame".into())),
            _ => {}
        }
        Ok(frame.bytes())
    }

    /// Processes all complete frames of `input` and returns their length.
    pub fn take_all(
        &mut self,
        input: &[u8],
        out: &mut Vec<u8>,
        deliver: Deliver<'_, T>,
    ) -> Result<usize, ProtocolError> {
        let mut taken = 0;
        while let bytes @ 1.. = self.take(&input[taken..], out, deliver)? {
            taken += bytes;
        }
        Ok(taken)
    }

    /// Like [`Self::take_all`], for a connection that is of no use once its streaming call has ended.
    pub fn take_streamed(
        &mut self,
        input: &[u8],
        out: &mut Vec<u8>,
        read: &mut dyn FnMut(&[u8]) -> Result<(), Status>,
    ) -> Result<usize, ProtocolError> {
        let mut failure = None;
        let bytes = self.take_all(input, out, &mut |_, received| {
            let result = match received {
                Received::Message(message) => read(message),
                Received::End(result) => result.and(Err(Status::local("the server has ended the call"))),
            };
            failure = failure.take().or(result.err());
        })?;
        failure.map_or(Ok(bytes), |status| Err(ProtocolError(status.text)))
    }

    /// Returns the tags of the calls that have not ended, for a connection that is given up.
    pub fn into_tags(self) -> impl Iterator<Item = T> {
        self.calls.into_values().map(|call| call.tag)
    }

    fn begin(&mut self, method: &Method, tag: T, is_unary: bool, out: &mut Vec<u8>) -> u32 {
        let stream = self.next_stream;
        self.next_stream += 2;
        put_frame(out, kind::HEADERS, flag::END_HEADERS, stream, &method.headers);
        let call = Call {
            tag,
            window: self.first_window,
            held: Vec::new(),
            is_unary,
            drops_replies: method.drops_replies,
            partial: Vec::new(),
            taken: 0,
        };
        self.calls.insert(stream, call);
        stream
    }

    fn take_settings(&mut self, frame: &Frame<'_>, out: &mut Vec<u8>) {
        self.is_open = true;
        put_frame(out, kind::SETTINGS, flag::ACK, 0, &[]);
        for (name, value) in frame.settings() {
            match name {
                setting::MAX_CONCURRENT_STREAMS => self.calls_max = value as usize,
                setting::INITIAL_WINDOW_SIZE => {
                    let growth = i64::from(value) - self.first_window;
                    self.first_window = value.into();
                    self.calls.values_mut().for_each(|call| call.window += growth);
                    self.waiting.extend(self.calls.iter().filter(|(_, call)| !call.held.is_empty()).map(|(id, _)| id));
                }
                _ => {}
            }
        }
        self.release(out);
    }

    fn widen(&mut self, stream: u32, increment: u32, out: &mut Vec<u8>) {
        if stream == 0 {
            self.window += i64::from(increment);
        } else if let Some(call) = self.calls.get_mut(&stream) {
            call.window += i64::from(increment);
            if !call.held.is_empty() {
                self.waiting.push_back(stream);
            }
        }
        self.release(out);
    }

    /// Sends the held bytes that the windows allow. A stream that has used up its own window leaves the queue, so that
    /// it holds no other stream up.
    fn release(&mut self, out: &mut Vec<u8>) {
        while self.window > 0 {
            let Some(stream) = self.waiting.pop_front() else { return };
            let Some(call) = self.calls.get_mut(&stream) else { continue };
            let bytes = self.window.min(call.window).clamp(0, call.held.len() as i64);
            let mut left = call.held.len();
            for piece in call.held[..bytes as usize].chunks(FRAME_BYTES_MAX) {
                left -= piece.len();
                put_frame(out, kind::DATA, if left == 0 { call.last_flags() } else { 0 }, stream, piece);
            }
            call.held.drain(..bytes as usize);
            self.window -= bytes;
            call.window -= bytes;
            if left > 0 && call.window > 0 {
                self.waiting.push_front(stream);
            }
        }
    }

    fn take_data(
        &mut self,
        frame: &Frame<'_>,
        out: &mut Vec<u8>,
        deliver: Deliver<'_, T>,
    ) -> Result<(), ProtocolError> {
        acknowledge(&mut self.taken, 0, frame, out);
        let Some(call) = self.calls.get_mut(&frame.stream) else { return Ok(()) };
        acknowledge(&mut call.taken, frame.stream, frame, out);
        let content = frame.content().ok_or_else(|| ProtocolError("invalid padding".into()))?;
        if !call.drops_replies {
            call.take_messages(content, deliver)?;
        }
        if frame.has(flag::END_STREAM) {
            self.end(frame.stream, Err(Status::local("the reply has no gRPC status")), out, deliver);
        }
        Ok(())
    }

    /// Returns a call's result, or `None` if the header block is invalid. The greeting forbids a header table, so the
    /// other header blocks need no decoding.
    fn read_trailers(&mut self, frame: &Frame<'_>) -> Option<Result<(), Status>> {
        let mut code = None;
        let mut text = None;
        self.decoder.decode(frame.content()?, |name, value| match name {
            b"grpc-status" => code = std::str::from_utf8(value).ok().and_then(|digits| digits.parse().ok()),
            b"grpc-message" if !value.is_empty() => text = Some(printable(value)),
            _ => {}
        })?;
        Some(match code {
            Some(0) => Ok(()),
            Some(code) => Err(Status { code, text: text.unwrap_or_else(|| format!("gRPC status {code}")) }),
            None => Err(Status::local("the reply has no gRPC status")),
        })
    }

    fn end(&mut self, stream: u32, result: Result<(), Status>, out: &mut Vec<u8>, deliver: Deliver<'_, T>) {
        let Some(mut call) = self.calls.remove(&stream) else { return };
        let is_request_open = !call.is_unary || !call.held.is_empty();
        if is_request_open {
            put_frame(out, kind::RST_STREAM, 0, stream, &CANCEL.to_be_bytes());
        }
        deliver(&mut call.tag, Received::End(result));
    }
}

impl<T> Call<T> {
    /// The flags of the DATA frame that completes a message.
    fn last_flags(&self) -> u8 {
        if self.is_unary { flag::END_STREAM } else { 0 }
    }

    fn take_messages(&mut self, content: &[u8], deliver: Deliver<'_, T>) -> Result<(), ProtocolError> {
        let is_continued = !self.partial.is_empty();
        if is_continued {
            self.partial.extend_from_slice(content);
        }
        let mut rest = if is_continued { &self.partial[..] } else { content };
        while let Some(([_, length @ ..], after)) = rest.split_first_chunk::<PREFIX_BYTES>() {
            let length = u32::from_be_bytes(*length) as usize;
            if length > MESSAGE_BYTES_MAX {
                return Err(ProtocolError(format!("a reply of {length} bytes is too large")));
            }
            let Some((message, after)) = after.split_at_checked(length) else { break };
            deliver(&mut self.tag, Received::Message(message));
            rest = after;
        }
        if is_continued {
            let used = self.partial.len() - rest.len();
            self.partial.drain(..used);
        } else {
            let used = content.len() - rest.len();
            self.partial.extend_from_slice(&content[used..]);
        }
        Ok(())
    }
}

impl Status {
    pub const NOT_FOUND: u32 = 5;
    pub const PERMISSION_DENIED: u32 = 7;
    pub const FAILED_PRECONDITION: u32 = 9;
    pub const OUT_OF_RANGE: u32 = 11;
    const UNAVAILABLE: u32 = 14;
    pub const DATA_LOSS: u32 = 15;

    /// Whether etcd has refused the login or the user. It gives some of these errors no code of their own.
    pub fn is_denial(&self) -> bool {
        let texts = [
            "auth: ",
            "user name is empty",
            "user name not found",
            "permission denied",
            "invalid auth token",
            "authentication failed",
        ];
        texts.iter().any(|text| self.text.contains(text))
    }

    /// Creates the status of a call to which the server gave none. The call may have taken effect.
    pub fn local(text: &str) -> Status {
        Status { code: Status::UNAVAILABLE, text: text.to_owned() }
    }
}

impl From<Malformed> for Status {
    fn from(malformed: Malformed) -> Status {
        Status::local(&malformed.to_string())
    }
}

/// Counts a DATA frame against the receive window of `stream`, and renews that window now and then.
fn acknowledge(taken: &mut u32, stream: u32, frame: &Frame<'_>, out: &mut Vec<u8>) {
    *taken += frame.payload.len() as u32;
    if *taken >= WINDOW_UPDATE_BYTES {
        put_frame(out, kind::WINDOW_UPDATE, 0, stream, &std::mem::take(taken).to_be_bytes());
    }
}

/// Converts a server's text so that it cannot control a terminal.
pub fn printable(text: &[u8]) -> String {
    String::from_utf8_lossy(text).replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::for_tests::{put_trailers, with_prefix};
    use crate::http2::put_settings;

    /// Feeds whole frames to the channel, and describes what its calls receive.
    fn feed(channel: &mut Channel<char>, input: &[u8], out: &mut Vec<u8>) -> Vec<String> {
        let mut seen = Vec::new();
        let taken = channel.take_all(input, out, &mut |tag, received| match received {
            Received::Message(message) => seen.push(format!("{tag}: {} bytes", message.len())),
            Received::End(result) => seen.push(format!("{tag}: {:?}", result.map_err(|status| status.text))),
        });
        assert_eq!(taken, Ok(input.len()));
        seen
    }

    fn widen(channel: &mut Channel<char>, stream: u32, bytes: u32, out: &mut Vec<u8>) {
        let mut update = Vec::new();
        put_frame(&mut update, kind::WINDOW_UPDATE, 0, stream, &bytes.to_be_bytes());
        feed(channel, &update, out);
    }

    /// Takes the output, and returns the stream, length and flags of its DATA frames.
    fn sent(out: &mut Vec<u8>) -> Vec<(u32, usize, u8)> {
        let mut frames = Vec::new();
        while let Some(frame) = Frame::split(out) {
            frames.extend((frame.kind == kind::DATA).then_some((frame.stream, frame.payload.len(), frame.flags)));
            out.drain(..frame.bytes());
        }
        assert!(out.is_empty(), "whole frames");
        frames
    }

    fn call(channel: &mut Channel<char>, tag: char, bytes: usize, out: &mut Vec<u8>) {
        let encode = &mut |out: &mut Vec<u8>| out.resize(out.len() + bytes - PREFIX_BYTES, 7);
        channel.call(&Method::new(path::PUT, None), tag, out, encode);
    }

    #[test]
    fn a_request_waits_for_both_windows_and_holds_no_other_up() {
        let (mut channel, mut out, mut settings) = (Channel::new(&mut Vec::new()), Vec::new(), Vec::new());
        put_settings(&mut settings, &[(setting::INITIAL_WINDOW_SIZE, 20_000)]);
        feed(&mut channel, &settings, &mut out);
        call(&mut channel, 'a', 70_000, &mut out);
        call(&mut channel, 'b', 100, &mut out);
        assert_eq!(sent(&mut out), [(1, 16_384, 0), (1, 3_616, 0), (3, 100, flag::END_STREAM)]);
        widen(&mut channel, 1, 60_000, &mut out);
        assert_eq!(sent(&mut out), [(1, 16_384, 0), (1, 16_384, 0), (1, 12_667, 0)]);
        call(&mut channel, 'c', 100, &mut out);
        assert_eq!(sent(&mut out), [], "the connection's window is used up");
        widen(&mut channel, 0, 9_000, &mut out);
        assert_eq!(sent(&mut out), [(1, 4_565, flag::END_STREAM), (5, 100, flag::END_STREAM)]);
    }

    #[test]
    fn messages_are_delivered_whole_however_frames_cut_them() {
        let messages = [with_prefix(&[1; 30]), with_prefix(&[]), with_prefix(&[2; 9])].concat();
        for piece in 1..=messages.len() {
            let (mut channel, mut out, mut input) = (Channel::new(&mut Vec::new()), Vec::new(), Vec::new());
            let stream = channel.open(&Method::new(path::WATCH, None), 'w', &mut out);
            put_settings(&mut input, &[]);
            messages.chunks(piece).for_each(|piece| put_frame(&mut input, kind::DATA, 0, stream, piece));
            put_trailers(&mut input, stream, "14", "no\x1b[2J leader");
            put_trailers(&mut input, stream, "0", "");
            let wanted = ["w: 30 bytes", "w: 0 bytes", "w: 9 bytes", "w: Err(\"no [2J leader\")"];
            assert_eq!(feed(&mut channel, &input, &mut out), wanted);
        }
    }

    #[test]
    fn the_servers_limit_on_calls_is_kept_and_its_pings_are_answered() {
        let (mut channel, mut out, mut input) = (Channel::new(&mut Vec::new()), Vec::new(), Vec::new());
        assert!(!channel.takes_calls());
        put_settings(&mut input, &[(setting::MAX_CONCURRENT_STREAMS, 1)]);
        feed(&mut channel, &input, &mut out);
        assert!(channel.takes_calls());
        call(&mut channel, 'a', 10, &mut out);
        assert!(!channel.takes_calls());
        input.clear();
        out.clear();
        put_trailers(&mut input, 1, "0", "");
        put_frame(&mut input, kind::PING, 0, 0, b"12345678");
        assert_eq!(feed(&mut channel, &input, &mut out), ["a: Ok(())"]);
        let echoed = Frame::split(&out).expect("a frame");
        assert_eq!((echoed.kind, echoed.flags, echoed.payload), (kind::PING, flag::ACK, &b"12345678"[..]));
        assert!(channel.takes_calls());
    }

    #[test]
    fn other_protocols_and_endless_replies_are_refused_at_once() {
        let (mut channel, mut out, mut input) = (Channel::new(&mut Vec::new()), Vec::new(), Vec::new());
        assert!(channel.take(b"HTTP/1.1 400 Bad Request\r\n", &mut out, &mut |_, _| {}).is_err());
        put_settings(&mut input, &[]);
        feed(&mut channel, &input, &mut out);
        call(&mut channel, 'a', 10, &mut out);
        input.clear();
        put_frame(&mut input, kind::DATA, 0, 1, &[0, 0x7f, 0, 0, 0]);
        assert!(channel.take(&input, &mut out, &mut |_, _| {}).is_err());
    }
}
