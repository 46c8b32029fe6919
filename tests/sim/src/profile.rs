//! The parameters of one run: the enabled fault classes and their rates, drawn from the seed. This is swarm testing: a run with some
//! classes disabled reaches states that a run with all of them enabled never does.

use base::time::Span;

pub use crate::deployment::Action;
use crate::random::Random;

/// The parameters of one run. Rates are per mille, and durations are in virtual time.
#[derive(Clone, Debug)]
pub struct Profile {
    pub seed: u64,
    /// The run takes a tenth of the usual time.
    pub is_short: bool,
    pub nodes: u32,
    /// Number of initial members. The other nodes wait to be admitted.
    pub founders: u32,
    /// An operator admits, removes and moves nodes, and lost disks are replaced. Disks suffer no other damage in such a run.
    pub changes: bool,
    pub clients: u32,
    pub keys: u64,
    /// Mean time between two operations of a client.
    pub think: Span,
    /// Minimum duration of the fault phase. The phase is extended until the run has reached its coverage targets.
    pub turmoil: Span,
    /// Mean one-way delay of a message.
    pub delay: Span,
    /// Messages on a connection may be reordered. TCP never does this, but Raft must tolerate it.
    pub reorder: bool,
    pub loss: u64,
    pub duplicates: u64,
    /// Rate of messages that are delayed by up to two more seconds, which also holds up the messages after them.
    pub stragglers: u64,
    /// Mean time of one sync.
    pub sync: Span,
    /// Rate of syncs that take fifty times as long.
    pub slow_sync: u64,
    /// The number of nodes with lasting slowness, or 0 in a run of ordinary faults. The next five fields describe it.
    pub slow_nodes: u32,
    /// The longest sync of a slow node.
    pub slow_disk: Span,
    /// Bytes per second on each connection of a slow node, or 0 for no limit.
    pub link_rate: u64,
    /// The extra one-way delay on each connection of a slow node.
    pub link_delay: Span,
    /// The length of each burst of slowness and of each pause, or 0 for steady slowness.
    pub slow_burst: Span,
    /// The leader is the last node to become slow, and not the first.
    pub spares_leader: bool,
    /// The leader crashes once during the slowness.
    pub leader_dies: bool,
    /// The number of the [`Trouble`](crate::succession::Trouble) of the run, or 0 if it has none.
    pub preferred: u32,
    /// The two founders have a witness.
    pub pair: bool,
    /// The pair has one failure at a time, and no other faults.
    pub single_failures: bool,
    /// Mean time between two injected faults.
    pub fault_every: Span,
    pub kills: bool,
    pub power_cuts: bool,
    pub all_at_once: bool,
    pub partitions: bool,
    pub pauses: bool,
    pub resets: bool,
    /// Leaders are hit by a fault as soon as they are elected, sometimes several leaders in a row.
    pub chases: bool,
    pub clock_jumps: bool,
    pub failed_syncs: bool,
    pub hung_disks: bool,
    pub full_disks: bool,
    pub rot: bool,
    pub misdirected: bool,
    pub wipes: bool,
    pub old_disks: bool,
    /// Machines are reverted to a VM snapshot that includes their memory.
    pub reverts: bool,
    /// A second process is started on a copy of a running node's disk.
    pub drills: bool,
    /// Nodes are replaced by copies that lack the end of their logs. Disks suffer no other damage in such a run.
    pub file_copies: bool,
    /// The time that each slice of a partly applied entry takes. With it, clients also renew leases that they have closed.
    pub slice: Span,
    /// The only fault is that one node at a time freezes. The first client renews a lease, and every renewal must succeed.
    pub frozen_leaders: bool,
    /// Disks may be damaged from the start, while the cluster forms. Otherwise damage occurs only in the second half of the fault phase.
    pub early_harm: bool,
    /// More disks may be damaged than the cluster is guaranteed to tolerate. Progress is not required, but every answer must be correct.
    pub beyond: bool,
    /// Maximum clock drift, in parts per million.
    pub drift_ppm: u64,
    /// Length of the periodic stalls of each node's clock.
    pub clock_stall: Span,
    /// Leaders serve reads under a read lease (C-14).
    pub read_leases: bool,
    /// Maximum duration of one step of the background (bulk) worker. A slow worker falls behind the writes.
    pub bulk_step: Span,
    pub segment_bytes: u64,
    /// Bytes of log entries between two snapshots.
    pub snapshot_log_bytes: u64,
    pub value_bytes: u64,
    /// Maximum bytes of old versions that are kept for one scan's consistent view of the store.
    pub view_bytes: usize,
    pub tail_bytes: usize,
    pub uncommitted_bytes: usize,
    pub append_bytes: usize,
    pub inflight_messages: usize,
    pub credits: u32,
    /// Longest time a client waits for an operation.
    pub timeout: Span,
    /// Rate of requests that are duplicated, to the same node or to another.
    pub copies: u64,
    /// Rate of operations that the client abandons shortly after sending them.
    pub abandons: u64,
    /// One client sleeps until its session has expired.
    pub sleeper: bool,
    /// Some operations use keys with a TTL or a lease.
    pub ends: bool,
    /// Leases are short, and some are renewed only within a few milliseconds of their expiry. It requires `ends`.
    pub late_renewals: bool,
    /// The state grows to several times the fixed allowance for disk use, and shrinks again.
    pub ballast: bool,
    /// The user `default` is restricted, and permissions change during the run.
    pub users: bool,
    /// A client turns history on and reads past revisions.
    pub history: bool,
    /// Nodes are short of memory from time to time.
    pub scarce_memory: bool,
    /// Nodes move all their keys from time to time.
    pub defragments: bool,
    /// Each node has a Redis client.
    pub redis: bool,
    /// Each node has an etcd client, which makes calls while history is on.
    pub etcd: bool,
    /// Some writes of the etcd clients are large requests.
    pub large_requests: bool,
    /// TTLs count outages. All nodes are down for seconds at times, and only the wall clock of node 0 jumps (C-366).
    pub outages: bool,
    /// Native clients cannot reach the leader of the moment, and write through followers (C-391).
    pub forwards: bool,
    /// Most operations are increments. All writes use sessions, and clients query the outcome of every indeterminate write.
    pub increments: bool,
    /// A deployer takes the place of the clients, and runs the nodes under etcd's flags.
    pub deploys: bool,
    /// The deployer's actions that are far more frequent than the others: see [`Action::set_of`].
    pub favoured: u32,
}

