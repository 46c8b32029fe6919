//! Finds the keys that differ from their target, in the history or in a backup, and plans a write for each that the
//! rules permit. Nothing is written here.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;

use base::exit_code;
use client::{Expiry, Index};
use protocol::timeline::Span;

use super::backup::OpenBackup;
use super::cluster::{Change, READS_MAX, State, Stored, local_error};
use super::kubernetes::{BackupRoots, End};
use super::plan::Spool;
use super::recheck::PossibleContainers;
use super::rules::{self, Rules, Skip, Wanted};
use super::target::{Form, Run, Target};
use super::{Undo, failed, kubernetes};
use crate::output::report::Report;
use crate::{history, text};

/// Keys of a backup are decided on as soon as their values have this many bytes, even if they are few.
const UNDECIDED_BYTES_MAX: usize = 4 << 20;
const UNDATED_TTLS: &str = "the backup has no times, so its TTLs count from a clock that has stood still in every \
    outage of its cluster; keys expire earlier by that much, or seem to have expired";

pub(super) struct Planner<'u, 'a> {
    undo: &'u mut Undo<'a>,
    rules: Rules<'a>,
    spool: Spool,
    roots: kubernetes::Roots,
    /// The things that writing the planned objects cannot bring back.
    caveats: BTreeSet<&'static str>,
    /// The containers of the objects that have returned already. The applier checks those of the plan's objects.
    containers: PossibleContainers,
    /// The objects whose deletion the plan ends.
    unmarked: BTreeSet<Vec<u8>>,
}

/// A key that the undone revisions have changed.
struct Changed {
    change: Change,
    /// A revision that is not undone has changed the key too, before the last one that is.
    interrupted_at: Option<Index>,
}

/// A key that may need a write.
struct Candidate {
    key: Vec<u8>,
    wanted: Option<Wanted>,
    /// The state that the write would replace.
    present: Option<Stored>,
    /// A revision whose work that would destroy.
    changed_at: Option<Index>,
    /// The key has changed again after `present`, and is `current` now.
    is_superseded: bool,
    current: Option<Stored>,
}

/// The state of a comparison with a backup.
#[derive(Default)]
struct Comparison {
    /// The current keys of the selection that have not been compared yet.
    page: VecDeque<(Vec<u8>, Stored)>,
    /// The start of the next page, or `None` after the last.
    next: Option<Vec<u8>>,
    /// The compared keys that wait to be decided on together, and the size of their values.
    undecided: Vec<Candidate>,
    undecided_bytes: usize,
}

impl<'u, 'a> Planner<'u, 'a> {
    pub(super) fn new(undo: &'u mut Undo<'a>, mut spool: Spool) -> Result<Self, Report> {
        spool.totals.is_one_by_one = undo.selection.namespace.is_some();
        let rules = Rules::new(undo.cluster, undo.arguments, undo.servers)?;
        Ok(Self {
            rules,
            undo,
            spool,
            roots: kubernetes::Roots::default(),
            caveats: BTreeSet::new(),
            containers: PossibleContainers::default(),
            unmarked: BTreeSet::new(),
        })
    }

    /// Whether a key in the range is selected. A namespace has no keys of another cluster.
    fn selects(&mut self, key: &[u8]) -> Result<bool, Report> {
        let selection = self.undo.selection;
        let is_included = selection.includes(key);
        if !is_included || selection.namespace.is_none() {
            return Ok(is_included);
        }
        Ok(!self.roots.is_nested(self.undo.cluster, &selection.from, key)?)
    }

