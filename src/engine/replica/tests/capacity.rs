//! The capacity of a majority, and a leader that has less than that (C-41e).

use super::*;
use crate::replica::leadership::successors;

impl Rig {
    fn set_capacity(&mut self, nodes: &[usize], capacity: Capacity) {
        for node in nodes {
            self.replicas[*node].step(self.now, Input::Capacity(capacity));
        }
        self.pass_ms(300);
    }

    pub(super) fn capacity_of(&self, node: usize) -> Capacity {
        self.replicas[node].local.states.capacity(self.raft_of(node))
    }

    pub(super) fn successors_of(&mut self, leader: usize) -> Vec<NodeId> {
        let settings = self.replicas[leader].local.settings.clone();
        successors(self.now, &self.appender(leader), &settings)
    }

    fn cannot_commit(&self) -> bool {
        self.replicas[0].local.states.cannot_commit(self.now, self.raft_of(0))
    }
}

#[test]
fn a_leader_accepts_writes_that_a_majority_has_space_for_c41e() {
    let mut rig = Rig::led_slowly(5);
    let steps = [(4, Capacity::Enough), (3, Capacity::Enough), (2, Capacity::NoGrowth), (1, Capacity::NoGrowth)];
    for (node, expected) in steps {
        rig.set_capacity(&[node], Capacity::NoGrowth);
        assert_eq!(rig.capacity_of(0), expected, "after node {node}");
    }
    rig.set_capacity(&[1, 2], Capacity::Enough);
    assert_eq!(rig.capacity_of(0), Capacity::Enough);
    rig.set_capacity(&[0], Capacity::Removals);
    assert!(rig.replicas[0].local.states.awaits_successor(rig.raft_of(0)), "its own log has to take them, too");
    assert_eq!(rig.capacity_of(0), Capacity::NoGrowth, "two of the others could not store more");
}

#[test]
fn a_full_leader_steps_down_for_nodes_with_space_c41e() {
    let mut rig = Rig::led_slowly(3);
    rig.set_capacity(&[0], Capacity::NoGrowth);
    assert_eq!(rig.capacity_of(0), Capacity::Enough, "its reserve lasts until then");
    assert!(rig.ms_until(12_000, |rig| rig.leads(1) || rig.leads(2)).is_some());
    // When all nodes are short of space, no other leader would be better.
    let leader = if rig.leads(1) { 1 } else { 2 };
    let term = rig.raft_of(leader).term();
    rig.set_capacity(&[0, 1, 2], Capacity::NoGrowth);
    rig.pass_ms(12_000);
    assert!(rig.leads(leader) && rig.raft_of(leader).term() == term);
    assert_eq!(rig.capacity_of(leader), Capacity::NoGrowth);
    assert_eq!(rig.successors_of(leader).len(), 2, "an operator can still let another node lead");
}

#[test]
fn a_leader_that_gets_space_shortly_after_the_others_stays_leader_c41e() {
    let mut rig = Rig::led_slowly(3);
    rig.set_capacity(&[0, 1, 2], Capacity::NoGrowth);
    rig.pass_ms(12_000);
    rig.set_capacity(&[1, 2], Capacity::Enough);
    rig.set_capacity(&[0], Capacity::Enough);
    rig.pass_ms(12_000);
    assert!(rig.leads(0) && rig.raft_of(0).term() == Term(1));
}

#[test]
fn a_paused_follower_gets_entries_once_a_majority_needs_it_unless_it_has_a_backlog_c41e() {
    for (writes, has_backlog) in [(1, false), (20, true)] {
        let mut rig = Rig::unformed_with(3, |settings| settings.tuning.inflight_bytes_max = 10_000);
        rig.lead();
        rig.set_capacity(&[2], Capacity::Removals);
        for request in 0..writes {
            rig.write(0, request, TIMEOUT);
            rig.pass_ms(20);
        }
        assert!(rig.raft_of(2).last() < rig.raft_of(0).last() && !rig.cannot_commit());
        rig.cut.insert(1);
        rig.pass_ms(4_000);
        assert_eq!(
            rig.capacity_of(0),
            Capacity::Removals,
            "node 1 is silent, so node 2 and the leader are the majority"
        );
        assert_eq!(rig.raft_of(2).last() < rig.raft_of(0).last(), has_backlog);
        assert_eq!(rig.cannot_commit(), has_backlog, "not even a removal can be committed then");
        rig.set_capacity(&[2], Capacity::Enough);
        assert!(rig.raft_of(2).last() == rig.raft_of(0).last() && !rig.cannot_commit());
    }
}
