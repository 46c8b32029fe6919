//! The replica state that any thread may read. Numbers are atomics. A lock guards the membership details, and is held
//! only to clone or swap an `Arc`.

mod archive;
mod atomic;
mod condition;
mod digests;
mod history;
mod memory;
mod preferred;
mod read_lease;
pub mod readiness;
mod short_copy;
mod users;
mod waiting;
mod waits;

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, TryLockError};

use base::account::Account;
use base::time::{Span, Time};
use health::{Finding, Kind, Voters};
use kv::sessions::SessionCounts;
use kv::{ChangeCounts, Deadlines};
use protocol::configuration::Configuration;
use protocol::disk::{DiskReport, MemberVolume};
use protocol::downtime::KeyClock;
use protocol::downtime::NO_OFFSET;
use protocol::format::Member;
use protocol::history::HistoryStatus;
use protocol::members::{MemberState, Members, Vote, WaitingNode};
use protocol::message::Capacity;
use protocol::reply::{MemberStatus, NodeStatus, Role};
use protocol::{ClusterId, Incarnation, Index, LogTime, NodeId, Term};

use self::archive::PublishedArchive;
pub use self::archive::archive_label;
use self::history::PublishedHistory;
use self::readiness::{Facts, Lag};
use self::users::PublishedUsers;
use crate::limits;

pub(super) use atomic::Atomic;
pub(super) use condition::{Condition, slow_disk_note};
pub use digests::PublishedDigests;
pub use memory::{MemoryCounts, PublishedMemory};
pub(super) use preferred::{Awaited, Obstacle, PreferredVoter, Slowness};
pub use read_lease::ReadLease;
pub use users::KnownUsers;
pub use waiting::Waiting;
pub(super) use waiting::countdown;
pub use waits::{Wait, Waits};

/// Replica state that the raft thread stores and all other threads load. Two values may be from different moments, so
/// use them only for status, redirects and metrics. Client reads do not depend on them, because the state machine
/// publishes its data separately (C-19).
#[derive(Debug)]
pub struct Published {
    numbers: AtomicNumbers,
    figures: AtomicFigures,
    standing: AtomicU8,
    /// [`Time::NEVER`] while a leader is known.
    leaderless_since: AtomicU64,
    log_time: AtomicU64,
    log_time_at: AtomicU64,
    applied_log_time: AtomicU64,
    /// [`NO_OFFSET`] until an entry with an offset is applied.
    clock_offset: AtomicI64,
    downtime_ms: AtomicU64,
    cluster: AtomicU64,
    refused_messages: AtomicU64,
    /// See [`Published::note_poll`].
    is_polled: AtomicBool,
    /// The digests of the state (C-43).
    pub digests: PublishedDigests,
    /// The read lease. Unlike the other fields it affects correctness: it decides whether a read needs a round trip to
    /// a majority (C-14).
    pub read_lease: ReadLease,
    /// The user table for logins, status and administration (C-59).
    pub users: PublishedUsers,
    pub waits: Waits,
    pub archive: PublishedArchive,
    pub(super) history: PublishedHistory,
    pub memory: PublishedMemory,
    /// The memory for clients. The io threads charge it, and the replica sets its size.
    pub clients: Arc<Account>,
    names: Mutex<Arc<Names>>,
}

/// The published state that changes rarely: when a connection opens or closes, or the membership changes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Names {
    pub(crate) members: Vec<Member>,
    /// The configuration, from which [`Published::membership`] reports each member's voting status. Empty without a
    /// cluster.
    pub(crate) configuration: Arc<Configuration>,
    /// The members as clients are to see them. See [`Published::listed`].
    pub(crate) listed: Arc<Configuration>,
    /// The cluster does not know this node's name and client address yet.
    pub(crate) is_unpublished: bool,
    pub(crate) is_restored_founder: bool,
    /// Whether the last membership change is committed.
    pub(crate) is_settled: bool,
    pub(crate) waiting: Vec<Waiting>,
    /// The connected nodes with their disk ids, including this node.
    pub(crate) connected: Vec<(NodeId, Incarnation)>,
    /// Each refusal of a peer, with its time.
    pub(crate) refusals: Vec<(Time, Finding)>,
    /// Nodes whose new data directory will replace a lost one, each with the time of replacement.
    pub(crate) replacements: Vec<(Waiting, Time)>,
    /// When this node would end the way back to the previous version, if it led.
    pub(crate) level_rises_at: Option<Time>,
    pub(crate) findings: Vec<Finding>,
    /// The reason why this node is not a working member, unless it only waits for the nodes in its `peers` setting.
    pub(crate) why_not_formed: Option<String>,
    pub(crate) awaits_deployer: bool,
    pub(crate) condition: Condition,
    pub(crate) withheld_vote: Option<raft::safety::short_copy::WithheldVote>,
    pub(crate) preferred: Vec<PreferredVoter>,
    pub(crate) pair: super::PairCondition,
}

