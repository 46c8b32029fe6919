//! The raft thread's sockets. [`Links`] decides which connections to admit and keep. This module applies those decisions, and reads
//! and writes the messages on admitted connections.

mod greeting;
mod pages;
mod silence;
mod watch;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use base::account::Share;
use base::metrics::{Counter, Recorder};
use base::time::{Span, Time};
use engine::node::arena::Arena;
use engine::node::links::{Call, LinkAction, Links, Stage, Target};
use engine::node::receipt::{OpenReceipt, Trace};
use engine::replica::{Completion, Control, Input, Replica, ReplyTo};
use log::{debug, info, warn};
use mio::Poll;
use mio::event::Event;
use protocol::format::{Member, Refusal};
use protocol::message::Envelope;
use protocol::{DecodeError, FrameError, NodeId};

use super::revoked::{self, Revoked};
use super::socket_buffers;
use crate::logging::throttle::LogThrottle;
use crate::net::accept::Listeners;
use crate::net::keepalive::Keepalive;
use crate::net::peer::{PeerConnection, Turn};
use crate::net::port::Port;
use crate::net::refusals::Cause;
use crate::net::sockets::{Key, Ready, Socket, Sockets};
use crate::net::stream::Stream;
use crate::net::tls;
use crate::runtime::handshakes::{self, Dialler};
use crate::runtime::names::{self, Answer, LookUp};
use crate::runtime::plumbing::threads::ThreadHandle;
use crate::runtime::shared::process::Process;
use crate::{limits, system};
use greeting::refusal_in;
use silence::Change;
use watch::Watch;

/// All peer sockets of this node.
pub(in crate::runtime) struct Peers {
    connections: Sockets<Connection>,
    links: Links<Key>,
    /// Dials the connections that use TLS, on the handshake thread.
    dialler: Option<Dialler>,
    /// A latency sampler for each known peer.
    watches: BTreeMap<NodeId, Watch>,
    /// Connections that may have something to read.
    readable: Vec<Key>,
    /// Connections with something to send.
    unsent: Vec<Key>,
    /// An empty vector that is swapped with `readable` or `unsent` while that list is iterated.
    spare: Vec<Key>,
    /// Stores the small bodies of received entries contiguously.
    arena: Arena,
    /// When the arena next releases unused memory.
    settles: Time,
    next_silence_check: Time,
    /// The bytes that are charged to the clients' account for the peers, and the time at which they are next counted.
    charged: usize,
    next_charge: Time,
    /// Connections that want a snapshot; see [`Peers::take_fetchers`].
    fetchers: Vec<Fetcher>,
    revoked: Revoked,
    throttle: LogThrottle,
    process: Arc<Process>,
    recorder: Recorder,
    /// Collects the timings of a request that asked for a breakdown of its latency. Some timings come from the peers' messages.
    pub(in crate::runtime) trace: Trace,
}

struct Connection {
    socket: PeerConnection,
    /// The poll reported a hangup or an error, so the socket is read until a read returns EOF or the error.
    ends: bool,
}

/// A connection over which a member will fetch a snapshot. It is not registered with any poll. The reply to its HELLO is queued,
/// and later input may already be buffered.
pub(in crate::runtime) struct Fetcher {
    pub(in crate::runtime) node: NodeId,
    pub(in crate::runtime) socket: PeerConnection,
}

impl Socket for Connection {
    fn stream(&mut self) -> &mut Stream {
        self.socket.stream()
    }
}

/// The reason why received data closes a peer connection.
enum PeerError {
    /// The peer refused this node, because this node is not a member of the peer's cluster.
    Refused(Refusal),
    /// The data is malformed. The string describes the error.
    Malformed(String),
    /// The peer's certificate does not entitle it to this host, which its HELLO claims or a probe has dialled.
    Uncertified(String),
}

