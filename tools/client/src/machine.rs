//! The client's logic as a state machine without I/O. Call [`Machine::step`] with each input, then drain the actions with [`Machine::next_action`].
//!
//! The machine opens a session automatically and numbers writes within it. A write with an unknown outcome can therefore be
//! retried on any node and is still executed only once.

mod cancellation;
mod contract;
mod denials;
mod endpoints;
mod forwarding;
mod numbering;
mod operation;
mod silence;

use std::collections::{BTreeMap, VecDeque};

use protocol::command::Command;
use protocol::reply::{Effect, Reason, SessionTerms, Status};
use protocol::{ClusterId, RequestId, Sequence, SessionId};

use crate::error::Cause;
pub use contract::{
    Action, ConnectionId, EndpointId, Failure, Input, Kind, OperationResult, Own, Settings, Span, Time, Token,
};
use endpoints::{Endpoints, Link};
pub use numbering::{Number, SessionName};
use numbering::{Numbering, Spent, Trace};
pub(crate) use operation::Pace;
use operation::{Operation, Origin, doubled};

/// The state machine that tracks all operations, endpoints and connections of one client.
///
/// Every operation is in exactly one collection: `unnumbered` (writes waiting for a session or for a free slot in its window),
/// `waiting` (to be sent now or after a delay), or `sent` (in flight, by request id).
#[derive(Debug)]
pub struct Machine {
    settings: Settings,
    endpoints: Endpoints,
    waiting: VecDeque<Operation>,
    unnumbered: VecDeque<Operation>,
    numbering: Numbering,
    spent: Spent,
    /// If set, the next session is requested as a single-write session, and its write gets this sequence number.
    single: Option<Sequence>,
    /// Whether the last answer says nothing about an earlier attempt, which may have been executed.
    pub(crate) is_answer_uncertain: bool,
    sent: BTreeMap<RequestId, Operation>,
    last_request: RequestId,
    /// The last reply to a read. Later reads on its connection have been waiting behind it until then.
    last_read: Option<(ConnectionId, RequestId, Time)>,
    /// A lower bound on the next deadline, retry or attempt timeout. Recomputed when it passes.
    alarm: Time,
    /// The time since which no endpoint has been reachable.
    unreachable_since: Option<Time>,
    /// Until this time, writes ask to be forwarded.
    forwards_until: Time,
    /// The connections whose probes the driver has not taken yet, at most one for each endpoint.
    probes: Vec<ConnectionId>,
    random: u64,
    actions: VecDeque<Action>,
}

/// The fields of a reply that the state machine uses.
struct Answer<'a> {
    status: Status,
    reason: Reason,
    leader: Option<&'a str>,
    session: Option<SessionTerms>,
    cluster: ClusterId,
}

/// The initial delay before retrying an operation that was definitely refused. The delay doubles up to `RETRY_MAX`.
const RETRY_MIN: Span = Span(2_000_000);
const RETRY_MAX: Span = Span(100_000_000);
/// The minimum time before the deadline at which a retry may start. A later retry might time out, and the caller would then get a timeout
/// instead of the more informative error from the previous attempt.
const RETRY_MARGIN: Span = Span(50_000_000);
/// The number of redirects that are followed without delay. More redirects mean that the nodes disagree about the leader.
const QUICK_REDIRECTS: u32 = 3;

impl Machine {
    /// Creates a machine with the endpoints in `settings` and no connections.
    ///
    /// Panics if `settings` has no endpoint.
    pub fn new(settings: Settings) -> Self {
        assert!(!settings.endpoints.is_empty(), "a client needs an endpoint to start from");
        Self {
            endpoints: Endpoints::new(&settings.endpoints),
            waiting: VecDeque::new(),
            unnumbered: VecDeque::new(),
            numbering: if settings.sessions && settings.follow_redirects { Numbering::Closed } else { Numbering::Off },
            spent: Spent::default(),
            single: None,
            is_answer_uncertain: false,
            sent: BTreeMap::new(),
            last_request: RequestId(0),
            last_read: None,
            alarm: Time(u64::MAX),
            unreachable_since: None,
            forwards_until: Time(0),
            probes: Vec::new(),
            random: settings.seed | 1,
            actions: VecDeque::new(),
            settings,
        }
    }

