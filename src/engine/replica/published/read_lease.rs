//! The read lease, as the io threads see it (C-14).

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use base::time::Time;

/// The read lease, shared between the raft thread and the io threads.
#[derive(Debug, Default)]
pub struct ReadLease {
    /// Until this time, the published state holds every entry that any node knows to be committed. Zero means no read
    /// lease. Accesses use SeqCst. A revocation may precede a read only through messages via other machines, and
    /// release/acquire ordering cannot express that.
    until: AtomicU64,
    /// Reads have arrived since the raft thread last checked. This is only a hint for renewals.
    is_wanted: AtomicBool,
}

impl ReadLease {
    /// Whether the read lease is valid at `now`. If so, reads that arrived before `now` may be answered from a state
    /// pinned after this call.
    pub fn permits(&self, now: Time) -> bool {
        now.0 < self.until.load(Ordering::SeqCst)
    }

    /// Asks the raft thread to acquire or renew the read lease.
    pub fn want(&self) {
        if !self.is_wanted.load(Ordering::Relaxed) {
            self.is_wanted.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn take_wanted(&self) -> bool {
        self.is_wanted.load(Ordering::Relaxed) && self.is_wanted.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn set(&self, until: Option<Time>) {
        let Time(until) = until.unwrap_or_default();
        // Only the raft thread stores.
        if self.until.load(Ordering::Relaxed) != until {
            self.until.store(until, Ordering::SeqCst);
        }
    }
}
