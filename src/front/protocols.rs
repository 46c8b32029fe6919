//! The interface between the connection loop and the protocol front ends, and the code that dispatches calls to the right front end.

use std::sync::Arc;

use base::account::Share;
use base::metrics::Recorder;
use base::time::Time;
use engine::replica::Published;
use engine::service::{Connection, Response, Service, Tag};
use engine::slow::Ending;
use kv::Reader;
use protocol::Index;

use crate::buffers::{Input, Output};
use crate::http::StreamId;
use crate::rates::Gate;
use crate::sampler::Sampler;
use crate::{Host, Settings, etcd, native, redis};

/// The message for a client that is refused by [`Accepted::needs_restricted_default`](crate::Accepted::needs_restricted_default).
pub const BARRED: &str =
    "`default` is unrestricted, so other machines need a client certificate: restrict it first, on the node's machine";

/// The message for a client whose connection does not fit.
pub(crate) const NO_MEMORY: &str =
    "this node has no memory for another connection: use another node, or raise client-bytes";

/// The protocol of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Native,
    Redis(redis::Mode),
    /// etcd's API. A client that begins with a HELLO gets the native protocol instead (C-121).
    Etcd,
    /// The gateway and the pages of the etcd port, without gRPC and the native protocol.
    EtcdHttp,
    /// The pages of the etcd port, without its calls.
    EtcdPages,
}

/// Everything that a front end may use while it takes input from one connection.
pub(crate) struct Turn<'a> {
    pub(crate) service: &'a mut Service,
    pub(crate) reader: &'a mut Reader,
    pub(crate) recorder: &'a mut Recorder,
    pub(crate) sampler: &'a mut Sampler,
    pub(crate) gate: Gate<'a>,
    pub(crate) host: &'a mut dyn Host,
    pub(crate) connection: &'a mut Connection,
    pub(crate) input: &'a mut Input,
    pub(crate) output: &'a mut Output,
    /// The length of unsent output at which the account lets the connection produce no more (C-180).
    pub(crate) affordable_bytes: usize,
    /// The same length, but at most the limit of one connection.
    pub(crate) unsent_max: usize,
    /// The number of further requests that may be decoded from this connection in this iteration.
    pub(crate) requests_left: u32,
    /// The transport may hold bytes that are not in `input` yet.
    pub(crate) has_unread: bool,
    /// The client is to be refused with [`BARRED`].
    pub(crate) is_barred: bool,
}

/// The terms on which a new connection is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    Full,
    /// Only the headroom has memory. The connection may stay for a probe or a renewal, if its protocol can refuse all
    /// else.
    Brief,
    Refused,
}

/// The reason for which a front end has stopped taking input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// More input is needed, in a buffer of at least this many bytes.
    Needs(usize),
    /// Like `Needs`, but the front end has work left, so it gets another turn even if no input arrives.
    Continues(usize),
    /// Like `Needs`, but some of the front end's work is `Paused`. Pings and cancellations must still be read.
    Retries(usize),
    /// The connection waits for a response. Handling that response returns [`After::Read`], which resumes the connection.
    Waits,
    /// The connection waits until another request may be in flight, until the request batch or its output buffer has
    /// capacity, or for memory.
    Paused,
    /// The connection's next request waits for a rate limit. The loop resumes it when its time has come.
    Limited,
    /// The connection has had its share of this iteration.
    Again,
    /// The connection is to be closed once its responses are sent.
    Close,
    /// Like `Close`, for a client that has turned out to be a raftkv node.
    ClosePeer,
    /// The input is not this protocol, so the connection is closed without a reply.
    OtherProtocol,
    /// The host is to take the connection over, and send a snapshot.
    Backup,
}

/// The action that the loop takes on a connection after a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum After {
    Nothing,
    /// The front end can take input again.
    Read,
    Close,
}

/// One io thread's front ends.
pub(crate) struct FrontEnds {
    native: native::FrontEnd,
    redis: redis::FrontEnd,
    etcd: etcd::FrontEnd,
}

/// A front end's state for one connection.
pub(crate) enum State {
    Native(native::Client),
    Redis(Box<redis::Client>),
    Etcd(Box<etcd::Client>),
    /// A connection to the etcd port, before its first bytes have shown the protocol.
    EtcdOrNative,
}

