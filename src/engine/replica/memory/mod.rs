//! Keeps a node within its memory (C-94 to C-99). Once per batch, the replica takes stock of the store and the process,
//! and derives from that *ledger* what readers may hold, how long the history may be, and whether writes or entries
//! have to wait.
//!
//! ```text
//!  0           keys           target    limit         + margin/4      + margin/2        memory - buffers
//!  |  keys and  |  history,      |        |  the leader's  |  entries     |  history is     |
//!  |  reserve   |  what is held  |        |  writes wait   |  wait        |  shed           |
//! ```
//!
//! Nothing waits unless [relief](Replica::has_local_relief) is under way that needs no further entry. The one exception
//! is a write, which may wait for a trim, because the leader appends trims regardless.

mod admission;
mod defragmentation;
mod irreducible;
mod lasting_limit;
mod members;
mod published;

use protocol::command::Command;
use protocol::memory::MemoryReport;
use protocol::Index;

use self::admission::Admission;
pub(super) use self::admission::RemovalFit;
use self::defragmentation::Defragmentation;
use self::lasting_limit::LastingLimit;
use self::members::Reports;
pub use self::published::{Ledger, MemoryCounts, PublishedMemory};
use super::{Effects, Replica, Stop};
use crate::exit;
use crate::kv::{ReaderLimits, StoreMemory};
use crate::limits;
use crate::limits::memory::{below_limit, history_floor, keys_within, snapshot_allowance, Budgets};
use crate::pool::SPAN_BYTES;
use crate::raft::Raft;
use crate::time::{Span, Time};

/// Other heaps count as another state only above this size. An empty list maps up to three spans.
const OTHER_STATE_BYTES_MIN: u64 = 3 * SPAN_BYTES as u64;
/// The least memory for the history, if the margin allows. It is more than the largest value.
const HISTORY_BYTES_MIN: u64 = 2 << 20;
/// While anything waits for memory, each millisecond has this many rounds of reclamation, which take a few
/// milliseconds.
const URGENT_ROUNDS: usize = 16;
/// The io threads get at least this long, and at most twice as long, to pass a change on before its memory is taken
/// back. Without that, a follower that catches up would apply a change and its trim at once.
const DELIVERY: Span = Span::millis(200);

/// The memory of the process, as its owner has measured it.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProcessMemory {
    /// Everything but the heaps of states. This is negative while mapped spans are not resident.
    pub outside_states: i64,
    /// The bytes that the heaps of all states have mapped now. A state that is being received or freed counts too.
    pub states: u64,
}

/// The replica's view of its memory.
#[derive(Debug)]
pub(super) struct Memory {
    process: Option<ProcessMemory>,
    /// The store, as of this batch.
    pub(super) used: StoreMemory,
    buffers: u64,
    other_states: u64,
    /// Entries may let the store grow to this size.
    limit: u64,
    /// The store cannot take more than this.
    hard_limit: u64,
    /// The history may take this much of the margin.
    history_min: u64,
    /// The capacity of this node.
    pub(super) own: MemoryReport,
    /// The limits that this node keeps to: its own, and on a leader also those of the other members.
    pub(super) binding: MemoryReport,
    pub(super) reports: Reports,
    defragmentation: Defragmentation,
    pub(super) admission: Admission,
    /// Committed entries are not applied, until memory has been freed.
    pub(super) is_apply_delayed: bool,
    /// The last entry that the log had when the process started.
    replayed_up_to: Option<Index>,
    counts: MemoryCounts,
    next: Time,
    /// The first revision that the io threads may not have passed on yet.
    unseen: Index,
    /// The next value of `unseen`, and when it takes effect.
    next_unseen: (Index, Time),
    /// The memory beside the buffers, from which the limit of the keys follows.
    available_for_keys: LastingLimit,
}

impl Memory {
    pub(super) fn new(now: Time, budgets: &Budgets) -> Memory {
        let Budgets { memory, store, margin, state, .. } = *budgets;
        let own = MemoryReport { memory, state, store, keys: keys_within(store), is_disk_short: false };
        Memory {
            process: None,
            used: StoreMemory::default(),
            buffers: 0,
            other_states: 0,
            limit: store,
            hard_limit: memory,
            history_min: (margin / 4).min(HISTORY_BYTES_MIN),
            own,
            binding: own,
            reports: Reports::new(now),
            defragmentation: Defragmentation::default(),
            admission: Admission::default(),
            is_apply_delayed: false,
            replayed_up_to: None,
            counts: MemoryCounts::default(),
            next: Time::NEVER,
            unseen: Index(0),
            next_unseen: (Index(0), now),
            available_for_keys: LastingLimit::new(now),
        }
    }

    pub(super) fn next_deadline(&self) -> Time {
        self.next.min(self.defragmentation.due).min(self.admission.delayed.next_deadline())
    }

    /// The memory that a received snapshot may take beside the store.
    pub(super) fn left_for_another_state(&self) -> u64 {
        (self.limit + self.other_states).saturating_sub(self.used.pages())
    }

