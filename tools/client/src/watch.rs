//! Watching a range of keys, on a connection of its own: it goes on where it was, at another node, when one is lost.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "this is where sockets and clocks are")]

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

use protocol::format::{negotiate, Hello, HelloReply};
use protocol::frame::{self, Frame};
use protocol::kind::Kind;
use protocol::reply::{Effect, Reason, Reply, ReplyBody, Status};
use protocol::request::{Request, RequestHeader};
use protocol::watch::{self, Change, Events, Happened, Part, Start};
use protocol::{ClusterId, Index, RequestId};

use crate::client::{owned, Entry};
use crate::error::{Cause, Error, More};

/// What is watched.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WatchOptions {
    /// First key, included.
    pub from: Vec<u8>,
    /// First key that is not included; empty = to the end.
    pub to: Vec<u8>,
    /// Where to begin.
    pub start: Start,
    /// Leave the values out.
    pub keys_only: bool,
}

/// What a watch tells.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// What was known of the range is void: all its keys follow, then [`Event::Complete`]. That begins a watch of the state, and may
    /// come whenever the changes since the last revision are not known any more.
    Reset,
    /// A key was written; after [`Event::Reset`]: it is there.
    Written {
        /// Which.
        key: Vec<u8>,
        /// Its value and history.
        entry: Entry,
    },
    /// A key is gone.
    Removed {
        /// Which.
        key: Vec<u8>,
        /// At this revision.
        revision: Index,
        /// Why.
        why: Removal,
    },
    /// All changes up to this revision were told.
    Complete(Index),
}

/// Why a key is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Removal {
    /// Somebody has removed it.
    Asked,
    /// Its time has passed.
    Expired,
    /// The session that owned it has ended.
    OwnerEnded,
}

/// A watch of a range. Blocks; nothing happens outside of its calls.
#[derive(Debug)]
pub struct Watch {
    endpoints: Vec<String>,
    /// The endpoint that is asked next.
    next: usize,
    options: WatchOptions,
    /// The revision up to which all was told, and whose it is.
    position: Option<Index>,
    cluster: ClusterId,
    link: Option<Link>,
    events: VecDeque<Event>,
    /// Connections since the last event that brought none.
    failures: u32,
    /// An endpoint belongs to another cluster than the one that was watched.
    met_another: bool,
    /// No connection is opened before this.
    not_before: Instant,
}

#[derive(Debug)]
struct Link {
    stream: TcpStream,
    input: Vec<u8>,
    heard: Instant,
    address: String,
}

const WATCH: RequestId = RequestId(1);
const STATUS: RequestId = RequestId(2);
/// A node says something once a second; one that is silent for so long is given up.
const SILENCE: Duration = Duration::from_secs(5);
const CONNECT: Duration = Duration::from_secs(1);
/// Before a node is asked again, for each that was asked in vain.
const PAUSE: Duration = Duration::from_millis(50);
const READ_BYTES: usize = 64 * 1024;
const FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Addresses that are remembered, those that nodes have named among them.
const ENDPOINTS_MAX: usize = 32;

impl Watch {
    /// A watch that asks these nodes, in this order; it connects with the first call of [`Watch::next`].
    ///
    /// Panics without an endpoint.
    pub fn new(endpoints: Vec<String>, options: WatchOptions) -> Self {
        assert!(!endpoints.is_empty(), "a watch needs an endpoint to start from");
        let (cluster, link, events) = (ClusterId(0), None, VecDeque::new());
        let not_before = Instant::now();
        Self {
            endpoints,
            next: 0,
            options,
            position: None,
            cluster,
            link,
            events,
            failures: 0,
            met_another: false,
            not_before,
        }
    }

