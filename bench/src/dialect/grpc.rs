//! gRPC beyond Put and Range: protobuf messages, and a call that streams them in both directions.

use super::http2::{call_headers, flag, kind, put_frame, put_greeting, setting, Frame, FIRST_WINDOW, FRAME_BYTES_MAX};
use super::Broken;

/// A protobuf message, built field by field. Field numbers are below 16.
#[derive(Clone, Debug, Default)]
pub(crate) struct Message(Vec<u8>);

/// A streaming call that has its connection to itself.
pub(super) struct Stream {
    /// Bytes that the server takes on the connection, and on the stream.
    windows: [i64; 2],
    /// The server's setting for a stream's window; a change of it moves the window.
    first_window: i64,
    /// Messages that wait for the windows.
    held: Vec<u8>,
    /// Received messages; the last may be incomplete.
    received: Vec<u8>,
    /// Bytes at the front of `received` that were handed out.
    read: usize,
    /// Received bytes that were not given back to the server's windows.
    taken: u32,
}

/// The call's stream.
pub(super) const STREAM: u32 = 1;
/// Received bytes that are given back in one piece.
pub(super) const GIVE_BACK: u32 = 1 << 20;
/// Bytes before a message: compressed or not, length.
pub(super) const PREFIX_BYTES: usize = 5;
/// The wire type of a field that has a length.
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

    /// Appends it with its prefix.
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        out.push(0);
        out.extend_from_slice(&(self.0.len() as u32).to_be_bytes());
        out.extend_from_slice(&self.0);
    }
}

impl Stream {
    pub(super) fn new() -> Stream {
        Stream {
            windows: [FIRST_WINDOW; 2],
            first_window: FIRST_WINDOW,
            held: Vec::new(),
            received: Vec::new(),
            read: 0,
            taken: 0,
        }
    }

    /// Greets the server and begins the call.
    pub(super) fn open(&self, path: &str, out: &mut Vec<u8>) {
        put_greeting(out);
        put_frame(out, kind::HEADERS, flag::END_HEADERS, STREAM, &call_headers(path));
    }

    pub(super) fn send(&mut self, message: &Message, out: &mut Vec<u8>) {
        message.put(&mut self.held);
        self.release(out);
    }

    /// Takes the first frame of `input` and returns its length; 0 if it is incomplete.
    pub(super) fn take(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<usize, Broken> {
        let Some(frame) = Frame::split(input) else { return Ok(0) };
        match frame.kind {
            kind::DATA => {
                self.taken += frame.payload.len() as u32;
                if self.taken >= GIVE_BACK {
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
            kind::GOAWAY | kind::RST_STREAM => return Err(Broken("etcd ends the call".into())),
            kind::HEADERS if frame.has(flag::END_STREAM) => return Err(Broken("etcd refuses the call".into())),
            _ => {}
        }
        self.release(out);
        Ok(frame.bytes())
    }

    /// The next message that has arrived as a whole.
    pub(super) fn next_message(&mut self) -> Option<&[u8]> {
        let ([_, length @ ..], rest) = self.received[self.read..].split_first_chunk::<PREFIX_BYTES>()?;
        let message = rest.get(..u32::from_be_bytes(*length) as usize)?;
        self.read += PREFIX_BYTES + message.len();
        Some(message)
    }

    /// Sends as much as both windows take.
    fn release(&mut self, out: &mut Vec<u8>) {
        let bytes = self.windows[0].min(self.windows[1]).clamp(0, self.held.len() as i64);
        for piece in self.held.drain(..bytes as usize).as_slice().chunks(FRAME_BYTES_MAX) {
            put_frame(out, kind::DATA, 0, STREAM, piece);
        }
        self.windows = self.windows.map(|window| window - bytes);
    }
}

/// Calls `visit` with each field's number and its value, or its length if it has one.
pub(super) fn each_field(mut message: &[u8], mut visit: impl FnMut(u64, u64)) -> Result<(), Broken> {
    let senseless = || Broken("a message that makes no sense".into());
    while !message.is_empty() {
        let (tag, value) = varint(&mut message).zip(varint(&mut message)).ok_or_else(senseless)?;
        visit(tag >> 3, value);
        if tag & 7 == u64::from(WITH_LENGTH) {
            message = message.get(value as usize..).ok_or_else(senseless)?;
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
        assert_eq!(held, PREFIX_BYTES + 4 + 70_000 - FIRST_WINDOW as usize);
        for (of, more, left) in [(0, 9_000_u32, held), (STREAM, 100, held - 100), (STREAM, 9_000, 0)] {
            let mut update = Vec::new();
            put_frame(&mut update, kind::WINDOW_UPDATE, 0, of, &more.to_be_bytes());
            assert_eq!(stream.take(&update, &mut out), Ok(update.len()));
            assert_eq!(stream.held.len(), left);
        }
    }
}