    /// The memory that is left for the history within `limits`, if a snapshot and readers get none.
    pub(super) fn free_for_history(&self, limits: &MemoryReport) -> u64 {
        let free = limits.store.saturating_sub(self.used.fixed());
        // However large the buffers are, watchers that keep up need the last few changes (C-97).
        self.admission.planned_removal().map_or(free.max(self.history_min), |bytes| free.saturating_sub(bytes))
    }

    /// The memory that the history may take within `limits`.
    pub(super) fn allowed_history(&self, limits: &MemoryReport) -> u64 {
        let free = self.free_for_history(limits);
        let floor = history_floor(limits.state.min(limits.keys));
        free.saturating_sub(snapshot_allowance(limits.store)).max(floor.min(free))
    }

    fn is_short(&self) -> bool {
        self.used.pages() + self.used.reserve > self.limit
    }

    /// The unused space that is not worth defragmenting.
    fn tolerated_unused(&self) -> u64 {
        (self.limit / 32).max((self.limit / 8).min(2 * SPAN_BYTES as u64))
    }

    fn ledger(&self) -> Ledger {
        let StoreMemory { keys, overhead, history, held, reserve, unused } = self.used;
        Ledger { keys, history, held: held + self.other_states, reserve, unused, buffers: self.buffers + overhead }
    }
}

impl Replica {
    /// Passes in a measurement of the process. Without one, the store is limited only by [`Budgets::store`].
    pub fn set_process_memory(&mut self, process: ProcessMemory) {
        self.memory.process = Some(process);
    }

    /// Takes stock, frees memory if it is short, and decides what has to wait. Called once per batch, before entries
    /// are applied.
    pub(super) fn manage_memory(&mut self, now: Time, effects: &mut Effects) {
        self.take_stock(now);
        if now >= self.memory.next_unseen.1 {
            self.memory.unseen = self.memory.next_unseen.0;
            self.memory.next_unseen = (self.store.applied().next(), now + DELIVERY);
        }
        self.limit_readers(self.memory.defragmentation.awaits_views);
        if self.memory.is_short() && now >= self.memory.next {
            (0..URGENT_ROUNDS).for_each(|_| self.store.reclaim());
            self.store.release_idle();
            self.take_stock(now);
        }
        self.defragment(now);
        self.delay_entries_if_due(effects);
        self.exchange_reports(effects);
        self.update_admission();
        let is_waiting = self.memory.is_apply_delayed || !self.memory.admission.delayed.is_empty();
        let is_recovering = self.memory.is_short() && self.has_local_relief();
        if !is_waiting && !is_recovering {
            self.memory.next = Time::NEVER;
        } else if now >= self.memory.next || self.memory.next == Time::NEVER {
            self.memory.next = now + Span::millis(1);
        }
    }

    /// Stops the process if it would give this command another result than other nodes do (C-99).
    #[cold]
    pub(super) fn stop_for_shed_history(&self, command: Option<&Command<'_>>) -> Option<Stop> {
        command.filter(|command| self.store.needs_shed_history(command))?;
        Some(self.out_of_memory("the history that a committed transaction reads", self.memory.hard_limit))
    }

    pub(super) fn publish_memory(&self) {
        let larger = self.memory.reports.larger_member(self.formation.members(), self.memory.own.memory);
        let Memory { used, binding, own, counts, .. } = self.memory;
        let keys_max = binding.keys.saturating_sub(used.overhead + used.reserve).min(own.state);
        self.published.memory.set(self.memory.ledger(), counts, [own.memory, keys_max], larger);
    }

    /// Updates the ledger and the limits that follow from it.
    fn take_stock(&mut self, now: Time) {
        let Budgets { memory: total, store, margin, .. } = self.settings.budgets;
        let memory = &mut self.memory;
        memory.used = self.store.memory();
        if let Some(ProcessMemory { outside_states, states }) = memory.process {
            memory.other_states = Some(states.saturating_sub(self.store.mapped()))
                .filter(|bytes| *bytes > OTHER_STATE_BYTES_MIN)
                .unwrap_or(0);
            memory.buffers =
                states.saturating_add_signed(outside_states).saturating_sub(memory.used.pages() + memory.other_states);
        }
        let available = total.saturating_sub(memory.buffers);
        memory.hard_limit = available.saturating_sub(memory.other_states + margin / 4);
        let set_aside = memory.defragmentation.set_aside();
        memory.limit = available.saturating_sub(memory.other_states + margin + set_aside).min(store);
        let can_move = self.has_space_for_moves();
        let is_leader = self.raft().is_some_and(Raft::is_leader);
        let leader_commit = self.raft().and_then(Raft::leader_commit);
        let has_caught_up = is_leader || leader_commit.is_some_and(|commit| self.store.applied() >= commit);
        let memory = &mut self.memory;
        memory.defragmentation.irreducible.update(memory.used.unused, can_move, has_caught_up);

        // Another state is soon gone, so it delays writes but refuses none.
        let unusable = memory.tolerated_unused() + memory.defragmentation.irreducible.lost();
        let usable = |available: u64| below_limit(available.saturating_sub(margin).min(store)).saturating_sub(unusable);
        // The index of a large lease counts as buffers while its keys are removed. A member that lags would make the
        // leader refuse writes for that time, although it adds no key until the memory is back.
        let lasting = memory.available_for_keys.update(now, available, self.store.is_closing_leases());
        let state = self.capacity.state_bytes_max();
        let has_history = self.store.history_bounds().is_some();
        let floor = if has_history { history_floor(state.min(self.settings.budgets.state)) } else { 0 };
        // The history's floor yields only if buffers take more than their share.
        let keys = keys_within(usable(lasting).min(below_limit(store).saturating_sub(floor)));
        let is_disk_short = self.capacity.is_disk_short();
        memory.own = MemoryReport { memory: total, state, store: usable(available), keys, is_disk_short };
        self.memory.binding = match is_leader {
            true => self.memory.reports.smallest(&self.formation, self.memory.own, &self.memory.used),
            false => self.memory.own,
        };
    }

