//! The log that a node keeps for archives (C-190).
//!
//! An archiver reports to every node how much it has stored, so that it can go on at any of them. Each report renews a
//! *hold*. A hold outlasts its connection, so that the archiver has time to reconnect or to restart.

use protocol::log_fetch::{LogFetch, LogPage};
use protocol::Index;

use crate::compact::SmallMap;
use crate::limits;
use crate::time::{Span, Time};

const HOLD_DURATION: Span = Span::millis(limits::LOG_HOLD_MS);

/// The holds, by [`LogFetch::holder`].
#[derive(Default)]
pub(super) struct LogHolds(SmallMap<u64, Hold>);

struct Hold {
    /// The index after which the archive lacks the entries.
    stored: Index,
    /// The index up to which the archiver has read them.
    read: Index,
    renewed: Time,
    /// When the archiver has last read on, or had nothing to read.
    progressed: Time,
}

impl LogHolds {
    /// Records a request and its answer.
    pub(super) fn renew(&mut self, now: Time, fetch: &LogFetch<'_>, page: &LogPage) {
        // A hold does not help an archiver whose next entries are already gone.
        let is_compacted = page.previous.is_none() && fetch.after <= page.last;
        if fetch.holder == 0 || is_compacted {
            return;
        }
        let read = if fetch.after == LogFetch::END { page.last } else { fetch.after };
        self.0.retain(|_, hold| now.since(hold.renewed) < HOLD_DURATION);
        let stuck = self.0.remove(&fetch.holder).filter(|before| before.read == read && read < page.last);
        let progressed = stuck.map_or(now, |before| before.progressed);
        let stored = Index(read.0.saturating_sub(fetch.unstored));
        if self.0.len() < limits::ARCHIVES_MAX {
            self.0.insert(fetch.holder, Hold { stored, read, renewed: now, progressed });
        }
    }

    /// The index after which the log is held. An archiver that is stuck gets none of the space that is kept free for
    /// other processes, because a kubelet would evict all nodes for an outage of the archive's location.
    pub(super) fn oldest(&self, now: Time, leaves_enough_free: bool) -> Option<Index> {
        let since = |hold: &Hold| if leaves_enough_free { hold.renewed } else { hold.progressed };
        self.0.values().filter(|hold| now.since(since(hold)) < HOLD_DURATION).map(|hold| hold.stored).min()
    }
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
    fn an_archiver_that_is_stuck_holds_the_log_only_outside_the_last_15_percent_c41() {
        let mut holds = LogHolds::default();
        for seconds in (0..=60).step_by(10) {
            renew(&mut holds, seconds, SLOW, 20);
            renew(&mut holds, seconds, FAST, LAST);
        }
        assert_eq!([true, false].map(|is_free| holds.oldest(at(60), is_free)), [16, LAST - 4].map(Index).map(Some));
        renew(&mut holds, 60, SLOW, 21);
        assert_eq!(holds.oldest(at(60), false), Some(Index(17)));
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
