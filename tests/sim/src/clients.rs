//! Simulated clients: the real client state machine, a random workload, and a check of every answer. Some requests are duplicated, as
//! a network or a proxy might do. The duplicate goes to the same node or to another, and the state machine does not know of it. Some
//! operations are abandoned early, and one client may sleep until its session expires.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use client::internal::machine::{
    Action, ConnectionId, EndpointId, Input, Kind, Machine, Number, OperationResult, Settings, Span, Time, Token,
};
use kv::{Fate, limits};
use protocol::command::Command;
use protocol::reply::{Effect, Reason, Reply, ReplyBody, ReplyHeader, Status};
use protocol::request::{Request, RequestHeader};
use protocol::{RequestId, SessionId, split};

use crate::ballast::Ballast;
use crate::connections::FRAME_BYTES_MAX;
use crate::counters::Counters;
use crate::ends::Leases;
use crate::historian::Historian;
use crate::linearizability::history::Action as Asked;
use crate::node::client_address;
use crate::operation::{Ask, IndeterminateWrite, Operation, check_fate, check_write};
use crate::oracle::{Oracle, violated};
use crate::profile::{KEEP_ALIVE_WAIT, Profile};
use crate::random::Random;
use crate::tenant::Tenant;
use crate::watcher::Watcher;
use crate::workload::Workload;
use crate::world::START;

/// A network action that a client asks the simulation to perform.
#[derive(Debug)]
pub enum Wire {
    Connect {
        connection: ConnectionId,
        node: u32,
    },
    Disconnect {
        connection: ConnectionId,
    },
    Send {
        connection: ConnectionId,
        frame: Vec<u8>,
    },
    /// Breaks the connection now. The client notices at `seen`.
    Break {
        connection: ConnectionId,
        seen: Time,
    },
}

/// The behaviour of the clients in the current phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientMode {
    /// Clients issue operations with the profile's timeout.
    Normal,
    /// Clients issue operations with a timeout long enough for a healed cluster to answer.
    LongTimeout,
    /// Clients issue no new operations and wait for their last answers.
    Done,
}

/// A sent request: its session and sequence number, its request id and its frame.
type Sent = (Number, RequestId, Vec<u8>);

/// Maximum number of concurrent operations per client.
const IN_FLIGHT_MAX: usize = 4;
/// Maximum number of unanswered requests. A real client would fill its socket buffer if it kept sending to a node that does not read.
const UNANSWERED_MAX: u32 = 10;
/// How long the sleeping client sleeps. This exceeds the session TTL on every node's clock.
const SLEEP: Span = Span(limits::SESSION_TTL_MS * 1_400_000);

pub struct Client {
    profile: Profile,
    number: u32,
    machine: Machine,
    random: Random,
    workload: Workload,
    leases: Leases,
    ballast: Option<Ballast>,
    /// Generates sequence numbers for writes without an open session (C-53). `Some` if this client imitates the command-line tool.
    singles: Option<Random>,
    watcher: Option<Watcher>,
    tenant: Option<Tenant>,
    historian: Option<Historian>,
    operations: BTreeMap<Token, Operation>,
    tokens: u64,
    /// The next pages of unfinished scans, each with the endpoint of the node that keeps the scan's consistent view of the store.
    next_pages: Vec<(Operation, EndpointId)>,
    /// Indeterminate writes whose outcome has yet to be queried.
    indeterminate: Vec<IndeterminateWrite>,
    /// Executed requests, kept so that they can be resent much later. Holds slightly more requests than a session retains answers for.
    executed: VecDeque<Sent>,
    /// Requests that the cluster promised never to execute. The client sends them again later, to test that promise.
    never: Vec<Sent>,
    /// For each open connection, the last request id sent and the number of unanswered requests.
    sent: BTreeMap<ConnectionId, (RequestId, u32)>,
    open: BTreeSet<ConnectionId>,
    next_operation: Time,
    /// The earliest time at which the client falls asleep with a write in flight.
    sleeps_at: Option<Time>,
    asleep_until: Time,
    /// The time of the client's next run. Run events for any other time are stale.
    pub next_run: Time,
    pub tally: Tally,
    pub counters: Counters,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    pub executed: u64,
    pub read: u64,
    pub unknown: u64,
    pub not_executed: u64,
    pub copies: u64,
    /// Indeterminate writes whose outcome was resolved by a query.
    pub asked_about: u64,
    /// Changes delivered to the watcher.
    pub told: u64,
    /// Number of watch resets, each of which resends the whole range.
    pub resets: u64,
}

