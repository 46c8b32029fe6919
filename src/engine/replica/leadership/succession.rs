//! The one judgement of who should lead.
//!
//! A leader gives each voter a *rank*. Every hand-over without a named target goes to the best one, whether the leader
//! stops, is asked to, or leaves for its disk. A rank compares these points, and the first difference decides:
//!
//! 1. Whether the node is in read-only mode, if the leader is (C-314).
//! 2. Whether clients reach the node.
//! 3. Its disk (see `states`), and then any slowness.
//! 4. The number of running voters that it would cut off.
//! 5. Its priority.
//!
//! Between successors of equal rank, the longer log wins. An operator may name any voter that is eligible.
//!
//! The leader also ranks itself, and a voter that outranks it is a [`Contender`]. `yielding` hands over when that has
//! lasted. The leader's own rank leaves out point 3, because slowness often follows the load, and so the role. A node
//! that is slow only as a leader would otherwise get the role back every ten seconds. Slowness therefore bars a
//! contender, but never makes one: only `slow_leader` unseats a leader for that. It can make a hand-over urgent,
//! though, because a cut link may leave the leader no majority that avoids a slow or full disk. If such a link makes
//! each commit wait for a voter anyway, that voter's slowness does not bar it from relieving the leader.
//!
//! For example, node 0 leads, and its link with node 1 is cut. Node 1 keeps asking node 2 for a PreVote, and node 2
//! reports that. The leader now knows of a running voter that it cuts off and node 2 would not, so node 2 is a
//! contender. If node 1 were dead or hung, nobody would hear from it, and the ranks would be equal.

use std::cmp::Reverse;

use base::time::{Span, Time};
use protocol::NodeId;
use protocol::fitness::{FitnessReport, VoterLinks};
use raft::{Progress, Raft};

use crate::limits;
use crate::replica::Settings;
use crate::replica::appender::Appender;
use crate::replica::published::{Obstacle, Slowness};
use crate::replica::states::{DiskState, MemberStates, lags_less_than, majority, voting_peers};

/// A follower that misses this many of 32 heartbeats answers only now and then. Jitter alone makes one miss a quarter
/// of them, if its round trip takes just as long as the interval.
const MISSED_HEARTBEATS_MAX: u32 = 12;

/// A leader's view of the voters at one moment. On any other node, it finds no successor.
pub(super) struct Succession<'a> {
    now: Time,
    raft: &'a Raft,
    states: &'a MemberStates,
    settings: &'a Settings,
    is_read_only: bool,
}

/// A voter that should lead instead of the present leader, with at least one reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Contender {
    pub(super) node: NodeId,
    /// The leader's fault that the voter does not have.
    pub(super) relieves: Option<LeaderFault>,
    /// The leader's fault is a cut link, and each write therefore needs a voter that delays or refuses it.
    pub(super) is_urgent: bool,
    pub(super) has_higher_priority: bool,
}

/// A fault for which a leader gives up its role, if another voter does not have it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaderFault {
    /// The leader is read-only, and a majority is writable.
    ReadOnly,
    Unreachable,
    CutLink,
}

/// How well a voter would serve as the leader. Less is better, and the fields are in the order of their weight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Fitness {
    /// The node is, or may be, read-only while the role belongs to a writable one, or the reverse.
    may_have_wrong_mode: bool,
    is_unreachable: bool,
    disk: DiskState,
    slowness: Option<Slowness>,
    cut_off: usize,
}

/// Less is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    fitness: Fitness,
    priority: Reverse<u8>,
}

