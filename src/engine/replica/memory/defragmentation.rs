//! Decides when the store is defragmented (C-96): in the background once over an eighth of it has been unused for a
//! while, and at once when memory is short.
//!
//! A cycle plans with about half of the free memory, and entries leave that half to it. Otherwise a follower that
//! catches up would take the memory, the cycle would stop halfway with no span freed, and the node would exit.

use protocol::Index;

use super::irreducible::Irreducible;
use super::Replica;
use crate::kv::StoreMemory;
use crate::pool::SPAN_BYTES;
use crate::time::{Span, Time};

/// Less unused space is never reclaimed in the background.
const BACKGROUND_BYTES_MIN: u64 = 4 * SPAN_BYTES as u64;
/// Space must stay unused for this long before it is reclaimed in the background, because new writes may fill it.
const IDLE: Span = Span::secs(5);
/// The pause after a cycle that has freed nothing.
const FUTILE_PAUSE: Span = Span::secs(30);
/// The steps of a cycle between two pauses, and the pause. In the background this takes about a tenth of the raft
/// thread's time.
const BACKGROUND_PACE: (usize, Span) = (1024, Span::millis(2));
const URGENT_PACE: (usize, Span) = (16 * 1024, Span::millis(1));

#[derive(Debug)]
pub(super) struct Defragmentation {
    pub(super) irreducible: Irreducible,
    /// When `irreducible` is tested again.
    irreducible_until: Time,
    /// Memory is short, and views have kept a cycle from freeing any. The next cycle begins when they hold nothing.
    pub(super) awaits_views: bool,
    /// The time of the next step, or of the start of a cycle in the background.
    pub(super) due: Time,
    cycle: Option<Cycle>,
    /// The applied index at the last call of [`Replica::retry_defragmenting`] that asked for a cycle.
    retried_at: Option<Index>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Cycle {
    /// The store's mapped bytes at the beginning.
    mapped: u64,
    /// Memory has been short all along.
    is_urgent: bool,
    /// Views have held old versions meanwhile. The keys of those versions cannot be moved.
    has_met_views: bool,
    /// There was free space for the moves at the beginning.
    can_move: bool,
    /// The memory that the moves may yet map, beyond their share of the margin.
    set_aside: u64,
    churn: Churn,
}

/// The bytes by which entries have changed the keys and the history during a cycle.
#[derive(Clone, Copy, Debug, Default)]
struct Churn {
    last: StoreMemory,
    bytes: u64,
}

impl Churn {
    fn since(used: StoreMemory) -> Churn {
        Churn { last: used, bytes: 0 }
    }

    fn note(&mut self, used: StoreMemory) {
        self.bytes += used.keys.abs_diff(self.last.keys) + used.history.abs_diff(self.last.history);
        self.last = used;
    }

    /// Whether the entries can have taken what the cycle has freed, as those of a follower do while it catches up.
    fn hides_result(&self) -> bool {
        self.bytes >= SPAN_BYTES as u64
    }
}

impl Default for Defragmentation {
    fn default() -> Self {
        Self {
            irreducible: Irreducible::default(),
            irreducible_until: Time(0),
            awaits_views: false,
            due: Time::NEVER,
            cycle: None,
            retried_at: None,
        }
    }
}

impl Defragmentation {
    /// The memory that entries must leave to the running cycle. A span is freed only when all its blocks have been
    /// moved, so a cycle that runs out of memory halfway has mapped more and freed nothing.
    pub(super) fn set_aside(&self) -> u64 {
        self.cycle.map_or(0, |cycle| cycle.set_aside)
    }
}

/// Divides the `free` memory below the hard limit. Returns the bytes that a cycle may move, and the part of them that
/// must be set aside. Entries always leave half of the margin, of which a quarter is for buffers that grow meanwhile.
/// The moves get the rest of that, and half of any further free memory.
fn plan_moves(free: u64, margin: u64) -> (u64, u64) {
    let set_aside = free.saturating_sub(margin / 2) / 2;
    let of_margin = free.min(margin / 2).saturating_sub(margin / 8);
    (of_margin + set_aside, set_aside)
}

impl Replica {
    /// Moves all keys and versions that are in sparse spans, however little that frees. For tests.
    pub fn defragment_now(&mut self, now: Time) {
        // A node takes no steps of a cycle while its cluster forms.
        let may_begin = self.raft().is_some() && !self.store.is_defragmenting();
        if may_begin && self.store.begin_defragmenting(u64::MAX, u64::MAX) {
            self.memory.defragmentation.cycle = Some(Cycle { can_move: true, ..Cycle::default() });
            self.memory.defragmentation.due = now;
        }
    }

    pub(super) fn defragment(&mut self, now: Time) {
        match self.memory.defragmentation.cycle {
            Some(cycle) if self.store.is_defragmenting() => self.continue_cycle(now, cycle),
            _ => self.begin_cycle_if_due(now),
        }
    }

    /// Asks for a cycle in spite of earlier failures, because the node would otherwise stop. Returns false if that has
    /// been tried since the last entry, or cannot help.
    pub(super) fn retry_defragmenting(&mut self) -> bool {
        let applied = Some(self.store.applied());
        let may_help = self.memory.used.unused > self.memory.tolerated_unused();
        let own = &mut self.memory.defragmentation;
        if !may_help || own.retried_at == applied {
            return false;
        }
        own.retried_at = applied;
        own.irreducible_until = Time(0);
        true
    }

