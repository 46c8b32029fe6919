//! The etcd v3 API: gRPC and its JSON gateway on one port (C-89 to C-92).
//!
//! ```text
//! http::Transport --> call --> a method's handler --> call::Context --> the service, or the pinned store
//!                 <-- call::Reply <-- a listing of keys, or events <--- the history
//! ```
//!
//! [`etcd_wire::messages`] and `methods` are the tables of the API, and `call` runs one call. The handlers are sorted by etcd's
//! services: `kv`, `watch`, `lease`, `election`, `cluster`, `maintenance` and `auth`.
//!
//! The service's responses only mark a call as ready. All handlers run in [`FrontEnd::take`], where one pin of the store serves a connection's calls.

mod access;
mod auth;
mod call;
mod cluster;
mod election;
pub mod json;
mod kv;
mod lease;
pub mod limits;
mod maintenance;
mod methods;
mod metrics;
mod pages;
mod status;
mod watch;

use std::sync::Arc;

use base::account::{PREPAID_BYTES, Reservation, Share};
use base::random::SplitMix64;
use base::time::{Span, Time};
use engine::replica::Published;
use engine::service::{Connection, Identity, Response, Service, Tag};
use engine::slow::Ending;
use protocol::{Index, NodeId};

use crate::http::{Stop, StreamId, Transport};
use crate::limits::UNAUTHENTICATED_REQUEST_BYTES_MAX;
use crate::protocols::{Admission, After, Step, Turn};
use crate::rates::Gate;
use crate::requests::{Counts, ErrorKind};
use crate::{BARRED, Protocol};
use access::Entrance;
pub(crate) use access::Listener;
pub use access::{Access, Keepalive};
pub use auth::token::TokenTtl;
use call::admission::Sweep;
use call::charges::{is_crowded, stream_limit};
use call::context::{Context, Halt, Scratch};
use call::open::{Calls, Intake, wake};
use call::pool::Pool;
use call::{Call, Outlet};
pub use cluster::{member_id, peer_members_page};
pub use maintenance::API_VERSION;
pub use methods::{Route, routes};
pub use pages::version_page;
use status::{Code, Status};

#[derive(Clone, Debug)]
pub struct Settings {
    pub node: NodeId,
    /// The offset from a member's client port to its etcd port, which must be the same on all members.
    pub port_offset: i32,
    pub has_tls: bool,
    pub access: Access,
    /// The most comparisons, and the most operations in each branch, of one transaction.
    pub operations_max: usize,
    /// The largest request that writes.
    pub request_bytes_max: usize,
    pub is_loopback_only: bool,
    /// The names that a gateway request may have as its Host although the port is on loopback. `*` allows all.
    pub allowed_hosts: Vec<String>,
    /// The node was started with etcd's flags. It then has no id without a cluster, and serves little as a learner.
    pub is_under_etcd_flags: bool,
    /// The interval between the progress notifications of a quiet watch.
    pub progress_interval: Span,
    pub election_timeout: Span,
    /// The cost with which new passwords are hashed.
    pub bcrypt_cost: u32,
    /// [`limits::PIECE_BYTES`], except in tests.
    pub piece_bytes: usize,
}

impl Settings {
    /// Whether the operator has raised a limit. Otherwise no request becomes a large transaction (C-260).
    #[inline]
    fn allows_large(&self) -> bool {
        self.operations_max > limits::OPERATIONS_MAX || self.request_bytes_max > limits::WRITE_BYTES_MAX
    }

    /// The most bytes that are discarded of a refused request (C-251).
    pub fn discarded_bytes_max(&self) -> usize {
        crate::limits::discarded_bytes_max(self.request_bytes_max)
    }
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            node: NodeId::default(),
            port_offset: 0,
            has_tls: false,
            access: Access::default(),
            operations_max: limits::OPERATIONS_MAX,
            request_bytes_max: limits::WRITE_BYTES_MAX,
            is_loopback_only: false,
            allowed_hosts: Vec::new(),
            is_under_etcd_flags: false,
            progress_interval: Span::millis(limits::PROGRESS_INTERVAL_MS),
            election_timeout: Span::secs(1),
            bcrypt_cost: limits::BCRYPT_COST,
            piece_bytes: limits::PIECE_BYTES,
        }
    }
}

/// The state that all io threads share.
#[derive(Debug)]
pub struct Shared {
    settings: Settings,
    issued: auth::Issued,
    metrics: metrics::CallMetrics,
}

