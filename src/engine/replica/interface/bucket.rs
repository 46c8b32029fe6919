//! The requests of a replica to its witness, and their answers (C-380).

use protocol::pair::Witness;
use protocol::Incarnation;

/// One request. The driver makes a single attempt, because the replica must know of each write that may land.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketRequest {
    /// Echoed in [`Input::Bucket`](super::Input::Bucket). A request that gets no answer times out in the replica.
    pub number: u64,
    pub witness: Witness,
    pub action: BucketAction,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum BucketAction {
    /// A PUT with `If-None-Match: *`.
    Create(BucketObject, Holder),
    Read(BucketObject),
}

/// An object under the witness's prefix and id. raftkv never overwrites or deletes one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum BucketObject {
    /// Exists from before a configuration has named the id, so its absence shows that the bucket was emptied.
    Marker,
    /// The ticket of this epoch.
    Ticket(u64),
}

/// The process that an object names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Holder {
    pub disk: Incarnation,
    /// A random number of the process.
    pub process: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum BucketAnswer {
    Created,
    /// Status 412.
    Exists,
    Found(Holder),
    /// The error `NoSuchKey`, and no other.
    Absent,
    /// Any other answer, or none. A write may have landed, or may still land.
    Failed,
}

impl Holder {
    /// The contents of a marker, and of a ticket that only closes its epoch. No disk has the id 0.
    pub const NOBODY: Holder = Holder { disk: Incarnation(0), process: 0 };
}
