//! The Raft core: a state machine that makes several nodes agree on one log.
//!
//! One node is the *leader* of a numbered *term*. It appends each write to its log as an *entry*, and sends the entry
//! to the *followers*. An entry is *committed* once a majority has it on disk, and every node then applies it. If the
//! leader falls silent, a follower asks the others to elect it for the next term. They refuse a candidate whose log is
//! behind their own. Two majorities always share a node, so every new leader has every committed entry.
//!
//! The algorithm is Ongaro and Ousterhout's (2014; "paper" in comments), with additions from Ongaro's thesis.
//!
//! # Driving it
//!
//! A [`Raft`] has no clock, thread, socket or file. Its *driver* repeats three steps:
//!
//! 1. It passes in what has happened, with [`Raft::step`] and [`Raft::propose`]. These calls only change state.
//! 2. It calls [`Raft::ready`] once for all those inputs, and gets the work that follows from them as a [`Ready`].
//! 3. It does that work: it sends the messages, writes the [`Append`] to disk, and applies the committed entries.
//!
//! A node must not say what it could forget in a crash. A vote therefore travels inside the append, and the driver
//! sends it after the sync. A follower acknowledges entries only after [`Input::Persisted`] (C-7, C-10, C-11).
//!
//! # One election and one write
//!
//! This example drives three nodes by hand. Node 2 never gets its messages, because two of three are a majority.
//!
//! ```
//! use base::time::Time;
//! use protocol::message::{Envelope, Message};
//! use protocol::{EntryKind, NodeId, Term};
//! use raftkv_raft::{Append, Input, Proposal, Raft, Ready};
//! # use protocol::format::{ClusterIdentity, Member};
//! # use protocol::{ClusterId, Incarnation};
//! # use raftkv_raft::{Recovered, Settings, Tuning};
//! # fn new_node(id: u32) -> Raft {
//! #     let incarnation = |id: u32| Incarnation(u64::from(id) + 1);
//! #     let member = |id| Member {
//! #         id: NodeId(id),
//! #         incarnation: incarnation(id),
//! #         client_address: format!("db{id}:7400"),
//! #         peer_address: format!("db{id}:7401"),
//! #     };
//! #     let cluster = ClusterId(1);
//! #     let identity = ClusterIdentity { cluster, members: (0..3).map(member).collect() };
//! #     let tuning = Tuning::default();
//! #     let settings = Settings { id: NodeId(id), cluster, incarnation: incarnation(id), seed: 1, tuning };
//! #     let mut node = Raft::new(Time(0), settings, Recovered::empty(&identity));
//! #     (0..3).filter(|peer| *peer != id).for_each(|peer| node.step(Time(0), Input::Connected(NodeId(peer))));
//! #     node
//! # }
//!
//! // Three empty nodes that are connected with each other. Time stands still at node 0's first deadline.
//! let [mut zero, mut one, _two] = [0, 1, 2].map(new_node);
//! let now = zero.next_deadline();
//!
//! // One turn of a driver: an input goes in, and the work comes out.
//! let turn = |node: &mut Raft, input: Input| {
//!     let mut ready = Ready::default();
//!     node.step(now, input);
//!     node.ready(now, &mut ready);
//!     ready
//! };
//! // The network delivers the message for one node.
//! let sent_to = |id: u32, messages: &[Envelope]| {
//!     Input::Message(messages.iter().find(|envelope| envelope.to == NodeId(id)).unwrap().clone())
//! };
//! // The disk reports that an append is durable.
//! let synced = |append: &Append| Input::Persisted { sequence: append.sequence, queue_us: 0, sync_us: 0 };
//!
//! // Node 0 knows no leader when its timer expires. It first asks whether it could win, which changes no term.
//! let asked = turn(&mut zero, Input::Tick);
//! assert!(matches!(asked.messages[0].message, Message::PreVote { .. }));
//! let granted = turn(&mut one, sent_to(1, &asked.messages));
//!
//! // It could, so it votes for itself in term 1. Its requests wait in the append that stores this vote.
//! let campaign = turn(&mut zero, sent_to(0, &granted.messages));
//! assert!(campaign.messages.is_empty());
//! let own_vote = campaign.append.unwrap();
//! turn(&mut zero, synced(&own_vote));
//!
//! // Node 1 also stores its vote before it answers. Two votes elect node 0.
//! let vote = turn(&mut one, sent_to(1, &own_vote.waiting)).append.unwrap();
//! turn(&mut one, synced(&vote));
//! let elected = turn(&mut zero, sent_to(0, &vote.waiting));
//! assert!(zero.is_leader() && zero.term() == Term(1));
//!
//! // A new leader appends an empty entry. Once that is committed, so are all entries of earlier terms.
//! turn(&mut zero, synced(&elected.append.unwrap()));
//! let stored = turn(&mut one, sent_to(1, &elected.messages)).append.unwrap();
//! let acknowledged = turn(&mut one, synced(&stored));
//! let started = turn(&mut zero, sent_to(0, &acknowledged.messages));
//! assert_eq!(started.committed[0].header.kind, EntryKind::Noop);
//!
//! // A client writes. The leader's own sync and the followers' run at the same time.
//! let write = zero.propose(now, Proposal::own(EntryKind::Command, b"x = 1".to_vec())).unwrap();
//! let proposed = turn(&mut zero, Input::Tick);
//! let stored = turn(&mut one, sent_to(1, &proposed.messages)).append.unwrap();
//!
//! // One disk is no majority.
//! assert!(turn(&mut zero, synced(&proposed.append.unwrap())).committed.is_empty());
//!
//! // Two are. The driver applies the entry, reports that, and answers the client.
//! let acknowledged = turn(&mut one, synced(&stored));
//! let done = turn(&mut zero, sent_to(0, &acknowledged.messages));
//! assert_eq!(done.committed[0].body, &b"x = 1"[..]);
//! zero.applied(write.index);
//! ```
//!
//! The followers learn of the commit with the leader's next message. A read needs no entry: [`Input::Read`] yields the
//! index that the node must have applied before it answers. A follower gets that index from the leader.
//!
//! # Modules
//!
//! This file has the state, and dispatches the inputs. Read `ready`, `election`, `votes`, `replication` and `commit`
//! next. The rules that comments cite as C-7 are in the folders `contracts`, which `CONTRIBUTING.md` lists. T-29 names
//! a scenario in `tests/scripted`.
//!
//! | module | source | subject |
//! |---|---|---|
//! | `ready` | | The inputs and outputs, and what the driver must do with each. |
//! | `election` | paper 5.2; thesis 6.2, 9.6 | Timers, PreVote, campaigns, and a leader that has lost its majority. |
//! | `votes` | paper 5.2, 5.4.1; thesis 4.2.3 | One vote in each term, and the election restriction. |
//! | `replication`, `progress`, `log` | paper 5.3 | Sending and storing entries. |
//! | `commit`, `quorum` | paper 5.3, 5.4.2 | The commit rule, and the highest value that a majority has reached. |
//! | `snapshot` | paper 7 | Compaction, and followers that need a snapshot. |
//! | `membership` | thesis 4.1, 4.2 | Changes of one member at a time, and learners. |
//! | `transfer` | thesis 3.10 | Handing the leadership over. |
//! | `rounds`, `read_lease` | thesis 6.4 | Numbered heartbeats, which confirm reads. |
//! | `limits`, `memory_usage`, `random` | | Constants, and aids for tests. |
//!
//! Two folders hold what the paper lacks:
//!
//! | folder | subject |
//! |---|---|
//! | [`safety`] | Data directories that have lost entries, states that differ, and two voters that survive a failure. |
//! | `liveness` | Timers and windows for slow or full disks and for narrow links. Safety depends on none of it. |
//!
//! The core has no opinion on which voter should lead, or on when a learner should be promoted. Its driver reads
//! [`Raft::peers`], and calls [`Raft::transfer`], [`Raft::step_down`] or [`Raft::change`].
#![forbid(unsafe_code)]

