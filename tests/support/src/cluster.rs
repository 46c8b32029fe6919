//! A cluster in memory and in virtual time, for scripted tests of the client protocols.
//!
//! Each node is the production replica behind the production connection loop. Messages arrive and appends are durable
//! at once, so after [`MemoryCluster::settle`] the sockets hold every reply that needs no time to pass.

use std::sync::Arc;

use base::limits::memory::Budgets;
use base::metrics::Metrics;
use base::pool::Pool;
use base::time::{Span, Time};
use engine::node::download::BackupPart;
use engine::replica::{
    self, ConnectionId, Effect, Effects, Input, PeerMessage, Recovered, Replica, ReplyTo, Request, SnapshotFile,
};
use engine::service::{Caller, RequestLogs};
use front::{Accepted, Connections, Protocol, RateLimits, Settings, etcd};
use kv::Store;
use protocol::command::Command;
use protocol::format::{ClusterIdentity, Member};
use protocol::{ClusterId, Entry, Incarnation, LogTime, NodeId, UserId};
use raft::Tuning;

use crate::memory::{MemoryHost, MemorySocket, unlimited};
use crate::rig::WALL_CLOCK_MS;

/// The contents of every snapshot file that a client saves.
pub const SNAPSHOT: &[u8] = b"a snapshot";
/// The memory for the clients of each node. It is that of a node with 256 MiB.
pub const CLIENT_BYTES: u64 = 32 << 20;
/// The step in which time passes.
const TICK: Span = Span::millis(10);
/// The io thread of the writes that the test itself proposes. No node has it, so their replies are dropped.
pub const NO_IO_LOOP: u16 = 1;

pub struct MemoryCluster {
    pub now: Time,
    pub nodes: Vec<Node>,
    /// All nodes share these, as the io threads of one node would.
    pub logs: Arc<RequestLogs>,
    pub rates: Arc<RateLimits>,
    pub counts: front::RequestCounts,
}

pub struct Node {
    pub replica: Replica,
    pub front: Connections,
    pub host: MemoryHost,
    /// No message of another node reaches this one, and none leaves it.
    pub is_cut_off: bool,
    /// No append becomes durable.
    pub is_disk_stalled: bool,
    appends: Vec<raft::Append>,
}

/// A client's connection to one node.
#[derive(Clone, Copy, Debug)]
pub struct Socket {
    node: usize,
    id: ConnectionId,
}

impl MemoryCluster {
    /// Forms a cluster whose leader is node 0 and whose history is on.
    pub fn new(size: u32) -> MemoryCluster {
        MemoryCluster::with_access(size, etcd::Access::default())
    }

    /// Like [`MemoryCluster::new`], with the restrictions of etcd's flags.
    pub fn with_access(size: u32, access: etcd::Access) -> MemoryCluster {
        let shared = unlimited(1024);
        let mut nodes: Vec<Node> = (0..size).map(|id| Node::new(id, size, shared.clone(), access)).collect();
        for from in 0..nodes.len() {
            let hello = nodes[from].replica.hello();
            for (_, node) in nodes.iter_mut().enumerate().filter(|(to, _)| *to != from) {
                node.replica.step(Time(0), Input::Connected(hello.clone()));
            }
        }
        let mut cluster =
            MemoryCluster { now: Time(0), nodes, logs: shared.logs, rates: shared.rates, counts: shared.counts };
        cluster.pass(Span::secs(1));
        assert!(cluster.nodes.iter().all(|node| node.replica.store().history_bounds().is_some()));
        assert_eq!(cluster.nodes[0].replica.published().leader(), Some(NodeId(0)));
        cluster
    }

    pub fn connect(&mut self, node: usize, protocol: Protocol) -> Socket {
        self.connect_as(node, protocol, Caller::default())
    }

    pub fn connect_as(&mut self, node: usize, protocol: Protocol, caller: Caller) -> Socket {
        let Node { front, host, .. } = &mut self.nodes[node];
        let id = host.connect().id;
        front.open(self.now, Accepted { id, protocol, caller, needs_restricted_default: false });
        Socket { node, id }
    }

