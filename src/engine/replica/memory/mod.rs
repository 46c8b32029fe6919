//! Connects the replica to the memory planner (C-94 to C-99): once per batch it takes the readings, and carries out the
//! plan. The decisions are all in [`kv::memory_policy`].

mod admission;
mod members;
mod published;

use protocol::command::Command;
use protocol::memory::MemoryReport;
use protocol::Index;

use self::admission::Writes;
use self::members::Reports;
pub use self::published::{MemoryCounts, PublishedMemory};
use base::exit;
use base::limits::memory::Budgets;
use base::limits::thresholds::{usable, URGENT_MS, URGENT_ROUNDS};
use base::time::{Span, Time};
use kv::memory_policy::{Entries, Moves, Offer, Plan, Planner, Readings};
use kv::UNCOUNTED_BYTES;
use raft::Raft;

use super::{Effects, Phase, Replica, Stop};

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
    /// See [`Readings::borrowed`]. Memory that clients have freed counts until the allocator has returned it.
    pub borrowed: u64,
    pub borrowed_by_connections: u64,
}

/// The replica's view of its memory.
#[derive(Debug)]
pub(super) struct Memory {
    planner: Planner,
    process: ProcessMemory,
    /// The readings and the plan of this batch. The store is read again after entries were applied.
    pub(super) readings: Readings,
    pub(super) plan: Plan,
    /// The entry whose next step did not fit into its plan, and the bytes that the step needs.
    pub(super) blocked: Option<(Index, u64)>,
    /// The limits that this node keeps to: its own, and on a leader also those of the other members.
    pub(super) binding: MemoryReport,
    reports: Reports,
    pub(super) writes: Writes,
    counts: MemoryCounts,
    /// The most memory that the process has had.
    highest_limit: u64,
    /// The time before which reclamation is not hurried again.
    next_hurry: Time,
}

impl Memory {
    pub(super) fn new(now: Time, budgets: &Budgets) -> Memory {
        let mut planner = Planner::default();
        let plan = planner.plan(now, budgets, &Readings::default());
        Memory {
            planner,
            process: ProcessMemory::default(),
            readings: Readings::default(),
            plan,
            blocked: None,
            binding: plan.own,
            reports: Reports::new(now),
            writes: Writes::default(),
            counts: MemoryCounts::default(),
            highest_limit: budgets.memory,
            next_hurry: now,
        }
    }

    pub(super) fn next_deadline(&self) -> Time {
        self.plan.next.min(self.writes.delayed.next_deadline())
    }
}

impl Replica {
    pub fn set_process_memory(&mut self, process: ProcessMemory) {
        self.memory.process = process;
    }

    /// Sets the bytes of changes and results that the slowest io thread has not taken yet.
    pub fn set_undelivered(&mut self, bytes: u64) {
        self.memory.readings.undelivered = bytes;
    }

    /// The memory that other nodes make this one hold beyond their line of *Fixed*, if their connections have
    /// `buffer_bytes`. This memory cannot be refused, so the caller charges it to *Clients* (C-27).
    pub fn excess_for_peers(&self, buffer_bytes: usize) -> usize {
        let held = buffer_bytes + self.raft().map_or(0, Raft::bytes_for_peers);
        held.saturating_sub(self.settings.budgets.for_peers()) + self.excess_of_waiting_writes()
    }

    pub fn budgets(&self) -> &Budgets {
        &self.settings.budgets
    }

    /// Takes a new split of the memory, whose limit has changed. The bounds of the log and of the forwarded writes rise
    /// only at a restart.
    pub fn set_budgets(&mut self, budgets: Budgets) {
        let tuning = &mut self.settings.tuning;
        tuning.tail_bytes_max = tuning.tail_bytes_max.min(budgets.tail);
        tuning.uncommitted_bytes_max = tuning.uncommitted_bytes_max.min(budgets.uncommitted);
        tuning.inflight_bytes_max = tuning.inflight_bytes_max.min(budgets.uncommitted);
        tuning.append_bytes_max = tuning.append_bytes_max.min(budgets.entries);
        tuning.read_bytes_max = tuning.read_bytes_max.min(budgets.entries);
        if let Phase::Member(raft) = &mut self.phase {
            raft.limit_log(tuning);
        }
        self.memory.highest_limit = self.memory.highest_limit.max(budgets.memory);
        self.relay.limit(budgets.relayed);
        self.settings.budgets = budgets;
        self.limit_recent_changes();
    }

