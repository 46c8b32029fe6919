//! Sockets for the machine: many requests in flight on each connection, one write for many requests.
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
use protocol::reply::{Reason, Reply, ReplyBody};
use protocol::request::{ReadMode, Request, RequestHeader};
use protocol::{ClusterId, RequestId};

use crate::access::{Access, LOGIN_PATIENCE};
use crate::address::{host_of, socket_path};
use crate::denial::{Denial, Denied};
use crate::error::{Cause, Error, More};
use crate::link::{Arrived, Ended, Link, Route};
use crate::machine::{
    self, Action, ConnectionId, End, EndpointId, Failure, Input, Kind, Machine, Number, Own, Span, Time, Token,
};
use crate::names::{Known, Names};

/// Tunables of a client.
#[derive(Clone, Debug)]
pub struct Settings {
    /// `host:port` or `unix:PATH` of nodes, tried in this order; more are learned from redirects.
    pub endpoints: Vec<String>,
    /// Deadline of each operation.
    pub timeout: Duration,
    /// Follow 302 to the leader; otherwise it is an error that names the leader.
    pub follow_redirects: bool,
    /// Number writes in a session, so that each is executed once; without, a write whose reply is lost ends as
    /// "outcome unknown". Without `follow_redirects` there is no session either.
    pub sessions: bool,
    /// How long to wait for one connection.
    pub connect_timeout: Duration,
    /// End early, as not applied, when every known endpoint has been unreachable for so long; none = wait for the
    /// deadline.
    pub unreachable_patience: Option<Duration>,
    /// Spreads back-off between clients; any number.
    pub seed: u64,
}

impl Settings {
    /// The defaults: five seconds, redirects followed.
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
    /// Comes back with the completion.
    pub token: Token,
    /// What is asked; copied.
    pub request: Request<'a>,
    /// For reads.
    pub read_mode: ReadMode,
    /// A write that may be executed twice and needs no session: unknown outcomes are repeated until the deadline.
    pub repeatable: bool,
    /// Ask only this endpoint.
    pub only: Option<EndpointId>,
    /// Instead of the settings' timeout.
    pub timeout: Option<Duration>,
    /// The reply should carry a receipt ([`protocol::receipt`]).
    pub explain: bool,
}

impl<'a> Submission<'a> {
    /// An operation with the defaults.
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

/// The end of one operation, borrowed from the connection's buffer.
#[derive(Debug)]
pub struct Completion<'a> {
    /// Of the submission.
    pub token: Token,
    /// The node's answer with a status of 2xx, or what became of it instead.
    pub result: Result<Reply<'a>, Error>,
}

/// Many operations in flight. Nothing happens outside of its calls, except that names of hosts are looked up in other threads.
#[derive(Debug)]
pub struct Pipeline {
    settings: Settings,
    access: Access,
    /// The last denial of each endpoint that has had one.
    denials: BTreeMap<EndpointId, Denied>,
    /// Why the last attempt to log in at an endpoint got no decision.
    undecided: BTreeMap<EndpointId, Reason>,
    machine: Machine,
    poll: Poll,
    events: Events,
    started: Instant,
    /// By endpoint.
    links: BTreeMap<EndpointId, Link>,
    names: Names,
    /// The cluster that the given endpoints belong to, as far as they have said. An address that a redirect names may lead to
    /// another one from here, as 127.0.0.1 does behind a tunnel: what is written there would be lost.
    cluster: ClusterId,
    /// The given endpoints too must belong to the cluster that answered first.
    stays_in_cluster: bool,
    operations: BTreeMap<Token, Operation>,
    /// Buffers of ended operations, to be used again.
    spare: Vec<Vec<u8>>,
    /// Operations that ended without an answer of a node, not handed out yet.
    failed: Vec<(Token, Failure)>,
    /// Operations that were not begun, because no node would take them; not handed out yet.
    unsent: Vec<(Token, Error)>,
    /// Who gave the last refusal, and why: also of what this client asks on its own behalf.
    last_refusal: Option<(EndpointId, Reason)>,
    /// The node's own words for it.
    last_words: String,
    /// The address that a node last named as the leader's.
    named_leader: String,
    last_answered: EndpointId,
}

