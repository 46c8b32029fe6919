//! The frames, streams and flow control of HTTP/2 (RFC 9113).
//!
//! The guards against floods follow from the connection loop. Every frame counts as a request, so a connection gets a bounded share of each
//! iteration. No input is taken while too much output is unread, which bounds the answers to PING and SETTINGS. A stream that the client resets
//! is forgotten at once, and any work that it has started keeps its credit until it ends.

use base::time::Time;
use etcd_wire::hpack;

use super::discarded::Discarded;
use super::{
    Event, HEAD_BYTES_MAX, Head, INITIAL_WINDOW, Requests, STREAMS_MAX, Stop, StreamId, StreamLimit, Streams, decimal,
};

pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub(super) const FRAME_HEAD_BYTES: usize = 9;
/// The largest frame payload in both directions, which is the protocol's default.
const PAYLOAD_BYTES_MAX: usize = 16 * 1024;
/// The most streams, including those that are about to be refused. The announced limit is not enforced, because
/// it may have been lowered after the client has opened a stream.
pub(super) const TRACKED_STREAMS_MAX: usize = 2 * STREAMS_MAX;
const CONNECTION_WINDOW: u32 = 16 << 20;
const DEFAULT_WINDOW: u32 = 65_535;
/// A client uses the default window until it has read this side's settings.
const WINDOW_MIN: i64 = INITIAL_WINDOW as i64 - DEFAULT_WINDOW as i64;
const WINDOW_MAX: i64 = i32::MAX as i64;

pub(super) mod kind {
    pub(in crate::http) const DATA: u8 = 0;
    pub(in crate::http) const HEADERS: u8 = 1;
    pub(in crate::http) const PRIORITY: u8 = 2;
    pub(in crate::http) const RST_STREAM: u8 = 3;
    pub(in crate::http) const SETTINGS: u8 = 4;
    pub(in crate::http) const PUSH_PROMISE: u8 = 5;
    pub(in crate::http) const PING: u8 = 6;
    pub(in crate::http) const GOAWAY: u8 = 7;
    pub(in crate::http) const WINDOW_UPDATE: u8 = 8;
    pub(in crate::http) const CONTINUATION: u8 = 9;
}

pub(super) const END_STREAM: u8 = 0x01;
const ACK: u8 = 0x01;
pub(super) const END_HEADERS: u8 = 0x04;
const PADDED: u8 = 0x08;
const HAS_PRIORITY: u8 = 0x20;

const HEADER_TABLE_SIZE: u16 = 1;
const ENABLE_PUSH: u16 = 2;
const MAX_CONCURRENT_STREAMS: u16 = 3;
const INITIAL_WINDOW_SIZE: u16 = 4;
const MAX_FRAME_SIZE: u16 = 5;
const MAX_HEADER_LIST_SIZE: u16 = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ErrorCode {
    None = 0,
    Protocol = 1,
    Internal = 2,
    FlowControl = 3,
    StreamClosed = 5,
    FrameSize = 6,
    RefusedStream = 7,
    Compression = 9,
    EnhanceYourCalm = 11,
}

