//! The position of a watch, from which it resumes on another connection without losing or repeating an event.

use std::collections::VecDeque;
use std::time::Duration;

use protocol::reply::{Effect, Reason, Reply, ReplyBody, Status};
use protocol::request::{Request, RequestHeader};
use protocol::watch::{self, Change, Events, Happened, Part, Start};
use protocol::{ClusterId, Index, RequestId};

use super::{Event, Removal, WatchOptions};
use crate::client::owned;
use crate::denial::Denial;
use crate::error::{Cause, Error};

/// How long a node may be silent before its connection is abandoned. A healthy node sends a frame every second.
pub(crate) const SILENCE: Duration = Duration::from_secs(5);

/// How often a client that is in use asks for the cluster's members, so that it outlasts the nodes that it knows.
pub(crate) const MEMBERS_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Cursor {
    options: WatchOptions,
    /// The revision up to which all changes have been received. The revision belongs to `cluster`.
    position: Option<Index>,
    /// The number of events after `position` that were received, because a very large revision arrives in several frames.
    received: usize,
    /// The number of those events that the current connection has yet to repeat.
    repeated: usize,
    cluster: ClusterId,
}

impl Cursor {
    /// Creates the cursor of a watch whose start revision belongs to `cluster`, or to any for the id 0.
    pub(crate) fn new(options: WatchOptions, cluster: ClusterId) -> Self {
        Self { options, position: None, received: 0, repeated: 0, cluster }
    }

    /// Returns whether the watch needs the range's current keys, which can be requested only as a whole.
    pub(crate) fn is_resetting(&self) -> bool {
        self.position.is_none() && self.options.start == Start::State
    }

    /// Returns whether the watch has been served by another cluster than this one.
    fn is_of_another(&self, cluster: ClusterId) -> bool {
        ![ClusterId(0), cluster].contains(&self.cluster)
    }

    /// Returns the request that continues the watch at a node of `cluster`.
    pub(crate) fn resume(&mut self, cluster: ClusterId) -> Request<'_> {
        if self.is_of_another(cluster) {
            // The old cluster's revisions mean nothing in this cluster.
            self.restart();
        }
        self.cluster = cluster;
        let start = self.position.map_or(self.options.start, Start::After);
        self.received = if matches!(start, Start::After(_)) { self.received } else { 0 };
        self.repeated = self.received;
        let WatchOptions { from, to, keys_only, with_previous, .. } = &self.options;
        let cluster = if self.position.is_some() { cluster } else { ClusterId(0) };
        let watch = watch::Watch { from, to, start, cluster, keys_only: *keys_only };
        if *with_previous { Request::WatchWithPrevious(watch) } else { Request::Watch(watch) }
    }

    /// Appends the frame's events to `out`, except those that an earlier connection has delivered.
    pub(crate) fn take_events(&mut self, events: &Events<'_>, out: &mut VecDeque<Event>) {
        if events.part == Part::First {
            // If the connection is lost before all keys have arrived, the watch must request them again.
            self.restart();
            out.push_back(Event::Reset);
        }
        let repeated = self.repeated.min(events.changes.len());
        out.extend(events.changes[repeated..].iter().map(event));
        self.repeated -= repeated;
        self.received += events.changes.len() - repeated;
        if events.part == Part::Changes {
            self.position = Some(events.revision);
            self.received = self.repeated;
            // The caller may already have events of a later revision.
            if self.repeated == 0 {
                out.push_back(Event::Complete(events.revision));
            }
        }
    }

    /// Handles the reply with which the node at `address` has ended the watch. Fails if no node will serve the watch.
    pub(crate) fn take_end(&mut self, reply: &Reply<'_>, address: &str) -> Result<(), Error> {
        match reply.header.status {
            _ if Denial::of(reply.header.reason).is_some() => Err(Self::refusal(reply, address)),
            // The revision belongs to another cluster or to an abandoned log.
            Status::ViewExpired if reply.header.reason != Reason::HistoryOff => {
                self.restart();
                Ok(())
            }
            Status::NotExecuted | Status::Redirect => Ok(()),
            _ => Err(Self::refusal(reply, address)),
        }
    }

    /// Returns the error for a reply that has ended a watch.
    pub(crate) fn refusal(reply: &Reply<'_>, address: &str) -> Error {
        let message = if let ReplyBody::Message(text) = reply.body { text.to_owned() } else { String::new() };
        let (status, reason) = (reply.header.status, reply.header.reason);
        // Report a refusal without a reason as unsupported.
        let reason = if reason == Reason::None { Reason::Unsupported } else { reason };
        let error = Error::new(status, Effect::None, Cause::Answered, message);
        Error { reason, endpoint: Some(address.to_owned()), attempts: 1, ..error }
    }

    fn restart(&mut self) {
        self.position = None;
        self.options.start = Start::State;
        self.received = 0;
        self.repeated = 0;
    }
}

/// Returns the header of a request on a watch's connection. The deadline limits only the wait for the watch to begin.
pub(crate) fn header(request: RequestId) -> RequestHeader {
    RequestHeader { request, deadline_ms: 5_000, ..RequestHeader::default() }
}

/// Returns the delay before a watch tries again, after this many failures without an event.
pub(crate) fn reconnect_pause(failures: u32) -> Duration {
    Duration::from_millis(50) * failures.min(20)
}

fn event(change: &Change<'_>) -> Event {
    let key = change.key.to_vec();
    match &change.what {
        Happened::Written(versioned) => Event::Written { key, entry: owned(versioned) },
        Happened::Previous(versioned) => Event::Previous(owned(versioned)),
        removal => Event::Removed { key, revision: removal.revision(), why: Removal::of(removal) },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_part_of_a_revision_that_arrived_before_a_reconnection_is_not_delivered_again() {
        let mut watch = Cursor::new(WatchOptions::default(), ClusterId(0));
        let mut events = VecDeque::new();
        let frame = |part, revision, keys: &'static [u8]| {
            let changes = keys.chunks(1).map(|key| Change { key, what: Happened::Removed(Index(9)) }).collect();
            Events { request: RequestId(1), revision: Index(revision), part, changes }
        };
        watch.take_events(&frame(Part::Changes, 5, b""), &mut events);
        watch.take_events(&frame(Part::More, 8, b"abc"), &mut events);
        watch.resume(ClusterId(0));
        [frame(Part::Changes, 8, b""), frame(Part::More, 8, b"ab"), frame(Part::Changes, 9, b"cd")]
            .iter()
            .for_each(|frame| watch.take_events(frame, &mut events));
        let short = |event: &Event| match event {
            Event::Removed { key, .. } => key[0],
            _ => b'.',
        };
        assert_eq!(events.iter().map(short).collect::<Vec<_>>(), b".abcd.");
        assert_eq!((watch.position, watch.received), (Some(Index(9)), 0));
    }
}