    /// What clients may borrow. A node makes no plans while its cluster forms, so it offers nothing then.
    #[inline]
    pub fn offer_to_clients(&self) -> Offer {
        self.raft().map_or_else(Offer::default, |_| self.memory.plan.offer)
    }

    /// Whether committed entries wait for memory.
    pub fn do_entries_wait(&self) -> bool {
        self.memory.plan.entries.granted().is_none()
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
        if (self.memory.plan.is_short || self.memory.blocked.is_some()) && now >= self.memory.next_hurry {
            self.memory.next_hurry = now + Span::millis(URGENT_MS);
            (0..URGENT_ROUNDS).for_each(|_| self.store.reclaim());
            self.store.release_idle();
        }
        self.take_readings();
        let mut plan = self.memory.planner.plan(now, &self.settings.budgets, &self.memory.readings);
        plan.readers.is_snapshot_urgent |= self.raft().is_some_and(Raft::needs_snapshot); // a fetch waits for it
        self.store.limit_readers(plan.readers);
        self.store.limit_shortcuts(self.settings.budgets.shortcuts);
        match plan.entries {
            // Readers that have just lost what they held are relief.
            Entries::Shed(_) | Entries::Exit if self.store.can_free() => plan.entries = Entries::Wait,
            Entries::Shed(bytes) if !self.shed_history(bytes, effects) => {
                self.memory.readings.cannot_shed = true;
                plan = self.memory.planner.plan(now, &self.settings.budgets, &self.memory.readings);
            }
            _ => {}
        }
        if !self.memory.writes.delayed.is_empty() {
            plan.next = plan.next.min(now + Span::millis(URGENT_MS));
        }
        plan.own.state = self.capacity.state_bytes_max();
        plan.own.is_disk_short = self.capacity.is_disk_short();
        self.carry_out(plan, effects);
        self.memory.binding = if self.leading().is_some() { self.smallest_member() } else { plan.own };
        // A report does not depend on the node's load.
        self.exchange_reports(MemoryReport { store: usable(self.settings.budgets.store), ..plan.own }, effects);
        self.update_admission();
    }

    fn take_readings(&mut self) {
        let ProcessMemory { states, hash_wanted, hash_running, borrowed, borrowed_by_connections, .. } =
            self.memory.process;
        let other_states = states.saturating_sub(self.store.mapped());
        let shares_sessions = self.store.are_sessions_shared();
        // A step is measured again once it copies no sessions, or a snapshot has replaced its entry.
        let has_changed = shares_sessions != self.memory.readings.shares_sessions;
        self.memory.blocked.take_if(|(index, _)| has_changed || *index != self.store.applied().next());
        self.memory.readings = Readings {
            store: self.store.memory(),
            unmapped: self.store.unmapped(),
            applied: self.store.applied(),
            is_replaying: self.published.replayed_at().is_none(),
            for_snapshot: self.store.snapshot_held_bytes(),
            shares_sessions,
            for_views: self.store.client_held_bytes(),
            // An empty state maps this much, too.
            other_states: if other_states > UNCOUNTED_BYTES { other_states } else { 0 },
            hash_wanted,
            hash_running,
            undelivered: self.memory.readings.undelivered,
            lendable: self.published.clients.lendable(),
            borrowed,
            borrowed_by_connections,
            step: self.memory.blocked.map_or(0, |(_, bytes)| bytes),
            planned_write: self.memory.writes.first.as_ref().and_then(|estimate| estimate.planned),
            can_free: self.store.can_free(),
            is_defragmenting: self.store.is_defragmenting(),
            cannot_shed: false,
        };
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
        if plan.entries == Entries::Exit {
            // A partly applied entry may go on to remove every key.
            let rest = if self.store.is_unfinished() { self.store.memory_to_remove_all() } else { 0 };
            let Readings { store, step, .. } = self.memory.readings;
            effects.stop = Some(self.out_of_memory("its data", store.pages() + store.reserve + step + rest));
        } else if self.do_entries_wait() {
            base::mark!("replica: entries wait for memory");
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