mod commit;
mod election;
pub mod limits;
mod liveness;
mod log;
mod membership;
mod memory_usage;
mod progress;
pub mod quorum;
mod random;
mod read_lease;
mod ready;
mod replication;
mod rounds;
pub mod safety;
mod snapshot;
mod transfer;
mod votes;

use std::collections::{BTreeSet, VecDeque};

use base::time::{Span, Time};
use protocol::format::HardState;
use protocol::message::{Envelope, Message};
use protocol::{Entry, EntryId, Index, LogTime, NodeId, Position, Round, Term};

use election::Timers;
use liveness::space::Space;
use log::Log;
use membership::{Configurations, Pace};
use random::Random;
use read_lease::ReadLease;
use rounds::{Forwarded, LogClock, Reads};
use safety::digests::{Comparison, Digests, Exchange};
use safety::pair::{self, PairState};
use safety::rollbacks::{self, RefusedLeaders};
use safety::short_copy::{self, ShortCopy};
use snapshot::Snapshots;
use transfer::Transfer;

pub use liveness::lag::{Lag, Pauses};
pub use liveness::space::{PeerVolume, lacks_space, log_pause_max};
pub use liveness::syncs::LastSync;
pub use memory_usage::MemoryUsage;
pub use progress::Progress;
pub use ready::{
    Append, AppendSequence, ChangeRefused, FetchSnapshot, Input, Installed, LogReadRequest, LogReadResponse,
    LogReadResult, Proposal, ProposeError, ReadPurpose, ReadRefused, ReadState, Ready, Recovered, Settings, Stop,
    TermRun, Tuning,
};
pub use replication::AFTER_TRANSFER;
pub use snapshot::{HeldFor, Retention};

/// A message that would raise the term by more than this is dropped, so that no peer can exhaust the term numbers.
const TERM_JUMP_MAX: u64 = 1 << 32;
/// The appends after one with a hard state in which further messages may wait for that state to be durable (C-27).
const WAITING_APPENDS_MAX: u64 = 64;

#[derive(Clone, Debug)]
pub struct Raft {
    settings: Settings,
    /// The members. A change counts as soon as it is in the log, also before it is committed (thesis 4.1).
    membership: Configurations,
    /// Peers with an open connection.
    links: BTreeSet<NodeId>,
    role: Role,
    timers: Timers,
    random: Random,
    wall_clock: LogTime,
    /// Log time stands still whenever this node leads.
    is_log_time_stopped: bool,

