//! A look at one epoch in the bucket, which changes nothing (C-385, C-388, C-389).

use protocol::Incarnation;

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
