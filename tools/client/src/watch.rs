//! Watches a range of keys over a dedicated connection. If the connection is lost, the watch resumes on another node.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "this is where sockets and clocks are")]

mod cursor;

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::time::{Duration, Instant};

use protocol::format::{Hello, HelloReply};
use protocol::frame::Frame;
use protocol::kind::Kind;
use protocol::reply::{Reply, ReplyBody};
use protocol::request::Request;
use protocol::watch::{Events, Happened, Start};
use protocol::{ClusterId, Index, RequestId};

use crate::access::Access;
use crate::address::{check_some_endpoint, socket_path};
use crate::blocking::Connection;
use crate::client::Entry;
use crate::denial::Denied;
use crate::error::Error;
use crate::reachability;
use crate::text::{Text, debug_with_text};
pub(crate) use cursor::{Cursor, MEMBERS_INTERVAL, SILENCE, header, reconnect_pause};

/// The range and options of a watch.
#[derive(Clone, Default, PartialEq, Eq)]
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

debug_with_text!(WatchOptions { from as Text, to as Text, start, keys_only, with_previous });

/// An event from a [`Watch`].
#[derive(Clone, PartialEq, Eq)]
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

impl WatchOptions {
    /// Returns the options for learning which keys of a range change after `revision`.
    pub(crate) fn of_keys_after(from: Vec<u8>, to: Vec<u8>, revision: Index) -> Self {
        Self { from, to, start: Start::After(revision), keys_only: true, with_previous: false }
    }
}

impl fmt::Debug for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reset => f.write_str("Reset"),
            Self::Written { key, entry } => {
                f.debug_struct("Written").field("key", &Text(key)).field("entry", entry).finish()
            }
            Self::Removed { key, revision, why } => f
                .debug_struct("Removed")
                .field("key", &Text(key))
                .field("revision", revision)
                .field("why", why)
                .finish(),
            Self::Previous(entry) => f.debug_tuple("Previous").field(entry).finish(),
            Self::Complete(revision) => f.debug_tuple("Complete").field(revision).finish(),
        }
    }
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
    cursor: Cursor,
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
    /// The time of the next request for the status, which lists the addresses of the other nodes.
    members_due: Instant,
}

const WATCH: RequestId = RequestId(1);
const STATUS: RequestId = RequestId(2);
const CONNECT: Duration = Duration::from_secs(1);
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
        let not_before = Instant::now();
        Self {
            endpoints,
            access,
            served_by: None,
            next: 0,
            cursor: Cursor::new(options),
            link: None,
            events: VecDeque::new(),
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
        self.cursor.position()
    }

    /// Tries each endpoint once, accepting only the cluster being watched. If all fail and some endpoint belongs to another cluster, usually
    /// one restored from a backup, tries the endpoints again and accepts any cluster.
    fn connect(&mut self, until: Instant) -> Result<(), Error> {
        check_some_endpoint(&self.endpoints).map_err(Error::invalid)?;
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
        if self.cursor.is_of_another(theirs.cluster) && !may_change {
            self.met_another = true;
            return Err(io::Error::other("it belongs to another cluster"));
        }
        let mut out = Vec::new();
        self.cursor.resume(theirs.cluster).encode(&header(WATCH), &mut out);
        connection.send(&out)?;
        let mut link = Link { connection, address: address.to_owned(), members_due: Instant::now() };
        link.ask_for_members()?;
        Ok(link)
    }

    /// Processes the next frame, if one arrives in time.
    fn receive(&mut self, timeout: Duration) -> Result<(), CloseReason> {
        let mut link = self.link.take().expect("it is connected");
        // If the connection is broken, the read finds that out after the events that have arrived.
        let _ = link.ask_for_members();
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
            Err(CloseReason::Lost) => {
                reachability::lost(&link.address, "it no longer serves the watch");
                Err(self.lost())
            }
            refused => refused,
        }
    }

    /// Moves on to the next endpoint, with backoff, after a connection was lost.
    fn lost(&mut self) -> CloseReason {
        self.next += 1;
        self.not_before = Instant::now() + reconnect_pause(self.failures);
        self.failures = self.failures.saturating_add(1);
        CloseReason::Lost
    }

    fn take(&mut self, frame: &Frame<'_>, address: &str) -> Result<(), CloseReason> {
        if matches!(frame.kind(), Ok(Kind::Events)) {
            let events = Events::decode(frame).map_err(|_| CloseReason::Lost)?;
            self.failures = 0;
            self.cursor.take_events(&events, &mut self.events);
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
            _ => match self.cursor.take_end(&reply, address) {
                Ok(()) => Err(CloseReason::Lost),
                Err(error) => Err(CloseReason::Refused(Box::new(error))),
            },
        }
    }
}

impl Link {
    /// Requests the status if that is due.
    fn ask_for_members(&mut self) -> io::Result<()> {
        let now = Instant::now();
        if now < self.members_due {
            return Ok(());
        }
        self.members_due = now + MEMBERS_INTERVAL;
        let mut out = Vec::new();
        Request::Status.encode(&header(STATUS), &mut out);
        self.connection.send(&out)
    }
}

/// The reason why a watch's connection closed.
enum CloseReason {
    /// Another node may be able to serve the watch.
    Lost,
    /// No node will serve the watch.
    Refused(Box<Error>),
}
