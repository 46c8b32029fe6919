//! Makes the deadlines in key time count an outage, in a cluster with a Redis port (C-366).
//!
//! Log time stands still without a leader. Each node therefore notes the key time of the last entry with the time, and
//! lets its own clock run on from there. That is its [`Estimate`]. A leader whose estimate is seconds ahead of the key
//! time holds back writes and reads, and asks the voters for theirs:
//!
//! ```text
//!  key time   100 s      leader 160 s      voter 3,760 s      voter 159 s
//!  A majority with the leader has at least 160 s. Less the margin, the downtime rises by 59.5 s.
//! ```
//!
//! The leader then logs the time, whether it has counted the outage or not, which renews all estimates.
//!
//! An estimate counts from some entry, and must not count time that passed before a later write. A leader logs a new
//! offset before such a write (C-150), so an estimate is valid while the log has the offset that it names.

use std::collections::BTreeMap;

use base::time::{Span, Time};
use protocol::command::Command;
use protocol::downtime::{ClockReport, DOWNTIME_LEVEL, Estimate, NO_OFFSET, TTL_RULES_LEVEL};
use protocol::format::{Hello, Member};
use protocol::{EntryId, EntryKind, Index, LogTime, NodeId, Term};
use raft::Proposal;

use super::{Appender, LogRules};
use crate::limits::CLOCK_OFFSET_ERROR_MS_MAX;
use crate::replica::{ClockRecord, Control, Effects};

/// A shorter outage, such as a failover, is not counted.
const OUTAGE_MS_MIN: u64 = 4_000;
/// The record is stored again once the wall clock has moved this far from it.
const RECORD_ERROR_MS_MAX: u64 = 250;
/// This much of an outage is left uncounted, because an estimate can be ahead by the errors of both offsets.
const MARGIN_MS: u64 = 500;
const _: () = assert!(CLOCK_OFFSET_ERROR_MS_MAX + RECORD_ERROR_MS_MAX < MARGIN_MS);
/// A leader logs the time this often, so that the rates of the nodes' clocks add no further error.
const SAMPLE_AGE_MAX: Span = Span::secs(60);
/// The longest time for which a leader waits for answers and for members.
const SURVEY_TIME_MAX: Span = Span::secs(2);
/// For this long after one node has connected, others are expected to follow.
const GATHERING_TIME: Span = Span::secs(5);

#[derive(Debug, Default)]
pub struct Downtime {
    /// This node has a Redis port, or a peer knows of one.
    is_counted: bool,
    /// The end of the log at the start of this process. Applying the entries up to it says nothing about their time.
    replayed: EntryId,
    /// The estimate when this process last applied an entry with the time. It runs on without the wall clock.
    sample: Option<(Time, Estimate)>,
    /// Until when this process has known a leader, with no outage since the sample. The log also lacks the time for which
    /// a failed leader was idle, which alone is no reason to count.
    led_until: Time,
    stored: Option<ClockRecord>,
    last_connection: Time,
    survey: Option<Survey>,
    /// The last entry by which this node has raised the downtime.
    raised_at: EntryId,
}

/// A leader's request for the estimates of the voters.
#[derive(Debug)]
struct Survey {
    term: Term,
    until: Time,
    /// The voters that were asked, with their reports and when those arrived.
    answers: BTreeMap<NodeId, Option<(Time, ClockReport)>>,
}

enum Decision {
    Wait,
    Count {
        ms: u64,
    },
    /// The outage stays uncounted, for this reason if that makes any key late.
    Leave(Option<&'static str>),
}

impl Downtime {
    /// Whether the process has started, or has long been without a leader, since the last entry with the time.
    fn was_interrupted(&self, now: Time) -> bool {
        self.sample.is_none() || now.since(self.led_until).as_millis() >= OUTAGE_MS_MIN
    }
}

impl LogRules {
    pub fn count_outages(&mut self) {
        self.downtime.is_counted = true;
    }

    /// Takes the record of an earlier process or of a restore.
    pub fn set_clock_record(&mut self, record: Option<ClockRecord>) {
        self.downtime.stored = record;
    }

    /// Notes that this process has become a member, with this end of the log.
    pub fn note_start(&mut self, now: Time, last: EntryId) {
        self.downtime.replayed = last;
        self.upgrade.started = now;
    }

    /// Lets a new peer know of the Redis port, because a node without one may lead.
    pub fn connected(&mut self, now: Time, hello: &Hello, effects: &mut Effects) {
        self.clock.want_offset_logged();
        self.upgrade.connected(now, hello);
        self.downtime.last_connection = now;
        if let Some(survey) = &mut self.downtime.survey {
            survey.answers.remove(&hello.node);
        }
        if self.downtime.is_counted {
            effects.send_control(hello.node, Control::Clock(ClockReport::default()));
        }
    }

