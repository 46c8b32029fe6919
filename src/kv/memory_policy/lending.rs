//! Lends the free memory of *State* to clients, and takes it back before entries need it (C-99).
//!
//! The offer shrinks as the store grows, and always leaves a margin. The io threads therefore end borrowers while the
//! entries still have memory. Only a store that outruns them pauses until they have had their turn.
//!
//! Clients get at most half of what the keys and the history's floor leave. The history above that floor yields to
//! borrowing connections and watches, but only by a trim, which has to be committed first. A burst of overwrites can
//! therefore fill the free memory with history, which lowers the offer and closes connections.

use base::limits::memory::Budgets;
use base::limits::thresholds::*;
use base::time::{Span, Time};
use protocol::memory::MemoryReport;

use super::planner::{Entries, Readings};

/// What clients may take beyond their own account, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Offer {
    /// For connections, watches, calls and replies.
    pub bytes: u64,
    /// A further amount, for input that cannot be refused.
    pub tolerance: u64,
}

/// The wait for clients to be ended.
#[derive(Clone, Debug, Default)]
pub(super) struct Recall {
    since: Option<Time>,
}

impl Offer {
    /// Offers half of what the keys and the history's floor leave, as far as that is among the `free` bytes.
    pub(super) fn of(free: u64, own: &MemoryReport, budgets: &Budgets, readings: &Readings) -> Offer {
        let needed = readings.store.fixed() + readings.other_states + history_floor(budgets.state);
        let free = free.saturating_sub(readings.step + readings.hash_wanted);
        let in_steps = |bytes: u64| bytes - bytes % OFFER_STEP_BYTES;
        let bytes = in_steps((own.store.saturating_sub(needed) / 2).min(free.saturating_sub(budgets.margin)));
        Offer { bytes, tolerance: in_steps(free / 2).saturating_sub(bytes) + slack(budgets.memory) / 2 }
    }
}

impl Recall {
    /// Keeps the entries out of the memory that clients have borrowed. After a timeout they take it anyway, because
    /// some charges, such as those for peers, are released only by applying entries.
    pub(super) fn limit(&mut self, now: Time, entries: Entries, budgets: &Budgets, readings: &Readings) -> Entries {
        let Entries::Apply(bytes) = entries else { return entries };
        let borrowed = borrowed(budgets, readings);
        let left = bytes.saturating_sub(borrowed);
        if borrowed == 0 || left >= readings.step + entry_margin(budgets.margin) {
            self.since = None;
        }
        if readings.step <= left {
            Entries::Apply(left)
        } else if now < *self.since.get_or_insert(now) + Span::millis(RECALL_TIMEOUT_MS) {
            Entries::Wait
        } else {
            entries
        }
    }
}

/// The memory of *State* that clients have. The least tolerance is not from that account.
pub(super) fn borrowed(budgets: &Budgets, readings: &Readings) -> u64 {
    readings.borrowed.saturating_sub(slack(budgets.memory) / 2)
}
