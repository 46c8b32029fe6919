//! The watches of one client, which share as few connections as the nodes allow.
//!
//! A watch that loses its node waits for a place on another connection, and resumes from its [`Cursor`]. A watch whose
//! task does not read is cancelled at the node, so that its connection keeps flowing, and resumes in the same way.
//!
//! A reset cannot be resumed. If its keys arrive faster than they are read, cancelling would restart it for ever. Such a
//! watch gets a connection for itself until the reset is complete, and pauses by not reading the socket.

mod connection;
mod dialer;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::task::Waker;
use std::time::Duration;

use mio::Registry;
use protocol::reply::{NodeStatus, Reason, Reply, ReplyBody};
use protocol::{ClusterId, RequestId};
use slab::Slab;

use super::closed;
use super::feed::{Feed, Reader};
use crate::clock::uptime;
use crate::driver::Driver;
use crate::error::Error;
use crate::limits::{FRAME_BYTES_MAX, READ_BYTES_PER_TURN_MAX};
use crate::link::{Arrived, Link};
use crate::reachability;
use crate::watch::{Cursor, Event, SILENCE, reconnect_pause};
use connection::{Connection, Sharing};
use dialer::{Dialer, Dialled};

/// How often a new watch is refused for lack of capacity before it fails. These attempts take about ten seconds.
const REFUSALS_MAX: u32 = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WatchId(pub(super) u64);

pub(super) enum Command {
    Start(WatchId, Cursor, Feed),
    /// The task has read enough of a full watch, or reads on after an interruption.
    Resume(WatchId),
    Stop(WatchId),
    /// The client has been closed, which ends all watches, now and from now on.
    Close,
}

pub(super) struct Watches {
    dialer: Dialer,
    /// The poll token of connection 0.
    first_token: mio::Token,
    connections: Slab<Connection>,
    all: BTreeMap<WatchId, Watch>,
    /// The watches that wait for a place, each with the time from which it may have one. The second set has those that
    /// need a whole connection.
    waiting: [BTreeSet<(Duration, WatchId)>; 2],
    /// The events of the frame that is being read.
    events: VecDeque<Event>,
    /// The newest status that a node has sent, until it is taken.
    status: Option<Box<NodeStatus>>,
    /// Whether the log says that the watches wait for a node.
    is_wait_logged: bool,
    is_closed: bool,
}

struct Watch {
    cursor: Cursor,
    feed: Feed,
    state: WatchState,
    /// Whether the last reset did not fit into the feed, and has not been completed since.
    needs_whole: bool,
    /// Whether the task has received an [`Event::Complete`] for all its events.
    is_complete: bool,
    has_begun: bool,
    /// The number of times that a node has ended the watch since its last frame.
    failures: u32,
}

#[derive(Clone, Copy)]
enum WatchState {
    /// The watch is in `waiting` with this time.
    Waiting(Duration),
    Paused,
    On {
        connection: usize,
        request: RequestId,
    },
}

impl Watches {
    pub(super) fn new(driver: Driver, first_token: mio::Token) -> Self {
        Self {
            dialer: Dialer::new(driver),
            first_token,
            connections: Slab::new(),
            all: BTreeMap::new(),
            waiting: Default::default(),
            events: VecDeque::new(),
            status: None,
            is_wait_logged: false,
            is_closed: false,
        }
    }

    pub(super) fn take_command(&mut self, command: Command) {
        match command {
            Command::Start(.., feed) if self.is_closed => feed.fail(closed()),
            Command::Start(id, cursor, feed) => {
                let state = WatchState::Paused;
                let watch = Watch {
                    cursor,
                    feed,
                    state,
                    needs_whole: false,
                    is_complete: false,
                    has_begun: false,
                    failures: 0,
                };
                self.all.insert(id, watch);
                self.wait(id, Duration::ZERO);
            }
            Command::Resume(id) => match self.all.get(&id).map(|watch| watch.state) {
                Some(WatchState::Paused) => self.wait(id, Duration::ZERO),
                Some(WatchState::On { connection, .. }) if self.connections[connection].sharing == Sharing::Blocked => {
                    self.connections[connection].sharing = Sharing::Reserved;
                    self.connections[connection].last_received = uptime();
                }
                _ => {}
            },
            Command::Stop(id) => drop(self.stop(id)),
            Command::Close => {
                self.is_closed = true;
                while let Some(feed) = self.all.keys().next().copied().and_then(|id| self.stop(id)) {
                    feed.fail(closed());
                }
            }
        }
    }