    /// Processes one input. Afterwards, drain the actions with [`Self::next_action`].
    pub fn step(&mut self, now: Time, input: Input<'_>) {
        match input {
            // Timeouts fire only on a tick. With other inputs, the sockets may still hold unread replies.
            Input::Tick if now >= self.alarm => self.expire(now),
            Input::Tick => {}
            Input::Submit { token, kind, deadline, only } => {
                self.submit(Operation::new(now, Origin::Caller(token), kind, deadline, only));
            }
            Input::Connected(connection) => self.connected(connection),
            Input::Closed { connection, sent, incompatible } => self.closed(now, connection, sent, incompatible),
            Input::Reply { connection, request, status, reason, effect: _, leader, session, cluster } => {
                let answer = Answer { status, reason, leader, session, cluster };
                self.replied(now, connection, request, &answer);
            }
        }
        self.advance(now);
    }

    /// Submits a repeatable operation on a lease. Each attempt has a timeout, after which another node is tried, so that one hung node
    /// cannot make the lease expire.
    pub fn submit_urgent(&mut self, now: Time, token: Token, deadline: Time, only: Option<EndpointId>) {
        self.submit_paced(now, token, deadline, only, Pace::Urgent);
    }

    /// Submits a repeatable operation with its own pace of attempts.
    pub(crate) fn submit_paced(
        &mut self,
        now: Time,
        token: Token,
        deadline: Time,
        only: Option<EndpointId>,
        pace: Pace,
    ) {
        self.submit(Operation { pace, ..Operation::new(now, Origin::Caller(token), Kind::Repeatable, deadline, only) });
        self.advance(now);
    }

    /// Submits a write again that has failed with an unknown outcome under `number`. It never gets another number.
    pub(crate) fn resume(&mut self, now: Time, token: Token, deadline: Time, number: Number) {
        let write = Operation::new(now, Origin::Caller(token), Kind::Write, deadline, None);
        self.submit(Operation { number: Some(number), uncertain: true, ..write });
        self.advance(now);
    }

    fn advance(&mut self, now: Time) {
        self.fail_denied();
        self.keep_session(now);
        self.number_writes(now);
        self.dispatch(now);
    }

    /// Returns the next action to perform, or `None` if all inputs have been handled.
    pub fn next_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Removes and returns the [`OperationResult::Answered`] completion of the last input, if any, ahead of the other actions. A driver needs this
    /// completion while it still holds the reply. Returns the token, the endpoint and the number of attempts.
    pub fn take_answered(&mut self) -> Option<(Token, EndpointId, u32)> {
        let is_end = |action: &Action| matches!(action, Action::Done { end: OperationResult::Answered { .. }, .. });
        let position = self.actions.iter().position(is_end)?;
        match self.actions.remove(position) {
            Some(Action::Done { token, end: OperationResult::Answered { endpoint, attempts } }) => {
                Some((token, endpoint, attempts))
            }
            _ => None,
        }
    }

    /// Returns the time by which the driver must deliver [`Input::Tick`].
    pub fn next_deadline(&self) -> Option<Time> {
        let alarm = (self.alarm < Time(u64::MAX)).then_some(self.alarm);
        [alarm, self.numbering.next_use()].into_iter().flatten().min()
    }

    /// The `host:port` of an endpoint.
    pub fn address(&self, endpoint: EndpointId) -> &str {
        self.endpoints.address(endpoint)
    }

    /// Returns the endpoint id of an address, adding the address if it is new. Returns `None` if the endpoint table is full.
    pub fn endpoint(&mut self, address: &str) -> Option<EndpointId> {
        self.endpoints.find_or_add(address, true)
    }

    /// Like `endpoint`, for an address reported by a node rather than given by the caller.
    pub(crate) fn named_endpoint(&mut self, address: &str) -> Option<EndpointId> {
        self.endpoints.find_or_add(address, false)
    }

    /// Records that the driver has given away an open connection that no attempt uses.
    pub(crate) fn hand_over(&mut self, connection: ConnectionId) {
        assert!(self.sent.values().all(|operation| !operation.is_on(connection)), "the connection is idle");
        self.endpoints.hand_over(connection.endpoint);
    }

