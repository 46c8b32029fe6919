//! A generated load of all commands of all ports, against three nodes in memory cgroups (C-94).
//!
//! A seed chooses the memory, whether the followers have more of it, how full the store is, and whether clients use
//! TLS and large requests. Several threads then send random [bursts](burst), while one follower is killed again
//! and again. No node may exit or exceed its accounts, the [steady clients](steady) are served throughout, and the
//! whole limit is usable once everything has been removed. Before that, an ordinary load on the empty store must see no
//! refusal.

mod audit;
mod burst;
mod cgroup;
mod draw;
mod etcd;
mod fill;
mod native;
mod redis;
mod script;
mod steady;
mod tests;

use std::collections::VecDeque;
use std::io::Write as _;
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use base::limits::memory::request_bytes_within;
use base::random::SplitMix64;
use client::{Client, Reason};
use protocol::format::Hello;
use protocol::history::HistoryAction;
use protocol::request::Request;
use protocol::{NodeId, SessionId};
use rustls::ClientConfig;
use testkit::Ports;

use self::audit::Audit;
pub(super) use self::audit::Metrics;
pub use self::audit::anonymous_bytes;
use self::burst::{Burst, Manner, Plan};
use self::cgroup::Cgroup;
use self::draw::{CLASS_VALUE_BYTES, Draw, Known, pick};
use self::script::Command;
use self::steady::Steady;
use super::ordinary;
use crate::harness::raw::{encoded_hello, read_frame};
use crate::harness::{Cluster, wait_until};
use crate::tls::pki::{Identity, client_config};

const MEMORY_MIB: [u64; 3] = [128, 256, 1024];
/// The keys that are written first and written again later, in percent of their limit.
const FILLED_PERCENT: [u64; 3] = [110, 50, 0];
/// The follower that is killed. Node 0 leads, and steady clients use nodes 0 and 1.
const VICTIM: usize = 2;
const THREADS: u64 = 3;
/// The most connections that one thread keeps open.
const FLOOD: usize = 6_000;
/// The number of random bursts in the ordinary load.
const ORDINARY_BURSTS: usize = 12;
/// A request that takes longer than this counts as waiting for ever.
const TIMEOUT: Duration = Duration::from_secs(45);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// The number of bursts that a failure reports.
const BURSTS_KEPT: usize = 12;

/// The three nodes, and their audits.
struct Nodes {
    cluster: Cluster,
    /// The groups are dropped after the cluster, because only an empty group can be removed.
    groups: Vec<Cgroup>,
    memory: [u64; 3],
    io_threads: u64,
    has_raised_limits: bool,
    /// The name of a planted bug that the nodes have.
    bug: Option<&'static str>,
    audits: [Audit; 3],
    is_victim_down: bool,
}

/// What the threads of the load share.
struct Load {
    ports: Ports,
    commands: Vec<Command>,
    known: Known,
    revision: AtomicU64,
    tls: Option<Arc<ClientConfig>>,
    bursts: AtomicU64,
    last_bursts: Mutex<VecDeque<String>>,
    is_over: AtomicBool,
}

/// Ends the load, also if the test fails, and then says what the load did last.
struct Stop<'a>(&'a Load);

#[test]
#[ignore = "each seed takes minutes, and needs the right to create cgroups: `.ci/search MINUTES memory` runs it"]
fn no_load_takes_a_node_over_its_memory_c94() {
    let setting = |name, default| std::env::var(name).map_or(default, |text| text.parse().expect("a number"));
    let time = Duration::from_secs(setting("SECONDS_PER_SEED", 120));
    (testkit::seed()..).take(setting("SEEDS", 20) as usize).for_each(|seed| run(seed, time, None));
}