    pub(super) fn take_event(&mut self, event: &mio::event::Event, registry: &Registry) {
        let Some(key) = event.token().0.checked_sub(self.first_token.0) else {
            return self.dialer.take_event(event, registry);
        };
        let Some(connection) = self.connections.get_mut(key) else { return };
        connection.link.take_event(event);
        connection.is_readable = true;
        // A large frame on a slow link is not silence.
        if event.is_readable() {
            connection.last_received = uptime();
        }
    }

    pub(super) fn take_names(&mut self, registry: &Registry) {
        self.dialer.driver.take_names(registry);
    }

    pub(super) fn learn_members(&mut self, status: &NodeStatus) {
        self.dialer.driver.learn_members(status);
    }

    pub(super) fn has_reached(&self) -> bool {
        self.dialer.driver.has_reached()
    }

    pub(super) fn is_any_open(&self) -> bool {
        !self.connections.is_empty()
    }

    pub(super) fn take_status(&mut self) -> Option<Box<NodeStatus>> {
        self.status.take()
    }

    /// Reads events, places the waiting watches, and opens and closes connections. Returns the time until the next call.
    /// `has_reached` says whether any connection of the client has ever opened.
    pub(super) fn advance(
        &mut self,
        now: Duration,
        has_reached: bool,
        registry: &Registry,
        wakers: &mut Vec<Waker>,
    ) -> Duration {
        self.take_dialled(now, has_reached, registry, wakers);
        for key in 0..self.connections.capacity() {
            if self.connections.contains(key) && !self.serve(key, now, wakers) {
                self.close(key, now, wakers);
            }
        }
        let needs_connection = !self.place_waiting(false, now) | !self.place_waiting(true, now);
        let mut timeout = self.dialer.advance(needs_connection, now, registry);
        for (_, connection) in
            self.connections.iter_mut().filter(|(_, connection)| connection.sharing != Sharing::Blocked)
        {
            connection.ask_for_members(now);
            // The next turn finds out what is wrong with a connection that cannot be written.
            connection.is_readable |= connection.link.flush().is_err();
            let silent_at = if connection.is_readable { now } else { connection.last_received + SILENCE };
            timeout = timeout.min(silent_at.saturating_sub(now));
        }
        let later = self.waiting.iter().filter_map(|waiting| waiting.first()).filter(|(time, _)| *time > now);
        later.map(|(time, _)| *time - now).fold(timeout, Duration::min)
    }

    fn take_dialled(&mut self, now: Duration, has_reached: bool, registry: &Registry, wakers: &mut Vec<Waker>) {
        match self.dialer.take_result(now) {
            Some(Dialled::Open(link, status)) => {
                self.is_wait_logged = false;
                self.add(link, status.cluster, now, registry);
                self.status = Some(status);
            }
            Some(Dialled::Unserved(error)) => {
                if !self.all.is_empty() && !std::mem::replace(&mut self.is_wait_logged, true) {
                    log::warn!("the watches are waiting for a node: {error}");
                }
                for (_, id) in self.waiting.iter().flatten() {
                    self.all[id].feed.report_outage(&error, has_reached, wakers);
                }
            }
            Some(Dialled::Refused(error)) => self.fail_waiting(&error, wakers),
            None => {}
        }
    }