impl Client {
    pub fn new(profile: &Profile, number: u32) -> Self {
        let mut random = Random::of(profile.seed, &format!("client {number}"));
        let first = random.below(u64::from(profile.nodes)) as u32;
        let machine = Machine::new(Settings {
            endpoints: (0..profile.nodes).map(|id| client_address((id + first) % profile.nodes)).collect(),
            follow_redirects: true,
            sessions: has_sessions(profile, number),
            // A write without a session is forwarded exactly once only if the network duplicates nothing, like TCP.
            may_forward: profile.duplicates == 0,
            connect_timeout: Span(500_000_000),
            read_attempt_timeout: Span(700_000_000),
            unreachable_patience: None,
            seed: random.next(),
        });
        let sleeps = profile.sleeper && number == 0;
        let awake = profile.turmoil.0.saturating_sub(SLEEP.0);
        Self {
            profile: profile.clone(),
            number,
            machine,
            workload: Workload::new(profile, number, has_sessions(profile, number)),
            leases: Leases::new(profile, number),
            ballast: profile.ballast.then(|| Ballast::new(profile, number)),
            singles: (profile.ends && number == profile.seed as u32 % 2 * 2)
                .then(|| Random::of(profile.seed, "singles")),
            historian: (profile.history && number == 0).then(|| Historian::new(profile)),
            watcher: ((profile.ends || profile.history) && number % 2 == 1).then(|| Watcher::new(profile, number)),
            tenant: (profile.users && number < 3).then(|| Tenant::new(profile, number)),
            operations: BTreeMap::new(),
            tokens: 0,
            next_pages: Vec::new(),
            indeterminate: Vec::new(),
            executed: VecDeque::new(),
            never: Vec::new(),
            sent: BTreeMap::new(),
            open: BTreeSet::new(),
            next_operation: Time(0),
            sleeps_at: sleeps.then(|| Time(START.0 + random.between(awake / 8, awake / 2))),
            asleep_until: Time(0),
            next_run: Time(u64::MAX),
            tally: Tally::default(),
            counters: Counters::default(),
            random,
        }
    }

    pub fn is_idle(&self, oracle: &Oracle) -> bool {
        let knows_all = self.watcher.as_ref().is_none_or(|watcher| watcher.is_complete(oracle));
        knows_all && self.operations.is_empty() && self.next_pages.is_empty() && self.indeterminate.is_empty()
    }

    /// Returns the wake-up time if the client is asleep. A sleeping client receives no events.
    pub fn asleep(&self, now: Time) -> Option<Time> {
        (now < self.asleep_until).then_some(self.asleep_until)
    }

    pub fn next_deadline(&self, mode: ClientMode) -> Option<Time> {
        let asks = mode != ClientMode::Done || !self.indeterminate.is_empty();
        let watcher = self.watcher.as_ref().map(|watcher| watcher.next_deadline(mode));
        let tenant = self.tenant.as_ref().and_then(|tenant| tenant.next_deadline(mode));
        let historian = self.historian.as_ref().and_then(|historian| historian.next_deadline(mode));
        let wakes = [self.machine.next_deadline(), asks.then_some(self.next_operation), watcher, tenant, historian];
        wakes.into_iter().flatten().chain(self.leases.next_deadline()).min()
    }

