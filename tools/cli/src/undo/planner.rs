//! Finds the keys that differ from their target, in the history or in a backup, and plans a write for each that the
//! rules permit. Nothing is written here.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;

use client::{Expiry, Index, Span};

use super::backup::{BackupError, OpenBackup};
use super::cluster::{Change, Stored};
use super::plan::Spool;
use super::rules::{self, Rules, Skip, Wanted};
use super::target::{Form, Run, Target};
use super::{failed, kubernetes, Undo};
use crate::report::Report;
use crate::{exit, history, text};

/// The most keys whose current state is read at once.
const READS_MAX: usize = 256;
/// The most keys that a warning names, except in a dry run.
const NAMED_MAX: usize = 10;

pub(super) struct Planner<'u, 'a> {
    undo: &'u mut Undo<'a>,
    rules: Rules<'a>,
    spool: Spool,
    other_clusters: kubernetes::OtherClusters,
    /// The things that writing the planned objects cannot bring back.
    caveats: BTreeSet<&'static str>,
    /// In the undo of a deletion: the planned objects that someone has updated while it went on.
    updated: Option<Vec<Vec<u8>>>,
}

/// A key that the undone revisions have changed.
struct Changed {
    change: Change,
    /// A revision that is not undone has changed the key too, before the last one that is.
    interrupted_at: Option<Index>,
}

/// The current keys of the selection that have not been compared yet.
struct Current {
    page: VecDeque<(Vec<u8>, Stored)>,
    /// The start of the next page, or `None` after the last.
    next: Option<Vec<u8>>,
}

impl<'u, 'a> Planner<'u, 'a> {
    pub(super) fn new(undo: &'u mut Undo<'a>, mut spool: Spool) -> Result<Self, Report> {
        spool.totals.is_one_by_one = undo.selection.namespace.is_some();
        let rules = Rules::new(undo.cluster, undo.arguments)?;
        Ok(Self {
            rules,
            undo,
            spool,
            other_clusters: kubernetes::OtherClusters::default(),
            caveats: BTreeSet::new(),
            updated: None,
        })
    }

    /// Whether a key in the range is selected. A namespace has no keys of another cluster.
    fn selects(&mut self, key: &[u8]) -> Result<bool, Report> {
        let selection = self.undo.selection;
        let is_included = selection.includes(key);
        if !is_included || selection.namespace.is_none() {
            return Ok(is_included);
        }
        Ok(!self.other_clusters.have(self.undo.cluster, &selection.from, key)?)
    }

    /// Returns the plan. `scratch` is a directory for temporary files.
    pub(super) fn run(mut self, target: &Target, open_backup: OpenBackup, scratch: &Path) -> Result<Spool, Report> {
        target.dated.iter().for_each(|dated| self.undo.view.note(&dated.to_string()));
        let overwritten_since = match &target.form {
            Form::Revisions(runs) => {
                if let [(after, up_to)] = runs[..] {
                    if after.next() == up_to {
                        self.describe("revision", up_to)?;
                    }
                }
                self.revert(runs, false).map(|()| None)?
            }
            Form::Deletion(deletion) => {
                self.describe("the deletion began at revision", deletion.first)?;
                self.updated = Some(Vec::new());
                if deletion.is_under_way {
                    self.caveats.insert(kubernetes::UNDER_WAY);
                }
                self.revert(&[(deletion.first.previous(), deletion.last)], true).map(|()| None)?
            }
            Form::Past(run) => {
                self.revert(&[*run], false)?;
                // The revision need not have changed a selected key, or any key.
                let summary = self.undo.cluster.summary(Span { up_to: run.0, ..Span::default() }).map_err(failed)?;
                let time = summary.and_then(|summary| summary.stamp.time);
                Some(revision_and_time(run.0, target.dated.first().map(|dated| dated.asked).or(time)))
            }
            Form::Backup(file) => Some(self.compare_with_backup(file, open_backup, scratch)?),
        };
        let lost_updates = self.lost_updates();
        let totals = &mut self.spool.totals;
        let keys = text::counted(totals.writes(), "key");
        let overwrites = overwritten_since.map(|since| format!("this overwrites all work on {keys} since {since}"));
        let two_holders = "--leased changes keys that may be locks, so a lock can get two holders";
        self.caveats.extend(self.rules.risks_two_holders.then_some(two_holders));
        totals.warnings =
            overwrites.into_iter().chain(lost_updates).chain(self.caveats.into_iter().map(str::to_owned)).collect();
        Ok(self.spool)
    }

