//! A member of a pair whose disk is stalled, but does not hang.

use super::*;
use crate::limits::PARTNER_RECOVERED_MS;

const FAST: Span = Span::ZERO;
const SLOW: Span = Span::millis(900);
const STALLED: Span = Span::millis(2_300);

impl PairRig {
    /// Runs with these times for the syncs of the two nodes, until the condition holds or `limit` has passed. The
    /// leader gets a write every `pause`. Returns the time that has passed if the condition holds.
    fn with_syncs(&mut self, syncs: [Span; 2], pause: Span, limit: Span, ends: fn(&PairRig) -> bool) -> Option<Span> {
        let began = self.rig.now;
        let mut next_write = began;
        self.rig.sync_times.extend(syncs.into_iter().enumerate());
        while self.rig.now.since(began) < limit {
            if ends(self) {
                return Some(self.rig.now.since(began));
            }
            if self.rig.now >= next_write {
                next_write = self.rig.now + pause;
                self.rig.write(usize::from(self.rig.leads(1)), self.rig.now.0, TIMEOUT);
            }
            for (node, sync) in syncs.into_iter().enumerate() {
                let waited = self.raft(node).waiting_since().map_or(Span::ZERO, |since| self.rig.now.since(since));
                self.rig.disk_held.remove(&node);
                if waited >= sync {
                    self.rig.sync(node);
                }
                if sync != FAST {
                    self.rig.disk_held.insert(node);
                }
            }
            self.step();
        }
        None
    }

    fn under_load(&mut self, syncs: [Span; 2], seconds: u64, ends: fn(&PairRig) -> bool) -> Option<Span> {
        self.with_syncs(syncs, Span::millis(200), Span::secs(seconds), ends)
    }

    fn has_one_voter(&self) -> bool {
        self.leads_alone(0) || self.leads_alone(1)
    }

    fn has_two_voters(&self) -> bool {
        self.raft(0).configuration().voters.len() == 2
    }
}

#[test]
fn a_member_goes_on_alone_after_a_lasting_stall_of_the_other() {
    for (syncs, survivor) in [([FAST, STALLED], 0), ([STALLED, FAST], 1)] {
        let mut pair = PairRig::armed();
        let wait = pair.under_load(syncs, 10, PairRig::has_one_voter);
        assert!(wait >= Some(Span::secs(7)) && pair.leads_alone(survivor), "{syncs:?}: {wait:?}");
    }
}

#[test]
fn a_pair_stays_together_if_both_disks_are_slow_and_when_one_recovers_first() {
    for syncs in [[STALLED, STALLED], [SLOW, STALLED], [STALLED, SLOW], [FAST, SLOW]] {
        let mut pair = PairRig::armed();
        pair.under_load(syncs, 30, |_| false);
        pair.under_load([FAST, syncs[1]], 2, |_| false);
        pair.under_load([FAST, FAST], 10, |_| false);
        assert_eq!(pair.tickets(), 0, "{syncs:?}");
    }
}

#[test]
fn a_slow_member_still_goes_on_alone_if_the_other_disk_hangs() {
    let mut pair = PairRig::armed();
    assert!(pair.under_load([SLOW, Span::secs(1_000)], 12, |pair| pair.leads_alone(0)).is_some());
}

#[test]
fn a_member_that_is_stalled_now_and_then_gets_its_vote_back_only_after_that_has_ended() {
    let mut pair = PairRig::armed();
    pair.under_load([FAST, STALLED], 10, PairRig::has_one_voter).expect("node 0 goes on alone");
    for _ in 0..3 {
        assert_eq!(pair.under_load([FAST, FAST], 5, PairRig::has_two_voters), None, "a short recovery");
        assert_eq!(pair.under_load([FAST, STALLED], 8, PairRig::has_two_voters), None);
        assert_eq!(pair.under_load([STALLED, STALLED], 4, PairRig::has_two_voters), None, "a stall of the leader");
    }
    let idle = Span::secs(30);
    assert_eq!(pair.with_syncs([FAST, STALLED], idle, idle, PairRig::has_two_voters), None, "only probes show it");
    let wait = pair.under_load([FAST, FAST], 15, PairRig::is_tolerant);
    assert!(wait >= Some(Span::millis(PARTNER_RECOVERED_MS)), "{wait:?}");
}

#[test]
fn a_stalled_member_gets_its_vote_back_if_the_leader_is_no_better_for_long() {
    let mut pair = PairRig::armed();
    pair.under_load([FAST, STALLED], 10, PairRig::has_one_voter).expect("node 0 goes on alone");
    assert!(pair.under_load([STALLED, STALLED], 40, PairRig::has_two_voters).is_some());
}
