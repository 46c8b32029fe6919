//! Helpers that speak the protocol directly, frame by frame.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use protocol::format::{Hello, HelloReply};
use protocol::frame;
use protocol::request::{Request, RequestHeader};
use protocol::RequestId;

const LONG: Duration = Duration::from_secs(30);

/// Connects and completes the HELLO exchange.
pub fn greeted(address: &str) -> TcpStream {
    welcomed(TcpStream::connect(address).expect("the port is open"))
}

/// Sends a HELLO and asserts that it is accepted.
pub fn welcomed(mut stream: TcpStream) -> TcpStream {
    stream.set_read_timeout(Some(LONG)).expect("a socket takes a timeout");
    stream.set_nodelay(true).expect("a socket takes the option");
    let mut hello = Vec::new();
    Hello::client().encode(&mut hello);
    stream.write_all(&hello).expect("the server takes a HELLO");
    let welcome = read_frame(&mut stream).expect("an answer to HELLO");
    let (frame, _) = frame::split(&welcome, FRAME_BYTES_MAX).expect("a sound frame").expect("a whole frame");
    assert!(matches!(HelloReply::decode(&frame), Ok(HelloReply::Accepted(_))));
    stream
}

/// An upper bound on the size of any frame from a server.
pub const FRAME_BYTES_MAX: usize = 16 << 20;

/// Reads the next frame. Returns `None` at the end of the stream.
pub fn read_frame(stream: &mut TcpStream) -> Option<Vec<u8>> {
    let mut bytes = vec![0; 4];
    stream.read_exact(&mut bytes).ok()?;
    let whole = frame::needed(&bytes, FRAME_BYTES_MAX).expect("the server sends sound lengths");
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
