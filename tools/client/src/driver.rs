//! The I/O driver for the client's state machine. Each connection has many requests in flight, and queued requests share one socket write.
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "the driver has the clock that the machine has not"
)]

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use mio::{Events, Poll};
use protocol::command::Command;
use protocol::frame;
use protocol::reply::{Effect, Reason, Reply, ReplyBody};
use protocol::request::{ReadMode, Request, RequestHeader};
use protocol::{ClusterId, RequestId};

use crate::access::{Access, LOGIN_EXTRA_TIME};
use crate::address::{host_of, socket_path};
use crate::denial::{Denial, Denied};
use crate::error::{Cause, Error, More};
use crate::link::{Arrived, CloseReason, Link, Route};
use crate::machine::{
    self, Action, ConnectionId, EndpointId, Failure, Input, Kind, Machine, Number, OperationResult, Own, Span, Time,
    Token,
};
use crate::names::Names;

/// The settings of a client.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The `host:port` or `unix:PATH` addresses of nodes, tried in this order. The client learns more addresses from redirects.
    pub endpoints: Vec<String>,
    /// The timeout of each operation, including retries.
    pub timeout: Duration,
    /// Whether to follow redirects to the leader. If `false`, a redirect is returned as an error that names the leader.
    pub follow_redirects: bool,
    /// Whether to number writes in a session, so that they can be retried and still execute only once. Without a session, a write
    /// whose reply is lost fails with "outcome unknown". Sessions require `follow_redirects`.
    pub sessions: bool,
    /// How long to wait for one connection.
    pub connect_timeout: Duration,
    /// How long all known endpoints must be unreachable before operations fail early. With `None`, operations wait until their deadline.
    pub unreachable_patience: Option<Duration>,
    /// The seed for the random jitter of retry delays. Any value is valid.
    pub seed: u64,
}

impl Settings {
    /// Returns the default settings: a timeout of five seconds, with redirects and sessions enabled.
    pub fn new(endpoints: Vec<String>) -> Self {
        Self {
            endpoints,
            timeout: Duration::from_secs(5),
            follow_redirects: true,
            sessions: true,
            connect_timeout: Duration::from_secs(1),
            unreachable_patience: None,
            seed: 0,
        }
    }
}

/// One operation for [`Pipeline::submit`].
#[derive(Clone, Copy, Debug)]
pub struct Submission<'a> {
    /// The caller's id for the operation, returned in its [`Completion`].
    pub token: Token,
    /// The request, which the pipeline copies.
    pub request: Request<'a>,
    /// The consistency level, if the request is a read.
    pub read_mode: ReadMode,
    /// Marks a write as safe to execute twice. Such a write needs no session and is retried after an unknown outcome until its deadline.
    pub repeatable: bool,
    /// If set, the request is sent only to this endpoint.
    pub only: Option<EndpointId>,
    /// Overrides [`Settings::timeout`].
    pub timeout: Option<Duration>,
    /// Requests a timing breakdown in the reply ([`protocol::receipt`]).
    pub explain: bool,
}

impl<'a> Submission<'a> {
    /// Creates a submission with default options.
    pub fn new(token: Token, request: Request<'a>) -> Self {
        Self {
            token,
            request,
            read_mode: ReadMode::Linearizable,
            repeatable: false,
            only: None,
            timeout: None,
            explain: false,
        }
    }
}

/// The result of one operation, borrowed from the connection's buffer.
#[derive(Debug)]
pub struct Completion<'a> {
    /// The token of the [`Submission`].
    pub token: Token,
    /// The node's reply if its status is 2xx, and otherwise an error.
    pub result: Result<Reply<'a>, Error>,
}

