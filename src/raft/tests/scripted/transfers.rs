//! Tests for leadership transfer (C-39).

use base::time::Span;
use protocol::message::Message;
use raftkv_raft::ProposeError;

use super::net::{Net, message_input};
use super::node::{ET, HB, heartbeat};

/// Asks node 0 to transfer leadership to node `to`. Returns whether the transfer started.
pub fn transfer(net: &mut Net, to: u32) -> bool {
    net.call(0, |raft, now| raft.transfer(now, protocol::NodeId(to), ET))
}

/// The other nodes vote for the target even though they have a healthy leader.
#[test]
fn the_chosen_member_leads_long_before_an_election_timeout_c39() {
    for n in [2, 3, 5, 7] {
        let mut net = Net::led(n);
        let term = net.term(0);
        net.propose(0, "before").expect("it leads");
        assert!(transfer(&mut net, n - 1));
        let took = net.run_until(ET, "the chosen one leads", |net| net.leader() == Some(n - 1));
        assert!(took < HB, "{n}: {took:?}");
        assert_eq!(net.term(n - 1), term + 1, "one election, without a PreVote");
        net.propose(n - 1, "after").expect("it leads");
        net.run(ET);
        net.assert_converged();
        assert_eq!(net.leader(), Some(n - 1), "nobody disputes it");
    }
}

#[test]
fn a_lagging_transfer_target_is_caught_up_first_c39() {
    let mut net = Net::led(3);
    net.silence(2);
    for _ in 0..50 {
        net.propose(0, "missed").expect("it leads");
    }
    assert!(transfer(&mut net, 2));
    assert_eq!(net.propose(0, "too late"), Err(ProposeError::Full), "writes wait meanwhile");
    net.settle();
    assert_eq!((net.leader(), net.raft(0).transferring()), (Some(0), Some(protocol::NodeId(2))));
    net.unsilence(2);
    net.run_until(ET, "the chosen one leads", |net| net.leader() == Some(2));
    assert!(net.last_index(2) > net.last_index(0).previous().previous(), "it has all of it");
    net.run(ET);
    net.assert_converged();
}

#[test]
fn a_failed_transfer_is_abandoned_and_writes_resume_c39() {
    let mut net = Net::led(3);
    net.silence(2);
    net.propose(0, "missed").expect("it leads");
    assert!(transfer(&mut net, 2));
    assert!(!transfer(&mut net, 1), "one at a time");
    net.run(ET + HB);
    assert_eq!((net.leader(), net.raft(0).transferring()), (Some(0), None));
    net.propose(0, "again").expect("it leads on");

    // The transfer is abandoned as soon as the target's connection closes.
    net.unsilence(2);
    net.run(ET);
    net.silence(2);
    net.propose(0, "missed again").expect("it leads");
    assert!(transfer(&mut net, 2));
    net.cut(0, 2);
    assert_eq!(net.raft(0).transferring(), None);
    assert!(!transfer(&mut net, 2), "it is not there");
}

/// A node obeys TIMEOUT_NOW only from its current leader.
#[test]
fn only_the_current_leader_can_trigger_a_campaign_c39() {
    let mut net = Net::led(3);
    let term = net.term(0);
    net.send(2, 1, term, Message::TimeoutNow);
    net.send(0, 1, term - 1, Message::TimeoutNow);
    net.run(Span(HB.0 * 2));
    assert_eq!((net.leader(), net.term(1)), (Some(0), term));
}

/// The leader has abandoned the transfer and is still leading. A TIMEOUT_NOW that is processed late does not depose it.
#[test]
fn a_later_heartbeat_cancels_timeout_now_c39() {
    let mut net = Net::led(3);
    let term = net.term(0);
    let told = message_input(0, 2, term, Message::TimeoutNow);
    let heartbeat = message_input(0, 2, term, heartbeat(0, 0));
    net.inputs(2, vec![told.clone(), heartbeat]);
    net.run(HB);
    assert_eq!((net.leader(), net.term(2)), (Some(0), term));
    net.inputs(2, vec![told]);
    net.run_until(ET, "it was the last word", |net| net.leader() == Some(2));
}
