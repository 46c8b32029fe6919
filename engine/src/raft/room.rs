//! Room for entries, as consensus sees it (C-41): followers say what they still have, a leader takes no more than a majority
//! can, and leaves the lead to others that have more.

use std::cmp::Reverse;

use protocol::message::Room;

use super::progress::Progress;
use super::{quorum, Raft, Role};
use crate::time::{Span, Time};

/// What this node has room for, and a leader's majority.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rooms {
    pub(super) own: Room,
    /// As of the last time that messages were derived.
    pub(super) majority: Room,
    /// Since when a majority without this node has more; none = it has not.
    others_have_more: Option<Time>,
}

impl Rooms {
    pub(super) const ENOUGH: Rooms = Rooms { own: Room::Enough, majority: Room::Enough, others_have_more: None };
}

impl Raft {
    /// What this node has room for, by its disk and its memory.
    pub fn set_room(&mut self, room: Room) {
        self.rooms.own = room;
    }

    /// What may be proposed here: on a leader no more than it has room for itself, nor than a majority has. One that is about to
    /// yield lives on its reserve until then, so that clients notice little.
    pub fn room(&self) -> Room {
        let Rooms { own, majority, others_have_more, .. } = self.rooms;
        match self.is_leader() {
            true if others_have_more.is_some() && own == Room::NoGrowth => majority,
            true => own.max(majority),
            false => own,
        }
    }

    /// Leader: looks what a majority has room for. Who is silent has none.
    pub(super) fn look_at_rooms(&mut self, now: Time) {
        let Role::Leader(leader) = &self.role else { return };
        let (own, patience) = (self.rooms.own, self.settings.tuning.election_timeout_min);
        let rooms = leader.voters().map(|peer| Reverse(peer.room_at(now, patience)));
        let majority = quorum::committed_with(Reverse(own), rooms).0;
        let has_more = |peer: &&Progress| peer.room.is_some() && peer.room_at(now, patience) < own;
        let more = leader.voters().filter(has_more).count();
        let others_have_more = (more >= self.majority()).then(|| self.rooms.others_have_more.unwrap_or(now));
        self.rooms = Rooms { own, majority, others_have_more };
    }

    /// Leader: others could take what this node cannot, and have said so for a while: where all find room again, this node may be
    /// the last to see it. They are a majority without this node, so that whoever leads next has one, too.
    pub(super) fn should_yield(&self, now: Time) -> bool {
        let patience = self.settings.tuning.election_timeout_min.times(2);
        let is_due = self.rooms.others_have_more.is_some_and(|since| now.since(since) >= patience);
        is_due && self.has_committed_in_own_term()
    }
}

impl Progress {
    /// What it has room for; everything, if it has not been asked yet.
    fn room_at(&self, now: Time, patience: Span) -> Room {
        match now.since(self.heard) < patience {
            true => self.room.unwrap_or_default(),
            false => Room::None,
        }
    }

    /// Whether it can take what the leader can, and at least removals.
    pub(super) fn is_no_fuller_than(&self, leader: Room) -> bool {
        self.room.unwrap_or_default() <= leader.min(Room::Removals)
    }

    /// A follower whose log has no room is not needed while a majority has some. It is sent no entries then, so that its votes
    /// need not wait behind what its disk cannot take.
    pub(super) fn is_spared(&self, majority: Room) -> bool {
        self.room == Some(Room::None) && majority != Room::None
    }
}
