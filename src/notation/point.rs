//! A point in the history, which is a revision or a time (C-153), and the notation in which times are shown.

mod calendar;

use std::fmt;
use std::str::FromStr;

use base::exit_code;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use protocol::Index;
use protocol::timeline::RevisionAt;

use super::{Millis, Notation as _, unquoted};

/// A time that is further ahead of this machine's clock is a mistake, such as yesterday's time without its date.
const AHEAD_SECONDS_MAX: i64 = 60;
/// The time of a revision may be this much earlier than the leader's clock was.
const RECORDED_ERROR_MS_MAX: i64 = 100;
const FORMS: &str = "write a revision, or a time such as 14:05, '2027-01-31 14:05' or '10m ago'";

/// A revision, or a time that stands for the last revision up to the end of its second.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Point {
    Revision(Index),
    Time {
        /// Seconds since 1970. Times are recorded in whole seconds, so for a time with a fraction, this is the last
        /// second that has no later write.
        seconds: u64,
        has_fraction: bool,
        typed: String,
    },
}

/// The revision that a time stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dated {
    /// The time that was given.
    pub asked: u64,
    pub revision: Index,
    /// The time of the revision.
    pub time: u64,
}

/// The reason why a time stands for no revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Undated {
    /// The error's code for scripts.
    pub name: &'static str,
    pub exit: u8,
    pub what: String,
    pub hint: String,
}

impl Point {
    /// Whether the run from this point to `last` has two readings, as `yesterday 14:05..14:10` has.
    pub fn begins_ambiguous_run(&self, last: &Point) -> bool {
        let (Point::Time { typed: first, .. }, Point::Time { typed: last, .. }) = (self, last) else { return false };
        calendar::is_ambiguous_run(first, last, Timestamp::now(), local_zone)
    }

    /// Parses a point as of `now`. `zone` returns the local time zone, if a time needs it.
    fn parse(text: &str, now: Timestamp, zone: impl FnOnce() -> Result<TimeZone, String>) -> Result<Point, String> {
        let typed = unquoted(text).to_owned();
        if typed.trim_start_matches('+').bytes().all(|byte| byte.is_ascii_digit()) {
            return typed.parse().map(|revision| Point::Revision(Index(revision))).map_err(|_| FORMS.to_owned());
        }
        let (millis, has_fraction) = match millis_ago(&typed) {
            Some(ago) => (now.as_millisecond().saturating_sub_unsigned(ago), ago % 1_000 != 0),
            None => (absolute(&typed, now, zone)?.as_millisecond(), has_fraction(&typed)),
        };
        let millis = if has_fraction { millis.saturating_sub(RECORDED_ERROR_MS_MAX + 1_000) } else { millis };
        Ok(Point::Time { seconds: (millis / 1_000).try_into().unwrap_or(0), has_fraction, typed })
    }
}

impl FromStr for Point {
    type Err = String;

    fn from_str(text: &str) -> Result<Point, String> {
        Point::parse(text, Timestamp::now(), local_zone)
    }
}

/// Formats the point as it was typed.
impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Point::Revision(revision) => revision.fmt(f),
            Point::Time { typed, .. } => f.write_str(typed),
        }
    }
}