pub(crate) struct FrontEnd {
    shared: Arc<Shared>,
    scratch: Scratch,
    pool: Pool,
    counts: Counts,
    is_stopping: bool,
}

pub(crate) struct Client {
    transport: Transport,
    calls: Calls,
    recognised: auth::Recognised,
    /// The last valid login. Between calls the connection has it, so that it is not closed for lack of a login.
    last_login: Identity,
    /// The bytes that are charged for the transport.
    charged: usize,
    /// The client waits for this node's half of the HTTP/2 handshake. See [`FrontEnd::withholds_greeting`].
    is_ungreeted: bool,
}

impl Shared {
    pub fn new(settings: Settings) -> Shared {
        Shared { settings, issued: auth::Issued::default(), metrics: Default::default() }
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    fn gives_up_on_leader_at(&self, published: &Published) -> Option<Time> {
        Some(published.leaderless_since()? + self.settings.election_timeout.times(3))
    }
}

impl Default for Shared {
    fn default() -> Shared {
        Shared::new(Settings::default())
    }
}

impl FrontEnd {
    pub(crate) fn new(shared: Arc<Shared>, seed: u64, counts: Counts) -> FrontEnd {
        let cells = shared.metrics.add_thread();
        let scratch = Scratch {
            counts: Arc::clone(&cells),
            transaction: Default::default(),
            command: Vec::new(),
            stored_weight: 0,
            keeps_value: false,
            random: SplitMix64::new(seed),
            searches: Default::default(),
        };
        FrontEnd { pool: Pool::new(cells), shared, scratch, counts, is_stopping: false }
    }

    pub(crate) fn close(&mut self, client: &Client) {
        for call in client.calls.open.values().chain(&client.calls.reset) {
            call.count_abandoned(&self.counts);
            self.pool.forget(call);
        }
    }

    /// Takes the buffered input and runs the calls that can continue.
    pub(crate) fn take(&mut self, client: &mut Client, turn: &mut Turn<'_>) -> Step {
        let (untaken, unsent) = (turn.input.untaken().len(), turn.output.unsent().len());
        let step = self.serve(client, turn);
        client.calls.settle();
        let held = (client.transport.held() + client.calls.held()).saturating_sub(PREPAID_BYTES);
        let mut holder = turn.service.holder(turn.connection);
        holder.count(Share::Unasked, &mut client.charged, held);
        client.transport.limit_streams(stream_limit(&holder), turn.output.out());
        if client.calls.entrance.listener != Listener::Metrics {
            self.pool.counts.transferred(untaken - turn.input.untaken().len(), turn.output.unsent().len() - unsent);
        }
        step
    }

    #[inline]
    fn serve(&mut self, client: &mut Client, turn: &mut Turn<'_>) -> Step {
        loop {
            let taken = self.take_input(client, turn);
            let had_calls = !client.calls.ready.is_empty() || !client.calls.reset.is_empty();
            let halt = if had_calls { self.run_calls(client, turn) } else { None };
            return match (taken, halt) {
                // A native client gets no protocol error, because only memory is lacking.
                (Step::OtherProtocol, _) if client.calls.is_brief => Step::Close,
                (step @ (Step::Close | Step::OtherProtocol), _) => step,
                (Step::Needs(bytes), Some(Halt::Paused)) => Step::Retries(bytes),
                (_, Some(Halt::Paused)) => Step::Paused,
                (Step::Needs(bytes), Some(_)) => Step::Continues(bytes),
                (_, Some(_)) => Step::Again,
                // The end of an HTTP/1.1 response lets the next request begin, or closes the connection.
                (Step::Waits | Step::Needs(_), None) if had_calls && !client.transport.is_http2() => continue,
                // The rest of the input stays behind the call, and must not hold a buffer meanwhile (C-143).
                (Step::Waits, None) if client.calls.open.values().any(|call| call.pass.waits()) => Step::Limited,
                (step, None) => step,
            };
        }
    }

    /// Ends the calls that would never end by themselves, and refuses new ones.
    pub(crate) fn stop(&mut self, client: &mut Client, out: &mut Vec<u8>) {
        self.is_stopping = true;
        client.go_away("the server is stopping", out);
        // No socket is read and no limited call is resumed any more, so those calls would never end either.
        let is_endless = |call: &Call| call.is_open_ended() || !call.inbox.is_ended || call.pass.waits();
        client.calls.fail(|call| is_endless(call).then_some(Status::STOPPED));
    }

