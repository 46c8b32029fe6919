//! Makes the writes of a saved plan, in rounds of several transactions.
//!
//! A transaction is refused as a whole if one of its keys is no longer as the planner saw it. Its keys are then read,
//! and it is sent again without those that have changed. The same step finds the writes that an interrupted run has
//! made without recording them.

use std::collections::BTreeSet;

use client::{Effect, Error, Index, More, Reason, Status};
use protocol::command::Operation;
use protocol::transaction::{Condition, Step, TransactionBuilder, Ttl};

use super::cluster::Cluster;
use super::kubernetes::Encodings;
use super::later::LaterChanges;
use super::plan::{Lifetime, SavedPlan, Write};
use super::recheck::{self, Containers, Recheck};
use super::rules::Skip;
use super::view::HIDDEN;
use super::{Undo, failed, order};
use crate::output::report::Report;
use crate::{long_values, text};

/// The size of a transaction that a server with the default settings accepts. A longer value travels alone.
const TRANSACTION_BYTES_MAX: usize = 1024 * 1024;
/// The most bytes that a step or a condition takes beyond its key and value.
const STEP_BYTES: usize = 32;
/// The model test has few keys, and still needs plans with several transactions and rounds.
const STEPS_MAX: usize = if cfg!(test) { 2 } else { protocol::transaction::STEPS_MAX };
/// A round ends at this many requests, bytes or writes. Its progress is then saved.
const ROUND_REQUESTS_MAX: usize = if cfg!(test) { 2 } else { 256 };
const ROUND_BYTES_MAX: usize = 4 * TRANSACTION_BYTES_MAX;
const ROUND_WRITES_MAX: usize = 8 * STEPS_MAX;
const GAP: &str =
    "the history does not reach back to the plan, so a key that was removed on purpose since then may return";
const UNCERTAIN: &str =
    "other selected keys may have changed since the plan, and stay as they are; a new undo with --from finds them";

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
    /// The keys that are not back, apart from those that the plan has skipped.
    pub(super) conflicts: u64,
    /// The conflicts whose keys were deleted during the undo or right after it.
    pub(super) deleted: u64,
    /// Selected keys outside the plan may have changed unnoticed.
    pub(super) is_uncertain: bool,
    /// The revisions of the writes, in ascending order.
    pub(super) revisions: Vec<Index>,
}

/// The writes of one transaction.
type Batch = Vec<Write>;

pub(super) struct Applier<'u, 'a> {
    pub(super) undo: &'u mut Undo<'a>,
    plan: SavedPlan,
    later: LaterChanges,
    /// The keys of a continued plan whose encryption key has been retired since.
    unreadable: BTreeSet<Vec<u8>>,
    /// The selected keys that the rest of the plan does not cover, but that others have changed since.
    overtaken: BTreeSet<Vec<u8>>,
    /// There may be more such keys, which the history no longer shows.
    is_uncertain: bool,
    /// The objects whose writes this run has skipped.
    skipped: BTreeSet<Vec<u8>>,
    /// The revisions of the current round.
    revisions: BTreeSet<Index>,
    pacing: order::Pacing,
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

impl<'u, 'a> Applier<'u, 'a> {
    pub(super) fn new(undo: &'u mut Undo<'a>, plan: SavedPlan) -> Self {
        undo.cluster.end_planning();
        let later = LaterChanges::after(Index(plan.tally.revision));
        let [unreadable, overtaken, skipped] = Default::default();
        let pacing = order::Pacing::default();
        Self {
            undo,
            plan,
            later,
            unreadable,
            overtaken,
            is_uncertain: false,
            skipped,
            revisions: BTreeSet::new(),
            pacing,
        }
    }

