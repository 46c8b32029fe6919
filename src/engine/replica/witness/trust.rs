//! The setting `witness-claim-after`, by which a process claims without being current (C-383).
//!
//! After a power cut, only the other member could show that this node's data directory is no older copy. The setting
//! is an operator's standing word that it is none. That word is given before anything has happened, so it permits less
//! than `raftkv witness claim`: one claim for an open ticket. Until that is won, the process is not current.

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

    /// The ticket that the setting lets this process claim now, if the other member has failed.
    pub fn ticket(&self, now: Time, raft: &Raft, formation: &Formation) -> Option<Ticket> {
        let has_waited = now.since(self.started) >= self.claim_after?;
        // A member that refuses this node runs, and may know that it is a copy (C-38).
        let may_be_copy = self.is_known_copy || formation.is_turned_away();
        if !has_waited || may_be_copy {
            return None;
        }
        pair::claimable_ticket_on_trust(raft)
    }
}
