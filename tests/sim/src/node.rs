//! A simulated node: a persistent disk and at most one process, which runs the real replica on the real log.

use std::collections::VecDeque;
use std::path::Path;

use base::disk::{Disk, VirtualDisk};
use base::exit::{self, StartError};
use base::limits::memory::Budgets;
use base::time::{Span, Time};
use datadir::enrol::Flags;
use engine::node::links::Links;
use engine::node::log_writer::LogWriter;
use engine::node::space_keeper::SpaceKeeper;
use engine::node::start_history::Starts;
use engine::node::startup::{self, Storage, StorageError};
use engine::replica::{Input, ReadsBy, Replica, Settings};
use protocol::format::{Life, Member};
use protocol::message::Capacity;
use protocol::{ClusterId, Incarnation, LogTime, NodeId, Position};
use raft::{Raft, Tuning};
use storage::snapshot::Taker;
use storage::space::Space;
use storage::wal::{LogReader, Options, Preparer, WalError};

use crate::clock::Clock;
use crate::connections::{Connections, LocalClient};
use crate::damage::Damage;
use crate::deployment::DiskHistory;
use crate::disk_use::{self, DiskUse};
use crate::etcd::EtcdClient;
use crate::memory::{self, Memory};
use crate::network::ConnectionNumber;
use crate::peers::Arrived;
use crate::profile::Profile;
use crate::random::Random;
use crate::redis::RedisClient;
use crate::transfers::Bulk;

pub const DATA: &str = "/data";
/// How often (per mille) a node starts with a wrong address in its settings, in runs with membership changes.
const WRONG_SETTINGS: u64 = 100;
/// The digest interval is small so that even short runs compare the nodes' states.
const DIGEST_INTERVAL: u64 = 16;

pub struct Node {
    /// The host's number. Outside of deployments, it is also the node's id.
    pub id: u32,
    /// In a deployment, the supervisor starts the program with these flags. Without them, it leaves the host alone.
    pub flags: Option<Flags>,
    pub history: DiskHistory,
    /// The node waits to be admitted to a cluster instead of forming one.
    pub joins: bool,
    /// The cluster id and disk id of the damaged data that the node has set aside.
    pub former: Option<(ClusterId, Incarnation)>,
    /// The peer address in the node's settings, if it differs from the address in the cluster's configuration.
    pub own_address: Option<String>,
    /// If set, the next process does not record that the node has restarted. This models a VM that is reverted together with its memory.
    pub resumes: bool,
    pub disk: VirtualDisk,
    pub process: Option<Process>,
    /// The process generation, incremented on every boot.
    pub life: u32,
    pub paused_until: Time,
    pub wall_clock: i64,
    /// A power cut has discarded unsynced data at least once.
    pub lost_unsynced: bool,
    /// If set, the power fails just before the next sync completes and returns after this duration.
    pub power_goes_in_sync: Option<Span>,
    /// Syncs block until this time.
    pub disk_hangs_until: Time,
    /// The longest time of one sync during lasting slowness, or 0.
    pub slow_disk: Span,
    /// The value of `slow_disk` when the latest group began. Its sync may outlast a burst.
    slow_group: Span,
    pub disk_is_full: bool,
    /// A limit on the capacity that the node reports, so that every level occurs.
    pub capacity: Capacity,
    clock: Clock,
    /// An upcoming sync will fail.
    pub disk_fails: bool,
    pub damage: Damage,
    pub random: Random,
}

pub struct Process {
    pub replica: Replica,
    pub memory: Memory,
    /// The state of the wal thread.
    pub writer: LogWriter,
    /// Creates the next log segment in advance. The background (bulk) worker runs it.
    pub preparer: Preparer,
    pub log_reader: LogReader,
    /// The position just before the log's first entry, at the time the log was opened.
    pub log_base: Position,
    pub connections: Connections,
    pub bulk: Bulk,
    pub disk_use: DiskUse,
    pub starts: Starts,
    pub inbox: Vec<Arrived>,
    pub links: Links<ConnectionNumber>,
    /// The true time at which the process started.
    pub started: Time,
    /// The time of the raft thread's next run. Run events for any other time are stale.
    pub next_run: Time,
    /// The times for which a run event is already queued.
    pub queued_runs: Vec<Time>,
    /// Appends that the wal thread has not picked up yet.
    pub appends: VecDeque<raft::Append>,
    /// Appends covered by the sync in progress.
    pub group: Vec<raft::Append>,
}

