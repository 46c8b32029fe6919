//! A connection between two nodes. It does not use the clients' buffer pool (C-27). Its memory is bounded by the peer's
//! in-flight window plus one maximum-size frame in each direction; see `limits`.
//!
//! Each connection has one read buffer, in which frames are parsed in place. For writing, frame headers and small bodies are
//! copied into one buffer, larger bodies are kept by reference, and both are sent with vectored writes.
//!
//! Forwarded writes join the send queue only while it is short, so that a follower's replies, votes, read index
//! requests and lease renewals overtake them (C-12). The leader's entries are paced by Raft instead.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice, Write};
use std::ops::Range;

use base::limits::{LARGE_PEER_FRAME_BYTES_MAX, PEER_FRAME_BYTES_MAX};
use bytes::Bytes;
use engine::limits::FORWARD_RESULT_BYTES_MAX;
use engine::replica::Credential;
use protocol::command::Command;
use protocol::format::{Hello, HelloReply};
use protocol::frame::{self, Frame, FrameError};
use protocol::message::{Envelope, Message};
use raft::limits::PEER_BACKLOG_BYTES;

use crate::limits::tls::RECORD_BYTES_MAX;
use crate::limits::{
    PEER_BODY_BY_REFERENCE_BYTES_MIN, PEER_QUEUE_BYTES_MAX, PEER_READ_BUFFER_BYTES, PEER_READ_BYTES_PER_TURN,
};
use crate::net::stream::{Received, Stream};

/// The maximum number of slices in one vectored write.
const SLICES_MAX: usize = 64;

/// A stream to another node, with its input and output buffers.
#[derive(Debug)]
pub struct PeerConnection {
    stream: Stream,
    incoming: Incoming,
    outgoing: Outgoing,
}

/// The result of one round of reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// The socket is empty.
    Drained,
    /// More input may be available. Read again without waiting for an event.
    More,
    /// The peer has shut down its sending side.
    Closed,
}

/// The read buffer. `bytes[start..end]` is received but not yet consumed.
#[derive(Debug)]
struct Incoming {
    bytes: Vec<u8>,
    start: usize,
    end: usize,
}

/// The send queue, as an ordered list of pieces. The bytes of all copied pieces are stored contiguously in `copied`.
#[derive(Debug, Default)]
struct Outgoing {
    pieces: VecDeque<Piece>,
    copied: Vec<u8>,
    /// Bytes of `copied` that were sent.
    copied_sent: usize,
    /// Bytes of the first piece that were sent.
    first_sent: usize,
    /// Total bytes not yet sent.
    queued: usize,
    /// Total bytes sent, which is the position of the queue's front in the stream.
    position: u64,
    /// The runs of queued replies to forwarded writes, as positions in the stream.
    results: VecDeque<Range<u64>>,
    /// The total size of `results`. These bytes do not count against the queue limit.
    result_bytes: usize,
    /// The frames of forwarded writes that wait for the queue to drain, oldest first. Empty if nothing is queued.
    deferred: VecDeque<Bytes>,
    deferred_bytes: usize,
    /// The size of the largest message above [`PEER_FRAME_BYTES_MAX`] since the queue was last empty. The queue limit
    /// is higher by that much, because a large entry would otherwise never be sent (C-261).
    large_bytes: usize,
}

#[derive(Debug)]
enum Piece {
    Copied(usize),
    Shared(Bytes),
}

impl PeerConnection {
    /// Wraps a connected or connecting stream.
    pub fn new(stream: Stream) -> PeerConnection {
        let incoming = Incoming { bytes: vec![0; PEER_READ_BUFFER_BYTES], start: 0, end: 0 };
        PeerConnection { stream, incoming, outgoing: Outgoing::default() }
    }

