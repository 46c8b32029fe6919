//! The replica's part of the read lease (C-14, C-18): decides whether and with which peers to use it, and publishes it to the io threads.
//!
//! A read lease rests on *promises*: a follower promises the leader not to vote during a period called the *lease span*.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use base::time::Time;
use protocol::format::ClusterIdentity;
use protocol::message::{Envelope, Message, READ_LEASE_LEVEL};

use super::effects::Effects;
use super::{formation, Phase, Replica};

/// How a leader permits linearizable reads: the setting `reads`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadsBy {
    /// Use read leases if this node's data directory has them enabled, and round trips otherwise. They are enabled when the node forms a
    /// cluster, or first takes part in a read lease as follower or leader.
    Auto,
    /// Always use a round trip to a majority. As a follower, the node also never promises a leader to withhold its vote.
    Round,
    /// Use the read lease while it is valid, and a round trip otherwise.
    Lease,
}

/// Whether this process formed its cluster, and all initial members support read leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Founded {
    No,
    /// Some initial members have not connected yet, so their versions are unknown. Only the node that formed the cluster is sure to know them all.
    Unsure,
    WithLeases,
}

/// The read lease, shared between the raft thread and the io threads.
#[derive(Debug, Default)]
pub struct ReadLease {
    /// Until this time, the published state holds every entry that any node knows to be committed. Zero means no read lease.
    /// Accesses use SeqCst. A revocation may precede a read only through messages via other machines, and release/acquire ordering cannot
    /// express that.
    until: AtomicU64,
    /// Reads have arrived since the raft thread last checked. This is only a hint for renewals.
    is_wanted: AtomicBool,
}

impl ReadLease {
    /// Whether the read lease is valid at `now`. If so, reads that arrived before `now` may be answered from a state pinned after this call.
    pub fn permits(&self, now: Time) -> bool {
        now.0 < self.until.load(Ordering::SeqCst)
    }

    /// Asks the raft thread to acquire or renew the read lease.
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
    /// Applies the setting `reads`, which may change at any time. The node still keeps any promise to withhold its vote that it has given.
    pub fn set_reads_by(&mut self, reads_by: ReadsBy) {
        self.reads_by = reads_by;
    }

    /// Starts enabling read leases if this node is an initial member. Called when the cluster identity has just been stored.
    pub(super) fn enable_founder_leases(&mut self, identity: &ClusterIdentity) {
        if formation::names(identity, self.settings.id, self.settings.incarnation) && self.may_promise() {
            self.founded = Founded::Unsure;
            self.meet_founders();
        }
    }

    /// Stores the lease span, which enables read leases, once all other initial members are connected. Gives up if a peer runs an older version.
    fn meet_founders(&mut self) {
        if self.has_older_peer() || !self.may_promise() {
            self.founded = Founded::No;
            return;
        }
        let Phase::Member(raft) = &mut self.phase else { return };
        if raft
            .configuration()
            .members()
            .all(|member| member.id == self.settings.id || self.formation.is_disk_connected(member))
        {
            self.founded = Founded::WithLeases;
            raft.store_lease_span();
        }
    }

    fn has_older_peer(&self) -> bool {
        self.formation.connected_ids().any(|id| !self.formation.supports_level(id, READ_LEASE_LEVEL))
    }

    /// Zeroes the read lease duration in an incoming message where it must not count: in a leader's request that this node will not grant,
    /// and in a reply from an older version, which echoes the field but does not withhold its vote.
    pub(super) fn filter_promise(&self, envelope: &mut Envelope) {
        let keeps_promises = |id| self.formation.supports_level(id, READ_LEASE_LEVEL);
        match &mut envelope.message {
            Message::AppendEntries(append) if !self.may_promise() => append.lease_span_us = 0,
            Message::AppendReply(reply) if !keeps_promises(envelope.from) => reply.lease_span_us = 0,
            _ => {}
        }
    }

    /// Passes the io threads' request for a read lease on to Raft.
    pub(super) fn renew_read_lease(&mut self) {
        if self.founded == Founded::Unsure {
            self.meet_founders();
        }
        let (uses_leases, has_span) = (self.uses_leases(), self.has_lease_span());
        let (true, Phase::Member(raft)) = (uses_leases, &mut self.phase) else { return };
        if self.published.read_lease.take_wanted() {
            raft.want_lease();
        }
        // A leader gives no promises, but like its followers it must record on disk that the cluster uses read leases, for `auto`.
        if !has_span && raft.lease_until().is_some() {
            raft.store_lease_span();
        }
    }

    /// Publishes the read lease to the io threads. Call this before sending `effects`, because they can invalidate the read lease: they may hold
    /// a vote, TIMEOUT_NOW, a new configuration, or a commit index that a follower could apply before this node does.
    pub(super) fn publish_read_lease(&self, effects: &Effects) {
        let serves = self.uses_leases() && effects.stop.is_none() && !self.formation.is_second_cluster();
        let until = self.raft().filter(|_| serves).and_then(|raft| {
            let is_applied = self.store.applied() >= raft.commit_index();
            raft.lease_until().filter(|_| is_applied)
        });
        self.published.read_lease.set(until);
    }

    /// Whether this node uses read leases. A leader does not start using them while a node with an older version is connected, because their
    /// first use makes the data directory unreadable for older versions (C-36).
    pub(super) fn uses_leases(&self) -> bool {
        let is_requested = self.reads_by == ReadsBy::Lease || self.founded == Founded::WithLeases;
        self.may_promise() && (self.has_lease_span() || is_requested && !self.has_older_peer())
    }

    /// Whether this node may take part in a read lease by withholding its vote. Doing so for the first time makes the data directory unreadable
    /// for older versions, so `cluster-level = hold` forbids it unless the node has taken part before (C-36).
    fn may_promise(&self) -> bool {
        self.reads_by != ReadsBy::Round && (!self.is_level_held || self.has_lease_span())
    }

    fn has_lease_span(&self) -> bool {
        self.raft().is_some_and(|raft| raft.hard_state().lease_span_us > 0)
    }
}
