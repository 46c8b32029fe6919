//! A server's side of a call, for the tests of code that uses a channel.

use crate::http2::{flag, kind, put_frame};

/// Appends the frame that ends a call with this status.
pub fn put_trailers(out: &mut Vec<u8>, stream: u32, code: &str, text: &str) {
    let mut block = Vec::new();
    for (name, value) in [("grpc-status", code), ("grpc-message", text)] {
        block.extend([&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat());
    }
    put_frame(out, kind::HEADERS, flag::END_HEADERS | flag::END_STREAM, stream, &block);
}

/// Returns a message with gRPC's length prefix.
pub fn with_prefix(message: &[u8]) -> Vec<u8> {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat()
}
