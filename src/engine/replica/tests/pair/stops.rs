//! The orderly stop of a pair's member, with and without the bucket (C-390).

use protocol::pair::PairReport;
use raft::safety::rollbacks::can_follow;

use super::*;
use crate::limits::{STOP_CLAIM_MS, STOP_OFFER_MS, STOP_WAIT_MS};

impl PairRig {
    fn without_bucket() -> PairRig {
        PairRig { is_down: true, ..PairRig::armed() }
    }

    /// Stops a node as the server does, and returns how long that has taken.
    fn stop(&mut self, node: usize) -> Span {
        self.rig.replicas[node].about_to_stop(self.rig.now);
        let took = self.run_until("the node may exit", |pair| pair.rig.replicas[node].may_stop());
        self.exit(node);
        took
    }

    fn exit(&mut self, node: usize) {
        self.rig.cut.insert(node);
        self.rig.cut_off(node as u32);
    }

    fn start_again(&mut self, node: usize) {
        self.restart(node, self.image(node));
        self.heal();
    }

    /// The number of voters in each configuration that a member has stored after this many entries.
    fn voters_stored_since(&self, entries: usize) -> Vec<usize> {
        let changes = self.rig.handed[entries..].iter().filter(|entry| entry.header.kind == EntryKind::Configuration);
        changes.map(|entry| Configuration::decode(&entry.body).expect("it is valid").voters.len()).collect()
    }

    fn serves(&mut self, node: usize) -> bool {
        self.rig.take_done();
        self.rig.write(node, 1, TIMEOUT);
        self.run(STEP);
        matches!(self.rig.take_done()[..], [Completion::Write { result: WriteResult::Done(..), .. }])
    }
}

fn is_demotion(entry: &Entry) -> bool {
    entry.header.kind == EntryKind::Configuration
        && Configuration::decode(&entry.body).expect("it is valid").pairing.demoted.is_some()
}

#[test]
fn each_member_can_be_restarted_in_turn_without_the_bucket_c390() {
    let mut pair = PairRig::without_bucket();
    // The first stop is the follower's, and the others are the leader's.
    for leaver in [1, 0, 1] {
        let took = pair.stop(leaver);
        assert!(took < Span::millis(STOP_CLAIM_MS + 100), "{took:?}");
        assert!(pair.leads_alone(1 - leaver) && pair.serves(1 - leaver), "without node {leaver}");
        pair.start_again(leaver);
    }
    assert_eq!((pair.pairing(0).epoch, pair.tickets()), (4, 0));
}

#[test]
fn a_stop_does_not_disarm_while_the_bucket_works_c390() {
    for leaver in [0, 1] {
        let mut pair = PairRig::armed();
        let entries = pair.rig.handed.len();
        assert!(pair.stop(leaver) < Span::millis(STOP_CLAIM_MS));
        assert!(pair.leads_alone(1 - leaver) && pair.tickets() == 1);
        assert_eq!(pair.voters_stored_since(entries), [1, 1], "each member has stored only the demotion");
    }
}

#[test]
fn a_stop_does_not_disarm_while_a_distant_bucket_answers_c390() {
    let mut pair = PairRig::armed();
    let entries = pair.rig.handed.len();
    pair.rig.replicas[1].about_to_stop(pair.rig.now);
    // Each request takes 160 ms, so the claim outlasts the beginning of the offer.
    for _ in 0..10 {
        (0..15).for_each(|_| pair.rig.pass(STEP));
        pair.step();
    }
    assert!(pair.leads_alone(0) && pair.tickets() == 1);
    assert_eq!(pair.voters_stored_since(entries), [1, 1], "each member has stored only the demotion");
}

#[test]
fn a_leaver_whose_disk_has_begun_to_hang_leaves_the_pair_armed_c390() {
    let mut pair = PairRig::without_bucket();
    pair.rig.disk_held.insert(1);
    pair.rig.replicas[1].about_to_stop(pair.rig.now);
    pair.run(Span::millis(STOP_WAIT_MS));
    assert!(pair.raft(0).configuration().pairing.is_armed);
    pair.exit(1);
    pair.is_down = false;
    pair.run_until("the other node leads alone", |pair| pair.leads_alone(0));
}

#[test]
fn a_leaver_that_lacks_its_demotion_would_take_the_leaders_snapshot_c387() {
    let mut pair = PairRig::without_bucket();
    let mut disarmed = Configuration::clone(pair.raft(1).configuration());
    disarmed.pairing.is_armed = false;
    pair.stop(1);
    assert!(pair.leads_alone(0) && can_follow(&disarmed, pair.raft(0).configuration()));
    // The bucket has failed, so an operator may well set another one or remove it before the leaver returns.
    pair.is_down = false;
    for next in [witness(BUCKET), None] {
        let before = pair.pairing(0).witness;
        pair.set_witness(next).expect("node 0 leads");
        pair.run_until("the witness has changed", |pair| pair.pairing(0).witness != before);
        assert!(can_follow(&disarmed, pair.raft(0).configuration()));
    }
}