    /// Fails the calls that have waited too long, and wakes those that have something to do from time to time.
    pub(crate) fn sweep(&self, client: &mut Client, service: &Service, out: &mut Vec<u8>) -> After {
        client.transport.sweep(service.now(), out);
        if client.is_ungreeted && !is_absent(service.published()) {
            return After::Read;
        }
        let (now, calls) = (service.now(), &mut client.calls);
        let has_given_up_on_leader = self.shared.gives_up_on_leader_at(service.published()).is_some_and(|at| at <= now);
        let is_second_cluster = service.published().is_second_cluster();
        if now < calls.next_sweep && !has_given_up_on_leader && !is_second_cluster {
            return After::Nothing;
        }
        calls.sweep(Sweep { now, has_given_up_on_leader, is_second_cluster });
        if calls.ready.is_empty() {
            return After::Nothing;
        }
        After::Read
    }

    #[inline]
    pub(crate) fn end_turn(&mut self, service: &mut Service) {
        self.pool.submit_withdrawals(service);
    }

    pub(crate) fn is_busy(&self, service: &Service) -> bool {
        self.pool.is_busy(service)
    }

    #[inline]
    pub(crate) fn buffer_bytes(&self) -> usize {
        let Scratch { transaction, command, searches, .. } = &self.scratch;
        self.pool.spare_bytes() + transaction.capacity() + command.capacity() + searches.held()
    }

    pub(crate) fn release_buffers(&mut self) {
        self.pool.release_spare();
        (self.scratch.transaction, self.scratch.command, self.scratch.searches) = Default::default();
    }

    /// Whether a new connection stays without an answer, because this node [is absent](is_absent).
    /// A gRPC client sends no call before the server's settings, so its balancer uses the other members. A probe sends
    /// its request at once, and is answered.
    #[cold]
    fn withholds_greeting(turn: &Turn<'_>) -> bool {
        is_absent(turn.service.published()) && crate::http::is_bare_greeting(turn.input.untaken())
    }

    fn take_input(&mut self, client: &mut Client, turn: &mut Turn<'_>) -> Step {
        client.is_ungreeted = matches!(client.transport, Transport::Unknown) && Self::withholds_greeting(turn);
        if client.is_ungreeted {
            return Step::Needs(turn.input.untaken().len() + 1);
        }
        let refusal = match turn.is_barred {
            true => Some(Status::new(Code::PermissionDenied, format!("raftkv: {BARRED}"))),
            false => self.is_stopping.then_some(Status::STOPPED),
        };
        let anonymous_bytes_max = if !turn.service.must_log_in(turn.connection) {
            usize::MAX
        } else if turn.connection.caller.has_certificate_name() {
            // This node may only lack the user, and the client sends so much unasked (C-394).
            crate::http::INITIAL_WINDOW
        } else {
            UNAUTHENTICATED_REQUEST_BYTES_MAX
        };
        let Client { transport, calls, .. } = client;
        let (pool, settings) = (&mut self.pool, &self.shared.settings);
        let unsent_max = if turn.connection.has_postponed() { 0 } else { turn.unsent_max };
        let has_in_flight = turn.connection.in_flight() > 0;
        let requests_max = turn.requests_left;
        let mut intake = Intake {
            calls,
            pool,
            settings,
            now: turn.service.now(),
            received: turn.connection.received,
            holder: turn.service.holder(turn.connection),
            is_http2: false,
            refusal,
            anonymous_bytes_max,
            counts: &self.counts,
        };
        loop {
            let has_input = !turn.input.untaken().is_empty();
            if has_input && turn.requests_left == 0 {
                break Step::Again;
            }
            if has_input && turn.output.unsent().len() >= unsent_max {
                break Step::Paused;
            }
            // The calls that are taken run first. Only if none is in flight, further ones are taken and perhaps
            // refused, because the others may wait for frames behind them.
            if has_input && is_crowded(&intake.holder) && (has_in_flight || turn.requests_left < requests_max) {
                break if has_in_flight { Step::Paused } else { Step::Again };
            }
            intake.is_http2 = transport.is_http2();
            match transport.take(turn.input.untaken(), &mut intake, turn.output.out()) {
                Ok(bytes) => turn.input.take(bytes),
                Err(Stop::Needs(bytes)) => break Step::Needs(bytes),
                Err(Stop::Waits) => break Step::Waits,
                Err(Stop::Close) => break Step::Close,
                Err(Stop::OtherProtocol) => break Step::OtherProtocol,
            }
            turn.requests_left = turn.requests_left.saturating_sub(1);
        }
    }

