//! The addresses of replies: a client's connection, or the node that has forwarded a write.

use std::sync::Arc;

use protocol::{NodeId, RequestId, Term};

use super::WriteResult;

/// Identifies a connection by its slot in an io loop's connection slab and the slot's generation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId {
    /// Position in the slab.
    pub slot: u32,
    /// Incremented each time the slot is reused, so that a late completion cannot reach a newer connection.
    pub generation: u32,
}

/// The destination of a reply. The replica reads only the io loop's number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct ReplyTo {
    /// The io loop that holds the connection and lent the credit.
    pub io_loop: u16,
    pub connection: ConnectionId,
    /// The client's own number for its request.
    pub request: RequestId,
}

/// The destination of a write's result. Only writes can come from another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::replica) enum Requester {
    Client(ReplyTo),
    Relay(ForwardId),
}

/// Identifies a write that a node has forwarded to this one (C-69).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::replica) struct ForwardId {
    /// The forwarding node, which may be this one.
    pub node: NodeId,
    /// The only term in which the write may be appended.
    pub term: Term,
    /// The forwarding node's number for the write.
    pub number: u64,
    pub wants: Wants,
}

/// The form in which a forwarding node wants the result of an executed write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::replica) enum Wants {
    /// The results of the steps, without a revision.
    Steps,
    /// Only the new commit index, because the node takes the result from the write's entry (C-89).
    Commit,
    /// Everything that a native client gets (C-391).
    Whole,
}

/// The end of a forwarded write.
#[derive(Debug)]
pub(in crate::replica) struct ForwardEnd {
    pub id: ForwardId,
    pub result: WriteResult,
    /// The encoded results of the steps, if the write is an executed transaction.
    pub results: Option<Arc<[u8]>>,
}

impl Requester {
    #[inline]
    pub fn forward_id(self) -> Option<ForwardId> {
        match self {
            Requester::Client(_) => None,
            Requester::Relay(id) => Some(id),
        }
    }

    /// Whether the write was forwarded in another term than `term`.
    #[inline]
    pub fn is_outdated(self, term: Term) -> bool {
        self.forward_id().is_some_and(|id| id.term != term)
    }

    /// The form of the result. A client of this node gets the whole.
    #[inline]
    pub fn wants(self) -> Wants {
        self.forward_id().map_or(Wants::Whole, |id| id.wants)
    }

    /// Whether both writes came over one connection. A node's forwarded writes of one term count as one connection,
    /// because they complete in order (C-69).
    pub fn shares_connection(self, other: Requester) -> bool {
        match (self, other) {
            (Requester::Client(a), Requester::Client(b)) => a.io_loop == b.io_loop && a.connection == b.connection,
            (Requester::Relay(a), Requester::Relay(b)) => a.node == b.node && a.term == b.term,
            _ => false,
        }
    }
}
