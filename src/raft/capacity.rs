//! A node's *capacity* is the kinds of writes that its free disk space and memory still allow (C-41). Followers report theirs to the leader,
//! which accepts only writes that a majority can store. The leader steps down if a majority of the voters has more capacity than it has.

use std::cmp::Reverse;

use base::time::Time;
use protocol::Index;
use protocol::message::Capacity;

use super::progress::Progress;
use super::{Raft, Role, quorum};
use crate::limits;

/// The capacity of this node and, on a leader, of a majority.
#[derive(Clone, Copy, Debug)]
pub(super) struct Capacities {
    pub(super) own: Capacity,
    /// The same without the limits that would bind any other leader too.
    pub(super) own_alone: Capacity,
    /// The capacity of a majority, as of the last `ready`.
    pub(super) majority: Capacity,
    /// The same, with `own_alone` for this node.
    majority_alone: Capacity,
    /// Since when a majority of the voters has had more capacity than this node, or `None` if that is not the case.
    others_have_more: Option<Time>,
    /// No majority has answered for an election timeout with disks that work, so nothing is known about its capacity.
    is_cut_off: bool,
}

impl Capacities {
    pub(super) const ENOUGH: Capacities = Capacities {
        own: Capacity::Enough,
        own_alone: Capacity::Enough,
        majority: Capacity::Enough,
        majority_alone: Capacity::Enough,
        others_have_more: None,
        is_cut_off: false,
    };
}

/// Whether a follower with this capacity has no disk space for entries. On a full disk they would block the sync of its
/// next vote. Before that, they would take the space of the snapshot that compacts its log. A follower that only lacks
/// memory needs them, because they may free some.
pub fn lacks_space(capacity: Capacity, is_disk_short: bool) -> bool {
    capacity == Capacity::None || capacity == Capacity::Removals && is_disk_short
}

impl Raft {
    /// Sets this node's capacity, as determined by its free disk space and its settings.
    pub fn set_capacity(&mut self, capacity: Capacity) {
        self.capacities.own = capacity;
        self.capacities.own_alone = capacity;
    }

    /// Lowers the capacity that was just set, by a limit that would bind every leader, such as this node's memory (C-98).
    /// That is no reason to step down.
    pub fn limit_capacity_for_all(&mut self, capacity: Capacity) {
        self.capacities.own = self.capacities.own.lower(capacity);
    }

    /// The capacity for proposals on this node. On a leader, this is the lower of its own capacity and the majority's.
    /// A leader that is about to step down for lack of capacity refuses only what its successor would refuse.
    pub fn capacity(&self) -> Capacity {
        let Capacities { own, majority, others_have_more, is_cut_off, .. } = self.capacities;
        match self.is_leader() {
            // Clients do not retry a refusal for lack of space, and operators would look for a full disk.
            true if is_cut_off => own,
            true if others_have_more.is_some() => majority,
            true => own.lower(majority),
            false => own,
        }
    }

    /// Whether writes must wait until this leader has stepped down, because it has no reserve to store them in.
    #[inline]
    pub fn awaits_successor(&self) -> bool {
        let Capacities { own_alone, others_have_more, .. } = self.capacities;
        Capacity::NoGrowth.exceeds(own_alone) && others_have_more.is_some() && self.is_leader()
    }

    /// Leader: whether a majority restricts writes for its disks or its settings. A limit that would bind every leader
    /// does not count.
    pub fn is_restricted_by_majority(&self) -> bool {
        self.capacities.majority_alone != Capacity::Enough && !self.capacities.is_cut_off
    }

    /// Leader: a follower's capacity without the limits that bind all members.
    pub(super) fn capacity_alone(&self, peer: &Progress) -> Capacity {
        let Capacities { own, own_alone, .. } = self.capacities;
        let is_shared = |reported: &Capacity| own != own_alone && !own.exceeds(*reported);
        peer.capacity.filter(|reported| !is_shared(reported)).unwrap_or_default()
    }

