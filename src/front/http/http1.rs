//! HTTP/1.1 (RFC 9112), with one request at a time. A response may begin before its request has ended.

use std::io::Write as _;

use super::{BadHead, Event, Framing, HEAD_BYTES_MAX, Head, INITIAL_WINDOW, RequestHead, Requests, Stop, StreamId};

/// The longest line in a chunked body.
const LINE_BYTES_MAX: usize = 1024;

#[derive(Default)]
pub(crate) struct Connection {
    stream: StreamId,
    body: Body,
    /// The bytes of the body that may still be taken, or dropped if its response has ended.
    window: usize,
    discarded_bytes_max: usize,
    is_responding: bool,
    is_chunked: bool,
    /// The connection is closed after the current response.
    is_last: bool,
    is_http_1_0: bool,
}

/// The part of a request that comes next.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Body {
    #[default]
    Ended,
    Bytes(u64),
    ChunkSize,
    Chunk(u64),
    /// The line break after a chunk.
    ChunkEnd,
    Trailers,
}

impl Connection {
    pub(super) fn new(discarded_bytes_max: usize) -> Connection {
        Connection { discarded_bytes_max, ..Connection::default() }
    }

    pub(super) fn is_inside_body(&self) -> bool {
        self.body != Body::Ended
    }

    pub(super) fn take(
        &mut self,
        input: &[u8],
        requests: &mut impl Requests,
        out: &mut Vec<u8>,
    ) -> Result<usize, Stop> {
        let line = || match input.iter().take(LINE_BYTES_MAX).position(|byte| *byte == b'\n') {
            Some(end) => Ok((input[..end].trim_ascii_end(), end + 1)),
            None if input.len() < LINE_BYTES_MAX => Err(Stop::Needs(input.len() + 1)),
            None => Err(Stop::Close),
        };
        let (taken, next) = match self.body {
            _ if self.is_last && !self.is_responding => return Err(Stop::Close),
            _ if input.is_empty() => return Err(Stop::Needs(1)),
            Body::Ended if self.is_responding => return Err(Stop::Waits),
            Body::Ended => self.head(input, requests, out)?,
            Body::Bytes(_) | Body::Chunk(_) if self.window == 0 => {
                return Err(if self.is_responding { Stop::Waits } else { Stop::Close });
            }
            Body::Bytes(left) | Body::Chunk(left) => {
                let taken = left.min(input.len().min(self.window) as u64);
                self.window -= taken as usize;
                requests.event(self.stream, Event::Data(&input[..taken as usize]));
                let next = match (self.body, left - taken) {
                    (Body::Bytes(_), 0) => Body::Ended,
                    (Body::Bytes(_), left) => Body::Bytes(left),
                    (_, 0) => Body::ChunkEnd,
                    (_, left) => Body::Chunk(left),
                };
                (taken as usize, next)
            }
            Body::ChunkSize => match httparse::parse_chunk_size(&input[..line()?.1]) {
                Ok(httparse::Status::Complete((taken, 0))) => (taken, Body::Trailers),
                Ok(httparse::Status::Complete((taken, size))) => (taken, Body::Chunk(size)),
                _ => return Err(Stop::Close),
            },
            Body::ChunkEnd | Body::Trailers => match (self.body, line()?) {
                (Body::ChunkEnd, ([], taken)) => (taken, Body::ChunkSize),
                (Body::ChunkEnd, _) => return Err(Stop::Close),
                (_, ([], taken)) => (taken, Body::Ended),
                (_, (_, taken)) => (taken, Body::Trailers),
            },
        };
        self.body = next;
        if next == Body::Ended {
            requests.event(self.stream, Event::Ended);
        }
        Ok(taken)
    }