    /// Fires due timers and possibly starts a new operation.
    pub fn run(&mut self, now: Time, oracle: &mut Oracle, mode: ClientMode, wires: &mut Vec<Wire>) {
        self.machine.step(now, Input::Tick);
        self.act(now, None, oracle, wires);
        if let Some(watcher) = &mut self.watcher {
            watcher.run(now, mode, wires);
        }
        if let Some(tenant) = &mut self.tenant {
            tenant.run(now, mode, oracle, wires);
        }
        if let Some(historian) = &mut self.historian {
            historian.run(now, mode, oracle, wires);
        }
        while let Some((page, endpoint)) = self.next_pages.pop() {
            self.start(now, mode, page, Some(endpoint), oracle);
            self.act(now, None, oracle, wires);
        }
        while let Some(renewal) = self.leases.take_late_renewal(now) {
            if mode == ClientMode::Normal && self.may_send() {
                let operation = Operation::new(Ask::Encoded(renewal), oracle.floor(), Kind::Repeatable);
                self.start(now, mode, operation, None, oracle);
                self.act(now, None, oracle, wires);
            }
        }
        if now >= self.next_operation {
            let pause = self.random.around(self.profile.think.0);
            self.next_operation = Time(now.0 + 100_000 + pause);
            let in_flight_max = if self.only_keeps_alive() { 1 } else { IN_FLIGHT_MAX };
            if self.operations.len() < in_flight_max && self.may_send() {
                self.ask(now, mode, oracle);
                self.act(now, None, oracle, wires);
            }
        }
        self.fall_asleep(now, wires);
    }

    fn may_send(&self) -> bool {
        let unanswered: u32 = self.sent.values().map(|(_, unanswered)| unanswered).sum();
        unanswered < UNANSWERED_MAX
    }

    /// Whether the connection cannot reach a node that leads. The clients of a run with users write as on the admin
    /// socket, whose writes are not forwarded, so only the tenants ask for forwarding there.
    pub fn is_kept_from_leader(&self, connection: ConnectionId) -> bool {
        let is_of_machine = !Watcher::owns(connection) && !Tenant::owns(connection) && !Historian::owns(connection);
        self.profile.forwards && !self.profile.users && is_of_machine
    }

    /// Whether this client models the lease renewal thread of a lock holder.
    fn only_keeps_alive(&self) -> bool {
        self.profile.frozen_leaders && self.number == 0
    }

    /// Starts an outcome query for an indeterminate write if there is one, and a new operation otherwise.
    fn ask(&mut self, now: Time, mode: ClientMode, oracle: &mut Oracle) {
        // The waves end with the faults, because a healed cluster is expected to answer writes at once.
        let ballast = self.ballast.as_mut().filter(|_| mode == ClientMode::Normal);
        let is_resting = ballast.as_ref().is_some_and(|ballast| ballast.is_resting(now));
        let operation = if let Some(indeterminate) = self.indeterminate.pop() {
            Operation::new(Ask::Outcome(indeterminate), oracle.floor(), Kind::Repeatable)
        } else if mode == ClientMode::Done || is_resting {
            return;
        } else if let Some(command) = ballast.and_then(|ballast| ballast.draw(now)) {
            Operation::new(Ask::Encoded(command), oracle.floor(), Kind::Write)
        } else if self.only_keeps_alive() {
            Operation::new(Ask::Encoded(self.leases.keep_alive()), oracle.floor(), Kind::Repeatable)
        } else if self.profile.ends && self.random.chance(200) {
            let encoded_command = self.leases.draw();
            let kind = if encoded_command.is_numbered() { Kind::Write } else { Kind::Repeatable };
            Operation::new(Ask::Encoded(encoded_command), oracle.floor(), kind)
        } else {
            let action = self.workload.draw();
            let kind = match action {
                Asked::Get { .. } | Asked::Page { .. } => Kind::Read,
                Asked::Update { .. } if self.random.chance(300) => Kind::Repeatable,
                _ => Kind::Write,
            };
            Operation::new(Ask::Keys(action), oracle.floor(), kind)
        };
        // Clients normally stay with one leader, but a stale read is detected only by comparison with other nodes' answers. Short runs
        // therefore send reads to random nodes. Long runs do not, because waiting for dead nodes would make them miss their coverage targets.
        // Reads that wait at a slow node keep their client from writing, so under slowness only one client roams.
        let may_roam = self.profile.read_leases
            && (self.number == 0 || !self.profile.has_slowness())
            && self.profile.is_short
            && mode == ClientMode::Normal
            && operation.kind == Kind::Read;
        let node = (may_roam && self.random.chance(300)).then(|| self.random.below(self.profile.nodes.into()) as u32);
        let only = node.and_then(|node| self.machine.endpoint(&client_address(node)));
        self.start(now, mode, operation, only, oracle);
    }

