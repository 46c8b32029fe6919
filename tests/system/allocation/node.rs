//! After warm-up, a node's threads do not call the global allocator for an operation. The nodes run from the test binary, because that
//! binary's allocator counts calls by kind of thread.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use base::limits::RAFT_TAIL_BYTES_MAX;
use client::internal::{Completion, Submission, Token};
use client::{Client, Pipeline, Settings};
use engine::limits::{SLOW_BURST_PER_CONNECTION, SLOW_INTERVAL_PER_CONNECTION_MS};
use protocol::command::Command;
use protocol::reply::NodeStatus;
use protocol::request::Request;
use support::resp::Resp;
use testkit::amount;

use super::counting::{self, COUNTS, Calls, Counts, HOT};
use crate::harness::{Cluster, Setup, again};

/// Connections, and requests in flight on each.
const CONNECTIONS: usize = 8;
const DEPTH: usize = 16;
const KEYS: u64 = 1_000;
const VALUE: [u8; 256] = [7; 256];
const NODES: usize = 3;
/// The number of measured operations across all connections, and the number of warm-up operations before them.
static OPERATIONS: LazyLock<u64> = LazyLock::new(|| amount(10_000, 200_000));
static WARM_UP: LazyLock<u64> = LazyLock::new(|| amount(6_000, 40_000));
/// The value written before the measurement, so that arenas and queues reach their full size. The full amount of these
/// writes overflows the longest in-memory log tail, and the small one the tail that is kept while no follower lags.
const FILLING: [u8; 3_900] = [7; 3_900];
const FILL: u64 = RAFT_TAIL_BYTES_MAX as u64 / FILLING.len() as u64 * 6 / 5;

/// The allowance for rare allocations. A state digest, computed every 4,096 entries, needs a few. A reused vector also grows when a
/// batch is the largest so far, which on a loaded machine can happen after warm-up. There are only a few dozen such vectors, and each
/// doubles only a few times.
const RARE: u64 = 300;
/// The raft thread's allocations that follow the clock instead of the load. It reviews the members ten times a second,
/// with one vector, and regrows the buffers of its peer connections after it has freed them.
const PERIODIC_CALLS_PER_SECOND: u64 = 60;
/// Log bytes per allocation. The log records one position per 4 KiB, and allocates a chunk for every 512 positions. Creating a segment
/// also allocates.
const MARKED_BYTES: u64 = 512 * 4096;
const SEGMENT_BYTES: u64 = 16 << 20;
const SEGMENT_CALLS: u64 = 8;
/// The record of a slow request has a user's name and a key. Each connection gets only a few records per second.
const SLOW_RECORD_CALLS: u64 = 2;

#[test]
fn operations_cost_no_allocation() {
    if again::role().is_some() {
        counting::count_in_file();
        return again::serve();
    }
    let cluster = Counted::start(&[]);
    let mut probe = cluster.client();
    let mut connections = cluster.connections();
    run_all(&mut connections, 0, amount(2 * KEYS, FILL), fill);
    for (name, request) in [("update", update as Make), ("get", get), ("insert", insert)] {
        run_all(&mut connections, 0, *WARM_UP, request);
        count(name, &cluster, &mut probe, || run_all(&mut connections, *WARM_UP, *OPERATIONS, request));
    }
    // Writes go to every node, so two thirds are forwarded. Reads go only to the leader, because a follower allocates for each read index.
    let mut all: Vec<_> = (0..NODES).map(|node| Resp::connect(cluster.cluster.ports.redis(node))).collect();
    let leader = all.iter_mut().position(|node| node.ask("ROLE").starts_with("[master")).expect("a leader");
    let writes = ["SET k v", "SET j v", "SET k v NX", "INCR n", "MSET a 1 b 2", "DEL a"];
    let reads = ["GET k", "GET j", "MGET k n", "EXISTS a", "TTL k", "PING"];
    for (name, nodes, commands) in [("SET", 0..NODES, writes), ("GET", leader..leader + 1, reads)] {
        let (connections, packet) = (&mut all[nodes], commands.repeat(50));
        run_redis(connections, *WARM_UP, &packet);
        count(name, &cluster, &mut probe, || run_redis(connections, *OPERATIONS, &packet));
    }
}

