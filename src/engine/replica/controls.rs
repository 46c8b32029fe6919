//! The settings that can change while a replica runs, and the calls of its process that are no [`Input`](super::Input).

use base::limits::memory::Budgets;
use base::time::{Span, Time};
use kv::memory_policy::Offer;
use protocol::pair::Witness;
use protocol::{EntryId, LogTime, NodeId};

use super::apply::Digests;
use super::{
    Change, ClockRecord, LastCopy, NotChanged, Phase, ProcessMemory, ReadOnlyLeader, ReadsBy, Replica, Retention,
};

impl Replica {
    /// Sets the wall clock, once per batch. Log time uses the wall clock only for a cluster's first entry (C-25).
    pub fn set_wall_clock(&mut self, now: Time, wall_clock: LogTime) {
        self.local.rules.clock_mut().set(now, wall_clock);
        if let Phase::Member(member) = &mut self.phase {
            member.raft_mut().set_wall_clock(wall_clock);
        }
    }

    /// Sets the size limit of the state. Beyond it, writes that enlarge the state are refused.
    pub fn set_state_bytes_max(&mut self, bytes: u64) {
        self.local.capacity.set_state_bytes_max(bytes);
        self.local.chores.note_change();
    }

    /// Sets the number of entries between two digest comparisons, which must be a power of two. With a small value,
    /// even a short log has some.
    pub fn set_digest_interval(&mut self, interval: u64) {
        self.local.digests = Digests::every(interval);
    }

    /// Applies `cluster-level = hold`, which stops this node from raising the level so that an upgrade can be rolled
    /// back.
    pub fn set_level_held(&mut self, is_held: bool) {
        self.local.rules.set_level_held(is_held);
        self.local.names_changed = true;
        self.local.chores.note_change();
    }

    /// Begins or ends the read-only mode (C-314), which the caller has stored. A node without a cluster ignores it.
    pub fn set_read_only(&mut self, is_read_only: bool) {
        let Phase::Member(member) = &mut self.phase else { return };
        self.local.rules.set_read_only(is_read_only, member.raft_mut());
        self.local.names_changed = true;
        self.local.chores.note_change();
        self.local.names_changed = true;
    }

    pub fn is_read_only(&self) -> bool {
        self.local.rules.is_read_only()
    }

    /// How long this node, as a leader, waits for a sync before it considers giving up its role (C-13).
    pub fn sync_timeout(&self) -> Span {
        self.member().map_or(Span::ZERO, |member| member.leadership().sync_timeout(&self.local.settings))
    }

    /// Describes this node if it is a read-only leader. With `seals`, it first appends an entry behind all writes.
    pub fn read_only_leader(&mut self, now: Time, seals: bool) -> Option<ReadOnlyLeader> {
        let Phase::Member(member) = &mut self.phase else { return None };
        let mut appender = appender!(member.raft_mut(), self.local);
        if !appender.rules.is_read_only() || !appender.raft.is_leader() {
            return None;
        }
        self.local.chores.note_change();
        Some(ReadOnlyLeader {
            term: appender.raft.term(),
            seal: seals.then(|| appender.seal(now)).flatten().map(|id| id.index),
            applied: appender.store.applied(),
            has_overdue: appender.has_overdue(now),
            members: appender.raft.configuration().members().map(|member| (member.id, member.incarnation)).collect(),
        })
    }

    /// Applies the setting `leader-priority`.
    pub fn set_leader_priority(&mut self, priority: u8) {
        self.local.disks.fitness_mut().set_priority(priority);
        self.local.witness.set_priority(priority);
    }

    /// Applies the setting `witness-claim-after` (C-383).
    pub fn set_claim_after(&mut self, wait: Option<Span>) {
        self.local.witness.trust.claim_after = wait;
    }

    /// Leader only: begins to set the witness under a new id, or to remove it. The attempt ends with the leadership,
    /// and after [`WITNESS_CHANGE_MS`](crate::limits::WITNESS_CHANGE_MS).
    pub fn set_witness(&mut self, now: Time, witness: Option<Witness>) -> Result<(), NotChanged> {
        let Phase::Member(member) = &mut self.phase else { return Err(NotChanged::Forming) };
        self.local.witness.set_witness(now, witness, &appender!(member.raft_mut(), self.local))
    }