impl Node {
    pub fn new(profile: &Profile, id: u32) -> Self {
        Self {
            id,
            flags: None,
            history: DiskHistory::default(),
            joins: id >= profile.founders,
            former: None,
            own_address: None,
            resumes: false,
            disk: VirtualDisk::new(),
            process: None,
            life: 0,
            paused_until: Time(0),
            wall_clock: 1_700_000_000_000,
            lost_unsynced: false,
            power_goes_in_sync: None,
            disk_hangs_until: Time(0),
            slow_disk: Span::ZERO,
            slow_group: Span::ZERO,
            disk_is_full: false,
            capacity: Capacity::Enough,
            clock: Clock::new(profile, id),
            disk_fails: false,
            damage: Damage::default(),
            random: Random::of(profile.seed, &format!("node {id}")),
        }
    }

    /// Starts a process from the contents of the disk.
    pub fn boot(&mut self, now: Time, profile: &Profile) -> Result<(), StartError> {
        assert!(self.process.is_none(), "one process at a time");
        self.life += 1;
        let place = self.enrol()?;
        let options = self.wal_options(profile);
        let space = Space::open(&self.files(), Path::new(DATA))
            .map_err(|error| StartError { exit_code: exit::IO, text: error.to_string() })?;
        let storage = match &place {
            Some(place) => self.open_enrolled(place, &space, options)?,
            None => open_with_reserves(&space, options).map_err(unopened)?,
        };
        let Storage { wal, snapshots, mut store, recovered, incarnation, mut starts, beginning, .. } = storage;
        let seconds = (self.wall_clock / 1000) as u64;
        if !std::mem::take(&mut self.resumes) {
            starts.begin(self.random.next(), seconds)?;
        }
        // A snapshot may be ahead of the synced log. In that case the log restarts after the snapshot.
        let ends = recovered.snapshot.map(|file| file.position.id);
        let (log_base, last) = (recovered.log.base, recovered.log.last.id);
        self.damage.is_covered_once |= ends == Some(last) && last == log_base.id;
        store.set_view_bytes_max(profile.view_bytes);
        if profile.history {
            // The size of a slice must not affect any result, so it differs between nodes.
            store.set_slice_keys(1 + u64::from(self.id) % 3);
        }
        let mut settings = self.settings(profile, incarnation, &starts, recovered.identity.is_some());
        let seed = self.random.next();
        let links = match &place {
            Some(place) => {
                settings = self.enrolled_settings(settings, place, beginning);
                Links::new(place.id, place.members.clone(), &place.dials, seed)
            }
            None => {
                assert_eq!(beginning, None, "nobody was restored");
                Links::new(settings.id, Vec::new(), &self.addresses_to_join(profile), seed)
            }
        };
        // The number of io threads varies between nodes and restarts. The deployer needs none.
        let io_threads = if profile.deploys { 0 } else { 1 + (self.id + self.life - 1) % 3 };
        let readers = (0..io_threads).map(|_| store.reader()).collect();
        let taker = Taker { node: settings.id, incarnation };
        let bulk = Bulk::new(snapshots, store.reader(), taker, SpaceKeeper::new(space, disk_use::sizes(profile), &wal));
        let log_reader = wal.reader();
        let mut replica = Replica::new(self.local(now), settings, recovered, store);
        if profile.deploys {
            replica.serve_etcd();
        }
        if profile.outages {
            replica.count_outages();
            replica.set_clock_record(engine::node::clock_record::read(&self.files(), Path::new(DATA)));
        }
        replica.set_digest_interval(DIGEST_INTERVAL);
        replica.set_history_bytes_max(profile.history_bytes());
        if profile.read_leases {
            // The setting may differ between nodes and between restarts.
            use ReadsBy::{Lease, Round};
            replica.set_reads_by(self.random.pick(&[Lease, Lease, Lease, Lease, Lease, Lease, Lease, Round]));
        }
        let random = |thread| Random::of(profile.seed, &format!("connections {} {} {thread}", self.id, self.life));
        let own = |client| Random::of(profile.seed, &format!("{client} {} {}", self.id, self.life));
        let mut locals: Vec<Box<dyn LocalClient>> = Vec::new();
        if profile.redis {
            locals.push(Box::new(RedisClient::new(own("redis"))));
        }
        if profile.etcd {
            locals.push(Box::new(EtcdClient::new(own("etcd"), profile.large_requests)));
        }
        self.process = Some(Process {
            connections: Connections::new(readers, &replica.published(), profile.credits, random, locals),
            replica,
            memory: Memory::new(profile, self.id, self.life),
            preparer: wal.preparer(),
            writer: LogWriter::new(wal),
            log_reader,
            log_base,
            bulk,
            disk_use: DiskUse::default(),
            starts,
            inbox: vec![Arrived::Input(Input::Capacity(self.capacity))],
            links,
            started: now,
            next_run: Time::NEVER,
            queued_runs: Vec::new(),
            appends: VecDeque::new(),
            group: Vec::new(),
        });
        Ok(())
    }