/// An overloaded node finds every request slow, and must not have more work with each for that.
#[test]
fn slow_reads_cost_no_allocation_c140() {
    if again::role().is_some() {
        counting::count_in_file();
        return again::serve();
    }
    let cluster = Counted::start(&["--slow-request=0ms"]);
    let mut connections = cluster.connections();
    run_all(&mut connections, 0, KEYS, update);
    run_all(&mut connections, 0, *WARM_UP, get);
    count("get", &cluster, &mut cluster.client(), || run_all(&mut connections, 0, *OPERATIONS, get));
}

fn run_redis(connections: &mut [Resp], operations: u64, packet: &[&str]) {
    for round in 0..operations as usize / packet.len() {
        let replies = connections[round % connections.len()].pipeline(packet);
        assert!(replies.iter().all(|reply| !reply.starts_with('-')), "{replies:?}");
    }
}

fn count(name: &str, cluster: &Counted, probe: &mut Client, work: impl FnOnce()) {
    let began = Instant::now();
    let before = cluster.seen(probe);
    work();
    let calls = cluster.calls(); // first, because a status costs calls
    let after = cluster.seen(probe);
    let seen = |node: usize| Seen { calls: calls[node], ..after[node] }.since(&before[node]);
    (0..NODES).for_each(|node| seen(node).show(name, node));
    (0..NODES).for_each(|node| seen(node).check(name, node, began.elapsed()));
}

#[derive(Clone, Copy)]
struct Seen {
    /// By kind, in the order of [`HOT`].
    calls: [Calls; 3],
    /// Bytes appended to the log.
    appended: u64,
    slow_requests: u64,
}

impl Seen {
    fn since(&self, before: &Seen) -> Seen {
        Seen {
            calls: std::array::from_fn(|kind| self.calls[kind].since(&before.calls[kind])),
            appended: self.appended - before.appended,
            slow_requests: self.slow_requests - before.slow_requests,
        }
    }

    /// Asserts that the allocator calls are within the allowance. Timing affects how many operations a message carries, but not the number
    /// of allocator calls per message.
    fn check(&self, name: &str, node: usize, took: Duration) {
        let records_each = SLOW_BURST_PER_CONNECTION + took.as_millis() as u64 / SLOW_INTERVAL_PER_CONNECTION_MS;
        let slow_records = self.slow_requests.min(CONNECTIONS as u64 * records_each);
        let segments = self.appended / SEGMENT_BYTES + 1;
        let most = [
            ("io", SLOW_RECORD_CALLS * slow_records + RARE),
            ("raft", PERIODIC_CALLS_PER_SECOND * took.as_secs() + RARE),
            ("wal", self.appended / MARKED_BYTES + SEGMENT_CALLS * segments + RARE),
        ];
        for ((thread, most), calls) in most.into_iter().zip(&self.calls) {
            assert!(calls.taken <= most, "{name}: node {node}'s {thread}: {calls:?}, at most {most} are expected");
        }
        let [io, raft, wal] = &self.calls;
        let mapped = io.mapped + raft.mapped + wal.mapped;
        let inserts = if name == "insert" { *OPERATIONS } else { 0 };
        assert!(mapped <= inserts / 1_000 + 1, "{name}: node {node} mapped {mapped} times");
    }

    fn show(&self, name: &str, node: usize) {
        let per = |calls: u64, number: u64| calls as f64 / number.max(1) as f64;
        for (kind, calls) in HOT.iter().zip(&self.calls) {
            println!(
                "{name:6} node {node} {:4}  taken {}: {:.4} an operation, given {:.4}; mapped {:.3} per 1,000",
                format!("{kind:?}").to_lowercase(),
                calls.taken,
                per(calls.taken, *OPERATIONS),
                per(calls.given, *OPERATIONS),
                per(calls.mapped * 1_000, *OPERATIONS),
            );
        }
    }
}