/// An error that ends the connection, with an explanation for the client.
type Fault = (ErrorCode, &'static str);

pub(crate) struct Connection {
    decoder: hpack::Decoder,
    streams: Streams<Stream>,
    discarded: Discarded,
    discarded_bytes_max: u32,
    /// The limit of open streams that the client was told last.
    announced_streams: usize,
    last_stream: StreamId,
    /// The last stream that both sides have ended. Unlike a stream that this side has reset, it cannot have frames in flight.
    last_closed: StreamId,
    has_settings: bool,
    is_going_away: bool,
    /// The client has changed the size of its header table, which the next header block must acknowledge.
    owes_table_size: bool,
    /// A header block that needs CONTINUATION frames.
    continued: Option<Continued>,
    send_window: i64,
    initial_send_window: i64,
    /// The received bytes for which the connection's window has not been renewed.
    received: u32,
}

struct Stream {
    send_window: i64,
    receive_window: i64,
    /// The bytes that the request's `content-length` still promises.
    expected: Option<u64>,
    is_ended: bool,
}

struct Continued {
    stream: StreamId,
    flags: u8,
    block: Vec<u8>,
    /// The bytes of the block's frames, including their heads, so that empty frames count too.
    cost: usize,
}

/// Checks the headers of a request (RFC 9113, section 8.2).
#[derive(Default)]
struct HeaderCheck {
    /// One bit for each pseudo-header that has occurred.
    pseudo: u8,
    has_regular: bool,
    bytes: usize,
    content_length: Option<u64>,
    is_malformed: bool,
}

/// Whether `input` is the start of an HTTP/2 connection on which no request has begun.
pub(crate) fn is_bare_greeting(input: &[u8]) -> bool {
    /// Settings, a window and a few priorities take far less.
    const GREETING_BYTES_MAX: usize = 1024;

    let Some(mut frames) = input.strip_prefix(PREFACE) else { return false };
    while let [high, middle, low, frame_kind, ..] = *frames {
        if frame_kind == kind::HEADERS {
            return false;
        }
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        frames = frames.get(FRAME_HEAD_BYTES + length..).unwrap_or_default();
    }
    input.len() <= GREETING_BYTES_MAX
}

impl Connection {
    pub(super) fn new(requests: &impl Requests, out: &mut Vec<u8>) -> Connection {
        let limit = requests.stream_limit();
        let announced_streams = limit.lasting + limit.brief;
        let settings = [
            (INITIAL_WINDOW_SIZE, INITIAL_WINDOW),
            (MAX_HEADER_LIST_SIZE, HEAD_BYTES_MAX),
            (MAX_CONCURRENT_STREAMS, announced_streams),
        ];
        put_settings(out, &settings);
        put_frame(out, kind::WINDOW_UPDATE, 0, 0, &(CONNECTION_WINDOW - DEFAULT_WINDOW).to_be_bytes());
        Connection {
            decoder: hpack::Decoder::new(),
            streams: Streams::default(),
            discarded: Discarded::default(),
            // These bytes are added to a window, which must not overflow.
            discarded_bytes_max: requests.discarded_bytes_max().min(WINDOW_MAX as usize / 2) as u32,
            announced_streams,
            last_stream: 0,
            last_closed: 0,
            has_settings: false,
            is_going_away: false,
            owes_table_size: false,
            continued: None,
            send_window: DEFAULT_WINDOW.into(),
            initial_send_window: DEFAULT_WINDOW.into(),
            received: 0,
        }
    }

    pub(super) fn is_greeting(&self) -> bool {
        !self.has_settings
    }

    pub(super) fn is_silent(&self) -> bool {
        self.has_settings && self.last_stream == 0 && !self.is_inside_headers()
    }

    #[inline]
    pub(super) fn held(&self) -> usize {
        let block = self.continued.as_ref().map_or(0, |continued| continued.block.capacity());
        self.decoder.held() + self.streams.held() + self.discarded.held() + block
    }

    pub(super) fn is_inside_headers(&self) -> bool {
        self.continued.is_some()
    }

    #[inline]
    pub(super) fn take(
        &mut self,
        input: &[u8],
        requests: &mut impl Requests,
        out: &mut Vec<u8>,
    ) -> Result<usize, Stop> {
        let Some((&[l0, l1, l2, kind, flags, stream @ ..], rest)) = input.split_first_chunk::<FRAME_HEAD_BYTES>()
        else {
            return Err(Stop::Needs(FRAME_HEAD_BYTES));
        };
        let length = u32::from_be_bytes([0, l0, l1, l2]) as usize;
        let taken = match rest.get(..length) {
            _ if length > PAYLOAD_BYTES_MAX => Err((ErrorCode::FrameSize, "a frame is larger than 16 KiB")),
            Some(payload) => self.frame(kind, flags, without_reserved_bit(stream), payload, requests, out),
            None => return Err(Stop::Needs(FRAME_HEAD_BYTES + length)),
        };
        taken.map(|()| FRAME_HEAD_BYTES + length).map_err(|(code, why)| {
            self.go_away(code, why, out);
            Stop::Close
        })
    }

    #[inline]
    fn frame(
        &mut self,
        kind: u8,
        flags: u8,
        stream: StreamId,
        payload: &[u8],
        requests: &mut impl Requests,
        out: &mut Vec<u8>,
    ) -> Result<(), Fault> {
        if self.continued.is_some() || kind == kind::CONTINUATION {
            return self.continue_block(kind, flags, stream, payload, requests, out);
        }
        let wrong_size = Err((ErrorCode::FrameSize, "a frame has the wrong length for its type"));
        match (kind, stream) {
            (kind::SETTINGS, 0) if flags & ACK == 0 => return self.settings(payload, requests, out),
            _ if !self.has_settings => return Err((ErrorCode::Protocol, "the first frame must be SETTINGS")),
            (kind::HEADERS, 1..) => return self.headers(flags, stream, payload, requests, out),
            (kind::DATA | kind::RST_STREAM | kind::WINDOW_UPDATE, 1..)
                if stream > self.last_stream || stream.is_multiple_of(2) =>
            {
                return Err((ErrorCode::Protocol, "a frame names a stream that was never opened"));
            }
            (kind::DATA, 1..) => return self.data(flags, stream, payload, requests, out),
            (kind::WINDOW_UPDATE, _) => {
                let Ok(increment) = payload.try_into().map(without_reserved_bit) else { return wrong_size };
                return self.window_update(stream, increment.into(), requests, out);
            }
            (kind::RST_STREAM, 1..) if payload.len() == 4 => {
                self.last_closed = stream;
                if self.streams.remove(stream).is_none() {
                    self.discarded.remove(stream);
                }
                requests.event(stream, Event::Reset);
            }
            (kind::PING, 0) if payload.len() == 8 && flags & ACK == 0 => put_frame(out, kind::PING, ACK, 0, payload),
            (kind::PRIORITY, 1..) if payload.len() == 5 => return check_priority(stream, payload),
            (kind::PING, 0) if payload.len() == 8 => {}
            (kind::SETTINGS, 0) if payload.is_empty() => {}
            (kind::GOAWAY, 0) if payload.len() >= 8 => {}
            (kind::RST_STREAM | kind::PRIORITY, 1..) | (kind::PING | kind::SETTINGS | kind::GOAWAY, 0) => {
                return wrong_size;
            }
            (kind::PUSH_PROMISE, _) => return Err((ErrorCode::Protocol, "a client cannot push")),
            (..=kind::CONTINUATION, _) => {
                return Err((ErrorCode::Protocol, "a frame has the wrong stream for its type"));
            }
            _ => {}
        }
        Ok(())
    }

    fn settings(&mut self, payload: &[u8], requests: &mut impl Requests, out: &mut Vec<u8>) -> Result<(), Fault> {
        let (settings, []) = payload.as_chunks::<6>() else {
            return Err((ErrorCode::FrameSize, "a setting is incomplete"));
        };
        let mut window = self.initial_send_window;
        for &[n0, n1, value @ ..] in settings {
            match (u16::from_be_bytes([n0, n1]), u32::from_be_bytes(value)) {
                (HEADER_TABLE_SIZE, _) => self.owes_table_size = true,
                (INITIAL_WINDOW_SIZE, size) if i64::from(size) <= WINDOW_MAX => window = size.into(),
                (INITIAL_WINDOW_SIZE, _) => return Err((ErrorCode::FlowControl, "the window is too large")),
                (ENABLE_PUSH, 2..) | (MAX_FRAME_SIZE, ..0x4000 | 0x100_0000..) => {
                    return Err((ErrorCode::Protocol, "a setting is out of range"));
                }
                _ => {}
            }
        }
        let change = window - std::mem::replace(&mut self.initial_send_window, window);
        if change != 0 {
            self.streams.values_mut().try_for_each(|stream| grow(&mut stream.send_window, change))?;
            requests.event(0, Event::Unblocked);
        }
        self.has_settings = true;
        put_frame(out, kind::SETTINGS, ACK, 0, &[]);
        Ok(())
    }

    fn window_update(
        &mut self,
        id: StreamId,
        increment: i64,
        requests: &mut impl Requests,
        out: &mut Vec<u8>,
    ) -> Result<(), Fault> {
        let window = match self.streams.get_mut(id) {
            _ if increment == 0 => return Err((ErrorCode::Protocol, "a window grows by 0")),
            Some(stream) => &mut stream.send_window,
            None if id == 0 => &mut self.send_window,
            None => return Ok(()),
        };
        let was_blocked = *window <= 0;
        match grow(window, increment) {
            Err(_) if id != 0 => self.refuse(id, ErrorCode::FlowControl, requests, out),
            Ok(()) if was_blocked => requests.event(id, Event::Unblocked),
            other => return other,
        }
        Ok(())
    }

    #[inline]
    fn headers(
        &mut self,
        flags: u8,
        stream: StreamId,
        payload: &[u8],
        requests: &mut impl Requests,
        out: &mut Vec<u8>,
    ) -> Result<(), Fault> {
        let mut block = unpadded(flags, payload)?;
        if flags & HAS_PRIORITY != 0 {
            check_priority(stream, block.split_off(..5).ok_or((ErrorCode::FrameSize, "a priority is incomplete"))?)?;
        }
        if flags & END_HEADERS != 0 {
            return self.block(flags, stream, block, requests, out);
        }
        self.continued = Some(Continued { stream, flags, block: block.to_vec(), cost: payload.len() });
        Ok(())
    }

    #[cold]
    fn continue_block(
        &mut self,
        kind: u8,
        flags: u8,
        stream: StreamId,
        payload: &[u8],
        requests: &mut impl Requests,
        out: &mut Vec<u8>,
    ) -> Result<(), Fault> {
        let continued =
            self.continued.take().filter(|continued| kind == kind::CONTINUATION && continued.stream == stream);
        let mut continued = continued.ok_or((ErrorCode::Protocol, "CONTINUATION must directly follow its HEADERS"))?;
        continued.cost += FRAME_HEAD_BYTES + payload.len();
        if continued.cost > HEAD_BYTES_MAX {
            return Err((ErrorCode::EnhanceYourCalm, "the headers are larger than 64 KiB"));
        }
        continued.block.extend_from_slice(payload);
        if flags & END_HEADERS != 0 {
            return self.block(continued.flags, stream, &continued.block, requests, out);
        }
        self.continued = Some(continued);
        Ok(())
    }

    /// Takes a complete header block. It is decoded even if its stream is refused, because it may change the table.
    #[inline]
    fn block(
        &mut self,
        flags: u8,
        id: StreamId,
        block: &[u8],
        requests: &mut impl Requests,
        out: &mut Vec<u8>,
    ) -> Result<(), Fault> {
        let (is_new, is_ended, mut check) = (id > self.last_stream, flags & END_STREAM != 0, HeaderCheck::default());
        let decoded = self.decoder.decode(block, |name, value| {
            if check.accepts(name, value) && is_new {
                requests.header(name, value);
            }
        });
        decoded.ok_or((ErrorCode::Compression, "a header block is invalid"))?;
        if id.is_multiple_of(2) {
            return Err((ErrorCode::Protocol, "a client's streams have odd numbers"));
        }
        if !is_new {
            match self.streams.get(id) {
                Some(stream) if stream.is_ended => self.refuse(id, ErrorCode::StreamClosed, requests, out),
                Some(_) if is_ended && check.pseudo == 0 && !check.is_malformed => self.end(id, requests, out),
                Some(_) => self.refuse(id, ErrorCode::Protocol, requests, out),
                None if id == self.last_closed => return Err((ErrorCode::StreamClosed, "the stream is closed")),
                None if check.pseudo != 0 => return Err((ErrorCode::Protocol, "stream numbers must ascend")),
                None => self.discarded.remove(id),
            }
            return Ok(());
        }
        self.last_stream = id;
        if !check.is_request() {
            self.refuse(id, ErrorCode::Protocol, requests, out);
        } else if self.streams.len() >= TRACKED_STREAMS_MAX || self.is_going_away {
            self.refuse(id, ErrorCode::RefusedStream, requests, out);
        } else {
            let stream = Stream {
                send_window: self.initial_send_window,
                receive_window: INITIAL_WINDOW as i64,
                expected: check.content_length,
                is_ended: false,
            };
            self.streams.push(id, stream);
            requests.event(id, Event::Opened);
            if is_ended {
                self.end(id, requests, out);
            }
        }
        Ok(())
    }

    #[inline]
    fn data(
        &mut self,
        flags: u8,
        id: StreamId,
        payload: &[u8],
        requests: &mut impl Requests,
        out: &mut Vec<u8>,
    ) -> Result<(), Fault> {
        let data = unpadded(flags, payload)?;
        self.received += payload.len() as u32;
        if self.received >= CONNECTION_WINDOW / 4 {
            put_frame(out, kind::WINDOW_UPDATE, 0, 0, &std::mem::take(&mut self.received).to_be_bytes());
        }
        let Some(stream) = self.streams.get_mut(id) else { return self.discard(flags, id, payload, out) };
        stream.receive_window -= payload.len() as i64;
        let error = match stream.expected.map(|expected| expected.checked_sub(data.len() as u64)) {
            _ if stream.is_ended => ErrorCode::StreamClosed,
            _ if stream.receive_window < WINDOW_MIN => ErrorCode::FlowControl,
            Some(None) => ErrorCode::Protocol,
            expected => {
                stream.expected = expected.flatten();
                requests.event(id, Event::Data(data));
                if flags & END_STREAM != 0 {
                    self.end(id, requests, out);
                }
                return Ok(());
            }
        };
        self.refuse(id, error, requests, out);
        Ok(())
    }

    /// Drops the data of a stream that this side has ended or reset.
    #[cold]
    fn discard(&mut self, flags: u8, id: StreamId, payload: &[u8], out: &mut Vec<u8>) -> Result<(), Fault> {
        if id == self.last_closed {
            return Err((ErrorCode::StreamClosed, "the stream is closed"));
        }
        if flags & END_STREAM != 0 {
            self.discarded.remove(id);
        } else if let Some(endless) = self.discarded.count(id, payload.len() as u32) {
            self.reset(endless, ErrorCode::None, out);
        }
        Ok(())
    }

    /// Ends the request of a stream.
    #[inline]
    fn end(&mut self, id: StreamId, requests: &mut impl Requests, out: &mut Vec<u8>) {
        match self.streams.get_mut(id) {
            Some(stream) if stream.expected.unwrap_or(0) == 0 => {
                stream.is_ended = true;
                requests.event(id, Event::Ended);
            }
            _ => self.refuse(id, ErrorCode::Protocol, requests, out),
        }
    }

    #[cold]
    fn refuse(&mut self, id: StreamId, code: ErrorCode, requests: &mut impl Requests, out: &mut Vec<u8>) {
        self.reset(id, code, out);
        requests.event(id, Event::Reset);
    }

    #[inline]
    pub(super) fn window(&self, id: StreamId) -> usize {
        self.streams.get(id).map_or(0, |stream| stream.send_window.min(self.send_window).max(0) as usize)
    }

    #[inline]
    pub(super) fn send_head(&mut self, id: StreamId, head: Head, out: &mut Vec<u8>) {
        self.send_block(id, END_HEADERS, Some(head), &[], out);
    }

    #[inline]
    pub(super) fn send_data(&mut self, id: StreamId, data: &[u8], out: &mut Vec<u8>) {
        let Some(stream) = self.streams.get_mut(id) else { return };
        stream.send_window -= data.len() as i64;
        self.send_window -= data.len() as i64;
        data.chunks(PAYLOAD_BYTES_MAX).for_each(|payload| put_frame(out, kind::DATA, 0, id, payload));
    }

    #[inline]
    pub(super) fn finish(&mut self, id: StreamId, head: Option<Head>, trailers: &[(&str, &[u8])], out: &mut Vec<u8>) {
        match self.streams.remove(id) {
            Some(stream) if stream.is_ended => self.last_closed = id,
            _ => self.begin_discarding(id, out),
        }
        if head.is_none() && trailers.is_empty() {
            put_frame(out, kind::DATA, END_STREAM, id, &[]);
        } else {
            self.send_block(id, END_HEADERS | END_STREAM, head, trailers, out);
        }
    }

    /// Lets the client send the rest of its request (C-251). The window precedes the end of the response, because nginx
    /// expects no frame after that.
    #[cold]
    fn begin_discarding(&mut self, id: StreamId, out: &mut Vec<u8>) {
        put_frame(out, kind::WINDOW_UPDATE, 0, id, &self.discarded_bytes_max.to_be_bytes());
        if let Some(oldest) = self.discarded.add(id, self.discarded_bytes_max) {
            self.reset(oldest, ErrorCode::None, out);
        }
    }

    pub(super) fn sweep(&mut self, now: Time, out: &mut Vec<u8>) {
        while let Some(late) = self.discarded.take_late(now) {
            self.reset(late, ErrorCode::None, out);
        }
    }

    pub(super) fn reset(&mut self, id: StreamId, code: ErrorCode, out: &mut Vec<u8>) {
        self.streams.remove(id);
        put_frame(out, kind::RST_STREAM, 0, id, &(code as u32).to_be_bytes());
    }

    pub(super) fn open_window(&mut self, id: StreamId, bytes: usize, out: &mut Vec<u8>) {
        let is_short = |stream: &&mut Stream| !stream.is_ended && stream.receive_window < bytes as i64;
        let Some(stream) = self.streams.get_mut(id).filter(is_short) else { return };
        let window = bytes.max(INITIAL_WINDOW) as i64;
        let increment = window - std::mem::replace(&mut stream.receive_window, window);
        put_frame(out, kind::WINDOW_UPDATE, 0, id, &(increment as u32).to_be_bytes());
    }

    #[inline]
    pub(super) fn limit_streams(&mut self, StreamLimit { lasting, brief }: StreamLimit, out: &mut Vec<u8>) {
        let is_near = (lasting + brief / 2..=lasting + 2 * brief).contains(&self.announced_streams);
        if !is_near && !self.is_going_away {
            self.announced_streams = lasting + brief;
            put_settings(out, &[(MAX_CONCURRENT_STREAMS, self.announced_streams)]);
        }
    }

    pub(super) fn go_away(&mut self, code: ErrorCode, why: &str, out: &mut Vec<u8>) {
        self.is_going_away = true;
        let payload = [&self.last_stream.to_be_bytes(), &(code as u32).to_be_bytes(), why.as_bytes()].concat();
        put_frame(out, kind::GOAWAY, 0, 0, &payload);
    }

    /// Sends a header block, which must fit one frame.
    #[inline]
    fn send_block(
        &mut self,
        id: StreamId,
        flags: u8,
        head: Option<Head>,
        trailers: &[(&str, &[u8])],
        out: &mut Vec<u8>,
    ) {
        let start = out.len();
        put_head(out, kind::HEADERS, flags, id, 0);
        if std::mem::take(&mut self.owes_table_size) {
            hpack::put_no_table(out);
        }
        if let Some(Head { status, content_type, .. }) = head {
            match status {
                200 => hpack::put_indexed(out, hpack::STATUS_200),
                _ => hpack::put_value(out, hpack::STATUS_200, status.to_string().as_bytes()),
            }
            hpack::put_value(out, hpack::CONTENT_TYPE, content_type.as_bytes());
        }
        trailers.iter().for_each(|(name, value)| hpack::put_literal(out, name, value));
        let length = (out.len() - start - FRAME_HEAD_BYTES) as u32;
        out[start..start + 3].copy_from_slice(&length.to_be_bytes()[1..]);
    }
}

impl HeaderCheck {
    /// The bits of `:method`, `:scheme` and `:path`.
    const REQUIRED: u8 = 0b0111;

    #[inline]
    fn accepts(&mut self, name: &[u8], value: &[u8]) -> bool {
        // The limit also bounds the work for a small block that names large table entries many times.
        self.bytes += name.len() + value.len() + 32;
        self.is_malformed =
            self.is_malformed || self.bytes > HEAD_BYTES_MAX || !self.is_valid(name, value) || !is_field_value(value);
        !self.is_malformed
    }

    #[inline]
    fn is_valid(&mut self, name: &[u8], value: &[u8]) -> bool {
        let bit = match name {
            b":method" => 1,
            b":scheme" => 2,
            b":path" if !value.is_empty() => 4,
            b":authority" => 8,
            _ => {
                self.has_regular = true;
                return match name {
                    b"content-type" | b"user-agent" | b"grpc-timeout" => true,
                    b"te" => value == b"trailers",
                    b"content-length" => {
                        std::mem::replace(&mut self.content_length, decimal(value)).is_none()
                            && self.content_length.is_some()
                    }
                    b"" | b"connection" | b"keep-alive" | b"proxy-connection" | b"transfer-encoding" | b"upgrade" => {
                        false
                    }
                    _ => name.iter().all(|byte| byte.is_ascii_graphic() && !byte.is_ascii_uppercase() && *byte != b':'),
                };
            }
        };
        let is_first = self.pseudo & bit == 0;
        self.pseudo |= bit;
        is_first && !self.has_regular
    }

    fn is_request(&self) -> bool {
        !self.is_malformed && self.pseudo & Self::REQUIRED == Self::REQUIRED
    }
}

#[inline]
fn is_field_value(value: &[u8]) -> bool {
    // This tests eight bytes at once for one below 14. Few values have such a byte.
    let has_low_byte = |word: &[u8; 8]| {
        let word = u64::from_ne_bytes(*word);
        word.wrapping_sub(0x0e0e_0e0e_0e0e_0e0e) & !word & 0x8080_8080_8080_8080 != 0
    };
    let is_suspect = value.last_chunk().is_none_or(has_low_byte) || value.as_chunks().0.iter().any(has_low_byte);
    let has_control = is_suspect && value.iter().any(|byte| b"\0\r\n".contains(byte));
    !has_control && !matches!(value, [b' ' | b'\t', ..] | [.., b' ' | b'\t'])
}

fn without_reserved_bit(bytes: [u8; 4]) -> u32 {
    u32::from_be_bytes(bytes) & 0x7fff_ffff
}

#[inline]
fn unpadded(flags: u8, payload: &[u8]) -> Result<&[u8], Fault> {
    if flags & PADDED == 0 {
        return Ok(payload);
    }
    let data =
        payload.split_first().and_then(|(padding, rest)| rest.get(..rest.len().checked_sub(usize::from(*padding))?));
    data.ok_or((ErrorCode::Protocol, "the padding is longer than its frame"))
}

fn check_priority(stream: StreamId, priority: &[u8]) -> Result<(), Fault> {
    match priority.first_chunk().copied().map(without_reserved_bit) {
        Some(parent) if parent == stream => Err((ErrorCode::Protocol, "a stream depends on itself")),
        _ => Ok(()),
    }
}

fn grow(window: &mut i64, increment: i64) -> Result<(), Fault> {
    *window += increment;
    (*window <= WINDOW_MAX).then_some(()).ok_or((ErrorCode::FlowControl, "a window has grown beyond 2 GiB"))
}

pub(crate) fn put_ping(out: &mut Vec<u8>) {
    put_frame(out, kind::PING, 0, 0, &[0; 8]);
}

#[cold]
fn put_settings(out: &mut Vec<u8>, settings: &[(u16, usize)]) {
    put_head(out, kind::SETTINGS, 0, 0, 6 * settings.len());
    for &(name, value) in settings {
        out.extend(name.to_be_bytes());
        out.extend((value as u32).to_be_bytes());
    }
}

#[inline]
pub(super) fn put_frame(out: &mut Vec<u8>, kind: u8, flags: u8, stream: StreamId, payload: &[u8]) {
    put_head(out, kind, flags, stream, payload.len());
    out.extend_from_slice(payload);
}

#[inline]
fn put_head(out: &mut Vec<u8>, kind: u8, flags: u8, stream: StreamId, length: usize) {
    let ([_, l0, l1, l2], [s0, s1, s2, s3]) = ((length as u32).to_be_bytes(), stream.to_be_bytes());
    out.extend_from_slice(&[l0, l1, l2, kind, flags, s0, s1, s2, s3]);
}
