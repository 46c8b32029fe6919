//! The one judgement of whether a member can carry writes (C-175). Safety depends on none of this.
//!
//! Each node reports the state of its own disk, and whether it stops. A leader adds what replication shows, which also
//! covers members that report nothing. Two of the glossary's states follow from that:
//!
//! | the member | is *impaired* | is *eligible* |
//! |---|---|---|
//! | is not connected, is silent, or stops | yes | no |
//! | needs a snapshot, lags for long, or is stalled and fails reads | yes | no |
//! | has a disk that is stalled, short of capacity, or hung | yes | unless a majority of the voters has better disks |
//! | waits for memory to apply entries | yes | the same, but it is never a successor |
//!
//! The count of tolerated failures relies on no impaired member. Only an eligible member is made the leader, is
//! promoted, or counts in a change of members, so no such step makes writes slower or refuses more of them. Disks are
//! compared, because avoiding them all would turn a slow or a full cluster into one that cannot be repaired.
//! `leadership` builds on this judgement to rank the voters that could lead.

mod capacity;
mod links;

use base::time::{Span, Time};
use protocol::NodeId;
use protocol::configuration::Configuration;
use protocol::disk::DiskReport;
use protocol::fitness::FitnessReport;
use protocol::format::Member;
use protocol::message::Capacity;
use raft::{PeerVolume, Progress, Raft, quorum};

use self::capacity::Capacities;
use self::links::Call;
use super::Settings;
use crate::limits;

/// A write that needed a follower with this lag would outlast its client's timeout.
const LAG_MAX: Span = Span::millis(limits::SYNC_HUNG_MS);

/// This node's knowledge of the members, itself included. Raft's progress of each peer completes it.
#[derive(Debug)]
pub struct MemberStates {
    own: NodeId,
    election_timeout: Span,
    /// The reports of this node and of the connected members, as of the last review.
    reports: Vec<(NodeId, DiskReport)>,
    /// The members whose disks hang while a majority's do not. They still answer, but their free space is of no use.
    hung: Vec<NodeId>,
    /// The last PreVote of each voter.
    calls: Vec<Call>,
    capacities: Capacities,
}

/// The ability of a member that is present to carry writes.
#[derive(Clone, Copy, Debug)]
struct Health {
    disk: DiskState,
    keeps_up: bool,
}

/// The state of a disk, ordered by the harm to writes that need it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskState {
    Normal,
    Stalled,
    /// The disk stores entries, but they wait for memory before they are applied (C-95).
    Unapplied,
    /// The node has only this capacity (C-41e).
    Short(Capacity),
    Hung,
}

impl MemberStates {
    pub fn new(settings: &Settings) -> MemberStates {
        MemberStates {
            own: settings.id,
            election_timeout: settings.tuning.election_timeout_min,
            reports: Vec::new(),
            hung: Vec::new(),
            calls: Vec::new(),
            capacities: Capacities::default(),
        }
    }

    /// Sets the reports of this node and of the members that are connected to it.
    pub fn set_reports(&mut self, now: Time, raft: &mut Raft, reports: impl IntoIterator<Item = (NodeId, DiskReport)>) {
        self.reports.clear();
        self.reports.extend(reports);
        self.hung.clear();
        let needs_hung_disk = self.depends_on(now, raft, |_, disk| disk == DiskState::Hung);
        if !needs_hung_disk {
            self.hung.extend(self.reports.iter().filter(|(_, report)| report.is_hung).map(|(node, _)| *node));
        }
        raft.set_volumes(self.reports.iter().map(|&(node, report)| PeerVolume {
            node,
            is_short: report.is_short_of_space,
            snapshot_max: report.snapshot_max,
        }));
    }

    pub fn report_of(&self, member: NodeId) -> Option<&DiskReport> {
        self.reports.iter().find(|(node, _)| *node == member).map(|(_, report)| report)
    }

    /// A member's report on its ability to lead, or the default before its first one.
    pub fn fitness_report_of(&self, member: NodeId) -> FitnessReport {
        self.report_of(member).and_then(|report| report.fitness).unwrap_or_default()
    }

    /// Whether anything may keep the member from carrying writes. A new leader gives each member time to answer.
    pub fn is_impaired(&self, now: Time, raft: &Raft, member: NodeId) -> bool {
        let Some(health) = self.health(now, raft, member) else { return true };
        let is_awaited = raft.peer(member).is_some_and(|peer| self.is_awaited(now, raft, peer));
        let is_behind = !health.keeps_up && !is_awaited;
        health.disk != DiskState::Normal || is_behind
    }

    /// Whether writes may come to depend on the member.
    pub fn is_eligible(&self, now: Time, raft: &Raft, member: NodeId) -> bool {
        self.is_eligible_in(now, raft, member, raft.configuration())
    }

    /// Like [`MemberStates::is_eligible`], for a change of members that leads to `next`.
    fn is_eligible_in(&self, now: Time, raft: &Raft, member: NodeId, next: &Configuration) -> bool {
        let Some(Health { disk, keeps_up: true }) = self.health(now, raft, member) else { return false };
        if disk == DiskState::Normal {
            return true;
        }
        let is_better = |voter: &&Member| {
            let Some(other) = self.health(now, raft, voter.id) else { return false };
            // A voter that lags counts too if it stays, because it may be about to relieve this one.
            other.disk < disk && (other.keeps_up || next.is_voter(voter.id))
        };
        raft.configuration().voters.iter().filter(is_better).count() < majority(raft)
    }

