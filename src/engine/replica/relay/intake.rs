//! The leader's intake of the writes that other nodes forward (C-27).
//!
//! A write of a few bytes can return the largest value, and its result stays on the leader until the connection has
//! sent it. The follower's window cannot bound that, because it follows from the follower's memory. So the leader gives
//! each peer a share of its own memory for results. A write that may exceed the share waits here, and the peer's later
//! writes wait after it. A peer that does not read therefore delays only its own writes.

use std::collections::{BTreeMap, VecDeque};

use base::account::LIGHT_BYTES;
use base::time::Time;
use protocol::transaction::RESULTS_BYTES_MAX;
use protocol::{NodeId, RequestId};

use crate::replica::waiting::Waiting;
use crate::replica::ReplyTo;

#[derive(Debug, Default)]
pub(super) struct Intake {
    /// The peers that have writes here, or values on their way.
    peers: BTreeMap<NodeId, Peer>,
    /// The total size of the waiting commands.
    bytes: usize,
}

#[derive(Debug, Default)]
struct Peer {
    /// The waiting writes, oldest first, each with whether it returns values.
    waiting: VecDeque<(Waiting, bool)>,
    /// The admitted writes that will return values. Each counts as the largest result, because earlier entries may
    /// still enlarge what it reads.
    promised: Vec<RequestId>,
    /// The bytes of results that the peer's connection has not sent yet.
    unsent: usize,
}

impl Intake {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether the node's next write has to wait after an earlier one.
    pub(super) fn has_waiting(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| !peer.waiting.is_empty())
    }

    pub(super) fn push(&mut self, from: NodeId, write: Waiting, returns_values: bool) {
        self.bytes += write.proposal.body.len();
        self.peers.entry(from).or_default().waiting.push_back((write, returns_values));
    }

    /// Takes a write whose results fit into its peer's `share`. A write that `will_be_refused` has no results.
    pub(super) fn pop(&mut self, share: usize, will_be_refused: impl Fn(&Waiting) -> bool) -> Option<Waiting> {
        let may_go_on = |peer: &&mut Peer| {
            let Some((write, returns_values)) = peer.waiting.front() else { return false };
            !returns_values || peer.has_space_for_result(share) || will_be_refused(write)
        };
        let peer = self.peers.values_mut().find(may_go_on)?;
        let (write, returns_values) = peer.waiting.pop_front()?;
        peer.promised.extend(returns_values.then_some(write.reply_to.request));
        self.bytes -= write.proposal.body.len();
        Some(write)
    }

    /// Notes the end of one of the node's writes.
    pub(super) fn answered(&mut self, node: NodeId, reply_to: ReplyTo) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.promised.retain(|request| *request != reply_to.request);
        }
    }

    /// Updates what the connections hold. Returns whether a waiting write may fit now.
    #[inline]
    pub(super) fn set_unsent(&mut self, unsent_to: impl Fn(NodeId) -> usize) -> bool {
        if self.peers.is_empty() {
            return false;
        }
        let mut has_made_space = false;
        self.peers.retain(|node, peer| {
            let before = std::mem::replace(&mut peer.unsent, unsent_to(*node));
            has_made_space |= peer.unsent < before && !peer.waiting.is_empty();
            peer.unsent > 0 || !peer.waiting.is_empty() || !peer.promised.is_empty()
        });
        has_made_space
    }

    pub(super) fn next_deadline(&self) -> Time {
        if self.bytes == 0 {
            return Time::NEVER;
        }
        let oldest = self.peers.values().filter_map(|peer| peer.waiting.front());
        oldest.map(|(write, _)| write.deadline).min().unwrap_or(Time::NEVER)
    }
}

impl Peer {
    fn has_space_for_result(&self, share: usize) -> bool {
        let taken = self.promised.len() * RESULTS_BYTES_MAX + self.unsent;
        // However small the share is, one result fits beside the short ones of other writes.
        taken <= LIGHT_BYTES || taken + RESULTS_BYTES_MAX <= share
    }
}
