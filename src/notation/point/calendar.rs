//! Parses a date and a time of day, as people type them and as programs print them.
//!
//! The words may come in any order, because each has a shape of its own: `Tue Dec 29 05:29:22 PM CET 2026` from `date`,
//! `Dec 29 17:29:22` from the journal, `2026-12-29 17:29:22.5 +0100 CET m=+0.1` from Go. A word that is not understood,
//! that occurs twice or that contradicts another is an error, so nothing is guessed.

use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::temporal::Pieces;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use jiff::{Timestamp, ToSpan as _};

use super::FORMS;

const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];
const WEEKDAYS: [&str; 7] = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];

/// The parts that the words have given.
#[derive(Default)]
struct Parts<'a> {
    year: Option<i16>,
    month: Option<i8>,
    day: Option<i8>,
    days_ago: Option<i8>,
    /// Monday is 0.
    weekday: Option<i8>,
    time: Option<Time>,
    is_afternoon: Option<bool>,
    offset: Option<Offset>,
    zone: Option<TimeZone>,
    /// Such as `CET`. It means different offsets in different countries, so it has to be that of the local zone.
    abbreviation: Option<&'a str>,
}

/// `local` returns the local time zone, if the time needs it.
pub(super) fn parse(
    text: &str,
    now: Timestamp,
    local: impl FnOnce() -> Result<TimeZone, String>,
) -> Result<Timestamp, String> {
    if text.split_whitespace().any(is_range) {
        return Err("this looks like two times; write a run with `..`, or an offset after a space".to_owned());
    }
    resolve(Parts::of(text).ok_or(FORMS)?, now, local)
}

/// Whether a run is another one if the date, zone or half of the day that only one end has applies to both.
pub(super) fn is_ambiguous_run(
    first: &str,
    last: &str,
    now: Timestamp,
    local: impl Fn() -> Result<TimeZone, String>,
) -> bool {
    let Some((first, last)) = Parts::of(first).zip(Parts::of(last)) else { return false };
    let run = |first, last| resolve(first, now, &local).ok().zip(resolve(last, now, &local).ok());
    let shared = run(first.completed_by(&last), last.completed_by(&first));
    shared.is_some_and(|(start, end)| start <= end) && shared != run(first, last)
}

/// Whether a word is like `09:00-09:30`, which ISO 8601 reads as one time with an offset.
fn is_range(word: &str) -> bool {
    let time = |text: &str| format!("{text:0>5}").parse::<Time>().ok().filter(|_| text.contains(':'));
    let Some((start, end)) = word.split_once('-') else { return false };
    let have_same_shape = start.matches(':').count() == end.matches(':').count();
    let is_no_offset = |end: Time| end.hour() > 12 || end.minute() % 30 != 0;
    have_same_shape && time(start).zip(time(end)).is_some_and(|(start, end)| start < end || is_no_offset(end))
}

fn resolve(
    mut parts: Parts<'_>,
    now: Timestamp,
    local: impl FnOnce() -> Result<TimeZone, String>,
) -> Result<Timestamp, String> {
    // Beside an offset, an abbreviation is not looked up. A misspelled `yesterday` must not pass for one.
    if parts.offset.is_some() && !parts.abbreviation.is_none_or(is_abbreviation) {
        return Err(FORMS.to_owned());
    }
    let is_utc = parts.abbreviation.is_some_and(|name| ["UTC", "GMT", "Z"].contains(&&*name.to_uppercase()));
    let offset = parts.offset.or(is_utc.then_some(Offset::UTC));
    let zone = offset.map(TimeZone::fixed).or(parts.zone.take()).map_or_else(local, Ok)?;
    let today = now.to_zoned_datetime(zone.clone()).date();
    let date = parts.date(today).ok_or(FORMS)?;
    if parts.weekday.is_some_and(|weekday| weekday != date.weekday().to_monday_zero_offset()) {
        return Err(format!("{date} is a {}; write the date that you mean", date.strftime("%A")));
    }
    let civil = date.to_datetime(parts.time_of_day().ok_or(FORMS)?);
    in_zone(civil, &zone, parts.abbreviation.filter(|_| offset.is_none()))
}

