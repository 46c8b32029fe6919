//! The identity of nodes and clusters: the HELLO handshake, the cluster identity and Raft's hard state.

use crate::error::VersionError;
use crate::ids::{ClusterId, Incarnation, Index, NodeId, Term};
use crate::reply::Reason;
use crate::{VERSION_MAX, VERSION_MIN};

/// The Raft state that must be durable before a node sends any message that depends on it (figure 2 of the Raft paper).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// Latest term seen.
    pub term: Term,
    /// The candidate that this node voted for in `term`.
    pub vote: Option<NodeId>,
    /// The longest read lease that this node has ever granted, in microseconds.
    pub lease_span_us: u64,
}

/// The id and addresses of a cluster member.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Member {
    /// The member's node id.
    pub id: NodeId,
    /// The disk id of the member's data directory. An initial member list has no disk ids yet, so the field is normally 0 there. A node
    /// that was restored from a snapshot puts a number that identifies the snapshot in the field instead.
    pub incarnation: Incarnation,
    /// `host:port` for clients.
    pub client_address: String,
    /// `host:port` for peers.
    pub peer_address: String,
}

/// The identity of a cluster: its id and its initial members, which are the configuration at index 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterIdentity {
    /// The cluster's random id.
    pub cluster: ClusterId,
    /// The initial members, sorted by id.
    pub members: Vec<Member>,
}

/// Why a connection was opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Purpose {
    /// Requests and replies.
    Client = 1,
    /// Peer messages.
    Peer = 2,
    /// A snapshot transfer: see [`crate::snapshot::Transfer`].
    Snapshot = 3,
}

/// The record of one run of a server process on a data directory. A node adds a record to its start history each time it starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Start {
    /// The position of this run among all runs on the data directory, counted from 1.
    pub count: u64,
    /// A random number that identifies this run.
    pub number: u64,
}

/// The start history and log progress of a node's data directory, sent to other nodes in HELLO.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Life {
    /// The disk id of the node's previous data directory, which was damaged and is no longer used, or 0 if none is known.
    pub former: Incarnation,
    /// How many times a server process has started on this data directory, or 0 if unknown.
    pub starts: u64,
    /// The random numbers that identify the most recent runs, oldest first. Peers use them to detect copies of a data directory.
    pub numbers: Vec<u64>,
    /// The newest term that the node knows.
    pub term: Term,
    /// The last durable index of the node's log.
    pub durable: Index,
}

impl Life {
    /// Returns the record of the sender's current run.
    pub fn now(&self) -> Option<Start> {
        self.numbers.last().map(|&number| Start { count: self.starts, number })
    }

    /// Returns whether the run `start` may have used this data directory: the history either lists the run or is too incomplete to rule it
    /// out. `false` means that the run used another copy of the directory, so this directory was copied or restored from a backup.
    pub fn includes(&self, start: Start) -> bool {
        let Some(back) = self.starts.checked_sub(start.count) else { return self.starts == 0 };
        let place = usize::try_from(back).ok().and_then(|back| self.numbers.len().checked_sub(back + 1));
        place.is_none_or(|place| self.numbers[place] == start.number)
    }
}

/// The first frame on every connection, in both directions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The oldest protocol version that the sender supports.
    pub version_min: u16,
    /// The newest protocol version that the sender supports.
    pub version_max: u16,
    /// The sender's feature level ([`crate::FEATURE_LEVEL`]). Clients send 0.
    pub feature_level: u32,
    /// Why the connection was opened.
    pub purpose: Purpose,
    /// The sender's cluster, or 0 for an uninitialised node or a client that accepts any cluster.
    pub cluster: ClusterId,
    /// The sender's node id. Only peers set this field.
    pub node: NodeId,
    /// The sender's disk id. Only peers set this field.
    pub incarnation: Incarnation,
    /// A list of members, sent only by peers. [`member_list`](crate::member_list) has its layout, and the methods that
    /// read and write it.
    pub initial_members: Vec<Member>,
    /// The history of the sender's data directory. Only peers set this field.
    pub life: Life,
}

/// The answer to a [`Hello`]; the accepting side's first frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HelloReply {
    /// The accepting side's own HELLO. Both sides continue with the version that [`negotiate`] returns.
    Accepted(Hello),
    /// The connection is refused and will be closed.
    Refused(Refusal),
}

/// A refused HELLO. Its layout is the same in every protocol version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The oldest protocol version that the refusing side supports.
    pub version_min: u16,
    /// The newest protocol version that the refusing side supports.
    pub version_max: u16,
    /// The machine-readable reason.
    pub reason: Reason,
    /// A human-readable explanation that includes the remedy.
    pub text: String,
}

impl Refusal {
    /// Creates a refusal with this crate's range of protocol versions.
    pub fn new(reason: Reason, text: impl Into<String>) -> Self {
        Self { version_min: VERSION_MIN, version_max: VERSION_MAX, reason, text: text.into() }
    }
}

impl Hello {
    /// Returns the HELLO of a client.
    pub fn client() -> Self {
        Self {
            version_min: VERSION_MIN,
            version_max: VERSION_MAX,
            feature_level: 0,
            purpose: Purpose::Client,
            cluster: ClusterId(0),
            node: NodeId(0),
            incarnation: Incarnation(0),
            initial_members: Vec::new(),
            life: Life::default(),
        }
    }
}

/// Returns the newest protocol version that both sides support. Both sides compute the same result.
pub fn negotiate(ours: &Hello, theirs: &Hello) -> Result<u16, VersionError> {
    let newest = ours.version_max.min(theirs.version_max);
    if newest >= ours.version_min && newest >= theirs.version_min {
        return Ok(newest);
    }
    Err(VersionError { ours: (ours.version_min, ours.version_max), theirs: (theirs.version_min, theirs.version_max) })
}