    /// Takes back an attempt that the driver has not sent, because the node has no cluster or is not of the operation's.
    pub(crate) fn withhold(&mut self, now: Time, connection: ConnectionId, request: RequestId, reason: Reason) {
        let Some(mut operation) = self.sent.remove(&request) else { return };
        operation.attempt = None;
        operation.attempts -= 1;
        operation.reason = reason;
        operation.cause = Cause::Answered;
        if operation.origin == Origin::Own(Own::OpenSession) {
            self.record_session_reply(reason, connection.endpoint);
        }
        self.avoid(now, connection.endpoint);
        self.retry_with_backoff(operation, now);
    }

    /// Takes back an attempt that the driver has not sent, because the node is of another cluster than the attempt's
    /// session. The client gives that session up. A write that may have been executed can only wait for its own cluster,
    /// and any other begins again in a new session.
    pub(crate) fn leave_session(&mut self, now: Time, connection: ConnectionId, request: RequestId, name: SessionName) {
        self.numbering.lose(name);
        if self.sent.get(&request).is_some_and(|operation| operation.uncertain) {
            return self.withhold(now, connection, request, Reason::WrongCluster);
        }
        let Some(operation) = self.sent.remove(&request) else { return };
        if operation.number.is_some() {
            self.session_lost(Operation { attempt: None, attempts: operation.attempts - 1, ..operation });
        }
        self.advance(now);
    }

    /// Prefers another endpoint if this one is preferred.
    pub(crate) fn avoid(&mut self, now: Time, endpoint: EndpointId) {
        if endpoint == self.endpoints.preferred() {
            self.endpoints.prefer_another(now);
        }
    }

    /// Returns whether an endpoint's address was reported only by nodes. From the client's network, such an address may lead to a different node.
    pub fn is_named_only(&self, endpoint: EndpointId) -> bool {
        self.endpoints.is_named_only(endpoint)
    }

    /// Hints that the next write is probably the only one. Unless a session is already open, the write gets a single-write session, which
    /// needs no extra log entries. Other clients may get the same session id, and `random` alone distinguishes their writes from this one.
    /// All 64 bits must therefore come from the system's random source.
    pub fn expect_single_write(&mut self, random: u64) {
        self.single = Some(Sequence(random.max(1)));
    }

    /// Returns the command to send for an [`Action::SendOwn`], and the session for its request header.
    pub fn own_request(&self, own: Own) -> (Command<'static>, SessionId) {
        match own {
            Own::OpenSession if self.single.is_some() => (Command::OfferSession, SessionId(0)),
            Own::OpenSession => (Command::OpenSession, SessionId(0)),
            Own::KeepAlive(session) => (Command::KeepAlive, session.id),
        }
    }

    /// Returns the number of operations that have not completed.
    pub fn pending(&self) -> usize {
        self.waiting.len() + self.sent.len() + self.unnumbered.len()
    }

    /// Gives up the session if it is no longer needed. Returns the connection, request id and session for a `CloseSession` command.
    /// The command needs no retry, because an unused session expires anyway.
    pub fn close_session(&mut self) -> Option<(ConnectionId, RequestId, SessionName)> {
        let id = self.numbering.name().filter(|_| self.numbering.is_settled())?;
        let closing = self.closing_at(self.endpoints.preferred(), id)?;
        self.numbering.lose(id);
        Some(closing)
    }

    /// Like [`Self::close_session`], for a session that has been given up. This waits until a leader is known, because
    /// it has opened the successor, or has no place for that yet.
    pub fn close_spent_session(&mut self) -> Option<(ConnectionId, RequestId, SessionName)> {
        let id = self.spent.to_close?;
        let leader = match self.unnumbered.front() {
            _ if self.numbering.name().is_some() => self.endpoints.preferred(),
            Some(write) if write.reason == Reason::Overload => write.endpoint?,
            _ => return None,
        };
        let closing = self.closing_at(leader, id)?;
        self.spent.to_close = None;
        Some(closing)
    }

    fn closing_at(
        &mut self,
        endpoint: EndpointId,
        session: SessionName,
    ) -> Option<(ConnectionId, RequestId, SessionName)> {
        if self.endpoints.link(endpoint) != Link::Open {
            return None;
        }
        self.last_request.0 += 1;
        Some((self.endpoints.connection(endpoint), self.last_request, session))
    }

