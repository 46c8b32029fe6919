//! Computes how many more failures a cluster tolerates.

use std::collections::BTreeMap;

use protocol::members::{Members, Vote};
use protocol::reply::Role;
use protocol::NodeId;

use crate::Node;

/// The voters by node id, and whether each is available.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voters(pub BTreeMap<u32, bool>);

impl Voters {
    /// Determines the voters from the leader's member list. Older versions report an empty list; all their nodes are voters.
    pub fn of(nodes: &[Node], members: &Members) -> Voters {
        let is_old = members.members.is_empty();
        let state = |id: u32| members.members.iter().find(|state| state.member.id.0 == id);
        let votes = |id: &u32| state(*id).map_or(is_old, |state| state.vote == Vote::Has);
        let leads = |node: &Node| node.status.as_ref().is_some_and(|status| status.role == Role::Leader);
        let has_leader = nodes.iter().any(leads);
        // A node that answers clients still counts as unavailable while it is not connected to the leader.
        let is_up = |node: &Node| {
            let is_connected = node.id.and_then(state).is_some_and(|state| state.is_connected);
            match node.has_cluster() {
                true => is_connected || leads(node) || !has_leader || is_old,
                false => is_connected && node.denied.is_some(),
            }
        };
        Voters(nodes.iter().filter_map(|node| Some((node.id.filter(votes)?, is_up(node)))).collect())
    }

    /// The voters as node `own` sees them: available if it is connected to them.
    pub fn seen_by(own: NodeId, members: &Members) -> Voters {
        let voters = members.members.iter().filter(|state| state.vote == Vote::Has);
        Voters(voters.map(|state| (state.member.id.0, state.is_connected || state.member.id == own)).collect())
    }

    /// Returns how many more voters can fail without losing the majority, or `None` if no majority is available.
    pub fn failures_tolerated(&self) -> Option<usize> {
        (self.0.len().saturating_sub(1) / 2).checked_sub(self.0.values().filter(|serves| !**serves).count())
    }
}