/// Extra time for a run in which a client sleeps.
const SLEEPER: Span = Span::secs(480);
/// The timeout of a lease renewal in runs with frozen leaders.
pub const KEEP_ALIVE_WAIT: Span = Span::secs(6);
/// The longest clock stall that the read lease's safety margin tolerates when clocks also drift by 5 % (C-14).
pub const STALL_WITHIN_MARGIN: Span = Span::millis(6);

impl Profile {
    /// Like [`Self::draw`], but with a tenth of the duration. Used by the tests that run on every build.
    pub fn short(seed: u64) -> Self {
        Self::draw(seed).shortened()
    }

    pub fn short_beyond(seed: u64) -> Self {
        Self::beyond(seed).shortened()
    }

    /// A short profile with large requests (C-260). Its files and links are in proportion to them.
    pub fn large(seed: u64) -> Self {
        Self {
            large_requests: true,
            etcd: true,
            history: true,
            users: false,
            reorder: false,
            loss: 0,
            duplicates: 0,
            stragglers: 0,
            scarce_memory: false,
            full_disks: false,
            segment_bytes: 2 << 20,
            snapshot_log_bytes: 4 << 20,
            bulk_step: Span::micros(50),
            ..Self::short(seed)
        }
    }

    /// The same profile, in which the nemesis neither damages, wipes nor copies a disk.
    pub fn without_damage(self) -> Self {
        Self { rot: false, misdirected: false, wipes: false, old_disks: false, reverts: false, drills: false, ..self }
    }

    fn shortened(self) -> Self {
        let tenth = |span: Span| Span(span.0 / 10);
        let awake = if self.sleeper { Span(self.turmoil.0 - SLEEPER.0) } else { self.turmoil };
        Self {
            is_short: true,
            late_renewals: false,
            ballast: false,
            sleeper: false,
            turmoil: tenth(awake),
            think: Span(self.think.0 / 4),
            fault_every: Span(self.fault_every.0 / 3),
            ..self
        }
    }

