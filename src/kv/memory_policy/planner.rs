//! Decides what the next entries may take of the account *State*, and what happens if their next step does not fit.
//!
//! The remedies for such a step are tried in this order (C-95, C-99). None needs a later entry, and each is used up
//! after a bounded time, so every wait ends.
//!
//! 1. Wait for *relief*: memory that is being freed, moved, or held by a snapshot, another state or a password's hash.
//! 2. End the views of clients.
//! 3. Shed history.
//! 4. Borrow what the other accounts do not use.
//! 5. End the process.
//!
//! Applying also produces changes and results for the io threads. Entries wait while an io thread's backlog of
//! these is too large.

use base::limits::memory::Budgets;
use base::limits::thresholds::*;
use base::time::{Span, Time};
use protocol::Index;
use protocol::memory::MemoryReport;

use super::defragmentation::{Defragmentation, Moves};
use super::lending::{Offer, Recall, borrowed};
use crate::limits::HELD_HISTORY_BYTES_MAX;
use crate::{ReaderLimits, StoreMemory};

/// The charges to *State* at the start of a batch, in bytes. All are counted, and none is a measurement.
#[derive(Clone, Copy, Debug, Default)]
pub struct Readings {
    pub store: StoreMemory,
    /// The part of the store's pages that its tables are charged but do not use. It lowers the limits of the keys and
    /// the history, but no step waits for it.
    pub unmapped: u64,
    pub applied: Index,
    /// The node is applying what was committed before its start.
    pub is_replaying: bool,
    /// The old versions that snapshots hold, and those that the views of clients hold.
    pub for_snapshot: u64,
    pub for_views: u64,
    /// A snapshot shares the sessions. Their table cannot be moved then, and a step that changes one copies a part of
    /// it.
    pub shares_sessions: bool,
    /// A state that is being received or freed.
    pub other_states: u64,
    /// The memory that a password's hash wants, and the memory that one is using.
    pub hash_wanted: u64,
    pub hash_running: u64,
    /// The changes and results of applied entries that an io thread has not taken yet.
    pub undelivered: u64,
    /// What *Clients* could lend now, including its present loan.
    pub lendable: u64,
    /// What clients have beyond their account, and what connections and watches have beyond their share of it.
    pub borrowed: u64,
    pub borrowed_by_connections: u64,
    /// What the next step of a committed entry needs, if it did not fit into the last plan. Otherwise 0.
    pub step: u64,
    /// What a large write needs for which the leader is trimming the history.
    pub planned_write: Option<u64>,
    /// The store is about to free memory.
    pub can_free: bool,
    pub is_defragmenting: bool,
    /// The store has found no history to shed in this batch.
    pub cannot_shed: bool,
}

/// The decision on the committed entries. The first batch that applies any uses up the grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entries {
    /// Their steps may allocate this many bytes.
    Apply(u64),
    Wait,
    /// They wait, and the store discards its oldest changes until the history takes this many bytes.
    Shed(u64),
    /// They can never be applied in this memory.
    Exit,
}

impl Entries {
    /// The bytes that the entries may allocate, or `None` if they wait.
    pub fn granted(self) -> Option<u64> {
        let Entries::Apply(bytes) = self else { return None };
        Some(bytes)
    }
}

/// The decisions for the next batches. Sizes are in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plan {
    pub entries: Entries,
    /// The memory that a received snapshot may take beside the store.
    pub for_another_state: u64,
    /// This node's limits, with what it borrows and what a hash wants.
    pub own: MemoryReport,
    /// What *State* takes from *Clients*.
    pub loan: u64,
    /// What clients may take from *State*.
    pub offer: Offer,
    /// The memory that a password's hash may take now.
    pub spare: u64,
    /// The store frees memory as fast as it can.
    pub is_short: bool,
    /// The leader's writes wait, because memory is short and some is about to be freed.
    pub delays_writes: bool,
    pub readers: ReaderLimits,
    pub moves: Moves,
    /// When the planner must run again, even without input.
    pub next: Time,
    /// Before this time, the same readings lead to the same plan (C-270). Only [`Readings::lendable`] and
    /// [`Readings::can_free`] may differ, and [`Readings::undelivered`] within its limit.
    pub valid_until: Time,
}

