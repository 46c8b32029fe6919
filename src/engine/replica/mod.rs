//! The replica: Raft, the state machine and the pending requests, combined in one deterministic component.
//!
//! The replica has no clock, thread, socket or file. `step` accepts an input, and `effects` returns the work that results. One batch of
//! inputs becomes one append, at most one AppendEntries per peer and one batch of replies per io loop. The simulator drives the same
//! struct as the server.
//!
//! ```text
//!  io loops --Request--> +---------------------------------------------+ --Completion--> io loops
//!  peers ---Envelope---> |  formation: until the identity is durable   | --Envelope----> peers
//!  wal ----Persisted---> |  raft + kv::Store + pending, waiting, reads,| --Append------> wal
//!  bulk -----LogRead---> |  views                                      | --ReadLog-----> bulk worker
//!                        +---------------------------------------------+ published: any thread
//! ```
//!
//! Backpressure (C-26): when Raft has reached its limit of uncommitted bytes, a write waits outside the log. The write keeps its credit,
//! and its deadline still applies. [`Published::paused`] makes the io loops stop reading from clients at once; without the flag they
//! would stop when they run out of credits. The write is proposed as soon as an entry commits. It is answered "not executed" at its
//! deadline or when this node loses leadership. Other writes wait briefly to be proposed together (`group_commit.rs`).
#![forbid(unsafe_code)]

mod access;
mod apply;
mod capacity;
mod clock;
mod credential;
mod digests;
mod disk_probes;
mod effects;
mod enrolment;
mod expiry;
mod feature_level;
mod formation;
mod group_commit;
mod growth;
mod lease_renewals;
mod member_calls;
mod members;
mod memory;
mod messages;
mod pending;
#[cfg(debug_assertions)]
mod planted_bugs;
mod published;
mod published_archive;
mod published_history;
mod read_lease;
pub mod readiness;
mod reads;
mod recent_changes;
mod reclaim;
mod refusal;
mod relay;
mod requests;
mod retention;
mod roster;
mod session_offers;
mod snapshot_schedule;
mod snapshot_size;
mod snapshots;
mod stale_disks;
mod stalls;
mod start_records;
mod transfer;
mod trimming;
mod views;
mod volumes;
mod vote_replies;
mod waiting;
mod waits;

use std::sync::Arc;

use protocol::format::{ClusterIdentity, Hello};
use protocol::message::{Envelope, Message};
use protocol::roster::Membership;
use protocol::{ClusterId, Entry, EntryId, Incarnation, LogTime, NodeId, Position};

pub use access::KnownUsers;
pub use apply::replay;
pub use clock::as_of;
pub use credential::Credential;
pub use digests::PublishedDigests;
pub use effects::{
    Called, Change, Completion, ConditionChange, ConnectionId, Effect, Effects, FetchSnapshot, Input, Mark,
    MemberChange, NotChanged, NotLed, NotTaken, Recovered, ReplyTo, Request, Seen, Settings, SnapshotFile, SpaceLimits,
    Stop, TakeSnapshot, WriteResult,
};
pub use enrolment::{Enrolment, InitialFlags, Intent, Token};
pub use formation::Waiting as WaitingNode;
pub use members::changed;
pub use memory::{MemoryCounts, ProcessMemory};
pub use messages::{Control, PeerMessage};
pub use published::{Published, Standing, StateSize};
pub use read_lease::{ReadLease, ReadsBy};
pub use recent_changes::RecentChanges;
pub use refusal::Refusal;
pub use retention::Retention;
pub use roster::{awaits_promotion, is_listed_as_learner, peer_addresses};
pub use stale_disks::REMOVED_FOR_DEPLOYERS;
pub use waits::{Wait, Waits};

use base::time::Time;
use kv::{provisional, Store};
use raft::Raft;

