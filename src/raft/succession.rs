//! The one judgement of who should lead (C-313). Elections know nothing of it, so safety depends on none of this.
//!
//! A leader gives each voter a *rank*. Every hand-over without a named target goes to the best one, whether the leader
//! stops, is asked to, or leaves for its disk. A rank compares these points, and the first difference decides:
//!
//! 1. The side of a freeze (C-314).
//! 2. Whether clients reach the node.
//! 3. Its disk (see `fitness`), and then any slowness.
//! 4. The number of running voters that it would cut off.
//! 5. Its priority.
//!
//! Between successors of equal rank, the longer log wins.
//!
//! The leader also ranks itself, and a voter that outranks it has a [`Claim`]. The replica hands over when a claim has
//! lasted. The leader's own rank leaves out point 3, because slowness often follows the load, and so the role. Slowness
//! therefore bars a claim, but never causes one: only `slow_leader` unseats a leader for that. It can make a claim
//! urgent, though, because a cut link may leave the leader no majority that avoids a slow or full disk.
//!
//! For example, node 0 leads, and its link with node 1 is cut. Node 1 keeps asking node 2 for a PreVote, and node 2
//! reports that. The leader now knows of a running voter that it cuts off and node 2 would not, so node 2 has a claim.
//! If node 1 were dead or hung, nobody would hear from it, and the ranks would be equal.

use std::cmp::Reverse;

use base::time::Time;
use protocol::NodeId;
use protocol::format::Member;
use protocol::suitability::{Reach, Suitability, VoterSet};

use super::fitness::{Disk, Fitness};
use super::progress::Progress;
use super::{Raft, Role};

const _: () = assert!(base::limits::MEMBERS_MAX <= VoterSet::CAPACITY);

/// A voter without a leader repeats its PreVote within three election timeouts. One more allows for delays.
const CALLING_TIMEOUTS: u64 = 4;

#[derive(Clone, Debug, Default)]
pub(super) struct Succession {
    /// When each voter last asked this node for a PreVote.
    callers: Vec<(NodeId, Time)>,
}

/// The reasons why a voter should lead instead of the present leader. At least one of them is given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    pub node: NodeId,
    /// The leader's fault that the voter does not have.
    pub relieves: Option<LeaderFault>,
    /// The leader's fault is a cut link, and each write therefore needs a voter that delays or refuses it.
    pub is_urgent: bool,
    pub has_higher_priority: bool,
}

/// A fault for which a leader gives up its role, if another voter does not have it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderFault {
    /// The leader is frozen, and a majority is thawed.
    Frozen,
    Unreachable,
    CutLink,
}

/// The reason why a voter of higher priority has no claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The leader is frozen, and no majority is thawed.
    LeaderFrozen,
    Frozen,
    /// The voter is absent or behind, or has a problem with its disk or its memory (C-175).
    Impaired,
    Unreachable,
    Slow(Slowness),
    /// The voter would cut off a running one, which is named unless the voter has not reported yet.
    CutLink(Option<NodeId>),
}

/// The ways in which a voter that carries writes would still be a slow leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Slowness {
    Disk,
    /// The voter leaves heartbeats unanswered, because it hangs or seldom runs, or because its link loses packets.
    Pauses,
    /// The voter is so far behind that a transfer would time out.
    Lags,
}

/// How well a voter would serve as the leader. Less is better, and the fields are in the order of their weight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Service {
    /// The node is, or may be, on the other side of a freeze than the one to which the role belongs.
    may_be_across_freeze: bool,
    is_unreachable: bool,
    disk: Disk,
    slowness: Option<Slowness>,
    cut_off: usize,
}

/// Less is better.
type Rank = (Service, Reverse<u8>);

impl Raft {
    /// The report of this node or of a connected member, or the default before its first one.
    pub fn suitability_of(&self, member: NodeId) -> Suitability {
        self.reported_suitability(member).unwrap_or_default()
    }

    fn reported_suitability(&self, member: NodeId) -> Option<Suitability> {
        self.report_of(member)?.suitability
    }

    /// This node's links with the other voters, for its report. Raft's own `links` would not do: they lack a peer that
    /// has connected before the cluster formed until it sends something, which one follower never does to another.
    pub fn reach(&self, now: Time, is_connected: impl Fn(&Member) -> bool) -> Reach {
        Reach {
            unconnected: self.voters_where(|voter| voter.id != self.settings.id && !is_connected(voter)),
            calling: self.voters_where(|voter| is_connected(voter) && self.has_called(now, voter.id)),
        }
    }

    fn has_called(&self, now: Time, voter: NodeId) -> bool {
        let window = self.settings.tuning.election_timeout_min.times(CALLING_TIMEOUTS);
        self.succession.callers.iter().any(|(id, at)| *id == voter && now.since(*at) < window)
    }