    /// Returns the plan. `scratch` is a directory for temporary files.
    pub(super) fn run(mut self, target: &Target, open_backup: OpenBackup, scratch: &Path) -> Result<Spool, Report> {
        target.dated.iter().for_each(|dated| self.undo.view.note(&dated.to_string()));
        let overwritten_since = match &target.form {
            Form::Revisions(runs) => {
                if let [(after, up_to)] = runs[..]
                    && after.next() == up_to
                {
                    self.describe("revision", up_to)?;
                }
                self.revert(runs).map(|()| None)?
            }
            Form::Deletion(deletion) => {
                self.describe("the deletion began at revision", deletion.first)?;
                self.spool.totals.is_under_way = deletion.is_under_way;
                let has_objects = self.revert_deletion((deletion.first.previous(), deletion.last))?;
                // A revision that has also removed objects is likely to be the whole mistake.
                self.spool.totals.is_uncertain = !deletion.has_mark && !has_objects;
                self.caveats.extend((!deletion.has_mark).then_some(kubernetes::UNMARKED));
                None
            }
            Form::Past(run) => {
                self.revert(&[*run])?;
                // The revision need not have changed a selected key, or any key.
                let summary = self.undo.cluster.summary(Span { up_to: run.0, ..Span::default() }).map_err(failed)?;
                let time = summary.and_then(|summary| summary.stamp.time);
                Some(revision_and_time(run.0, target.dated.first().map(|dated| dated.asked).or(time)))
            }
            Form::Backup(file) => Some(self.compare_with_backup(file, open_backup, scratch)?),
        };
        for key in std::mem::take(&mut self.containers).read(self.undo.cluster)?.terminating {
            if !self.unmarked.contains(&key) {
                self.skip(&key, Skip::Terminating)?;
            }
        }
        let totals = &mut self.spool.totals;
        let keys = text::counted(totals.writes(), "key");
        let overwrites = overwritten_since.map(|since| format!("this overwrites all work on {keys} since {since}"));
        let two_holders = "--leased changes keys that may be locks, so a lock can get two holders";
        self.caveats.extend(totals.is_under_way.then_some(kubernetes::UNDER_WAY));
        self.caveats.extend(self.rules.risks_two_holders.then_some(two_holders));
        totals.warnings = overwrites.into_iter().chain(self.caveats.into_iter().map(str::to_owned)).collect();
        Ok(self.spool)
    }

    /// Shows when a revision was made and by whom, so that the user can see whether it is the right one.
    fn describe(&mut self, name: &str, revision: Index) -> Result<(), Report> {
        let span = self.undo.selection.span(revision.previous(), revision);
        let Some(summary) = self.undo.cluster.summary(span).map_err(failed)? else { return Ok(()) };
        let time = summary.stamp.time.map(|time| format!(", {}", notation::full_time(time)));
        let author = summary.stamp.author.as_ref().map(|author| format!(", by {}", text::printable(author)));
        let stamp = time.unwrap_or_default() + &author.unwrap_or_default();
        let is_namespace = self.undo.selection.namespace.is_some();
        let counts = if is_namespace { String::new() } else { format!(": {}", history::counts(&summary)) };
        self.undo.view.heading(&format!("{name} {revision}{stamp}{counts}"))
    }

    /// Passes the selected keys that a run has changed to `visit`, a page at a time.
    fn for_each_page(
        &mut self,
        (after, up_to): Run,
        mut visit: impl FnMut(&mut Self, Vec<Change>) -> Result<(), Report>,
    ) -> Result<(), Report> {
        let selection = self.undo.selection;
        let mut next = Some(selection.span(after, up_to));
        while let Some(span) = next {
            let mut page = self.undo.cluster.changes(span).map_err(failed)?;
            next = (page.skip > 0).then_some(Span { skip: page.skip, ..span });
            self.spool.totals.has_hidden |= page.has_hidden;
            page.changes.retain(|change| selection.includes(&change.key));
            visit(self, page.changes)?;
        }
        Ok(())
    }

    fn revert(&mut self, runs: &[Run]) -> Result<(), Report> {
        // These keys have changed after their run, possibly only by later runs.
        let mut open: BTreeMap<Vec<u8>, Changed> = BTreeMap::new();
        for (position, &(after, up_to)) in runs.iter().enumerate() {
            self.for_each_page((after, up_to), |planner, changes| {
                let mut complete = Vec::new();
                for change in changes {
                    let changed = match open.remove(&change.key) {
                        Some(earlier) => earlier.followed_by(change),
                        None => Changed { change, interrupted_at: None },
                    };
                    if changed.change.latest > up_to && position + 1 < runs.len() {
                        open.insert(changed.change.key.clone(), changed);
                    } else {
                        complete.push(changed);
                    }
                }
                planner.revert_keys(complete)
            })?;
        }
        self.revert_keys(open.into_values().collect())
    }