    fn start(
        &mut self,
        now: Time,
        mode: ClientMode,
        mut operation: Operation,
        only: Option<EndpointId>,
        oracle: &mut Oracle,
    ) {
        self.tokens += 1;
        let (token, kind) = (Token(self.tokens), operation.kind);
        operation.started = now;
        operation.recorded = operation.action().map(|action| oracle.recorder.asked(self.number, action));
        let may_be_abandoned = matches!(operation.ask, Ask::Keys(_) | Ask::Page { .. });
        let is_about_lease = matches!(operation.ask, Ask::Encoded(_)) && kind == Kind::Repeatable;
        self.operations.insert(token, operation);
        let timeout = if mode == ClientMode::LongTimeout { 5_000_000_000 } else { self.profile.timeout.0 };
        let mut span = self.random.between(timeout / 4, timeout);
        if mode == ClientMode::Normal && may_be_abandoned && self.random.chance(self.profile.abandons) {
            span = self.random.between(1_000_000, 1_000_000 + 3 * self.profile.delay.0);
        }
        if self.sleeps_at.is_some_and(|at| now >= at) {
            span = 2 * SLEEP.0;
        }
        let deadline = Time(now.0 + if self.only_keeps_alive() { KEEP_ALIVE_WAIT.0 } else { span });
        match is_about_lease {
            true => self.machine.submit_urgent(now, token, deadline, only),
            false => self.machine.step(now, Input::Submit { token, kind, deadline, only }),
        }
    }

    /// Puts the client to sleep if it is due. All its connections break, and it notices only when it wakes.
    fn fall_asleep(&mut self, now: Time, wires: &mut Vec<Wire>) {
        let is_retried = |operation: &Operation| operation.number.is_some();
        // Stay awake if the sleep would outlast the fault phase, because a healed cluster must answer all its clients.
        let calm = START.0 + self.profile.turmoil.0;
        self.sleeps_at = self.sleeps_at.filter(|_| now.0 + SLEEP.0 < calm);
        if self.sleeps_at.is_none_or(|at| now < at) || !self.operations.values().any(is_retried) {
            return;
        }
        self.sleeps_at = None;
        self.asleep_until = Time(now.0 + SLEEP.0);
        let seen = self.asleep_until;
        wires.extend(self.open.iter().map(|connection| Wire::Break { connection: *connection, seen }));
    }

    pub fn connected(&mut self, now: Time, connection: ConnectionId, oracle: &mut Oracle, wires: &mut Vec<Wire>) {
        if let Some(watcher) = self.watcher.as_mut().filter(|_| Watcher::owns(connection)) {
            return watcher.connected(now, connection, oracle, wires);
        }
        if let Some(tenant) = self.tenant.as_mut().filter(|_| Tenant::owns(connection)) {
            return tenant.set_open(connection, true, wires);
        }
        if let Some(historian) = self.historian.as_mut().filter(|_| Historian::owns(connection)) {
            return historian.set_open(connection, true, wires);
        }
        self.open.insert(connection);
        self.machine.step(now, Input::Connected(connection));
        self.act(now, None, oracle, wires);
    }

    pub fn closed(&mut self, now: Time, connection: ConnectionId, oracle: &mut Oracle, wires: &mut Vec<Wire>) {
        if let Some(watcher) = self.watcher.as_mut().filter(|_| Watcher::owns(connection)) {
            return watcher.closed(now, connection);
        }
        if let Some(tenant) = self.tenant.as_mut().filter(|_| Tenant::owns(connection)) {
            return tenant.set_open(connection, false, wires);
        }
        if let Some(historian) = self.historian.as_mut().filter(|_| Historian::owns(connection)) {
            return historian.set_open(connection, false, wires);
        }
        self.open.remove(&connection);
        let sent = self.sent.remove(&connection).map_or(RequestId(0), |(sent, _)| sent);
        self.machine.step(now, Input::Closed { connection, sent, incompatible: false });
        self.act(now, None, oracle, wires);
    }

