//! The list of nodes that are not members with their current data directories, but could be admitted (C-32, C-33,
//! C-131).

use base::limits::MEMBERS_MAX;
use base::time::Time;
use protocol::format::Hello;
use protocol::{ClusterId, NodeId};

use super::hello::{Caller, is_known_by_url};
use super::{Formation, NEW};
use crate::limits::ADDRESS_BYTES_MAX;
use crate::replica::published::Waiting;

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
        let has_place = hello.advertised().is_some_and(|said| self.has_place(said.id, &said.peer_address));
        has_place && self.must_answer(hello) && self.list_as_waiting(now, hello, true)
    }

    /// Lists a node whose HELLO alone can get it admitted. Returns whether it was listed.
    pub(super) fn note_waiting(&mut self, now: Time, hello: &Hello) -> bool {
        !self.must_answer(hello) && self.list_as_waiting(now, hello, false)
    }

    /// Adapts the list to a new configuration.
    pub(super) fn update_waiting(&mut self) {
        // A node may have become a member, or its place may have another address by now.
        let mut waiting = std::mem::take(&mut self.waiting);
        waiting.retain(|Waiting { member, has_answered, .. }| {
            let has_lost_place = *has_answered && !self.has_place(member.id, &member.peer_address);
            !self.configuration.names(member.id, member.incarnation) && !has_lost_place
        });
        self.waiting = waiting;
        // A connected node whose disk has left the configuration sends no new HELLO (C-33).
        for hello in Vec::from_iter(self.links.values().map(|link| link.hello.clone())) {
            if self.waiting.iter().all(|waiting| waiting.member.incarnation != hello.incarnation) {
                self.note_waiting(Time(0), &hello);
            }
        }
    }

    /// Whether the node's own word is not enough for its id, so that it must be found at its recorded address (C-130).
    pub(super) fn must_answer(&self, hello: &Hello) -> bool {
        let is_reserved = self.configuration.reservation(hello.node).is_some();
        hello.cluster == ClusterId(0) && (is_known_by_url(hello) || is_reserved)
    }

    /// Whether a member or a reservation has this id and this peer address.
    pub(super) fn has_place(&self, id: NodeId, address: &str) -> bool {
        self.places().iter().any(|place| place.id == id && place.peer_address == address)
    }

    /// Whether this node's cluster could admit the sender's disk. A restored founder is meant for a new one (C-42).
    fn could_admit(&self, hello: &Hello) -> bool {
        self.identity().is_some_and(|identity| [ClusterId(0), identity.cluster].contains(&hello.cluster))
            && hello.node != self.id
            && hello.feature_level >= protocol::PEER_LEVEL_MIN.max(self.configuration.level)
            && !self.configuration.names(hello.node, hello.incarnation)
            && !self.committed.has_removed(hello.node, hello.incarnation)
            && Caller::of(hello).is_some_and(|caller| !caller.is_restored)
    }

    /// Returns false if the sender could not be admitted, or if its HELLO lacks a valid disk id or addresses.
    fn list_as_waiting(&mut self, now: Time, hello: &Hello, has_answered: bool) -> bool {
        if !self.could_admit(hello) {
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
