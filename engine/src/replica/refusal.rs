//! Why a node is not admitted, in words for both ends.

use std::fmt;

use protocol::reply::Reason;
use protocol::{ClusterId, Incarnation, NodeId};

use super::formation::NEW;

/// Why a peer is not admitted. Shown by both ends: in the text log and in status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// It claims this node's own number.
    OwnNumber(NodeId),
    /// Its number is not in the member list of a node without a cluster.
    NotAMember(NodeId),
    /// The cluster is formed, and it waits to be admitted (C-32).
    Waits(NodeId),
    /// Its disk was removed from the cluster (C-35).
    Removed(NodeId),
    /// Its disk was replaced by another one, which votes (C-33).
    Replaced {
        /// The refused node.
        node: NodeId,
        /// The member's disk.
        by: Incarnation,
    },
    /// Its disk lacks a start that this node has recorded, and only a leader decides what follows (C-38).
    MissingStart(NodeId),
    /// Another process with its disk answers at the member's recorded address (C-77).
    Copy(NodeId),
    /// The cluster has come to need what its version does not know (C-36).
    OldVersion(NodeId),
    /// The disk has forgotten what it acknowledged: it was copied, or restored from a backup (C-38).
    Outrun(NodeId),
    /// The same, but nothing speaks for a copy: the end of its log may have been damaged (C-34).
    ShortLog(NodeId),
    /// Its data is damaged, and its leader gives it a new copy (C-34).
    Heals(NodeId),
    /// It has lost its data and belongs to a cluster all the same (C-34); this node belongs to none.
    HasCluster {
        /// Who.
        node: NodeId,
        /// This node.
        own: NodeId,
    },
    /// It belongs to no cluster, and this node waits to be admitted to one.
    NoCluster {
        /// Who.
        node: NodeId,
        /// This node.
        own: NodeId,
    },
    /// It belongs to another cluster.
    OtherCluster {
        /// Who.
        node: NodeId,
        /// The cluster it belongs to.
        theirs: ClusterId,
        /// This node.
        own: NodeId,
        /// The cluster this node belongs to.
        ours: ClusterId,
    },
    /// It belongs to a cluster, and this node was restored to form a new one (C-42).
    NotRestored {
        /// Who.
        node: NodeId,
        /// The cluster it belongs to.
        theirs: ClusterId,
        /// This node.
        own: NodeId,
    },
    /// Another life of its disk belongs to the cluster.
    OtherIncarnation {
        /// Who.
        node: NodeId,
        /// What it says.
        theirs: Incarnation,
        /// That of the member.
        expected: Incarnation,
    },
    /// Neither side has a Format, and the member lists differ.
    OtherMembers {
        /// Who.
        node: NodeId,
        /// The first entry that differs, in words.
        difference: String,
    },
    /// Neither side has a Format, and they were not restored from the same backup (C-42).
    OtherBackup {
        /// Who.
        node: NodeId,
        /// The mark of its backup; 0 if it is a new node.
        theirs: Incarnation,
        /// This node.
        own: NodeId,
        /// The mark of its backup.
        ours: Incarnation,
    },
}

/// Marks the text of a refusal that is to be stored (C-38). Followers of older versions give the same reason on weaker evidence.
pub(super) const FOR_GOOD: &str = "That directory is refused for good";

impl Refusal {
    /// Why, for a program.
    pub fn reason(&self) -> Reason {
        match self {
            Refusal::OtherCluster { .. } | Refusal::NotRestored { .. } => Reason::WrongCluster,
            Refusal::Removed(_) => Reason::Removed,
            Refusal::Replaced { .. } => Reason::Replaced,
            Refusal::Outrun(_) | Refusal::Copy(_) => Reason::Outrun,
            Refusal::ShortLog(_) => Reason::ShortLog,
            Refusal::OldVersion(_) => Reason::Version,
            _ => Reason::None,
        }
    }

    /// Who was refused.
    pub fn node(&self) -> NodeId {
        match *self {
            Refusal::OwnNumber(node)
            | Refusal::NotAMember(node)
            | Refusal::Waits(node)
            | Refusal::Removed(node)
            | Refusal::Replaced { node, .. }
            | Refusal::MissingStart(node)
            | Refusal::Copy(node)
            | Refusal::OldVersion(node)
            | Refusal::Outrun(node)
            | Refusal::ShortLog(node)
            | Refusal::Heals(node)
            | Refusal::HasCluster { node, .. }
            | Refusal::NoCluster { node, .. } => node,
            Refusal::OtherCluster { node, .. }
            | Refusal::NotRestored { node, .. }
            | Refusal::OtherMembers { node, .. }
            | Refusal::OtherIncarnation { node, .. }
            | Refusal::OtherBackup { node, .. } => node,
        }
    }
}

