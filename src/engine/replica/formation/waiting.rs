//! The list of nodes that are not members with their current data directories, but could be admitted (C-32, C-33,
//! C-131).

use protocol::format::{Hello, Member};
use protocol::roster::ROSTER_LEVEL;
use protocol::{ClusterId, Incarnation};

use super::{advertised, is_known_by_url, is_restored, Connection, Formation, NEW};
use crate::limits::{ADDRESS_BYTES_MAX, MEMBERS_MAX, WAITING_KEPT_MS};
use crate::time::{Span, Time};

/// A node that is not a member with its current data directory, but could be admitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiting {
    /// The node id, disk id and addresses.
    pub member: Member,
    /// Whether the node's data directory holds a log of this cluster.
    pub has_data: bool,
    /// Whether the node lists no member but itself, as one that joins does. Otherwise it may be an initial member of another cluster.
    pub(in crate::replica) is_joining: bool,
    /// The disk id of the node's former data directory, if the node reports that directory as lost (C-34).
    pub(in crate::replica) former: Incarnation,
    /// Whether the node has answered at the address that is recorded for its id (C-131).
    pub(in crate::replica) has_answered: bool,
    /// When the node first asked to connect.
    pub(in crate::replica) since: Time,
    /// When the node was last refused.
    pub(in crate::replica) seen: Time,
}

impl Waiting {
    /// Whether the node has tried to connect recently.
    pub(in crate::replica) fn is_current(&self, now: Time) -> bool {
        now.since(self.seen) < Span::millis(WAITING_KEPT_MS)
    }
}

impl Formation {
    /// Refused nodes that could be admitted, including those that have stopped trying to connect.
    pub(in crate::replica) fn waiting(&self) -> &[Waiting] {
        &self.waiting
    }

    /// The nodes that could be admitted and are connected or have recently tried to connect.
    pub(in crate::replica) fn waits_now(&self, now: Time) -> impl Iterator<Item = &Waiting> {
        self.waiting.iter().filter(move |waiting| waiting.is_current(now) || self.is_disk_connected(&waiting.member))
    }

    /// Lists a node that has answered at the address that is recorded for its id, if only that can get it admitted.
    /// Returns whether it was listed.
    pub(in crate::replica) fn answered(&mut self, now: Time, hello: &Hello) -> bool {
        let (node, incarnation) = (hello.node, hello.incarnation);
        let may_join = hello.cluster == ClusterId(0)
            && hello.feature_level >= ROSTER_LEVEL.max(self.configuration.level)
            && !self.configuration.names(node, incarnation)
            && !self.committed.has_removed(node, incarnation);
        let has_place = self.identity().is_some() && advertised(hello).is_some_and(|said| self.has_place(said));
        may_join && has_place && self.must_answer(hello) && self.list_as_waiting(now, hello, true)
    }

    /// Lists the node as waiting for admission. Returns false if its HELLO alone does not suffice for that.
    pub(super) fn note_waiting(&mut self, now: Time, hello: &Hello) -> bool {
        let is_rank_believed = sabotage!(RankTakenForId, false, hello.initial_members.len() > 1);
        (!self.must_answer(hello) || is_rank_believed) && self.list_as_waiting(now, hello, false)
    }

    /// Adds connected nodes to the admission waiting list if their disk id has left the configuration. A HELLO normally does this, but a node
    /// that is already connected sends none (C-33).
    pub(super) fn note_connected_non_members(&mut self) {
        let is_non_member = |link: &&Connection| {
            let (node, incarnation) = (link.hello.node, link.hello.incarnation);
            let waits = self.waiting.iter().any(|waiting| waiting.member.incarnation == incarnation);
            !waits && !self.configuration.names(node, incarnation) && !self.committed.has_removed(node, incarnation)
        };
        let non_members: Vec<Hello> =
            self.links.values().filter(is_non_member).map(|link| link.hello.clone()).collect();
        for hello in non_members {
            self.note_waiting(Time(0), &hello);
        }
    }

    /// Drops the nodes that have become members, and those whose place has another address by now.
    pub(super) fn prune_waiting(&mut self) {
        let mut waiting = std::mem::take(&mut self.waiting);
        waiting.retain(|Waiting { member, has_answered, .. }| {
            !self.configuration.names(member.id, member.incarnation) && (!has_answered || self.has_place(member))
        });
        self.waiting = waiting;
    }

    /// Whether the node's own word is not enough for its id, so that it must be found at its recorded address (C-130).
    pub(super) fn must_answer(&self, hello: &Hello) -> bool {
        let is_reserved = self.configuration.reservation(hello.node).is_some();
        hello.cluster == ClusterId(0) && (is_known_by_url(hello) || is_reserved)
    }

    /// Whether a member or a reservation has this id and this peer address.
    pub(super) fn has_place(&self, node: &Member) -> bool {
        self.places().iter().any(|place| (place.id, &place.peer_address) == (node.id, &node.peer_address))
    }

    /// Returns false if the HELLO lacks a valid disk id or addresses, or if its sender is meant for a new cluster (C-42).
    fn list_as_waiting(&mut self, now: Time, hello: &Hello, has_answered: bool) -> bool {
        if is_restored(hello) {
            return false;
        }
        let fits = |address: &str| address.contains(':') && address.len() <= ADDRESS_BYTES_MAX;
        let Some(member) = self.sender_of(hello).filter(|member| member.incarnation != NEW) else { return false };
        let is_known = self.places().iter().any(|place| place.id == member.id);
        let may_lack_client_address = is_known && member.client_address.is_empty();
        if !fits(&member.peer_address) || !(fits(&member.client_address) || may_lack_client_address) {
            return false;
        }
        let earlier = self.waiting.iter().find(|waiting| waiting.member == member && waiting.is_current(now));
        let since = earlier.map_or(now, |earlier| earlier.since);
        self.waiting.retain(|waiting| waiting.member.id != hello.node);
        if self.waiting.len() == MEMBERS_MAX {
            self.waiting.remove(0);
        }
        self.waiting.push(Waiting {
            member,
            has_data: hello.cluster != ClusterId(0),
            is_joining: hello.initial_members.len() == 1,
            former: hello.life.former,
            has_answered,
            since,
            seen: now,
        });
        true
    }
}
