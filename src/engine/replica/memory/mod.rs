//! Connects the replica to the memory planner (C-94 to C-99): once per batch it takes the readings, and carries out the
//! plan. The decisions are all in [`crate::memory`].

mod admission;
mod members;
mod published;

use protocol::command::Command;
use protocol::memory::MemoryReport;
use protocol::Index;

pub(super) use self::admission::WriteFit;
use self::admission::Writes;
use self::members::Reports;
pub use self::published::{Ledger, MemoryCounts, PublishedMemory};
use super::{Effects, Phase, Replica, Stop};
use crate::exit;
use crate::kv::{ReaderLimits, StoreMemory, MOVE_RESERVE_BYTES, UNCOUNTED_BYTES};
use crate::limits::memory::{Budgets, LAST_SPANS_BYTES};
use crate::limits::thresholds::{usable, DELIVERY_MS, MARGIN_BYTES, OTHER_STATE_BYTES_MIN, URGENT_MS, URGENT_ROUNDS};
use crate::memory::{Entries, Moves, Plan, Planner, Readings};
use crate::raft::Raft;
use crate::time::{Span, Time};

const _: () = assert!(OTHER_STATE_BYTES_MIN == UNCOUNTED_BYTES && LAST_SPANS_BYTES == UNCOUNTED_BYTES);
const _: () = assert!(*MARGIN_BYTES.start() / 3 * 2 >= MOVE_RESERVE_BYTES);

/// What only the owner of the process knows about its memory, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProcessMemory {
    /// The measured memory outside the heaps of states. It is only reported. It is negative while mapped spans are not
    /// resident.
    pub outside_states: i64,
    /// What the heaps of all states have mapped now. A state that is being received or freed counts too.
    pub states: u64,
    /// The memory that a password's hash wants, and the memory that one is using.
    pub hash_wanted: u64,
    pub hash_running: u64,
}

/// The replica's view of its memory.
#[derive(Debug)]
pub(super) struct Memory {
    planner: Planner,
    process: ProcessMemory,
    /// The store, the readings and the plan of this batch.
    pub(super) used: StoreMemory,
    pub(super) readings: Readings,
    plan: Plan,
    /// The entry whose next step did not fit into its plan, and the bytes that the step needs.
    pub(super) blocked: Option<(Index, u64)>,
    /// The capacity of this node.
    pub(super) own: MemoryReport,
    /// The limits that this node keeps to: its own, and on a leader also those of the other members.
    pub(super) binding: MemoryReport,
    reports: Reports,
    pub(super) writes: Writes,
    counts: MemoryCounts,
    /// The most memory that the process has had.
    highest_limit: u64,
    /// The time before which reclamation is not hurried again.
    next_hurry: Time,
    /// The first revision that the io threads may not have passed on yet.
    unseen: Index,
    /// The next value of `unseen`, and when it takes effect.
    next_unseen: (Index, Time),
}

impl Memory {
    pub(super) fn new(now: Time, budgets: &Budgets) -> Memory {
        let own = report(budgets, budgets.state, false);
        let mut planner = Planner::default();
        Memory {
            plan: planner.plan(now, budgets, &Readings::default()),
            planner,
            process: ProcessMemory::default(),
            used: StoreMemory::default(),
            readings: Readings::default(),
            blocked: None,
            own,
            binding: own,
            reports: Reports::new(now),
            writes: Writes::default(),
            counts: MemoryCounts::default(),
            highest_limit: budgets.memory,
            next_hurry: now,
            unseen: Index(0),
            next_unseen: (Index(0), now),
        }
    }

    pub(super) fn next_deadline(&self) -> Time {
        self.plan.next.min(self.writes.delayed.next_deadline())
    }

    /// The bytes that committed entries may allocate in this batch, or `None` if they wait.
    pub(super) fn for_entries(&self) -> Option<u64> {
        match self.plan.entries {
            Entries::Apply(bytes) => Some(bytes),
            Entries::Wait | Entries::Shed(_) | Entries::Exit => None,
        }
    }

