//! The settings of a replica, and the state that it is started from.

use std::sync::Arc;

use base::limits::memory::Budgets;
use base::time::Span;
use kv::Users;
use protocol::format::{ClusterIdentity, Life, Member, Start};
use protocol::roster::Description;
use protocol::{ClusterId, Incarnation, NodeId, Position};
use raft::Tuning;

use super::{Enrolment, InitialFlags};

/// The replica's settings, fixed at startup.
#[derive(Clone, Debug)]
pub struct Settings {
    pub id: NodeId,
    /// The disk id, which identifies this node's data directory. The id must already be durable in the meta files,
    /// because the first HELLO carries it (C-17).
    pub incarnation: Incarnation,
    /// The member list from the settings, including this node. Each `incarnation` is zero, except on a restored node,
    /// where it holds a mark that identifies the backup (C-42). The list is used only until the node has a cluster
    /// identity.
    pub initial_members: Vec<Member>,
    /// The non-zero id that a new cluster gets if this node forms it. The id is random, except on a restored node,
    /// which uses the provisional id in its snapshot.
    pub cluster_if_formed: ClusterId,
    /// The node never forms a cluster, and waits until an existing cluster admits it (C-32).
    pub joins: bool,
    /// The peer addresses of members, from `--join`. They do not say which member is where.
    pub join_addresses: Vec<String>,
    /// The history of this node's data directory. If the directory replaces a damaged one, the node still belongs to
    /// its old cluster, `cluster_if_formed`, and may join no other (C-34).
    pub life: Life,
    /// The newest run of each other member, as recorded in this node's start history (C-38).
    pub seen: Vec<Seen>,
    /// How long a voter must run with a new data directory before the cluster gives up the old one and admits the new
    /// one (C-33). With `None`, only an operator can replace a directory.
    pub replace_lost_after: Option<Span>,
    /// As leader, the node admits waiting nodes that have a new id and no data, without an operator's request (C-32).
    pub admits_new_nodes: bool,
    /// As leader, the node refuses a member call that would add a learner beyond this number.
    pub learners_max: usize,
    /// The name and the URLs that the node publishes (C-132).
    pub description: Description,
    /// The node's record, if it runs under etcd's flags. Its `id` is then only a rank or a placeholder until it has a
    /// place (C-130).
    pub enrolment: Option<Enrolment>,
    /// Used only with an `enrolment`.
    pub initial_flags: InitialFlags,
    /// A random number, new for every process. View ids include it, so a restarted node rejects the views of its
    /// earlier process (C-21).
    pub boot: u64,
    pub seed: u64,
    pub tuning: Tuning,
    /// The memory budgets. Raft's budgets are in `tuning`.
    pub budgets: Budgets,
    /// The minimum number of log bytes between two snapshots.
    pub snapshot_log_bytes_min: u64,
    /// A snapshot is due once replaying the log would take this percentage of the time needed to load the state.
    pub snapshot_state_percent: u64,
}

/// Another node's disk id, and its latest process start that this node has recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seen {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub start: Start,
}

/// The record with which a node measures an outage after a restart (C-366). Both numbers are milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockRecord {
    /// See [`protocol::downtime::Estimate::logged_offset`].
    pub logged_offset: i64,
    /// This node's wall clock minus key time.
    pub own_offset: i64,
}

/// The state recovered from disk at startup.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// The cluster identity, if the node belongs to a cluster.
    pub identity: Option<ClusterIdentity>,
    /// The log and the hard state. A node without a cluster identity has an empty log, and ignores this field unless it
    /// has a snapshot.
    pub log: raft::Recovered,
    /// The snapshot that the state machine was restored from, which ends at the log's
    /// [`applied`](raft::Recovered::applied). A node that was restored from a backup passes the backup's snapshot here,
    /// at a provisional position, but only until its new cluster has chosen an id.
    pub snapshot: Option<SnapshotFile>,
    /// The users after the whole log, if the entries after the snapshot change them (C-59).
    pub predicted_users: Option<Arc<Users>>,
    /// The data directory has a record of a start from a live copy, which no operator has dismissed (C-281), or of a
    /// peer's refusal (C-383).
    pub is_known_copy: bool,
}

/// A durable snapshot of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotFile {
    /// The position of the last entry that the snapshot covers.
    pub position: Position,
    /// The file size in bytes.
    pub bytes: u64,
}

impl Settings {
    /// The settings for Raft, once the cluster identity is known.
    pub(in crate::replica) fn raft(&self, identity: &ClusterIdentity) -> raft::Settings {
        raft::Settings {
            id: self.id,
            cluster: identity.cluster,
            incarnation: self.incarnation,
            tuning: self.tuning,
            seed: self.seed,
        }
    }
}