    /// The next event; none if nothing has happened for so long. An error says that no node could be asked; the next call tries again
    /// and goes on where it was.
    pub fn next(&mut self, patience: Duration) -> Result<Option<Event>, Error> {
        let until = crate::driver::deadline(patience);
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
            if let Err(Ended::Refused(error)) = self.receive(left) {
                return Err(*error);
            }
        }
    }

    /// The revision up to which all was told: where another watch can go on.
    pub fn position(&self) -> Option<Index> {
        self.position
    }

    fn start(&self) -> Start {
        match (self.position, self.options.start) {
            (Some(position), _) => Start::After(position),
            (None, start) => start,
        }
    }

    /// Asks each endpoint once, and once more if all of them belong to another cluster now: one that was restored, as a rule.
    fn connect(&mut self, until: Instant) -> Result<(), Error> {
        let first = self.connect_to(until, false);
        if first.is_ok() || !self.met_another {
            return first;
        }
        self.connect_to(until, true)
    }

    fn connect_to(&mut self, until: Instant, may_change: bool) -> Result<(), Error> {
        self.met_another = false;
        let mut last = None;
        for _ in 0..self.endpoints.len() {
            let address = self.endpoints[self.next % self.endpoints.len()].clone();
            let patience = CONNECT.min(until.saturating_duration_since(Instant::now())).max(Duration::from_millis(10));
            match self.open(&address, patience, may_change) {
                Ok(link) => {
                    self.link = Some(link);
                    return Ok(());
                }
                Err(error) => last = Some(unreachable(&address, &error)),
            }
            self.next += 1;
        }
        Err(last.expect("there is an endpoint"))
    }

    fn open(&mut self, address: &str, patience: Duration, may_change: bool) -> io::Result<Link> {
        let mut failed = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
        for target in address.to_socket_addrs()? {
            match TcpStream::connect_timeout(&target, patience) {
                Ok(stream) => return self.greet(stream, address, patience, may_change),
                Err(error) => failed = error,
            }
        }
        Err(failed)
    }

    fn greet(&mut self, stream: TcpStream, address: &str, patience: Duration, may_change: bool) -> io::Result<Link> {
        stream.set_nodelay(true)?;
        stream.set_write_timeout(Some(patience))?;
        let mut link = Link { stream, input: Vec::new(), heard: Instant::now(), address: address.to_owned() };
        let mut out = Vec::new();
        Hello::client().encode(&mut out);
        link.stream.write_all(&out)?;
        let whole = link.frame(patience)?.ok_or(io::ErrorKind::TimedOut)?;
        let reply = HelloReply::decode(&link.frame_of(whole)?).map_err(io::Error::other)?;
        let HelloReply::Accepted(theirs) = reply else { return Err(io::Error::other("it refuses the connection")) };
        negotiate(&Hello::client(), &theirs).map_err(io::Error::other)?;
        link.input.drain(..whole);
        if theirs.cluster == ClusterId(0) {
            return Err(io::Error::other("it belongs to no cluster yet"));
        }
        if ![ClusterId(0), theirs.cluster].contains(&self.cluster) {
            if !may_change {
                self.met_another = true;
                return Err(io::Error::other("it belongs to another cluster"));
            }
            // Its revisions are others.
            (self.position, self.options.start) = (None, Start::State);
        }
        self.cluster = theirs.cluster;
        let WatchOptions { from, to, keys_only, .. } = &self.options;
        let cluster = if self.position.is_some() { self.cluster } else { ClusterId(0) };
        let watch = watch::Watch { from, to, start: self.start(), cluster, keys_only: *keys_only };
        out.clear();
        let header = |request| RequestHeader { request, deadline_ms: 5_000, ..RequestHeader::default() };
        Request::Watch(watch).encode(&header(WATCH), &mut out);
        // It names the other nodes.
        Request::Status.encode(&header(STATUS), &mut out);
        link.stream.write_all(&out)?;
        Ok(link)
    }

    /// Takes the next frame, if one comes in time.
    fn receive(&mut self, patience: Duration) -> Result<(), Ended> {
        let mut link = self.link.take().expect("it is connected");
        let whole = match link.frame(patience.min(SILENCE)) {
            Ok(Some(whole)) => whole,
            Ok(None) if link.heard.elapsed() < SILENCE => {
                self.link = Some(link);
                return Ok(());
            }
            Ok(None) | Err(_) => return Err(self.lost()),
        };
        let taken = link.frame_of(whole).map_err(|_| Ended::Lost).and_then(|frame| self.take(&frame, &link.address));
        match taken {
            Ok(()) => {
                link.input.drain(..whole);
                self.link = Some(link);
                Ok(())
            }
            Err(Ended::Lost) => Err(self.lost()),
            refused => refused,
        }
    }

    /// The node is gone: another one is asked.
    fn lost(&mut self) -> Ended {
        self.next += 1;
        self.not_before = Instant::now() + PAUSE * self.failures.min(20);
        self.failures = self.failures.saturating_add(1);
        Ended::Lost
    }

    fn take(&mut self, frame: &Frame<'_>, address: &str) -> Result<(), Ended> {
        if matches!(frame.kind(), Ok(Kind::Events)) {
            let events = Events::decode(frame).map_err(|_| Ended::Lost)?;
            self.take_events(&events);
            return Ok(());
        }
        let reply = Reply::decode(frame).map_err(|_| Ended::Lost)?;
        match (reply.header.request, &reply.body) {
            (STATUS, ReplyBody::Status(status)) => {
                for member in &status.members {
                    let is_new = !self.endpoints.contains(&member.client_address);
                    if is_new && self.endpoints.len() < ENDPOINTS_MAX && !member.client_address.is_empty() {
                        self.endpoints.push(member.client_address.clone());
                    }
                }
                Ok(())
            }
            (STATUS, _) => Ok(()),
            // The revision is another cluster's, or of a log that was given up: begin anew.
            _ if reply.header.status == Status::ViewExpired => {
                (self.position, self.options.start) = (None, Start::State);
                Err(Ended::Lost)
            }
            _ if matches!(reply.header.status, Status::NotExecuted | Status::Redirect) => Err(Ended::Lost),
            _ => Err(Ended::Refused(Box::new(refused(&reply, address)))),
        }
    }

    fn take_events(&mut self, events: &Events<'_>) {
        self.failures = 0;
        if events.part == Part::First {
            // Until it is complete again, a lost node means to begin anew.
            (self.position, self.options.start) = (None, Start::State);
            self.events.push_back(Event::Reset);
        }
        self.events.extend(events.changes.iter().map(event));
        if events.part == Part::Changes {
            self.position = Some(events.revision);
            self.events.push_back(Event::Complete(events.revision));
        }
    }
}

