//! Finds the revision at a time (C-153).
//!
//! Each period has a clock of its own, and the jumps say how far those clocks are apart. A time is looked up in the
//! last period that begins at or before it. Nothing says which side of a set-back was right, so the time is refused if
//! another clock gives another result:
//!
//! | doubt | function |
//! |---|---|
//! | An earlier clock has shown the time too. | `shown_twice`, and `lagged_behind` at the levels without jumps |
//! | The clock that has shown the time was slow. | `may_be_later` |
//! | The first write after the time is from a clock that was fast. | `may_be_earlier` |

use std::ops::Range;

use protocol::timeline::RevisionAt;
use protocol::{Index, LogTime};

use super::{Jump, Run, Stamps, reading};
use crate::limits::CLOCK_JUMP_SECONDS_MIN;

/// Clocks that are less than this many seconds apart agree.
const APART_SECONDS_MIN: i64 = CLOCK_JUMP_SECONDS_MIN as i64;
/// The first period may be from a level that records no jumps. A longer gap between its runs may be one.
const SHOWN_SECONDS_MAX: u64 = 3_600;

/// The revisions between two jumps.
struct Period {
    revisions: Range<Index>,
    /// The jumps at its ends. The first period has no start, and the present one has no end.
    start: Option<Jump>,
    end: Option<Jump>,
    /// The seconds by which its clock is ahead of the present one.
    ahead: i64,
}

impl Period {
    /// Whether the present clock has come at least as far as this one would have, so that this one was not fast.
    fn is_confirmed(&self) -> bool {
        self.ahead < APART_SECONDS_MIN
    }
}

impl Stamps {
    /// Looks up the last revision up to `last` whose time is at most `time`. That revision need not have changed a key.
    /// `now` is a log time at or after `last`, if one is known.
    pub fn revision_at(&self, time: u64, last: Index, now: Option<LogTime>) -> RevisionAt {
        let periods = self.periods(last);
        let has_begun = |period: &Period| period.start.is_none_or(|start| u64::from(start.to) <= time);
        let position = periods.iter().rposition(has_begun).expect("the first period has no start");
        let (run, next) = self.around(time, &periods[position]);
        let next = next.filter(|next| next.revision <= last);

        let doubt = self.shown_twice(time, &periods[..=position], run);
        let doubt = doubt.or_else(|| self.lagged_behind(time, &periods[position], run));
        let doubt = doubt.or_else(|| may_be_later(run?, time, &periods[..=position]));
        let doubt = doubt.or_else(|| {
            let jumps = periods.iter().filter_map(|period| period.end);
            let set_backs = jumps.chain(self.lags()).chain(now.and_then(|now| self.unrecorded_lag(last, now)));
            run.filter(|run| u64::from(run.time) < time).and(may_be_earlier(next?, set_backs))
        });
        match (doubt, run, next) {
            (Some(jump), ..) => ambiguous(jump),
            (None, Some(run), next) => RevisionAt::Found {
                revision: next.map_or(last, |next| next.revision.previous()),
                time: run.time.into(),
            },
            (None, None, Some(first)) => {
                let earliest = self.jumps.iter().map(|jump| jump.to).fold(first.time, u32::min);
                RevisionAt::TooEarly { revision: first.revision, time: earliest.into() }
            }
            (None, None, None) => RevisionAt::Unrecorded,
        }
    }

    /// Like [`Stamps::revision_at`], in a running cluster. A time that the leader's clock has not reached by `now` is
    /// from another clock. If the leader's was set back, that makes it the wrong one, and its writes may be later.
    pub fn live_revision_at(&self, time: u64, last: Index, now: LogTime) -> RevisionAt {
        let is_ahead = self.time_at(now).is_some_and(|present| time >= present + u64::from(CLOCK_JUMP_SECONDS_MIN));
        let has_later_write = |jump: &Jump| self.last().is_some_and(|run| run.revision >= jump.revision);
        let unconfirmed = self.periods(last).into_iter().filter(|period| is_ahead && !period.is_confirmed());
        let set_back =
            unconfirmed.filter_map(|period| period.end).rfind(|end| end.set_back() > 0 && has_later_write(end));
        set_back.map_or_else(|| self.revision_at(time, last, Some(now)), ambiguous)
    }

