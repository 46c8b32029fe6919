//! Scarce memory and defragmentation (C-94 to C-99).
//!
//! The keys of a run are too few to fill any memory. So the limit of a simulated process is lowered instead, until its
//! store gets about as much as it uses: sometimes more, sometimes less. That ends with the other faults, but not while
//! an entry waits, because every such wait must end by itself (C-95).

use base::limits::memory::Budgets;
use base::time::{Span, Time};
use engine::replica::Replica;
use kv::Store;
use protocol::Index;

use crate::oracle::violated;
use crate::profile::Profile;
use crate::random::Random;

const MEMORY_BYTES: u64 = 64 << 20;
const STORE_BYTES: u64 = MEMORY_BYTES / 2;
const MARGIN_BYTES: u64 = 2_000;
/// The store's limit as a percentage of its size when a shortage begins.
const PERCENTAGES: [u64; 6] = [70, 100, 110, 130, 160, 250];
const SHORTAGE: Span = Span::millis(1_500);
const BETWEEN_CYCLES: Span = Span::millis(2_000);
/// An entry waits no longer than this, unless it waits for a snapshot, which a disk can hold up.
const WAIT_MAX: Span = Span::secs(2);
/// A longer time between two batches means that the process was paused. It is not counted as waiting.
const BATCH_GAP_MAX: Span = Span::millis(5);

/// The memory of one simulated process.
pub struct Memory {
    random: Random,
    /// The limit of the store, during a shortage.
    limit: Option<u64>,
    /// The last split has imposed the limit.
    is_short: bool,
    /// How long the entry after `applied` has waited so far, as of the last batch.
    waited: Span,
    applied: Index,
    last_batch: Time,
    next_change: Time,
    next_cycle: Time,
}

/// Returns the budgets of a node in this run.
pub fn budgets(profile: &Profile) -> Budgets {
    let mut budgets = Budgets::UNLIMITED;
    if profile.history {
        // A small buffer of recent changes makes watches use the history.
        budgets.recent_changes = 1_000;
    }
    if profile.scarce_memory {
        // The other accounts have enough to lend, so that no node exits.
        budgets = Budgets { memory: MEMORY_BYTES, fixed: MEMORY_BYTES / 2, margin: MARGIN_BYTES, ..budgets };
        budgets = with_store(budgets, STORE_BYTES);
    }
    budgets
}

fn with_store(budgets: Budgets, store: u64) -> Budgets {
    Budgets { store, state: store / 4 * 3, ..budgets }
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
            waited: Span(0),
            applied: Index(0),
            last_batch: Time(0),
            next_change: never_unless(profile.scarce_memory),
            next_cycle: never_unless(profile.defragments),
        }
    }

    pub fn is_short(&self) -> bool {
        self.is_short
    }

    /// Splits the replica's memory anew, and sometimes makes it defragment. Called before each batch.
    pub fn run(&mut self, id: u32, now: Time, has_faults: bool, replica: &mut Replica) {
        if now >= self.next_cycle {
            self.next_cycle = now + Span(self.random.around(BETWEEN_CYCLES.0));
            replica.defragment_now();
        }
        if self.next_change == Time::NEVER {
            return;
        }
        self.check_wait(id, now, replica);
        let used = replica.store().memory();
        if now >= self.next_change && !replica.do_entries_wait() {
            self.next_change = now + Span(self.random.around(SHORTAGE.0));
            let limit = (used.pages() + used.reserve) * self.random.pick(&PERCENTAGES) / 100;
            self.limit = self.random.chance(200).then_some(limit);
        }
        let limit = self.limit.filter(|_| has_faults);
        self.is_short = limit.is_some();
        replica.set_budgets(with_store(*replica.budgets(), limit.unwrap_or(STORE_BYTES)));
    }

    fn check_wait(&mut self, id: u32, now: Time, replica: &Replica) {
        let gap = now.since(std::mem::replace(&mut self.last_batch, now)).min(BATCH_GAP_MAX);
        let awaits_snapshot = replica.store().snapshot_held_bytes() > 0 || replica.store().are_sessions_shared();
        // One wait can end, and that of a later entry begin, within one batch.
        let applied = replica.store().applied();
        let is_same_entry = std::mem::replace(&mut self.applied, applied) == applied;
        let is_waiting = replica.do_entries_wait() && is_same_entry && !awaits_snapshot;
        self.waited = if is_waiting { Span(self.waited.0 + gap.0) } else { Span(0) };
        if self.waited > WAIT_MAX {
            violated("C-95: every wait for memory ends", id, format!("{:?}", replica.store().memory()));
        }
    }
}
