//! Watches a range of keys over a dedicated connection. If the connection is lost, the watch resumes on another node.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "this is where sockets and clocks are")]

use std::collections::VecDeque;
use std::io;
use std::time::{Duration, Instant};

use protocol::format::{Hello, HelloReply};
use protocol::frame::Frame;
use protocol::kind::Kind;
use protocol::reply::{Effect, Reason, Reply, ReplyBody, Status};
use protocol::request::{Request, RequestHeader};
use protocol::watch::{self, Change, Events, Happened, Part, Start};
use protocol::{ClusterId, Index, RequestId};

use crate::access::Access;
use crate::address::socket_path;
use crate::blocking::Connection;
use crate::client::{owned, Entry};
use crate::denial::{Denial, Denied};
use crate::error::{Cause, Error};

/// The range and options of a watch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WatchOptions {
    /// The start of the range, inclusive.
    pub from: Vec<u8>,
    /// The end of the range, exclusive. Empty means unbounded.
    pub to: Vec<u8>,
    /// The starting point.
    pub start: Start,
    /// Whether to omit the values.
    pub keys_only: bool,
    /// Whether to announce each change of an existing key with [`Event::Previous`]. Needs history.
    pub with_previous: bool,
}

/// An event from a [`Watch`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// Discard any local copy of the range: all current keys follow, then [`Event::Complete`]. A watch with [`Start::State`] begins with
    /// this event. Any watch also gets a reset if the node no longer has the changes since the watch's last revision.
    Reset,
    /// A key was written. During a reset, this event also lists each existing key.
    Written {
        /// The key.
        key: Vec<u8>,
        /// The key's value and revisions.
        entry: Entry,
    },
    /// A key was removed.
    Removed {
        /// The key.
        key: Vec<u8>,
        /// The revision of the removal.
        revision: Index,
        /// The cause of the removal.
        why: Removal,
    },
    /// The value that the next event replaces or removes: see [`WatchOptions::with_previous`]. There are no such events during a reset.
    Previous(Entry),
    /// All changes up to this revision have been delivered.
    Complete(Index),
}

/// The cause of a key's removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Removal {
    /// A client removed the key.
    Asked,
    /// The key expired.
    Expired,
    /// The lease that owned the key expired or was closed.
    OwnerEnded,
}

impl Removal {
    pub(crate) fn of(removal: &Happened<'_>) -> Removal {
        match removal {
            Happened::Expired(_) => Removal::Expired,
            Happened::OwnerEnded(_) => Removal::OwnerEnded,
            _ => Removal::Asked,
        }
    }
}

/// A blocking watch on a range of keys. All I/O happens inside [`Watch::next`].
#[derive(Debug)]
pub struct Watch {
    endpoints: Vec<String>,
    access: Access,
    /// The endpoint that last served the watch. While this endpoint is merely unreachable, the watch keeps waiting for it, and does not
    /// fail when another endpoint denies access.
    served_by: Option<String>,
    /// The index of the next endpoint to try.
    next: usize,
    options: WatchOptions,
    /// The revision up to which all changes have been received. The revision belongs to `cluster`.
    position: Option<Index>,
    /// The number of events after `position` that were received, because a very large revision arrives in several frames.
    received: usize,
    /// The number of those events that the current connection has yet to repeat.
    repeated: usize,
    cluster: ClusterId,
    link: Option<Link>,
    events: VecDeque<Event>,
    /// The number of connections lost since the last event, which determines the backoff.
    failures: u32,
    /// Whether an endpoint reported a different cluster than the one being watched.
    met_another: bool,
    /// The earliest time for the next connection attempt.
    not_before: Instant,
}

#[derive(Debug)]
struct Link {
    connection: Connection,
    address: String,
}

const WATCH: RequestId = RequestId(1);
const STATUS: RequestId = RequestId(2);
/// How long a node may be silent before its connection is abandoned. A healthy node sends a frame every second.
const SILENCE: Duration = Duration::from_secs(5);
const CONNECT: Duration = Duration::from_secs(1);
/// The reconnect delay per failed connection.
const PAUSE: Duration = Duration::from_millis(50);
/// The maximum number of endpoints, including those reported by nodes.
const ENDPOINTS_MAX: usize = 32;

impl Watch {
    /// Creates a watch that tries these nodes in order. The first call to [`Watch::next`] connects.
    ///
    /// Panics if `endpoints` is empty.
    pub fn new(endpoints: Vec<String>, options: WatchOptions) -> Self {
        Self::with_access(endpoints, options, Access::default())
    }

    /// Like [`Watch::new`], but with TLS or a login. When [`Watch::next`] connects, it may exceed its timeout by the duration of the
    /// handshake and login.
    pub fn with_access(endpoints: Vec<String>, options: WatchOptions, access: Access) -> Self {
        assert!(!endpoints.is_empty(), "a watch needs an endpoint to start from");
        let (cluster, link, events) = (ClusterId(0), None, VecDeque::new());
        let not_before = Instant::now();
        Self {
            endpoints,
            access,
            served_by: None,
            next: 0,
            options,
            position: None,
            received: 0,
            repeated: 0,
            cluster,
            link,
            events,
            failures: 0,
            met_another: false,
            not_before,
        }
    }

