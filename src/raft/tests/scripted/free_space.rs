//! Tests for nodes that are short of free space (C-41).

use protocol::NodeId;
use protocol::disk::DiskReport;
use protocol::message::Capacity;

use super::net::Net;
use super::node::{ET, HB};

#[test]
fn a_leader_accepts_writes_that_a_majority_has_space_for_c41() {
    let mut net = Net::led(5);
    for (id, expected) in
        [(4, Capacity::Enough), (3, Capacity::Enough), (2, Capacity::NoGrowth), (1, Capacity::NoGrowth)]
    {
        net.raft_mut(id).set_capacity(Capacity::NoGrowth);
        net.run(HB.times(3));
        assert_eq!(net.raft(0).capacity(), expected, "after node {id}");
    }
    net.raft_mut(2).set_capacity(Capacity::Enough);
    net.raft_mut(1).set_capacity(Capacity::Enough);
    net.run(HB.times(3));
    assert_eq!(net.raft(0).capacity(), Capacity::Enough);
    net.raft_mut(0).set_capacity(Capacity::Removals);
    net.run(HB);
    assert!(net.raft(0).awaits_successor(), "its own log has to take them, too");
    assert_eq!(net.raft(0).capacity(), Capacity::NoGrowth, "two of the others could not store more");
}

#[test]
fn a_full_follower_votes_and_catches_up_when_it_has_space_c41() {
    let mut net = Net::led(3);
    net.raft_mut(2).set_capacity(Capacity::None);
    net.run(HB.times(3));
    let before = net.last_index(2);
    for _ in 0..5 {
        net.propose(0, "x").expect("a majority has room");
        net.run(HB);
    }
    assert_eq!(net.last_index(2), before, "it is sent nothing");
    assert!(net.commit(0) >= before.0 + 5);
    // After the leader crashes, node 1 needs node 2's vote.
    net.crash(0);
    net.run(ET.times(4));
    assert_eq!(net.leader(), Some(1));
    // Node 2's log is needed too. A follower that is needed for a majority is sent all entries and stores them in its reserve.
    net.raft_mut(1).set_capacity(Capacity::None);
    net.run(HB.times(3));
    net.raft_mut(1).set_capacity(Capacity::Enough);
    net.raft_mut(2).set_capacity(Capacity::Enough);
    net.restart(0);
    net.run(ET.times(2));
    net.assert_converged();
}

#[test]
fn entries_do_not_take_the_space_of_a_followers_next_snapshot_c41() {
    for is_short_of_space in [false, true] {
        let mut net = Net::led(3);
        net.raft_mut(2).set_capacity(Capacity::Removals);
        let short = DiskReport { is_short_of_space, ..DiskReport::default() };
        let reports = [DiskReport::default(), DiskReport::default(), short];
        let now = net.now;
        net.raft_mut(0).set_reports(now, (0..).map(NodeId).zip(reports));
        net.run(HB.times(3));
        net.propose(0, "x").expect("a majority has space");
        net.run(HB.times(3));
        assert_eq!(net.last_index(2) < net.last_index(0), is_short_of_space, "a lack of memory is no reason");
        net.crash(1);
        net.run(ET.times(4));
        assert_eq!(net.last_index(2), net.last_index(0), "removals go on once a majority needs it");
    }
}

/// Counterexample: the follower is paused in time, but the entries in flight take the space of its next snapshot.
#[test]
fn the_entries_in_flight_fit_the_reserve_of_a_small_volume_c41() {
    let mut net = Net::led_tuned(3, |settings| settings.tuning.append_bytes_max = 100);
    let small = DiskReport { snapshot_max: Some(10_000), ..DiskReport::default() };
    let now = net.now;
    net.raft_mut(0).set_reports(now, (0..).map(NodeId).zip([DiskReport::default(), DiskReport::default(), small]));
    net.run(HB);
    let before = net.last_index(2);
    net.lossy.insert((2, 0));
    for _ in 0..20 {
        net.propose(0, "a key").expect("a majority has space");
        net.settle();
    }
    assert_eq!([1, 2].map(|node| net.last_index(node).0 - before.0), [20, 5]);
    net.lossy.clear();
    net.run(HB.times(4));
    assert_eq!(net.last_index(2), net.last_index(0));
}

/// Counterexample: keys were written and removed while a follower was down. It is needed, and replays them until its
/// disk is full. Then not even the leader's small snapshot fits.
#[test]
fn a_follower_that_is_needed_gets_a_snapshot_instead_of_a_backlog_without_space_c41() {
    let mut net = Net::led_tuned(3, |settings| settings.tuning.inflight_bytes_max = 1_000);
    net.raft_mut(2).set_capacity(Capacity::Removals);
    let short = DiskReport { is_short_of_space: true, ..DiskReport::default() };
    let now = net.now;
    net.raft_mut(0).set_reports(now, (0..).map(NodeId).zip([DiskReport::default(), DiskReport::default(), short]));
    net.run(HB.times(3));
    let before = net.last_index(2);
    for _ in 0..20 {
        net.propose(0, "a key").expect("a majority has space");
        net.run(HB);
    }
    assert!(!net.raft(0).cannot_commit(net.now));
    net.crash(1);
    net.run(ET.times(4));
    assert_eq!(net.last_index(2), before);
    assert!(net.raft(0).cannot_commit(net.now), "not even a removal can be committed");
    net.snapshot(0);
    net.propose(0, "a removal").expect("it leads");
    net.run(HB.times(4));
    assert_eq!((net.node(2).fetches.len(), net.last_index(2)), (1, net.last_index(0)));
    assert!(!net.raft(0).cannot_commit(net.now));
}

#[test]
fn a_full_leader_steps_down_for_nodes_with_space_c41() {
    let mut net = Net::led(3);
    net.raft_mut(0).set_capacity(Capacity::NoGrowth);
    net.run(HB.times(3));
    assert_eq!(net.raft(0).capacity(), Capacity::Enough, "its reserve lasts until then");
    net.run_until(ET.times(12), "another leader", |net| net.leader().is_some_and(|leader| leader != 0));
    // When all nodes are short of space, no other leader would be better.
    let leader = net.leader().expect("just seen");
    for id in 0..3 {
        net.raft_mut(id).set_capacity(Capacity::NoGrowth);
    }
    let term = net.term(leader);
    net.run(ET.times(12));
    assert_eq!((net.leader(), net.term(leader)), (Some(leader), term));
    assert_eq!(net.raft(leader).capacity(), Capacity::NoGrowth);
    assert_eq!(net.raft(leader).successors(net.now).count(), 2, "an operator can still let another node lead");
}

#[test]
fn a_leader_that_gets_space_shortly_after_the_others_stays_leader_c41() {
    let mut net = Net::led(3);
    for id in 0..3 {
        net.raft_mut(id).set_capacity(Capacity::NoGrowth);
    }
    net.run(ET.times(12));
    let term = net.term(0);
    net.raft_mut(1).set_capacity(Capacity::Enough);
    net.raft_mut(2).set_capacity(Capacity::Enough);
    net.run(HB.times(3));
    net.raft_mut(0).set_capacity(Capacity::Enough);
    net.run(ET.times(12));
    assert_eq!((net.leader(), net.term(0)), (Some(0), term));
}