    pub fn clock_reported(&mut self, now: Time, from: NodeId, report: ClockReport, effects: &mut Effects) {
        self.downtime.is_counted = true;
        if report.is_request {
            effects.send_control(from, Control::Clock(ClockReport { is_request: false, estimate: self.estimate(now) }));
        } else if let Some(answer) = self.downtime.survey.as_mut().and_then(|survey| survey.answers.get_mut(&from)) {
            *answer = Some((now, report));
        }
    }

    /// Leader only: whether the time should be logged to renew the estimates.
    pub(super) fn is_sample_due(&self, now: Time) -> bool {
        let is_recent = self.downtime.sample.is_some_and(|(taken, _)| now.since(taken) < SAMPLE_AGE_MAX);
        self.downtime.is_counted && !is_recent
    }

    pub(super) fn end_of_survey(&self) -> Time {
        self.downtime.survey.as_ref().map_or(Time::NEVER, |survey| survey.until)
    }

    fn estimate(&self, now: Time) -> Option<Estimate> {
        if let Some((taken, estimate)) = self.downtime.sample {
            return Some(aged(estimate, now.since(taken)));
        }
        let ClockRecord { logged_offset, own_offset } = self.downtime.stored?;
        let key_time = LogTime(self.clock.wall(now).0.checked_add_signed(own_offset.checked_neg()?)?);
        Some(Estimate { key_time, logged_offset })
    }
}

impl Appender<'_> {
    /// Renews this node's estimate by the entries that it has just applied, and has the record stored if it is outdated.
    #[inline]
    pub fn keep_estimate(&mut self, now: Time, effects: &mut Effects) {
        let LogRules { clock, downtime, .. } = &mut *self.rules;
        // An entry of an earlier term may have waited through the outage.
        let logged = clock.take_logged().filter(|(id, _)| id.term == self.raft.term() && *id > downtime.replayed);
        if let Some(((_, log_time), logged_offset)) = logged.zip(clock.offset()) {
            downtime.sample = Some((now, Estimate { key_time: self.store.clock(log_time).key_time(), logged_offset }));
            downtime.led_until = now;
        }
        if self.raft.leader().is_some() && !downtime.was_interrupted(now) {
            downtime.led_until = now;
        }
        let (true, Some((taken, sample))) = (downtime.is_counted, downtime.sample) else { return };
        let Estimate { key_time, logged_offset } = aged(sample, now.since(taken));
        let own_offset = clock.wall(now).0.wrapping_sub(key_time.0).cast_signed();
        let is_stored = downtime.stored.is_some_and(|stored| {
            stored.logged_offset == logged_offset && stored.own_offset.abs_diff(own_offset) < RECORD_ERROR_MS_MAX
        });
        if !is_stored {
            downtime.stored = Some(ClockRecord { logged_offset, own_offset });
            effects.clock = downtime.stored;
        }
    }

    /// Whether this node leads, and has yet to decide on an outage. No write and no entry with the time may precede that.
    #[inline]
    pub(super) fn has_open_outage(&self, now: Time) -> bool {
        self.counts_outages() && self.own_outage_ms(now).is_some()
    }

    /// Advances the decision on an outage, and keeps Raft from granting reads that could see the keys before it.
    #[inline]
    pub fn settle_outage(&mut self, now: Time, effects: &mut Effects) {
        let Downtime { is_counted, stored, replayed, .. } = self.rules.downtime;
        if is_counted || stored.is_some() {
            let counts_outages = self.counts_outages();
            self.rules.downtime.is_counted |= counts_outages && self.store.applied() >= replayed.index;
            let outage_ms = if counts_outages { self.own_outage_ms(now) } else { None };
            let awaits_decision = outage_ms.is_some_and(|ms| !self.try_to_settle(now, ms, effects));
            if !awaits_decision {
                self.rules.downtime.survey = None;
            }
            let raised_at = self.rules.downtime.raised_at;
            let after_decision = if raised_at.term == self.raft.term() { raised_at.index } else { Index(0) };
            self.raft.grant_reads_from(if awaits_decision { Index(u64::MAX) } else { after_decision });
        }
    }

    /// The node with the Redis port may be the one that has not returned. From level 12, a record that the previous
    /// process has kept up to date stands in for it. Only the replay of the log shows whether the record is that.
    #[inline]
    fn counts_outages(&self) -> bool {
        let Downtime { is_counted, stored, replayed, .. } = self.rules.downtime;
        let is_current = |record: ClockRecord| {
            self.store.applied() < replayed.index || self.store.clock_offset() == Some(record.logged_offset)
        };
        is_counted || stored.is_some_and(is_current) && self.has_level(TTL_RULES_LEVEL)
    }

