//! Tests for detecting replicas whose states differ (C-43). Each test defines a node's state by the digest that it hands to the core.

use protocol::message::{AppendEntries, Attachment, Capacity, DigestCheck, Message};
use protocol::{Index, NodeId, Round};
use raftkv_raft::safety::digests::{self, Digest};

use super::net::Net;
use super::node::{ET, HB, Image, heartbeat};

/// A number of seconds that exceeds the timeout of a comparison.
const PAST_COMPARISON_TIMEOUT_SECS: u64 = 11;

/// Gives a node a digest for `index`, derived from the number `state`.
fn keep(net: &mut Net, id: u32, index: u64, state: u64) {
    net.call(id, |raft, _| digests::keep(raft, Index(index), Digest::new(state << 32)));
}

fn keep_all(net: &mut Net, index: u64, states: &[u64]) {
    (0..).zip(states).for_each(|(id, state)| keep(net, id, index, *state));
}

fn equal(net: &Net) -> Vec<u64> {
    net.ids().map(|id| digests::equal_index(net.raft(id)).0).collect()
}

fn stopped(net: &Net) -> Vec<u32> {
    net.ids().filter(|id| net.node(*id).stop.is_some()).collect()
}

fn warnings(net: &mut Net, id: u32) -> Vec<String> {
    digests::take_warnings(net.raft_mut(id)).collect()
}

#[test]
fn equal_nodes_learn_that_they_are_c43() {
    let mut net = Net::led(5);
    keep_all(&mut net, 64, &[7; 5]);
    net.run(HB.times(4));
    assert_eq!(equal(&net), [64; 5]);
    keep_all(&mut net, 128, &[8; 5]);
    net.run(HB.times(4));
    assert_eq!((equal(&net), stopped(&net)), (vec![128; 5], vec![]));
}

#[test]
fn a_node_that_differs_from_the_majority_stops_and_names_the_index_c43() {
    for wrong in 0..3 {
        let mut net = Net::led(3);
        keep_all(&mut net, 64, &[7; 3]);
        net.run(HB.times(4));
        let mut states = [8; 3];
        states[wrong as usize] = 9;
        keep_all(&mut net, 128, &states);
        net.run(HB.times(4));
        assert_eq!((stopped(&net), digests::diverged_index(net.raft(wrong))), (vec![wrong], Some(Index(128))));
        let text = net.node(wrong).stop.as_ref().expect("it stopped");
        assert!(text.contains("at index 128 (") && text.contains("at index 64 they were equal"), "{text}");
        // The majority continues even if the stopped node was its leader.
        net.crash(wrong);
        net.run(ET.times(4));
        let leader = net.leader().expect("a majority is left");
        net.propose(leader, "x").expect("it leads");
        net.run(HB.times(2));
        assert_eq!((net.commit(leader), stopped(&net)), (net.last_index(leader).0, vec![wrong]));
    }
}

#[test]
fn without_a_majority_nobody_is_stopped_c43() {
    // All three report different digests, so the result is known at once.
    let mut net = Net::led(3);
    keep_all(&mut net, 64, &[7, 8, 9]);
    net.run(HB.times(4));
    assert_eq!((stopped(&net), digests::undecided_comparisons(net.raft(0))), (vec![], 1));
    let said = warnings(&mut net, 0);
    assert!(said.len() == 1 && said[0].contains("differ at index 64") && said[0].contains("node 2 has"), "{said:?}");

    // Two differ and the third is silent. The warning comes with the next comparison, after the timeout.
    let mut net = Net::led(3);
    net.crash(2);
    keep(&mut net, 0, 64, 7);
    keep(&mut net, 1, 64, 8);
    net.run(HB.times(4));
    assert!(warnings(&mut net, 0).is_empty());
    keep(&mut net, 0, 128, 7);
    keep(&mut net, 1, 128, 8);
    net.run(base::time::Span::secs(PAST_COMPARISON_TIMEOUT_SECS));
    assert_eq!((stopped(&net), warnings(&mut net, 0).len()), (vec![], 1));
    // The third node's digest breaks the tie.
    net.restart(2);
    keep(&mut net, 2, 128, 8);
    net.run(HB.times(4));
    assert_eq!(stopped(&net), [0]);
}

#[test]
fn a_lagging_node_is_compared_once_it_catches_up_c43() {
    let mut net = Net::led(3);
    for index in [64, 128, 192] {
        keep(&mut net, 0, index, index);
        keep(&mut net, 1, index, index);
        net.run(HB.times(4));
    }
    assert_eq!(equal(&net), [192, 192, 0]);
    keep(&mut net, 2, 64, 1);
    assert_eq!(stopped(&net), [2], "by the first verdict that it heard");
}

/// A node is not compared at indexes that it skipped by installing another node's snapshot.
#[test]
fn only_the_own_state_is_compared_c43() {
    let mut net = Net::led(3);
    keep(&mut net, 0, 64, 7);
    keep(&mut net, 1, 64, 7);
    net.run(HB.times(4));
    // This node's state came from a snapshot, so its first digest is for an index after the one that was compared.
    keep(&mut net, 2, 128, 8);
    assert!(stopped(&net).is_empty());
}

