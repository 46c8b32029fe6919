//! Connects the replica to the memory planner (C-94 to C-99): it takes the readings, and carries out the plan. The
//! decisions are all in [`kv::memory_policy`].
//!
//! Invariant: the delayed writes wait for memory, and never for group commit.

mod admission;
mod capacity;
mod members;
mod publishing;

use base::exit;
use base::limits::memory::Budgets;
use base::limits::thresholds::{URGENT_MS, URGENT_ROUNDS, usable};
use base::time::{Span, Time};
use kv::memory_policy::{Entries, Moves, Plan, Planner, Readings};
use kv::{Store, UNCOUNTED_BYTES};
use protocol::Index;
use protocol::command::Command;
use protocol::memory::MemoryReport;
use raft::Raft;

use self::admission::Admitting;
use self::members::Reports;
use super::formation::Formation;
use super::{Effects, MemoryCounts, Published, Stop};

pub use self::capacity::OwnCapacity;

/// What only the owner of the process knows about its memory, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProcessMemory {
    /// The measured memory outside the heaps of states. It is only reported. It is negative while mapped spans are not
    /// resident.
    pub outside_states: i64,
    /// What the heaps of all states have mapped now. A state that is being received or freed counts too.
    pub states: u64,
    /// The memory that a password's hash wants, and the memory that one is using.
    pub hash_wanted: u64,
    pub hash_running: u64,
    /// See [`Readings::borrowed`]. Memory that clients have freed counts until the allocator has returned it.
    pub borrowed: u64,
    pub borrowed_by_connections: u64,
}

/// The replica's view of its memory.
#[derive(Debug)]
pub struct Memory {
    planner: Planner,
    process: ProcessMemory,
    /// The last plan and its readings. The store is read again after entries were applied.
    readings: Readings,
    plan: Plan,
    planned_as: Role,
    /// The entry whose next step did not fit into its plan, and the bytes that the step needs.
    blocked: Option<(Index, u64)>,
    /// The limits that this node keeps to: its own, and on a leader also those of the other members.
    binding: MemoryReport,
    reports: Reports,
    writes: Admitting,
    counts: MemoryCounts,
    /// The most memory that the process has had.
    highest_limit: u64,
    /// The time before which reclamation is not hurried again.
    next_hurry: Time,
}

/// The part of Raft's state on which a plan depends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Role {
    is_leader: bool,
    needs_snapshot: bool,
}

impl Role {
    #[inline]
    fn of(raft: &Raft) -> Role {
        Role { is_leader: raft.is_leader(), needs_snapshot: raft.needs_snapshot() }
    }
}

impl Memory {
    pub fn new(now: Time, budgets: &Budgets) -> Memory {
        let mut planner = Planner::default();
        let plan = planner.plan(now, budgets, &Readings::default());
        Memory {
            planner,
            process: ProcessMemory::default(),
            readings: Readings::default(),
            plan,
            planned_as: Role::default(),
            blocked: None,
            binding: plan.own,
            reports: Reports::new(now),
            writes: Admitting::default(),
            counts: MemoryCounts::default(),
            highest_limit: budgets.memory,
            next_hurry: now,
        }
    }

    pub fn next_deadline(&self) -> Time {
        self.plan.next.min(self.writes.delayed.next_deadline())
    }

    /// Returns whether anything has changed.
    #[inline]
    pub fn set_process_memory(&mut self, process: ProcessMemory) -> bool {
        std::mem::replace(&mut self.process, process) != process
    }

    /// Sets the bytes of changes and results that the slowest io thread has not taken yet.
    pub fn set_undelivered(&mut self, bytes: u64) {
        self.readings.undelivered = bytes;
    }

    /// Whether committed entries wait for memory.
    pub fn do_entries_wait(&self) -> bool {
        self.plan.entries.granted().is_none()
    }

    /// Whether the role in Raft is that of the last plan, and nothing waits for memory.
    #[inline]
    pub fn is_plan_reusable(&self, raft: &Raft) -> bool {
        self.planned_as == Role::of(raft) && self.blocked.is_none() && self.writes.delayed.is_empty()
    }