    /// The memory that a received snapshot may take beside the store.
    pub(super) fn left_for_another_state(&self) -> u64 {
        (self.plan.limit + self.readings.other_states).saturating_sub(self.readings.pages)
    }
}

/// The report of a node with these budgets. It does not depend on the node's load.
fn report(budgets: &Budgets, state: u64, is_disk_short: bool) -> MemoryReport {
    MemoryReport {
        memory: budgets.memory,
        state,
        store: usable(budgets.store),
        keys: budgets.keys_max(),
        is_disk_short,
    }
}

impl Replica {
    pub fn set_process_memory(&mut self, process: ProcessMemory) {
        self.memory.process = process;
    }

    pub fn budgets(&self) -> &Budgets {
        &self.settings.budgets
    }

    /// Takes a new split of the memory, whose limit has changed.
    pub fn set_budgets(&mut self, budgets: Budgets) {
        let tuning = &mut self.settings.tuning;
        if budgets.memory != self.settings.budgets.memory {
            tuning.tail_bytes_max = budgets.tail;
            tuning.uncommitted_bytes_max = budgets.uncommitted;
            if let Phase::Member(raft) = &mut self.phase {
                raft.limit_log(budgets.tail, budgets.uncommitted);
            }
        }
        self.memory.highest_limit = self.memory.highest_limit.max(budgets.memory);
        self.settings.budgets = budgets;
        self.limit_recent_changes();
    }

    /// Whether committed entries wait for memory.
    pub fn do_entries_wait(&self) -> bool {
        self.memory.for_entries().is_none()
    }

    /// Moves all keys and versions that are in sparse spans, however little that frees. For tests.
    pub fn defragment_now(&mut self) {
        // A node takes no steps of a cycle while its cluster forms.
        if self.raft().is_some() && !self.store.is_defragmenting() {
            self.store.begin_defragmenting(u64::MAX, u64::MAX);
        }
    }

    /// Makes and carries out the plan. Called once per batch, before writes are proposed and entries are applied.
    pub(super) fn manage_memory(&mut self, now: Time, effects: &mut Effects) {
        if now >= self.memory.next_unseen.1 {
            self.memory.unseen = self.memory.next_unseen.0;
            self.memory.next_unseen = (self.store.applied().next(), now + Span::millis(DELIVERY_MS));
        }
        if (self.memory.plan.is_short || self.memory.blocked.is_some()) && now >= self.memory.next_hurry {
            self.memory.next_hurry = now + Span::millis(URGENT_MS);
            (0..URGENT_ROUNDS).for_each(|_| self.store.reclaim());
            self.store.release_idle();
        }
        self.take_readings();
        let mut plan = self.make_plan(now);
        // Readers that lose what they hold are relief, which the plan must know of before it takes harder measures.
        if matches!(plan.entries, Entries::Shed(_) | Entries::Exit) && self.store.can_free() {
            plan.entries = Entries::Wait;
        }
        if matches!(plan.entries, Entries::Shed(bytes) if !self.shed_history(bytes, effects)) {
            self.memory.readings.cannot_shed = true;
            plan = self.make_plan(now);
        }
        self.carry_out(plan, effects);
        if !self.memory.writes.delayed.is_empty() {
            self.memory.plan.next = plan.next.min(now + Span::millis(URGENT_MS));
        }

        let reported = report(&self.settings.budgets, self.capacity.state_bytes_max(), self.capacity.is_disk_short());
        self.memory.own = MemoryReport { store: plan.usable, ..reported };
        let is_leader = self.raft().is_some_and(Raft::is_leader);
        self.memory.binding = if is_leader { self.smallest_member() } else { self.memory.own };
        self.exchange_reports(reported, effects);
        self.update_admission();
    }

