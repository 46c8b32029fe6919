//! A node's client connections: the production connection loop, over in-memory sockets.

use std::sync::Arc;

use base::metrics::Metrics;
use base::pool::Pool;
use base::time::Time;
use engine::replica::{Completion, ConnectionId, Published, Request};
use engine::service::{Caller, SizeLimits};
use front::{Accepted, Protocol, etcd};
use kv::Reader;
use protocol::format::Hello;
use protocol::{Kind, split};
use support::memory::{MemoryHost, unlimited};

use crate::oracle::{Oracle, violated};
use crate::random::Random;

/// The frame size limit of the real client.
pub const FRAME_BYTES_MAX: usize = 16 << 20;
/// The limit of requests is raised in every run, which alone must change nothing (C-260).
const REQUEST_BYTES_MAX: usize = 2 << 20;
/// The chance, in 1,000, that a socket accepts only a few bytes in an iteration.
const SLOW_SOCKETS: u64 = 20;
/// Limits on the unsent output of a connection, from which each process picks one at random. The small limits often
/// postpone reads and watches.
const UNSENT_BYTES: [usize; 4] = [600, 5_000, 1 << 20, 1 << 20];

/// The io thread that holds a connection, and the connection's id within that thread.
pub type Socket = (u16, ConnectionId);

/// All io threads of a node. New connections go to them in turn.
#[derive(Debug)]
pub struct Connections {
    threads: Vec<IoThread>,
    accepted: usize,
}

struct IoThread {
    number: u16,
    front: front::Connections,
    host: MemoryHost,
    credits: u32,
    random: Random,
    locals: Vec<(ConnectionId, Box<dyn LocalClient>)>,
}

/// A client of another protocol, which runs on the node's machine and ends with the node's process.
pub trait LocalClient {
    fn protocol(&self) -> Protocol;

    /// Whether the client waits for nothing.
    fn is_idle(&self) -> bool;

    /// Returns the bytes to send. They contain new requests only if `may_ask` is set.
    fn ask(&mut self, now: Time, may_ask: bool, oracle: &Oracle) -> Vec<u8>;

    fn check_replies(&mut self, bytes: &[u8], node: u32, oracle: &mut Oracle);

    /// Begins again on a new connection. Returns false if this client's protocol never turns it away.
    fn reconnect(&mut self) -> bool {
        false
    }
}

/// An encoded reply for a native client.
pub struct Outgoing {
    pub connection: Socket,
    pub frame: Vec<u8>,
}

impl Connections {
    /// Creates one io thread for each of `readers`. The local clients connect to the last one.
    pub fn new(
        readers: Vec<Reader>,
        published: &Arc<Published>,
        credits: u32,
        random: impl Fn(u16) -> Random,
        mut locals: Vec<Box<dyn LocalClient>>,
    ) -> Self {
        let count = readers.len() as u16;
        let thread = |(number, reader)| {
            let locals = if number + 1 == count { std::mem::take(&mut locals) } else { Vec::new() };
            IoThread::new(number, reader, published.clone(), credits, random(number), locals)
        };
        Self { threads: (0..).zip(readers).map(thread).collect(), accepted: 0 }
    }

    pub fn accept(&mut self, caller: Caller) -> Socket {
        self.accepted += 1;
        let number = self.accepted % self.threads.len();
        (number as u16, self.threads[number].accept(caller))
    }

    pub fn close(&mut self, (thread, id): Socket) {
        self.threads[usize::from(thread)].close(id);
    }

    pub fn receive(&mut self, (thread, id): Socket, bytes: Vec<u8>) {
        self.threads[usize::from(thread)].receive(id, bytes);
    }

    pub fn has_all_credits(&self) -> bool {
        self.threads.iter().all(IoThread::has_all_credits)
    }

    /// Whether an iteration has work to do now.
    pub fn wants_turn(&self) -> bool {
        self.threads.iter().any(IoThread::wants_turn)
    }

    pub fn next_deadline(&self) -> Time {
        self.threads.iter().map(|thread| thread.front.service().next_deadline()).fold(Time::NEVER, Time::min)
    }

    /// Checks the local clients' replies. If `may_ask` is set, they may then send their next requests.
    pub fn run_local_clients(&mut self, now: Time, node: u32, may_ask: bool, oracle: &mut Oracle) {
        self.threads.iter_mut().for_each(|thread| thread.run_local_clients(now, node, may_ask, oracle));
    }

    /// Runs one iteration of every thread, and returns their requests for the replica.
    pub fn turn(&mut self, now: Time, out: &mut Vec<Outgoing>) -> Vec<Request> {
        self.threads.iter_mut().flat_map(|thread| thread.turn(now, out)).collect()
    }

    /// Delivers each completion to the thread with its number.
    pub fn complete(&mut self, completions: impl Iterator<Item = (u16, Completion)>, out: &mut Vec<Outgoing>) {
        completions.for_each(|(thread, completion)| self.threads[usize::from(thread)].front.complete(completion));
        self.threads.iter_mut().for_each(|thread| thread.send_replies(out));
    }
}