    /// Shows the rest of an earlier run's plan, and what has happened to its keys since.
    pub(super) fn preview(&mut self) -> Result<(), Report> {
        let made = notation::full_time(self.plan.tally.time);
        self.undo.view.note(&format!("continuing the plan of {made}; --replan drops it"));
        let overtaken = self.find_overtaken()?;
        let Undo { cluster, view, arguments, servers, .. } = self.undo;
        let mut encodings = Encodings::new(servers);
        self.plan.preview(|write, is_done| {
            if is_done {
                return Ok(());
            }
            let checked = write.value.as_ref().filter(|_| !arguments.any_encryption_key);
            if !checked.map_or(Ok(true), |value| encodings.can_read(*cluster, &write.key, value))? {
                self.unreadable.insert(write.key.clone());
            }
            view.planned_write(write)
        })?;
        overtaken.iter().try_for_each(|key| view.skipped(key, Skip::ChangedMeanwhile))?;
        view.planned(&self.plan.tally)?;
        // Progress is saved once per round.
        view.heading(&match self.plan.done.written + self.plan.done.not_written {
            0 => "some of those keys may be done already".to_owned(),
            done => format!("of those keys, at least {done} are done already"),
        })
    }

    /// Makes the writes that are not done yet, and returns the exit code. After an error, the plan stays.
    pub(super) fn run(mut self) -> Result<u8, Report> {
        let result = self.all_rounds().and_then(|()| self.check_containers()).and_then(|()| self.recheck());
        let Applier { undo, plan, overtaken, is_uncertain, .. } = self;
        undo.view.clear_progress();
        let done = plan.done;
        let deleted = result.map_err(|report| {
            let keys = text::counted(plan.tally.writes(), "key");
            let what = format!("the undo stopped after {} of {keys}: {}", done.written, report.what);
            let how = if undo.arguments.replan { " without --replan" } else { "" };
            let again = format!("run the same command again{how} to continue from {}", plan.path().display());
            let hint = if report.effect == Effect::Unknown { again } else { format!("{}; then {again}", report.hint) };
            let effect =
                if done.written > 0 && report.effect == Effect::None { Effect::Applied } else { report.effect };
            Report { what, hint, effect, ..report }
        })?;
        let applied = Applied {
            written: done.written,
            not_written: done.not_written,
            conflicts: done.conflicts + overtaken.len() as u64 + deleted,
            deleted,
            is_uncertain,
            revisions: plan.revisions.iter().copied().collect(),
        };
        let tally = plan.tally.clone();
        plan.remove()?;
        undo.view.done(&tally, &applied)
    }

    fn all_rounds(&mut self) -> Result<(), Report> {
        // The mistake may have gone on while the user was reading the preview.
        for key in self.find_overtaken()? {
            self.undo.view.not_written(&key, Skip::ChangedMeanwhile)?;
        }
        self.undo.view.begin_writing();
        loop {
            let mut batches = self.next_round()?;
            if batches.is_empty() {
                return self.plan.check_complete();
            }
            // The interrupted run may have made the writes of this round, and only their keys can show that.
            if self.plan.is_resumed {
                batches = self.without_changed(&batches)?;
                self.plan.is_resumed = false;
            }
            let mut stage = Vec::new();
            for batch in batches {
                if self.pauses_before(&batch) {
                    self.complete(std::mem::take(&mut stage))?;
                    self.undo.cluster.wait(order::PAUSE);
                }
                // The writes of other clients wait for all transactions in flight.
                let is_large = batch.len() > 1;
                stage.push(batch);
                if is_large {
                    self.complete(std::mem::take(&mut stage))?;
                }
            }
            self.complete(stage)?;
            self.plan.mark_done(&Vec::from_iter(std::mem::take(&mut self.revisions)))?;
            self.undo.view.wrote(self.plan.done.written + self.plan.done.not_written, self.plan.tally.writes());
        }
    }

    fn pauses_before(&mut self, batch: &[Write]) -> bool {
        let selection = self.undo.selection;
        self.plan.tally.holds_back_namespace
            && batch.iter().any(|write| self.pacing.pauses_before(write, selection.is_namespace(&write.key)))
    }

    /// Sends batches until each of their writes is made or skipped.
    fn complete(&mut self, mut batches: Vec<Batch>) -> Result<(), Report> {
        while !batches.is_empty() {
            batches = self.send(batches)?;
        }
        Ok(())
    }

