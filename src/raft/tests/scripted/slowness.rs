//! Slow disks and narrow links (C-12, C-16), one rule at a time. The simulator combines them.

use base::time::Span;
use protocol::message::Message;
use protocol::{NodeId, Term};
use raftkv_raft::{Input, Role};

use super::net::Net;
use super::node::{ET, HB, Image, heartbeat, id};

/// Counterexample: on a narrow link, the copies delay the replies to the new leader until it has lost its quorum.
#[test]
fn requests_that_are_repeated_during_the_sync_of_a_vote_get_one_reply_c16() {
    let mut net = Net::lone(3, Image::default());
    net.node_mut(0).disk_held = true;
    let ask = |net: &mut Net| net.deliver(1, 0, 1, Message::RequestVote { last: id(0, 0), transfer: false });
    (0..5).for_each(|_| ask(&mut net));
    net.release_disk(0);
    net.settle();
    assert_eq!(net.mail(1).len(), 1);
    ask(&mut net);
    assert_eq!(net.mail(1).len(), 1, "the reply may have been lost");
}

#[test]
fn an_election_outlasts_the_syncs_of_its_candidate_and_its_voter_c16() {
    let mut net = Net::led(3);
    net.node_mut(1).disk_held = true;
    net.node_mut(2).disk_held = true;
    net.crash(0);
    net.run(ET.times(10));
    assert!(matches!(net.raft(1).role(), Role::Candidate(_)));
    net.release_disk(1);
    net.run(ET.times(10));
    net.release_disk(2);
    net.run(HB);
    assert_eq!((net.leader(), net.term(1)), (Some(1), 2), "the first election is the only one");
}

/// Node 1 behaves like release 0.4.0, which gives up before a slow vote arrives, and asks again at once.
#[test]
fn a_slow_voter_gets_its_turn_against_a_candidate_that_never_waits_c16() {
    let mut net = Net::lone(3, Image::default());
    net.node_mut(0).disk_held = true;
    for term in 1..=2 {
        net.send(1, 0, term, Message::RequestVote { last: id(0, 0), transfer: false });
        net.run(HB);
        let Some(Input::Persisted { sequence, .. }) = net.complete(0) else { panic!("the vote is being stored") };
        net.input(0, Input::Persisted { sequence, queue_us: 0, sync_us: 1_200_000 });
    }
    net.settle();
    net.mail(1);
    while net.raft(0).campaigns() == 0 {
        net.deliver(1, 0, 3, Message::PreVote { last: id(0, 0) });
        assert_eq!(net.mail(1), []);
        net.run(HB);
    }
}

#[test]
fn the_backoff_doubles_with_each_election_that_times_out_and_decays_with_fast_rounds_c16() {
    let mut net = Net::lone(3, Image::default());
    for timeouts in [1, 2, 4] {
        net.win_pre_vote();
        assert_eq!(net.raft(0).quorum_timeout(), ET.times(timeouts));
        net.run(Span(ET.times(timeouts).0 - 1));
        assert!(matches!(net.raft(0).role(), Role::Candidate(_)));
        net.run_until(ET.times(timeouts) + HB, "a timeout", |net| matches!(net.raft(0).role(), Role::PreCandidate(_)));
    }
    net.win_election();
    net.run(ET.times(7));
    assert!(net.raft(0).is_leader(), "the quorum check is stretched");
    for _ in 0..10 {
        net.run(HB);
        let round = net.appends(1).last().expect("a heartbeat").round;
        net.send(1, 0, net.term(0), super::node::reply(round.0, 1));
    }
    assert_eq!(net.raft(0).quorum_timeout(), ET);
}

#[test]
fn a_node_that_is_cut_off_does_not_back_off_c16() {
    let mut net = Net::led(3);
    net.isolate(0);
    net.run(ET.times(30));
    assert!(net.raft(0).campaigns() >= 14);
    assert_eq!(net.raft(0).quorum_timeout(), ET);
}

#[test]
fn bytes_of_the_leaders_append_restart_the_timer_and_repeat_the_reply_c12() {
    let mut net = Net::lone(3, Image::default());
    net.deliver(1, 0, 1, heartbeat(7, 0));
    let last = net.replies(1).pop().expect("an echo");
    for _ in 0..60 {
        net.run(HB.half());
        net.call(0, |raft, now| raft.append_arriving(now, NodeId(1), Term(1)));
    }
    net.settle();
    assert_eq!(net.replies(1), vec![last; 30], "one for each heartbeat, with the old round and no promise");
    net.deliver(2, 0, 2, Message::PreVote { last: id(1, 9) });
    assert_eq!(net.mail(2).pop().expect("an answer").message, Message::PreVoteReply { granted: false });

    // The leader of an earlier term keeps no follower.
    for _ in 0..20 {
        net.run(HB);
        net.call(0, |raft, now| raft.append_arriving(now, NodeId(2), Term(0)));
    }
    assert_eq!(net.raft(0).leader(), None);
}

#[test]
fn bytes_of_a_forwarded_write_keep_the_quorum_but_confirm_no_read_c12() {
    let mut net = Net::led(3);
    net.silence(0);
    let token = net.read(0);
    for _ in 0..50 {
        net.run(HB);
        net.call(0, |raft, now| {
            raft.want_lease();
            raft.forward_arriving(now, NodeId(1), Term(1));
        });
    }
    assert!(net.raft(0).is_leader());
    assert_eq!((net.answer(0, token), net.raft(0).lease_until()), (None, None));
}