    /// The current term and vote. It passes through the next two fields on its way to the disk.
    ///
    /// Invariant: the term never falls, and a term has one vote (paper section 5.2). That must hold across crashes, so
    /// no message that depends on either leaves before `durable_hard_state` has it (C-7).
    hard_state: HardState,
    /// The hard state most recently passed to the log writer in an append.
    handed_hard_state: HardState,
    /// The hard state that this node would find after a crash.
    durable_hard_state: HardState,
    /// The appends that carry a hard state and have not completed, oldest first.
    hard_states_in_flight: VecDeque<(AppendSequence, HardState)>,
    /// The number of the newest append. Appends complete in the order of their numbers.
    sequence: AppendSequence,
    log: Log,
    /// The highest index that is known to be durable on a majority. A start may find only an earlier one (C-284).
    ///
    /// Invariant: `applied <= delivered <= commit <= log.last()`, and no entry up to `commit` is ever replaced.
    /// `commit` may pass this node's durable index, because the other voters alone can be a majority.
    commit: Index,
    /// The highest commit index that any leader has sent. Unlike `commit`, it can be beyond this node's entries.
    heard_commit: Index,
    /// The last index that the driver has reported as applied.
    applied: Index,
    /// The last index that `ready` has returned for applying.
    delivered: Index,
    /// Entries to apply that were no longer in memory and have been read back from the log.
    fetched: VecDeque<Entry>,
    /// A read for `fetched` is in flight.
    fetching: bool,
    snapshots: Snapshots,
    /// The id of the latest ReadIndex request. Such an id is called a *context* (T-69).
    last_context: u64,
    campaigns: u64,

    // The state of the folder `safety`.
    digests: Digests,
    refusal: RefusedLeaders,
    /// `None` unless this node lacks entries that it may have acknowledged (C-280).
    short_copy: Option<ShortCopy>,
    pair: PairState,

    // The state of the folder `liveness`.
    space: Space,
    last_sync: LastSync,
    /// The next `ready` must have an append, even an empty one.
    wants_probe: bool,

    /// The messages that may leave with the next `ready`.
    outbox: Vec<Envelope>,
    /// The messages that may leave only once the hard state is durable. They travel inside the next append.
    waiting: Vec<Envelope>,
    /// Empty vectors, kept for reuse in later appends and messages.
    spare: Vec<Vec<Entry>>,
    reads_done: Vec<ReadState>,
    log_reads: Vec<LogReadRequest>,
    /// The violated invariant, if there was one. The node then sends and stores nothing more.
    stop: Option<Stop>,
}

/// A node's Raft role, with the state specific to that role.
#[derive(Clone, Debug)]
pub enum Role {
    /// Follows a leader, or waits for one.
    Follower(Follower),
    /// Runs a PreVote to find out whether it could win an election.
    PreCandidate(Campaign),
    /// Asks for votes.
    Candidate(Campaign),
    Leader(Leader),
}

#[derive(Clone, Debug, Default)]
pub struct Follower {
    leader: Option<NodeId>,
    /// When the last message from the leader arrived.
    contacted: Time,
    /// The highest index up to which this node's log is known to match the log of *this term's* leader (C-11).
    matched: Index,
    /// The commit index in the last non-heartbeat AppendEntries from this term's leader, or 0 before the first. Used
    /// for status reports.
    leader_commit: Index,
    /// The leader has compacted entries that this node lacks. Set by a snapshot offer, cleared by the next
    /// non-heartbeat AppendEntries.
    needs_snapshot: bool,
    round: Round,
    /// How long the leader has asked this node not to vote (for the read lease), in microseconds. 0 if it has not asked
    /// since the last reply.
    asked_span_us: u64,
    reject: Option<protocol::message::RejectHint>,
    reported_round: Round,
    reported_matched: Index,
    /// The next reply is sent even if it has no news.
    repeats_reply: bool,
    exchange: Exchange,
    /// The leader has sent TIMEOUT_NOW, and no AppendEntries since.
    has_timeout_now: bool,
    forwarded: Forwarded,
}

/// The votes received in a PreVote or an election.
#[derive(Clone, Debug)]
pub struct Campaign {
    answers: Vec<Answer>,
    /// In a PreVote: the answers in this node's election of the current term, if that has timed out. A slow voter's
    /// vote can still win it (C-16).
    votes: Vec<Answer>,
    /// When a candidate repeats its request to the voters that have not answered.
    ask_again: Time,
    /// The campaign is part of a leadership transfer (C-39).
    is_transfer: bool,
}

/// A voter's answer in a PreVote or an election.
#[derive(Clone, Copy, Debug)]
struct Answer {
    from: NodeId,
    is_granted: bool,
}