    /// Names the namespaces and definitions that objects of the plan lack, or whose deletion will remove them again.
    fn check_containers(&mut self) -> Result<(), Report> {
        if !self.plan.tally.is_one_by_one {
            return Ok(());
        }
        let Containers { terminating, missing } = Containers::of(self.undo.cluster, self.undo.servers, &mut self.plan)?;
        for key in missing {
            let remedy = "undo its deletion too, that of a namespace with --namespace";
            self.undo.view.note(&format!("{} is missing, so its objects do not work; {remedy}", text::show(&key)));
        }
        self.plan.done.conflicts += terminating.len() as u64;
        terminating.iter().try_for_each(|key| self.undo.view.not_written(key, Skip::Terminating))
    }

    /// Lists the objects that have not survived the controllers' first reaction, and returns their number.
    fn recheck(&mut self) -> Result<u64, Report> {
        if !self.plan.tally.is_one_by_one {
            return Ok(0);
        }
        let is_under_way = self.plan.tally.is_under_way;
        let mut recheck = Recheck::of(self.undo.servers, &mut self.plan, &BTreeSet::new())?;
        if recheck.is_empty() && !is_under_way {
            return Ok(0);
        }
        self.undo.cluster.wait(recheck::DELAY);
        // An undo of revisions is only about their keys. The other forms are about all selected objects.
        if is_under_way && self.undo.arguments.revisions.is_empty() {
            self.catch_up()?;
            // A plan without any history has nothing to compare with.
            self.is_uncertain |= self.later.has_gap && self.plan.tally.revision > 0;
            recheck = Recheck::of(self.undo.servers, &mut self.plan, &self.later.keys)?;
        }
        let Undo { cluster, view, selection, .. } = self.undo;
        let mut deleted = recheck.deleted(*cluster, &self.plan.revisions)?;
        deleted.retain(|key| !selection.can_spare(key) && !self.skipped.contains(key) && !self.overtaken.contains(key));
        deleted.iter().try_for_each(|key| view.not_written(key, Skip::DeletedMeanwhile))?;
        if !deleted.is_empty() {
            view.note(recheck::REMEDY);
        }
        Ok(deleted.len() as u64)
    }

    /// Reads the changes that others have made since the plan, and says so once if some are lost.
    fn catch_up(&mut self) -> Result<(), Report> {
        let had_gap = self.later.has_gap;
        self.later.catch_up(self.undo.cluster, self.undo.selection, &self.plan.revisions)?;
        // Without any history, there is nothing that the user could expect of it during one run.
        let is_expected = self.plan.tally.revision > 0 || self.plan.is_resumed;
        if self.later.has_gap && !had_gap && is_expected {
            self.undo.view.note(GAP);
        }
        Ok(())
    }

