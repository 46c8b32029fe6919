//! All tables of one state, as they are built from a snapshot, handed to a store, and freed with a replaced list.

use base::pool::CountedHeap;

use super::expiries::Expiries;
use super::sessions::{Session, Sessions};

#[derive(Default)]
pub(super) struct Tables {
    /// The heap of all tables. No other state uses it.
    pub(super) heap: CountedHeap,
    pub(super) expiries: Expiries,
    pub(super) sessions: Sessions,
}

impl Tables {
    pub(super) fn new() -> Self {
        let heap = CountedHeap::unlimited();
        Self { expiries: Expiries::new(&heap), sessions: Sessions::new(&heap), heap }
    }

    /// Adds a session of a snapshot. A lease also gets its record in the index of expiring keys.
    pub(super) fn load(&mut self, session: Session) {
        if session.is_lease() {
            self.expiries.open(session.id(), session.lease_name());
        }
        self.sessions.load(session);
    }

    /// The bytes that a store with these tables is charged for them, as far as they are mapped.
    pub(super) fn bytes(&self) -> u64 {
        let all = self.expiries.memory() + self.sessions.memory() + self.sessions.memory_of_singles();
        (all.charged - all.unmapped(&self.heap)) as u64
    }
}