    /// Gives readers the memory that neither the keys, nor the history, nor a snapshot needs (C-97).
    fn limit_readers(&mut self, must_end_views: bool) {
        let memory = &self.memory;
        let taken = memory.used.history + memory.other_states;
        let spare = memory.free_for_history(&memory.own).saturating_sub(taken);
        let for_snapshot = self.store.snapshot_held_bytes();
        let view_bytes = spare.saturating_sub(for_snapshot);
        let for_views = self.store.client_held_bytes();
        // Neither a view nor a removal may take the last few changes from the watchers that keep up.
        let held_bytes =
            view_bytes.saturating_sub(for_views).clamp(memory.history_min / 2, limits::HELD_HISTORY_BYTES_MAX);
        self.store.limit_readers(ReaderLimits {
            held_bytes,
            unseen: memory.unseen,
            view_bytes: if must_end_views { 0 } else { view_bytes },
            is_snapshot_urgent: must_end_views || for_snapshot > spare / 2,
        });
    }

    /// Whether memory is about to be freed without any further entry.
    fn has_local_relief(&self) -> bool {
        // The store is this far above its target when writes begin to wait.
        let significant = (self.memory.limit - below_limit(self.memory.limit)) / 2;
        self.store.can_free()
            || self.store.is_defragmenting()
            || self.memory.defragmentation.awaits_views
            || self.memory.other_states > 0
            || self.store.snapshot_held_bytes() > significant
    }

    /// Decides whether entries wait, sheds history if waiting would not help, and stops the process if that does not
    /// help either.
    fn delay_entries_if_due(&mut self, effects: &mut Effects) {
        let Budgets { store, margin, state, .. } = self.settings.budgets;
        let pages = self.memory.used.pages();
        let last = self.raft().map_or(Index(0), |raft| raft.last().index);
        let is_replaying = self.store.applied() < *self.memory.replayed_up_to.get_or_insert(last);
        // Large buffers soon shrink, so they normally stop no node. A large entry that is replayed will get no more
        // memory than it has now.
        let pages_max = match is_replaying && self.store.is_unfinished() {
            true => self.memory.hard_limit.saturating_sub(margin / 4).max(state),
            false => store.max(self.memory.hard_limit),
        };
        self.memory.is_apply_delayed = false;
        if pages <= self.memory.limit + margin / 4 {
            return;
        }
        if !self.has_local_relief() {
            // A view is charged for its old versions, but it also keeps the nodes and tombstones of removed keys, which
            // can be several times as large. Ending the views is relief.
            self.limit_readers(true);
        }
        let allowed = self.memory.allowed_history(&self.memory.own);
        if self.has_local_relief() {
            crate::mark!("replica: entries wait for memory");
            self.memory.is_apply_delayed = true;
        } else if (pages > self.memory.limit + margin / 2 && self.shed_history(allowed, effects))
            || (pages > pages_max && self.retry_defragmenting())
        {
            self.memory.is_apply_delayed = true;
        } else if pages > pages_max {
            // A partly applied entry may go on to remove every key.
            let rest = if self.store.is_unfinished() { self.store.memory_to_remove_all() } else { 0 };
            effects.stop = Some(self.out_of_memory("its data", pages + self.memory.used.reserve + rest));
        }
    }

    fn shed_history(&mut self, allowed: u64, effects: &mut Effects) -> bool {
        let was_whole = !self.store.has_shed_history();
        let has_shed = self.store.shed_history(allowed - allowed / 16);
        if has_shed && was_whole {
            self.memory.counts.sheds += 1;
            let text = "the history does not fit into this node's memory: the node has discarded its oldest changes, and asks the leader to compact them";
            effects.warnings.push(text.to_owned());
        }
        has_shed
    }

    fn out_of_memory(&self, what: &str, bytes: u64) -> Stop {
        let budgets = &self.settings.budgets;
        let text = format!(
            "this node cannot hold {what} at index {} in its {} MiB of memory: start it with at least {} MiB more. Its data \
             directory is intact",
            self.store.applied().next(),
            budgets.memory >> 20,
            budgets.missing_for(bytes) >> 20
        );
        Stop { exit_code: exit::REFUSED, text, mark: None }
    }
}