#[test]
fn the_bucket_learns_of_the_time_alone_and_then_stops_a_copy_from_before_it_c389_c390() {
    let mut pair = PairRig::without_bucket();
    let copy = pair.image(0);
    pair.stop(1);
    pair.is_down = false;
    let is_alone = |(_, object): &(u64, BucketObject)| *object == BucketObject::Alone(1);
    pair.run_until("the time alone is announced", |pair| pair.objects.keys().any(is_alone));
    // The leaver has stored the disarming, but not its demotion.
    let mut leaver = pair.image(1);
    let demotion = leaver.log.iter().position(is_demotion);
    leaver.log.truncate(demotion.expect("it was demoted"));
    pair.restart(0, copy);
    pair.restart(1, leaver);
    pair.reconnect();
    pair.run(Span::secs(5));
    assert!(!pair.rig.leads(0) && !pair.rig.leads(1));
    assert!(matches!(pair.rig.replicas[0].local.witness.condition().epoch, Some(EpochState::Alone(_))));
}

#[test]
fn a_leaver_that_makes_no_offer_leaves_the_pair_armed_for_a_later_claim_c390() {
    let mut pair = PairRig::without_bucket();
    pair.rig.cut.insert(1);
    for _ in 0..100 {
        let report = PairReport { is_leaving: true, ..PairReport::default() };
        pair.rig.replicas[0].step(pair.rig.now, Input::Control { from: NodeId(1), message: Control::Pair(report) });
        pair.step();
        assert!(pair.raft(0).configuration().pairing.is_armed);
    }
    pair.exit(1);
    pair.is_down = false;
    pair.run_until("the other node leads alone", |pair| pair.leads_alone(0));
}

#[test]
fn an_offer_ends_well_before_the_leaver_exits_c390() {
    let mut pair = PairRig::without_bucket();
    // A read-only leader keeps its members.
    pair.rig.replicas[0].set_read_only(true);
    pair.rig.replicas[1].about_to_stop(pair.rig.now);
    pair.run(Span::millis(STOP_OFFER_MS + 20));
    pair.rig.replicas[0].set_read_only(false);
    let rest = pair.run_until("the leaver gives up", |pair| pair.rig.replicas[1].may_stop());
    assert_eq!(rest, Span::millis(STOP_WAIT_MS - STOP_OFFER_MS - 20));
    assert!(pair.raft(0).configuration().pairing.is_armed);
}

#[test]
fn a_leaver_stays_until_its_slow_disk_has_stored_the_disarming_c390() {
    let mut pair = PairRig::without_bucket();
    pair.rig.replicas[1].about_to_stop(pair.rig.now);
    pair.run(Span::millis(STOP_CLAIM_MS - 50));
    pair.rig.disk_held.insert(1);
    pair.run(Span::millis(STOP_WAIT_MS));
    assert!(!pair.rig.replicas[1].may_stop() && !pair.leads_alone(0));
    pair.rig.disk_held.clear();
    pair.run_until("the leaver may exit", |pair| pair.rig.replicas[1].may_stop());
    assert!(pair.leads_alone(0));
}

/// The second stop begins at each moment of the first.
#[test]
fn after_two_stops_at_once_one_member_can_start_without_the_other_c390() {
    for first in [0, 1] {
        for gap_ms in (0..STOP_CLAIM_MS + 150).step_by(10) {
            let mut pair = PairRig::without_bucket();
            stop_both(&mut pair, first, gap_ms);
            let context = format!("node {first}, and {gap_ms} ms later the other");
            assert_eq!(pair.rig.cut.len(), 2, "{context}");
            let can_start = |node| {
                let configuration = pair.raft(node).configuration();
                configuration.pairing.is_armed || (configuration.voters.len() == 1 && pair.raft(node).is_voter())
            };
            assert!(can_start(0) || can_start(1), "{context}");
            pair.restart(0, pair.image(0));
            pair.start_again(1);
        }
    }
}

fn stop_both(pair: &mut PairRig, first: usize, gap_ms: u64) {
    // Each message takes a step, so that the second stop can fall between the disarming and the demotion.
    pair.rig.turns_max = Some(1);
    pair.rig.replicas[first].about_to_stop(pair.rig.now);
    for ms in (0..STOP_CLAIM_MS + 700).step_by(10) {
        if ms == gap_ms {
            pair.rig.replicas[1 - first].about_to_stop(pair.rig.now);
        }
        pair.step();
        for node in [0, 1] {
            let replica = &pair.rig.replicas[node];
            if replica.local.is_stopping && replica.may_stop() && !pair.rig.cut.contains(&node) {
                pair.exit(node);
            }
        }
    }
    pair.rig.turns_max = None;
}