    fn addresses_to_join(&self, profile: &Profile) -> Vec<String> {
        let founders = (0..profile.founders).filter(|id| *id != self.id && self.joins);
        founders.map(|id| member(id).peer_address).collect()
    }

    /// Describes the node's Raft state and connections, for verbose output.
    pub fn describe(&self) -> String {
        let Some(process) = &self.process else { return format!("node {} is down", self.id) };
        let links: Vec<_> = process.links.all().filter(|(_, key)| key.is_some()).map(|(node, _)| node.0).collect();
        let raft = process.replica.raft().map(|raft| {
            let voters: Vec<u32> = raft.configuration().voters.iter().map(|voter| voter.id.0).collect();
            let learners: Vec<u32> = raft.configuration().learners.iter().map(|learner| learner.member.id.0).collect();
            format!("{:?} of {:?}, voters {voters:?}, learners {learners:?}", raft.leader(), raft.last())
        });
        format!("node {}: connected with {links:?}, {}", self.id, raft.unwrap_or_else(|| "no cluster".to_owned()))
    }

    /// Returns the process of a node that is known to be running.
    pub fn running(&self) -> &Process {
        self.process.as_ref().expect("it runs")
    }

    /// Returns the node's Raft instance, if the node is running and belongs to a cluster.
    pub fn raft(&self) -> Option<&Raft> {
        self.process.as_ref()?.replica.raft()
    }

    pub fn has_cluster(&self) -> bool {
        self.raft().is_some()
    }

    pub fn leads(&self) -> bool {
        self.raft().is_some_and(Raft::is_leader)
    }

    pub fn files(&self) -> Disk {
        Disk::virtual_(self.disk.clone())
    }

    /// Returns the disk id, if the node is running.
    pub fn incarnation(&self) -> Option<Incarnation> {
        self.process.as_ref().map(|process| process.writer.wal().meta().incarnation)
    }

