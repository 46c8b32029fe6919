//! The replica: Raft, the state machine and the pending requests, combined in one deterministic component.
//!
//! The replica has no clock, thread, socket or file. `step` accepts an input, and `effects` returns the work that
//! results. One batch of inputs becomes one append, at most one AppendEntries per peer and one batch of replies per io
//! loop. The simulator drives the same struct as the server.
//!
//! ```text
//!  io loops --Request--> +---------------------------------------------+ --Completion--> io loops
//!  peers ---Envelope---> |  formation: until the identity is durable   | --Envelope----> peers
//!  wal ----Persisted---> |  raft + kv::Store + writes, reads, members, | --Append------> wal
//!  bulk -----LogReadResponse---> |  snapshots and the other parts              | --LogReadRequest-----> bulk worker
//!                        +---------------------------------------------+ published: any thread
//! ```
//!
//! [`Replica`] and its phases only route (`controls`, `local`, `forming` and `member`). The other folders are the
//! *parts*. A part keeps its state private, and borrows Raft and the store as arguments. Any invariants stand at its
//! head, and [`Replica::assert_invariants`] checks them. The parts form layers, which `docs/internals/architecture.md`
//! lists. To follow a write, read `interface/inputs.rs`, `member/batch.rs` and `writes/mod.rs` in that order.
#![forbid(unsafe_code)]

/// Borrows Raft together with the parts of an [`Appender`](appender::Appender). Unlike a method, a macro leaves the
/// other fields of `Local` free to be borrowed.
macro_rules! appender {
    ($raft:expr, $local:expr) => {
        $crate::replica::appender::Appender {
            raft: $raft,
            store: &$local.store,
            formation: &$local.formation,
            states: &$local.states,
            rules: &mut $local.rules,
        }
    };
}

mod appender;
mod apply;
mod chores;
mod controls;
mod disks;
mod formation;
mod forming;
mod history;
mod interface;
mod leadership;
mod local;
mod member;
mod membership;
mod memory;
mod published;
mod queue;
mod reads;
mod relay;
mod renewals;
mod snapshots;
mod states;
mod watches;
mod witness;
mod writes;

use std::sync::Arc;

use base::time::Time;
use health::Finding;
use kv::Store;
use protocol::format::Hello;
use protocol::message::{Capacity, Envelope};
use protocol::{ClusterId, Entry, Incarnation, NodeId};
use raft::Raft;
use raft::safety::short_copy;

use self::formation::stale_disks;
use self::forming::Forming;
use self::interface::{ForwardEnd, ForwardId, Requester, Wants};
use self::local::Local;
use self::member::Member;

pub use appender::as_of;
pub use apply::replay;
pub use formation::NotAdmitted;
pub use formation::stale_disks::REMOVED_FOR_DEPLOYERS;
pub(crate) use formation::{is_known_by_url, lacks_start};
pub use history::Retention;
pub use interface::{
    BucketAction, BucketAnswer, BucketObject, BucketRequest, Called, Change, ClockRecord, Completion, ConditionChange,
    ConnectionId, Control, Credential, Effect, Effects, Enrolment, EpochState, FetchSnapshot, Holder, InitialFlags,
    Input, Intent, Mark, MemberChange, NotChanged, NotLed, NotTaken, PairCondition, PeerMessage, ReadOnlyLeader,
    RecentChanges, Recovered, ReplyTo, Request, Seen, Settings, SnapshotFile, SpaceLimits, Stop, TakeSnapshot, Token,
    WriteResult, awaits_promotion, is_listed_as_learner, new_witness_id, peer_addresses, witness_names_of,
};
pub use membership::changed;
pub use memory::ProcessMemory;
pub(crate) use published::{Figures, Names, Numbers};
pub use published::{
    KnownUsers, MemoryCounts, Published, PublishedDigests, ReadLease, Standing, StateSize, Wait,
    Waiting as WaitingNode, Waits, archive_label, readiness,
};
pub use queue::Hold;
pub use reads::ReadsBy;
pub use renewals::AWAITED_RENEWAL;
pub use snapshots::LastCopy;
pub use witness::{Claim, Inspection};

/// One node's Raft instance, state machine and pending requests.
pub struct Replica {
    local: Local,
    phase: Phase,
}

enum Phase {
    /// The cluster identity is not durable yet. There is no Raft instance, and no request is served.
    Forming(Forming),
    Member(Box<Member>),
}