    /// Runs each ready call once. Returns the reason why some are still ready, if any are.
    fn run_calls(&mut self, client: &mut Client, turn: &mut Turn<'_>) -> Option<Halt> {
        let (pinned, pool) = (turn.reader.pin(), &mut self.pool);
        if client.calls.ready.len() > 1 {
            pinned.warm(client.calls.ready.iter().filter_map(|stream| client.calls.open.get(*stream)?.permitted_key()));
        }
        let mut context = Context {
            service: turn.service,
            connection: turn.connection,
            host: turn.host,
            shared: &self.shared,
            scratch: &mut self.scratch,
            pinned: &pinned,
            history: pinned.history().map(|history| history.held_from(Index(0))),
            revision: None,
            stream: 0,
            timeout: Span(0),
            reservation: Reservation::default(),
            is_json: false,
            piece_bytes: 0,
        };
        for mut call in client.calls.reset.drain(..) {
            call.report_unfinished(context.service, context.connection, Ending::Abandoned);
            call.count_abandoned(&self.counts);
            pool.end(call, &mut context);
        }
        // A contender that has given up may try again at once. Its new key must be written after the old one is removed.
        pool.submit_withdrawals(context.service);
        context.fit_pieces();
        let free_bytes = turn.unsent_max.saturating_sub(turn.output.unsent().len());
        let compacted = context.history.map_or(Index(0), |history| history.bounds().compacted);
        let (out, mut halted) = (turn.output.out(), None);
        let mut outlet = Outlet { out_max: out.len() + free_bytes, out, transport: &mut client.transport };
        for _ in 0..client.calls.ready.len() {
            let Some(stream) = client.calls.ready.pop_front() else { break };
            let Some(call) = client.calls.open.get_mut(stream) else { continue };
            call.is_ready = false;
            call.compacted.get_or_insert(compacted);
            let logins = (&mut client.recognised, &mut client.last_login);
            if let Err(halt) = run_call(call, &mut context, &mut outlet, logins, &mut turn.gate, &self.counts) {
                call.note_halt(&halt, &outlet, &context);
                context.fit_pieces();
                if !matches!(halt, Halt::Wait)
                    && wake(call, &mut client.calls.ready)
                    && !matches!(halted, Some(Halt::Yield))
                {
                    halted = Some(halt);
                }
                continue;
            }
            if context.service.is_slow(call.timer.arrived()) {
                call.report_slow(context.service, context.connection, call.ending);
            }
            if turn.sampler.is_due() {
                turn.sampler.add(context.service, context.connection, Protocol::Etcd, call.kind(), call.first_key());
            }
            pool.end(client.calls.open.remove(stream).expect("it has just run"), &mut context);
        }
        context.connection.caller.set_login(client.last_login);
        if let Some(Halt::Yield) = halted {
            // The first call has had the connection's share of the scans, so the next one gets it next time.
            client.calls.ready.rotate_left(1);
        }
        client.calls.next_sweep = Time(0);
        halted
    }
}

/// Runs a call as its own user, until it halts or has ended with its status.
#[inline]
fn run_call(
    call: &mut Call,
    context: &mut Context<'_>,
    outlet: &mut Outlet<'_>,
    (recognised, last_login): (&mut auth::Recognised, &mut Identity),
    gate: &mut Gate<'_>,
    counts: &Counts,
) -> Result<(), Halt> {
    context.reservation = call.reservation;
    context.is_json = !call.headers.is_grpc;
    let result = call.admit(context, recognised).and_then(|login| {
        context.connection.caller.set_login(login);
        let result = if gate.is_on() { call.run_limited(gate, context, outlet) } else { call.run(context, outlet) };
        // This is the login of the call's token, or the one that Authenticate has just made.
        let login = context.connection.caller.login();
        if login != Identity::NONE {
            *last_login = login;
        } else if !call.headers.token.is_empty() {
            // A health watch needs no token, but a valid one shows that its connection owes no login (C-250).
            *last_login = recognised.known_login(context, &call.headers.token).unwrap_or(*last_login);
        }
        result
    });
    call.reservation = std::mem::take(&mut context.reservation);
    result.or_else(|halt| {
        let status = match halt {
            Halt::Failed(status)
                if status == Status::PERMISSION_DENIED && !context.connection.caller.has_credentials() =>
            {
                Status::USER_EMPTY
            }
            Halt::Failed(status) => status,
            halt => match call.check_kept(&mut context.holder()) {
                Ok(()) => return Err(halt),
                Err(status) => status,
            },
        };
        if status == Status::REPLY_NOT_HELD {
            context.service.ledger.note_refusal();
        }
        let kind = status.kind(call.kind());
        counts.errors(call.kind(), kind, 1);
        call.ending = if kind == ErrorKind::UnknownOutcome { Ending::Unknown } else { Ending::Failed };
        call.fail(&status, context, outlet).inspect_err(|_| call.count(&mut context.holder()))
    })
}

impl Client {
    pub(crate) fn new(listener: Listener, connection: &Connection, admission: Admission) -> Client {
        let mut calls = Calls::default();
        calls.entrance = Entrance { listener, is_encrypted: connection.caller.is_encrypted };
        calls.is_brief = admission != Admission::Full;
        Client {
            transport: Transport::Unknown,
            calls,
            recognised: Default::default(),
            last_login: Identity::NONE,
            charged: 0,
            is_ungreeted: false,
        }
    }