use crate::limits;
use capacity::OwnCapacity;
use clock::Clock;
use expiry::ExpirySchedule;
pub(crate) use formation::{advertised, is_known_by_url};
use formation::{Formation, Sender};
pub use group_commit::Hold;
pub(crate) use growth::reads_values;
use lease_renewals::LeaseRenewals;
use member_calls::MemberCalls;
use members::MembershipChanges;
use memory::Memory;
use pending::{Pending, Release};
pub(crate) use published::{Names, Numbers};
use reads::Reads;
use recent_changes::WatchState;
use reclaim::Reclaim;
use relay::Relay;
use snapshots::Snapshots;
use transfer::Transfer;
use trimming::Trimming;
use views::Views;
use vote_replies::VoteReplies;
use waiting::WaitingWrites;

/// The sequence number of the append that stores the cluster identity. Raft's own appends start above it.
const IDENTITY_SEQUENCE: raft::AppendSequence = raft::AppendSequence(0);

/// One node's Raft instance, state machine and pending requests.
pub struct Replica {
    settings: Settings,
    formation: Formation,
    phase: Phase,
    vote_replies: VoteReplies,
    /// The initial log and snapshot of a restored node whose cluster is not formed yet.
    beginning: Option<(raft::Recovered, SnapshotFile)>,
    store: Store,
    pending: Pending,
    waiting: WaitingWrites,
    relay: Relay,
    /// The growth of the entries that are in the log, and not applied.
    unapplied: growth::InFlight,
    reads: Reads,
    reads_by: ReadsBy,
    founded: read_lease::Founded,
    views: Views,
    snapshots: Snapshots,
    reclaim: Reclaim,
    capacity: OwnCapacity,
    memory: Memory,
    stalls: stalls::Stalls,
    volumes: volumes::Volumes,
    replay: readiness::Replay,
    transfer: Option<Transfer>,
    membership_changes: MembershipChanges,
    member_calls: MemberCalls,
    /// Schedules the removal of expired keys and leases.
    expiry: ExpirySchedule,
    trimming: Trimming,
    /// Lease renewals that clients have requested.
    lease_renewals: LeaseRenewals,
    /// The users that were published last.
    known_users: KnownUsers,
    /// The last entry that this node has appended as the leader and that may change a password.
    password_change: Option<EntryId>,
    /// Recent key changes and the io loops that watch them.
    watching: WatchState,
    /// The node is shutting down and no longer accepts a leadership transfer.
    is_stopping: bool,
    /// The operator has forbidden raising the feature level (`cluster-level = hold`).
    is_level_held: bool,
    /// As the leader, this node raises the feature level as soon as all members support it.
    is_newest_level_wanted: bool,
    /// The number of entries between two digest comparisons.
    digest_interval: u64,
    /// The time of the last call to [`Replica::effects`].
    last_turn: Time,
    /// The leader as of the last call to [`Replica::effects`].
    leader: Option<NodeId>,
    clock: Clock,
    published: Arc<Published>,
    /// Membership details or findings have changed since they were last published.
    names_changed: bool,
    /// Effects produced by `step`, which the next call to `effects` returns.
    outbox: Effects,
    /// Reused from batch to batch.
    ready: raft::Ready,
    scratch: Scratch,
}

enum Phase {
    /// The cluster identity is not durable yet. There is no Raft instance, and no request is served.
    Forming,
    /// A member of a cluster.
    Member(Box<Raft>),
}

/// Scratch vectors, reused to avoid allocations.
#[derive(Debug, Default)]
struct Scratch {
    tokens: Vec<u64>,
    ends: Vec<Release>,
    expired: Vec<ReplyTo>,
    refused: Vec<reads::Refused>,
    granted: Vec<(reads::Reader, protocol::Index)>,
    /// Credits to return, by io loop.
    credits: Vec<u32>,
}

