//! The order in which a member's parts run after a batch of inputs.
//!
//! Entries are applied in the middle of a batch. A part that runs earlier sees their results only in a further batch,
//! which therefore follows at once if any such part may have work (C-271). A small lone write normally needs none.

use base::cautions::{self, Caution};
use base::exit;
use base::time::Time;
use kv::Store;
use protocol::{Entry, EntryKind, Index};
use raft::safety::{digests, short_copy};

use super::Member;
use crate::limits::COPIED_COMMAND_BYTES_MAX;
use crate::replica::apply::{Applied, Applier};
use crate::replica::disks::OwnState;
use crate::replica::formation::stale_disks;
use crate::replica::local::Local;
use crate::replica::membership::take_configuration;
use crate::replica::reads::Reader;
use crate::replica::relay::{Relay, Route};
use crate::replica::{Completion, Effects, Mark, PeerMessage, Stop};

impl Member {
    /// Runs one batch. The first two stages give Raft its work, and could be swapped at the price of an older memory
    /// plan in the disk report. The order of the last two does not matter either. All others need the stage before.
    pub fn run_batch(&mut self, now: Time, local: &mut Local) {
        // Requests enter Raft first, so that their entries share one append, and their reads one round.
        self.propose(now, local);
        // A request that has waited for a check of the disks may append an entry, and a probe is an append too. Both
        // must reach Raft before its work is taken, and a leader's report of its stop must leave before TIMEOUT_NOW.
        let has_reviewed_members = self.watch_disks(now, local);
        // Raft now derives the append, the messages and the committed entries from all that it was given.
        self.take_ready(now, local);
        let has_committed = self.apply(now, has_reviewed_members, local);
        // Snapshots, changes of members and expiry depend on the applied state. What they append leaves with the next
        // batch, which they ask for.
        self.maintain(now, has_reviewed_members, local);
        // A read waits until its index is applied, and a forwarded write may have been abandoned by `maintain`.
        self.answer(now, local);
        self.end_batch(now, has_committed, local);
    }

    /// Passes the waiting renewals, writes and reads to Raft.
    fn propose(&mut self, now: Time, local: &mut Local) {
        let mut checks = checks!(self, local);
        checks.appender.settle_outage(now, &mut local.effects);
        self.writes.renewals().propose(now, &mut checks.appender, &mut self.reads, &mut local.effects);
        self.writes.admit_forwarded(now, &mut checks, &local.published, &mut local.effects);
        // On a leader, the relay's writes join the queue here, and so share the group that follows.
        self.send_relayed(now, local);
        // A write is admitted by the memory plan, which must know of the inputs of this batch (C-95).
        self.plan_if_due(now, local);
        self.propose_writes(now, local);
        self.ask_reads(now, local);
    }

    /// Applies the committed entries, which gives their writes a result. Returns whether there were any.
    fn apply(&mut self, now: Time, has_reviewed_members: bool, local: &mut Local) -> bool {
        let has_committed = !self.ready.committed.is_empty();
        let before = local.store.applied();
        // A long entry is applied in slices, so the store may have work although nothing new is committed (C-85).
        if has_committed || local.store.is_unfinished() {
            self.apply_committed(local);
        }
        appender!(&mut self.raft, local).keep_estimate(now, &mut local.effects);
        self.writes.renewals().answer_committed(&self.raft, &local.store, &mut local.effects);
        self.writes.settle_growth(&self.raft, &local.store, &local.memory);
        if has_committed {
            // A review can change this node's report, which the next batch sends.
            local.effects.more |= has_reviewed_members || self.may_have_caused_work(before, local);
            self.ready.committed.clear();
            self.measure_after_applying(now, local);
        }
        has_committed
    }

    /// Looks after snapshots, the leadership, the members, expiry and the history.
    fn maintain(&mut self, now: Time, has_reviewed_members: bool, local: &mut Local) {
        self.take_snapshot_if_due(now, local);
        // The end of a transfer must be known first, because a change of members may have waited for it.
        self.settle_leadership(now, local);
        self.maintain_members(now, local);
        self.append_own_entries(now, local);
        self.trim_if_due(now, has_reviewed_members, local);
    }