    /// Queues input, which the node reads in the next [`MemoryCluster::settle`].
    pub fn send(&mut self, Socket { node, id }: Socket, bytes: &[u8]) {
        let Node { front, host, .. } = &mut self.nodes[node];
        host.socket(id).input.extend(bytes);
        front.readable(id, false);
    }

    /// The server's end of a connection.
    pub fn socket(&mut self, Socket { node, id }: Socket) -> &mut MemorySocket {
        self.nodes[node].host.socket(id)
    }

    /// Reports to the node that its socket can be read and written. `is_ending` says that the client has hung up.
    pub fn notify(&mut self, Socket { node, id }: Socket, is_ending: bool) {
        self.nodes[node].front.readable(id, is_ending);
        self.nodes[node].front.writable(id);
    }

    /// Takes the bytes that the node has sent.
    pub fn receive(&mut self, Socket { node, id }: Socket) -> Vec<u8> {
        std::mem::take(&mut self.nodes[node].host.socket(id).output)
    }

    /// Executes a command at node 0, as an administrator on its Unix socket would.
    pub fn execute(&mut self, command: &Command<'_>) {
        let mut body = Vec::new();
        command.encode(&mut body);
        let request = Request::Propose {
            may_forward: false,
            reply_to: ReplyTo { io_loop: NO_IO_LOOP, ..ReplyTo::default() },
            body_checksum: Entry::checksum(&body),
            body: body.into(),
            session: Default::default(),
            sequence: Default::default(),
            user: UserId::LOCAL,
            credential: Default::default(),
            deadline: self.now + Span::secs(1),
        };
        self.nodes[0].replica.step(self.now, Input::Request(request));
        self.pass(TICK);
    }

    pub fn pass(&mut self, span: Span) {
        let end = self.now + span;
        self.settle();
        while self.now < end {
            self.now += TICK;
            for node in &mut self.nodes {
                node.replica.set_wall_clock(self.now, LogTime(WALL_CLOCK_MS + self.now.since(Time(0)).as_millis()));
                node.replica.step(self.now, Input::Tick);
            }
            self.settle();
        }
    }

    /// Runs all nodes until none has work left.
    pub fn settle(&mut self) {
        while self.run_once() {}
    }

    /// Runs one iteration of every node. Returns whether another one may have work.
    pub fn run_once(&mut self) -> bool {
        (0..self.nodes.len()).filter(|node| self.run(*node)).count() > 0
    }

    /// Runs one iteration of a node's threads. Returns whether another one may have work.
    pub fn run(&mut self, from: usize) -> bool {
        let mut messages = Vec::new();
        let is_busy = self.nodes[from].run(self.now, &mut messages);
        let mut has_sent = false;
        for message in messages {
            let (to, input) = message.into_input(NodeId(from as u32));
            let to = to.0 as usize;
            if !self.nodes[from].is_cut_off && !self.nodes[to].is_cut_off {
                self.nodes[to].replica.step(self.now, input);
                has_sent = true;
            }
        }
        is_busy || has_sent
    }
}

impl Node {
    fn new(id: u32, size: u32, shared: Settings, access: etcd::Access) -> Node {
        let no_cluster = ClusterIdentity { cluster: ClusterId(0), members: Vec::new() };
        let log = raft::Recovered::empty(&no_cluster);
        let recovered = Recovered { identity: None, log, snapshot: None, predicted_users: None, is_known_copy: false };
        let store = Store::new();
        let reader = store.reader();
        let mut replica = Replica::new(Time(0), replica_settings(id, size), recovered, store);
        replica.serve_etcd();
        let node = NodeId(id);
        replica.published().clients.set_limit(CLIENT_BYTES);
        let etcd = Arc::new(etcd::Shared::new(etcd::Settings { node, access, ..Default::default() }));
        let login_timeout = Span::secs(5);
        let settings = Settings { node, etcd, login_timeout, ..shared };
        let buffers = Pool::new(1 << 26).buffers();
        let front = Connections::new(settings, replica.published(), reader, buffers, Metrics::default().recorder());
        let host = MemoryHost { published: Some(replica.published()), ..MemoryHost::default() };
        Node { replica, front, host, is_cut_off: false, is_disk_stalled: false, appends: Vec::new() }
    }

