//! A member of a cluster: Raft and the parts that exist only with it. This file routes the inputs to the parts, and
//! [`batch`] runs the parts in their order.

/// Borrows the parts that check a write. Unlike a method, a macro leaves the other fields free to be borrowed.
macro_rules! checks {
    ($member:ident, $local:ident) => {
        $crate::replica::writes::Checks {
            appender: appender!(&mut $member.raft, $local),
            memory: &mut $local.memory,
            capacity: &mut $local.capacity,
            users: &$local.users,
            is_handing_over: $member.leadership.is_handing_over(),
        }
    };
}

mod batch;
mod planning;
mod publishing;

use base::time::{Span, Time};
use kv::Restored;
use protocol::format::{ClusterIdentity, Hello};
use protocol::message::{Envelope, Message};
use protocol::{EntryId, EntryKind, Index, NodeId};
use raft::safety::rollbacks;
use raft::safety::short_copy::WithheldVote;
use raft::{Proposal, Raft};

use super::formation::stale_disks::Intercepted;
use super::formation::{Formation, Sender, VoteReplies, stale_disks};
use super::leadership::Leadership;
use super::local::Local;
use super::membership::{Members, change_members};
use super::queue::QueuedWrite;
use super::reads::{Reader, Reads, Views};
use super::relay::Route;
use super::snapshots::{LastCopy, Snapshots};
use super::writes::{Forward, Writes};
use super::{Change, Completion, NotChanged, NotTaken, Request, Requester, SnapshotFile, SpaceLimits, readiness};

pub(super) struct Member {
    raft: Raft,
    writes: Writes,
    reads: Reads,
    views: Views,
    members: Members,
    leadership: Leadership,
    snapshots: Snapshots,
    vote_replies: VoteReplies,
    replay: readiness::Replay,
    /// As of the last batch, to notice when it must be published again.
    withheld_vote: Option<WithheldVote>,
    /// Reused from batch to batch.
    ready: raft::Ready,
}

impl Member {
    pub fn new(
        now: Time,
        identity: &ClusterIdentity,
        recovered: raft::Recovered,
        newest: Option<SnapshotFile>,
        space: SpaceLimits,
        local: &mut Local,
    ) -> Member {
        let applied = recovered.applied;
        assert_eq!(applied.id.index, local.store.applied(), "the state machine is where the snapshot ends");
        let mut raft = Raft::new(now, local.settings.raft(identity), recovered);
        raft.set_wall_clock(local.rules.clock().wall(now));
        local.rules.note_start(now, raft.last());
        local.published.set_downtime(local.store.downtime_ms());
        if let Some(file) = newest {
            raft.snapshot_taken(applied, file.bytes);
        }
        let mut member = Member {
            raft,
            writes: Writes::new(),
            reads: Reads::default(),
            views: Views::default(),
            members: Members::default(),
            leadership: Leadership::default(),
            snapshots: Snapshots::new(applied, newest),
            vote_replies: VoteReplies::default(),
            replay: readiness::Replay::default(),
            withheld_vote: None,
            ready: raft::Ready::default(),
        };
        member.snapshots.set_space_limits(space, &mut member.raft);
        member.withdraw_if_second_cluster(now, &local.formation);
        local.calls.check_listing(now);
        local.digests.take_if_due(applied.id.index, &mut member.raft, &local.store, &local.published);
        local.names_changed = true;
        local.chores.note_change();
        member
    }

    /// Compares the settings of a restarted member with the configuration in its log.
    pub fn resume(&mut self, local: &mut Local) {
        local.formation.set_configuration(self.raft.configuration(), self.raft.committed_configuration());
        local.effects.warnings.extend(local.formation.flag_warnings());
        if local.formation.has_moved() {
            self.members.note_moved();
        }
    }

    /// Takes over the connections of a node that has just stored its cluster identity.
    pub fn meet_peers(&mut self, now: Time, local: &Local) {
        for id in local.formation.connected_ids().filter(|id| local.formation.has_member(*id)) {
            self.raft.step(now, raft::Input::Connected(id));
        }
    }

    #[inline]
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    #[inline]
    pub fn raft_mut(&mut self) -> &mut Raft {
        &mut self.raft
    }

    #[inline]
    pub fn writes(&self) -> &Writes {
        &self.writes
    }

    #[inline]
    pub fn writes_mut(&mut self) -> &mut Writes {
        &mut self.writes
    }

    pub fn leadership(&self) -> &Leadership {
        &self.leadership
    }

    pub fn vote_replies(&self) -> &VoteReplies {
        &self.vote_replies
    }

    /// A node that serves no clients must not lead, or it would keep the others from serving (C-135).
    pub fn withdraw_if_second_cluster(&mut self, now: Time, formation: &Formation) {
        if !formation.serves_clients() {
            self.raft.withdraw(now);
        }
    }