    /// Returns the next event, or `None` if no event arrives within `timeout`. An error means that no node could serve the watch. The
    /// next call tries again and resumes at the same position.
    pub fn next(&mut self, timeout: Duration) -> Result<Option<Event>, Error> {
        let until = crate::driver::deadline(timeout);
        loop {
            if let Some(event) = self.events.pop_front() {
                return Ok(Some(event));
            }
            if self.link.is_none() {
                let pause = self.not_before.min(until).saturating_duration_since(Instant::now());
                std::thread::sleep(pause);
                if !pause.is_zero() {
                    continue;
                }
                self.connect(until)?;
            }
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(None);
            }
            if let Err(CloseReason::Refused(error)) = self.receive(left) {
                return Err(*error);
            }
        }
    }

    /// Returns the revision up to which all changes have been received. Another watch can resume from there with [`Start::After`].
    pub fn position(&self) -> Option<Index> {
        self.position
    }

    /// Tries each endpoint once, accepting only the cluster being watched. If all fail and some endpoint belongs to another cluster, usually
    /// one restored from a backup, tries the endpoints again and accepts any cluster.
    fn connect(&mut self, until: Instant) -> Result<(), Error> {
        let first = self.connect_to(until, false);
        if first.is_ok() || !self.met_another {
            return first;
        }
        self.connect_to(until, true)
    }

    fn connect_to(&mut self, until: Instant, may_change: bool) -> Result<(), Error> {
        self.met_another = false;
        let (mut last, mut denial, mut may_return) = (None, None, false);
        for _ in 0..self.endpoints.len() {
            let address = self.endpoints[self.next % self.endpoints.len()].clone();
            let timeout = CONNECT.min(until.saturating_duration_since(Instant::now())).max(Duration::from_millis(10));
            // TLS and logins get the full connect timeout. Otherwise a caller with short timeouts would abort every handshake.
            let timeout = if self.access.tls().is_some() || self.access.user().is_some() { CONNECT } else { timeout };
            match self.open(&address, timeout, may_change) {
                Ok(link) => {
                    (self.link, self.served_by) = (Some(link), Some(address));
                    return Ok(());
                }
                Err(error) => {
                    let failed = Error::unreachable(&address, error.to_string());
                    match Denied::within(&error).filter(|denied| !denied.is_guess || self.served_by.is_none()) {
                        Some(denied) => denial = Some(failed.denied(denied)),
                        None => {
                            may_return |= self.served_by == Some(address);
                            last = Some(failed);
                        }
                    }
                }
            }
            self.next += 1;
        }
        Err(denial.filter(|_| !may_return).or(last).expect("there is an endpoint"))
    }

    fn open(&mut self, address: &str, timeout: Duration, may_change: bool) -> io::Result<Link> {
        let (mut connection, reply) = Connection::open(address, &self.access, &Hello::client(), timeout)?;
        let HelloReply::Accepted(theirs) = reply else { return Err(io::Error::other("it refuses the connection")) };
        if theirs.cluster == ClusterId(0) {
            return Err(io::Error::other("it belongs to no cluster yet"));
        }
        if ![ClusterId(0), theirs.cluster].contains(&self.cluster) {
            if !may_change {
                self.met_another = true;
                return Err(io::Error::other("it belongs to another cluster"));
            }
            // The old cluster's revisions mean nothing in this cluster.
            (self.position, self.options.start) = (None, Start::State);
        }
        self.cluster = theirs.cluster;
        let WatchOptions { from, to, keys_only, with_previous, .. } = &self.options;
        let cluster = if self.position.is_some() { self.cluster } else { ClusterId(0) };
        let start = self.position.map_or(self.options.start, Start::After);
        self.received = if matches!(start, Start::After(_)) { self.received } else { 0 };
        self.repeated = self.received;
        let watch = watch::Watch { from, to, start, cluster, keys_only: *keys_only };
        let mut out = Vec::new();
        let header = |request| RequestHeader { request, deadline_ms: 5_000, ..RequestHeader::default() };
        let request = if *with_previous { Request::WatchWithPrevious(watch) } else { Request::Watch(watch) };
        request.encode(&header(WATCH), &mut out);
        // The status lists the addresses of the other nodes.
        Request::Status.encode(&header(STATUS), &mut out);
        connection.send(&out)?;
        Ok(Link { connection, address: address.to_owned() })
    }

    /// Processes the next frame, if one arrives in time.
    fn receive(&mut self, timeout: Duration) -> Result<(), CloseReason> {
        let mut link = self.link.take().expect("it is connected");
        let received = link.connection.receive(timeout.min(SILENCE));
        let taken = match received.map(|frame| self.take(&frame, &link.address)) {
            Ok(taken) => taken,
            Err(error) if error.kind() == io::ErrorKind::TimedOut && link.connection.silence() < SILENCE => Ok(()),
            Err(_) => Err(CloseReason::Lost),
        };
        match taken {
            Ok(()) => {
                self.link = Some(link);
                Ok(())
            }
            Err(CloseReason::Lost) => Err(self.lost()),
            refused => refused,
        }
    }

    /// Moves on to the next endpoint, with backoff, after a connection was lost.
    fn lost(&mut self) -> CloseReason {
        self.next += 1;
        self.not_before = Instant::now() + PAUSE * self.failures.min(20);
        self.failures = self.failures.saturating_add(1);
        CloseReason::Lost
    }

    fn take(&mut self, frame: &Frame<'_>, address: &str) -> Result<(), CloseReason> {
        if matches!(frame.kind(), Ok(Kind::Events)) {
            let events = Events::decode(frame).map_err(|_| CloseReason::Lost)?;
            self.take_events(&events);
            return Ok(());
        }
        let reply = Reply::decode(frame).map_err(|_| CloseReason::Lost)?;
        match (reply.header.request, &reply.body) {
            (STATUS, ReplyBody::Status(status)) => {
                for member in &status.members {
                    let is_new = !self.endpoints.contains(&member.client_address);
                    let is_tcp = !member.client_address.is_empty() && socket_path(&member.client_address).is_none();
                    if is_new && is_tcp && self.endpoints.len() < ENDPOINTS_MAX {
                        self.endpoints.push(member.client_address.clone());
                    }
                }
                Ok(())
            }
            (STATUS, _) => Ok(()),
            _ if Denial::of(reply.header.reason).is_some() => {
                Err(CloseReason::Refused(Box::new(refused(&reply, address))))
            }
            // The revision belongs to another cluster or to an abandoned log: restart from the current state.
            _ if reply.header.status == Status::ViewExpired && reply.header.reason != Reason::HistoryOff => {
                (self.position, self.options.start) = (None, Start::State);
                Err(CloseReason::Lost)
            }
            _ if matches!(reply.header.status, Status::NotExecuted | Status::Redirect) => Err(CloseReason::Lost),
            _ => Err(CloseReason::Refused(Box::new(refused(&reply, address)))),
        }
    }

    fn take_events(&mut self, events: &Events<'_>) {
        self.failures = 0;
        if events.part == Part::First {
            // If the connection is lost before all keys have arrived, the watch must request them again.
            (self.position, self.options.start) = (None, Start::State);
            (self.received, self.repeated) = (0, 0);
            self.events.push_back(Event::Reset);
        }
        let repeated = self.repeated.min(events.changes.len());
        self.events.extend(events.changes[repeated..].iter().map(event));
        self.repeated -= repeated;
        self.received += events.changes.len() - repeated;
        if events.part == Part::Changes {
            (self.position, self.received) = (Some(events.revision), self.repeated);
            // The caller may already have events of a later revision.
            if self.repeated == 0 {
                self.events.push_back(Event::Complete(events.revision));
            }
        }
    }
}

