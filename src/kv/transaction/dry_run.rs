//! Computes the results of a transaction without writing anything. Each step sees the effects of the earlier ones.
//!
//! A dry run that pauses starts from the beginning in the next turn. That is cheap, because [`Walks`] remembers the work on ranges.

use std::collections::BTreeMap;

use protocol::transaction::{
    Action, CompareTarget, Comparison, Condition, RangeRead, Step, StepResult, Transaction, RESULTS_BYTES_MAX,
};
use protocol::{Index, LogTime, SessionId};

use super::ranges::{upper_bound, Overlay, RangeCounts, Walk, Walks};
use super::{branch, chosen_steps, Keys, Paused};
use crate::expiries::Expiries;
use crate::limits;
use crate::operations::{decide, Draft, Found, Lifetime, Write, Written};
use crate::outcome::{Outcome, Refusal};

/// The reason why a dry run has no result.
pub(super) enum Halt {
    Paused,
    /// The step at this position is refused.
    Refused(u16, Refusal),
}

pub(super) struct DryRun<'s, K> {
    keys: &'s K,
    expiries: &'s Expiries,
    log_time: LogTime,
    walks: &'s mut Walks,
    allowance: &'s mut u64,
    /// Remembered counts, which only a transaction without writes may use.
    pub(super) counts: Option<&'s mut RangeCounts>,
    overlay: Overlay<'s>,
    /// The net change in the number of keys that each lease owns. Removals of ranges are not counted, nor are the gains of named
    /// leases, which have no limit.
    owned: BTreeMap<SessionId, i64>,
    /// Bytes of values that are rewritten only because their key's TTL changes.
    rewritten: usize,
}

impl From<Paused> for Halt {
    fn from(_: Paused) -> Halt {
        Halt::Paused
    }
}

impl<'s, K: Keys> DryRun<'s, K> {
    pub(super) fn new(
        keys: &'s K,
        expiries: &'s Expiries,
        log_time: LogTime,
        walks: &'s mut Walks,
        allowance: &'s mut u64,
    ) -> Self {
        walks.rewind();
        let (overlay, owned) = Default::default();
        DryRun { keys, expiries, log_time, walks, allowance, counts: None, overlay, owned, rewritten: 0 }
    }

    /// Returns whether the conditions held, for the transaction and each nested one that runs, and the encoded results.
    pub(super) fn transaction(mut self, transaction: &Transaction<'s>) -> Result<(Vec<bool>, Vec<u8>), Halt> {
        let (mut held, mut results) = (Vec::new(), Vec::new());
        self.test(transaction, &mut held)?;
        self.steps(chosen_steps(transaction, &held), &held[1..], Some(&mut results))?;
        Ok((held, results))
    }