#[test]
#[cfg(planted_bugs)]
fn sabotage_a_run_fails_if_one_charge_is_left_out_c180() {
    let time = Duration::from_secs(120);
    let bug = base::sabotage::Bug::RepliesNotCharged;
    let fails = |seed| std::panic::catch_unwind(|| run(seed, time, Some(bug.name()))).err();
    // These seeds have the least memory.
    let failure = [0, 3, 6].into_iter().find_map(fails).expect("a seed finds the bug");
    let failure = failure.downcast::<String>().expect("it has a message");
    assert!(failure.contains("exceeds its accounts") || failure.contains("has ended"), "{failure}");
    bug.record_found();
}

fn run(seed: u64, time: Duration, bug: Option<&'static str>) {
    // Any 18 seeds in a row have every combination.
    let mib = MEMORY_MIB[seed as usize % 3];
    let percent = FILLED_PERCENT[seed as usize / 3 % 3];
    let has_tls = seed % 2 == 1;
    // In the next 18, the followers have the most memory, and their windows with it.
    let of_followers = if seed / 18 % 2 == 1 { MEMORY_MIB[2] } else { mib };
    // A fifth of the seeds have large requests. The limits of the etcd port need more memory, except for the victim.
    let has_large = seed % 5 == 4;
    let sizes = if has_large { [2048, 2048, 2 * mib] } else { [mib, of_followers, of_followers] };
    let large_bytes = has_large.then(|| request_bytes_within(sizes[VICTIM] << 20) - (64 << 10));
    report(format!("seed {seed}: {sizes:?} MiB, {percent} % full, {} TLS", if has_tls { "with" } else { "without" }));
    let ca = Identity::ca();
    let mut random = SplitMix64::new(seed);
    let Some(mut nodes) =
        Nodes::start(sizes.map(|mib| mib << 20), 1 + random.below(mib / 128).min(3), has_large, &ca, bug)
    else {
        return;
    };
    let mut client = nodes.cluster.client(TIMEOUT);
    let keys_limit = nodes.metric_of(if has_large { VICTIM } else { 0 }, "keys_limit_bytes");
    let mut steady = Steady::connect(&nodes.cluster.ports);
    let revision = steady.step();
    let keys = fill::keys_for(keys_limit / 100 * percent);
    let load = Load {
        ports: nodes.cluster.ports.clone(),
        commands: Command::all(&nodes.cluster),
        known: Known { keys, revision, peer_url: format!("http://{}", nodes.cluster.ports.peer(1)), large_bytes },
        revision: AtomicU64::new(revision),
        tls: has_tls.then(|| client_config(&ca, Some(&ca.client()))),
        bursts: AtomicU64::new(0),
        last_bursts: Mutex::default(),
        is_over: AtomicBool::new(false),
    };
    std::thread::scope(|scope| {
        let load = &load;
        let _stop = Stop(load);
        let mut threads = vec![scope.spawn(|| load.serve(&mut steady))];
        load.check_ordinary(&nodes, &mut client, SplitMix64::new(!seed));
        if let Some(bytes) = large_bytes {
            fill::write_large(&mut client, bytes);
        }
        load.fill(&mut client);
        threads.push(scope.spawn(|| load.keep_filled(&mut client)));
        for _ in 0..THREADS {
            let random = SplitMix64::new(random.draw());
            threads.push(scope.spawn(move || load.send_bursts(random)));
        }
        let end = Instant::now() + time;
        let mut next_trouble = Instant::now();
        while Instant::now() < end {
            std::thread::park_timeout(SAMPLE_INTERVAL);
            nodes.audit();
            assert!(!threads.iter().any(|thread| thread.is_finished()), "a client of seed {seed} has failed");
            if Instant::now() >= next_trouble {
                nodes.kill_or_start_victim();
                next_trouble = Instant::now() + Duration::from_secs(pick(&mut random, &[1, 10, 25]));
            }
        }
    });
    let delay = steady.longest_delay;
    drop((steady, client));
    nodes.check_recovery(keys_limit);
    let peaks = nodes.audits.each_ref().map(|audit| audit.peak >> 20);
    let excess = nodes.audits.each_ref().map(|audit| audit.largest_excess >> 20);
    let bursts = load.bursts.into_inner();
    report(format!("  {bursts} bursts; peak {peaks:?} MiB, excess {excess:?} MiB; longest wait {delay:.1?}"));
}