/// What the planner remembers between batches.
#[derive(Clone, Debug, Default)]
pub struct Planner {
    defragmentation: Defragmentation,
    recall: Recall,
    /// Since when a step has waited for memory that clients use.
    awaits_loan_since: Option<Time>,
    /// The first revision that the io threads may not have passed on yet, and its next value with the time for that.
    unseen: Index,
    next_unseen: (Index, Time),
}

impl Planner {
    pub fn plan(&mut self, now: Time, budgets: &Budgets, readings: &Readings) -> Plan {
        let Budgets { memory, store, margin, state, .. } = *budgets;
        let Readings { store: used, other_states, step, .. } = *readings;
        let pages = used.pages();
        let mapped = pages - readings.unmapped;
        let borrowable = readings.lendable.min(budgets.lendable_max()) + budgets.idle_fixed();
        let for_hash = readings.hash_wanted.saturating_sub(entry_margin(margin));
        // Keys beyond the account, as after an upgrade or under a lowered limit, extend it for as long as they exist.
        let for_keys = used.fixed() + history_min(margin) + tolerated_unused(store);
        let extension = (for_keys + for_hash).saturating_sub(store).min(borrowable);
        let lasting = (store + extension).saturating_sub(for_hash);
        let own =
            MemoryReport { memory, state, store: usable(lasting), keys: budgets.keys_max(), is_disk_short: false };
        // Another state is soon gone, so it delays writes but takes nothing from the history.
        let limit = lasting.saturating_sub(other_states);
        let ceiling = (store + extension + entry_margin(margin)).saturating_sub(other_states + readings.hash_running);
        let utmost = ceiling + (borrowable - extension);

        let is_blocked = step > 0 && mapped + step > ceiling;
        let is_short = is_blocked || pages + used.reserve > limit;
        let borrowed = borrowed(budgets, readings);
        // A cycle's memory lowers the offer, which must still cover the connections.
        let for_moves = limit.saturating_sub(pages + borrowed.max(readings.borrowed_by_connections));
        let moves = self.defragmentation.plan(now, budgets, readings, for_moves, is_short);
        let is_moving = self.defragmentation.cycle.is_some() || self.defragmentation.awaits_views;
        let for_snapshot = readings.for_snapshot + if readings.shares_sessions { step } else { 0 };
        let has_relief = readings.can_free || is_moving || other_states > 0 || for_snapshot > significant(store);
        let must_end_views = is_blocked && !has_relief && readings.for_views > 0;
        let allowed = allowed_history(&own, budgets, readings);
        // The history makes way for the step, and leaves a little more so that the next step fits too.
        let beside_step = used.history.saturating_sub((pages + step).saturating_sub(limit));
        let history_kept = beside_step.min(allowed - allowed / 16).max(history_min(margin));
        let free = ceiling.saturating_sub(mapped + self.defragmentation.set_aside(used.unused));
        let entries = if readings.undelivered > budgets.undelivered_max() {
            Entries::Wait
        } else if step <= free {
            Entries::Apply(free)
        } else if has_relief || must_end_views || readings.hash_running > 0 {
            Entries::Wait
        } else if used.history > history_kept && !readings.cannot_shed {
            Entries::Shed(history_kept)
        } else if mapped + step <= utmost {
            Entries::Apply(step.max(entry_margin(margin)).min(utmost - mapped))
        } else if for_snapshot > 0 || self.may_await_loan(now, budgets, mapped + step) {
            Entries::Wait
        } else {
            Entries::Exit
        };
        self.awaits_loan_since.take_if(|_| entries.granted().is_some());
        let entries = self.recall.limit(now, entries, budgets, readings);
        let offer = Offer::of(free, &own, budgets, readings);

        let mut readers = self.limit_readers(now, &own, budgets, readings);
        let ends_views = must_end_views || self.defragmentation.awaits_views;
        readers.view_bytes = if ends_views { 0 } else { readers.view_bytes };
        readers.is_snapshot_urgent |= ends_views || is_blocked;
        let loan = loan(entries, for_keys, ceiling, budgets, readings);
        let spare = ceiling.saturating_sub(mapped + borrowed);
        let for_another_state = lasting.saturating_sub(pages);
        let delays_writes = is_short && (has_relief || used.history > allowed);
        // Another state grows on another thread, and the offer must keep up with it.
        let is_urgent = entries.granted().is_none() || is_short && has_relief || other_states > 0 && borrowed > 0;
        let next =
            if is_urgent { now + Span::millis(URGENT_MS) } else { self.defragmentation.due.unwrap_or(Time::NEVER) };
        // Other threads change what clients can lend and what views hold, so a plan that depends on those is used once.
        let needs_loan = for_keys + for_hash > store || loan > 0;
        let has_views = readings.for_snapshot + readings.for_views > 0 || readings.shares_sessions;
        let has_waiting = step > 0 || entries.granted().is_none() || readings.planned_write.is_some();
        let is_steady = !(is_short || needs_loan || has_views || has_waiting || is_moving || readings.is_replaying);
        let valid_until = if is_steady { next.min(self.next_unseen.1) } else { now };
        Plan {
            entries,
            for_another_state,
            own,
            loan,
            offer,
            spare,
            is_short,
            delays_writes,
            readers,
            moves,
            next,
            valid_until,
        }
    }