impl Dated {
    /// Interprets the result of looking up the time `asked`.
    pub fn of(asked: u64, found: RevisionAt) -> Result<Dated, Undated> {
        let shown = full_time(asked);
        // This is not checked while parsing, so that a saved undo can be continued after midnight.
        if asked > (Timestamp::now().as_second() + AHEAD_SECONDS_MAX).unsigned_abs() {
            let hint = "a time of an earlier day needs its date, or `yesterday`".to_owned();
            return Err(Undated {
                name: "USAGE",
                exit: exit_code::USAGE,
                what: format!("{shown} is in the future"),
                hint,
            });
        }
        let (name, exit, what, hint) = match found {
            RevisionAt::Found { revision, time } => return Ok(Dated { asked, revision, time }),
            RevisionAt::TooEarly { revision, time } => (
                "COMPACTED",
                1,
                format!("{shown} is before the history, whose times begin at {}", full_time(time)),
                format!(
                    "name a later time, or a revision: the first one with a time is {revision}. An older backup may reach further back"
                ),
            ),
            RevisionAt::Ambiguous { revision, time, set_back_to } => (
                "AMBIGUOUS_TIME",
                2,
                format!(
                    "{shown} is ambiguous: before revision {revision}, the leader's clock was set back from {} to {}",
                    local_time(time),
                    local_time(set_back_to)
                ),
                "name a revision instead; `raftkv history log` lists them".to_owned(),
            ),
            _ => (
                "NO_TIMES",
                1,
                "no times are recorded: that needs history, and feature level 7".to_owned(),
                "name a revision instead".to_owned(),
            ),
        };
        Err(Undated { name, exit, what, hint })
    }

    /// Refuses a time after `end`, the time of the last entry in a backup or in a node's log.
    ///
    /// An end in the future is from a wrong clock. The last time before the present, from `look_up`, replaces it.
    pub fn not_after(self, end: Option<u64>, look_up: impl FnOnce(u64) -> RevisionAt) -> Result<Dated, Undated> {
        let present = (Timestamp::now().as_second() + AHEAD_SECONDS_MAX).unsigned_abs();
        let end = match end.filter(|end| *end > present).map(|_| look_up(present)) {
            Some(RevisionAt::Found { time, .. }) => Some(time),
            _ => end,
        };
        let Some(end) = end.filter(|end| *end < self.asked) else { return Ok(self) };
        let what = format!("{} is after the end of the data, at {}", full_time(self.asked), full_time(end));
        let hint = format!("any later change is missing; name revision {} to take the last state", self.revision);
        Err(Undated { name: "FUTURE_REVISION", exit: exit_code::USAGE, what, hint })
    }
}

impl fmt::Display for Dated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is revision {}, of {}", full_time(self.asked), self.revision, local_time(self.time))
    }
}

/// Formats seconds since 1970 as a local time: `2027-01-31 14:05:00`.
pub fn local_time(seconds: u64) -> String {
    format_time(seconds, "%F %T")
}

/// Like [`local_time`], but with the offset of the zone: `2027-01-31 14:05:00 +01:00`.
pub fn full_time(seconds: u64) -> String {
    format_time(seconds, "%F %T %:z")
}

/// Formats seconds since 1970 for scripts: `2027-01-31T13:05:00Z`.
pub fn rfc_3339(seconds: u64) -> String {
    timestamp(seconds).to_string()
}

fn format_time(seconds: u64, format: &str) -> String {
    timestamp(seconds).to_zoned_datetime(local_zone().unwrap_or(TimeZone::UTC)).strftime(format).to_string()
}

fn timestamp(seconds: u64) -> Timestamp {
    i64::try_from(seconds).ok().and_then(|seconds| Timestamp::from_second(seconds).ok()).unwrap_or(Timestamp::MAX)
}

/// A machine without any setting uses UTC. An unknown zone is an error, because a guess could be wrong by hours.
fn local_zone() -> Result<TimeZone, String> {
    TimeZone::try_system().or_else(|_| match std::env::var_os("TZ") {
        Some(name) => Err(format!("the time zone in TZ, {name:?}, is unknown here; add an offset such as +01:00")),
        None => Ok(TimeZone::UTC),
    })
}

/// Parses `now`, `10m ago` and `10m`.
fn millis_ago(typed: &str) -> Option<u64> {
    if typed.eq_ignore_ascii_case("now") {
        return Some(0);
    }
    let amount = typed.strip_suffix("ago").unwrap_or(typed).trim_end();
    let has_unit = amount.ends_with(|last: char| last.is_ascii_alphabetic());
    Millis::read(amount).ok().filter(|_| has_unit).map(|Millis(ms)| ms)
}

