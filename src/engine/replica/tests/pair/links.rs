//! A link that returns during a claim.

use super::*;

impl PairRig {
    fn is_claiming(&self, node: usize) -> bool {
        self.rig.replicas[node].local.witness.condition().is_claiming
    }

    /// Runs while the requests that were sent to the bucket are on their way.
    fn delay_requests(&mut self, span: Span) {
        let delayed = std::mem::take(&mut self.rig.bucket_requests);
        self.run(span);
        self.rig.bucket_requests.extend(delayed);
    }
}

#[test]
fn a_claim_is_finished_whenever_the_link_returns() {
    for steps in 0..10 {
        let mut pair = PairRig::armed();
        pair.rig.cut.insert(0);
        pair.run_until("node 1 claims", |pair| pair.is_claiming(1));
        pair.run(STEP.times(steps));
        pair.rig.cut.clear();
        pair.delay_requests(Span::millis(120));
        pair.run(ELECTION_TIMEOUT.times(4));
        let has_been_alone = pair.objects.keys().any(|(_, object)| matches!(object, BucketObject::Alone(_)));
        assert!(has_been_alone && pair.is_tolerant(), "after {steps} steps");
    }
}

#[test]
fn a_preferred_member_that_was_cut_off_from_the_bucket_too_loses_its_head_start() {
    let mut pair = PairRig::armed();
    pair.rig.replicas[0].set_leader_priority(60);
    pair.run(ELECTION_TIMEOUT);
    pair.rig.cut_links.push([0, 1]);
    pair.run_until("node 0 claims", |pair| pair.is_claiming(0));
    // TCP delivers the request when the network is back, which is sooner than it resumes between the members.
    pair.delay_requests(Span::millis(200));
    pair.run_until("a node leads alone", |pair| pair.leads_alone(0) || pair.leads_alone(1));
    assert!(pair.leads_alone(1));
}

#[test]
fn a_claim_without_answers_is_left_when_the_link_returns() {
    let mut pair = PairRig::armed();
    pair.is_down = true;
    pair.rig.cut.insert(0);
    pair.run(ELECTION_TIMEOUT.times(3));
    pair.rig.cut.clear();
    pair.run(ELECTION_TIMEOUT);
    pair.is_down = false;
    pair.run(Span::secs(5));
    assert!(pair.tickets() == 0 && pair.is_tolerant() && (pair.rig.leads(0) || pair.rig.leads(1)));
}

#[test]
fn a_member_that_may_hold_the_ticket_does_not_wait_after_a_late_answer() {
    let mut pair = PairRig::armed();
    pair.rig.replicas[1].set_leader_priority(60);
    pair.run(STEP.times(10));
    pair.rig.cut.insert(0);
    pair.run_until("node 1 has written", |pair| pair.tickets() == 1);
    pair.is_down = true;
    pair.rig.cut.clear();
    pair.run(Span::secs(3));
    pair.rig.cut.insert(0);
    pair.run_until("node 1 claims again", |pair| pair.is_claiming(1));
    pair.is_down = false;
    pair.delay_requests(Span::millis(200));
    assert!(pair.run_until("node 1 leads alone", |pair| pair.leads_alone(1)) < ELECTION_TIMEOUT);
}

#[test]
fn a_late_answer_delays_no_claim_that_had_no_head_start() {
    for (priority, is_killed) in [(50, false), (60, true)] {
        let mut pair = PairRig::armed();
        pair.rig.replicas[1].set_leader_priority(priority);
        pair.run(STEP.times(10));
        pair.rig.cut.insert(0);
        if is_killed {
            pair.rig.cut_off(0);
        }
        pair.run_until("node 1 claims", |pair| pair.is_claiming(1));
        pair.delay_requests(Span::millis(200));
        assert!(pair.run_until("node 1 leads alone", |pair| pair.leads_alone(1)) < ELECTION_TIMEOUT, "{priority}");
    }
}
