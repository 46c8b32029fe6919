//! A client's side of gRPC on bytes: HTTP/2 frames and protobuf messages. It shares no code with the server.

use std::io::Read;

pub const DATA: u8 = 0;
pub const HEADERS: u8 = 1;
pub const RST_STREAM: u8 = 3;
pub const GOAWAY: u8 = 7;
pub const SETTINGS: u8 = 4;
pub const PING: u8 = 6;
pub const WINDOW_UPDATE: u8 = 8;
pub const END_HEADERS: u8 = 4;

#[derive(Debug)]
pub struct Frame {
    pub kind: u8,
    pub is_last: bool,
    pub stream: u32,
    pub payload: Vec<u8>,
}

/// A protobuf message.
#[derive(Clone, Debug, Default)]
pub struct Message(pub Vec<u8>);

pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Begins a connection with this window for each stream, and a very large one for the connection.
pub fn greeting(window: u32) -> Vec<u8> {
    let settings = frame(SETTINGS, 0, 0, &[&[0, 4][..], &window.to_be_bytes()].concat());
    [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &settings[..], &grant(0, 1 << 30)].concat()
}

pub fn grant(stream: u32, bytes: u32) -> Vec<u8> {
    frame(WINDOW_UPDATE, 0, stream, &bytes.to_be_bytes())
}

pub fn cancel(stream: u32) -> Vec<u8> {
    frame(RST_STREAM, 0, stream, &8_u32.to_be_bytes())
}

/// The header block that calls the method with this path.
pub fn headers(path: &str) -> Vec<u8> {
    [&[0x83, 0x86, 0x04, path.len() as u8], path.as_bytes(), b"\x0f\x10\x10application/grpc"].concat()
}

/// Opens a stream, sends one request, and ends the client's half of the stream.
pub fn call(stream: u32, path: &str, request: &Message) -> Vec<u8> {
    let data = [&[0][..], &(request.0.len() as u32).to_be_bytes(), &request.0].concat();
    [frame(HEADERS, END_HEADERS, stream, &headers(path)), frame(DATA, 1, stream, &data)].concat()
}

/// Removes the first message from the data of a stream, if that message is complete.
pub fn take_message(data: &mut Vec<u8>) -> Option<Message> {
    let [_, length @ ..] = *data.first_chunk::<5>()?;
    let end = 5 + u32::from_be_bytes(length) as usize;
    let message = Message(data.get(5..end)?.to_vec());
    data.drain(..end);
    Some(message)
}

impl Frame {
    /// Reads the next frame that belongs to a call, or that ends the connection. Returns `None` at the end of the input.
    pub fn read(input: &mut impl Read) -> Option<Frame> {
        loop {
            let mut head = [0; 9];
            input.read_exact(&mut head).ok()?;
            let [l0, l1, l2, kind, flags, stream @ ..] = head;
            let mut payload = vec![0; u32::from_be_bytes([0, l0, l1, l2]) as usize];
            input.read_exact(&mut payload).expect("a whole frame");
            if [DATA, HEADERS, RST_STREAM, GOAWAY].contains(&kind) {
                let is_last = flags & 1 == 1 || kind == RST_STREAM;
                return Some(Frame { kind, is_last, stream: u32::from_be_bytes(stream), payload });
            }
        }
    }

    pub fn is_ok(&self) -> bool {
        self.kind == HEADERS && self.payload.ends_with(b"grpc-status\x010")
    }

    /// Whether the trailers contain this text. The server does not compress them.
    pub fn says(&self, text: &str) -> bool {
        self.payload.windows(text.len()).any(|bytes| bytes == text.as_bytes())
    }
}

impl Message {
    pub fn with_number(mut self, field: u64, number: u64) -> Message {
        [field << 3, number].into_iter().for_each(|number| self.put(number));
        self
    }

    pub fn with_bytes(mut self, field: u64, bytes: impl AsRef<[u8]>) -> Message {
        [field << 3 | 2, bytes.as_ref().len() as u64].into_iter().for_each(|number| self.put(number));
        self.0.extend(bytes.as_ref());
        self
    }

    /// The last value of a numeric field, or 0.
    pub fn number(&self, field: u64) -> u64 {
        self.values(field).last().map_or(0, |(number, _)| number)
    }

    /// The last value of a field that holds bytes or a message.
    pub fn nested(&self, field: u64) -> Message {
        self.all(field).last().unwrap_or_default()
    }

    pub fn all(&self, field: u64) -> impl Iterator<Item = Message> + '_ {
        self.values(field).map(|(_, bytes)| Message(bytes.to_vec()))
    }

    /// The number of each field, with its value or length, and its bytes. Panics if the message is malformed.
    pub fn fields(&self) -> impl Iterator<Item = (u64, u64, &[u8])> {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || {
            let (key, number) = (!rest.is_empty()).then(|| (take_number(&mut rest), take_number(&mut rest)))?;
            assert!(matches!(key & 7, 0 | 2), "etcd's messages have no wire type {}", key & 7);
            let bytes = rest.split_off(..if key & 7 == 2 { number as usize } else { 0 }).expect("a whole field");
            Some((key >> 3, number, bytes))
        })
    }

    fn values(&self, field: u64) -> impl Iterator<Item = (u64, &[u8])> {
        self.fields().filter(move |(own, ..)| *own == field).map(|(_, number, bytes)| (number, bytes))
    }

    fn put(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.0.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.0.push(number as u8);
    }
}

impl AsRef<[u8]> for Message {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

fn take_number(rest: &mut &[u8]) -> u64 {
    let last = rest.iter().position(|byte| *byte < 0x80).expect("a whole number");
    let bytes = rest.split_off(..=last).expect("it was found");
    bytes.iter().rev().fold(0, |number, byte| number << 7 | u64::from(byte & 0x7f))
}
