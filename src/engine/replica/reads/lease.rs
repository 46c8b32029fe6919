//! The replica's part of the read lease (C-14, C-18): decides whether and with which peers to use it, and publishes it
//! to the io threads.
//!
//! A read lease rests on *promises*: a follower promises the leader not to vote during a period called the *lease
//! span*.

use base::time::Time;
use protocol::message::{Envelope, Message};

use crate::replica::appender::Appender;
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

    /// Zeroes the duration in a leader's request for a read lease, unless this node gives promises.
    pub fn filter_promise(&self, envelope: &mut Envelope) {
        match &mut envelope.message {
            Message::AppendEntries(append) if !self.uses_leases() => append.lease_span_us = 0,
            _ => {}
        }
    }

    /// Passes the io threads' request for a read lease on to Raft.
    pub fn renew(&self, appender: &mut Appender<'_>, published: &Published) {
        if self.uses_leases() && published.read_lease.take_wanted() {
            appender.raft.want_lease();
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
        let until = until.filter(|until| *until == Time::NEVER || self.uses_leases());
        published.read_lease.set(until);
    }

    pub fn uses_leases(&self) -> bool {
        self.reads_by == ReadsBy::Lease
    }
}