#[derive(Clone, Debug)]
pub struct Leader {
    peers: Vec<Progress>,
    /// The current round (C-12).
    round: Round,
    /// The last round that was started by the heartbeat timer.
    heartbeat_round: Round,
    /// The last round that goes to every follower. Later ones go to those that [are asked](Progress::is_asked).
    broadcast_round: Round,
    /// When the current round goes to every follower, unless it is confirmed before.
    broadcast_at: Time,
    /// The newest round that a majority had confirmed when the last heartbeat was sent.
    confirmed_round: Round,
    heartbeat_at: Time,
    /// The index of this term's no-op.
    term_start: Index,
    reads: Reads,
    /// See [`Raft::grant_reads_from`].
    reads_from: Index,
    read_lease: ReadLease,
    clock: LogClock,
    /// The index and size in bytes of each uncommitted entry.
    uncommitted: VecDeque<(Index, usize)>,
    uncommitted_bytes: usize,
    /// The latest comparison of state digests, in progress or finished.
    comparison: Option<Comparison>,
    /// The leadership transfer in progress.
    transfer: Option<Transfer>,
    pace: Pace,
    /// The voters that elected this leader.
    electors: Vec<NodeId>,
    /// A follower that holds more entries of this term than this leader does, which proves that the leader's log has
    /// lost entries (C-78).
    outrun_by: Option<NodeId>,
    /// No entries are sent until this index is durable: see [`rollbacks::withholds_entries`].
    withheld: Index,
}

impl Campaign {
    /// Starts a campaign with the answers that are already known.
    fn new(answers: Vec<Answer>) -> Self {
        Self { answers, votes: Vec::new(), ask_again: Time::NEVER, is_transfer: false }
    }

    /// Records a vote. Only the first answer of each node counts.
    fn answer(&mut self, from: NodeId, granted: bool) {
        if !self.has_answered(from) {
            self.answers.push(Answer { from, is_granted: granted });
        }
    }

    fn has_answered(&self, peer: NodeId) -> bool {
        self.answers.iter().any(|answer| answer.from == peer)
    }
}

impl Leader {
    fn new(now: Time, raft: &Raft) -> Self {
        let last = raft.log.last().index;
        Self {
            peers: Vec::new(),
            round: Round(0),
            heartbeat_round: Round(0),
            broadcast_round: Round(0),
            broadcast_at: Time::NEVER,
            confirmed_round: Round(0),
            heartbeat_at: now,
            term_start: last.next(),
            reads: Reads::default(),
            reads_from: Index(0),
            read_lease: ReadLease::NONE,
            clock: LogClock::new(
                now,
                raft.log.end().log_time,
                last == Index(0),
                raft.wall_clock,
                raft.settings.tuning.election_timeout_min,
            )
            .stopped(raft.is_log_time_stopped),
            uncommitted: VecDeque::new(),
            uncommitted_bytes: 0,
            comparison: None,
            transfer: None,
            pace: Pace::default(),
            electors: rollbacks::electors(raft),
            outrun_by: None,
            withheld: Index(0),
        }
    }

    /// The peers that count towards a majority.
    fn voters(&self) -> impl Iterator<Item = &Progress> {
        self.peers.iter().filter(|peer| peer.votes)
    }

    fn progress(&mut self, peer: NodeId) -> Option<&mut Progress> {
        self.peers.iter_mut().find(|progress| progress.id == peer)
    }
}

impl Raft {
    /// Creates a node from its recovered state. The node starts as a follower without a leader.
    ///
    /// Panics if the heartbeat interval is not below the election timeout, or if `recovered` is inconsistent.
    pub fn new(now: Time, settings: Settings, recovered: Recovered) -> Self {
        assert!(settings.tuning.heartbeat < settings.tuning.election_timeout_min, "heartbeats come before elections");
        let mut random = Random::new(settings.seed ^ u64::from(settings.id.0) << 32);
        let last_context = random.next();
        let applied = recovered.applied;
        let durable_hard_state = recovered.hard_state;
        let short_copy = ShortCopy::new(recovered.mark, recovered.last.id);
        let hard_state = raised(durable_hard_state, recovered.last.id.term, settings.id);
        let hard_state = short_copy.as_ref().map_or(hard_state, |copy| copy.raise(hard_state, settings.id));
        let configuration = recovered.configuration.clone();
        let changes = recovered.changes.clone();
        let growth = recovered.growth;
        let commit = recovered.commit.max(applied.id.index);
        let refusal = RefusedLeaders::new(recovered.is_refusing);
        let log = Log::new(recovered);
        assert_eq!(log.term_at(applied.id.index), Some(applied.id.term), "the state machine is at a place in the log");
        assert!(commit <= log.last().index, "what is committed is in the log");
        let applied = applied.id.index;
        let membership = Configurations::new(applied, configuration, changes, growth);
        // The previous process may have made a read lease promise just before it stopped (C-14).
        let promised_until = now + Span::micros(1).times(hard_state.lease_span_us);
        let mut raft = Self {
            membership,
            links: BTreeSet::new(),
            role: Role::Follower(Follower::of(None, now)),
            timers: Timers { election: now, booting: true, promised_until, ..Timers::default() },
            random,
            wall_clock: LogTime(0),
            is_log_time_stopped: false,
            hard_state,
            handed_hard_state: durable_hard_state,
            durable_hard_state,
            hard_states_in_flight: VecDeque::new(),
            sequence: AppendSequence(0),
            log,
            commit,
            heard_commit: Index(0),
            applied,
            delivered: applied,
            fetched: VecDeque::new(),
            fetching: false,
            snapshots: Snapshots::default(),
            last_context,
            campaigns: 0,
            digests: Digests::default(),
            refusal,
            short_copy,
            pair: PairState::NEW,
            space: Space::ENOUGH,
            last_sync: LastSync::default(),
            wants_probe: false,
            outbox: Vec::new(),
            waiting: Vec::new(),
            spare: Vec::new(),
            reads_done: Vec::new(),
            log_reads: Vec::new(),
            stop: None,
            settings,
        };
        raft.draw_election_timeout(now);
        raft.boot_early(now);
        raft
    }

