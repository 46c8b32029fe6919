//! The claim for one ticket (C-380).

use crate::replica::{BucketAction, BucketAnswer, BucketObject, Holder};

/// One process's attempt to win the ticket of one epoch. It can be left and resumed at any step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Claim {
    epoch: u64,
    own: Holder,
    /// An operator has declared that the data directory is no copy, so a ticket of its earlier processes counts.
    accepts_earlier: bool,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Stage {
    /// The write is repeated until it is refused, because only a refusal shows that the store checks the condition.
    Create {
        has_created: bool,
    },
    /// The ticket was there before. If it has been used already, this process runs on a copy or has lost (C-389).
    ReadAlone,
    /// The answer to the write that has won may have been lost, so only the ticket says who holds it.
    ReadTicket,
    /// A marker that exists *after* the ticket was read shows that no earlier ticket has been emptied out.
    ReadMarker,
    Won,
    Lost,
}

impl Claim {
    pub fn new(epoch: u64, own: Holder, accepts_earlier: bool) -> Claim {
        Claim { epoch, own, accepts_earlier, stage: Stage::Create { has_created: false } }
    }

    /// The next request, or `None` once the claim is decided.
    pub fn action(&self) -> Option<BucketAction> {
        let ticket = BucketObject::Ticket(self.epoch);
        match self.stage {
            Stage::Create { .. } => Some(BucketAction::Create(ticket, self.own)),
            Stage::ReadAlone => Some(BucketAction::Read(BucketObject::Alone(self.epoch))),
            Stage::ReadTicket => Some(BucketAction::Read(ticket)),
            Stage::ReadMarker => Some(BucketAction::Read(BucketObject::Marker)),
            Stage::Won | Stage::Lost => None,
        }
    }

    /// Takes the answer to a request that was sent after the previous answer.
    pub fn answered(&mut self, answer: BucketAnswer) {
        self.stage = match (self.stage, answer) {
            (Stage::Create { has_created: false }, BucketAnswer::Created) => Stage::Create { has_created: true },
            (Stage::Create { has_created: true }, BucketAnswer::Created) => Stage::Lost,
            (Stage::Create { has_created: true }, BucketAnswer::Exists) => Stage::ReadTicket,
            (Stage::Create { has_created: false }, BucketAnswer::Exists) => Stage::ReadAlone,
            (Stage::ReadAlone, BucketAnswer::Absent) => Stage::ReadTicket,
            (Stage::ReadAlone, BucketAnswer::Found(_)) => Stage::Lost,
            (Stage::ReadTicket, BucketAnswer::Found(holder)) if self.is_own(holder) => Stage::ReadMarker,
            (Stage::ReadMarker, BucketAnswer::Found(_)) => Stage::Won,
            (Stage::ReadTicket | Stage::ReadMarker, BucketAnswer::Found(_) | BucketAnswer::Absent) => Stage::Lost,
            (stage, _) => stage,
        };
    }

    pub fn is_won(&self) -> bool {
        self.stage == Stage::Won
    }

    pub fn is_lost(&self) -> bool {
        self.stage == Stage::Lost
    }

    fn is_own(&self, holder: Holder) -> bool {
        holder == self.own || self.accepts_earlier && holder.disk == self.own.disk
    }
}
