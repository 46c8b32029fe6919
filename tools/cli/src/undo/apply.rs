//! Makes the writes of a saved plan, in rounds of several transactions.
//!
//! A transaction is refused as a whole if one of its keys is no longer as the planner saw it. Its keys are then read,
//! and it is sent again without those that have changed. The same step finds the writes that an interrupted run has
//! made without recording them.

use std::collections::BTreeSet;
use std::time::Duration;

use client::{
    Action, Client, Command, Completion, Condition, Effect, Error, Index, More, Operation, Reason, Reply, ReplyBody,
    Request, Status, Step, Submission, Token, TransactionBuilder, Ttl,
};
use protocol::transaction::STEPS_MAX;

use super::plan::{now_ms, Lifetime, SavedPlan, Write};
use super::view::{Skip, View};
use crate::args::Globals;
use crate::report::Report;
use crate::text;

/// The size of a transaction that a server with the default settings accepts. A longer value travels alone.
const TRANSACTION_BYTES_MAX: usize = 1024 * 1024;
/// The most bytes that a step or a condition takes beyond its key and value.
const STEP_BYTES: usize = 32;
/// A round ends at this many requests, bytes or writes. Its progress is then saved.
const ROUND_REQUESTS_MAX: usize = 256;
const ROUND_BYTES_MAX: usize = 4 * TRANSACTION_BYTES_MAX;
const ROUND_WRITES_MAX: usize = 8 * STEPS_MAX;
/// The default timeout per request, long enough to survive elections.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_TIMEOUT: Duration = Duration::from_millis(200);

/// Divides writes into transactions.
#[derive(Debug, Default)]
pub(super) struct Packing {
    steps: usize,
    bytes: usize,
}

/// The result of a plan, including that of its earlier runs.
#[derive(Debug, Default)]
pub(super) struct Applied {
    pub(super) written: u64,
    pub(super) not_written: u64,
    /// The keys that others have changed meanwhile, or that exceed a limit.
    pub(super) conflicts: u64,
    /// The revisions of the writes, in ascending order.
    pub(super) revisions: Vec<Index>,
}

/// The writes of one transaction.
type Batch = Vec<Write>;

struct Run<'a, 'g> {
    client: &'a mut Client,
    view: &'a mut View<'g>,
    plan: SavedPlan,
    timeout: Duration,
    /// The revisions of the current round.
    revisions: BTreeSet<Index>,
}

impl Packing {
    /// Adds a write, and returns whether it is the first of a transaction.
    pub(super) fn begins_transaction(&mut self, write: &Write) -> bool {
        let bytes = bytes_of(write);
        let is_first = self.steps == 0 || self.steps == STEPS_MAX || self.bytes + bytes > TRANSACTION_BYTES_MAX;
        if is_first {
            *self = Packing::default();
        }
        self.steps += 1;
        self.bytes += bytes;
        is_first
    }
}

/// Makes the writes that are not done yet. After an error, the same command continues.
pub(super) fn run(
    client: &mut Client,
    globals: &Globals,
    plan: SavedPlan,
    view: &mut View<'_>,
) -> Result<Applied, Report> {
    let timeout = globals.timeout.unwrap_or(REQUEST_TIMEOUT);
    let mut run = Run { client, view, plan, timeout, revisions: BTreeSet::new() };
    let result = run.all_rounds();
    let Run { plan, view, .. } = run;
    view.clear_progress();
    if let Err(report) = result {
        let (written, writes) = (plan.done.written, plan.tally.writes());
        let what = format!("the undo stopped after {written} of {}: {}", text::counted(writes, "key"), report.what);
        let again = format!("run the same command again to continue from {}", plan.path().display());
        let hint = if report.effect == Effect::Unknown { again } else { format!("{}; then {again}", report.hint) };
        let effect = if written > 0 && report.effect == Effect::None { Effect::Applied } else { report.effect };
        return Err(Report { what, hint, effect, ..report });
    }
    let SavedPlan { done, mut revisions, .. } = plan;
    revisions.sort_unstable();
    revisions.dedup();
    Ok(Applied { written: done.written, not_written: done.not_written, conflicts: done.conflicts, revisions })
}

impl Run<'_, '_> {
    fn all_rounds(&mut self) -> Result<(), Report> {
        self.view.begin_writing();
        loop {
            let mut batches = self.next_round()?;
            if batches.is_empty() {
                return self.plan.check_complete();
            }
            if self.plan.is_resumed {
                // A key that exists must leave first: if it is removed later, its write's condition holds again.
                let check = |batch| self.without_changed(batch).and_then(|rest| self.without_removed_again(rest));
                batches = batches.into_iter().map(check).collect::<Result<_, _>>()?;
                self.plan.is_resumed = false;
            }
            while !batches.is_empty() {
                batches = self.send(batches)?;
            }
            self.plan.mark_done(&Vec::from_iter(std::mem::take(&mut self.revisions)))?;
            self.view.wrote(self.plan.done.written + self.plan.done.not_written, self.plan.tally.writes());
        }
    }

