//! T-18 to T-30: PreVote, CheckQuorum, refusing votes while a leader is alive (stickiness), and partial partitions.

use base::time::Span;
use protocol::NodeId;
use protocol::message::Message;
use raftkv_raft::Role;

use super::net::Net;
use super::node::{ET, HB, Image, heartbeat, id};

/// A node that lacks entries loses the PreVote without raising any term. A node that has them wins.
#[test]
fn a_node_that_is_behind_cannot_win_a_pre_vote_t18() {
    let mut net = Net::led(3);
    net.silence(2);
    net.replicate(0, "missed by 2");
    net.crash(0);
    net.unsilence(2);
    let term = net.term(1);
    for _ in 0..3 {
        net.campaign(2);
        assert_eq!((net.leader(), net.term(1), net.term(2)), (None, term, term));
    }
    net.elect(1);
}

/// A new leader is elected soon after the leader dies, even if one of the survivors is still in an older term.
#[test]
fn smaller_term_node_unblocks_t19() {
    for announced in [true, false] {
        let high = Image::of_terms(&[1]).in_term(5);
        let mut net = Net::with(&[high.clone(), high, Image::of_terms(&[1])], |_| {});
        net.isolate(2);
        net.elect(0);
        assert_eq!((net.term(0), net.term(1), net.term(2)), (6, 6, 1));
        if announced {
            net.crash(0);
        } else {
            net.silence(0);
        }
        net.heal(1, 2);
        net.run_until(ET.times(3), "leader", |net| [1, 2].iter().any(|node| net.raft(*node).is_leader()));
    }
}

/// Two nodes that time out together split the vote, and soon elect a leader anyway.
#[test]
fn split_votes_resolve_t20() {
    for seed in 0..50 {
        let mut net = Net::led_tuned(3, |settings| settings.seed = seed);
        net.latency = Span::millis(1);
        net.disk_latency = Span::millis(1);
        net.silence(0);
        for node in [1, 2] {
            net.node_mut(node).ahead = net.node(node).ahead + ET;
        }
        net.time_out(1);
        net.time_out(2);
        net.run_until(ET.times(4), "leader", |net| [1, 2].iter().any(|node| net.raft(*node).is_leader()));
    }
}

/// A node is stuck in a higher term than the leader's. Its next reply makes the leader step down once, and the node can then rejoin.
#[test]
fn free_stuck_candidate_t21() {
    let stuck = Image::default().in_term(9);
    let mut net = Net::stopped(&[Image::default(), Image::default(), stuck], |_| {});
    for node in net.ids() {
        net.start(node);
    }
    net.isolate(2);
    net.elect(0);
    assert_eq!(net.term(0), 1);
    net.rejoin(2);
    net.run_until(ET.times(4), "leader that all follow", |net| {
        net.leader().is_some_and(|leader| net.ids().all(|node| net.raft(node).leader() == Some(NodeId(leader))))
    });
    let terms: Vec<u64> = net.checker.leaders.keys().map(|term| term.0).collect();
    assert_eq!(terms, [1, 10], "one step down, one election");
    net.run(ET.times(3));
    assert_eq!(net.checker.leaders.len(), 2, "and then peace");
}

/// The leader is linked only to node 1, which is linked to all nodes. Node 1 becomes leader, since only it reaches a quorum.
#[test]
fn quorum_loss_leader_t26() {
    for announced in [true, false] {
        for seed in 0..20 {
            let mut net = Net::led_tuned(5, |settings| settings.seed = seed);
            for (a, b) in [(0, 2), (0, 3), (0, 4), (2, 3), (2, 4), (3, 4)] {
                net.fail_link(a, b, announced);
            }
            net.run_until(ET.times(5), "leader with a quorum", |net| net.raft(1).is_leader());
            net.propose(1, "goes on").expect("leads");
            net.run(HB.times(3));
            assert_eq!(net.commit(1), net.last_index(1).0);
            assert_eq!(net.leader(), Some(1));
        }
    }
}

/// With only the links 0-1 and 1-2, node 0 stays leader and node 2 does not disrupt it.
#[test]
fn chain_of_three_t27() {
    for announced in [true, false] {
        let mut net = Net::led(3);
        net.fail_link(0, 2, announced);
        let term = net.term(0);
        net.run(ET.times(20));
        net.replicate(0, "served");
        assert_eq!((net.term(0), net.term(1), net.term(2), net.leader()), (term, term, term, Some(0)));
        assert_eq!(net.commit(0), net.last_index(0).0);
    }
}