impl Replica {
    /// Creates a replica from the state recovered from disk. Call [`Replica::effects`] before the first input, because
    /// there may already be effects.
    pub fn new(now: Time, settings: Settings, recovered: Recovered, store: Store) -> Self {
        assert_ne!(settings.incarnation, Incarnation(0), "the incarnation is durable before there is a replica (C-17)");
        let Recovered { identity, log, snapshot, predicted_users, is_known_copy } = recovered;
        let mut local = Local::new(now, settings, identity.clone(), store);
        local.witness.trust.is_known_copy = is_known_copy;
        let phase = match identity {
            Some(identity) => {
                let mut member = Member::new(now, &identity, log, snapshot, SpaceLimits::default(), &mut local);
                member.resume(&mut local);
                Phase::Member(Box::new(member))
            }
            None => Phase::Forming(Forming::new(snapshot.map(|file| (log, file)))),
        };
        local.users.predict(predicted_users, &local.published);
        local.effects.members = Some(local.formation.places());
        local.memory.read_store(&local.store);
        let mut replica = Replica { local, phase };
        // Clients may ask before the first batch, and must not find a node without a cluster and a log then (C-177).
        replica.publish(now);
        replica
    }

    /// The HELLO that this node sends first on a peer connection.
    pub fn hello(&self) -> Hello {
        let mut hello = self.local.formation.hello();
        if let Some(raft) = self.raft() {
            hello.life.term = raft.term();
            hello.life.durable = raft.durable_index();
        }
        hello
    }

    /// The HELLO for a member that this node dials. This HELLO also lists the members, so that initial members that
    /// restart with empty data directories can detect that their cluster already exists (C-40).
    pub fn hello_to(&self, node: NodeId) -> Hello {
        let mut hello = self.hello();
        self.local.formation.address(&mut hello, node, self.raft().and_then(Raft::leader));
        hello
    }

    /// Records the HELLO of a node that has dialled this node, whether or not the caller is admitted.
    pub fn called(&mut self, now: Time, hello: &Hello) {
        self.local.chores.note_change();
        self.local.names_changed |= self.local.formation.called(now, hello, &mut self.local.effects);
        if let Phase::Member(member) = &mut self.phase {
            member.withdraw_if_second_cluster(now, &self.local.formation);
        }
    }

    /// Whether `node` is a member with this incarnation, as far as this node knows.
    pub fn is_member(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.local.formation.configuration().names(node, incarnation)
    }

    /// The addresses whose hosts the certificate of a HELLO's sender may cover in place of the one that it names. A
    /// member whose address was mistyped in an update would otherwise never hear of the correction (C-122).
    pub fn known_addresses(&self, hello: &Hello) -> Vec<&String> {
        self.local.formation.known_addresses(hello)
    }

    /// Whether this node has an unsent vote reply for the connecting node's id, but for a different disk id. Admitting
    /// the connection would deliver the vote to a process with a different log (C-31).
    pub fn has_vote_for_other_disk(&self, hello: &Hello) -> bool {
        self.member().is_some_and(|member| member.vote_replies().has_vote_for_other_disk(hello.node, hello.incarnation))
    }

    /// Whether this node is a voter in a committed configuration, so that its admission cannot be undone.
    pub fn is_committed_voter(&self) -> bool {
        let configuration = self.local.formation.configuration();
        let Settings { id, incarnation, .. } = self.local.settings;
        self.local.formation.is_settled() && configuration.is_voter(id) && configuration.names(id, incarnation)
    }

