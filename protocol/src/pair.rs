//! Two voters and a *witness*, which is a bucket that decides which of them may go on alone.
//!
//! The [`Pairing`] is part of the [`Configuration`](crate::configuration::Configuration).

use crate::entry::EntryId;
use crate::ids::NodeId;

/// The feature level that a [`Pairing`] and a [`PairReport`] need.
pub const WITNESS_LEVEL: u32 = 10;

/// The last epoch. No cluster counts that far, but a forged entry or file may claim it.
pub(crate) const EPOCH_MAX: u64 = u64::MAX - 1;

/// A cluster's use of a witness. A cluster that has never had one has the default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pairing {
    /// The witness, if one is set.
    pub witness: Option<Witness>,
    /// The number of times that the cluster has been armed. It is never reset.
    pub epoch: u64,
    /// Whether the holder of this epoch's ticket may go on alone. It requires a witness and exactly two voters.
    pub is_armed: bool,
    /// The learner that was a voter until the other one went on alone.
    pub demoted: Option<NodeId>,
}

/// A place in an S3 bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Witness {
    /// The URL of the store.
    pub endpoint: String,
    /// The region for which requests are signed.
    pub region: String,
    /// The name of the bucket.
    pub bucket: String,
    /// The beginning of the objects' names.
    pub prefix: String,
    /// A partly random number that follows the prefix. Objects under an earlier id mean nothing.
    pub id: u64,
}

/// The name of the object that decides one epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    /// The [`Witness::id`].
    pub witness: u64,
    /// The [`Pairing::epoch`].
    pub epoch: u64,
}

/// The sign of life that a member of a pair sends at every heartbeat interval, with or without a leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PairReport {
    /// The last entry of the sender's log.
    pub last: EntryId,
    /// The sender's setting `leader-priority`.
    pub priority: u8,
    /// The syncs of the sender's log are overdue.
    pub is_stalled: bool,
    /// The sender's disk has free space, but has stored nothing for as long as clients wait for a write.
    pub is_hung: bool,
    /// The sender's process is about to exit, and does not lead.
    pub is_leaving: bool,
    /// The sender is leaving, but stays to store a disarming, so that it can be demoted without the witness.
    pub awaits_demotion: bool,
}

impl Pairing {
    /// Returns the ticket of the present epoch, if the cluster is armed.
    pub fn ticket(&self) -> Option<Ticket> {
        if !self.is_armed {
            return None;
        }
        let witness = self.witness.as_ref()?;
        Some(Ticket { witness: witness.id, epoch: self.epoch })
    }

    /// Returns whether there is a witness, and a further epoch.
    pub fn can_arm(&self) -> bool {
        self.witness.is_some() && self.epoch < EPOCH_MAX
    }

    /// Begins the next epoch, if [`Pairing::can_arm`].
    pub fn arm(&mut self) {
        if self.can_arm() {
            self.epoch += 1;
            self.is_armed = true;
        }
    }
}