    /// Processes one input. Call [`Raft::ready`] afterwards, once for any number of inputs.
    pub fn step(&mut self, now: Time, input: Input) {
        match input {
            Input::Tick => self.tick(now),
            Input::Message(envelope) => self.message(now, envelope),
            Input::Connected(peer) => self.connected(now, peer),
            Input::Disconnected(peer) => self.disconnected(now, peer),
            Input::Persisted { sequence, queue_us, sync_us } => self.persisted(now, sequence, queue_us, sync_us),
            Input::LogRead(read) => self.log_read(read),
            Input::Read { token } => self.read(token),
        }
    }

    /// Leader only: appends an entry. If the entry is committed, it later appears in [`Ready::committed`].
    pub fn propose(&mut self, now: Time, proposal: Proposal) -> Result<EntryId, ProposeError> {
        if self.is_leader() && !self.takes_entries() {
            return Err(ProposeError::Full);
        }
        self.append_as_leader(now, proposal)
    }

    /// Records that the state machine has applied all entries up to `index`.
    pub fn applied(&mut self, index: Index) {
        assert!(index >= self.applied && index <= self.delivered, "what was handed out is applied in order");
        self.applied = index;
    }

    /// Takes back committed entries of the last `ready` that were not applied. The next `ready` returns them again.
    pub fn postpone(&mut self, unapplied: &[Entry]) {
        for entry in unapplied.iter().rev() {
            assert!(
                entry.header.id.index == self.delivered && self.delivered > self.applied,
                "they are the last that were handed out"
            );
            if self.log.entry(self.delivered).is_none() {
                self.fetched.push_front(entry.clone());
            }
            self.delivered = self.delivered.previous();
        }
    }

    /// Sets the wall clock, in milliseconds since the Unix epoch. Only a cluster's first entry uses it (C-25).
    pub fn set_wall_clock(&mut self, wall_clock: LogTime) {
        self.wall_clock = wall_clock;
    }

    /// Clears `ready` and fills it with the work that follows from the inputs so far.
    ///
    /// Read the clock for `now` after receiving those inputs, because a follower's promise not to vote is timed from
    /// `now` (read lease, C-14).
    pub fn ready(&mut self, now: Time, ready: &mut Ready) {
        self.derive(now, ready, Raft::deliver);
    }

    /// Like [`Raft::ready`], but an up-to-date follower returns only its new entries, and holds the committed entries
    /// back for the next call. The driver can then start the disk write first, and apply the committed entries while
    /// the write runs, for 3 % more throughput. Returns true if committed entries were held back.
    #[must_use = "committed entries may wait for another call"]
    pub fn ready_append_first(&mut self, now: Time, ready: &mut Ready) -> bool {
        if self.is_leader() || !self.log.has_entries_for_disk() || self.commit > self.log.durable() {
            self.ready(now, ready);
            return false;
        }
        self.derive(now, ready, |_, _| {});
        self.delivered < self.commit
    }

    /// Like [`Raft::ready`], but returns no committed entries, for use while the state machine cannot apply any.
    /// Entries that are evicted from memory meanwhile are read back from the log later.
    pub fn ready_without_committed(&mut self, now: Time, ready: &mut Ready) {
        self.derive(now, ready, |_, _| {});
        self.log.trim(self.commit, self.settings.tuning.tail_bytes_max);
    }

    fn derive(&mut self, now: Time, ready: &mut Ready, deliver: fn(&mut Raft, &mut Vec<Entry>)) {
        ready.clear();
        if self.stop.is_none() {
            if pair::holds_ticket(self) {
                pair::use_ticket(self, now);
            }
            let compacted = self.compact(now);
            self.replicate(now);
            // TIMEOUT_NOW follows this batch's AppendEntries, because a later one would cancel it (C-39).
            self.send_timeout_now_if_due();
            self.forward_reads(now);
            // The append takes the messages that wait for the disk, so the steps that can add one come before it.
            ready.append = self.append(now, compacted);
            self.reply_to_leader(now);
            deliver(self, &mut ready.committed);
        }
        ready.stop.clone_from(&self.stop);
        if ready.stop.is_some() {
            ready.append = None;
            return;
        }
        ready.messages.append(&mut self.outbox);
        ready.reads.append(&mut self.reads_done);
        ready.read_log.append(&mut self.log_reads);
        ready.fetch_snapshot = self.take_fetch_request();
        self.trim_tail();
        self.settle_configurations();
    }

    /// Recycles the vector of an [`Append`] or a message after its entries have been written or sent. Calling this is
    /// optional: it only saves an allocation.
    pub fn recycle(&mut self, mut entries: Vec<Entry>) {
        entries.clear();
        let has_use = (1..=limits::RAFT_SPARE_ENTRIES_MAX).contains(&entries.capacity());
        if has_use && self.spare.len() < limits::RAFT_SPARE_VECTORS_MAX {
            self.spare.push(entries);
        }
    }