impl Peers {
    /// Registers the listeners.
    pub(in crate::runtime) fn new(
        mut listeners: Listeners,
        handle: &ThreadHandle<Poll>,
        seed: u64,
        process: Arc<Process>,
    ) -> io::Result<Peers> {
        let own = process.config.id;
        let budgets = process.config.budgets;
        let dialler = handshakes::spawn_for(handle, Port::Peers, &mut listeners, &process)?;
        let initial_members = process.config.etcd.iter().flat_map(|member| &member.initial_cluster);
        let peer_urls: Vec<Vec<String>> =
            initial_members.map(|member| member.peer_urls.iter().map(|url| url.text.clone()).collect()).collect();
        Ok(Peers {
            connections: Sockets::new(handle.wait.registry().try_clone()?, listeners)?,
            dialler,
            links: Links::new(own, process.config.members.clone(), &process.config.join, seed)
                .with_peer_urls(&peer_urls),
            watches: BTreeMap::new(),
            readable: Vec::new(),
            unsent: Vec::new(),
            spare: Vec::new(),
            arena: Arena::new(budgets.tail + budgets.uncommitted + budgets.batch),
            settles: Time(0),
            next_silence_check: Time(0),
            charged: 0,
            next_charge: Time(0),
            fetchers: Vec::new(),
            revoked: Revoked::new(&process),
            throttle: LogThrottle::default(),
            recorder: process.recorder(),
            process,
            trace: Trace::new(own),
        })
    }

    /// Applies a change of the cluster's membership.
    pub(in crate::runtime) fn set_members(&mut self, now: Time, members: &[Member], replica: &Replica) {
        self.links.set_members(now, members, replica);
        let own = self.process.config.id;
        for member in members.iter().filter(|member| member.id != own) {
            self.watch(member.id);
        }
    }

    /// Records a readiness event. Nothing is read or written yet.
    pub(in crate::runtime) fn ready(&mut self, event: &Event) {
        let Some(Ready { key, readable, writable, ends }) = self.connections.ready(event) else { return };
        self.connections[key].ends |= ends;
        if readable {
            note(&mut self.readable, key);
        }
        if writable {
            note(&mut self.unsent, key);
        }
    }

    /// Whether the last iteration left connections to accept or input to read.
    pub(in crate::runtime) fn wants_turn(&self) -> bool {
        self.connections.listeners.due() == Time(0) || !self.readable.is_empty()
    }

    /// Whether the links with the handshake thread have anything to send or receive.
    pub(in crate::runtime) fn has_mail(&self) -> bool {
        let has_calls = |dialler: &Dialler| dialler.calls.can_flush() || !dialler.called.is_empty();
        self.connections.listeners.has_arrivals() || self.dialler.as_ref().is_some_and(has_calls)
    }

    /// Accepts connections, reads once from every readable connection, and passes the decoded messages to the replica.
    pub(in crate::runtime) fn read(&mut self, now: Time, replica: &mut Replica) {
        for key in self.revoked.newly_among(&mut self.connections) {
            self.close(now, key, replica, revoked::WHY);
        }
        self.accept(now);
        self.take_called(now);
        self.finish_dials(now, replica);
        let mut readable = std::mem::replace(&mut self.readable, std::mem::take(&mut self.spare));
        for key in readable.drain(..) {
            self.read_connection(now, key, replica);
        }
        self.spare = readable;
    }

    /// Queues a message, if its receiver is connected.
    pub(in crate::runtime) fn send(&mut self, envelope: &Envelope) {
        let key = self.links.of(envelope.to);
        let sent = key.is_some_and(|key| {
            note(&mut self.unsent, key);
            self.connections[key].socket.send(envelope)
        });
        match self.watches.get_mut(&envelope.to) {
            Some(watch) if sent => watch.sent(envelope),
            Some(watch) => watch.recorder.count(Counter::PeerMessagesDropped),
            None => self.recorder.add(Counter::PeerMessagesDropped, (!sent).into()),
        }
    }

    /// Queues a control message, if its receiver is connected.
    pub(in crate::runtime) fn send_control(&mut self, to: NodeId, message: &Control) {
        let Some(key) = self.links.of(to) else { return };
        let mut frame = Vec::new();
        message.encode(&mut frame);
        self.connections[key].socket.send_frames(frame);
        note(&mut self.unsent, key);
    }