    /// Processes one input. Call [`Replica::effects`] after each batch of inputs.
    pub fn step(&mut self, now: Time, input: Input) {
        let local = &mut self.local;
        if !chores::is_routine(&input) {
            local.chores.note_change();
        }
        match (&mut self.phase, input) {
            (Phase::Member(member), Input::Request(request)) => member.request(now, request, local),
            (Phase::Member(member), Input::Peer(envelope)) => member.peer(now, envelope, local),
            (Phase::Member(member), Input::Tick) => member.tick(now, local),
            (Phase::Member(member), Input::Persisted { sequence, queue_us, sync_us }) => {
                member.persisted(now, sequence, queue_us, sync_us, local)
            }
            (Phase::Member(member), Input::LogRead(read)) => member.raft_mut().step(now, raft::Input::LogRead(read)),
            (Phase::Member(member), Input::Bucket { number, answer }) => {
                local.witness.answered(now, number, answer, member.raft_mut())
            }
            (Phase::Member(member), Input::Control { from, message: Control::Pair(report) }) => {
                local.witness.reported(now, from, report, member.raft_mut(), &local.formation)
            }
            (Phase::Member(member), Input::SpaceLimits(limits)) => member.set_space_limits(limits),
            (Phase::Member(member), Input::SnapshotTaken(result)) => member.snapshot_taken(now, result, local),
            (Phase::Member(member), Input::CopyEnded { is_written }) => member.copy_ended(is_written, local),
            (Phase::Member(member), Input::CopyRemoved) => member.copy_removed(),
            (Phase::Member(member), Input::SnapshotFetched(result)) => member.snapshot_fetched(now, result, local),
            (Phase::Member(member), Input::FetchOvertaken) => member.fetch_overtaken(now),
            (Phase::Member(member), Input::SnapshotRefuted(from)) => member.snapshot_refuted(now, from, local),
            (Phase::Member(member), Input::SnapshotDamaged { last, why }) => member.snapshot_damaged(last, &why, local),
            (Phase::Member(member), Input::SnapshotServed { to, last }) => {
                local.rules.clock_mut().want_offset_logged();
                member.raft_mut().snapshot_served(now, to, last);
            }
            (Phase::Member(member), Input::Capacity(Capacity::Enough)) => {
                local.capacity.set_disk(Capacity::Enough);
                member.space_is_back();
            }

            (Phase::Forming(_), Input::Request(request)) => local.request(now, request),
            (Phase::Forming(forming), Input::Peer(envelope)) => forming.peer(now, &envelope, local),
            (Phase::Forming(forming), Input::SpaceLimits(limits)) => forming.set_space_limits(limits),
            (Phase::Forming(forming), Input::Persisted { .. }) => {
                self.phase = Phase::Member(Box::new(forming.identity_stored(now, local)));
            }
            // Without Raft there is no work for the bulk worker, and each batch runs the timers.
            (
                Phase::Forming(_),
                Input::Tick
                | Input::LogRead(_)
                | Input::Bucket { .. }
                | Input::SnapshotTaken(_)
                | Input::CopyEnded { .. }
                | Input::CopyRemoved
                | Input::SnapshotFetched(_)
                | Input::FetchOvertaken
                | Input::SnapshotRefuted(_)
                | Input::SnapshotDamaged { .. }
                | Input::SnapshotServed { .. },
            ) => {}

            (phase, Input::Control { from, message }) => local.control(now, from, message, phase.raft()),
            (phase, Input::TurnedAway { by, reason, text }) => {
                local.turned_away(by, reason, &text, phase.raft().is_some())
            }
            (_, Input::Connected(hello)) => self.connected(now, &hello),
            (_, Input::Disconnected(node)) => self.disconnected(now, node),
            (_, Input::Refused { hello, finding }) => self.refused(now, &hello, *finding),
            (_, Input::Dialled { node, address }) => local.formation.dialled(node, address),
            (_, Input::ClusterAnswered { cluster, address }) => local.formation.cluster_answered(now, cluster, address),
            (_, Input::Reached(hello)) => local.formation.reached(&hello),
            (_, Input::Probed { reached, unreached }) => {
                local.formation.confirm_addresses(&reached);
                local.names_changed |= local.formation.set_unreached(unreached);
            }
            (_, Input::Answered(hello)) => local.names_changed |= local.formation.answered(now, &hello),
            (_, Input::SnapshotStored) => snapshots::stop_to_reload(&mut local.effects),
            (_, Input::Capacity(capacity)) => local.capacity.set_disk(capacity),
            (_, Input::VolumesRemembered(volumes)) => local.disks.remember_volumes(volumes),
        }
    }

    /// Records that more bytes have arrived from a peer, but that the frame which begins with `bytes` is still
    /// incomplete (C-12).
    pub fn receiving(&mut self, now: Time, from: NodeId, bytes: &[u8]) {
        let (Phase::Member(member), Some((kind, cluster, term))) = (&mut self.phase, Envelope::peek(bytes)) else {
            return;
        };
        if cluster != self.local.formation.cluster() || !self.local.formation.has_member(from) {
            return;
        }
        self.local.witness.heard(now, from);
        match kind {
            protocol::Kind::AppendEntries => member.raft_mut().append_arriving(now, from, term),
            protocol::Kind::Forward | protocol::Kind::ForwardNative => {
                member.raft_mut().forward_arriving(now, from, term)
            }
            _ => {}
        }
    }