    fn submit(&mut self, operation: Operation) {
        if self.pending() == 0 {
            // An outage during an idle period does not count against this operation.
            self.unreachable_since = None;
        }
        self.alarm = self.alarm.min(operation.deadline);
        if operation.kind == Kind::Write && operation.number.is_none() && !matches!(self.numbering, Numbering::Off) {
            self.unnumbered.push_back(operation);
        } else {
            self.waiting.push_back(operation);
        }
    }

    /// Assigns numbers to waiting writes while the window has free slots. Requests a session if none is open.
    fn number_writes(&mut self, now: Time) {
        while !self.unnumbered.is_empty() {
            let Some(number) = self.numbering.assign(now, &mut self.spent) else { break };
            let operation = self.unnumbered.pop_front().expect("it is not empty");
            self.waiting.push_back(Operation { number: Some(number), ..operation });
        }
        let Some(last) = self.unnumbered.back() else { return };
        if matches!(self.numbering, Numbering::Closed) {
            let deadline = last.deadline;
            self.numbering = Numbering::Opening;
            self.waiting.push_back(Operation::new(
                now,
                Origin::Own(Own::OpenSession),
                Kind::Repeatable,
                deadline,
                None,
            ));
        }
    }

    fn keep_session(&mut self, now: Time) {
        if let Some(session) = self.numbering.keep(now) {
            let deadline = self.numbering.next_use().unwrap_or(now);
            self.alarm = self.alarm.min(deadline);
            let origin = Origin::Own(Own::KeepAlive(session));
            self.waiting.push_back(Operation::new(now, origin, Kind::Repeatable, deadline, None));
        }
    }

    fn connected(&mut self, connection: ConnectionId) {
        if self.endpoints.is_current(connection) {
            self.endpoints.opened(connection.endpoint);
            self.unreachable_since = None;
        }
    }

    fn closed(&mut self, now: Time, connection: ConnectionId, sent: RequestId, incompatible: bool) {
        if !self.endpoints.is_current(connection) {
            return;
        }
        let cause = if incompatible { Cause::Incompatible } else { Cause::Unreachable };
        self.mark_down(now, connection.endpoint);
        let ended: Vec<RequestId> = self
            .sent
            .iter()
            .filter(|(_, operation)| operation.is_on(connection))
            .map(|(request, _)| *request)
            .collect();
        for request in ended {
            let mut operation = self.sent.remove(&request).expect("just listed");
            operation.attempt = None;
            if request > sent {
                // The frame was never sent completely, so this attempt was definitely not executed.
                operation.attempts -= 1;
                operation.cause = cause;
                self.requeue(operation, now);
            } else {
                operation.cause = Cause::ConnectionLost;
                self.unsettled(operation, now);
            }
        }
        let (waiting, unnumbered) = (std::mem::take(&mut self.waiting), std::mem::take(&mut self.unnumbered));
        self.waiting = self.fail_pinned_to(waiting, connection.endpoint, cause);
        self.unnumbered = self.fail_pinned_to(unnumbered, connection.endpoint, cause);
    }

    /// Handles the closed connection to `endpoint`: fails the operations that may use no other endpoint, and returns the rest. Returned
    /// operations that were never sent record `cause`, which is reported if they fail later.
    fn fail_pinned_to(
        &mut self,
        operations: VecDeque<Operation>,
        endpoint: EndpointId,
        cause: Cause,
    ) -> VecDeque<Operation> {
        let mut stay = VecDeque::with_capacity(operations.len());
        for mut operation in operations {
            if operation.only == Some(endpoint) {
                (operation.cause, operation.endpoint) = (cause, Some(endpoint));
                self.fail(operation);
            } else {
                if operation.attempts == 0 {
                    (operation.cause, operation.endpoint) = (cause, Some(endpoint));
                }
                stay.push_back(operation);
            }
        }
        stay
    }

    fn mark_down(&mut self, now: Time, endpoint: EndpointId) {
        let until = self.endpoints.closed(now, endpoint);
        self.alarm = self.alarm.min(until);
        if !self.endpoints.is_any_open() {
            self.unreachable_since.get_or_insert(now);
        }
    }

