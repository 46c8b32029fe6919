//! Decides what an undo does to each key, from the history or from a backup. Nothing is written here.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use client::{
    Client, Difference, Entry, Error, Expiry, HistoryStatus, Index, KeyExpiry, Scan, ScanOptions, SessionId, Span,
};
use notation::Point;

use super::backup::{BackupError, OpenBackup};
use super::plan::{now_ms, Lifetime, Place, Spool, Write};
use super::view::{Skip, View};
use super::{kubernetes, Selection, UndoArgs};
use crate::args::Globals;
use crate::report::Report;
use crate::{exit, history, lease, output, point, text};

pub(super) struct Planner<'a, 'g> {
    globals: &'a Globals,
    arguments: &'a UndoArgs,
    selection: &'a Selection,
    spool: &'a mut Spool,
    view: &'a mut View<'g>,
    /// The leases with which keys may return. Empty without `--leased`.
    live_leases: BTreeSet<SessionId>,
}

/// The revisions after the first, up to and including the second.
type Run = (Index, Index);

/// The value that a key should get back.
struct Wanted {
    value: Vec<u8>,
    create_revision: Index,
    expiry: Expiry,
    /// For a key with a TTL: when it expires, in milliseconds since 1970.
    deadline_ms: u64,
}

/// A key that the undone revisions have changed.
struct Changed {
    difference: Difference,
    /// A revision between two of them has changed the key too.
    interrupted_at: Option<Index>,
}

/// The current keys of the selection, with one key of look-ahead.
struct Current<'a> {
    scan: Scan<'a>,
    next: Option<(Vec<u8>, (Entry, KeyExpiry))>,
}

impl<'a, 'g> Planner<'a, 'g> {
    pub(super) fn new(
        globals: &'a Globals,
        arguments: &'a UndoArgs,
        selection: &'a Selection,
        spool: &'a mut Spool,
        view: &'a mut View<'g>,
    ) -> Self {
        Self { globals, arguments, selection, spool, view, live_leases: BTreeSet::new() }
    }

    pub(super) fn run(
        &mut self,
        client: &mut Client,
        history: &HistoryStatus,
        open_backup: OpenBackup,
        place: &Place,
    ) -> Result<(), Report> {
        if self.arguments.leased {
            self.live_leases = client.leases().map_err(failed)?.iter().map(|lease| lease.id).collect();
        }
        if let Some(file) = &self.arguments.from {
            return self.compare_with_backup(client, file, open_backup, place);
        }
        let runs = self.runs(client, history)?;
        self.revert(client, &runs)
    }

    /// Returns the revisions to revert, in ascending order and without overlaps.
    fn runs(&mut self, client: &mut Client, history: &HistoryStatus) -> Result<Vec<Run>, Report> {
        let mut runs: Vec<Run> = Vec::new();
        for typed in &self.arguments.revisions {
            let after = point::resolve_before(client, &typed.first)?;
            let up_to = point::resolve(client, self.globals, &typed.last)?;
            if up_to < after {
                return Err(Report::usage(format!(
                    "in {}..{}, the later revision comes first",
                    typed.first, typed.last
                )));
            }
            if up_to == after && matches!(typed.last, Point::Time { .. }) {
                let hint =
                    "`raftkv history log` lists the revisions with their times; --to returns to the state at a time";
                return Err(Report::new("NOT_FOUND", exit::NOT_FOUND, "no revision was made at that time", hint));
            }
            runs.push((after, up_to));
        }
        if let [(after, up_to)] = runs[..] {
            if up_to.0 - after.0 == 1 {
                self.describe(client, "revision", up_to)?;
            }
        }
        let after = match (&self.arguments.to, &self.selection.namespace) {
            (Some(to), None) => point::resolve(client, self.globals, to)?,
            (Some(to), Some(name)) => {
                let revision = point::resolve(client, self.globals, to)?;
                kubernetes::check_existed(client, self.selection, name, revision).map(|()| revision)?
            }
            (None, Some(name)) if runs.is_empty() => {
                let deletion = kubernetes::last_deletion(client, self.selection, name)?;
                if deletion.is_under_way {
                    let note = "the namespace is still being deleted; if objects go missing again, repeat the undo";
                    output::note(self.globals, note);
                }
                self.describe(client, "the deletion began at revision", deletion.first)?;
                deletion.first.previous()
            }
            _ => return Ok(merged(runs)),
        };
        Ok(vec![(after, history.revision.max(after))])
    }

