//! The loop that drives all client connections of one io thread, whatever their protocol.
//!
//! ```text
//! complete, readable, writable   the host reports what has happened
//! read                           responses are encoded; sockets are read, and requests decoded
//! take_requests                  the host passes one batch to the replica
//! write                          one write per connection; then watch events and postponed answers, up to a budget
//! ```
//!
//! The only form of backpressure is to stop reading (C-26). A connection is paused in a FIFO queue if it lacks a credit (the right to have one
//! more request in flight), or memory for its request or its responses (C-180). Its socket then fills up, and TCP slows
//! the client down.

mod backlog;
mod charges;
mod client;
mod displacement;
mod eviction;
mod holds;
mod keepalive;
mod life;
mod limiting;
mod listing;
mod reading;
#[cfg(test)]
mod tests;
mod timeouts;
mod timers;
mod writing;

use std::collections::VecDeque;
use std::sync::Arc;

use base::account::PREPAID_BYTES;
use base::limits::memory::Budgets;
use base::metrics::{Counter, Measure, Recorder};
use base::pool::Buffers;
use base::time::{Span, Time};
use engine::node::receipt::Explained;
use engine::replica::{Completion, ConnectionId, Published, Request};
use engine::service::{Answer, Caller, Connection, RequestLogs, Service};
use engine::slow::Ending;
use kv::Reader;
use protocol::NodeId;

use self::client::{Client, Clients};
use crate::protocols::{Admission, FrontEnds};
use crate::rates::{Limiter, RateLimits};
use crate::sampler::Sampler;
use crate::{Closed, Host, Protocol, RequestCounts, etcd, limits, redis};
use backlog::Backlog;
use charges::Unmeasured;
use eviction::Inspections;
use holds::Hold;
use life::Life;
pub use listing::ClientInfo;
use timers::Timer;
use writing::Unsent;

/// The output that a socket may still hold when it is closed. The kernel goes on sending it, but it is no longer
/// charged.
const ORPHANED_BYTES_MAX: usize = 4 * PREPAID_BYTES;

/// The settings of one io thread's connections.
#[derive(Clone, Debug)]
pub struct Settings {
    pub node: NodeId,
    /// The number of the io thread.
    pub io_loop: u16,
    /// The number of requests that may be in flight.
    pub credits: u32,
    pub budgets: Budgets,
    /// [`limits::CLIENT_OUT_BYTES_MAX`], except in tests.
    pub unsent_bytes_max: usize,
    /// The time that a client has to complete its handshake, or a request that it has started to send.
    pub input_timeout: Span,
    /// The time that a client has to log in, if it must and is not silent (C-250).
    pub login_timeout: Span,
    pub redis: Arc<redis::Shared>,
    pub etcd: Arc<etcd::Shared>,
    pub counts: RequestCounts,
    pub logs: Arc<RequestLogs>,
    pub rates: Arc<RateLimits>,
    pub seed: u64,
    /// Reads the wall clock, in milliseconds since 1970.
    pub wall_clock: fn() -> u64,
}

/// A new connection.
#[derive(Debug)]
pub struct Accepted {
    /// The id that the host gave the connection. The id's slot indexes a vector, so slot numbers should be dense.
    pub id: ConnectionId,
    pub protocol: Protocol,
    pub caller: Caller,
    /// The client is on another machine and has no certificate, so it must be refused if the user `default` still has all permissions (C-60).
    pub needs_restricted_default: bool,
}

pub struct Connections {
    settings: Settings,
    service: Service,
    front_ends: FrontEnds,
    reader: Reader,
    hold: Hold,
    buffers: Buffers,
    recorder: Recorder,
    clients: Clients,
    sampler: Sampler,
    limiter: Limiter,
    /// The number of connections that this thread has had.
    opened: u64,
    /// Connections that may have input, each at most once.
    readable: Vec<ConnectionId>,
    /// Connections that wait for a request credit, an input buffer or output capacity. Each is listed at most once.
    paused: VecDeque<ConnectionId>,
    /// Something that paused connections wait for has become available.
    may_resume: bool,
    /// The connections that a newcomer could displace at the last sweep, and those opened since then, oldest first.
    displaceable: VecDeque<ConnectionId>,
    /// The connections that have not had their first turn, after which they join `displaceable`.
    newcomers: Vec<ConnectionId>,
    unsent: Unsent,
    unmeasured: Unmeasured,
    inspections: Inspections,
    /// The reason for the last eviction, until the host has taken it.
    eviction: Option<&'static str>,
    backlog: Backlog,
    /// A scratch list of the answers being encoded. The list is empty between calls, and is kept to reuse its allocation.
    due: Vec<Answer>,
    next_sweep: Time,
}

