//! Group commit: when a leader proposes the writes that wait (D-23, D-42).
//!
//! A group costs a sync on every node and a turn of every thread on its way, whatever its size. So writes wait while a group is *under
//! way*. That alone splits clients with one write each into two or three crowds that wait for each other's commits for ever. So after a
//! commit the leader *gathers*: it waits for the next writes of the clients that it has just answered.
//!
//! ```text
//! without   | A commits | B commits | A commits | B commits |
//! with      | A+B commit |gather| A+B commit |gather| A+B commit |
//! ```
//!
//! Writes that arrive at their own pace, or from far away, would only be delayed. Each gathering is therefore judged, and after a few
//! that did not pay there is a pause. Timing only: no guarantee depends on this file.

use std::collections::VecDeque;

use protocol::Index;

use crate::limits;
use crate::time::{Span, Time};

const WAIT_MAX: Span = Span::micros(limits::PROPOSALS_WAIT_US);
/// A gathering lasts at most so many times as long as the commit before it. The thread's timer rounds that up to milliseconds.
const COMMITS_WAITED: u64 = 2;
/// One of so many answered clients is not waited for: the slowest would set the pace.
const STRAGGLERS: usize = 32;
/// A gathering pays if writes arrive so many times as fast as during the commit before it.
const RUSH: u64 = 2;
/// Writers are expected only if they were there at each of so many commits: an occasional one does not come back.
const COMMITS_REMEMBERED: usize = 4;
/// Trust after a pause: crowds take a few gatherings to merge.
const TRUST_MIN: u64 = 4;
/// Trust after many gatherings that paid: one stall of the clients is no reason for a pause.
const TRUST_MAX: u64 = 32;
/// Commits without a gathering in the first pause. Each further pause is twice as long.
const PAUSE_MIN: u32 = 32;
/// In the longest pause, so that trials delay fewer than one group in a hundred.
const PAUSE_MAX: u32 = 1024;

/// The condition on which waiting writes are proposed: whichever comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hold {
    /// This moment.
    pub until: Time,
    /// So many more writes; at least one.
    pub missing: usize,
}

/// A leader's uncommitted groups, and its experience with its clients.
#[derive(Debug, Default)]
pub(super) struct Groups {
    /// The last entry and the number of the writes that were proposed in this turn.
    open: Option<(Index, usize)>,
    under_way: VecDeque<Group>,
    /// Only while no group is under way.
    gathering: Option<Gathering>,
    /// Writes that were answered or waited at each of the last commits, the newest first.
    writers: [usize; COMMITS_REMEMBERED],
    trust: Trust,
}

#[derive(Clone, Copy, Debug)]
struct Group {
    last: Index,
    writes: usize,
    proposed: Time,
}

#[derive(Clone, Copy, Debug)]
struct Gathering {
    begun: Time,
    /// How long the group before it took to commit.
    commit: Span,
    /// Writes that arrived during that commit.
    early: usize,
    /// Writes at which it ends, the early ones included.
    expected: usize,
}

/// Whether gathering is worth a try.
#[derive(Debug)]
struct Trust {
    /// Rises by one with each gathering that pays, and falls by the loss of any other. At 0 a pause begins.
    left: u64,
    /// Commits until the pause is over.
    pause: u32,
    next_pause: u32,
}

impl Groups {
    /// A write was proposed as this entry.
    #[inline]
    pub(super) fn add(&mut self, index: Index) {
        self.open = Some((index, self.open.map_or(1, |(_, writes)| writes + 1)));
    }

    /// The writes that were added since the last call make a group.
    pub(super) fn close(&mut self, now: Time) {
        if let Some((last, writes)) = self.open.take() {
            self.under_way.push_back(Group { last, writes, proposed: now });
            self.gathering = None;
        }
    }

    /// This node does not lead: nothing waits for company.
    pub(super) fn clear(&mut self) {
        self.under_way.clear();
        (self.open, self.gathering) = (None, None);
    }

    /// Begins and ends gatherings. `waiting` counts all writes that have arrived by now.
    pub(super) fn look(&mut self, now: Time, commit: Index, waiting: usize) {
        let ended = self.gathering.take_if(|gathering| now >= gathering.until() || waiting >= gathering.expected);
        if let Some(gathering) = ended.filter(|_| waiting > 0) {
            self.trust.judge(gathering.loss(now, waiting));
        }
        let (mut answered, mut took) = (0, Span::ZERO);
        while let Some(group) = self.under_way.front().filter(|group| group.last <= commit) {
            (answered, took) = (answered + group.writes, now.since(group.proposed));
            self.under_way.pop_front();
        }
        if answered == 0 || !self.under_way.is_empty() {
            return;
        }
        self.writers.rotate_right(1);
        self.writers[0] = waiting + answered;
        let steady = self.writers.into_iter().min().unwrap_or(0);
        let expected = steady - steady / STRAGGLERS;
        if self.trust.allows() && expected > waiting.max(1) && expected < limits::PROPOSALS_WAITING_MAX {
            self.gathering = Some(Gathering { begun: now, commit: took, early: waiting, expected });
        }
    }

    /// What so many waiting writes still wait for; none: they are due.
    #[inline]
    pub(super) fn hold(&self, now: Time, waiting: usize) -> Option<Hold> {
        let enough = self.gathering.map_or(limits::PROPOSALS_WAITING_MAX, |gathering| gathering.expected);
        let until = self.held_until();
        (now < until && waiting < enough).then(|| Hold { until, missing: enough - waiting })
    }

    /// No write waits for company beyond this moment.
    #[inline]
    pub(super) fn held_until(&self) -> Time {
        match (self.under_way.back(), &self.gathering) {
            (Some(group), _) => group.proposed + WAIT_MAX,
            (None, Some(gathering)) => gathering.until(),
            (None, None) => Time(0),
        }
    }
}

impl Gathering {
    fn until(&self) -> Time {
        self.begun + self.commit.times(COMMITS_WAITED).min(WAIT_MAX)
    }

    /// The wait, in commits; none if it has paid: the writes came in time, and in a rush, as an effect of the answers.
    fn loss(&self, now: Time, waiting: usize) -> Option<u64> {
        let (early, late, waited) =
            (self.early as u64, waiting.saturating_sub(self.early) as u64, now.since(self.begun));
        let has_paid = now < self.until() && self.commit.times(late) >= waited.times(RUSH * early);
        (!has_paid).then(|| waited.0.div_ceil(self.commit.0.max(1)))
    }
}

impl Default for Trust {
    fn default() -> Self {
        Self { left: TRUST_MIN, pause: 0, next_pause: PAUSE_MIN }
    }
}

impl Trust {
    /// Counts a commit. False during a pause.
    fn allows(&mut self) -> bool {
        let is_over = self.pause == 0;
        self.pause = self.pause.saturating_sub(1);
        is_over
    }

    fn judge(&mut self, loss: Option<u64>) {
        self.left = loss.map_or(TRUST_MAX.min(self.left + 1), |loss| self.left.saturating_sub(loss));
        match self.left {
            0 => {
                *self = Self { left: TRUST_MIN, pause: self.next_pause, next_pause: PAUSE_MAX.min(2 * self.next_pause) }
            }
            TRUST_MAX => self.next_pause = PAUSE_MIN,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests;
