//! The one judgement of whether a member can carry writes (C-175). Safety depends on none of this.
//!
//! Each node reports the state of its own disk, and whether it stops. A leader adds what replication shows, which also
//! covers members that report nothing. Two predicates follow from that:
//!
//! | the member | is *impaired* | is *sidelined* |
//! |---|---|---|
//! | is not connected, is silent, or stops | yes | yes |
//! | needs a snapshot, lags for long, or is stalled and fails reads | yes | yes |
//! | has a disk that is slow, short of capacity, or hung | yes | if a majority of the voters has better disks |
//! | waits for memory to apply entries | yes | the same, and it is never a successor |
//!
//! The count of tolerated failures relies on no impaired member. A sidelined member is not made the leader, is not
//! promoted, and does not count in a change of members, so no such step makes writes slower or refuses more of them.
//! Disks are compared, because avoiding them all would turn a slow or a full cluster into one that cannot be repaired.
//! `succession` builds on this judgement to rank the voters that could lead.

use base::time::{Span, Time};
use protocol::configuration::Configuration;
use protocol::disk::DiskReport;
use protocol::format::Member;
use protocol::message::Capacity;
use protocol::{Index, NodeId};

use super::progress::Progress;
use super::{Raft, Role, quorum};
use crate::limits;

/// A write that needed a follower with this lag would outlast its client's timeout.
const LAG_MAX: Span = Span::millis(limits::SYNC_HUNG_MS);
/// A follower that misses this many of 32 heartbeats answers only now and then. Jitter alone makes one miss a quarter
/// of them, if its round trip takes just as long as the interval.
const MISSED_HEARTBEATS_MAX: u32 = 12;

/// The ability of a member that is present to carry writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fitness {
    pub(super) disk: Disk,
    keeps_up: bool,
}

/// The state of a disk, ordered by the harm to writes that need it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Disk {
    Sound,
    Slow,
    /// The disk stores entries, but they wait for memory before they are applied (C-95).
    Unapplied,
    /// The node has only this capacity (C-41).
    Short(Capacity),
    Hung,
}

/// Measures a follower's lag in time, because a number of entries says nothing about their size or the link.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lag {
    /// The index that the follower is to reach next, and when that was set.
    goal: (Index, Time),
    /// The follower has all that was committed at this time. `None` until it has reached its first goal.
    current_as_of: Option<Time>,
}

impl Lag {
    pub(super) fn new(now: Time, last: Index) -> Lag {
        Lag { goal: (last, now), current_as_of: None }
    }

    /// Records a reply of the follower.
    pub(super) fn update(&mut self, now: Time, matched: Index, commit: Index) {
        let (goal, set_at) = self.goal;
        // A new leader's commit index may be far too low, so a follower that has matched nothing is not current.
        if matched > Index(0) && matched >= goal.min(commit) {
            self.current_as_of = Some(if matched >= commit { now } else { set_at });
            self.goal = (commit, now);
        }
    }
}

/// Notices a follower that answers only now and then. It counts heartbeats instead of reading the clock, so that
/// neither a long round trip nor a pause of the leader itself counts against the follower.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pauses {
    /// The follower's last contact, as of the previous heartbeat.
    contacted: Time,
    /// One bit for each of the last heartbeat intervals, the latest lowest. It is set if there was no contact.
    missed: u32,
}

impl Pauses {
    /// Call this with each heartbeat.
    pub(super) fn update(&mut self, contacted: Time) {
        let is_missed = std::mem::replace(&mut self.contacted, contacted) == contacted;
        self.missed = self.missed << 1 | u32::from(is_missed);
    }

    /// Whether the follower is in a pause now, or has spent much of its recent time in some.
    pub(super) fn would_delay(&self, heartbeat: Span) -> bool {
        let silence = heartbeat.times(self.missed.trailing_ones().into());
        silence >= Span::millis(limits::SLOW_MS) || self.missed.count_ones() >= MISSED_HEARTBEATS_MAX
    }
}

impl Raft {
    /// Sets the reports of this node and of the members that are connected to it.
    pub fn set_reports(&mut self, now: Time, reports: impl IntoIterator<Item = (NodeId, DiskReport)>) {
        self.stalls.reports.clear();
        self.stalls.reports.extend(reports);
        let is_needed = self.depends_on(now, |_, disk| disk == Disk::Hung);
        let hung = self.stalls.reports.iter().filter(|(_, report)| report.is_hung && !is_needed);
        self.stalls.hung = hung.map(|(id, _)| *id).collect();
    }

    /// The largest snapshot that fits on the disks of a majority of the voters, if that is limited (C-41). A voter
    /// that is not connected has space for none.
    pub fn snapshot_max_of_majority(&self) -> Option<u64> {
        let mut sizes = [None; base::limits::MEMBERS_MAX];
        let voters = &self.configuration().voters;
        for (size, voter) in sizes.iter_mut().zip(voters) {
            *size = self.report_of(voter.id).map(|report| report.snapshot_max_now.unwrap_or(u64::MAX));
        }
        quorum::committed(&mut sizes[..voters.len()]).filter(|bytes| *bytes != u64::MAX)
    }