    /// Reverts the marks and removals in the run of a namespace's deletion, and none of the work beside them.
    /// Returns whether it has deleted more than the namespace itself.
    fn revert_deletion(&mut self, run: Run) -> Result<bool, Report> {
        let selection = self.undo.selection;
        let mut has_objects = false;
        self.for_each_page(run, |planner, changes| {
            let mut selected = Vec::new();
            for change in changes {
                selected.extend(planner.selects(&change.key)?.then_some(change));
            }
            let mut deleted = Vec::new();
            for part in parts(selected) {
                deleted.extend(planner.narrow_to_deletion(part, run)?);
            }
            has_objects |= deleted.iter().any(|changed| !selection.is_namespace(&changed.change.key));
            planner.revert_keys(deleted)
        })?;
        // The versions of a key end without an error where the history does, so a compaction may have hidden removals.
        let (before, _) = run;
        self.undo.cluster.changes(selection.span(before, before)).map_err(failed)?;
        Ok(has_objects)
    }

    /// Narrows the changes of a whole run to the parts that the deletion has made. Drops a key without such a part,
    /// and skips it if that part cannot be separated from an update.
    fn narrow_to_deletion(&mut self, changes: Vec<Change>, run: Run) -> Result<Vec<Changed>, Report> {
        let keys: Vec<&[u8]> = changes.iter().map(|change| &*change.key).collect();
        let ends = kubernetes::ends_of(self.undo.cluster, &keys, run)?;
        let ended: Vec<(Change, End)> =
            changes.into_iter().zip(ends).filter_map(|(change, end)| Some((change, end?))).collect();
        let updated = ended.iter().filter(|(_, end)| end.is_after_update);
        let firsts: Vec<(&[u8], Index)> = updated.map(|(change, end)| (&*change.key, end.first)).collect();
        let mut updates = self.states_before(&firsts)?.into_iter();
        let mut narrowed = Vec::new();
        for (mut change, end) in ended {
            if end.is_after_update {
                change.before = updates.next().expect("each such key was read");
                self.caveats.insert(kubernetes::UPDATED);
            }
            if let Some(last) = &end.last_value {
                let is_updated =
                    |old: &Stored| kubernetes::is_updated_after_mark(&change.key, &old.entry.value, &last.value);
                let is_mark = kubernetes::is_marked(&change.key, &last.value);
                if !is_mark || change.before.stored.as_ref().is_some_and(is_updated) {
                    self.skip(&change.key, Skip::UpdatedInDeletion(last.revision))?;
                    continue;
                }
            }
            // A key that was written after its end is superseded, so its current state replaces this one.
            change.after.since = end.last;
            narrowed.push(Changed { change, interrupted_at: None });
        }
        Ok(narrowed)
    }

