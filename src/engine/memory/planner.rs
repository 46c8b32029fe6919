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

use protocol::memory::MemoryReport;

use super::defragmentation::{Defragmentation, Moves};
use crate::limits::memory::Budgets;
use crate::limits::thresholds::*;
use crate::limits::HELD_HISTORY_BYTES_MAX;
use crate::time::{Span, Time};

/// The charges to *State* at the start of a batch, in bytes. All are counted, and none is a measurement.
#[derive(Clone, Copy, Debug, Default)]
pub struct Readings {
    /// The store's mapped pages.
    pub pages: u64,
    /// What only the removal of keys can free: the keys, their indexes and `reserve`.
    pub fixed: u64,
    /// Not allocated, but set aside for the removal of the keys that expire.
    pub reserve: u64,
    pub history: u64,
    /// Mapped, but in no block.
    pub unused: u64,
    /// The old versions that snapshots hold, and those that the views of clients hold.
    pub for_snapshot: u64,
    pub for_views: u64,
    /// A state that is being received or freed.
    pub other_states: u64,
    /// The memory that a password's hash wants, and the memory that one is using.
    pub hash_wanted: u64,
    pub hash_running: u64,
    /// What *Clients* could lend now, including its present loan.
    pub lendable: u64,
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

/// What the committed entries may do in this batch.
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

/// The decisions for one batch. Sizes are in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plan {
    pub entries: Entries,
    /// The size above which the store frees memory as fast as it can.
    pub limit: u64,
    /// The memory for the keys and the history together.
    pub usable: u64,
    /// What *State* takes from *Clients*.
    pub loan: u64,
    /// The memory that a password's hash may take now.
    pub spare: u64,
    pub is_short: bool,
    /// The leader's writes wait, because memory is short and some is about to be freed.
    pub delays_writes: bool,
    /// The compacted changes that watches may hold, and the old versions that the views of clients may hold (C-97).
    pub held_bytes: u64,
    pub view_bytes: u64,
    pub is_snapshot_urgent: bool,
    pub moves: Moves,
    /// When the planner must run again, even without input.
    pub next: Time,
}

/// What the planner remembers between batches.
#[derive(Debug, Default)]
pub struct Planner {
    defragmentation: Defragmentation,
    /// Since when a step has waited for memory that clients use.
    awaits_loan_since: Option<Time>,
}

impl Planner {
    pub fn plan(&mut self, now: Time, budgets: &Budgets, readings: &Readings) -> Plan {
        let Budgets { store, margin, state, .. } = *budgets;
        let Readings { pages, fixed, other_states, step, .. } = *readings;
        let borrowable = readings.lendable.min(budgets.lendable_max()) + budgets.idle_fixed();
        let for_hash = readings.hash_wanted.saturating_sub(entry_margin(margin));
        // Keys beyond the account, as after an upgrade or under a lowered limit, extend it for as long as they exist.
        let least = fixed + history_min(margin) + tolerated_unused(store) + for_hash;
        let extension = least.saturating_sub(store).min(borrowable);
        // Another state is soon gone, so it delays writes but takes nothing from the history.
        let usable = usable((store + extension).saturating_sub(for_hash));
        let limit = (store + extension).saturating_sub(for_hash + other_states);
        let passing = other_states + readings.hash_running;
        let ceiling_with = |borrowed: u64| (store + borrowed + entry_margin(margin)).saturating_sub(passing);

        let is_blocked = step > 0 && pages + step > ceiling_with(extension);
        let is_short = is_blocked || pages + readings.reserve > limit;
        let moves = self.defragmentation.plan(now, budgets, readings, limit.saturating_sub(pages), is_short);
        let has_relief = readings.can_free
            || self.defragmentation.is_relief()
            || other_states > 0
            || readings.for_snapshot > significant(store);

        let own = MemoryReport { state, store: usable, keys: budgets.keys_max(), ..MemoryReport::default() };
        let allowed = allowed_history(&own, budgets, readings);
        // The history makes way for the step, and leaves a little more so that the next step fits too.
        let beside_step = readings.history.saturating_sub((pages + step).saturating_sub(limit));
        let history_kept = beside_step.min(allowed - allowed / 16).max(history_min(margin));
        let must_end_views = is_blocked && !has_relief && readings.for_views > 0;
        let free = ceiling_with(extension).saturating_sub(pages + self.defragmentation.set_aside(readings));
        let entries = if step <= free {
            Entries::Apply(free)
        } else if has_relief || must_end_views || readings.hash_running > 0 {
            Entries::Wait
        } else if readings.history > history_kept && !readings.cannot_shed {
            Entries::Shed(history_kept)
        } else if pages + step <= ceiling_with(borrowable) {
            Entries::Apply(step.max(entry_margin(margin)).min(ceiling_with(borrowable) - pages))
        } else if readings.for_snapshot > 0 || self.may_await_loan(now, budgets, pages + step) {
            Entries::Wait
        } else {
            Entries::Exit
        };

        // Readers get the memory that neither the keys, nor the history, nor a snapshot needs.
        let for_readers = free_for_history(&own, budgets, readings).saturating_sub(readings.history + other_states);
        let view_bytes = for_readers.saturating_sub(readings.for_snapshot);
        // Neither a view nor a large write may take the last few changes from the watchers that keep up.
        let held_bytes =
            view_bytes.saturating_sub(readings.for_views).clamp(history_min(margin) / 2, HELD_HISTORY_BYTES_MAX);
        let ends_views = must_end_views || self.defragmentation.awaits_views();

        let mut granted = 0;
        if let Entries::Apply(bytes) = entries {
            granted = bytes;
            self.awaits_loan_since = None;
        }
        let borrowed = extension + (pages + granted).saturating_sub(ceiling_with(extension));
        let is_urgent = !matches!(entries, Entries::Apply(_)) || is_short && has_relief;
        let next = if is_urgent { now + Span::millis(URGENT_MS) } else { Time::NEVER };
        Plan {
            entries,
            limit,
            usable,
            loan: borrowed.min(budgets.lendable_max()),
            spare: ceiling_with(extension).saturating_sub(pages),
            is_short,
            delays_writes: is_short && (has_relief || readings.history > allowed),
            held_bytes,
            view_bytes: if ends_views { 0 } else { view_bytes },
            is_snapshot_urgent: ends_views || is_blocked || readings.for_snapshot > for_readers / 2,
            moves,
            next: next.min(self.defragmentation.due()),
        }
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

/// The memory that is left for the history within `limits`, if a snapshot and readers get none.
pub fn free_for_history(limits: &MemoryReport, budgets: &Budgets, readings: &Readings) -> u64 {
    let free = limits.store.saturating_sub(readings.fixed);
    // However large the keys are, watchers that keep up need the last few changes (C-97).
    readings.planned_write.map_or(free.max(history_min(budgets.margin)), |bytes| free.saturating_sub(bytes))
}

/// The memory that the history may take within `limits`.
pub fn allowed_history(limits: &MemoryReport, budgets: &Budgets, readings: &Readings) -> u64 {
    let free = free_for_history(limits, budgets, readings);
    let floor = history_floor(limits.state.min(limits.keys));
    free.saturating_sub(snapshot_allowance(limits.store)).max(floor.min(free))
}
