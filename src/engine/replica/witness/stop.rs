//! An orderly stop of one member, after which the other serves with or without the bucket (C-390).
//!
//! The *leaver* reports that it stops, so the other member claims at once. If that has not ended its vote after a
//! short time, the leaver offers to wait for its demotion. The leader then disarms the pair, and demotes it.
//!
//! A leader whose disarming the leaver never stores can neither commit nor claim. The leaver therefore syncs its log
//! before it offers, and stays for half a second after its offer has ended.

use base::time::{Span, Time};
use raft::safety::pair;
use raft::{AppendSequence, Raft};

use super::partner::Partner;
use crate::limits;
use crate::replica::Effects;

/// The stop of this node.
#[derive(Debug)]
pub struct OwnStop {
    began: Time,
    /// Since when the node has not led, so that the other member can claim.
    left_role: Option<Time>,
    /// The append that must complete before an offer, because a disk that has just begun to hang is not stalled yet.
    probe: Option<AppendSequence>,
    /// The process must not exit yet.
    pub is_held: bool,
}

impl OwnStop {
    /// The stop is held until the next batch has decided.
    pub fn new(now: Time) -> OwnStop {
        OwnStop { began: now, left_role: None, probe: None, is_held: true }
    }

    /// Decides whether the process must stay, and returns whether it offers to wait for its demotion.
    pub fn advance(
        &mut self,
        now: Time,
        partner: Option<&Partner>,
        raft: &mut Raft,
        election_timeout: Span,
        effects: &mut Effects,
    ) -> bool {
        let pairing = &raft.configuration().pairing;
        let is_armed = pairing.is_armed;
        let partner = partner.filter(|partner| partner.is_near(now, election_timeout));
        let (Some(partner), Some(_)) = (partner, &pairing.witness) else {
            self.is_held = false;
            return false;
        };
        if raft.is_leader() {
            // Both members stop. After a disarming without a demotion, neither could start without the other.
            self.is_held = partner.awaits_demotion() && !is_armed;
            return false;
        }
        if self.left_role.is_none() {
            self.left_role = Some(now);
            self.probe = Some(raft.probe_disk());
            effects.more = true;
        }
        if partner.is_leaving() {
            self.is_held = false;
            return false;
        }
        // The leader may be waiting for this node to store the disarming. The driver bounds that wait.
        if !is_armed {
            self.is_held = true;
            return true;
        }
        self.is_held = now < self.gives_up_at();
        self.probe.is_none() && (self.offer_begins_at()..self.offer_ends_at()).contains(&now)
    }

    pub fn persisted(&mut self, sequence: AppendSequence) {
        self.probe.take_if(|probe| *probe <= sequence);
    }

    /// The times at which [`OwnStop::advance`] decides differently.
    pub fn deadlines(&self) -> [Time; 3] {
        [self.offer_begins_at(), self.offer_ends_at(), self.gives_up_at()]
    }

    fn offer_begins_at(&self) -> Time {
        self.left_role.map_or(Time::NEVER, |left| left + Span::millis(limits::STOP_CLAIM_MS))
    }

    fn offer_ends_at(&self) -> Time {
        self.began + Span::millis(limits::STOP_OFFER_MS)
    }

    fn gives_up_at(&self) -> Time {
        self.began + Span::millis(limits::STOP_WAIT_MS)
    }
}

/// Leader: takes the next step for a partner that waits for its demotion. Returns whether it has appended an entry.
pub fn let_partner_go(now: Time, may_disarm: bool, raft: &mut Raft) -> bool {
    if raft.configuration().pairing.is_armed {
        return may_disarm && super::arming::disarm(now, raft);
    }
    let is_demoted = pair::demote_partner(raft, now).is_ok();
    if is_demoted {
        base::mark!("replica: a member that stops is demoted without the witness");
    }
    is_demoted
}