    /// A profile that exceeds the guaranteed fault tolerance: any disk may be damaged, and most are.
    pub fn beyond(seed: u64) -> Self {
        let mut random = Random::of(seed, "beyond");
        let mut harms = || random.chance(800);
        let (rot, misdirected, wipes, old_disks) = (harms(), harms(), harms(), harms());
        let drawn = Self::draw(seed);
        let (founders, changes) = (drawn.nodes, false);
        Self {
            beyond: true,
            redis: false,
            etcd: false,
            drills: false,
            rot,
            misdirected,
            wipes,
            old_disks,
            founders,
            changes,
            ..drawn
        }
    }

    /// A short profile in which nodes are replaced by copies that were taken file by file (C-280).
    pub fn file_copies(seed: u64) -> Self {
        let drawn = Self::short(seed).without_damage();
        Self {
            file_copies: true,
            founders: drawn.nodes,
            changes: false,
            failed_syncs: false,
            full_disks: false,
            turmoil: drawn.turmoil.times(3),
            ..drawn
        }
    }

    /// Whether the cluster begins at level 8, as one of version 0.10.0 does. All its TTLs then count outages.
    pub fn begins_at_base_level(&self) -> bool {
        self.outages && self.seed % 2 == 1
    }

    /// A profile in which the TTLs of keys count long outages, while one wall clock is wrong (C-366).
    pub fn outages(seed: u64) -> Self {
        let drawn = Self::short(seed).without_damage();
        let nodes = drawn.nodes.max(3);
        Self {
            outages: true,
            ends: true,
            clock_jumps: true,
            clients: 3,
            think: Span::millis(100),
            nodes,
            founders: nodes,
            changes: false,
            failed_syncs: false,
            full_disks: false,
            drift_ppm: drawn.drift_ppm.min(100),
            fault_every: Span::secs(3),
            turmoil: Span::secs(60),
            ..drawn
        }
    }

    /// A short profile in which native clients reach only followers (C-391).
    pub fn forwards(seed: u64) -> Self {
        let drawn = Self::short(seed);
        let nodes = drawn.nodes.max(3);
        Self { forwards: true, nodes, founders: nodes, changes: false, duplicates: 0, ..drawn }
    }

    /// A short profile in which removals of ranges take long, while leases are renewed, closed and neglected (C-310).
    pub fn long_entries(seed: u64) -> Self {
        let drawn = Self::short(seed);
        Self {
            slice: Span::millis(Random::of(seed, "slices").between(10, 60)),
            history: true,
            ends: true,
            late_renewals: true,
            turmoil: drawn.turmoil.times(3),
            ..drawn
        }
    }

    /// A short profile whose clocks stall for longer than the read lease's margin. It is expected to produce a stale read.
    pub fn bad_clocks(seed: u64) -> Self {
        Self {
            read_leases: true,
            clock_stall: Span::millis(200),
            drift_ppm: 0,
            // A stale read needs a leader that is cut off during a stall, a quick election, and clients that query both sides meanwhile.
            nodes: 3,
            founders: 3,
            clients: 8,
            keys: 1,
            think: Span::millis(30),
            timeout: Span::millis(100),
            delay: Span::micros(100),
            sync: Span::micros(50),
            fault_every: Span::millis(150),
            resets: true,
            partitions: true,
            ..Self::calm(seed)
        }
    }

    /// A profile in which leaders freeze while a client renews a lease (C-44).
    pub fn frozen_leaders(seed: u64) -> Self {
        Self {
            frozen_leaders: true,
            ends: true,
            nodes: 3,
            founders: 3,
            clients: 2,
            think: Span::millis(200),
            turmoil: Span::secs(60),
            delay: Span::millis(1),
            slow_sync: 0,
            resets: false,
            partitions: false,
            users: false,
            history: false,
            copies: 0,
            ..Self::calm(seed)
        }
    }

    /// A short profile without the faults that merely make the cluster unavailable.
    pub fn calm(seed: u64) -> Self {
        Self {
            loss: 0,
            stragglers: 0,
            redis: false,
            etcd: false,
            changes: false,
            kills: false,
            power_cuts: false,
            all_at_once: false,
            pauses: false,
            chases: false,
            failed_syncs: false,
            hung_disks: false,
            full_disks: false,
            scarce_memory: false,
            ..Self::short(seed).without_damage()
        }
    }