    /// Returns the keys that have been overtaken since the last call. No condition of a remaining write notices them.
    fn find_overtaken(&mut self) -> Result<Vec<Vec<u8>>, Report> {
        // A form that overwrites is about all selected keys, and the others only about those of the plan.
        let overwrites = self.undo.arguments.overwrites();
        if !overwrites && !self.plan.is_resumed && !self.plan.has_done_keys() {
            return Ok(Vec::new());
        }
        self.catch_up()?;
        let LaterChanges { keys: changed, has_gap, has_hidden, .. } = &self.later;
        let Undo { cluster, view, selection, .. } = self.undo;
        if overwrites && *has_hidden && !std::mem::replace(&mut self.plan.tally.has_hidden, true) {
            view.note(HIDDEN);
        }
        // A new plan without any history has only its conditions.
        let lacks_history = *has_gap && (self.plan.is_resumed || self.plan.tally.revision > 0);
        if overwrites && lacks_history && !self.is_uncertain {
            self.is_uncertain = true;
            view.note(UNCERTAIN);
        }
        if changed.is_empty() && !lacks_history {
            return Ok(Vec::new());
        }
        let mut found = if overwrites { changed.clone() } else { BTreeSet::new() };
        let mut unchecked = Vec::new();
        self.plan.preview(|write, is_done| {
            if !is_done {
                found.remove(&write.key);
            } else if changed.contains(&write.key) {
                found.insert(write.key.clone());
            } else if lacks_history {
                unchecked.push(write.clone());
            }
            if unchecked.len() == ROUND_REQUESTS_MAX {
                found.extend(not_as_written(*cluster, std::mem::take(&mut unchecked))?);
            }
            Ok(())
        })?;
        found.extend(not_as_written(*cluster, unchecked)?);
        Ok(found.into_iter().filter(|key| !selection.can_spare(key) && self.overtaken.insert(key.clone())).collect())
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
        if batches.iter().flatten().any(|write| write.expected == Index(0)) {
            self.catch_up()?;
        }
        let needs_rule = batches.iter().flatten().any(|write| write.lifetime.counts_outages());
        let has_ttl_rules = needs_rule && self.undo.cluster.has_ttl_rules();
        let now_ms = self.undo.cluster.now_ms();
        let mut sent = Vec::new();
        for batch in batches {
            let mut rest = Vec::new();
            for write in batch {
                match self.objection(&write, now_ms) {
                    Some(skip) => self.skip(&write, skip)?,
                    None => rest.push(write),
                }
            }
            sent.extend(Some(rest).filter(|rest| !rest.is_empty()));
        }
        let mut transactions: Vec<_> = sent.iter().map(|batch| transaction(batch, now_ms, has_ttl_rules)).collect();
        order::require_owners(&sent, &mut transactions);
        let results = self.undo.cluster.transact_all(&mut transactions);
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
        // Consecutive batches whose conditions have not held are read together.
        let mut outdated = Vec::new();
        for (batch, error) in refused {
            if let Some(error) = error.filter(|error| error.reason != Reason::RevisionMismatch) {
                again.extend(self.without_changed(&std::mem::take(&mut outdated))?);
                again.extend(self.rest_of(batch, &error)?);
            } else {
                outdated.push(batch);
            }
        }
        again.extend(self.without_changed(&outdated)?);
        again.retain(|batch| !batch.is_empty());
        Ok(again)
    }

    /// Returns a reason against a write that its condition would not notice.
    fn objection(&self, write: &Write, now_ms: u64) -> Option<Skip> {
        match write.lifetime {
            _ if write.expected == Index(0) && self.later.keys.contains(&write.key) => Some(Skip::ChangedMeanwhile),
            _ if self.unreadable.contains(&write.key) => Some(Skip::RetiredEncryptionKey),
            Lifetime::Until { deadline, .. } if deadline <= now_ms => Some(Skip::Expired),
            _ => None,
        }
    }

    /// Returns what remains to be sent of a batch that has failed with `error`.
    fn rest_of(&mut self, mut batch: Batch, error: &Error) -> Result<[Batch; 2], Report> {
        let step = if let More::Refused(refused) = &error.more { batch.get(refused.position as usize) } else { None };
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
            _ => {
                let mut report = Report::of(error, "undo");
                if let Some(remedy) = long_values::remedy(error, batch.iter().map(bytes_of).max().unwrap_or(0)) {
                    remedy.clone_into(&mut report.hint);
                }
                Err(report)
            }
        }
    }

    /// Reads the keys of batches, and drops the writes whose keys are no longer as the planner saw them.
    fn without_changed(&mut self, batches: &[Batch]) -> Result<Vec<Batch>, Report> {
        let mut rest = vec![Batch::new(); batches.len()];
        let numbered = batches.iter().enumerate();
        let all: Vec<(usize, &Write)> =
            numbered.flat_map(|(position, batch)| batch.iter().map(move |write| (position, write))).collect();
        for writes in all.chunks(ROUND_REQUESTS_MAX) {
            let keys: Vec<&[u8]> = writes.iter().map(|(_, write)| &*write.key).collect();
            let mut removed: Vec<&[u8]> = Vec::new();
            for (&(position, write), stored) in writes.iter().zip(self.undo.cluster.stored_all(&keys)) {
                let stored = stored.map_err(|error| Report::of(&error, &text::name(&write.key)))?;
                let revision = stored.as_ref().map_or(Index(0), |stored| stored.entry.revision);
                if revision == write.expected {
                    rest[position].push(write.clone());
                } else if write.has_effect(stored.as_ref(), self.undo.cluster.now_ms()) {
                    self.plan.done.written += 1;
                    // The interrupted run has made this write, so the result names its revision.
                    if self.plan.is_resumed && write.value.is_some() {
                        self.revisions.insert(revision);
                    } else if self.plan.is_resumed {
                        removed.push(&write.key);
                    }
                } else {
                    self.skip(write, Skip::ChangedMeanwhile)?;
                }
            }
            self.note_removals(&removed)?;
        }
        Ok(rest)
    }