    fn replied(&mut self, now: Time, connection: ConnectionId, request: RequestId, answer: &Answer<'_>) {
        if let Some(silence) = self.endpoints.silence(connection) {
            silence.replied(now, answer.reason);
        }
        let mine = self.sent.get(&request).is_some_and(|operation| operation.is_on(connection));
        if !mine {
            // A late or unsolicited reply: the operation has completed or was retried elsewhere.
            return;
        }
        let mut operation = self.sent.remove(&request).expect("just looked up");
        operation.attempt = None;
        operation.at_non_leaders +=
            u32::from(answer.status == Status::Redirect || answer.reason == Reason::LeaderChanged);
        if operation.kind == Kind::Read {
            self.last_read = Some((connection, request, now));
        }
        let Answer { status, reason, leader, .. } = *answer;
        (operation.reason, operation.cause) = (reason, Cause::Answered);
        if operation.origin == Origin::Own(Own::OpenSession) {
            self.record_session_reply(reason, connection.endpoint);
        }
        let may_redirect = operation.only.is_none() && self.settings.follow_redirects;
        match status {
            // This outcome is definite, regardless of earlier attempts.
            Status::NotExecuted if reason == Reason::Never => {
                self.answered(now, operation, connection.endpoint, answer)
            }
            // The session stores "denied" as the result of this sequence number, so no earlier attempt can have been applied either.
            Status::BadRequest
                if reason == Reason::Denied
                    && (operation.number.is_some() || matches!(operation.origin, Origin::Own(_))) =>
            {
                self.answered(now, operation, connection.endpoint, answer)
            }
            Status::NotExecuted if operation.number.is_some() && is_session_lost(reason) => {
                self.session_lost(operation);
            }
            Status::Redirect if may_redirect => self.redirected(operation, now, connection.endpoint, leader),
            Status::NotExecuted if may_redirect && is_transient(reason) => {
                self.redirected(operation, now, connection.endpoint, leader);
            }
            Status::Unknown if operation.may_repeat() => {
                operation.uncertain |= operation.kind != Kind::Read;
                self.retry_with_backoff(operation, now);
            }
            // This attempt was not executed, but an earlier one may have been, so the outcome stays unknown.
            // The same applies if this node rejects the request because of its limits or version, or has an internal error.
            Status::Redirect | Status::NotExecuted | Status::BadRequest | Status::TooLarge | Status::Internal
                if operation.uncertain =>
            {
                self.fail(operation);
            }
            _ => self.answered(now, operation, connection.endpoint, answer),
        }
    }

    /// Handles an attempt that was not applied because its session is gone. If no earlier attempt can have been executed, the write
    /// restarts in a new session. Otherwise it fails with an unknown outcome.
    fn session_lost(&mut self, operation: Operation) {
        if let Some(number) = operation.number {
            self.numbering.lose(number.session_name());
        }
        if operation.is_cancelled || operation.uncertain {
            self.fail(operation);
        } else {
            self.unnumbered.push_front(Operation { number: None, ..operation });
        }
    }

    /// Copies the reason from a node's reply to the session request into the writes that are waiting for a session. If those writes fail,
    /// their errors report that reason.
    fn record_session_reply(&mut self, reason: Reason, endpoint: EndpointId) {
        for operation in
            self.unnumbered.iter_mut().filter(|operation| operation.attempts == 0 || reason == Reason::Denied)
        {
            (operation.reason, operation.cause, operation.endpoint) = (reason, Cause::Answered, Some(endpoint));
        }
    }

    /// Retries an operation that `from` definitely did not execute. The retry goes to the reported leader. If no leader was reported or
    /// its address is unreachable, the retry goes to the next endpoint, which may be the leader under another address.
    fn redirected(&mut self, mut operation: Operation, now: Time, from: EndpointId, leader: Option<&str>) {
        operation.leader = leader.and_then(|address| self.endpoints.find_or_add(address, false));
        if operation.origin == Origin::Own(Own::OpenSession) {
            self.unnumbered.iter_mut().for_each(|waiting| waiting.leader = operation.leader);
        }
        let is_followed = operation.leader.is_some_and(|named| self.endpoints.follow(now, from, named));
        if !is_followed {
            if let Some(named) = operation.leader.filter(|named| self.endpoints.may_redial(now, *named)) {
                // The leader may be reachable again. Reconnect in the background, without waiting for it.
                self.connect(now, named);
            }
            if self.may_go_through_follower(&operation) {
                return self.go_through_follower(now, operation, from);
            }
            if self.endpoints.preferred() == from {
                self.endpoints.prefer_another(now);
            }
            self.redial_if_leaderless(now, from, operation.reason);
        }
        self.alarm = self.endpoints.next_deadline(now).map_or(self.alarm, |due| self.alarm.min(due));
        let is_elsewhere = operation.leader.is_some() && self.endpoints.preferred() != from;
        if is_elsewhere && operation.refusals < QUICK_REDIRECTS {
            self.requeue(Operation { refusals: operation.refusals + 1, ..operation }, now);
        } else {
            self.retry_with_backoff(operation, now);
        }
    }

