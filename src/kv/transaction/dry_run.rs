//! Computes the results of a transaction without writing anything. Each step sees the effects of the earlier ones.
//!
//! A dry run that pauses continues with the same step in the next turn. Most never pause, and borrow their keys and
//! values. The first pause copies them into a [`PausedRun`].

use std::collections::BTreeMap;

use protocol::transaction::{
    Action, CompareTarget, Comparison, Condition, RESULTS_BYTES_MAX, RangeRead, Step, StepResult, Transaction,
};
use protocol::{Index, SessionId};

use super::overlay::{Copied, Draft, Held, Overlay, Value};
use super::ranges::{RangeCounts, Walk, upper_bound};
use super::{Keys, Paused, branch, chosen_steps};
use crate::expiries::Expiries;
use crate::limits;
use crate::operations::{Found, Lifetime, TtlRules, Write, Written, decide};
use crate::outcome::{Outcome, Refusal};

/// The reason why a dry run has no result.
pub(super) enum Halt {
    Paused,
    /// The step at this position is refused.
    Refused(u16, Refusal),
}

/// The state of a dry run between two turns. The default is that of a run that has not begun.
#[derive(Debug, Default)]
pub struct PausedRun(Option<Box<(Findings, Overlay<Copied>)>>);

/// What a dry run has found so far.
#[derive(Debug, Default)]
struct Findings {
    /// Whether the conditions held, for the transaction and each nested one that runs.
    held: Vec<bool>,
    /// The number of conditions of the next such transaction that are known to hold.
    conditions: usize,
    /// The number of finished steps, and of the nested transactions among them.
    steps: usize,
    nested: usize,
    results: Vec<u8>,
    /// The walk of the condition or step that comes next.
    walk: Walk,
    /// The net change in the number of keys that each lease owns. Removals of ranges are not counted, nor are the gains of named
    /// leases, which have no limit.
    owned: BTreeMap<SessionId, i64>,
    /// Bytes of values that are rewritten only because their key's TTL changes.
    rewritten: usize,
}

/// One turn of a dry run.
pub(super) struct DryRun<'s, K> {
    keys: &'s K,
    expiries: &'s Expiries,
    rules: TtlRules,
    allowance: &'s mut u64,
    /// Remembered counts, which only a transaction without writes may use.
    pub(super) counts: Option<&'s mut RangeCounts>,
    found: Findings,
}

impl From<Paused> for Halt {
    fn from(_: Paused) -> Halt {
        Halt::Paused
    }
}

impl<'s, K: Keys> DryRun<'s, K> {
    pub(super) fn new(keys: &'s K, expiries: &'s Expiries, rules: TtlRules, allowance: &'s mut u64) -> Self {
        DryRun { keys, expiries, rules, allowance, counts: None, found: Findings::default() }
    }

    /// Returns whether the conditions held, for the transaction and each nested one that runs, and the encoded results.
    pub(super) fn transaction(
        mut self,
        transaction: &Transaction<'s>,
        paused: &mut PausedRun,
    ) -> Result<(Vec<bool>, Vec<u8>), Halt> {
        let (result, overlay) = match paused.0.take() {
            None => {
                let mut overlay = Overlay::<&[u8]>::default();
                let result = self.run(transaction, &mut overlay);
                let overlay = matches!(result, Err(Halt::Paused)).then(|| overlay.copied());
                (result, overlay)
            }
            Some(state) => {
                let mut overlay;
                (self.found, overlay) = *state;
                (self.run(transaction, &mut overlay), Some(overlay))
            }
        };
        match (result, overlay) {
            (Ok(()), _) => Ok((self.found.held, self.found.results)),
            (Err(Halt::Paused), Some(overlay)) => {
                paused.0 = Some(Box::new((self.found, overlay)));
                Err(Halt::Paused)
            }
            (Err(halt), _) => Err(halt),
        }
    }

    /// Checks steps on single keys whose results nobody needs.
    pub(super) fn check(mut self, steps: impl Iterator<Item = (u16, Step<'s>)>) -> Result<(), Halt> {
        self.steps(steps, &[], &mut Overlay::<&[u8]>::default(), None)
    }

    fn run<B: Held + From<&'s [u8]>>(
        &mut self,
        transaction: &Transaction<'s>,
        overlay: &mut Overlay<B>,
    ) -> Result<(), Halt> {
        if self.found.steps == 0 {
            self.test(transaction, &mut 0)?;
        }
        let (held, mut results) = (std::mem::take(&mut self.found.held), std::mem::take(&mut self.found.results));
        let steps = chosen_steps(transaction, &held).skip(self.found.steps);
        let result = self.steps(steps, &held[1..], overlay, Some(&mut results));
        (self.found.held, self.found.results) = (held, results);
        result
    }