    /// Shows when a revision was made and by whom, so that the user can tell whether it is the right one.
    fn describe(&mut self, client: &mut Client, name: &str, revision: Index) -> Result<(), Report> {
        let Selection { from, to, .. } = self.selection;
        let span = Span { from, to, after: revision.previous(), up_to: revision, skip: 0 };
        let Some(summary) = client.revisions(span).next().transpose().map_err(failed)? else { return Ok(()) };
        let time = summary.stamp.time.map(|time| format!(", {}", notation::full_time(time)));
        let author = summary.stamp.author.as_ref().map(|author| format!(", by {}", text::printable(author)));
        let stamp = time.unwrap_or_default() + &author.unwrap_or_default();
        let counts =
            if self.selection.namespace.is_some() { String::new() } else { format!(": {}", history::counts(&summary)) };
        self.view.heading(&format!("{name} {revision}{stamp}{counts}"))
    }

    fn revert(&mut self, client: &mut Client, runs: &[Run]) -> Result<(), Report> {
        let Selection { from, to, .. } = self.selection;
        // These keys have changed after their run, possibly only by later runs.
        let mut open: BTreeMap<Vec<u8>, Changed> = BTreeMap::new();
        let mut has_hidden = false;
        for (position, &(after, up_to)) in runs.iter().enumerate() {
            let mut differences = client.differences(Span { from, to, after, up_to, skip: 0 });
            for difference in &mut differences {
                let difference = difference.map_err(failed)?;
                if !self.selection.includes(&difference.key) {
                    continue;
                }
                let changed = match open.remove(&difference.key) {
                    Some(earlier) => earlier.followed_by(difference),
                    None => Changed { difference, interrupted_at: None },
                };
                if changed.difference.latest > up_to && position + 1 < runs.len() {
                    open.insert(changed.difference.key.clone(), changed);
                } else {
                    self.revert_key(changed)?;
                }
            }
            has_hidden |= differences.has_hidden();
        }
        open.into_values().try_for_each(|changed| self.revert_key(changed))?;
        if has_hidden {
            output::note(self.globals, "keys that you may not read have changed too; they are left as they are");
        }
        Ok(())
    }

    fn revert_key(&mut self, Changed { difference, interrupted_at }: Changed) -> Result<(), Report> {
        let Difference { key, before, after, latest, .. } = difference;
        let wanted = before.value.map(|(entry, expiry)| Wanted {
            value: entry.value,
            create_revision: entry.create_revision,
            expiry: expiry.ends,
            deadline_ms: if expiry.left_ms == 0 { 0 } else { now_ms().saturating_add(expiry.left_ms) },
        });
        let changed_at = Some(latest).filter(|latest| *latest > after.since).or(interrupted_at);
        self.decide(key, wanted, after.value, changed_at)
    }

    /// Walks over the keys of a backup and the current keys side by side.
    fn compare_with_backup(
        &mut self,
        client: &mut Client,
        file: &Path,
        open_backup: OpenBackup,
        place: &Place,
    ) -> Result<(), Report> {
        let unreadable = |BackupError { name, exit, what, hint }| Report::new(name, exit, what, &hint);
        let backup = open_backup(file, self.arguments.to.as_ref(), &place.scratch()).map_err(unreadable)?;
        backup.dated.inspect(|dated| output::note(self.globals, &dated.to_string()));
        self.view.heading(&format!("{} at revision {}", text::printable(&file.to_string_lossy()), backup.revision))?;
        let is_own = backup.cluster == client.pipeline().cluster();
        let named =
            if self.arguments.leased && !is_own { lease::by_name(client, self.globals)? } else { BTreeMap::new() };
        // Another cluster's lease ids mean nothing here, but a lease's name does.
        let translated = |expiry: Expiry| match expiry.lease() {
            Some(lease) if is_own => Expiry::With(lease),
            Some(_) => Expiry::With(named.get(&expiry.lease_name()).copied().unwrap_or_default()),
            None => expiry,
        };
        let Selection { from, to, .. } = self.selection;
        let options = ScanOptions { from: from.clone(), to: to.clone(), ..ScanOptions::default() };
        let mut current = Current { scan: client.scan(options).map_err(failed)?.with_expiry(), next: None };
        let mut result = Ok(());
        let mut has_keys = false;
        (backup.read)(from, to, &mut |item, expiry| {
            if !self.selection.includes(item.key) {
                self.view.looked_at();
                return true;
            }
            has_keys = true;
            let deadline_ms =
                if let Expiry::At(time) = expiry { time.0.saturating_add_signed(backup.offset_ms) } else { 0 };
            let (value, create_revision) = (item.versioned.value.to_vec(), item.versioned.create_revision);
            let wanted = Wanted { value, create_revision, expiry: translated(expiry), deadline_ms };
            result = self.remove_before(Some(item.key), &mut current).and_then(|()| {
                let same = current.next.take_if(|(key, _)| key == item.key).map(|(_, value)| value);
                self.decide(item.key.to_vec(), Some(wanted), same, None)
            });
            result.is_ok()
        })
        .map_err(unreadable)?;
        // The wrong file is far more likely than the wish to remove everything.
        if !has_keys {
            let what = format!("{} has none of those keys at revision {}", file.display(), backup.revision);
            let hint = "check the name and the file; --to chooses an earlier point in the file's history";
            return Err(Report::new("NOT_FOUND", exit::NOT_FOUND, what, hint));
        }
        result.and_then(|()| self.remove_before(None, &mut current))
    }