    /// Leader only: how far this node's estimate is ahead of the key time, if that is an outage.
    fn own_outage_ms(&self, now: Time) -> Option<u64> {
        let key_time = self.store.clock(self.raft.log_time(now)?).key_time();
        if !self.rules.downtime.was_interrupted(now) || self.rules.is_read_only || self.has_time_entry_in_flight() {
            return None;
        }
        let ms = self.rules.estimate(now)?.key_time.0.saturating_sub(key_time.0);
        (ms >= OUTAGE_MS_MIN).then_some(ms)
    }

    /// Returns whether reads may go on.
    #[cold]
    fn try_to_settle(&mut self, now: Time, own_ms: u64, effects: &mut Effects) -> bool {
        if !self.has_applied_its_term() {
            return false;
        }
        match self.decide(now, own_ms, effects) {
            Decision::Wait => return false,
            Decision::Count { ms } => {
                let mut body = Vec::new();
                Command::CountDowntime { total_ms: self.store.downtime_ms().saturating_add(ms) }.encode(&mut body);
                if !self.ensure_level(now, DOWNTIME_LEVEL) {
                    return false;
                }
                let Ok(id) = self.raft.propose(now, Proposal::own(EntryKind::Command, body)) else { return false };
                self.rules.downtime.raised_at = id;
                self.rules.expiry.note_appended(id);
                self.append_time_entry(now);
                effects.notices.push(format!(
                    "after an outage, the TTLs that count outages advance by {} s since the last entry",
                    (ms + MARGIN_MS) / 1_000
                ));
            }
            Decision::Leave(reason) => {
                let is_logged = self.append_time_entry_at_once(now);
                if let (true, Some(reason)) = (is_logged, reason) {
                    effects.warnings.push(format!("keys expire {} s late after an outage: {reason}", own_ms / 1_000));
                }
            }
        }
        true
    }

    fn decide(&mut self, now: Time, own_ms: u64, effects: &mut Effects) -> Decision {
        if !self.store.has_deadlines_in_key_time() {
            return Decision::Leave(None);
        }
        if self.is_held_below(DOWNTIME_LEVEL) {
            return Decision::Leave(Some("counting it needs feature level 11, and cluster-level is hold"));
        }
        let Appender { raft, store, formation, rules, .. } = self;
        let logged_offset = store.clock_offset().unwrap_or(NO_OFFSET);
        if rules.estimate(now).is_none_or(|own| own.logged_offset != logged_offset) {
            return Decision::Leave(None);
        }
        let is_gathering = now < rules.downtime.last_connection + GATHERING_TIME;
        let term = raft.term();
        rules.downtime.survey.take_if(|survey| survey.term != term);
        let begin = || Survey { term, until: now + SURVEY_TIME_MAX, answers: BTreeMap::new() };
        let survey = rules.downtime.survey.get_or_insert_with(begin);

        let configuration = raft.configuration();
        let is_other = |member: &&Member| member.id != formation.id();
        for voter in configuration.voters.iter().filter(is_other).filter(|voter| formation.is_disk_connected(voter)) {
            survey.answers.entry(voter.id).or_insert_with(|| {
                effects.send_control(voter.id, Control::Clock(ClockReport { is_request: true, estimate: None }));
                None
            });
        }
        let key_time = store.clock(raft.log_time(now).expect("this node leads")).key_time();
        let confirmed_ms =
            survey.confirmed_ms(now, Estimate { key_time, logged_offset }, configuration.voters.len() / 2);
        let ms = confirmed_ms.min(own_ms);

        let may_wait = now < survey.until;
        let lacks_member = configuration.members().filter(is_other).any(|member| !formation.is_disk_connected(member));
        let expects_member = lacks_member && is_gathering;
        let expects_answer = survey.answers.values().any(Option::is_none);
        if may_wait && ms >= OUTAGE_MS_MIN {
            Decision::Count { ms: ms - MARGIN_MS }
        } else if may_wait && (expects_member || expects_answer) {
            Decision::Wait
        } else {
            Decision::Leave(Some("no majority has confirmed its length in time"))
        }
    }
}

impl Survey {
    /// The longest outage that this many other voters confirm. `present` is what the log has.
    fn confirmed_ms(&self, now: Time, present: Estimate, voters: usize) -> u64 {
        let estimates = self.answers.values().filter_map(|answer| {
            let (arrived, report) = (*answer)?;
            Some(aged(report.estimate?, now.since(arrived)))
        });
        let valid = estimates.filter(|estimate| estimate.logged_offset == present.logged_offset);
        let mut outages = Vec::from_iter(valid.map(|estimate| estimate.key_time.0.saturating_sub(present.key_time.0)));
        // The leader's own place, which its own estimate limits afterwards.
        outages.push(u64::MAX);
        outages.sort_unstable();
        outages.into_iter().nth_back(voters).unwrap_or(0)
    }
}

fn aged(estimate: Estimate, age: Span) -> Estimate {
    Estimate { key_time: LogTime(estimate.key_time.0.saturating_add(age.as_millis())), ..estimate }
}