    /// Notes the revisions at which missing keys were removed, if the history has them after the plan.
    fn note_removals(&mut self, keys: &[&[u8]]) -> Result<(), Report> {
        let planned = Index(self.plan.tally.revision);
        let revisions = &mut self.revisions;
        let result = self.undo.cluster.versions(keys, &mut |_, revision, entry| {
            if entry.is_none() && revision > planned {
                revisions.insert(revision);
            }
            false
        });
        match result {
            Err(error) if error.reason != Reason::HistoryOff => Err(failed(error)),
            _ => Ok(()),
        }
    }

    fn without(&mut self, mut batch: Batch, is_dropped: impl Fn(&Write) -> bool, skip: Skip) -> Result<Batch, Report> {
        batch.extract_if(.., |write| is_dropped(write)).try_for_each(|write| self.skip(&write, skip))?;
        Ok(batch)
    }

    fn skip(&mut self, write: &Write, skip: Skip) -> Result<(), Report> {
        if self.plan.tally.is_one_by_one {
            self.skipped.insert(write.key.clone());
        }
        self.plan.done.not_written += 1;
        self.plan.done.conflicts += u64::from(!self.undo.selection.can_spare(&write.key));
        self.undo.view.not_written(&write.key, skip)
    }
}

/// Reads the keys of writes that are done, and returns those that have another value or lifetime now.
fn not_as_written(cluster: &mut dyn Cluster, writes: Vec<Write>) -> Result<Vec<Vec<u8>>, Report> {
    let keys: Vec<&[u8]> = writes.iter().map(|write| &*write.key).collect();
    let reads = cluster.stored_all(&keys);
    let mut differing = Vec::new();
    for (write, stored) in writes.into_iter().zip(reads) {
        let stored = stored.map_err(|error| Report::of(&error, &text::name(&write.key)))?;
        if !write.has_effect(stored.as_ref(), cluster.now_ms()) {
            differing.push(write.key);
        }
    }
    Ok(differing)
}

/// A removal names its key twice, in a condition and in a step.
fn bytes_of(write: &Write) -> usize {
    STEP_BYTES + write.key.len() + write.value.as_ref().map_or(STEP_BYTES + write.key.len(), Vec::len)
}

/// Builds the transaction of a batch, with one step for each write. No deadline may have passed at `now_ms`.
fn transaction(batch: &[Write], now_ms: u64, has_ttl_rules: bool) -> TransactionBuilder {
    let mut builder = TransactionBuilder::default();
    for Write { key, expected, value, lifetime, .. } in batch {
        let ttl = match *lifetime {
            Lifetime::Forever => Ttl::Forever,
            Lifetime::Until { deadline, counts_outages: true } if has_ttl_rules => {
                Ttl::CountingOutages(deadline - now_ms)
            }
            Lifetime::Until { deadline, .. } => Ttl::For(deadline - now_ms),
            Lifetime::Lease(lease) => Ttl::With(lease),
        };
        let fits = match value {
            None => {
                builder.condition(Condition::unchanged(key, *expected))
                    && builder.then(Step::change(Operation::Remove { key }))
            }
            Some(value) => {
                let step = Step::change(Operation::CompareAndSet { key, expected: *expected, value }).with_ttl(ttl);
                long_values::add_step(&mut builder, step, value.len())
            }
        };
        assert!(fits, "a batch fits a transaction");
    }
    builder
}