    /// Schedules a retry with exponential backoff and up to one third of jitter. If no reply could arrive before the deadline, no retry
    /// is sent, and the operation fails at its deadline with the last reply's reason.
    fn retry_with_backoff(&mut self, operation: Operation, now: Time) {
        let pause = doubled(RETRY_MIN, operation.refusals, RETRY_MAX);
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        let spread = self.random % (pause / 3 + 1);
        let at = now.plus(Span(pause - spread));
        let at = if at.plus(RETRY_MARGIN) > operation.deadline { operation.deadline } else { at };
        self.requeue(Operation { refusals: operation.refusals.saturating_add(1), ..operation }, at);
    }

    fn requeue(&mut self, mut operation: Operation, at: Time) {
        if operation.is_cancelled {
            return self.fail(operation);
        }
        operation.not_before = at;
        self.alarm = self.alarm.min(at).min(operation.deadline);
        self.waiting.push_back(operation);
    }

    /// Handles an attempt that got no reply and may have been executed.
    fn unsettled(&mut self, mut operation: Operation, now: Time) {
        operation.uncertain |= operation.kind != Kind::Read;
        if operation.may_repeat() {
            self.requeue(operation, now);
        } else {
            self.fail(operation);
        }
    }

    fn answered(&mut self, now: Time, operation: Operation, endpoint: EndpointId, answer: &Answer<'_>) {
        if let Some(number) = operation.number {
            self.numbering.ended(number, Trace::of(answer.status), &mut self.spent);
        }
        // Only a session recognizes a repetition. Without one, the earlier attempt may be what the later one ran into.
        self.is_answer_uncertain = operation.uncertain && operation.number.is_none() && answer.reason != Reason::Never;
        match operation.origin {
            Origin::Caller(token) => {
                let end = OperationResult::Answered { endpoint, attempts: operation.attempts };
                self.actions.push_back(Action::Done { token, end });
            }
            Origin::Own(Own::OpenSession) => self.session_answered(now, answer),
            Origin::Own(Own::KeepAlive(session)) if is_session_lost(answer.reason) => self.numbering.lose(session),
            Origin::Own(Own::KeepAlive(_)) => {}
        }
    }

    fn session_answered(&mut self, now: Time, answer: &Answer<'_>) {
        match (&answer.session, self.single.take()) {
            (Some(terms), Some(sequence)) if terms.id.is_single() => {
                self.numbering = Numbering::Closed;
                let number = Some(Number { cluster: answer.cluster, session: terms.id, sequence });
                self.waiting.extend(self.unnumbered.pop_front().map(|write| Operation { number, ..write }));
            }
            (Some(terms), _) => self.numbering.open(now, answer.cluster, terms),
            (None, _) => {
                self.numbering = Numbering::Closed;
                std::mem::take(&mut self.unnumbered).into_iter().for_each(|operation| self.fail(operation));
            }
        }
    }

    fn fail(&mut self, mut operation: Operation) {
        if let Some(denier) = self.denier(&operation) {
            (operation.cause, operation.endpoint) = (Cause::Denied, Some(denier));
        }
        if let Some(number) = operation.number {
            let trace = if operation.uncertain { Trace::Unknown } else { Trace::Refused };
            self.numbering.ended(number, trace, &mut self.spent);
        }
        let token = match operation.origin {
            Origin::Caller(token) => token,
            Origin::Own(Own::OpenSession) => {
                self.numbering = Numbering::Closed;
                return;
            }
            Origin::Own(Own::KeepAlive(_)) => return,
        };
        let (status, effect) = match operation.uncertain {
            true => (Status::Unknown, Effect::Unknown),
            // This write was waiting for a session, and the node denied the request to open one.
            false if operation.reason == Reason::Denied => (Status::BadRequest, Effect::None),
            false => (Status::NotExecuted, Effect::None),
        };
        let failure = Failure {
            status,
            reason: operation.reason,
            effect,
            cause: operation.cause,
            endpoint: operation.endpoint,
            leader: operation.leader.filter(|_| operation.reason == Reason::NotLeader),
            attempts: operation.attempts,
            number: operation.number,
        };
        self.actions.push_back(Action::Done { token, end: OperationResult::Failed(failure) });
    }

