//! Finds what the leader's writes need, and keeps those that wait for memory (C-95).
//!
//! Delayed writes have a queue of their own, so that removals can pass them. No write passes an earlier one of its
//! connection.

use base::limits::thresholds::history_min;
use base::time::Time;
use bytes::Bytes;
use kv::limits::SLICE_KEYS;
use kv::memory_policy::{Admission, Fit, Need};
use kv::{upper_bound, Cost, RemovalCount, REMOVAL_BYTES};
use protocol::accesses::AccessKind;
use protocol::command::Command;
use protocol::reply::Reason;
use protocol::Index;

use super::Replica;
use crate::limits::COPIED_COMMAND_BYTES_MAX;
use crate::replica::credential::{may_change_password, Credential};
use crate::replica::waiting::{Waiting, WaitingWrites};
use crate::replica::ReplyTo;

/// The most memory that one byte of a command adds, if the command copies nothing and removes no range.
const GROWTH_FACTOR: u64 = 16;
/// The keys that are counted per batch. Counting a key is much faster than removing it.
const COUNTED_KEYS: u64 = 4 * SLICE_KEYS;
/// The ranges of one write may visit this many keys, or this many times the keys of the store if that is more. Applying
/// cannot be interrupted by other entries, and is repeated in every replay. Removed keys that the history holds count.
const VISITED_KEYS_MAX: u64 = 2 << 20;
const PASSES_MAX: u64 = 4;

#[derive(Debug, Default)]
pub(in crate::replica) struct Writes {
    pub(in crate::replica) delayed: WaitingWrites,
    pub(in crate::replica) admission: Admission,
    /// The estimate for the first delayed write, which may take several batches.
    pub(super) first: Option<Estimate>,
}

/// The memory that a write needs, as far as that is known.
#[derive(Debug)]
pub(super) struct Estimate {
    /// Together these identify the write, because a client may use the id of a request again.
    reply_to: ReplyTo,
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

impl Replica {
    pub(super) fn update_admission(&mut self) {
        let leading = self.raft().and_then(|raft| Some((raft.leads_from()?, raft.last().index)));
        let writes = &mut self.memory.writes;
        writes.first.take_if(|_| leading.is_none() || writes.delayed.is_empty());
        match leading {
            Some((first, last)) => writes.admission.settle(self.store.applied(), last, self.store.applied() >= first),
            None => writes.admission = Admission::default(),
        }
        // A node can become the leader and get a write before the next batch, so every node sets its memory.
        writes.admission.free = self.memory.binding.store.saturating_sub(self.memory.readings.store.fixed());
        writes.admission.history = self.memory.readings.store.history + self.memory.readings.for_snapshot;
        writes.admission.small = history_min(self.settings.budgets.margin).max(SLICE_KEYS * REMOVAL_BYTES);
    }

    /// Whether the write has to wait until memory is freed, or for a write that does.
    #[inline]
    pub(in crate::replica) fn must_delay(&self, write: &Waiting) -> bool {
        let is_closed = self.memory.plan.delays_writes && self.leading().is_some();
        (is_closed || !self.memory.writes.delayed.is_empty()) && !self.may_overtake(write)
    }

    /// Whether the write only frees memory, and follows no delayed write of its connection.
    #[cold]
    fn may_overtake(&self, write: &Waiting) -> bool {
        let frees = Command::decode(&write.proposal.body).is_ok_and(|command| only_frees(&command));
        let delayed = &self.memory.writes.delayed;
        // A write with a credential waits for earlier changes of passwords, so a series of them would starve it (C-62).
        let would_starve = !self.memory.plan.delays_writes
            && may_change_password(&write.proposal.body)
            && delayed.first().is_some_and(|first| first.credential != Credential::NONE);
        frees && !would_starve && !delayed.has_from(write.reply_to)
    }

    pub(in crate::replica) fn delay(&mut self, write: Waiting) {
        base::mark!("replica: write waits for memory");
        self.memory.counts.delayed_writes += 1;
        self.memory.writes.delayed.push_blocked(write);
    }

