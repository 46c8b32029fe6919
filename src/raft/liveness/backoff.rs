//! How long an election may take (C-16). The election timeout suits fast disks and links. Two measures stretch it:
//!
//! - A node expects the other voters' disks to be as slow as its own, and allows for their syncs in advance.
//! - Whatever that estimate misses is covered by a back-off, which doubles with each election that ends without a
//!   leader.
//!
//! Only the wait that follows a vote, and a leader's quorum check, are stretched. A follower's wait for its leader and
//! the retry of a PreVote are not, so neither failover nor a node that was cut off becomes slower.

use base::time::{Span, Time};
use protocol::Round;

use super::TimedRound;
use crate::Raft;

/// The back-off grows to about a thousand election timeouts.
const DOUBLINGS_MAX: u32 = 10;
/// A voter finishes the sync in progress and then syncs two meta files (C-7). One more sync covers the variance.
const SYNCS_PER_VOTE: u64 = 4;

#[derive(Clone, Debug, Default)]
pub(crate) struct Backoff {
    doublings: u32,
    /// The durations of this node's last two syncs, and when the later one ended.
    syncs: [Span; 2],
    synced_at: Time,
    /// Leader: the round whose round trip is being measured.
    timed_round: Option<TimedRound>,
}

impl Backoff {
    pub(crate) fn double(&mut self) {
        base::mark!("raft: backed off");
        self.doublings = DOUBLINGS_MAX.min(self.doublings + 1);
        self.timed_round = None;
    }

    /// Records a sync. The appends of one group complete at the same time, and count once.
    pub(crate) fn synced(&mut self, now: Time, duration: Span) {
        if self.synced_at != now {
            self.synced_at = now;
            self.syncs = [self.syncs[1], duration];
        }
    }

    /// How long another voter probably needs to store its vote. The shorter of two syncs ignores a single stall.
    pub(crate) fn vote_time(&self) -> Span {
        self.syncs[0].min(self.syncs[1]).times(SYNCS_PER_VOTE)
    }

    fn stretch(&self, timeout: Span) -> Span {
        timeout.times(1 << self.doublings)
    }

    /// Leader: halves the back-off if a round trip has fitted the halved timeout. Call this when heartbeat `round`
    /// begins, with the newest round that a majority has `confirmed`.
    pub(crate) fn decay(&mut self, now: Time, timeout: Span, round: Round, confirmed: Round) {
        if self.doublings == 0 {
            return;
        }
        if let Some(timed) = self.timed_round {
            if timed.round > confirmed {
                return;
            }
            if now.since(timed.sent_at) < self.stretch(timeout).half() {
                self.doublings -= 1;
                self.timed_round = None;
                return;
            }
        }
        self.timed_round = Some(TimedRound { round, sent_at: now });
    }

    /// Forgets the measurement of an earlier term, whose round numbers mean nothing in a new one.
    pub(crate) fn begin_term(&mut self) {
        self.timed_round = None;
    }
}

impl Raft {
    /// The election timeout with its back-off. A leader steps down if no majority has been in contact for this long.
    pub fn quorum_timeout(&self) -> Span {
        self.timers.backoff.stretch(self.settings.tuning.election_timeout_min)
    }

    /// Follower: ends the back-off once the leader has committed an entry of its term, which shows that it will last.
    pub(crate) fn end_backoff_if_settled(&mut self) {
        if self.timers.backoff.doublings > 0 && self.log.term_at(self.commit) == Some(self.hard_state.term) {
            self.timers.backoff.doublings = 0;
        }
    }
}
