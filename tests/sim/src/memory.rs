//! Scarce memory and defragmentation (C-94 to C-99).
//!
//! The keys of a run are too few to fill any memory. So the rest of a simulated process takes memory instead, and
//! leaves the store about as much as it uses: sometimes more, sometimes less. That ends with the other faults.

use engine::kv::Store;
use engine::limits::memory::Budgets;
use engine::replica::{ProcessMemory, Replica};
use engine::time::{Span, Time};

use crate::profile::Profile;
use crate::random::Random;

const MEMORY_BYTES: u64 = 64 << 20;
const MARGIN_BYTES: u64 = 2_000;
/// The store's limit as a percentage of its size when a shortage begins.
const PERCENTAGES: [u64; 6] = [70, 100, 110, 130, 160, 250];
const SHORTAGE: Span = Span::millis(1_500);
const BETWEEN_CYCLES: Span = Span::millis(2_000);

/// The memory of one simulated process.
pub struct Memory {
    random: Random,
    /// The limit of the store, during a shortage.
    limit: Option<u64>,
    /// The last measurement has imposed the limit.
    is_short: bool,
    next_change: Time,
    next_cycle: Time,
}

/// Returns the budgets of a node in this run.
pub fn budgets(profile: &Profile) -> Budgets {
    let mut budgets = Budgets::default();
    if profile.history {
        // A small buffer of recent changes makes watches use the history.
        budgets.recent_changes = 1_000;
    }
    if profile.scarce_memory {
        // The history's share follows from the limit of the state. Without a limit, it would leave nothing for keys.
        let state = MEMORY_BYTES / 2;
        budgets = Budgets { memory: MEMORY_BYTES, store: MEMORY_BYTES, state, margin: MARGIN_BYTES, ..budgets };
    }
    budgets
}

/// Returns the revision up to which the store has discarded history before the cluster did, or 0.
pub fn shed(store: &Store) -> u64 {
    store.history_bounds().filter(|_| store.has_shed_history()).map_or(0, |bounds| bounds.compacted.0)
}

impl Memory {
    pub fn new(profile: &Profile, node: u32, life: u32) -> Memory {
        let never_unless = |is_on: bool| if is_on { Time(0) } else { Time::NEVER };
        Memory {
            random: Random::of(profile.seed, &format!("memory {node} {life}")),
            limit: None,
            is_short: false,
            next_change: never_unless(profile.scarce_memory),
            next_cycle: never_unless(profile.defragments),
        }
    }

    pub fn is_short(&self) -> bool {
        self.is_short
    }

    /// Passes the replica a measurement, and sometimes makes it defragment. Called before each batch.
    pub fn run(&mut self, now: Time, has_faults: bool, replica: &mut Replica) {
        if now >= self.next_cycle {
            self.next_cycle = now + Span(self.random.around(BETWEEN_CYCLES.0));
            replica.defragment_now(now);
        }
        if self.next_change == Time::NEVER {
            return;
        }
        let used = replica.store().memory();
        if now >= self.next_change {
            self.next_change = now + Span(self.random.around(SHORTAGE.0));
            let limit = (used.pages() + used.reserve) * self.random.pick(&PERCENTAGES) / 100;
            self.limit = self.random.chance(200).then_some(limit);
        }
        let buffers = self.limit.filter(|_| has_faults).map_or(0, |limit| MEMORY_BYTES - MARGIN_BYTES - limit);
        self.is_short = buffers > 0;
        let states = replica.store().mapped();
        let outside_states = (buffers + used.pages()).cast_signed() - states.cast_signed();
        replica.set_process_memory(ProcessMemory { outside_states, states });
    }
}