    /// Answers the reads, and the writes that other nodes or the relay wait for.
    fn answer(&mut self, now: Time, local: &mut Local) {
        self.answer_reads(now, local);
        local.watches.announce(&mut local.effects, &local.formation);
        self.writes.answer_forwarded(now, &mut local.effects, &mut self.raft, &local.formation, &mut local.relay);
        local.relay.complete(now, || Route::current(&self.raft, &local.formation), &mut local.effects);
        local.relay.advance_attempts(now, &self.raft, &local.formation, &mut local.effects);
    }

    /// Frees memory, returns credits and publishes the read lease, all of which `apply` and `maintain` can change.
    fn end_batch(&mut self, now: Time, has_committed: bool, local: &mut Local) {
        local.finish_batch(now);
        local.effects.more |= has_committed && self.is_plan_due(now, local);
        self.writes.return_credits(&mut local.effects);
        // A read under the read lease must find the downtime of the applied entries.
        local.published.set_downtime(local.store.downtime_ms());
        // The io threads must learn of the end of a read lease before this batch's messages leave (C-14).
        let appender = appender!(&mut self.raft, local);
        local.lease.publish(&local.effects, &appender, &local.published);
    }

    pub fn propose_waiting(&mut self, now: Time, local: &mut Local) -> bool {
        self.send_relayed(now, local);
        self.writes.propose_waiting(now, &mut checks!(self, local), &mut local.effects)
    }

    pub fn propose_all(&mut self, now: Time, local: &mut Local) {
        self.writes.propose_all(now, &mut checks!(self, local), &mut local.effects);
    }

    /// Sends the relay's writes to the leader, which may be this node.
    fn send_relayed(&mut self, now: Time, local: &mut Local) {
        for queue in 0..Relay::QUEUES {
            let current = || Route::current(&self.raft, &local.formation);
            let Some(route) = local.relay.route_queue(now, queue, current) else { continue };
            let mut checks = checks!(self, local);
            while let Some(write) = local.relay.send(now, queue, route, &checks.appender, &mut local.effects) {
                self.writes.submit(now, write, &mut checks, &mut local.effects);
            }
        }
    }

    fn propose_writes(&mut self, now: Time, local: &mut Local) {
        self.writes.propose_delayed(now, &mut checks!(self, local), &mut local.effects);
        self.propose_waiting(now, local);
        self.writes.close_group(now);
    }

    fn ask_reads(&mut self, now: Time, local: &mut Local) {
        self.reads.ask(now, &mut self.raft);
        if self.views.serve_waiting(now, &mut local.store, &local.settings, &mut local.effects) {
            local.chores.note_change();
        }
        let mut appender = appender!(&mut self.raft, local);
        local.lease.renew(&mut appender, &local.published);
    }

    /// Returns whether it has reviewed the members' reports.
    fn watch_disks(&mut self, now: Time, local: &mut Local) -> bool {
        let Local { disks, formation, states, store, memory, effects, .. } = local;
        disks.request_probes(now, effects, &self.raft, states, formation, &local.published);
        let state = OwnState {
            applied: store.applied(),
            do_entries_wait: memory.do_entries_wait(),
            is_stopping: local.is_stopping,
            is_read_only: local.rules.is_read_only(),
            capacity: &local.capacity,
            space: self.snapshots.space(),
        };
        let own = disks.judge(now, state, &mut self.raft, states, formation);
        let is_review_due = disks.report(now, own, formation, effects);
        if is_review_due {
            let size = self.snapshots.state_size(store, memory);
            disks.collect_reports(now, own, &mut self.raft, states, formation, &local.settings);
            local.names_changed |= disks.review_members(now, own, size, &self.raft, states, &local.settings);
        }
        for request in disks.settle_checks(now, effects, formation) {
            self.request(now, request, local);
        }
        is_review_due
    }

