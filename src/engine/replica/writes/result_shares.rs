//! The leader's intake of the writes that other nodes forward (C-27).
//!
//! A write of a few bytes can return the largest value, and its result stays on the leader until the connection has
//! sent it. The follower's window cannot bound that, because it follows from the follower's memory. So the leader gives
//! each peer a share of its own memory for results. A write that may exceed the share waits here, and the peer's later
//! writes wait after it. A peer that does not read therefore delays only its own writes.

use std::collections::{BTreeMap, VecDeque};

use base::account::LIGHT_BYTES;
use base::time::Time;
use kv::Store;
use kv::size::Growth;
use protocol::command::Command;
use protocol::{Index, NodeId};

use super::QueuedWrite;
use super::growth::InFlight;
use crate::limits::FORWARD_OVERHEAD_BYTES;
use crate::replica::{ForwardId, Requester};

#[derive(Debug, Default)]
pub(super) struct ResultShares {
    /// The peers that have writes here, or values on their way.
    peers: BTreeMap<NodeId, Peer>,
    /// The total size of the waiting commands.
    bytes: usize,
    /// The growth of all writes that the leader has taken. Finding it takes a decoding of each write, so this is `None`
    /// until a forwarded write returns values.
    in_flight: Option<InFlight>,
}

#[derive(Debug, Default)]
struct Peer {
    /// The waiting writes, oldest first, each with whether it returns values.
    waiting: VecDeque<(QueuedWrite, bool)>,
    /// The admitted writes that will return values, each with the most that its results take, and the sum of that.
    promised: VecDeque<(Requester, usize)>,
    promised_bytes: usize,
    /// The bytes of results that the peer's connection has not sent yet.
    unsent: usize,
}

impl ResultShares {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether the node's next write has to wait after an earlier one.
    pub(super) fn has_waiting(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| !peer.waiting.is_empty())
    }

    pub(super) fn push(&mut self, from: NodeId, write: QueuedWrite, returns_values: bool) {
        if self.in_flight.is_none() {
            self.note_unknown_writes();
        }
        self.bytes += write.proposal.body.len();
        self.peers.entry(from).or_default().waiting.push_back((write, returns_values));
    }

    /// Takes a write whose results fit into its peer's `share`. A write that `will_be_refused` has no results.
    pub(super) fn pop(
        &mut self,
        share: usize,
        store: &Store,
        will_be_refused: impl Fn(&QueuedWrite) -> bool,
    ) -> Option<QueuedWrite> {
        let growth = self.in_flight.as_ref()?.growth();
        for peer in self.peers.values_mut() {
            let Some((write, returns_values)) = peer.waiting.front() else { continue };
            if *returns_values && !will_be_refused(write) {
                let command = Command::decode(&write.proposal.body).expect("it was decoded when it arrived");
                let bytes = FORWARD_OVERHEAD_BYTES
                    + growth.of_results(&command, store.value_bytes_max(), |key| store.value_bytes(key));
                if !peer.has_space_for(bytes, share) {
                    continue;
                }
                peer.promised.push_back((write.reply_to, bytes));
                peer.promised_bytes += bytes;
            }
            self.bytes -= write.proposal.body.len();
            return peer.waiting.pop_front().map(|(write, _)| write);
        }
        None
    }

    /// Notes a write of any client, which may enlarge the values that later ones return.
    #[inline]
    pub(super) fn note_write(&mut self, body: &[u8], store: &Store) {
        let Some(in_flight) = &mut self.in_flight else { return };
        if let Ok(command) = Command::decode(body) {
            in_flight.add(Growth::of_command(&command, |key| store.value_bytes(key)));
        }
    }

    /// Notes that writes may be in flight which [`ResultShares::note_write`] has not seen.
    pub(super) fn note_unknown_writes(&mut self) {
        self.in_flight.get_or_insert_default().add(Growth::UNKNOWN);
    }

    /// See [`InFlight::settle`].
    #[inline]
    pub(super) fn settle(&mut self, applied: Index, last: Index) {
        if let Some(in_flight) = &mut self.in_flight {
            in_flight.settle(applied, last);
        }
    }

    /// Notes the end of a forwarded write.
    pub(super) fn answered(&mut self, id: ForwardId) {
        let Some(peer) = self.peers.get_mut(&id.node) else { return };
        let position = peer.promised.iter().position(|(reply_to, _)| *reply_to == Requester::Relay(id));
        if let Some((_, bytes)) = position.and_then(|position| peer.promised.remove(position)) {
            peer.promised_bytes -= bytes;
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
    fn has_space_for(&self, bytes: usize, share: usize) -> bool {
        let taken = self.promised_bytes + self.unsent;
        // However small the share is, one result fits beside the short ones of other writes.
        taken <= LIGHT_BYTES || taken + bytes <= share
    }
}