    /// For each key and a revision that has changed it, returns the state that this revision has replaced.
    fn states_before(&mut self, changes: &[(&[u8], Index)]) -> Result<Vec<State>, Report> {
        let bounds: Vec<Vec<u8>> = changes.iter().map(|(key, _)| [*key, &[0]].concat()).collect();
        let mut open = Vec::new();
        for (position, (&(from, up_to), to)) in changes.iter().zip(&bounds).enumerate() {
            open.push((position, Span { from, to, after: up_to.previous(), up_to, skip: 0 }));
        }
        let mut states = BTreeMap::new();
        while !open.is_empty() {
            let (positions, spans): (Vec<usize>, Vec<Span<'_>>) = std::mem::take(&mut open).into_iter().unzip();
            let pages = self.undo.cluster.change_pages(&spans);
            for ((position, span), page) in positions.into_iter().zip(spans).zip(pages) {
                let mut page = page.map_err(failed)?;
                if let Some(change) = page.changes.pop() {
                    states.insert(position, change.before);
                } else if page.skip > 0 {
                    open.push((position, Span { skip: page.skip, ..span }));
                } else {
                    return Err(failed(local_error(format!("revision {} lacks one of its changes", span.up_to))));
                }
            }
        }
        Ok(states.into_values().collect())
    }

    /// Reads the keys that have changed after their run, because an earlier undo may have brought them back.
    fn revert_keys(&mut self, all: Vec<Changed>) -> Result<(), Report> {
        for part in parts(all) {
            let superseded = part.iter().filter(|changed| changed.is_superseded());
            let keys: Vec<&[u8]> = superseded.map(|changed| &*changed.change.key).collect();
            let mut reads = self.undo.cluster.stored_all(&keys).into_iter();
            let mut candidates = Vec::new();
            for mut changed in part {
                let Change { before, after, .. } = &mut changed.change;
                for Stored { expiry, .. } in before.stored.iter_mut().chain(&mut after.stored) {
                    expiry.left_ms = expiry.left_ms.saturating_sub(self.undo.cluster.history_age_ms());
                }
                let mut current = None;
                if changed.is_superseded() {
                    current = reads.next().expect("each such key was read").map_err(failed)?;
                }
                candidates.push(changed.into_candidate(current, self.undo.cluster.now_ms()));
            }
            self.decide_all(candidates)?;
        }
        Ok(())
    }

    /// Walks over the keys of a backup and the current keys side by side. Returns the words for the backup's state.
    fn compare_with_backup(&mut self, file: &Path, open_backup: OpenBackup, scratch: &Path) -> Result<String, Report> {
        let Undo { arguments, selection, .. } = *self.undo;
        let backup = open_backup(file, &arguments.archive, arguments.to.as_ref(), scratch)?;
        backup.dated.inspect(|dated| self.undo.view.note(&dated.to_string()));
        self.undo.view.heading(&format!(
            "{} at revision {}",
            text::printable(&file.to_string_lossy()),
            backup.revision
        ))?;
        let is_own = backup.cluster == self.undo.cluster.id();
        if !is_own && !arguments.any_encryption_key {
            self.rules.backup_roots = Some(BackupRoots::of(self.undo.cluster, &backup)?);
        }
        let named = if arguments.leased && !is_own { self.undo.cluster.named_leases()? } else { BTreeMap::new() };
        // Another cluster's lease ids mean nothing here, but a lease's name does.
        let translated = |expiry: Expiry| match expiry.lease() {
            Some(lease) if is_own => Expiry::With(lease),
            Some(_) => Expiry::With(named.get(&expiry.lease_name()).copied().unwrap_or_default()),
            None => expiry,
        };
        // Without an offset, no key lives too long, because key time only lags.
        let of_key_time = backup.offset_ms.unwrap_or(0);
        // A TTL in log time depends on no wall clock. In another cluster, it goes on from the backup, as in a restore.
        let of_own_log_time = if is_own { self.undo.cluster.log_time_offset_ms() } else { None };
        let since_backup = self.undo.cluster.now_ms().wrapping_sub(backup.log_time.0).cast_signed();
        let of_log_time = of_own_log_time.unwrap_or(since_backup);
        let mut comparison = Comparison { next: Some(selection.from.clone()), ..Comparison::default() };
        let mut result = Ok(());
        let mut has_keys = false;
        let mut has_ttls = false;
        (backup.read)(&selection.from, &selection.to, &mut |item, expiry| {
            let selected = self.selects(item.key);
            if !matches!(selected, Ok(true)) {
                self.undo.view.looked_at();
                result = selected.map(drop);
                return result.is_ok();
            }
            has_keys = true;
            has_ttls |= matches!(expiry, Expiry::At(_));
            let wanted = Wanted {
                value: item.versioned.value.to_vec(),
                revision: if is_own { item.versioned.revision } else { Index(0) },
                create_revision: item.versioned.create_revision,
                expiry: translated(expiry),
                deadline_ms: match expiry {
                    Expiry::At(time) => time.0.saturating_add_signed(of_key_time),
                    Expiry::AtLogTime(time) => time.0.saturating_add_signed(of_log_time),
                    _ => 0,
                },
                unmarked: None,
            };
            result = self
                .remove_before(Some(item.key), &mut comparison)
                .and_then(|same| self.compare(item.key.to_vec(), Some(wanted), same, &mut comparison));
            result.is_ok()
        })?;
        result?;
        // The wrong file is far more likely than the wish to remove everything.
        if !has_keys {
            let what = format!("{} has none of those keys at revision {}", file.display(), backup.revision);
            let hint = "check the name and the file; --to chooses an earlier point in the file's history";
            return Err(Report::new("NOT_FOUND", exit_code::NOT_FOUND, what, hint));
        }
        self.remove_before(None, &mut comparison)?;
        self.decide_all(comparison.undecided)?;
        let is_undated = backup.time.is_none() && backup.offset_ms.is_none();
        if has_ttls && is_undated {
            self.undo.view.note(UNDATED_TTLS);
        }
        Ok(format!("the backup's {}", revision_and_time(backup.revision, backup.time)))
    }

    /// Plans the removal of the current keys before `end`, or of all that are left, because the backup lacks them.
    /// Returns the current value of `end`.
    fn remove_before(&mut self, end: Option<&[u8]>, comparison: &mut Comparison) -> Result<Option<Stored>, Report> {
        loop {
            if let Some(from) = comparison.next.take_if(|_| comparison.page.is_empty()) {
                comparison.page = self.undo.cluster.scan(&from, &self.undo.selection.to).map_err(failed)?.into();
                comparison.next = comparison.page.back().map(|(last, _)| [&last[..], &[0]].concat());
            }
            let is_reached = comparison.page.front().is_some_and(|(key, _)| end.is_none_or(|end| **key <= *end));
            match is_reached.then(|| comparison.page.pop_front()).flatten() {
                Some((key, stored)) if Some(&*key) == end => return Ok(Some(stored)),
                Some((key, stored)) => self.compare(key, None, Some(stored), comparison)?,
                None => return Ok(None),
            }
        }
    }

    /// Adds a key to the undecided ones, and decides on them if they are enough.
    fn compare(
        &mut self,
        key: Vec<u8>,
        wanted: Option<Wanted>,
        present: Option<Stored>,
        comparison: &mut Comparison,
    ) -> Result<(), Report> {
        comparison.undecided_bytes += wanted.as_ref().map_or(0, |wanted| wanted.value.len());
        comparison.undecided_bytes += present.as_ref().map_or(0, |present| present.entry.value.len());
        let candidate = Candidate { key, wanted, present, changed_at: None, is_superseded: false, current: None };
        comparison.undecided.push(candidate);
        if comparison.undecided.len() < READS_MAX && comparison.undecided_bytes < UNDECIDED_BYTES_MAX {
            return Ok(());
        }
        comparison.undecided_bytes = 0;
        self.decide_all(std::mem::take(&mut comparison.undecided))
    }

    /// Reads what the rules need of the history for all candidates at once, and then decides on them in order.
    fn decide_all(&mut self, mut candidates: Vec<Candidate>) -> Result<(), Report> {
        let wanted = candidates.iter_mut().filter_map(|each| Some((&*each.key, each.wanted.as_mut()?)));
        rules::find_unmarked(self.undo.cluster, wanted)?;
        candidates.into_iter().try_for_each(|candidate| self.decide(candidate))
    }

    /// Plans the write that gives a key its wanted state.
    fn decide(&mut self, candidate: Candidate) -> Result<(), Report> {
        let Candidate { key, wanted, present, changed_at, is_superseded, current } = candidate;
        let key = &key[..];
        self.undo.view.looked_at();
        // Such a namespace returns without its mark, so it would look as if it had never lost an object.
        let is_marked = |wanted: &Wanted| kubernetes::is_marked(key, &wanted.value);
        if self.undo.selection.is_namespace(key) && wanted.as_ref().is_some_and(is_marked) {
            self.caveats.insert(kubernetes::BEGUN);
        }
        let now_ms = self.undo.cluster.now_ms();
        let is_back = |state: &Option<Stored>| rules::is_back(now_ms, key, wanted.as_ref(), state.as_ref());
        // An object that an earlier undo has brought back is no safer than one that this undo writes.
        let newest = if is_superseded { &current } else { &present };
        let has_returned = newest.as_ref().zip(wanted.as_ref()).is_some_and(|(Stored { entry, .. }, wanted)| {
            let is_live =
                || self.undo.servers.is_object(key, &entry.value) && !kubernetes::is_marked(key, &entry.value);
            entry.revision != wanted.revision && is_live()
        });
        if has_returned && is_back(newest) && self.selects(key)? {
            self.containers.add(key);
        }
        if is_back(&present) || !self.selects(key)? {
            return Ok(());
        }
        if is_superseded && is_back(&current) {
            return self.spool.push_back(key, current, now_ms);
        }
        let Undo { cluster, view, selection, servers, .. } = self.undo;
        let old = wanted.as_ref().map(|wanted| &wanted.value);
        let new = present.as_ref().map(|present| &present.entry.value);
        let is_object = old.into_iter().chain(new).any(|value| servers.is_object(key, value));
        let write = match changed_at {
            Some(revision) => Err(Skip::ChangedSince(revision)),
            None => self.rules.write(*cluster, key, wanted, present.as_ref())?,
        };
        match write {
            Err(skip) => self.skip(key, skip),
            Ok(write) => {
                self.spool.totals.is_one_by_one |= is_object;
                if present.is_none() && selection.is_namespace(key) {
                    self.spool.namespace = Some(key.to_vec());
                }
                match (&present, &write.value) {
                    (None, Some(value)) if is_object => {
                        self.caveats.extend(kubernetes::caveats(value, selection.namespace.is_some()));
                    }
                    (Some(Stored { entry, .. }), value) if is_object => {
                        let lacks_mark = value.as_ref().is_none_or(|value| !kubernetes::is_marked(key, value));
                        if lacks_mark && kubernetes::is_marked(key, &entry.value) {
                            self.spool.totals.is_under_way |= value.is_some();
                            self.unmarked.insert(key.to_vec());
                        }
                        self.caveats.extend(kubernetes::caveats_of_existing(&entry.value, value.as_deref()));
                    }
                    _ => {}
                }
                view.planned_write(&write)?;
                self.spool.push(&write)
            }
        }
    }

    fn skip(&mut self, key: &[u8], skip: Skip) -> Result<(), Report> {
        self.spool.totals.skipped += 1;
        self.spool.totals.spared += u64::from(self.undo.selection.can_spare(key));
        self.undo.view.skipped(key, skip)
    }
}

impl Changed {
    /// Whether the key has changed again after the undone revisions.
    fn is_superseded(&self) -> bool {
        self.change.latest > self.change.after.since
    }

