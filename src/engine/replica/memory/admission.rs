//! Decides which of the leader's writes wait for memory, and which removals of ranges are too large (C-95).
//!
//! Delayed writes have a queue of their own, so that removals can pass them. No write passes an earlier one of its
//! connection.

use std::collections::VecDeque;

use bytes::Bytes;
use protocol::accesses::AccessKind;
use protocol::command::Command;
use protocol::reply::Reason;
use protocol::Index;

use super::Replica;
use crate::kv::{upper_bound, RemovalCount, REMOVAL_BYTES};
use crate::limits;
use crate::raft::Raft;
use crate::replica::waiting::{Waiting, WaitingWrites};
use crate::time::Time;

/// The most memory that one byte of a command adds to the keys. A key of one byte with a lease comes close.
const GROWTH_FACTOR: u64 = 16;
/// A removal of this size fits into the margin, so that keys can be removed however full the store is.
const SMALL_REMOVAL_BYTES: u64 = limits::SLICE_KEYS * REMOVAL_BYTES;
/// The keys that are counted per batch. Counting a key is much faster than removing it.
const COUNTED_KEYS: u64 = 4 * limits::SLICE_KEYS;

#[derive(Debug, Default)]
pub(in crate::replica) struct Admission {
    pub(in crate::replica) delayed: WaitingWrites,
    /// Memory is short, and some is about to be freed.
    is_closed: bool,
    /// The most that the entries in flight may add to the keys.
    space: u64,
    /// The sum of what all proposed entries can add, and the part of it whose entries are applied.
    charged: u64,
    settled: u64,
    /// The values of `charged` at the end of batches, each with the last index of the log.
    batches: VecDeque<(Index, u64)>,
    /// The first delayed write, if it removes a range.
    removal: Option<Removal>,
}

/// A write that removes ranges, and the count of their keys.
#[derive(Debug)]
struct Removal {
    body: Bytes,
    /// The ranges that are not counted yet, and the memory that removing the others takes.
    ranges: Vec<RemovalCount>,
    bytes: u64,
    /// The amount that entries in flight during the count can add.
    unseen: u64,
    /// The last of those entries, unless there are none or this is the second count.
    recount_after: Option<Index>,
}

/// The decision about a write that may remove ranges.
pub(in crate::replica) enum RemovalFit {
    Fits,
    Waits,
    Refused(Reason),
}

impl Admission {
    /// Notes that a command of `bytes` bytes was proposed.
    #[inline]
    pub(in crate::replica) fn charge(&mut self, bytes: usize) {
        self.charged += bytes as u64 * GROWTH_FACTOR;
    }

    /// The memory that the history must give up for a removal that waits. A removal that may yet be refused gets none.
    pub(super) fn planned_removal(&self) -> Option<u64> {
        let is_planned = |removal: &&Removal| removal.ranges.is_empty() && removal.recount_after.is_none();
        self.removal.as_ref().filter(is_planned).map(|removal| removal.bytes)
    }

    #[inline]
    fn in_flight(&self) -> u64 {
        self.charged - self.settled
    }
}

impl Replica {
    pub(super) fn update_admission(&mut self) {
        let Some(raft) = self.raft().filter(|raft| raft.is_leader()) else {
            let delayed = std::mem::take(&mut self.memory.admission.delayed);
            self.memory.admission = Admission { delayed, ..Admission::default() };
            return;
        };
        let (last, applied) = (raft.last().index, self.store.applied());
        let memory = &self.memory;
        let is_trim_due = || self.store.history_size().memory > memory.allowed_history(&memory.own);
        let is_closed = memory.is_short() && (self.has_local_relief() || is_trim_due());
        let free = memory.binding.store.saturating_sub(memory.used.fixed());
        let space = if self.is_catching_up() { free.min(self.settings.budgets.margin) } else { free };

        let admission = &mut self.memory.admission;
        admission.is_closed = is_closed;
        admission.space = space;
        if admission.batches.back().map_or(admission.settled, |(_, charged)| *charged) < admission.charged {
            admission.batches.push_back((last, admission.charged));
        }
        while let Some(&(_, charged)) = admission.batches.front().filter(|(index, _)| *index <= applied) {
            admission.batches.pop_front();
            admission.settled = charged;
        }
        if admission.delayed.is_empty() {
            admission.removal = None;
        }
    }

    /// Whether the write has to wait for memory, or for a write that does.
    #[inline]
    pub(in crate::replica) fn must_delay(&self, write: &Waiting) -> bool {
        let admission = &self.memory.admission;
        let growth = write.proposal.body.len() as u64 * GROWTH_FACTOR;
        let fits = admission.in_flight() == 0 || admission.in_flight() + growth <= admission.space;
        let may_proceed = fits && !admission.is_closed && admission.delayed.is_empty();
        !may_proceed && !self.may_pass(write)
    }

    #[cold]
    fn may_pass(&self, write: &Waiting) -> bool {
        let frees = Command::decode(&write.proposal.body).is_ok_and(|command| only_frees(&command));
        let is_in_order = !self.memory.admission.delayed.has_from(write.reply_to);
        frees && is_in_order
    }

