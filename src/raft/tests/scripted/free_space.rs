//! Flow control for followers that are short of free space (C-41e). The tests play the driver, which sets the capacities.

use protocol::NodeId;
use protocol::message::Capacity;
use raftkv_raft::PeerVolume;

use super::net::Net;
use super::node::{ET, HB};

#[test]
fn a_full_follower_votes_and_catches_up_when_it_has_space_c41e() {
    let mut net = Net::led(3);
    net.raft_mut(2).set_capacity(Capacity::None, Capacity::Enough);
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
    net.raft_mut(1).set_capacity(Capacity::None, Capacity::None);
    net.run(HB.times(3));
    assert_eq!(net.last_index(2), net.last_index(1));
    net.raft_mut(1).set_capacity(Capacity::Enough, Capacity::Enough);
    net.raft_mut(2).set_capacity(Capacity::Enough, Capacity::Enough);
    net.restart(0);
    net.run(ET.times(2));
    net.assert_converged();
}

#[test]
fn entries_do_not_take_the_space_of_a_followers_next_snapshot_c41e() {
    for is_short_of_space in [false, true] {
        let mut net = Net::led(3);
        net.raft_mut(2).set_capacity(Capacity::Removals, Capacity::Enough);
        net.raft_mut(0).set_volumes([PeerVolume { node: NodeId(2), is_short: is_short_of_space, snapshot_max: None }]);
        net.run(HB.times(3));
        net.propose(0, "x").expect("a majority has space");
        net.run(HB.times(3));
        assert_eq!(net.last_index(2) < net.last_index(0), is_short_of_space, "a lack of memory is no reason");
        net.crash(1);
        net.raft_mut(0).set_capacity(Capacity::Enough, Capacity::Removals);
        net.run(ET.times(4));
        assert_eq!(net.last_index(2), net.last_index(0), "removals go on once a majority needs it");
    }
}

/// Counterexample: the follower is paused in time, but the entries in flight take the space of its next snapshot.
#[test]
fn the_entries_in_flight_fit_the_reserve_of_a_small_volume_c41e() {
    let mut net = Net::led_tuned(3, |settings| settings.tuning.append_bytes_max = 100);
    net.raft_mut(0).set_volumes([PeerVolume { node: NodeId(2), is_short: false, snapshot_max: Some(10_000) }]);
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
fn a_follower_that_is_needed_gets_a_snapshot_instead_of_a_backlog_without_space_c41e() {
    let mut net = Net::led_tuned(3, |settings| settings.tuning.inflight_bytes_max = 1_000);
    net.raft_mut(2).set_capacity(Capacity::Removals, Capacity::Enough);
    net.raft_mut(0).set_volumes([PeerVolume { node: NodeId(2), is_short: true, snapshot_max: None }]);
    net.run(HB.times(3));
    let before = net.last_index(2);
    for _ in 0..20 {
        net.propose(0, "a key").expect("a majority has space");
        net.run(HB);
    }
    net.crash(1);
    net.raft_mut(0).set_capacity(Capacity::Enough, Capacity::Removals);
    net.run(ET.times(4));
    let is_paused = |net: &Net| net.raft(0).is_paused(net.raft(0).peer(NodeId(2)).expect("it leads"));
    assert!(net.last_index(2) == before && is_paused(&net));
    net.snapshot(0);
    net.propose(0, "a removal").expect("it leads");
    net.run(HB.times(4));
    assert_eq!((net.node(2).fetches.len(), net.last_index(2)), (1, net.last_index(0)));
    assert!(!is_paused(&net));
}