impl Protocol {
    /// The names of the protocols in metrics and reports.
    pub(crate) const NAMES: [&'static str; 3] = ["native", "redis", "etcd"];

    pub fn name(self) -> &'static str {
        Protocol::NAMES[self.number()]
    }

    pub(crate) fn number(self) -> usize {
        match self {
            Protocol::Native => 0,
            Protocol::Redis(_) => 1,
            Protocol::Etcd | Protocol::EtcdHttp | Protocol::EtcdPages => 2,
        }
    }

    /// Tells a HELLO from HTTP and TLS. A HELLO begins with its length, whose third byte is 0. Returns `None` if that
    /// byte has not arrived.
    pub fn is_native(first_bytes: &[u8]) -> Option<bool> {
        first_bytes.get(2).map(|third| *third == 0)
    }

    /// The message for a client whose address has too many connections.
    pub fn too_many_connections(self) -> Option<&'static [u8]> {
        match self {
            // Released clients treat a refused HELLO as a version mismatch, and would not retry.
            Protocol::Native | Protocol::Etcd | Protocol::EtcdHttp | Protocol::EtcdPages => None,
            Protocol::Redis(_) => {
                Some(b"-ERR max number of clients reached for this address (clients-per-address)\r\n")
            }
        }
    }
}

impl Turn<'_> {
    /// Whether the connection may produce more output. It may not while it has postponed answers.
    #[inline]
    pub(crate) fn may_reply(&self) -> bool {
        self.output.unsent().len() < self.unsent_max && !self.connection.has_postponed()
    }
}

impl FrontEnds {
    pub(crate) fn new(settings: &Settings, published: Arc<Published>) -> FrontEnds {
        let [native, redis, etcd] = [Protocol::Native, Protocol::Redis(redis::Mode::Plain), Protocol::Etcd]
            .map(|protocol| settings.counts.of(protocol));
        FrontEnds {
            native: native::FrontEnd::new(settings.node, published, native),
            redis: redis::FrontEnd::new(settings.redis.clone(), settings.seed, settings.wall_clock, redis),
            etcd: etcd::FrontEnd::new(settings.etcd.clone(), !settings.seed, etcd),
        }
    }

    /// Starts a connection. Returns [`After::Close`] if the client was refused at once.
    pub(crate) fn open(
        &self,
        now: Time,
        protocol: Protocol,
        connection: &Connection,
        admission: Admission,
        is_barred: bool,
        out: &mut Vec<u8>,
    ) -> (State, After) {
        // A client that cannot be told why is closed at once. Released native clients treat a refused HELLO as a
        // version mismatch, and would not try another node.
        let closed = || (State::EtcdOrNative, After::Close);
        let serve = |listener| match admission {
            Admission::Refused => closed(),
            _ => (State::etcd(listener, connection, admission), After::Nothing),
        };
        match protocol {
            Protocol::Native if admission != Admission::Full => closed(),
            Protocol::Native => (State::Native(native::Client::default()), After::Nothing),
            Protocol::Etcd if admission == Admission::Full => (State::EtcdOrNative, After::Nothing),
            Protocol::Etcd => serve(etcd::Listener::Clients),
            Protocol::EtcdHttp => serve(etcd::Listener::Http),
            Protocol::EtcdPages => serve(etcd::Listener::Metrics),
            Protocol::Redis(mode) => {
                let state = State::Redis(Box::new(self.redis.open(now, mode, connection.caller.address)));
                let refusal = match admission {
                    _ if is_barred => format!("-DENIED {BARRED}\r\n"),
                    Admission::Full => return (state, After::Nothing),
                    _ => format!("-ERR max number of clients reached; {NO_MEMORY}\r\n"),
                };
                out.extend(refusal.bytes());
                (state, After::Close)
            }
        }
    }

    pub(crate) fn close(&mut self, state: &State) {
        match state {
            State::Native(_) | State::EtcdOrNative => {}
            State::Redis(client) => self.redis.close(client),
            State::Etcd(client) => self.etcd.close(client),
        }
    }

