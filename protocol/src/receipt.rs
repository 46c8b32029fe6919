//! Receipts: timing breakdowns of requests that have the explain flag.

use crate::ids::NodeId;

/// The trailer of a reply to a request with the explain flag. All times are in microseconds, on the answering node's clock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Receipt {
    /// The node that answered.
    pub node: NodeId,
    /// The stages in order, each with its duration. The first begins when the server wakes up to read the request, and the last ends with the reply.
    pub stages: Vec<(Stage, u32)>,
    /// For a write: each member's timings, in the order in which the acknowledgements arrived. Members that did not acknowledge come last.
    pub members: Vec<MemberTimes>,
    /// For a write: the member whose acknowledgement completed the majority.
    pub closed_by: Option<NodeId>,
}

/// One member's timings for a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberTimes {
    /// The member.
    pub node: NodeId,
    /// How long this member took to acknowledge the entry as durable, or `None` if no acknowledgement arrived in time. The time counts
    /// from the moment the leader passed the entry to its log and its followers.
    pub durable_us: Option<u32>,
    /// How long the append waited in the queue of the member's log.
    pub queue_us: u32,
    /// How long the sync took.
    pub sync_us: u32,
}

/// A stage of a request on the node that answers it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// From the moment the server woke up to read the request until the request was decoded.
    Decode,
    /// Waiting for the Raft thread to pick up the request.
    Queue,
    /// Until the entry was passed to the log and to the followers.
    Propose,
    /// Waiting for acknowledgements from a majority.
    Quorum,
    /// Until the entry was applied.
    Apply,
    /// Waiting for the members' timings, up to a time limit. Only requests with the explain flag have this delay.
    Held,
    /// For a read: from the moment the Raft thread picked up the request until the node's state was known to be current.
    Permission,
    /// Until the reply was encoded. For a read this includes the lookup.
    Reply,
    /// A stage that this version does not know.
    Other(u16),
}

impl Stage {
    /// All stages except [`Stage::Other`].
    pub const ALL: [Self; 8] = [
        Self::Decode,
        Self::Queue,
        Self::Propose,
        Self::Quorum,
        Self::Apply,
        Self::Held,
        Self::Permission,
        Self::Reply,
    ];

    /// Returns the stage's name, for display and for scripts.
    pub fn name(self) -> &'static str {
        match self {
            Self::Decode => "decode",
            Self::Queue => "queue",
            Self::Propose => "propose",
            Self::Quorum => "quorum",
            Self::Apply => "apply",
            Self::Held => "held",
            Self::Permission => "permission",
            Self::Reply => "reply",
            Self::Other(_) => "other",
        }
    }
}