    /// Leader only: checks that [`Replica::set_witness`] would begin, and changes nothing.
    pub fn may_set_witness(&mut self, witness: Option<Witness>) -> Result<(), NotChanged> {
        let Phase::Member(member) = &mut self.phase else { return Err(NotChanged::Forming) };
        self.local.witness.may_set_witness(witness, &appender!(member.raft_mut(), self.local))
    }

    /// Whether this node intends to append a configuration with another witness, with another id, or with none.
    pub fn is_setting_witness(&self) -> bool {
        self.local.witness.is_setting_witness()
    }

    /// Takes an operator's word that the data directory is no older copy, so that this process may claim, or lead alone
    /// (C-383, C-388). Returns false if the node has no cluster, or knows that it lacks entries.
    pub fn vouch_for_directory(&mut self, now: Time) -> bool {
        let Phase::Member(member) = &mut self.phase else { return false };
        self.local.witness.vouch(now, member.raft_mut())
    }

    /// Sets whether this node listens at its client address. One that does not should not lead.
    pub fn set_reachable(&mut self, is_reachable: bool) {
        self.local.disks.fitness_mut().set_reachable(is_reachable);
    }

    /// Applies the setting `reads`, which may change at any time. The node still keeps any promise to withhold its vote
    /// that it has given.
    pub fn set_reads_by(&mut self, reads_by: ReadsBy) {
        self.local.lease.set_reads_by(reads_by);
    }

    /// Sets the size limit of the history, which applies while this node leads.
    pub fn set_history_bytes_max(&mut self, bytes: u64) {
        self.local.trimming.set_history_bytes_max(bytes);
        self.local.chores.note_change();
    }

    /// Sets the age below which changes may exceed the size limit of the history, as far as memory is free.
    pub fn set_history_min_age(&mut self, age: Span) {
        self.local.trimming.set_history_min_age(age);
        self.local.chores.note_change();
    }

    /// Sets the retention of auto-compaction, which applies while this node leads.
    pub fn set_history_retention(&mut self, now: Time, retention: Option<Retention>) {
        self.local.trimming.set_history_retention(now, retention);
        self.local.chores.note_change();
    }

    /// Prepares the cluster for this node's etcd port, which needs history.
    pub fn serve_etcd(&mut self) {
        self.local.trimming.want_history();
        self.local.chores.note_change();
    }

    /// Makes the TTLs of the cluster's keys count outages, as this node's Redis port needs (C-366). Call this before
    /// any peer connects.
    pub fn count_outages(&mut self) {
        self.local.rules.count_outages();
    }

    /// Takes the record that an earlier process or a restore has stored.
    pub fn set_clock_record(&mut self, record: Option<ClockRecord>) {
        self.local.rules.set_clock_record(record);
    }

    pub fn set_process_memory(&mut self, process: ProcessMemory) {
        if self.local.memory.set_process_memory(process) {
            self.local.chores.note_change();
        }
    }

    /// Sets the bytes of changes and results that the slowest io thread has not taken yet.
    pub fn set_undelivered(&mut self, bytes: u64) {
        self.local.memory.set_undelivered(bytes);
        if bytes > self.budgets().undelivered_max() {
            self.local.chores.note_change();
        }
    }

    /// The memory that other nodes make this one hold beyond their line of *Fixed*, if their connections have
    /// `buffer_bytes`. This memory cannot be refused, so the caller charges it to *Clients* (C-27).
    pub fn excess_for_peers(&self, buffer_bytes: usize) -> usize {
        let budgets = self.budgets();
        let Some(member) = self.member() else { return buffer_bytes.saturating_sub(budgets.for_peers()) };
        let held = buffer_bytes + member.raft().bytes_for_peers();
        held.saturating_sub(budgets.for_peers()) + member.writes().excess_of_waiting_writes(&self.local.memory, budgets)
    }

    pub fn budgets(&self) -> &Budgets {
        &self.local.settings.budgets
    }

