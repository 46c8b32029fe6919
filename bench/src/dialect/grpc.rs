//! gRPC support for calls other than Put and Range: protobuf messages and bidirectional streaming.

use super::http2::{
    call_headers, flag, kind, put_frame, put_greeting, setting, Frame, FRAME_BYTES_MAX, INITIAL_WINDOW,
};
use super::ProtocolError;

/// A protobuf message, built field by field. Field numbers are below 16.
#[derive(Clone, Debug, Default)]
pub(crate) struct Message(Vec<u8>);

/// A bidirectional streaming call, which is the only call on its connection.
pub(super) struct Stream {
    /// The send windows of the connection and of the stream, in bytes.
    windows: [i64; 2],
    /// The server's initial stream window size. A change of this setting adjusts the stream's send window.
    first_window: i64,
    /// Encoded messages waiting for the send windows.
    held: Vec<u8>,
    /// Received messages; the last may be incomplete.
    received: Vec<u8>,
    /// The number of bytes at the front of `received` that `next_message` has returned.
    read: usize,
    /// Received bytes that no WINDOW_UPDATE has acknowledged yet.
    taken: u32,
}

/// The stream id of the streaming call.
pub(super) const STREAM: u32 = 1;
/// A WINDOW_UPDATE is sent after this many received bytes.
pub(super) const WINDOW_UPDATE_BYTES: u32 = 1 << 20;
/// Size of the gRPC message prefix: a compression flag and the length.
pub(super) const PREFIX_BYTES: usize = 5;
/// The protobuf wire type of length-delimited fields.
const WITH_LENGTH: u8 = 2;

impl Message {
    pub(crate) fn number(mut self, field: u8, number: u64) -> Message {
        self.0.push(field << 3);
        put_varint(&mut self.0, number);
        self
    }

    pub(crate) fn bytes(mut self, field: u8, bytes: &[u8]) -> Message {
        self.0.push(field << 3 | WITH_LENGTH);
        put_varint(&mut self.0, bytes.len() as u64);
        self.0.extend_from_slice(bytes);
        self
    }

    pub(crate) fn nested(self, field: u8, message: &Message) -> Message {
        self.bytes(field, &message.0)
    }

    /// Appends the message and its gRPC prefix to `out`.
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        out.push(0);
        out.extend_from_slice(&(self.0.len() as u32).to_be_bytes());
        out.extend_from_slice(&self.0);
    }
}

impl Stream {
    pub(super) fn new() -> Stream {
        Stream {
            windows: [INITIAL_WINDOW; 2],
            first_window: INITIAL_WINDOW,
            held: Vec::new(),
            received: Vec::new(),
            read: 0,
            taken: 0,
        }
    }

    /// Appends the connection preface and starts the call.
    pub(super) fn open(&self, path: &str, out: &mut Vec<u8>) {
        put_greeting(out);
        put_frame(out, kind::HEADERS, flag::END_HEADERS, STREAM, &call_headers(path));
    }

    pub(super) fn send(&mut self, message: &Message, out: &mut Vec<u8>) {
        message.put(&mut self.held);
        self.release(out);
    }

    /// Processes the first frame of `input` and returns its length, or 0 if the frame is incomplete.
    pub(super) fn take(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<usize, ProtocolError> {
        let Some(frame) = Frame::split(input) else { return Ok(0) };
        match frame.kind {
            kind::DATA => {
                self.taken += frame.payload.len() as u32;
                if self.taken >= WINDOW_UPDATE_BYTES {
                    let taken = std::mem::take(&mut self.taken).to_be_bytes();
                    put_frame(out, kind::WINDOW_UPDATE, 0, 0, &taken);
                    put_frame(out, kind::WINDOW_UPDATE, 0, STREAM, &taken);
                }
                self.received.drain(..std::mem::take(&mut self.read));
                self.received.extend_from_slice(frame.payload);
            }
            kind::SETTINGS if !frame.has(flag::ACK) => {
                for (_, bytes) in frame.settings().filter(|(of, _)| *of == setting::INITIAL_WINDOW_SIZE) {
                    self.windows[1] += i64::from(bytes) - std::mem::replace(&mut self.first_window, bytes.into());
                }
                put_frame(out, kind::SETTINGS, flag::ACK, 0, &[]);
            }
            kind::WINDOW_UPDATE => self.windows[usize::from(frame.stream == STREAM)] += i64::from(frame.increment()),
            kind::PING if !frame.has(flag::ACK) => put_frame(out, kind::PING, flag::ACK, 0, frame.payload),
            kind::GOAWAY | kind::RST_STREAM => return Err(ProtocolError("etcd ends the call".into())),
            kind::HEADERS if frame.has(flag::END_STREAM) => return Err(ProtocolError("etcd refuses the call".into())),
            _ => {}
        }
        self.release(out);
        Ok(frame.bytes())
    }

    /// Returns the next complete message.
    pub(super) fn next_message(&mut self) -> Option<&[u8]> {
        let ([_, length @ ..], rest) = self.received[self.read..].split_first_chunk::<PREFIX_BYTES>()?;
        let message = rest.get(..u32::from_be_bytes(*length) as usize)?;
        self.read += PREFIX_BYTES + message.len();
        Some(message)
    }

    /// Sends as many held bytes as both send windows allow.
    fn release(&mut self, out: &mut Vec<u8>) {
        let bytes = self.windows[0].min(self.windows[1]).clamp(0, self.held.len() as i64);
        for piece in self.held.drain(..bytes as usize).as_slice().chunks(FRAME_BYTES_MAX) {
            put_frame(out, kind::DATA, 0, STREAM, piece);
        }
        self.windows = self.windows.map(|window| window - bytes);
    }
}

/// Calls `visit` with each field's number and value. For a length-delimited field, the value is its length.
pub(super) fn each_field(mut message: &[u8], mut visit: impl FnMut(u64, u64)) -> Result<(), ProtocolError> {
    let malformed = || ProtocolError("a malformed gRPC message".into());
    while !message.is_empty() {
        let (tag, value) = varint(&mut message).zip(varint(&mut message)).ok_or_else(malformed)?;
        visit(tag >> 3, value);
        if tag & 7 == u64::from(WITH_LENGTH) {
            message = message.get(value as usize..).ok_or_else(malformed)?;
        }
    }
    Ok(())
}

pub(super) fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 128 {
        out.push(number as u8 | 128);
        number >>= 7;
    }
    out.push(number as u8);
}

fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let (mut number, mut shift) = (0, 0);
    loop {
        let (first, rest) = bytes.split_first()?;
        *bytes = rest;
        number |= u64::from(first & 127).checked_shl(shift)?;
        shift += 7;
        if first & 128 == 0 {
            return Some(number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_sends_no_more_than_both_windows_take() {
        let (mut stream, mut out) = (Stream::new(), Vec::new());
        stream.send(&Message::default().bytes(1, &[7; 70_000]), &mut out);
        let held = stream.held.len();
        assert_eq!(held, PREFIX_BYTES + 4 + 70_000 - INITIAL_WINDOW as usize);
        for (of, more, left) in [(0, 9_000_u32, held), (STREAM, 100, held - 100), (STREAM, 9_000, 0)] {
            let mut update = Vec::new();
            put_frame(&mut update, kind::WINDOW_UPDATE, 0, of, &more.to_be_bytes());
            assert_eq!(stream.take(&update, &mut out), Ok(update.len()));
            assert_eq!(stream.held.len(), left);
        }
    }
}
