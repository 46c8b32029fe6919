//! The record of a node's place in a cluster, under etcd's flags. It outranks the flags, and outlives
//! the node's data (C-134).

use protocol::{ClusterId, NodeId};

/// The contents of the file `members`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Enrolment {
    pub intent: Intent,
    /// The node's cluster and its id there. Until the node has the cluster identity, a leader may give it another
    /// place.
    pub place: Option<(ClusterId, NodeId)>,
    /// The peer addresses of all members, as last committed. Before that, a founder has those of the founders here.
    pub members: Vec<(NodeId, String)>,
    /// The last start had `--force-new-cluster` (C-137).
    pub is_forced: bool,
    /// The message for the operator, once the node has found that it has formed a second cluster (C-135).
    pub second_cluster: Option<String>,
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