    /// Clears `effects` and fills it with the work that results from the inputs so far. Call again while `more` is set.
    ///
    /// `now` must be read after all messages so far were received (C-14).
    pub fn effects(&mut self, now: Time, effects: &mut Effects) {
        match &mut self.phase {
            Phase::Forming(forming) => forming.run_batch(now, &mut self.local),
            Phase::Member(member) => member.run_batch(now, &mut self.local),
        }
        self.publish(now);
        self.local.effects.more |= self.local.names_changed;
        effects.deliver(|_| ());
        std::mem::swap(effects, &mut self.local.effects);
    }

    /// Returns the entry vector of an append or a message for reuse, once its entries are written or sent
    /// ([`Raft::recycle`](raft::Raft::recycle)).
    pub fn recycle(&mut self, entries: Vec<Entry>) {
        if let Phase::Member(member) = &mut self.phase {
            member.raft_mut().recycle(entries);
        }
    }

    /// An empty vector for the entries of an incoming message. Reuses a returned vector if there is one.
    pub fn spare(&mut self) -> Vec<Entry> {
        match &mut self.phase {
            Phase::Member(member) => member.raft_mut().spare(),
            Phase::Forming(_) => Vec::new(),
        }
    }

    /// The latest time at which the caller must deliver [`Input::Tick`].
    pub fn next_deadline(&self) -> Time {
        let of_member = self.member().map_or(Time::NEVER, |member| member.next_deadline(&self.local));
        of_member.min(self.local.next_deadline())
    }

    /// Whether there are writes that were not proposed yet.
    pub fn has_waiting(&self) -> bool {
        self.member().is_some_and(|member| member.writes().has_waiting())
    }

    /// The state that any thread may read.
    pub fn published(&self) -> Arc<Published> {
        self.local.published.clone()
    }

    /// The Raft instance, or `None` while the cluster is forming. The server reads it, and so do the tests.
    pub fn raft(&self) -> Option<&Raft> {
        self.phase.raft()
    }

    /// The state machine. For tests and for code that needs its readers.
    pub fn store(&self) -> &Store {
        &self.local.store
    }

    /// Whether a peer with this HELLO may connect (C-17). Also used for a peer's reply to this node's HELLO.
    pub fn admit(&self, hello: &Hello) -> Result<(), NotAdmitted> {
        stale_disks::admit(hello, &self.local.formation, self.raft())
    }

    /// Whether a leader has accepted the process that sent this HELLO, as far as this node knows.
    pub fn is_accepted(&self, hello: &Hello) -> bool {
        self.local.formation.is_recorded(hello)
    }

    /// Proposes the queued writes, unless group commit is holding them. Returns whether the queue is empty.
    pub fn propose_waiting(&mut self, now: Time) -> bool {
        match &mut self.phase {
            Phase::Member(member) => member.propose_waiting(now, &mut self.local),
            Phase::Forming(_) => {
                self.local.relay.await_route(now);
                true
            }
        }
    }

    /// Proposes as many queued writes as fit, regardless of group commit. Timers may not have run yet, so writes whose
    /// deadline has passed are first answered "not executed".
    pub fn propose_all(&mut self, now: Time) {
        if let Phase::Member(member) = &mut self.phase {
            member.propose_all(now, &mut self.local);
        }
    }

    /// The group-commit wait that would apply to a write arriving now, or `None` if the write would be proposed at
    /// once.
    pub fn hold(&self, now: Time) -> Option<Hold> {
        let member = self.member()?;
        member.writes().hold(now, member.raft())
    }

    /// Panics if a part breaks one of its invariants, or if a chore that is not due would have a new result (C-270).
    /// This holds after each call of [`Replica::effects`] that does not stop the process. It visits every pending
    /// request, so only tests and the simulator call it.
    pub fn assert_invariants(&self) {
        self.local.assert_invariants();
        if let Some(member) = self.member() {
            member.assert_invariants(&self.local);
        }
    }

    /// Runs a batch, and panics if it has an effect or starts a timer. Only tests and the simulator call this, after a
    /// batch that has applied entries and has asked for no further one (C-271).
    pub fn assert_no_work(&mut self, now: Time) {
        let deadline = self.next_deadline();
        // A timer that is due causes a further batch by itself.
        if deadline <= now {
            return;
        }
        let mut effects = Effects::default();
        self.effects(now, &mut effects);
        let has_more = effects.deliver(|effect| match effect {
            Effect::Messages(messages) => assert_eq!(messages.len(), 0, "C-271: {:?}", messages.as_slice()),
            Effect::Completions(completions) => assert_eq!(completions.len(), 0, "C-271: {:?}", completions.as_slice()),
            other => panic!("C-271: a skipped batch has the effect {:?}", std::mem::discriminant(&other)),
        });
        assert!(!has_more && self.next_deadline() >= deadline, "C-271: a skipped batch has work");
    }

