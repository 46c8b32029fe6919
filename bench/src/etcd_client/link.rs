//! A non-blocking gRPC connection: a socket, its buffers and its [`Channel`].

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::SocketAddr;

use client::Transport;
use mio::event::Event;
use mio::net::TcpStream;
use mio::{Interest, Registry, Token};

use crate::dialect::grpc::{Channel, Method, Received};
use crate::driver::{is_not_yet, Dialer};

pub(crate) struct Link<T> {
    stream: Transport<TcpStream>,
    pub(crate) channel: Channel<T>,
    out: Vec<u8>,
    written: usize,
    /// The read buffer. Its first `have` bytes are an incomplete frame.
    input: Vec<u8>,
    have: usize,
    /// Whether the socket may have more data. Readiness is reported only once.
    is_readable: bool,
    /// Whether the server has closed the connection, so that no further event will announce its end.
    is_closed: bool,
}

/// The first size of the read buffer, which holds any frame. Most connections are quiet and need no more.
const INPUT_BYTES_MIN: usize = 32 * 1024;
const INPUT_BYTES_MAX: usize = 256 * 1024;

impl<T> Link<T> {
    /// Starts a non-blocking connect.
    pub(crate) fn dial(dialer: &Dialer, address: SocketAddr, token: Token, registry: &Registry) -> io::Result<Self> {
        let mut stream = dialer.dial(address)?;
        let _ = stream.socket().set_nodelay(true); // a failure only costs performance
        registry.register(stream.socket(), token, Interest::READABLE | Interest::WRITABLE)?;
        let channel = Channel::new();
        let mut out = Vec::new();
        channel.greet(&mut out);
        let input = vec![0; INPUT_BYTES_MIN];
        Ok(Link { stream, channel, out, written: 0, input, have: 0, is_readable: false, is_closed: false })
    }

    /// Queues a unary call. [`Self::flush`] sends it.
    pub(crate) fn call(&mut self, method: &Method, tag: T, encode: impl FnOnce(&mut Vec<u8>)) {
        self.channel.call(method, tag, &mut self.out, encode);
    }

    /// Queues the beginning of a streaming call, and returns its id.
    pub(crate) fn open(&mut self, method: &Method, tag: T) -> u32 {
        self.channel.open(method, tag, &mut self.out)
    }

    /// Queues a message of a streaming call.
    pub(crate) fn send(&mut self, stream: u32, encode: impl FnOnce(&mut Vec<u8>)) {
        self.channel.send(stream, &mut self.out, encode);
    }

    /// Notes an event of the socket.
    pub(crate) fn notice(&mut self, event: &Event) {
        self.is_closed |= event.is_read_closed() || event.is_error();
        self.is_readable |= event.is_readable() || self.is_closed;
    }

    pub(crate) fn is_readable(&self) -> bool {
        self.is_readable
    }

    /// Reads from the socket once, if it may have data.
    pub(crate) fn read(&mut self) -> io::Result<()> {
        if !self.is_readable {
            return Ok(());
        }
        match self.stream.read(&mut self.input[self.have..]) {
            Ok(0) => return Err(io::Error::new(ErrorKind::UnexpectedEof, "the server has closed the connection")),
            Ok(bytes) => {
                self.have += bytes;
                self.is_readable = self.is_closed || !self.stream.is_drained();
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if is_not_yet(&error) && !self.is_closed => self.is_readable = false,
            Err(error) => return Err(error),
        }
        if self.have == self.input.len() && self.have < INPUT_BYTES_MAX {
            self.input.resize(2 * self.have, 0);
        }
        Ok(())
    }

    /// Delivers what the frames that were read hold for the calls.
    pub(crate) fn deliver(&mut self, mut deliver: impl FnMut(&mut T, Received<'_>)) -> io::Result<()> {
        let mut at = 0;
        loop {
            match self.channel.take(&self.input[at..self.have], &mut self.out, &mut deliver) {
                Ok(0) => break,
                Ok(bytes) => at += bytes,
                Err(broken) => return Err(io::Error::other(broken.0)),
            }
        }
        self.input.copy_within(at..self.have, 0);
        self.have -= at;
        Ok(())
    }

    /// Writes queued output until the socket would block. Call this again after the socket's next event.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        match self.write() {
            Err(error) if is_not_yet(&error) => {
                // Output that never drains completely must not grow without end.
                if self.written > self.out.len() / 2 {
                    self.out.drain(..std::mem::take(&mut self.written));
                }
                Ok(())
            }
            written => written,
        }
    }

    fn write(&mut self) -> io::Result<()> {
        while self.written < self.out.len() {
            self.written += self.stream.write(&self.out[self.written..])?;
        }
        self.out.clear();
        self.written = 0;
        self.stream.flush()
    }
}
