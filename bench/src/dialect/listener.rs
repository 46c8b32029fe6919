//! Connections that watch a range of keys, many times over, and count what they are told.

use std::collections::HashSet;

use protocol::frame;
use protocol::kind::Kind;
use protocol::reply::Reply;
use protocol::request::{Request, RequestHeader};
use protocol::watch::{Part, Watch};
use protocol::RequestId;

use super::grpc::{each_field, Message, Stream};
use super::{Broken, Dialect, Raftkv, Step};

/// What the watches of one connection were told.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Heard {
    /// Watches that have begun.
    pub(crate) begun: u64,
    /// Changes, counted for each watch.
    pub(crate) changes: u64,
}

/// One connection's side of a protocol.
pub(crate) trait Listener {
    /// Of a new connection that will have so many watches, each of all keys from this one on.
    fn new(watches: u32, from: &'static [u8]) -> Self;

    /// What is said first.
    fn greet(&mut self, out: &mut Vec<u8>);

    /// Takes what has arrived as a whole, and gives its length; 0: more is needed. `out` takes what the protocol itself has to say.
    fn take(&mut self, input: &[u8], out: &mut Vec<u8>, heard: &mut Heard) -> Result<usize, Broken>;
}

/// raftkv: a watch is a request.
pub(crate) struct RaftkvListener {
    greeting: Raftkv,
    watches: u32,
    from: &'static [u8],
    begun: HashSet<RequestId>,
}

const FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;
/// In a frame of events, behind request and revision.
const PART_AT: usize = 16;
/// In a frame of events, behind request, revision and part.
const CHANGES_AT: usize = 20;

impl Listener for RaftkvListener {
    fn new(watches: u32, from: &'static [u8]) -> Self {
        Self { greeting: Raftkv::new(), watches, from, begun: HashSet::new() }
    }

    fn greet(&mut self, out: &mut Vec<u8>) {
        self.greeting.greet(out);
    }

    fn take(&mut self, input: &[u8], out: &mut Vec<u8>, heard: &mut Heard) -> Result<usize, Broken> {
        if !self.greeting.is_ready() {
            let Step::Passed { bytes } = self.greeting.next(input, out)? else { return Ok(0) };
            for request in 1..=u64::from(self.watches) {
                let header = RequestHeader { request: RequestId(request), ..RequestHeader::default() };
                Request::Watch(Watch { from: self.from, ..Watch::default() }).encode(&header, out);
            }
            return Ok(bytes);
        }
        let split = frame::split(input, FRAME_BYTES_MAX).map_err(|error| Broken(error.to_string()))?;
        let Some((frame, bytes)) = split else { return Ok(0) };
        if frame.kind() != Ok(Kind::Events) {
            let said = Reply::decode(&frame).map(|reply| format!("{:?}", reply.header));
            return Err(Broken(format!("a watch has ended: {}", said.unwrap_or_else(|error| error.to_string()))));
        }
        let payload = frame.payload();
        let changes = payload.get(CHANGES_AT..).and_then(<[u8]>::first_chunk);
        let (Some(request), Some(changes)) = (payload.first_chunk(), changes) else {
            return Err(Broken("events without a number".into()));
        };
        if self.begun.len() < self.watches as usize && self.begun.insert(RequestId(u64::from_le_bytes(*request))) {
            heard.begun += 1;
        }
        // The keys of a reset are no changes.
        if payload[PART_AT] == Part::Changes as u8 {
            heard.changes += u64::from(u32::from_le_bytes(*changes));
        }
        Ok(bytes)
    }
}

/// etcd: all watches of a connection are one call.
pub(crate) struct EtcdListener {
    watches: u32,
    from: &'static [u8],
    stream: Stream,
}

impl Listener for EtcdListener {
    fn new(watches: u32, from: &'static [u8]) -> Self {
        Self { watches, from, stream: Stream::new() }
    }

    fn greet(&mut self, out: &mut Vec<u8>) {
        self.stream.open("/etcdserverpb.Watch/Watch", out);
        // WatchRequest { create_request { key, range_end } }; a 0 stands for the first key, and for the end.
        let from = if self.from.is_empty() { &[0] } else { self.from };
        let create = Message::default().nested(1, &Message::default().bytes(1, from).bytes(2, &[0]));
        (0..self.watches).for_each(|_| self.stream.send(&create, out));
    }

    fn take(&mut self, input: &[u8], out: &mut Vec<u8>, heard: &mut Heard) -> Result<usize, Broken> {
        // Fields of a WatchResponse.
        const CREATED: u64 = 3;
        const EVENT: u64 = 11;
        let bytes = self.stream.take(input, out)?;
        while let Some(message) = self.stream.next_message() {
            each_field(message, |field, value| match field {
                CREATED => heard.begun += value,
                EVENT => heard.changes += 1,
                _ => {}
            })?;
        }
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use protocol::watch::{Change, Events, Happened};
    use protocol::Index;

    use super::super::grpc::STREAM;
    use super::super::http2::{flag, kind, put_frame, put_settings};
    use super::*;

    /// Hands over the bytes in pieces of this length.
    fn hear(listener: &mut impl Listener, bytes: &[u8], piece: usize) -> Heard {
        let (mut heard, mut input) = (Heard::default(), Vec::new());
        for piece in bytes.chunks(piece) {
            input.extend_from_slice(piece);
            loop {
                let taken = listener.take(&input, &mut Vec::new(), &mut heard).expect("it makes sense");
                if taken == 0 {
                    break;
                }
                input.drain(..taken);
            }
        }
        assert!(input.is_empty());
        heard
    }

    #[test]
    fn changes_of_etcd_are_counted_however_they_arrive() {
        // A header, what the watch's number is, and that it was created; then two changes of three bytes.
        let created = [0, 0, 0, 0, 8, 0x0a, 2, 8, 7, 0x10, 1, 0x18, 1];
        let told = [0, 0, 0, 0, 10, 0x5a, 3, 1, 2, 3, 0x5a, 3, 1, 2, 3];
        let mut said = Vec::new();
        put_settings(&mut said, &[]);
        put_frame(&mut said, kind::HEADERS, flag::END_HEADERS, STREAM, &[0x88]);
        let messages = [&created[..], &told, &told].concat();
        messages.chunks(9).for_each(|piece| put_frame(&mut said, kind::DATA, 0, STREAM, piece));
        for piece in [1, 7, said.len()] {
            assert_eq!(hear(&mut EtcdListener::new(1, b""), &said, piece), Heard { begun: 1, changes: 4 });
        }
    }

    #[test]
    fn changes_of_raftkv_are_counted_for_each_watch() {
        let mut listener = RaftkvListener::new(2, b"");
        let mut said = Vec::new();
        protocol::format::HelloReply::Accepted(protocol::format::Hello::client()).encode(&mut said);
        let change = Change { key: b"k", what: Happened::Removed(Index(3)) };
        for (request, changes) in [(1, vec![]), (2, vec![change]), (1, vec![change, change])] {
            let part = Part::Changes;
            Events { request: RequestId(request), revision: Index(3), part, changes }.encode(&mut said);
        }
        Events { request: RequestId(1), revision: Index(3), part: Part::First, changes: vec![change] }
            .encode(&mut said);
        assert_eq!(hear(&mut listener, &said, 11), Heard { begun: 2, changes: 3 });
    }
}
