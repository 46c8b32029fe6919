//! The server side of HTTP/2 and HTTP/1.1, without sockets or clocks (C-90).
//!
//! A `Transport` turns input into `Event`s of numbered streams, and writes their responses. HTTP/1.1 has one stream at a time.

mod discarded;
mod http1;
mod http2;
mod request;
mod streams;
#[cfg(test)]
mod tests;

use base::time::Time;
pub(crate) use http1::reason;
pub(crate) use http2::{ErrorCode, is_bare_greeting, put_ping};
pub(crate) use request::host_of;
pub use request::{BadHead, Framing, HEADERS_MAX, RequestHead, dns_name_of, is_allowed_host};
pub(crate) use streams::Streams;

/// The longest request head or header block.
const HEAD_BYTES_MAX: usize = 64 * 1024;

/// The bytes of a request's body that a client may send before the server asks for more.
pub(crate) const INITIAL_WINDOW: usize = 32 * 1024;
/// The most open streams of a connection. The receiver of the requests refuses further ones, so that it can say why.
pub(crate) const STREAMS_MAX: usize = 16_384;

pub(crate) type StreamId = u32;

pub(crate) enum Transport {
    /// The first bytes have not shown the version yet.
    Unknown,
    Http1(http1::Connection),
    Http2(Box<http2::Connection>),
}

/// The streams that a client should have open at once. A fixed limit would not do, because gRPC libraries would queue
/// their calls behind watches that never end.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamLimit {
    /// At least the number of open streams that may never end.
    pub(crate) lasting: usize,
    /// The streams that may be open beside those.
    pub(crate) brief: usize,
}

/// The receiver of a connection's requests.
pub(crate) trait Requests {
    /// The limit with which an HTTP/2 connection begins.
    fn stream_limit(&self) -> StreamLimit;

    /// The most bytes of a request that are dropped after the end of its response (C-251).
    fn discarded_bytes_max(&self) -> usize;

    /// Takes a header of the next request. Names are in lower case. HTTP/1.1's request line and `Host` are passed as HTTP/2's pseudo-headers.
    fn header(&mut self, name: &[u8], value: &[u8]);

    fn event(&mut self, stream: StreamId, event: Event<'_>);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event<'a> {
    /// The headers since the last `Opened` or `Reset` are those of this new stream.
    Opened,
    Data(&'a [u8]),
    /// The request is complete.
    Ended,
    /// The stream is gone, and nothing more may be sent on it.
    Reset,
    /// The stream may be able to send again. Stream 0 stands for all streams.
    Unblocked,
}

/// The reason why [`Transport::take`] has consumed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// The input must have this many bytes.
    Needs(usize),
    /// The next request must wait for the end of the current response, or the rest of a body for its window.
    Waits,
    /// The connection is to be closed. The output may have an explanation.
    Close,
    /// The input is not HTTP.
    OtherProtocol,
}

/// The start of a response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Head {
    pub(crate) status: u16,
    pub(crate) content_type: &'static str,
    /// The length of the body, unless it is a stream.
    pub(crate) length: Option<usize>,
}

impl Transport {
    /// Consumes one frame, head or piece of a body from the start of `input`. Returns its length.
    #[inline]
    pub(crate) fn take(
        &mut self,
        input: &[u8],
        requests: &mut impl Requests,
        out: &mut Vec<u8>,
    ) -> Result<usize, Stop> {
        match self {
            Transport::Http2(connection) => connection.take(input, requests, out),
            Transport::Http1(connection) => connection.take(input, requests, out),
            Transport::Unknown if input.starts_with(http2::PREFACE) => {
                *self = Transport::Http2(Box::new(http2::Connection::new(requests, out)));
                Ok(http2::PREFACE.len())
            }
            Transport::Unknown if http2::PREFACE.starts_with(input) => Err(Stop::Needs(input.len() + 1)),
            Transport::Unknown if input[0].is_ascii_uppercase() => {
                *self = Transport::Http1(http1::Connection::new(requests.discarded_bytes_max()));
                Ok(0)
            }
            Transport::Unknown => Err(Stop::OtherProtocol),
        }
    }

    pub(crate) fn is_http2(&self) -> bool {
        matches!(self, Transport::Http2(_))
    }

    /// The memory that the client has made the transport keep, apart from its open streams.
    #[inline]
    pub(crate) fn held(&self) -> usize {
        match self {
            Transport::Http2(connection) => connection.held(),
            _ => 0,
        }
    }