#[test]
fn a_single_digest_is_no_majority_c43() {
    let mut net = Net::led(3);
    for index in [64, 128] {
        keep(&mut net, 0, index, 7);
        net.run(base::time::Span::secs(PAST_COMPARISON_TIMEOUT_SECS));
    }
    assert_eq!((equal(&net), stopped(&net), warnings(&mut net, 0).len()), (vec![0; 3], vec![], 0));
}

#[test]
fn a_follower_reports_its_free_space_as_well_as_its_digest_c43() {
    let mut net = Net::led(3);
    keep(&mut net, 0, 64, 7);
    keep(&mut net, 1, 64, 8);
    net.crash(2);
    net.run(HB);
    // No majority agrees yet: node 1 has answered, and the leader keeps asking node 2.
    net.raft_mut(1).set_capacity(Capacity::Removals, Capacity::Enough);
    net.run(ET.times(2));
    assert_eq!(net.raft(0).peer(NodeId(1)).and_then(|peer| peer.capacity), Some(Capacity::Removals));
    let mut replies =
        net.sent.iter().filter(|envelope| envelope.from == NodeId(1)).filter_map(|envelope| {
            if let Message::AppendReply(reply) = &envelope.message { Some(*reply) } else { None }
        });
    assert!(replies.clone().any(|reply| matches!(reply.attachment, Attachment::Digest { index: Index(64), .. })));
    assert!(replies.any(|reply| reply.attachment == Attachment::Capacity(Capacity::Removals)));
}

/// A follower of node 1 in term 1 that has applied its five entries, and compacted three. It has a digest for the last.
fn with_own_history() -> Net {
    let own = Image::of_terms(&[1; 5]);
    let mut net = Net::lone(3, own.clone().in_term(1));
    for commit in [3, 4] {
        net.deliver(1, 0, 1, own.append(6, 5, commit, commit));
        assert!(net.snapshot(0));
    }
    net.deliver(1, 0, 1, own.append(6, 5, 5, 5));
    keep(&mut net, 0, 5, 7);
    net
}

/// Delivers `message` with `check` from node 2, as the leader of term 2, in three rounds.
fn deliver_check(net: &mut Net, message: &Message, check: DigestCheck) {
    let Message::AppendEntries(append) = message else { unreachable!("only an append has a check") };
    for round in (1..=3).map(Round) {
        if stopped(net).is_empty() {
            net.deliver(2, 0, 2, Message::AppendEntries(AppendEntries { round, digest: check, ..append.clone() }));
        }
    }
}

/// Messages of a later leader, and whether each shows that it has the entries of `with_own_history`.
fn evidence() -> [(&'static str, Message, bool); 5] {
    let log = Image::of_terms(&[1, 1, 1, 1, 1, 2]);
    [
        ("a heartbeat", heartbeat(1, 0), false),
        ("a probe after the log", log.append(7, 6, 1, 0), false),
        ("a probe at an earlier entry", log.append(5, 4, 1, 0), false),
        ("a probe at a compacted entry", log.append(2, 1, 1, 0), false),
        ("a probe at the last entry", log.append(6, 5, 1, 0), true),
    ]
}

fn other_result(index: u64) -> DigestCheck {
    DigestCheck::Agreed { index: Index(index), digest: Digest::new(8 << 32).number() }
}

/// Another leader may have another history, and this node the only copy of its own.
#[test]
fn only_a_leader_that_shows_the_settled_entries_stops_a_node_c284() {
    for (what, message, shows_entries) in evidence() {
        let mut net = with_own_history();
        deliver_check(&mut net, &message, other_result(5));
        assert_eq!(digests::diverged_index(net.raft(0)).is_some(), shows_entries, "{what}");
    }
}

/// The nodes of another history would otherwise outvote the leader, which may have the only copy of its own.
#[test]
fn only_a_leader_that_shows_the_settled_entries_gets_a_digest_c284() {
    for (what, message, shows_entries) in evidence() {
        let mut net = with_own_history();
        deliver_check(&mut net, &message, DigestCheck::Request(Index(5)));
        let replies = net.replies(2);
        assert_eq!(replies.len(), 3, "{what}");
        let has_digest = replies.iter().any(|reply| matches!(reply.attachment, Attachment::Digest { .. }));
        assert_eq!(has_digest, shows_entries, "{what}");
    }
}

/// The next leader may continue the node's entries with another history.
#[test]
fn a_result_for_a_later_index_ends_with_the_term_c284() {
    for is_replaced in [false, true] {
        let mut net = with_own_history();
        deliver_check(&mut net, &Image::of_terms(&[1; 5]).append(6, 5, 1, 5), other_result(8));
        if is_replaced {
            net.deliver(1, 0, 3, heartbeat(1, 0));
        }
        keep(&mut net, 0, 8, 9);
        assert_eq!(digests::diverged_index(net.raft(0)).is_none(), is_replaced);
    }
}