    /// Leader: whether the eligible voters of `next` are a majority of it.
    pub fn would_have_quorum(&self, now: Time, raft: &Raft, next: &Configuration) -> bool {
        let eligible = next.voters.iter().filter(|voter| self.is_eligible_in(now, raft, voter.id, next));
        eligible.count() >= quorum::majority(next.voters.len())
    }

    /// Leader: for how long an eligible learner has been *in sync*, so that its log is at most about a second behind.
    pub fn time_in_sync(&self, now: Time, raft: &Raft, learner: NodeId) -> Option<Span> {
        let since = raft.peer(learner)?.near_since?;
        if !self.is_eligible(now, raft, learner) {
            return None;
        }
        Some(now.since(since))
    }

    /// Whether a majority needs voters that store no entries, because their disks hang or have no space for them.
    pub fn cannot_commit(&self, now: Time, raft: &Raft) -> bool {
        let is_paused = |voter| raft.peer(voter).is_some_and(|peer| raft.is_paused(peer));
        self.depends_on(now, raft, |voter, disk| disk == DiskState::Hung || is_paused(voter))
    }

    /// Leader: whether it will soon know more about a voter, because its term has only just begun.
    pub fn awaits_first_replies(&self, now: Time, raft: &Raft) -> bool {
        voting_peers(raft).any(|peer| self.is_awaited(now, raft, peer))
    }

    fn is_awaited(&self, now: Time, raft: &Raft, peer: &Progress) -> bool {
        let is_new = now.since(peer.lag.goal_set_at) < self.election_timeout;
        peer.lag.current_as_of.is_none() && is_new && raft.is_connected(peer.id)
    }

    /// Whether some voters that are present are stuck, and the others that are present are no majority.
    fn depends_on(&self, now: Time, raft: &Raft, is_stuck: impl Fn(NodeId, DiskState) -> bool) -> bool {
        let mut working = 0;
        let mut stuck = 0;
        for voter in &raft.configuration().voters {
            match self.disk_of(now, raft, voter.id) {
                Some(disk) if is_stuck(voter.id, disk) => stuck += 1,
                Some(_) => working += 1,
                None => {}
            }
        }
        stuck > 0 && working < majority(raft)
    }

    /// The state of a member's disk, or `None` if the member is absent.
    pub fn disk_of(&self, now: Time, raft: &Raft, member: NodeId) -> Option<DiskState> {
        self.health(now, raft, member).map(|health| health.disk)
    }

    /// Returns `None` for a member that is absent.
    fn health(&self, now: Time, raft: &Raft, member: NodeId) -> Option<Health> {
        let report = self.report_of(member).copied();
        let peer = raft.peer(member);
        let is_present = match peer {
            Some(peer) => self.is_in_contact(now, raft, peer),
            None => member == self.own || report.is_some(),
        };
        let report = report.unwrap_or_default();
        if !is_present || report.is_stopping {
            return None;
        }
        let capacity = self.capacities.unshared(member == self.own, peer);
        let disk = if report.is_hung {
            DiskState::Hung
        } else if capacity != Capacity::Enough {
            DiskState::Short(capacity)
        } else if report.is_short_of_space {
            DiskState::Short(Capacity::NoGrowth)
        } else if report.awaits_memory {
            DiskState::Unapplied
        } else if report.is_stalled {
            DiskState::Stalled
        } else {
            DiskState::Normal
        };
        let follows = peer.is_none_or(|peer| peer.follows_closely() && lags_less_than(LAG_MAX, now, raft, peer));
        Some(Health { disk, keeps_up: follows && !report.fails_reads })
    }

    /// Leader: whether the peer has not answered for an election timeout.
    #[inline]
    pub fn is_silent(&self, now: Time, peer: &Progress) -> bool {
        now.since(peer.contacted) >= self.election_timeout
    }

    /// Leader: whether the peer is connected, and answers.
    pub fn is_in_contact(&self, now: Time, raft: &Raft, peer: &Progress) -> bool {
        !self.is_silent(now, peer) && raft.is_connected(peer.id)
    }

    /// Leader: whether the other voters that are in contact are no majority without it.
    pub fn is_in_every_quorum(&self, now: Time, raft: &Raft) -> bool {
        voting_peers(raft).filter(|peer| self.is_in_contact(now, raft, peer)).count() < majority(raft)
    }
}

/// Leader: whether the follower has all that was committed `lag` ago.
pub fn lags_less_than(lag: Span, now: Time, raft: &Raft, peer: &Progress) -> bool {
    peer.matched >= raft.commit_index() || peer.lag.current_as_of.is_some_and(|time| now.since(time) < lag)
}

/// Leader: the other voters.
#[inline]
pub fn voting_peers(raft: &Raft) -> impl Iterator<Item = &Progress> {
    raft.peers().iter().filter(|peer| peer.votes)
}

/// The number of voters that make a majority.
#[inline]
pub fn majority(raft: &Raft) -> usize {
    quorum::majority(raft.configuration().voters.len())
}

/// Whether this node is meant to become a voter, but its promotion is not known to be committed yet (C-32).
pub fn awaits_vote(raft: &Raft, settings: &Settings) -> bool {
    let committed = raft.committed_configuration();
    if !committed.names(settings.id, settings.incarnation) {
        return true;
    }
    let learner = committed.learners.iter().find(|learner| learner.member.id == settings.id);
    learner.is_some_and(|learner| learner.is_to_vote || raft.is_voter())
}