    pub(super) fn has_space_for_moves(&self) -> bool {
        self.memory.used.pages() + self.settings.budgets.margin / 2 <= self.memory.hard_limit
    }

    fn begin_cycle_if_due(&mut self, now: Time) {
        let used = self.memory.used;
        let (is_short, tolerated) = (self.memory.is_short(), self.memory.tolerated_unused());
        let own = &mut self.memory.defragmentation;
        own.cycle = None;
        own.awaits_views = own.awaits_views && is_short && self.store.views().held_bytes > 0;
        if own.awaits_views {
            own.due = Time::NEVER;
            return;
        }
        // Later writes change the spans, so an earlier failure does not count for ever.
        let irreducible = if now < own.irreducible_until { own.irreducible.bytes() } else { 0 };
        let reducible = used.unused - irreducible;
        // What is about to be freed may empty whole spans by itself.
        let is_urgent = is_short && reducible > tolerated && !self.store.can_free();
        if !is_urgent {
            if reducible <= ((used.pages() - used.unused) / 8).max(BACKGROUND_BYTES_MIN) {
                own.due = Time::NEVER;
            } else if own.due == Time::NEVER {
                own.due = now + IDLE;
            }
            if now < own.due {
                return;
            }
        }
        let mapped = self.store.mapped();
        self.store.release_idle();
        let reducible = reducible.saturating_sub(mapped - self.store.mapped());
        let free = self.memory.hard_limit.saturating_sub(used.pages());
        let can_move = self.has_space_for_moves();
        let (moved_max, set_aside) = plan_moves(free, self.settings.budgets.margin);
        let set_aside = set_aside.min(used.pages() - used.unused);
        let cycle = Cycle { mapped, is_urgent, has_met_views: false, can_move, set_aside, churn: Churn::since(used) };
        if reducible >= SPAN_BYTES as u64 && self.store.begin_defragmenting(reducible, moved_max) {
            self.memory.counts.defragmentations += 1;
            (self.memory.defragmentation.cycle, self.memory.defragmentation.due) = (Some(cycle), now);
            self.take_stock(now);
        } else {
            // No span is sparse, whatever has been written meanwhile.
            if self.store.mapped() >= mapped {
                self.memory.defragmentation.irreducible.give_up(used.unused);
            }
            self.end_cycle(now, Cycle { is_urgent: true, can_move: true, ..cycle });
        }
    }

    fn continue_cycle(&mut self, now: Time, mut cycle: Cycle) {
        let is_short = self.memory.is_short();
        cycle.is_urgent &= is_short;
        cycle.churn.note(self.memory.used);
        cycle.has_met_views |= self.store.views().held_bytes > 0;
        self.memory.defragmentation.cycle = Some(cycle);
        if now < self.memory.defragmentation.due {
            return;
        }
        let (steps, pause) = if is_short { URGENT_PACE } else { BACKGROUND_PACE };
        let may_move = self.memory.used.pages() < self.memory.hard_limit || self.store.mapped() <= cycle.mapped;
        let before = self.store.mapped();
        self.store.defragment(steps, may_move);
        cycle.set_aside = cycle.set_aside.saturating_sub(self.store.mapped().saturating_sub(before));
        self.memory.defragmentation.cycle = Some(cycle);
        self.memory.defragmentation.due = now + pause;
        if !self.store.is_defragmenting() {
            self.end_cycle(now, cycle);
            // While memory is short, the next cycle must begin before anything concludes that no relief is under way.
            if self.memory.is_short() {
                self.begin_cycle_if_due(now);
            }
        }
    }

    fn end_cycle(&mut self, now: Time, cycle: Cycle) {
        self.store.release_idle();
        let is_futile = self.store.mapped() >= cycle.mapped;
        let own = &mut self.memory.defragmentation;
        own.cycle = None;
        own.due = if is_futile { now + FUTILE_PAUSE } else { now };
        // Entries stop once a cycle frees nothing for them, so a later cycle has a clear result.
        let is_conclusive = cycle.is_urgent && !(is_futile && cycle.churn.hides_result());
        own.awaits_views = is_futile && is_conclusive && cycle.has_met_views;
        if is_conclusive && !cycle.has_met_views {
            own.irreducible.note_attempt(is_futile, cycle.can_move, self.store.memory().unused);
            if is_futile {
                own.irreducible_until = now + FUTILE_PAUSE;
            }
        }
        self.take_stock(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moves_fit_into_what_entries_leave_c96() {
        let plans = [2, 10, 16, 24, 60].map(|free| plan_moves(free, 32));
        assert_eq!(plans, [(0, 0), (6, 0), (12, 0), (16, 4), (34, 22)]);
    }

    #[test]
    fn writes_and_trims_that_cancel_out_still_hide_the_result_of_a_cycle_c96() {
        let used = |keys, history| StoreMemory { keys, history, ..StoreMemory::default() };
        let half = SPAN_BYTES as u64 / 2;
        let mut churn = Churn::since(used(half, half));
        let batches = [used(half + 100, half), used(half + 100, 2 * half), used(half, half)];
        let is_hidden = batches.map(|used| {
            churn.note(used);
            churn.hides_result()
        });
        assert_eq!(is_hidden, [false, false, true]);
    }
}
