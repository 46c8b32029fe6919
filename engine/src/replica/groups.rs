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
//! that did not pay there is a pause. A wait that is shorter than a commit pays by itself. Whether a longer one does depends on what
//! groups cost on this machine, so it has to beat the pace that was measured in the last pause. Timing only: no guarantee depends on this file.

use std::collections::VecDeque;

use protocol::Index;

use crate::limits;
use crate::time::{Span, Time};

const WAIT_MAX: Span = Span::micros(limits::PROPOSALS_WAIT_US);
/// A gathering may last so many times as long as the commit before it, or half as long again as the last one that was complete. The
/// thread's timer rounds that up to milliseconds.
const COMMITS_WAITED: u64 = 2;
/// One of so many answered clients is not waited for: the slowest would set the pace.
const STRAGGLERS: usize = 32;
/// A gathering pays if writes arrive so many times as fast as during the commit before it.
const RUSH: u64 = 2;
/// Writers are expected only if they were there at each of so many commits: an occasional one does not come back.
const COMMITS_REMEMBERED: usize = 4;
/// Trust after a pause: crowds take a few gatherings to merge.
const TRUST_MIN: u64 = 8;
/// Trust after many gatherings that paid: one stall of the clients is no reason for a pause.
const TRUST_MAX: u64 = 32;
/// Commits without a gathering in the first pause. Each further pause is twice as long.
const PAUSE_MIN: u32 = 32;
/// In the longest pause, so that trials delay fewer than one group in a hundred.
const PAUSE_MAX: u32 = 2048;
/// A pace is measured anew after it has justified so many gatherings: the load may have changed.
const PACE_USES: u32 = 1024;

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
    /// When the last group was seen committed.
    committed: Time,
    /// How long the last gathering took, if all expected writes came; else zero.
    returned_in: Span,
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
    until: Time,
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
    /// Of the last commits of the last pause.
    without: Pace,
    /// Gatherings that have paid by beating it.
    pace_uses: u32,
}

/// Writes that were committed in a span of time.
#[derive(Clone, Copy, Debug, Default)]
struct Pace {
    writes: u64,
    took: Span,
}

/// How a gathering has ended.
#[derive(Clone, Copy, Debug)]
enum Verdict {
    /// The clients were back within a commit's time.
    Quick,
    /// They were back later, and sooner than crowds would have been served.
    Faster,
    /// It has cost so many commits' time.
    Loss(u64),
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
        let ended = self.gathering.take_if(|gathering| now >= gathering.until || waiting >= gathering.expected);
        if let Some(gathering) = ended.filter(|_| waiting > 0) {
            self.returned_in = if waiting >= gathering.expected { now.since(gathering.begun) } else { Span::ZERO };
            self.trust.judge(gathering.verdict(now, waiting, self.trust.without));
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
        // A time without load does not count.
        let cycle = now.since(std::mem::replace(&mut self.committed, now)).min(took + WAIT_MAX);
        if self.trust.allows(Pace { writes: answered as u64, took: cycle })
            && expected > waiting.max(1)
            && expected < limits::PROPOSALS_WAITING_MAX
        {
            let until = now + took.times(COMMITS_WAITED).max(self.returned_in + self.returned_in.half()).min(WAIT_MAX);
            self.gathering = Some(Gathering { begun: now, until, commit: took, early: waiting, expected });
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
            (None, Some(gathering)) => gathering.until,
            (None, None) => Time(0),
        }
    }
}

impl Gathering {
    /// It can pay only if the writes came in time, and in a rush, as an effect of the answers.
    fn verdict(&self, now: Time, waiting: usize, without: Pace) -> Verdict {
        let (early, late, waited) =
            (self.early as u64, waiting.saturating_sub(self.early) as u64, now.since(self.begun));
        let are_back = now < self.until && self.commit.times(late) >= waited.times(RUSH * early);
        if !are_back {
            Verdict::Loss(waited.0.div_ceil(self.commit.0.max(1)))
        } else if waited < self.commit {
            Verdict::Quick
        } else if (Pace { writes: waiting as u64, took: waited + self.commit }).beats(without) {
            Verdict::Faster
        } else {
            Verdict::Loss(1) // the least: crowds that are still merging are no faster yet
        }
    }
}

impl Pace {
    /// False if `other` was never measured.
    fn beats(self, other: Pace) -> bool {
        other.took.times(self.writes) > self.took.times(other.writes)
    }
}

impl Default for Trust {
    fn default() -> Self {
        Self { left: TRUST_MIN, pause: 0, next_pause: PAUSE_MIN, without: Pace::default(), pace_uses: 0 }
    }
}

impl Trust {
    /// Counts a commit. False during a pause.
    fn allows(&mut self, commit: Pace) -> bool {
        if self.pause == 0 {
            return true;
        }
        if self.pause == PAUSE_MIN {
            // This commit may have been gathered.
            (self.without, self.pace_uses) = (Pace::default(), 0);
        } else if self.pause < PAUSE_MIN {
            self.without = Pace { writes: self.without.writes + commit.writes, took: self.without.took + commit.took };
        }
        self.pause -= 1;
        false
    }

    fn judge(&mut self, verdict: Verdict) {
        self.left = match verdict {
            Verdict::Quick | Verdict::Faster => TRUST_MAX.min(self.left + 1),
            Verdict::Loss(commits) => self.left.saturating_sub(commits),
        };
        self.pace_uses += u32::from(matches!(verdict, Verdict::Faster));
        if self.left == 0 {
            (self.left, self.pause, self.next_pause) = (TRUST_MIN, self.next_pause, PAUSE_MAX.min(2 * self.next_pause));
        } else if self.pace_uses >= PACE_USES {
            self.pause = PAUSE_MIN;
        } else if self.left == TRUST_MAX {
            self.next_pause = PAUSE_MIN;
        }
    }
}

#[cfg(test)]
mod tests;
