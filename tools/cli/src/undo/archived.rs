//! `undo --backup`: a history that reaches back as far as the archive (C-194).
//!
//! The reader has every revision up to the moment at which it was opened, so the plan comes from it alone. Later
//! revisions, the present keys and all writes are the cluster's.

use std::time::Instant;

use backup_reader::{BackupReader, KeyDifference, KeyVersions};
use client::internal::PastKey;
use client::{Entry, Error, Index, Version};
use protocol::history::HistoryStatus;
use protocol::timeline::{RevisionAt, RevisionSummary, Span};

use super::cluster::{Change, ChangePage, State, Stored, VersionPage, local_error};
use crate::history::source::{self, Source};
use crate::output::report::Report;

/// Answers those methods of [`Cluster`](super::cluster::Cluster) that read the history.
pub(super) struct Archived {
    pub(super) reader: Box<dyn BackupReader>,
    pub(super) opened: Instant,
    /// The reader's last error, whose code and hint an [`Error`] cannot carry.
    pub(super) failure: Option<Report>,
}

/// Gives each of `count` requests its page, or the error of all.
fn each<T, P>(count: usize, pages: Result<Vec<T>, Error>, convert: impl Fn(T) -> P) -> Vec<Result<P, Error>> {
    match pages {
        Ok(pages) => pages.into_iter().map(|page| Ok(convert(page))).collect(),
        Err(error) => (0..count).map(|_| Err(error.clone())).collect(),
    }
}

impl Archived {
    pub(super) fn history(&self) -> HistoryStatus {
        let mut status = HistoryStatus::default();
        status.is_on = true;
        (status.compacted, status.revision) = self.reader.extent();
        status
    }

    pub(super) fn history_since(&mut self, revision: Index) -> Result<HistoryStatus, Error> {
        let reached = self.reader.reach(revision);
        self.noted(reached).map(|()| self.history())
    }

    pub(super) fn revision_at(&mut self, seconds: u64) -> Result<RevisionAt, Error> {
        let dated = self.reader.date(seconds);
        self.noted(dated).map(|dated| RevisionAt::Found { revision: dated.revision, time: dated.time })
    }

    pub(super) fn summary(&mut self, span: Span<'_>) -> Result<Option<RevisionSummary>, Error> {
        let last = Source::Backup(&mut *self.reader).revisions(span).next().transpose();
        self.noted(last)
    }

    pub(super) fn change_pages(&mut self, spans: &[Span<'_>]) -> Vec<Result<ChangePage, Error>> {
        let state = |PastKey { since, value, .. }| State {
            since,
            stored: value.map(|(entry, expiry)| Stored { entry, expiry }),
        };
        let change = |KeyDifference { key, before, after, latest }| Change {
            key,
            before: state(before),
            after: state(after),
            latest,
        };
        let differences = self.reader.differences(spans);
        each(spans.len(), self.noted(differences), |page| ChangePage {
            changes: page.into_iter().map(change).collect(),
            skip: 0,
            has_hidden: false,
        })
    }

    pub(super) fn version_pages(&mut self, starts: &[(&[u8], Index)]) -> Vec<Result<VersionPage, Error>> {
        let version = |(version, _)| match version {
            Version::Written(entry) => (entry.revision, Some(entry)),
            removal => (removal.revision(), None),
        };
        let pages = self.reader.versions(starts, false);
        each(starts.len(), self.noted(pages), |KeyVersions { versions, resume }| VersionPage {
            versions: versions.into_iter().map(version).collect(),
            resume,
        })
    }

    pub(super) fn get_at(&mut self, key: &[u8], revision: Index) -> Result<Option<Entry>, Error> {
        let found = source::find(&mut *self.reader, key, Some(revision));
        Ok(self.noted(found)?.map(|(entry, _)| entry))
    }

    fn noted<T>(&mut self, result: Result<T, impl Into<Report>>) -> Result<T, Error> {
        result.map_err(|error| local_error(self.failure.insert(error.into()).what.clone()))
    }
}
