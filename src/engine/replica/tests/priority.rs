//! The hand-over to a voter of higher priority. The simulator has the faults.

use super::*;

/// Returns the election timeouts that pass until `node` leads, or `None` after a hundred.
pub(super) fn timeouts_until_it_leads(rig: &mut Rig, node: usize) -> Option<u64> {
    let tenth = Span(Settings::for_tests().tuning.election_timeout_min.0 / 10);
    let tenths = (1..=1_000).find(|_| {
        rig.pass(tenth);
        rig.leads(node)
    });
    tenths.map(|tenths| tenths / 10)
}

#[test]
fn the_highest_priority_leads_after_a_wait_that_doubles_when_it_soon_loses_the_role() {
    let mut rig = Rig::led(3);
    rig.replicas[1].set_leader_priority(60);
    rig.replicas[2].set_leader_priority(70);
    assert_eq!(timeouts_until_it_leads(&mut rig, 2), Some(10));
    rig.replicas[1].set_leader_priority(50);
    for (successor, wait) in [(0, 20), (1, 40)] {
        rig.ask(2, Request::Lead { reply_to: reply_to(1), member: Some(NodeId(successor)) });
        rig.pass(Span::ZERO);
        assert!(rig.leads(successor as usize));
        assert_eq!(timeouts_until_it_leads(&mut rig, 2), Some(wait));
        rig.pass(Span::millis(1));
    }
}

#[test]
fn a_low_priority_leaves_for_the_default_and_equal_ones_stay() {
    let mut rig = Rig::led(3);
    rig.replicas.iter_mut().for_each(|replica| replica.set_leader_priority(10));
    let term = rig.replicas[0].raft().map(Raft::term);
    assert_eq!(timeouts_until_it_leads(&mut rig, 1), None);
    assert_eq!(rig.replicas[0].raft().map(Raft::term), term);
    rig.replicas[1].set_leader_priority(protocol::fitness::DEFAULT_PRIORITY);
    assert_eq!(timeouts_until_it_leads(&mut rig, 1), Some(10));
}

#[test]
fn a_preferred_node_whose_idle_disk_hangs_is_not_told_to_lead() {
    let mut rig = Rig::led(3);
    rig.replicas[1].set_leader_priority(60);
    rig.disk_held.insert(1);
    assert_eq!(timeouts_until_it_leads(&mut rig, 1), None);
    assert!(rig.leads(0) && !rig.notices.iter().any(|notice| notice.contains("handing over")), "{:?}", rig.notices);
}
