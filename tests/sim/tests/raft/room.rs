//! Tests for nodes that are short of free space (C-41).

use protocol::message::Room;

use super::net::Net;
use super::node::{ET, HB};

fn set_room(net: &mut Net, id: u32, room: Room) {
    net.node_mut(id).raft.as_mut().expect("it runs").set_room(room);
}

#[test]
fn c41_a_leader_takes_what_a_majority_has_room_for() {
    let mut net = Net::cluster(5);
    net.elect(0);
    for (id, expected) in [(4, Room::Enough), (3, Room::Enough), (2, Room::NoGrowth), (1, Room::NoGrowth)] {
        set_room(&mut net, id, Room::NoGrowth);
        net.run(HB.times(3));
        assert_eq!(net.raft(0).room(), expected, "after node {id}");
    }
    set_room(&mut net, 2, Room::Enough);
    set_room(&mut net, 1, Room::Enough);
    net.run(HB.times(3));
    assert_eq!(net.raft(0).room(), Room::Enough);
    set_room(&mut net, 0, Room::Removals);
    net.run(HB);
    assert_eq!(net.raft(0).room(), Room::Removals, "its own log has to take them, too");
}

#[test]
fn c41_a_follower_without_room_votes_and_catches_up_when_it_has_some() {
    let mut net = Net::cluster(3);
    net.elect(0);
    set_room(&mut net, 2, Room::None);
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
    set_room(&mut net, 1, Room::None);
    net.run(HB.times(3));
    set_room(&mut net, 1, Room::Enough);
    set_room(&mut net, 2, Room::Enough);
    net.restart(0);
    net.run(ET.times(2));
    net.assert_converged();
}

#[test]
fn c41_a_leader_without_room_makes_way_for_those_who_have_some() {
    let mut net = Net::cluster(3);
    net.elect(0);
    set_room(&mut net, 0, Room::NoGrowth);
    net.run(HB.times(3));
    assert_eq!(net.raft(0).room(), Room::Enough, "its reserve lasts until then");
    net.run_until(ET.times(12), "another leader", |net| net.leader().is_some_and(|leader| leader != 0));
    // When all nodes are short of space, no other leader would be better.
    let leader = net.leader().expect("just seen");
    for id in 0..3 {
        set_room(&mut net, id, Room::NoGrowth);
    }
    let term = net.term(leader);
    net.run(ET.times(12));
    assert_eq!((net.leader(), net.term(leader)), (Some(leader), term));
    assert_eq!(net.raft(leader).room(), Room::NoGrowth);
    assert_eq!(net.raft(leader).successors(net.now).count(), 2, "an operator can still let another node lead");
}

#[test]
fn c41_a_leader_that_finds_room_a_little_after_the_others_goes_on_leading() {
    let mut net = Net::cluster(3);
    net.elect(0);
    for id in 0..3 {
        set_room(&mut net, id, Room::NoGrowth);
    }
    net.run(ET.times(12));
    let term = net.term(0);
    set_room(&mut net, 1, Room::Enough);
    set_room(&mut net, 2, Room::Enough);
    net.run(HB.times(3));
    set_room(&mut net, 0, Room::Enough);
    net.run(ET.times(12));
    assert_eq!((net.leader(), net.term(0)), (Some(0), term));
}
