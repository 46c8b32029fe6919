//! Tests for membership changes in the Raft core: which nodes count, and from which point on (C-28 to C-35).

use protocol::configuration::{Configuration, Learner};
use protocol::message::{Envelope, Message};
use protocol::{Incarnation, NodeId, Term};
use raftkv_raft::safety::rollbacks;
use raftkv_raft::{ChangeRefused, Input};

use super::net::{Net, message_input};
use super::node::{CLUSTER, ET, HB, Image, member, members, reply};

/// Makes node `id` propose a configuration with exactly these voters and learners.
pub fn change(net: &mut Net, id: u32, voters: &[u32], learners: &[u32]) -> Result<(), ChangeRefused> {
    let learners = learners.iter().map(|id| Learner { member: member(*id), is_to_vote: true }).collect();
    let mut next = Configuration::clone(&members(voters.iter().copied()));
    next.learners = learners;
    net.call(id, |raft, now| raft.change(now, next)).map(drop)
}

/// Returns the voters in a node's active configuration.
fn voters(net: &Net, id: u32) -> Vec<u32> {
    net.raft(id).configuration().voters.iter().map(|voter| voter.id.0).collect()
}

#[test]
fn a_configuration_counts_until_its_entry_is_cut_off_c28() {
    let mut net = Net::led(3);
    net.silence(0);
    change(&mut net, 0, &[0, 1], &[]).expect("it leads");
    assert_eq!(voters(&net, 0), [0, 1], "at once, committed or not");
    net.run(ET.times(4));
    let leader = net.leader().expect("the others go on");
    assert_ne!(leader, 0);
    net.propose(leader, "in its place").expect("it leads");
    net.unsilence(0);
    net.run(ET);
    net.assert_converged();
    assert_eq!(voters(&net, 0), [0, 1, 2], "C-28: the truncated change must be undone");
    assert!(net.raft(0).is_configuration_committed());
}

#[test]
fn a_start_finds_the_members_in_its_log_c28() {
    let mut net = Net::led_with_others(3, 4);
    change(&mut net, 0, &[0, 1, 2], &[3]).expect("it leads");
    net.run(HB);
    change(&mut net, 0, &[0, 1, 2, 3], &[]).expect("the last one is committed");
    net.run(HB);
    for id in net.ids() {
        net.node_mut(id).crash(usize::MAX, None);
        net.start(id);
        assert_eq!(voters(&net, id), [0, 1, 2, 3]);
    }
}

/// Adds a second voter while the first one's disk hangs, and returns the voters that the second one then knows.
fn grow_on_a_held_disk() -> (Net, Vec<u32>) {
    let mut net = Net::led_with_others(1, 2);
    change(&mut net, 0, &[0], &[1]).expect("it leads");
    net.run(HB.times(2));
    net.node_mut(0).disk_held = true;
    change(&mut net, 0, &[0, 1], &[]).expect("the last one is committed");
    net.run(HB.times(2));
    let known = voters(&net, 1);
    (net, known)
}

#[test]
fn the_entry_that_adds_a_second_voter_is_settled_wherever_it_is_found_c38() {
    let (mut net, known) = grow_on_a_held_disk();
    assert_eq!(known, [0], "C-38: a crash of node 0 could still take the entry back");
    net.release_disk(0);
    net.run(HB);
    let growth = net.last_index(0);
    net.node_mut(1).crash(usize::MAX, None);
    net.start(1);
    assert_eq!((net.commit(1), rollbacks::settled_index(net.raft(1))), (0, growth));
}

#[test]
#[cfg(planted_bugs)]
fn sabotage_of_the_second_voters_entry_is_found_c38() {
    let bug = base::sabotage::Bug::GrowthSentEarly;
    let (_, known) = bug.armed(grow_on_a_held_disk);
    assert_eq!(known, [0, 1]);
    bug.record_found();
}

#[test]
fn a_learner_cannot_outrun_the_leader_of_several_voters_c38() {
    let mut net = Net::led_with_others(2, 3);
    change(&mut net, 0, &[0, 1], &[2]).expect("it leads");
    net.run(HB);
    for (from, is_believed) in [(2, false), (1, true)] {
        let input = message_input(from, 0, net.term(0), reply(0, 1_000));
        net.input(0, input);
        assert_eq!(rollbacks::outrun_by(net.raft(0)).is_some(), is_believed, "node {from}");
    }
}

/// An earlier version sends the entry before its sync, and does not mark it.
#[test]
fn an_unmarked_entry_that_adds_a_second_voter_is_not_settled_c38() {
    let mut net = Net::led_with_others(1, 2);
    change(&mut net, 0, &[0], &[1]).expect("it leads");
    net.run(HB.times(2));
    let admission = net.last_index(1);
    net.node_mut(1).crash(usize::MAX, None);
    net.node_mut(1).durable.append_members(1, &members([0, 1]));
    net.start(1);
    assert_eq!((voters(&net, 1), rollbacks::settled_index(net.raft(1))), (vec![0, 1], admission));
}