/// A client that keeps many operations in flight. All work happens inside its method calls, except DNS lookups, which run in background threads.
#[derive(Debug)]
pub struct Pipeline {
    settings: Settings,
    access: Access,
    /// The most recent denial from each endpoint.
    denials: BTreeMap<EndpointId, Denied>,
    /// The endpoints that were temporarily unable to verify the last login, each with the reason that it gave.
    undecided: BTreeMap<EndpointId, Reason>,
    machine: Machine,
    poll: Poll,
    events: Events,
    started: Instant,
    /// The connection to each endpoint.
    links: BTreeMap<EndpointId, Link>,
    names: Names,
    /// The cluster id that the configured endpoints have reported, or 0. A node reached through a redirect must report the same id, so that
    /// writes never go to another cluster. For example, a redirect to 127.0.0.1 may lead to a different cluster if the client uses a
    /// tunnel.
    cluster: ClusterId,
    /// Whether the configured endpoints must also belong to the cluster that answered first.
    stays_in_cluster: bool,
    operations: BTreeMap<Token, Operation>,
    /// Buffers of completed operations, kept for reuse.
    spare: Vec<Vec<u8>>,
    /// Operations that failed without a final reply and have not been returned to the caller yet.
    failed: Vec<(Token, Failure)>,
    /// Operations that were too large to send and have not been returned to the caller yet.
    unsent: Vec<(Token, Error)>,
    /// The endpoint and reason of the last refusal, including refusals of the client's internal requests.
    last_refusal: Option<(EndpointId, Reason)>,
    /// The node's message for `last_refusal`.
    last_refusal_message: String,
    /// The leader address that a node reported most recently.
    named_leader: String,
    last_answered: EndpointId,
}

/// A submitted operation, kept in encoded form for retries.
#[derive(Debug)]
struct Operation {
    frame: Vec<u8>,
    read_mode: ReadMode,
    explain: bool,
}

/// The size limit for a frame in either direction. A server's largest frame holds one value, or one page with at least one item.
/// Longer requests are not sent, because no server, whatever its settings, accepts a request much larger than one key and one value.
const FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The timeout of one read attempt when the node has received the request but does not reply.
const READ_ATTEMPT: Span = Span(1_000_000_000);
/// How much earlier than the client's own deadline a node must answer a read, in milliseconds. The margin is capped at an eighth of the
/// remaining time.
const READ_ANSWER_MS: u32 = 50;
const SPARE_MAX: usize = 1024;
/// The poll token for completed DNS lookups. Endpoints use the low token values.
const NAMES: mio::Token = mio::Token(usize::MAX >> 1);
const EVENTS: usize = 64;

// TLS connections contain trait objects, which would otherwise remove these auto traits from the public API.
impl std::panic::UnwindSafe for Pipeline {}
impl std::panic::RefUnwindSafe for Pipeline {}

impl Pipeline {
    /// Creates a pipeline. Connections are opened when an operation first needs them.
    ///
    /// Panics if `settings` has no endpoint.
    pub fn new(settings: Settings) -> io::Result<Self> {
        Self::with_access(settings, Access::default())
    }

    /// Like [`Pipeline::new`], but with TLS or a login.
    pub fn with_access(settings: Settings, access: Access) -> io::Result<Self> {
        let machine = Machine::new(machine::Settings {
            endpoints: settings.endpoints.clone(),
            follow_redirects: settings.follow_redirects,
            sessions: settings.sessions,
            connect_timeout: span(settings.connect_timeout),
            read_attempt_timeout: READ_ATTEMPT,
            unreachable_patience: settings.unreachable_patience.map(span),
            seed: settings.seed,
        });
        Ok(Self {
            settings,
            access,
            denials: BTreeMap::new(),
            undecided: BTreeMap::new(),
            machine,
            poll: Poll::new()?,
            events: Events::with_capacity(EVENTS),
            started: Instant::now(),
            links: BTreeMap::new(),
            names: Names::default(),
            cluster: ClusterId(0),
            stays_in_cluster: false,
            operations: BTreeMap::new(),
            spare: Vec::new(),
            failed: Vec::new(),
            unsent: Vec::new(),
            last_refusal: None,
            last_refusal_message: String::new(),
            named_leader: String::new(),
            last_answered: EndpointId(0),
        })
    }

