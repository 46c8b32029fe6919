//! A client connection. It holds a read buffer from the pool only while there is unprocessed input. Replies are collected and
//! sent in one write.

use std::io::{self, ErrorKind, Write};

use engine::limits::CLIENT_OUT_BYTES_KEPT;
use engine::pool::{Buffer, Buffers};
use protocol::frame::{self, Frame, FrameError};

use crate::net::peer::PeerConnection;
use crate::net::port::Port;
use crate::net::stream::{Origin, Received, Remote, Stream};
use crate::net::tls::Session;

/// A stream with its input and output buffers.
#[derive(Debug)]
pub struct Connection {
    stream: Stream,
    /// Received bytes that are not yet consumed.
    pub incoming: Incoming,
    /// Bytes waiting to be sent.
    pub outgoing: Outgoing,
}

/// The result of one read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Filled {
    /// Bytes were read, and more may be available.
    Some,
    /// Bytes were read and the socket is now empty. New bytes raise an event, but an EOF that the poll has already reported does not.
    SomeAndDrained,
    /// The socket is empty.
    Drained,
    /// The client has shut down its sending side.
    Closed,
    /// The pool is exhausted; the socket was not read.
    NoBuffer,
}

/// The received bytes of a connection. Holds no buffer while empty.
#[derive(Debug, Default)]
pub struct Incoming {
    buffer: Option<Buffer>,
    /// The number of consumed bytes at the front of the buffer.
    taken: usize,
}

/// Encoded replies waiting to be sent.
#[derive(Debug, Default)]
pub struct Outgoing {
    bytes: Vec<u8>,
    sent: usize,
}

impl Connection {
    /// Wraps a connected stream.
    pub fn new(stream: Stream) -> Self {
        Self { stream, incoming: Incoming::default(), outgoing: Outgoing::default() }
    }

    /// Converts this into a peer connection, keeping unconsumed input and unsent output.
    pub fn hand_over(self) -> PeerConnection {
        let Outgoing { bytes, sent } = self.outgoing;
        PeerConnection::taken_over(self.stream, self.incoming.untaken(), &bytes[sent..])
    }

    /// Returns the stream, for registration with a poll.
    pub fn stream(&mut self) -> &mut Stream {
        &mut self.stream
    }

