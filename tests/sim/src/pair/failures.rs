//! One failure at a time, each of a pair that tolerates one. Writes must resume in time.
//!
//! Every eighth seed is of this kind. A member must lead alone within five election timeouts, or 5 s more for a hung
//! disk.

use std::collections::BTreeSet;

use base::time::{Span, Time};

use crate::oracle::violated;
use crate::world::World;

/// Writes must resume within this many election timeouts.
const RESUMES_WITHIN_TIMEOUTS: u64 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Failure {
    Kill,
    PowerCut,
    Pause,
    Stop,
    /// Two failures, but the members can still agree (C-390).
    StopWithoutBucket,
    HungDisk,
    /// Each sync takes longer than an election timeout, which is no reason to claim.
    SlowDisk,
    Link,
    /// The node reaches neither the other member nor the bucket.
    Site,
    Bucket,
}

/// The failure in progress.
#[derive(Clone, Copy, Debug)]
pub struct Failing {
    failure: Failure,
    node: u32,
    judged_at: Time,
    commit_before: u64,
}

impl World {
    pub(super) fn poll_failures(&mut self) {
        let now = self.queue.now();
        // The clients wait for their writes during a failure. Other readers would keep the read lease alive (C-382).
        if self.profile.read_leases {
            (0..self.profile.nodes).for_each(|id| self.operate(id, |replica, _| replica.published().read_lease.want()));
        }
        if let Some(failing) = self.pair.failing.take_if(|failing| now >= failing.judged_at) {
            self.judge_failure(failing);
            self.network.partition(&mut self.queue, BTreeSet::new());
            if matches!(failing.failure, Failure::Link | Failure::Site) {
                self.revert_survivor();
            }
        } else if let Some(voters) = self.tolerant_pair().filter(|_| now > self.pair.fails_until) {
            use Failure::*;
            let failure = self.random.pick(&[
                Kill,
                PowerCut,
                Pause,
                Stop,
                StopWithoutBucket,
                HungDisk,
                SlowDisk,
                Link,
                Site,
                Bucket,
            ]);
            let node = self.random.pick(&voters);
            voters.into_iter().for_each(|id| self.copy_directory(id));
            self.begin_failure(failure, node);
        }
    }

    fn begin_failure(&mut self, failure: Failure, node: u32) {
        self.log(|| format!("single failure: {failure:?} at node {node}"));
        let detection = match failure {
            Failure::HungDisk => Span::millis(engine::limits::SYNC_HUNG_MS),
            Failure::StopWithoutBucket => Span::millis(engine::limits::STOP_CLAIM_MS),
            _ => Span::ZERO,
        };
        let limit = self.profile.election_timeout().times(RESUMES_WITHIN_TIMEOUTS) + detection;
        // The failure outlasts the poll that judges it.
        let lasts = limit + super::POLL_INTERVAL.times(2);
        let until = self.queue.now() + lasts;
        self.pair.fails_until = until;
        match failure {
            Failure::Kill | Failure::PowerCut => self.crash(node, failure == Failure::PowerCut, lasts),
            Failure::Pause => self.nodes[node as usize].paused_until = until,
            Failure::Stop => self.stop_without_fault(node, lasts),
            Failure::StopWithoutBucket => {
                self.pair.bucket.fails_until.extend([(0, until), (1, until)]);
                self.stop_without_fault(node, lasts);
            }
            Failure::HungDisk => self.nodes[node as usize].disk_hangs_until = until,
            Failure::SlowDisk => self.nodes[node as usize].slow_disk = self.profile.election_timeout().times(3).half(),
            Failure::Link => self.isolate(node),
            Failure::Site => {
                self.isolate(node);
                self.pair.bucket.fails_until.insert(node, until);
            }
            Failure::Bucket => self.pair.bucket.fails_until.extend([(0, until), (1, until)]),
        }
        let judged_at = self.queue.now() + limit;
        self.pair.failing = Some(Failing { failure, node, judged_at, commit_before: self.oracle.commit_index() });
    }

    fn judge_failure(&mut self, failing: Failing) {
        let Failing { failure, node, commit_before, .. } = failing;
        // A leader whose follower has just been slow may keep its role. A server would exit, as in a kill.
        let is_stop = matches!(failure, Failure::Stop | Failure::StopWithoutBucket);
        let still_leads = is_stop && self.nodes[node as usize].leads();
        let keeps_both = matches!(failure, Failure::Bucket | Failure::SlowDisk);
        let may_lead = |id: u32| id != node || keeps_both || still_leads || failure == Failure::Link;
        let voters = if keeps_both || still_leads { 2 } else { 1 };
        let serves = |raft: &raft::Raft| {
            let has_started = raft.leads_from().is_some_and(|first| raft.commit_index() >= first);
            let has_committed = keeps_both || raft.commit_index().0 > commit_before;
            has_started && has_committed && raft.committed_configuration().voters.len() == voters
        };
        if !self.nodes.iter().any(|node| may_lead(node.id) && node.raft().is_some_and(serves)) {
            violated("C-380: a pair survives a single failure", node, format!("{failing:?}"));
        }
        base::mark!("pair: a single failure is survived");
        // The next failure must be the only one.
        self.pair.bucket.fails_until.clear();
        self.nodes[node as usize].slow_disk = Span::ZERO;
    }
}
