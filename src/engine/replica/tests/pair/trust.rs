//! The setting `witness-claim-after` (C-383).

use raft::safety::pair::is_current;

use super::*;

const CLAIM_AFTER: Span = Span::secs(3);

impl PairRig {
    /// Both nodes lose power, and only node 1 returns, with this data directory and the setting.
    fn return_alone(&mut self, image: Image) {
        self.restart(1, image);
        self.rig.cut.insert(0);
        self.rig.replicas[1].set_claim_after(Some(CLAIM_AFTER));
    }

    /// Checks that node 1 neither leads, nor counts as current, nor writes to the bucket.
    fn assert_that_it_waits(&mut self, case: &str) {
        let objects = self.objects.clone();
        self.run(CLAIM_AFTER.times(3));
        assert!(!self.rig.leads(1) && !is_current(self.raft(1)), "{case}");
        assert_eq!(self.objects, objects, "{case}");
    }

    fn armed_ticket(&self) -> (u64, BucketObject) {
        let ticket = self.raft(1).configuration().pairing.ticket().expect("armed");
        (ticket.witness, BucketObject::Ticket(ticket.epoch))
    }
}

#[test]
fn the_survivor_of_a_power_cut_goes_on_alone_after_its_wait_c383() {
    let mut pair = PairRig::armed();
    pair.return_alone(pair.image(1));
    let wait = pair.run_until("node 1 leads alone", |pair| pair.leads_alone(1));
    assert!((CLAIM_AFTER..CLAIM_AFTER + ELECTION_TIMEOUT).contains(&wait), "{wait:?}");
    let is_logged = |words| pair.rig.notices.iter().any(|line| line.contains(words));
    assert!(is_logged("`witness-claim-after`") && !is_logged("this node was alone"), "{:?}", pair.rig.notices);
    pair.heal();
}

#[test]
fn the_survivor_waits_for_its_bucket_and_is_not_current_before_it_has_won_c383() {
    let mut pair = PairRig::armed();
    pair.objects.retain(|(_, object), _| *object == BucketObject::Marker);
    pair.return_alone(pair.image(1));
    pair.run_read_only(CLAIM_AFTER.times(2));
    assert!(!pair.rig.leads(1) && !is_current(pair.raft(1)));
    pair.run_until("node 1 leads alone", |pair| pair.leads_alone(1));
    assert!(!pair.objects.keys().any(|(_, object)| matches!(object, BucketObject::Notice(_))));
}

#[test]
fn a_known_copy_does_not_claim_by_itself_c383() {
    let mut pair = PairRig::armed();
    let copy = pair.image(1);
    pair.return_alone(copy.clone());
    pair.rig.replicas[1].local.witness.trust.is_known_copy = true;
    pair.assert_that_it_waits("a live copy");

    let last = pair.raft(1).last();
    pair.return_alone(Image { mark: Some(EntryId { index: last.index.next(), ..last }), ..copy.clone() });
    pair.assert_that_it_waits("a short copy");

    pair.return_alone(copy);
    pair.rig.replicas[1].local.turned_away(Some(NodeId(0)), Reason::None, "it has missed a start", true);
    pair.assert_that_it_waits("the other member refuses it");
}

#[test]
fn a_sole_voter_does_not_lead_by_the_setting_c388() {
    let mut pair = PairRig::armed();
    pair.fail(0);
    pair.return_alone(pair.image(1));
    pair.is_down = true;
    pair.assert_that_it_waits("it cannot see whether the cluster was recovered");
}

#[test]
fn the_ticket_of_an_earlier_process_is_left_to_an_operator_c383() {
    let mut pair = PairRig::armed();
    let earlier = Holder { disk: Incarnation(101), process: 2, committed: None };
    pair.objects.insert(pair.armed_ticket(), earlier);
    pair.return_alone(pair.image(1));
    pair.assert_that_it_waits("it may have been alone");
    assert!(!pair.rig.replicas[1].local.witness.condition().has_lost, "`status` advises a claim");
    assert!(pair.rig.replicas[1].vouch_for_directory(pair.rig.now));
    pair.run_until("node 1 leads alone", |pair| pair.leads_alone(1));
}

#[test]
fn a_claim_on_trust_loses_a_ticket_that_is_taken_during_the_wait_c383() {
    for disk in [Incarnation(100), Incarnation(101), Holder::NOBODY.disk] {
        let mut pair = PairRig::armed();
        pair.return_alone(pair.image(1));
        pair.run(CLAIM_AFTER.half());
        pair.objects.insert(pair.armed_ticket(), Holder { disk, process: 2, committed: None });
        pair.assert_that_it_waits(&format!("{disk:?}"));
        assert!(pair.rig.replicas[1].local.witness.condition().has_lost);
    }
}