impl<'a> Parts<'a> {
    fn of(text: &'a str) -> Option<Parts<'a>> {
        let mut parts = Parts::default();
        text.split_whitespace().try_for_each(|word| parts.add(word.trim_end_matches(',')))?;
        // In `2 PM`, the number is an hour.
        if parts.is_afternoon.is_some() && parts.time.is_none() && parts.month.is_none() {
            parts.time = Some(Time::new(parts.day.take()?, 0, 0, 0).ok()?);
        }
        Some(parts)
    }

    /// Takes the date, the zone and the half of the day from `other`, where these parts have none.
    fn completed_by(&self, other: &Parts<'a>) -> Parts<'a> {
        let dated = if self.day.is_some() || self.days_ago.is_some() { self } else { other };
        let has_zone = self.offset.is_some() || self.zone.is_some() || self.abbreviation.is_some();
        let zoned = if has_zone { self } else { other };
        let fits_both_halves = self.time.is_some_and(|time| (1..=12).contains(&time.hour()));
        Parts {
            time: self.time,
            is_afternoon: self.is_afternoon.or(other.is_afternoon.filter(|_| fits_both_halves)),
            offset: zoned.offset,
            zone: zoned.zone.clone(),
            abbreviation: zoned.abbreviation,
            ..*dated
        }
    }

    fn add(&mut self, word: &'a str) -> Option<()> {
        let lower = word.to_ascii_lowercase();
        let position_in = |names: &[&str]| names.iter().position(|name| lower.len() >= 3 && name.starts_with(&lower));
        let is_number = word.bytes().all(|byte| byte.is_ascii_digit());
        if let Some(month) = position_in(&MONTHS) {
            return set(&mut self.month, month as i8 + 1);
        }
        if let Some(weekday) = position_in(&WEEKDAYS) {
            return set(&mut self.weekday, weekday as i8);
        }
        match &*lower {
            "today" => set(&mut self.days_ago, 0),
            "yesterday" => set(&mut self.days_ago, 1),
            "noon" => set(&mut self.time, Time::constant(12, 0, 0, 0)),
            "midnight" => set(&mut self.time, Time::midnight()),
            "am" | "pm" => set(&mut self.is_afternoon, lower == "pm"),
            // Go appends its monotonic clock.
            _ if lower.starts_with("m=") => Some(()),
            _ if is_number && word.len() == 4 => set(&mut self.year, word.parse().ok()?),
            // A number after a whole date is an hour.
            _ if is_number && word.len() <= 2 && self.year.is_some() && self.day.is_some() => {
                set(&mut self.time, Time::new(word.parse().ok()?, 0, 0, 0).ok()?)
            }
            _ if is_number && word.len() <= 2 => set(&mut self.day, word.parse().ok()?),
            _ if word.bytes().all(|byte| byte.is_ascii_alphabetic()) => set(&mut self.abbreviation, word),
            _ if word.starts_with(['+', '-']) => {
                let offset = Pieces::parse(&format!("2000-01-01T00:00{word}")).ok()?.to_numeric_offset()?;
                // Go repeats the offset of a zone that has no abbreviation.
                (*self.offset.get_or_insert(offset) == offset).then_some(())
            }
            _ if lower.ends_with("am") || lower.ends_with("pm") => {
                let (time, half) = word.split_at(word.len() - 2);
                self.add(time).and_then(|()| self.add(half))
            }
            _ => self.add_numeric(word),
        }
    }

    /// Adds a date, a time of day or both in the notation of ISO 8601. A time may end in an offset or a zone.
    fn add_numeric(&mut self, word: &str) -> Option<()> {
        let hour_digits = word.find(':').filter(|digits| *digits <= 2);
        // The parser needs a date, and two digits for the hour.
        let text = match hour_digits {
            Some(digits) => format!("2000-01-01T{}{word}", "0".repeat(2 - digits)),
            None if word.contains('[') => word.to_owned(),
            None => word.replace('/', "-"),
        };
        let pieces = Pieces::parse(&text).ok()?;
        if hour_digits.is_none() {
            set(&mut self.year, pieces.date().year())?;
            set(&mut self.month, pieces.date().month())?;
            set(&mut self.day, pieces.date().day())?;
        }
        pieces.time().map_or(Some(()), |time| set(&mut self.time, time))?;
        match pieces.to_numeric_offset() {
            Some(offset) => set(&mut self.offset, offset),
            None => pieces.to_time_zone().ok()?.map_or(Some(()), |zone| set(&mut self.zone, zone)),
        }
    }

    fn date(&self, today: Date) -> Option<Date> {
        match (self.year, self.month, self.day, self.days_ago) {
            (Some(year), Some(month), Some(day), None) => Date::new(year, month, day).ok(),
            // The journal prints no year, and its lines are from the past.
            (None, Some(month), Some(day), None) => {
                let is_ahead = (month, day) > (today.month(), today.day());
                Date::new(today.year() - i16::from(is_ahead), month, day).ok()
            }
            (None, None, None, days_ago) if self.time.is_some() => today.checked_sub(days_ago.unwrap_or(0).days()).ok(),
            _ => None,
        }
    }

    fn time_of_day(&self) -> Option<Time> {
        let time = self.time.unwrap_or(Time::midnight());
        let Some(is_afternoon) = self.is_afternoon else { return Some(time) };
        let hour = Some(time.hour()).filter(|hour| (1..=12).contains(hour))?;
        time.with().hour(hour % 12 + 12 * i8::from(is_afternoon)).build().ok()
    }
}

/// Whether a word has the shape of `CEST` or `ChST`.
fn is_abbreviation(word: &str) -> bool {
    word.len() <= 5 && word.ends_with(|last: char| last.is_ascii_uppercase())
}

/// Sets a part, unless an earlier word has.
fn set<T>(part: &mut Option<T>, value: T) -> Option<()> {
    part.replace(value).is_none().then_some(())
}

fn in_zone(civil: DateTime, zone: &TimeZone, abbreviation: Option<&str>) -> Result<Timestamp, String> {
    let shown = civil.strftime("%F %T");
    let offsets = match zone.to_ambiguous_timestamp(civil).offset() {
        AmbiguousOffset::Unambiguous { offset } => vec![offset],
        AmbiguousOffset::Fold { before, after } => vec![before, after],
        AmbiguousOffset::Gap { .. } => {
            return Err(format!("{shown} did not exist, because the clocks were set forward"));
        }
    };
    let is_named = |time: &Timestamp| {
        abbreviation.is_none_or(|name| zone.to_offset_info(*time).abbreviation().eq_ignore_ascii_case(name))
    };
    let times: Vec<_> = offsets.iter().filter_map(|offset| offset.to_timestamp(civil).ok()).filter(is_named).collect();
    match (&times[..], abbreviation) {
        ([time], _) => Ok(*time),
        ([], Some(name)) => {
            Err(format!("`{name}` is not the local time zone at {shown}; write an offset such as +01:00"))
        }
        ([], None) => Err(FORMS.to_owned()),
        _ => Err(format!(
            "{shown} is ambiguous, because the clocks were set back; write '{shown} {}' or '{shown} {}'",
            offsets[0], offsets[1]
        )),
    }
}