impl Replica {
    /// Creates a replica from the state recovered from disk. Call [`Replica::effects`] before the first input, because there may already be effects.
    pub fn new(now: Time, settings: Settings, recovered: Recovered, store: Store) -> Self {
        assert_ne!(settings.incarnation, Incarnation(0), "the incarnation is durable before there is a replica (C-17)");
        let formation = Formation::new(now, &settings, recovered.identity.clone());
        let mut replica = Self {
            formation,
            phase: Phase::Forming,
            vote_replies: VoteReplies::default(),
            beginning: None,
            store,
            pending: Pending::new(),
            waiting: WaitingWrites::default(),
            relay: Relay::new(settings.boot, settings.budgets.relayed),
            unapplied: growth::InFlight::default(),
            reads: Reads::default(),
            reads_by: ReadsBy::Round,
            founded: read_lease::Founded::No,
            views: Views::default(),
            snapshots: Snapshots::default(),
            reclaim: Reclaim::default(),
            capacity: OwnCapacity::default(),
            memory: Memory::new(now, &settings.budgets),
            stalls: stalls::Stalls::new(now),
            volumes: volumes::Volumes::default(),
            replay: readiness::Replay::default(),
            transfer: None,
            membership_changes: MembershipChanges::default(),
            member_calls: MemberCalls::new(settings.boot),
            expiry: ExpirySchedule::default(),
            trimming: Trimming::default(),
            lease_renewals: LeaseRenewals::default(),
            known_users: KnownUsers::default(),
            password_change: None,
            watching: WatchState::default(),
            is_stopping: false,
            is_level_held: false,
            is_newest_level_wanted: false,
            digest_interval: limits::DIGEST_INTERVAL,
            last_turn: now,
            leader: None,
            clock: Clock::default(),
            published: Arc::new(Published::new(now)),
            names_changed: true,
            outbox: Effects::default(),
            ready: raft::Ready::default(),
            scratch: Scratch::default(),
            settings,
        };
        match recovered.identity {
            Some(identity) => {
                replica.join(now, &identity, recovered.log, recovered.snapshot);
                if let Phase::Member(raft) = &replica.phase {
                    replica.formation.set_configuration(raft.configuration(), raft.committed_configuration());
                }
                replica.outbox.warnings.extend(replica.formation.flag_warnings());
                if replica.formation.has_moved() {
                    replica.membership_changes.move_attempts = limits::MOVE_ATTEMPTS_MAX;
                }
            }
            None => replica.beginning = recovered.snapshot.map(|file| (recovered.log, file)),
        }
        replica.predict_users(recovered.predicted_users);
        replica.outbox.members = Some(replica.formation.places());
        replica.memory.readings.store = replica.store.memory();
        // Clients may ask before the first batch, and must not find a node without a cluster and a log then (C-177).
        replica.publish(now);
        replica
    }

    /// The HELLO that this node sends first on a peer connection.
    pub fn hello(&self) -> Hello {
        let mut hello = self.formation.hello();
        if let Some(raft) = self.raft() {
            (hello.life.term, hello.life.durable) = (raft.term(), raft.durable_index());
        }
        hello
    }

    /// The HELLO for a member that this node dials. This HELLO also lists the members, so that initial members that restart with empty data
    /// directories can detect that their cluster already exists (C-40).
    pub fn hello_to(&self, node: NodeId) -> Hello {
        let mut hello = self.hello();
        self.formation.address(&mut hello, node, self.raft().and_then(Raft::leader));
        hello
    }

    /// Records the HELLO of a node that has dialled this node, whether or not the caller is admitted.
    pub fn called(&mut self, now: Time, hello: &Hello) {
        self.names_changed |= self.formation.called(now, hello, &mut self.outbox);
        self.withdraw_if_stopped(now);
    }

    /// A node that serves no clients must not lead, or it would keep the others from serving (C-135).
    fn withdraw_if_stopped(&mut self, now: Time) {
        if let (Phase::Member(raft), true) = (&mut self.phase, self.formation.is_second_cluster()) {
            raft.withdraw(now);
        }
    }

    /// Whether `node` is a member with this incarnation, as far as this node knows.
    pub fn is_member(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.formation.configuration().names(node, incarnation)
    }

    /// The addresses whose hosts the certificate of a HELLO's sender may cover in place of the one that it names. A
    /// member whose address was mistyped in an update would otherwise never hear of the correction (C-122).
    pub fn known_addresses(&self, hello: &Hello) -> Vec<&String> {
        self.formation.known_addresses(hello)
    }

