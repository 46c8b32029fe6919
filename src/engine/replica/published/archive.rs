//! The index up to which an archiver may read, and the lag and the last gap of each archive (C-190, C-196).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use base::time::{Span, Time};
use health::{Finding, Kind};
use protocol::Index;
use protocol::log_fetch::LogFetch;

use crate::limits::{ARCHIVE_NAME_BYTES_MAX, ARCHIVES_MAX};

/// A gap never closes, so its warning ends after this time. Operators who look once a day still see it.
const GAP_WARNING: Span = Span::secs(24 * 3_600);

#[derive(Debug, Default)]
pub struct PublishedArchive {
    readable: AtomicU64,
    /// By the archive's name.
    reports: Mutex<BTreeMap<String, Report>>,
}

#[derive(Clone, Copy, Debug)]
struct Report {
    /// The last lag in seconds, and when it was reported.
    lag: u32,
    at: Time,
    /// The end of the warning about a gap. A restarted archiver reports none until it has listed its archive.
    warns_until: Option<Time>,
}

/// The name under which nodes show an archive. That name is safe in labels of metrics and on terminals.
pub fn archive_label(name: &str) -> String {
    let mut label = name.replace(|letter: char| !letter.is_ascii_graphic() || "\"\\".contains(letter), "_");
    label.drain(..label.len().saturating_sub(ARCHIVE_NAME_BYTES_MAX));
    label
}

impl PublishedArchive {
    /// The last entry that is both applied and durable here. Up to it, the log's files have the committed entries for
    /// good. It is one number, because an applied and a durable index from two moments prove nothing: the files may
    /// still have the entries of an earlier leader.
    pub fn readable(&self) -> Index {
        // This pairs with `set_readable`, which follows the log's own publication.
        Index(self.readable.load(Ordering::Acquire))
    }

    pub(in crate::replica) fn set_readable(&self, index: Index) {
        self.readable.store(index.0, Ordering::Release);
    }

    /// Makes an archive known before its archiver reports.
    pub fn expect(&self, now: Time, archive: &str) {
        self.report(now, &LogFetch { archive, lag: LogFetch::NOT_RESTORABLE, ..LogFetch::default() });
    }

    /// Records what a request says about its archive. An empty name is no report.
    pub fn report(&self, now: Time, fetch: &LogFetch<'_>) {
        let LogFetch { archive: name, lag, gap_age, .. } = *fetch;
        if name.is_empty() {
            return;
        }
        let name = archive_label(name);
        let mut reports = self.reports.lock().unwrap_or_else(PoisonError::into_inner);
        if reports.len() < ARCHIVES_MAX || reports.contains_key(&name) {
            let left = gap_age.and_then(|age| GAP_WARNING.0.checked_sub(Span::secs(age.into()).0));
            let earlier = reports.get(&name).and_then(|report| report.warns_until);
            let warns_until = left.map(|left| now + Span(left)).max(earlier);
            reports.insert(name, Report { lag, at: now, warns_until });
        }
    }

    /// The lag of each archive in seconds, as far as this node knows. It grows while no report comes.
    pub fn lags(&self, now: Time) -> BTreeMap<String, u32> {
        let age = |then| u32::try_from(now.since(then).as_millis() / 1_000).unwrap_or(u32::MAX);
        let reports = self.reports.lock().unwrap_or_else(PoisonError::into_inner);
        reports.iter().map(|(name, report)| (name.clone(), report.lag.saturating_add(age(report.at)))).collect()
    }

    /// The warnings about recent gaps. Their texts are the same on all nodes, so that `status` shows each once.
    pub(in crate::replica) fn findings(&self, now: Time) -> Vec<Finding> {
        let reports = self.reports.lock().unwrap_or_else(PoisonError::into_inner);
        let with_gaps = reports.iter().filter(|(_, report)| Some(now) < report.warns_until);
        let text = |name| format!("the archive {name} got a gap within the last day, so it cannot restore some writes");
        with_gaps.map(|(name, _)| Finding::new(Kind::ArchiveGap, text(name))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(archive: &PublishedArchive, now: Time, name: &str, lag: u32) {
        archive.report(now, &LogFetch { archive: name, lag, ..LogFetch::default() });
    }

    #[test]
    fn a_gap_is_a_warning_for_a_day_even_if_its_archiver_restarts_c196() {
        let archive = PublishedArchive::default();
        let hours = |count: u64| Time(0) + Span::secs(3_600 * count);
        for (name, gap_age) in [("whole", None), ("recent", Some(3_600)), ("old", Some(u32::MAX - 1))] {
            archive.report(hours(1), &LogFetch { archive: name, gap_age, ..LogFetch::default() });
        }
        report(&archive, hours(2), "recent", 0);
        assert_eq!([0, 23, 24].map(|count| archive.findings(hours(count)).len()), [1, 1, 0]);
        assert!(archive.findings(hours(2))[0].text.starts_with("the archive recent "));
    }

    #[test]
    fn each_archive_ages_by_itself_and_names_are_harmless_and_bounded_c196() {
        let archive = PublishedArchive::default();
        report(&archive, Time(0), "", 1);
        assert!(archive.lags(Time(0)).is_empty());
        let later = Time(0) + Span::millis(9_000);
        report(&archive, Time(0), "dead", 1);
        report(&archive, Time(0), "silent", u32::MAX);
        report(&archive, later, "a\"\\\n\u{1b}é", 2);
        let expected = [("a_____", 2), ("dead", 10), ("silent", u32::MAX)].map(|(name, lag)| (name.to_owned(), lag));
        assert_eq!(archive.lags(later), BTreeMap::from_iter(expected));

        (0..99).for_each(|number| report(&archive, later, &format!("{number:999}"), 0));
        report(&archive, later, "dead", 3);
        let lags = archive.lags(later);
        assert_eq!((lags.len(), lags["dead"]), (ARCHIVES_MAX, 3));
        assert!(lags.keys().all(|name| name.len() <= ARCHIVE_NAME_BYTES_MAX));
    }
}