/// Declares each value once: as a field of a plain struct, as an atomic, and as the method of [`Published`] that reads
/// it. One struct under a lock would be simpler, but the raft thread would then have to wait for a reader or skip an
/// update.
macro_rules! numbers {
    ($(#[$about:meta])* $plain:ident in $field:ident: $atomic:ident; $($(#[$doc:meta])* $name:ident: $type:ty,)*) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, Default)]
        pub(crate) struct $plain {
            $(pub(crate) $name: $type,)*
        }

        #[derive(Debug, Default)]
        struct $atomic {
            $($name: Atomic<$type>,)*
        }

        impl $atomic {
            #[inline]
            fn set(&self, values: &$plain) {
                $(self.$name.set(values.$name);)*
            }
        }

        impl Published {
            $(
                $(#[$doc])*
                #[inline]
                pub fn $name(&self) -> $type {
                    self.$field.$name.get()
                }
            )*
        }
    };
}

numbers! {
    /// The values that are published after every batch.
    Numbers in numbers: AtomicNumbers;
    role: Role,
    term: Term,
    /// The size of the largest entry that may not be applied yet, in bytes.
    largest_entry: u64,
    /// The leader's commit index, as last received in this term. On a leader, its own commit index.
    leader_commit: Option<Index>,
    /// The highest index that a leader has called committed, if this node lacks that entry.
    lacking_commit: Option<Index>,
    /// Whether a full or hung disk has kept committed entries from this node for seconds, and it has not yet recovered.
    has_fallen_behind: bool,
    /// Whether the node is meant to become a voter, and that is not committed yet.
    awaits_vote: bool,
    /// Whether the node has formed a second cluster by mistake, and serves no clients (C-40).
    is_second_cluster: bool,
    /// Whether the leader has compacted entries that this node lacks, so that it must fetch a snapshot.
    needs_snapshot: bool,
    /// The bytes of memory that a fetched state may use beside the current one.
    for_another_state: u64,
    /// The applied index from which on the state is at least as new as any that the node has shown before its start.
    replayed_at: Option<Index>,
    /// The index and the term of the last entry in the log.
    last_index: Index,
    last_term: Term,
    commit: Index,
    /// See [`raft::safety::rollbacks::durable_commit`].
    durable_commit: Index,
    /// The index of the last applied entry.
    applied: Index,
    /// The index of the last durable entry.
    durable: Index,
    /// Whether io loops should stop reading from clients because writes are blocked, for example by the limit on
    /// uncommitted bytes (C-26). Without this flag the loops would stop a little later, when they run out of credits.
    paused: bool,
    /// The kinds of writes that the node accepts. Writes are restricted when the node is low on disk space or memory. A
    /// leader also restricts them when a majority of the nodes is low (C-41e).
    own_capacity: Capacity,
    /// The writes that the leader accepts, if that is another node.
    leader_capacity: Capacity,
    /// The number of writes refused for lack of disk space or memory.
    writes_refused: u64,
    /// The current leader, if known.
    leader: Option<NodeId>,
}

numbers! {
    /// The values that follow from the store, which are published after each batch that may have changed them.
    Figures in figures: AtomicFigures;
    keys: u64,
    /// The number of keys that expire at a deadline, and their mean deadline.
    deadlines: Deadlines,
    /// The counts of open sessions, sessions expired since startup, and repeated requests that got their original
    /// result.
    sessions: SessionCounts,
    changes: ChangeCounts,
    /// The size of the state machine and the position of its newest snapshot.
    state: StateSize,
    /// See [`Facts::lacks_history`].
    lacks_history: bool,
    /// Whether the state has reached its size limit.
    is_state_full: bool,
    /// Whether the keys fill the memory of the smallest member.
    is_memory_full: bool,
}

/// Whether a node's state is recent enough to conclude that a missing key does not exist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Standing {
    /// The node is not the leader, so it can conclude nothing.
    #[default]
    Follows,
    /// The node is the leader, but has not applied all entries committed in earlier terms.
    CatchesUp,
    /// The node is the leader and has applied all entries of earlier terms. A missing key does not exist, unless it is
    /// being created.
    Leads,
}

/// The size of the state machine, and the amount of log since its newest snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StateSize {
    /// Bytes of keys, values and old versions that are not freed yet.
    pub bytes: u64,
    /// The estimated size of a snapshot that begins now, in bytes.
    pub snapshot_bytes: u64,
    /// The part of that size that is history.
    pub history_bytes: u64,
    /// The estimated size of the snapshot in progress, or 0. That snapshot still has what was removed since it began.
    pub taking_bytes: u64,
    /// The last index of the newest snapshot, or 0 if there is none.
    pub snapshot: Index,
    /// Bytes of entries applied since the newest snapshot was started.
    pub log_bytes: u64,
    /// The node has not yet applied all that it had applied before its start, so the sizes may be far too small.
    pub is_replaying: bool,
}