    /// Kills the process. Data that it has written stays in the page cache.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            // A commit in progress reaches the page cache completely or not at all. Only a power cut can tear it.
            if self.random.chance(500) {
                let _ = process.writer.commit();
            }
        }
    }

    /// Cuts the power in the middle of the log's current operation. `now` is the node's local time.
    pub fn cut_power(&mut self, now: Time) {
        if let Some(mut process) = self.process.take()
            && self.random.chance(900)
        {
            if !process.group.is_empty() {
                base::mark!("simulation: power lost while the log was written");
            }
            self.disk.crash_at(self.disk.operations() + self.random.pick(&[1, 2, 2, 2, 3, 4, 6]));
            let _ = process.writer.commit();
            process.bulk.run_on(now);
        }
        self.lost_unsynced |= self.disk.power_cut(self.random.next()) > 0;
    }

    /// Bytes that the process has written to its log.
    pub fn written(&self) -> u64 {
        self.process.as_ref().map_or(0, |process| process.writer.write_stats().appended_bytes)
    }

    /// Converts true time to the reading of this node's monotonic clock.
    pub fn local(&self, now: Time) -> Time {
        self.clock.local(now)
    }

    /// Returns the true time at which this node's monotonic clock reaches `local`.
    pub fn global(&self, local: Time) -> Time {
        self.clock.global(local)
    }

    /// Leaves almost no free space on the disk.
    pub fn fill_disk(&mut self) {
        self.disk.set_free_space(Some(self.random.below(20_000)));
        self.disk_is_full = true;
        self.capacity = self.random.pick(&[
            Capacity::Enough,
            Capacity::NoGrowth,
            Capacity::NoGrowth,
            Capacity::Removals,
            Capacity::None,
        ]);
    }

    pub fn empty_disk(&mut self) {
        self.disk.set_free_space(None);
        self.disk_is_full = false;
        self.capacity = Capacity::Enough;
    }

    pub fn wall_clock(&self, now: Time) -> LogTime {
        LogTime((self.wall_clock + (now.0 / 1_000_000) as i64) as u64)
    }

    /// Draws the duration of the next sync.
    pub fn sync_time(&mut self, profile: &Profile, healed: bool) -> Span {
        let slow = !healed && self.random.chance(profile.slow_sync);
        Span(1_000 + self.random.around(profile.sync.0)).times(if slow { 50 } else { 1 })
    }

    /// Draws how much longer the current group takes during lasting slowness. A hard state is synced in two files.
    pub fn slow_group_time(&mut self) -> Span {
        self.slow_group = self.slow_disk;
        if self.slow_disk == Span::ZERO {
            return Span::ZERO;
        }
        let group = &self.running().group;
        let has_hard_state = group.iter().any(|append| append.hard_state.is_some());
        let is_for_log = |append: &raft::Append| {
            !append.entries.is_empty() || append.hard_state.is_none() && append.waiting.is_empty()
        };
        let syncs = 2 * u64::from(has_hard_state) + u64::from(group.iter().any(is_for_log));
        Span(self.random.between(self.slow_disk.0 / 10 * 8, self.slow_disk.0)).times(syncs)
    }

    /// The longest time of the next sync of a running node, or of the one in progress, during lasting slowness.
    pub fn current_slowness(&self) -> Span {
        self.slow_disk.max(if self.running().group.is_empty() { Span::ZERO } else { self.slow_group })
    }

    pub fn wal_options(&mut self, profile: &Profile) -> Options {
        let mut options = Options::new(NodeId(self.id), self.random.next());
        options.segment_bytes = profile.segment_bytes;
        options.tail_bytes = profile.tail_bytes;
        options
    }

    fn settings(
        &mut self,
        profile: &Profile,
        incarnation: Incarnation,
        starts: &Starts,
        has_cluster: bool,
    ) -> Settings {
        let former = self.former.unwrap_or((ClusterId(self.random.next() | 1), Incarnation(0)));
        let mut initial_members: Vec<Member> = match self.joins {
            true => vec![member(self.id)],
            false => (0..profile.founders).map(member).collect(),
        };
        // Models a misconfiguration: the node is not reachable at the address that it advertises (C-37).
        let is_mistaken = has_cluster && profile.changes && self.random.chance(WRONG_SETTINGS);
        if let Some(address) = self.own_address.as_deref().or(is_mistaken.then_some("localhost:7401")) {
            let own = initial_members.iter_mut().filter(|member| member.id.0 == self.id);
            own.for_each(|member| member.peer_address = address.to_owned());
        }
        Settings {
            id: NodeId(self.id),
            incarnation,
            initial_members,
            cluster_if_formed: former.0,
            joins: self.joins,
            join_addresses: self.addresses_to_join(profile),
            life: Life { former: former.1, ..starts.own().clone() },
            seen: starts.seen().to_vec(),
            replace_lost_after: profile.changes.then_some(Span::secs(5)),
            admits_new_nodes: false,
            learners_max: 1,
            description: Default::default(),
            enrolment: None,
            initial_flags: Default::default(),
            boot: self.random.next(),
            seed: self.random.next(),
            tuning: Tuning {
                election_timeout_min: profile.election_timeout(),
                heartbeat: profile.heartbeat(),
                append_bytes_max: profile.append_bytes,
                inflight_bytes_max: profile.append_bytes * 4,
                inflight_messages_max: profile.inflight_messages,
                tail_bytes_max: profile.tail_bytes,
                uncommitted_bytes_max: profile.uncommitted_bytes,
                ..Tuning::default()
            },
            budgets: memory::budgets(profile),
            snapshot_log_bytes_min: profile.snapshot_log_bytes,
            snapshot_state_percent: 100,
        }
    }
}