    /// Makes the plan from the readings.
    pub fn make_plan(
        &mut self,
        now: Time,
        effects: &mut Effects,
        raft: &Raft,
        store: &mut Store,
        capacity: &OwnCapacity,
        budgets: &Budgets,
    ) -> Plan {
        self.planned_as = Role::of(raft);
        let mut plan = self.planner.plan(now, budgets, &self.readings);
        plan.readers.is_snapshot_urgent |= raft.needs_snapshot(); // a fetch waits for it
        store.limit_readers(plan.readers);
        store.limit_shortcuts(budgets.shortcuts);
        match plan.entries {
            // Readers that have just lost what they held are relief.
            Entries::Shed(_) | Entries::Exit if store.can_free() => plan.entries = Entries::Wait,
            Entries::Shed(bytes) if !self.shed_history(bytes, effects, store) => {
                self.readings.cannot_shed = true;
                plan = self.planner.plan(now, budgets, &self.readings);
            }
            _ => {}
        }
        if !self.writes.delayed.is_empty() {
            plan.next = plan.next.min(now + Span::millis(URGENT_MS));
            plan.valid_until = now;
        }
        Plan { own: with_capacity(plan.own, capacity), ..plan }
    }

    /// Finds the limits that bind this node under the new plan, and reports its own to the others.
    pub fn update_limits(&mut self, effects: &mut Effects, raft: &Raft, formation: &Formation, budgets: &Budgets) {
        self.binding = self.binding_limits(raft, formation);
        self.exchange_reports(self.own_report(budgets), effects, formation);
    }

    fn binding_limits(&self, raft: &Raft, formation: &Formation) -> MemoryReport {
        if raft.is_leader() { self.smallest_member(formation) } else { self.plan.own }
    }

    /// A report does not depend on the node's load.
    fn own_report(&self, budgets: &Budgets) -> MemoryReport {
        MemoryReport { store: usable(budgets.store), ..self.plan.own }
    }

    /// Begins a plan. If memory is short, it first frees what it can.
    pub fn take_readings(&mut self, now: Time, store: &mut Store, published: &Published) {
        if (self.plan.is_short || self.blocked.is_some()) && now >= self.next_hurry {
            self.next_hurry = now + Span::millis(URGENT_MS);
            for _ in 0..URGENT_ROUNDS {
                store.reclaim();
            }
            store.release_idle();
        }
        // A step is measured again once it copies no sessions, or a snapshot has replaced its entry.
        let shares_sessions = store.are_sessions_shared();
        let has_changed = shares_sessions != self.readings.shares_sessions;
        self.blocked.take_if(|(index, _)| has_changed || *index != store.applied().next());
        self.readings = Readings { shares_sessions, ..self.read(store, published) };
    }

    #[inline]
    pub fn read(&self, store: &Store, published: &Published) -> Readings {
        let ProcessMemory { states, hash_wanted, hash_running, borrowed, borrowed_by_connections, .. } = self.process;
        let other_states = states.saturating_sub(store.mapped());
        Readings {
            store: store.memory(),
            unmapped: store.unmapped(),
            applied: store.applied(),
            is_replaying: published.replayed_at().is_none(),
            for_snapshot: store.snapshot_held_bytes(),
            shares_sessions: store.are_sessions_shared(),
            for_views: store.client_held_bytes(),
            // An empty state maps this much, too.
            other_states: if other_states > UNCOUNTED_BYTES { other_states } else { 0 },
            hash_wanted,
            hash_running,
            undelivered: self.readings.undelivered,
            lendable: published.clients.lendable(),
            borrowed,
            borrowed_by_connections,
            step: self.blocked.map_or(0, |(_, bytes)| bytes),
            planned_write: self.writes.first.as_ref().and_then(|estimate| estimate.planned),
            can_free: store.can_free(),
            is_defragmenting: store.is_defragmenting(),
            cannot_shed: false,
        }
    }

