//! C-38, C-78: the evidence that a log has lost entries.

use protocol::configuration::RemovedDisk;
use protocol::pair::Composition;
use protocol::{Incarnation, NodeId};
use raftkv_raft::can_follow;
use raftkv_raft::limits::REMOVED_DISKS_KEPT;

use super::members::change;
use super::net::Net;
use super::node::{id, members, rejection, reply, Image, HB};

/// A configuration with these voters, from which one disk of each of the `removed` nodes was removed for good.
fn configuration(voters: &[u32], removed: impl IntoIterator<Item = u32>) -> Composition {
    let disk = |node| RemovedDisk { node: NodeId(node), incarnation: Incarnation(77), is_final: true };
    let mut configuration = Composition::clone(&members(voters.iter().copied()));
    configuration.removed = removed.into_iter().map(disk).collect();
    configuration
}

#[test]
fn only_a_new_removal_explains_a_missing_voter_c38() {
    let settled = configuration(&[0, 1], []);
    assert!(can_follow(&settled, &configuration(&[0], [1])));
    assert!(!can_follow(&settled, &configuration(&[0], [])));
    assert!(!can_follow(&settled, &configuration(&[0], [2])), "another node was removed");

    let with_second_disk = configuration(&[0, 1], [1]);
    assert!(!can_follow(&with_second_disk, &configuration(&[0], [1])), "this is from before node 1 came back");
}

#[test]
fn only_a_full_list_may_lack_a_removal_c38() {
    let settled = configuration(&[0, 1], [2]);
    let with_removals = |voters, count| configuration(voters, (100..).take(count));
    for voters in [&[0, 1][..], &[0]] {
        assert!(!can_follow(&settled, &with_removals(voters, REMOVED_DISKS_KEPT - 2)));
        assert!(can_follow(&settled, &with_removals(voters, REMOVED_DISKS_KEPT - 1)));
    }
}

/// A follower that took such an entry for settled would refute the rightful leader that replaces it.
#[test]
fn a_change_from_three_voters_to_two_is_not_settled_before_its_commit_c38() {
    let mut net = Net::led(3);
    net.lossy.extend([(1, 0), (2, 0)]);
    change(&mut net, 0, &[0, 1], &[]).expect("it leads");
    net.run(HB);
    assert_eq!(net.last_index(1), net.last_index(0));
    assert!(net.raft(1).settled_index() < net.last_index(1));
}

#[test]
fn a_leader_names_the_follower_that_has_lost_an_acknowledged_entry_c78() {
    let mut net = Net::lone_leader(3, Image::of_terms(&[]), |_| {});
    let term = net.term(0);
    let last_round = |net: &mut Net| net.appends(1).last().expect("the leader has sent one").round.0;
    net.run(HB.times(2));
    let first = last_round(&mut net);
    net.deliver(1, 0, term, reply(first, 1));
    net.deliver(1, 0, term, rejection(first, 1, id(0, 0)));
    assert_eq!(net.raft(0).rolled_back().count(), 0, "this rejection may be older than the acknowledgement");

    net.run(HB.times(2));
    let later = last_round(&mut net);
    net.deliver(1, 0, term, rejection(later, 1, id(0, 0)));
    assert_eq!(Vec::from_iter(net.raft(0).rolled_back()), [NodeId(1)]);
}