    fn next_round(&mut self) -> Result<Vec<Batch>, Report> {
        let mut batches: Vec<Batch> = Vec::new();
        let mut packing = Packing::default();
        let mut bytes = 0;
        let mut writes = 0;
        while batches.len() < ROUND_REQUESTS_MAX && bytes < ROUND_BYTES_MAX && writes < ROUND_WRITES_MAX {
            let Some(write) = self.plan.next()? else { break };
            bytes += bytes_of(&write);
            writes += 1;
            let is_first = packing.begins_transaction(&write) || self.plan.tally.is_one_by_one;
            match batches.last_mut().filter(|_| !is_first) {
                Some(batch) => batch.push(write),
                None => batches.push(vec![write]),
            }
        }
        Ok(batches)
    }

    /// Sends one transaction for each batch, and returns the writes that have to be sent again.
    fn send(&mut self, batches: Vec<Batch>) -> Result<Vec<Batch>, Report> {
        let now_ms = now_ms();
        let has_expired = |write: &Write| matches!(write.lifetime, Lifetime::Until(deadline) if deadline <= now_ms);
        let mut sent = Vec::new();
        for batch in batches {
            let batch = self.without(batch, has_expired, Skip::Expired)?;
            if !batch.is_empty() {
                let mut builder = transaction(&batch, now_ms);
                self.submit(sent.len(), Request::Write(Command::Transaction(builder.transaction())));
                sent.push(batch);
            }
        }
        let results = self.collect(|_, reply| {
            let held = matches!(&reply.body, ReplyBody::Decided(decided) if decided.held);
            held.then_some(reply.header.revision)
        })?;
        let mut refused = Vec::new();
        for (batch, result) in sent.into_iter().zip(results) {
            if let Ok(Some(revision)) = result {
                self.plan.done.written += batch.len() as u64;
                self.revisions.insert(revision);
            } else {
                refused.push((batch, result.err()));
            }
        }
        // An error with an unknown effect is the one to report, if there are several.
        refused.sort_by_key(|(_, error)| error.as_ref().is_none_or(|error| error.effect == Effect::None));
        let mut again = Vec::new();
        for (batch, error) in refused {
            again.extend(self.rest_of(batch, error)?.into_iter().filter(|batch| !batch.is_empty()));
        }
        Ok(again)
    }

    /// Returns what remains to be sent of a batch whose conditions have not held, or that has failed with `error`.
    fn rest_of(&mut self, mut batch: Batch, error: Option<Error>) -> Result<[Batch; 2], Report> {
        let Some(error) = error.filter(|error| error.reason != Reason::RevisionMismatch) else {
            return Ok([self.without_changed(batch)?, Vec::new()]);
        };
        let step = if let More::Refused(refused) = error.more { batch.get(refused.position as usize) } else { None };
        match (error.reason, step.map(|write| write.lifetime)) {
            (Reason::OwnerEnded | Reason::OwnsTooMany, Some(lease)) => {
                let skip = if error.reason == Reason::OwnerEnded { Skip::LeaseEnded } else { Skip::OverLimit };
                Ok([self.without(batch, |write| write.lifetime == lease, skip)?, Vec::new()])
            }
            // The server's limits are lower than the defaults.
            _ if error.status == Status::TooLarge && batch.len() > 1 => {
                let second = batch.split_off(batch.len() / 2);
                Ok([batch, second])
            }
            _ if error.status == Status::TooLarge => Ok([self.without(batch, |_| true, Skip::OverLimit)?, Vec::new()]),
            _ => Err(Report::of(&error, "undo")),
        }
    }

    /// Reads the keys of a batch, and drops the writes whose keys are no longer as the planner saw them.
    fn without_changed(&mut self, batch: Batch) -> Result<Batch, Report> {
        let mut rest = Vec::new();
        for writes in batch.chunks(ROUND_REQUESTS_MAX) {
            (0..).zip(writes).for_each(|(number, write)| self.submit(number, Request::Get { key: &write.key }));
            let states = self.collect(|number, reply| match &reply.body {
                ReplyBody::Value(found) => (found.revision, writes[number].value.as_deref() == Some(found.value)),
                _ => (Index(0), false),
            })?;
            for (write, state) in writes.iter().zip(states) {
                let (revision, is_as_wanted) = match state {
                    Err(error) if error.status == Status::NotFound => (Index(0), write.value.is_none()),
                    state => state.map_err(|error| Report::of(&error, &text::name(&write.key)))?,
                };
                if revision == write.expected {
                    rest.push(write.clone());
                } else if is_as_wanted {
                    self.plan.done.written += 1;
                    if self.plan.is_resumed {
                        self.note_earlier_write(write, revision)?;
                    }
                } else {
                    self.skip(write, Skip::ChangedMeanwhile)?;
                }
            }
        }
        Ok(rest)
    }