    fn head(&mut self, input: &[u8], requests: &mut impl Requests, out: &mut Vec<u8>) -> Result<(usize, Body), Stop> {
        let head = RequestHead::parse(input, HEAD_BYTES_MAX).map_err(|bad| self.refuse(bad, out))?;
        let head = head.ok_or(Stop::Needs(input.len() + 1))?;
        requests.header(b":method", head.method.as_bytes());
        requests.header(b":path", head.target.as_bytes());
        head.authority.into_iter().for_each(|authority| requests.header(b":authority", authority));
        for (name, value) in head.headers() {
            match name.to_ascii_lowercase().as_str() {
                "transfer-encoding" | "connection" | "host" => {}
                "expect" => out.extend_from_slice(b"HTTP/1.1 100 Continue\r\n\r\n"),
                name => requests.header(name.as_bytes(), value),
            }
        }
        self.is_http_1_0 = head.is_http_1_0;
        // HTTP/1.0 can end a streamed response only by closing the connection.
        self.is_last = !head.keep_alive || head.is_http_1_0;
        self.is_responding = true;
        self.window = INITIAL_WINDOW;
        self.stream = self.stream % (StreamId::MAX / 2) + 1;
        requests.event(self.stream, Event::Opened);
        let body = match head.body {
            Framing::Length(0) => Body::Ended,
            Framing::Length(length) => Body::Bytes(length),
            Framing::Chunked => Body::ChunkSize,
        };
        Ok((head.len, body))
    }

    fn refuse(&mut self, bad: BadHead, out: &mut Vec<u8>) -> Stop {
        let (status, why) = match bad {
            BadHead::TooLarge => (431, "a request may have at most 64 headers and 64 KiB of them\n"),
            BadHead::AmbiguousBody => (400, "give either one Content-Length or Transfer-Encoding: chunked\n"),
            BadHead::Version | BadHead::Malformed => (400, "this port serves etcd clients, with gRPC or HTTP/1.1\n"),
        };
        self.is_last = true;
        self.send_head(Head { status, content_type: "text/plain", length: Some(why.len()) }, out);
        self.send_data(why.as_bytes(), out);
        Stop::Close
    }

    pub(super) fn send_head(&mut self, Head { status, content_type, length }: Head, out: &mut Vec<u8>) {
        self.is_chunked = length.is_none() && !self.is_http_1_0;
        let _ = write!(out, "HTTP/1.1 {status} {}\r\nContent-Type: {content_type}\r\n", reason(status));
        if let Some(length) = length {
            let _ = write!(out, "Content-Length: {length}\r\n");
        }
        for (is_needed, header) in
            [(self.is_chunked, "Transfer-Encoding: chunked\r\n"), (self.is_last, "Connection: close\r\n")]
        {
            out.extend_from_slice(if is_needed { header.as_bytes() } else { &[] });
        }
        out.extend_from_slice(b"\r\n");
    }

    pub(super) fn send_data(&mut self, data: &[u8], out: &mut Vec<u8>) {
        if self.is_chunked {
            let _ = write!(out, "{:x}\r\n", data.len());
        }
        out.extend_from_slice(data);
        if self.is_chunked {
            out.extend_from_slice(b"\r\n");
        }
    }

    pub(super) fn finish(&mut self, out: &mut Vec<u8>) {
        // An empty chunk ends the body.
        self.send_data(&[], out);
        self.is_responding = false;
        self.window = self.discarded_bytes_max;
    }

    pub(super) fn open_window(&mut self, bytes: usize) {
        if self.window < bytes {
            self.window = bytes.max(INITIAL_WINDOW);
        }
    }

    pub(super) fn abort(&mut self) {
        (self.is_responding, self.is_last) = (false, true);
    }
}

/// The phrase that follows a status code.
pub(crate) fn reason(status: u16) -> &'static str {
    match status {
        200 => "OK",
        400 => "Bad Request",
        401 => "Unauthorized",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Method Not Allowed",
        429 => "Too Many Requests",
        431 => "Request Header Fields Too Large",
        501 => "Not Implemented",
        503 => "Service Unavailable",
        504 => "Gateway Timeout",
        _ => "Internal Server Error",
    }
}
