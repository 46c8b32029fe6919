//! The replica's part of the read lease (C-14, C-18): decides whether and with which peers to use it, and publishes it
//! to the io threads.
//!
//! A read lease rests on *promises*: a follower promises the leader not to vote during a period called the *lease
//! span*.

use protocol::format::ClusterIdentity;
use protocol::message::{Envelope, Message, READ_LEASE_LEVEL};
use raft::Raft;

use crate::replica::appender::{Appender, LogRules};
use crate::replica::formation::Formation;
use crate::replica::{formation, Effects, Published, Settings};

/// How a leader permits linearizable reads: the setting `reads`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadsBy {
    /// Use read leases if this node's data directory has them enabled, and round trips otherwise. They are enabled when
    /// the node forms a cluster, or first takes part in a read lease as follower or leader.
    Auto,
    /// Always use a round trip to a majority. As a follower, the node also never promises a leader to withhold its
    /// vote.
    Round,
    /// Use the read lease while it is valid, and a round trip otherwise.
    Lease,
}

/// Whether this process formed its cluster, and all initial members support read leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Founded {
    No,
    /// Some initial members have not connected yet, so their versions are unknown. Only the node that formed the
    /// cluster is sure to know them all.
    Unsure,
    WithLeases,
}

/// Decides whether this node uses read leases, and whether it gives promises.
#[derive(Debug)]
pub struct LeasePolicy {
    reads_by: ReadsBy,
    founded: Founded,
}

impl Default for LeasePolicy {
    fn default() -> Self {
        Self { reads_by: ReadsBy::Round, founded: Founded::No }
    }
}

impl LeasePolicy {
    /// Applies the setting `reads`, which may change at any time. The node still keeps any promise to withhold its vote
    /// that it has given.
    pub fn set_reads_by(&mut self, reads_by: ReadsBy) {
        self.reads_by = reads_by;
    }

    /// Starts enabling read leases if this node is an initial member. Called when the cluster identity has just been
    /// stored.
    pub fn enable_founder_leases(
        &mut self,
        identity: &ClusterIdentity,
        appender: &mut Appender<'_>,
        settings: &Settings,
    ) {
        if formation::names(identity, appender.formation.id(), settings.incarnation)
            && self.may_promise(appender.raft, appender.rules)
        {
            self.founded = Founded::Unsure;
            self.meet_founders(appender);
        }
    }

    /// Stores the lease span, which enables read leases, once all other initial members are connected. Gives up if a
    /// peer runs an older version.
    fn meet_founders(&mut self, appender: &mut Appender<'_>) {
        if has_older_peer(appender.formation) || !self.may_promise(appender.raft, appender.rules) {
            self.founded = Founded::No;
            return;
        }
        let Appender { raft, formation, .. } = appender;
        if raft
            .configuration()
            .members()
            .all(|member| member.id == formation.id() || formation.is_disk_connected(member))
        {
            self.founded = Founded::WithLeases;
            raft.store_lease_span();
        }
    }

    /// Zeroes the read lease duration in an incoming message where it must not count: in a leader's request that this
    /// node will not grant, and in a reply from an older version, which echoes the field but does not withhold its
    /// vote.
    pub fn filter_promise(&self, envelope: &mut Envelope, raft: &Raft, formation: &Formation, rules: &LogRules) {
        let keeps_promises = |id| formation.supports_level(id, READ_LEASE_LEVEL);
        match &mut envelope.message {
            Message::AppendEntries(append) if !self.may_promise(raft, rules) => append.lease_span_us = 0,
            Message::AppendReply(reply) if !keeps_promises(envelope.from) => reply.lease_span_us = 0,
            _ => {}
        }
    }

    /// Passes the io threads' request for a read lease on to Raft.
    pub fn renew(&mut self, appender: &mut Appender<'_>, published: &Published) {
        if self.founded == Founded::Unsure {
            self.meet_founders(appender);
        }
        if !self.uses_leases(appender) {
            return;
        }
        let has_span = has_lease_span(appender.raft);
        if published.read_lease.take_wanted() {
            appender.raft.want_lease();
        }
        // A leader gives no promises, but like its followers it must record on disk that the cluster uses read leases,
        // for `auto`.
        if !has_span && appender.raft.lease_until().is_some() {
            appender.raft.store_lease_span();
        }
    }

    /// Publishes the read lease to the io threads. Call this before sending `effects`, because they can invalidate the
    /// read lease: they may hold a vote, TIMEOUT_NOW, a new configuration, or a commit index that a follower could
    /// apply before this node does.
    pub fn publish(&self, effects: &Effects, appender: &Appender<'_>, published: &Published) {
        let serves = self.uses_leases(appender) && effects.stop.is_none() && appender.formation.serves_clients();
        let is_applied = appender.store.applied() >= appender.raft.commit_index();
        let until = if serves && is_applied { appender.raft.lease_until() } else { None };
        published.read_lease.set(until);
    }

    /// Whether this node uses read leases. A leader does not start using them while a node with an older version is
    /// connected, because their first use makes the data directory unreadable for older versions (C-36).
    pub fn uses_leases(&self, appender: &Appender<'_>) -> bool {
        let is_requested = self.reads_by == ReadsBy::Lease || self.founded == Founded::WithLeases;
        self.may_promise(appender.raft, appender.rules)
            && (has_lease_span(appender.raft) || is_requested && !has_older_peer(appender.formation))
    }

    /// Whether this node may take part in a read lease by withholding its vote. Doing so for the first time makes the
    /// data directory unreadable for older versions, so `cluster-level = hold` forbids it unless the node has taken
    /// part before (C-36).
    fn may_promise(&self, raft: &Raft, rules: &LogRules) -> bool {
        self.reads_by != ReadsBy::Round && (!rules.is_level_held() || has_lease_span(raft))
    }
}

fn has_older_peer(formation: &Formation) -> bool {
    formation.connected_ids().any(|id| !formation.supports_level(id, READ_LEASE_LEVEL))
}

fn has_lease_span(raft: &Raft) -> bool {
    raft.hard_state().lease_span_us > 0
}
