//! Transactions (C-48, C-85, C-86). All conditions are checked against the state before the entry. A dry run then computes the results of the
//! chosen steps, and only if none is refused are the steps applied.
//!
//! Work on a range stops when the turn's allowance of keys is used up, and a step stops before it exceeds the turn's
//! memory. The transaction is then called again with the same [`Progress`].

mod dry_run;
mod overlay;
mod ranges;
mod read_only;

use std::sync::{Arc, LazyLock};

use protocol::Index;
use protocol::command::{Batch, Operation};
use protocol::transaction::{Action, NESTING_MAX, Step, StepResult, Steps, Transaction, Ttl};

use super::changes::Cause;
use super::cost::Grant;
use super::operations::Applying;
use super::outcome::{Outcome, Refusal};
use super::size::allocated_by_step;
use super::{Found, History, Range};
pub use dry_run::PausedRun;
use dry_run::{DryRun, Halt, holds};
pub use ranges::{RangeCounts, upper_bound};
pub use read_only::read;

/// The results of a transaction's steps, encoded as in a reply.
pub(super) type Results = Arc<[u8]>;

/// The two results that a single update can have. Sharing them saves an allocation per write, which another thread would free.
static RESULTS_OF_AN_UPDATE: LazyLock<[Results; 2]> = LazyLock::new(|| {
    [StepResult::Created, StepResult::Updated].map(|result| {
        let mut encoded = Vec::new();
        result.encode(&mut encoded);
        encoded.into()
    })
});

/// The turn's allowance of keys or of memory is used up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Paused;

/// The state of a transaction between two turns.
#[derive(Default)]
pub(super) struct Progress {
    dry_run: PausedRun,
    /// Set once the dry run has succeeded: whether the conditions held for each transaction that runs, and the encoded results.
    plan: Option<(Vec<bool>, Vec<u8>)>,
    /// The number of steps that are applied.
    applied: usize,
    /// The key at which the removal of a range continues.
    resume: Option<Vec<u8>>,
}

impl Progress {
    /// Whether the dry run is over.
    pub(super) fn has_plan(&self) -> bool {
        self.plan.is_some()
    }
}

/// The state that a transaction starts from.
trait Keys {
    fn found(&self, key: &[u8]) -> Option<Found<'_>>;
    fn range<'r>(&'r self, from: &[u8], to: Option<&'r [u8]>) -> Range<'r>;
    fn history(&self) -> Option<History<'_>>;
    /// The revision of this state.
    fn revision(&self) -> Index;
}

impl Keys for Applying<'_> {
    fn found(&self, key: &[u8]) -> Option<Found<'_>> {
        self.list.found(key)
    }

    fn range<'r>(&'r self, from: &[u8], to: Option<&'r [u8]>) -> Range<'r> {
        self.list.range(from, to)
    }

    fn history(&self) -> Option<History<'_>> {
        self.list.history(Keys::revision(self))
    }

    fn revision(&self) -> Index {
        self.revision.previous()
    }
}