    /// Whether anything may keep the member from carrying writes. A new leader gives each member time to answer.
    pub fn is_impaired(&self, now: Time, member: NodeId) -> bool {
        let is_awaited = self.progress_of(member).is_some_and(|peer| self.is_awaited(now, peer));
        self.fitness(now, member).is_none_or(|fitness| fitness.disk != Disk::Sound || !fitness.keeps_up && !is_awaited)
    }

    /// Whether writes would suffer if they came to depend on the member.
    pub fn is_sidelined(&self, now: Time, member: NodeId) -> bool {
        self.is_sidelined_in(now, member, self.configuration())
    }

    /// Like [`Raft::is_sidelined`], for a change of members that leads to `next`.
    fn is_sidelined_in(&self, now: Time, member: NodeId, next: &Configuration) -> bool {
        let Some(Fitness { disk, keeps_up: true }) = self.fitness(now, member) else { return true };
        // A voter that lags counts too if it stays, because it may be about to relieve this one.
        let is_better = |voter: &&Member| {
            let other = self.fitness(now, voter.id);
            other.is_some_and(|other| other.disk < disk && (other.keeps_up || next.is_voter(voter.id)))
        };
        disk != Disk::Sound && self.configuration().voters.iter().filter(is_better).count() >= self.majority()
    }

    /// Whether a majority needs voters that store no entries, because their disks hang or have no space for them.
    pub fn cannot_commit(&self, now: Time) -> bool {
        let is_paused = |voter| self.progress_of(voter).is_some_and(|peer| self.is_paused(peer));
        self.depends_on(now, |voter, disk| disk == Disk::Hung || is_paused(voter))
    }

    /// Leader: whether the voters of `next` have a majority without the sidelined ones.
    pub fn would_have_quorum(&self, now: Time, next: &Configuration) -> bool {
        let counted = next.voters.iter().filter(|voter| !self.is_sidelined_in(now, voter.id, next));
        counted.count() >= quorum::majority(next.voters.len())
    }

    /// Leader: whether it will soon know more about a voter, because its term has only just begun.
    pub fn awaits_first_replies(&self, now: Time) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.voters().any(|peer| self.is_awaited(now, peer)))
    }

    fn is_awaited(&self, now: Time, peer: &Progress) -> bool {
        let is_new = now.since(peer.lag.goal.1) < self.settings.tuning.election_timeout_min;
        peer.lag.current_as_of.is_none() && is_new && self.links.contains(&peer.id)
    }

    /// Whether some voters that are present are stuck, and the others that are present are no majority.
    fn depends_on(&self, now: Time, is_stuck: impl Fn(NodeId, Disk) -> bool) -> bool {
        let mut present = 0;
        let mut stuck = 0;
        for voter in &self.configuration().voters {
            let Some(Fitness { disk, .. }) = self.fitness(now, voter.id) else { continue };
            present += 1;
            stuck += usize::from(is_stuck(voter.id, disk));
        }
        stuck > 0 && present - stuck < self.majority()
    }

    pub(super) fn report_of(&self, member: NodeId) -> Option<DiskReport> {
        self.stalls.reports.iter().find(|(id, _)| *id == member).map(|(_, report)| *report)
    }

    /// Returns `None` for a member that is absent.
    pub(super) fn fitness(&self, now: Time, member: NodeId) -> Option<Fitness> {
        let report = self.report_of(member);
        let (is_present, follows, capacity) = match self.progress_of(member) {
            Some(peer) => (self.is_in_contact(now, member), self.follows(now, peer), self.capacity_alone(peer)),
            None if member == self.settings.id => (true, true, self.capacities.own_alone),
            None => (report.is_some(), true, Capacity::Enough),
        };
        let report = report.unwrap_or_default();
        let disk = match capacity {
            _ if report.is_hung => Disk::Hung,
            Capacity::Enough if report.is_short_of_space => Disk::Short(Capacity::NoGrowth),
            Capacity::Enough if report.awaits_memory => Disk::Unapplied,
            Capacity::Enough if report.is_stalled => Disk::Slow,
            Capacity::Enough => Disk::Sound,
            capacity => Disk::Short(capacity),
        };
        (is_present && !report.is_stopping).then_some(Fitness { disk, keeps_up: follows && !report.fails_reads })
    }

    /// Leader: whether the member is connected, and has answered within an election timeout.
    pub(super) fn is_in_contact(&self, now: Time, member: NodeId) -> bool {
        let answers = |peer: &Progress| now.since(peer.contacted) < self.settings.tuning.election_timeout_min;
        self.progress_of(member).is_some_and(answers) && self.links.contains(&member)
    }

    /// Leader: whether the other voters that are in contact are no majority without it.
    pub(super) fn is_in_every_quorum(&self, now: Time) -> bool {
        let in_contact = self.configuration().voters.iter().filter(|voter| self.is_in_contact(now, voter.id));
        in_contact.count() < self.majority()
    }

    fn follows(&self, now: Time, peer: &Progress) -> bool {
        peer.follows_closely() && self.is_current_within(now, peer, LAG_MAX)
    }

    /// Leader: whether the follower has all that was committed `lag` ago.
    pub(super) fn is_current_within(&self, now: Time, peer: &Progress, lag: Span) -> bool {
        peer.matched >= self.commit || peer.lag.current_as_of.is_some_and(|time| now.since(time) < lag)
    }
}