/// A submitted operation, encoded; it may have to be sent more than once.
#[derive(Debug)]
struct Operation {
    frame: Vec<u8>,
    read_mode: ReadMode,
    explain: bool,
}

/// Largest frame that a server sends: a page or a value; a page carries one item at least. Longer requests are not sent:
/// whatever a server's settings are, it takes no more than a value with its key.
const FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;
/// How long one attempt of a read waits for a node that has taken the request and says nothing.
const READ_ATTEMPT: Span = Span(1_000_000_000);
/// How long before its deadline a read is to be answered, whatever the answer is; an eighth of what is left, if that is less.
const READ_ANSWER_MS: u32 = 50;
const SPARE_MAX: usize = 1024;
/// Of the event that a name was looked up; endpoints have the small ones.
const NAMES: mio::Token = mio::Token(usize::MAX >> 1);
const EVENTS: usize = 64;

// TLS connections hide their state behind trait objects, which would take these auto traits from programs that rely on them.
impl std::panic::UnwindSafe for Pipeline {}
impl std::panic::RefUnwindSafe for Pipeline {}

impl Pipeline {
    /// A pipeline without connections; they open when the first operation wants one.
    ///
    /// Panics without an endpoint.
    pub fn new(settings: Settings) -> io::Result<Self> {
        Self::with_access(settings, Access::default())
    }