impl StateSize {
    /// The part of a snapshot that is not history.
    pub(super) fn keys_bytes(&self) -> u64 {
        self.snapshot_bytes.saturating_sub(self.history_bytes)
    }

    /// The bytes of history that may stay if a snapshot is limited to `snapshot_max` (C-41d).
    pub fn history_within(&self, snapshot_max: u64) -> u64 {
        snapshot_max.saturating_sub(self.keys_bytes())
    }

    /// The limit on a snapshot for a member that reports this size for its volume. Some history stays for watches.
    pub(super) fn max_on(&self, volume_max: u64) -> u64 {
        volume_max.max(self.keys_bytes() + self.keys_bytes() / storage::limits::HISTORY_KEPT_SHARE)
    }

    /// Whether the history has the size that `snapshot_max` allows. Between two compactions, it is a little off.
    pub fn is_held_at(&self, snapshot_max: u64) -> bool {
        let allowed = self.history_within(snapshot_max);
        self.history_bytes > 0 && self.history_bytes.abs_diff(allowed) <= (allowed / 8).max(self.keys_bytes() / 64)
    }
}

impl Published {
    /// Creates the state of a node that has no cluster and no leader yet.
    pub fn new(now: Time) -> Self {
        Self {
            numbers: AtomicNumbers::default(),
            figures: AtomicFigures::default(),
            standing: AtomicU8::new(Standing::Follows as u8),
            leaderless_since: AtomicU64::new(now.0),
            log_time: AtomicU64::new(0),
            log_time_at: AtomicU64::new(now.0),
            applied_log_time: AtomicU64::new(0),
            clock_offset: AtomicI64::new(NO_OFFSET),
            downtime_ms: AtomicU64::new(0),
            cluster: AtomicU64::new(0),
            refused_messages: AtomicU64::new(0),
            is_polled: AtomicBool::new(false),
            digests: PublishedDigests::default(),
            read_lease: ReadLease::default(),
            users: PublishedUsers::default(),
            waits: Waits::default(),
            archive: PublishedArchive::default(),
            history: PublishedHistory::default(),
            memory: PublishedMemory::default(),
            clients: Arc::default(),
            names: Mutex::default(),
        }
    }

    /// The node's [`Standing`]. Call this before pinning the store for a read, so that the store is at least as recent
    /// as the result.
    pub fn standing(&self) -> Standing {
        match self.standing.load(Ordering::Acquire) {
            standing if standing == Standing::Leads as u8 => Standing::Leads,
            standing if standing == Standing::CatchesUp as u8 => Standing::CatchesUp,
            _ => Standing::Follows,
        }
    }

    /// The time since which no leader is known.
    pub fn leaderless_since(&self) -> Option<Time> {
        Some(Time(self.leaderless_since.load(Ordering::Relaxed))).filter(|since| *since != Time::NEVER)
    }

    /// An estimate of the cluster's log time (C-25). A follower uses the time of the last applied entry plus the local
    /// time since then.
    pub fn log_time(&self, now: Time) -> LogTime {
        let since = now.since(Time(self.log_time_at.load(Ordering::Relaxed)));
        LogTime(self.log_time.load(Ordering::Relaxed).saturating_add(since.as_millis()))
    }

    /// An estimate of the clocks on which keys have their deadlines (C-366).
    pub fn key_clock(&self, now: Time) -> KeyClock {
        KeyClock { log_time: self.log_time(now), downtime_ms: self.downtime_ms() }
    }

    pub fn downtime_ms(&self) -> u64 {
        self.downtime_ms.load(Ordering::Relaxed)
    }

    pub(super) fn set_downtime(&self, ms: u64) {
        self.downtime_ms.store(ms, Ordering::Relaxed);
    }

    /// Updates the log time. `leader` is the current log time if this node leads, and `applied` is the time of the last
    /// applied entry.
    pub(super) fn set_log_time(&self, now: Time, leader: Option<LogTime>, applied: LogTime) {
        // The estimate may have to go back: log time stands still without a majority, and a new leader resumes it at
        // the last entry.
        if leader.is_some() || applied.0 != self.applied_log_time.load(Ordering::Relaxed) {
            self.applied_log_time.store(applied.0, Ordering::Relaxed);
            self.log_time.store(leader.unwrap_or(applied).0, Ordering::Relaxed);
            self.log_time_at.store(now.0, Ordering::Relaxed);
        }
    }