/// Raft's 2015 membership bug: with four voters, leader A appends a removal and fails. Leader B appends another removal before it has
/// committed anything, and the two configurations have disjoint majorities.
///
/// The same holds if the new leader finds the uncommitted change in its own log.
#[test]
fn a_new_leader_changes_nothing_before_it_has_committed_in_its_term_c29() {
    let mut with_change = Image::of_terms(&[1]);
    with_change.append_members(1, &members(0..4));
    let changes: [(&[u32], &[u32]); 4] =
        [(&[0, 1, 2, 3, 4], &[]), (&[0, 1, 2], &[]), (&[0, 1, 2, 3], &[4]), (&[0, 1, 2, 3], &[])];
    for (n, log) in [(4, Image::of_terms(&[1, 1])), (5, with_change)] {
        let mut net = Net::lone_leader(n, log, |_| {});
        assert_eq!(voters(&net, 0), [0, 1, 2, 3]);
        for (voters, learners) in changes {
            let refused = change(&mut net, 0, voters, learners);
            assert_eq!(refused, Err(ChangeRefused::Busy), "C-29: no entry of this term is committed: {voters:?}");
        }
        for puppet in [1, 2] {
            net.deliver(puppet, 0, 2, reply(1, 3));
        }
        assert_eq!(net.commit(0), 3);
        change(&mut net, 0, &[0, 1, 2], &[]).expect("it has committed its no-op");
    }
}

#[test]
fn one_change_at_a_time_c29() {
    let mut net = Net::led(5);
    net.silence(1);
    net.silence(2);
    net.silence(3);
    change(&mut net, 0, &[0, 1, 2, 3], &[]).expect("it leads");
    assert_eq!(
        change(&mut net, 0, &[0, 1, 2], &[]),
        Err(ChangeRefused::Busy),
        "C-29: the first change is not committed"
    );
    assert_eq!(change(&mut net, 4, &[0, 1, 2], &[]), Err(ChangeRefused::NotLeader { leader: Some(NodeId(0)) }));
    for id in 1..4 {
        net.unsilence(id);
    }
    net.run(HB.times(2));
    change(&mut net, 0, &[0, 1, 2], &[]).expect("the last one is committed");
}

/// In a two-member cluster, the surviving member steps down after an election timeout, so it cannot remove the other member.
#[test]
fn one_of_two_members_removes_nobody_alone_c29() {
    let mut net = Net::led(2);
    net.silence(1);
    net.run(ET.times(3));
    assert_eq!(net.leader(), None);
    assert_eq!(change(&mut net, 0, &[0], &[]), Err(ChangeRefused::NotLeader { leader: None }));
    net.unsilence(1);
    net.run(ET.times(4));
    let leader = net.leader().expect("both are there");
    change(&mut net, leader, &[leader], &[]).expect("it leads");
    net.propose(leader, "alone").expect("it leads");
    net.run(ET.times(4));
    assert_eq!((net.leader(), net.commit(leader)), (Some(leader), net.last_index(leader).0));
}

/// Node 2's old disk 2a has been replaced by 2b, so the members are {F, 1, 2b}. Node 2 leads. Follower F lags, and its configuration
/// is still {F, 1, 2a}.
#[test]
fn a_leader_is_followed_even_if_unknown_but_only_replies_of_members_count_c30() {
    let of_new_disk = |message| {
        let Input::Message(envelope) = message_input(2, 0, 5, message) else { unreachable!() };
        Input::Message(Envelope { incarnation: Incarnation(999), ..envelope })
    };
    let log = Image::of_terms(&[5, 5]);
    let mut net = Net::lone(3, Image::default());
    net.input(0, of_new_disk(log.append(1, 2, 1, 2)));
    net.settle();
    assert_eq!((net.raft(0).leader(), net.commit(0)), (Some(NodeId(2)), 2));

    // Node 0 campaigns. A grant from the other disk of node 2 does not count.
    net.time_out(0);
    let Input::Message(granted) = of_new_disk(Message::PreVoteReply { granted: true }) else { unreachable!() };
    net.input(0, Input::Message(Envelope { term: Term(6), ..granted }));
    net.settle();
    assert_eq!(net.term(0), 5, "C-30: one vote of three, its own");
    net.deliver(1, 0, 6, Message::PreVoteReply { granted: true });
    assert_eq!(net.term(0), 6);
    assert_eq!(granted.cluster, CLUSTER);
}