    pub fn reply(
        &mut self,
        now: Time,
        connection: ConnectionId,
        bytes: &[u8],
        oracle: &mut Oracle,
        wires: &mut Vec<Wire>,
    ) {
        if let Some(watcher) = self.watcher.as_mut().filter(|_| Watcher::owns(connection)) {
            watcher.receive(now, connection, bytes, oracle, wires);
            (self.tally.told, self.tally.resets) = (watcher.told, watcher.resets);
            return;
        }
        if let Some(tenant) = self.tenant.as_mut().filter(|_| Tenant::owns(connection)) {
            return tenant.receive(connection, bytes, oracle);
        }
        if let Some(historian) = self.historian.as_mut().filter(|_| Historian::owns(connection)) {
            return historian.receive(connection, bytes, oracle);
        }
        let (frame, _) = split(bytes, FRAME_BYTES_MAX).expect("undamaged").expect("whole");
        let reply = Reply::decode(&frame).expect("the client understands what the server sends");
        if let Some((_, unanswered)) = self.sent.get_mut(&connection) {
            *unanswered -= 1;
        }
        let input = Input::Reply {
            connection,
            request: reply.header.request,
            status: reply.header.status,
            reason: reply.header.reason,
            effect: reply.header.effect,
            leader: reply.leader.map(|leader| leader.address),
            session: match reply.body {
                ReplyBody::Session(terms) => Some(terms),
                _ => None,
            },
            // A run has only one cluster.
            cluster: protocol::ClusterId(0),
        };
        self.machine.step(now, input);
        self.act(now, Some(&reply), oracle, wires);
    }

    fn act(&mut self, now: Time, reply: Option<&Reply<'_>>, oracle: &mut Oracle, wires: &mut Vec<Wire>) {
        if let Some(singles) = &mut self.singles {
            self.machine.expect_single_write(singles.next());
        }
        while let Some(action) = self.machine.next_action() {
            match action {
                Action::Connect(connection) => {
                    let node = node_at(self.machine.address(connection.endpoint));
                    wires.push(Wire::Connect { connection, node });
                }
                Action::Disconnect(connection) => {
                    self.open.remove(&connection);
                    self.sent.remove(&connection);
                    wires.push(Wire::Disconnect { connection });
                }
                Action::SendOwn { connection, request, own, forward, deadline_ms } => {
                    self.send(
                        connection,
                        request,
                        encode_own(request, self.machine.own_request(own), forward, deadline_ms),
                        wires,
                    );
                }
                Action::Send { connection, request, token, number, forward, deadline_ms } => {
                    let mut operation = self.operations.remove(&token).expect("it is under way");
                    self.attempt(&mut operation, number, oracle);
                    let frame = operation.encode(request, number, forward, deadline_ms);
                    self.send(connection, request, frame.clone(), wires);
                    self.copy(connection, request, &mut operation, frame, oracle, wires);
                    self.copy_late(number, wires);
                    self.operations.insert(token, operation);
                }
                Action::Done { token, end } => {
                    let operation = self.operations.remove(&token).expect("each operation ends once");
                    self.end(operation, end, reply, oracle);
                }
            }
        }
        self.probe(wires);
        self.close_session(now, wires);
    }

    /// Sends the probes that tell a slow node from a hung one (C-360). Without lasting slowness, the client must do
    /// without them, like a driver that was written for version 0.8.0.
    fn probe(&mut self, wires: &mut Vec<Wire>) {
        while let Some((connection, request)) = self.machine.next_probe() {
            if self.profile.has_slowness() {
                let mut frame = Vec::new();
                Request::Status.encode(&RequestHeader { request, ..RequestHeader::default() }, &mut frame);
                self.send(connection, request, frame, wires);
            }
        }
    }