    /// Whether a header block has arrived only in part.
    pub(crate) fn is_inside_headers(&self) -> bool {
        matches!(self, Transport::Http2(connection) if connection.is_inside_headers())
    }

    /// Whether the client has sent nothing, or no more than a whole handshake and frames that begin no request.
    pub(crate) fn is_silent(&self) -> bool {
        match self {
            Transport::Unknown => true,
            Transport::Http1(_) => false,
            Transport::Http2(connection) => connection.is_silent(),
        }
    }

    /// Whether more of an HTTP/1.1 request is on its way.
    pub(crate) fn is_inside_body(&self) -> bool {
        matches!(self, Transport::Http1(connection) if connection.is_inside_body())
    }

    /// Whether the client has yet to complete its handshake.
    pub(crate) fn is_greeting(&self) -> bool {
        match self {
            Transport::Unknown => true,
            Transport::Http1(_) => false,
            Transport::Http2(connection) => connection.is_greeting(),
        }
    }

    #[inline]
    pub(crate) fn send_head(&mut self, stream: StreamId, head: Head, out: &mut Vec<u8>) {
        match self {
            Transport::Http2(connection) => connection.send_head(stream, head, out),
            Transport::Http1(connection) => connection.send_head(head, out),
            Transport::Unknown => {}
        }
    }

    /// The number of bytes that flow control allows the stream to send.
    #[inline]
    pub(crate) fn window(&self, stream: StreamId) -> usize {
        match self {
            Transport::Http2(connection) => connection.window(stream),
            _ => usize::MAX,
        }
    }

    /// Sends a part of the body, which must fit the [`Transport::window`]. In a streamed HTTP/1.1 response it is one chunk.
    #[inline]
    pub(crate) fn send_data(&mut self, stream: StreamId, data: &[u8], out: &mut Vec<u8>) {
        match self {
            Transport::Http2(connection) => connection.send_data(stream, data, out),
            Transport::Http1(connection) => connection.send_data(data, out),
            Transport::Unknown => {}
        }
    }

    /// Ends a response. Only HTTP/2 has trailers, which are sent together with `head` if the response has had none.
    #[inline]
    pub(crate) fn finish(
        &mut self,
        stream: StreamId,
        head: Option<Head>,
        trailers: &[(&str, &[u8])],
        out: &mut Vec<u8>,
    ) {
        match self {
            Transport::Http2(connection) => connection.finish(stream, head, trailers, out),
            Transport::Http1(connection) => connection.finish(out),
            Transport::Unknown => {}
        }
    }

    /// Breaks off a response. With HTTP/1.1 this closes the connection.
    pub(crate) fn reset(&mut self, stream: StreamId, code: ErrorCode, out: &mut Vec<u8>) {
        match self {
            Transport::Http2(connection) => connection.reset(stream, code, out),
            Transport::Http1(connection) => connection.abort(),
            Transport::Unknown => {}
        }
    }

    /// Makes sure that the client may send `bytes` more on a stream. A window that is too small grows to at least
    /// [`INITIAL_WINDOW`].
    pub(crate) fn open_window(&mut self, stream: StreamId, bytes: usize, out: &mut Vec<u8>) {
        match self {
            Transport::Http2(connection) => connection.open_window(stream, bytes, out),
            Transport::Http1(connection) => connection.open_window(bytes),
            Transport::Unknown => {}
        }
    }

    /// Tells the client its limit, if that differs much from the last one.
    #[inline]
    pub(crate) fn limit_streams(&mut self, limit: StreamLimit, out: &mut Vec<u8>) {
        if let Transport::Http2(connection) = self {
            connection.limit_streams(limit, out);
        }
    }

    /// Resets the streams whose requests have gone on for too long after their responses. Call it once a second.
    pub(crate) fn sweep(&mut self, now: Time, out: &mut Vec<u8>) {
        if let Transport::Http2(connection) = self {
            connection.sweep(now, out);
        }
    }

    /// Tells the client that no further stream will be served.
    pub(crate) fn go_away(&mut self, why: &str, out: &mut Vec<u8>) {
        if let Transport::Http2(connection) = self {
            connection.go_away(ErrorCode::None, why, out);
        }
    }
}

/// Parses a decimal number without a sign.
pub(crate) fn decimal(digits: &[u8]) -> Option<u64> {
    let add = |sum: u64, digit: &u8| sum.checked_mul(10)?.checked_add(char::from(*digit).to_digit(10)?.into());
    digits.iter().try_fold(0, add).filter(|_| !digits.is_empty())
}
