//! The client's side of an HTTP/2 connection with gRPC calls, on bytes. It shares no code with the server.

use std::collections::BTreeMap;

use httlib_hpack::Decoder;
use support::grpc::{self, DATA, END_HEADERS, HEADERS, Message, PING, RST_STREAM, SETTINGS, WINDOW_UPDATE};

use super::servers::{Server, Socket};

const FRAME_BYTES_MAX: usize = 16_384;
const DEFAULT_WINDOW: i64 = 65_535;
/// The flag that acknowledges SETTINGS and PING, and that ends a stream.
const ACK_OR_END: u8 = 1;

pub struct Connection {
    input: Vec<u8>,
    output: Vec<u8>,
    headers: Decoder<'static>,
    streams: BTreeMap<u32, Stream>,
    next_stream: u32,
    /// The number of bytes that the server allows on the connection, and at first on each stream.
    window: i64,
    initial_window: i64,
}

#[derive(Default)]
struct Stream {
    unsent: Vec<u8>,
    /// The end of the requests is to be sent after `unsent`.
    is_closing: bool,
    /// The window that the server has added, less the bytes that were sent.
    balance: i64,
    data: Vec<u8>,
}

pub enum Received {
    Message(Message),
    Status(u8, String),
}

impl Connection {
    pub fn new() -> Connection {
        Connection::with_window(1 << 30)
    }

    /// A client that takes this many bytes on each stream, until it [grants](Connection::grant) more.
    pub fn with_window(bytes: u32) -> Connection {
        Connection {
            input: Vec::new(),
            output: grpc::greeting(bytes),
            headers: Decoder::default(),
            streams: BTreeMap::new(),
            next_stream: 1,
            window: DEFAULT_WINDOW,
            initial_window: DEFAULT_WINDOW,
        }
    }

    pub fn open(&mut self, path: &str, header: Option<(&str, &[u8])>) -> u32 {
        let always: [(&str, &[u8]); 6] = [
            (":method", b"POST"),
            (":scheme", b"http"),
            (":path", path.as_bytes()),
            (":authority", b"localhost"),
            ("content-type", b"application/grpc"),
            ("te", b"trailers"),
        ];
        let mut block = Vec::new();
        for (name, value) in always.into_iter().chain(header) {
            assert!(value.len() < 127, "a length has one byte");
            block.extend([&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value].concat());
        }
        let stream = self.next_stream;
        self.next_stream += 2;
        self.output.extend(grpc::frame(HEADERS, END_HEADERS, stream, &block));
        self.streams.insert(stream, Stream::default());
        stream
    }

    /// Opens a call, sends its only request, and ends the requests.
    pub fn call(&mut self, path: &str, request: &Message) {
        let stream = self.open(path, None);
        self.send(stream, request);
        self.close(stream);
    }

    pub fn send(&mut self, stream: u32, Message(message): &Message) {
        let prefix = [&[0][..], &(message.len() as u32).to_be_bytes()].concat();
        self.stream(stream).unsent.extend(prefix.iter().chain(message));
    }

    pub fn close(&mut self, stream: u32) {
        self.stream(stream).is_closing = true;
    }

    pub fn grant(&mut self, stream: u32, bytes: u32) {
        self.output.extend(grpc::grant(stream, bytes));
    }

    pub fn reset(&mut self, stream: u32) {
        self.streams.remove(&stream);
        self.output.extend(grpc::cancel(stream));
    }

    /// Exchanges bytes until the server is silent.
    pub fn exchange(&mut self, server: &mut impl Server, socket: Socket) -> Vec<(u32, Received)> {
        let mut received = Vec::new();
        loop {
            let input = server.exchange(socket, &self.take_output());
            if input.is_empty() {
                return received;
            }
            self.take_input(&input, &mut received);
        }
    }

    /// Takes the bytes that flow control allows to be sent now.
    pub fn take_output(&mut self) -> Vec<u8> {
        for (&id, stream) in &mut self.streams {
            let window = self.window.min(self.initial_window + stream.balance).max(0);
            let sent: Vec<u8> = stream.unsent.drain(..stream.unsent.len().min(window as usize)).collect();
            self.output.extend(sent.chunks(FRAME_BYTES_MAX).flat_map(|data| grpc::frame(DATA, 0, id, data)));
            self.window -= sent.len() as i64;
            stream.balance -= sent.len() as i64;
            // Like nginx, this client sends not even an empty frame without a window.
            let has_window = self.initial_window + stream.balance > 0;
            if stream.unsent.is_empty() && has_window && std::mem::take(&mut stream.is_closing) {
                self.output.extend(grpc::frame(DATA, ACK_OR_END, id, &[]));
            }
        }
        std::mem::take(&mut self.output)
    }

    /// Appends the messages and statuses that `input` completes to `received`, each with its stream.
    pub fn take_input(&mut self, input: &[u8], received: &mut Vec<(u32, Received)>) {
        self.input.extend(input);
        while let Some(&[l0, l1, l2, kind, flags, id @ ..]) = self.input.first_chunk::<9>() {
            let end = 9 + u32::from_be_bytes([0, l0, l1, l2]) as usize;
            if self.input.len() < end {
                return;
            }
            let payload: Vec<u8> = self.input.drain(..end).skip(9).collect();
            let id = u32::from_be_bytes(id);
            received.extend(self.take_frame(kind, flags, id, payload).into_iter().map(|one| (id, one)));
        }
    }

    fn take_frame(&mut self, kind: u8, flags: u8, id: u32, payload: Vec<u8>) -> Vec<Received> {
        let number = |bytes: &[u8]| i64::from(u32::from_be_bytes(bytes.try_into().expect("four bytes")));
        let status = match (kind, self.streams.get_mut(&id)) {
            (DATA, Some(stream)) => {
                stream.data.extend(payload);
                return std::iter::from_fn(|| grpc::take_message(&mut stream.data).map(Received::Message)).collect();
            }
            (HEADERS, _) => self.status(payload),
            (RST_STREAM, Some(_)) => Some(Received::Status(13, format!("reset with code {}", number(&payload)))),
            (WINDOW_UPDATE, stream) if id == 0 || stream.is_some() => {
                *stream.map_or(&mut self.window, |stream| &mut stream.balance) += number(&payload);
                None
            }
            (SETTINGS | PING, _) if flags & ACK_OR_END == 0 => {
                let window = payload.chunks(6).find(|setting| kind == SETTINGS && setting.starts_with(&[0, 4]));
                self.initial_window = window.map_or(self.initial_window, |setting| number(&setting[2..]));
                self.output.extend(grpc::frame(kind, ACK_OR_END, 0, if kind == PING { &payload } else { &[] }));
                None
            }
            _ => None,
        };
        status.filter(|_| self.streams.remove(&id).is_some()).into_iter().collect()
    }

    /// Decodes a header block. Returns the status if the block has one.
    fn status(&mut self, mut block: Vec<u8>) -> Option<Received> {
        let mut headers = Vec::new();
        self.headers.decode(&mut block, &mut headers).expect("a valid header block");
        let value = |wanted: &str| {
            let (_, value, _) = headers.iter().find(|(name, ..)| name == wanted.as_bytes())?;
            String::from_utf8(value.clone()).ok()
        };
        let code = value("grpc-status")?.parse().expect("a status code");
        Some(Received::Status(code, value("grpc-message").unwrap_or_default()))
    }

    fn stream(&mut self, stream: u32) -> &mut Stream {
        self.streams.get_mut(&stream).expect("the call is open")
    }
}
