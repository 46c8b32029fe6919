//! The reports of this node and of those connected to it about their ability to lead (C-313). They travel in the disk
//! reports, and `raft/succession.rs` draws the conclusions.

use std::collections::BTreeMap;

use base::time::Time;
use protocol::disk::Candidacy;
use protocol::suitability::Suitability;
use protocol::NodeId;
use raft::Raft;

use super::REVIEW_INTERVAL;
use crate::replica::formation::Formation;

#[derive(Debug)]
pub struct Suitabilities {
    priority: u8,
    is_unreachable: bool,
    /// As this node has reported it last. It is not explicit before a member's first batch, so that a node which starts
    /// frozen never passes for a thawed one.
    own: Suitability,
    /// When this node's links are next examined, which is too costly for every batch.
    next_update: Time,
    /// The reports on the present connections.
    received: BTreeMap<NodeId, Suitability>,
}

impl Suitabilities {
    pub(super) fn new() -> Suitabilities {
        Suitabilities {
            priority: Candidacy::DEFAULT_PRIORITY,
            is_unreachable: false,
            own: Suitability::default(),
            next_update: Time(0),
            received: BTreeMap::new(),
        }
    }

    pub fn set_priority(&mut self, priority: u8) {
        self.priority = priority;
    }

    pub fn set_reachable(&mut self, is_reachable: bool) {
        self.is_unreachable = !is_reachable;
    }

    pub fn reported(&mut self, from: NodeId, report: Suitability) {
        self.received.insert(from, report);
    }

    pub(super) fn disconnected(&mut self, node: NodeId) {
        self.received.remove(&node);
        self.next_update = Time(0);
    }

    pub(super) fn own(&self) -> Suitability {
        self.own
    }

    /// The reports of the connected nodes and of `own`, which is this node.
    pub(super) fn all(&self, own: NodeId) -> impl Iterator<Item = (NodeId, Suitability)> + '_ {
        self.received.iter().map(|(node, report)| (*node, *report)).chain([(own, self.own)])
    }

    /// Returns whether this node's report has changed.
    #[inline]
    pub(super) fn update(&mut self, now: Time, has_slow_disk: bool, raft: &Raft, formation: &Formation) -> bool {
        let mut own = Suitability::new(self.priority, self.own.reach);
        own.is_frozen = raft.is_frozen();
        own.is_unreachable = self.is_unreachable;
        own.has_slow_disk = has_slow_disk;
        if now >= self.next_update {
            self.next_update = now + REVIEW_INTERVAL;
            own.reach = raft.reach(now, |voter| formation.is_disk_connected(voter));
        }
        std::mem::replace(&mut self.own, own) != own
    }
}
