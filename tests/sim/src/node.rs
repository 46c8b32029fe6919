//! One node: a disk that outlives its processes, and at most one process: the real replica over the real log.

use std::collections::VecDeque;
use std::path::Path;

use engine::disk::{Disk, VirtualDisk};
use engine::node::links::Links;
use engine::node::log_writer::LogWriter;
use engine::node::start::{self, Storage, StorageError};
use engine::node::starts::Starts;
use engine::raft::{self, Tuning};
use engine::replica::{Effects, Input, ReadsBy, Replica, Settings};
use engine::snapshot::{SnapshotError, Taker};
use engine::time::{Span, Time};
use engine::wal::{LogReader, Options, Preparer, WalError};
use protocol::format::{Life, Member};
use protocol::message::Room;
use protocol::{ClusterId, Incarnation, LogTime, NodeId, Position};

use crate::clock::Clock;
use crate::connections::Connections;
use crate::damage::Damage;
use crate::network::ConnectionNumber;
use crate::peers::Arrived;
use crate::profile::Profile;
use crate::random::Random;
use crate::redis::RedisClient;
use crate::transfers::Bulk;

pub const DATA: &str = "/data";
pub const ELECTION_TIMEOUT_MIN: Span = Span::millis(500);
/// Of 1,000 starts where members change so many have a wrong address in their settings.
const WRONG_SETTINGS: u64 = 100;
/// Runs are short, and in each of them the states are to be compared.
const DIGEST_INTERVAL: u64 = 16;

pub struct Node {
    pub id: u32,
    /// It waits until a cluster admits it.
    pub joins: bool,
    /// The disk whose damaged data it has set aside, and its cluster.
    pub former: Option<(ClusterId, Incarnation)>,
    /// The peer address in its settings, if it is not the recorded one.
    pub own_address: Option<String>,
    /// The next process goes on with the disk's last start, as after a machine was reverted with its memory.
    pub resumes: bool,
    pub disk: VirtualDisk,
    pub process: Option<Process>,
    /// Counts processes.
    pub life: u32,
    pub paused_until: Time,
    pub wall_clock: i64,
    /// The power went while something was not synced.
    pub lost_unsynced: bool,
    /// The power goes when the next sync is about to end, and is back after so long.
    pub power_goes_in_sync: Option<Span>,
    /// Until then no sync returns.
    pub disk_hangs_until: Time,
    pub disk_is_full: bool,
    /// What its disk has room for, as the server would say.
    pub room: Room,
    clock: Clock,
    /// A sync is going to fail.
    pub disk_fails: bool,
    pub damage: Damage,
    pub random: Random,
}

pub struct Process {
    pub replica: Replica,
    /// The wal thread's.
    pub writer: LogWriter,
    /// The bulk worker's.
    pub preparer: Preparer,
    pub log_reader: LogReader,
    /// Where the log began when it was opened.
    pub log_base: Position,
    pub connections: Connections,
    pub bulk: Bulk,
    pub starts: Starts,
    pub inbox: Vec<Arrived>,
    pub links: Links<ConnectionNumber>,
    pub effects: Effects,
    /// When the raft thread is to run next; an event of any other moment is stale.
    pub next_run: Time,
    /// Moments for which the event is in the queue.
    pub queued_runs: Vec<Time>,
    /// Appends that the wal thread has not taken.
    pub appends: VecDeque<raft::Append>,
    /// Appends of the sync that is running.
    pub group: Vec<raft::Append>,
}

impl Node {
    pub fn new(profile: &Profile, id: u32) -> Self {
        Self {
            id,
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
            disk_is_full: false,
            room: Room::Enough,
            clock: Clock::new(profile, id),
            disk_fails: false,
            damage: Damage::default(),
            random: Random::of(profile.seed, &format!("node {id}")),
        }
    }