    /// `current` is the state of a key that is [superseded](Changed::is_superseded).
    fn into_candidate(self, current: Option<Stored>, now_ms: u64) -> Candidate {
        let is_superseded = self.is_superseded();
        let Changed { change: Change { key, before, after, latest }, interrupted_at } = self;
        let wanted = before.stored.map(|Stored { entry, expiry }| Wanted {
            value: entry.value,
            revision: entry.revision,
            create_revision: entry.create_revision,
            expiry: expiry.ends,
            deadline_ms: if expiry.left_ms == 0 { 0 } else { now_ms.saturating_add(expiry.left_ms) },
            unmarked: None,
        });
        let changed_at = is_superseded.then_some(latest).or(interrupted_at);
        Candidate { key, wanted, present: after.stored, changed_at, is_superseded, current }
    }

    /// Joins the changes of a later run.
    fn followed_by(self, mut later: Change) -> Changed {
        let between = Some(later.before.since).filter(|since| *since != self.change.after.since);
        later.before = self.change.before;
        Changed { change: later, interrupted_at: between.or(self.interrupted_at) }
    }
}

/// Divides items into parts whose keys can be read at once.
fn parts<T>(all: Vec<T>) -> impl Iterator<Item = Vec<T>> {
    let mut rest = all.into_iter();
    std::iter::from_fn(move || Some(rest.by_ref().take(READS_MAX).collect::<Vec<T>>()).filter(|part| !part.is_empty()))
}

fn revision_and_time(revision: Index, time: Option<u64>) -> String {
    format!("revision {revision}{}", time.map_or(String::new(), |time| format!(" ({})", notation::full_time(time))))
}
