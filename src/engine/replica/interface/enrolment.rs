//! The record of a node's place in a cluster, under etcd's flags. It outranks the flags, and outlives
//! the node's data (C-134).

use protocol::format::Member;
use protocol::{ClusterId, NodeId};

/// The contents of the files `members` and `initial`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Enrolment {
    pub intent: Intent,
    /// The node's cluster and its id there. Until the node has the cluster identity, a leader may give it another
    /// place.
    pub place: Option<(ClusterId, NodeId)>,
    /// The peer addresses of all members, as last committed. Before that, they are the founders', or those in a claim.
    pub members: Vec<(NodeId, String)>,
    /// The last start had `--force-new-cluster` (C-137).
    pub is_forced: bool,
    /// The message for the operator, once the node has found that it has formed a second cluster (C-135).
    pub second_cluster: Option<String>,
    /// The token of the node's cluster, or of the one that it is forming (C-138).
    pub token: Option<Token>,
    /// The address in `--initial-advertise-peer-urls` when the cluster's record last agreed with that flag.
    pub advertised: Option<String>,
    /// The other members that have not answered at their addresses since these were updated, each with its former
    /// address. That is empty if the update has preceded this node's admission.
    pub updated: Vec<(NodeId, String)>,
}

impl Enrolment {
    /// The former address of a member that has not answered at its updated one, which may be mistyped (C-134).
    pub fn former_address(&self, member: &Member) -> Option<&String> {
        let (_, known) = self.updated.iter().chain(&self.members).find(|(id, _)| *id == member.id)?;
        (*known != member.peer_address).then_some(known)
    }

    /// The node's peer address as last committed, if that outranks this one of `--initial-advertise-peer-urls`, because
    /// the flag is absent or has not changed. A changed flag moves the member (C-37).
    pub fn kept_address(&self, advertised: Option<&str>) -> Option<&str> {
        let (_, id) = self.place?;
        let (_, recorded) = self.members.iter().find(|(member, _)| *member == id)?;
        (advertised.is_none() || advertised == self.advertised.as_deref()).then_some(recorded.as_str())
    }
}

/// The node's address and its cluster, according to the `--initial-*` flags of this start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InitialFlags {
    /// The address in `--initial-advertise-peer-urls`, if that is given.
    pub advertised: Option<String>,
    /// The address that `--initial-cluster` has for the node's name, if that list lacks the node's own address.
    pub alias: Option<String>,
    /// The peer addresses of the other members in `--initial-cluster`.
    pub others: Vec<String>,
    /// `None` with the state `existing`, with which etcd ignores the token too.
    pub token: Option<Token>,
    /// The node can only be a member of a cluster on this one host (C-135).
    pub is_on_loopback: bool,
    /// The data directory still has the files that its data was imported from, whose members outrank these flags (C-211).
    pub are_founders_imported: bool,
}

/// The checksum of `--initial-cluster-token`. It tells clusters apart, and is no secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Token(pub u32);

impl Token {
    /// The flag's default in etcd.
    pub const DEFAULT: &str = "etcd-cluster";

    pub fn of(text: &str) -> Token {
        Token(crc32c::crc32c(text.as_bytes()))
    }
}

/// How a node came, or is to come, into its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Intent {
    /// The node may form a cluster with the founders in its flags, unless it has had a place.
    Founds,
    /// The node never forms a cluster.
    #[default]
    Joins,
    /// The node forms a cluster from a backup, which replaces another cluster on purpose.
    Restored,
}