    /// A profile in which a deployer works on six hosts. The deployer itself loses, damages and rolls back disks,
    /// because only it knows how many its cluster can spare.
    pub fn deployment(seed: u64) -> Self {
        Self {
            deploys: true,
            nodes: 6,
            founders: 0,
            clients: 0,
            redis: false,
            etcd: false,
            changes: false,
            // A step has faults for a few seconds only.
            fault_every: Span::millis(Random::of(seed, "deployment").pick(&[300, 700])),
            scarce_memory: Random::of(seed, "scarce memory").chance(400),
            favoured: match seed % 8 {
                6 => Action::set_of(&[Action::Add, Action::Promote, Action::Outgrow]),
                7 => Action::set_of(&[Action::Add, Action::Fork]),
                _ => 0,
            },
            ..Self::draw(seed).without_damage()
        }
    }

    /// The nodes' shortest election timeout. A deployment mostly waits, which costs less with slow timers.
    pub fn election_timeout(&self) -> Span {
        Span::millis(if self.deploys { 800 } else { 500 })
    }

    pub fn heartbeat(&self) -> Span {
        Span::millis(if self.deploys { 250 } else { 100 })
    }

    /// The nodes' size limit for the history.
    pub fn history_bytes(&self) -> u64 {
        Random::of(self.seed, "history bytes").pick(&[2_000, 10_000, 40_000])
    }

    pub fn has_bad_clocks(&self) -> bool {
        self.clock_stall > STALL_WITHIN_MARGIN
    }

    /// A profile whose clients increment counters. Every write uses a session; about one in five is duplicated and one in five abandoned.
    pub fn counting(seed: u64) -> Self {
        Self {
            increments: true,
            ends: false,
            late_renewals: false,
            ballast: false,
            users: false,
            history: false,
            redis: false,
            etcd: false,
            sleeper: false,
            copies: 200,
            abandons: 200,
            ..Self::draw(seed)
        }
    }

    pub fn short_counting(seed: u64) -> Self {
        Self::counting(seed).shortened()
    }

    pub fn draw(seed: u64) -> Self {
        let mut random = Random::of(seed, "profile");
        let r = &mut random;
        let lossy = r.chance(300);
        let (clients, turmoil) = (r.between(2, 8), Span::secs(r.pick(&[120, 130, 160])));
        let sleeper = r.chance(40);
        let turmoil = if sleeper { turmoil + SLEEPER } else { turmoil };
        let delay = Span::micros(r.pick(&[100, 1_000, 5_000, 40_000]));
        // With tight limits, a slow network would carry only one small message per round trip.
        let is_slow = delay >= Span::millis(5);
        let think = Span(turmoil.0 * clients / r.between(5_000, 9_000));
        let ends = Random::of(seed, "ends").chance(400);
        Self {
            seed,
            is_short: false,
            think,
            nodes: if r.chance(30) { 1 } else { r.pick(&[3, 3, 3, 3, 5, 5, 5, 7]) },
            clients: clients as u32,
            keys: r.pick(&[1, 5, 50]),
            turmoil,
            delay,
            reorder: r.chance(250),
            loss: if lossy { r.pick(&[10, 100, 300]) } else { 0 },
            duplicates: if lossy { r.pick(&[0, 50, 300]) } else { 0 },
            sync: Span::micros(r.pick(&[50, 500, 5_000])),
            slow_sync: r.pick(&[0, 0, 20]),
            slow_nodes: 0,
            slow_disk: Span::ZERO,
            link_rate: 0,
            link_delay: Span::ZERO,
            slow_burst: Span::ZERO,
            spares_leader: false,
            leader_dies: false,
            preferred: 0,
            pair: false,
            single_failures: false,
            fault_every: Span::millis(r.pick(&[500, 1_500, 3_500])),
            kills: r.chance(800),
            power_cuts: r.chance(980),
            all_at_once: r.chance(400),
            partitions: r.chance(950),
            pauses: r.chance(400),
            resets: r.chance(700),
            chases: r.chance(400),
            clock_jumps: r.chance(300),
            failed_syncs: r.chance(200),
            hung_disks: r.chance(300),
            full_disks: r.chance(200),
            drift_ppm: r.pick(&[0, 100, 50_000]),
            clock_stall: Span::ZERO,
            read_leases: false,
            bulk_step: Span::micros(r.pick(&[3_000, 3_000, 3_000, 100_000])),
            snapshot_log_bytes: r.pick(&[2_000, 8_000, 15_000, 40_000]),
            segment_bytes: r.pick(&[16, 16, 32, 64]) * 1024,
            value_bytes: r.pick(&[10, 100, 100, 100, 1_000, 1_000]),
            view_bytes: r.pick(&[500, 5_000, 50_000, 1_000_000]),
            tail_bytes: r.pick(&[2_000, 20_000, 1_000_000]),
            uncommitted_bytes: r.pick(&[3_000, 30_000, 1_000_000]),
            append_bytes: r.pick(if is_slow { &[20_000, 100_000] } else { &[100, 500, 8_000, 100_000] }),
            inflight_messages: r.pick(if is_slow { &[8, 64] } else { &[1, 4, 64] }),
            credits: r.pick(&[8, 64]) as u32,
            timeout: Span::millis(r.pick(&[100, 1_000, 5_000])).max(delay.times(32)),
            rot: r.chance(500),
            misdirected: r.chance(200),
            wipes: r.chance(150),
            old_disks: r.chance(200),
            reverts: false,
            drills: false,
            file_copies: false,
            slice: Span::ZERO,
            frozen_leaders: false,
            early_harm: r.chance(200),
            beyond: false,
            stragglers: r.pick(&[0, 0, 2, 10]),
            copies: r.pick(&[0, 200, 200]),
            abandons: r.pick(&[0, 0, 200]),
            sleeper,
            ends,
            late_renewals: ends && Random::of(seed, "late renewals").chance(600),
            ballast: Random::of(seed, "ballast").chance(200),
            users: Random::of(seed, "users").chance(200),
            history: Random::of(seed, "history").chance(333),
            scarce_memory: Random::of(seed, "scarce memory").chance(200),
            defragments: Random::of(seed, "defragments").chance(200),
            redis: false,
            etcd: false,
            large_requests: false,
            outages: false,
            forwards: false,
            increments: false,
            deploys: false,
            favoured: 0,
            founders: 0,
            changes: r.chance(300),
        }
        .with_founders()
        .with_read_leases()
        .with_local_clients()
        .with_copies()
    }

