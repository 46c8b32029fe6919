//! The index up to which an archiver may read, and the lag of each archive (C-190, C-196).

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use protocol::Index;

use crate::compact::SmallMap;
use crate::limits::{ARCHIVES_MAX, ARCHIVE_NAME_BYTES_MAX};
use crate::time::Time;

#[derive(Debug, Default)]
pub struct PublishedArchive {
    readable: AtomicU64,
    /// The last lag of each archive in seconds, and when it was reported.
    reports: Mutex<SmallMap<String, (u32, Time)>>,
    /// Whether there are reports. The raft thread asks that for each batch.
    is_expected: AtomicBool,
}

impl PublishedArchive {
    /// The last entry that is both applied and durable here. Up to it, the log's files have the committed entries for
    /// good. It is one number, because an applied and a durable index from two moments prove nothing: the files may
    /// still have the entries of an earlier leader.
    pub fn readable(&self) -> Index {
        // This pairs with `set_readable`, which follows the log's own publication.
        Index(self.readable.load(Ordering::Acquire))
    }

    pub(super) fn set_readable(&self, index: Index) {
        self.readable.store(index.0, Ordering::Release);
    }

    /// Records the lag of an archive. An empty name is no report.
    pub fn report(&self, now: Time, name: &str, lag: u32) {
        if name.is_empty() {
            return;
        }
        // The name appears in labels of metrics and on terminals.
        let name = name.replace(|letter: char| !letter.is_ascii_graphic() || "\"\\".contains(letter), "_");
        let name = &name[name.len().saturating_sub(ARCHIVE_NAME_BYTES_MAX)..];
        let mut reports = self.reports.lock().unwrap_or_else(PoisonError::into_inner);
        if reports.len() < ARCHIVES_MAX || reports.contains_key(name) {
            reports.insert(name.to_owned(), (lag, now));
        }
        self.is_expected.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_expected(&self) -> bool {
        self.is_expected.load(Ordering::Relaxed)
    }

    /// The lag of each archive in seconds, as far as this node knows. It grows while no report comes.
    pub fn lags(&self, now: Time) -> SmallMap<String, u32> {
        let age = |then| u32::try_from(now.since(then).as_millis() / 1_000).unwrap_or(u32::MAX);
        let reports = self.reports.lock().unwrap_or_else(PoisonError::into_inner);
        reports.iter().map(|(name, &(lag, then))| (name.clone(), lag.saturating_add(age(then)))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Span;

    #[test]
    fn each_archive_ages_by_itself_and_names_are_harmless_and_bounded_c196() {
        let archive = PublishedArchive::default();
        archive.report(Time(0), "", 1);
        assert!(!archive.is_expected());
        let later = Time(0) + Span::millis(9_000);
        archive.report(Time(0), "dead", 1);
        archive.report(Time(0), "silent", u32::MAX);
        archive.report(later, "a\"\\\n\u{1b}é", 2);
        let expected = [("a_____", 2), ("dead", 10), ("silent", u32::MAX)].map(|(name, lag)| (name.to_owned(), lag));
        assert_eq!(archive.lags(later), SmallMap::from_iter(expected));

        (0..99).for_each(|number| archive.report(later, &format!("{number:999}"), 0));
        archive.report(later, "dead", 3);
        let lags = archive.lags(later);
        assert_eq!((lags.len(), lags["dead"]), (ARCHIVES_MAX, 3));
        assert!(lags.keys().all(|name| name.len() <= ARCHIVE_NAME_BYTES_MAX));
    }
}