    fn add(&mut self, mut link: Link, cluster: ClusterId, now: Duration, registry: &Registry) {
        let entry = self.connections.vacant_entry();
        let endpoint = link.id().endpoint;
        match link.reregister(registry, mio::Token(self.first_token.0 + entry.key())) {
            Ok(()) => {
                let address = self.dialer.driver.address(endpoint).to_owned();
                entry.insert(Connection::new(link, address, cluster, now));
            }
            Err(_) => self.dialer.failed(endpoint, now),
        }
    }

    /// Reads a connection's frames. Returns `false` if the connection is broken, silent or no longer of use. An empty
    /// connection stays until it counts as silent, because the waits of locks and queues come in quick succession.
    fn serve(&mut self, key: usize, now: Duration, wakers: &mut Vec<Waker>) -> bool {
        let enough = self.connections[key].link.received_bytes() + READ_BYTES_PER_TURN_MAX;
        while self.connections[key].link.received_bytes() < enough {
            let connection = &mut self.connections[key];
            if !connection.is_readable || connection.sharing == Sharing::Blocked {
                break;
            }
            if !self.take_frame(key, now, wakers) {
                return false;
            }
        }
        let connection = &self.connections[key];
        match connection.sharing {
            Sharing::Blocked => true,
            Sharing::Draining if connection.watches().next().is_none() => false,
            _ => connection.is_readable || now < connection.last_received + SILENCE,
        }
    }

    fn take_frame(&mut self, key: usize, now: Duration, wakers: &mut Vec<Waker>) -> bool {
        let connection = &mut self.connections[key];
        let endpoint = connection.link.id().endpoint;
        match connection.link.next(FRAME_BYTES_MAX) {
            Ok(Arrived::Nothing) => connection.is_readable = false,
            Ok(Arrived::Events(events)) => {
                let request = events.request;
                let Some(id) = connection.registrations.begin(request) else {
                    // A watch that was stopped before it began can be cancelled only now.
                    connection.cancel(request);
                    return true;
                };
                let watch = self.all.get_mut(&id).expect("a stopped watch is cancelled");
                watch.cursor.take_events(&events, &mut self.events);
                self.dialer.succeeded();
                let is_full = watch.deliver(&mut self.events, wakers);
                watch.regulate(is_full, connection, request);
            }
            Ok(Arrived::Reply(Reply { body: ReplyBody::Status(status), .. })) => self.status = Some(status),
            Ok(Arrived::Reply(reply)) => {
                let Some(id) = connection.registrations.end(reply.header.request) else { return true };
                let watch = self.all.get_mut(&id).expect("a stopped watch is cancelled");
                match watch.take_end(&reply, &connection.address) {
                    Ok(pause) => {
                        watch.feed.set_connected(false, wakers);
                        let address = connection.address.escape_debug();
                        log::debug!("the node at {address} has ended a watch: {}", reply.header.reason);
                        if std::mem::replace(&mut connection.sharing, Sharing::Draining) != Sharing::Draining {
                            self.dialer.failed(endpoint, now);
                        }
                        self.wait(id, now + pause);
                    }
                    Err(error) => {
                        if connection.sharing == Sharing::Reserved {
                            connection.sharing = Sharing::Open;
                        }
                        self.fail(id, error, wakers);
                    }
                }
            }
            Ok(Arrived::LoggingIn | Arrived::Welcome(_)) | Err(_) => return false,
        }
        true
    }

    fn close(&mut self, key: usize, now: Duration, wakers: &mut Vec<Waker>) {
        let connection = self.connections.remove(key);
        if connection.watches().next().is_some() {
            reachability::lost(&connection.address, "it no longer serves the watches");
            self.dialer.failed(connection.link.id().endpoint, now);
        }
        for id in connection.watches() {
            self.all[&id].feed.set_connected(false, wakers);
            self.wait(id, now);
        }
    }