    /// Returns each other member, with the unsent bytes on its connection if it is connected.
    pub(in crate::runtime) fn queued(&self) -> impl Iterator<Item = (NodeId, Option<u64>)> + '_ {
        self.links.all().map(|(node, key)| (node, key.map(|key| self.connections[key].socket.queued() as u64)))
    }

    /// Returns the bytes of results of forwarded writes that wait to be sent to the node.
    pub(in crate::runtime) fn unsent_results(&self, node: NodeId) -> usize {
        self.links.of(node).map_or(0, |key| self.connections[key].socket.unsent_results())
    }

    /// Performs one vectored write on every connection that has pending output.
    pub(in crate::runtime) fn flush(&mut self, now: Time, replica: &mut Replica) {
        let mut unsent = std::mem::replace(&mut self.unsent, std::mem::take(&mut self.spare));
        for key in unsent.drain(..) {
            let (Some(connection), stage) = (self.connections.get_mut(key), self.links.stage(key)) else { continue };
            if let Some(Stage::Connecting(_)) = stage {
                note(&mut self.unsent, key); // `finish_dials` checks it in the next iteration
                continue;
            }
            let queued = connection.socket.queued();
            let flushed = connection.socket.flush();
            if let Some(Stage::Up(peer)) = stage {
                let sent = queued - connection.socket.queued();
                self.watch(peer).recorder.add(Counter::PeerBytesSent, sent as u64);
            }
            match flushed {
                Ok(true) if stage == Some(Stage::Closing) => self.close(now, key, replica, "refused"),
                Ok(_) => {}
                Err(error) => self.close(now, key, replica, &error.to_string()),
            }
        }
        self.spare = unsent;
        if let Some(dialler) = &mut self.dialler {
            dialler.calls.flush();
        }
    }

    /// Starts the dials that are due, handles connection timeouts, and releases unused memory.
    pub(in crate::runtime) fn timers(&mut self, now: Time, replica: &mut Replica, names: &mut Vec<LookUp>) {
        for key in self.links.late(now) {
            let answered = self.links.time_out(now, key, replica);
            self.answer(now, key, answered, replica);
        }
        if now >= self.settles {
            self.settles = now + Span::millis(front::limits::SWEEP_MS);
            self.arena.settle();
            self.connections.iter_mut().for_each(|(_, connection)| connection.socket.settle());
        }
        if now >= self.next_charge {
            self.charge(now, replica);
        }
        if now >= self.next_silence_check {
            self.check_silence(now);
            self.links.check_recorded_addresses(now, replica);
        }
        while let Some(Call { target, listed, attempt }) = self.links.call(now) {
            match attempt.address.parse() {
                Ok(address) => self.connect(now, target, &listed, address),
                Err(_) => names.push(LookUp { purpose: names::Purpose::Peer(target), attempt }),
            }
        }
    }

    /// See [`Links::addresses_at`].
    pub(in crate::runtime) fn addresses_at(&self, address: &str) -> Vec<String> {
        self.links.addresses_at(address)
    }

    /// Records the answer for the name in `address`. [`Peers::timers`] then connects.
    pub(in crate::runtime) fn resolved(&mut self, now: Time, target: Target, address: &str, answer: Answer) {
        match answer {
            Ok(found) => self.links.resolved(now, target, address, found),
            Err(error) => {
                self.complain(now, format!("cannot resolve the address of {target}: {error}"));
                self.links.dial_failed(now, target);
            }
        }
    }

    /// Closes a peer's connection at the replica's request.
    pub(in crate::runtime) fn disconnect(&mut self, now: Time, node: NodeId, replica: &mut Replica) {
        if let Some((key, answered)) = self.links.dismiss(now, node, replica) {
            self.answer(now, key, answered, replica);
        }
    }

    /// Returns the reply to a request that asked for a breakdown of its latency, once [`Trace`] has collected all the timings.
    pub(in crate::runtime) fn release_explained(
        &mut self,
        now: Time,
    ) -> Option<(ReplyTo, Completion, Option<OpenReceipt>)> {
        self.trace.release(now, self.links.all().map(|(node, key)| (node, key.is_some())))
    }

    /// Takes the connections of members that want a snapshot, to hand them to the bulk worker.
    pub(in crate::runtime) fn take_fetchers(&mut self) -> std::vec::Drain<'_, Fetcher> {
        self.fetchers.drain(..)
    }

    /// When [`Peers::timers`] must be called next.
    pub(in crate::runtime) fn next_deadline(&self) -> Time {
        let others = [self.trace.next_deadline(), self.connections.listeners.due()];
        others.into_iter().fold(self.links.next_deadline(), Time::min)
    }

    /// Charges what the peers make this node hold beyond their fixed budget, so that its own clients make way (C-27).
    fn charge(&mut self, now: Time, replica: &Replica) {
        self.next_charge = now + Span::millis(limits::PEER_CHARGE_MS);
        let mut buffer_bytes = 0;
        for key in self.links.all().filter_map(|(_, key)| key) {
            let socket = &mut self.connections[key].socket;
            let [input, output] = socket_buffers::held(socket.stream());
            buffer_bytes += socket.buffer_bytes() + input + output;
        }
        let excess = replica.excess_for_peers(buffer_bytes);
        self.process.published.clients.count(Share::Unasked, &mut self.charged, excess);
    }

    /// Accepts a bounded number of connections per iteration, so that a connection flood cannot delay this thread's timers.
    fn accept(&mut self, now: Time) {
        let mut taken = Vec::new(); // allocates only if a connection is accepted
        let listeners = &mut self.connections.listeners;
        let accepted = listeners.accept(now, limits::PEER_ACCEPTS_PER_TURN, |stream| taken.push(stream));
        for stream in taken {
            // Idle connections are evicted, so that they cannot block peers.
            if let Some(oldest) = self.links.handshake_to_evict() {
                self.links.forget(oldest);
                self.drop_connection(oldest);
                self.complain(now, "closed the oldest peer connection without a HELLO: there are too many".to_owned());
            }
            if let Some(key) = self.add(now, stream) {
                self.links.accepted(now, key);
                note(&mut self.readable, key); // its HELLO may have been decrypted with the end of the handshake
            }
        }
        if let Err(error) = accepted {
            let what = || format!("cannot accept a peer ({error})");
            self.process.gauges.refusals.refused(now, Port::Peers, Cause::Limit, 1, what);
        }
    }

    fn connect(&mut self, now: Time, target: Target, listed: &str, address: SocketAddr) {
        if let Some(dialler) = self.dialler.as_mut().filter(|_| self.process.dials_with_tls(listed)) {
            return dialler.calls.batch().push((target, listed.to_owned(), address));
        }
        let stream = Stream::dial(address);
        if let Err(error) = &stream {
            self.complain(now, format!("cannot connect to {target} at {address}: {error}"));
        }
        self.dialled(now, target, stream);
    }

    /// Takes the connections that the handshake thread has dialled.
    fn take_called(&mut self, now: Time) {
        let Some(dialler) = &mut self.dialler else { return };
        let called = dialler.called.take().map(|mut batch| std::mem::take(&mut *batch));
        for (target, stream) in called.unwrap_or_default() {
            if let Err(error) = &stream {
                debug!("no connection with {target}: {error}");
                self.complain_of_tls(now, target, error);
            }
            self.dialled(now, target, stream);
        }
    }

    /// Logs a warning for TLS errors only. A node being down is routine, but a TLS failure needs an operator.
    fn complain_of_tls(&mut self, now: Time, target: Target, error: &io::Error) {
        if error.kind() == io::ErrorKind::InvalidData {
            self.complain(now, format!("no TLS connection with {target}: {}", tls::explain(error)));
        }
    }

    fn dialled(&mut self, now: Time, target: Target, stream: io::Result<Stream>) {
        if stream.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
            self.links.connection_refused(now, target);
        }
        match stream.ok().and_then(|stream| self.add(now, stream)) {
            Some(key) => self.links.dialled(now, key, target),
            None => self.links.dial_failed(now, target),
        }
    }

    /// Registers a new socket with the poll. Returns `None` on failure.
    fn add(&mut self, now: Time, stream: Stream) -> Option<Key> {
        if self.revoked.must_close(&stream) {
            return None;
        }
        if let Err(error) = socket_buffers::bound_for_peer(&stream, crate::runtime::memory::limit()) {
            debug!("cannot bound the buffers of a peer connection: {error}");
        }
        let connection = Connection { socket: PeerConnection::new(stream), ends: false };
        match self.connections.insert(Some(Keepalive::PEER), connection) {
            Ok(key) => Some(key),
            Err((error, _)) => {
                self.complain(now, format!("cannot use a peer connection: {error}"));
                None
            }
        }
    }

    /// Handles poll events on dialled connections, whose TCP handshake has completed or failed.
    fn finish_dials(&mut self, now: Time, replica: &mut Replica) {
        let is_dialled = |key: &Key| matches!(self.links.stage(*key), Some(Stage::Connecting(_)));
        let dialled: Vec<Key> = self.unsent.iter().chain(&self.readable).copied().filter(is_dialled).collect();
        for key in dialled {
            let Some(connection) = self.connections.get_mut(key) else { continue };
            match connection.socket.stream().establish() {
                Ok(true) => {
                    if let Some(hello) = self.links.connected(now, key, replica) {
                        connection.socket.send_hello(&hello);
                        note(&mut self.unsent, key);
                    }
                }
                Ok(false) => {}
                Err(error) => {
                    if let (io::ErrorKind::ConnectionRefused, Some(Stage::Connecting(target))) =
                        (error.kind(), self.links.stage(key))
                    {
                        self.links.connection_refused(now, target);
                    }
                    self.close(now, key, replica, &error.to_string());
                }
            }
        }
    }

    fn read_connection(&mut self, now: Time, key: Key, replica: &mut Replica) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        if let Some(Stage::Connecting(_)) = self.links.stage(key) {
            return;
        }
        let socket = &mut connection.socket;
        let filled = if connection.ends { socket.fill() } else { socket.fill_until_short_read() };
        let turn = match filled {
            Ok(turn) => turn,
            Err(error) => {
                // In TLS 1.3 the dialling side learns only now that its certificate was refused.
                if let Some(Stage::HelloSent(target)) = self.links.stage(key) {
                    self.complain_of_tls(now, target, &error);
                }
                return self.close(now, key, replica, &error.to_string());
            }
        };
        match self.take_frames(now, key, replica) {
            Ok(()) => {}
            Err(PeerError::Refused(refusal)) => {
                let action = self.links.turned_away(now, key, &refusal, replica);
                self.carry_out(now, key, action, replica);
            }
            Err(PeerError::Malformed(why)) => return self.close_malformed(now, key, replica, &why),
            Err(PeerError::Uncertified(host)) => {
                let why = format!("its certificate does not cover `{host}`, or that host of its peer URL is loopback");
                self.complain(now, format!("closed a peer connection: {why}"));
                return self.close(now, key, replica, &why);
            }
        }
        match turn {
            Turn::Drained => {}
            Turn::More => note(&mut self.readable, key),
            Turn::Closed => self.close(now, key, replica, "closed by the other side"),
        }
    }

    /// Processes all complete frames that were received.
    fn take_frames(&mut self, now: Time, key: Key, replica: &mut Replica) -> Result<(), PeerError> {
        while let Some(connection) = self.connections.get_mut(key) {
            match self.links.stage(key) {
                Some(Stage::Up(peer)) => {
                    let watch = self.watches.get_mut(&peer).expect("a node is watched from its connection on");
                    let Peers { arena, recorder, trace, .. } = self;
                    return take_messages(now, &mut connection.socket, (peer, watch), replica, arena, recorder, trace);
                }
                Some(Stage::Held) if !connection.socket.untaken().is_empty() => {
                    return Err(PeerError::Malformed("it sent more data before its HELLO was answered".to_owned()));
                }
                Some(Stage::Connecting(_) | Stage::Held | Stage::Closing) | None => return Ok(()),
                Some(stage) => {
                    if !self.take_greeting(now, key, stage, replica)? {
                        return Ok(());
                    }
                }
            }
        }
        Ok(())
    }

    /// Applies a decision of [`Links`] to a connection.
    fn carry_out(&mut self, now: Time, key: Key, action: LinkAction<Key>, replica: &mut Replica) {
        match action {
            LinkAction::Wait | LinkAction::Close => {}
            LinkAction::Up { node, instead_of } => {
                if let Some(old) = instead_of {
                    self.drop_connection(old);
                }
                if let Some(socket) = self.connections.get_mut(key).and_then(|up| up.stream().tcp()) {
                    self.process.addresses.reached(socket);
                }
                self.watch(node).lost();
                self.recorder.count(Counter::PeerConnections);
                // Bitnami's scripts wait for etcd's words, to learn that the node is still a member.
                let as_etcd = self
                    .process
                    .config
                    .etcd
                    .as_ref()
                    .map(|_| ": established TCP streaming connection with remote peer");
                info!("connected with node {node}{}", as_etcd.unwrap_or_default());
                self.process.events.end_outage(node);
            }
            // Move the connection from this thread's poll to the bulk worker's.
            LinkAction::Snapshot(node) => {
                let fetcher = self.take_out(key).map(|mut socket| {
                    // Flush now: a probe only wants the reply, and the bulk worker may be busy. Any error recurs there.
                    let _ = socket.flush();
                    Fetcher { node, socket }
                });
                self.fetchers.extend(fetcher);
            }
            LinkAction::Drop(why) => self.close(now, key, replica, why),
        }
    }

    fn check_silence(&mut self, now: Time) {
        self.next_silence_check = now + silence::CHECK_INTERVAL;
        let Process { config, events, .. } = &*self.process;
        for (&node, watch) in &mut self.watches {
            match watch.silence.check(now, config.election_timeout_min) {
                None => {}
                Some(Change::SilentSince(since)) => {
                    info!(
                        "node {node} has not answered for {} ms, although its connection is open",
                        now.since(since).as_millis()
                    );
                    events.begin_outage(node, now.since(since), true);
                }
                Some(Change::Answers) => {
                    info!("node {node} answers again");
                    events.end_outage(node);
                }
            }
        }
    }

    fn watch(&mut self, node: NodeId) -> &mut Watch {
        let metrics = &self.process.metrics;
        self.watches.entry(node).or_insert_with(|| Watch::new(metrics.recorder_of(node.0)))
    }

    fn trust(&mut self, now: Time, key: Key, replica: &mut Replica) {
        let action = self.links.trusted(now, key, replica);
        self.carry_out(now, key, action, replica);
    }

    /// Closes a connection at any stage.
    fn close(&mut self, now: Time, key: Key, replica: &mut Replica, why: &str) {
        let was_there = self.take_out(key).is_some();
        match self.links.closed(now, key, replica) {
            Some(Stage::Up(node)) => {
                info!("lost the connection with node {node}: {why}");
                self.process.events.begin_outage(node, Span::ZERO, false);
                if let Some(watch) = self.watches.get_mut(&node) {
                    watch.lost();
                }
            }
            Some(Stage::Connecting(target) | Stage::HelloSent(target)) => debug!("no connection with {target}: {why}"),
            Some(_) => debug!("closed a peer connection: {why}"),
            None if was_there => debug!("closed a peer connection: {why}"),
            None => {}
        }
    }

    fn drop_connection(&mut self, key: Key) {
        drop(self.take_out(key));
    }

    /// Removes a connection and returns its socket. Returns `None` if it is unknown or cannot be deregistered from the poll.
    fn take_out(&mut self, key: Key) -> Option<PeerConnection> {
        let (connection, taken_out) = self.connections.take(key)?;
        if let Err(error) = taken_out {
            warn!("cannot deregister a socket from the poll: {error}");
            return None;
        }
        Some(connection.socket)
    }

    /// Logs a warning about peers. Repeats are throttled.
    pub(in crate::runtime) fn complain(&mut self, now: Time, text: String) {
        self.throttle.warn(now, text);
    }
}

