//! Checks the rules for stale disks: which node may record a peer's restart or make a peer exit, and that a rollback is detected
//! (C-38, C-78).

use std::collections::{BTreeMap, BTreeSet};

use engine::replica::Seen;
use protocol::format::HelloReply;
use protocol::message::{Envelope, Message};
use protocol::reply::Reason;

use crate::network::ConnectionNumber;
use crate::node::Node;
use crate::oracle::violated;
use crate::world::World;

/// How many appends a rolled-back follower may reject before its leader must have noticed the rollback. The leader notices at the first
/// rejection in a later heartbeat round, but duplicates and rejections from earlier rounds may arrive first.
const REJECTIONS_MAX: u32 = 100;

#[derive(Default)]
pub struct StaleDisks {
    /// The random numbers of the restarts that a leader has accepted.
    accepted: BTreeSet<u64>,
    /// For each follower and term, the number of rejections of entries that the follower had acknowledged before it was rolled back.
    rejections: BTreeMap<(u32, u64), u32>,
}

impl World {
    /// Checks that a follower records a peer's restart only after a leader has accepted it (C-38). `recorded` holds the node's records, if
    /// they have changed.
    pub fn check_recorded_starts(&mut self, id: u32, recorded: Option<&[Seen]>) {
        let process = self.nodes[id as usize].running();
        let (Some(raft), accepted) = (process.replica.raft(), &mut self.stale_disks.accepted) else { return };
        accepted.extend(raft.leader().and(process.starts.own().now()).map(|start| start.number));
        for seen in recorded.unwrap_or_default() {
            let is_new = accepted.insert(seen.start.number);
            if is_new && !raft.is_leader() {
                violated("C-38: only a start that a leader has accepted is recorded", id, format!("{seen:?}"));
            }
        }
    }

    /// Checks that a follower or candidate never refuses a running member's disk as stale. Such a refusal makes the member exit, so only a
    /// leader may send it (C-38).
    pub fn check_refusal(&self, id: u32, connection: ConnectionNumber, reply: &HelloReply) {
        let HelloReply::Refused(refusal) = reply else { return };
        if self.network.peer(id, connection).is_none_or(|peer| peer == self.drill_machine()) {
            return;
        }
        let raft = self.nodes.get(id as usize).and_then(Node::raft);
        if refusal.reason == Reason::Outrun && raft.is_some_and(|raft| !raft.is_leader()) {
            violated("C-38: only a leader declares a disk stale", id, &refusal.text);
        }
    }

    /// Checks that a leader stops replicating to a follower that has lost entries which it acknowledged in this term (C-78).
    pub fn check_rollback(&mut self, id: u32, Envelope { from, incarnation, term, message, .. }: &Envelope) {
        let Message::AppendReply(reply) = message else { return };
        // A replaced disk that comes back has not made the acknowledgements of its successor.
        let raft = self.nodes[id as usize].raft().filter(|raft| raft.configuration().names(*from, *incarnation));
        let acknowledged =
            raft.filter(|raft| raft.term() == *term).and_then(|raft| raft.peer(*from)).map(|peer| peer.matched);
        let is_lost = reply.reject.is_some_and(|reject| Some(reject.rejected) <= acknowledged);
        // The network also delivers old rejections from a follower whose log is complete.
        if is_lost && acknowledged.is_some_and(|index| self.oracle.durable(from.0) < index.0) {
            let rejections = self.stale_disks.rejections.entry((from.0, term.0)).or_default();
            *rejections += 1;
            if *rejections > REJECTIONS_MAX {
                violated("C-78: a log that shrinks is noticed", id, format!("node {from} had {acknowledged:?}"));
            }
        }
    }
}
