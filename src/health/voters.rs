//! Computes how many more failures a cluster tolerates (C-175).

use std::collections::{BTreeMap, BTreeSet};

use protocol::NodeId;
use protocol::members::{MemberState, Members, Vote};
use protocol::reply::{NodeStatus, Role};

use crate::{Finding, Kind, Node, Side};

pub(crate) const LEARNER_PREFIX: &str = "learner_node_";

/// The voters, and what can be expected of each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voters {
    states: BTreeMap<u32, State>,
    /// The pairs of nodes of which the first says that it has no connection with the second.
    broken_links: BTreeSet<(u32, u32)>,
    /// The witness would let either of two voters go on alone.
    has_failover: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Healthy,
    /// The voter is connected, but may never store another write.
    Impaired,
    Absent,
}

/// The name of the status counter by which a node says that a connected member may be unable to carry writes.
pub fn impaired_counter(node: u32) -> String {
    format!("impaired_node_{node}")
}

/// The name of the status counter by which a node says that a member has no vote.
pub fn learner_counter(node: u32) -> String {
    format!("{LEARNER_PREFIX}{node}")
}

/// The voters among the members that a node lists.
pub fn voters_of(status: &NodeStatus) -> Vec<u32> {
    let votes = |id: &u32| status.counters.iter().all(|(name, _)| *name != learner_counter(*id));
    status.members.iter().map(|member| member.id.0).filter(votes).collect()
}

impl Voters {
    /// Determines the voters from the leader's member list. If that has not arrived, all nodes count as voters.
    pub fn of(nodes: &[Node], members: &Members) -> Voters {
        let lacks_list = members.members.is_empty();
        let state = |id: u32| members.members.iter().find(|state| state.member.id.0 == id);
        let votes = |id: &u32| state(*id).map_or(lacks_list, |state| state.vote == Vote::Has);
        Voters::judge(nodes, votes, |id| state(id).is_some_and(|state| state.is_connected), lacks_list)
    }

    /// Determines the voters from the status of the leader.
    pub(crate) fn listed_by(leader: &NodeStatus, nodes: &[Node]) -> Voters {
        let voters = voters_of(leader);
        let is_connected = |id| leader.members.iter().any(|member| member.id.0 == id && member.connected);
        Voters::judge(nodes, |id| voters.contains(id), is_connected, false)
    }

    /// `is_connected` says whether the leader is connected with a node, which is unknown if it `lacks_list`.
    fn judge(
        nodes: &[Node],
        votes: impl Fn(&u32) -> bool,
        is_connected: impl Fn(u32) -> bool,
        lacks_list: bool,
    ) -> Voters {
        let leads = |node: &Node| node.status.as_ref().is_some_and(|status| status.role == Role::Leader);
        let has_leader = nodes.iter().any(leads);
        // A node that answers clients still counts as absent while it is not connected to the leader.
        let is_up = |node: &Node| {
            let is_connected = node.id.is_some_and(&is_connected);
            match node.has_cluster() {
                true => is_connected || leads(node) || !has_leader || lacks_list,
                false => is_connected && node.denied.is_some(),
            }
        };
        let statuses = || nodes.iter().filter_map(|node| node.status.as_ref());
        let is_impaired = |id: u32| {
            let counter = impaired_counter(id);
            statuses().flat_map(|status| &status.counters).any(|(name, _)| *name == counter)
        };
        // A voter that has missed the end of a freeze may win the next election, and then refuses all writes.
        let is_frozen = |status: &NodeStatus| Finding::reported(status).iter().any(|own| own.kind == Kind::Frozen);
        let is_any_thawed = statuses().any(|status| status.cluster.0 != 0 && !is_frozen(status));
        let voter = |node: &Node| {
            let id = node.id.filter(&votes)?;
            let is_left_frozen = is_any_thawed && node.status.as_ref().is_some_and(is_frozen);
            Some((id, State::of(is_up(node), is_impaired(id) || is_left_frozen)))
        };
        let broken_links = statuses().flat_map(broken_links).collect();
        let sides = statuses().filter(|status| votes(&status.id.0)).map(|status| Side::of(status)?.takeover_epoch);
        let has_failover = has_leader && matches!(Vec::from_iter(sides)[..], [Some(one), Some(other)] if one == other);
        Voters { states: nodes.iter().filter_map(voter).collect(), broken_links, has_failover }
    }

    /// The voters as node `own` sees them. It does not know the connections between the others.
    pub fn seen_by(own: NodeId, members: &Members, impaired: &[NodeId]) -> Voters {
        let voter = |state: &MemberState| {
            let id = state.member.id;
            (id.0, State::of(state.is_connected || id == own, impaired.contains(&id)))
        };
        let voters = members.members.iter().filter(|state| state.vote == Vote::Has);
        Voters { states: voters.map(voter).collect(), broken_links: BTreeSet::new(), has_failover: false }
    }