    /// Handles all timeouts: fails operations past their deadline, retries unanswered attempts on other nodes, and abandons slow
    /// connection attempts. Then computes the next alarm.
    fn expire(&mut self, now: Time) {
        self.alarm = Time(u64::MAX);
        for (connection, since) in self.endpoints.connecting() {
            let until = since.plus(self.settings.connect_timeout);
            if now >= until {
                self.actions.push_back(Action::Disconnect(connection));
                self.closed(now, connection, RequestId(0), false);
            } else {
                self.alarm = self.alarm.min(until);
            }
        }
        self.endpoints.expire(now);
        self.alarm = self.endpoints.next_deadline(now).map_or(self.alarm, |due| self.alarm.min(due));
        self.expire_sent(now);
        self.expire_waiting(now);
    }

    fn expire_sent(&mut self, now: Time) {
        let timeout = self.settings.read_attempt_timeout;
        let last_read = self.last_read;
        let due = |(request, operation): (&RequestId, &Operation)| {
            let since = match (operation.attempt, last_read) {
                // A repetition would only lengthen the queue on a slow link.
                (Some((on, since)), Some((connection, earlier, answered)))
                    if operation.kind == Kind::Read && on == connection && earlier < *request =>
                {
                    since.max(answered)
                }
                (attempt, _) => attempt.map_or(now, |(_, since)| since),
            };
            operation.deadline.min(operation.attempt_deadline(since, timeout))
        };
        let late: Vec<RequestId> =
            self.sent.iter().filter(|sent| due(*sent) <= now).map(|(request, _)| *request).collect();
        for request in late {
            self.time_out(now, request);
        }
        self.expire_silence(now);
        self.alarm = self.sent.iter().map(due).min().map_or(self.alarm, |next| self.alarm.min(next));
    }

    /// Gives up an attempt. Its operation is retried on another node, or fails if its deadline has passed.
    fn time_out(&mut self, now: Time, request: RequestId) {
        // An earlier timeout may have closed this attempt's connection.
        let Some(mut operation) = self.sent.remove(&request) else { return };
        let (connection, sent) = operation.attempt.take().expect("a sent operation has an attempt");
        operation.cause = Cause::Deadline;
        operation.uncertain |= operation.kind != Kind::Read;
        self.record_unanswered(&operation, connection, sent);
        if operation.deadline <= now {
            self.fail(operation);
        } else {
            self.abandon_silent_endpoint(now, connection, operation.pace == Pace::Urgent);
            self.requeue(Operation { timeouts: operation.timeouts + 1, ..operation }, now);
        }
    }

    /// Switches away from an endpoint after an attempt timed out. For an urgent attempt, also closes the connection if only urgent attempts use it.
    ///
    /// Closing helps because followers keep redirecting to a hung leader for a while. The client then probes that leader with a new
    /// connection, which shows sooner than a request whether the leader has recovered.
    fn abandon_silent_endpoint(&mut self, now: Time, connection: ConnectionId, is_urgent: bool) {
        let is_used = self.sent.values().any(|other| other.is_on(connection) && other.pace != Pace::Urgent);
        if is_urgent && !is_used {
            self.disconnect(now, connection);
        } else {
            self.avoid(now, connection.endpoint);
        }
    }

    /// Closes an open connection whose node does not answer. Each attempt on it may have been executed.
    fn disconnect(&mut self, now: Time, connection: ConnectionId) {
        self.actions.push_back(Action::Disconnect(connection));
        self.mark_down(now, connection.endpoint);
        let attempts = self.sent.iter().filter(|(_, operation)| operation.is_on(connection));
        for request in Vec::from_iter(attempts.map(|(request, _)| *request)) {
            let operation = self.sent.remove(&request).expect("just listed");
            self.unsettled(Operation { attempt: None, cause: Cause::Deadline, ..operation }, now);
        }
    }