    /// Returns an empty vector for entries, recycled if one is available.
    pub fn spare(&mut self) -> Vec<Entry> {
        self.spare.pop().unwrap_or_default()
    }

    /// When [`Input::Tick`] is next due.
    pub fn next_deadline(&self) -> Time {
        let of_role = match &self.role {
            Role::Leader(_) => self.leader_deadline(),
            _ => self.election_deadline().min(self.forwarded_deadline()),
        };
        of_role.min(pair::next_deadline(self))
    }

    /// Leader: the current cluster time (C-25), which an entry appended now would carry.
    pub fn log_time(&self, now: Time) -> Option<LogTime> {
        match &self.role {
            Role::Leader(leader) => Some({ leader.clock }.advance(now)),
            _ => None,
        }
    }

    /// The log time of the last entry in the log.
    pub fn last_log_time(&self) -> LogTime {
        self.log.end().log_time
    }

    pub fn role(&self) -> &Role {
        &self.role
    }

    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// Leader: the progress of each other member. Empty on other nodes.
    #[inline]
    pub fn peers(&self) -> &[Progress] {
        match &self.role {
            Role::Leader(leader) => &leader.peers,
            _ => &[],
        }
    }

    /// Leader: the progress of one other member.
    #[inline]
    pub fn peer(&self, member: NodeId) -> Option<&Progress> {
        self.peers().iter().find(|peer| peer.id == member)
    }

    /// Whether the connection to a peer is open.
    pub fn is_connected(&self, peer: NodeId) -> bool {
        self.links.contains(&peer)
    }