    /// Unix time minus log time, in milliseconds, as recorded in the log (C-72).
    pub fn clock_offset(&self) -> Option<i64> {
        Some(self.clock_offset.load(Ordering::Relaxed)).filter(|offset| *offset != NO_OFFSET)
    }

    pub(super) fn set_clock_offset(&self, offset: Option<i64>) {
        self.clock_offset.store(offset.unwrap_or(NO_OFFSET), Ordering::Relaxed);
    }

    /// The cluster id, or 0 if the cluster is not formed yet.
    pub fn cluster(&self) -> ClusterId {
        ClusterId(self.cluster.load(Ordering::Relaxed))
    }

    pub fn history(&self, now: Time) -> HistoryStatus {
        self.history.get(self.log_time(now)).0
    }

    /// The compaction revision, or 0 if history is off.
    #[inline]
    pub fn compacted(&self) -> Index {
        self.history.compacted()
    }

    /// The volumes of the other members, also of those that are down (C-41d). `None` until they include those that the
    /// previous process has recorded.
    pub fn volumes(&self) -> Option<Vec<MemberVolume>> {
        self.names().condition.volumes.clone()
    }

    /// Peer messages dropped because they named another cluster, incarnation or node.
    pub fn refused_messages(&self) -> u64 {
        self.refused_messages.load(Ordering::Relaxed)
    }

    /// Notes that someone has asked for the health of this node or its cluster, so that idle disks are probed (C-175).
    pub fn note_poll(&self) {
        self.is_polled.store(true, Ordering::Relaxed);
    }

    /// Returns whether there was a poll since the last call.
    pub(super) fn take_poll(&self) -> bool {
        self.is_polled.load(Ordering::Relaxed) && self.is_polled.swap(false, Ordering::Relaxed)
    }

    /// Checks that the node is ready, so that a rolling restart may stop the next node (C-177).
    pub fn ready(&self) -> Result<(), Finding> {
        let names = self.names();
        let outside = match self.cluster() {
            _ if self.is_second_cluster() => Some(Kind::Refused),
            ClusterId(0) => Some(Kind::NotFormed),
            _ => None,
        };
        let awaits_space = self.awaits_space().then_some(Lag::Space);
        readiness::judge(Facts {
            outside: outside.map(|kind| Finding::new(kind, self.why_not_formed())),
            is_stalled_and_ineligible: names.condition.is_unready && names.condition.own.is_stalled,
            has_leader: self.leader().is_some(),
            // A lack of space comes first, because it causes the other kinds of lag.
            lag: awaits_space.or(self.lag()).or(names.condition.is_unready.then_some(Lag::Memory)),
            awaits_vote: self.awaits_vote(),
            is_unpublished: names.is_unpublished,
            lacks_history: self.lacks_history(),
        })
    }

    /// Whether this node lacks committed entries, and has so little disk space that leaders may withhold them (C-41c).
    pub(super) fn awaits_space(&self) -> bool {
        self.lacking_commit().is_some() && raft::lacks_space(self.own_capacity(), self.disk().is_short_of_space)
    }

    fn lag(&self) -> Option<Lag> {
        match self.behind() {
            _ if self.needs_snapshot() => Some(Lag::NeedsSnapshot),
            _ if self.leader_commit().is_none() => Some(Lag::Unknown),
            behind if behind > limits::READY_BEHIND_ENTRIES_MAX => Some(Lag::Entries(behind)),
            _ => self.replayed_at().is_none().then_some(Lag::Replays),
        }
    }

    /// Whether the node is a learner that is still catching up. Its state may then be arbitrarily old.
    pub fn is_joining(&self) -> bool {
        self.role() == Role::Learner && self.leader().is_some() && self.lag().is_some()
    }

    /// Whether the node has nothing to offer to clients yet, or any more. A member that has restarted without a leader
    /// has its status and its backup to offer.
    pub fn is_outsider(&self) -> bool {
        let gets_data = self.leader().is_some() || self.last_index() == Index(0);
        let is_new = self.role() == Role::Learner && self.replayed_at().is_none() && gets_data;
        self.cluster() == ClusterId(0) || self.is_second_cluster() || is_new
    }

    /// Whether the node is no voter, by the newest configuration in its log.
    pub fn lacks_vote(&self) -> bool {
        self.cluster() == ClusterId(0) || self.role() == Role::Learner
    }

    /// Whether the member list shows node `own`, which is this node, as a learner. It does so until a promotion is
    /// committed.
    #[inline]
    pub fn is_listed_as_learner(&self, own: NodeId) -> bool {
        let may_be = self.role() == Role::Learner || self.awaits_vote();
        may_be && super::is_listed_as_learner(&self.listed(), own)
    }