    pub fn request(&mut self, now: Time, request: Request, local: &mut Local) {
        match request {
            Request::Propose {
                reply_to,
                body,
                body_checksum,
                session,
                sequence,
                user,
                credential,
                deadline,
                may_forward,
            } => {
                let proposal = Proposal { kind: EntryKind::Command, session, sequence, user, body, body_checksum };
                let write = QueuedWrite { reply_to: Requester::Client(reply_to), proposal, credential, deadline };
                if may_forward && self.can_forward(now, local) {
                    return local.relay.attempt(write);
                }
                self.writes.submit(now, write, &mut checks!(self, local), &mut local.effects);
            }
            Request::Read { io_loop, token, deadline, is_for_watches } if local.formation.serves_clients() => {
                self.reads.add(now, Reader::IoLoop { io_loop, token }, deadline, is_for_watches);
            }
            Request::OpenView { io_loop, token } => {
                let result = self.views.open(now, &mut local.store, &local.settings);
                local.effects.completions.push((io_loop, Completion::View { token, result }));
            }
            Request::AwaitView { io_loop, token, deadline } => self.views.enqueue(io_loop, token, deadline),
            Request::TouchView { view } => self.views.touched(now, view),
            Request::CloseView { view } => self.views.close(view, &mut local.store),
            Request::TakeSnapshot { reply_to, deadline } => {
                self.snapshots.request(reply_to, deadline, &mut local.effects)
            }
            Request::Lead { .. } | Request::Change { .. } if local.disks.must_await_check(now, &self.raft) => {
                local.disks.hold(request)
            }
            Request::Lead { reply_to, member } => {
                let mut appender = appender!(&mut self.raft, local);
                self.leadership.request_transfer(
                    now,
                    reply_to,
                    member,
                    &mut appender,
                    &local.settings,
                    &mut local.effects,
                );
            }
            Request::Change { reply_to, change } => {
                let mut appender = appender!(&mut self.raft, local);
                let result = self.members.request_change(
                    now,
                    reply_to,
                    &change,
                    &mut self.leadership,
                    &mut appender,
                    &local.settings,
                );
                if let Some(result) = result {
                    local.effects.completions.push((reply_to.io_loop, Completion::Changed { reply_to, result }));
                }
            }
            _ => local.request(now, request),
        }
    }

    pub fn peer(&mut self, now: Time, mut envelope: Envelope, local: &mut Local) {
        let from = envelope.from;
        let raft = &mut self.raft;
        local.lease.filter_promise(&mut envelope);
        match local.formation.sender(&envelope) {
            Sender::Foreign => return local.published.count_refused_message(),
            Sender::NewMember => {
                local.chores.note_change();
                raft.step(now, raft::Input::Connected(from));
            }
            Sender::Member => {}
        }
        match stale_disks::intercept_other_history(now, &envelope, raft, &local.formation, &local.settings) {
            Some(Intercepted::Nothing) => {}
            Some(Intercepted::Stop(stop)) => local.effects.stop = Some(stop),
            Some(Intercepted::Fork { holder }) => local.report_fork(now, holder),
            None => self.take_message(now, envelope, local),
        }
    }

    /// Routes a message of a member that shares this node's history.
    #[inline]
    fn take_message(&mut self, now: Time, envelope: Envelope, local: &mut Local) {
        let Envelope { from, term, .. } = envelope;
        let budgets = &local.settings.budgets;
        self.vote_replies.received(&envelope);
        local.witness.heard(now, from);
        local.states.note_call(now, &self.raft, &envelope);
        match envelope.message {
            Message::Format(_) => {}
            Message::Watched => {
                local.watches.record(&mut local.store, budgets);
                local.store.record_values();
            }
            Message::Forward { number, write } => {
                self.raft.forward_arriving(now, from, term);
                let forward = Forward { from, term, number, write };
                let mut checks = checks!(self, local);
                self.writes.take_forwarded(now, forward, &mut checks, budgets, &local.published, &mut local.effects);
            }
            Message::ForwardReply { number, verdict } => {
                local.relay.record_result(now, from, number, verdict, &mut local.effects)
            }
            Message::TimeoutNow if local.is_stopping => {}
            _ => self.raft.step(now, raft::Input::Message(envelope)),
        }
    }

    /// Whether this node forwards a native client's write now. A leader that has fallen silent may have failed, and the
    /// outcome of a write that is sent there would stay unknown (C-391).
    fn can_forward(&self, now: Time, local: &Local) -> bool {
        self.raft.has_recent_contact(now) && Route::of_attempts(&self.raft, &local.formation).is_some()
    }

    /// Runs the timers that are due, after all other input of the batch.
    pub fn tick(&mut self, now: Time, local: &mut Local) {
        self.raft.step(now, raft::Input::Tick);
        self.leadership.tick(now, &mut appender!(&mut self.raft, local), &local.settings);
        self.writes.expire(now, &mut local.effects);
        self.reads.expire(now, &local.store, &local.memory, &mut local.effects);
        self.snapshots.expire_askers(now, &mut local.effects);
        if now >= self.views.next_deadline() {
            self.views.close_idle(now, &mut local.store);
            local.chores.note_change();
        }
    }