    /// Plans the removal of the current keys before `end`, or of all that are left. The backup does not have them.
    fn remove_before(&mut self, end: Option<&[u8]>, current: &mut Current<'_>) -> Result<(), Report> {
        loop {
            current.look_ahead().map_err(failed)?;
            match current.next.take_if(|(key, _)| end.is_none_or(|end| **key < *end)) {
                Some((key, value)) => self.decide(key, None, Some(value), None)?,
                None => return Ok(()),
            }
        }
    }

    /// Plans the write that turns `present` into `wanted`, unless a rule forbids it.
    fn decide(
        &mut self,
        key: Vec<u8>,
        wanted: Option<Wanted>,
        present: Option<(Entry, KeyExpiry)>,
        changed_at: Option<Index>,
    ) -> Result<(), Report> {
        self.view.looked_at();
        let old = wanted.as_ref().map(|wanted| (&wanted.value, wanted.expiry));
        let new = present.as_ref().map(|(entry, expiry)| (&entry.value, expiry.ends));
        if old == new || !self.selection.includes(&key) {
            return Ok(());
        }
        let is_object = old.into_iter().chain(new).any(|(value, _)| kubernetes::is_object(&key, value));
        let lifetime = match changed_at {
            Some(revision) => Err(Skip::ChangedSince(revision)),
            None => self.lifetime(wanted.as_ref(), new.and_then(|(_, expiry)| expiry.lease())),
        };
        match lifetime {
            Err(skip) => {
                self.spool.count_skipped(skip);
                self.view.skipped(&key, skip)
            }
            Ok(lifetime) => {
                let expected = present.map_or(Index(0), |(entry, _)| entry.revision);
                let created = wanted.as_ref().map_or(Index(u64::MAX), |wanted| wanted.create_revision);
                let write = Write { key, expected, created, value: wanted.map(|wanted| wanted.value), lifetime };
                self.view.planned_write(&write)?;
                self.spool.push(&write, is_object)
            }
        }
    }

    /// Returns how long a key lives after it has returned. `holder` is the lease that has the key now.
    fn lifetime(&self, wanted: Option<&Wanted>, holder: Option<SessionId>) -> Result<Lifetime, Skip> {
        let expiry = wanted.map_or(Expiry::Never, |wanted| wanted.expiry);
        // Taking a key from a lease would end a lock without its holder knowing.
        if holder.is_some() && holder != expiry.lease() {
            return Err(Skip::Held);
        }
        match (expiry.lease(), wanted) {
            (Some(_), _) if !self.arguments.leased => Err(Skip::Leased),
            (Some(lease), _) if self.live_leases.contains(&lease) => Ok(Lifetime::Lease(lease)),
            (Some(_), _) => Err(Skip::LeaseEnded),
            (None, Some(Wanted { expiry: Expiry::At(_), deadline_ms, .. })) => {
                (*deadline_ms > now_ms()).then_some(Lifetime::Until(*deadline_ms)).ok_or(Skip::Expired)
            }
            (None, _) => Ok(Lifetime::Forever),
        }
    }
}

impl Changed {
    /// Joins the changes of a later run.
    fn followed_by(self, mut later: Difference) -> Changed {
        let between = Some(later.before.since).filter(|since| *since != self.difference.after.since);
        later.before = self.difference.before;
        Changed { difference: later, interrupted_at: between.or(self.interrupted_at) }
    }
}

impl Current<'_> {
    fn look_ahead(&mut self) -> Result<(), Error> {
        if self.next.is_none() {
            let item = self.scan.next().transpose()?;
            let expiry = self.scan.last_expiry().unwrap_or(KeyExpiry { ends: Expiry::Never, left_ms: 0 });
            self.next = item.map(|item| (item.key, (item.entry, expiry)));
        }
        Ok(())
    }
}

/// Sorts runs, and joins those that overlap or touch.
fn merged(mut runs: Vec<Run>) -> Vec<Run> {
    runs.sort_unstable();
    runs.dedup_by(|(after, up_to), (_, end)| {
        let touches = after <= end;
        *end = if touches { *up_to.max(end) } else { *end };
        touches
    });
    runs
}

fn failed(error: Error) -> Report {
    let report = Report::of(&error, "undo");
    match error.reason {
        client::Reason::Compacted | client::Reason::HistoryOff => {
            report.with_hint("an undo needs the revision before the first one that it reverts; --from uses a backup")
        }
        _ => report,
    }
}
