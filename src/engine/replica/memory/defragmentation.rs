//! Decides when the store is defragmented (C-96): in the background once much space has been unused for a while, and at
//! once when memory is short.

use super::irreducible::Irreducible;
use super::Replica;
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
}

#[derive(Clone, Copy, Debug)]
struct Cycle {
    /// The store's mapped bytes at the beginning.
    mapped: u64,
    /// Memory has been short all along, so that no writes have changed what the cycle had to do.
    is_urgent: bool,
    /// Views have held old versions meanwhile. The keys of those versions cannot be moved.
    has_met_views: bool,
    /// There was free space for the moves at the beginning.
    can_move: bool,
}

impl Default for Defragmentation {
    fn default() -> Self {
        Self {
            irreducible: Irreducible::default(),
            irreducible_until: Time(0),
            awaits_views: false,
            due: Time::NEVER,
            cycle: None,
        }
    }
}

impl Replica {
    /// Moves all keys and versions that are in sparse spans, however little that frees. For tests.
    pub fn defragment_now(&mut self, now: Time) {
        // A node takes no steps of a cycle while its cluster forms.
        let may_begin = self.raft().is_some() && !self.store.is_defragmenting();
        if may_begin && self.store.begin_defragmenting(u64::MAX, u64::MAX) {
            self.memory.defragmentation.cycle =
                Some(Cycle { mapped: 0, is_urgent: false, has_met_views: false, can_move: true });
            self.memory.defragmentation.due = now;
        }
    }

    pub(super) fn defragment(&mut self, now: Time) {
        match self.memory.defragmentation.cycle {
            Some(cycle) if self.store.is_defragmenting() => self.continue_cycle(now, cycle),
            _ => self.begin_cycle_if_due(now),
        }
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
        let reducible = sabotage!(NeverDefragmented, used.unused - irreducible, 0);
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
        let cycle = Cycle { mapped, is_urgent, has_met_views: false, can_move: self.has_space_for_moves() };
        if reducible >= SPAN_BYTES as u64 && self.store.begin_defragmenting(reducible, free) {
            self.memory.counts.defragmentations += 1;
            (self.memory.defragmentation.cycle, self.memory.defragmentation.due) = (Some(cycle), now);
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
        cycle.has_met_views |= sabotage!(ViewsCauseRefusals, self.store.views().held_bytes > 0, false);
        self.memory.defragmentation.cycle = Some(cycle);
        if now < self.memory.defragmentation.due {
            return;
        }
        let (steps, pause) = if is_short { URGENT_PACE } else { BACKGROUND_PACE };
        let may_move = self.memory.used.pages() < self.memory.hard_limit || self.store.mapped() <= cycle.mapped;
        self.store.defragment(steps, may_move);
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
        own.awaits_views = is_futile && cycle.is_urgent && cycle.has_met_views;
        if cycle.is_urgent && !cycle.has_met_views {
            own.irreducible.note_attempt(is_futile, cycle.can_move, self.store.memory().unused);
            if is_futile {
                own.irreducible_until = now + FUTILE_PAUSE;
            }
        }
        self.take_stock(now);
    }
}
