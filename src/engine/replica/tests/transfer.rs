//! Leadership transfer as clients see it: the request is answered, and writes wait for the next leader (C-39).

use super::*;
use crate::replica::NotLed;

fn lead(request: u64, member: Option<u32>) -> Request {
    Request::Lead { reply_to: reply_to(request), member: member.map(NodeId) }
}

fn led(request: u64, result: Result<u32, NotLed>) -> Completion {
    Completion::Led { reply_to: reply_to(request), result: result.map(NodeId) }
}

#[test]
fn a_transfer_reports_the_new_leader_and_redirects_queued_writes_c39() {
    let mut rig = Rig::led(3);
    rig.replicas[0].step(rig.now, Input::Request(lead(1, Some(2))));
    rig.write(0, 2, TIMEOUT);
    rig.settle();
    rig.pass(Span::ZERO);
    assert!(rig.leads(2) && !rig.leads(0));
    let done = rig.take_done();
    assert!(done.contains(&led(1, Ok(2))), "{done:?}");
    let redirected = WriteResult::NotExecuted { reason: Reason::NotLeader, leader: Some(NodeId(2)) };
    assert!(done.contains(&Completion::Write { reply_to: reply_to(2), result: redirected, credit: true }), "{done:?}");
    assert!(!rig.replicas[0].is_handing_over());
    // Now node 2 is the leader and can transfer leadership.
    rig.ask(0, lead(3, None));
    assert_eq!(rig.take_done(), [led(3, Err(NotLed::NotLeader(Some(NodeId(2)))))]);
    rig.ask(2, lead(4, Some(2)));
    assert_eq!(rig.take_done(), [led(4, Ok(2))], "it does already");
}

#[test]
fn an_unfit_member_is_not_chosen_for_a_transfer_c39() {
    let mut rig = Rig::led(3);
    rig.ask(0, lead(1, Some(9)));
    assert_eq!(rig.take_done(), [led(1, Err(NotLed::NoMember))]);
    // The other two nodes are gone, so there is no successor and this node can stop at once.
    for node in [1, 2] {
        rig.replicas[0].step(rig.now, Input::Disconnected(NodeId(node)));
    }
    rig.settle();
    rig.replicas[0].hand_over(rig.now);
    assert!(!rig.replicas[0].is_handing_over());
}

/// A stopping node does not become the leader again, and a node without peers stops at once.
#[test]
fn a_stopping_node_is_not_elected_by_a_transfer_c39() {
    let mut rig = Rig::led(3);
    rig.replicas[1].about_to_stop(rig.now);
    assert!(!rig.replicas[1].is_handing_over(), "it does not lead");
    rig.ask(0, lead(1, Some(1)));
    rig.pass(Span::millis(100));
    assert!(!rig.leads(1));
    // The target's connection closes when its process exits, so the transfer does not wait for it.
    rig.replicas[0].step(rig.now, Input::Disconnected(NodeId(1)));
    rig.settle();
    assert!(rig.leads(0) && !rig.replicas[0].is_handing_over());
    assert_eq!(rig.take_done(), [led(1, Err(NotLed::TooSlow))]);
    let mut alone = Rig::led(1);
    alone.replicas[0].about_to_stop(alone.now);
    assert!(!alone.replicas[0].is_handing_over());
}