    /// Counts on the witness, for a member of a pair that could take over. It does not know whether the other could.
    pub fn with_failover(self) -> Voters {
        Voters { has_failover: true, ..self }
    }

    pub fn ids(&self) -> impl Iterator<Item = u32> + '_ {
        self.states.keys().copied()
    }

    /// Adds or replaces a voter that is healthy and connected with all others. It has not checked a witness yet.
    pub fn add(&mut self, id: u32) {
        self.has_failover = false;
        self.states.insert(id, State::Healthy);
        self.broken_links.retain(|(from, to)| *from != id && *to != id);
    }

    pub fn remove(&mut self, id: u32) {
        self.states.remove(&id);
    }

    /// Returns how many more voters can fail, whichever they are, while writes go on. Returns `None` if no majority is
    /// connected. A cluster that depends on impaired voters may still work, but tolerates no failure.
    pub fn failures_tolerated(&self) -> Option<usize> {
        let majority = self.states.len() / 2 + 1;
        let absent = self.states.values().filter(|state| **state == State::Absent).count();
        let has_majority = self.states.is_empty() || self.states.len() - absent >= majority;
        let needed = if self.has_failover && self.states.len() == 2 { 1 } else { majority };
        has_majority.then(|| self.dependable().len().saturating_sub(needed))
    }

    /// Returns healthy voters that are all connected with each other. Any majority among them can elect its longest
    /// log, which a majority with a broken link may be unable to do.
    fn dependable(&self) -> BTreeSet<u32> {
        let mut voters: BTreeSet<u32> = self.ids().filter(|id| self.states[id] == State::Healthy).collect();
        let is_broken =
            |one, other| self.broken_links.contains(&(one, other)) || self.broken_links.contains(&(other, one));
        loop {
            let count_broken = |id: &u32| (voters.iter().filter(|other| is_broken(*id, **other)).count(), *id);
            match voters.iter().map(count_broken).max() {
                Some((1.., least_connected)) => voters.remove(&least_connected),
                _ => return voters,
            };
        }
    }
}

impl State {
    fn of(is_up: bool, is_impaired: bool) -> State {
        match (is_up, is_impaired) {
            (false, _) => State::Absent,
            (true, true) => State::Impaired,
            (true, false) => State::Healthy,
        }
    }
}

fn broken_links(status: &NodeStatus) -> impl Iterator<Item = (u32, u32)> + '_ {
    let missing = status.members.iter().filter(|member| !member.connected && member.id != status.id);
    missing.map(|member| (status.id.0, member.id.0))
}

#[cfg(test)]
mod tests {
    use super::State::*;
    use super::*;

    #[test]
    fn a_voter_that_is_left_frozen_is_not_counted_on_c314() {
        let tolerated = |frozen: &[u32]| {
            let node = |id| {
                let mut status =
                    NodeStatus { id: NodeId(id), cluster: protocol::ClusterId(1), ..NodeStatus::default() };
                let findings = frozen.contains(&id).then(|| Finding::new(Kind::Frozen, "frozen"));
                Finding::report(Vec::from_iter(findings), &mut status);
                Node { id: Some(id), address: String::new(), status: Some(status), denied: None }
            };
            Voters::of(&[0, 1, 2].map(node), &Members::default()).failures_tolerated()
        };
        assert_eq!([&[][..], &[0], &[0, 1, 2]].map(tolerated), [Some(1), Some(0), Some(1)]);
    }

    #[test]
    fn only_healthy_voters_that_reach_each_other_are_counted_on_c175() {
        let tolerated = |states: &[State], broken_links: &[(u32, u32)]| {
            let states = (0..).zip(states.iter().copied()).collect();
            Voters { states, broken_links: broken_links.iter().copied().collect(), has_failover: false }
                .failures_tolerated()
        };
        assert_eq!(tolerated(&[Healthy; 4], &[]), Some(1));
        assert_eq!(tolerated(&[Healthy, Healthy, Impaired], &[]), Some(0));
        assert_eq!(tolerated(&[Impaired; 3], &[]), Some(0), "slow disks still complete writes");
        assert_eq!(tolerated(&[Healthy, Absent, Absent], &[]), None);
        assert_eq!(tolerated(&[Healthy; 3], &[(1, 2)]), Some(0));
        assert_eq!(tolerated(&[Healthy; 5], &[(1, 2), (3, 1), (1, 4)]), Some(1), "all lead to one node");
    }
}