    /// Warns of updates that do not return. They may be a user's, or a controller's reaction to the deletion.
    fn lost_updates(&self) -> Option<String> {
        let keys = self.updated.as_ref().filter(|keys| !keys.is_empty())?;
        let named_max = if self.undo.arguments.dry_run { usize::MAX } else { NAMED_MAX };
        let names: Vec<String> = keys.iter().take(named_max).map(|key| text::show(key)).collect();
        let rest = if keys.len() > named_max { " and more, which --dry-run lists" } else { "" };
        let what = "these objects return without the updates that they got during the deletion";
        Some(format!("{what}: {}{rest}; `raftkv history KEY` shows those", names.join(", ")))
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

    /// `is_deletion` says that the run is that of a namespace's deletion, in which other work may have gone on.
    fn revert(&mut self, runs: &[Run], is_deletion: bool) -> Result<(), Report> {
        let selection = self.undo.selection;
        // These keys have changed after their run, possibly only by later runs.
        let mut open: BTreeMap<Vec<u8>, Changed> = BTreeMap::new();
        for (position, &(after, up_to)) in runs.iter().enumerate() {
            let mut next = Some(selection.span(after, up_to));
            while let Some(span) = next {
                let page = self.undo.cluster.changes(span).map_err(failed)?;
                next = (page.skip > 0).then_some(Span { skip: page.skip, ..span });
                self.spool.totals.has_hidden |= page.has_hidden;
                let mut complete = Vec::new();
                for change in page.changes.into_iter().filter(|change| selection.includes(&change.key)) {
                    let changed = match open.remove(&change.key) {
                        Some(earlier) => earlier.followed_by(change),
                        None if is_deletion && change.before.stored.is_none() => continue,
                        None if is_deletion => Changed::during_deletion(change),
                        None => Changed { change, interrupted_at: None },
                    };
                    if changed.change.latest > up_to && position + 1 < runs.len() {
                        open.insert(changed.change.key.clone(), changed);
                    } else {
                        complete.push(changed);
                    }
                }
                self.revert_keys(complete)?;
            }
        }
        self.revert_keys(open.into_values().collect())
    }

    /// Reads the keys that have changed after their run, because an earlier undo may have brought them back.
    fn revert_keys(&mut self, all: Vec<Changed>) -> Result<(), Report> {
        let mut all = all.into_iter().peekable();
        while all.peek().is_some() {
            let part: Vec<Changed> = all.by_ref().take(READS_MAX).collect();
            let superseded = part.iter().filter(|changed| changed.is_superseded());
            let keys: Vec<&[u8]> = superseded.map(|changed| &*changed.change.key).collect();
            let entries = self.undo.cluster.get_all(&keys);
            let mut reads = entries.into_iter().zip(self.undo.cluster.expiries(&keys));
            for changed in part {
                let mut current = None;
                if changed.is_superseded() {
                    let (entry, expiry) = reads.next().expect("each such key was read");
                    let found = entry.map_err(failed)?.zip(expiry.map_err(failed)?);
                    current = found.map(|(entry, expiry)| Stored { entry, expiry });
                }
                self.revert_key(changed, current)?;
            }
        }
        Ok(())
    }

    /// `current` is the state of a key that is [superseded](Changed::is_superseded).
    fn revert_key(&mut self, changed: Changed, current: Option<Stored>) -> Result<(), Report> {
        let is_superseded = changed.is_superseded();
        let Changed { change: Change { key, before, after, latest }, interrupted_at } = changed;
        let now_ms = self.undo.cluster.now_ms();
        let wanted = before.stored.map(|Stored { entry, expiry }| Wanted {
            value: entry.value,
            revision: entry.revision,
            create_revision: entry.create_revision,
            expiry: expiry.ends,
            deadline_ms: if expiry.left_ms == 0 { 0 } else { now_ms.saturating_add(expiry.left_ms) },
        });
        if is_superseded && rules::is_back(self.undo.cluster, &key, wanted.as_ref(), current.as_ref())? {
            self.undo.view.looked_at();
            return Ok(());
        }
        let changed_at = is_superseded.then_some(latest).or(interrupted_at);
        let revision = wanted.as_ref().map(|wanted| wanted.revision);
        let writes = self.spool.totals.writes();
        self.decide(&key, wanted, after.stored, changed_at)?;
        let is_planned = self.spool.totals.writes() > writes;
        if let (Some(updated), Some(revision)) = (&mut self.updated, revision) {
            if is_planned && kubernetes::was_updated(self.undo.cluster, &key, revision)? {
                updated.push(key);
            }
        }
        Ok(())
    }

    /// Walks over the keys of a backup and the current keys side by side. Returns the words for the backup's state.
    fn compare_with_backup(&mut self, file: &Path, open_backup: OpenBackup, scratch: &Path) -> Result<String, Report> {
        let Undo { arguments, selection, .. } = *self.undo;
        let unreadable = |BackupError { name, exit, what, hint }| Report::new(name, exit, what, &hint);
        let backup = open_backup(file, arguments.to.as_ref(), scratch).map_err(unreadable)?;
        backup.dated.inspect(|dated| self.undo.view.note(&dated.to_string()));
        self.undo.view.heading(&format!(
            "{} at revision {}",
            text::printable(&file.to_string_lossy()),
            backup.revision
        ))?;
        let is_own = backup.cluster == self.undo.cluster.id();
        let named = if arguments.leased && !is_own { self.undo.cluster.named_leases()? } else { BTreeMap::new() };
        // Another cluster's lease ids mean nothing here, but a lease's name does.
        let translated = |expiry: Expiry| match expiry.lease() {
            Some(lease) if is_own => Expiry::With(lease),
            Some(_) => Expiry::With(named.get(&expiry.lease_name()).copied().unwrap_or_default()),
            None => expiry,
        };
        let mut current = Current { page: VecDeque::new(), next: Some(selection.from.clone()) };
        let mut result = Ok(());
        let mut has_keys = false;
        (backup.read)(&selection.from, &selection.to, &mut |item, expiry| {
            let selected = self.selects(item.key);
            if !matches!(selected, Ok(true)) {
                self.undo.view.looked_at();
                result = selected.map(drop);
                return result.is_ok();
            }
            has_keys = true;
            let wanted = Wanted {
                value: item.versioned.value.to_vec(),
                revision: if is_own { item.versioned.revision } else { Index(0) },
                create_revision: item.versioned.create_revision,
                expiry: translated(expiry),
                deadline_ms: if let Expiry::At(time) = expiry {
                    time.0.saturating_add_signed(backup.offset_ms)
                } else {
                    0
                },
            };
            result = self
                .remove_before(Some(item.key), &mut current)
                .and_then(|same| self.decide(item.key, Some(wanted), same, None));
            result.is_ok()
        })
        .map_err(unreadable)?;
        result?;
        // The wrong file is far more likely than the wish to remove everything.
        if !has_keys {
            let what = format!("{} has none of those keys at revision {}", file.display(), backup.revision);
            let hint = "check the name and the file; --to chooses an earlier point in the file's history";
            return Err(Report::new("NOT_FOUND", exit::NOT_FOUND, what, hint));
        }
        self.remove_before(None, &mut current)?;
        Ok(format!("the backup's {}", revision_and_time(backup.revision, backup.time)))
    }

    /// Plans the removal of the current keys before `end`, or of all that are left, because the backup lacks them.
    /// Returns the current value of `end`.
    fn remove_before(&mut self, end: Option<&[u8]>, current: &mut Current) -> Result<Option<Stored>, Report> {
        loop {
            if let Some(from) = current.next.take_if(|_| current.page.is_empty()) {
                current.page = self.undo.cluster.scan(&from, &self.undo.selection.to).map_err(failed)?.into();
                current.next = current.page.back().map(|(last, _)| [&last[..], &[0]].concat());
            }
            let is_reached = current.page.front().is_some_and(|(key, _)| end.is_none_or(|end| **key <= *end));
            match is_reached.then(|| current.page.pop_front()).flatten() {
                Some((key, stored)) if Some(&*key) == end => return Ok(Some(stored)),
                Some((key, stored)) => self.decide(&key, None, Some(stored), None)?,
                None => return Ok(None),
            }
        }
    }

    /// Plans the write that turns `present` into `wanted`. `changed_at` is a revision whose work that would destroy.
    fn decide(
        &mut self,
        key: &[u8],
        wanted: Option<Wanted>,
        present: Option<Stored>,
        changed_at: Option<Index>,
    ) -> Result<(), Report> {
        let is_selected = self.selects(key)?;
        let Undo { cluster, view, selection, .. } = self.undo;
        view.looked_at();
        if !is_selected || rules::is_back(*cluster, key, wanted.as_ref(), present.as_ref())? {
            return Ok(());
        }
        let old = wanted.as_ref().map(|wanted| &wanted.value);
        let new = present.as_ref().map(|present| &present.entry.value);
        let is_object = old.into_iter().chain(new).any(|value| kubernetes::is_object(key, value));
        let write = match changed_at {
            Some(revision) => Err(Skip::ChangedSince(revision)),
            None => self.rules.write(*cluster, key, wanted, present.as_ref())?,
        };
        match write {
            Err(skip) => {
                self.spool.totals.skipped += 1;
                self.spool.totals.spared += u64::from(selection.can_spare(key));
                view.skipped(key, skip)
            }
            Ok(write) => {
                self.spool.totals.is_one_by_one |= is_object;
                match (&present, &write.value) {
                    (None, Some(value)) if is_object => {
                        self.caveats.extend(kubernetes::caveats(value, selection.namespace.is_some()));
                    }
                    (Some(Stored { entry, .. }), value) if is_object => {
                        self.caveats.extend(kubernetes::caveat_of_existing(&entry.value, value.is_none()));
                    }
                    _ => {}
                }
                view.planned_write(&write)?;
                self.spool.push(&write)
            }
        }
    }
}

impl Changed {
    /// Whether the key has changed again after the undone revisions.
    fn is_superseded(&self) -> bool {
        self.change.latest > self.change.after.since
    }

    /// An object that the deletion of its namespace has neither removed nor marked was changed by someone else.
    fn during_deletion(change: Change) -> Changed {
        let after = change.after.stored.as_ref();
        let is_deleted = after.is_none_or(|stored| kubernetes::is_marked(&change.key, &stored.entry.value));
        Changed { interrupted_at: (!is_deleted).then_some(change.after.since), change }
    }

    /// Joins the changes of a later run.
    fn followed_by(self, mut later: Change) -> Changed {
        let between = Some(later.before.since).filter(|since| *since != self.change.after.since);
        later.before = self.change.before;
        Changed { change: later, interrupted_at: between.or(self.interrupted_at) }
    }
}

fn revision_and_time(revision: Index, time: Option<u64>) -> String {
    format!("revision {revision}{}", time.map_or(String::new(), |time| format!(" ({})", notation::full_time(time))))
}
