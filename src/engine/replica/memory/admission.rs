//! Finds what the leader's writes need, and keeps those that wait for memory (C-95).
//!
//! Delayed writes have a queue of their own, so that removals can pass them. No write passes an earlier one of its
//! connection.

use base::limits::memory::Budgets;
use base::limits::thresholds::history_min;
use bytes::Bytes;
use kv::limits::SLICE_KEYS;
use kv::memory_policy::{Admission, Fit, Need};
use kv::size::{self, Cost};
use kv::{REMOVAL_BYTES, RemovalCount, Store, upper_bound};
use protocol::Index;
use protocol::accesses::AccessKind;
use protocol::command::Command;
use raft::Raft;

use super::Memory;
use crate::limits::COPIED_COMMAND_BYTES_MAX;
use crate::replica::interface::may_change_password;
use crate::replica::queue::{QueuedWrite, WaitingWrites};
use crate::replica::{Credential, Requester};

/// The most memory that one byte of a command adds, if the command copies nothing and removes no range.
const GROWTH_FACTOR: u64 = 16;
/// The keys that are counted per batch. Counting a key is much faster than removing it.
const COUNTED_KEYS: u64 = 4 * SLICE_KEYS;
/// The ranges of one write may visit this many keys, or this many times the keys of the store if that is more. Applying
/// cannot be interrupted by other entries, and is repeated in every replay. Removed keys that the history holds count.
const VISITED_KEYS_MAX: u64 = 2 << 20;
const PASSES_MAX: u64 = 4;

#[derive(Debug, Default)]
pub(super) struct Admitting {
    pub(super) delayed: WaitingWrites,
    admission: Admission,
    /// The estimate for the first delayed write, which may take several batches.
    pub(super) first: Option<Estimate>,
}

/// The memory that a write needs, as far as that is known.
#[derive(Debug)]
pub struct Estimate {
    /// Together these identify the write, because a client may use the id of a request again.
    reply_to: Requester,
    body: Bytes,
    need: Need,
    /// The ranges whose keys are not counted yet, each with whether it is removed.
    ranges: Vec<(RemovalCount, bool)>,
    /// The keys that the count has visited.
    visited: u64,
    /// The last entry that was in flight when the estimate began. It is made again once that entry is applied.
    again_after: Option<Index>,
    /// The memory that the history must give up for the write. A write that may yet be refused gets none.
    pub(super) planned: Option<u64>,
}

impl Memory {
    pub fn update_admission(&mut self, raft: &Raft, store: &Store, budgets: &Budgets) {
        let leading = raft.leads_from().map(|first| (first, raft.last().index));
        let writes = &mut self.writes;
        writes.first.take_if(|_| leading.is_none() || writes.delayed.is_empty());
        match leading {
            Some((first, last)) => writes.admission.settle(store.applied(), last, store.applied() >= first),
            None => writes.admission = Admission::default(),
        }
        // A node can become the leader and get a write before the next batch, so every node sets its memory.
        writes.admission.free = self.binding.store.saturating_sub(self.readings.store.fixed());
        writes.admission.history = self.readings.store.history + self.readings.for_snapshot;
        writes.admission.small = history_min(budgets.margin).max(SLICE_KEYS * REMOVAL_BYTES);
    }

    /// Whether the write has to wait until memory is freed, or for a write that does.
    #[inline]
    pub fn must_delay(&self, write: &QueuedWrite, raft: &Raft) -> bool {
        let is_closed = self.plan.delays_writes && raft.is_leader();
        (is_closed || !self.writes.delayed.is_empty()) && !self.may_overtake(write)
    }

    /// Whether the write only frees memory, and follows no delayed write of its connection.
    #[cold]
    fn may_overtake(&self, write: &QueuedWrite) -> bool {
        let frees = Command::decode(&write.proposal.body).is_ok_and(|command| only_frees(&command));
        let delayed = &self.writes.delayed;
        // A write with a credential waits for earlier changes of passwords, so a series of them would starve it (C-62).
        let would_starve = !self.plan.delays_writes
            && may_change_password(&write.proposal.body)
            && delayed.first().is_some_and(|first| first.credential != Credential::NONE);
        frees && !would_starve && !delayed.has_from(write.reply_to)
    }

    pub fn delay(&mut self, write: QueuedWrite) {
        base::mark!("replica: write waits for memory");
        self.counts.delayed_writes += 1;
        self.writes.delayed.push_blocked(write);
    }

    /// Decides whether the write, whose command has this feature level, fits into every member's memory. Returns its
    /// charge if it does.
    #[inline]
    pub fn write_fit(&mut self, write: &QueuedWrite, level: u32, raft: &Raft, store: &Store) -> Result<u64, Fit> {
        let body = &write.proposal.body;
        // The commands of level 0 write only what they contain. Most are small, and are not worth decoding.
        let cost = if level == 0 && body.len() <= COPIED_COMMAND_BYTES_MAX {
            let bytes = body.len() as u64 * GROWTH_FACTOR;
            Cost { bytes, bytes_max: bytes, ..Cost::default() }
        } else {
            let cost = Command::decode(body).map(|command| store.cost(&command)).unwrap_or_default();
            let passing = if Command::is_large(body) { size::passing(body.len()) } else { 0 };
            Cost { bytes: cost.bytes + passing, bytes_max: cost.bytes_max + passing, ..cost }
        };
        let of_ranges = if cost.removes_ranges { store.memory_to_remove_all() } else { 0 };
        if cost.ranges <= PASSES_MAX && self.writes.admission.has_space_for(cost.bytes_max + of_ranges) {
            return Ok(cost.bytes);
        }
        self.judge(write, cost, raft, store)
    }