    /// Returns the client's identity as established by the transport.
    pub fn origin(&self) -> Origin<'_> {
        self.stream.origin()
    }

    /// Returns the client's address, for display.
    pub fn remote(&self) -> Remote {
        self.stream.remote()
    }

    /// Returns the port on which the client connected.
    pub fn port(&self) -> Port {
        self.stream.port()
    }

    /// Returns true if there is unconsumed input: part of a frame or of a TLS record.
    pub fn holds_input(&self) -> bool {
        !self.incoming.untaken().is_empty() || self.is_inside_record()
    }

    /// Returns true if a TLS record has arrived only in part.
    pub fn is_inside_record(&self) -> bool {
        self.stream.tls().is_some_and(Session::is_inside_record)
    }

    /// Reads once. The caller must then consume all complete frames. `frame_bytes_max` limits the size of buffer that a frame can claim.
    pub fn fill(&mut self, buffers: &mut Buffers, frame_bytes_max: usize) -> io::Result<Filled> {
        // `next_frame` reports an invalid length. Here it just must not claim a large buffer.
        let needed = frame::needed(self.incoming.untaken(), frame_bytes_max).unwrap_or(frame::HEADER_BYTES);
        self.fill_up_to(buffers, needed)
    }

    /// Reads once into a buffer of at least `needed` bytes. `needed` must exceed the number of unconsumed bytes.
    pub fn fill_up_to(&mut self, buffers: &mut Buffers, needed: usize) -> io::Result<Filled> {
        let Some(buffer) = self.incoming.room(buffers, needed) else {
            return Ok(Filled::NoBuffer);
        };
        let (n, filled) = match self.stream.receive(buffer.spare_mut())? {
            Received::More(n) => (n, Filled::Some),
            Received::All(n) => (n, Filled::SomeAndDrained),
            Received::Nothing => (0, Filled::Drained),
            Received::End => (0, Filled::Closed),
        };
        buffer.advance(n);
        Ok(filled)
    }

    /// Writes as much as the socket accepts. Returns true if everything was sent; otherwise call again when the socket is writable.
    pub fn flush(&mut self) -> io::Result<bool> {
        let Outgoing { bytes, sent } = &mut self.outgoing;
        while *sent < bytes.len() {
            match self.stream.write(&bytes[*sent..]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(n) => *sent += n,
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    // A slow reader may never drain the buffer, so discard the sent bytes now. This copies fewer bytes than were
                    // sent since the last compaction.
                    if *sent > bytes.len() / 2 {
                        bytes.drain(..*sent);
                        *sent = 0;
                    }
                    return Ok(false);
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        bytes.clear();
        if bytes.capacity() > CLIENT_OUT_BYTES_KEPT {
            // Shrinking in place would leave a hole in the heap that is just too small for the next reply of this size.
            *bytes = Vec::new();
        }
        *sent = 0;
        Ok(true)
    }
}

impl Incoming {
    /// Consumes and returns the next complete frame, if any.
    pub fn next_frame(&mut self, frame_bytes_max: usize) -> Result<Option<Frame<'_>>, FrameError> {
        let Some(buffer) = &self.buffer else { return Ok(None) };
        match frame::split(&buffer[self.taken..], frame_bytes_max)? {
            Some((frame, whole)) => {
                self.taken += whole;
                Ok(Some(frame))
            }
            None => Ok(None),
        }
    }

    /// Marks `bytes` more bytes as consumed.
    pub fn take(&mut self, bytes: usize) {
        self.taken += bytes;
    }

    /// Returns the unconsumed bytes.
    pub fn untaken(&self) -> &[u8] {
        self.buffer.as_ref().map_or(&[], |buffer| &buffer[self.taken..])
    }

    /// Returns the buffer to the pool if all its bytes are consumed.
    pub fn release(&mut self, buffers: &mut Buffers) {
        if self.untaken().is_empty() {
            self.taken = 0;
            if let Some(buffer) = self.buffer.take() {
                buffers.give(buffer);
            }
        }
    }

    /// Returns a buffer with capacity for the rest of the current frame, or `None` if the pool is exhausted.
    fn room(&mut self, buffers: &mut Buffers, needed: usize) -> Option<&mut Buffer> {
        self.release(buffers);
        match &mut self.buffer {
            Some(buffer) if buffer.capacity() >= needed => buffer.consume(self.taken),
            _ => {
                let mut larger = buffers.take(needed)?;
                larger.fill(self.untaken());
                if let Some(smaller) = self.buffer.replace(larger) {
                    buffers.give(smaller);
                }
            }
        }
        self.taken = 0;
        self.buffer.as_mut()
    }
}