impl Connections {
    pub fn new(
        settings: Settings,
        published: Arc<Published>,
        reader: Reader,
        buffers: Buffers,
        recorder: Recorder,
    ) -> Connections {
        let mut service = Service::new(settings.io_loop, published.clone(), settings.credits, &settings.budgets);
        service.set_logs(settings.logs.clone());
        Connections {
            service,
            limiter: Limiter::new(settings.rates.clone()),
            opened: 0,
            front_ends: FrontEnds::new(&settings, published),
            unsent: Unsent::default(),
            unmeasured: Unmeasured::default(),
            inspections: Inspections::default(),
            eviction: None,
            sampler: Sampler::new(settings.seed),
            settings,
            reader,
            hold: Hold::default(),
            buffers,
            recorder,
            clients: Clients::default(),
            readable: Vec::new(),
            paused: VecDeque::new(),
            may_resume: false,
            displaceable: VecDeque::new(),
            newcomers: Vec::new(),
            backlog: Backlog::default(),
            due: Vec::new(),
            next_sweep: Time(0),
        }
    }

    pub fn service(&self) -> &Service {
        &self.service
    }

    pub fn service_mut(&mut self) -> &mut Service {
        &mut self.service
    }

    /// Like [`Connections::admit`], for a transport that has no state of its own.
    pub fn open(&mut self, now: Time, accepted: Accepted) {
        self.admit(now, accepted, 0);
    }

    /// Takes a new connection whose transport holds `transport_bytes`. Returns false if it does not fit into the
    /// clients' account. The loop then refuses it in its protocol's way, and closes it.
    pub fn admit(&mut self, now: Time, accepted: Accepted, transport_bytes: usize) -> bool {
        self.service.ledger.exchange();
        let admission = self.admission(&accepted, transport_bytes);
        let Accepted { id, protocol, caller, needs_restricted_default } = accepted;
        let mut connection = Connection::new(id, caller);
        let mut greeting = Vec::new();
        self.opened += 1;
        connection.number = self.opened * u64::from(base::limits::IO_THREADS_MAX) + u64::from(self.settings.io_loop);
        connection.protocol = protocol.name();
        let is_barred = needs_restricted_default && !self.service.known_users().users.is_restricted();
        let (state, after) = self.front_ends.open(now, protocol, &connection, admission, is_barred, &mut greeting);
        let mut client = Client::new(now, connection, state, needs_restricted_default);
        *client.output.out() = greeting;
        client.count_connection(&mut self.service, transport_bytes);
        if admission != Admission::Full {
            self.service.ledger.note_refusal();
            client.timers.start(Timer::Brief, now + Span::millis(limits::BRIEF_CONNECTION_MS));
        }
        if client.owes_input() {
            client.timers.start(Timer::Input, now + self.settings.input_timeout);
        }
        client.timers.start(Timer::Login, now + self.settings.login_timeout);
        client.apply(after, &mut self.readable);
        client.note_readable(&mut self.readable);
        self.clients.insert(client);
        self.newcomers.push(id);
        self.hold_history();
        admission == Admission::Full
    }

    /// Reports that a socket may have input. `is_ending` means that the event reported end of stream or an error, so no further event will follow.
    pub fn readable(&mut self, id: ConnectionId, is_ending: bool) {
        let Some(client) = self.clients.get_mut(id) else { return };
        client.readiness.has_hung_up |= is_ending;
        client.readiness.is_drained = false;
        client.note_readable(&mut self.readable);
    }

    /// Reports that a socket accepts output again.
    pub fn writable(&mut self, id: ConnectionId) {
        if let Some(client) = self.clients.get_mut(id) {
            self.unsent.note(client);
        }
    }

