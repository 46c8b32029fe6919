//! Cluster membership, as stored in the body of a configuration entry.

use crate::format::{ClusterIdentity, Member};
use crate::ids::{Incarnation, NodeId};
use crate::pair::{EPOCH_MAX, Pairing, WITNESS_LEVEL};
use crate::roster::{Listing, ROSTER_LEVEL, Roster, peer_address};

/// The feature level that membership changes need.
pub const MEMBERS_LEVEL: u32 = 2;
/// The first feature level that is part of the replicated state, so that the result of an entry can depend on it.
pub const RECORDED_LEVEL: u32 = 7;

/// The members of a cluster. A configuration takes effect as soon as its entry is in the log, committed or not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Configuration {
    /// The feature level ([`crate::FEATURE_LEVEL`]) that all members need, or 0 before the first membership change.
    pub level: u32,
    /// The voting members, sorted by id.
    pub voters: Vec<Member>,
    /// The members that receive all entries but do not vote, sorted by id.
    pub learners: Vec<Learner>,
    /// The data directories of former members, in order of removal.
    pub removed: Vec<RemovedDisk>,
    /// The names, the URLs and the reservations. It is empty below [`ROSTER_LEVEL`].
    pub roster: Roster,
    /// The witness, and what it may decide. It is empty below [`WITNESS_LEVEL`].
    pub pairing: Pairing,
}

/// A member without a vote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Learner {
    /// The learner's id and addresses.
    pub member: Member,
    /// Whether the learner is promoted to voter as soon as it has caught up.
    pub is_to_vote: bool,
}

/// A data directory that no longer belongs to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemovedDisk {
    /// The node that used the data directory.
    pub node: NodeId,
    /// The disk id of the data directory.
    pub incarnation: Incarnation,
    /// Whether the removal is permanent. `false` means that the directory was replaced while its node was offline. In that case the old
    /// directory may still rejoin the cluster, but only until its replacement becomes a voter.
    pub is_final: bool,
}

impl Configuration {
    /// Returns the configuration of a cluster whose members have never changed.
    pub fn of(format: &ClusterIdentity) -> Self {
        Self { voters: format.members.clone(), ..Self::default() }
    }

    /// Returns all members: first the voters, then the learners.
    pub fn members(&self) -> impl Iterator<Item = &Member> + Clone {
        self.voters.iter().chain(self.learners.iter().map(|learner| &learner.member))
    }

    /// Returns the member with this id.
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        self.members().find(|member| member.id == id)
    }

    /// Returns whether the node is a member with this disk id.
    pub fn names(&self, id: NodeId, incarnation: Incarnation) -> bool {
        self.member(id).is_some_and(|member| member.incarnation == incarnation)
    }

    /// Returns whether the node is a voter.
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.voters.iter().any(|member| member.id == id)
    }

    /// Returns whether this data directory was removed permanently, so that no later configuration includes it.
    pub fn has_removed(&self, id: NodeId, incarnation: Incarnation) -> bool {
        self.removed.contains(&RemovedDisk { node: id, incarnation, is_final: true })
    }

    /// Returns the listing of a member or a reservation.
    pub fn listing(&self, id: NodeId) -> Option<&Listing> {
        self.roster.listings.iter().find(|listing| listing.id == id)
    }

    /// Returns the members that were added and have no data directory yet.
    pub fn reservations(&self) -> impl Iterator<Item = &Listing> + Clone {
        self.roster.listings.iter().filter(|listing| self.member(listing.id).is_none())
    }

    /// Returns the reservation with this id.
    pub fn reservation(&self, id: NodeId) -> Option<&Listing> {
        self.reservations().find(|listing| listing.id == id)
    }

    /// Returns the number of members and reservations.
    pub fn places(&self) -> usize {
        self.members().count() + self.reservations().count()
    }

    /// Returns whether the members, the roster and the pairing are valid, and fit each other and the level.
    pub fn is_valid(&self) -> bool {
        self.are_members_valid() && self.is_roster_valid() && self.is_pairing_valid()
    }

    fn are_members_valid(&self) -> bool {
        let learners = || self.learners.iter().map(|learner| &learner.member);
        !self.voters.is_empty()
            && self.voters.iter().is_sorted_by(|a, b| a.id < b.id)
            && learners().is_sorted_by(|a, b| a.id < b.id)
            && learners().all(|learner| !self.is_voter(learner.id))
            && self.members().all(|member| member.incarnation != Incarnation(0))
    }

    fn is_roster_valid(&self) -> bool {
        (self.level >= ROSTER_LEVEL || self.roster == Roster::default())
            && self.roster.listings.is_sorted_by(|a, b| a.id < b.id)
            && self.reservations().all(|listing| peer_address(&listing.description.peer_urls).is_some())
    }

    fn is_pairing_valid(&self) -> bool {
        let Pairing { witness, epoch, is_armed, demoted } = &self.pairing;
        (self.level >= WITNESS_LEVEL || self.pairing == Pairing::default())
            && *epoch <= EPOCH_MAX
            && (!is_armed || witness.is_some() && *epoch > 0 && self.voters.len() == 2)
            && demoted.is_none_or(|node| self.learners.iter().any(|learner| learner.member.id == node))
    }
}