impl Outgoing {
    /// Returns the buffer to which replies are appended.
    pub fn out(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// Returns the number of unsent bytes.
    pub fn unsent(&self) -> usize {
        self.bytes.len() - self.sent
    }

    /// Returns the memory held by unsent replies. The buffer's whole capacity counts until all of them are sent.
    pub fn held(&self) -> usize {
        if self.unsent() == 0 {
            0
        } else {
            self.bytes.capacity()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::{TcpListener, TcpStream as StdStream};

    use engine::limits::CLIENT_OUT_BYTES_MAX;
    use engine::pool::Pool;
    use protocol::request::{Request, RequestHeader};
    use protocol::RequestId;
    use socket2::SockRef;

    use super::*;

    const FRAME_MAX: usize = 64 * 1024;

    fn pair() -> (Connection, StdStream) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let client = StdStream::connect(listener.local_addr().expect("bound")).expect("connect");
        let (accepted, _) = listener.accept().expect("accept");
        accepted.set_nonblocking(true).expect("non-blocking");
        (Connection::new(Stream::from_std(accepted)), client)
    }

    fn fill_something(connection: &mut Connection, buffers: &mut Buffers) -> Filled {
        loop {
            match connection.fill(buffers, FRAME_MAX).expect("read") {
                Filled::Drained => std::thread::yield_now(),
                Filled::Some | Filled::SomeAndDrained => return Filled::Some,
                other => return other,
            }
        }
    }

    #[test]
    fn frames_cut_anywhere_arrive_and_the_buffer_goes_back() {
        let (mut connection, mut client) = pair();
        let pool = Pool::new(1 << 20);
        let mut buffers = pool.buffers();
        let key = vec![b'k'; 20_000];
        let mut bytes = Vec::new();
        for request in 1..=3 {
            let header = RequestHeader { request: RequestId(request), ..RequestHeader::default() };
            Request::Get { key: &key }.encode(&header, &mut bytes);
        }
        let mut seen = Vec::new();
        for piece in bytes.chunks(7_777) {
            client.write_all(piece).expect("write");
            assert_eq!(fill_something(&mut connection, &mut buffers), Filled::Some);
            while let Some(frame) = connection.incoming.next_frame(FRAME_MAX).expect("good frames") {
                let incoming = Request::decode(&frame).expect("a request");
                assert_eq!(incoming.request, Request::Get { key: &key });
                seen.push(incoming.header.request.0);
            }
        }
        connection.incoming.release(&mut buffers);
        buffers.rest();
        assert_eq!(seen, [1, 2, 3]);
        assert_eq!(pool.used(), 0);
        drop(client);
        assert_eq!(fill_something(&mut connection, &mut buffers), Filled::Closed);
    }

    #[test]
    fn a_read_that_leaves_room_has_drained_the_socket() {
        let (mut connection, mut client) = pair();
        let pool = Pool::new(1 << 20);
        let mut buffers = pool.buffers();
        client.write_all(b"little").expect("write");
        let filled = loop {
            match connection.fill(&mut buffers, FRAME_MAX).expect("read") {
                Filled::Drained => std::thread::yield_now(),
                other => break other,
            }
        };
        assert_eq!(filled, Filled::SomeAndDrained);
        assert_eq!(connection.fill(&mut buffers, FRAME_MAX).expect("read"), Filled::Drained);
    }

    #[test]
    fn without_a_buffer_the_socket_is_left_alone() {
        let (mut connection, mut client) = pair();
        client.write_all(b"something").expect("write");
        let mut empty = Pool::new(0).buffers();
        assert_eq!(connection.fill(&mut empty, FRAME_MAX).expect("no error"), Filled::NoBuffer);
        assert_eq!(fill_something(&mut connection, &mut Pool::new(1 << 20).buffers()), Filled::Some);
        assert_eq!(connection.incoming.untaken(), b"something");
    }

    #[test]
    fn what_the_socket_does_not_take_is_kept() {
        let (mut connection, mut client) = pair();
        let reply = vec![7; 8 << 20];
        connection.outgoing.out().extend_from_slice(&reply);
        assert!(!connection.flush().expect("write"));
        assert!(connection.outgoing.unsent() > 0);
        let reader = std::thread::spawn(move || {
            let mut all = vec![0; 8 << 20];
            client.read_exact(&mut all).expect("read");
            all
        });
        while !connection.flush().expect("write") {
            std::thread::yield_now();
        }
        assert!(reader.join().expect("no panic") == reply);
        assert_eq!(connection.outgoing.unsent(), 0);
    }

    #[test]
    fn a_slow_reader_that_is_never_done_costs_no_more_than_what_it_owes() {
        let (mut connection, mut client) = pair();
        // Use small socket buffers, so that the kernel never accepts all of the output.
        SockRef::from(connection.stream().tcp().expect("TCP"))
            .set_send_buffer_size(32 * 1024)
            .expect("a socket has a buffer");
        SockRef::from(&client).set_recv_buffer_size(32 * 1024).expect("a socket has a buffer");
        let reply = vec![7; 256 * 1024];
        let mut some = vec![0; 8 * 1024];
        let (mut through, mut largest) = (0, 0);
        while through < 32 * CLIENT_OUT_BYTES_MAX {
            while connection.outgoing.unsent() < CLIENT_OUT_BYTES_MAX {
                connection.outgoing.out().extend_from_slice(&reply);
            }
            assert!(!connection.flush().expect("write"), "the client is slow");
            largest = largest.max(connection.outgoing.bytes.capacity());
            through += client.read(&mut some).expect("read");
        }
        assert!(largest <= 4 * (CLIENT_OUT_BYTES_MAX + reply.len()), "{largest} bytes for {CLIENT_OUT_BYTES_MAX}");
    }
}