fn report(line: String) {
    // The test harness would swallow the output of `eprintln!`.
    let _ = writeln!(std::io::stderr(), "{line}");
}

/// The flags that open all ports of a node.
fn port_flags(ports: &Ports, node: usize) -> [String; 4] {
    [
        format!("--listen-redis=127.0.0.1:{}", ports.redis(node)),
        format!("--listen-etcd={}", ports.etcd(node)),
        format!("--listen-admin={}", ports.admin(node)),
        "--bcrypt-cost=4".to_owned(),
    ]
}

/// Opens a session for a burst of native writes. Returns 0 if the node refuses.
fn open_session(address: &str) -> SessionId {
    let open = || {
        let mut stream = TcpStream::connect(address).ok()?;
        stream.set_read_timeout(Some(Duration::from_secs(5))).ok()?;
        stream.write_all(&encoded_hello(Hello::client())).ok()?;
        read_frame(&mut stream)?;
        steady::ask(&mut stream, &Request::Write(protocol::command::Command::OpenSession))
    };
    open().map_or(SessionId(0), |(_, session)| session)
}

impl Nodes {
    fn start(
        memory: [u64; 3],
        io_threads: u64,
        has_raised_limits: bool,
        ca: &Identity,
        bug: Option<&'static str>,
    ) -> Option<Nodes> {
        // The election timeout allows for a machine that the load keeps busy. Any election fails the steady clients.
        // A Redis read may wait as long as the other steady clients.
        let redis_wait = format!("--redis-leader-wait={}s", steady::DELAY_MAX.as_secs());
        let cluster = crate::tls::prepare("generated", 3, ca, &["--tls=accept", "--election-timeout=5s", &redis_wait]);
        let create = |node: usize| Cgroup::create(&format!("{}-{node}", cluster.ports.base), memory[node]);
        let groups = (0..3).map(create).collect::<Result<_, _>>();
        let groups = groups.map_err(|error| testkit::skip("memory cgroups", &error.to_string())).ok()?;
        let mut nodes = Nodes {
            cluster,
            groups,
            memory,
            io_threads,
            has_raised_limits,
            bug,
            audits: Default::default(),
            is_victim_down: false,
        };
        nodes.cluster.client_flags.clear();
        (0..3).for_each(|node| nodes.start_node(node));
        nodes.cluster.wait_caught_up();
        let mut client = nodes.cluster.client(TIMEOUT);
        client.admin().lead(Some(NodeId(0))).expect("node 0 can lead");
        client.change_history(HistoryAction::On).expect("history can be turned on");
        nodes.cluster.wait_caught_up();
        Some(nodes)
    }

    fn start_node(&mut self, node: usize) {
        let mut command = self.cluster.command(node);
        command.args(port_flags(&self.cluster.ports, node)).arg(format!("--io-threads={}", self.io_threads));
        // What the victim takes from its leader must not depend on its own settings (C-261).
        if self.has_raised_limits && node != VICTIM {
            command.args(["--etcd-request-bytes-max=10MiB", "--etcd-operations-max=16384"]);
        }
        let mut command = self.groups[node].command(&command);
        command.envs(self.bug.map(|bug| ("RAFTKV_SABOTAGE", bug)));
        self.cluster.start_as(node, command);
    }

    fn metric(&self, series: &str) -> u64 {
        self.metric_of(0, series)
    }

    fn metric_of(&self, node: usize, series: &str) -> u64 {
        Metrics::read(&self.cluster.ports.admin(node)).and_then(|metrics| metrics.get(series)).expect("a metric")
    }

    /// The part of the leader's state that no compaction or defragmentation frees.
    fn unfreeable_bytes(&self) -> u64 {
        let metrics = Metrics::read(&self.cluster.ports.admin(0)).expect("the leader answers");
        let part = |name| metrics.get(&format!("memory_bytes{{part=\"{name}\"}}")).expect("a part");
        let state = metrics.get("memory_account_used_bytes{account=\"state\"}").expect("an account");
        state.saturating_sub(["history", "held", "unused"].map(part).iter().sum())
    }

