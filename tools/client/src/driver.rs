//! The sockets and the clock of the client's state machine.
//!
//! ```text
//! submit --> Machine --actions--> Link, one for each endpoint --flush--> node
//! done  <--- Machine <--replies-- Link <--------------------take_event-- node
//! ```
//!
//! The [`Machine`] decides where and when each attempt goes, and knows an operation only by its token. The driver keeps
//! the encoded request, performs the machine's actions, and tells it what the connections have done. Each connection
//! has many requests in flight, and queued requests share one socket write.
//!
//! The driver's owner polls the sockets, so that one thread can serve several drivers. In each turn it passes on the
//! poll's events, and then calls [`Driver::tick`] and [`Driver::flush`].
//!
//! | module | job |
//! |---|---|
//! | `encoded` | prepares an operation, on any thread |
//! | `connections` | opens and closes the connections |
//! | `clusters` | keeps each request in its cluster |
//! | `errors` | makes the error of an operation that has failed |
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "the driver has the clock that the machine has not"
)]

mod clusters;
mod connections;
mod encoded;
mod errors;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use mio::Registry;
use mio::event::Event;
use protocol::address::check_address;
use protocol::command::{Command, LEASE_QUERY};
use protocol::frame;
use protocol::reply::{NodeStatus, Reason, Reply, ReplyBody};
use protocol::request::{Request, RequestHeader};
use protocol::{ClusterId, RequestId};

use crate::access::{Access, LOGIN_EXTRA_TIME};
use crate::address::socket_path;
use crate::denial::Denied;
use crate::limits::FRAME_BYTES_MAX;
use crate::link::{Arrived, CloseReason, Link};
use crate::machine::{
    self, Action, ConnectionId, EndpointId, Failure, Input, Machine, Number, OperationResult, Own, Pace, SessionName,
    Span, Time, Token,
};
use crate::names::Names;
use crate::pipeline::{Completion, Settings};
use crate::reachability::Reachability;
use clusters::Scope;
pub(crate) use encoded::Encoded;
use encoded::Operation;

/// The connections and operations of one client.
#[derive(Debug)]
pub(crate) struct Driver {
    pub(crate) settings: Settings,
    pub(crate) access: Access,
    /// The most recent denial from each endpoint.
    denials: BTreeMap<EndpointId, Denied>,
    /// The endpoints that were temporarily unable to verify the last login, each with the reason that it gave.
    undecided: BTreeMap<EndpointId, Reason>,
    machine: Machine,
    /// The poll token of endpoint 0. The other endpoints have the tokens after it.
    first_token: mio::Token,
    started: Instant,
    /// The connection to each endpoint.
    links: BTreeMap<EndpointId, Link>,
    /// The size of the replies that are read from one connection at a time. An owner that lowers it must call
    /// [`Self::read_on`] in each turn.
    pub(crate) read_bytes_max: u64,
    /// The endpoints whose connections have reached that size. No poll event will report the rest.
    unread: BTreeSet<EndpointId>,
    reachability: Reachability,
    names: Names,
    /// The cluster id that the configured endpoints have reported, or 0. A node reached through a redirect must report the same id, so that
    /// writes never go to another cluster. For example, a redirect to 127.0.0.1 may lead to a different cluster if the client uses a
    /// tunnel.
    pub(crate) cluster: ClusterId,
    /// Whether the configured endpoints must also belong to the cluster that answered first.
    pub(crate) stays_in_cluster: bool,
    /// Whether all reads and writes must go to the cluster that has got the first of them, which is `data_cluster`.
    pub(crate) keeps_data_in_one_cluster: bool,
    data_cluster: Option<ClusterId>,
    operations: BTreeMap<Token, Operation>,
    /// Buffers of completed operations, kept for reuse.
    /// This is `None` unless the owner asks for such buffers.
    spare: Option<Vec<Vec<u8>>>,
    /// Operations that failed without a final reply and have not been returned to the caller yet.
    failed: Vec<(Token, Failure)>,
    /// The endpoint and reason of the last refusal, including refusals of the client's internal requests.
    last_refusal: Option<(EndpointId, Reason)>,
    /// The node's message for `last_refusal`.
    last_refusal_message: String,
    /// The leader address that a node reported most recently.
    named_leader: String,
    pub(crate) last_answered: Origin,
}

/// The node from which a reply has come.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    pub(crate) endpoint: EndpointId,
    /// The node's cluster, or 0 if it is not known to have one.
    pub(crate) cluster: ClusterId,
}