    /// Whether this node has an unsent vote reply for the connecting node's id, but for a different disk id. Admitting the connection would
    /// deliver the vote to a process with a different log (C-31).
    pub fn has_vote_for_other_disk(&self, hello: &Hello) -> bool {
        self.vote_replies.has_vote_for_other_disk(hello.node, hello.incarnation)
    }

    /// Whether this node is a voter in a committed configuration, so that its admission cannot be undone.
    pub fn is_committed_voter(&self) -> bool {
        let configuration = self.formation.configuration();
        let Settings { id, incarnation, .. } = self.settings;
        self.formation.is_settled() && configuration.is_voter(id) && configuration.names(id, incarnation)
    }

    /// Sets the wall clock, once per batch. Log time uses the wall clock only for a cluster's first entry (C-25).
    pub fn set_wall_clock(&mut self, now: Time, wall_clock: LogTime) {
        self.clock.set(now, wall_clock);
        if let Phase::Member(raft) = &mut self.phase {
            raft.set_wall_clock(wall_clock);
        }
    }

    /// Processes one input. Call [`Replica::effects`] after each batch of inputs.
    pub fn step(&mut self, now: Time, input: Input) {
        match input {
            Input::Tick => self.tick(now),
            Input::Peer(envelope) => self.peer(now, envelope),
            Input::Control { from, message } => match message {
                Control::Start(report) => self.start_reported(from, report),
                Control::Memory(report) => self.memory_reported(from, report),
                Control::Disk(report, probing) => self.disk_reported(now, from, report, probing),
                Control::Member(message) => self.member_message(now, from, message),
            },
            Input::Connected(hello) => self.connected(now, &hello),
            Input::Dialled { node, address } => self.formation.dialled(node, address),
            Input::ClusterAnswered { cluster, address } => self.formation.cluster_answered(now, cluster, address),
            Input::Disconnected(node) => self.disconnected(now, node),
            Input::Refused { hello, text } => self.refused(now, &hello, text),
            Input::TurnedAway { by, reason, text } => {
                let refusal = refusal::ReceivedRefusal::decode(text.clone());
                self.stop_if_unfit(reason, &refusal);
                self.names_changed |= self.formation.turned_away(by, refusal);
                self.outbox.warnings.push(text);
                self.outbox.warnings.extend(self.formation.replaced_cluster());
            }
            Input::Reached(hello) => self.formation.reached(&hello),
            Input::Probed { reached, unreached } => {
                self.formation.confirm_addresses(&reached);
                self.names_changed |= self.formation.set_unreached(unreached);
            }
            Input::Answered(hello) => self.names_changed |= self.formation.answered(now, &hello),
            Input::Request(request) => self.request(now, request),
            Input::Persisted { sequence, queue_us, sync_us } => match &mut self.phase {
                Phase::Member(raft) => {
                    self.vote_replies.persisted(sequence);
                    self.stalls.persisted(now, sequence, raft);
                    raft.step(now, raft::Input::Persisted { sequence, queue_us, sync_us });
                }
                Phase::Forming => self.identity_stored(now),
            },
            Input::LogRead(read) => {
                if let Phase::Member(raft) = &mut self.phase {
                    raft.step(now, raft::Input::LogRead(read));
                }
            }
            Input::SnapshotTaken(result) => self.snapshot_taken(now, result),
            Input::SnapshotFetched(result) => self.snapshot_fetched(now, result),
            Input::FetchOvertaken => self.fetch_overtaken(now),
            Input::SnapshotStored => self.snapshot_stored(),
            Input::SnapshotRefuted(from) => self.snapshot_refuted(now, from),
            Input::SnapshotDamaged { last, why } => self.snapshot_damaged(last, &why),
            Input::Capacity(capacity) => self.set_disk_capacity(capacity),
            Input::SpaceLimits(limits) => self.set_space_limits(limits),
            Input::VolumesRemembered(volumes) => self.volumes.remember(volumes),
            Input::SnapshotServed { to, last } => {
                self.clock.is_wanted = true;
                if let Phase::Member(raft) = &mut self.phase {
                    raft.snapshot_served(now, to, last);
                }
            }
        }
    }