type Make = fn(u64, &mut dyn FnMut(Request<'_>));

fn update(number: u64, submit: &mut dyn FnMut(Request<'_>)) {
    submit(Request::Write(Command::Update { key: &key(number % KEYS), value: &VALUE }));
}

fn fill(number: u64, submit: &mut dyn FnMut(Request<'_>)) {
    submit(Request::Write(Command::Update { key: &key(number % KEYS), value: &FILLING }));
}

fn insert(number: u64, submit: &mut dyn FnMut(Request<'_>)) {
    submit(Request::Write(Command::Put { key: &key(1_000_000 + number), value: &VALUE }));
}

fn get(number: u64, submit: &mut dyn FnMut(Request<'_>)) {
    submit(Request::Get { key: &key(number % KEYS) });
}

fn key(number: u64) -> [u8; 16] {
    let mut key = *b"key.............";
    key[8..].copy_from_slice(&number.to_be_bytes());
    key
}

/// A cluster whose nodes count their allocations.
struct Counted {
    cluster: Cluster,
    counts: Vec<Counts>,
}

impl Counted {
    fn start(flags: &[&str]) -> Counted {
        let mut cluster = Cluster::prepare("allocation", NODES, Setup::default());
        let start = |node: usize| {
            let redis = format!("--listen-redis=127.0.0.1:{}", cluster.ports.redis(node));
            // Prevent snapshots and elections during the measurement.
            let calm = ["--snapshot-log-bytes=1GiB", "--election-timeout=20s"];
            cluster.set_flags(&[&[&redis, "--redis-leader-wait=20s", "--log=warn"], &calm[..], flags].concat());
            let path = cluster.dir.join(format!("counts-{node}"));
            let counts = Counts::create(&path);
            let mut command = again::as_node(&cluster, node);
            command.env(COUNTS, path);
            cluster.start_as(node, command);
            counts
        };
        let counts = (0..NODES).map(start).collect();
        cluster.wait_for_leader();
        Counted { cluster, counts }
    }

    fn settings(&self) -> Settings {
        let endpoints = (0..NODES).map(|node| self.cluster.ports.client(node)).collect();
        Settings { timeout: Duration::from_secs(20), ..Settings::new(endpoints) }
    }

    fn client(&self) -> Client {
        Client::new(self.settings()).expect("a client")
    }

    /// Returns each node's calls, in the order of [`HOT`].
    fn calls(&self) -> Vec<[Calls; 3]> {
        self.counts.iter().map(|counts| HOT.map(|kind| counts.of(kind))).collect()
    }

    /// Reads every node's counters. The calls are read after the status request, so they include its allocations.
    fn seen(&self, probe: &mut Client) -> Vec<Seen> {
        let mut status = |node: usize| probe.status_of(&self.cluster.ports.client(node)).expect("a status");
        let statuses: Vec<_> = (0..NODES).map(&mut status).collect();
        let seen = |(calls, status): ([Calls; 3], NodeStatus)| {
            let counter = |name| status.counters.iter().find(|(counter, _)| counter == name).expect("a counter").1;
            Seen { calls, appended: counter("bytes_appended"), slow_requests: counter("slow_requests") }
        };
        self.calls().into_iter().zip(statuses).map(seen).collect()
    }

    /// Opens the long-lived client connections.
    fn connections(&self) -> Vec<Pipeline> {
        (0..CONNECTIONS).map(|_| Pipeline::new(self.settings()).expect("a client")).collect()
    }
}

/// Runs `count` requests, numbered from `first`, spread over all connections.
fn run_all(connections: &mut [Pipeline], first: u64, count: u64, make: Make) {
    std::thread::scope(|scope| {
        for (place, pipeline) in connections.iter_mut().enumerate() {
            let numbers = (first..first + count).skip(place).step_by(CONNECTIONS);
            scope.spawn(move || run(pipeline, numbers, make));
        }
    });
}

fn run(pipeline: &mut Pipeline, mut numbers: impl Iterator<Item = u64>, make: Make) {
    let mut done = |completion: Completion<'_>| drop(completion.result.expect("every operation succeeds"));
    loop {
        while pipeline.pending() < DEPTH {
            let Some(number) = numbers.next() else { break };
            make(number, &mut |request| pipeline.submit(Submission::new(Token(number), request)));
        }
        if pipeline.pending() == 0 {
            return;
        }
        pipeline.poll(Duration::from_secs(1), &mut done).expect("the client can wait");
    }
}