    /// The same with TLS or a login.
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
            last_words: String::new(),
            named_leader: String::new(),
            last_answered: EndpointId(0),
        })
    }

    /// Accepts an operation. It is only encoded; [`Self::poll`] sends everything accepted in one write. One that is longer
    /// than any node takes is not sent; `poll` hands out its end like any other.
    ///
    /// Panics if an operation with this token is under way.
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
            | Request::CloseView(_)
            | Request::Users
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

    /// Sends what is due, waits for at least one completion (at most `wait`; `Duration::ZERO` = do not wait), hands
    /// out all that are there, and returns their number. `done` may be called in any order of tokens.
    ///
    /// Fails only if the system cannot wait for sockets.
    pub fn poll(&mut self, wait: Duration, done: &mut dyn FnMut(Completion<'_>)) -> io::Result<usize> {
        let until = deadline(wait);
        let mut count = 0;
        loop {
            self.flush();
            count += self.hand_out_failed(done);
            let left = until.saturating_duration_since(Instant::now());
            let patience = if count > 0 { Duration::ZERO } else { left.min(self.machine_patience()) };
            match self.poll.poll(&mut self.events, Some(patience)) {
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
            count += self.hand_out_failed(done);
            if count > 0 || Instant::now() >= until || self.operations.is_empty() {
                return Ok(count);
            }
        }
    }

    /// The next write is likely to be the only one. It then costs the cluster one commit instead of three, and is still executed
    /// once. Further writes open a session as usual.
    pub fn expect_single_write(&mut self) {
        self.machine.expect_single_write(random());
    }

    /// Once a node has answered, endpoints of other clusters count as unreachable. For endpoints that are guessed; without it, the
    /// client goes on with a cluster that was restored at the same addresses.
    pub fn stay_in_one_cluster(&mut self) {
        self.stays_in_cluster = true;
    }

    /// Operations submitted and not completed.
    pub fn pending(&self) -> usize {
        self.operations.len() + self.unsent.len()
    }

    /// The endpoint of an address, for [`Submission::only`]. None: the table of endpoints is full.
    pub fn endpoint(&mut self, address: &str) -> Option<EndpointId> {
        self.machine.endpoint(address)
    }

    /// The same for an address that a node has named: one that leads to another cluster from here is not used.
    pub(crate) fn named_endpoint(&mut self, address: &str) -> Option<EndpointId> {
        self.machine.named_endpoint(address)
    }

    /// The `host:port` of an endpoint.
    pub fn address(&self, endpoint: EndpointId) -> &str {
        self.machine.address(endpoint)
    }

    /// Who gave the last answer that was handed out.
    pub fn last_answered(&self) -> EndpointId {
        self.last_answered
    }

    /// Its settings.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// How it connects, and as whom.
    pub fn access(&self) -> &Access {
        &self.access
    }

    fn now(&self) -> Time {
        // From 1 on, so that no deadline is in the past of a clock that has just started.
        Time(1 + span(self.started.elapsed()).0)
    }

    /// How long nothing has to be done if no socket has news. Rounded up to a millisecond: the system waits in those.
    fn machine_patience(&self) -> Duration {
        let now = self.now();
        let left = self.machine.next_deadline().map_or(u64::MAX, |due| due.0.saturating_sub(now.0));
        Duration::from_nanos(left.saturating_add(999_999) / 1_000_000 * 1_000_000)
    }

    /// Carries out what the machine has decided. An `Answered` end is taken by the caller that brought the reply.
    fn act(&mut self) -> Option<(Token, EndpointId, u32)> {
        let mut answered = None;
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
                Action::Done { token, end: End::Answered { endpoint, attempts } } => {
                    answered = Some((token, endpoint, attempts));
                }
                Action::Done { token, end: End::Failed(failure) } => self.failed.push((token, failure)),
            }
        }
        answered
    }

    fn connect(&mut self, connection: ConnectionId) {
        let address = self.machine.address(connection.endpoint);
        // Only the caller may name a socket: a node must not send this client to one.
        if let Some(path) = socket_path(address).filter(|_| !self.machine.is_named_only(connection.endpoint)) {
            let link = Link::open_unix(connection, path, self.cluster_at(connection.endpoint), self.poll.registry());
            return self.keep(connection, link);
        }
        match self.names.look_up(connection, address, self.poll.registry(), NAMES) {
            Ok(Known::Now(address)) => self.open(connection, Ok(vec![address])),
            Ok(Known::Later) => {}
            Err(error) => self.open(connection, Err(error)),
        }
    }

    /// Goes on with a connection whose addresses are known, or are not to be had.
    fn open(&mut self, connection: ConnectionId, addresses: io::Result<Vec<SocketAddr>>) {
        let host = host_of(self.machine.address(connection.endpoint)).to_owned();
        let link = addresses.and_then(|addresses| {
            let route = Route { host, addresses: addresses.into(), access: self.access.current() };
            Link::open(connection, route, self.cluster_at(connection.endpoint), self.poll.registry())
        });
        self.keep(connection, link);
    }

    /// The cluster that must answer at an endpoint; 0 = any.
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
                self.note_end(connection, error.into());
                let now = self.now();
                self.machine.step(now, Input::Closed { connection, sent: RequestId(0), incompatible: false });
            }
        }
    }

    fn note_end(&mut self, connection: ConnectionId, ended: Ended) {
        self.undecided.remove(&connection.endpoint);
        match ended {
            Ended::Denied(denied) if !denied.is_guess || self.cluster == ClusterId(0) => {
                self.machine.denied(self.now(), connection);
                self.denials.insert(connection.endpoint, denied);
            }
            Ended::Undecided(reason) => {
                self.undecided.insert(connection.endpoint, reason);
            }
            Ended::Denied(_) | Ended::Lost | Ended::Incompatible => {}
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
            // A node without a leader holds a read until its deadline, and then says that; it must not come too late.
            Request::Get { .. }
            | Request::GetEnd { .. }
            | Request::Scan(_)
            | Request::ScanWithExpiry(_)
            | Request::Leases { .. }
            | Request::Users => (deadline_ms - READ_ANSWER_MS.min(deadline_ms / 8)).max(1),
            _ => deadline_ms,
        };
        let (session, sequence) = number.map(|number| (number.session, number.sequence)).unwrap_or_default();
        let header = RequestHeader { request, session, sequence, deadline_ms, read_mode, explain };
        link.push(request, |out| incoming.request.encode(&header, out));
    }

    /// Writes what is queued, one write per connection.
    fn flush(&mut self) {
        let failed: Vec<ConnectionId> =
            self.links.values_mut().filter_map(|link| link.flush().is_err().then(|| link.id())).collect();
        for connection in failed {
            self.close(connection, Ended::Lost);
        }
    }

    fn close(&mut self, connection: ConnectionId, ended: Ended) {
        let Some(link) = self.links.remove(&connection.endpoint) else { return };
        let (sent, incompatible) = (link.sent(), matches!(ended, Ended::Incompatible));
        self.note_end(connection, ended);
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

    /// Reads one connection until it has nothing more.
    fn take_arrived(&mut self, endpoint: EndpointId, done: &mut dyn FnMut(Completion<'_>)) -> usize {
        let mut count = 0;
        // Taken out while its buffer is lent to replies.
        let Some(mut link) = self.links.remove(&endpoint) else { return 0 };
        let (connection, now) = (link.id(), self.now());
        let ended = loop {
            match link.next(FRAME_BYTES_MAX) {
                Ok(Arrived::Nothing) => break None,
                Ok(Arrived::LoggingIn) => self.machine.logging_in(connection, span(LOGIN_PATIENCE)),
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
        // Redirects and retries that replies gave rise to; their connection may be this one.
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
            self.last_words.clear();
            if let ReplyBody::Message(words) = reply.body {
                self.last_words.push_str(words);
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
        let Some((token, endpoint, attempts)) = self.take_answered() else { return 0 };
        self.last_answered = endpoint;
        self.forget(token);
        let good = (header.status as u16) < 300;
        let result =
            if good { Ok(reply) } else { Err(self.beyond_socket(self.answer_error(&reply, endpoint, attempts))) };
        done(Completion { token, result });
        1
    }

    /// The end that the last reply brought, if it brought one; other actions stay queued, because they may concern the
    /// connection that is being read.
    fn take_answered(&mut self) -> Option<(Token, EndpointId, u32)> {
        self.machine.take_answered()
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
            effect: reply.header.effect,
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

    /// Explains a denial by a node to which a client of a Unix socket had to go over TCP.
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

    /// An operation whose last attempt found nobody, although a node has answered before: the node's reason is why it was not
    /// done, and "nobody could be reached" would be false.
    fn with_who_answered(&self, failure: Failure) -> Failure {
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

    /// What the node said whose reason the failure has; empty if somebody else refused something since.
    fn words_for(&self, failure: &Failure) -> String {
        let said = failure.endpoint.map(|endpoint| (endpoint, failure.reason));
        let is_its = failure.cause == Cause::Answered && said.is_some() && said == self.last_refusal;
        if is_its {
            self.last_words.clone()
        } else {
            String::new()
        }
    }

    fn hand_out_failed(&mut self, done: &mut dyn FnMut(Completion<'_>)) -> usize {
        let (failed, unsent) = (std::mem::take(&mut self.failed), std::mem::take(&mut self.unsent));
        let count = failed.len() + unsent.len();
        for (token, error) in unsent {
            done(Completion { token, result: Err(error) });
        }
        for (token, failure) in failed {
            self.forget(token);
            let failure = self.with_who_answered(failure);
            let address = |endpoint: EndpointId| self.machine.address(endpoint).to_owned();
            let message = self.words_for(&failure);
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

/// Gives the session back, if nobody may still want to ask about it. Nothing is waited for: one that is not given back
/// expires.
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

/// 64 bits that no other process draws, a forked one included: the hasher's keys come from the system's random source.
pub(crate) fn random() -> u64 {
    RandomState::new().hash_one((std::process::id(), Instant::now()))
}

/// The end of a wait that begins now; `Duration::MAX` waits for centuries instead of overflowing.
pub(crate) fn deadline(patience: Duration) -> Instant {
    Instant::now() + Duration::from_nanos(span(patience).0)
}
