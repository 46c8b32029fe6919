//! The read lease (C-14; thesis 6.4.1). Followers promise not to vote for a period called the span. While the promises
//! of a majority are valid, the leader knows without a round trip that no newer leader exists.
//!
//! ```text
//! leader    round begins |------- relied on: 4/5 of the span -------|
//! follower                 \ echo |-------------- promised: the span --------------|
//! ```
//!
//! Clocks need not be synchronised, because each node only measures a duration on its own clock.

use base::time::{Span, Time};
use protocol::Round;
use protocol::message::AppendReply;

use super::{Raft, Role, quorum};
use crate::limits;
use crate::safety::pair;

/// How many times per lease span the leader may ask followers to renew their promise not to vote. The leader remembers
/// only this many requests, because the promises for older requests have already expired.
const RENEWALS_PER_SPAN: usize = 3;

/// The leader's requests that followers promise not to vote. Each promise is stored in the follower's
/// [`Progress`](super::progress::Progress), so it is dropped when the follower is removed.
#[derive(Clone, Debug)]
pub(super) struct ReadLease {
    /// The latest rounds that requested promises, newest first, each with its start time.
    asked: [Option<(Round, Time)>; RENEWALS_PER_SPAN],
    /// Reads have arrived since the last request.
    is_wanted: bool,
    /// When to check whether reads are still arriving. Reads served under the read lease do not wake the event loop.
    pub(super) next_check: Time,
    /// The leader has sent TIMEOUT_NOW in this term, and so has given up the read lease. The message may arrive at any
    /// later time, and nodes vote in the resulting election despite their promises (C-39).
    pub(super) is_renounced: bool,
}

impl ReadLease {
    pub(super) const NONE: ReadLease =
        ReadLease { asked: [None; RENEWALS_PER_SPAN], is_wanted: false, next_check: Time::NEVER, is_renounced: false };

    /// Whether round `next` must begin now in order to renew the read lease.
    pub(super) fn renew_if_due(&mut self, now: Time, next: Round, span: Span) -> bool {
        let interval = Span(span.0 / RENEWALS_PER_SPAN as u64);
        let age = self.asked[0].map(|(_, begun)| now.since(begun));
        let is_due = self.is_wanted && !self.is_renounced && age.is_none_or(|age| age >= interval);
        if is_due {
            self.asked.rotate_right(1);
            self.asked[0] = Some((next, now));
            self.is_wanted = false;
            self.next_check = now + interval;
        } else if now >= self.next_check {
            let outlasts_next_check = age.is_some_and(|age| age + interval < span);
            self.next_check = if outlasts_next_check { now + interval } else { Time::NEVER };
        }
        is_due
    }

    /// Whether the messages of this round ask followers to promise not to vote.
    pub(super) fn asks_in(&self, round: Round) -> bool {
        self.asked[0].is_some_and(|(asked, _)| asked == round)
    }

    /// Until when the leader may rely on the follower's promise not to vote. The time is counted from the start of the
    /// latest round, at or before `reply.round`, that asked for a promise. This is safe because the follower made its
    /// promise after that round had begun.
    pub(super) fn reliable_until(&self, reply: &AppendReply, span: Span) -> Option<Time> {
        let (_, begun) = self.asked.iter().flatten().find(|(round, _)| *round <= reply.round)?;
        let promised = Span::micros(reply.lease_span_us.min(span.as_micros()));
        if promised == Span::ZERO {
            return None;
        }
        Some(*begun + Span(promised.0 * limits::READ_LEASE_RELIED_PERCENT / 100))
    }
}

impl Raft {
    /// Leader: requests a renewal of the read lease, to be sent once a third of the span has passed since the last
    /// request.
    pub fn want_lease(&mut self) {
        if let Role::Leader(leader) = &mut self.role {
            leader.read_lease.is_wanted = true;
        }
    }

    /// Leader: when the read lease expires. Until then no other node commits anything, and the commit index covers
    /// every committed entry.
    ///
    /// Any input or [`Raft::ready`] can revoke the read lease. Call this again, and update the readers, before sending
    /// the messages of a `ready`.
    pub fn lease_until(&self) -> Option<Time> {
        let Role::Leader(leader) = &self.role else { return None };
        if !self.may_grant_reads() || leader.read_lease.is_renounced || self.stop.is_some() {
            return None;
        }
        // Recomputed on every call: after a membership change, the nodes that promised may no longer be a majority
        // (C-28).
        let voters = leader.peers.iter().filter(|peer| peer.votes);
        quorum::reached_by_majority_with(Some(Time::NEVER), voters.map(|peer| peer.promised_until))
    }

    /// Stores the read lease's duration in the hard state. A follower takes part in read leases only once that value is
    /// durable. Does nothing during a campaign, because a candidate's hard state must be fully synced when it wins.
    pub(super) fn store_lease_span(&mut self) {
        self.hard_state.lease_span_us = self.hard_state.lease_span_us.max(self.lease_span().as_micros());
    }

    /// Whether this node is the leader and has given up the read lease for the rest of its term (C-39).
    pub fn has_renounced_lease(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.read_lease.is_renounced)
    }

    /// The read lease's duration. As leader, this node requests that duration; as follower, it grants at most that
    /// duration.
    pub(super) fn lease_span(&self) -> Span {
        Span::millis(limits::READ_LEASE_SPAN_MS).min(self.settings.tuning.election_timeout_min.half())
    }

    /// Follower: promises not to vote for the next `asked_us` microseconds, and returns the span actually promised. The
    /// promise is capped at the span stored on disk, because after a restart the node waits only that long before it
    /// votes.
    pub(super) fn promise(&mut self, now: Time, asked_us: u64) -> u64 {
        if pair::holds_ticket(self) {
            return 0;
        }
        let span_us = asked_us.min(self.durable_hard_state.lease_span_us).min(self.lease_span().as_micros());
        if span_us > 0 {
            self.timers.promised_until = self.timers.promised_until.max(now + Span::micros(span_us));
        }
        span_us
    }

    /// Whether this node has promised a leader not to vote, and the promise is still in force.
    pub(super) fn has_promised(&self, now: Time) -> bool {
        now < self.timers.promised_until
    }
}
