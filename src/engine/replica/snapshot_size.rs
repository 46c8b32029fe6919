//! Estimates the size of a snapshot from the memory of the state, for the rule for disk space (C-41).
//!
//! A file is smaller than the memory of the keys and the history, except that it repeats the key in each change. Below
//! feature level 7, it also repeats the values of the existing keys. The store counts only the sum of both, so the
//! share that a file repeats is learnt from the newest snapshot.

use protocol::configuration::RECORDED_LEVEL;

use crate::kv::{Store, StoreMemory};

/// The denominator of a [`RepeatedShare`].
const WHOLE: u64 = 256;

/// The sizes of a state, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Measured {
    keys: u64,
    history: u64,
    /// The keys and values that the changes share with the existing keys.
    shared: u64,
    repeats_values: bool,
}

/// The share of [`Measured::shared`] that a file repeats.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RepeatedShare(u64);

impl Measured {
    pub(super) fn new(store: &Store, memory: &StoreMemory) -> Measured {
        let history = store.history_size();
        Measured {
            // The users are charged for several versions in memory, and a file has one.
            keys: memory.keys + memory.overhead.saturating_sub(store.users().charge()),
            history: history.memory,
            shared: history.bytes.saturating_sub(history.memory),
            repeats_values: store.level() < RECORDED_LEVEL,
        }
    }

    /// The share that makes the estimate for this state at least `file_bytes`.
    pub(super) fn share_in(self, file_bytes: u64) -> RepeatedShare {
        let repeated = file_bytes.saturating_sub(self.keys + self.history).min(self.shared);
        RepeatedShare((repeated * WHOLE).div_ceil(self.shared.max(1)))
    }

    pub(super) fn history_bytes(self, share: RepeatedShare) -> u64 {
        self.history + if self.repeats_values { self.shared } else { self.shared * share.0 / WHOLE }
    }

    pub(super) fn file_bytes(self, share: RepeatedShare) -> u64 {
        self.keys + self.history_bytes(share)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_learns_what_a_file_repeats_c41() {
        let state = Measured { keys: 1_000, history: 500, shared: 2_560, repeats_values: false };
        let estimates = [900, 1_500, 2_000, 9_000].map(|file| state.file_bytes(state.share_in(file)));
        assert_eq!(estimates, [1_500, 1_500, 2_000, 4_060]);
        assert_eq!(Measured { repeats_values: true, ..state }.file_bytes(RepeatedShare::default()), 4_060);
    }
}
