//! C-280: the votes of a node whose log does not reach its mark.

use protocol::message::Message;
use protocol::{NodeId, Term};
use raftkv_raft::safety::short_copy;

use super::net::Net;
use super::node::{ET, Image, id};

/// A copy with the first `entries` entries of an original that had reached entry `mark`. All are of term 1.
fn copy(entries: usize, mark: u64) -> Image {
    Image { mark: Some(id(1, mark)), ..intact(entries) }
}

fn intact(entries: usize) -> Image {
    Image::of_terms(&vec![1; entries])
}

/// Starts only these nodes, and lets them try to elect a leader.
fn run_with(images: &[Image], running: &[u32]) -> Net {
    let mut net = Net::stopped(images, |_| {});
    running.iter().for_each(|node| net.restart(*node));
    net.run(ET.times(10));
    net
}

fn awaited(net: &Net, node: u32) -> Option<Vec<u32>> {
    short_copy::withheld_vote(net.raft(node)).map(|withheld| withheld.awaited.iter().map(|voter| voter.0).collect())
}

#[test]
fn a_short_copy_waits_for_the_intact_member_c280() {
    for other in [intact(1), intact(3), copy(3, 5)] {
        let mut net = run_with(&[copy(2, 5), other, intact(5)], &[0, 1]);
        assert_eq!((net.leader(), awaited(&net, 0)), (None, Some(vec![2])));
        net.crash(0);
        net.restart(0);
        net.run(ET.times(10));
        assert_eq!(net.leader(), None, "the restriction outlasts a restart");
        net.restart(2);
        assert_eq!(net.await_leader(ET.times(10)), 2);
        net.run(ET);
        assert_eq!((net.terms(0), awaited(&net, 0)), (vec![1, 1, 1, 1, 1, 2], None));
    }
}

#[test]
fn a_log_that_reaches_the_mark_needs_no_other_voter_c280() {
    assert_eq!(run_with(&[copy(2, 5), intact(5), intact(6)], &[0, 1]).leader(), Some(1));
    let later_term = Image::of_terms(&[1, 2]);
    assert_eq!(run_with(&[copy(2, 5), later_term, intact(6)], &[0, 1]).leader(), Some(1));
}

#[test]
fn copies_of_all_members_start_with_the_best_log_c280() {
    assert_eq!(run_with(&[copy(2, 5)], &[0]).leader(), Some(0));
    for best in 0..3 {
        let mut images = [copy(2, 9), copy(3, 9), copy(4, 9)];
        images.swap(2, best);
        assert_eq!(run_with(&images, &[0, 1, 2]).leader(), Some(best as u32));
    }
}

/// Node 0 knows every voter's last entry only while none of them may have changed.
#[test]
fn a_restart_of_a_voter_makes_a_copy_ask_again_c280() {
    let mut net = Net::lone(3, copy(2, 9));
    let is_granted = |net: &mut Net, from, last| {
        net.mail(from);
        net.deliver(from, 0, 2, Message::PreVote { last: id(1, last) });
        net.mail(from).iter().any(|reply| reply.message == Message::PreVoteReply { granted: true })
    };
    assert!(!is_granted(&mut net, 1, 4), "node 2 is unknown");
    assert!(!is_granted(&mut net, 2, 3), "node 1 has more");
    assert!(is_granted(&mut net, 1, 4));
    net.input(0, raftkv_raft::Input::Disconnected(NodeId(2)));
    assert!(!is_granted(&mut net, 1, 4));
}

#[test]
fn a_short_copy_takes_the_term_of_its_mark_and_gives_no_vote_in_it_c280() {
    for stored in [1, 3] {
        let mut net = Net::lone(3, Image { mark: Some(id(3, 5)), ..intact(2).in_term(stored) });
        assert_eq!(net.raft(0).term(), Term(3));
        net.deliver(1, 0, 3, Message::RequestVote { last: id(3, 5), transfer: false });
        assert!(net.mail(1).iter().any(|reply| reply.message == Message::RequestVoteReply { granted: false }));
    }
}