    /// Notes a send attempt. If the cluster may execute a retry in addition to the earlier attempt, the retry is recorded as a separate
    /// operation.
    fn attempt(&mut self, operation: &mut Operation, number: Option<Number>, oracle: &mut Oracle) {
        let again = std::mem::replace(&mut operation.sent, true);
        let renumbered = operation.number.is_some() && operation.number != number;
        operation.renumbered |= renumbered;
        operation.number = number;
        if (again && operation.kind == Kind::Repeatable) || (renumbered && operation.copied) {
            self.asked_again(operation, oracle);
        }
    }

    /// Records that an operation may be executed once more.
    fn asked_again(&mut self, operation: &Operation, oracle: &mut Oracle) {
        if let Some(recorded) = operation.recorded.filter(|_| operation.changes()) {
            oracle.recorder.asked_again(recorded);
        }
        if let Some(write) = operation.write() {
            self.counters.unknown(write);
        }
    }

    /// Randomly duplicates a request, on the same connection or on another.
    fn copy(
        &mut self,
        connection: ConnectionId,
        request: RequestId,
        operation: &mut Operation,
        frame: Vec<u8>,
        oracle: &mut Oracle,
        wires: &mut Vec<Wire>,
    ) {
        if !self.random.chance(self.profile.copies) {
            return;
        }
        let open: Vec<ConnectionId> = self.open.iter().copied().collect();
        let elsewhere = !open.is_empty() && self.random.chance(500);
        let to = if elsewhere { self.random.pick(&open) } else { connection };
        self.tally.copies += 1;
        self.send(to, request, frame, wires);
        if operation.number.is_none() {
            self.asked_again(operation, oracle);
        }
        operation.copied = operation.changes();
    }

    /// Randomly resends an executed request that is about as old as the oldest answer that its session retains. Also sends the requests
    /// that the cluster reported as never executed.
    fn copy_late(&mut self, newest: Option<Number>, wires: &mut Vec<Wire>) {
        let Some(newest) = newest else { return };
        self.executed.retain(|(number, ..)| number.session == newest.session || number.session.is_single());
        for (_, request, frame) in std::mem::take(&mut self.never) {
            self.send_late(request, frame, wires);
        }
        if !self.random.chance(self.profile.copies / 2) {
            return;
        }
        let window = limits::SESSION_WINDOW as u64;
        let age = match self.random.chance(800) {
            true => self.random.between(window - 4, window + 4),
            false => self.random.between(1, window),
        };
        let old = match newest.session.is_single() {
            true => self.executed.front(),
            false => self.executed.iter().find(|(number, ..)| number.sequence.0.wrapping_add(age) == newest.sequence.0),
        };
        if let Some((_, request, frame)) = old.cloned() {
            base::mark!("simulation: request copied when it was old");
            self.send_late(request, frame, wires);
        }
    }

    /// Resends an already answered request on a random connection. The client state machine does not expect the reply.
    fn send_late(&mut self, request: RequestId, frame: Vec<u8>, wires: &mut Vec<Wire>) {
        let open: Vec<ConnectionId> = self.open.iter().copied().collect();
        if !open.is_empty() {
            let to = self.random.pick(&open);
            self.tally.copies += 1;
            self.send(to, request, frame, wires);
        }
    }

    fn send(&mut self, connection: ConnectionId, request: RequestId, frame: Vec<u8>, wires: &mut Vec<Wire>) {
        let sent = self.sent.entry(connection).or_insert((request, 0));
        *sent = (request.max(sent.0), sent.1 + 1);
        wires.push(Wire::Send { connection, frame });
    }

    /// Occasionally closes the session of an even-numbered client. The next write opens a new session.
    fn close_session(&mut self, now: Time, wires: &mut Vec<Wire>) {
        let chance = if self.singles.is_some() { 500 } else { 20 };
        if self.number % 2 == 1
            || !self.operations.is_empty()
            || now < self.next_operation
            || !self.random.chance(chance)
        {
            return;
        }
        if let Some((connection, request, session)) = self.machine.close_session() {
            let header = RequestHeader {
                request,
                session: session.id,
                deadline_ms: 1_000,
                forward: self.profile.forwards,
                ..RequestHeader::default()
            };
            let mut frame = Vec::new();
            Request::Write(Command::CloseSession).encode(&header, &mut frame);
            self.send(connection, request, frame, wires);
        }
    }