    /// Leaves the messages for other nodes in `sent`. Returns whether another iteration may have work.
    fn run(&mut self, now: Time, sent: &mut Vec<PeerMessage>) -> bool {
        let Node { replica, front, host, .. } = self;
        let mut requests = Vec::new();
        host.now = now;
        front.read(now, host);
        front.take_requests(&mut requests, host);
        front.batch_sent();
        requests.into_iter().for_each(|request| replica.step(now, Input::Request(request)));

        let mut effects = Effects::default();
        replica.effects(now, &mut effects);
        let mut inputs = Vec::new();
        let has_more = effects.deliver(|effect| match effect {
            Effect::Stop(stop, _) => panic!("no node stops: {stop:?}"),
            Effect::Append(append) => self.appends.push(append),
            Effect::Messages(messages) => sent.extend(messages),
            Effect::Completions(completions) => {
                let for_clients = completions.filter(|(io_loop, _)| *io_loop != NO_IO_LOOP);
                for_clients.for_each(|(_, completion)| front.complete(completion));
            }
            Effect::TakeSnapshot(take) => {
                let file = SnapshotFile { position: take.contents.position, bytes: SNAPSHOT.len() as u64 };
                inputs.push(Input::SnapshotTaken(Ok(file)));
            }
            Effect::ReadLog(_) | Effect::FetchSnapshot(_) | Effect::Retired(_) | Effect::Discarded(_) => {
                panic!("a node has fallen behind the log in memory, and this cluster has no files")
            }
            // No node restarts or writes a log, and all stay connected.
            Effect::Notice(_) | Effect::Warning(_) | Effect::Seen(_) | Effect::Clock(_) | Effect::Enrolment(_) => {}
            Effect::Condition(_) | Effect::Members(_) | Effect::Disconnect(_) | Effect::Bucket(_) => {}
            Effect::SuspectedCopy(_) => {}
        });
        if !self.is_disk_stalled {
            for append in self.appends.drain(..) {
                inputs.push(Input::Persisted { sequence: append.sequence, queue_us: 0, sync_us: 0 });
                sent.extend(append.waiting.into_iter().map(PeerMessage::Envelope));
            }
        }
        let has_stored = !inputs.is_empty();
        inputs.into_iter().for_each(|input| replica.step(now, input));

        for read in std::mem::take(&mut host.backup_reads) {
            let part = BackupPart { bytes: SNAPSHOT.to_vec(), ..BackupPart::default() };
            front.finish_backup_read(read, Ok(part), host);
        }
        for (connection, tag, hash) in std::mem::take(&mut host.hashes) {
            front.finish_hashing(connection, tag, Some(hash), host);
        }
        front.write(now, host);
        has_stored || has_more || front.is_busy()
    }
}

fn replica_settings(id: u32, size: u32) -> replica::Settings {
    let member = |id| Member {
        id: NodeId(id),
        incarnation: Incarnation(0),
        client_address: format!("node-{id}:7400"),
        peer_address: format!("node-{id}:7401"),
    };
    replica::Settings {
        id: NodeId(id),
        incarnation: Incarnation(u64::from(id) + 100),
        initial_members: (0..size).map(member).collect(),
        cluster_if_formed: ClusterId(7),
        joins: false,
        join_addresses: Vec::new(),
        life: Default::default(),
        seen: Vec::new(),
        replace_lost_after: None,
        admits_new_nodes: false,
        learners_max: 1,
        description: Default::default(),
        enrolment: None,
        initial_flags: Default::default(),
        // A node numbers its forwarded writes from here, and must not mistake those of another node for its own.
        boot: (u64::from(id) + 1) << 40,
        seed: u64::from(id),
        tuning: Tuning::default(),
        budgets: Budgets::UNLIMITED,
        snapshot_log_bytes_min: u64::MAX,
        snapshot_state_percent: 0,
    }
}
