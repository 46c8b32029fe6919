//! The reasons for refusing a peer connection.

mod received;
#[cfg(test)]
mod tests;
mod texts;

use protocol::member_list::BackupMark;
use protocol::reply::Reason;
use protocol::{ClusterId, Incarnation, NodeId};

pub(in crate::replica) use received::ReceivedRefusal;

/// The reason why a peer is not admitted. Both nodes show it in the server log and in status.
///
/// In all variants, `node` and `theirs` describe the refused peer, and `own` and `ours` describe this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotAdmitted {
    /// The peer has the same node id as this node.
    OwnNumber(NodeId),
    /// This node has no cluster yet, and the peer's id is not in its initial member list.
    NotAMember(NodeId),
    /// The cluster is formed, and the peer has not been admitted yet (C-32).
    Waits(NodeId),
    /// The peer has the id of a reservation, and is not bound to it yet (C-131).
    Reserved(NodeId),
    /// This node has no id yet, and `address` is its own peer address (C-130).
    NoId { node: NodeId, address: String },
    /// This node, at `address`, has no cluster, and takes no place in the peer's (C-138).
    NotNamed { node: NodeId, address: String },
    /// This node is empty, and the `other` cluster answers at `address`, which is in its settings (C-32).
    NotInSettings { node: NodeId, theirs: ClusterId, own: NodeId, other: ClusterId, address: String },
    /// This node is empty, and has just begun to ask which cluster answers at the addresses in its settings (C-32).
    NoAnswerYet { node: NodeId, own: NodeId },
    /// The peer runs under etcd's flags and has no data, and the member with its id has another peer address (C-130).
    /// `is_listed` says whether any member or reservation has the peer's.
    NoPlace { node: NodeId, address: String, is_listed: bool },
    /// The peer, at `address`, runs under etcd's flags and joins a cluster, and this node has none.
    NotFormed { node: NodeId, address: String },
    /// Both nodes are founders under etcd's flags, with different lists. Each list has the founder's own address first.
    OtherFounders { node: NodeId, theirs: Vec<String>, ours: Vec<String> },
    /// The peer runs under etcd's flags on a data directory that was rolled back, and must fetch the data anew (C-136).
    /// `absent` has the other members that this node lacks, with which the peer may have served.
    Outdated { node: NodeId, absent: Vec<NodeId> },
    /// The peer's data directory was removed from the cluster (C-35).
    Removed(NodeId),
    /// The peer's data directory has been replaced, and its node id now votes with the new directory (C-33).
    Replaced {
        node: NodeId,
        /// The member's current disk id.
        by: Incarnation,
        /// As in [`NotAdmitted::Outdated`].
        absent: Vec<NodeId>,
    },
    /// The peer's start history lacks a process start that this node has recorded. Its directory may be stale, which
    /// only a leader decides (C-38).
    MissingStart(NodeId),
    /// Another process with the peer's disk id answers at the member's recorded address (C-77).
    Copy(NodeId),
    /// The peer's version is older than 0.10.0 (C-36).
    OldVersion(NodeId),
    /// The peer's version does not support the cluster's feature level (C-36).
    LacksLevel { node: NodeId, level: u32 },
    /// The peer lacks data that it acknowledged, because its data directory was copied or restored from a backup
    /// (C-38).
    Outrun(NodeId),
    /// The peer's log lacks acknowledged entries, with no evidence of a copy. The end of the log may have been damaged
    /// (C-34).
    ShortLog(NodeId),
    /// The peer's data was damaged, and the leader will send it a new copy (C-34).
    Recovering(NodeId),
    /// The peer has lost its data but still belongs to a cluster (C-34), and this node belongs to none.
    HasCluster { node: NodeId, own: NodeId },
    /// The peer belongs to no cluster, and this node waits to be admitted to one.
    NoCluster { node: NodeId, own: NodeId },
    /// The peer belongs to another cluster.
    OtherCluster { node: NodeId, theirs: ClusterId, own: NodeId, ours: ClusterId },
    /// The peer belongs to a cluster, and this node was restored to form a new one (C-42).
    NotRestored { node: NodeId, theirs: ClusterId, own: NodeId },
    /// The peer was restored to form a new cluster (C-42).
    Restored(NodeId),
    /// The cluster lists the peer's node id with a different disk id.
    OtherIncarnation {
        node: NodeId,
        /// The peer's disk id.
        theirs: Incarnation,
        /// The member's disk id.
        expected: Incarnation,
    },
    /// Neither node has a cluster identity, and their member lists differ.
    OtherMembers {
        node: NodeId,
        /// A description of the first difference.
        difference: String,
    },
    /// Neither node has a cluster identity, and they were not restored from the same backup (C-42).
    OtherBackup {
        node: NodeId,
        /// The mark of the peer's backup, unless the peer is a new node.
        theirs: Option<BackupMark>,
        own: NodeId,
        /// The mark of this node's backup, or 0 if this node is new.
        ours: Option<BackupMark>,
    },
}

impl NotAdmitted {
    /// The machine-readable reason.
    pub fn reason(&self) -> Reason {
        match self {
            NotAdmitted::OtherCluster { .. }
            | NotAdmitted::NotRestored { .. }
            | NotAdmitted::NotNamed { .. }
            | NotAdmitted::NotInSettings { .. } => Reason::WrongCluster,
            NotAdmitted::Removed(_) => Reason::Removed,
            NotAdmitted::Replaced { .. } | NotAdmitted::Outdated { .. } => Reason::Replaced,
            NotAdmitted::Outrun(_) | NotAdmitted::Copy(_) => Reason::Outrun,
            NotAdmitted::ShortLog(_) => Reason::ShortLog,
            NotAdmitted::OldVersion(_) | NotAdmitted::LacksLevel { .. } => Reason::Version,
            _ => Reason::None,
        }
    }

    /// The refused node.
    pub fn node(&self) -> NodeId {
        match *self {
            NotAdmitted::OwnNumber(node)
            | NotAdmitted::NotAMember(node)
            | NotAdmitted::Waits(node)
            | NotAdmitted::Reserved(node)
            | NotAdmitted::NoId { node, .. }
            | NotAdmitted::NotNamed { node, .. }
            | NotAdmitted::NotInSettings { node, .. }
            | NotAdmitted::NoAnswerYet { node, .. }
            | NotAdmitted::NoPlace { node, .. }
            | NotAdmitted::NotFormed { node, .. }
            | NotAdmitted::OtherFounders { node, .. }
            | NotAdmitted::Outdated { node, .. }
            | NotAdmitted::Removed(node)
            | NotAdmitted::Replaced { node, .. }
            | NotAdmitted::MissingStart(node)
            | NotAdmitted::Copy(node)
            | NotAdmitted::OldVersion(node)
            | NotAdmitted::LacksLevel { node, .. }
            | NotAdmitted::Outrun(node)
            | NotAdmitted::ShortLog(node)
            | NotAdmitted::Recovering(node)
            | NotAdmitted::Restored(node)
            | NotAdmitted::HasCluster { node, .. }
            | NotAdmitted::NoCluster { node, .. }
            | NotAdmitted::OtherCluster { node, .. }
            | NotAdmitted::NotRestored { node, .. }
            | NotAdmitted::OtherMembers { node, .. }
            | NotAdmitted::OtherIncarnation { node, .. }
            | NotAdmitted::OtherBackup { node, .. } => node,
        }
    }
}