/// The reason why a watch's connection closed.
enum CloseReason {
    /// Another node may be able to serve the watch.
    Lost,
    /// No node will serve the watch.
    Refused(Box<Error>),
}

fn event(change: &Change<'_>) -> Event {
    let key = change.key.to_vec();
    match &change.what {
        Happened::Written(versioned) => Event::Written { key, entry: owned(versioned) },
        Happened::Previous(versioned) => Event::Previous(owned(versioned)),
        removal => Event::Removed { key, revision: removal.revision(), why: Removal::of(removal) },
    }
}

fn refused(reply: &Reply<'_>, address: &str) -> Error {
    let message = if let ReplyBody::Message(text) = reply.body { text.to_owned() } else { String::new() };
    let (status, reason) = (reply.header.status, reply.header.reason);
    // Report a refusal without a reason as unsupported. A server that predates watches reports an unknown kind instead.
    let reason = if reason == Reason::None { Reason::Unsupported } else { reason };
    let error = Error::new(status, Effect::None, Cause::Answered, message);
    Error { reason, endpoint: Some(address.to_owned()), attempts: 1, ..error }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_part_of_a_revision_that_arrived_before_a_reconnection_is_not_delivered_again() {
        let mut watch = Watch::new(vec!["unused:1".to_owned()], WatchOptions::default());
        let frame = |part, revision, keys: &'static [u8]| {
            let changes = keys.chunks(1).map(|key| Change { key, what: Happened::Removed(Index(9)) }).collect();
            Events { request: WATCH, revision: Index(revision), part, changes }
        };
        watch.take_events(&frame(Part::Changes, 5, b""));
        watch.take_events(&frame(Part::More, 8, b"abc"));
        watch.repeated = watch.received; // as a new connection does
        [frame(Part::Changes, 8, b""), frame(Part::More, 8, b"ab"), frame(Part::Changes, 9, b"cd")]
            .iter()
            .for_each(|frame| watch.take_events(frame));
        let short = |event: &Event| match event {
            Event::Removed { key, .. } => key[0],
            _ => b'.',
        };
        assert_eq!(watch.events.iter().map(short).collect::<Vec<_>>(), b".abcd.");
        assert_eq!((watch.position(), watch.received), (Some(Index(9)), 0));
    }
}