    /// The writes that succeed through this node, as far as it knows. Probes and alarms answer from this.
    pub fn capacity(&self) -> Capacity {
        self.own_capacity().lower(self.leader_capacity())
    }

    /// The members that have etcd's alarm about space, as node `own` knows them. There are none while all writes
    /// succeed, because an alarm fails health checks. A limit that no disk causes counts against `own`.
    pub fn alarmed(&self, own: NodeId) -> Vec<NodeId> {
        match self.capacity() {
            Capacity::Enough => Vec::new(),
            _ => Some(self.names().condition.short_of_space.clone()).filter(|all| !all.is_empty()).unwrap_or(vec![own]),
        }
    }

    /// Whether a follower has reported that its disk keeps it from serving reads.
    pub fn fails_reads(&self, follower: NodeId) -> bool {
        self.leader() != Some(follower) && self.names().condition.failing_reads.contains(&follower)
    }

    /// Whether this node knows that it may lack many committed entries.
    pub fn lacks_log(&self) -> bool {
        self.needs_snapshot() || self.awaits_space() || self.has_fallen_behind()
    }

    /// Whether the cluster goes on without this node, which can therefore answer no call about the state (C-41f).
    #[inline]
    pub fn is_left_behind(&self) -> bool {
        self.has_fallen_behind() && self.leader().is_some()
    }

    /// Whether this node runs on a copy, and may still regain the entries that the copy lacks (C-280).
    pub fn is_short_copy(&self) -> bool {
        self.names().withheld_vote.is_some()
    }

    /// Whether hung or full disks leave no majority that could commit a write (C-175).
    pub fn cannot_commit(&self) -> bool {
        self.names().condition.cannot_commit
    }

    /// The number of entries that the leader has committed and this node has not applied, or 0 if unknown.
    pub fn behind(&self) -> u64 {
        self.leader_commit().map_or(0, |index| index.0.saturating_sub(self.applied().0))
    }

    /// All members sorted by id, each with its connection status. This node counts as connected.
    pub fn members(&self) -> Vec<MemberStatus> {
        let names = self.names();
        let status = |member: &Member| MemberStatus {
            id: member.id,
            client_address: member.client_address.clone(),
            peer_address: member.peer_address.clone(),
            connected: names.connected.iter().any(|(node, _)| *node == member.id),
        };
        names.members.iter().map(status).collect()
    }

    /// The members with their voting status, and the nodes that wait for admission. Omits replication progress, which
    /// only the leader knows.
    pub fn membership(&self, now: Time) -> Members {
        let names = self.names();
        let state = |member: &Member| {
            let learner = names.configuration.learners.iter().find(|learner| learner.member.id == member.id);
            let vote = learner.map_or(Vote::Has, |learner| if learner.is_to_vote { Vote::Gets } else { Vote::Lacks });
            let is_connected = names.connected.contains(&(member.id, member.incarnation));
            MemberState { member: member.clone(), vote, is_connected, matched: None }
        };
        let is_connected =
            |waiting: &Waiting| names.connected.contains(&(waiting.member.id, waiting.member.incarnation));
        let is_member = |waiting: &Waiting| names.members.contains(&waiting.member);
        let waits = |waiting: &&Waiting| !is_member(waiting) && (waiting.is_current(now) || is_connected(waiting));
        let waiting = names.waiting.iter().filter(waits);
        let waiting = waiting.map(|node| WaitingNode { member: node.member.clone(), has_data: node.has_data });
        Members {
            is_settled: names.is_settled,
            commit: self.leader_commit().unwrap_or_default(),
            members: names.members.iter().map(state).collect(),
            waiting: waiting.collect(),
        }
    }

    /// The voters as node `own`, which is this node, sees them.
    pub fn voters(&self, own: NodeId, now: Time) -> Voters {
        Voters::seen_by(own, &self.membership(now), &self.names().condition.impaired)
    }

    /// The condition of this node's disk.
    pub fn disk(&self) -> DiskReport {
        self.names().condition.own
    }