/// Whether a learner of node 0 has been close to the end of the log for an election timeout.
fn is_near(net: &Net, learner: u32) -> bool {
    let since = net.raft(0).peer(NodeId(learner)).and_then(|peer| peer.near_since);
    since.is_some_and(|since| net.clock(0).since(since) >= ET)
}

#[test]
fn a_learner_gets_everything_and_decides_nothing_c32() {
    let mut net = Net::led_with_others(3, 4);
    for _ in 0..20 {
        net.propose(0, "before").expect("it leads");
    }
    assert!(!is_near(&net, 3));
    change(&mut net, 0, &[0, 1, 2], &[3]).expect("it leads");
    net.run_until(ET.times(4), "it has caught up", |net| is_near(net, 3));
    net.assert_converged();

    // The learner does not count towards a majority, so nodes 0 and 3 alone commit nothing.
    net.silence(1);
    net.silence(2);
    let commit = net.commit(0);
    net.propose(0, "alone").expect("it leads");
    net.run(HB.times(2));
    assert_eq!(net.commit(0), commit);
    net.run(ET.times(5));
    assert_eq!((net.leader(), net.raft(3).campaigns()), (None, 0));

    net.unsilence(1);
    net.unsilence(2);
    net.run(ET.times(4));
    let leader = net.leader().expect("all are there");
    change(&mut net, leader, &[0, 1, 2, 3], &[]).expect("it leads");
    net.run(HB.times(2));
    net.assert_converged();
    assert!(net.ids().all(|id| voters(&net, id) == [0, 1, 2, 3]));
}

/// Node 3 has become a voter but has not received that entry. The leader fails, and the other nodes need node 3's vote.
#[test]
fn a_member_that_does_not_know_of_its_vote_gives_it_c30() {
    let mut net = Net::led_with_others(3, 4);
    change(&mut net, 0, &[0, 1, 2], &[3]).expect("it leads");
    net.run_until(ET.times(4), "it has caught up", |net| is_near(net, 3));
    net.silence(3);
    change(&mut net, 0, &[0, 1, 2, 3], &[]).expect("it leads");
    net.run(HB.times(2));
    assert!(net.raft(0).is_configuration_committed());
    assert_eq!(voters(&net, 3), [0, 1, 2]);
    net.crash(0);
    net.unsilence(3);
    net.run_until(ET.times(6), "three of four elect", |net| net.leader().is_some());
    net.run(HB.times(2));
    net.assert_converged_among(&[1, 2, 3]);
    assert_eq!(voters(&net, 3), [0, 1, 2, 3]);
}

/// A campaign starts on an election timeout, a lost connection to the leader, or a leadership transfer. In all three cases the newest
/// configuration in the log applies, even if it is neither committed nor applied. A node that its own log
/// removes starts no election, even if it has the longest log.
#[test]
fn a_non_voter_never_campaigns_c30_c35() {
    for (n, path) in [(3, "time"), (4, "time"), (3, "connection"), (3, "transfer")] {
        let mut log = Image::of_terms(&[1]);
        log.append_members(1, &members(1..n));
        let mut net = Net::lone(n, Image::default());
        net.input(0, Input::Connected(NodeId(1)));
        net.input(0, Input::Connected(NodeId(2)));
        net.deliver(1, 0, 1, log.append(1, 2, 1, 1));
        assert_eq!((voters(&net, 0), net.commit(0)), ((1..n).collect(), 1));
        match path {
            "connection" => net.input(0, Input::Disconnected(NodeId(1))),
            "transfer" => net.send(1, 0, 1, Message::TimeoutNow),
            _ => {}
        }
        net.run(ET.times(10));
        assert_eq!((net.raft(0).campaigns(), net.term(0)), (0, 1), "{path}");
    }
}

#[test]
fn a_cluster_grows_from_one_to_seven_and_shrinks_to_three() {
    let mut net = Net::led_with_others(1, 7);
    for new in 1..7 {
        let now: Vec<u32> = (0..new).collect();
        change(&mut net, 0, &now, &[new]).expect("it leads");
        net.run_until(ET.times(4), "it has caught up", |net| is_near(net, new));
        let all: Vec<u32> = (0..=new).collect();
        change(&mut net, 0, &all, &[]).expect("it leads");
        net.propose(0, "another one").expect("it leads");
        net.run(HB);
        net.assert_converged_among(&all);
    }
    for gone in (3..7).rev() {
        let rest: Vec<u32> = (0..gone).collect();
        change(&mut net, 0, &rest, &[]).expect("it leads");
        net.propose(0, "one less").expect("it leads");
        net.run(HB);
        net.assert_converged_among(&rest);
    }
    net.run(ET.times(10));
    assert_eq!(net.leader(), Some(0), "those who were removed disturb nobody");
}