    /// Records that more bytes have arrived from a peer, but that the frame which begins with `bytes` is still
    /// incomplete (C-12).
    pub fn receiving(&mut self, now: Time, from: NodeId, bytes: &[u8]) {
        let (Phase::Member(raft), Some((kind, cluster, term))) = (&mut self.phase, Envelope::peek(bytes)) else {
            return;
        };
        if cluster != self.formation.cluster() || !self.formation.has_member(from) {
            return;
        }
        match kind {
            protocol::Kind::AppendEntries => raft.append_arriving(now, from, term),
            protocol::Kind::Forward => raft.forward_arriving(now, from, term),
            _ => {}
        }
    }

    /// Clears `effects` and fills it with the work that results from the inputs so far. Call again while `more` is set.
    ///
    /// `now` must be read after all messages so far were received (C-14).
    pub fn effects(&mut self, now: Time, effects: &mut Effects) {
        effects.deliver(|_| ());
        self.last_turn = now;
        self.propose_renewals(now);
        self.admit_forwarded(now);
        self.send_relayed(now);
        std::mem::swap(effects, &mut self.outbox);
        if matches!(self.phase, Phase::Forming) {
            self.names_changed |= self.formation.unblock_if_due(now);
            effects.notices.extend(self.formation.report_if_due(now));
            self.try_to_form(now, effects);
            self.advance_calls(now);
            self.take_answers(effects);
        } else {
            self.manage_memory(now, effects);
            self.update_capacity(now, effects);
            self.propose_delayed(now);
            self.propose_waiting(now);
            self.waiting.group_commit.close(now);
            self.ask_reads(now);
            self.renew_read_lease();
            self.watch_disk(now, effects);
            self.take_ready(now, effects);
            self.take_snapshot_if_due(now, effects);
            self.settle_leadership(now, effects);
            self.settle_transfer(now, effects);
            self.maintain_members(now, effects);
            self.check_starts(effects);
            effects.more |= self.remove_expired_if_due(now);
            effects.more |= self.raise_level_if_due(now);
            effects.more |= self.date_history_if_due(now);
            self.trim_history_if_due(now, effects);
            self.answer_reads(now, effects);
            self.announce_watches(effects);
        }
        self.answer_relayed(now, effects);
        self.reclaim.poll(now, &mut self.store);
        self.formation.give(now, &mut effects.messages);
        effects.seen = self.formation.take_seen();
        effects.enrolment = self.formation.take_enrolment();
        self.return_credits(effects);
        self.publish_read_lease(effects);
        self.publish(now);
        effects.more |= self.names_changed;
    }

    /// Returns the entry vector of an append or a message for reuse, once its entries are written or sent
    /// ([`Raft::recycle`](raft::Raft::recycle)).
    pub fn recycle(&mut self, entries: Vec<Entry>) {
        if let Phase::Member(raft) = &mut self.phase {
            raft.recycle(entries);
        }
    }

    /// An empty vector for the entries of an incoming message. Reuses a returned vector if there is one.
    pub fn spare(&mut self) -> Vec<Entry> {
        match &mut self.phase {
            Phase::Member(raft) => raft.spare(),
            Phase::Forming => Vec::new(),
        }
    }

    /// The latest time at which the caller must deliver [`Input::Tick`].
    pub fn next_deadline(&self) -> Time {
        let raft = match &self.phase {
            Phase::Member(raft) => raft.next_deadline().min(self.memory.next_deadline()),
            Phase::Forming => Time::NEVER,
        };
        let others = [
            self.raft().map_or(Time::NEVER, |raft| self.stalls.next_deadline(raft)),
            self.formation.next_deadline(),
            self.pending.next_deadline(),
            self.waiting.next_deadline(),
            self.relay.next_deadline(),
            self.member_calls.next_deadline(),
            self.reads.next_deadline(),
            self.views.next_deadline(),
            self.snapshots.next_deadline(),
            self.reclaim.next_deadline(),
            self.expiry.next,
            self.trimming.next,
            self.capacity.next_deadline(),
            self.lease_renewals.next_deadline(),
            self.transfer.map_or(Time::NEVER, |transfer| transfer.until),
        ];
        others.into_iter().fold(raft, Time::min)
    }