    /// Takes Raft's `Ready`, and moves its I/O work into `effects`.
    fn take_ready(&mut self, now: Time, local: &mut Local) {
        let Member { raft, ready, .. } = self;
        let effects = &mut local.effects;
        // The majority's capacity decides which followers get entries.
        local.states.update_capacities(now, raft);
        let was_leader = raft.is_leader();
        if local.memory.do_entries_wait() {
            raft.ready_without_committed(now, ready);
        } else {
            effects.more |= raft.ready_append_first(now, ready);
        }
        // The member of a pair has just begun to lead alone, and has only itself as a majority.
        if !was_leader {
            local.states.update_capacities(now, raft);
        }
        self.vote_replies.handed_out(ready.append.as_ref());
        local.disks.handed_out(ready.append.as_ref());
        if let Some(append) = &ready.append {
            self.writes.note_appended(&append.entries);
        }
        for text in digests::take_warnings(raft) {
            cautions::raise(Caution::UndecidedComparison, &text);
            effects.warnings.push(text);
        }
        let mark = digests::diverged_index(raft).map(|_| Mark::Diverged);
        assert!(effects.append.is_none() || ready.append.is_none(), "one append at a time");
        effects.append = effects.append.take().or(ready.append.take());
        effects.messages.extend(ready.messages.drain(..).map(PeerMessage::Envelope));
        effects.read_log.append(&mut ready.read_log);
        if let Some(wanted) = ready.fetch_snapshot.take() {
            self.snapshots.fetch(now, wanted, effects, raft, &local.formation);
        }
        if let Some(stop) = ready.stop.take() {
            effects.stop = Some(Stop { exit_code: exit::IMPOSSIBLE, text: stop.to_string(), mark });
        }
        for state in ready.reads.drain(..) {
            self.reads.answered(now, state.token, state.result.ok());
        }
    }