    /// Whether the node has no client and no request in flight.
    fn is_idle(&self, node: usize) -> bool {
        let Some(metrics) = Metrics::read(&self.cluster.ports.admin(node)) else { return false };
        let credits = metrics.get("credits_limit");
        let has_all_credits = |thread| metrics.get(&format!("credits_free{{thread=\"io-{thread}\"}}")) == credits;
        metrics.get("client_connections_open") == Some(0) && (0..self.io_threads).all(has_all_credits)
    }

    fn kill_or_start_victim(&mut self) {
        match self.is_victim_down {
            true => self.start_node(VICTIM),
            false => self.cluster.kill(VICTIM),
        }
        self.is_victim_down = !self.is_victim_down;
    }

    fn audit(&mut self) {
        for node in (0..3).filter(|node| *node != VICTIM || !self.is_victim_down) {
            assert!(self.cluster.is_running(node), "node {node} has ended");
            let admin = self.cluster.ports.admin(node);
            if let Err(excess) = self.audits[node].sample(self.cluster.pid(node), &admin, self.memory[node]) {
                panic!("node {node} exceeds its accounts: {excess}");
            }
        }
    }

    /// Checks that the victim catches up, and that the store takes as many keys as a new one after it was emptied.
    fn check_recovery(&mut self, keys_limit: u64) {
        const CLASS: usize = 2;
        if self.is_victim_down {
            self.kill_or_start_victim();
        }
        // What a closed connection has sent may still be executed, and would write keys after their removal.
        wait_until(TIMEOUT, "the nodes end the load's connections and requests", || {
            self.audit();
            (0..3).all(|node| self.is_idle(node))
        });
        let mut client = self.cluster.client(TIMEOUT);
        let revision = client.history().expect("history is on").revision;
        wait_until(4 * TIMEOUT, "the victim catches up", || {
            self.audit();
            client.status_of(&self.cluster.ports.client(VICTIM)).is_ok_and(|status| status.applied_index >= revision)
        });
        fill::remove_everything(&mut client);
        assert_eq!(self.metric("keys"), 1, "only the key of the steady clients is left");
        // The sessions of the load and their results stay for minutes, and a key takes more than its value.
        let of_sessions = self.unfreeable_bytes();
        assert!(of_sessions <= keys_limit / 2, "{of_sessions} bytes are left");
        let expected = (keys_limit - of_sessions) / 100 * 95 / CLASS_VALUE_BYTES[CLASS] as u64;
        let (written, failure) = fill::write(&mut client, CLASS, expected, || true);
        assert!(failure.is_none(), "only {written} of {expected} keys fit after all was removed: {failure:?}");
        self.audit();
    }
}

impl Load {
    fn goes_on(&self) -> bool {
        !self.is_over.load(Ordering::Relaxed)
    }

    fn serve(&self, steady: &mut Steady) {
        while self.goes_on() {
            self.revision.store(steady.step(), Ordering::Relaxed);
            std::thread::park_timeout(Duration::from_millis(50));
        }
    }