    /// Whether there are writes that were not proposed yet.
    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// The state that any thread may read.
    pub fn published(&self) -> Arc<Published> {
        self.published.clone()
    }

    /// The Raft instance, or `None` while the cluster is forming. For tests and the simulator's oracle.
    pub fn raft(&self) -> Option<&Raft> {
        match &self.phase {
            Phase::Member(raft) => Some(raft),
            Phase::Forming => None,
        }
    }

    /// The state machine. For tests and for code that needs its readers.
    pub fn store(&self) -> &Store {
        &self.store
    }

    fn peer(&mut self, now: Time, mut envelope: Envelope) {
        if let Message::Format(identity) = &envelope.message {
            if self.formation.identity().is_none() {
                return self.offered(now, &envelope, identity);
            }
        }
        self.filter_promise(&mut envelope);
        let sender = self.formation.sender(&envelope);
        let Phase::Member(raft) = &mut self.phase else { return };
        match sender {
            Sender::Foreign => return self.published.count_refused_message(),
            Sender::NewMember => {
                raft.step(now, raft::Input::Connected(envelope.from));
                // A request for a promise shows the new member that this cluster uses read leases.
                if raft.is_leader() {
                    self.published.read_lease.want();
                }
            }
            Sender::Member => {}
        }
        if self.intercept_other_history(now, &envelope) {
            return;
        }
        let Phase::Member(raft) = &mut self.phase else { return };
        self.vote_replies.received(&envelope);
        match envelope.message {
            Message::Format(_) => {}
            Message::Watched => {
                self.record();
                self.store.record_values();
            }
            Message::Forward { number, write } => {
                raft.forward_arriving(now, envelope.from, envelope.term);
                self.forwarded(now, envelope.from, envelope.term, number, write);
            }
            Message::ForwardReply { number, verdict: result } => {
                self.relay.record_result(now, envelope.from, number, result)
            }
            Message::TimeoutNow if self.is_stopping => {}
            _ => raft.step(now, raft::Input::Message(envelope)),
        }
    }

    fn connected(&mut self, now: Time, hello: &Hello) {
        let node = hello.node;
        self.disconnected(now, node);
        self.relay.connected(node);
        if let Err(refusal) = self.formation.admit(hello) {
            // The peer was admitted before this node received its cluster identity.
            self.outbox.disconnect.push(node);
            return self.refused(now, hello, refusal.text_for(hello));
        }
        self.formation.connected(now, hello);
        self.report_memory_to(node);
        self.clock.is_wanted = true;
        self.names_changed = true;
        self.report_disk_to(node);
        if let (Phase::Member(raft), true) = (&mut self.phase, self.formation.has_member(node)) {
            raft.step(now, raft::Input::Connected(node));
        }
    }

    fn disconnected(&mut self, now: Time, node: NodeId) {
        self.watching.notified.remove(&node);
        self.relay.disconnected(node);
        self.stalls.disconnected(node);
        self.member_calls.disconnected(node, self.settings.id);
        let was_member = self.formation.has_member(node);
        if !self.formation.disconnected(node) {
            return;
        }
        self.names_changed = true;
        if let (Phase::Member(raft), true) = (&mut self.phase, was_member) {
            raft.step(now, raft::Input::Disconnected(node));
        }
    }

    fn refused(&mut self, now: Time, hello: &Hello, mut text: String) {
        if let Some(way_out) = self.formation.note_outdated(hello) {
            text = format!("{text}. {way_out}");
        }
        self.names_changed |= self.formation.refused(now, hello, text.clone());
        self.outbox.warnings.push(text);
        self.report_refused(hello);
        self.announce_replacement(now, hello.node);
    }

