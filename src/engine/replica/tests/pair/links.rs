//! A link that returns during a claim.

use super::*;

impl PairRig {
    /// Runs while the requests that were sent to the bucket are on their way.
    fn delay_requests(&mut self, span: Span) {
        let delayed = std::mem::take(&mut self.rig.bucket_requests);
        self.run(span);
        self.rig.bucket_requests.extend(delayed);
    }
}

#[test]
fn a_ticket_that_was_taken_is_used_whenever_the_link_returns() {
    for steps in 0..10 {
        let mut pair = PairRig::armed();
        pair.rig.cut.insert(0);
        pair.run_until("node 1 claims", |pair| pair.rig.replicas[1].local.witness.condition().is_claiming);
        pair.run(STEP.times(steps));
        pair.rig.cut.clear();
        pair.delay_requests(Span::millis(140));
        pair.run(ELECTION_TIMEOUT.times(4));
        let times_alone = pair.objects.keys().filter(|(_, object)| matches!(object, BucketObject::Alone(_))).count();
        assert_eq!(pair.tickets(), times_alone, "after {steps} steps");
        assert!(pair.is_tolerant(), "after {steps} steps");
        assert!(steps < 2 || times_alone == 1, "after {steps} steps");
    }
}

#[test]
fn a_preferred_member_that_was_cut_off_from_the_bucket_too_loses_its_head_start() {
    let mut pair = PairRig::armed();
    pair.rig.replicas[0].set_leader_priority(60);
    pair.run(ELECTION_TIMEOUT);
    pair.rig.cut_links.push([0, 1]);
    pair.run_until("node 0 claims", |pair| pair.rig.replicas[0].local.witness.condition().is_claiming);
    // TCP delivers the request when the network is back, which is sooner than it resumes between the members.
    pair.delay_requests(Span::millis(200));
    pair.run_until("a node leads alone", |pair| pair.leads_alone(0) || pair.leads_alone(1));
    assert!(pair.leads_alone(1));
}
