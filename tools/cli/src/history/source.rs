//! The place that `get` and `history` read from, so that they show a cluster and a backup in the same way.

use backup_reader::{BackupReader, KeyDifference};
use client::internal::{Difference, ScanOptions};
use client::{Client, Entry, Index, KeyExpiry, Version};
use notation::Point;
use protocol::timeline::{RevisionSummary, Span, Stamp};

use crate::args::Globals;
use crate::history::point;
use crate::output::report::Report;
use crate::{output, text};

type WithExpiry = (Entry, Option<KeyExpiry>);

pub(crate) enum Source<'a> {
    Cluster(&'a mut Client),
    Backup(&'a mut dyn BackupReader),
}

/// Items that are read as they are needed. An error is the last item.
pub(crate) type Items<'a, T> = Box<dyn Iterator<Item = Result<T, Report>> + 'a>;

impl Source<'_> {
    /// Returns the revision that a point stands for. For a time, a note says which one that is.
    pub(crate) fn resolve(&mut self, globals: &Globals, point: &Point) -> Result<Index, Report> {
        match (self, point) {
            (Source::Cluster(client), _) => point::resolve(client, globals, point),
            (Source::Backup(_), Point::Revision(revision)) => Ok(*revision),
            (Source::Backup(reader), Point::Time { seconds, .. }) => {
                let dated = reader.date(*seconds)?;
                output::note(globals, &dated.to_string());
                Ok(dated.revision)
            }
        }
    }

    /// The first and the last revision of the history.
    pub(crate) fn extent(&mut self) -> Result<(Index, Index), Report> {
        match self {
            Source::Cluster(client) => {
                client.history().map(|status| (status.compacted, status.revision)).map_err(failed)
            }
            Source::Backup(reader) => Ok(reader.extent()),
        }
    }

    pub(crate) fn get(&mut self, key: &[u8], at: Option<Index>) -> Result<Option<Entry>, Report> {
        let entry = match (self, at) {
            (Source::Backup(reader), _) => return Ok(find(&mut **reader, key, at)?.map(|(entry, _)| entry)),
            (Source::Cluster(client), Some(revision)) if !key.is_empty() => client.get_at(key, revision),
            (Source::Cluster(client), _) => client.get(key),
        };
        entry.map_err(|error| Report::of(&error, &text::name(key)))
    }

    /// Reads a key together with its expiry. Two reads could show a lock's value without its lease.
    pub(crate) fn get_with_expiry(&mut self, key: &[u8], at: Option<Index>) -> Result<Option<WithExpiry>, Report> {
        match self {
            Source::Backup(reader) => Ok(find(&mut **reader, key, at)?.map(|(entry, expiry)| (entry, Some(expiry)))),
            Source::Cluster(client) => scan_key(client, key, at).map_err(|error| Report::of(&error, &text::name(key))),
        }
    }

    /// Lists the revisions of a span, newest first.
    pub(crate) fn revisions<'s>(&'s mut self, span: Span<'s>) -> Items<'s, RevisionSummary> {
        match self {
            Source::Cluster(client) => Box::new(client.revisions(span).map(|summary| summary.map_err(failed))),
            Source::Backup(reader) => paged(span.up_to, move |up_to| {
                let page = reader.revisions(Span { up_to, ..span })?;
                Ok((page.revisions, page.resume))
            }),
        }
    }

    /// Lists the versions of a key, newest first.
    pub(crate) fn versions<'s>(&'s mut self, key: &'s [u8]) -> Items<'s, (Version, Stamp)> {
        match self {
            Source::Cluster(client) => {
                let mut versions = client.versions(key).with_stamps();
                Box::new(std::iter::from_fn(move || {
                    let version = versions.next()?.map_err(|error| Report::of(&error, &text::name(key)));
                    Some(version.map(|version| (version, versions.last_stamp().clone())))
                }))
            }
            Source::Backup(reader) => paged(Index(0), move |newest| {
                let page = reader.versions(&[(key, newest)], true)?.remove(0);
                Ok((page.versions, page.resume))
            }),
        }
    }

    pub(crate) fn differences<'s>(&'s mut self, span: Span<'s>) -> Items<'s, KeyDifference> {
        let own = |Difference { key, before, after, latest, .. }| KeyDifference { key, before, after, latest };
        match self {
            Source::Cluster(client) => {
                Box::new(client.differences(span).map(move |each| each.map(own).map_err(failed)))
            }
            Source::Backup(reader) => paged(Index(0), move |_| Ok((reader.differences(&[span])?.remove(0), Index(0)))),
        }
    }
}

/// Joins pages. `read` returns the items at a start, and the next start or 0.
pub(crate) fn paged<'a, T: 'a>(
    start: Index,
    mut read: impl FnMut(Index) -> Result<(Vec<T>, Index), Report> + 'a,
) -> Items<'a, T> {
    let mut next = Some(start);
    let mut page = Vec::new().into_iter();
    Box::new(std::iter::from_fn(move || {
        loop {
            if let Some(item) = page.next() {
                return Some(Ok(item));
            }
            match read(next.take()?) {
                Ok((items, resume)) => {
                    page = items.into_iter();
                    next = Some(resume).filter(|resume| *resume > Index(0));
                }
                Err(report) => return Some(Err(report)),
            }
        }
    }))
}

/// Reads a key of a backup at a revision, or at the end.
pub(crate) fn find(
    reader: &mut dyn BackupReader,
    key: &[u8],
    at: Option<Index>,
) -> Result<Option<(Entry, KeyExpiry)>, Report> {
    let at = at.unwrap_or(reader.extent().1);
    let mut found = None;
    reader.keys(at, key, &[key, &[0]].concat(), &mut |_, entry, expiry| {
        found = Some((entry, expiry));
        false
    })?;
    Ok(found)
}

/// Only a scan reports a value and its expiry at once.
fn scan_key(client: &mut Client, key: &[u8], at: Option<Index>) -> Result<Option<WithExpiry>, client::Error> {
    let only_key = ScanOptions { from: key.to_vec(), to: [key, &[0]].concat(), ..ScanOptions::default() };
    let mut scan = client.scan(only_key)?.with_expiry();
    if let Some(revision) = at {
        scan = scan.at(revision);
    }
    let item = scan.next().transpose()?;
    Ok(item.map(|item| (item.entry, scan.last_expiry())))
}

fn failed(error: client::Error) -> Report {
    Report::of(&error, "history")
}