    /// Makes or continues the estimate of a write that may not fit, and judges it.
    fn judge(&mut self, write: &QueuedWrite, cost: Cost, raft: &Raft, store: &Store) -> Result<u64, Fit> {
        if !raft.is_leader() {
            return Ok(0);
        }
        let last = raft.last().index;
        let writes = &mut self.writes;
        let is_first = writes.delayed.is_empty();
        let mut estimate = match writes.first.take_if(|first| is_first && first.is_of(write)) {
            Some(first) if first.again_after.is_none_or(|index| store.applied() < index) => first,
            // Only writes that free memory have passed this one since.
            Some(_) => Estimate::new(write, cost, None, last),
            None => Estimate::new(write, cost, writes.admission.in_flight(), last),
        };
        let mut allowance = COUNTED_KEYS;
        while let Some((range, is_removed)) = estimate.ranges.last_mut() {
            if !range.advance(store, &mut allowance) {
                break;
            }
            estimate.need.bytes += if *is_removed { range.keys * REMOVAL_BYTES } else { 0 };
            estimate.ranges.pop();
        }
        estimate.visited += COUNTED_KEYS - allowance;
        if cost.ranges > PASSES_MAX && estimate.visited > VISITED_KEYS_MAX.max(PASSES_MAX * store.keys()) {
            return Err(Fit::Refused);
        }
        let fit = match estimate.ranges.is_empty() {
            true => self.writes.admission.fit(estimate.need, || self.may_overtake(write)),
            false => Fit::AwaitsEntries,
        };
        if fit == Fit::Fits {
            return Ok(estimate.need.bytes);
        } else if is_first && fit != Fit::Refused {
            estimate.planned = (fit == Fit::AwaitsTrim).then_some(estimate.need.bytes);
            self.writes.first = Some(estimate);
        }
        Err(fit)
    }

    /// Charges an appended write with the result of [`Memory::write_fit`].
    #[inline]
    pub fn charge(&mut self, bytes: u64) {
        self.writes.admission.charge(bytes);
    }

    #[inline]
    pub fn delayed(&self) -> &WaitingWrites {
        &self.writes.delayed
    }

    /// Takes out the delayed writes, so that each can be proposed as if none were delayed.
    pub fn take_delayed(&mut self) -> WaitingWrites {
        std::mem::take(&mut self.writes.delayed)
    }

    /// Forgets the estimate of any other write, which has expired or was answered without it.
    pub fn keep_estimate_of(&mut self, write: &QueuedWrite) {
        self.writes.first.take_if(|first| first.reply_to != write.reply_to);
    }

    /// Takes back a write that was delayed once more after [`Memory::take_delayed`]. It has been counted before.
    pub fn take_delayed_again(&mut self) -> Option<QueuedWrite> {
        let write = self.writes.delayed.pop()?;
        self.counts.delayed_writes -= 1;
        Some(write)
    }

    /// Puts back what is left of [`Memory::take_delayed`].
    pub fn restore_delayed(&mut self, delayed: WaitingWrites) {
        self.writes.delayed = delayed;
    }
}

impl Estimate {
    /// Begins an estimate. `in_flight` is what the entries up to `last` can add to the keys, if any are not applied.
    fn new(write: &QueuedWrite, cost: Cost, in_flight: Option<u64>, last: Index) -> Estimate {
        let body = &write.proposal.body;
        let command = (cost.ranges > 0).then(|| Command::decode(body).ok()).flatten();
        let ranges = command.iter().flat_map(Command::accesses).filter_map(|access| {
            let is_removed = access.kind == AccessKind::Remove;
            let to = access.to.filter(|_| is_removed || cost.ranges > PASSES_MAX)?;
            Some((RemovalCount::new(access.key, upper_bound(to)), is_removed))
        });
        // Removing a key takes less than adding it did.
        let unseen = in_flight.map(|added| cost.bytes_max - cost.bytes + if cost.removes_ranges { added } else { 0 });
        Estimate {
            reply_to: write.reply_to,
            body: body.clone(),
            need: Need { bytes: cost.bytes, unseen },
            ranges: ranges.collect(),
            visited: 0,
            again_after: in_flight.map(|_| last),
            planned: None,
        }
    }

    fn is_of(&self, write: &QueuedWrite) -> bool {
        self.reply_to == write.reply_to && self.body == write.proposal.body
    }
}

/// Whether the command can only lead to less memory, or is needed before a client can send one that does.
fn only_frees(command: &Command<'_>) -> bool {
    let is_lease = matches!(command, Command::OpenLease { .. } | Command::OpenNamedLease { .. });
    !is_lease && command.accesses().all(|access| access.kind == AccessKind::Remove || !access.kind.writes())
}
