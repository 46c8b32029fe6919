//! Transactions (C-48). The conditions are checked against the state before the entry, then one of two step lists is applied atomically.

use std::collections::BTreeMap;
use std::sync::Arc;

use protocol::command::Batch;
use protocol::transaction::{Action, CompareTarget, Condition, Step, StepResult, Transaction, RESULTS_BYTES_MAX};
use protocol::{Index, SessionId};

use super::operations::{decide, owner, Applying, Draft, Found, Write, Written};
use super::outcome::{Outcome, Refusal};
use crate::limits;

/// The results of a transaction's steps, encoded as in a reply.
pub(super) type Results = Arc<[u8]>;

impl Applying<'_> {
    /// Executes a transaction. Returns its outcome and, unless it was refused, the results of its steps.
    pub(super) fn transaction(&mut self, transaction: &Transaction<'_>) -> (Outcome, Option<Results>) {
        self.expire_keys_of(|| transaction.keys());
        let held = transaction.conditions().all(|condition| self.holds(&condition));
        let (first, steps) =
            if held { (0, transaction.then()) } else { (transaction.then_count(), transaction.otherwise()) };
        let mut results = Vec::new();
        match self.run(steps, Some(&mut results)) {
            Ok(()) => (Outcome::TransactionResult { held }, Some(results.into())),
            Err((position, why)) => (Outcome::TransactionRefused { position: first + position, why }, None),
        }
    }

    /// Executes a batch, which is a transaction without conditions and results.
    pub(super) fn batch(&mut self, batch: &Batch<'_>) -> Outcome {
        self.expire_keys_of(|| batch.operations().map(|operation| operation.key()));
        match self.run(batch.operations().map(Step::change), None) {
            Ok(()) => Outcome::BatchApplied,
            Err((position, why)) => Outcome::BatchRefused { position: position as u8, why },
        }
    }

    /// Executes all steps, or none if one of them is refused. Readers see them at once, because they share a revision (C-19).
    fn run<'a>(
        &mut self,
        steps: impl Iterator<Item = Step<'a>> + Clone,
        results: Option<&mut Vec<u8>>,
    ) -> Result<(), (u16, Refusal)> {
        let checked = self.dry_run(steps.clone(), results);
        let count = checked.map_or_else(|_refused| sabotage!(BatchHalfApplied, 0, _refused.0.into()), |()| usize::MAX);
        for (_position, step) in (0..count).zip(steps) {
            sabotage!(HalfVisibleEntry: { self.revision = Index(self.revision.0 + u64::from(_position == 1)) });
            // The refusal of an optional step is already among the results.
            let _ = self.take(&step);
        }
        checked
    }

    fn holds(&self, condition: &Condition<'_>) -> bool {
        let found = self.list.found(condition.key);
        let (versioned, is) = (found.map(|found| found.versioned), condition.is);
        match condition.fact {
            CompareTarget::Revision(revision) => {
                is.holds(&versioned.map_or(Index(0), |found| found.revision), &revision)
            }
            CompareTarget::CreateRevision(revision) => {
                is.holds(&versioned.map_or(Index(0), |found| found.create_revision), &revision)
            }
            CompareTarget::Version(version) => is.holds(&versioned.map_or(0, |found| found.version), &version),
            CompareTarget::Owner(session) => {
                let own = found.and_then(|found| owner(found.ends)).unwrap_or_default();
                is.holds(&own, &session)
            }
            CompareTarget::Value(value) => match versioned {
                Some(found) => is.holds(found.value, value),
                None => is == protocol::transaction::Comparison::Unequal,
            },
            _ => false,
        }
    }

    /// Computes the steps' results without writing anything; each step sees the effects of earlier ones. Fails with the position and
    /// reason of the first refusal.
    fn dry_run<'s, 'a: 's>(
        &'s self,
        steps: impl Iterator<Item = Step<'a>>,
        mut results: Option<&mut Vec<u8>>,
    ) -> Result<(), (u16, Refusal)> {
        let mut drafts: BTreeMap<&[u8], Option<Draft<'s>>> = BTreeMap::new();
        // The net change in the number of keys that each lease owns.
        let mut owned: BTreeMap<SessionId, i64> = BTreeMap::new();
        // Bytes of values that are rewritten only because their key's TTL changes.
        let mut rewritten = 0;
        for (position, step) in (0..).zip(steps) {
            let key = step.key();
            let draft = drafts.get(key).copied();
            let stored = if draft.is_none() { self.list.found(key) } else { None };
            let found = draft.as_ref().map_or(stored, |draft| draft.as_ref().map(Draft::found));
            let result = match self.decide(&step, found) {
                None => {
                    found.map_or(StepResult::Missing, |Found { versioned, ends }| StepResult::Found { versioned, ends })
                }
                Some(Ok((outcome, write))) => {
                    self.count_owned(&mut owned, found.as_ref(), &write).map_err(|why| (position, why))?;
                    if matches!(write.value, Written::Same) {
                        rewritten += found.as_ref().map_or(0, |found| found.versioned.value.len());
                    }
                    let same = draft.flatten().map(|draft| draft.written());
                    let same = same.or(stored.map(|found| Written::Value(found.versioned.value)));
                    drafts.insert(key, Draft::after(found.as_ref(), &write, self.revision, same));
                    result_of(outcome)
                }
                Some(Err(why)) if step.may_be_refused => result_of(why.into()),
                Some(Err(why)) => return Err((position, why)),
            };
            let Some(results) = &mut results else { continue };
            result.encode(results);
            if results.len().max(rewritten) > RESULTS_BYTES_MAX {
                return Err((position, Refusal::ResultsTooLarge));
            }
        }
        Ok(())
    }

    /// Computes a step's effect on a key whose state is `found`. Returns `None` for a read.
    fn decide<'a>(&self, step: &Step<'a>, found: Option<Found<'_>>) -> Option<Result<(Outcome, Write<'a>), Refusal>> {
        Some(match step.action {
            Action::Change(operation) => decide(&operation, step.lasts, self.log_time, found),
            Action::Keep { .. } => match &found {
                Some(found) => {
                    Ok((Outcome::Updated, Write::with_ttl(Written::Same, step.lasts, self.log_time, Some(found))))
                }
                None => Err(Refusal::NotFound),
            },
            _ => return None,
        })
    }

    /// Counts a change of the key's lease in `owned`. Fails if the new lease is not open or would own too many keys (C-52).
    fn count_owned(
        &self,
        owned: &mut BTreeMap<SessionId, i64>,
        found: Option<&Found<'_>>,
        write: &Write<'_>,
    ) -> Result<(), Refusal> {
        let (before, after) = (found.and_then(|found| owner(found.ends)), write.owner());
        if before == after {
            return Ok(());
        }
        if let Some(before) = before {
            *owned.entry(before).or_default() -= 1;
        }
        let Some(after) = after else { return Ok(()) };
        let so_far = self.expiries.owned_by(after).ok_or(Refusal::OwnerEnded)?;
        let more = owned.entry(after).or_default();
        *more += 1;
        if so_far as i64 + *more > limits::KEYS_PER_LEASE_MAX as i64 {
            return Err(Refusal::OwnsTooMany);
        }
        Ok(())
    }

    /// Applies a step after the dry run has succeeded.
    fn take(&mut self, step: &Step<'_>) -> Result<Outcome, Refusal> {
        match step.action {
            Action::Change(operation) => self.change(&operation, step.lasts),
            Action::Keep { key } => self.set_ttl(key, step.lasts),
            _ => Ok(Outcome::Updated),
        }
    }
}

fn result_of(outcome: Outcome) -> StepResult<'static> {
    outcome.as_result().expect("a step is a single operation")
}
