//! Configuration requests and replies for clients. See [`crate::configuration`] for membership as stored in the log.

use crate::format::Member;
use crate::ids::{Incarnation, Index, NodeId};

/// A request to change the cluster's members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberChange<'a> {
    /// The change to make.
    pub action: MemberAction<'a>,
    /// Whether this is a dry run, which only reports whether the change is possible now.
    pub is_rehearsal: bool,
    /// The node to change.
    pub node: NodeId,
    /// The node's disk id. Because the request names the disk id, a retry cannot affect a newer data directory of the same node.
    pub incarnation: Incarnation,
}

/// The kind of a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemberAction<'a> {
    /// Adds the node as a learner. If a member has the same node id but a different disk id, the node replaces that member.
    Admit {
        /// Whether the node is promoted to voter as soon as it has caught up.
        is_to_vote: bool,
        /// `host:port` for clients.
        client_address: &'a str,
        /// `host:port` for peers.
        peer_address: &'a str,
    },
    /// Removes the member.
    Remove,
    /// Promotes a learner to voter.
    Promote,
    /// Changes the member's addresses.
    Move {
        /// `host:port` for clients.
        client_address: &'a str,
        /// `host:port` for peers.
        peer_address: &'a str,
    },
    /// Raises the cluster's feature level to the highest that the leader supports. The node and the disk id are ignored.
    RaiseLevel,
}

/// The cluster's members, as known to one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// Whether the last membership change is committed.
    pub is_settled: bool,
    /// The leader's commit index, as known to the answering node.
    pub commit: Index,
    /// All members, sorted by id.
    pub members: Vec<MemberState>,
    /// Nodes whose connections were recently refused and that can be admitted.
    pub waiting: Vec<WaitingNode>,
}

/// The state of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberState {
    /// The member's node id, disk id and addresses.
    pub member: Member,
    /// Whether the member votes.
    pub vote: Vote,
    /// Whether the answering node is connected to this member, or is this member.
    pub is_connected: bool,
    /// The last index that is durable on this member. Only the leader reports this.
    pub matched: Option<Index>,
}

/// Whether a member votes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum Vote {
    /// The member is a voter.
    #[default]
    Has = 0,
    /// The member is a learner and will be promoted when it has caught up.
    Gets = 1,
    /// The member is a learner.
    Lacks = 2,
}

/// A node that is waiting to be admitted as a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WaitingNode {
    /// The node id, disk id and addresses that the node reported.
    pub member: Member,
    /// Whether the node holds part of the log because it was a member before.
    pub has_data: bool,
}
