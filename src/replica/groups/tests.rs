//! The policy against modelled clients, in virtual time.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::*;
use crate::random::SplitMix64;

const COMMIT_US: u64 = 500;
const STEP_US: u64 = 5;

fn at(us: u64) -> Time {
    Time(0) + Span::micros(us)
}

/// A leader whose groups each take [`COMMIT_US`].
#[derive(Default)]
struct Leader {
    groups: Groups,
    now_us: u64,
    last: u64,
}

#[derive(Debug, Default)]
struct Tally {
    groups: u64,
    /// Groups whose first write waited while none was under way.
    delayed: u64,
    writes: u64,
}

impl Leader {
    /// Serves writes that arrive at `first` for ten seconds. `again`: how long after a commit the client of its nth answer writes again.
    fn serve(&mut self, first: impl Iterator<Item = u64>, mut again: impl FnMut(u64) -> Option<u64>) -> Tally {
        let mut arrivals: BinaryHeap<_> = first.map(|us| Reverse(self.now_us + us)).collect();
        let (mut tally, mut waiting, mut is_delayed) = (Tally::default(), 0, false);
        let (mut commit, mut commits_at) = (self.last, 0);
        for _ in 0..10_000_000 / STEP_US {
            self.now_us += STEP_US;
            let now = at(self.now_us);
            while arrivals.peek().is_some_and(|Reverse(us)| *us <= self.now_us) {
                arrivals.pop();
                waiting += 1;
            }
            if self.now_us == commits_at {
                arrivals.extend((0..self.last - commit).filter_map(&mut again).map(|us| Reverse(commits_at + us)));
                tally.writes += self.last - commit;
                commit = self.last;
            }
            self.groups.look(now, Index(commit), waiting);
            if waiting == 0 || self.groups.hold(now, waiting).is_some() {
                is_delayed |= waiting > 0 && commit == self.last;
                continue;
            }
            assert_eq!(commit, self.last, "one group at a time");
            self.last += std::mem::take(&mut waiting) as u64;
            (commit + 1..=self.last).for_each(|index| self.groups.add(Index(index)));
            self.groups.close(now);
            commits_at = self.now_us + COMMIT_US;
            tally.groups += 1;
            tally.delayed += u64::from(std::mem::take(&mut is_delayed));
        }
        tally
    }

    /// Clients with one write each, so far away.
    fn closed_loop(&mut self, clients: u64, round_trip_us: u64) -> Tally {
        self.serve((0..clients).map(|client| client * 137), |nth| Some(round_trip_us + 3 * nth))
    }

    /// Writes at random moments.
    fn open_loop(&mut self, per_second: u64) -> Tally {
        let mut random = SplitMix64::new(per_second);
        self.serve((0..10 * per_second).map(|_| random.draw() % 10_000_000), |_| None)
    }
}

/// Without gathering, each of these clients waits for two commits: 10,000 writes in ten seconds.
#[test]
fn clients_that_write_again_at_once_share_a_group() {
    for clients in [2, 3, 16, 64] {
        let tally = Leader::default().closed_loop(clients, 50);
        assert!(
            tally.writes > clients * 12_000 && tally.writes * 5 > tally.groups * clients * 4,
            "{clients}: {tally:?}"
        );
    }
}

#[test]
fn a_single_client_never_waits() {
    let tally = Leader::default().closed_loop(1, 50);
    assert!(tally.delayed == 0 && tally.writes > 18_000, "{tally:?}");
}

#[test]
fn writes_at_their_own_pace_are_hardly_ever_delayed() {
    for per_second in [200, 1_000, 2_000, 5_000, 20_000, 100_000] {
        let tally = Leader::default().open_loop(per_second);
        assert!(tally.delayed * 50 < tally.groups, "{per_second}: {tally:?}");
    }
}

#[test]
fn distant_clients_lose_nothing() {
    for round_trip_us in [400, 700, 900, 1_500, 5_000] {
        let mut without = Leader::default();
        without.groups.trust.pause = u32::MAX;
        let [with, without] = [Leader::default(), without].map(|mut leader| leader.closed_loop(32, round_trip_us));
        assert!(with.writes * 100 >= without.writes * 95, "{round_trip_us}: {with:?}, {without:?}");
    }
}

#[test]
fn the_leader_follows_a_change_of_the_load() {
    let mut leader = Leader::default();
    for _ in 0..2 {
        let (open, closed) = (leader.open_loop(20_000), leader.closed_loop(16, 50));
        assert!(open.delayed * 100 < open.groups && closed.writes > 16 * 12_000, "{open:?}, {closed:?}");
    }
}

/// Entries 1 to 4, proposed at the start.
fn under_way() -> Groups {
    let mut groups = Groups::default();
    (1..=4).for_each(|index| groups.add(Index(index)));
    assert_eq!(groups.hold(at(0), 0), None, "the writes of one turn go together");
    groups.close(at(0));
    groups
}

#[test]
fn writes_wait_for_the_whole_group_but_not_long_and_not_once_they_are_many() {
    let (mut groups, many) = (under_way(), limits::PROPOSALS_WAITING_MAX);
    groups.look(at(1), Index(3), 1);
    assert_eq!(groups.hold(at(1), many - 1), Some(Hold { until: at(0) + WAIT_MAX, missing: 1 }));
    assert_eq!((groups.hold(at(1), many), groups.hold(at(0) + WAIT_MAX, 1)), (None, None));
}

#[test]
fn a_gathering_is_bounded_by_the_commit_before_it() {
    for (committed, until) in [(at(100), at(300)), (at(50_000), at(50_000) + WAIT_MAX)] {
        let mut groups = under_way();
        groups.look(committed, Index(4), 1);
        assert_eq!(groups.hold(committed, 1), Some(Hold { until, missing: 4 }));
        assert_eq!((groups.hold(committed, 5), groups.hold(until, 1)), (None, None));
    }
}

#[test]
fn nothing_waits_for_a_leader_that_is_none_any_more() {
    for commit in [Index(0), Index(4)] {
        let mut groups = under_way();
        groups.look(at(100), commit, 1);
        groups.clear();
        assert_eq!(groups.hold(at(100), 1), None);
    }
}
