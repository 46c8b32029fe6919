//! A node's *capacity* is the kinds of writes that its free disk space and memory still allow (C-41e). Followers report
//! theirs to the leader, which accepts only writes that a majority can store.
//!
//! Some limits would bind every leader, such as the memory of the smallest member (C-98). Those are *shared*, and are
//! no reason to prefer one member to another.

use std::cmp::Reverse;

use base::time::{Span, Time};
use protocol::message::Capacity;
use raft::{Progress, Raft, quorum};

use super::{MemberStates, majority, voting_peers};

/// The capacity of this node and, on a leader, of a majority as of the last batch.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Capacities {
    own: Capacity,
    /// The same without the shared limits.
    own_unshared: Capacity,
    majority: Capacity,
    /// The same, with `own_unshared` for this node.
    majority_unshared: Capacity,
    /// Since when a majority of the voters has had more capacity than this node, or `None` if that is not the case.
    others_have_more: Option<Time>,
    /// No majority has answered for an election timeout with disks that work, so nothing is known about its capacity.
    is_cut_off: bool,
}

impl Capacities {
    /// A member's capacity without the shared limits. Only a leader has a `peer`, and knows that of other members.
    pub(super) fn unshared(&self, is_own: bool, peer: Option<&Progress>) -> Capacity {
        if is_own {
            return self.own_unshared;
        }
        let reported = peer.and_then(|peer| peer.capacity).unwrap_or(Capacity::Enough);
        let is_shared = self.own != self.own_unshared && !self.own.exceeds(reported);
        if is_shared { Capacity::Enough } else { reported }
    }
}

impl MemberStates {
    /// Sets this node's capacity, as determined by its free disk space and its settings.
    pub fn set_capacity(&mut self, raft: &mut Raft, capacity: Capacity) {
        self.capacities.own = capacity;
        self.capacities.own_unshared = capacity;
        raft.set_capacity(self.capacities.own, self.capacities.majority);
    }

    /// Lowers the capacity that was just set, by a shared limit.
    pub fn share_limit(&mut self, raft: &mut Raft, capacity: Capacity) {
        self.capacities.own = self.capacities.own.lower(capacity);
        raft.set_capacity(self.capacities.own, self.capacities.majority);
    }

    /// The capacity for proposals on this node. On a leader, this is the lower of its own capacity and the majority's.
    #[inline]
    pub fn capacity(&self, raft: &Raft) -> Capacity {
        let Capacities { own, majority, others_have_more, is_cut_off, .. } = self.capacities;
        // Clients do not retry a refusal for lack of space, and operators would look for a full disk.
        if !raft.is_leader() || is_cut_off {
            return own;
        }
        // A leader that is about to step down for lack of capacity refuses only what its successor would refuse.
        if others_have_more.is_some() {
            return majority;
        }
        own.lower(majority)
    }

    /// Whether writes must wait until this leader has stepped down, because it has no reserve to store them in.
    #[inline]
    pub fn awaits_successor(&self, raft: &Raft) -> bool {
        let Capacities { own_unshared, others_have_more, .. } = self.capacities;
        Capacity::NoGrowth.exceeds(own_unshared) && others_have_more.is_some() && raft.is_leader()
    }

    /// Leader: for how long a majority of the voters has had more capacity than this node.
    #[inline]
    pub fn time_with_less_capacity(&self, now: Time) -> Span {
        self.capacities.others_have_more.map_or(Span::ZERO, |since| now.since(since))
    }

    /// Leader: whether a majority restricts writes for its disks or its settings. A shared limit does not count.
    pub fn is_restricted_by_majority(&self) -> bool {
        self.capacities.majority_unshared != Capacity::Enough && !self.capacities.is_cut_off
    }

    /// Leader: whether the follower has at least this node's capacity, and can at least store deletions.
    pub fn has_capacity_to_lead(&self, peer: &Progress) -> bool {
        let capacity = peer.capacity.unwrap_or(Capacity::Enough);
        !self.capacities.own.exceeds(capacity) && capacity != Capacity::None
    }

    /// Leader: recomputes the capacity of a majority. A follower that is silent or whose disk hangs counts as having
    /// none, and one that has not reported yet is unrestricted.
    pub fn update_capacities(&mut self, now: Time, raft: &mut Raft) {
        if !raft.is_leader() {
            return;
        }
        let Capacities { own, own_unshared, others_have_more, .. } = self.capacities;
        let is_storing = |peer: &Progress| !self.is_silent(now, peer) && !self.hung.contains(&peer.id);
        let capacity_of = |peer: &Progress| {
            if is_storing(peer) { peer.capacity.unwrap_or(Capacity::Enough) } else { Capacity::None }
        };
        // A quorum finds the greatest value that a majority has reached, and the greatest `Capacity` allows the least.
        let of_majority = |own: Capacity| {
            quorum::reached_by_majority_with(Reverse(own), voting_peers(raft).map(|peer| Reverse(capacity_of(peer)))).0
        };
        let with_own = of_majority(own);
        let has_more = |peer: &&Progress| peer.capacity.is_some() && capacity_of(peer).exceeds(own_unshared);
        let do_others_have_more = voting_peers(raft).filter(has_more).count() >= majority(raft);
        let storing = 1 + voting_peers(raft).filter(|peer| is_storing(peer)).count();
        self.capacities = Capacities {
            own,
            own_unshared,
            majority: with_own,
            majority_unshared: if own_unshared == own { with_own } else { of_majority(own_unshared) },
            others_have_more: if do_others_have_more { others_have_more.or(Some(now)) } else { None },
            is_cut_off: storing < majority(raft),
        };
        raft.set_capacity(own, with_own);
    }

    /// The largest snapshot that fits on the disks of a majority of the voters, if that is limited. A voter that is not
    /// connected has space for none.
    pub fn snapshot_max_of_majority(&self, raft: &Raft) -> Option<u64> {
        let mut sizes = [None; base::limits::MEMBERS_MAX];
        let voters = &raft.configuration().voters;
        for (size, voter) in sizes.iter_mut().zip(voters) {
            *size = self.report_of(voter.id).map(|report| report.snapshot_max_now.unwrap_or(u64::MAX));
        }
        quorum::reached_by_majority(&mut sizes[..voters.len()]).filter(|bytes| *bytes != u64::MAX)
    }

    /// The longest large command that the volumes of this node and of the connected members can take (C-262). Beside a
    /// window, it must fit into what is left of a log's reserve when its follower is paused.
    pub fn large_command_bytes_max(&self) -> u64 {
        let smallest = self.reports.iter().filter_map(|(_, report)| report.snapshot_max).min();
        smallest.unwrap_or(u64::MAX) / raft::limits::PEER_INFLIGHT_SNAPSHOT_SHARE * 2
    }
}
