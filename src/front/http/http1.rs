//! HTTP/1.1 (RFC 9112), with one request at a time. A response may begin before its request has ended.

use std::io::Write as _;

use super::{decimal, Event, Head, Requests, Stop, StreamId, HEAD_BYTES_MAX};

const HEADERS_MAX: usize = 64;
/// The longest line in a chunked body.
const LINE_BYTES_MAX: usize = 1024;

#[derive(Default)]
pub(crate) struct Connection {
    stream: StreamId,
    body: Body,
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
            Body::Bytes(left) | Body::Chunk(left) => {
                let taken = left.min(input.len() as u64);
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
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut request = httparse::Request::new(&mut headers);
        let taken = match request.parse(&input[..input.len().min(HEAD_BYTES_MAX)]) {
            Ok(httparse::Status::Complete(taken)) => taken,
            Ok(httparse::Status::Partial) if input.len() < HEAD_BYTES_MAX => return Err(Stop::Needs(input.len() + 1)),
            Ok(httparse::Status::Partial) | Err(httparse::Error::TooManyHeaders) => {
                return Err(self.refuse(431, "a request may have at most 64 headers and 64 KiB of them\n", out));
            }
            Err(_) => return Err(self.refuse(400, "this port serves etcd clients, with gRPC or HTTP/1.1\n", out)),
        };
        requests.header(b":method", request.method.unwrap_or_default().as_bytes());
        requests.header(b":path", request.path.unwrap_or_default().as_bytes());
        self.is_http_1_0 = request.version == Some(0);
        self.is_last = self.is_http_1_0;
        let mut body = None;
        for httparse::Header { name, value } in request.headers {
            let name = name.to_ascii_lowercase();
            match name.as_str() {
                "content-length" | "transfer-encoding" => {
                    let framing = match decimal(value) {
                        Some(length) if name == "content-length" => {
                            Some(if length == 0 { Body::Ended } else { Body::Bytes(length) })
                        }
                        _ => (name == "transfer-encoding" && value.eq_ignore_ascii_case(b"chunked"))
                            .then_some(Body::ChunkSize),
                    };
                    if std::mem::replace(&mut body, framing).is_some() || framing.is_none() {
                        return Err(self.refuse(
                            400,
                            "give either one Content-Length or Transfer-Encoding: chunked\n",
                            out,
                        ));
                    }
                }
                "connection" => self.is_last |= value.eq_ignore_ascii_case(b"close"),
                "expect" => out.extend_from_slice(b"HTTP/1.1 100 Continue\r\n\r\n"),
                "host" => requests.header(b":authority", value),
                _ => requests.header(name.as_bytes(), value),
            }
        }
        (self.stream, self.is_responding) = (self.stream % (StreamId::MAX / 2) + 1, true);
        requests.event(self.stream, Event::Opened);
        Ok((taken, body.unwrap_or_default()))
    }

    fn refuse(&mut self, status: u16, why: &str, out: &mut Vec<u8>) -> Stop {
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
    }

    pub(super) fn abort(&mut self) {
        (self.is_responding, self.is_last) = (false, true);
    }
}

fn reason(status: u16) -> &'static str {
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
        _ => "Internal Server Error",
    }
}