    /// Leader: recomputes the capacity of a majority. A follower that is silent or whose disk hangs counts as having
    /// none, and one that has not reported yet is unrestricted.
    pub fn update_capacities(&mut self, now: Time) {
        let Role::Leader(leader) = &self.role else { return };
        let own = self.capacities.own;
        let timeout = self.settings.tuning.election_timeout_min;
        let is_storing = |peer: &Progress| now.since(peer.contacted) < timeout && !self.stalls.hung.contains(&peer.id);
        let capacity_of = |peer: &Progress| match is_storing(peer) {
            true => peer.capacity.unwrap_or_default(),
            false => Capacity::None,
        };
        // A quorum finds the greatest value that a majority has reached, and the greatest `Capacity` allows the least.
        let majority_with = |own: Capacity| {
            quorum::committed_with(Reverse(own), leader.voters().map(|peer| Reverse(capacity_of(peer)))).0
        };
        let majority = majority_with(own);
        let own_alone = self.capacities.own_alone;
        let majority_alone = if own_alone == own { majority } else { majority_with(own_alone) };
        let has_more = |peer: &&Progress| peer.capacity.is_some() && capacity_of(peer).exceeds(own_alone);
        let more = leader.voters().filter(has_more).count();
        let others_have_more = (more >= self.majority()).then(|| self.capacities.others_have_more.unwrap_or(now));
        let storing = leader.voters().filter(|peer| is_storing(peer)).count();
        let is_cut_off = storing + 1 < self.majority();
        self.capacities = Capacities { own, own_alone, majority, majority_alone, others_have_more, is_cut_off };
    }

    /// Leader: whether to stop sending entries to a follower that [`lacks_space`]. One that a majority needs takes them
    /// into its reserve, unless it has a backlog.
    pub(super) fn is_paused(&self, peer: &Progress) -> bool {
        let Some(capacity) = peer.capacity.filter(|capacity| *capacity != Capacity::Enough) else { return false };
        let is_disk_short = self.report_of(peer.id).is_some_and(|report| report.is_short_of_space);
        lacks_space(capacity, is_disk_short) && (self.capacities.majority.exceeds(capacity) || self.has_backlog(peer))
    }

    /// Leader: the bytes that may be in flight to a follower. They still arrive after it is paused, and so must fit
    /// into what is then left of its log's reserve, which is small on a small volume.
    pub(super) fn window_bytes(&self, peer: &Progress) -> usize {
        let tuning = &self.settings.tuning;
        let snapshot_max = self.report_of(peer.id).and_then(|report| report.snapshot_max).unwrap_or(u64::MAX);
        let of_volume = usize::try_from(snapshot_max / limits::PEER_INFLIGHT_SNAPSHOT_SHARE).unwrap_or(usize::MAX);
        of_volume.max(tuning.append_bytes_max).min(tuning.inflight_bytes_max)
    }

    /// The longest large command that the volumes of this node and of the connected members can take (C-262). Beside a
    /// window, it must fit into what is left of a log's reserve when its follower is paused.
    pub fn large_command_bytes_max(&self) -> u64 {
        let smallest = self.stalls.reports.iter().filter_map(|(_, report)| report.snapshot_max).min();
        smallest.unwrap_or(u64::MAX) / limits::PEER_INFLIGHT_SNAPSHOT_SHARE * 2
    }

    /// Leader: whether a follower lacks more committed entries than a whole window. They were accepted without regard
    /// to its space, so its reserve does not cover them, even if a majority now needs it.
    fn has_backlog(&self, peer: &Progress) -> bool {
        // An entry that has left the memory is followed by many others.
        let take = |left: usize, index| left.checked_sub(self.log.entry(Index(index))?.encoded_len());
        (peer.matched.next().0..=self.commit.0).try_fold(self.settings.tuning.inflight_bytes_max, take).is_none()
    }

    /// Whether a follower that has reached `index` has no space for further entries.
    pub fn has_paused_follower(&self, index: Index) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        leader.peers.iter().any(|peer| peer.matched >= index && self.is_paused(peer))
    }

    /// Leader: whether to step down because a majority of the voters has had more capacity than this node for two election timeouts. Those
    /// voters give the next leader a quorum. The delay avoids a needless election when all nodes regain capacity and this node notices last.
    pub(super) fn should_yield(&self, now: Time) -> bool {
        let timeout = self.settings.tuning.election_timeout_min.times(2);
        let is_due = self.capacities.others_have_more.is_some_and(|since| now.since(since) >= timeout);
        is_due && self.has_committed_in_own_term()
    }
}

impl Progress {
    /// Whether the follower has at least the leader's capacity, and can at least store deletions.
    pub(super) fn has_capacity_of(&self, leader: Capacity) -> bool {
        let own = self.capacity.unwrap_or_default();
        !leader.exceeds(own) && own != Capacity::None
    }
}