    /// Wraps a stream that is already in use, with its unconsumed input `received` and its pending output `unsent`.
    pub fn taken_over(stream: Stream, received: &[u8], unsent: &[u8]) -> PeerConnection {
        let mut connection = PeerConnection::new(stream);
        let Incoming { bytes, end, .. } = &mut connection.incoming;
        bytes.resize(bytes.len().max(received.len()), 0);
        bytes[..received.len()].copy_from_slice(received);
        *end = received.len();
        connection.outgoing.copy(|out| out.extend_from_slice(unsent));
        connection
    }

    /// Returns the stream, for registration with a poll and for socket options.
    pub fn stream(&mut self) -> &mut Stream {
        &mut self.stream
    }

    /// Reads available input, up to the budget of one iteration. The caller must then consume all frames with
    /// [`PeerConnection::next_frame`] to free the buffer for the next read.
    pub fn fill(&mut self) -> io::Result<Turn> {
        self.fill_until(false)
    }

    /// Like [`PeerConnection::fill`], but stops after a short read, which shows that the socket is empty. New bytes will then raise an event
    /// (epoll(7), edge-triggered). Use [`PeerConnection::fill`] if the poll has reported an EOF. That event is not repeated, and this function
    /// could stop before reading the EOF.
    pub fn fill_until_short_read(&mut self) -> io::Result<Turn> {
        self.fill_until(true)
    }

    fn fill_until(&mut self, short_read: bool) -> io::Result<Turn> {
        self.incoming.compact();
        let mut turn_bytes = 0;
        while self.incoming.end < self.incoming.bytes.len() {
            if turn_bytes >= PEER_READ_BYTES_PER_TURN {
                return Ok(Turn::More);
            }
            match self.stream.receive(&mut self.incoming.bytes[self.incoming.end..])? {
                Received::End => return Ok(Turn::Closed),
                Received::Nothing => return Ok(Turn::Drained),
                Received::All(n) if short_read => {
                    self.incoming.end += n;
                    return Ok(Turn::Drained);
                }
                Received::All(n) | Received::More(n) => {
                    self.incoming.end += n;
                    turn_bytes += n.max(RECORD_BYTES_MAX); // a TLS record may be nothing but padding
                }
            }
        }
        Ok(Turn::More)
    }