    /// Starts a process on what the disk holds.
    pub fn boot(&mut self, now: Time, profile: &Profile) -> Result<(), StorageError> {
        assert!(self.process.is_none(), "one process at a time");
        self.life += 1;
        let storage = open(self.disk.clone(), self.wal_options(profile))?;
        let Storage { wal, snapshots, mut store, recovered, incarnation, mut starts, beginning, .. } = storage;
        let seconds = (self.wall_clock / 1000) as u64;
        if !std::mem::take(&mut self.resumes) {
            starts.begin(self.random.next(), seconds).map_err(|failed| StorageError::Wal(failed.into()))?;
        }
        assert_eq!(beginning, None, "nobody was restored");
        // A state may reach beyond what the own log had synced: then the log restarts behind it.
        let ends = recovered.snapshot.map(|file| file.position.id);
        let (log_base, last) = (recovered.log.base, recovered.log.last.id);
        self.damage.is_covered_once |= ends == Some(last) && last == log_base.id;
        let now = self.local(now);
        store.set_view_bytes_max(profile.view_bytes);
        let settings = self.settings(profile, incarnation, &starts, recovered.format.is_some());
        let reader = store.reader();
        let taker = Taker { node: NodeId(self.id), incarnation };
        let bulk = Bulk::new(snapshots, store.reader(), taker);
        let log_reader = wal.reader();
        let mut replica = Replica::new(now, settings, recovered, store);
        replica.set_digest_interval(DIGEST_INTERVAL);
        if profile.read_leases {
            // Nodes need not agree on the setting, nor keep it.
            use ReadsBy::{Auto, Lease, Round};
            replica.set_reads_by(self.random.pick(&[Auto, Auto, Auto, Lease, Lease, Lease, Lease, Round]));
        }
        let random = Random::of(profile.seed, &format!("connections {} {}", self.id, self.life));
        let redis = profile
            .redis
            .then(|| RedisClient::new(Random::of(profile.seed, &format!("redis {} {}", self.id, self.life))));
        self.process = Some(Process {
            connections: Connections::new(reader, replica.published(), profile.credits, random, redis),
            replica,
            preparer: wal.preparer(),
            writer: LogWriter::new(wal),
            log_reader,
            log_base,
            bulk,
            starts,
            inbox: vec![Arrived::Input(Input::Room(self.room))],
            links: Links::new(NodeId(self.id), Vec::new(), &self.addresses_to_join(profile), self.random.next()),
            effects: Effects::default(),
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

    /// For people: what it is and with whom it is connected.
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

    /// Whether it runs, and belongs to a cluster.
    pub fn has_cluster(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.replica.raft().is_some())
    }

    /// The life of its disk.
    pub fn incarnation(&self) -> Option<Incarnation> {
        self.process.as_ref().map(|process| process.writer.wal().meta().incarnation)
    }

    /// The process is gone; what it had written stays in the page cache.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            // A commit that was running has either reached the cache whole or not at all; a torn one needs a power cut.
            if self.random.chance(500) {
                let _ = process.writer.commit();
            }
        }
    }

    /// The power is gone, in the middle of whatever the log was doing. `now`: by the node's clock.
    pub fn cut_power(&mut self, now: Time) {
        if let Some(mut process) = self.process.take() {
            if self.random.chance(900) {
                if !process.group.is_empty() {
                    engine::mark!("simulation: power lost while the log was written");
                }
                self.disk.crash_at(self.disk.operations() + self.random.pick(&[1, 2, 2, 2, 3, 4, 6]));
                let _ = process.writer.commit();
                process.bulk.run_on(now);
            }
        }
        self.lost_unsynced |= self.disk.power_cut(self.random.next()) > 0;
    }

    /// Bytes that the process has written to its log.
    pub fn written(&self) -> u64 {
        self.process.as_ref().map_or(0, |process| process.writer.write_stats().appended_bytes)
    }

    /// What this node's monotonic clock says.
    pub fn local(&self, now: Time) -> Time {
        self.clock.local(now)
    }

    /// When this node's monotonic clock has reached a moment.
    pub fn global(&self, local: Time) -> Time {
        self.clock.global(local)
    }

