//! The read lease beside consensus (C-14, C-18): whether this node takes part, with which peers, and what its io threads are told.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use protocol::format::Format;
use protocol::message::{Envelope, Message, READ_LEASE_LEVEL};

use super::effects::Effects;
use super::{formation, Phase, Replica};
use crate::time::Time;

/// How a leader permits linearizable reads: the setting `reads`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadsBy {
    /// Leases if the disk has a lease span, from the cluster's formation, a promise or a lease; else rounds.
    Auto,
    /// A round trip to a majority. The node gives no promises either.
    Round,
    /// A lease while one runs; else a round trip.
    Lease,
}

/// Whether this process has founded its cluster together with versions that all know leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Founded {
    No,
    /// Only the creator of the Format is sure to have met all founders.
    Unsure,
    WithLeases,
}

/// The lease as the raft thread and the io threads share it.
#[derive(Debug, Default)]
pub struct ReadLease {
    /// Before this moment the published state holds every entry that anybody knows to be committed; 0 = no lease.
    /// SeqCst: a revocation is ordered before a read by way of other machines, which no release and acquire pair describes.
    until: AtomicU64,
    /// Reads have arrived since the raft thread last looked. A hint: it decides about renewals only.
    is_wanted: AtomicBool,
}

impl ReadLease {
    /// Whether reads that arrived before `now` was read may be answered from a state that is pinned after this call.
    pub fn permits(&self, now: Time) -> bool {
        now.0 < self.until.load(Ordering::SeqCst)
    }

    /// Asks for the lease to be taken or renewed.
    pub fn want(&self) {
        if !self.is_wanted.load(Ordering::Relaxed) {
            self.is_wanted.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn take_wanted(&self) -> bool {
        self.is_wanted.load(Ordering::Relaxed) && self.is_wanted.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn set(&self, until: Option<Time>) {
        let Time(until) = until.unwrap_or_default();
        // Only the raft thread stores.
        if self.until.load(Ordering::Relaxed) != until {
            self.until.store(until, Ordering::SeqCst);
        }
    }
}

impl Replica {
    /// Takes the setting `reads`; it may change at any time. Promises that were given are kept.
    pub fn set_reads_by(&mut self, reads_by: ReadsBy) {
        self.reads_by = reads_by;
    }

    /// This node has just stored the Format.
    pub(super) fn found_with_leases(&mut self, format: &Format) {
        if formation::names(format, self.settings.id, self.settings.incarnation) && self.may_promise() {
            self.founded = Founded::Unsure;
            self.meet_founders();
        }
    }

    /// Marks a founder's disk for leases once it has met all others, unless an older version is among them.
    fn meet_founders(&mut self) {
        if self.has_older_peer() || !self.may_promise() {
            self.founded = Founded::No;
            return;
        }
        let Phase::Member(raft) = &mut self.phase else { return };
        if raft.configuration().members().all(|member| member.id == self.settings.id || self.formation.is_here(member))
        {
            self.founded = Founded::WithLeases;
            raft.store_lease_span();
        }
    }

    fn has_older_peer(&self) -> bool {
        self.formation.connected_ids().any(|id| !self.formation.knows_level(id, READ_LEASE_LEVEL))
    }

    /// Strikes out a request for a promise that this node does not give, and the echo of an older version, which promises nothing.
    pub(super) fn screen_promise(&self, envelope: &mut Envelope) {
        let keeps_promises = |id| sabotage!(OldVersionPromises, self.formation.knows_level(id, READ_LEASE_LEVEL), true);
        match &mut envelope.message {
            Message::AppendEntries(append) if !self.may_promise() => append.lease_span_us = 0,
            Message::AppendReply(reply) if !keeps_promises(envelope.from) => reply.lease_span_us = 0,
            _ => {}
        }
    }

    /// Passes the io threads' wish on to raft.
    pub(super) fn renew_read_lease(&mut self) {
        if self.founded == Founded::Unsure {
            self.meet_founders();
        }
        let (uses_leases, has_span) = (self.uses_leases(), self.has_lease_span());
        let (true, Phase::Member(raft)) = (uses_leases, &mut self.phase) else { return };
        if self.published.read_lease.take_wanted() {
            raft.want_lease();
        }
        // A leader promises nothing, but its disk must tell `auto` that the cluster uses leases, as those of its followers do.
        if !has_span && raft.lease_until().is_some() {
            raft.store_lease_span();
        }
    }

    /// Tells the io threads. This precedes the departure of `effects`, which may hold a vote, TIMEOUT_NOW, other members, or a commit
    /// index that a follower applies sooner than this node.
    pub(super) fn publish_read_lease(&self, effects: &Effects) {
        let serves = self.uses_leases() && effects.stop.is_none() && !self.formation.is_shadow();
        let until = self.raft().filter(|_| serves).and_then(|raft| {
            let is_applied = sabotage!(LeaseBeforeApplied, self.store.applied() >= raft.commit_index(), true);
            raft.lease_until().filter(|_| is_applied)
        });
        self.published.read_lease.set(until);
    }

    /// The first promise closes a disk to older versions, so none is asked for beside one of these (C-36).
    pub(super) fn uses_leases(&self) -> bool {
        let is_wished = self.reads_by == ReadsBy::Lease || self.founded == Founded::WithLeases;
        self.may_promise() && (self.has_lease_span() || is_wished && !self.has_older_peer())
    }

    /// Older versions refuse a disk with a lease span, so a held level keeps the first one out (C-36).
    fn may_promise(&self) -> bool {
        self.reads_by != ReadsBy::Round && (!self.is_level_held || self.has_lease_span())
    }

    fn has_lease_span(&self) -> bool {
        self.raft().is_some_and(|raft| raft.hard_state().lease_span_us > 0)
    }
}
