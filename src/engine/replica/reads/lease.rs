//! The replica's part of the read lease (C-14, C-18): decides whether and with which peers to use it, and publishes it
//! to the io threads.
//!
//! A read lease rests on *promises*: a follower promises the leader not to vote during a period called the *lease
//! span*.

use base::time::Time;
use protocol::message::{Envelope, Message, READ_LEASE_LEVEL};
use raft::Raft;

use crate::replica::appender::{Appender, LogRules};
use crate::replica::formation::Formation;
use crate::replica::{Effects, Published};

/// How a leader permits linearizable reads: the setting `reads`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadsBy {
    /// Use a round trip to a majority, and rely on no clock. As a follower, the node also never promises a leader to
    /// withhold its vote.
    #[default]
    Round,
    /// Use the read lease while it is valid, and a round trip otherwise.
    Lease,
}

/// Decides whether this node uses read leases, and whether it gives promises.
#[derive(Debug, Default)]
pub struct LeasePolicy {
    reads_by: ReadsBy,
}

impl LeasePolicy {
    /// Applies the setting `reads`, which may change at any time. The node still keeps any promise to withhold its vote
    /// that it has given.
    pub fn set_reads_by(&mut self, reads_by: ReadsBy) {
        self.reads_by = reads_by;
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
    pub fn renew(&self, appender: &mut Appender<'_>, published: &Published) {
        if !self.uses_leases(appender) {
            return;
        }
        let has_span = has_lease_span(appender.raft);
        if published.read_lease.take_wanted() {
            appender.raft.want_lease();
        }
        // A leader gives no promises, but like its followers it must record on disk that it has taken part, so that it
        // can go on under `cluster-level = hold`.
        if !has_span && appender.raft.lease_until().is_some() {
            appender.raft.store_lease_span();
        }
    }

    /// Publishes the read lease to the io threads. Call this before sending `effects`, because they can invalidate the
    /// read lease: they may hold a vote, TIMEOUT_NOW, a new configuration, or a commit index that a follower could
    /// apply before this node does.
    pub fn publish(&self, effects: &Effects, appender: &Appender<'_>, published: &Published) {
        let serves = effects.stop.is_none() && appender.formation.serves_clients();
        let is_applied = appender.store.applied() >= appender.raft.commit_index();
        let until = if serves && is_applied { appender.raft.lease_until() } else { None };
        // A sole voter is its own majority. Its read lease never expires, and so depends on no clock and no setting.
        let until = until.filter(|until| *until == Time::NEVER || self.uses_leases(appender));
        published.read_lease.set(until);
    }

    /// Whether this node uses read leases. A leader does not start using them while a node with an older version is
    /// connected, because their first use makes the data directory unreadable for older versions (C-36).
    pub fn uses_leases(&self, appender: &Appender<'_>) -> bool {
        self.may_promise(appender.raft, appender.rules)
            && (has_lease_span(appender.raft) || !has_older_peer(appender.formation))
    }

    /// Whether this node may take part in a read lease by withholding its vote. Doing so for the first time makes the
    /// data directory unreadable for older versions, so `cluster-level = hold` forbids it unless the node has taken
    /// part before (C-36).
    fn may_promise(&self, raft: &Raft, rules: &LogRules) -> bool {
        self.reads_by == ReadsBy::Lease && (!rules.is_level_held() || has_lease_span(raft))
    }
}

fn has_older_peer(formation: &Formation) -> bool {
    formation.connected_ids().any(|id| !formation.supports_level(id, READ_LEASE_LEVEL))
}

fn has_lease_span(raft: &Raft) -> bool {
    raft.hard_state().lease_span_us > 0
}
