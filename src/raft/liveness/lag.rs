//! A leader's measurements of how closely a follower follows. The replica draws the conclusions (C-175).

use base::time::Time;
use protocol::Index;

/// A follower's lag in time, because a number of entries says nothing about their size or the link.
#[derive(Clone, Copy, Debug)]
pub struct Lag {
    /// The index that the follower is to reach next.
    goal: Index,
    /// When `goal` was set. The first one is set when the leader begins to replicate to the follower.
    pub goal_set_at: Time,
    /// The follower has all that was committed at this time. `None` until it has reached its first goal.
    pub current_as_of: Option<Time>,
}

impl Lag {
    pub(crate) fn new(now: Time, last: Index) -> Lag {
        Lag { goal: last, goal_set_at: now, current_as_of: None }
    }

    /// Records a reply of the follower.
    pub(crate) fn update(&mut self, now: Time, matched: Index, commit: Index) {
        // A new leader's commit index may be far too low, so a follower that has matched nothing is not current.
        if matched > Index(0) && matched >= self.goal.min(commit) {
            self.current_as_of = Some(if matched >= commit { now } else { self.goal_set_at });
            self.goal = commit;
            self.goal_set_at = now;
        }
    }
}

/// The heartbeat intervals in which a follower has not answered. They are counted instead of timed, so that neither a
/// long round trip nor a pause of the leader itself counts against the follower.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pauses {
    /// The follower's last contact, as of the previous heartbeat.
    contacted: Time,
    /// One bit for each of the last 32 intervals, the latest lowest. It is set if there was no contact.
    missed: u32,
}

impl Pauses {
    /// Call this with each heartbeat.
    pub(crate) fn update(&mut self, contacted: Time) {
        let is_missed = self.contacted == contacted;
        self.contacted = contacted;
        self.missed = self.missed << 1 | u32::from(is_missed);
    }

    /// The number of intervals since the follower's last contact, up to 32.
    pub fn missed_in_a_row(&self) -> u32 {
        self.missed.trailing_ones()
    }

    /// The number of the last 32 intervals without contact.
    pub fn missed_lately(&self) -> u32 {
        self.missed.count_ones()
    }
}
