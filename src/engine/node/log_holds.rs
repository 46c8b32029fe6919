//! The log that a node keeps for archives (C-190).
//!
//! An archiver reports to every node how much it has stored, so that it can go on at any of them. Each report renews a
//! *hold*. A hold outlasts its connection, so that the archiver has time to reconnect or to restart.

use std::collections::BTreeMap;

use base::time::{Span, Time};
use protocol::Index;
use protocol::log_fetch::{LogFetch, LogPage};

use crate::limits;

/// The holds, by [`LogFetch::holder`].
#[derive(Default)]
pub(super) struct LogHolds(BTreeMap<u64, Hold>);

struct Hold {
    renewed: Time,
    /// The last entry that the archive has, and the last one that the archiver has in its memory.
    stored: Mark,
    read: Mark,
}

#[derive(Clone, Copy)]
struct Mark {
    index: Index,
    /// When the index has last changed, or was at the end of the log.
    moved: Time,
}

impl LogHolds {
    /// Holds the whole log for the holders of the previous process, until they report.
    pub(super) fn restore(&mut self, now: Time, holders: &[u64]) {
        let first = Mark { index: Index(0), moved: now };
        for holder in holders.iter().take(limits::ARCHIVES_MAX) {
            self.0.entry(*holder).or_insert(Hold { renewed: now, stored: first, read: first });
        }
    }

    /// Records a request and its answer.
    pub(super) fn renew(&mut self, now: Time, fetch: &LogFetch<'_>, page: &LogPage) {
        // A hold does not help an archiver whose next entries are already gone.
        let is_compacted = page.previous.is_none() && fetch.after <= page.last;
        if fetch.holder == 0 || is_compacted {
            return;
        }
        self.0.retain(|_, hold| is_recent(now, hold.renewed));
        let before = self.0.remove(&fetch.holder);
        let mark = |index: Index, before: Option<Mark>| {
            before.filter(|before| before.index == index && index < page.last).unwrap_or(Mark { index, moved: now })
        };
        let after = if fetch.after == LogFetch::END { page.last } else { fetch.after };
        let stored = mark(Index(after.0.saturating_sub(fetch.unstored)), before.as_ref().map(|hold| hold.stored));
        let read = mark(after, before.map(|hold| hold.read));
        if self.0.len() < limits::ARCHIVES_MAX {
            self.0.insert(fetch.holder, Hold { renewed: now, stored, read });
        }
    }

    pub(super) fn holders(&self, now: Time) -> Vec<u64> {
        self.0.iter().filter(|(_, hold)| is_recent(now, hold.renewed)).map(|(holder, _)| *holder).collect()
    }

    /// The index after which the log is held. A mark that is stuck gets none of the space that is kept free for other
    /// processes, because a kubelet would evict all nodes for an outage of the archive's location.
    pub(super) fn oldest(&self, now: Time, leaves_enough_free: bool) -> Option<Index> {
        let holds = self.0.values().filter(|hold| is_recent(now, hold.renewed));
        let marks = holds.flat_map(|hold| [hold.stored, hold.read]);
        marks.filter(|mark| leaves_enough_free || is_recent(now, mark.moved)).map(|mark| mark.index).min()
    }
}

fn is_recent(now: Time, then: Time) -> bool {
    now.since(then) < Span::millis(limits::LOG_HOLD_MS)
}

#[cfg(test)]
mod tests {
    use protocol::Chain;

    use super::*;

    const LAST: u64 = 100;
    const SLOW: u64 = 3;
    const FAST: u64 = 4;

    fn at(seconds: u64) -> Time {
        Time(0) + Span::millis(1_000 * seconds)
    }

    /// Renews a hold at a node whose log has the entries after 10, for an archiver that has not stored its last 4.
    fn renew(holds: &mut LogHolds, seconds: u64, holder: u64, after: u64) {
        let previous = (10..=LAST).contains(&after).then_some(Chain(1));
        let fetch = LogFetch { after: Index(after), unstored: 4, holder, ..LogFetch::default() };
        holds.renew(at(seconds), &fetch, &LogPage { last: Index(LAST), previous, ..LogPage::default() });
    }

    /// Counterexample: the log goes as soon as an archiver has read it. The archiver is killed before it has stored it.
    #[test]
    fn the_log_is_held_for_what_each_archive_lacks_until_its_archiver_is_long_gone_c190() {
        let mut holds = LogHolds::default();
        renew(&mut holds, 0, 0, 20);
        renew(&mut holds, 0, 1, 9);
        assert_eq!(holds.oldest(at(0), true), None, "one wants no hold, and the other is too late");
        renew(&mut holds, 0, 2, LAST + 1);
        assert_eq!(holds.oldest(at(0), true), Some(Index(LAST - 3)), "this node is behind the archiver");
        renew(&mut holds, 1, SLOW, 20);
        renew(&mut holds, 1, SLOW, 30);
        renew(&mut holds, 9, FAST, 60);
        assert_eq!([30, 31, 39].map(|now| holds.oldest(at(now), true)), [Some(Index(26)), Some(Index(56)), None]);
    }

    #[test]
    fn an_archive_that_is_stuck_holds_the_log_only_outside_the_last_15_percent_c41b() {
        let page = LogPage { last: Index(LAST), previous: Some(Chain(1)), ..LogPage::default() };
        let held = |stored: u64, read_after: fn(u64) -> u64| {
            let mut holds = LogHolds::default();
            for seconds in (0..=60).step_by(10) {
                let after = read_after(seconds);
                let fetch =
                    LogFetch { after: Index(after), unstored: after - stored, holder: 1, ..LogFetch::default() };
                holds.renew(at(seconds), &fetch, &page);
            }
            [true, false].map(|is_free| holds.oldest(at(60), is_free).map(|index| index.0))
        };
        assert_eq!(held(16, |_| 20), [Some(16), None]);
        assert_eq!(held(16, |seconds| 20 + seconds), [Some(16), Some(80)], "the archiver still reads");
        assert_eq!(held(LAST, |_| LAST), [Some(LAST), Some(LAST)], "there is nothing to store");
    }

    #[test]
    fn a_restored_hold_ends_like_any_other_c190() {
        let mut holds = LogHolds::default();
        holds.restore(at(0), &[SLOW, FAST]);
        renew(&mut holds, 1, FAST, 60);
        assert_eq!([29, 30].map(|now| holds.oldest(at(now), true)), [Some(Index(0)), Some(Index(56))]);
        assert_eq!(holds.holders(at(30)), [FAST]);
    }

    #[test]
    fn holds_take_bounded_memory() {
        let mut holds = LogHolds::default();
        (0..999).for_each(|number| renew(&mut holds, 0, number, 20));
        assert_eq!(holds.0.len(), limits::ARCHIVES_MAX);
        renew(&mut holds, 30, 1, 20);
        assert_eq!(holds.0.len(), 1);
    }
}