    fn end(&mut self, operation: Operation, end: OperationResult, reply: Option<&Reply<'_>>, oracle: &mut Oracle) {
        let (status, reason) = match end {
            OperationResult::Answered { endpoint, .. } => {
                let reply = reply.expect("an answer comes with its reply");
                let node = node_at(self.machine.address(endpoint));
                match (reply.header.status, &operation.ask) {
                    (Status::Ok | Status::Created, _) => {
                        return self.settle(operation, (node, endpoint), reply, oracle);
                    }
                    (Status::NotFound | Status::Exists | Status::ConditionFailed, Ask::Keys(_) | Ask::Encoded(_)) => {
                        return self.settle(operation, (node, endpoint), reply, oracle);
                    }
                    (Status::ViewExpired, Ask::Page { .. }) => return,
                    (status, _) => (status, reply.header.reason),
                }
            }
            OperationResult::Failed(failure) => (failure.status, failure.reason),
        };
        if self.only_keeps_alive() {
            violated("C-44: a frozen leader costs no lease", u32::MAX, format!("{status:?}, {reason:?}"));
        }
        match status {
            Status::Unknown => self.tally.unknown += 1,
            Status::NotExecuted | Status::Redirect => self.tally.not_executed += 1,
            other => violated("answers make sense", 0, format!("{other:?} for {:?}", operation.action())),
        }
        if (status, reason) == (Status::Unknown, Reason::SessionExpired) {
            base::mark!("simulation: session expired with a retry under way");
        }
        match operation.ask {
            Ask::Encoded(ref encoded_command) => {
                self.leases.lost(encoded_command);
                if status != Status::Unknown && !operation.copied {
                    deny(&operation, oracle);
                }
            }
            Ask::Outcome(indeterminate) => self.indeterminate.push(indeterminate),
            _ if operation.write().is_none() || (status != Status::Unknown && !operation.copied) => {
                deny(&operation, oracle);
            }
            // Only this attempt failed. Its duplicates are recorded as separate operations and may still be executed.
            _ if status != Status::Unknown && operation.number.is_none() => {
                oracle.recorder.not_executed(operation.recorded.expect("it is about keys"));
            }
            _ => self.mark_indeterminate(&operation),
        }
    }

    /// Records a write as indeterminate, and queues an outcome query if the write has a sequence number.
    fn mark_indeterminate(&mut self, operation: &Operation) {
        let (Some(write), Some(recorded)) = (operation.write(), operation.recorded) else { return };
        self.counters.unknown(write);
        if let Some(number) = operation.number {
            self.indeterminate.push(IndeterminateWrite {
                action: write.clone(),
                recorded,
                floor: operation.floor,
                number,
            });
        }
    }

    fn settle(
        &mut self,
        operation: Operation,
        (node, endpoint): (u32, EndpointId),
        reply: &Reply<'_>,
        oracle: &mut Oracle,
    ) {
        let index = reply.header.revision.0;
        if let Ask::Encoded(encoded_command) = &operation.ask {
            oracle.answered(node, index, operation.floor, true);
            encoded_command.check(node, reply, oracle);
            if let Some(recorded) = operation.recorded {
                oracle.recorder.answered(recorded, reply);
            }
            self.leases.answered(encoded_command, operation.started, reply);
            self.tally.executed += 1;
            return;
        }
        if let Ask::Outcome(indeterminate) = &operation.ask {
            oracle.answered(node, index, operation.floor, true);
            return self.settle_indeterminate(indeterminate, node, reply, oracle);
        }
        let is_write = operation.write().is_some();
        oracle.answered(node, index, operation.floor, is_write);
        oracle.recorder.answered(operation.recorded.expect("it is about keys"), reply);
        match &operation.ask {
            Ask::Keys(Asked::Get { key }) => {
                Operation::check_read(key, node, reply, oracle);
                let revision = if let ReplyBody::Value(found) = &reply.body { found.revision.0 } else { 0 };
                self.workload.saw(key, revision);
            }
            Ask::Keys(write) if is_write => {
                check_write(write, node, reply, oracle);
                if reply.header.effect == Effect::Applied {
                    self.counters.executed(write);
                    write.keys().into_iter().for_each(|key| self.workload.saw(key, index));
                }
            }
            _ => {
                let next = operation.check_page(node, reply, oracle);
                self.next_pages.extend(next.map(|next| (next, endpoint)));
            }
        }
        if let Some(number) = operation.number.filter(|_| is_write && !operation.renumbered && self.profile.copies > 0)
        {
            let request = reply.header.request;
            self.executed.push_back((
                number,
                request,
                operation.encode(request, Some(number), self.profile.forwards, 1_000),
            ));
            if self.executed.len() > limits::SESSION_WINDOW + 20 {
                self.executed.pop_front();
            }
        }
        self.tally.executed += u64::from(is_write);
        self.tally.read += u64::from(!is_write);
    }