    /// The replica's part of the status of node `own`, which is this node, without the findings.
    pub fn status(&self, own: NodeId) -> NodeStatus {
        let is_leaderless = self.cluster() != ClusterId(0) && self.leader().is_none();
        let last_term = is_leaderless.then(|| (health::LAST_TERM_COUNTER.to_owned(), self.last_term().0));
        let restored = self.names().is_restored_founder.then(|| (health::RESTORED_COUNTER.to_owned(), 1));
        let cannot_commit = self.cannot_commit().then(|| (health::CANNOT_COMMIT_COUNTER.to_owned(), 1));
        let leader_commit = self.lacking_commit().map(|index| (health::LEADER_COMMIT_COUNTER.to_owned(), index.0));
        let configuration = self.names().configuration.clone();
        let learners = configuration.learners.iter().map(|learner| (health::learner_counter(learner.member.id.0), 1));
        NodeStatus {
            id: own,
            cluster: self.cluster(),
            role: self.role(),
            term: self.term(),
            leader: self.leader(),
            commit_index: self.commit(),
            applied_index: self.applied(),
            durable_index: self.durable(),
            keys: self.keys(),
            members: self.members(),
            counters: self
                .names()
                .condition
                .impaired
                .iter()
                .map(|node| (health::impaired_counter(node.0), 1))
                .chain(self.names().condition.unreachable.iter().map(|node| (health::unreachable_counter(node.0), 1)))
                .chain(learners)
                .chain(last_term)
                .chain(restored)
                .chain(cannot_commit)
                .chain(leader_commit)
                .collect(),
            ..NodeStatus::default()
        }
    }

    /// The committed members and reservations, or those in the log until the node knows what is committed. Empty
    /// without a cluster.
    pub fn listed(&self) -> Arc<Configuration> {
        self.names().listed.clone()
    }

    /// The newest configuration in the log, and this process's part in a pair at the same moment.
    pub fn pair(&self) -> (Arc<Configuration>, super::PairCondition) {
        let names = self.names();
        (names.configuration.clone(), names.pair)
    }

    /// The feature level that the members need (C-36).
    pub fn level(&self) -> u32 {
        self.names().configuration.level
    }

    /// All addresses of a member's peer port, beginning with the recorded one.
    pub fn peer_addresses(&self, member: &MemberStatus) -> Vec<String> {
        let names = self.names();
        let urls = names.configuration.listing(member.id).map_or(&[][..], |listing| &listing.description.peer_urls);
        let others = super::peer_addresses(urls).into_iter().filter(|address| *address != member.peer_address);
        std::iter::once(member.peer_address.clone()).chain(others).collect()
    }

    /// A node's client address, for a redirect.
    pub fn client_address(&self, id: NodeId) -> Option<String> {
        let names = self.names();
        names.members.iter().find(|member| member.id == id).map(|member| member.client_address.clone())
    }

    /// A human-readable explanation of why this node has no cluster yet.
    pub fn why_not_formed(&self) -> String {
        let unmet = || "the cluster is not formed yet: not all of its nodes have connected".to_owned();
        self.names().why_not_formed.clone().unwrap_or_else(unmet)
    }

    /// Whether a node without a cluster is known to wait only for other founders or for MemberAdd (C-177).
    pub fn awaits_deployer(&self) -> bool {
        self.names().awaits_deployer
    }

    /// The replica's problems; empty if all is well.
    pub fn findings(&self, now: Time) -> Vec<Finding> {
        let names = self.names();
        let mut findings = names.findings.clone();
        // Omit the refusals of nodes that have stopped trying to connect.
        let refused = names.refusals.iter().filter(|(at, _)| now.since(*at) < Span::millis(limits::WAITING_KEPT_MS));
        findings.extend(refused.map(|(_, finding)| finding.clone()));
        let mut find = |kind, text: &str| findings.push(Finding::new(kind, text));
        let replacements = names.replacements.iter().filter(|(waiting, _)| waiting.is_current(now));
        for (waiting, due) in replacements {
            find(Kind::Replacement, &countdown(waiting.member.id, due.since(now)));
        }
        if let Some(due) = names.level_rises_at.filter(|_| self.role() == Role::Leader) {
            let when = match due.since(now).as_millis().div_ceil(3_600_000) {
                0 => "once all members are connected".to_owned(),
                hours => format!("within {hours} h"),
            };
            let level = protocol::FEATURE_LEVEL;
            find(
                Kind::LevelRises,
                &format!("the feature level rises to {level} {when}, which ends the way back to older versions"),
            );
        }
        if let Some(since) = self.leaderless_since().filter(|_| self.cluster().0 != 0) {
            find(Kind::NoLeader, &format!("no leader for {:.1} s", now.since(since).as_millis() as f64 / 1e3));
        }
        // A short copy that has a leader is catching up, and needs nothing from the operator.
        if let Some(withheld) = names.withheld_vote.as_ref().filter(|_| self.leader().is_none()) {
            find(Kind::ShortCopy, &short_copy::explain(withheld, self.last_index()));
        }
        if names.condition.own.is_stalled {
            find(Kind::Stalled, health::STALLED);
        } else if let Some(sync) = names.condition.slow_sync {
            find(Kind::SlowDisk, &slow_disk_note(sync));
        }
        for voter in &names.preferred {
            find(Kind::PreferredWaits, &voter.explain(now));
        }
        if names.condition.own.awaits_memory {
            find(Kind::CatchingUp, readiness::AWAITS_MEMORY);
        }
        if let Some(node) = names.condition.limits_history {
            find(Kind::DiskShort, &format!("node {node} is not connected, and its volume limits the history"));
        }
        if self.paused() {
            find(Kind::Paused, "client requests are paused until a backlog of writes has cleared");
        }
        if self.is_state_full() {
            find(Kind::StateFull, "the state has reached state-bytes-max");
        } else if self.is_memory_full() {
            find(Kind::StateFull, "the keys fill the memory of the smallest member");
        }
        let refused = match self.capacity() {
            Capacity::Enough => None,
            Capacity::NoGrowth => Some("writes that enlarge the state"),
            Capacity::Removals if self.cannot_commit() => Some("removals cannot be committed, and other writes"),
            Capacity::Removals => Some("all writes but removals"),
            Capacity::None => Some("all writes"),
        };
        if let Some(writes) = refused.filter(|_| self.role() == Role::Leader) {
            find(Kind::WritesRefused, &format!("{writes} are refused until disk space or memory is freed"));
        }
        if self.role() == Role::Leader {
            findings.extend(self.history.findings(self.log_time(now)));
            findings.extend(lease_limit_finding(self.sessions()));
        }
        findings.extend(self.memory.findings());
        findings.extend(self.archive.findings(now));
        // A small lag resolves itself and is not reported. Clients detect lag by comparing the nodes.
        if self.needs_snapshot() || self.awaits_vote() || self.awaits_space() {
            findings.extend(self.ready().err().filter(|finding| finding.kind == Kind::CatchingUp));
        }
        findings
    }