    #[inline]
    pub(crate) fn respond(&mut self, tag: Tag, response: Response<'_>) -> After {
        if self.calls.respond(tag, response) {
            return After::Read;
        }
        After::Nothing
    }

    /// Whether the connection has a call about the state, or is an idle channel that a balancer keeps for such calls.
    pub(crate) fn relies_on_state(&self) -> bool {
        let is_channel = self.transport.is_http2() && self.calls.entrance.listener != Listener::Metrics;
        let has_call = self.calls.open.values().any(|call| call.method.is_some_and(methods::Method::needs_state));
        has_call || is_channel && !self.has_calls()
    }

    /// Whether the client has begun no request. That earns it no time at the metrics port, which is open to anyone.
    pub(crate) fn is_silent(&self) -> bool {
        self.transport.is_silent() && self.calls.entrance.listener != Listener::Metrics
    }

    pub(crate) fn is_inside_body(&self) -> bool {
        self.transport.is_inside_body()
    }

    pub(crate) fn answers_pings(&self) -> bool {
        self.transport.is_http2() && !self.is_greeting()
    }

    pub(crate) fn is_greeting(&self) -> bool {
        self.transport.is_greeting()
    }

    pub(crate) fn report_unfinished(&mut self, service: &mut Service, connection: &mut Connection, ending: Ending) {
        self.calls.open.values_mut().for_each(|call| call.report_unfinished(service, connection, ending));
    }

    pub(crate) fn has_calls(&self) -> bool {
        self.calls.open.len() > 0
    }

    pub(crate) fn history_needed_after(&mut self, floor: Index) -> Option<Index> {
        self.calls.open.values_mut().filter_map(|call| call.history_needed_after(floor)).min()
    }

    pub(crate) fn is_incomplete(&self) -> bool {
        self.transport.is_inside_headers()
    }

    pub(crate) fn slow_calls(&mut self, now: Time, mut report: impl FnMut(StreamId, &dyn Fn(Share) -> usize)) {
        for call in self.calls.open.values_mut() {
            if call.is_slow(now) {
                report(call.stream, &|share| call.charged(share));
            }
        }
    }

    pub(crate) fn evict(&mut self, stream: StreamId) {
        let Some(call) = self.calls.open.get_mut(stream) else { return };
        let status = if call.has_output() { Status::REPLY_STALLED } else { Status::REQUEST_STALLED };
        call.failure.get_or_insert(status);
        wake(call, &mut self.calls.ready);
    }

    /// Lets a call continue that has waited for a rate limit.
    pub(crate) fn resume(&mut self, stream: StreamId) {
        if let Some(call) = self.calls.open.get_mut(stream) {
            wake(call, &mut self.calls.ready);
        }
    }

    pub(crate) fn go_away(&mut self, why: &str, out: &mut Vec<u8>) {
        self.transport.go_away(why, out);
    }
}

/// Whether an etcd would not be running in this node's place: it has not joined its cluster (C-177), or its disk has
/// failed it (C-41f).
fn is_absent(published: &Published) -> bool {
    published.is_outsider() || published.is_left_behind()
}
