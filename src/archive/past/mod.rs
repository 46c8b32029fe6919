//! Answers the queries of `--backup` (C-194).
//!
//! A [`Past`] has states, and the changes between them. An archive's changes are taken from its replay, so the
//! cluster's compactions hide none. A query holds one state, and its results for one *window*: the revisions between
//! two bases.

mod archive;
mod file;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use backup_reader::{BackupError, BackupReader, KeyDifference, KeyVersions, VisitKey};
use client::internal::{PastKey, owned};
use client::{Access, Expiry, KeyExpiry, Removal, Settings, Version};
use kv::{ViewPinned, expiry_at, upper_bound};
use notation::{Dated, Point};
use protocol::downtime::KeyClock;
use protocol::timeline::{RevisionPage, RevisionSummary, Span, Stamp};
use protocol::watch::{Change, Happened};
use protocol::{ClusterId, Index, LogTime};

use crate::cluster::Remote;
use crate::line::Line;
use crate::replay::Reader;
use crate::replayed::open_line;
use crate::{Error, Need, Notes, ReadOptions, location};

pub(crate) trait Past {
    fn extent(&self) -> (Index, Index);
    fn first_time(&self) -> Option<u64>;
    fn date(&mut self, second: u64) -> Result<Dated, Error>;
    /// The last window at or before `up_to`: the revision before it, and its last one.
    fn window(&mut self, up_to: Index) -> Result<Option<(Index, Index)>, Error>;
    /// See [`BackupReader::reach`].
    fn reach(&mut self, _revision: Index) -> Result<(), Error> {
        Ok(())
    }
    /// Tells the user that the revisions in between are not listed.
    fn note_gap(&self, _after: Index, _up_to: Index) {}
    /// Passes the keys at a revision, and its log time and downtime, to `visit`.
    fn state(&mut self, revision: Index, visit: &mut dyn FnMut(ViewPinned<'_>, KeyClock)) -> Result<(), Error>;
    /// Passes the changes after `after`, up to and including `up_to`, to `visit` in order.
    fn changes(&mut self, after: Index, up_to: Index, visit: &mut VisitChange<'_>) -> Result<(), Error>;
}

/// Takes a change, and functions that return whether the key has existed before, and the time and the author.
pub(crate) type VisitChange<'a> = dyn FnMut(Change<'_>, &dyn Fn() -> bool, &dyn Fn() -> Stamp) + 'a;

/// The reader of a backup file or an archive.
pub struct Queries {
    past: Box<dyn Past>,
    /// The present log time, if the past reaches up to it.
    now: Option<LogTime>,
    /// That time as a key time, once a key with a TTL has needed it.
    clock: Option<KeyClock>,
    /// The removals that were seen of keys in earlier differences. No state tells since when a key is missing.
    removals: BTreeSet<(Vec<u8>, Index)>,
}

/// A key whose versions up to the revision `last` are wanted, for the page at `position`.
struct Wanted<'a> {
    key: &'a [u8],
    position: usize,
    last: Index,
}

impl Queries {
    /// Opens a backup file or an archive. A `point` that is a time may choose the archive's line.
    pub fn open(
        path: &Path,
        options: ReadOptions<'_>,
        point: Option<&Point>,
        need: Need<'_>,
        notes: Notes,
    ) -> Result<Self, Error> {
        let Some(line) = open_line(path, options, point, need, &std::env::temp_dir(), notes)? else {
            return Ok(Queries::new(file::Loaded::open(path)?, None));
        };
        let end_ms = line.strands.iter().map(|strand| strand.tip.time_ms).max().unwrap_or_default();
        if end_ms + health::ARCHIVE_LAG_MS_MAX < crate::now_ms() {
            (line.reader.notes)(&format!("the archive ends at {}", notation::full_time(end_ms / 1_000)));
        }
        Ok(Queries::new(line, None))
    }

    /// Opens the line of a running cluster, and continues it up to the present with that cluster's log.
    pub fn of_running(
        path: &Path,
        options: ReadOptions<'_>,
        id: ClusterId,
        settings: Settings,
        access: Access,
        notes: Notes,
    ) -> Result<Self, Error> {
        if !location::is_archive(path) {
            return Err(Error::Usage(format!("{} is no archive; --from takes a backup file", path.display())));
        }
        let reader = Reader::open(path, options, &std::env::temp_dir(), notes)?.for_repeated_reads(path)?;
        let (line, now) = Line::of_running(reader, id, &mut Remote::new(settings, access))?;
        if options.line.is_some_and(|name| name != line.name.to_string()) {
            return Err(Error::Usage(format!("the cluster's line is {}; --from takes keys from another", line.name)));
        }
        Ok(Queries::new(line, Some(now)))
    }

    pub(crate) fn new(past: impl Past + 'static, now: Option<LogTime>) -> Self {
        Queries { past: Box::new(past), now, clock: None, removals: BTreeSet::new() }
    }