    fn expire_waiting(&mut self, now: Time) {
        let timeout = self.settings.unreachable_patience;
        let hopeless = match (self.unreachable_since, timeout) {
            (Some(since), Some(timeout)) => {
                let until = since.plus(timeout);
                if now < until && !(self.waiting.is_empty() && self.unnumbered.is_empty()) {
                    self.alarm = self.alarm.min(until);
                }
                now >= until
            }
            _ => false,
        };
        let (waiting, unnumbered) = (std::mem::take(&mut self.waiting), std::mem::take(&mut self.unnumbered));
        self.waiting = self.still_waiting(now, waiting, hopeless);
        self.unnumbered = self.still_waiting(now, unnumbered, hopeless);
    }

    fn still_waiting(&mut self, now: Time, operations: VecDeque<Operation>, hopeless: bool) -> VecDeque<Operation> {
        let mut still = VecDeque::with_capacity(operations.len());
        for operation in operations {
            if operation.deadline <= now || hopeless {
                self.fail(operation);
            } else {
                self.alarm = self.alarm.min(operation.deadline);
                if operation.not_before > now {
                    self.alarm = self.alarm.min(operation.not_before);
                }
                still.push_back(operation);
            }
        }
        still
    }

    /// Sends the operations that are due, and opens the connections that waiting operations need.
    fn dispatch(&mut self, now: Time) {
        for _ in 0..self.waiting.len() {
            let operation = self.waiting.pop_front().expect("counted");
            let target = operation.only.unwrap_or(self.endpoints.preferred());
            if operation.not_before > now {
                self.waiting.push_back(operation);
                continue;
            }
            match self.endpoints.link(target) {
                Link::Open => self.send(now, operation, target),
                Link::Connecting(_) => self.waiting.push_back(operation),
                Link::Down(until) if until > now => self.waiting.push_back(operation),
                Link::Idle | Link::Down(_) => {
                    self.connect(now, target);
                    self.waiting.push_back(operation);
                }
            }
        }
    }

    fn connect(&mut self, now: Time, target: EndpointId) {
        let connection = self.endpoints.connect(now, target);
        let timeout = now.plus(self.settings.connect_timeout);
        self.alarm = self.alarm.min(self.endpoints.next_deadline(now).map_or(timeout, |due| due.min(timeout)));
        self.actions.push_back(Action::Connect(connection));
    }

    fn send(&mut self, now: Time, mut operation: Operation, target: EndpointId) {
        self.last_request.0 += 1;
        let request = self.last_request;
        let connection = self.endpoints.connection(target);
        operation.forget_redirect_to(target);
        if operation.origin == Origin::Own(Own::OpenSession) {
            self.unnumbered.iter_mut().for_each(|waiting| waiting.forget_redirect_to(target));
        }
        operation.begin_attempt(now, connection);
        let forward = now < self.forwards_until && operation.only.is_none();
        operation.asks_to_forward = forward;
        self.alarm = self.alarm.min(operation.attempt_deadline(now, self.settings.read_attempt_timeout));
        let left_ms = operation.deadline.0.saturating_sub(now.0) / 1_000_000;
        let deadline_ms = u32::try_from(left_ms).unwrap_or(u32::MAX).max(1);
        self.actions.push_back(match operation.origin {
            Origin::Caller(token) => {
                Action::Send { connection, request, token, number: operation.number, forward, deadline_ms }
            }
            Origin::Own(own) => Action::SendOwn { connection, request, own, forward, deadline_ms },
        });
        self.sent.insert(request, operation);
    }
}

/// Returns whether a refusal is transient, so that a retry may succeed.
fn is_transient(reason: Reason) -> bool {
    let is_permanent = matches!(
        reason,
        Reason::NoSpace
            | Reason::RemovalTooLarge
            | Reason::Frozen
            | Reason::TooManyLeases
            | Reason::CannotLead
            | Reason::CannotChange
            | Reason::Outrun
            | Reason::Unsupported
            | Reason::WrongCluster
            | Reason::Version
            | Reason::Deadline
    );
    !is_permanent && reason != Reason::Never && !is_session_lost(reason)
}

/// Returns whether a refusal means that the write's session or sequence number can no longer be used.
fn is_session_lost(reason: Reason) -> bool {
    matches!(reason, Reason::SessionExpired | Reason::Forgotten)
}