    /// The texts of [`Published::findings`].
    #[cfg(test)]
    pub(crate) fn notes(&self, now: Time) -> Vec<String> {
        self.findings(now).into_iter().map(|finding| finding.text).collect()
    }

    pub(crate) fn set_numbers(&self, now: Time, numbers: &Numbers) {
        self.numbers.set(numbers);
        // The wait for the other founders does not count, or clients would get `no leader` during the first election.
        let has_just_formed = self.cluster() == ClusterId(0);
        match numbers.leader {
            Some(_) => self.leaderless_since.store(Time::NEVER.0, Ordering::Relaxed),
            None if has_just_formed || self.leaderless_since().is_none() => {
                self.leaderless_since.store(now.0, Ordering::Relaxed)
            }
            None => {}
        }
    }

    pub(super) fn set_figures(&self, figures: &Figures) {
        self.figures.set(figures);
    }

    pub(crate) fn set_standing(&self, standing: Standing) {
        self.standing.store(standing as u8, Ordering::Release); // partner: `standing`
    }

    pub fn set_cluster(&self, cluster: ClusterId) {
        self.cluster.store(cluster.0, Ordering::Relaxed);
    }

    /// Publishes the membership details without blocking. Returns false if a reader holds the lock; retry with the next
    /// batch.
    pub(crate) fn set_names(&self, cluster: ClusterId, names: Names) -> bool {
        self.set_cluster(cluster);
        let mut names = Arc::new(names);
        match self.names.try_lock() {
            Ok(mut held) => std::mem::swap(&mut *held, &mut names),
            Err(TryLockError::Poisoned(poisoned)) => std::mem::swap(&mut *poisoned.into_inner(), &mut names),
            Err(TryLockError::WouldBlock) => return false,
        }
        true
    }

    /// Sets only the pause flag, for use while the cluster is forming.
    pub fn set_paused(&self, is_paused: bool) {
        self.numbers.paused.set(is_paused);
    }

    /// Sets only the number of keys, for a node without a cluster, which has some if it was restored.
    pub(super) fn set_keys(&self, keys: u64) {
        self.figures.keys.set(keys);
    }

    /// Sets only the end of the replay, for a front end that runs without a replica.
    pub fn set_replayed_at(&self, index: Index) {
        self.numbers.replayed_at.set(Some(index));
    }

    pub(super) fn count_refused_message(&self) {
        self.refused_messages.fetch_add(1, Ordering::Relaxed);
    }