    /// The leader, as far as this node knows.
    pub fn leader(&self) -> Option<NodeId> {
        match &self.role {
            Role::Leader(_) => Some(self.settings.id),
            Role::Follower(follower) => follower.leader,
            Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    pub fn term(&self) -> Term {
        self.hard_state.term
    }

    /// The current term and vote, which may not be durable yet.
    pub fn hard_state(&self) -> HardState {
        self.hard_state
    }

    fn is_hard_state_durable(&self) -> bool {
        self.durable_hard_state == self.hard_state
    }

    fn is_term_durable(&self) -> bool {
        self.durable_hard_state.term == self.hard_state.term
    }

    /// The highest index that this node knows to be committed.
    pub fn commit_index(&self) -> Index {
        self.commit
    }

    pub fn applied_index(&self) -> Index {
        self.applied
    }

    /// The last known commit index of this term's leader, for status reports. Heartbeats are ignored, as they may carry
    /// a lower index (C-12).
    pub fn leader_commit(&self) -> Option<Index> {
        match &self.role {
            Role::Leader(_) => Some(self.commit),
            Role::Follower(follower) if follower.leader_commit > Index(0) => Some(follower.leader_commit),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    /// The highest index that a leader has called committed, if this node has not committed it yet. It outlasts the
    /// leader.
    pub fn lacking_commit(&self) -> Option<Index> {
        if self.is_leader() || self.heard_commit <= self.commit {
            return None;
        }
        Some(self.heard_commit)
    }

    /// Leader: the index of the first entry of its term. A node that has applied that entry has applied everything
    /// earlier leaders committed.
    pub fn leads_from(&self) -> Option<Index> {
        match &self.role {
            Role::Leader(leader) => Some(leader.term_start),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    /// Whether this node needs a snapshot because the leader has compacted entries that it lacks.
    pub fn needs_snapshot(&self) -> bool {
        matches!(&self.role, Role::Follower(follower) if follower.needs_snapshot)
    }

    /// The last index that is durable on this node.
    pub fn durable_index(&self) -> Index {
        self.log.durable()
    }

    /// The last entry, durable or not.
    pub fn last(&self) -> EntryId {
        self.log.last()
    }

    /// The entry at `index`, if it is in memory.
    pub fn entry(&self, index: Index) -> Option<&Entry> {
        self.log.entry(index)
    }

    /// The term of the entry at `index`, or `None` if `index` is before the log's base or after its end.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.log.term_at(index)
    }

    /// The number of campaigns, including PreVotes, that this node has started.
    pub fn campaigns(&self) -> u64 {
        self.campaigns
    }

    fn tick(&mut self, now: Time) {
        match self.role {
            Role::Leader(_) => self.tick_leader(now),
            _ => self.tick_election(now),
        }
    }

    /// Applies the term rules (paper section 5.1), then dispatches the message by kind.
    fn message(&mut self, now: Time, envelope: Envelope) {
        let Envelope { incarnation, from, to, term, message, .. } = envelope;
        let own = self.hard_state.term;
        if to != self.settings.id || from == to || term.0 > own.0.saturating_add(TERM_JUMP_MAX) {
            return;
        }
        // Entries and vote requests are accepted from any node, but replies only from members (C-30).
        let is_answer = matches!(
            message,
            Message::PreVoteReply { .. } | Message::RequestVoteReply { .. } | Message::AppendReply(_)
        );
        if is_answer && !self.counts(from, incarnation) {
            return;
        }
        if let Message::PreVote { last } | Message::RequestVote { last, .. } = message {
            short_copy::note_last_entry(self, from, incarnation, last);
        }
        match message {
            // These two messages carry a prospective term, so they must not raise this node's term.
            Message::PreVote { last } => return self.asked_for_pre_vote(now, from, term, last),
            Message::PreVoteReply { granted: true } => return self.pre_vote_answered(now, from, term, true),
            // A node with a healthy leader refuses the vote and keeps its term (T-29).
            Message::RequestVote { transfer: false, .. } if term > own && self.is_loyal(now) => {
                return self.send(from, Message::RequestVoteReply { granted: false });
            }
            _ => {}
        }
        // Paper section 5.1: a higher term makes any node a follower. A message of a lower term is refused, and the
        // answer carries this node's term, so that a deposed leader or a late candidate steps down.
        if term > own {
            let leader = match message {
                Message::AppendEntries(_) | Message::InstallSnapshot(_) => Some(from),
                _ => None,
            };
            self.follow(now, term, leader);
        } else if term < own {
            return match message {
                Message::AppendEntries(_) | Message::InstallSnapshot(_) => self.send_newer_term(from),
                Message::RequestVote { .. } => self.send(from, Message::RequestVoteReply { granted: false }),
                Message::ReadIndex { context } => self.send(from, Message::ReadIndexReply { context, index: None }),
                _ => {}
            };
        }
        match message {
            Message::PreVote { .. } | Message::Format(_) | Message::Watched => {}
            Message::Forward { .. } | Message::ForwardReply { .. } => {}
            Message::TimeoutNow => self.timeout_now_received(from),
            Message::PreVoteReply { granted } => self.pre_vote_answered(now, from, term, granted),
            Message::RequestVote { last, transfer } => self.asked_for_vote(now, from, last, transfer),
            Message::RequestVoteReply { granted } => self.vote_answered(now, from, granted),
            Message::AppendEntries(append) => self.append_entries(now, from, append),
            Message::InstallSnapshot(offer) => self.snapshot_offered(now, from, offer),
            Message::AppendReply(reply) => self.append_answered(now, from, reply),
            Message::ReadIndex { context } => self.peer_asks_read_index(from, incarnation, context),
            Message::ReadIndexReply { context, index } => self.read_index_answered(from, context, index),
        }
    }

    fn persisted(&mut self, now: Time, sequence: AppendSequence, queue_us: u32, sync_us: u32) {
        assert!(sequence <= self.sequence, "only what was handed over completes");
        let durable_before = (self.durable_hard_state, self.log.durable());
        let was_storing_vote = self.is_storing_vote();
        while let Some((_, hard_state)) = self.hard_states_in_flight.pop_front_if(|(carried, _)| *carried <= sequence) {
            self.durable_hard_state = hard_state;
        }
        self.log.persisted(sequence, now);
        short_copy::end_restriction_if_reached(self);
        // An append that only carries messages needs no sync, and says nothing about the disk.
        if durable_before != (self.durable_hard_state, self.log.durable()) {
            self.last_sync = LastSync { sequence, queue_us, sync_us };
            self.timers.backoff.synced(now, Span::micros(sync_us.into()));
        }
        if was_storing_vote && !self.is_storing_vote() {
            self.vote_persisted(now);
        }
        self.commit_by_quorum();
    }

    /// Builds the next append from a changed hard state, the new entries, and the messages that wait for them to be
    /// durable.
    fn append(&mut self, now: Time, compacted: Option<Position>) -> Option<Append> {
        let changed = self.hard_state != self.handed_hard_state;
        if !changed && self.is_hard_state_durable() {
            self.outbox.append(&mut self.waiting);
        } else if !changed && self.appends_since_hard_state() >= WAITING_APPENDS_MAX {
            // The disk hangs or is full, which may last for ever. Requests are repeated, so their loss does no harm.
            self.waiting.clear();
        }
        let entries = self.log.has_entries_for_disk();
        let wants_probe = std::mem::take(&mut self.wants_probe);
        let refusal = self.refusal.take_change();
        let has_news = changed || entries || compacted.is_some() || refusal.is_some();
        if !has_news && self.waiting.is_empty() && !wants_probe {
            return None;
        }
        self.sequence.0 += 1;
        let sequence = self.sequence;
        let mut hard_state = None;
        if changed {
            hard_state = Some(self.hard_state);
            self.handed_hard_state = self.hard_state;
            self.hard_states_in_flight.push_back((sequence, self.hard_state));
        }
        let base = self.log.take_restart();
        let mut entries = self.spare();
        self.log.pass_to_disk(sequence, now, &mut entries);
        Some(Append {
            hard_state,
            base,
            level: self.configuration().level,
            entries,
            compact: base.or(compacted),
            refusal,
            waiting: std::mem::take(&mut self.waiting),
            ..Append::empty(sequence)
        })
    }

    /// The number of appends that follow the newest hard state, while that is not durable.
    fn appends_since_hard_state(&self) -> u64 {
        self.hard_states_in_flight.back().map_or(0, |(carried, _)| self.sequence.0 - carried.0)
    }

    /// Collects committed entries for applying. Entries that are no longer in memory are requested from the log first.
    fn deliver(&mut self, committed: &mut Vec<Entry>) {
        let mut bytes = 0;
        while self.delivered < self.commit {
            let next = self.delivered.next();
            let entry = match self.log.entry(next) {
                Some(entry) => entry.clone(),
                // A read also returns uncommitted entries, which a leader may have replaced since.
                None if self.fetched.front().is_some_and(|entry| self.log.id_at(next) == Some(entry.header.id)) => {
                    self.fetched.pop_front().expect("looked at")
                }
                None => {
                    if !self.fetching && bytes == 0 {
                        self.fetching = true;
                        self.request_log_read(ReadPurpose::Apply, next, self.settings.tuning.read_bytes_max, None);
                    }
                    return;
                }
            };
            bytes += 64 + entry.body.len();
            committed.push(entry);
            self.delivered = next;
            if bytes >= self.settings.tuning.read_bytes_max {
                return;
            }
        }
    }

    /// Takes the bounds of the entries in memory from `tuning`. What already exceeds them stays until it is used.
    pub fn limit_log(&mut self, tuning: &Tuning) {
        let own = &mut self.settings.tuning;
        own.tail_bytes_max = tuning.tail_bytes_max;
        own.uncommitted_bytes_max = tuning.uncommitted_bytes_max;
        own.inflight_bytes_max = tuning.inflight_bytes_max;
        own.append_bytes_max = tuning.append_bytes_max;
        own.read_bytes_max = tuning.read_bytes_max;
    }

    /// Evicts entries from memory. Entries that a follower still lacks are kept up to a size limit. Only a few other
    /// entries are kept, so that new ones reuse memory in the CPU cache. That saves a sixth of a put's CPU time, but a
    /// new leader must read from disk what a lagging follower needs.
    fn trim_tail(&mut self) {
        let bytes_max = self.settings.tuning.tail_bytes_max;
        self.log.trim(self.delivered, bytes_max);
        // Entries can arrive faster than they are applied, for example while the node replays its log. They are then
        // read back later.
        self.log.trim(self.commit, bytes_max + self.settings.tuning.read_bytes_max);
        // Keep the last entry that each follower has, because the next AppendEntries needs its chain value.
        let passed = self.peers().iter().map(|peer| Index(peer.matched.0.saturating_sub(1)));
        self.log.trim(passed.fold(self.applied, Index::min), bytes_max / limits::RAFT_TAIL_SPARE_SHARE);
    }

    fn old_entries_to_apply(&mut self, entries: Vec<Entry>) {
        // The first entry was committed when it was requested. If it differed, it would be requested for ever.
        if let Some(first) = entries.first().map(|entry| entry.header.id) {
            let known = self.log.id_at(first.index);
            assert!(known.is_none_or(|known| known == first), "what is applied is what is in the log");
        }
        self.fetching = false;
        self.fetched = entries.into();
        while self.fetched.front().is_some_and(|entry| entry.header.id.index <= self.delivered) {
            self.fetched.pop_front();
        }
    }

    /// Sends a message in the current term. The message must depend on no durable state except the term. If the term is
    /// not durable yet, the message waits for the append that stores it.
    fn send(&mut self, to: NodeId, message: Message) {
        let envelope = self.envelope(to, self.hard_state.term, message);
        if self.is_term_durable() {
            self.outbox.push(envelope);
        } else {
            self.waiting.push(envelope);
        }
    }

    /// Sends a PreVote or its grant, which carry a prospective term instead of the current one.
    fn send_in_term(&mut self, to: NodeId, term: Term, message: Message) {
        let envelope = self.envelope(to, term, message);
        self.outbox.push(envelope);
    }

    /// Sends a message that depends on the vote. The message waits for the append that makes the vote durable.
    fn send_when_durable(&mut self, to: NodeId, message: Message) {
        let envelope = self.envelope(to, self.hard_state.term, message);
        self.waiting.push(envelope);
    }

    fn envelope(&self, to: NodeId, term: Term, message: Message) -> Envelope {
        debug_assert_ne!(to, self.settings.id, "a node says nothing to itself");
        let Settings { cluster, incarnation, id, .. } = self.settings;
        Envelope { cluster, incarnation, from: id, to, term, message }
    }

    /// Stops the node after an invariant violation. No further output is produced, and the process exits with code 70.
    fn halt(&mut self, what: String) {
        let role = match self.role {
            Role::Follower(_) if self.is_voter() => "Follower",
            Role::Follower(_) => "Learner",
            Role::PreCandidate(_) | Role::Candidate(_) => "Candidate",
            Role::Leader(_) => "Leader",
        };
        let state = format!(
            "{what}; node {} in term {} votes {:?}, last {:?}, durable {}, commit {}, applied {}, role {role}",
            self.settings.id,
            self.hard_state.term,
            self.hard_state.vote,
            self.log.last(),
            self.log.durable(),
            self.commit,
            self.applied
        );
        self.stop.get_or_insert(Stop(state));
    }
}

/// Raises the stored term to `last`, the term of the last log entry. This is needed after a crash between syncing a
/// snapshot and syncing its term. The higher term is safe, because the node has sent no message in it. The node also
/// records a vote for itself, which prevents it from voting for another node in that term. That blocks no election,
/// because the term already had a leader.
fn raised(hard_state: HardState, last: Term, own: NodeId) -> HardState {
    if hard_state.term >= last {
        return hard_state;
    }
    HardState { term: last, vote: Some(own), ..hard_state }
}
