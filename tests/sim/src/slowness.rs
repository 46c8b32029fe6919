//! Lasting slowness: disks and links that work, but slowly (C-13, C-16). Slowness is the only fault of such a run,
//! apart from one crash of the leader, so progress is checked *while* it lasts.
//!
//! The *need* of a write is one sync of the fastest majority, plus a round trip that carries the largest group of
//! writes. No commit may take longer than a fixed multiple of it, and the number of terms is bounded.

use base::time::{Span, Time};
use raft::limits::PEER_BACKLOG_BYTES;

use crate::network::SlowLink;
use crate::node::Node;
use crate::oracle::violated;
use crate::profile::Profile;
use crate::random::Random;
use crate::world::{Event, START, World};

/// When the slowness begins. The cluster has formed by then.
pub const BEGINS: Span = Span::secs(4);
/// The time after the slowness in which the last slow sync ends and the links' queues drain.
const DRAINS: Span = Span::secs(20);
const POLL_INTERVAL: Span = Span::millis(50);

/// A write may take this many election timeouts, in addition to a multiple of its need.
const TIMEOUTS_MAX: u64 = 6;
/// That multiple under one leader. A write waits for the group before it, and that group for the previous sync.
const NEEDS_MAX: u64 = 5;
/// That multiple across an election, in which candidate and voters each sync two files, and a first try may fail.
const NEEDS_WITH_ELECTION_MAX: u64 = 20;
/// That multiple between distant nodes, whose votes split by chance until the back-off exceeds their distance.
const NEEDS_WITH_SPLIT_VOTES_MAX: u64 = 60;

/// The state of the checks.
#[derive(Debug, Default)]
pub struct Slowness {
    /// The term in which the slowness began.
    first_term: Option<u64>,
    is_on: bool,
    has_crashed: bool,
    /// The longest sync of the fastest majority so far.
    majority_sync: Span,
    /// The commit index, and when it last rose or a leader had nothing to commit.
    committed: (u64, Time),
    /// The number of writes that clients have seen answered, and when it last rose.
    answered: (u64, Time),
}

impl Profile {
    /// A profile with slow disks, narrow links or distant nodes.
    pub fn slow(seed: u64) -> Self {
        let mut random = Random::of(seed, "slowness");
        let nodes = random.pick(&[1, 3, 3, 3, 3, 5, 5]);
        let base = Self {
            slow_nodes: random.pick(&[1, nodes / 2 + 1, nodes]),
            spares_leader: random.chance(300),
            leader_dies: nodes > 1 && random.chance(400),
            ..Self::before_slowness(seed, nodes)
        };
        let timeouts = |tenths: u64| Span(base.election_timeout().0 / 10 * tenths);
        let slow_disk = timeouts(random.pick(&[6, 13, 30, 100]));
        let link_rate = random.pick(&[8_000, 16_000]);
        let slow_burst = timeouts(random.pick(&[0, 0, 10, 40]));
        let link_delay = timeouts(random.pick(&[7, 15, 30]));
        let slowed = match random.below(if nodes == 1 { 1 } else { 8 }) {
            0..=3 => Self { slow_disk, slow_burst, ..base },
            4 | 5 => Self { link_rate, slow_burst, ..base },
            6 => Self { slow_disk, link_rate, ..base },
            _ => Self { link_delay, ..base },
        };
        slowed.with_time_for_slowness()
    }

    /// A profile without any fault, to which slowness can be added. A value needs over a second on a narrow link.
    pub fn before_slowness(seed: u64, nodes: u32) -> Self {
        Self {
            nodes,
            founders: nodes,
            slow_nodes: nodes,
            clients: 2,
            keys: 2,
            think: Span::millis(400),
            timeout: Span::secs(600),
            delay: Span::millis(1),
            sync: Span::micros(500),
            slow_sync: 0,
            bulk_step: Span::millis(3),
            reorder: false,
            duplicates: 0,
            partitions: false,
            resets: false,
            clock_jumps: false,
            copies: 0,
            abandons: 0,
            ends: false,
            users: false,
            history: false,
            segment_bytes: 256 * 1024,
            snapshot_log_bytes: 200_000,
            tail_bytes: 1_000_000,
            uncommitted_bytes: 3_000,
            append_bytes: 20_000,
            inflight_messages: 64,
            credits: 64,
            ..Self::calm(seed)
        }
    }

    /// Makes the slowness last well beyond the longest pause that the checks allow.
    pub fn with_time_for_slowness(self) -> Self {
        let need = self.slow_disk + self.link_need();
        let lasts = Span::secs(20) + need.times(NEEDS_WITH_ELECTION_MAX + self.needs_with_election_max());
        let value_bytes = if self.link_rate > 0 { 10_000 } else { 10 };
        Self { turmoil: BEGINS + lasts + DRAINS, value_bytes, ..self }
    }

    pub fn has_slowness(&self) -> bool {
        self.slow_nodes > 0
    }

    /// The round trip of the largest group of writes. A batch has up to three values.
    fn link_need(&self) -> Span {
        let bytes = self.uncommitted_bytes as u64 + 3 * 10_000;
        let transmission = Span::secs(bytes).0.checked_div(self.link_rate).unwrap_or(0);
        Span(transmission) + self.link_delay.times(2)
    }

    fn needs_with_election_max(&self) -> u64 {
        if self.link_delay > Span::ZERO { NEEDS_WITH_SPLIT_VOTES_MAX } else { NEEDS_WITH_ELECTION_MAX }
    }