    #[inline]
    fn member(&self) -> Option<&Member> {
        self.phase.member()
    }

    fn connected(&mut self, now: Time, hello: &Hello) {
        self.disconnected(now, hello.node);
        if let Err(refusal) = self.local.connected(now, hello) {
            return self.refused(now, hello, refusal.finding_for(hello));
        }
        if let (Phase::Member(member), true) = (&mut self.phase, self.local.formation.has_member(hello.node)) {
            member.raft_mut().step(now, raft::Input::Connected(hello.node));
        }
    }

    fn disconnected(&mut self, now: Time, node: NodeId) {
        let was_member = self.local.formation.has_member(node);
        self.local.disconnected(node);
        if let (Phase::Member(member), true) = (&mut self.phase, was_member) {
            member.raft_mut().step(now, raft::Input::Disconnected(node));
        }
    }

    fn refused(&mut self, now: Time, hello: &Hello, finding: Finding) {
        self.local.refused(now, hello, finding);
        if let Phase::Member(member) = &mut self.phase {
            member.refused(now, hello, &mut self.local);
        }
    }

    fn publish(&mut self, now: Time) {
        let local = &mut self.local;
        if local.names_changed {
            local.chores.note_change();
        }
        if local.chores.take_changes() {
            match &self.phase {
                Phase::Member(member) => member.publish_figures(local),
                Phase::Forming(_) => local.published.set_keys(local.store.keys()),
            }
            local.memory.publish(&local.formation, &local.capacity, &local.settings.budgets, &local.published);
        }
        local.users.publish(self.phase.raft(), &local.store, &local.published);
        match &mut self.phase {
            Phase::Member(member) => member.publish(now, local),
            Phase::Forming(_) => local.published.set_paused(local.relay.is_full()),
        }
        if local.names_changed {
            self.local.names_changed = !self.publish_names(now);
        }
    }

    /// Returns false if a reader is in the way, so that the next batch must try again.
    fn publish_names(&self, now: Time) -> bool {
        let Local { settings, formation, disks, published, rules, .. } = &self.local;
        let replacements =
            self.raft().into_iter().flat_map(|raft| membership::replacements(now, raft, rules, formation, settings));
        let cluster = if matches!(self.phase, Phase::Member(_)) { formation.cluster() } else { ClusterId(0) };
        let own = (settings.id, settings.incarnation);
        let names = Names {
            members: formation.members().to_vec(),
            configuration: formation.configuration().clone(),
            listed: formation.listed().clone(),
            is_unpublished: formation.is_unpublished(),
            is_restored_founder: formation.is_restored_founder(),
            is_settled: formation.is_settled(),
            waiting: formation.waiting().to_vec(),
            connected: formation.connected_disks().chain([own]).collect(),
            refusals: formation.refusals(),
            replacements: replacements.map(|(waiting, due)| (waiting.clone(), due)).collect(),
            level_rises_at: self.raft().and_then(|raft| rules.level_rises_at(raft.configuration(), formation)),
            findings: formation.findings(),
            why_not_formed: formation.why_not_formed(),
            awaits_deployer: formation.awaits_deployer(),
            condition: disks.condition().clone(),
            withheld_vote: self.raft().and_then(short_copy::withheld_vote),
            pair: self.local.witness.condition(),
            preferred: self.member().map_or_else(Vec::new, |member| member.leadership().preferred_voters().to_vec()),
        };
        published.set_names(cluster, names)
    }
}

impl std::fmt::Debug for Replica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replica")
            .field("id", &self.local.settings.id)
            .field("formation", &self.local.formation)
            .field("member", &self.member())
            .finish_non_exhaustive()
    }
}

impl Phase {
    #[inline]
    fn member(&self) -> Option<&Member> {
        match self {
            Phase::Member(member) => Some(member),
            Phase::Forming(_) => None,
        }
    }

    #[inline]
    fn raft(&self) -> Option<&Raft> {
        self.member().map(Member::raft)
    }
}

#[cfg(test)]
mod tests;