    /// Applies the committed entries of Raft's `Ready`, and tells the parts of each.
    fn apply_committed(&mut self, local: &mut Local) {
        let Member { raft, writes, snapshots, ready, .. } = self;
        let Local { store, memory, rules, settings, effects, .. } = local;
        let notify = |applied: Applied<'_>, store: &Store, effects: &mut Effects| {
            let Applied { entry, command, executed, results } = applied;
            let id = entry.header.id;
            snapshots.note_applied(entry, command, store);
            raft.applied(id.index);
            local.digests.take_if_due(id.index, raft, store, &local.published);
            local.relay.applied(&entry.header, executed, results.as_ref());
            writes.applied(id, executed, results, raft, effects);
        };
        let before = store.applied();
        let free = memory.plan().entries.granted().unwrap_or(0);
        let unapplied = Applier { store, memory, rules, settings }.apply_all(&ready.committed, free, effects, notify);
        if store.applied() > before {
            local.watches.note_changes(effects, store, &settings.budgets);
        }
        raft.postpone(unapplied);
        local.chores.note_change();
    }

    fn measure_after_applying(&mut self, now: Time, local: &mut Local) {
        if local.effects.more {
            // A removal turns keys into history. With the earlier reading, they would count twice against its limits.
            local.memory.read_store(&local.store);
        } else {
            // No batch may follow, and the next write must meet a plan that knows of these entries (C-95).
            self.plan_if_due(now, local);
        }
    }

    /// Whether a part that precedes applying may have work, now that the entries after `before` have been applied.
    fn may_have_caused_work(&self, before: Index, local: &Local) -> bool {
        let applied = local.store.applied();
        // Raft acts on its own entries once they are applied, and frees a large one that its followers have.
        let is_plain =
            |entry: &Entry| entry.header.kind == EntryKind::Command && entry.body.len() <= COPIED_COMMAND_BYTES_MAX;
        // Raft hands out one append, and one message for each follower, at a time.
        let has_sent = local.effects.append.is_some() || self.raft.is_leader() && !local.effects.messages.is_empty();
        applied < self.raft.commit_index()
            || has_sent
            || self.writes.may_await_applying()
            || self.plans_in_every_batch(local)
            || local.disks.awaits_applying()
            || local.digests.is_any_due(before, applied)
            || !self.ready.committed.iter().all(is_plain)
    }

    fn take_snapshot_if_due(&mut self, now: Time, local: &mut Local) {
        self.snapshots.answer_with_newest(&mut local.effects);
        let is_due = self.review_snapshots_if_due(now, local);
        let effects = &mut local.effects;
        if is_due {
            self.snapshots.take(now, effects, &self.raft, &mut local.store, &local.formation, &local.settings);
            local.chores.note_change();
        } else if self.snapshots.is_copy_due(now, effects, &self.raft, &local.store) {
            self.snapshots.take_copy(now, effects, &self.raft, &mut local.store, &local.formation, &local.settings);
            local.chores.note_change();
        }
    }

    fn settle_leadership(&mut self, now: Time, local: &mut Local) {
        let effects = &mut local.effects;
        self.writes.abandon_uncommitted(&self.raft, effects);
        effects.more |= self.reads.note_leader(now, self.raft.leader());
        let mut checks = checks!(self, local);
        effects.more |= self.writes.propose_blocked(now, &mut checks, effects);
        self.leadership.settle_transfer(now, effects, &local.lease, &checks.appender, &local.settings);
        let before = std::mem::replace(&mut self.withheld_vote, short_copy::withheld_vote(&self.raft));
        local.names_changed |= before != self.withheld_vote;
    }

    fn maintain_members(&mut self, now: Time, local: &mut Local) {
        let Local { calls, settings, effects, .. } = local;
        if take_configuration(effects, &self.raft, &mut local.formation) {
            calls.check_listing(now);
            local.names_changed = true;
        }
        self.members.answer_changes(&self.raft, &self.leadership, effects);
        let last = self.raft.last();
        let mut appender = appender!(&mut self.raft, local);
        effects.more |= calls.advance(now, &mut appender, &mut self.leadership, &mut local.disks, settings, effects);
        self.members.change_if_due(
            now,
            local.witness.probation(now),
            effects,
            &mut self.leadership,
            &mut appender,
            settings,
        );
        // A change of the voters that waits for the pair to be disarmed has had its turn, so arming cannot overtake it.
        if local.witness.is_in_use(appender.raft) {
            let disk = local.disks.condition().own;
            local.names_changed |= local.witness.advance(now, disk, &mut appender, settings, effects);
        }
        local.names_changed |=
            self.leadership.yield_if_outranked(now, &mut appender, &mut local.disks, settings, effects);
        stale_disks::check_starts(effects, &self.raft, &mut local.formation, settings);
        // A change of members takes effect when it is appended, and a routine input may have led to it.
        if self.raft.last() != last {
            local.chores.note_change();
        }
    }

    /// Proposes the entries that no client has asked for.
    fn append_own_entries(&mut self, now: Time, local: &mut Local) {
        // The log must end where the last safety copy does.
        if self.snapshots.is_finishing() {
            return;
        }
        let effects = &mut local.effects;
        let mut appender = appender!(&mut self.raft, local);
        let last = appender.raft.last();
        appender.ensure_base_level(now);
        appender.raise_level_if_due(now);
        effects.more |= appender.raft.last() != last;
        effects.more |= appender.remove_expired_if_due(now);
        effects.more |= appender.date_history_if_due(now);
    }

    fn answer_reads(&mut self, now: Time, local: &mut Local) {
        let Local { store, effects, .. } = local;
        for (reader, index) in self.reads.take_granted(&self.raft, store, &local.settings) {
            match reader {
                Reader::IoLoop { io_loop, token } => {
                    effects.completions.push((io_loop, Completion::Read { token, result: Ok(index) }));
                }
                Reader::LateRenewals { token } => {
                    self.writes.renewals().answer_late(now, token, &self.raft, store, effects);
                }
                Reader::LeaseQueries { token } => {
                    self.writes.renewals().answer_queries(now, token, &self.raft, store, effects);
                }
            }
        }
    }
}