    /// Encodes and queues an operation. [`Self::poll`] sends all queued operations in one write. A request that is too large for any
    /// node is not sent, and `poll` returns its error like any other completion.
    ///
    /// Panics if an operation with the same token is in flight.
    pub fn submit(&mut self, submission: Submission<'_>) {
        let Submission { token, request, read_mode, repeatable, only, timeout, explain } = submission;
        let bytes = request.encoded_len();
        if bytes > FRAME_BYTES_MAX {
            self.unsent.push((token, Error::too_long(bytes, FRAME_BYTES_MAX)));
            return;
        }
        let mut frame = self.spare.pop().unwrap_or_default();
        frame.clear();
        request.encode(&RequestHeader { read_mode, ..RequestHeader::default() }, &mut frame);
        assert!(self.operations.insert(token, Operation { frame, read_mode, explain }).is_none(), "tokens are unique");
        let kind = match request {
            Request::Write(Command::QueryOutcome { .. }) => Kind::Repeatable,
            Request::Write(_) if repeatable => Kind::Repeatable,
            Request::Write(_) => Kind::Write,
            Request::Get { .. }
            | Request::GetEnd { .. }
            | Request::Leases { .. }
            | Request::Scan(_)
            | Request::ScanWithExpiry(_)
            | Request::ScanAt { .. }
            | Request::Versions { .. }
            | Request::VersionsWithStamps { .. }
            | Request::RevisionAt { .. }
            | Request::Revisions(_)
            | Request::Differences(_)
            | Request::History
            | Request::ReadTransaction(_)
            | Request::CloseView(_)
            | Request::Users
            | Request::Roles
            | Request::Status => Kind::Read,
            _ => Kind::Repeatable,
        };
        let now = self.now();
        let deadline = Time(now.0.saturating_add(span(timeout.unwrap_or(self.settings.timeout)).0));
        match request {
            Request::Write(Command::OpenLease { .. } | Command::KeepLeases(_) | Command::CloseLease { .. })
                if repeatable =>
            {
                self.machine.submit_urgent(now, token, deadline, only);
            }
            _ => self.machine.step(now, Input::Submit { token, kind, deadline, only }),
        }
        self.act();
    }

    /// Sends queued requests and waits up to `wait` for at least one completion. Calls `done` for every available completion, in
    /// any order, and returns their number. With `Duration::ZERO`, this does not block.
    ///
    /// Fails only if polling the sockets fails.
    pub fn poll(&mut self, wait: Duration, done: &mut dyn FnMut(Completion<'_>)) -> io::Result<usize> {
        let until = deadline(wait);
        let mut count = 0;
        loop {
            self.flush();
            count += self.deliver_failures(done);
            let left = until.saturating_duration_since(Instant::now());
            let timeout = if count > 0 { Duration::ZERO } else { left.min(self.time_to_next_deadline()) };
            match self.poll.poll(&mut self.events, Some(timeout)) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => result?,
            }
            count += self.take_events(done);
            let now = self.now();
            if self.machine.next_deadline().is_some_and(|due| due <= now) {
                self.machine.step(now, Input::Tick);
                self.act();
            }
            self.flush();
            count += self.deliver_failures(done);
            if count > 0 || Instant::now() >= until || self.operations.is_empty() {
                return Ok(count);
            }
        }
    }

    /// Hints that the next write is probably the only one. That write then needs one commit instead of three, because no entries are needed
    /// to open and close a session. The write is still executed only once. Further writes open a session as usual.
    pub fn expect_single_write(&mut self) {
        self.machine.expect_single_write(random());
    }

    /// Restricts the client to the cluster of the first node that answers, and treats endpoints of other clusters as unreachable. Use this
    /// when the endpoints are guessed. By default, the client accepts a new cluster at the same addresses, such as one restored from a backup.
    pub fn stay_in_one_cluster(&mut self) {
        self.stays_in_cluster = true;
    }

