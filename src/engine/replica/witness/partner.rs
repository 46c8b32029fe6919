//! Decides when the other voter of a pair counts as failed. Safety does not depend on any of this.

use std::cmp::Reverse;

use base::time::{Span, Time};
use protocol::pair::PairReport;
use protocol::{Incarnation, NodeId};

use super::stalls::Stalls;
use crate::limits;

/// The other voter's disk, as this node sees it.
#[derive(Debug)]
pub struct Partner {
    pub node: NodeId,
    disk: Incarnation,
    /// When its last byte arrived, or when it became this node's partner.
    heard: Time,
    disconnected_since: Option<Time>,
    /// The last report on its latest connection.
    report: Option<PairReport>,
}

impl Partner {
    pub fn new(now: Time, node: NodeId, disk: Incarnation) -> Partner {
        Partner { node, disk, heard: now, disconnected_since: None, report: None }
    }

    pub fn is(&self, node: NodeId, disk: Incarnation) -> bool {
        self.node == node && self.disk == disk
    }

    pub fn set_connected(&mut self, now: Time, is_connected: bool) {
        if !is_connected {
            self.disconnected_since.get_or_insert(now);
        } else if self.disconnected_since.is_some() {
            self.disconnected_since = None;
            self.report = None;
        }
    }

    /// Notes bytes from the partner's node. They count only if they come from its disk.
    #[inline]
    pub fn heard(&mut self, now: Time) {
        if self.disconnected_since.is_none() {
            self.heard = now;
        }
    }

    pub fn reported(&mut self, now: Time, report: PairReport) {
        self.set_connected(now, true);
        self.heard = now;
        self.report = Some(report);
    }

    pub fn is_leaving(&self) -> bool {
        self.report.is_some_and(|report| report.is_leaving)
    }

    /// The time from which this node claims, unless it hears from the partner.
    pub fn fails_at(&self, own: &PairReport, stalls: &Stalls, election_timeout: Span) -> Time {
        if self.is_leaving() {
            return self.heard;
        }
        let is_hung = self.report.is_some_and(|report| report.is_hung);
        stalls.other_fails_at(is_hung).min(self.absent_at(own, election_timeout))
    }

    /// The time from which the partner has been silent or disconnected for too long.
    fn absent_at(&self, own: &PairReport, election_timeout: Span) -> Time {
        // If only the link has failed, both members claim. The one that would serve worse waits twice as long.
        let is_outranked = self.report.is_some_and(|report| rank(&report) > rank(own));
        let factor = 1 + u64::from(is_outranked);
        let silent_at = self.heard + election_timeout.times(factor);
        let disconnected = Span::millis(limits::PARTNER_DISCONNECTED_MS).times(factor);
        silent_at.min(self.disconnected_since.map_or(Time::NEVER, |since| since + disconnected))
    }

    /// Whether the partner may be alive, hear nothing either, and still be leaving the first claim to this node.
    pub fn may_be_waiting(&self, now: Time, own: &PairReport, election_timeout: Span) -> bool {
        let is_silent = self.disconnected_since.is_none() && !self.is_near(now, election_timeout);
        is_silent && self.report.is_some_and(|report| rank(own) > rank(&report))
    }

    pub fn awaits_demotion(&self) -> bool {
        self.report.is_some_and(|report| report.awaits_demotion)
    }

    /// Whether the partner is connected, and its last report is fresh.
    pub fn is_near(&self, now: Time, election_timeout: Span) -> bool {
        self.disconnected_since.is_none() && now.since(self.heard) < election_timeout.half()
    }

    /// Whether the partner would store an entry now. A pair that has begun to disarm tolerates no failure.
    pub fn works(&self, now: Time, election_timeout: Span) -> bool {
        let Some(report) = self.report else { return false };
        let stays = !report.is_leaving || report.awaits_demotion;
        self.is_near(now, election_timeout) && stays && !report.is_stalled && !report.is_hung
    }
}

fn rank(report: &PairReport) -> (Reverse<bool>, u8) {
    (Reverse(report.is_stalled), report.priority)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Span = Span::secs(1);

    fn report(priority: u8, is_stalled: bool) -> PairReport {
        PairReport { priority, is_stalled, ..PairReport::default() }
    }

    fn heard_at_zero(report: PairReport) -> Partner {
        let mut partner = Partner::new(Time(0), NodeId(1), Incarnation(1));
        partner.reported(Time(0), report);
        partner
    }

    #[test]
    fn the_member_with_the_better_disk_or_else_the_higher_priority_claims_first() {
        let partner = heard_at_zero(report(50, false));
        let wait = |own| partner.absent_at(&own, TIMEOUT).since(Time(0));
        assert_eq!([report(50, false), report(60, false)].map(wait), [TIMEOUT; 2]);
        assert_eq!([report(40, false), report(60, true)].map(wait), [TIMEOUT.times(2); 2]);
    }

    #[test]
    fn the_head_start_of_a_preferred_member_is_short_if_its_process_is_gone() {
        let mut partner = heard_at_zero(report(60, false));
        partner.set_connected(Time(0), false);
        assert_eq!(partner.absent_at(&report(50, false), TIMEOUT), Time(0) + Span::millis(500));
    }

    #[test]
    fn a_partner_that_is_stalled_hung_or_leaving_does_not_work() {
        let works = |change: fn(&mut PairReport)| {
            let mut report = report(50, false);
            change(&mut report);
            heard_at_zero(report).works(Time(0), TIMEOUT)
        };
        assert!(works(|_| {}));
        assert!(!works(|report| report.is_stalled = true));
        assert!(!works(|report| report.is_hung = true));
        assert!(!works(|report| report.is_leaving = true));
    }

    #[test]
    fn bytes_of_another_disk_do_not_postpone_a_claim() {
        let own = report(50, false);
        let mut partner = heard_at_zero(own);
        partner.set_connected(Time(0) + Span::millis(900), false);
        partner.heard(Time(0) + Span::millis(950));
        assert_eq!(partner.absent_at(&own, TIMEOUT), Time(0) + TIMEOUT);
    }
}
