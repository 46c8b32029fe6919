//! Decides when the store is defragmented (C-96): in the background once over an eighth of it has been unused for a
//! while, and at once when memory is short.
//!
//! A span is freed only when all its blocks have been moved, so a cycle must not run out of memory halfway. It gets
//! the part of the margin that entries never take, or half of the free memory if that is more. Entries wait for that
//! memory until the cycle ends, so the cycle is hurried as they come near it. A cycle may free nothing yet, but
//! repeated cycles end once entries and views stop (C-186).

use base::limits::memory::Budgets;
use base::limits::thresholds::*;
use base::time::{Span, Time};

use super::Readings;

/// The work of defragmenting in one batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moves {
    None,
    /// Begin a cycle that may free `unused` bytes, and map `free` bytes meanwhile.
    Begin {
        unused: u64,
        free: u64,
    },
    /// Continue the cycle for this many steps.
    Continue(usize),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Defragmentation {
    pub(super) cycle: Option<Cycle>,
    /// The time of the next step, or of the start of a cycle in the background.
    pub(super) due: Option<Time>,
    /// The unused space that no cycle can free, such as the gaps in the change log. Nothing waits for it.
    settled: u64,
    /// Views have kept a cycle from freeing memory. The next cycle begins when they hold nothing.
    pub(super) awaits_views: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Cycle {
    /// The unused space at the beginning.
    unused: u64,
    /// The bytes that the moves may map beyond their part of the margin.
    set_aside: u64,
    has_met_views: bool,
}

impl Defragmentation {
    /// Returns this batch's work. `free` is the memory below the store's limit.
    pub(super) fn plan(&mut self, now: Time, split: &Budgets, readings: &Readings, free: u64, is_short: bool) -> Moves {
        let unused = readings.store.unused;
        let used = readings.store.pages() - unused;
        let has_views = readings.for_snapshot + readings.for_views > 0 || readings.shares_sessions;
        if readings.is_defragmenting {
            // A cycle that the simulator has begun must not wait for the start of one in the background.
            self.due = self.due.filter(|_| self.cycle.is_some());
            let cycle = self.cycle.get_or_insert(Cycle { unused, set_aside: 0, has_met_views: false });
            cycle.has_met_views |= has_views;
            if self.due.is_some_and(|due| now < due) {
                return Moves::None;
            }
            // The entries began with as much as is set aside. The cycle should end before they have used it up.
            let set_aside = self.set_aside(unused);
            let is_in_the_way = free < set_aside + set_aside / 2 + readings.step;
            let (steps, pause) = if is_short || is_in_the_way { URGENT_PACE } else { BACKGROUND_PACE };
            self.due = Some(now + Span::millis(pause));
            return Moves::Continue(steps);
        }
        if let Some(cycle) = self.cycle.take() {
            let has_freed = unused < cycle.unused;
            self.due = has_freed.then_some(now);
            self.awaits_views = cycle.has_met_views && !has_freed;
        }
        self.settled = self.settled.min(unused);
        self.awaits_views &= is_short && has_views;

        let reducible = unused - self.settled;
        // Memory that is about to be freed may empty whole spans by itself.
        let is_urgent = is_short && reducible > tolerated_unused(split.store) && !readings.can_free;
        if self.awaits_views || !is_urgent && reducible <= ignored_unused(used) {
            self.due = None;
            return Moves::None;
        }
        if !is_urgent && now < *self.due.get_or_insert(now + Span::millis(DEFRAGMENT_IDLE_MS)) {
            return Moves::None;
        }
        let of_margin = split.margin - entry_margin(split.margin);
        let set_aside = (free / 2).min(used).saturating_sub(of_margin);
        self.cycle = Some(Cycle { unused, set_aside, has_met_views: has_views });
        self.due = Some(now);
        Moves::Begin { unused: reducible, free: of_margin + set_aside }
    }

    /// Accepts the present unused space, unless views are the reason for it.
    pub(super) fn give_up(&mut self, unused: u64) {
        let has_met_views = self.cycle.is_some_and(|cycle| cycle.has_met_views);
        let settled = if has_met_views { self.settled } else { unused };
        *self = Defragmentation { settled, awaits_views: has_met_views, ..Defragmentation::default() };
    }

    /// The memory that entries must leave to the running cycle. What it has moved so far has left unused space.
    pub(super) fn set_aside(&self, unused: u64) -> u64 {
        self.cycle.map_or(0, |cycle| cycle.set_aside.saturating_sub(unused.saturating_sub(cycle.unused)))
    }
}