    /// The current membership details. Nothing is copied, allocated or freed under the lock, so a reader holds it only
    /// briefly.
    fn names(&self) -> Arc<Names> {
        Arc::clone(&self.lock())
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Arc<Names>> {
        // A panic under this lock cannot leave the value half written, because it is replaced in one assignment.
        self.names.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

/// Warns once sessions and leases take four fifths of the places at which leases are refused (C-392).
fn lease_limit_finding(SessionCounts { open, leases, named, .. }: SessionCounts) -> Option<Finding> {
    let limit = kv::limits::LEASE_PLACES_MAX as u64;
    let sessions = open.saturating_sub(leases);
    let leases = leases.saturating_sub(named);
    if sessions + leases < limit * 4 / 5 {
        return None;
    }
    let text = format!(
        "{leases} leases and {sessions} sessions are open; new leases are refused at {limit} together, and the writes of \
         new clients at {}",
        kv::limits::SESSIONS_MAX
    );
    Some(Finding::new(Kind::LeaseLimit, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn publishing_does_not_wait_for_readers() {
        let published = Published::new(Time(0));
        let set = || {
            published
                .set_names(ClusterId(1), Names { connected: vec![(NodeId(0), Incarnation(1))], ..Names::default() })
        };
        let reading = published.names();
        assert!(set(), "who reads holds no lock");
        assert!(
            reading.connected.is_empty() && published.names().connected == [(NodeId(0), Incarnation(1))],
            "and reads what was"
        );
        let taking_hold = published.lock();
        assert!(!set());
        drop(taking_hold);
        assert!(set());
    }

    #[test]
    fn a_follower_takes_log_time_from_each_new_entry() {
        let published = Published::new(Time(0));
        let later = Time(0) + Span::secs(3_600);
        published.set_log_time(Time(0), None, LogTime(1_000));
        published.set_log_time(later, None, LogTime(1_000));
        assert_eq!(published.log_time(later), LogTime(3_601_000));
        published.set_log_time(later, None, LogTime(1_005));
        assert_eq!(published.log_time(later), LogTime(1_005), "the next leader has not counted the idle hour");
    }

    #[test]
    fn reports_how_long_there_has_been_no_leader() {
        let published = Published::new(Time(0));
        published.set_names(ClusterId(1), Names::default());
        let led = Numbers { leader: Some(NodeId(0)), ..Numbers::default() };
        published.set_numbers(Time(0) + Span::secs(1), &led);
        assert_eq!(published.leader(), Some(NodeId(0)));
        assert!(published.notes(Time(0) + Span::secs(2)).is_empty());
        published.set_numbers(Time(0) + Span::secs(3), &Numbers::default());
        published.set_numbers(Time(0) + Span::secs(4), &Numbers::default());
        assert_eq!(published.leader(), None);
        assert_eq!(published.notes(Time(0) + Span::secs(5)), ["no leader for 2.0 s"]);
    }

    #[test]
    fn the_time_without_a_leader_begins_when_the_cluster_forms() {
        let published = Published::new(Time(0));
        let formed = Time(0) + Span::secs(60);
        published.set_numbers(formed, &Numbers::default());
        published.set_names(ClusterId(1), Names::default());
        published.set_numbers(formed + Span::secs(1), &Numbers::default());
        assert_eq!(published.leaderless_since(), Some(formed));
    }

    /// The readiness of a formed node that has published these numbers.
    fn said(numbers: &Numbers) -> Result<(), String> {
        let published = Published::new(Time(0));
        published.set_names(ClusterId(1), Names::default());
        published.set_numbers(Time(0), numbers);
        published.ready().map_err(|finding| finding.text)
    }

    #[test]
    fn ready_with_a_leader_and_nearly_all_commits_applied() {
        let most = limits::READY_BEHIND_ENTRIES_MAX;
        let good = Numbers {
            leader: Some(NodeId(1)),
            leader_commit: Some(Index(most + 7)),
            applied: Index(7),
            replayed_at: Some(Index(7)),
            ..Numbers::default()
        };
        assert_eq!(said(&good), Ok(()));
        let refused = |numbers: Numbers| said(&numbers).expect_err("not ready");
        assert_eq!(refused(Numbers { leader: None, ..good }), "no leader is known");
        let why = refused(Numbers { applied: Index(6), ..good });
        assert_eq!(why, format!("catching up: {} entries behind the leader", most + 1));
        let why = refused(Numbers { leader_commit: None, ..good });
        assert_eq!(why, "catching up: this node does not know yet how far behind it is");
        let why = refused(Numbers { needs_snapshot: true, applied: Index(most + 7), ..good });
        assert_eq!(why, "catching up: this node needs a snapshot from the leader");
        let leader = Numbers { role: Role::Leader, leader_commit: Some(Index(most + 8)), ..good };
        assert!(refused(leader).starts_with("catching up"), "a leader that restores is no exception");
    }

    #[test]
    fn not_ready_before_the_cluster_is_formed() {
        let published = Published::new(Time(0));
        assert_eq!(published.ready(), Err(Finding::new(Kind::NotFormed, published.why_not_formed())));
    }
}