    /// Handles the reply to an outcome query for an indeterminate write.
    fn settle_indeterminate(
        &mut self,
        indeterminate: &IndeterminateWrite,
        node: u32,
        reply: &Reply<'_>,
        oracle: &mut Oracle,
    ) {
        let fate = check_fate(indeterminate, node, reply, oracle);
        self.tally.asked_about += u64::from(matches!(fate, Fate::Executed(_) | Fate::Never));
        match fate {
            Fate::Executed(executed) => {
                let protocol::reply::Answer { status, reason, effect, revision, .. } = executed.answer();
                oracle.answered(node, revision.0, indeterminate.floor, true);
                let header = ReplyHeader { request: RequestId(0), status, reason, effect, revision };
                let late = Reply { header, leader: None, body: front::native::write_body(executed), trailer: &[] };
                // Other writes were just checked against the log. Their answers are not recorded, or the search would try each at every
                // earlier position.
                if matches!(
                    indeterminate.action,
                    Asked::CompareAndSet { .. } | Asked::Increment { .. } | Asked::Batch(_)
                ) {
                    oracle.recorder.answered(indeterminate.recorded, &late);
                }
                self.counters.settled(&indeterminate.action);
                if effect == Effect::Applied {
                    self.counters.executed(&indeterminate.action);
                }
            }
            Fate::Never => {
                self.counters.settled(&indeterminate.action);
                if self.profile.copies > 0 {
                    let again =
                        Operation::new(Ask::Keys(indeterminate.action.clone()), indeterminate.floor, Kind::Repeatable);
                    let request = reply.header.request;
                    self.never.push((
                        indeterminate.number,
                        request,
                        again.encode(request, Some(indeterminate.number), self.profile.forwards, 1_000),
                    ));
                }
                oracle.recorder.not_executed(indeterminate.recorded);
                oracle.never(&indeterminate.action);
            }
            Fate::Forgotten | Fate::SessionExpired => {}
        }
    }
}

/// Whether a client uses sessions. Every fourth client does not, except in the counter workload.
fn has_sessions(profile: &Profile, number: u32) -> bool {
    profile.increments || number % 4 != 3
}

/// Records that the operation was not executed and never will be.
fn deny(operation: &Operation, oracle: &mut Oracle) {
    if let Some(recorded) = operation.recorded {
        oracle.recorder.not_executed(recorded);
    }
    if let Some(write) = operation.write() {
        oracle.never(write);
    }
}

fn encode_own(
    request: RequestId,
    (command, session): (Command<'_>, SessionId),
    forward: bool,
    deadline_ms: u32,
) -> Vec<u8> {
    let mut frame = Vec::new();
    let header = RequestHeader { request, session, deadline_ms, forward, ..RequestHeader::default() };
    Request::Write(command).encode(&header, &mut frame);
    frame
}

fn node_at(address: &str) -> u32 {
    let number = address.strip_prefix("node-").and_then(|rest| rest.split(':').next());
    number.and_then(|number| number.parse().ok()).expect("an address of this cluster")
}