    /// Starts the waiting watches of one kind whose time has come. Returns `false` if they need another connection.
    fn place_waiting(&mut self, needs_whole: bool, now: Duration) -> bool {
        let waiting = &mut self.waiting[usize::from(needs_whole)];
        while let Some(&(_, id)) = waiting.first().filter(|(time, _)| *time <= now) {
            let admitting = self.connections.iter_mut().find(|(_, connection)| connection.admits(needs_whole));
            let Some((key, connection)) = admitting else { return false };
            waiting.pop_first();
            let watch = self.all.get_mut(&id).expect("a stopped watch does not wait");
            watch.state = WatchState::On { connection: key, request: connection.start(id, &mut watch.cursor, now) };
            if needs_whole {
                connection.sharing = Sharing::Reserved;
            }
        }
        true
    }

    /// Makes a watch that is on no connection wait for a place from `time` on.
    fn wait(&mut self, id: WatchId, time: Duration) {
        let watch = self.all.get_mut(&id).expect("only a known watch waits");
        watch.state = WatchState::Waiting(time);
        self.waiting[usize::from(watch.needs_whole)].insert((time, id));
    }

    /// Forgets a watch, and cancels it at its node.
    fn stop(&mut self, id: WatchId) -> Option<Feed> {
        let watch = self.all.remove(&id)?;
        match watch.state {
            WatchState::Waiting(time) => drop(self.waiting[usize::from(watch.needs_whole)].remove(&(time, id))),
            WatchState::On { connection, request } => self.connections[connection].cancel(request),
            WatchState::Paused => {}
        }
        Some(watch.feed)
    }

    fn fail_waiting(&mut self, error: &Error, wakers: &mut Vec<Waker>) {
        for (_, id) in std::mem::take(&mut self.waiting).into_iter().flatten() {
            self.fail(id, error.clone(), wakers);
        }
    }

    /// Ends a watch that no node will serve. A blocking watch only pauses, because its next call tries again.
    fn fail(&mut self, id: WatchId, error: Error, wakers: &mut Vec<Waker>) {
        let watch = self.all.get_mut(&id).expect("a watch fails once");
        if watch.feed.reader == Reader::Blocking {
            watch.state = WatchState::Paused;
            return watch.feed.interrupt(error, wakers);
        }
        self.all.remove(&id).expect("it was just found").feed.fail(error);
    }
}

impl Watch {
    /// Passes the events of one frame to the task. Returns whether the feed is full.
    fn deliver(&mut self, events: &mut VecDeque<Event>, wakers: &mut Vec<Waker>) -> bool {
        self.has_begun = true;
        self.failures = 0;
        if matches!(events.back(), Some(Event::Complete(_))) {
            self.feed.set_connected(true, wakers);
        }
        // A node reports the progress of an idle watch every second, which is no reason to wake its task.
        let is_progress = self.is_complete && matches!(events.front(), Some(Event::Complete(_)));
        if is_progress && self.feed.reader != Reader::Blocking {
            events.pop_front();
        }
        let Some(last) = events.back() else { return false };
        self.is_complete = matches!(last, Event::Complete(_));
        self.feed.deliver(events, wakers)
    }

    /// Pauses the watch if its feed is full, and gives up its reservation once a reset is complete.
    fn regulate(&mut self, is_full: bool, connection: &mut Connection, request: RequestId) {
        self.needs_whole = self.cursor.is_resetting() && (self.needs_whole || is_full);
        if !self.needs_whole && connection.sharing == Sharing::Reserved {
            connection.sharing = Sharing::Open;
        }
        if is_full && self.needs_whole && connection.len() == 1 {
            connection.sharing = Sharing::Blocked;
        } else if is_full {
            connection.cancel(request);
            self.state = WatchState::Paused;
        }
    }

    /// Handles the reply with which a node has ended the watch, and returns the pause before the next attempt.
    fn take_end(&mut self, reply: &Reply<'_>, address: &str) -> Result<Duration, Error> {
        self.cursor.take_end(reply, address)?;
        if reply.header.reason == Reason::Overload && !self.has_begun && self.failures >= REFUSALS_MAX {
            return Err(Cursor::refusal(reply, address));
        }
        let pause = reconnect_pause(self.failures);
        self.failures = self.failures.saturating_add(1);
        Ok(pause)
    }
}
