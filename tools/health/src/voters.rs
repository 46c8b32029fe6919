//! How many further failures a cluster tolerates.

use std::collections::BTreeMap;

use protocol::members::{Members, Vote};
use protocol::reply::Role;

use crate::Node;

/// Each voter, and whether it serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voters(pub BTreeMap<u32, bool>);

impl Voters {
    /// `members` are as the leader knows them; earlier versions name none, and all of their nodes vote.
    pub fn of(nodes: &[Node], members: &Members) -> Voters {
        let is_old = members.members.is_empty();
        let state = |id: u32| members.members.iter().find(|state| state.member.id.0 == id);
        let votes = |id: &u32| state(*id).map_or(is_old, |state| state.vote == Vote::Has);
        let leads = |node: &Node| node.status.as_ref().is_some_and(|status| status.role == Role::Leader);
        let has_leader = nodes.iter().any(leads);
        // A node that answers clients is of no use while the leader does not hear it.
        let is_up = |node: &Node| {
            let is_connected = node.id.and_then(state).is_some_and(|state| state.is_connected);
            match node.has_cluster() {
                true => is_connected || leads(node) || !has_leader || is_old,
                false => is_connected && node.denied.is_some(),
            }
        };
        Voters(nodes.iter().filter_map(|node| Some((node.id.filter(votes)?, is_up(node)))).collect())
    }

    /// A minority of all, less those that are missing already. None: no majority serves.
    pub fn failures_tolerated(&self) -> Option<usize> {
        (self.0.len().saturating_sub(1) / 2).checked_sub(self.0.values().filter(|serves| !**serves).count())
    }
}
