//! The reports by which the two voters of a pair watch each other. Safety does not depend on any of this.

use base::time::{Span, Time};
use protocol::disk::DiskReport;
use protocol::fitness::DEFAULT_PRIORITY;
use protocol::pair::PairReport;
use protocol::{Incarnation, NodeId};
use raft::Raft;

use super::partner::Partner;
use super::stalls::Stalls;
use crate::limits;
use crate::replica::appender::Appender;
use crate::replica::formation::Formation;
use crate::replica::{Control, Effects};

#[derive(Debug)]
pub struct Reporting {
    /// The other voter, if this node is one of exactly two.
    pub partner: Option<Partner>,
    /// This node's report as it was sent last, but with the present priority.
    pub own: PairReport,
    pub next_report: Time,
}

impl Reporting {
    pub fn new() -> Reporting {
        let own = PairReport { priority: DEFAULT_PRIORITY, ..PairReport::default() };
        Reporting { partner: None, own, next_report: Time(0) }
    }

    /// Notes that bytes have arrived from a peer.
    #[inline]
    pub fn heard(&mut self, now: Time, from: NodeId) {
        if let Some(partner) = &mut self.partner
            && partner.node == from
        {
            partner.heard(now);
        }
    }

    pub fn reported(&mut self, now: Time, from: NodeId, disk: Incarnation, report: PairReport) {
        if let Some(partner) = &mut self.partner
            && partner.is(from, disk)
        {
            partner.reported(now, report);
        }
    }

    /// Follows the configuration in force, and the connection with the other voter.
    pub fn watch_partner(&mut self, now: Time, raft: &Raft, formation: &Formation) {
        let other = match &raft.configuration().voters[..] {
            [own, other] | [other, own] if own.id == formation.id() => other,
            _ => {
                self.partner = None;
                return;
            }
        };
        let partner = match &mut self.partner {
            Some(partner) if partner.is(other.id, other.incarnation) => partner,
            outdated => outdated.insert(Partner::new(now, other.id, other.incarnation)),
        };
        partner.set_connected(now, formation.is_disk_connected(other));
    }

    /// Reports to the other voters of a cluster that has at most two. A sole voter thus sends nothing, so that a copy
    /// of one does not keep the other member from claiming.
    pub fn report_if_due(
        &mut self,
        now: Time,
        disk: DiskReport,
        awaits_demotion: bool,
        Appender { raft, formation, .. }: &Appender<'_>,
        interval: Span,
        effects: &mut Effects,
    ) {
        let is_leaving = disk.is_stopping && !raft.is_leader();
        let has_news = is_leaving != self.own.is_leaving || awaits_demotion != self.own.awaits_demotion;
        if now < self.next_report && !has_news {
            return;
        }
        self.next_report = now + interval;
        let wait = raft.waiting_since().map_or(Span::ZERO, |since| now.since(since));
        self.own.last = raft.last();
        self.own.is_stalled = disk.is_stalled;
        self.own.is_hung = wait >= Span::millis(limits::SYNC_HUNG_MS) && !disk.is_short_of_space;
        self.own.is_leaving = is_leaving;
        self.own.awaits_demotion = awaits_demotion;
        let configuration = raft.configuration();
        if configuration.pairing.witness.is_none() || configuration.voters.len() > 2 {
            return;
        }
        for voter in &configuration.voters {
            if voter.id != formation.id() && formation.is_disk_connected(voter) {
                effects.send_control(voter.id, Control::Pair(self.own));
            }
        }
    }

    pub fn is_partner_leaving(&self) -> bool {
        self.partner.as_ref().is_some_and(Partner::is_leaving)
    }

    pub fn does_partner_await_demotion(&self) -> bool {
        self.partner.as_ref().is_some_and(Partner::awaits_demotion)
    }

    /// Whether the partner would store an entry now.
    pub fn does_partner_work(&self, now: Time, election_timeout: Span) -> bool {
        self.partner.as_ref().is_some_and(|partner| partner.works(now, election_timeout))
    }

    /// Whether this node claims before a partner that may be about to claim too.
    pub fn has_head_start(&self, now: Time, election_timeout: Span) -> bool {
        self.partner.as_ref().is_some_and(|partner| partner.may_be_waiting(now, &self.own, election_timeout))
    }

    /// The time from which the partner counts as failed, unless this node hears from it.
    pub fn partner_fails_at(&self, stalls: &Stalls, election_timeout: Span) -> Time {
        self.partner.as_ref().map_or(Time::NEVER, |partner| partner.fails_at(&self.own, stalls, election_timeout))
    }
}
