//! T-68 to T-71, C-18: reads confirmed by heartbeat rounds.

use std::collections::BTreeSet;

use base::time::Span;
use protocol::message::Message;
use protocol::{EntryKind, Index, NodeId};

use super::members::change;
use super::net::{Net, message_input};
use super::node::{ET, HB, Image, heartbeat, id, reply};

fn ready_leader() -> Net {
    let mut net = Net::lone_leader(3, Image::default(), |_| {});
    net.send(1, 0, 1, reply(1, 1));
    assert_eq!(net.commit(0), 1);
    net
}

/// Returns the last heartbeat round that was sent to a scripted node.
fn round(net: &Net, puppet: u32) -> u64 {
    let newest = net.sent.iter().rev().find_map(|envelope| match &envelope.message {
        Message::AppendEntries(append) if envelope.to == NodeId(puppet) => Some(append.round.0),
        _ => None,
    });
    newest.expect("sent one")
}

/// A read is confirmed only by replies to a heartbeat round that began after the read arrived.
#[test]
fn quorum_round_started_after_the_read_t68() {
    let mut net = ready_leader();
    let before = round(&net, 1);
    let first = net.read(0);
    let its_round = round(&net, 1);
    assert!(its_round > before, "a read begins a round");
    for puppet in [1, 2] {
        net.send(puppet, 0, 1, reply(before, 1));
    }
    assert_eq!(net.answer(0, first), None, "those were on their way when the read arrived");
    let second = net.read(0);
    assert_eq!(round(&net, 1), its_round, "reads that arrive meanwhile share the next round");
    net.send(1, 0, 1, reply(its_round, 1));
    assert_eq!(net.answer(0, first).expect("confirmed").result, Ok(Index(1)));
    assert_eq!(net.answer(0, second), None, "arrived after that round began");
    let next = round(&net, 1);
    assert!(next > its_round);
    net.send(2, 0, 1, reply(next, 0));
    assert_eq!(net.answer(0, second).expect("confirmed").result, Ok(Index(1)));
}

fn contexts(net: &mut Net, puppet: u32) -> Vec<u64> {
    let mail = net.mail(puppet);
    let contexts = mail.iter().filter_map(|envelope| match envelope.message {
        Message::ReadIndex { context } => Some(context),
        _ => None,
    });
    contexts.collect()
}

/// Each ReadIndex request of a follower has a new context. Replies to older requests are ignored, even across terms and restarts.
#[test]
fn context_never_reused_t69() {
    let mut net = Net::lone_follower();
    let token = net.read(0);
    let first = contexts(&mut net, 1)[0];
    net.run(HB.times(2));
    let again = contexts(&mut net, 1);
    assert_eq!(again.len(), 1, "asked again after two heartbeats");
    assert_ne!(again[0], first);
    // The leader changes twice.
    net.send(2, 0, 2, heartbeat(1, 0));
    assert!(net.answer(0, token).expect("answered").result.is_err());
    net.settle();
    let token = net.read(0);
    let second_term = contexts(&mut net, 2)[0];
    net.deliver(1, 0, 3, heartbeat(1, 0));
    assert!(net.answer(0, token).expect("answered").result.is_err());
    let token = net.read(0);
    let third_term = contexts(&mut net, 1)[0];
    for context in [first, again[0], second_term] {
        net.send(1, 0, 3, Message::ReadIndexReply { context, index: Some(Index(0)) });
        net.send(1, 0, 1, Message::ReadIndexReply { context: third_term, index: Some(Index(0)) });
        net.send(2, 0, 3, Message::ReadIndexReply { context: third_term, index: Some(Index(0)) });
    }
    assert_eq!(net.answer(0, token), None);
    net.send(1, 0, 3, Message::ReadIndexReply { context: third_term, index: Some(Index(0)) });
    assert_eq!(net.answer(0, token).expect("answered").result, Ok(Index(0)));
    // Contexts also differ across restarts.
    let mut seen = BTreeSet::from([first, again[0], second_term, third_term]);
    for life in 0..20 {
        net.crash(0);
        net.start(0);
        net.deliver(1, 0, 3, heartbeat(10 + life, 0));
        for _ in 0..20 {
            net.read(0);
        }
        for context in contexts(&mut net, 1) {
            assert!(seen.insert(context), "context {context} was used before");
        }
    }
    assert!(seen.len() > 400);
}