/// Cloudflare, November 2020: a switch partly fails, and one node is linked to both sides. The leader is not deposed, whether or not
/// the nodes notice their lost links. When the leader dies, another node is elected and stays leader.
#[test]
fn partial_partition_t25() {
    for announced in [true, false] {
        for old in [0, 2, 4] {
            let mut net = Net::cluster(5);
            net.elect(old);
            for (a, b) in [(0, 3), (0, 4), (1, 3), (1, 4)] {
                net.fail_link(a, b, announced);
            }
            let term = net.term(old);
            net.run(ET.times(20));
            net.replicate(old, "served");
            assert_eq!((net.leader(), net.commit(old)), (Some(old), net.last_index(old).0), "{announced} {old}");
            assert!(net.ids().all(|node| net.term(node) == term), "{announced} {old}: no term rises");
            if old == 2 {
                continue; // Without the bridging node there is no majority.
            }
            net.crash(old);
            let took = net.run_until(ET.times(10), "next leader", |net| {
                net.leader().is_some_and(|leader| net.commit(leader) == net.last_index(leader).0)
            });
            assert!(took < ET.times(6), "{announced} {old}: {} ms", took.as_millis());
            let (leader, term) = (net.leader().expect("leads"), net.term(net.leader().expect("leads")));
            net.run(ET.times(20));
            assert_eq!((net.leader(), net.term(leader)), (Some(leader), term), "{announced} {old}: stays");
        }
    }
}

/// Node 0 is the only node linked to all others. Its log is stale, so no leader can be elected and no term rises. One more link allows
/// an election.
#[test]
fn constrained_election_t28() {
    let mut net = Net::with_logs(&[&[1], &[1, 2], &[1, 2], &[1, 2], &[1, 2]]);
    for a in 1..5 {
        for b in a + 1..5 {
            net.cut(a, b);
        }
    }
    net.run(ET.times(50));
    assert_eq!(net.leader(), None);
    assert!(net.ids().all(|node| net.term(node) <= 2), "no election could be won, so none was held");
    net.heal(1, 2);
    net.await_leader(ET.times(5));
    net.run(ET);
    assert!(net.terms(0).starts_with(&[1, 2]));
}

/// Within an election timeout of a message from the leader, a vote request for a higher term is refused and does not raise the term.
/// The exception is a campaign for a leadership transfer.
#[test]
fn sticky_voters_t29() {
    let request = Message::RequestVote { last: id(9, 9), transfer: false };
    let mut net = Net::lone_follower();
    for (wait, granted) in [(0, false), (998, false), (2, true)] {
        net.now += Span::millis(wait);
        net.deliver(2, 0, 7, request.clone());
        let mail = net.mail(2);
        assert_eq!(mail[0].message, Message::RequestVoteReply { granted }, "after {wait} ms more");
        assert_eq!(net.term(0), if granted { 7 } else { 1 });
        net.send(2, 0, 8, Message::PreVote { last: id(9, 9) });
        assert_eq!(net.mail(2)[0].message, Message::PreVoteReply { granted }, "after {wait} ms more");
    }
    let mut net = Net::lone(3, Image::default());
    net.send(1, 0, 1, heartbeat(1, 0));
    net.deliver(2, 0, 7, Message::RequestVote { last: id(9, 9), transfer: true });
    assert_eq!(net.term(0), 7);
    let mut net = Net::lone_leader(3, Image::default(), |_| {});
    net.send(2, 0, 7, request);
    assert!(matches!(net.raft(0).role(), Role::Leader(_)), "a healthy leader insists");
}

/// After a power cycle, no node refuses votes because of its previous leader.
#[test]
fn restart_of_all_nodes_with_sticky_voters_t30() {
    for linked in [true, false] {
        for n in [3, 5, 7] {
            let mut net = Net::led(n);
            for node in net.ids() {
                net.crash(node);
            }
            for node in net.ids() {
                if linked {
                    net.restart(node);
                } else {
                    net.start(node);
                }
            }
            net.await_leader(ET.times(3));
        }
    }
}

/// A leader without a quorum steps down within two election timeouts. A follower that returns from a partition deposes no leader.
#[test]
fn check_quorum_t29() {
    let mut net = Net::led(3);
    net.silence(1);
    net.silence(2);
    net.run_until(ET.times(2), "step down", |net| !net.raft(0).is_leader());
    net.unsilence(1);
    net.unsilence(2);
    let leader = net.await_leader(ET.times(3));
    let (lost, term) = ((leader + 1) % 3, net.term(leader));
    net.silence(lost);
    net.run(ET.times(10));
    net.unsilence(lost);
    net.run(ET.times(3));
    assert_eq!((net.leader(), net.term(lost)), (Some(leader), term), "PreVote kept its term");
}