    /// Tells a client that the server is stopping, if its protocol can.
    pub(crate) fn stop(&mut self, state: &mut State, out: &mut Vec<u8>) {
        if let State::Etcd(client) = state {
            self.etcd.stop(client, out);
        }
    }

    /// Tells a client why its connection is about to be closed, if its protocol can.
    pub(crate) fn dismiss(state: &mut State, why: &str, out: &mut Vec<u8>) {
        if let State::Etcd(client) = state {
            client.go_away(why, out);
        }
    }

    /// Applies the front end's own timeouts.
    pub(crate) fn sweep(
        &self,
        state: &mut State,
        service: &mut Service,
        connection: &mut Connection,
        out: &mut Vec<u8>,
    ) -> After {
        match state {
            State::Redis(client) => {
                client.settle(service, connection);
                After::Nothing
            }
            State::Etcd(client) => self.etcd.sweep(client, service, out),
            _ => After::Nothing,
        }
    }

    /// Submits the requests that belong to no connection.
    #[inline]
    pub(crate) fn end_turn(&mut self, service: &mut Service) {
        self.etcd.end_turn(service);
    }

    pub(crate) fn is_busy(&self, service: &Service) -> bool {
        self.etcd.is_busy(service)
    }

    /// Processes requests from the connection's input for as long as possible, and returns the reason for stopping.
    #[inline]
    pub(crate) fn take(&mut self, state: &mut State, turn: &mut Turn<'_>) -> Step {
        match state {
            State::Native(client) => self.native.take(client, turn),
            State::Redis(client) => self.redis.take(client, turn),
            State::Etcd(client) => self.etcd.take(client, turn),
            State::EtcdOrNative => self.take_first_bytes(state, turn),
        }
    }

    #[cold]
    #[inline(never)]
    fn take_first_bytes(&mut self, state: &mut State, turn: &mut Turn<'_>) -> Step {
        *state = match Protocol::is_native(turn.input.untaken()) {
            Some(true) => State::Native(native::Client::default()),
            Some(false) => State::etcd(etcd::Listener::Clients, turn.connection, Admission::Full),
            None => return Step::Needs(turn.input.untaken().len() + 1),
        };
        turn.connection.protocol = state.protocol().name();
        self.take(state, turn)
    }

    /// Encodes a response. `has_input` is true if the client may have sent bytes that are not processed yet.
    #[inline]
    pub(crate) fn respond(
        &mut self,
        state: &mut State,
        tag: Tag,
        response: Response<'_>,
        has_input: bool,
        host: &dyn Host,
        out: &mut Vec<u8>,
    ) -> After {
        match state {
            State::Native(client) => self.native.respond(client, tag, response, host, out),
            State::Redis(client) => self.redis.respond(client, response, has_input, out),
            State::Etcd(client) => client.respond(tag, response),
            State::EtcdOrNative => After::Nothing,
        }
    }

    /// If the leader has changed, returns a function that announces the new leader to a connection.
    pub(crate) fn leader_change(&mut self, published: &Published) -> Option<impl Fn(&State, &mut Vec<u8>) + use<>> {
        let switch = self.redis.switch(published)?;
        Some(move |state: &State, out: &mut Vec<u8>| {
            if let State::Redis(client) = state {
                client.announce(&switch, out);
            }
        })
    }

    /// The memory that the front ends keep for later requests.
    #[inline]
    pub(crate) fn buffer_bytes(&self) -> usize {
        self.native.buffer_bytes() + self.redis.buffer_bytes() + self.etcd.buffer_bytes()
    }

    pub(crate) fn release_buffers(&mut self) {
        self.native.release_buffers();
        self.redis.release_buffers();
        self.etcd.release_buffers();
    }
}

impl State {
    fn etcd(listener: etcd::Listener, connection: &Connection, admission: Admission) -> State {
        State::Etcd(Box::new(etcd::Client::new(listener, connection, admission)))
    }

    pub(crate) fn protocol(&self) -> Protocol {
        match self {
            State::Native(_) => Protocol::Native,
            State::Redis(client) => client.protocol(),
            State::Etcd(_) | State::EtcdOrNative => Protocol::Etcd,
        }
    }