/// Heartbeat replies from an earlier term confirm no read in this term, even if their round numbers are higher.
#[test]
fn rounds_of_an_earlier_term_do_not_confirm_t69() {
    let mut net = Net::lone_leader(3, Image::of_terms(&[1, 1, 1]), |_| {});
    net.send(1, 0, 2, reply(1, 4));
    let token = net.read(0);
    for term in [0, 1] {
        net.send(1, 0, term, reply(1_000, 4));
        net.send(2, 0, term, reply(1_000, 4));
    }
    net.send(2, 0, 2, reply(1_000, 4));
    assert_eq!(net.answer(0, token), None);
}

/// Pending reads fail when a leader steps down, or when a follower changes or loses its leader.
#[test]
fn leader_change_while_read_waits_t70() {
    let mut net = ready_leader();
    let (waiting, asked) = (net.read(0), net.read(0));
    let its_round = round(&net, 1);
    net.send(2, 0, 5, reply(1, 0));
    net.send(1, 0, 1, reply(its_round, 1));
    for token in [waiting, asked] {
        assert!(net.answer(0, token).expect("answered").result.is_err());
    }
    let mut net = Net::lone_follower();
    let token = net.read(0);
    let context = contexts(&mut net, 1)[0];
    net.input(0, raftkv_raft::Input::Disconnected(NodeId(1)));
    net.send(1, 0, 1, Message::ReadIndexReply { context, index: Some(Index(0)) });
    let refused = net.answer(0, token).expect("answered").result.expect_err("refused");
    assert_eq!(refused.leader, None);
    let token = net.read(0);
    assert!(net.answer(0, token).expect("at once").result.is_err(), "nobody to ask");
}

/// A leader that has lost its quorum answers no reads, and fails the pending reads when it steps down.
#[test]
fn a_cut_off_leader_answers_no_read_t70() {
    let mut net = Net::led(3);
    net.silence(0);
    let token = net.read(0);
    net.run(ET.times(3));
    assert!(net.answer(0, token).expect("answered").result.is_err());
    let leader = net.leader().expect("another");
    net.replicate(leader, "newer");
    assert_eq!(net.commit(leader), net.last_index(leader).0);
}

/// A read index may be ahead of the node's applied index. The node reaches it once the commits arrive.
#[test]
fn apply_lag_t71() {
    let mut net = Net::led(3);
    net.run(HB);
    net.lossy.insert((0, 2));
    for _ in 0..10 {
        net.propose(0, "not at 2").expect("leads");
    }
    net.settle();
    net.lossy.clear();
    net.node_mut(2).applied.truncate(1);
    let token = net.read(2);
    net.held.insert((0, 2));
    net.settle();
    for envelope in std::mem::take(&mut net.waiting) {
        if matches!(envelope.message, Message::ReadIndexReply { .. }) {
            net.arrive(envelope);
        }
    }
    let index = net.answer(2, token).expect("answered").result.expect("granted");
    assert_eq!((index, net.raft(2).applied_index()), (Index(11), Index(1)), "must wait for ten more");
    net.release(0, 2);
    net.run(HB.times(2));
    assert_eq!(net.raft(2).applied_index(), Index(11));
}