    /// Randomly enables disk copies and VM reverts. Runs with membership changes get neither, because in those runs a node may not know
    /// the address of the member that was copied.
    fn with_copies(self) -> Self {
        let mut random = Random::of(self.seed, "drills");
        let may = self.nodes > 1 && !self.changes;
        Self { drills: may && random.chance(400), reverts: may && random.chance(150), ..self }
    }

    /// Enables Redis and etcd clients only if the network never loses, duplicates or reorders messages. Raft tolerates those faults, but forwarding of
    /// writes relies on TCP's guarantees.
    fn with_local_clients(self) -> Self {
        let is_tcp = !self.reorder && self.loss == 0 && self.duplicates == 0 && self.stragglers == 0;
        let (redis, etcd) = (Random::of(self.seed, "redis").chance(750), Random::of(self.seed, "etcd").chance(900));
        Self { redis: is_tcp && redis, etcd: is_tcp && etcd, history: self.history || is_tcp && etcd, ..self }
    }

    /// Enables read leases for half of the seeds. Most of these seeds get clock errors as large as the read lease's safety margin allows.
    fn with_read_leases(self) -> Self {
        let mut random = Random::of(self.seed, "read leases");
        if random.chance(500) {
            return self;
        }
        let clocks = [(self.drift_ppm, Span::ZERO), (100_000, Span::ZERO), (50_000, STALL_WITHIN_MARGIN)];
        let (drift_ppm, clock_stall) = random.pick(&clocks);
        Self { read_leases: true, drift_ppm, clock_stall, ..self }
    }

    /// Chooses the initial members. Runs with membership changes get spare nodes that can be admitted later.
    fn with_founders(self) -> Self {
        let mut random = Random::of(self.seed, "founders");
        if !self.changes || self.beyond {
            return Self { founders: self.nodes, changes: false, ..self };
        }
        let (nodes, founders) = (random.pick(&[4, 5, 5, 7]), random.pick(&[1, 3, 3, 3]));
        let (rot, misdirected, old_disks) = (false, false, false);
        Self { nodes, founders, rot, misdirected, old_disks, wipes: random.chance(700), ..self }
    }
}