    /// Handles a cluster identity received from a peer while this node has none.
    fn offered(&mut self, now: Time, envelope: &Envelope, identity: &ClusterIdentity) {
        match self.formation.offered(envelope, identity) {
            Ok(identity) => self.store_identity(now, identity),
            Err(why) => {
                self.published.count_refused_message();
                self.outbox
                    .warnings
                    .push(format!("ignored the cluster identity sent by node {}: {why}", envelope.from));
            }
        }
    }

    fn try_to_form(&mut self, now: Time, effects: &mut Effects) {
        let Settings { cluster_if_formed, seed, .. } = self.settings;
        let draw = |file: &SnapshotFile| {
            provisional::draw(cluster_if_formed, file.position.log_time, self.clock.wall(now), seed)
        };
        let drawn = self.beginning.as_ref().map(|(_, file)| draw(file));
        if let Some(identity) = self.formation.create(drawn) {
            self.store_identity(now, identity);
            std::mem::swap(&mut effects.append, &mut self.outbox.append);
            effects.members = self.outbox.members.take();
            effects.disconnect.append(&mut self.outbox.disconnect);
            effects.warnings.append(&mut self.outbox.warnings);
        }
    }

    /// Writes the chosen cluster identity to disk. Messages that depend on the identity wait until it is durable (C-10, C-17).
    fn store_identity(&mut self, now: Time, identity: ClusterIdentity) {
        for (hello, refusal) in self.formation.non_members() {
            self.outbox.disconnect.push(hello.node);
            self.refused(now, &hello, refusal.text_for(&hello));
        }
        self.outbox.members = Some(self.formation.places());
        self.outbox.append = Some(raft::Append {
            base: self.beginning.as_ref().map(|(_, file)| self.first_position(file, &identity)),
            identity: Some(identity),
            waiting: self.formation.announcement(now),
            ..raft::Append::empty(IDENTITY_SEQUENCE)
        });
        self.names_changed = true;
    }

    /// Makes this node a member, once the cluster identity is durable.
    fn identity_stored(&mut self, now: Time) {
        let identity = self.formation.stored().clone();
        let (log, newest) = match self.beginning.take() {
            Some((log, file)) => {
                let configuration = Arc::new(Membership::of(&identity));
                let base = self.first_position(&file, &identity);
                self.store.begin_at(base.id.index, base.log_time);
                // A snapshot with a provisional position is never offered to peers.
                let newest = Some(file).filter(|file| file.position == base);
                (raft::Recovered { configuration, applied: base, base, last: base, ..log }, newest)
            }
            None => (raft::Recovered::empty(&identity), None),
        };
        self.join(now, &identity, log, newest);
        self.enable_founder_leases(&identity);
        let ids: Vec<NodeId> = self.formation.connected_ids().collect();
        for id in ids.into_iter().filter(|id| self.formation.has_member(*id)) {
            if let Phase::Member(raft) = &mut self.phase {
                raft.step(now, raft::Input::Connected(id));
            }
        }
    }

    /// The position at which the log of a restored cluster begins (C-42).
    fn first_position(&self, restored: &SnapshotFile, identity: &ClusterIdentity) -> Position {
        provisional::position((self.settings.cluster_if_formed, restored.position), identity.cluster)
    }

    fn join(&mut self, now: Time, identity: &ClusterIdentity, log: raft::Recovered, newest: Option<SnapshotFile>) {
        assert_eq!(log.applied.id.index, self.store.applied(), "the state machine is where the snapshot ends");
        let applied = log.applied;
        let mut raft = Raft::new(now, self.settings.raft(identity), log);
        raft.set_wall_clock(self.clock.wall(now));
        if let Some(file) = newest {
            raft.snapshot_taken(applied, file.bytes);
        }
        let space = std::mem::replace(&mut self.snapshots, Snapshots::new(applied, newest)).space;
        self.phase = Phase::Member(Box::new(raft));
        self.set_space_limits(space);
        self.withdraw_if_stopped(now);
        self.member_calls.publish_due = now;
        self.take_digest_if_due(applied.id.index);
        self.names_changed = true;
    }