/// A leader grants no read index until it has committed an entry of its own term, because its commit index may be out of date
/// (C-18, C-29; etcd#7331, tikv#9208).
#[test]
fn no_read_before_an_entry_of_the_own_term_is_committed_c29_t67() {
    let mut net = Net::lone_leader(3, Image::of_terms(&[1, 1, 1]), |_| {});
    let first = net.node(0).handed.entries.last().expect("its no-op").header;
    assert_eq!((first.id, first.kind), (id(2, 4), EntryKind::Noop));
    net.propose(0, "after the no-op").expect("leads");
    let (own, peers) = (net.read(0), 77);
    net.send(2, 0, 2, Message::ReadIndex { context: peers });
    net.run(HB.times(2));
    for puppet in [1, 2] {
        let latest = round(&net, puppet);
        net.send(puppet, 0, 2, reply(latest, 3));
    }
    assert_eq!((net.answer(0, own), net.commit(0)), (None, 0));
    net.mail.clear();
    let latest = round(&net, 1);
    net.send(1, 0, 2, reply(latest, 4));
    assert_eq!(net.commit(0), 4);
    let latest = round(&net, 1);
    net.send(1, 0, 2, reply(latest, 4));
    assert_eq!(net.answer(0, own).expect("answered").result, Ok(Index(4)));
    let answer = Message::ReadIndexReply { context: peers, index: Some(Index(4)) };
    assert!(net.mail(2).iter().any(|envelope| envelope.message == answer));
}

/// A lost heartbeat delays a read by at most one heartbeat interval. A lost ReadIndex request or reply delays it by two intervals.
#[test]
fn a_lost_round_delays_a_read_by_a_heartbeat_c18() {
    let mut net = Net::led(3);
    net.run(HB);
    for (from, to, reader, limit) in [(0, 1, 0, 1), (1, 0, 0, 1), (2, 0, 2, 3), (0, 2, 2, 3)] {
        net.lossy.extend([(from, to), (0, 2), (2, 0)]);
        if reader == 2 {
            net.lossy.clear();
            net.lossy.insert((from, to));
        }
        let token = net.read(reader);
        net.settle();
        assert_eq!(net.answer(reader, token), None);
        net.lossy.clear();
        net.run_until(HB.times(limit) + HB, "answer", |net| net.answer(reader, token).is_some());
        assert!(net.answer(reader, token).expect("answered").result.is_ok());
    }
}

/// A follower serves only entries that the leader has committed, and a later read at the leader sees all of them.
#[test]
fn a_followers_read_and_a_later_one_at_the_leader_c18() {
    let mut net = Net::led(3);
    for _ in 0..20 {
        net.replicate(0, "x");
        let follower = net.read(1);
        net.settle();
        let leader = net.read(0);
        net.settle();
        let first = net.answer(1, follower).expect("answered").result.expect("granted");
        let second = net.answer(0, leader).expect("answered").result.expect("granted");
        assert!(second >= first && first == net.last_index(0));
    }
}

/// While no read index is available, reads beyond a limit are refused instead of queued.
#[test]
fn reads_that_wait_are_bounded_c18() {
    let mut net = Net::lone_leader(3, Image::default(), |_| {});
    let refused = (0..200_000).filter(|_| {
        let token = net.read(0);
        let refused = net.answer(0, token).is_some();
        net.node_mut(0).reads.clear();
        refused
    });
    assert!(refused.count() > 0, "the no-op is not committed, and reads pile up");
}

/// A read needs confirmation from three of four voters, and two have confirmed it. After another voter is removed, those two are a
/// majority of three.
#[test]
fn a_read_is_confirmed_by_the_members_that_are_left_c28_t76() {
    let mut net = Net::lone_leader(4, Image::default(), |_| {});
    for puppet in [1, 2] {
        net.send(puppet, 0, 1, reply(1, 1));
    }
    let token = net.read(0);
    let its_round = round(&net, 1);
    net.send(1, 0, 1, reply(its_round, 1));
    assert_eq!(net.answer(0, token), None, "two of four");
    change(&mut net, 0, &[0, 1, 2], &[]).expect("it leads");
    net.run(HB);
    assert_eq!(net.answer(0, token).expect("two of three").result, Ok(Index(1)));
}