    /// Proposes the delayed writes, as far as memory allows.
    pub(in crate::replica) fn propose_delayed(&mut self, now: Time) {
        if self.memory.writes.delayed.is_empty() {
            return;
        }
        // Each write is proposed as if none were delayed.
        let mut delayed = std::mem::take(&mut self.memory.writes.delayed);
        let mut expired = Vec::new();
        delayed.expire(now, &mut expired);
        expired.into_iter().for_each(|reply_to| self.not_executed(reply_to, Reason::Overload, None));
        let count = self.memory.counts.delayed_writes;
        while let Some(write) = delayed.pop() {
            // The write of the estimate may have expired, or been answered without it.
            self.memory.writes.first.take_if(|first| first.reply_to != write.reply_to);
            if let Some(write) = self.propose(now, write).or_else(|| self.memory.writes.delayed.pop()) {
                delayed.block(write);
                break;
            }
        }
        self.memory.writes.delayed = delayed;
        self.memory.counts.delayed_writes = count;
    }

    /// Decides whether the write, whose command has this feature level, fits into every member's memory. Returns its
    /// charge if it does.
    #[inline]
    pub(in crate::replica) fn write_fit(&mut self, write: &Waiting, level: u32) -> Result<u64, Fit> {
        let body = &write.proposal.body;
        // The commands of level 0 write only what they contain. Most are small, and are not worth decoding.
        let cost = if level == 0 && body.len() <= COPIED_COMMAND_BYTES_MAX {
            let bytes = body.len() as u64 * GROWTH_FACTOR;
            Cost { bytes, bytes_max: bytes, ..Cost::default() }
        } else {
            Command::decode(body).map(|command| self.store.cost(&command)).unwrap_or_default()
        };
        let of_ranges = if cost.removes_ranges { self.store.memory_to_remove_all() } else { 0 };
        if cost.ranges <= PASSES_MAX && self.memory.writes.admission.has_space_for(cost.bytes_max + of_ranges) {
            return Ok(cost.bytes);
        }
        self.judge(write, cost)
    }

    /// Makes or continues the estimate of a write that may not fit, and judges it.
    fn judge(&mut self, write: &Waiting, cost: Cost) -> Result<u64, Fit> {
        let Some(last) = self.leading().map(|raft| raft.last().index) else {
            return Ok(0);
        };
        let writes = &mut self.memory.writes;
        let is_first = writes.delayed.is_empty();
        let mut estimate = match writes.first.take_if(|first| is_first && first.is_of(write)) {
            Some(first) if first.again_after.is_none_or(|index| self.store.applied() < index) => first,
            // Only writes that free memory have passed this one since.
            Some(_) => Estimate::new(write, cost, None, last),
            None => Estimate::new(write, cost, writes.admission.in_flight(), last),
        };
        let mut allowance = COUNTED_KEYS;
        while let Some((range, is_removed)) = estimate.ranges.last_mut() {
            if !range.advance(&self.store, &mut allowance) {
                break;
            }
            estimate.need.bytes += if *is_removed { range.keys * REMOVAL_BYTES } else { 0 };
            estimate.ranges.pop();
        }
        estimate.visited += COUNTED_KEYS - allowance;
        if cost.ranges > PASSES_MAX && estimate.visited > VISITED_KEYS_MAX.max(PASSES_MAX * self.store.keys()) {
            return Err(Fit::Refused);
        }
        let fit = match estimate.ranges.is_empty() {
            true => self.memory.writes.admission.fit(estimate.need, || self.may_overtake(write)),
            false => Fit::AwaitsEntries,
        };
        if fit == Fit::Fits {
            return Ok(estimate.need.bytes);
        } else if is_first && fit != Fit::Refused {
            estimate.planned = (fit == Fit::AwaitsTrim).then_some(estimate.need.bytes);
            self.memory.writes.first = Some(estimate);
        }
        Err(fit)
    }
}

impl Estimate {
    /// Begins an estimate. `in_flight` is what the entries up to `last` can add to the keys, if any are not applied.
    fn new(write: &Waiting, cost: Cost, in_flight: Option<u64>, last: Index) -> Estimate {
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

    fn is_of(&self, write: &Waiting) -> bool {
        self.reply_to == write.reply_to && self.body == write.proposal.body
    }
}

/// Whether the command can only lead to less memory, or is needed before a client can send one that does.
fn only_frees(command: &Command<'_>) -> bool {
    let is_lease = matches!(command, Command::OpenLease { .. } | Command::OpenNamedLease { .. });
    !is_lease && command.accesses().all(|access| access.kind == AccessKind::Remove || !access.kind.writes())
}
