//! Connections that open many watches on one key range and count the events they receive.

use std::collections::BTreeSet;

use client::Access;
use etcd_wire::messages::{WatchCreateRequest, WatchRequest, WatchResponse};
use net::grpc::{Channel, Method, path};
use protocol::RequestId;
use protocol::frame;
use protocol::kind::Kind;
use protocol::reply::Reply;
use protocol::request::{Request, RequestHeader};
use protocol::watch::{Part, Watch};

use super::raftkv::{FRAME_BYTES_MAX, Raftkv};
use super::{Dialect, ProtocolError};

/// Counts of the events that one connection has received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WatchCounts {
    /// Watches that have started.
    pub(crate) begun: u64,
    /// Changes, counted once for each watch that received them.
    pub(crate) changes: u64,
}

/// The client side of a watch protocol on one connection. Each watch covers the key `from` and all later keys.
pub(crate) trait Listener {
    /// Processes frames at the start of `input` and returns their length, or 0 if the first is incomplete.
    fn take(&mut self, input: &[u8], out: &mut Vec<u8>, counts: &mut WatchCounts) -> Result<usize, ProtocolError>;
}

/// Watches on raftkv: each watch is a separate request.
pub(crate) struct RaftkvListener {
    greeting: Raftkv,
    watches: u32,
    from: &'static [u8],
    begun: BTreeSet<u64>,
}

/// Offset of the `part` field in an events frame, after the request id and the revision.
const PART_AT: usize = 16;
/// Offset of the change count in an events frame, after the `part` field.
const CHANGES_AT: usize = 20;

impl RaftkvListener {
    pub(crate) fn new(watches: u32, from: &'static [u8], out: &mut Vec<u8>) -> Self {
        Self { greeting: Raftkv::new(&Access::default(), out), watches, from, begun: BTreeSet::new() }
    }
}

impl Listener for RaftkvListener {
    fn take(&mut self, input: &[u8], out: &mut Vec<u8>, counts: &mut WatchCounts) -> Result<usize, ProtocolError> {
        if !self.greeting.is_ready() {
            let bytes @ 1.. = self.greeting.take(input, out, &mut Vec::new())? else { return Ok(0) };
            for request in 1..=u64::from(self.watches) {
                let header = RequestHeader { request: RequestId(request), ..RequestHeader::default() };
                Request::Watch(Watch { from: self.from, ..Watch::default() }).encode(&header, out);
            }
            return Ok(bytes);
        }
        let split = frame::split(input, FRAME_BYTES_MAX).map_err(|error| ProtocolError(error.to_string()))?;
        let Some((frame, bytes)) = split else { return Ok(0) };
        if frame.kind() != Ok(Kind::Events) {
            let incoming = Reply::decode(&frame).map(|reply| format!("{:?}", reply.header));
            return Err(ProtocolError(format!(
                "the server closed a watch: {}",
                incoming.unwrap_or_else(|error| error.to_string())
            )));
        }
        let payload = frame.payload();
        let changes = payload.get(CHANGES_AT..).and_then(<[u8]>::first_chunk);
        let (Some(request), Some(changes)) = (payload.first_chunk(), changes) else {
            return Err(ProtocolError("truncated events frame".into()));
        };
        if self.begun.len() < self.watches as usize && self.begun.insert(u64::from_le_bytes(*request)) {
            counts.begun += 1;
        }
        // Count only changes, not the existing keys that the server sends when a watch is reset.
        if payload[PART_AT] == Part::Changes as u8 {
            counts.changes += u64::from(u32::from_le_bytes(*changes));
        }
        Ok(bytes)
    }
}

/// Watches on etcd: all watches of a connection share one streaming call.
pub(crate) struct EtcdListener(Channel<()>);

impl EtcdListener {
    pub(crate) fn new(watches: u32, from: &[u8], out: &mut Vec<u8>) -> Self {
        let mut channel = Channel::new(out);
        let stream = channel.open(&Method::new(path::WATCH, None), (), out);
        // A 0 byte means the start or the end of the key space.
        let from = if from.is_empty() { &[0] } else { from };
        let create = WatchCreateRequest::build(|create| create.key(from).range_end(&[0]));
        for _ in 0..watches {
            channel.send(stream, out, &mut |out| {
                WatchRequest::write(out).create_request(&create);
            });
        }
        Self(channel)
    }
}

impl Listener for EtcdListener {
    fn take(&mut self, input: &[u8], out: &mut Vec<u8>, counts: &mut WatchCounts) -> Result<usize, ProtocolError> {
        self.0.take_streamed(input, out, &mut |response| {
            let response = WatchResponse::decode(response)?;
            counts.begun += u64::from(response.created);
            counts.changes += response.events.count as u64;
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use protocol::Index;
    use protocol::watch::{Change, Events, Happened};

    use super::*;
    use net::http2::{flag, kind, put_frame, put_settings};

    /// The id of a connection's first stream.
    const STREAM: u32 = 1;

    /// Feeds `bytes` to the listener in chunks of `piece` bytes.
    fn feed(listener: &mut impl Listener, bytes: &[u8], piece: usize) -> WatchCounts {
        let (mut counts, mut input) = (WatchCounts::default(), Vec::new());
        for piece in bytes.chunks(piece) {
            input.extend_from_slice(piece);
            loop {
                let taken = listener.take(&input, &mut Vec::new(), &mut counts).expect("it makes sense");
                if taken == 0 {
                    break;
                }
                input.drain(..taken);
            }
        }
        assert!(input.is_empty());
        counts
    }

    #[test]
    fn changes_of_etcd_are_counted_however_they_arrive() {
        // First a header, the watch id and the created flag; then two events of three bytes each.
        let created = [0, 0, 0, 0, 8, 0x0a, 2, 8, 7, 0x10, 1, 0x18, 1];
        let delivered = [0, 0, 0, 0, 10, 0x5a, 3, 1, 2, 3, 0x5a, 3, 1, 2, 3];
        let mut incoming = Vec::new();
        put_settings(&mut incoming, &[]);
        put_frame(&mut incoming, kind::HEADERS, flag::END_HEADERS, STREAM, &[0x88]);
        let messages = [&created[..], &delivered, &delivered].concat();
        messages.chunks(9).for_each(|piece| put_frame(&mut incoming, kind::DATA, 0, STREAM, piece));
        for piece in [1, 7, incoming.len()] {
            let mut listener = EtcdListener::new(1, b"", &mut Vec::new());
            assert_eq!(feed(&mut listener, &incoming, piece), WatchCounts { begun: 1, changes: 4 });
        }
    }

    #[test]
    fn changes_of_raftkv_are_counted_for_each_watch() {
        let mut listener = RaftkvListener::new(2, b"", &mut Vec::new());
        let mut incoming = Vec::new();
        protocol::format::HelloReply::Accepted(protocol::format::Hello::client()).encode(&mut incoming);
        let change = Change { key: b"k", what: Happened::Removed(Index(3)) };
        for (request, changes) in [(1, vec![]), (2, vec![change]), (1, vec![change, change])] {
            let part = Part::Changes;
            Events { request: RequestId(request), revision: Index(3), part, changes }.encode(&mut incoming);
        }
        Events { request: RequestId(1), revision: Index(3), part: Part::First, changes: vec![change] }
            .encode(&mut incoming);
        assert_eq!(feed(&mut listener, &incoming, 11), WatchCounts { begun: 2, changes: 3 });
    }
}