/// With three voters, a follower's read takes one round trip. With five, its request is no majority.
#[test]
fn a_voters_request_confirms_itself_only_where_two_are_a_majority_c18() {
    for (voters, is_answered) in [(3, true), (5, false)] {
        let mut net = Net::lone_leader(voters, Image::default(), |_| {});
        (1..voters).for_each(|puppet| net.send(puppet, 0, 1, reply(1, 1)));
        let (local, before) = (net.read(0), round(&net, 1));
        net.mail.clear();
        net.send(1, 0, 1, Message::ReadIndex { context: 7 });
        let answer = Message::ReadIndexReply { context: 7, index: Some(Index(1)) };
        assert_eq!(net.mail(1).iter().any(|envelope| envelope.message == answer), is_answered);
        assert_eq!((net.answer(0, local), round(&net, 1)), (None, before));
    }
}

#[test]
fn the_request_of_another_disk_confirms_nothing_c18() {
    let mut net = ready_leader();
    let raftkv_raft::Input::Message(mut envelope) = message_input(1, 0, 1, Message::ReadIndex { context: 7 }) else {
        unreachable!("it is a message")
    };
    envelope.incarnation.0 += 1_000;
    net.input(0, raftkv_raft::Input::Message(envelope));
    assert!(!net.mail(1).iter().any(|envelope| matches!(envelope.message, Message::ReadIndexReply { .. })));
}

/// A follower that falls silent delays one read briefly, and the other follower is asked from then on.
#[test]
fn a_round_for_reads_goes_to_the_fastest_majority_first_c18() {
    let mut net = ready_leader();
    net.read(0);
    net.send(2, 0, 1, reply(round(&net, 2), 1));
    let token = net.read(0);
    assert!(round(&net, 1) < round(&net, 2), "only node 2 is asked");
    net.run(Span::millis(raftkv_raft::limits::ASKED_WAIT_MS_MIN));
    assert_eq!(round(&net, 1), round(&net, 2));
    net.send(1, 0, 1, reply(round(&net, 1), 1));
    assert_eq!(net.answer(0, token).expect("confirmed").result, Ok(Index(1)));
    net.read(0);
    assert!(round(&net, 2) < round(&net, 1), "only node 1 is asked");
}

#[test]
fn a_followers_read_does_not_wait_for_the_notice_of_a_commit_c18() {
    let mut net = Net::led_tuned(3, |settings| settings.tuning.commit_notice = HB);
    net.run(HB.times(2));
    let id = net.propose(0, "x").expect("it leads");
    net.settle();
    assert!(net.commit(0) == id.index.0 && net.commit(1) < id.index.0);
    let token = net.read(1);
    net.settle();
    assert_eq!((net.answer(1, token).expect("answered").result, net.commit(1)), (Ok(id.index), id.index.0));
}

/// The replica notices an outage after it has stepped the messages that have waited meanwhile.
#[test]
fn a_request_that_confirms_itself_waits_for_the_count_of_an_outage_c366() {
    let mut net = ready_leader();
    net.call(0, |raft, now| {
        raft.step(now, message_input(1, 0, 1, Message::ReadIndex { context: 7 }));
        raft.grant_reads_from(Index(2));
    });
    assert!(!net.mail(1).iter().any(|envelope| matches!(envelope.message, Message::ReadIndexReply { .. })));
    net.propose(0, "x").expect("it leads");
    net.settle();
    net.send(1, 0, 1, reply(round(&net, 1), 2));
    let answer = Message::ReadIndexReply { context: 7, index: Some(Index(2)) };
    assert!(net.mail(1).iter().any(|envelope| envelope.message == answer));
}

#[test]
fn a_follower_that_has_become_slow_does_not_set_the_wait_for_itself_c18() {
    let mut net = ready_leader();
    net.read(0);
    net.send(2, 0, 1, reply(round(&net, 2), 1));
    net.run(HB);
    net.send(1, 0, 1, reply(round(&net, 1), 1));
    net.run(Span::millis(30));
    net.send(2, 0, 1, reply(round(&net, 2), 1));
    net.read(0);
    assert!(round(&net, 1) < round(&net, 2), "only node 2 is asked");
    net.run(Span::millis(raftkv_raft::limits::ASKED_WAIT_MS_MIN));
    assert_eq!(round(&net, 1), round(&net, 2));
}