    pub fn carry_out(
        &mut self,
        plan: Plan,
        effects: &mut Effects,
        store: &mut Store,
        published: &Published,
        budgets: &Budgets,
    ) {
        if plan.loan > 0 || self.plan.loan > 0 {
            published.clients.lend(plan.loan);
        }
        self.plan = plan;
        match plan.moves {
            Moves::None => {}
            Moves::Begin { unused, free } => {
                store.release_idle();
                match store.begin_defragmenting(unused, free) {
                    true => self.counts.defragmentations += 1,
                    false => self.planner.nothing_to_move(store.memory().unused),
                }
            }
            Moves::Continue(steps) => {
                store.defragment(steps, true);
                if !store.is_defragmenting() {
                    store.release_idle();
                }
            }
        }
        if plan.entries == Entries::Exit {
            // A partly applied entry may go on to remove every key.
            let rest = if store.is_unfinished() { store.memory_to_remove_all() } else { 0 };
            let Readings { store: used, step, .. } = self.readings;
            effects.stop = Some(out_of_memory("its data", used.pages() + used.reserve + step + rest, store, budgets));
        } else if self.do_entries_wait() {
            base::mark!("replica: entries wait for memory");
        }
    }

    /// Returns whether there was history to shed.
    fn shed_history(&mut self, kept_bytes: u64, effects: &mut Effects, store: &mut Store) -> bool {
        let was_whole = !store.has_shed_history();
        let has_shed = store.shed_history(kept_bytes);
        if has_shed && was_whole {
            self.counts.sheds += 1;
            let text = "the history does not fit into this node's memory: the node has discarded its \
                        oldest changes, and asks the leader to compact them";
            effects.warnings.push(text.to_owned());
        }
        has_shed
    }

    pub fn readings(&self) -> &Readings {
        &self.readings
    }

    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// The limits that this node keeps to.
    pub fn binding(&self) -> &MemoryReport {
        &self.binding
    }

    /// Reads the store's memory again, between two plans.
    pub fn read_store(&mut self, store: &Store) {
        self.readings.store = store.memory();
    }

    pub fn note_limit(&mut self, bytes: u64) {
        self.highest_limit = self.highest_limit.max(bytes);
    }

    /// Notes the bytes that the next step of the entry at `index` needs, if the step does not fit into the plan.
    #[inline]
    pub fn set_blocked(&mut self, index: Index, needed: Option<u64>) {
        self.blocked = needed.map(|bytes| (index, bytes));
    }

    pub fn is_entry_blocked(&self) -> bool {
        self.blocked.is_some()
    }

    pub fn assert_invariants(&self) {
        let delayed = self.delayed();
        delayed.assert_invariants();
        assert!(delayed.is_empty() || delayed.is_blocked(), "delayed writes do not wait for group commit");
    }

    /// Panics unless the planner would repeat the present plan, if it got `readings` at the time `at`.
    pub fn assert_same_plan(
        &self,
        at: Time,
        readings: &Readings,
        raft: &Raft,
        capacity: &OwnCapacity,
        budgets: &Budgets,
    ) {
        assert_eq!(readings.store, self.readings.store, "C-270: the store changes only when a plan becomes due");
        let mut plan = self.planner.clone().plan(at, budgets, readings);
        plan.readers.is_snapshot_urgent |= raft.needs_snapshot();
        plan.own = with_capacity(plan.own, capacity);
        assert_eq!(plan, self.plan, "C-270: a plan that is not due would be the same");
    }

    pub fn assert_same_limits(&self, raft: &Raft, formation: &Formation, budgets: &Budgets) {
        assert_eq!(self.binding_limits(raft, formation), self.binding, "C-270: the members' limits are current");
        assert!(self.reports.has_sent(self.own_report(budgets)), "C-270: a due report is not put off");
    }
}

/// Completes the planner's limits with those that it does not know.
fn with_capacity(own: MemoryReport, capacity: &OwnCapacity) -> MemoryReport {
    MemoryReport { state: capacity.state_bytes_max(), is_disk_short: capacity.is_disk_short(), ..own }
}

/// Stops the process if it would give this command another result than other nodes do (C-99).
#[cold]
pub fn stop_for_shed_history(command: Option<&Command<'_>>, store: &Store, budgets: &Budgets) -> Option<Stop> {
    command.filter(|command| store.needs_shed_history(command))?;
    Some(out_of_memory("the history that a committed transaction reads", budgets.store_max(), store, budgets))
}

fn out_of_memory(what: &str, bytes: u64, store: &Store, budgets: &Budgets) -> Stop {
    let text = format!(
        "this node cannot hold {what} at index {} in its {} MiB of memory: start it with at least {} MiB more. Its \
         data directory is intact",
        store.applied().next(),
        budgets.memory >> 20,
        budgets.missing_for(bytes) >> 20
    );
    Stop { exit_code: exit::REFUSED, text, mark: None }
}