    /// Hardly anything fits any more.
    pub fn fill_disk(&mut self) {
        self.disk.set_free_space(Some(self.random.below(20_000)));
        self.disk_is_full = true;
        self.room = self.random.pick(&[Room::Enough, Room::NoGrowth, Room::NoGrowth, Room::Removals, Room::None]);
    }

    pub fn empty_disk(&mut self) {
        self.disk.set_free_space(None);
        self.disk_is_full = false;
        self.room = Room::Enough;
    }

    pub fn wall_clock(&self, now: Time) -> LogTime {
        LogTime((self.wall_clock + (now.0 / 1_000_000) as i64) as u64)
    }

    /// How long the next sync takes.
    pub fn sync_time(&mut self, profile: &Profile, healed: bool) -> Span {
        let slow = !healed && self.random.chance(profile.slow_sync);
        Span(1_000 + self.random.around(profile.sync.0)).times(if slow { 50 } else { 1 })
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
        // Somebody has made a mistake: nobody reaches the node where it says that it is (C-37).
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
            life: Life { former: former.1, ..starts.own().clone() },
            seen: starts.seen().to_vec(),
            replace_lost_after: profile.changes.then_some(Span::secs(5)),
            boot: self.random.next(),
            seed: self.random.next(),
            tuning: Tuning {
                election_timeout_min: ELECTION_TIMEOUT_MIN,
                heartbeat: Span::millis(100),
                append_bytes_max: profile.append_bytes,
                inflight_bytes_max: profile.append_bytes * 4,
                inflight_messages_max: profile.inflight_messages,
                tail_bytes_max: profile.tail_bytes,
                uncommitted_bytes_max: profile.uncommitted_bytes,
                ..Tuning::default()
            },
            budgets: Default::default(),
            snapshot_log_bytes_min: profile.snapshot_log_bytes,
            snapshot_state_percent: 100,
            snapshot_held_bytes_max: profile.view_bytes as u64,
        }
    }
}

/// What a start finds.
pub fn open(disk: VirtualDisk, options: Options) -> Result<Storage, StorageError> {
    let disk = Disk::virtual_(disk);
    start::open(&disk, &disk, Path::new(DATA), options)
}

/// The disk failed, or was full; what it holds may be good.
pub fn is_io(error: &StorageError) -> bool {
    matches!(error, StorageError::Wal(WalError::Disk(_)) | StorageError::Snapshot(SnapshotError::Disk(_)))
}

impl Process {
    /// The wal thread takes what is queued into its group, as much as one sync should carry.
    pub fn join_group(&mut self) -> Result<(), WalError> {
        while !self.writer.is_full() {
            let Some(append) = self.appends.pop_front() else { break };
            self.writer.join(&append)?;
            self.group.push(append);
        }
        Ok(())
    }

    /// Makes the running group durable; now and then it is quiet afterwards. Without space it may be called again.
    pub fn commit_group(&mut self, is_quiet: bool) -> Result<(), WalError> {
        self.writer.commit()?;
        let done = self.writer.shorten().and_then(|()| match is_quiet && self.appends.is_empty() {
            true => self.writer.confirm(),
            false => Ok(()),
        });
        // The group is durable all the same.
        waits_for_space(done)
    }

    /// The bulk worker makes some of the next segment, if the log wants one.
    pub fn prepare_segment(&mut self, steps: u64) -> Result<(), WalError> {
        let mut steps = (0..steps).take_while(|_| self.preparer.needed());
        waits_for_space(steps.try_for_each(|_| self.preparer.step()))
    }
}

/// What finds no space is tried again later.
fn waits_for_space(done: Result<(), WalError>) -> Result<(), WalError> {
    match done {
        Err(error) if error.is_no_space() => Ok(()),
        done => done,
    }
}

/// Where node `id` is reached, too.
pub fn moved(id: u32) -> Member {
    Member { peer_address: format!("node-{id}:9401"), ..member(id) }
}

/// Whether others reach node `id` there.
pub fn listens_at(id: u32, peer_address: &str) -> bool {
    [member(id), moved(id)].iter().any(|at| at.peer_address == peer_address)
}

/// How everybody knows node `id`.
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