    /// Gives readers the memory that neither the keys, nor the history, nor a snapshot needs (C-97).
    fn limit_readers(&mut self, now: Time, own: &MemoryReport, budgets: &Budgets, readings: &Readings) -> ReaderLimits {
        // The compactions in a replay are older than every reader, so no reader needs time to see their changes.
        if readings.is_replaying {
            self.next_unseen = (readings.applied.next(), now);
        }
        if now >= self.next_unseen.1 {
            self.unseen = self.next_unseen.0;
            self.next_unseen = (readings.applied.next(), now + Span::millis(DELIVERY_MS));
        }
        let taken = readings.store.history + readings.other_states + readings.borrowed_by_connections;
        let free = free_for_history(own, budgets, readings).saturating_sub(taken);
        let view_bytes = free.saturating_sub(readings.for_snapshot);
        // Neither a view nor a large write may take the last few changes from the watchers that keep up.
        let least = history_min(budgets.margin) / 2;
        let held_bytes = view_bytes.saturating_sub(readings.for_views).clamp(least, HELD_HISTORY_BYTES_MAX);
        let is_snapshot_urgent = readings.for_snapshot > free / 2;
        ReaderLimits { held_bytes, unseen: self.unseen, view_bytes, is_snapshot_urgent }
    }

    /// Whether a store of `bytes` would fit if clients used less, and has not waited too long for that.
    fn may_await_loan(&mut self, now: Time, budgets: &Budgets, bytes: u64) -> bool {
        let since = *self.awaits_loan_since.get_or_insert(now);
        bytes <= budgets.store_max() && now < since + Span::millis(LOAN_TIMEOUT_MS)
    }

    /// Notes that the store has found nothing to move, although the plan asked it to begin.
    pub fn nothing_to_move(&mut self, unused: u64) {
        self.defragmentation.give_up(unused);
    }
}

/// What *State* takes from *Clients*, which lend only what is about to be used.
fn loan(entries: Entries, for_keys: u64, ceiling: u64, budgets: &Budgets, readings: &Readings) -> u64 {
    let margin = entry_margin(budgets.margin);
    let mapped = readings.store.pages() - readings.unmapped;
    let with_entries = mapped + entries.granted().unwrap_or(0).min(readings.step.max(margin));
    // A hash gets nothing above the ceiling, so a loan for that part would not help it.
    let with_hash = (with_entries + readings.hash_wanted).min(ceiling + readings.hash_running);
    // Keys that stay take from *Fixed* first, so that clients still fit.
    let covered = for_keys.clamp(budgets.store, budgets.store + budgets.idle_fixed()) + margin;
    with_entries.max(with_hash).saturating_sub(covered)
}

/// The memory that is left for the history within `limits`, if a snapshot and readers get none.
pub fn free_for_history(limits: &MemoryReport, budgets: &Budgets, readings: &Readings) -> u64 {
    let free = limits.store.saturating_sub(readings.store.fixed());
    // However large the keys are, watchers that keep up need the last few changes (C-97).
    readings.planned_write.map_or(free.max(history_min(budgets.margin)), |bytes| free.saturating_sub(bytes))
}

/// The memory that the history may take within `limits`.
pub fn allowed_history(limits: &MemoryReport, budgets: &Budgets, readings: &Readings) -> u64 {
    let free = free_for_history(limits, budgets, readings);
    // The planner knows only the default limit. With a higher floor, no trim would come for the writes that it delays.
    let floor = history_floor(limits.state.min(limits.keys).min(budgets.state));
    // A history that grew into the memory of connections would have them closed.
    free.saturating_sub(snapshot_allowance(limits.store) + readings.borrowed_by_connections).max(floor.min(free))
}