/// Parses a date and a time of day, or `@` and the seconds since 1970.
fn absolute(
    typed: &str,
    now: Timestamp,
    local: impl FnOnce() -> Result<TimeZone, String>,
) -> Result<Timestamp, String> {
    let Some(seconds) = typed.strip_prefix('@') else { return calendar::parse(typed, now, local) };
    let (whole, fraction) = seconds.split_once('.').unwrap_or((seconds, "0"));
    let millis = format!("{whole}{fraction:0<3.3}").parse().map_err(|_| FORMS)?;
    Timestamp::from_millisecond(millis).map_err(|_| FORMS.to_owned())
}

/// Whether the seconds of a time have a fraction, even one of zero. Go's monotonic clock does not count.
fn has_fraction(typed: &str) -> bool {
    let time = typed.split("m=").next().unwrap_or_default();
    time.as_bytes().windows(2).any(|pair| b".,".contains(&pair[0]) && pair[1].is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a point in Central Europe, at noon on the day after the clocks were set back.
    fn parse(text: &str) -> Result<String, String> {
        let now = "2026-10-26T11:00:00Z".parse().expect("a time");
        let zone = || Ok(TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").expect("a zone"));
        Point::parse(text, now, zone).map(|point| match point {
            Point::Revision(revision) => revision.to_string(),
            Point::Time { seconds, .. } => rfc_3339(seconds),
        })
    }

    #[test]
    fn a_bare_number_is_a_revision_and_a_time_without_a_zone_is_local_c153() {
        for (text, meant) in [
            ("1405", "1405"),
            ("20261025", "20261025"),
            ("11:05", "2026-10-26T10:05:00Z"),
            ("9:05:07", "2026-10-26T08:05:07Z"),
            ("2026-07-01 09:00:00-10:00", "2026-07-01T19:00:00Z"),
            ("2026-07-01 14:05-07:00", "2026-07-01T21:05:00Z"),
            ("10:05Z", "2026-10-26T10:05:00Z"),
            ("10:05 UTC", "2026-10-26T10:05:00Z"),
            ("yesterday 23:00", "2026-10-25T22:00:00Z"),
            ("2026-07-01", "2026-06-30T22:00:00Z"),
            ("2026-07-01 14:05", "2026-07-01T12:05:00Z"),
            ("2026-07-01T14:05:09.9-07:00", "2026-07-01T21:05:08Z"),
            ("2026-07-01T14:05:09.000Z", "2026-07-01T14:05:07Z"),
            ("@1000000000.5", "2001-09-09T01:46:39Z"),
            ("1.5s ago", "2026-10-26T10:59:57Z"),
            ("2026-07-01 14", "2026-07-01T12:00:00Z"),
            ("2026-07-01 2 PM", "2026-07-01T12:00:00Z"),
            ("today 11:05", "2026-10-26T10:05:00Z"),
            ("11:05 CET", "2026-10-26T10:05:00Z"),
            ("yesterday 02:30 CEST", "2026-10-25T00:30:00Z"),
            ("Yesterday 2:05 PM", "2026-10-25T13:05:00Z"),
            ("12:05am", "2026-10-25T23:05:00Z"),
            ("9 am", "2026-10-26T08:00:00Z"),
            ("noon", "2026-10-26T11:00:00Z"),
            ("Wed Jul  1 14:05:09 CEST 2026", "2026-07-01T12:05:09Z"),
            ("Wed 01 Jul 2026 02:05:09 PM UTC", "2026-07-01T14:05:09Z"),
            ("Wed, 01 Jul 2026 14:05:09 -0700", "2026-07-01T21:05:09Z"),
            ("Oct 26 11:05:09", "2026-10-26T10:05:09Z"),
            ("Dec 31 23:59:59", "2025-12-31T22:59:59Z"),
            ("Wed 2026-07-01 14:05:09 CEST", "2026-07-01T12:05:09Z"),
            ("2026-07-01T14:05:09+0200", "2026-07-01T12:05:09Z"),
            ("2026/07/01 14:05:09", "2026-07-01T12:05:09Z"),
            ("2026-07-01 14:05:09 -0700 PDT m=+0.25", "2026-07-01T21:05:09Z"),
            ("2026-07-01 14:05:09.5 +0300 +03", "2026-07-01T11:05:08Z"),
            ("2026-10-25 02:30:00 +02:00", "2026-10-25T00:30:00Z"),
            ("2026-10-25 02:30:00 +01", "2026-10-25T01:30:00Z"),
            ("10m ago", "2026-10-26T10:50:00Z"),
            ("1 hour 30 min ago\r", "2026-10-26T09:30:00Z"),
            ("2d", "2026-10-24T11:00:00Z"),
            ("99999d ago", "1970-01-01T00:00:00Z"),
            ("now", "2026-10-26T11:00:00Z"),
            ("@1000000000", "2001-09-09T01:46:40Z"),
        ] {
            assert_eq!(parse(text).unwrap_or_default(), meant, "{text}");
        }
    }

    #[test]
    fn a_run_is_ambiguous_if_a_part_of_one_end_may_be_meant_for_both_c153() {
        let now = "2026-10-28T20:00:00Z".parse().expect("a time");
        let zone = || Ok(TimeZone::fixed(jiff::tz::offset(1)));
        for (first, last, is_ambiguous) in [
            ("yesterday 14:05", "14:10", true),
            ("2026-10-20 14:05", "14:10", true),
            ("2:05", "2:10 PM", true),
            ("14:05", "14:10 UTC", true),
            ("yesterday 14:05", "today 14:10", false),
            ("yesterday 23:50", "00:10", false),
            ("2026-10-28 14:05", "14:10 +01:00", false),
            ("11:00", "2 PM", false),
            ("yesterday 14:05", "10m ago", false),
        ] {
            assert_eq!(calendar::is_ambiguous_run(first, last, now, zone), is_ambiguous, "{first}..{last}");
        }
    }

    #[test]
    fn an_end_from_a_fast_clock_does_not_extend_a_backup_c153() {
        let last_right = |_| RevisionAt::Found { revision: Index(7), time: 100 };
        let check =
            |asked, end| Dated { asked, revision: Index(7), time: 100 }.not_after(Some(end), last_right).is_ok();
        let far_ahead = u64::from(u32::MAX);
        assert_eq!([check(100, far_ahead), check(101, far_ahead), check(101, 200)], [true, false, true]);
    }

    #[test]
    fn a_time_in_the_future_has_no_revision_c153() {
        let asked = Timestamp::now().as_second().unsigned_abs() + 86_400;
        let refusal = Dated::of(asked, RevisionAt::Found { revision: Index(7), time: 0 }).expect_err("it is tomorrow");
        assert!(refusal.what.contains("in the future"), "{refusal:?}");
    }

    #[test]
    fn a_time_that_is_ambiguous_or_has_not_been_is_refused_with_the_cause_c153() {
        for (text, words) in [
            ("yesterday 02:30", "set back; write '2026-10-25 02:30:00 +02' or '2026-10-25 02:30:00 +01'"),
            ("2026-03-29 02:30", "did not exist"),
            ("10 ago", "write a revision"),
            ("25:00", "write a revision"),
            ("11:05 IST", "`IST` is not the local time zone"),
            ("Tue 11:05", "2026-10-26 is a Monday"),
            ("14:05 PM", "write a revision"),
            ("11:05 11:06", "write a revision"),
            ("09:00-09:30", "two times"),
            ("yesterday 23:50-00:10", "two times"),
            ("01/07/2026", "write a revision"),
            ("yesterdy 10:05Z", "write a revision"),
            ("last Mon 11:05 +01:00", "write a revision"),
            ("today", "write a revision"),
            ("99999999999999999999", "write a revision"),
            ("-5", "write a revision"),
            ("", "write a revision"),
        ] {
            let why = parse(text).expect_err(text);
            assert!(why.contains(words), "{text}: {why}");
        }
    }
}
