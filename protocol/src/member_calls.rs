//! The calls by which any node asks the leader to change the [roster](crate::roster). They travel between peers,
//! because the client addresses of several members may be equal.

use crate::ids::{ClusterId, Index, NodeId};
use crate::roster::Description;

/// A call or its reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberMessage {
    /// The sender's cluster.
    pub cluster: ClusterId,
    /// The caller's number for the call, which the reply repeats.
    pub number: u64,
    /// The content.
    pub body: MemberBody,
}

/// The content of a [`MemberMessage`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberBody {
    /// A call, which the sender has already authorised.
    Call(MemberCall),
    /// The leader's reply.
    Reply(Result<Done, CallError>),
}

/// A change of the members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberCall {
    /// Reserves a new id for the node with these peer URLs.
    Add {
        /// The peer URLs.
        peer_urls: Vec<String>,
        /// Whether the member waits for [`MemberCall::Promote`].
        is_learner: bool,
    },
    /// Removes a member or a reservation.
    Remove(NodeId),
    /// Replaces a member's peer URLs.
    Update(NodeId, Vec<String>),
    /// Gives a learner its vote.
    Promote(NodeId),
    /// Publishes the caller's own name and URLs.
    Publish(Description),
}

/// The result of a call that has taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Done {
    /// The member that was added or changed.
    pub node: NodeId,
    /// A committed index at which the change is in force.
    pub index: Index,
}

/// The reason why a call has failed. Only after [`CallError::Unknown`] can it have taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum CallError {
    /// The call may have taken effect, or may still do so.
    Unknown = 1,
    /// No leader has taken the call.
    NoLeader = 2,
    /// No member has this id.
    NotFound = 3,
    /// There is no URL, or one is not of the form `http[s]://host:port`.
    InvalidUrls = 4,
    /// Another member has one of the peer URLs.
    UrlsTaken = 5,
    /// The cluster has as many learners as the leader allows.
    TooManyLearners = 6,
    /// The member votes, or gets its vote by itself.
    NotLearner = 7,
    /// The learner has not caught up.
    NotInSync = 8,
    /// A majority of the listed voters would not have started.
    NotEnoughStarted = 9,
    /// A majority of the remaining voters is not connected and up to date.
    Unhealthy = 10,
    /// The cluster has the maximum number of members.
    TooManyMembers = 11,
    /// The names and URLs exceed their size limit.
    TooLarge = 12,
    /// Other changes have kept the leader busy.
    Busy = 14,
}