impl IoThread {
    fn new(
        number: u16,
        reader: Reader,
        published: Arc<Published>,
        credits: u32,
        mut random: Random,
        locals: Vec<Box<dyn LocalClient>>,
    ) -> Self {
        let mut settings = unlimited(credits);
        settings.io_loop = number;
        settings.unsent_bytes_max = random.pick(&UNSENT_BYTES);
        // Small pieces make ordinary replies take the path of very large ones.
        let of_etcd = etcd::Settings { piece_bytes: 64, request_bytes_max: REQUEST_BYTES_MAX, ..Default::default() };
        settings.etcd = Arc::new(etcd::Shared::new(of_etcd));
        let mut front = front::Connections::new(
            settings,
            published,
            reader,
            Pool::new(1 << 26).buffers(),
            Metrics::default().recorder(),
        );
        front.service_mut().set_sizes(SizeLimits { request_bytes_max: REQUEST_BYTES_MAX, ..SizeLimits::DEFAULT });
        let mut connections = Self { number, front, host: MemoryHost::default(), credits, random, locals: Vec::new() };
        connections.locals =
            locals.into_iter().map(|client| (connections.open(client.protocol(), Caller::local()), client)).collect();
        connections
    }

    /// Opens a native connection, and sends the HELLO that the simulated clients leave out.
    fn accept(&mut self, caller: Caller) -> ConnectionId {
        let (id, mut hello) = (self.open(Protocol::Native, caller), Vec::new());
        Hello::client().encode(&mut hello);
        self.receive(id, hello);
        id
    }

    fn close(&mut self, id: ConnectionId) {
        self.host.socket(id).is_shut_down = true;
        self.front.readable(id, true);
        self.front.writable(id);
    }

    fn receive(&mut self, id: ConnectionId, bytes: Vec<u8>) {
        self.host.socket(id).input.extend(bytes);
        self.front.readable(id, false);
    }

    fn has_all_credits(&self) -> bool {
        self.front.service().credits() == self.credits && self.locals.iter().all(|(_, client)| client.is_idle())
    }

    fn wants_turn(&self) -> bool {
        let has_reply = |(id, _): &(ConnectionId, _)| !self.host.sockets[id.slot as usize].output.is_empty();
        self.front.is_busy() || self.locals.iter().any(has_reply)
    }

    fn run_local_clients(&mut self, now: Time, node: u32, may_ask: bool, oracle: &mut Oracle) {
        for (id, client) in &mut self.locals {
            let socket = self.host.socket(*id);
            client.check_replies(&std::mem::take(&mut socket.output), node, oracle);
            let bytes = client.ask(now, may_ask, oracle);
            if !bytes.is_empty() {
                socket.input.extend(bytes);
                self.front.readable(*id, false);
            }
        }
    }

    fn turn(&mut self, now: Time, out: &mut Vec<Outgoing>) -> Vec<Request> {
        let mut requests = Vec::new();
        self.host.now = now;
        self.front.read(now, &mut self.host);
        self.front.take_requests(&mut requests, &self.host);
        self.front.batch_sent();
        self.write(out);
        requests
    }

    fn send_replies(&mut self, out: &mut Vec<Outgoing>) {
        if self.front.is_busy() {
            self.write(out);
        }
        let credits = self.front.service().credits();
        if credits > self.credits {
            violated("C-26: a credit comes back once", u32::MAX, format!("{credits} of {}", self.credits));
        }
    }

    /// Opens a connection. Slots are reused as soon as they are free, to test that late completions do not reach a slot's new connection.
    fn open(&mut self, protocol: Protocol, caller: Caller) -> ConnectionId {
        let id = self.host.connect().id;
        self.front.open(self.host.now, Accepted { id, protocol, caller, needs_restricted_default: false });
        id
    }

    /// Reconnects the local clients that a node has turned away because it is left behind (C-41f).
    fn reconnect_locals(&mut self) {
        if !self.front.service().published().is_left_behind() {
            return;
        }
        for position in 0..self.locals.len() {
            let (id, client) = &mut self.locals[position];
            let socket = &mut self.host.sockets[id.slot as usize];
            if socket.is_closed && client.reconnect() {
                base::mark!("simulation: etcd client turned away");
                socket.is_shut_down = true;
                socket.output.clear();
                let protocol = client.protocol();
                self.locals[position].0 = self.open(protocol, Caller::local());
            }
        }
    }

    /// Lets the connection loop write its output, and collects the complete frames. Each frame is delivered separately.
    fn write(&mut self, out: &mut Vec<Outgoing>) {
        let slow = self.random.chance(SLOW_SOCKETS).then(|| self.random.below(100) as usize);
        for socket in self.host.sockets.iter_mut().filter(|socket| is_native(&self.locals, socket.id)) {
            // A socket is never slow twice in a row, so no client is closed for not reading.
            let is_slow = slow.filter(|_| socket.output_max == usize::MAX);
            socket.output_max = is_slow.map_or(usize::MAX, |bytes| socket.output.len() + bytes + 1);
        }
        self.front.write(self.host.now, &mut self.host);
        self.reconnect_locals();
        for socket in &mut self.host.sockets {
            if socket.is_closed && !socket.is_shut_down {
                violated("C-67: the connection stays open", u32::MAX, format!("{:?}", socket.id));
            }
            if socket.output.len() == socket.output_max {
                self.front.writable(socket.id);
            }
            let mut taken = 0;
            while let Some((frame, length)) = is_native(&self.locals, socket.id)
                .then_some(&socket.output[taken..])
                .and_then(|rest| split(rest, FRAME_BYTES_MAX).expect("undamaged"))
            {
                if frame.number() != Kind::HelloReply as u8 {
                    out.push(Outgoing {
                        connection: (self.number, socket.id),
                        frame: socket.output[taken..][..length].to_vec(),
                    });
                }
                taken += length;
            }
            socket.output.drain(..taken);
        }
    }
}

fn is_native(locals: &[(ConnectionId, Box<dyn LocalClient>)], id: ConnectionId) -> bool {
    locals.iter().all(|(local, _)| *local != id)
}

impl std::fmt::Debug for IoThread {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} of {} credits", self.front.service().credits(), self.credits)
    }
}