    /// Checks that no node refuses a load that takes under half of its memory: many idle connections and watches, and
    /// beside them bursts of clients that read their replies.
    fn check_ordinary(&self, nodes: &Nodes, client: &mut Client, mut random: SplitMix64) {
        let mib = (nodes.memory[0].min(nodes.memory[VICTIM]).min(1 << 30) >> 20) as usize;
        let tenths = random.below(11) as usize;
        let _connections = ordinary::open_connections(&self.ports.client(0), mib * tenths);
        let _watches = ordinary::open_watches(&self.ports.etcd(0), 8 * mib * (10 - tenths));
        fill::write(client, 2, 100, || true);
        ordinary::read_at_once(&self.ports.etcd(0), &draw::key(2, 0), 12 * mib as u32);
        let commands: Vec<_> = self.commands.iter().filter(|command| command.can_be_large()).collect();
        for _ in 0..ORDINARY_BURSTS {
            let command = pick(&mut random, &commands);
            let connections = pick(&mut random, &[1, 10, mib / 2]);
            let requests = 4 * mib / connections;
            let plan =
                Plan { seed: random.draw(), connections, requests, manner: Manner::Reads, stays: Duration::ZERO };
            self.remember(format!("ordinary {}: {plan:?}", command.name()));
            let address = command.address(&self.ports, 0).parse().expect("an address");
            let mut arguments = Draw::new(&self.known, plan.seed, 1_000);
            Burst::run(command, &plan, &mut arguments, SessionId(0), address, self.tls.as_ref());
        }
        assert_eq!(nodes.metric("problem{kind=\"clients_refused\"}"), 0, "an ordinary load was refused");
    }

    /// Writes the keys that are missing, as far as they fit.
    fn fill(&self, client: &mut Client) {
        fill::open_standing_leases(client, || self.goes_on());
        for (class, keys) in self.known.keys.into_iter().enumerate().rev() {
            if let (_, Some(error)) = fill::write(client, class, keys, || self.goes_on()) {
                assert!(matches!(error.reason, Reason::NoSpace | Reason::Overload), "a write has failed: {error}");
            }
        }
    }

    /// Fills the store again whenever the load has removed a good part of it.
    fn keep_filled(&self, client: &mut Client) {
        let bytes = || Metrics::read(&self.ports.admin(0))?.get("state_bytes");
        let filled = bytes().expect("the leader has this metric");
        while self.goes_on() {
            std::thread::park_timeout(Duration::from_secs(2));
            match bytes() {
                Some(bytes) if bytes < filled / 10 * 9 => self.fill(client),
                _ => fill::open_standing_leases(client, || self.goes_on()),
            }
        }
    }

    fn send_bursts(&self, mut random: SplitMix64) {
        let all: Vec<_> = self.commands.iter().collect();
        let large: Vec<_> = self.commands.iter().filter(|command| command.can_be_large()).collect();
        let mut open: Vec<Burst> = Vec::new();
        while self.goes_on() {
            let commands = pick(&mut random, &[&all, &large]);
            let command = pick(&mut random, commands);
            // A follower redirects native writes.
            let node = pick(&mut random, &[0, 0, 0, 1, VICTIM]);
            let tls = self.tls.as_ref().filter(|_| random.below(2) == 0);
            let free = FLOOD - open.iter().map(Burst::connections).sum::<usize>();
            let mut plan = Plan::draw(&mut random, FLOOD);
            plan.connections = plan.connections.min(free).max(1);
            let known = Known { revision: self.revision.load(Ordering::Relaxed), ..self.known.clone() };
            let mut arguments = plan.arguments(&known);
            let session = match command {
                Command::Native(name) if native::needs_session(name, &mut arguments) => {
                    open_session(&self.ports.client(0))
                }
                _ => SessionId(0),
            };
            self.remember(format!("{} to node {node}, TLS {}: {plan:?}", command.name(), tls.is_some()));
            let address = command.address(&self.ports, node).parse().expect("an address");
            let burst = Burst::run(command, &plan, &mut arguments, session, address, tls);
            open.extend((burst.connections() <= free).then_some(burst));
            open.retain(|burst| Instant::now() < burst.closes);
            open.iter_mut().for_each(Burst::trickle);
        }
    }

    fn remember(&self, burst: String) {
        self.bursts.fetch_add(1, Ordering::Relaxed);
        let mut last = self.last_bursts.lock().expect("nothing panics under the lock");
        last.truncate(BURSTS_KEPT - 1);
        last.push_front(burst);
    }
}

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, Ordering::Relaxed);
        if let (true, Ok(last)) = (std::thread::panicking(), self.0.last_bursts.lock()) {
            report(last.iter().fold("the last bursts, newest first:".to_owned(), |all, burst| all + "\n  " + burst));
        }
    }
}