    /// Like [`Past::window`], with a note if a gap after `after` is skipped.
    fn window(&mut self, after: Index, up_to: Index) -> Result<Option<(Index, Index)>, Error> {
        let up_to = up_to.min(self.past.extent().1);
        let Some(window) = self.past.window(up_to)?.filter(|_| after < up_to) else { return Ok(None) };
        if window.1 < up_to {
            self.past.note_gap(window.1, up_to);
        }
        Ok(Some(window).filter(|(_, last)| after < *last))
    }

    fn is_in_window(&mut self, revision: Index) -> Result<bool, Error> {
        Ok(self.past.window(revision)?.is_some_and(|(_, last)| last == revision))
    }

    /// Reads the pages of keys that begin in one window. The keys are sorted.
    fn versions_in(
        &mut self,
        after: Index,
        keys: &[Wanted<'_>],
        with_stamps: bool,
        pages: &mut [KeyVersions],
    ) -> Result<(), Error> {
        let mut at_start = Vec::new();
        self.past.state(after, &mut |state, _| {
            at_start = keys.iter().map(|wanted| state.get(wanted.key).as_ref().map(owned)).collect()
        })?;
        let up_to = keys.iter().map(|wanted| wanted.last).fold(after, Index::max);
        self.past.changes(after, up_to, &mut |Change { key, what }, _, stamp| {
            let start = keys.partition_point(|wanted| wanted.key < key);
            let same = keys[start..].iter().take_while(|wanted| wanted.key == key);
            for wanted in same.filter(|wanted| what.revision() <= wanted.last) {
                let versions = &mut pages[wanted.position].versions;
                versions.pop_if(|(earlier, _)| earlier.revision() == what.revision());
                versions.push((version(what), if with_stamps { stamp() } else { Stamp::default() }));
            }
        })?;
        let (first, _) = self.past.extent();
        for (wanted, entry) in keys.iter().zip(at_start) {
            let page = &mut pages[wanted.position];
            page.versions.reverse();
            // The windows up to the key's last write before this one need no replay.
            page.resume = match entry {
                None if after == first => Index(0),
                None => after,
                Some(entry) if with_stamps && self.is_in_window(entry.revision)? => entry.revision,
                Some(entry) => {
                    let before = entry.revision.previous();
                    page.versions.push((Version::Written(entry), Stamp::default()));
                    Some(before).filter(|before| *before >= first).unwrap_or_default()
                }
            };
        }
        Ok(())
    }

    /// Fills in one side of the differences. Ascending revisions let one replay serve all spans.
    fn fill(&mut self, spans: &[Span<'_>], found: &mut [BTreeMap<Vec<u8>, KeyDifference>]) -> Result<(), Error> {
        let sides = spans
            .iter()
            .enumerate()
            .flat_map(|(position, span)| [(span.after, position, false), (span.up_to, position, true)]);
        for (revision, position, is_after) in BTreeSet::from_iter(sides) {
            self.past.state(revision, &mut |state, clock| {
                for KeyDifference { key, before, after, .. } in found[position].values_mut() {
                    let side = if is_after { after } else { before };
                    side.value = state.found(key).map(|found| (owned(&found.versioned), reported(found.ends, clock)));
                    side.since = side.value.as_ref().map_or(side.since, |(entry, _)| entry.revision);
                }
            })?;
        }
        let sides = found.iter_mut().flat_map(BTreeMap::values_mut).flat_map(|it| [&mut it.before, &mut it.after]);
        for (_, expiry) in sides.filter_map(|side| side.value.as_mut()) {
            if expiry.ends.has_deadline()
                && let Some(now) = self.present_clock()?
            {
                *expiry = expiry_at(expiry.ends, now);
            }
        }
        Ok(())
    }

    /// The present time, if the past reaches up to it. Only the last state has the downtime of all outages (C-366).
    fn present_clock(&mut self) -> Result<Option<KeyClock>, Error> {
        if let (Some(now), None) = (self.now, self.clock) {
            let last = self.past.extent().1;
            self.past.state(last, &mut |_, last| self.clock = Some(KeyClock { log_time: now, ..last }))?;
        }
        Ok(self.clock)
    }
}

impl BackupReader for Queries {
    fn extent(&self) -> (Index, Index) {
        self.past.extent()
    }

    fn reach(&mut self, revision: Index) -> Result<(), BackupError> {
        Ok(self.past.reach(revision)?)
    }

    fn first_time(&self) -> Option<u64> {
        self.past.first_time()
    }

    fn date(&mut self, seconds: u64) -> Result<Dated, BackupError> {
        Ok(self.past.date(seconds)?)
    }

    fn keys(&mut self, at: Index, from: &[u8], to: &[u8], visit: &mut VisitKey<'_>) -> Result<(), BackupError> {
        self.past.state(at, &mut |state, clock| {
            let mut keys = state
                .range(from, None)
                .with_expiry()
                .take_while(|(item, _)| upper_bound(to).is_none_or(|to| item.key < to));
            let _ = keys.all(|(item, expiry)| visit(item.key, owned(&item.versioned), reported(expiry, clock)));
        })?;
        Ok(())
    }

    fn revisions(&mut self, span: Span<'_>) -> Result<RevisionPage, BackupError> {
        let Some((start, up_to)) = self.window(span.after, span.up_to)? else { return Ok(RevisionPage::default()) };
        let mut revisions: Vec<RevisionSummary> = Vec::new();
        self.past.changes(start.max(span.after), up_to, &mut |Change { key, what }, has_existed, stamp| {
            if !span.contains(key) {
                return;
            }
            let mut summary = revisions.pop_if(|last| last.revision == what.revision()).unwrap_or_default();
            summary.revision = what.revision();
            summary.stamp = stamp();
            summary.include(key);
            match what {
                // A new lease resets the version of an existing key.
                Happened::Written(written) if written.version == 1 && !has_existed() => summary.created += 1,
                Happened::Written(_) => summary.changed += 1,
                _ => summary.removed += 1,
            }
            revisions.push(summary);
        })?;
        revisions.reverse();
        Ok(RevisionPage { resume: if start > span.after { start } else { Index(0) }, skip: 0, revisions })
    }

    fn versions(&mut self, starts: &[(&[u8], Index)], with_stamps: bool) -> Result<Vec<KeyVersions>, BackupError> {
        let (_, last) = self.past.extent();
        let mut by_window: BTreeMap<Index, Vec<Wanted<'_>>> = BTreeMap::new();
        for (position, &(key, newest)) in starts.iter().enumerate() {
            let newest = if newest == Index(0) { last } else { newest };
            self.past.reach(newest)?;
            let window = self.window(Index(0), newest)?;
            // The longer listing may have shown that the history begins after `newest`.
            let (first, _) = self.past.extent();
            let Some((after, up_to)) = window.or((first <= newest).then_some((first, first))) else { continue };
            by_window.entry(after).or_default().push(Wanted { key, position, last: up_to });
        }
        let mut pages = vec![KeyVersions::default(); starts.len()];
        for (after, mut keys) in by_window {
            keys.sort_unstable_by_key(|wanted| (wanted.key, wanted.position));
            self.versions_in(after, &keys, with_stamps, &mut pages)?;
        }
        Ok(pages)
    }

    fn differences(&mut self, spans: &[Span<'_>]) -> Result<Vec<Vec<KeyDifference>>, BackupError> {
        let mut found = vec![BTreeMap::<Vec<u8>, KeyDifference>::new(); spans.len()];
        let after = spans.iter().map(|span| span.after).min().unwrap_or_default();
        let up_to = spans.iter().map(|span| span.up_to).fold(after, Index::max);
        // Only an undo needs to know who has changed a key since.
        let end = if self.now.is_some() && after < up_to { up_to.max(self.past.extent().1) } else { up_to };
        let removals = &mut self.removals;
        self.past.changes(after, end, &mut |Change { key, what }, _, _| {
            let revision = what.revision();
            for (span, found) in
                spans.iter().zip(&mut found).filter(|(span, _)| revision > span.after && span.contains(key))
            {
                if revision <= span.up_to && !found.contains_key(key) {
                    let mut before = PastKey::default();
                    let removed = removals.range((key.to_vec(), Index(0))..=(key.to_vec(), span.after)).next_back();
                    before.since = removed.map_or(Index(0), |(_, revision)| *revision);
                    found.insert(key.to_vec(), KeyDifference { key: key.to_vec(), before, ..KeyDifference::default() });
                }
                let Some(difference) = found.get_mut(key) else { continue };
                difference.latest = revision;
                if revision <= span.up_to {
                    difference.after.since = revision;
                }
                if end > up_to && !matches!(what, Happened::Written(_)) {
                    removals.insert((key.to_vec(), revision));
                }
            }
        })?;
        self.fill(spans, &mut found)?;
        Ok(found.into_iter().map(|keys| keys.into_values().collect()).collect())
    }
}

/// A key's expiry as a node reports it, which is without the name that a lease of etcd has.
fn reported(ends: Expiry, clock: KeyClock) -> KeyExpiry {
    expiry_at(ends.lease().map_or(ends, Expiry::With), clock)
}

fn version(what: Happened<'_>) -> Version {
    let why = match what {
        Happened::Written(versioned) => return Version::Written(owned(&versioned)),
        Happened::Expired(_) => Removal::Expired,
        Happened::OwnerEnded(_) => Removal::OwnerEnded,
        _ => Removal::Asked,
    };
    Version::Removed { revision: what.revision(), why }
}

#[cfg(test)]
mod tests {
    use protocol::SessionId;

    use super::*;

    #[test]
    fn a_key_with_a_lease_of_etcd_keeps_its_owner_c194() {
        let lease = SessionId(7);
        assert_eq!(reported(Expiry::Named { lease, name: 9 }, KeyClock::default()).ends, Expiry::With(lease));
    }
}
