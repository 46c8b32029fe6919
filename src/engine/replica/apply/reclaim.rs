//! Frees old key versions while no entries are applied (C-20). Otherwise an idle store would keep them after their read
//! view has closed. A large backlog, which the removal of a range or a compaction can leave, is also freed between
//! entries.

use base::time::{Span, Time};
use kv::Store;
use protocol::Index;

use crate::limits;

/// The timer for freeing old versions in an idle store.
#[derive(Debug)]
pub struct Reclaim {
    due: Time,
    /// The applied index at the last check. Applying an entry frees some old versions anyway.
    applied: Index,
}

impl Default for Reclaim {
    fn default() -> Self {
        Self { due: Time::NEVER, applied: Index(0) }
    }
}

impl Reclaim {
    /// Frees a bounded number of old versions if the store is idle and the timer has expired. Returns whether it has
    /// tried to.
    pub fn poll(&mut self, now: Time, store: &mut Store) -> bool {
        let applied = store.applied();
        let is_idle = std::mem::replace(&mut self.applied, applied) == applied;
        let is_urgent = store.backlog() > limits::RECLAIM_BACKLOG_MAX;
        let is_due = (is_idle || is_urgent) && now >= self.due;
        if is_due {
            store.reclaim();
        }
        if !store.is_reclaiming() {
            self.due = Time::NEVER;
        } else if !(is_idle || is_urgent) || now >= self.due || self.due == Time::NEVER {
            self.due = now + Span::millis(if is_urgent { 1 } else { limits::RECLAIM_IDLE_MS });
        }
        is_due
    }

    pub fn next_deadline(&self) -> Time {
        self.due
    }
}
