//! The three phases of a run: faults are injected, then a quorum is healed while the other nodes stay broken, then all nodes are healed.
//! A deployment alternates between the first and the last phase, once in each of its steps.

use std::collections::BTreeSet;

use base::marks;
use base::time::{Span, Time};
use protocol::NodeId;

use crate::clients::ClientMode;
use crate::node::Node;
use crate::oracle::violated;
use crate::runs::{COMPLETED_MIN, Features};
use crate::world::{Event, ProcessEvent, World};

/// Maximum extension of the fault phase for a run that has not reached its coverage targets.
const MORE_FAULTS_MAX: Span = Span::secs(240);
/// Interval between checks of whether a run has reached its coverage targets.
pub const COVERAGE_POLL_INTERVAL: Span = Span::secs(5);
/// A healed quorum must elect a leader and commit within this many election timeouts (I-24).
const ELECTION_TIMEOUTS: u64 = 20;
/// An append message of this size holds only one entry.
const ONE_ENTRY_BYTES: usize = 100;
/// How long clients keep issuing operations after all nodes are healed.
const LAST_WRITES: Span = Span::secs(2);
/// The time limit for all nodes to converge, counted from when they were healed.
const CONVERGE_WITHIN: Span = Span::secs(60);
/// Interval between checks of whether a phase is over.
const PHASE_POLL_INTERVAL: Span = Span::millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Faults are injected. Only safety is required.
    Safety,
    /// A random quorum is healed and must make progress, whatever the other nodes do.
    Liveness(Quorum),
    /// All nodes are healed and must converge.
    Equal { since: Time, executed_before: u64 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quorum {
    /// The nodes of the quorum, one bit per node.
    members: u64,
    since: Time,
    /// The last time at which a node outside the quorum was the leader. Equals `since` if none has been.
    free_since: Time,
    executed_before: u64,
    /// The index that all nodes of the quorum must apply. Set once a write has been answered.
    target: Option<u64>,
    /// A node of the quorum has had to fetch a snapshot.
    has_fetched: bool,
}

impl World {
    pub fn mode(&self) -> ClientMode {
        match self.phase {
            Phase::Safety => ClientMode::Normal,
            Phase::Liveness(_) => ClientMode::LongTimeout,
            Phase::Equal { since, .. } if self.queue.now() < since + LAST_WRITES || !self.works() => {
                ClientMode::LongTimeout
            }
            Phase::Equal { .. } => ClientMode::Done,
        }
    }

    /// Whether a node is exempt from further faults.
    pub fn is_healed(&self, id: u32) -> bool {
        match self.phase {
            Phase::Safety => false,
            Phase::Liveness(quorum) => quorum.members >> id & 1 == 1,
            Phase::Equal { .. } => true,
        }
    }

    /// Whether the fault phase may stop: always in a short run, and otherwise once the coverage targets or the time limit are reached.
    pub fn has_enough_coverage(&self) -> bool {
        let is_late = self.elapsed() >= self.profile.turmoil + MORE_FAULTS_MAX;
        self.profile.is_short || is_late || (self.completed() >= COMPLETED_MIN && self.features().has_all())
    }

    pub fn features(&self) -> Features {
        // A build without `mark!` counters cannot tell which rare code paths were hit, so its runs do not wait for them.
        let has_hit = |mark: &str| !marks::ARE_COUNTED || marks::hits(mark) > 0;
        Features {
            leader_change: self.oracle.leaders() > 1,
            power_loss: self.nodes.iter().any(|node| node.lost_unsynced),
            segment_roll: has_hit("wal: segment rolled"),
            overwritten: self.oracle.overwritten > 0,
            compaction: has_hit("wal: segment removed"),
        }
    }

    /// Finishes the safety phase and heals a random quorum.
    pub fn heal_quorum(&mut self) {
        (self.safety, self.completed_in_safety) = (self.elapsed(), self.completed());
        // Heal all nodes at once in four cases. Forming a cluster needs all nodes, not just a quorum (C-17). With `--beyond`, an intact
        // quorum may not exist. With membership changes, the nodes may disagree about the members. A short copy may wait
        // for every voter (C-280).
        if self.oracle.commit_index() == 0 || self.profile.beyond || self.profile.changes || self.profile.file_copies {
            self.heal_all();
            return self.queue.after(PHASE_POLL_INTERVAL, Event::Check);
        }
        let is_whole = |id: &u32| self.can_run(*id) && !self.nodes[*id as usize].damage.harmed;
        let mut ids: Vec<u32> = (0..self.profile.nodes).filter(is_whole).collect();
        for i in (1..ids.len()).rev() {
            ids.swap(i, self.random.below(i as u64 + 1) as usize);
        }
        ids.truncate(self.profile.nodes as usize / 2 + 1);
        assert!(ids.len() > self.profile.nodes as usize / 2, "no more disks are harmed than may be");
        let members = ids.iter().fold(0, |members, id| members | 1 << id);
        let (since, executed_before) = (self.queue.now(), self.executed());
        self.phase = Phase::Liveness(Quorum {
            members,
            since,
            free_since: since,
            executed_before,
            target: None,
            has_fetched: false,
        });
        let within = |a: &u32, b: &u32| members >> a & 1 == 1 && members >> b & 1 == 1;
        let rest = self.network.blocked().iter().copied().filter(|(a, b)| !within(a, b)).collect();
        self.heal(&ids, rest);
        self.queue.after(PHASE_POLL_INTERVAL, Event::Check);
    }

    pub fn heal_all(&mut self) {
        self.phase = Phase::Equal { since: self.queue.now(), executed_before: self.executed() };
        let ids: Vec<u32> = (0..self.profile.nodes).collect();
        self.heal(&ids, BTreeSet::new());
    }

    fn heal(&mut self, ids: &[u32], blocked: BTreeSet<(u32, u32)>) {
        self.network.healed.extend(ids.iter().copied());
        self.network.partition(&mut self.queue, blocked);
        for id in ids {
            let node = &mut self.nodes[*id as usize];
            node.paused_until = node.paused_until.min(self.queue.now());
            node.disk_hangs_until = Time(0);
            node.empty_disk();
            self.report_free_space(*id);
            self.schedule(*id, self.queue.now() + Span::millis(1), ProcessEvent::Synced);
            self.queue.after(Span::millis(1), Event::Boot { node: *id });
            self.wake(*id, self.queue.now());
        }
    }

    /// Advances to the next phase if possible. Returns true when the run is over.
    pub fn check(&mut self) -> bool {
        if self.profile.deploys {
            return self.deploy();
        }
        match self.phase {
            Phase::Safety => unreachable!("the first check comes when a quorum is healed"),
            Phase::Liveness(quorum) => {
                if self.quorum_works(quorum) {
                    self.heal_all();
                }
            }
            Phase::Equal { since, .. } => {
                if self.has_converged(since) {
                    self.check_the_end();
                    return true;
                }
            }
        }
        self.queue.after(PHASE_POLL_INTERVAL, Event::Check);
        false
    }

    /// Whether the quorum has answered a write and all its nodes have applied it (I-24).
    fn quorum_works(&mut self, mut quorum: Quorum) -> bool {
        if quorum.target.is_none() && self.executed() > quorum.executed_before {
            quorum.target = Some(self.oracle.commit_index());
            self.phase = Phase::Liveness(quorum);
        }
        let members = self.nodes.iter().filter(|node| quorum.members >> node.id & 1 == 1);
        let applied: Vec<Option<u64>> =
            members.map(|node| node.process.as_ref().map(|process| process.replica.store().applied().0)).collect();
        let late = self.queue.now().since(quorum.since);
        let limit = self.profile.election_timeout().times(ELECTION_TIMEOUTS);
        let led_from_outside = self.nodes.iter().any(|node| quorum.members >> node.id & 1 == 0 && node.leads());
        // A leader outside the healed quorum keeps its role while some majority still receives its messages, even if it is too broken to
        // commit a write. Such a leader is healed with all other nodes in the next phase.
        if led_from_outside && late > limit {
            return true;
        }
        // The quorum's time limit for an election starts when no node outside the quorum leads any more.
        if led_from_outside {
            quorum.free_since = self.queue.now();
            self.phase = Phase::Liveness(quorum);
        }
        let late = self.queue.now().since(quorum.free_since);
        // The first write may have to wait for a member that catches up by a snapshot, or one entry per round trip.
        let members = self.nodes.iter().filter(|node| quorum.members >> node.id & 1 == 1);
        if members.filter_map(|node| node.process.as_ref()).any(|process| process.bulk.is_fetching()) {
            quorum.has_fetched = true;
            self.phase = Phase::Liveness(quorum);
        }
        let is_one_by_one = self.profile.inflight_messages == 1 && self.profile.append_bytes <= ONE_ENTRY_BYTES;
        let catches_up = if is_one_by_one || quorum.has_fetched { CONVERGE_WITHIN } else { Span::ZERO };
        let Some(target) = quorum.target else {
            if late > limit + catches_up {
                violated("I-24: a healed quorum answers writes", u32::MAX, format!("{quorum:?} applied {applied:?}"));
            }
            return false;
        };
        let all = applied.iter().all(|applied| applied.is_some_and(|applied| applied >= target));
        // A member that has missed the whole log catches up at one window per round trip.
        if !all && late > limit + CONVERGE_WITHIN {
            violated("I-24: a healed quorum catches up", u32::MAX, format!("{quorum:?} applied {applied:?}"));
        }
        all
    }

    fn has_converged(&self, since: Time) -> bool {
        if self.profile.beyond {
            return self.queue.now() > since + LAST_WRITES;
        }
        let log_end = |node: &Node| {
            let process = node.process.as_ref()?;
            let raft = process.replica.raft()?;
            // C-26: every request eventually returns its credit (its slot among the requests in flight).
            let settled = process.connections.has_all_credits();
            let (last, applied) = (raft.last().index, process.replica.store().applied());
            (settled && last == applied && applied == raft.commit_index()).then_some(last)
        };
        let ends: Vec<_> = self.nodes.iter().filter(|node| self.can_run(node.id)).map(log_end).collect();
        let led = self.nodes.iter().any(Node::leads);
        let same = ends.iter().all(|end| end.is_some() && *end == ends[0]);
        let idle = self.clients.iter().all(|client| client.is_idle(&self.oracle)) && self.works();
        let unsettled = self.unsettled_disk().or_else(|| self.unsettled_pair()).or_else(|| self.unsettled_history());
        if self.queue.now() > since + CONVERGE_WITHIN {
            if crate::verbose() {
                self.nodes.iter().for_each(|node| println!("{}", node.describe()));
            }
            if let Some((id, promise)) = unsettled {
                violated(promise, id, format!("{:?}", self.oracle.configuration()));
            }
            violated(
                "a healed cluster converges",
                u32::MAX,
                format!("log ends {ends:?}, led {led}, works {}, {:?}", self.works(), self.connections()),
            );
        }
        led && same && idle && unsettled.is_none()
    }

    /// Finds a node that waits for a compaction. Its history is too large, or it has discarded more than the cluster,
    /// and then has another digest.
    fn unsettled_history(&self) -> Option<(u32, &'static str)> {
        self.nodes.iter().filter(|node| self.can_run(node.id)).find_map(|node| {
            let store = node.process.as_ref()?.replica.store();
            if store.has_shed_history() {
                return Some((node.id, "C-99: the cluster compacts what a node has discarded"));
            }
            let is_too_large = store.history_size().bytes > self.profile.history_bytes() + 10_000;
            is_too_large.then_some((node.id, "C-82: history stays within its limit"))
        })
    }

    /// Finds a running node that was removed from the cluster, or whose new disk has not yet replaced its lost disk in the configuration.
    /// Returns the node with the rule that applies.
    fn unsettled_disk(&self) -> Option<(u32, &'static str)> {
        let members = self.oracle.configuration().filter(|_| self.profile.changes)?;
        self.nodes.iter().find_map(|node| {
            let (id, own) = (NodeId(node.id), node.incarnation()?);
            let is_lost = members.member(id).is_some() && !members.names(id, own);
            match members.has_removed(id, own) {
                true => Some((node.id, "C-35: who was removed ends")),
                false => is_lost.then_some((node.id, "C-33: a lost disk is replaced")),
            }
        })
    }

    /// Returns the number of answered operations.
    fn completed(&self) -> u64 {
        self.clients.iter().map(|client| client.tally.executed + client.tally.read).sum()
    }

    pub fn executed(&self) -> u64 {
        self.clients.iter().map(|client| client.tally.executed).sum()
    }

    /// Whether a write has been answered since all nodes were healed.
    fn works(&self) -> bool {
        matches!(self.phase, Phase::Equal { executed_before, .. } if self.executed() > executed_before)
    }
}