    /// The number of terms that may begin during the slowness.
    fn terms_max(&self) -> u64 {
        let are_all_alike = self.slow_nodes == self.nodes && self.slow_burst == Span::ZERO;
        let for_disks = match self.slow_disk.0 / self.election_timeout().0 {
            0 => 0,
            _ if self.nodes == 1 || are_all_alike => 0,
            // Each slow node hands over once, and the new leader stays.
            _ if self.slow_burst == Span::ZERO => u64::from(self.slow_nodes),
            // Bursts follow the leader. Each node hands over until its doubled timeout covers a sync.
            timeouts => u64::from(self.nodes * (timeouts.ilog2() + 2)),
        };
        // A sudden delay is a silence, so the leader falls. Elections then fail until the back-off covers a round trip.
        let for_delay = if self.link_delay > Span::ZERO { 8 << u32::from(self.leader_dies) } else { 0 };
        for_disks + for_delay + if self.leader_dies { 3 } else { 0 }
    }
}

impl World {
    /// Turns the slowness on or off as the profile says, and checks the progress.
    pub fn poll_slowness(&mut self) {
        let lasts = Span(self.profile.turmoil.0 - BEGINS.0 - DRAINS.0);
        let elapsed = self.queue.now().since(START + BEGINS);
        if elapsed >= lasts {
            return self.set_slowness(false);
        }
        let bursts = elapsed.0.checked_div(self.profile.slow_burst.0).unwrap_or(0);
        self.set_slowness(bursts.is_multiple_of(2));
        let leader = self.nodes.iter().find(|node| node.leads()).map(|node| node.id);
        let is_crash_due = self.profile.leader_dies && !self.slowness.has_crashed && elapsed >= Span(lasts.0 / 4);
        if let Some(leader) = leader.filter(|_| is_crash_due) {
            self.slowness.has_crashed = true;
            self.crash(leader, false, Span(lasts.0 - elapsed.0));
        }
        self.check_terms();
        self.check_progress();
        self.check_backlog();
        self.queue.after(POLL_INTERVAL, Event::Slowness);
    }

    /// Slows down consecutive nodes, beginning at the leader or just after it, or restores all nodes.
    fn set_slowness(&mut self, is_on: bool) {
        if std::mem::replace(&mut self.slowness.is_on, is_on) == is_on {
            return;
        }
        let Profile { nodes, slow_nodes, slow_disk, link_rate, link_delay, spares_leader, .. } = self.profile;
        let leader = self.nodes.iter().find(|node| node.leads()).map_or(0, |node| node.id);
        for rank in 0..nodes {
            let id = (leader + u32::from(spares_leader) + rank) % nodes;
            let is_slow = is_on && rank < slow_nodes;
            self.nodes[id as usize].slow_disk = if is_slow { slow_disk } else { Span::ZERO };
            self.network.set_slow(id, is_slow.then_some(SlowLink { rate: link_rate, delay: link_delay }));
        }
    }

    pub fn newest_term(&self) -> u64 {
        self.nodes.iter().filter_map(|node| node.raft()).map(|raft| raft.term().0).max().unwrap_or(0)
    }

    fn check_terms(&mut self) {
        let term = self.newest_term();
        let terms = term.saturating_sub(*self.slowness.first_term.get_or_insert(term));
        if terms > self.profile.terms_max() {
            violated("C-16: slowness causes few elections", u32::MAX, format!("{terms} terms"));
        }
    }

    /// Checks that a round waits for about one message on a narrow link, and not for the whole window.
    fn check_backlog(&self) {
        let message_bytes = (self.profile.append_bytes as u64).max(3 * self.profile.value_bytes);
        // The factor allows for the heartbeats, which take a good part of so narrow a link.
        let bytes_max = 2 * (PEER_BACKLOG_BYTES as u64 + message_bytes);
        let Some(backlog_max) = Span::secs(bytes_max).0.checked_div(self.profile.link_rate) else { return };
        let backlog = self.network.longest_backlog(self.queue.now());
        if backlog > Span(backlog_max) {
            violated("C-12: rounds do not wait for a whole window", u32::MAX, format!("{} ms", backlog.as_millis()));
        }
    }

    fn check_progress(&mut self) {
        let now = self.queue.now();
        let running = self.nodes.iter().filter(|node| node.process.is_some());
        let mut syncs: Vec<Span> = running.map(Node::current_slowness).collect();
        syncs.sort();
        self.slowness.majority_sync = self.slowness.majority_sync.max(syncs[self.nodes.len() / 2]);

        let commit = self.oracle.commit_index();
        let leader = self.nodes.iter().filter_map(|node| node.raft()).find(|raft| raft.is_leader());
        let is_idle = leader.is_some_and(|raft| raft.last().index == raft.commit_index());
        let has_election = leader.is_none() || self.newest_term() > self.oracle.committed(commit).header.id.term.0;
        if is_idle || commit > self.slowness.committed.0 {
            self.slowness.committed = (commit, now);
        }
        if self.executed() > self.slowness.answered.0 {
            self.slowness.answered = (self.executed(), now);
        }

        let need = self.slowness.majority_sync + self.profile.link_need();
        let check = |what: &str, since: Time, needs_max: u64, slack: Span| {
            let pause = now.since(since.max(START + BEGINS));
            if pause > self.profile.election_timeout().times(TIMEOUTS_MAX) + need.times(needs_max) + slack {
                let text = format!("none {what} for {} ms; one needs {} ms", pause.as_millis(), need.as_millis());
                violated("C-16: writes go on during slowness", u32::MAX, text);
            }
        };
        let with_election = self.profile.needs_with_election_max();
        let needs_max = if has_election { with_election } else { NEEDS_MAX };
        check("committed", self.slowness.committed.1, needs_max, Span::ZERO);
        // A client thinks, may draw only reads, and repeats a request until its timeout has grown enough.
        check("answered", self.slowness.answered.1, with_election + 2 * NEEDS_MAX, self.profile.think.times(20));
    }
}