    /// Notes the revision of a write that the interrupted run has made. `revision` is that of the key, if it exists.
    fn note_earlier_write(&mut self, write: &Write, revision: Index) -> Result<(), Report> {
        let revision = if write.value.is_some() { Some(revision) } else { self.removal_of(&write.key)? };
        self.revisions.extend(revision);
        Ok(())
    }

    /// Returns the revision at which a missing key was removed, if the history has it and it is later than the plan.
    fn removal_of(&mut self, key: &[u8]) -> Result<Option<Index>, Report> {
        match self.client.versions(key).next() {
            Some(Ok(client::Version::Removed { revision, .. })) if revision.0 > self.plan.tally.revision => {
                Ok(Some(revision))
            }
            Some(Err(error)) if error.reason != Reason::HistoryOff => Err(Report::of(&error, "undo")),
            _ => Ok(None),
        }
    }

    /// Drops the writes of keys that have been removed since the plan was made. Such a key may be one that the
    /// interrupted run has brought back, and its condition would hold again. Only the history can tell.
    fn without_removed_again(&mut self, batch: Batch) -> Result<Batch, Report> {
        let mut rest = Vec::new();
        for write in batch {
            if write.expected == Index(0) && self.removal_of(&write.key)?.is_some() {
                self.skip(&write, Skip::ChangedMeanwhile)?;
            } else {
                rest.push(write);
            }
        }
        Ok(rest)
    }

    fn without(&mut self, mut batch: Batch, is_dropped: impl Fn(&Write) -> bool, skip: Skip) -> Result<Batch, Report> {
        batch.extract_if(.., |write| is_dropped(write)).try_for_each(|write| self.skip(&write, skip))?;
        Ok(batch)
    }

    fn skip(&mut self, write: &Write, skip: Skip) -> Result<(), Report> {
        self.plan.done.not_written += 1;
        self.plan.done.conflicts += u64::from(matches!(skip, Skip::ChangedMeanwhile | Skip::OverLimit));
        self.view.not_written(&write.key, skip)
    }

    fn submit(&mut self, number: usize, request: Request<'_>) {
        // The client's own calls count their tokens from 1.
        let token = Token(u64::MAX / 2 + number as u64);
        self.client.pipeline().submit(Submission { timeout: Some(self.timeout), ..Submission::new(token, request) });
    }

    /// Waits for all submitted requests, and returns their results in the order of their numbers.
    fn collect<T>(&mut self, take: impl Fn(usize, &Reply<'_>) -> T) -> Result<Vec<Result<T, Error>>, Report> {
        let mut results = Vec::new();
        while self.client.pipeline().pending() > 0 {
            let mut done = |completion: Completion<'_>| {
                let number = (completion.token.0 - u64::MAX / 2) as usize;
                results.push((number, completion.result.map(|reply| take(number, &reply))));
            };
            let polled = self.client.pipeline().poll(POLL_TIMEOUT, &mut done);
            polled.map_err(|error| {
                Report::local(format!("this process cannot poll its sockets: {error}"), Effect::Unknown)
            })?;
        }
        results.sort_by_key(|(number, _)| *number);
        Ok(results.into_iter().map(|(_, result)| result).collect())
    }
}

/// A removal names its key twice, in a condition and in a step.
fn bytes_of(write: &Write) -> usize {
    STEP_BYTES + write.key.len() + write.value.as_ref().map_or(STEP_BYTES + write.key.len(), Vec::len)
}

/// Builds the transaction of a batch, with one step for each write. No deadline may have passed at `now_ms`.
fn transaction(batch: &[Write], now_ms: u64) -> TransactionBuilder {
    let mut builder = TransactionBuilder::default();
    for Write { key, expected, value, lifetime, .. } in batch {
        let ttl = match *lifetime {
            Lifetime::Forever => Ttl::Forever,
            Lifetime::Until(deadline) => Ttl::For(deadline - now_ms),
            Lifetime::Lease(lease) => Ttl::With(lease),
        };
        let fits = match value {
            None => {
                builder.condition(Condition::unchanged(key, *expected))
                    && builder.then(Step::change(Operation::Remove { key }))
            }
            Some(value) => {
                let step = Step::change(Operation::CompareAndSet { key, expected: *expected, value }).with_ttl(ttl);
                add(&mut builder, step, value.len())
            }
        };
        assert!(fits, "a batch fits a transaction");
    }
    builder
}

/// Adds a step. A value as long as etcd's clients can store needs an extended transaction, which nesting makes.
fn add(builder: &mut TransactionBuilder, step: Step<'_>, value_bytes: usize) -> bool {
    if value_bytes <= TRANSACTION_BYTES_MAX {
        return builder.then(step);
    }
    let mut nested = TransactionBuilder::default();
    nested.then(step) && builder.then(Step::new(Action::Nested(nested.transaction())))
}