/// Receives each completion. The origin means nothing for an operation that has failed without a reply.
pub(crate) type Done<'a> = &'a mut dyn FnMut(Completion<'_>, Origin);

/// The timeout of one read attempt when the node has received the request but does not reply.
const READ_ATTEMPT: Span = Span(1_000_000_000);
/// How long timeouts are put off while replies are unread, because those may answer the late attempts.
const UNREAD_GRACE: Span = Span(1_000_000_000);
const SPARE_MAX: usize = 1024;

impl Driver {
    /// Panics if `settings` has no endpoint.
    pub(crate) fn new(settings: Settings, access: Access, names: Names, first_token: mio::Token) -> Self {
        let machine = Machine::new(machine::Settings {
            endpoints: settings.endpoints.clone(),
            follow_redirects: settings.follow_redirects,
            sessions: settings.sessions,
            may_forward: true,
            connect_timeout: span(settings.connect_timeout),
            read_attempt_timeout: READ_ATTEMPT,
            unreachable_patience: settings.unreachable_patience.map(span),
            seed: settings.seed,
        });
        Self {
            settings,
            access,
            denials: BTreeMap::new(),
            undecided: BTreeMap::new(),
            machine,
            first_token,
            started: Instant::now(),
            links: BTreeMap::new(),
            read_bytes_max: u64::MAX,
            unread: BTreeSet::new(),
            reachability: Reachability::default(),
            names,
            cluster: ClusterId(0),
            stays_in_cluster: false,
            keeps_data_in_one_cluster: false,
            data_cluster: None,
            operations: BTreeMap::new(),
            spare: None,
            failed: Vec::new(),
            last_refusal: None,
            last_refusal_message: String::new(),
            named_leader: String::new(),
            last_answered: Origin { endpoint: EndpointId(0), cluster: ClusterId(0) },
        }
    }

    /// Returns a buffer for [`Encoded::new`].
    pub(crate) fn spare_buffer(&mut self) -> Vec<u8> {
        self.spare.get_or_insert_default().pop().unwrap_or_default()
    }

    /// Queues an operation for the next [`Self::flush`]. Panics if an operation with the same token is in flight.
    pub(crate) fn submit(&mut self, token: Token, encoded: Encoded, registry: &Registry) {
        let Encoded { operation, kind, pace, resumes, only, timeout } = encoded;
        let replaced = self.operations.insert(token, operation);
        assert!(replaced.is_none(), "tokens are unique");
        let now = self.now();
        let deadline = Time(now.0.saturating_add(span(timeout.unwrap_or(self.settings.timeout)).0));
        match (resumes, pace) {
            (Some(number), _) => self.machine.resume(now, token, deadline, number),
            (None, Pace::Usual) => self.machine.step(now, Input::Submit { token, kind, deadline, only }),
            (None, Pace::Timed) => self.machine.submit_paced(now, token, deadline, only, pace),
            (None, Pace::Urgent) => self.machine.submit_urgent(now, token, deadline, only),
        }
        self.act(registry);
    }

    /// Sends no further attempt of these operations: see [`Machine::cancel`].
    pub(crate) fn cancel(&mut self, is_cancelled: impl Fn(Token) -> bool, registry: &Registry) {
        self.machine.cancel(self.now(), is_cancelled);
        self.act(registry);
    }

    /// Handles a poll event for one of this driver's tokens, and returns the number of completions.
    pub(crate) fn take_event(&mut self, event: &Event, registry: &Registry, done: Done<'_>) -> usize {
        let position = event.token().0 - self.first_token.0;
        let endpoint = EndpointId(u32::try_from(position).expect("tokens are endpoints"));
        if let Some(link) = self.links.get_mut(&endpoint) {
            link.take_event(event);
        }
        self.take_arrived(endpoint, registry, done)
    }

    /// Reads further replies from the connections that have reached [`Self::read_bytes_max`].
    pub(crate) fn read_on(&mut self, registry: &Registry, done: Done<'_>) {
        for endpoint in std::mem::take(&mut self.unread) {
            self.take_arrived(endpoint, registry, done);
        }
    }

    /// Opens the connections whose DNS lookups have completed.
    pub(crate) fn take_names(&mut self, registry: &Registry) {
        while let Some((connection, addresses)) = self.names.next() {
            self.open(connection, addresses, registry);
            self.act(registry);
        }
    }

    /// Handles the timeouts that are due. Call this after the poll's events, because a socket may hold a late reply.
    pub(crate) fn tick(&mut self, registry: &Registry) {
        let Some(due) = self.machine.next_deadline() else { return };
        let now = self.now();
        let grace = if self.unread.is_empty() { Span(0) } else { UNREAD_GRACE };
        if due.0.saturating_add(grace.0) <= now.0 {
            self.machine.step(now, Input::Tick);
            self.act(registry);
        }
    }

    /// Sends the queued requests, with one write per connection. Then completes the operations that have failed without
    /// a final reply, and returns their number.
    pub(crate) fn flush(&mut self, registry: &Registry, done: Done<'_>) -> usize {
        let mut count = 0;
        if let Some(closing) = self.machine.close_spent_session() {
            self.send_closing(closing);
        }
        // Closing a connection may queue retries on another one.
        while let Some((connection, reason)) = self.flush_until_broken() {
            // A node that refuses an oversized request closes the connection, and its reply is still there to be read.
            if self.links.get(&connection.endpoint).is_some_and(Link::is_open) {
                count += self.take_arrived(connection.endpoint, registry, done);
            }
            if self.is_current(connection) {
                self.close(connection, reason, registry);
            }
        }
        count + self.deliver_failures(done)
    }

    /// Closes the connections that have more than `bytes` waiting to be sent. The requests of operations that have
    /// timed out would otherwise pile up in front of a node that hangs.
    pub(crate) fn close_congested(&mut self, bytes: usize, registry: &Registry) {
        while let Some(link) = self.links.values().find(|link| link.unsent_bytes() > bytes) {
            self.close(link.id(), CloseReason::Lost, registry);
        }
    }

    /// Returns the time until the state machine's next deadline, rounded up to whole milliseconds, the resolution of `poll`.
    pub(crate) fn time_to_next_deadline(&self) -> Duration {
        if !self.unread.is_empty() {
            return Duration::ZERO;
        }
        let left = self.machine.next_deadline().map_or(u64::MAX, |due| due.0.saturating_sub(self.now().0));
        Duration::from_nanos(left.saturating_add(999_999) / 1_000_000 * 1_000_000)
    }

    /// Hands over the open connection to `endpoint`, on which no operation may be in flight.
    pub(crate) fn take_link(&mut self, endpoint: EndpointId) -> Option<Link> {
        let link = self.links.remove(&endpoint)?;
        self.machine.hand_over(link.id());
        Some(link)
    }

    /// Makes the next operation begin at another endpoint than this one.
    pub(crate) fn avoid(&mut self, endpoint: EndpointId) {
        self.machine.avoid(self.now(), endpoint);
    }

    /// Adds the members that a node has listed to the endpoints, so that the client outlasts the nodes that it was
    /// given. A client of a Unix socket learns none, because it has its rights only on that node.
    pub(crate) fn learn_members(&mut self, status: &NodeStatus) {
        if self.uses_socket() || !self.settings.follow_redirects || status.cluster == ClusterId(0) {
            return;
        }
        if self.cluster == ClusterId(0) {
            self.cluster = status.cluster;
        }
        for member in status.members.iter().filter(|member| check_address(&member.client_address).is_ok()) {
            self.machine.named_endpoint(&member.client_address);
        }
    }

    /// Closes the session, unless a write is in flight or has an unknown outcome that may still be queried. Does not wait
    /// for the reply: if the request is lost, the session expires anyway.
    pub(crate) fn close_session(&mut self) {
        let Some(closing) = self.machine.close_session() else { return };
        if let Some(link) = self.send_closing(closing) {
            let _ = link.flush();
        }
    }

    pub(crate) fn is_any_open(&self) -> bool {
        self.links.values().any(Link::is_open)
    }

    /// Returns whether any node has ever accepted a connection.
    pub(crate) fn has_reached(&self) -> bool {
        self.reachability.has_reached()
    }

    pub(crate) fn expect_single_write(&mut self) {
        self.machine.expect_single_write(random());
    }

    pub(crate) fn pending(&self) -> usize {
        self.operations.len()
    }

    pub(crate) fn endpoint(&mut self, address: &str) -> Option<EndpointId> {
        self.machine.endpoint(address)
    }

    pub(crate) fn named_endpoint(&mut self, address: &str) -> Option<EndpointId> {
        self.machine.named_endpoint(address)
    }

    pub(crate) fn address(&self, endpoint: EndpointId) -> &str {
        self.machine.address(endpoint)
    }

    fn uses_socket(&self) -> bool {
        self.settings.endpoints.iter().any(|endpoint| socket_path(endpoint).is_some())
    }

    fn now(&self) -> Time {
        // Time starts at 1, so that no deadline is already in the past when the clock has just started.
        Time(1 + span(self.started.elapsed()).0)
    }

    /// Writes to one connection after the other, and returns the first that fails.
    fn flush_until_broken(&mut self) -> Option<(ConnectionId, CloseReason)> {
        for link in self.links.values_mut() {
            if let Err(error) = link.flush() {
                return Some((link.id(), CloseReason::Failed(error)));
            }
        }
        None
    }

    /// Performs the state machine's actions.
    fn act(&mut self, registry: &Registry) {
        while let Some(action) = self.machine.next_action() {
            match action {
                Action::Connect(connection) => self.connect(connection, registry),
                Action::Disconnect(connection) => self.disconnect(connection),
                Action::Send { connection, request, token, number, forward, deadline_ms } => {
                    self.send(connection, request, token, number, forward, deadline_ms);
                }
                Action::SendOwn { connection, request, own, forward, deadline_ms } => {
                    self.send_own(connection, request, own, forward, deadline_ms);
                }
                // `take_reply` handles these completions, because it has the matching reply.
                Action::Done { end: OperationResult::Answered { .. }, .. } => {}
                Action::Done { token, end: OperationResult::Failed(failure) } => self.failed.push((token, failure)),
            }
        }
        while let Some((connection, request)) = self.machine.next_probe() {
            // Any node tells any client its status, without waiting for a leader or a disk.
            let header = RequestHeader { request, ..RequestHeader::default() };
            let link = self.links.get_mut(&connection.endpoint).expect("a probe goes to an open connection");
            link.push(request, |out| Request::Status.encode(&header, out));
        }
    }

    /// Queues the closing of a session, and returns the connection that it is queued on.
    fn send_closing(
        &mut self,
        (connection, request, session): (ConnectionId, RequestId, SessionName),
    ) -> Option<&mut Link> {
        let link = self.links.get_mut(&connection.endpoint)?;
        if link.reported != session.cluster {
            return None;
        }
        // Nobody would follow a redirect.
        let header = RequestHeader { request, session: session.id, forward: true, ..RequestHeader::default() };
        link.push(request, |out| Request::Write(Command::CloseSession).encode(&header, out));
        Some(link)
    }

    /// Queues a request that the state machine makes for its session.
    fn send_own(&mut self, connection: ConnectionId, request: RequestId, own: Own, forward: bool, deadline_ms: u32) {
        let kept = if let Own::KeepAlive(session) = own { Some(session) } else { None };
        let is_admitted = self.admit_or_withhold(connection, request, Scope::Data, kept);
        if !is_admitted {
            return;
        }
        let (command, session) = self.machine.own_request(own);
        let link = self.links.get_mut(&connection.endpoint).expect("what is sent goes to an open connection");
        let header = RequestHeader { request, deadline_ms, session, forward, ..RequestHeader::default() };
        link.push(request, |out| Request::Write(command).encode(&header, out));
    }

    /// Queues one attempt of an operation. Each attempt has a header of its own, so the request is encoded again.
    fn send(
        &mut self,
        connection: ConnectionId,
        request: RequestId,
        token: Token,
        number: Option<Number>,
        forward: bool,
        deadline_ms: u32,
    ) {
        let scope = self.operations[&token].scope;
        let is_admitted = self.admit_or_withhold(connection, request, scope, number.map(Number::session_name));
        if !is_admitted {
            return;
        }
        let operation = &self.operations[&token];
        let link = self.links.get_mut(&connection.endpoint).expect("what is sent goes to an open connection");
        let (frame, _) = frame::split(&operation.frame, FRAME_BYTES_MAX).expect("encoded here").expect("whole");
        let incoming = Request::decode(&frame).expect("encoded here");
        let Operation { read_mode, explain, .. } = *operation;
        let deadline_ms = operation.deadline_for_node(deadline_ms);
        let (session, sequence) = number.map(|number| (number.session, number.sequence)).unwrap_or_default();
        let mut header = RequestHeader { request, session, sequence, deadline_ms, read_mode, explain, forward };
        if operation.is_lease_query {
            header.sequence = LEASE_QUERY;
            header.forward = true;
        }
        link.push(request, |out| incoming.request.encode(&header, out));
    }

    /// Reads the available frames from one connection, up to [`Self::read_bytes_max`], and returns the number of completions.
    fn take_arrived(&mut self, endpoint: EndpointId, registry: &Registry, done: Done<'_>) -> usize {
        let mut count = 0;
        // The link is removed from the map while replies borrow its buffer.
        let Some(mut link) = self.links.remove(&endpoint) else { return 0 };
        let (connection, now) = (link.id(), self.now());
        let enough = link.received_bytes().saturating_add(self.read_bytes_max);
        let ended = loop {
            if link.received_bytes() >= enough {
                self.unread.insert(endpoint);
                break None;
            }
            let (cluster, cluster_query) = (link.reported, link.cluster_query);
            match link.next(FRAME_BYTES_MAX) {
                Ok(Arrived::Nothing) => break None,
                Ok(Arrived::LoggingIn) => self.machine.logging_in(connection, span(LOGIN_EXTRA_TIME)),
                Ok(Arrived::Welcome(cluster)) => {
                    self.learn_cluster(endpoint, cluster);
                    self.reachability.connected(self.machine.address(endpoint));
                    // The operations that have waited for this connection are sent on it now.
                    self.links.insert(endpoint, link);
                    self.machine.step(now, Input::Connected(connection));
                    self.act(registry);
                    link = self.links.remove(&endpoint).expect("just put back");
                }
                Ok(Arrived::Reply(reply)) if cluster_query == Some(reply.header.request) => {
                    let Some(cluster) = self.take_cluster(endpoint, &reply) else { break Some(CloseReason::Lost) };
                    (link.reported, link.cluster_query) = (cluster, None);
                }
                Ok(Arrived::Reply(reply)) => count += self.take_reply(connection, cluster, reply, now, done),
                Ok(Arrived::Events(_)) => break Some(CloseReason::Incompatible),
                Err(error) => break Some(error),
            }
        };
        self.links.insert(endpoint, link);
        // Perform the redirects and retries that the replies caused, now that this connection is back in the map.
        self.act(registry);
        if let Some(ended) = ended {
            self.close(connection, ended, registry);
        }
        count
    }

    /// Gives a reply to the state machine. Returns 1 if that completes an operation, and otherwise 0.
    fn take_reply(
        &mut self,
        connection: ConnectionId,
        cluster: ClusterId,
        reply: Reply<'_>,
        now: Time,
        done: Done<'_>,
    ) -> usize {
        let header = reply.header;
        self.note_reply(connection.endpoint, &reply);
        let leader = reply.leader.map(|leader| leader.address);
        self.machine.step(
            now,
            Input::Reply {
                connection,
                request: header.request,
                status: header.status,
                reason: header.reason,
                effect: header.effect,
                leader,
                session: match reply.body {
                    ReplyBody::Session(terms) => Some(terms),
                    _ => None,
                },
                cluster,
            },
        );
        if matches!(&reply.body, ReplyBody::Status(status) if status.leader.is_none()) {
            self.machine.node_lacks_leader(now, connection);
        }
        // Other actions stay queued, because they may use the connection that is being read.
        let Some((token, endpoint, attempts)) = self.machine.take_answered() else { return 0 };
        self.last_answered = Origin { endpoint, cluster };
        self.forget(token);
        let is_success = (header.status as u16) < 300;
        let result = if is_success { Ok(reply) } else { Err(self.error_of_reply(&reply, endpoint, attempts)) };
        done(Completion { token, result }, self.last_answered);
        1
    }

    fn forget(&mut self, token: Token) {
        let operation = self.operations.remove(&token).expect("an operation ends once");
        if let Some(spare) = &mut self.spare
            && spare.len() < SPARE_MAX
        {
            spare.push(operation.frame);
        }
    }

    fn deliver_failures(&mut self, done: Done<'_>) -> usize {
        let failed = std::mem::take(&mut self.failed);
        let count = failed.len();
        for (token, failure) in failed {
            self.forget(token);
            done(Completion { token, result: Err(self.error_of_failure(failure)) }, self.last_answered);
        }
        count
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.close_session();
    }
}

fn span(duration: Duration) -> Span {
    Span(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX))
}

/// Returns 64 random bits that differ between processes, even after a fork. The hasher's keys come from the system's random source.
pub(crate) fn random() -> u64 {
    RandomState::new().hash_one((std::process::id(), Instant::now()))
}

/// Returns the deadline for a wait that starts now. `Duration::MAX` is capped at several centuries instead of overflowing.
pub(crate) fn deadline(timeout: Duration) -> Instant {
    Instant::now() + Duration::from_nanos(span(timeout).0)
}