impl<'a> Succession<'a> {
    pub(super) fn new(now: Time, appender: &'a Appender<'_>, settings: &'a Settings) -> Succession<'a> {
        let is_read_only = appender.rules.is_read_only();
        Succession { now, raft: appender.raft, states: appender.states, settings, is_read_only }
    }

    /// Whether a voter can take over at all, whatever its rank.
    pub(super) fn can_succeed(&self, peer: &Progress) -> bool {
        // A leader answers no request before it has applied the entries of earlier terms.
        let awaits_memory = self.states.report_of(peer.id).is_some_and(|report| report.awaits_memory);
        let is_eligible = self.states.is_eligible(self.now, self.raft, peer.id);
        peer.votes && is_eligible && self.states.has_capacity_to_lead(peer) && !awaits_memory
    }

    /// The voters to which the leader may hand over by itself, best first.
    pub(super) fn successors(&self) -> Vec<NodeId> {
        self.ranked(None).into_iter().map(|(_, peer)| peer.id).collect()
    }

    /// The voters that outrank the leader, best first. This allocates only if there are any.
    pub(super) fn contenders(&self) -> Vec<Contender> {
        // The entry that seals the read-only mode needs a leader that stays.
        if self.must_stay_read_only() {
            return Vec::new();
        }
        let own = self.own_rank();
        let contender = |(rank, peer): (Rank, &Progress)| {
            let rank = self.beside_leader(own, rank, peer);
            let relieves = fault_beside(own.fitness, rank.fitness);
            let is_urgent = relieves == Some(LeaderFault::CutLink) && self.is_cut_proven() && !self.has_fast_majority();
            Contender { node: peer.id, relieves, is_urgent, has_higher_priority: rank.priority < own.priority }
        };
        self.ranked(Some(own)).into_iter().map(contender).collect()
    }

    /// The connected voters of higher priority that are no contenders, each with the reason.
    pub(super) fn obstacles(&self) -> impl Iterator<Item = (NodeId, Obstacle)> {
        let priority = self.report_of(self.settings.id).priority;
        let preferred = voting_peers(self.raft).filter(move |peer| self.report_of(peer.id).priority > priority);
        preferred.filter_map(|peer| Some((peer.id, self.obstacle(peer)?)))
    }

    fn obstacle(&self, peer: &Progress) -> Option<Obstacle> {
        if self.must_stay_read_only() {
            return Some(Obstacle::LeaderReadOnly);
        }
        if self.report_of(peer.id).is_frozen {
            return Some(Obstacle::ReadOnly);
        }
        let Some(rank) = self.rank(peer) else { return Some(Obstacle::Impaired) };
        let own_rank = self.own_rank();
        let fitness = self.beside_leader(own_rank, rank, peer).fitness;
        let own = own_rank.fitness;
        if fitness <= own {
            None
        } else if fitness.is_unreachable && !own.is_unreachable {
            Some(Obstacle::Unreachable)
        } else if fitness.disk != DiskState::Normal {
            Some(Obstacle::Impaired)
        } else if let Some(slowness) = fitness.slowness {
            Some(Obstacle::Slow(slowness))
        } else {
            Some(Obstacle::CutLink(self.cut_off_by(peer.id).next()))
        }
    }

    /// The successors, best first. With `to_beat`, which is the leader's rank, only those that have a better one.
    fn ranked(&self, to_beat: Option<Rank>) -> Vec<(Rank, &Progress)> {
        let mut ranked = Vec::new();
        for peer in voting_peers(self.raft) {
            let Some(rank) = self.rank(peer) else { continue };
            if to_beat.is_none_or(|own| self.beside_leader(own, rank, peer) < own) {
                ranked.push((rank, peer));
            }
        }
        ranked.sort_by_key(|(rank, peer)| (*rank, Reverse(peer.matched), peer.id));
        ranked
    }

    /// Returns `None` for a voter to which this leader never hands over by itself. While the role must stay read-only,
    /// that is a writable voter, and otherwise a read-only one. One without a report is still better than an election.
    fn rank(&self, peer: &Progress) -> Option<Rank> {
        let report = self.report_of(peer.id);
        let has_wrong_mode = if self.must_stay_read_only() { self.is_writable(peer.id) } else { report.is_frozen };
        if has_wrong_mode || !self.can_succeed(peer) {
            return None;
        }
        let disk = self.states.disk_of(self.now, self.raft, peer.id)?;
        let slowness = self.slowness(peer);
        let fitness = if self.has_reported(peer.id) {
            let cut_off = self.cut_off_by(peer.id).count();
            Fitness { may_have_wrong_mode: false, is_unreachable: report.is_unreachable, disk, slowness, cut_off }
        } else {
            // A voter that has not reported yet is taken to share the leader's faults.
            Fitness { may_have_wrong_mode: self.is_read_only, disk, slowness, ..self.own_rank().fitness }
        };
        Some(Rank { fitness, priority: Reverse(report.priority) })
    }

    /// A voter's rank as it is compared with the leader's `own`. Among the voters, its slowness still counts.
    fn beside_leader(&self, own: Rank, mut rank: Rank, peer: &Progress) -> Rank {
        let reaches_more = rank.fitness.cut_off < own.fitness.cut_off;
        if reaches_more && self.is_in_every_quorum(peer) {
            rank.fitness.slowness = None;
            if rank.fitness.disk == DiskState::Stalled {
                rank.fitness.disk = DiskState::Normal;
            }
        }
        rank
    }

    /// Whether the leader and the other voters that are in contact are no majority without this one.
    fn is_in_every_quorum(&self, peer: &Progress) -> bool {
        let others = voting_peers(self.raft).filter(|other| other.id != peer.id && self.is_in_contact(other));
        1 + others.count() < majority(self.raft)
    }

    fn own_rank(&self) -> Rank {
        let report = self.report_of(self.settings.id);
        let fitness = Fitness {
            may_have_wrong_mode: self.is_read_only && !self.must_stay_read_only(),
            is_unreachable: report.is_unreachable,
            disk: DiskState::Normal,
            slowness: None,
            cut_off: self.cut_off_by(self.settings.id).count(),
        };
        Rank { fitness, priority: Reverse(report.priority) }
    }

    /// Whether a voter that the leader cuts off has been silent for an election timeout, and has called only others. A
    /// call that has arrived here too is from before the silence, so that voter may have hung since.
    fn is_cut_proven(&self) -> bool {
        let mut cut_off = self.cut_off_by(self.settings.id).filter_map(|voter| self.raft.peer(voter));
        cut_off.any(|peer| self.states.is_silent(self.now, peer) && !self.states.has_called(self.now, peer.id))
    }

    /// Whether a majority of the voters stores the leader's writes without delay.
    fn has_fast_majority(&self) -> bool {
        let has_normal_disk = |node| self.states.disk_of(self.now, self.raft, node) == Some(DiskState::Normal);
        let is_fast = |peer: &&Progress| has_normal_disk(peer.id) && self.slowness(peer).is_none();
        let is_own_fast = has_normal_disk(self.settings.id) && !self.report_of(self.settings.id).was_last_sync_slow;
        voting_peers(self.raft).filter(is_fast).count() + usize::from(is_own_fast) >= majority(self.raft)
    }

    /// Pauses that are shorter than two heartbeat intervals are not noticed.
    fn slowness(&self, peer: &Progress) -> Option<Slowness> {
        let tuning = &self.settings.tuning;
        let present_pause = tuning.heartbeat.times(peer.pauses.missed_in_a_row().into());
        let pauses_often = peer.pauses.missed_lately() >= MISSED_HEARTBEATS_MAX;
        if self.report_of(peer.id).was_last_sync_slow {
            Some(Slowness::Disk)
        } else if present_pause >= Span::millis(limits::SLOW_MS) || pauses_often {
            Some(Slowness::Pauses)
        } else if !lags_less_than(tuning.election_timeout_min, self.now, self.raft, peer) {
            Some(Slowness::Lags)
        } else {
            None
        }
    }

    /// The voters that are known to run, and that `candidate` would not reach as the leader.
    fn cut_off_by(&self, candidate: NodeId) -> impl Iterator<Item = NodeId> {
        let voters = self.raft.configuration().voters.iter().map(|voter| voter.id).enumerate();
        let others = voters.filter(move |(_, voter)| *voter != candidate);
        others.filter(move |(position, voter)| self.would_cut_off(candidate, *position, *voter)).map(|(_, voter)| voter)
    }

    /// Reports name a `voter` by its `position` in the configuration.
    fn would_cut_off(&self, candidate: NodeId, position: usize, voter: NodeId) -> bool {
        let links = if candidate == self.settings.id { VoterLinks::default() } else { self.report_of(candidate).links };
        let peer = self.raft.peer(voter);
        let is_served = voter == self.settings.id || peer.is_some_and(|peer| self.is_in_contact(peer));
        if is_served {
            return links.unconnected.contains(position);
        }
        // A voter with another history would refuse the candidate too (C-284).
        if peer.is_some_and(|peer| peer.has_refuted) {
            return false;
        }
        // This leader does not hear the voter. An open connection with a peer proves little, because a hung node keeps
        // it, and each leader would then yield to the other. The voter runs if it calls any peer, and only that peer
        // reaches it.
        let is_running = voting_peers(self.raft).any(|peer| self.report_of(peer.id).links.calling.contains(position));
        is_running && !links.calling.contains(position)
    }

    /// Whether the role must stay with a read-only node. A writable minority may run on copies from before that mode
    /// began, and would accept writes that the sealed state lacks (C-314).
    fn must_stay_read_only(&self) -> bool {
        let writable = voting_peers(self.raft).filter(|peer| self.is_writable(peer.id) && self.is_in_contact(peer));
        self.is_read_only && writable.count() < majority(self.raft)
    }

    /// Whether the member has reported, on its present connection, that it is not read-only.
    fn is_writable(&self, member: NodeId) -> bool {
        self.has_reported(member) && !self.report_of(member).is_frozen
    }

    fn has_reported(&self, member: NodeId) -> bool {
        self.states.report_of(member).is_some_and(|report| report.fitness.is_some())
    }

    fn report_of(&self, member: NodeId) -> FitnessReport {
        self.states.fitness_report_of(member)
    }

    fn is_in_contact(&self, peer: &Progress) -> bool {
        self.states.is_in_contact(self.now, self.raft, peer)
    }
}

/// The fault that makes the leader less fit than the other voter, if it is.
fn fault_beside(leader: Fitness, other: Fitness) -> Option<LeaderFault> {
    if other >= leader {
        None
    } else if other.may_have_wrong_mode != leader.may_have_wrong_mode {
        Some(LeaderFault::ReadOnly)
    } else if other.is_unreachable != leader.is_unreachable {
        Some(LeaderFault::Unreachable)
    } else {
        Some(LeaderFault::CutLink)
    }
}