    /// Takes a completion from the replica. The next [`Connections::read`] or [`Connections::write`] encodes the responses.
    #[inline]
    pub fn complete(&mut self, completion: Completion) {
        match completion {
            Completion::Changes(changes) => self.backlog.take_changes(changes, &mut self.service),
            other => self.service.complete(other),
        }
    }

    /// Runs the first half of an iteration. Afterwards the batch of requests for the replica is complete.
    pub fn read(&mut self, now: Time, host: &mut dyn Host) {
        self.service.set_time(now);
        self.service.ledger.exchange();
        self.measure_if_scarce(host);
        self.encode_answers(host);
        self.wake_few_watches(host);
        self.announce_leader();
        self.resume_limited();
        self.resume_paused(host);
        self.measured(Measure::DecodeUs, !self.readable.is_empty(), host, Self::read_clients);
        if !self.newcomers.is_empty() {
            self.displaceable.extend(self.newcomers.drain(..));
        }
        self.permit_by_lease(host);
        self.encode_answers(host);
        self.may_resume |= self.service.are_scans_waiting();
        self.front_ends.end_turn(&mut self.service);
        self.service.end_turn();
    }

    /// Appends the batch for the replica to `requests`. If a request in the batch asked for a breakdown of its latency, returns that request.
    pub fn take_requests(&mut self, requests: &mut Vec<Request>, host: &dyn Host) -> Option<Explained> {
        self.service.take_requests(requests, || host.now())
    }

    /// Reports that the requests from [`Connections::take_requests`] have left this thread.
    pub fn batch_sent(&mut self) {
        self.may_resume |= self.service.is_batch_full();
        self.service.batch_sent();
    }

    /// Runs the second half of an iteration, which sends the responses.
    pub fn write(&mut self, now: Time, host: &mut dyn Host) {
        self.service.set_time(now);
        self.service.expire();
        self.encode_answers(host);
        self.verify_logins(host);
        self.measured(Measure::ReplyUs, !self.unsent.is_empty(), host, Self::flush_clients);
        for (measure, latency) in
            [Measure::WriteUs, Measure::ReadUs].into_iter().zip(self.service.take_latencies(|| host.now()))
        {
            if let Some(latency) = latency {
                self.recorder.measure(measure, latency.as_micros());
            }
        }
        for (counter, count) in [
            (Counter::SlowRequests, self.service.take_slow_count()),
            (Counter::UnsupportedRequests, self.service.take_unsupported_count()),
            (Counter::RequestsDelayed, self.limiter.take_delayed()),
        ] {
            if count > 0 {
                self.recorder.add(counter, count);
            }
        }
        self.sampler.expire(now);
        self.send_backlog(host);
        self.sweep(host);
        self.release_history();
        self.settle_buffers();
        self.service.ledger.end_turn();
    }

    /// Whether the next iteration has work to do even if nothing arrives.
    pub fn is_busy(&self) -> bool {
        !self.readable.is_empty()
            || !self.unsent.is_empty()
            || self.has_backlog()
            || self.may_resume && !self.paused.is_empty()
            || self.service.is_busy()
            || self.front_ends.is_busy(&self.service)
    }