    /// Records a member's PreVote, which shows that it runs and has no leader.
    pub(super) fn note_caller(&mut self, now: Time, from: NodeId) {
        let mut callers = std::mem::take(&mut self.succession.callers);
        callers.retain(|(id, _)| *id != from && self.configuration().is_voter(*id));
        callers.push((from, now));
        self.succession.callers = callers;
    }

    /// Leader: whether a voter can take over at all. An operator may name any such voter, whatever its rank.
    pub fn can_succeed(&self, now: Time, voter: NodeId) -> bool {
        let Some(peer) = self.progress_of(voter).filter(|peer| peer.votes) else { return false };
        // A leader answers no request before it has applied the entries of earlier terms.
        let awaits_memory = self.report_of(voter).is_some_and(|report| report.awaits_memory);
        !self.is_sidelined(now, voter) && peer.has_capacity_of(self.capacities.own) && !awaits_memory
    }

    /// Leader: the voters to which it may hand over by itself, best first.
    pub fn successors(&self, now: Time) -> impl Iterator<Item = NodeId> {
        self.ranked(now, |_| true).into_iter().map(|(_, id)| id)
    }

    /// Leader: the claims of the voters that outrank it, best first. It allocates only if there are any.
    pub fn claims(&self, now: Time) -> impl Iterator<Item = Claim> + '_ {
        let own @ (service, priority) = self.own_rank(now);
        // The seal of a freeze needs a leader that stays.
        let may_move = !self.stays_frozen(now);
        self.ranked(now, |rank| may_move && *rank < own).into_iter().map(move |((other, other_priority), node)| {
            let relieves = match () {
                _ if other >= service => None,
                _ if other.may_be_across_freeze != service.may_be_across_freeze => Some(LeaderFault::Frozen),
                _ if other.is_unreachable != service.is_unreachable => Some(LeaderFault::Unreachable),
                _ => Some(LeaderFault::CutLink),
            };
            let is_urgent =
                relieves == Some(LeaderFault::CutLink) && self.is_cut_proven(now) && !self.has_prompt_majority(now);
            Claim { node, relieves, is_urgent, has_higher_priority: other_priority < priority }
        })
    }

    /// Leader: the connected voters of higher priority that have no claim, each with the reason.
    pub fn obstacles(&self, now: Time) -> impl Iterator<Item = (NodeId, Obstacle)> + '_ {
        let priority = self.suitability_of(self.settings.id).priority;
        let preferred = self.voting_peers().filter(move |peer| self.suitability_of(peer.id).priority > priority);
        preferred.filter_map(move |peer| Some((peer.id, self.obstacle(now, peer)?)))
    }

    fn obstacle(&self, now: Time, peer: &Progress) -> Option<Obstacle> {
        if self.stays_frozen(now) {
            return Some(Obstacle::LeaderFrozen);
        }
        if self.suitability_of(peer.id).is_frozen {
            return Some(Obstacle::Frozen);
        }
        let Some((service, _)) = self.rank(now, peer) else { return Some(Obstacle::Impaired) };
        let (own, _) = self.own_rank(now);
        Some(match service {
            _ if service <= own => return None,
            _ if service.is_unreachable && !own.is_unreachable => Obstacle::Unreachable,
            _ if service.disk != Disk::Sound => Obstacle::Impaired,
            Service { slowness: Some(slowness), .. } => Obstacle::Slow(slowness),
            _ => Obstacle::CutLink(self.cut_off_by(now, peer.id).next()),
        })
    }

    /// The successors with a wanted rank, best first. The longer log decides between equal ranks.
    fn ranked(&self, now: Time, is_wanted: impl Fn(&Rank) -> bool) -> Vec<(Rank, NodeId)> {
        let with_rank = |peer: &Progress| Some((self.rank(now, peer).filter(&is_wanted)?, peer.id));
        let mut ranked = Vec::from_iter(self.voting_peers().filter_map(with_rank));
        ranked.sort_by_key(|(rank, id)| (*rank, Reverse(self.progress_of(*id).map(|peer| peer.matched)), *id));
        ranked
    }

    /// Returns `None` for a voter to which this leader never hands over by itself. While the role must stay frozen,
    /// that is a thawed voter, and otherwise a frozen one. A silent one is still better than an election.
    fn rank(&self, now: Time, peer: &Progress) -> Option<Rank> {
        let report = self.suitability_of(peer.id);
        let is_across_freeze = if self.stays_frozen(now) { self.is_thawed(peer.id) } else { report.is_frozen };
        if is_across_freeze || !self.can_succeed(now, peer.id) {
            return None;
        }
        let Fitness { disk, .. } = self.fitness(now, peer.id)?;
        let slowness = self.slowness(now, peer, &report);
        let service = match self.reported_suitability(peer.id) {
            Some(_) => Service {
                may_be_across_freeze: false,
                is_unreachable: report.is_unreachable,
                disk,
                slowness,
                cut_off: self.cut_off_by(now, peer.id).count(),
            },
            // A voter that has not reported yet is taken to share the leader's faults.
            None => Service { may_be_across_freeze: self.is_frozen, disk, slowness, ..self.own_rank(now).0 },
        };
        Some((service, Reverse(report.priority)))
    }

    fn own_rank(&self, now: Time) -> Rank {
        let report = self.suitability_of(self.settings.id);
        let service = Service {
            may_be_across_freeze: self.is_frozen && !self.stays_frozen(now),
            is_unreachable: report.is_unreachable,
            disk: Disk::Sound,
            slowness: None,
            cut_off: self.cut_off_by(now, self.settings.id).count(),
        };
        (service, Reverse(report.priority))
    }

    /// Leader: whether a voter that it cuts off has been silent for an election timeout, and has called only others.
    /// A call that has arrived here too is from before the silence, so that voter may have hung since.
    fn is_cut_proven(&self, now: Time) -> bool {
        let is_silent = |peer: &Progress| now.since(peer.contacted) >= self.settings.tuning.election_timeout_min;
        let mut cut_off = self.cut_off_by(now, self.settings.id);
        cut_off.any(|voter| self.progress_of(voter).is_some_and(is_silent) && !self.has_called(now, voter))
    }

    /// Leader: whether a majority of the voters stores its writes without delay.
    fn has_prompt_majority(&self, now: Time) -> bool {
        let is_sound = |id| self.fitness(now, id).is_some_and(|fitness| fitness.disk == Disk::Sound);
        let is_prompt =
            |peer: &&Progress| is_sound(peer.id) && self.slowness(now, peer, &self.suitability_of(peer.id)).is_none();
        let is_own_prompt = is_sound(self.settings.id) && !self.suitability_of(self.settings.id).has_slow_disk;
        self.voting_peers().filter(is_prompt).count() + usize::from(is_own_prompt) >= self.majority()
    }

    fn slowness(&self, now: Time, peer: &Progress, report: &Suitability) -> Option<Slowness> {
        let timeout = self.settings.tuning.election_timeout_min;
        if report.has_slow_disk {
            Some(Slowness::Disk)
        } else if peer.pauses.would_delay(self.settings.tuning.heartbeat) {
            Some(Slowness::Pauses)
        } else {
            (!self.is_current_within(now, peer, timeout)).then_some(Slowness::Lags)
        }
    }

    /// The voters that are known to run, and that `candidate` would not reach as the leader. An open connection
    /// proves little, because a hung node keeps it. A voter that this leader does not hear must therefore be calling.
    fn cut_off_by(&self, now: Time, candidate: NodeId) -> impl Iterator<Item = NodeId> + '_ {
        let reach_of =
            |member| if member == self.settings.id { Reach::default() } else { self.suitability_of(member).reach };
        let Reach { unconnected, calling } = reach_of(candidate);
        let is_cut_off = move |position, voter| {
            // This leader serves the voter, so the candidate cuts it off if it has no connection with it.
            if voter == self.settings.id || self.is_in_contact(now, voter) {
                return unconnected.contains(position);
            }
            // A voter with another history would refuse the candidate too (C-284).
            if self.progress_of(voter).is_some_and(|peer| peer.has_refuted) {
                return false;
            }
            // This leader does not hear the voter. It runs if it calls any peer, and only that peer reaches it.
            let is_running = self.voting_peers().any(|peer| reach_of(peer.id).calling.contains(position));
            is_running && !calling.contains(position)
        };
        let voters = self.configuration().voters.iter().map(|voter| voter.id).enumerate();
        voters.filter(move |(position, id)| *id != candidate && is_cut_off(*position, *id)).map(|(_, id)| id)
    }

    /// Whether the role must stay with a frozen node. A thawed minority may run on copies from before the freeze, and
    /// would accept writes that the snapshot for etcd lacks (C-314).
    fn stays_frozen(&self, now: Time) -> bool {
        let thawed = self.voting_peers().filter(|peer| self.is_thawed(peer.id) && self.is_in_contact(now, peer.id));
        self.is_frozen && thawed.count() < self.majority()
    }

    fn is_thawed(&self, member: NodeId) -> bool {
        self.reported_suitability(member).is_some_and(|report| !report.is_frozen)
    }

    fn voters_where(&self, is_in: impl Fn(&Member) -> bool) -> VoterSet {
        let voters = self.configuration().voters.iter().enumerate();
        voters.filter(|(_, voter)| is_in(voter)).map(|(position, _)| position).collect()
    }

    fn voting_peers(&self) -> impl Iterator<Item = &Progress> {
        let peers = match &self.role {
            Role::Leader(leader) => leader.peers.as_slice(),
            _ => &[],
        };
        peers.iter().filter(|peer| peer.votes)
    }
}