    /// Computes the results of steps. `nested` says whether the conditions of each nested transaction among them held.
    pub(super) fn steps(
        mut self,
        steps: impl Iterator<Item = (u16, Step<'s>)>,
        nested: &[bool],
        mut results: Option<&mut Vec<u8>>,
    ) -> Result<(), Halt> {
        let (mut steps, mut nested) = (steps.peekable(), nested.iter().copied());
        while let Some((position, step)) = steps.next() {
            let mut report = |result: StepResult<'_>| results.iter_mut().for_each(|results| result.encode(results));
            let refused = |why| Halt::Refused(position, why);
            match step.action {
                Action::Nested(_) => report(StepResult::Nested { held: nested.next().expect("it was tested") }),
                Action::ReadRange(read) => {
                    let walk = self.read_range(&read).map_err(refused)??;
                    report(StepResult::Range { count: walk.count, items: walk.items.items() });
                }
                Action::RemoveRange { from, to } => {
                    let count_only = RangeRead { from, to, count_only: true, ..RangeRead::default() };
                    report(StepResult::RemovedRange(self.read_range(&count_only).map_err(refused)??.count));
                    self.overlay.remove_range(from, upper_bound(to));
                }
                _ => self.step(&step, steps.peek().is_none(), report).map_err(refused)?,
            }
            if results.as_ref().is_some_and(|results| results.len().max(self.rewritten) > RESULTS_BYTES_MAX) {
                return Err(refused(Refusal::ResultsTooLarge));
            }
        }
        Ok(())
    }

    /// Appends to `held` whether the conditions of the transaction hold, and then does the same for the nested transactions that run.
    fn test(&mut self, transaction: &Transaction<'s>, held: &mut Vec<bool>) -> Result<(), Paused> {
        let mut all_hold = true;
        for condition in transaction.conditions() {
            all_hold = all_hold && self.holds(&condition)?;
        }
        held.push(all_hold);
        for step in branch(transaction, all_hold).take_while(|_| transaction.is_extended()) {
            if let Action::Nested(nested) = step.action {
                self.test(&nested, held)?;
            }
        }
        Ok(())
    }

    fn holds(&mut self, &Condition { key, fact, is }: &Condition<'s>) -> Result<bool, Paused> {
        let CompareTarget::Range(range) = fact else { return Ok(holds(self.keys.found(key), fact, is)) };
        let (keys, each) = (self.keys, range.each());
        let stored = |from: &[u8]| keys.range(from, upper_bound(range.to));
        let walk = self.walks.next(
            key,
            upper_bound(range.to),
            stored,
            &Overlay::default(),
            self.allowance,
            |walk, _, found| {
                walk.count += 1;
                holds(Some(found), each, is)
            },
        )?;
        Ok(if walk.count == 0 { holds(None, each, is) } else { !walk.is_stopped })
    }

    fn read_range(&mut self, read: &RangeRead<'s>) -> Result<Result<&Walk, Paused>, Refusal> {
        let (keys, to, unchanged) = (self.keys, upper_bound(read.to), Overlay::default());
        let past = match read.revision {
            Index(0) => None,
            revision if revision > keys.revision() => return Err(Refusal::FutureRevision),
            revision => Some(keys.history().ok_or(Refusal::HistoryOff)?.at(revision)?),
        };
        let stored = |from: &[u8]| past.map_or_else(|| keys.range(from, to), |past| past.range(from, to));
        let (overlay, revision) =
            if past.is_some() { (&unchanged, read.revision) } else { (&self.overlay, keys.revision()) };
        let counts = self.counts.as_deref();
        let known_count = || counts?.get(read.from, read.to, revision);
        let walk = self.walks.next(read.from, to, stored, overlay, self.allowance, |walk, key, found| {
            walk.add(read, key, found, known_count)
        });
        if let (Ok(walk), Some(counts)) = (walk, &mut self.counts) {
            counts.remember_rest(walk, read, revision);
        }
        Ok(walk)
    }

    /// Computes the result of a step on a single key. No step sees the effect of the last one, so most transactions need no overlay.
    fn step(&mut self, step: &Step<'s>, is_last: bool, report: impl FnOnce(StepResult<'_>)) -> Result<(), Refusal> {
        let (key, keys) = (step.key(), self.keys);
        let draft = self.overlay.get(key);
        let stored = if draft.is_none() { keys.found(key) } else { None };
        let found = draft.as_ref().map_or(stored, |draft| draft.as_ref().map(Draft::found));
        let lifetime = Lifetime::of(step.lasts, self.log_time, self.expiries).ok_or(Refusal::OwnerEnded)?;
        let decided = match (step.action, &found) {
            (Action::Change(operation), _) => decide(&operation, lifetime, found),
            (Action::Keep { .. }, Some(found)) => {
                Ok((Outcome::Updated, Write::with_ttl(Written::Same, lifetime, Some(found))))
            }
            (Action::Keep { .. }, None) => Err(Refusal::NotFound),
            _ => {
                report(
                    found
                        .map_or(StepResult::Missing, |Found { versioned, ends }| StepResult::Found { versioned, ends }),
                );
                return Ok(());
            }
        };
        let outcome = match decided {
            Ok((outcome, write)) => {
                self.count_owned(found.as_ref(), &write)?;
                if matches!(write.value, Written::Same) {
                    self.rewritten += found.as_ref().map_or(0, |found| found.versioned.value.len());
                }
                if !is_last {
                    let same = draft.flatten().map(|draft| draft.written());
                    let same = same.or(stored.map(|found| Written::Value(found.versioned.value)));
                    self.overlay.insert(key, Draft::after(found.as_ref(), &write, keys.revision().next(), same));
                }
                outcome
            }
            Err(why) if step.may_be_refused => why.into(),
            Err(why) => return Err(why),
        };
        report(outcome.as_result().expect("a step is a single operation"));
        Ok(())
    }

    /// Counts a change of the key's lease. Fails if the new lease is not open or would own too many keys (C-52).
    fn count_owned(&mut self, found: Option<&Found<'_>>, write: &Write<'_>) -> Result<(), Refusal> {
        let (before, after) = (found.and_then(|found| found.ends.lease()), write.ends.lease());
        if before == after {
            return Ok(());
        }
        if let Some(before) = before {
            *self.owned.entry(before).or_default() -= 1;
        }
        let Some(after) = after else { return Ok(()) };
        let so_far = self.expiries.owned_by(after).ok_or(Refusal::OwnerEnded)?;
        if write.ends.lease_name() != 0 {
            return Ok(());
        }
        let more = self.owned.entry(after).or_default();
        *more += 1;
        if so_far as i64 + *more > limits::KEYS_PER_LEASE_MAX as i64 {
            return Err(Refusal::OwnsTooMany);
        }
        Ok(())
    }
}

/// Whether a condition holds for one key.
pub(super) fn holds(found: Option<Found<'_>>, target: CompareTarget<'_>, is: Comparison) -> bool {
    let (versioned, ends) = (found.map(|found| found.versioned), found.map(|found| found.ends).unwrap_or_default());
    match target {
        CompareTarget::Revision(revision) => is.holds(&versioned.map_or(Index(0), |found| found.revision), &revision),
        CompareTarget::CreateRevision(revision) => {
            is.holds(&versioned.map_or(Index(0), |found| found.create_revision), &revision)
        }
        CompareTarget::Version(version) => is.holds(&versioned.map_or(0, |found| found.version), &version),
        CompareTarget::Owner(lease) => is.holds(&ends.lease().unwrap_or_default(), &lease),
        CompareTarget::LeaseName(name) => is.holds(&ends.lease_name(), &name),
        CompareTarget::Value(value) => {
            versioned.map_or(is == Comparison::Unequal, |found| is.holds(found.value, value))
        }
        _ => false,
    }
}
