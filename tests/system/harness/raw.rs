//! Helpers that use sockets directly: the protocol frame by frame, and plain HTTP.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use protocol::RequestId;
use protocol::format::{Hello, HelloReply};
use protocol::frame;
use protocol::request::{Request, RequestHeader};

const LONG: Duration = Duration::from_secs(30);

/// The preface and the empty settings with which a gRPC client begins.
pub const GRPC_GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

pub fn connect(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).expect("the port is open");
    stream.set_read_timeout(Some(LONG)).expect("a socket takes a timeout");
    stream.set_nodelay(true).expect("a socket takes the option");
    stream
}

/// Sends `bytes`, asserts that the server closes the connection, and returns what it has sent until then.
#[track_caller]
pub fn exchange(mut stream: TcpStream, bytes: &[u8]) -> Vec<u8> {
    // The server may close before it has read everything; then this write or the read below fails.
    let _ = stream.write_all(bytes);
    let mut answer = Vec::new();
    if let Err(error) = stream.read_to_end(&mut answer) {
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset, "{stream:?} stays open: {error}");
    }
    answer
}

/// Sends an HTTP GET, and returns the whole response. Each of the `headers` ends with a line break.
pub fn http_get(address: &str, path: &str, headers: &str) -> String {
    let mut stream = connect(address);
    stream.write_all(format!("GET {path} HTTP/1.0\r\n{headers}\r\n").as_bytes()).expect("the server reads");
    std::io::read_to_string(stream).expect("a response")
}

pub fn encoded_hello(hello: Hello) -> Vec<u8> {
    let mut out = Vec::new();
    hello.encode(&mut out);
    out
}

/// Parses the result of [`read_frame`].
pub fn parsed(bytes: &[u8]) -> frame::Frame<'_> {
    frame::split(bytes, FRAME_BYTES_MAX).expect("a valid frame").expect("a whole frame").0
}

/// Connects and completes the HELLO exchange.
pub fn greeted(address: &str) -> TcpStream {
    welcomed(TcpStream::connect(address).expect("the port is open"))
}

/// Sends a HELLO and asserts that it is accepted.
pub fn welcomed(mut stream: TcpStream) -> TcpStream {
    stream.set_read_timeout(Some(LONG)).expect("a socket takes a timeout");
    stream.set_nodelay(true).expect("a socket takes the option");
    stream.write_all(&encoded_hello(Hello::client())).expect("the server takes a HELLO");
    let welcome = read_frame(&mut stream).expect("an answer to HELLO");
    assert!(matches!(HelloReply::decode(&parsed(&welcome)), Ok(HelloReply::Accepted(_))));
    stream
}

/// An upper bound on the size of any frame from a server.
pub const FRAME_BYTES_MAX: usize = 16 << 20;

/// Reads the next frame. Returns `None` at the end of the stream.
pub fn read_frame(stream: &mut TcpStream) -> Option<Vec<u8>> {
    let mut bytes = vec![0; 4];
    stream.read_exact(&mut bytes).ok()?;
    let whole = frame::needed(&bytes, FRAME_BYTES_MAX).expect("the server sends valid lengths");
    bytes.resize(whole, 0);
    stream.read_exact(&mut bytes[4..]).ok()?;
    Some(bytes)
}

/// Encodes a request as a frame.
pub fn encoded(number: u64, request: &Request<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    request.encode(&RequestHeader { request: RequestId(number), ..RequestHeader::default() }, &mut out);
    out
}

/// Recomputes a frame's checksum after its bytes were changed.
pub fn fix_checksum(frame: &mut [u8]) {
    let length = u32::from_le_bytes(frame[..4].try_into().expect("four bytes"));
    let checksum = crc32c::crc32c_append(length, &frame[8..]);
    frame[4..8].copy_from_slice(&checksum.to_le_bytes());
}
