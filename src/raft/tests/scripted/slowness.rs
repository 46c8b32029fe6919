//! Slow disks and narrow links (C-12, C-13, C-16), one rule at a time. The simulator combines them.

use base::time::Span;
use protocol::message::Message;
use protocol::{Index, NodeId, Term};
use raftkv_raft::{Input, Role};

use super::net::{Net, message_input};
use super::node::{ET, HB, Image, heartbeat, id};

#[test]
fn a_leader_that_nobody_could_replace_leads_on_and_serves_reads_c13() {
    // One fast follower is no majority of three.
    for (nodes, held) in [(1, 1), (3, 3), (3, 2)] {
        let mut net = Net::led(nodes);
        (0..held).for_each(|node| net.node_mut(node).disk_held = true);
        net.propose(0, "waits").expect("it leads");
        net.run(ET.times(20));
        assert_eq!((net.leader(), net.term(0)), (Some(0), 1), "{held} of {nodes}");
        let token = net.read(0);
        net.settle();
        assert_eq!(net.answer(0, token).expect("no sync is needed").result, Ok(Index(1)));
    }
}

/// Counterexample: every winner has a probe of its slow disk in flight, takes the voters that it has not yet heard from
/// for faster, and steps down before its first message.
#[test]
fn a_new_leader_hears_the_others_before_it_leaves_for_its_disk_c13() {
    let mut net = Net::lone(3, Image::default());
    net.input(0, Input::Connected(NodeId(1)));
    net.win_pre_vote();
    net.node_mut(0).disk_held = true;
    net.call(0, |raft, _| raft.probe_disk());
    net.run(ET);
    let vote = message_input(1, 0, net.term(0), Message::RequestVoteReply { granted: true });
    net.inputs(0, vec![vote, Input::Tick]);
    assert!(net.raft(0).is_leader());
}

/// On shared storage, all disks hang together, and the followers are often an entry ahead.
#[test]
fn followers_that_hang_just_after_the_leader_are_not_faster_c13() {
    let mut net = Net::led(3);
    net.node_mut(0).disk_held = true;
    net.replicate(0, "only on the followers");
    (1..3).for_each(|node| net.node_mut(node).disk_held = true);
    net.propose(0, "nowhere").expect("it leads");
    net.run(ET.times(20));
    assert_eq!((net.leader(), net.term(0), net.commit(0)), (Some(0), 1, 2));
}

#[test]
fn an_outpaced_leader_hands_over_and_waits_twice_as_long_the_next_time_c13() {
    let mut net = Net::led(3);
    for timeouts in [1, 2, 4] {
        net.node_mut(0).disk_held = true;
        net.propose(0, "waits").expect("it leads");
        // Without a transfer, the followers would wait for one more election timeout.
        let limit = ET.times(timeouts) + HB.times(2);
        let took = net.run_until(limit, "a successor", |net| net.raft(1).is_leader());
        assert!(took >= ET.times(timeouts), "{took:?}");
        net.release_disk(0);
        net.run(HB.times(2));
        assert!(net.call(1, |raft, now| raft.transfer(now, NodeId(0))));
        net.run_until(ET, "the transfer back", |net| net.raft(0).is_leader());
        net.run(HB);
    }
    net.run(ET.times(60));
    net.replicate(0, "timely");
    assert_eq!(net.raft(0).sync_timeout(), ET);
}

/// Node 1 echoes the leader's rounds and refuses node 2's PreVote, so only the leader itself can end its term.
#[test]
fn a_hung_leader_steps_down_if_a_voter_that_it_cannot_hear_could_complete_a_majority_c13() {
    let mut net = Net::led(3);
    net.cut(0, 2);
    net.node_mut(0).disk_held = true;
    net.propose(0, "waits").expect("it leads");
    net.run_until(ET.times(5), "a commit without node 0", |net| net.commit(2) >= 3);
}

/// Returns a cluster whose leader's disk has just hung. Its followers have committed an entry without it.
fn with_hung_leader() -> Net {
    let mut net = Net::led(3);
    net.node_mut(0).disk_held = true;
    net.replicate(0, "only on the followers");
    net
}

/// Counterexample: the leader waits for a transfer that needs its disk, which delays the election by that timeout.
#[test]
fn a_hung_leader_waits_for_no_transfer_once_the_followers_have_ceased_to_commit_c13() {
    for has_begun_one in [false, true] {
        let mut net = with_hung_leader();
        net.run(HB.times(3));
        net.fail_link(0, 2, false);
        net.propose(0, "waits").expect("it leads");
        net.run(HB.times(6));
        assert!(!has_begun_one || net.call(0, |raft, now| raft.transfer(now, NodeId(1))));
        net.run_until(HB.times(6), "the step down", |net| !net.raft(0).is_leader());
    }
}

#[test]
fn a_hung_leader_hands_over_to_its_last_follower_if_its_whole_log_is_committed_c13() {
    let mut net = with_hung_leader();
    net.cut(0, 2);
    net.run_until(ET + HB.times(2), "a successor", |net| net.raft(1).is_leader());
}

#[test]
fn a_transfer_outlasts_the_syncs_of_a_leader_that_each_commit_needs_c39() {
    let mut net = Net::led(3);
    net.cut(0, 2);
    net.node_mut(0).disk_held = true;
    let sync = |net: &mut Net| {
        net.run(Span::millis(900));
        let Some(Input::Persisted { sequence, .. }) = net.complete(0) else { panic!("an append is in flight") };
        net.input(0, Input::Persisted { sequence, queue_us: 0, sync_us: 900_000 });
        net.settle();
    };
    for body in ["synced before", "first", "second"] {
        net.propose(0, body).expect("it leads");
        net.settle();
    }
    sync(&mut net);
    assert!(net.call(0, |raft, now| raft.transfer(now, NodeId(1))));
    (0..2).for_each(|_| sync(&mut net));
    net.run_until(HB, "the successor", |net| net.raft(1).is_leader());
}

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