/// Opens and recovers the storage, as a starting node does.
pub fn open_with_reserves(space: &Space, options: Options) -> Result<Storage, StorageError> {
    let (log, snapshots) = (space.for_log(), space.for_snapshots());
    startup::open(&log, &snapshots, Path::new(DATA), options, Budgets::UNLIMITED, storage::snapshot::in_turn)
}

/// Opens and recovers the storage on a copy of a disk.
pub fn open(disk: VirtualDisk, options: Options) -> Result<Storage, StorageError> {
    let disk = Disk::virtual_(disk);
    startup::open(&disk, &disk, Path::new(DATA), options, Budgets::UNLIMITED, storage::snapshot::in_turn)
}

pub fn unopened(error: StorageError) -> StartError {
    StartError { exit_code: error.exit_code(), text: error.to_string() }
}

impl Process {
    /// Moves queued appends into the wal thread's current group, up to the size limit of one sync.
    pub fn join_group(&mut self) -> Result<(), WalError> {
        while !self.writer.is_full() {
            let Some(append) = self.appends.pop_front() else { break };
            self.writer.join(&append)?;
            self.group.push(append);
        }
        Ok(())
    }

    /// Makes the current group durable. If `is_quiet`, also does the wal thread's idle work. May be retried after the disk was full.
    pub fn commit_group(&mut self, now: Time, is_quiet: bool) -> Result<(), WalError> {
        self.writer.note_committed(now, self.replica.published().durable_commit());
        self.writer.commit()?;
        let done = self.writer.shorten().and_then(|()| match is_quiet && self.appends.is_empty() {
            // The second call writes the end mark.
            true => self.writer.confirm().and_then(|()| self.writer.confirm()),
            // So does a busy log from time to time, without an empty batch.
            false if is_quiet => self.writer.mark_end(),
            false => Ok(()),
        });
        // The group is durable even if these later steps run out of space.
        waits_for_space(done)
    }

    /// Runs up to `steps` steps of preparing the next segment, if the log needs one.
    pub fn prepare_segment(&mut self, steps: u64) -> Result<(), WalError> {
        let mut steps = (0..steps).take_while(|_| self.preparer.needed());
        waits_for_space(steps.try_for_each(|_| self.preparer.step()))
    }
}

/// Ignores an out-of-space error, because the operation is retried later.
fn waits_for_space(done: Result<(), WalError>) -> Result<(), WalError> {
    match done {
        Err(error) if error.is_no_space() => Ok(()),
        done => done,
    }
}

/// Returns node `id` with its alternative peer address, at which it is also reachable.
pub fn moved(id: u32) -> Member {
    Member { peer_address: format!("node-{id}:9401"), ..member(id) }
}

/// Whether node `id` is reachable at `peer_address`.
pub fn listens_at(id: u32, peer_address: &str) -> bool {
    [member(id), moved(id)].iter().any(|at| at.peer_address == peer_address)
}

/// Returns node `id` with its default addresses.
pub fn member(id: u32) -> Member {
    Member {
        id: NodeId(id),
        incarnation: Incarnation(0),
        client_address: client_address(id),
        peer_address: format!("node-{id}:7401"),
    }
}

pub fn client_address(id: u32) -> String {
    format!("node-{id}:7400")
}