    pub fn persisted(
        &mut self,
        now: Time,
        sequence: raft::AppendSequence,
        queue_us: u32,
        sync_us: u32,
        local: &mut Local,
    ) {
        self.vote_replies.persisted(sequence);
        local.witness.persisted(sequence);
        local.disks.persisted(now, sequence, Span::micros(sync_us.into()), &self.raft);
        self.raft.step(now, raft::Input::Persisted { sequence, queue_us, sync_us });
        self.leadership.persisted(now, sequence, &self.raft, &local.settings);
    }

    /// Tells the leader if a refused peer lacks a start that this node has recorded. The leader itself logs when it
    /// will admit the peer.
    pub fn refused(&mut self, now: Time, hello: &Hello, local: &mut Local) {
        if let Some(leader) = self.raft.leader() {
            local.formation.report_missing_start(hello, leader, &mut local.effects);
        }
        let appender = appender!(&mut self.raft, local);
        self.members.announce_replacement(now, hello.node, &appender, &local.settings, &mut local.effects);
    }

    pub fn snapshot_taken(&mut self, now: Time, result: Result<SnapshotFile, NotTaken>, local: &mut Local) {
        self.snapshots.taken(now, result, &mut self.raft, &mut local.store, &mut local.effects);
    }

    pub fn copy_ended(&mut self, is_written: bool, local: &mut Local) {
        self.snapshots.copy_ended(is_written, &mut local.store);
    }

    pub fn copy_removed(&mut self) {
        self.snapshots.copy_removed();
    }

    pub fn finish(&mut self, local: &Local) -> LastCopy {
        self.snapshots.finish(&self.raft, &local.store)
    }

    pub fn snapshot_fetched(&mut self, now: Time, result: Result<(Box<Restored>, u64), String>, local: &mut Local) {
        let Local { store, effects, .. } = local;
        if self.snapshots.fetched(now, result, &mut self.raft, store, &local.formation, effects) {
            self.views.clear();
            local.watches.forget_changes(store, effects);
            local.digests.take_if_due(store.applied(), &mut self.raft, store, &local.published);
            local.relay.installed_snapshot();
            self.writes.abandon_covered(store.applied(), effects);
        }
    }

    /// Handles the finding that the snapshot which `from` has offered belongs to another history.
    pub fn snapshot_refuted(&mut self, now: Time, from: NodeId, local: &mut Local) {
        if self.raft.leader() == Some(from) {
            let term = self.raft.term();
            rollbacks::refute(&mut self.raft, now, from, term);
            local.report_fork(now, local.formation.id());
        }
    }

    pub fn snapshot_damaged(&mut self, last: Index, why: &str, local: &mut Local) {
        self.snapshots.mark_damaged(last, why, &mut self.raft, &mut local.effects);
    }

    pub fn fetch_overtaken(&mut self, now: Time) {
        self.snapshots.fetch_overtaken(now, &mut self.raft);
    }

    pub fn set_space_limits(&mut self, limits: SpaceLimits) {
        self.snapshots.set_space_limits(limits, &mut self.raft);
    }

    pub fn space_is_back(&mut self) {
        self.snapshots.space_is_back();
    }

    pub fn about_to_stop(&mut self, now: Time, local: &mut Local) {
        let mut appender = appender!(&mut self.raft, local);
        self.leadership.about_to_stop(now, &mut appender, &local.settings);
        local.witness.about_to_stop(now, &self.raft);
    }

    pub fn hand_over(&mut self, now: Time, local: &mut Local) {
        let mut appender = appender!(&mut self.raft, local);
        self.leadership.hand_over(now, &mut appender, &local.settings);
    }

    pub fn change_members(
        &mut self,
        now: Time,
        change: &Change,
        local: &mut Local,
    ) -> Result<Option<EntryId>, NotChanged> {
        let mut appender = appender!(&mut self.raft, local);
        change_members(now, change, &mut appender, &local.settings)
    }

    pub fn next_deadline(&self, local: &Local) -> Time {
        let others = [
            self.writes.next_deadline(),
            self.reads.next_deadline(),
            self.views.next_deadline(),
            self.leadership.next_deadline(),
            self.snapshots.next_deadline(),
            local.memory.next_deadline(),
            local.disks.next_deadline(&self.raft),
            local.rules.next_deadline(),
            local.trimming.next_deadline(),
            local.capacity.next_deadline(),
            local.witness.next_deadline(),
        ];
        others.into_iter().fold(self.raft.next_deadline(), Time::min)
    }

    pub fn assert_invariants(&self, local: &Local) {
        self.writes.assert_invariants(&self.raft, &local.store);
        self.reads.assert_invariants();
        self.members.assert_invariants(&self.leadership);
        self.snapshots.assert_invariants(&local.store);
        local.rules.assert_invariants(&self.raft);
        self.assert_plan_is_current(local);
        self.assert_figures_are_current(local);
    }
}

impl std::fmt::Debug for Member {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Member").field("writes", &self.writes).field("reads", &self.reads).finish_non_exhaustive()
    }
}
