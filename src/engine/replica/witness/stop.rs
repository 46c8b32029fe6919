//! An orderly stop of one member, after which the other serves with or without the bucket (C-390).
//!
//! The *leaver* reports that it stops, so the other member claims at once. If that has not ended its vote after a
//! short time, the leaver offers to wait for its demotion. The leader then disarms the pair, and demotes it.
//!
//! A leader whose disarming the leaver never stores can neither commit nor claim. It therefore disarms only on a fresh
//! offer, and the leaver stays well beyond the end of that. A member of version 0.9.0 makes no offer.

use base::time::{Span, Time};
use raft::Raft;
use raft::safety::pair;

use super::partner::Partner;
use crate::limits;

/// The stop of this node.
#[derive(Debug)]
pub struct OwnStop {
    began: Time,
    /// Since when the node has not led, so that the other member can claim.
    left_role: Option<Time>,
    /// The process must not exit yet.
    pub is_held: bool,
}

impl OwnStop {
    /// The stop is held until the next batch has decided.
    pub fn new(now: Time) -> OwnStop {
        OwnStop { began: now, left_role: None, is_held: true }
    }

    /// Decides whether the process must stay, and returns whether it offers to wait for its demotion.
    pub fn advance(&mut self, now: Time, partner: Option<&Partner>, raft: &Raft, election_timeout: Span) -> bool {
        let pairing = &raft.configuration().pairing;
        let partner = partner.filter(|partner| partner.is_near(now, election_timeout));
        let (Some(partner), Some(_)) = (partner, &pairing.witness) else {
            self.is_held = false;
            return false;
        };
        if raft.is_leader() {
            // Both members stop. After a disarming without a demotion, neither could start without the other.
            self.is_held = partner.awaits_demotion() && !pairing.is_armed;
            return false;
        }
        self.left_role.get_or_insert(now);
        if partner.is_leaving() {
            self.is_held = false;
            return false;
        }
        // The leader may be waiting for this node to store the disarming. The driver bounds that wait.
        if !pairing.is_armed {
            self.is_held = true;
            return true;
        }
        self.is_held = now < self.gives_up_at();
        (self.offer_begins_at()..self.offer_ends_at()).contains(&now)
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
    if !raft.configuration().pairing.is_armed {
        let is_demoted = pair::demote_partner(raft, now).is_ok();
        if is_demoted {
            base::mark!("replica: a member that stops is demoted without the witness");
        }
        return is_demoted;
    }
    may_disarm && super::arming::disarm(now, raft)
}
