//! A look at one epoch in the bucket, which changes nothing (C-385, C-388, C-389).

use base::time::{Span, Time};
use protocol::Incarnation;
use protocol::pair::Ticket;
use raft::Raft;
use raft::safety::pair;

use crate::limits;
use crate::replica::{BucketAnswer, BucketObject, EpochState};

/// Reads an epoch's objects, and the marker last. Only a marker that exists *after* them shows that their absence is
/// not that of an emptied bucket.
#[derive(Clone, Copy, Debug)]
pub struct Inspection {
    epoch: u64,
    next: BucketObject,
    is_of_present: bool,
    /// The disk that the ticket names, once that is read.
    holder: Option<Incarnation>,
}

impl Inspection {
    /// Finds out whether the ticket of the present epoch can still be won, and else whether it has been used.
    pub fn of_present(epoch: u64) -> Inspection {
        Inspection { epoch, next: BucketObject::Ticket(epoch), is_of_present: true, holder: None }
    }

    /// Finds out whether the cluster has reached an epoch that this node's log lacks.
    pub fn of_next(epoch: u64) -> Inspection {
        Inspection { epoch, next: BucketObject::Notice(epoch), is_of_present: false, holder: None }
    }

    /// The object that is to be read.
    pub fn object(&self) -> BucketObject {
        self.next
    }

    /// Takes the answer to a read that has not failed. Returns the result once there is one.
    pub fn answered(&mut self, answer: BucketAnswer) -> Option<EpochState> {
        self.next = match (self.next, answer) {
            (BucketObject::Notice(_), BucketAnswer::Found(_)) => return Some(EpochState::Begun),
            (BucketObject::Ticket(_), BucketAnswer::Found(holder)) if self.is_of_present => {
                self.holder = Some(holder.disk);
                BucketObject::Alone(self.epoch)
            }
            (BucketObject::Alone(_), BucketAnswer::Found(holder)) => return Some(EpochState::Alone(holder)),
            (BucketObject::Alone(_), BucketAnswer::Absent) => return self.holder.map(EpochState::Decided),
            (BucketObject::Ticket(_), BucketAnswer::Found(holder)) => return Some(EpochState::Decided(holder.disk)),
            (BucketObject::Marker, BucketAnswer::Found(_)) => return Some(EpochState::Open),
            (BucketObject::Marker, BucketAnswer::Absent) => return Some(EpochState::NoMarker),
            (BucketObject::Notice(_), BucketAnswer::Absent) => BucketObject::Ticket(self.epoch),
            (BucketObject::Ticket(_), BucketAnswer::Absent) => BucketObject::Marker,
            (object, _) => object,
        };
        None
    }
}

/// The result of the last inspection, and the waits that depend on one.
#[derive(Debug, Default)]
pub struct Inspections {
    /// The epoch that was inspected last, and the result.
    last: Option<(Ticket, EpochState)>,
    /// When that epoch is inspected again.
    next: Time,
    /// When elections stop waiting for an inspection. The next batch sets it if it is missing.
    wait_ends: Option<Time>,
    /// The process has followed another leader. If it is a sole voter without having gone on alone, it is thus a copy
    /// that has caught up into its own past, whatever the witness shows (C-388).
    has_followed: bool,
}

impl Inspections {
    /// The state of the ticket's epoch, if that was inspected last.
    pub fn state_of(&self, ticket: Ticket) -> Option<EpochState> {
        match self.last {
            Some((inspected, state)) if inspected == ticket => Some(state),
            _ => None,
        }
    }

    pub fn is_due(&self, now: Time, ticket: Ticket) -> bool {
        now >= self.next || self.state_of(ticket).is_none()
    }

    pub fn forget(&mut self) {
        self.last = None;
    }

    pub fn forget_used_ticket(&mut self) {
        if matches!(self.last, Some((_, EpochState::Decided(_)))) {
            self.forget();
        }
    }

    pub fn note_leader(&mut self, raft: &Raft) {
        if raft.leader().is_some() && !raft.is_leader() {
            self.has_followed = true;
        }
    }

    /// Makes elections wait for the next inspection, as a start does (C-389).
    pub fn hold_elections(&mut self, raft: &mut Raft) {
        pair::await_inspection(raft);
        self.wait_ends = None;
    }

    /// Ends that wait if it is needless or has taken too long. Returns when it times out.
    pub fn release_elections_if_due(&mut self, now: Time, raft: &mut Raft) -> Time {
        let wait_ends = *self.wait_ends.get_or_insert(now + Span::millis(limits::WITNESS_ELECTION_WAIT_MS));
        if now >= wait_ends || !raft.configuration().pairing.is_armed {
            pair::end_wait_for_inspection(raft, now);
        }
        wait_ends
    }

    /// Takes the result of an inspection, and passes it on to Raft.
    pub fn record(&mut self, now: Time, ticket: Ticket, state: EpochState, raft: &mut Raft) {
        self.last = Some((ticket, state));
        self.next = match state {
            EpochState::Alone(_) => Time::NEVER,
            EpochState::Decided(_) if raft.leader().is_none() => {
                now + Span::millis(limits::WITNESS_DECIDED_INSPECTION_MS)
            }
            _ => now + Span::millis(limits::WITNESS_INSPECTION_MS),
        };
        if let EpochState::Alone(holder) = state {
            pair::note_time_alone(raft, now, ticket, holder.committed.unwrap_or_default());
        }
        pair::end_wait_for_inspection(raft, now);
        let is_next_epoch_open = state == EpochState::Open && pair::ticket_to_check(raft) == Some(ticket);
        if is_next_epoch_open && !self.has_followed {
            base::mark!("replica: the witness lets a sole voter lead");
            pair::assume_current(raft, now);
        }
    }
}

/// The epoch that this node inspects: the next one for a sole voter's start, or else the armed one for a voter.
pub fn ticket_of_interest(raft: &Raft) -> Option<Ticket> {
    if !raft.is_voter() {
        return None;
    }
    pair::ticket_to_check(raft).or(raft.configuration().pairing.ticket())
}