    /// Returns the id of the cluster that has answered, or 0 before the first answer.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Returns the number of operations that have been submitted but not completed.
    pub fn pending(&self) -> usize {
        self.operations.len() + self.unsent.len()
    }

    /// Returns the endpoint id of an address, for [`Submission::only`]. Returns `None` if the endpoint table is full.
    pub fn endpoint(&mut self, address: &str) -> Option<EndpointId> {
        self.machine.endpoint(address)
    }

    /// Like `endpoint`, for an address reported by a node. Such an endpoint is not used if it leads to another cluster.
    pub(crate) fn named_endpoint(&mut self, address: &str) -> Option<EndpointId> {
        self.machine.named_endpoint(address)
    }

    /// The `host:port` of an endpoint.
    pub fn address(&self, endpoint: EndpointId) -> &str {
        self.machine.address(endpoint)
    }

    /// Returns the endpoint whose reply was most recently returned to the caller.
    pub fn last_answered(&self) -> EndpointId {
        self.last_answered
    }

    /// Returns the pipeline's settings.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Changes [`Settings::timeout`] for the operations that are submitted from now on.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.settings.timeout = timeout;
    }

    /// Returns the pipeline's TLS settings and credentials.
    pub fn access(&self) -> &Access {
        &self.access
    }

    fn now(&self) -> Time {
        // Time starts at 1, so that no deadline is already in the past when the clock has just started.
        Time(1 + span(self.started.elapsed()).0)
    }

    /// Returns the time until the state machine's next deadline, rounded up to whole milliseconds, the resolution of `poll`.
    fn time_to_next_deadline(&self) -> Duration {
        let now = self.now();
        let left = self.machine.next_deadline().map_or(u64::MAX, |due| due.0.saturating_sub(now.0));
        Duration::from_nanos(left.saturating_add(999_999) / 1_000_000 * 1_000_000)
    }

    /// Performs the state machine's actions.
    fn act(&mut self) {
        while let Some(action) = self.machine.next_action() {
            match action {
                Action::Connect(connection) => self.connect(connection),
                Action::Disconnect(connection) => {
                    self.names.forget(connection);
                    if self.links.get(&connection.endpoint).is_some_and(|link| link.id() == connection) {
                        self.links.remove(&connection.endpoint);
                    }
                }
                Action::Send { connection, request, token, number, deadline_ms } => {
                    self.send(connection, request, token, number, deadline_ms);
                }
                Action::SendOwn { connection, request, own, deadline_ms } => {
                    self.send_own(connection, request, own, deadline_ms);
                }
                // `take_reply` handles these completions, because it has the matching reply.
                Action::Done { end: OperationResult::Answered { .. }, .. } => {}
                Action::Done { token, end: OperationResult::Failed(failure) } => self.failed.push((token, failure)),
            }
        }
    }

    fn connect(&mut self, connection: ConnectionId) {
        let address = self.machine.address(connection.endpoint);
        // Only the caller may specify a Unix socket: a node must not be able to redirect the client to one.
        if let Some(path) = socket_path(address).filter(|_| !self.machine.is_named_only(connection.endpoint)) {
            let link = Link::open_unix(connection, path, self.cluster_at(connection.endpoint), self.poll.registry());
            return self.keep(connection, link);
        }
        match self.names.look_up(connection, address, self.poll.registry(), NAMES) {
            Ok(Some(address)) => self.open(connection, Ok(vec![address])),
            Ok(None) => {}
            Err(error) => self.open(connection, Err(error)),
        }
    }

    /// Continues opening a connection after its DNS lookup has succeeded or failed.
    fn open(&mut self, connection: ConnectionId, addresses: io::Result<Vec<SocketAddr>>) {
        let host = host_of(self.machine.address(connection.endpoint)).to_owned();
        let link = addresses.and_then(|addresses| {
            let route = Route { host, addresses: addresses.into(), access: self.access.current() };
            Link::open(connection, route, self.cluster_at(connection.endpoint), self.poll.registry())
        });
        self.keep(connection, link);
    }

    /// Returns the cluster id that an endpoint must report, or 0 for any.
    fn cluster_at(&self, endpoint: EndpointId) -> ClusterId {
        if self.stays_in_cluster || self.machine.is_named_only(endpoint) {
            self.cluster
        } else {
            ClusterId(0)
        }
    }

    fn keep(&mut self, connection: ConnectionId, link: io::Result<Link>) {
        match link {
            Ok(link) => {
                self.links.insert(connection.endpoint, link);
            }
            Err(error) => {
                self.record_close(connection, error.into());
                let now = self.now();
                self.machine.step(now, Input::Closed { connection, sent: RequestId(0), incompatible: false });
            }
        }
    }

    fn record_close(&mut self, connection: ConnectionId, ended: CloseReason) {
        self.undecided.remove(&connection.endpoint);
        match ended {
            CloseReason::Denied(denied) if !denied.is_guess || self.cluster == ClusterId(0) => {
                self.machine.denied(self.now(), connection);
                self.denials.insert(connection.endpoint, denied);
            }
            CloseReason::Undecided(reason) => {
                self.undecided.insert(connection.endpoint, reason);
            }
            CloseReason::Denied(_) | CloseReason::Lost | CloseReason::Incompatible => {}
        }
    }

    fn take_names(&mut self) {
        while let Some((connection, addresses)) = self.names.next() {
            self.open(connection, addresses);
            self.act();
        }
    }

    fn send_own(&mut self, connection: ConnectionId, request: RequestId, own: Own, deadline_ms: u32) {
        let (command, session) = self.machine.own_request(own);
        let header = RequestHeader { request, deadline_ms, session, ..RequestHeader::default() };
        let link = self.links.get_mut(&connection.endpoint).expect("what is sent goes to an open connection");
        link.push(request, |out| Request::Write(command).encode(&header, out));
    }

    fn send(
        &mut self,
        connection: ConnectionId,
        request: RequestId,
        token: Token,
        number: Option<Number>,
        deadline_ms: u32,
    ) {
        let operation = self.operations.get(&token).expect("what is sent was submitted");
        let link = self.links.get_mut(&connection.endpoint).expect("what is sent goes to an open connection");
        let (frame, _) = frame::split(&operation.frame, FRAME_BYTES_MAX).expect("encoded here").expect("whole");
        let incoming = Request::decode(&frame).expect("encoded here");
        let Operation { read_mode, explain, .. } = *operation;
        let deadline_ms = match incoming.request {
            // A node without a leader holds a read until the deadline and then reports the reason. That reply must arrive in time.
            Request::Get { .. }
            | Request::GetEnd { .. }
            | Request::Scan(_)
            | Request::ScanWithExpiry(_)
            | Request::Leases { .. }
            | Request::Roles
            | Request::Users => (deadline_ms - READ_ANSWER_MS.min(deadline_ms / 8)).max(1),
            _ => deadline_ms,
        };
        let (session, sequence) = number.map(|number| (number.session, number.sequence)).unwrap_or_default();
        let header = RequestHeader { request, session, sequence, deadline_ms, read_mode, explain };
        link.push(request, |out| incoming.request.encode(&header, out));
    }

    /// Sends the queued requests, with one write per connection.
    fn flush(&mut self) {
        let failed: Vec<ConnectionId> =
            self.links.values_mut().filter_map(|link| link.flush().is_err().then(|| link.id())).collect();
        for connection in failed {
            self.close(connection, CloseReason::Lost);
        }
    }

    fn close(&mut self, connection: ConnectionId, ended: CloseReason) {
        let Some(link) = self.links.remove(&connection.endpoint) else { return };
        let (sent, incompatible) = (link.sent(), matches!(ended, CloseReason::Incompatible));
        self.record_close(connection, ended);
        let next = if incompatible { None } else { link.open_next(self.poll.registry()) };
        if let Some(next) = next {
            self.links.insert(connection.endpoint, next);
            return;
        }
        let now = self.now();
        self.machine.step(now, Input::Closed { connection, sent, incompatible });
        self.act();
    }

    fn take_events(&mut self, done: &mut dyn FnMut(Completion<'_>)) -> usize {
        let mut ready = Vec::new();
        let is_name_known = self.events.iter().any(|event| event.token() == NAMES);
        for event in self.events.iter().filter(|event| event.token() != NAMES) {
            let endpoint = EndpointId(u32::try_from(event.token().0).expect("tokens are endpoints"));
            if let (true, Some(link)) = (event.is_read_closed() || event.is_error(), self.links.get_mut(&endpoint)) {
                link.set_closing();
            }
            ready.push(endpoint);
        }
        if is_name_known {
            self.take_names();
        }
        ready.into_iter().map(|endpoint| self.take_arrived(endpoint, done)).sum()
    }

    /// Reads all available frames from one connection and returns the number of completions.
    fn take_arrived(&mut self, endpoint: EndpointId, done: &mut dyn FnMut(Completion<'_>)) -> usize {
        let mut count = 0;
        // The link is removed from the map while replies borrow its buffer.
        let Some(mut link) = self.links.remove(&endpoint) else { return 0 };
        let (connection, now) = (link.id(), self.now());
        let ended = loop {
            match link.next(FRAME_BYTES_MAX) {
                Ok(Arrived::Nothing) => break None,
                Ok(Arrived::LoggingIn) => self.machine.logging_in(connection, span(LOGIN_EXTRA_TIME)),
                Ok(Arrived::Welcome(cluster)) => {
                    if cluster != ClusterId(0) && !self.machine.is_named_only(endpoint) {
                        self.cluster = cluster;
                    }
                    self.links.insert(endpoint, link);
                    self.machine.step(now, Input::Connected(connection));
                    self.act();
                    link = self.links.remove(&endpoint).expect("just put back");
                }
                Ok(Arrived::Reply(reply)) => count += self.take_reply(connection, reply, done),
                Err(error) => break Some(error),
            }
        };
        self.links.insert(endpoint, link);
        // Perform the redirects and retries that the replies caused, now that this connection is back in the map.
        self.act();
        if let Some(ended) = ended {
            self.close(connection, ended);
        }
        count
    }

    fn take_reply(
        &mut self,
        connection: ConnectionId,
        reply: Reply<'_>,
        done: &mut dyn FnMut(Completion<'_>),
    ) -> usize {
        let header = reply.header;
        if header.reason != Reason::None {
            self.last_refusal = Some((connection.endpoint, header.reason));
            self.last_refusal_message.clear();
            if let ReplyBody::Message(words) = reply.body {
                self.last_refusal_message.push_str(words);
            }
        }
        let leader = reply.leader.map(|leader| leader.address);
        if let Some(leader) = leader {
            leader.clone_into(&mut self.named_leader);
        }
        let now = self.now();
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
            },
        );
        // Other actions stay queued, because they may use the connection that is being read.
        let Some((token, endpoint, attempts)) = self.machine.take_answered() else { return 0 };
        self.last_answered = endpoint;
        self.forget(token);
        let good = (header.status as u16) < 300;
        let result =
            if good { Ok(reply) } else { Err(self.beyond_socket(self.answer_error(&reply, endpoint, attempts))) };
        done(Completion { token, result });
        1
    }

    fn forget(&mut self, token: Token) {
        let operation = self.operations.remove(&token).expect("an operation ends once");
        if self.spare.len() < SPARE_MAX {
            self.spare.push(operation.frame);
        }
    }

    fn answer_error(&self, reply: &Reply<'_>, endpoint: EndpointId, attempts: u32) -> Error {
        let message = match &reply.body {
            ReplyBody::Message(text) => (*text).to_owned(),
            _ => String::new(),
        };
        Error {
            status: reply.header.status,
            reason: reply.header.reason,
            effect: if self.machine.is_answer_uncertain { Effect::Unknown } else { reply.header.effect },
            cause: Cause::Answered,
            leader: reply.leader.map(|leader| leader.address.to_owned()),
            endpoint: Some(self.machine.address(endpoint).to_owned()),
            message,
            attempts,
            more: match reply.body {
                ReplyBody::Refused(refused) => More::Refused(refused),
                _ => More::Nothing,
            },
        }
    }

    /// Adds an explanation if a client with a Unix socket endpoint had to use TCP to reach another node and was denied there.
    fn beyond_socket(&self, mut error: Error) -> Error {
        let Some(at) = error.endpoint.as_ref().filter(|_| error.denial().is_some()) else { return error };
        let given = &self.settings.endpoints;
        if given.contains(at) || given.iter().all(|endpoint| socket_path(endpoint).is_none()) {
            return error;
        }
        let who = if self.named_leader == *at { "the leader" } else { "the node" };
        error.message = format!(
            "{}; a socket gives its rights on its own node only: run the command on the machine of {who} at {at}",
            error.message
        );
        error.more = More::Denied(Denial::BeyondSocket);
        error
    }

    /// If a node refused an earlier attempt, reports that refusal instead of the cause `Unreachable`. "No node could be reached" would be false.
    fn with_last_refusal(&self, failure: Failure) -> Failure {
        let undecided = failure.endpoint.and_then(|endpoint| self.undecided.get(&endpoint));
        if let (Cause::Unreachable, Some(&reason)) = (failure.cause, undecided) {
            return Failure { cause: Cause::Answered, reason, ..failure };
        }
        match self.last_refusal {
            Some((endpoint, reason)) if failure.cause == Cause::Unreachable && reason == failure.reason => {
                Failure { cause: Cause::Answered, endpoint: Some(endpoint), ..failure }
            }
            _ => failure,
        }
    }

    /// Returns the message of the refusal that caused `failure`, or an empty string if a different refusal has arrived since.
    fn message_for(&self, failure: &Failure) -> String {
        let said = failure.endpoint.map(|endpoint| (endpoint, failure.reason));
        let is_its = failure.cause == Cause::Answered && said.is_some() && said == self.last_refusal;
        if is_its {
            self.last_refusal_message.clone()
        } else {
            String::new()
        }
    }

    fn deliver_failures(&mut self, done: &mut dyn FnMut(Completion<'_>)) -> usize {
        let (failed, unsent) = (std::mem::take(&mut self.failed), std::mem::take(&mut self.unsent));
        let count = failed.len() + unsent.len();
        for (token, error) in unsent {
            done(Completion { token, result: Err(error) });
        }
        for (token, failure) in failed {
            self.forget(token);
            let failure = self.with_last_refusal(failure);
            let address = |endpoint: EndpointId| self.machine.address(endpoint).to_owned();
            let message = self.message_for(&failure);
            let error = Error {
                status: failure.status,
                reason: failure.reason,
                effect: failure.effect,
                cause: failure.cause,
                leader: failure.leader.map(address),
                endpoint: failure.endpoint.map(address),
                message,
                attempts: failure.attempts,
                more: failure.number.map_or(More::Nothing, More::Number),
            };
            let error = match failure.endpoint.and_then(|endpoint| self.denials.get(&endpoint)) {
                Some(denied) if failure.cause == Cause::Denied => error.denied(denied),
                _ => error,
            };
            done(Completion { token, result: Err(self.beyond_socket(error)) });
        }
        count
    }
}

/// Closes the session, unless a write is in flight or has an unknown outcome that may still be queried. Does not wait for the
/// reply: if the request is lost, the session expires anyway.
impl Drop for Pipeline {
    fn drop(&mut self) {
        let Some((connection, request, session)) = self.machine.close_session() else { return };
        if let Some(link) = self.links.get_mut(&connection.endpoint) {
            let header = RequestHeader { request, session, ..RequestHeader::default() };
            link.push(request, |out| Request::Write(Command::CloseSession).encode(&header, out));
            let _ = link.flush();
        }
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