    fn periods(&self, last: Index) -> Vec<Period> {
        let jumps = self.jumps.iter().copied().take_while(|jump| jump.revision <= last);
        let mut ahead: i64 = jumps.clone().map(Jump::set_back).sum();
        let mut start: Option<Jump> = None;
        let mut periods = Vec::new();
        for end in jumps.map(Some).chain([None]) {
            let revisions = start.map_or(Index(0), |start| start.revision)..end.map_or(last.next(), |end| end.revision);
            periods.push(Period { revisions, start, end, ahead });
            ahead -= end.map_or(0, Jump::set_back);
            start = end;
        }
        periods
    }

    /// Returns the runs before and after `time` by the clock of a period. They may be those of other periods.
    fn around(&self, time: u64, period: &Period) -> (Option<Run>, Option<Run>) {
        let Range { start, end } = period.revisions;
        self.split(|run| run.revision < start || run.revision < end && u64::from(run.time) <= time)
    }

    /// Returns the set-back after an earlier period whose clock has shown `time` at another run than `found`, which is
    /// the result of the last of `periods`.
    fn shown_twice(&self, time: u64, periods: &[Period], found: Option<Run>) -> Option<Jump> {
        let begun = periods.last()?.start?.to;
        let other = periods.iter().rposition(|period| {
            let run = self.around(time, period).0;
            let is_near = |run: Run| {
                let is_closer = found.is_some_and(|found| run.time > found.time);
                is_closer || run.time > begun && time.saturating_sub(run.time.into()) <= SHOWN_SECONDS_MAX
            };
            let has_begun = match period.start {
                Some(start) => u64::from(start.to) <= time,
                None => period.is_confirmed() || run.is_some_and(is_near),
            };
            run != found && has_begun && period.end.is_some_and(|end| time <= end.from.into())
        })?;
        next_set_back(&periods[other..])
    }

    /// Returns a set-back of a level without jumps, if it has made the times stand still at `found` or after `time`.
    fn lagged_behind(&self, time: u64, period: &Period, found: Option<Run>) -> Option<Jump> {
        let mut lags = self.lags().filter(|lag| period.revisions.contains(&lag.revision));
        let own = found.filter(|run| period.revisions.contains(&run.revision)).and_then(Run::lagging);
        lags.find(|lag| (lag.to.into()..lag.from.into()).contains(&time)).or(own)
    }

    /// The set-backs of the levels without jumps. A cluster stays at such a level while a member is down or older.
    fn lags(&self) -> impl Iterator<Item = Jump> + '_ {
        self.chunks.iter().filter_map(|chunk| chunk.get(0)?.lagging())
    }

    /// The set-back that a write after `last` would record at the log time `now`.
    fn unrecorded_lag(&self, last: Index, now: LogTime) -> Option<Jump> {
        let run = self.last()?;
        let time = reading(run, self.jumps.back().copied());
        let clock = u32::try_from(now.0.saturating_add_signed(self.offset?) / 1_000).ok()?;
        Run { revision: last.next(), time, lag: time.checked_sub(clock)?, ..run }.lagging()
    }
}

/// Returns a set-back that was made up for later, if the clock from before it or the present one puts the result after
/// `time`. The result is `run`, or the start of the last of `periods` if that is later.
fn may_be_later(run: Run, time: u64, periods: &[Period]) -> Option<Jump> {
    let (own, earlier) = periods.split_last()?;
    let shown = if own.revisions.contains(&run.revision) { run.time } else { own.start?.to };
    let other = earlier.iter().rposition(|period| {
        let slow_by = period.ahead - own.ahead;
        // A new leader resumes log time at the last entry, so a set-back is recorded less the time since that entry.
        let slow_by_max = slow_by.max(-own.ahead);
        let is_later = u64::from(shown).saturating_add_signed(slow_by_max) > time;
        period.is_confirmed() && slow_by >= APART_SECONDS_MIN && is_later
    })?;
    next_set_back(&earlier[other..])
}

/// Returns a later set-back that has taken back the time of `run`, which may then have been at any earlier time.
fn may_be_earlier(run: Run, mut set_backs: impl Iterator<Item = Jump>) -> Option<Jump> {
    set_backs.find(|jump| jump.revision > run.revision && jump.to < run.time)
}

fn next_set_back(periods: &[Period]) -> Option<Jump> {
    periods.iter().filter_map(|period| period.end).find(|jump| jump.set_back() > 0)
}

fn ambiguous(Jump { revision, from, to }: Jump) -> RevisionAt {
    RevisionAt::Ambiguous { revision, time: from.into(), set_back_to: to.into() }
}