    /// Whether the client would keep waiting for this node's state if the node were left behind (C-41f). The other
    /// protocols answer with an error that their clients act on.
    pub(crate) fn relies_on_state(&self) -> bool {
        matches!(self, State::Etcd(client) if client.relies_on_state())
    }

    /// Whether the client has yet to complete its protocol's handshake.
    pub(crate) fn is_greeting(&self) -> bool {
        match self {
            State::Native(client) => client.is_greeting(),
            State::Redis(_) => false,
            State::Etcd(client) => client.is_greeting(),
            State::EtcdOrNative => true,
        }
    }

    /// Whether the client has begun no request, at a port where it may wait with that for any time (C-250).
    /// `has_received` says that any bytes have come from it.
    pub(crate) fn is_silent(&self, has_received: bool) -> bool {
        match self {
            State::Native(_) => false,
            State::Redis(_) | State::EtcdOrNative => !has_received,
            State::Etcd(client) => client.is_silent(),
        }
    }

    /// Whether the front end has taken the start of a request's body, and not its end.
    pub(crate) fn is_inside_body(&self) -> bool {
        matches!(self, State::Etcd(client) if client.is_inside_body())
    }

    /// Whether the protocol has pings that a client must answer (C-252).
    pub(crate) fn answers_pings(&self) -> bool {
        matches!(self, State::Etcd(client) if client.answers_pings())
    }

    /// Whether the front end has calls that need further turns of [`FrontEnds::take`] to be answered.
    pub(crate) fn has_calls(&self) -> bool {
        matches!(self, State::Etcd(client) if client.has_calls())
    }

    /// The lowest compaction revision from `floor` on that one of the front end's unfinished replies needs (C-97).
    pub(crate) fn history_needed_after(&mut self, floor: Index) -> Option<Index> {
        let State::Etcd(client) = self else { return None };
        client.history_needed_after(floor)
    }

    /// Reports the connection's slow requests that have no answer.
    pub(crate) fn report_unfinished(&mut self, service: &mut Service, connection: &mut Connection, ending: Ending) {
        service.report_unfinished(connection, ending);
        if let State::Etcd(client) = self {
            client.report_unfinished(service, connection, ending);
        }
    }

    /// The part of `sent` bytes that is still to be charged to a rate limit. The events of watches are free, because no
    /// request of the client causes them. The etcd front end charges each call's own user.
    #[inline]
    pub(crate) fn chargeable(&mut self, sent: usize) -> usize {
        match self {
            State::Native(client) => client.without_events(sent),
            State::Redis(_) => sent,
            State::Etcd(_) | State::EtcdOrNative => 0,
        }
    }

    /// Whether the connection's replies are encoded from the service's answers, and charged when those are due.
    #[inline]
    pub(crate) fn encodes_answers(&self) -> bool {
        matches!(self, State::Native(_))
    }

    /// Whether the front end holds the beginning of something that the client has yet to complete.
    pub(crate) fn is_incomplete(&self) -> bool {
        match self {
            State::Native(_) | State::EtcdOrNative => false,
            State::Redis(client) => client.is_incomplete(),
            State::Etcd(client) => client.is_incomplete(),
        }
    }

    /// Reports each call whose client is slow, with a function that returns the call's charge to a share (C-181).
    pub(crate) fn slow_calls(&mut self, now: Time, report: impl FnMut(StreamId, &dyn Fn(Share) -> usize)) {
        if let State::Etcd(client) = self {
            client.slow_calls(now, report);
        }
    }

    /// Fails one of the [`State::slow_calls`] in the connection's next turn.
    pub(crate) fn evict(&mut self, stream: StreamId) {
        if let State::Etcd(client) = self {
            client.evict(stream);
        }
    }

    /// Lets a request continue that has waited for a rate limit.
    pub(crate) fn resume(&mut self, stream: StreamId) {
        if let State::Etcd(client) = self {
            client.resume(stream);
        }
    }

    /// Reports that the socket is about to be read.
    pub(crate) fn will_receive(&mut self) {
        if let State::Redis(client) = self {
            client.received();
        }
    }

    /// Reports that all input from the client has been processed.
    pub(crate) fn all_taken(&mut self) {
        if let State::Redis(client) = self {
            client.all_taken();
        }
    }
}