    fn take_readings(&mut self) {
        let used = self.store.memory();
        let ProcessMemory { states, hash_wanted, hash_running, .. } = self.memory.process;
        let other_states = states.saturating_sub(self.store.mapped());
        // A snapshot may have replaced the entry.
        self.memory.blocked.take_if(|(index, _)| *index != self.store.applied().next());
        let step = self.memory.blocked.map_or(0, |(_, bytes)| bytes);
        // The step may be large only because it would copy sessions for the snapshot.
        let to_be_held = if step > 0 && self.store.are_sessions_shared() { step } else { 0 };
        self.memory.used = used;
        self.memory.readings = Readings {
            pages: used.pages(),
            fixed: used.fixed(),
            reserve: used.reserve,
            history: used.history,
            unused: used.unused,
            for_snapshot: self.store.snapshot_held_bytes() + to_be_held,
            for_views: self.store.client_held_bytes(),
            other_states: if other_states > OTHER_STATE_BYTES_MIN { other_states } else { 0 },
            hash_wanted,
            hash_running,
            lendable: self.published.clients.lendable(),
            step,
            planned_write: self.memory.writes.planned(),
            can_free: self.store.can_free(),
            is_defragmenting: self.store.is_defragmenting(),
            cannot_shed: false,
        };
    }

    /// Runs the planner, and tells the readers what they may hold.
    fn make_plan(&mut self, now: Time) -> Plan {
        let plan = self.memory.planner.plan(now, &self.settings.budgets, &self.memory.readings);
        let Plan { held_bytes, view_bytes, is_snapshot_urgent, .. } = plan;
        self.store.limit_readers(ReaderLimits {
            held_bytes,
            unseen: self.memory.unseen,
            view_bytes,
            is_snapshot_urgent,
        });
        plan
    }

    fn carry_out(&mut self, plan: Plan, effects: &mut Effects) {
        if plan.loan > 0 || self.memory.plan.loan > 0 {
            self.published.clients.lend(plan.loan);
        }
        self.memory.plan = plan;
        match plan.moves {
            Moves::None => {}
            Moves::Begin { unused, free } => {
                self.store.release_idle();
                match self.store.begin_defragmenting(unused, free) {
                    true => self.memory.counts.defragmentations += 1,
                    false => self.memory.planner.nothing_to_move(self.store.memory().unused),
                }
            }
            Moves::Continue(steps) => {
                self.store.defragment(steps, true);
                if !self.store.is_defragmenting() {
                    self.store.release_idle();
                }
            }
        }
        match plan.entries {
            Entries::Apply(_) => {}
            Entries::Wait | Entries::Shed(_) => {
                crate::mark!("replica: entries wait for memory");
            }
            Entries::Exit => {
                // A partly applied entry may go on to remove every key.
                let rest = if self.store.is_unfinished() { self.store.memory_to_remove_all() } else { 0 };
                let Readings { pages, reserve, step, .. } = self.memory.readings;
                effects.stop = Some(self.out_of_memory("its data", pages + reserve + step + rest));
            }
        }
    }

    /// Returns whether there was history to shed.
    fn shed_history(&mut self, kept_bytes: u64, effects: &mut Effects) -> bool {
        let was_whole = !self.store.has_shed_history();
        let has_shed = self.store.shed_history(kept_bytes);
        if has_shed && was_whole {
            self.memory.counts.sheds += 1;
            let text = "the history does not fit into this node's memory: the node has discarded its oldest changes, and asks the leader to compact them";
            effects.warnings.push(text.to_owned());
        }
        has_shed
    }

    /// Stops the process if it would give this command another result than other nodes do (C-99).
    #[cold]
    pub(super) fn stop_for_shed_history(&self, command: Option<&Command<'_>>) -> Option<Stop> {
        command.filter(|command| self.store.needs_shed_history(command))?;
        Some(self.out_of_memory("the history that a committed transaction reads", self.settings.budgets.store_max()))
    }

    fn out_of_memory(&self, what: &str, bytes: u64) -> Stop {
        let budgets = &self.settings.budgets;
        let text = format!(
            "this node cannot hold {what} at index {} in its {} MiB of memory: start it with at least {} MiB more. Its data \
             directory is intact",
            self.store.applied().next(),
            budgets.memory >> 20,
            budgets.missing_for(bytes) >> 20
        );
        Stop { exit_code: exit::REFUSED, text, mark: None }
    }
}