/// Why a connection has ended.
enum Ended {
    /// Another node may do.
    Lost,
    /// None will.
    Refused(Box<Error>),
}

impl Link {
    /// Waits until a whole frame is there, and tells its length; none: it does not come in time.
    fn frame(&mut self, patience: Duration) -> io::Result<Option<usize>> {
        let until = Instant::now() + patience;
        loop {
            let whole = frame::needed(&self.input, FRAME_BYTES_MAX).map_err(io::Error::other)?;
            let have = self.input.len();
            if have >= whole {
                return Ok(Some(whole));
            }
            let left = until.saturating_duration_since(Instant::now()).max(Duration::from_millis(1));
            self.stream.set_read_timeout(Some(left))?;
            self.input.resize(whole.max(have + READ_BYTES), 0);
            let read = self.stream.read(&mut self.input[have..]);
            self.input.truncate(have + *read.as_ref().unwrap_or(&0));
            match read {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(_) => self.heard = Instant::now(),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {
                    return Ok(None);
                }
                Err(error) => return Err(error),
            }
        }
    }

    fn frame_of(&self, whole: usize) -> io::Result<Frame<'_>> {
        let split = frame::split(&self.input[..whole], FRAME_BYTES_MAX).map_err(io::Error::other)?;
        split.map(|(frame, _)| frame).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }
}

fn event(change: &Change<'_>) -> Event {
    let key = change.key.to_vec();
    let why = match &change.what {
        Happened::Written(versioned) => return Event::Written { key, entry: owned(versioned) },
        Happened::Expired(_) => Removal::Expired,
        Happened::OwnerEnded(_) => Removal::OwnerEnded,
        _ => Removal::Asked,
    };
    Event::Removed { key, revision: change.what.revision(), why }
}

fn unreachable(address: &str, error: &io::Error) -> Error {
    Error {
        status: Status::NotExecuted,
        effect: Effect::None,
        cause: Cause::Unreachable,
        endpoint: Some(address.to_owned()),
        message: error.to_string(),
        ..Error::cannot_wait(error)
    }
}

fn refused(reply: &Reply<'_>, address: &str) -> Error {
    let message = if let ReplyBody::Message(text) = reply.body { text.to_owned() } else { String::new() };
    let (status, reason) = (reply.header.status, reply.header.reason);
    // A server that does not know watches says so of the kind.
    let reason = if reason == Reason::None { Reason::Unsupported } else { reason };
    Error {
        status,
        reason,
        effect: Effect::None,
        cause: Cause::Answered,
        leader: None,
        endpoint: Some(address.to_owned()),
        message,
        attempts: 1,
        more: More::Nothing,
    }
}