    /// Whether watch events or postponed answers are left over from the last iteration.
    pub fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }

    /// The longest time that the host may sleep if the loop is not busy, or `None` if there is no limit.
    pub fn sleep_max(&self, clock: impl FnOnce() -> Time) -> Option<Span> {
        // Paused connections are polled, because no event reports that memory was freed or that fewer bytes are
        // uncommitted.
        let must_poll = !self.paused.is_empty() || self.service.ledger.has_waiter();
        let until_sweep = self.next_sweep.since(self.service.now());
        let interval = if must_poll { Span::millis(limits::PAUSED_POLL_MS) } else { until_sweep };
        let look = self.hold.next_look(self.service.now());
        let inspection = if self.clients.is_empty() { Time::NEVER } else { self.next_inspection().min(look) };
        match self.service.next_deadline().min(self.limiter.next_deadline()).min(inspection) {
            Time::NEVER => (must_poll || !self.clients.is_empty()).then_some(interval),
            deadline => Some(deadline.since(clock()).min(interval)),
        }
    }

    /// Returns cached buffers to the pool, so that other threads can use them. Call this before sleeping.
    pub fn rest(&mut self) {
        if !self.clients.is_empty() {
            return self.buffers.rest();
        }
        self.buffers.trim();
        self.service.release_memory();
        self.clients.release_memory();
        self.displaceable = VecDeque::new();
        self.release_buffers();
        self.service.ledger.exchange();
    }

    /// Tells the clients that the server is stopping, and ends their endless streams.
    pub fn stop(&mut self) {
        for client in self.clients.iter_mut() {
            self.front_ends.stop(&mut client.state, client.output.out());
            self.unsent.note(client);
        }
    }

    /// Takes the place of [`Connections::read`] while the server stops. Calls that have begun continue, but no socket is read.
    pub fn finish_calls(&mut self, host: &mut dyn Host) {
        self.encode_answers(host);
        let unfinished: Vec<_> =
            self.clients.iter_mut().filter(|client| client.state.has_calls()).map(|client| client.id()).collect();
        for id in unfinished {
            self.take_input(id, &mut 0, host);
        }
        self.front_ends.end_turn(&mut self.service);
        self.service.end_turn();
    }

    /// Whether any request has no response yet, or any response is unsent.
    pub fn has_unfinished(&mut self) -> bool {
        self.clients.iter_mut().any(|client| client.has_unfinished() || client.state.has_calls())
    }

    /// Runs a phase of the iteration, and records its duration if it has work.
    fn measured(&mut self, measure: Measure, has_work: bool, host: &mut dyn Host, phase: fn(&mut Self, &mut dyn Host)) {
        if has_work {
            let start = host.now();
            phase(self, host);
            self.recorder.measure(measure, host.now().since(start).as_micros());
        }
    }

    fn announce_leader(&mut self) {
        let Some(announce) = self.front_ends.leader_change(self.service.published()) else { return };
        for client in self.clients.iter_mut() {
            announce(&client.state, client.output.out());
            if !client.output.unsent().is_empty() {
                self.unsent.note(client);
            }
        }
    }

    fn close(&mut self, id: ConnectionId, host: &mut dyn Host) {
        let is_aborted = self.would_orphan(id, host);
        let Some(client) = self.remove(id) else { return };
        let how = match client.life {
            Life::ClosingPeer => Closed::Peer,
            _ if is_aborted => Closed::Aborted,
            Life::Closing if client.is_finished() && client.is_answered_early() => Closed::Early,
            _ => Closed::Done,
        };
        host.close(id, how);
    }

    /// Whether the transport holds more output than may outlive the connection.
    fn would_orphan(&mut self, id: ConnectionId, host: &dyn Host) -> bool {
        let holds_output = |client: &&mut Client| client.output.pending() > ORPHANED_BYTES_MAX;
        let Some(client) = self.clients.get_mut(id).filter(holds_output) else { return false };
        client.measure(&mut self.service, host);
        client.output.pending() > ORPHANED_BYTES_MAX
    }

    /// Closes a connection, after telling the client why if its protocol can.
    pub fn dismiss(&mut self, id: ConnectionId, why: &str, host: &mut dyn Host) {
        if let Some(client) = self.clients.get_mut(id) {
            FrontEnds::dismiss(&mut client.state, why, client.output.out());
            self.flush_client(id, host);
        }
        self.close(id, host);
    }

    fn close_if_finished(&mut self, id: ConnectionId, host: &mut dyn Host) {
        if !self.clients.get_mut(id).is_some_and(|client| client.is_finished()) {
            return;
        }
        if !self.would_orphan(id, host) {
            return self.close(id, host);
        }
        self.inspections.is_lingering = true;
        let deadline = self.service.now() + Span::millis(limits::CLIENT_SILENCE_MS);
        if let Some(client) = self.clients.get_mut(id) {
            client.timers.start(Timer::Linger, deadline);
        }
    }

    /// Removes a connection from the loop. The caller must then pass it to [`Host::close`].
    fn remove(&mut self, id: ConnectionId) -> Option<Client> {
        let mut client = self.clients.remove(id)?;
        client.state.report_unfinished(&mut self.service, &mut client.connection, Ending::Abandoned);
        if self.sampler.is_on() {
            self.sampler.add_traffic(client.take_traffic(&self.service.known_users().users));
        }
        self.service.close(&mut client.connection);
        self.front_ends.close(&client.state);
        Some(client)
    }
}