/// Shown at both ends, so nodes have numbers: "this node" would be another one at each.
impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::OwnNumber(node) => write!(
                f,
                "refused node {node}: it connected to a node of the same number; each machine needs an `id` and an address in \
                 `peers` of its own"
            ),
            Refusal::NotAMember(node) => write!(f, "refused node {node}: it is not a member of this cluster"),
            Refusal::Waits(node) => write!(
                f,
                "refused node {node}: it is no member of this cluster yet; `raftkv member add {node}` admits it"
            ),
            Refusal::Removed(node) => write!(
                f,
                "refused node {node}: its disk was removed from the cluster; to have the node back, start it with a new data directory \
                 and --join, and admit it with `raftkv member add {node}`"
            ),
            Refusal::Replaced { node, by } => write!(
                f,
                "refused node {node}: the cluster has replaced this data directory by a new one, disk {:016x}. The member's current \
                 data was written to that one; if a volume was mounted late, it lies beneath the mount point",
                by.0
            ),
            Refusal::MissingStart(node) => write!(
                f,
                "refused node {node} for now: its data directory lacks a start that the cluster has accepted, so it may be a copy or \
                 a backup. A leader that was elected without it decides"
            ),
            Refusal::Copy(node) => write!(
                f,
                "refused node {node}: its data directory is a copy, and the original runs at the address of node {node}, unharmed. \
                 {FOR_GOOD}. For a drill, use `raftkv snapshot restore` with other addresses"
            ),
            Refusal::OldVersion(node) => {
                write!(f, "refused node {node}: its version of raftkv is older than this cluster allows; start a newer one")
            }
            Refusal::Outrun(node) => write!(
                f,
                "refused node {node}: its data directory is a copy, or was restored from a backup, and lacks what node {node} has \
                 acknowledged since. {FOR_GOOD}. Start the node with the directory that it last ran with. If that is lost, remove \
                 this one: `raftkv member replace {node}` then admits the new disk"
            ),
            Refusal::ShortLog(node) => write!(
                f,
                "refused node {node}: its log lacks entries that it has acknowledged. If the log's end was damaged, the node gets a new \
                 copy by itself. If its data directory is a copy, or was restored from a backup, start it with the original, or \
                 remove the directory: `raftkv member replace {node}` then admits the new disk"
            ),
            Refusal::Heals(node) => write!(
                f,
                "refused node {node}: its data was damaged; the leader admits its new disk and gives it a copy, which takes some seconds"
            ),
            Refusal::HasCluster { node, own } => write!(
                f,
                "refused node {node}: it belongs to a cluster and waits for a new copy of its data, and node {own} belongs to none; \
                 look at the `data` of node {own}"
            ),
            Refusal::NoCluster { node, own } => write!(
                f,
                "refused node {node}: it belongs to no cluster, and node {own} waits to be admitted to one (--join)"
            ),
            Refusal::OtherMembers { node, difference } => write!(
                f,
                "refused node {node}: its --peers differ: {difference}; all nodes of a new cluster need the same"
            ),
            Refusal::OtherBackup { node, theirs: NEW, own, .. } => write!(
                f,
                "refused node {node}: it is a new node, and node {own} was restored from a backup; restore node {node} from the same file"
            ),
            Refusal::OtherBackup { node, ours: NEW, own, .. } => write!(
                f,
                "refused node {node}: it was restored from a backup, and node {own} is a new node; restore node {own} from the same file"
            ),
            Refusal::OtherBackup { node, own, .. } => write!(
                f,
                "refused node {node}: it was restored from another snapshot than node {own}; restore both from the same file"
            ),
            Refusal::OtherCluster { node, theirs, own, ours } => write!(
                f,
                "refused node {node}: it belongs to cluster {:016x}, node {own} to {:016x}; look at `peers` and `data` of both",
                theirs.0, ours.0
            ),
            Refusal::NotRestored { node, theirs, own } => write!(
                f,
                "refused node {node}: it belongs to cluster {:016x}, and node {own} was restored from a backup for a new one; \
                 restore node {node} from the same file",
                theirs.0
            ),
            Refusal::OtherIncarnation { node, theirs, expected } => write!(
                f,
                "refused node {node}: its disk {:016x} is not the one that joined the cluster, {:016x}; start it with the data \
                 directory that it had. If that is lost, `raftkv member replace {node}` admits the new disk; without a majority, see \
                 `raftkv recover`",
                theirs.0, expected.0
            ),
        }
    }
}