    /// Consumes and returns the next complete frame. `bytes_max` limits the frame's size; callers pass a small limit until HELLO arrives.
    pub fn next_frame(&mut self, bytes_max: usize) -> Result<Option<Frame<'_>>, FrameError> {
        debug_assert!(bytes_max <= LARGE_PEER_FRAME_BYTES_MAX);
        let Incoming { bytes, start, end } = &mut self.incoming;
        match frame::split(&bytes[*start..*end], bytes_max)? {
            Some((frame, whole)) => {
                *start += whole;
                Ok(Some(frame))
            }
            None => Ok(None),
        }
    }

    /// Returns the unconsumed bytes. Used before HELLO to detect a foreign protocol early.
    pub fn untaken(&self) -> &[u8] {
        &self.incoming.bytes[self.incoming.start..self.incoming.end]
    }

    /// Queues a message. Returns false and drops the message if the queue is full, which Raft tolerates.
    #[must_use]
    pub fn send(&mut self, envelope: &Envelope) -> bool {
        // The result of a forwarded write is never resent. If it is dropped, the outcome of the write is unknown.
        let bytes = envelope.encoded_len();
        let is_result = matches!(envelope.message, Message::ForwardReply { .. });
        let results = self.outgoing.result_bytes + if is_result { bytes } else { 0 };
        let is_large = bytes > PEER_FRAME_BYTES_MAX;
        if is_large {
            self.outgoing.large_bytes = self.outgoing.large_bytes.max(bytes);
        }
        let queued_max = PEER_QUEUE_BYTES_MAX + self.outgoing.large_bytes + results.min(FORWARD_RESULT_BYTES_MAX);
        if self.queued() + bytes > queued_max {
            return false;
        }
        if is_result {
            self.outgoing.note_result(bytes);
        }
        if self.outgoing.is_backlogged() && may_be_overtaken(&envelope.message) {
            self.outgoing.defer(envelope);
            return true;
        }
        if is_large && envelope.entries().is_empty() {
            self.outgoing.share(whole_frame(envelope));
            return true;
        }
        self.outgoing.copy(|out| envelope.encode_head(out));
        for entry in envelope.entries() {
            self.outgoing.copy(|out| out.extend_from_slice(&entry.header.encode()));
            if entry.body.len() >= PEER_BODY_BY_REFERENCE_BYTES_MIN {
                self.outgoing.share(entry.body.clone());
            } else {
                self.outgoing.copy(|out| out.extend_from_slice(&entry.body));
            }
        }
        true
    }

    /// Queues HELLO, the first frame of the connecting side.
    pub fn send_hello(&mut self, hello: &Hello) {
        self.outgoing.copy(|out| hello.encode(out));
    }

    /// Queues the reply to HELLO, the first frame of the accepting side.
    pub fn send_hello_reply(&mut self, reply: &HelloReply) {
        self.outgoing.copy(|out| reply.encode(out));
    }

    /// Returns the number of bytes waiting to be sent.
    pub fn queued(&self) -> usize {
        self.outgoing.queued + self.outgoing.deferred_bytes
    }

    /// Returns the queued bytes that are results of forwarded writes.
    pub fn unsent_results(&self) -> usize {
        self.outgoing.result_bytes
    }

    /// Returns the memory of the connection's own buffers, without the bodies that it shares with the log.
    pub fn buffer_bytes(&self) -> usize {
        self.incoming.bytes.capacity() + self.outgoing.copied.capacity() + self.outgoing.deferred_bytes
    }

    /// Frees the memory that only an earlier large frame or burst of output has needed.
    pub fn settle(&mut self) {
        self.incoming.shrink();
        self.outgoing.copied.shrink_to_fit();
        self.outgoing.results.shrink_to_fit();
    }

    /// Queues zero or more encoded frames. The caller is responsible for bounding the queue.
    pub fn send_frames(&mut self, frames: Vec<u8>) {
        if !frames.is_empty() {
            self.outgoing.share(frames.into());
        }
    }

    /// Returns true if there is unsent output.
    pub fn wants_flush(&self) -> bool {
        self.outgoing.queued > 0
    }

    /// Writes as much as the socket accepts. Returns true if everything was sent; otherwise call again when the socket is writable.
    pub fn flush(&mut self) -> io::Result<bool> {
        while self.outgoing.queued > 0 {
            let mut slices = [IoSlice::new(&[]); SLICES_MAX];
            let used = self.outgoing.slices(&mut slices);
            match self.stream.write_vectored(&slices[..used]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(n) => self.outgoing.sent(n),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }
}

/// Whether the message is a forwarded write other than a renewal. Such writes keep their order only among themselves.
fn may_be_overtaken(message: &Message) -> bool {
    matches!(message, Message::Forward { write, .. } if !Command::keeps_leases(Credential::split(&write.body).1))
}

/// Encodes a message on its own. A large one is queued like that, because the copy buffer moves its unsent bytes often.
fn whole_frame(envelope: &Envelope) -> Bytes {
    let mut frame = Vec::with_capacity(envelope.encoded_len());
    envelope.encode(&mut frame);
    frame.into()
}

impl Incoming {
    /// Moves unconsumed bytes to the front. Grows the buffer for an oversized frame. It keeps that size until
    /// [`Incoming::shrink`], because such frames come in runs, and each growth copies and clears memory.
    fn compact(&mut self) {
        self.bytes.copy_within(self.start..self.end, 0);
        self.end -= self.start;
        self.start = 0;
        let needed = self.needed();
        if needed > self.bytes.len() {
            self.bytes.reserve_exact(needed - self.bytes.len());
            self.bytes.resize(needed, 0);
        }
    }

    /// Returns the buffer to its normal size, as far as the unconsumed bytes and their first frame allow.
    fn shrink(&mut self) {
        self.compact();
        self.bytes.truncate(self.needed().max(self.end).max(PEER_READ_BUFFER_BYTES));
        self.bytes.shrink_to_fit();
    }

    /// The size of the first unconsumed frame, as far as it is known.
    fn needed(&self) -> usize {
        // `next_frame` reports an invalid length. Here it just must not cause an allocation.
        frame::needed(&self.bytes[self.start..self.end], LARGE_PEER_FRAME_BYTES_MAX).unwrap_or(0)
    }
}

impl Outgoing {
    fn is_backlogged(&self) -> bool {
        self.queued >= PEER_BACKLOG_BYTES || !self.deferred.is_empty()
    }

    fn defer(&mut self, envelope: &Envelope) {
        let frame = whole_frame(envelope);
        self.deferred_bytes += frame.len();
        self.deferred.push_back(frame);
    }

    /// Moves deferred frames into the queue while that is short.
    fn admit_deferred(&mut self) {
        while self.queued < PEER_BACKLOG_BYTES {
            let Some(frame) = self.deferred.pop_front() else { return };
            self.deferred_bytes -= frame.len();
            if frame.len() > PEER_FRAME_BYTES_MAX {
                self.share(frame);
            } else {
                self.copy(|out| out.extend_from_slice(&frame));
            }
        }
    }

    /// Queues the bytes that `write` appends to the copy buffer.
    fn copy(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let before = self.copied.len();
        write(&mut self.copied);
        let len = self.copied.len() - before;
        self.queued += len;
        match self.pieces.back_mut() {
            Some(Piece::Copied(last)) => *last += len,
            _ => self.pieces.push_back(Piece::Copied(len)),
        }
    }

    /// Queues bytes by reference, without copying.
    fn share(&mut self, bytes: Bytes) {
        self.queued += bytes.len();
        self.pieces.push_back(Piece::Shared(bytes));
    }

    /// Notes that the next `bytes` to be queued are the result of a forwarded write.
    fn note_result(&mut self, bytes: usize) {
        let start = self.position + self.queued as u64;
        let end = start + bytes as u64;
        self.result_bytes += bytes;
        match self.results.back_mut() {
            Some(run) if run.end == start => run.end = end,
            _ => self.results.push_back(start..end),
        }
    }

    /// Fills `slices` from the front of the queue and returns how many were filled.
    fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>; SLICES_MAX]) -> usize {
        let mut copied = &self.copied[self.copied_sent..];
        let mut skip = self.first_sent;
        let mut used = 0;
        for (slice, piece) in slices.iter_mut().zip(&self.pieces) {
            let bytes = match piece {
                Piece::Copied(len) => {
                    let (piece, rest) = copied.split_at(len - skip);
                    copied = rest;
                    piece
                }
                Piece::Shared(bytes) => &bytes[skip..],
            };
            skip = 0;
            *slice = IoSlice::new(bytes);
            used += 1;
        }
        used
    }

    /// Removes `n` sent bytes from the front of the queue.
    fn sent(&mut self, mut n: usize) {
        self.queued -= n;
        self.position += n as u64;
        while let Some(run) = self.results.front_mut().filter(|run| run.start < self.position) {
            let sent_to = run.end.min(self.position);
            self.result_bytes -= (sent_to - run.start) as usize;
            run.start = sent_to;
            if run.is_empty() {
                self.results.pop_front();
            }
        }
        while n > 0 {
            let piece = self.pieces.front().expect("no more bytes are sent than are queued");
            let (len, is_copied) = match piece {
                Piece::Copied(len) => (*len, true),
                Piece::Shared(bytes) => (bytes.len(), false),
            };
            let step = n.min(len - self.first_sent);
            n -= step;
            self.first_sent += step;
            if is_copied {
                self.copied_sent += step;
            }
            if self.first_sent == len {
                self.pieces.pop_front();
                self.first_sent = 0;
            }
        }
        if self.copied_sent == self.copied.len() || self.copied_sent >= PEER_READ_BUFFER_BYTES {
            self.copied.drain(..self.copied_sent);
            self.copied_sent = 0;
            self.copied.shrink_to(PEER_FRAME_BYTES_MAX); // a slow link may have made it grow
        }
        self.admit_deferred();
        if self.queued == 0 {
            self.large_bytes = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream as StdStream};

    use protocol::message::AppendEntries;
    use protocol::{Chain, ClusterId, Entry, EntryId, EntryKind, Incarnation, Index, NodeId, Position, Term};

    use super::*;

    /// Returns two connected sockets, of which the second is blocking.
    fn pair() -> (PeerConnection, StdStream) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let blocking = StdStream::connect(listener.local_addr().expect("bound")).expect("connect");
        let (accepted, _) = listener.accept().expect("accept");
        accepted.set_nonblocking(true).expect("non-blocking");
        (PeerConnection::new(Stream::from_std(accepted)), blocking)
    }

    fn envelope(bodies: &[usize]) -> Envelope {
        let mut entries: Vec<Entry> = Vec::new();
        for (i, len) in bodies.iter().enumerate() {
            let last = entries.last().map_or_else(Position::default, |entry| entry.header.position());
            entries.push(Entry::after(&last, Term(1), EntryKind::Command, vec![i as u8; *len]));
        }
        let append = AppendEntries {
            round: protocol::Round(1),
            lease_span_us: 0,
            heartbeat: false,
            previous: EntryId::default(),
            previous_chain: Chain(0),
            commit: Index(0),
            digest: Default::default(),
            entries,
        };
        Envelope {
            cluster: ClusterId(9),
            incarnation: Incarnation(8),
            from: NodeId(0),
            to: NodeId(1),
            term: Term(1),
            message: Message::AppendEntries(append),
        }
    }

    /// Reads until one complete message has arrived.
    fn receive(connection: &mut PeerConnection) -> Envelope {
        loop {
            let turn = connection.fill().expect("read");
            if let Some(frame) = connection.next_frame(PEER_FRAME_BYTES_MAX).expect("a frame") {
                return Envelope::decode(&frame, Bytes::copy_from_slice).expect("a message");
            }
            assert_ne!(turn, Turn::Closed);
            std::thread::yield_now();
        }
    }

    #[test]
    fn messages_of_any_size_arrive_as_they_were_sent() {
        let (mut one, other) = pair();
        other.set_nonblocking(true).expect("non-blocking");
        let mut other = PeerConnection::new(Stream::from_std(other));
        for bodies in [&[][..], &[0, 1, 511, 512, 513], &[3_000, 10, 900_000, 10], &[1_000_000], &[1]] {
            let sent = envelope(bodies);
            assert!(one.send(&sent));
            let received = std::thread::scope(|scope| {
                let receiver = scope.spawn(|| receive(&mut other));
                while !one.flush().expect("write") {
                    std::thread::yield_now();
                }
                receiver.join().expect("received")
            });
            assert_eq!(received, sent);
            assert!(!one.wants_flush());
        }
        assert!(other.fill().is_ok());
        assert!(other.buffer_bytes() > 1_000_000, "the buffer is ready for the next large frame");
        other.settle();
        assert_eq!(other.buffer_bytes(), PEER_READ_BUFFER_BYTES, "the large frame's buffer is given back");
    }

    #[test]
    fn settling_keeps_the_unconsumed_input() {
        let sent = [envelope(&[10]), envelope(&[300_000]), envelope(&[400_000])];
        let mut bytes = Vec::new();
        sent.iter().for_each(|message| message.encode(&mut bytes));
        let (_, socket) = pair();
        let mut connection = PeerConnection::taken_over(Stream::from_std(socket), &bytes, &[]);
        for message in sent {
            connection.settle();
            let frame = connection.next_frame(PEER_FRAME_BYTES_MAX).expect("a valid frame").expect("a whole frame");
            assert!(Envelope::decode(&frame, Bytes::copy_from_slice).expect("a message") == message);
        }
    }

    #[test]
    fn a_peer_that_does_not_read_costs_a_bounded_queue() {
        let (mut connection, _silent) = pair();
        let message = envelope(&[1_000_000]);
        let mut sent = 0;
        while connection.send(&message) {
            connection.flush().expect("write");
            sent += 1;
            assert!(sent < 1000, "the queue has no bound");
        }
        assert!(connection.outgoing.queued <= PEER_QUEUE_BYTES_MAX);
    }

    #[test]
    fn results_count_until_they_are_sent_whatever_follows_them_c27() {
        let (mut connection, _silent) = pair();
        let values = protocol::forward::ForwardResult::Many(vec![0; 100_000].into());
        let result = Envelope { message: Message::ForwardReply { number: 1, verdict: values }, ..envelope(&[]) };
        assert!(connection.send(&result) && connection.send(&envelope(&[1_000_000])));
        assert_eq!(connection.unsent_results(), result.encoded_len());
        connection.outgoing.sent(result.encoded_len());
        assert_eq!(connection.unsent_results(), 0);
        // Under a constant backlog, a later result is always queued before the earlier one is sent.
        for _ in 0..3 {
            let earlier = connection.queued();
            assert!(connection.send(&envelope(&[1_000_000])) && connection.send(&result) && connection.send(&result));
            connection.outgoing.sent(earlier);
            assert_eq!(connection.unsent_results(), 2 * result.encoded_len());
        }
        connection.outgoing.sent(connection.queued() - 1);
        assert_eq!(connection.unsent_results(), 1);
        connection.outgoing.sent(1);
        connection.settle();
        assert!(connection.buffer_bytes() < PEER_READ_BUFFER_BYTES + 1024);
    }

    #[test]
    fn replies_and_renewals_overtake_forwarded_writes_which_keep_their_order_c12() {
        let (mut one, other) = pair();
        other.set_nonblocking(true).expect("non-blocking");
        let mut other = PeerConnection::new(Stream::from_std(other));
        let forward = |number, bytes| {
            let write = protocol::forward::Write { body: vec![1; bytes].into(), ..Default::default() };
            Message::Forward { number, write }
        };
        let reply = Message::AppendReply(protocol::message::AppendReply::default());
        let mut body = Credential::ANY_PASSWORD.prefix().to_vec();
        Command::encode_keep_leases(&[protocol::SessionId(1)], &mut body);
        let write = protocol::forward::Write { body: body.into(), ..Default::default() };
        let renewal = Message::Forward { number: 4, write };
        let messages = [forward(1, PEER_BACKLOG_BYTES), forward(2, PEER_BACKLOG_BYTES), forward(3, 10), reply, renewal];
        let sent = messages.map(|message| Envelope { message, ..envelope(&[]) });
        assert!(sent.iter().all(|envelope| one.send(envelope)));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !one.flush().expect("write") {
                    std::thread::yield_now();
                }
            });
            for position in [0, 3, 4, 1, 2] {
                assert!(receive(&mut other) == sent[position], "message {position} is next");
            }
        });
        assert_eq!(one.queued(), 0);
    }

    #[test]
    fn a_wrong_length_is_refused_without_allocating() {
        let (mut connection, mut other) = pair();
        other.write_all(&u32::MAX.to_le_bytes()).expect("write");
        loop {
            connection.fill().expect("read");
            match connection.next_frame(PEER_FRAME_BYTES_MAX) {
                Ok(None) => std::thread::yield_now(),
                Ok(Some(_)) => panic!("not a frame"),
                Err(error) => {
                    assert!(matches!(error, FrameError::TooLong { .. }), "{error}");
                    break;
                }
            }
        }
        connection.incoming.compact();
        assert_eq!(connection.incoming.bytes.len(), PEER_READ_BUFFER_BYTES);
    }

    #[test]
    fn the_end_of_the_stream_is_seen() {
        let (mut connection, other) = pair();
        drop(other);
        while connection.fill().expect("read") != Turn::Closed {
            std::thread::yield_now();
        }
    }
}