    /// Computes the results of steps. `nested` says whether the conditions of each nested transaction among them held.
    fn steps<B: Held + From<&'s [u8]>>(
        &mut self,
        steps: impl Iterator<Item = (u16, Step<'s>)>,
        nested: &[bool],
        overlay: &mut Overlay<B>,
        mut results: Option<&mut Vec<u8>>,
    ) -> Result<(), Halt> {
        let mut steps = steps.peekable();
        while let Some((position, step)) = steps.next() {
            let mut report = |result: StepResult<'_>| results.iter_mut().for_each(|results| result.encode(results));
            let refused = |why| Halt::Refused(position, why);
            match step.action {
                Action::Nested(_) => {
                    report(StepResult::Nested { held: nested[self.found.nested] });
                    self.found.nested += 1;
                }
                Action::ReadRange(read) => {
                    let walk = self.read_range(&read, overlay).map_err(refused)??;
                    report(StepResult::Range { count: walk.count, items: walk.items.items() });
                }
                Action::RemoveRange { from, to } => {
                    let count_only = RangeRead { from, to, count_only: true, ..RangeRead::default() };
                    report(StepResult::RemovedRange(self.read_range(&count_only, overlay).map_err(refused)??.count));
                    overlay.remove_range(from.into(), upper_bound(to).map(B::from));
                }
                _ => self.step(&step, steps.peek().is_none(), overlay, report).map_err(refused)?,
            }
            self.found.steps += 1;
            if results.as_ref().is_some_and(|results| results.len().max(self.found.rewritten) > RESULTS_BYTES_MAX) {
                return Err(refused(Refusal::ResultsTooLarge));
            }
        }
        Ok(())
    }

    /// Finds out whether the conditions of the transaction hold, and then does the same for the nested transactions that
    /// run. `number` is the transaction's place in [`Findings::held`], and becomes that of the next one.
    fn test(&mut self, transaction: &Transaction<'s>, number: &mut usize) -> Result<(), Paused> {
        if *number == self.found.held.len() {
            let mut all_hold = true;
            for condition in transaction.conditions().skip(self.found.conditions) {
                all_hold = all_hold && self.holds(&condition)?;
                self.found.conditions += 1;
            }
            self.found.conditions = 0;
            self.found.held.push(all_hold);
        }
        let all_hold = self.found.held[*number];
        *number += 1;
        for step in branch(transaction, all_hold).take_while(|_| transaction.is_extended()) {
            if let Action::Nested(nested) = step.action {
                self.test(&nested, number)?;
            }
        }
        Ok(())
    }

    fn holds(&mut self, &Condition { key, fact, is }: &Condition<'s>) -> Result<bool, Paused> {
        let CompareTarget::Range(range) = fact else { return Ok(holds(self.keys.found(key), fact, is)) };
        let (keys, each, to) = (self.keys, range.each(), upper_bound(range.to));
        let (stored, unchanged) = (|from: &[u8]| keys.range(from, to), Overlay::<&[u8]>::default());
        let walk = self.found.walk.finish((key, to), stored, &unchanged, self.allowance, |walk, _, found| {
            walk.count += 1;
            holds(Some(found), each, is)
        })?;
        Ok(if walk.count == 0 { holds(None, each, is) } else { !walk.is_stopped })
    }

    fn read_range<B: Held>(
        &mut self,
        read: &RangeRead<'s>,
        overlay: &Overlay<B>,
    ) -> Result<Result<Walk, Paused>, Refusal> {
        let (keys, to, unchanged) = (self.keys, upper_bound(read.to), Overlay::default());
        let past = match read.revision {
            Index(0) => None,
            revision if revision > keys.revision() => return Err(Refusal::FutureRevision),
            revision => Some(keys.history().ok_or(Refusal::HistoryOff)?.at(revision)?),
        };
        let stored = |from: &[u8]| past.map_or_else(|| keys.range(from, to), |past| past.range(from, to));
        let (overlay, revision) = if past.is_some() { (&unchanged, read.revision) } else { (overlay, keys.revision()) };
        let counts = self.counts.as_deref();
        let known_count = || counts?.get(read.from, read.to, revision);
        let walk = self.found.walk.finish((read.from, to), stored, overlay, self.allowance, |walk, key, found| {
            walk.add(read, key, found, known_count)
        });
        if let (Ok(walk), Some(counts)) = (&walk, &mut self.counts) {
            counts.remember_rest(walk, read, revision);
        }
        Ok(walk)
    }

    /// Computes the result of a step on a single key. No step sees the effect of the last one, so most transactions need no overlay.
    fn step<B: Held + From<&'s [u8]>>(
        &mut self,
        step: &Step<'s>,
        is_last: bool,
        overlay: &mut Overlay<B>,
        report: impl FnOnce(StepResult<'_>),
    ) -> Result<(), Refusal> {
        let (key, keys) = (step.key(), self.keys);
        let draft = overlay.get(key);
        let stored = if draft.is_none() { keys.found(key) } else { None };
        let found = draft.map_or(stored, |draft| draft.map(Draft::found));
        let lifetime = Lifetime::of(step.lasts, self.rules, self.expiries).ok_or(Refusal::OwnerEnded)?;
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
                    self.found.rewritten += found.as_ref().map_or(0, |found| found.versioned.value.len());
                }
                if !is_last {
                    let same = || {
                        let drafted = draft.flatten().map(|draft| draft.value.clone());
                        drafted.or_else(|| stored.map(|found| Value::Bytes(found.versioned.value.into())))
                    };
                    let after = Draft::after(found.as_ref(), &write, keys.revision().next(), same);
                    overlay.insert(key.into(), after);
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
            *self.found.owned.entry(before).or_default() -= 1;
        }
        let Some(after) = after else { return Ok(()) };
        let so_far = self.expiries.owned_by(after).ok_or(Refusal::OwnerEnded)?;
        if write.ends.lease_name() != 0 {
            return Ok(());
        }
        let more = self.found.owned.entry(after).or_default();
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