impl Applying<'_> {
    /// Executes or continues a transaction, visiting about `allowance` keys of ranges at most. Returns its outcome and, unless it was refused, the
    /// results of its steps.
    pub(super) fn transaction(
        &mut self,
        transaction: &Transaction<'_>,
        progress: &mut Progress,
        allowance: &mut u64,
        grant: &mut Grant,
    ) -> Result<(Outcome, Option<Results>), Paused> {
        let (held, results) = match progress.plan.take() {
            Some(plan) => plan,
            None => {
                self.expire_for(transaction, allowance)?;
                if let Some(results) = self.single_update(transaction) {
                    return Ok((Outcome::TransactionResult { held: true }, Some(results)));
                }
                match self.dry_run(allowance).transaction(transaction, &mut progress.dry_run) {
                    Ok(plan) => plan,
                    Err(Halt::Paused) => return Err(Paused),
                    Err(Halt::Refused(position, why)) => {
                        return Ok((Outcome::TransactionRefused { position, why }, None));
                    }
                }
            }
        };
        let steps = chosen_steps(transaction, &held).map(|(_, step)| step);
        if self.apply_steps(steps, progress, allowance, grant).is_err() {
            progress.plan = Some((held, results));
            return Err(Paused);
        }
        Ok((Outcome::TransactionResult { held: held[0] }, Some(results.into())))
    }

    /// Executes a transaction whose conditions hold and whose only step is an update without a TTL or lease, as in most of etcd's writes.
    /// Such a step cannot be refused, so it needs no dry run. Returns `None` for any other transaction.
    fn single_update(&mut self, transaction: &Transaction<'_>) -> Option<Results> {
        if transaction.is_extended() || transaction.then_count() != 1 {
            return None;
        }
        let step = transaction.then().next()?;
        let (Action::Change(update @ Operation::Update { .. }), Ttl::Forever) = (step.action, step.lasts) else {
            return None;
        };
        if !transaction
            .conditions()
            .all(|condition| holds(self.list.found(condition.key), condition.fact, condition.is))
        {
            return None;
        }
        let [created, updated] = &*RESULTS_OF_AN_UPDATE;
        match self.change(&update, step.lasts) {
            Ok(Outcome::Created) => Some(created.clone()),
            Ok(Outcome::Updated) => Some(updated.clone()),
            other => unreachable!("an update has ended with {other:?}"),
        }
    }

    /// Executes a batch, which is a transaction without conditions and results.
    pub(super) fn batch(&mut self, batch: &Batch<'_>) -> Outcome {
        self.expire_keys_of(|| batch.operations().map(|operation| operation.key()));
        let (steps, mut progress) = (batch.operations().map(Step::change), Progress::default());
        match self.dry_run(&mut 0).check((0..).zip(batch.operations().map(Step::change))) {
            Ok(()) => {}
            Err(Halt::Refused(position, why)) => return Outcome::BatchRefused { position: position as u8, why },
            Err(Halt::Paused) => unreachable!("a batch has no ranges"),
        }
        self.apply_steps(steps, &mut progress, &mut 0, &mut Grant::default()).expect("a batch has no ranges");
        Outcome::BatchApplied
    }

    /// Removes the expired keys that the transaction could see (C-50). A transaction that may have ranges first removes all expired keys.
    fn expire_for(&mut self, transaction: &Transaction<'_>, allowance: &mut u64) -> Result<(), Paused> {
        if !transaction.is_extended() {
            self.expire_keys_of(|| transaction.keys());
            return Ok(());
        }
        while self.expiries.has_expired(self.rules.clock) {
            if *allowance == 0 {
                return Err(Paused);
            }
            *allowance = allowance.saturating_sub(self.remove_expired() as u64);
        }
        Ok(())
    }

    fn dry_run<'s>(&'s self, allowance: &'s mut u64) -> DryRun<'s, Self> {
        DryRun::new(self, self.expiries, self.rules, allowance)
    }

    /// Applies steps after their dry run has succeeded. Readers see them at once, because they share a revision (C-19).
    fn apply_steps<'a>(
        &mut self,
        steps: impl Iterator<Item = Step<'a>>,
        progress: &mut Progress,
        allowance: &mut u64,
        grant: &mut Grant,
    ) -> Result<(), Paused> {
        for step in steps.skip(progress.applied) {
            let stored = |key: &[u8]| self.list.found(key).map_or(0, |found| found.versioned.value.len());
            grant.take(allocated_by_step(&step, stored))?;
            // The refusal of an optional step is already among the results.
            let _: Result<Outcome, Refusal> = match step.action {
                Action::Change(operation) => self.change(&operation, step.lasts),
                Action::Keep { key } => self.set_ttl(key, step.lasts),
                Action::RemoveRange { from, to } => {
                    self.remove_range(from, upper_bound(to), &mut progress.resume, allowance)?;
                    Ok(Outcome::Removed)
                }
                _ => Ok(Outcome::Updated),
            };
            progress.applied += 1;
        }
        Ok(())
    }

    /// Removes the keys from `resume` or `from` up to `to`. If it pauses, `resume` is the key at which to continue.
    fn remove_range(
        &mut self,
        from: &[u8],
        to: Option<&[u8]>,
        resume: &mut Option<Vec<u8>>,
        allowance: &mut u64,
    ) -> Result<(), Paused> {
        let mut range = self.list.range(resume.as_deref().unwrap_or(from), to).at_most(*allowance);
        // The keys are copied, because the list cannot change while it is being walked.
        let (mut bytes, mut ends) = (Vec::new(), vec![0]);
        for item in range.by_ref() {
            bytes.extend_from_slice(item.key);
            ends.push(bytes.len());
            if bytes.len() >= crate::limits::SLICE_KEY_BYTES {
                break;
            }
        }
        *resume = range.rest().map(<[u8]>::to_vec);
        *allowance -= range.looked();
        self.remove_all(ends.windows(2).map(|ends| &bytes[ends[0]..ends[1]]), Cause::Asked);
        resume.as_ref().map_or(Ok(()), |_| Err(Paused))
    }
}

/// Returns the steps that run, each nested transaction followed by its own steps. `held` has the results of the conditions, in that order. Each
/// step comes with the position of the outermost step that contains it, counted over both lists.
fn chosen_steps<'a, 'h>(
    transaction: &Transaction<'a>,
    held: &'h [bool],
) -> impl Iterator<Item = (u16, Step<'a>)> + use<'a, 'h> {
    let mut next_position = if held[0] { 0 } else { transaction.then_count() };
    let (mut lists, mut depth) = ([branch(transaction, held[0]); NESTING_MAX + 1], 0);
    let mut held = held[1..].iter();
    std::iter::from_fn(move || {
        loop {
            let Some(step) = lists[depth].next() else {
                depth = depth.checked_sub(1)?;
                continue;
            };
            next_position += u16::from(depth == 0);
            if let Action::Nested(nested) = step.action {
                depth += 1;
                lists[depth] = branch(&nested, *held.next().expect("every nested transaction that runs was tested"));
            }
            return Some((next_position - 1, step));
        }
    })
}

fn branch<'a>(transaction: &Transaction<'a>, held: bool) -> Steps<'a> {
    if held { transaction.then() } else { transaction.otherwise() }
}