    /// Takes a new split of the memory, whose limit has changed. The bounds of the log and of the forwarded writes rise
    /// only at a restart.
    pub fn set_budgets(&mut self, budgets: Budgets) {
        if budgets != *self.budgets() {
            self.local.chores.note_change();
        }
        let tuning = &mut self.local.settings.tuning;
        tuning.tail_bytes_max = tuning.tail_bytes_max.min(budgets.tail);
        tuning.uncommitted_bytes_max = tuning.uncommitted_bytes_max.min(budgets.uncommitted);
        tuning.inflight_bytes_max = tuning.inflight_bytes_max.min(budgets.uncommitted);
        tuning.append_bytes_max = tuning.append_bytes_max.min(budgets.entries);
        tuning.read_bytes_max = tuning.read_bytes_max.min(budgets.entries);
        if let Phase::Member(member) = &mut self.phase {
            member.raft_mut().limit_log(tuning);
        }
        self.local.memory.note_limit(budgets.memory);
        self.local.relay.limit(budgets.relayed);
        self.local.settings.budgets = budgets;
        self.local.watches.limit(&mut self.local.store, &budgets);
    }

    /// The offer to clients. A node makes no plans while its cluster forms, so it offers nothing then.
    #[inline]
    pub fn offer_to_clients(&self) -> Offer {
        self.raft().map_or_else(Offer::default, |_| self.local.memory.plan().offer)
    }

    /// Whether committed entries wait for memory.
    pub fn do_entries_wait(&self) -> bool {
        self.local.memory.do_entries_wait()
    }

    /// Moves all keys and versions that are in sparse spans, however little that frees. For tests.
    pub fn defragment_now(&mut self) {
        // A node takes no steps of a cycle while its cluster forms.
        if self.raft().is_some() && !self.local.store.is_defragmenting() {
            self.local.store.begin_defragmenting(u64::MAX, u64::MAX);
            self.local.chores.note_change();
        }
    }

    /// Sets the bytes of results that each peer's connection has not sent yet. Call this whenever messages have been
    /// queued or sent. Returns whether [`Replica::effects`] has more to do.
    #[inline]
    pub fn set_unsent_results(&mut self, unsent_to: impl Fn(NodeId) -> usize) -> bool {
        let Phase::Member(member) = &mut self.phase else { return false };
        member.writes_mut().set_unsent_results(unsent_to)
    }

    /// Begins a check of all members' disks, unless one is in progress.
    pub fn check_disks(&mut self) {
        if self.member().is_some() {
            self.local.disks.check_disks();
        }
    }

    /// The nodes that are stalled, or `None` while a check is in progress.
    pub fn checked_disks(&self) -> Option<Vec<NodeId>> {
        self.local.disks.checked_disks(&self.local.formation)
    }

    /// Prepares for shutdown: transfers leadership to the fittest member, and ignores any later transfer to this
    /// node.
    pub fn about_to_stop(&mut self, now: Time) {
        self.local.is_stopping = true;
        if let Phase::Member(member) = &mut self.phase {
            member.about_to_stop(now, &mut self.local);
        }
    }

    /// Whether the work started by [`Replica::about_to_stop`] is complete.
    pub fn may_stop(&self) -> bool {
        let is_logging_time = self.raft().is_some_and(|raft| self.local.rules.is_logging_time(raft));
        !self.is_handing_over() && !is_logging_time && !self.local.witness.holds_stop()
    }

    /// Has a sole member write its last safety copy (C-201). Call this once requests have ended, and after each batch
    /// while the copy is [pending](LastCopy::Pending).
    pub fn finish(&mut self) -> LastCopy {
        match &mut self.phase {
            Phase::Member(member) => member.finish(&self.local),
            Phase::Forming(_) => LastCopy::Settled,
        }
    }

    /// Starts a transfer to the fittest member. Poll [`Replica::is_handing_over`] for its completion.
    pub fn hand_over(&mut self, now: Time) {
        if let Phase::Member(member) = &mut self.phase {
            member.hand_over(now, &mut self.local);
        }
    }

    /// Whether a leadership transfer from this node is in progress.
    pub fn is_handing_over(&self) -> bool {
        self.member().is_some_and(|member| member.leadership().is_handing_over())
    }

    /// Leader only: appends the change. Returns `None` without appending if the configuration already matches, or for a
    /// dry run.
    pub fn change_members(&mut self, now: Time, change: &Change) -> Result<Option<EntryId>, NotChanged> {
        let Phase::Member(member) = &mut self.phase else { return Err(NotChanged::Forming) };
        self.local.chores.note_change();
        member.change_members(now, change, &mut self.local)
    }
}