/// Decodes the messages of an admitted peer and passes them to the replica.
fn take_messages(
    now: Time,
    socket: &mut PeerConnection,
    (peer, watch): (NodeId, &mut Watch),
    replica: &mut Replica,
    arena: &mut Arena,
    recorder: &mut Recorder,
    trace: &mut Trace,
) -> Result<(), PeerError> {
    let mut spare = Vec::new();
    let untaken = socket.untaken().len();
    let malformed = |error: FrameError| PeerError::Malformed(error.to_string());
    let unreadable =
        |error: &DecodeError| PeerError::Malformed(format!("node {peer} sent a malformed message: {error}"));
    while let Some(frame) = socket.next_frame(base::limits::LARGE_PEER_FRAME_BYTES_MAX).map_err(malformed)? {
        recorder.count(Counter::PeerFrames);
        if let Some(message) = Control::decode(&frame) {
            let message = message.map_err(|error| unreadable(&error))?;
            replica.step(now, Input::Control { from: peer, message });
            continue;
        }
        if spare.capacity() == 0 {
            spare = replica.spare();
        }
        let envelope = Envelope::decode_with(&frame, &mut spare, |body| arena.keep(body));
        let envelope = envelope.map_err(|error| match refusal_in(&frame) {
            Some(refusal) => PeerError::Refused(refusal),
            None => unreadable(&error),
        })?;
        if envelope.from != peer {
            return Err(PeerError::Malformed(format!("node {peer} sent a message as node {}", envelope.from)));
        }
        watch.received(&envelope);
        trace.received(&envelope, system::now);
        replica.step(now, Input::Peer(envelope));
    }
    replica.recycle(spare);
    if !socket.untaken().is_empty() {
        watch.silence.received();
        replica.receiving(now, peer, socket.untaken());
    }
    watch.recorder.add(Counter::PeerBytesReceived, (untaken - socket.untaken().len()) as u64);
    Ok(())
}

/// Adds a key to a short list, unless it is already there.
fn note(keys: &mut Vec<Key>, key: Key) {
    if !keys.contains(&key) {
        keys.push(key);
    }
}
