//! One node has a higher leader priority, and the cluster has a lasting trouble (C-314). The leadership must
//! not flap, and must end up with a node that can serve.

use std::collections::BTreeSet;

use base::time::{Span, Time};
use protocol::fitness::DEFAULT_PRIORITY;
use protocol::message::Capacity;
use raft::Raft;

use crate::oracle::violated;
use crate::profile::Profile;
use crate::random::Random;
use crate::slowness::BEGINS;
use crate::world::{Event, World};

/// The length of a trouble that follows the role, in election timeouts. Waits of 10, 20, 40 and 80 fit into it.
const RECURRING_TIMEOUTS: u64 = 300;
const HAND_OVERS_MAX: u64 = 4;
/// The length of any other trouble, in which several first waits would end.
const STANDING_TIMEOUTS: u64 = 50;
/// A leader has lost its role this long after it has first held up a write. A cut-off voter calls within two timeouts,
/// and the hand-over needs two slow syncs.
const RELIEF_TIMEOUTS: u64 = 5;
const POLL_INTERVAL: Span = Span::millis(50);
const SLOW_SYNC: Span = Span::millis(400);
/// A node that seldom runs does so for a fifth of this time.
const RUN_PERIOD: Span = Span::millis(500);

/// Declares [`Trouble`] together with the list of its variants.
macro_rules! troubles {
    ($($(#[$doc:meta])* $name:ident $(= $number:literal)?,)*) => {
        /// A lasting fault. The *first leader* leads when it begins, and the *subject* is one of its followers. The
        /// subject is the preferred node, unless the trouble says otherwise.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Trouble {
            $($(#[$doc])* $name $(= $number)?,)*
        }

        impl Trouble {
            pub const ALL: &[Trouble] = &[$(Trouble::$name),*];
        }
    };
}

troubles! {
    Nothing = 1,
    /// The subject crashes whenever it has led for a moment, and is soon back.
    Flaps,
    SlowWhileLeading,
    /// The subject is cut off from all others but the first leader.
    ReachesOnlyLeader,
    SlowDisk,
    SeldomRuns,
    /// The subject does not listen at its client address.
    Unreachable,
    /// The leader of the moment does not listen at its client address.
    LeaderUnreachable,
    /// The link between the subject and the first leader is cut. The first leader is preferred.
    CutLink,
    /// The subject's link with whoever leads is cut. No node is preferred.
    CutFollowsLeader,
    Dead,
    Hung,
    /// Only the first leader is frozen, and it is preferred.
    LeftFrozen,
    /// All nodes but the subject are frozen.
    ThawedCopy,
    /// The first leader is preferred and has a slow disk. It is cut off from so many followers that each write needs it.
    CutLinksAndSlowDisk,
    /// The first leader is preferred and has such cut links, and its disk has no space for new keys.
    CutLinksAndFullDisk,
    /// The leader of the moment has a slow disk, and its link with the subject is cut. No node is preferred.
    CutAndSlowDiskFollowLeader,
    /// Of three nodes, the first leader and the subject are cut off from each other. The third has a slow disk for
    /// three election timeouts in eight, and each such sync takes longer than one. The first leader is preferred.
    CutLinkAndSlowThird,
}

/// The state of a trouble that has begun.
#[derive(Clone, Copy, Debug)]
pub struct Troubled {
    since: Time,
    first_term: u64,
    first_leader: u32,
    subject: u32,
    /// Since when the subject has led.
    leads_since: Option<Time>,
    /// When the first leader's disk has first been full, or has had a slow sync to do.
    held_up_since: Option<Time>,
}

impl Trouble {
    fn follows_the_role(self) -> bool {
        use Trouble::*;
        matches!(self, Flaps | SlowWhileLeading | LeaderUnreachable | CutFollowsLeader | CutAndSlowDiskFollowLeader)
    }

    /// Whether the first leader delays or refuses every write, and another would not.
    fn holds_up_writes(self) -> bool {
        matches!(self, Trouble::CutLinksAndSlowDisk | Trouble::CutLinksAndFullDisk)
    }

    fn lasts_timeouts(self) -> u64 {
        if self.follows_the_role() { RECURRING_TIMEOUTS } else { STANDING_TIMEOUTS }
    }

    /// The number of terms that may begin. After a crash, votes may split.
    fn terms_max(self) -> u64 {
        match self {
            _ if self.follows_the_role() => 3 * (HAND_OVERS_MAX + 1),
            _ if self.holds_up_writes() => 1,
            Trouble::Nothing | Trouble::CutLink | Trouble::CutLinkAndSlowThird | Trouble::LeftFrozen => 1,
            _ => 0,
        }
    }

    fn preferred(self, troubled: &Troubled) -> Option<u32> {
        match self {
            _ if self.holds_up_writes() => Some(troubled.first_leader),
            Trouble::CutLink | Trouble::CutLinkAndSlowThird | Trouble::LeftFrozen => Some(troubled.first_leader),
            Trouble::CutFollowsLeader | Trouble::CutAndSlowDiskFollowLeader => None,
            _ => Some(troubled.subject),
        }
    }

    /// Whether this node may lead when the trouble ends.
    fn may_end_with(self, leader: u32, troubled: &Troubled) -> bool {
        match self {
            _ if self.holds_up_writes() => leader != troubled.first_leader,
            Trouble::Nothing => leader == troubled.subject,
            Trouble::CutLink | Trouble::CutLinkAndSlowThird => {
                leader != troubled.subject && leader != troubled.first_leader
            }
            Trouble::LeftFrozen => leader != troubled.first_leader,
            _ => true,
        }
    }
}

impl Profile {
    /// A profile whose only fault is a [`Trouble`].
    pub fn priorities(seed: u64) -> Self {
        Self::with_trouble(seed, Trouble::ALL[seed as usize % Trouble::ALL.len()])
    }

    pub fn with_trouble(seed: u64, trouble: Trouble) -> Self {
        let sizes: &[u32] = if trouble == Trouble::CutLinkAndSlowThird { &[3] } else { &[3, 3, 5] };
        let nodes = Random::of(seed, "priorities").pick(sizes);
        let base =
            Self { preferred: trouble as u32, slow_nodes: 0, value_bytes: 10, ..Self::before_slowness(seed, nodes) };
        Self { turmoil: BEGINS + base.election_timeout().times(trouble.lasts_timeouts() + 20), ..base }
    }
}

impl World {
    /// Keeps the trouble up, and counts the terms.
    pub fn poll_trouble(&mut self) {
        let now = self.queue.now();
        let trouble = Trouble::ALL[self.profile.preferred as usize - 1];
        let leader = self.nodes.iter().find(|node| node.leads()).map(|node| node.id);
        let begin = |first_leader| Troubled {
            since: now,
            first_term: self.newest_term(),
            first_leader,
            subject: (first_leader + 1) % self.profile.nodes,
            leads_since: None,
            held_up_since: None,
        };
        let Some(mut troubled) = self.troubled.or(leader.map(begin)) else {
            return self.queue.after(POLL_INTERVAL, Event::Trouble);
        };
        troubled.leads_since = (leader == Some(troubled.subject)).then(|| troubled.leads_since.unwrap_or(now));
        let first = &self.nodes[troubled.first_leader as usize];
        let is_syncing_slowly = first.raft().and_then(Raft::waiting_since).is_some() && first.slow_disk > Span::ZERO;
        let holds_up = is_syncing_slowly || first.capacity != Capacity::Enough;
        troubled.held_up_since = troubled.held_up_since.or(holds_up.then_some(now));
        self.troubled = Some(troubled);

        let terms = self.newest_term().saturating_sub(troubled.first_term);
        if terms > trouble.terms_max() {
            violated(
                "succession: the leadership does not flap",
                troubled.subject,
                format!("{terms} terms with {trouble:?}"),
            );
        }
        let timeout = self.profile.election_timeout();
        let is_relief_due =
            troubled.held_up_since.is_some_and(|since| now.since(since) >= timeout.times(RELIEF_TIMEOUTS));
        if trouble.holds_up_writes() && is_relief_due && leader == Some(troubled.first_leader) {
            let text = format!("it still leads with {trouble:?}");
            violated("succession: a leader that holds up all writes yields at once", troubled.first_leader, text);
        }
        if now.since(troubled.since) < timeout.times(trouble.lasts_timeouts()) {
            self.inflict(trouble, &troubled, leader);
            return self.queue.after(POLL_INTERVAL, Event::Trouble);
        }
        if !trouble.follows_the_role() && !leader.is_some_and(|leader| trouble.may_end_with(leader, &troubled)) {
            violated(
                "succession: the best voter leads",
                troubled.subject,
                format!("{leader:?} leads with {trouble:?}"),
            );
        }
        self.inflict(Trouble::Nothing, &troubled, leader);
    }

    /// Brings the nodes and the network into the state of this trouble, and out of that of any other.
    fn inflict(&mut self, trouble: Trouble, troubled: &Troubled, leader: Option<u32>) {
        let now = self.queue.now();
        let timeout = self.profile.election_timeout();
        let Troubled { since, first_leader, subject, leads_since, .. } = *troubled;
        for id in 0..self.profile.nodes {
            let Some(process) = &mut self.nodes[id as usize].process else { continue };
            let replica = &mut process.replica;
            replica.set_leader_priority(DEFAULT_PRIORITY + u8::from(trouble.preferred(troubled) == Some(id)));
            replica.set_reachable(match trouble {
                Trouble::Unreachable => id != subject,
                Trouble::LeaderUnreachable => Some(id) != leader,
                _ => true,
            });
            let is_frozen = match trouble {
                Trouble::LeftFrozen => id == first_leader,
                Trouble::ThawedCopy => id != subject,
                _ => false,
            };
            if replica.raft().is_some() && replica.is_read_only() != is_frozen {
                replica.set_read_only(is_frozen);
                self.wake(id, now);
            }
        }

        let is_slow_spell = now.since(since).0 % timeout.times(8).0 < timeout.times(3).0;
        for id in 0..self.profile.nodes {
            let node = &mut self.nodes[id as usize];
            let is_third = id != first_leader && id != subject;
            node.slow_disk = match trouble {
                Trouble::SlowDisk if id == subject => SLOW_SYNC,
                Trouble::SlowWhileLeading if id == subject && leads_since.is_some() => timeout.times(40),
                Trouble::CutLinksAndSlowDisk if id == first_leader => SLOW_SYNC,
                Trouble::CutAndSlowDiskFollowLeader if Some(id) == leader => SLOW_SYNC,
                Trouble::CutLinkAndSlowThird if is_third && is_slow_spell => timeout.times(3).half(),
                _ => Span::ZERO,
            };
            let is_full = trouble == Trouble::CutLinksAndFullDisk && id == first_leader;
            let capacity = if is_full { Capacity::NoGrowth } else { Capacity::Enough };
            if std::mem::replace(&mut node.capacity, capacity) != capacity {
                self.report_free_space(id);
            }
        }

        let node = &mut self.nodes[subject as usize];
        let is_resting = now.since(since).0 % RUN_PERIOD.0 >= RUN_PERIOD.0 / 5;
        if trouble == Trouble::Hung || trouble == Trouble::SeldomRuns && is_resting {
            node.paused_until = now + POLL_INTERVAL + Span(1);
        }
        let is_running = node.process.is_some();
        match trouble {
            Trouble::Flaps if leads_since.is_some_and(|since| now.since(since) >= timeout.times(2)) => {
                self.crash(subject, false, timeout);
            }
            Trouble::Dead if is_running => self.crash(subject, true, timeout.times(STANDING_TIMEOUTS)),
            _ => {}
        }

        let nodes = self.profile.nodes;
        // The largest minority begins at the subject.
        let is_in_minority = |node: u32| (node + nodes - subject) % nodes < nodes / 2;
        let is_cut = |(one, other): &(u32, u32)| match trouble {
            Trouble::ReachesOnlyLeader => *one == subject && *other != first_leader,
            Trouble::CutLink | Trouble::CutLinkAndSlowThird => *one == subject && *other == first_leader,
            Trouble::CutFollowsLeader | Trouble::CutAndSlowDiskFollowLeader => {
                *one == subject && Some(*other) == leader
            }
            _ => trouble.holds_up_writes() && *one == first_leader && is_in_minority(*other),
        };
        let links = (0..nodes).flat_map(|one| (0..nodes).map(move |other| (one, other))).filter(|(a, b)| a != b);
        let cut = BTreeSet::from_iter(links.filter(is_cut).flat_map(|(one, other)| [(one, other), (other, one)]));
        if cut != *self.network.blocked() {
            self.network.partition(&mut self.queue, cut);
        }
    }
}