    fn publish(&mut self, now: Time) {
        self.publish_users();
        if let Phase::Member(raft) = &self.phase {
            self.published.set_standing(match raft.leads_from() {
                None => Standing::Follows,
                Some(first) if self.store.applied() < first => Standing::CatchesUp,
                Some(_) => Standing::Leads,
            });
            let numbers = Numbers {
                role: raft.status_role(),
                term: raft.term(),
                largest_entry: self.unapplied.growth().of_value(0) as u64,
                leader: raft.leader(),
                leader_commit: raft.leader_commit(),
                lacking_commit: raft.lacking_commit(),
                has_fallen_behind: self.stalls.has_fallen_behind(now),
                needs_snapshot: raft.needs_snapshot(),
                is_second_cluster: self.formation.is_second_cluster(),
                awaits_vote: raft.awaits_vote(),
                replayed_at: self.replay.advance(raft, self.store.applied()),
                lacks_history: self.settings.enrolment.is_some() && self.awaits_history(),
                is_history_held_off: self.is_history_held_off(raft),
                last_index: raft.last().index,
                last_term: raft.last().term,
                commit: raft.commit_index(),
                applied: self.store.applied(),
                durable: raft.durable_index(),
                keys: self.store.keys(),
                deadlines: self.store.deadlines(),
                sessions: self.store.sessions().counts(),
                changes: self.store.change_counts(),
                state: self.state_size(),
                own_capacity: self.capacity.for_writes(raft.capacity()),
                leader_capacity: self.stalls.condition.leader_capacity,
                is_state_full: self.is_setting_reached(),
                is_memory_full: self.capacity.is_full(),
                writes_refused: self.capacity.refused,
                paused: self.waiting.is_blocked()
                    || self.relay.is_full()
                    || self.memory.writes.delayed.bytes() >= self.settings.budgets.uncommitted,
            };
            self.published.set_numbers(now, &numbers);
            let last = raft.is_leader().then(|| raft.last().index);
            self.published.waits.set(now, Wait::of(&numbers, last, !self.memory.writes.delayed.is_empty()));
            self.published.history.set(&self.store, self.trimming.bytes_max);
            self.published.set_log_time(now, raft.log_time(now), self.snapshots.log_time());
            self.published.set_clock_offset(self.clock.applied);
            self.published.archive.set_readable(numbers.applied.min(numbers.durable));
            self.publish_digest(raft);
        } else {
            self.published.set_paused(self.relay.is_full());
        }
        self.publish_memory();
        if self.names_changed {
            let cluster = if matches!(self.phase, Phase::Member(_)) { self.formation.cluster() } else { ClusterId(0) };
            let own = (self.settings.id, self.settings.incarnation);
            let names = Names {
                members: self.formation.members().to_vec(),
                configuration: self.formation.configuration().clone(),
                listed: self.formation.listed().clone(),
                is_unpublished: self.formation.is_unpublished(),
                is_restored_founder: self.formation.is_restored_founder(),
                is_settled: self.formation.is_settled(),
                waiting: self.formation.waiting().to_vec(),
                connected: self.formation.connected_disks().chain([own]).collect(),
                refusals: self.formation.refusals(),
                replacements: self.replacements(now).map(|(waiting, due)| (waiting.clone(), due)).collect(),
                findings: self.formation.findings(),
                why_not_formed: self.formation.why_not_formed(),
                awaits_deployer: self.formation.awaits_deployer(),
                condition: self.stalls.condition.clone(),
            };
            self.names_changed = !self.published.set_names(cluster, names);
        }
    }
}

impl std::fmt::Debug for Replica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replica")
            .field("id", &self.settings.id)
            .field("formation", &self.formation)
            .field("pending", &self.pending)
            .field("waiting", &self.waiting)
            .field("reads", &self.reads)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