    pub(in crate::replica) fn delay(&mut self, write: Waiting) {
        crate::mark!("replica: write waits for memory");
        self.memory.counts.delayed_writes += 1;
        self.memory.admission.delayed.push_blocked(write);
    }

    /// Proposes the delayed writes, as far as memory allows.
    pub(in crate::replica) fn propose_delayed(&mut self, now: Time) {
        if self.memory.admission.delayed.is_empty() {
            return;
        }
        // Each write is proposed as if none were delayed.
        let mut delayed = std::mem::take(&mut self.memory.admission.delayed);
        let mut expired = Vec::new();
        delayed.expire(now, &mut expired);
        expired.into_iter().for_each(|reply_to| self.not_executed(reply_to, Reason::Overload, None));
        let count = self.memory.counts.delayed_writes;
        while let Some(write) = delayed.pop() {
            if let Some(write) = self.propose(now, write).or_else(|| self.memory.admission.delayed.pop()) {
                delayed.block(write);
                break;
            }
        }
        (self.memory.admission.delayed, self.memory.counts.delayed_writes) = (delayed, count);
    }

    /// Decides whether the ranges that a command removes fit into every member's memory. Each key takes memory until
    /// its removal is freed.
    pub(in crate::replica) fn removal_fit(&mut self, body: &Bytes) -> RemovalFit {
        let Some(last) = self.raft().filter(|raft| raft.is_leader()).map(|raft| raft.last().index) else {
            return RemovalFit::Fits;
        };
        let (memory, in_flight) = (&self.memory, self.memory.admission.in_flight());
        let free = memory.binding.store.saturating_sub(memory.used.fixed());
        let is_any_small = self.store.memory_to_remove_all() + in_flight + memory.used.history <= free;
        if is_any_small && !self.is_catching_up() {
            return RemovalFit::Fits;
        }
        // Only the first delayed write has its count continued.
        let is_first = self.memory.admission.delayed.is_empty();
        let begun = self.memory.admission.removal.take_if(|removal| is_first && removal.body == *body);
        let mut removal = begun.unwrap_or_else(|| Removal::new(body, in_flight, (in_flight > 0).then_some(last)));
        if removal.ranges.is_empty() && removal.bytes == 0 {
            return RemovalFit::Fits;
        } else if self.is_catching_up() {
            return RemovalFit::Waits;
        }
        let fit = self.judge(&mut removal, free);
        if is_first && matches!(fit, RemovalFit::Waits) {
            self.memory.admission.removal = Some(removal);
        }
        fit
    }

    /// Continues the count of a removal, and compares the result with the memory that is `free` beside the keys.
    fn judge(&mut self, removal: &mut Removal, free: u64) -> RemovalFit {
        let mut allowance = COUNTED_KEYS;
        while let Some(range) = removal.ranges.last_mut() {
            if !range.advance(&self.store, &mut allowance) {
                return RemovalFit::Waits;
            }
            removal.bytes += range.keys * REMOVAL_BYTES;
            removal.ranges.pop();
        }
        let in_flight = self.memory.admission.in_flight();
        let needed = removal.bytes + removal.unseen.max(in_flight);
        let is_small = removal.bytes <= SMALL_REMOVAL_BYTES && in_flight <= SMALL_REMOVAL_BYTES;
        if is_small || needed + self.memory.used.history <= free {
            self.memory.admission.charged += removal.bytes;
            return RemovalFit::Fits;
        }
        // The entries in flight may add keys, or remove some.
        if let Some(index) = removal.recount_after {
            if self.store.applied() >= index {
                *removal = Removal::new(&removal.body, 0, None);
            }
            return RemovalFit::Waits;
        }
        match removal.bytes <= free.max(SMALL_REMOVAL_BYTES) {
            true => RemovalFit::Waits,
            false => RemovalFit::Refused(Reason::RemovalTooLarge),
        }
    }

    /// Whether this leader has yet to apply entries of earlier terms, whose effect on its memory it cannot know.
    fn is_catching_up(&self) -> bool {
        self.raft().and_then(Raft::leads_from).is_some_and(|first| self.store.applied() < first)
    }
}

impl Removal {
    fn new(body: &Bytes, unseen: u64, recount_after: Option<Index>) -> Removal {
        let accesses = Command::decode(body).into_iter().flat_map(|command| command.accesses());
        let removals = accesses.filter(|access| access.kind == AccessKind::Remove);
        let ranges = removals.filter_map(|access| Some(RemovalCount::new(access.key, upper_bound(access.to?))));
        Removal { body: body.clone(), ranges: ranges.collect(), bytes: 0, unseen, recount_after }
    }
}

/// Whether the command can only lead to less memory, or is needed before a client can send one that does.
fn only_frees(command: &Command<'_>) -> bool {
    let is_lease = matches!(command, Command::OpenLease { .. } | Command::OpenNamedLease { .. });
    !is_lease && command.accesses().all(|access| access.kind == AccessKind::Remove || !access.kind.writes())
}
