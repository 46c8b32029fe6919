//! The setting `witness-claim-after`, by which a process claims without being current (C-383).
//!
//! After a power cut, only the other member could show that this node's data directory is no older copy. With the
//! setting, the operator declares in advance that it never is one. The setting therefore permits less than
//! `raftkv witness claim`: one claim for an open ticket. Until that is won, the process is not current.

use base::time::{Span, Time};
use protocol::pair::Ticket;
use raft::Raft;
use raft::safety::pair;

use crate::replica::formation::Formation;

#[derive(Debug)]
pub struct Trust {
    /// How long after its start the process waits for the other member. With `None`, it waits for ever.
    pub claim_after: Option<Span>,
    /// See [`Recovered::is_known_copy`](crate::replica::Recovered::is_known_copy).
    pub is_known_copy: bool,
    started: Time,
}

impl Trust {
    pub fn new(now: Time) -> Trust {
        Trust { claim_after: None, is_known_copy: false, started: now }
    }

    /// Returns whether the data directory is suspected to be a copy, if that has changed and must be stored.
    pub fn watch(&mut self, raft: &Raft, formation: &Formation) -> Option<bool> {
        // A member that refuses this node runs, and may know that it is a copy (C-38).
        let is_suspected = !pair::is_current(raft) && (self.is_known_copy || formation.is_turned_away());
        let was_suspected = std::mem::replace(&mut self.is_known_copy, is_suspected);
        if is_suspected == was_suspected { None } else { Some(is_suspected) }
    }

    /// Whether the setting acts once its time has passed.
    pub fn will_claim(&self) -> bool {
        self.claim_after.is_some() && !self.is_known_copy
    }

    /// The ticket that the setting lets this process claim now, if the other member has failed.
    pub fn ticket(&self, now: Time, raft: &Raft) -> Option<Ticket> {
        let has_waited = now.since(self.started) >= self.claim_after?;
        if !has_waited || self.is_known_copy {
            return None;
        }
        pair::claimable_ticket_on_trust(raft)
    }
}
