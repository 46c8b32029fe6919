//! A leader gives up its role because of its disk only if that helps (C-13): if a majority of the other voters could
//! make the progress that it cannot make. A sole member, and a leader whose peers are as slow, therefore lead on.

use base::time::{Span, Time};

use super::progress::Progress;
use super::{Raft, Role};
use crate::limits;

/// A peer's disk counts as faster if this many of its syncs fit into the leader's wait. Equal disks differ by up to
/// three, because a group with a hard state has three syncs.
const FASTER_BY: u64 = 4;
/// The wait for a sync grows to 64 election timeouts.
const DOUBLINGS_MAX: u32 = 6;
/// The wait is reset after this many election timeouts without an overdue sync.
const TIMELY_FOR: u64 = 60;

/// How often this node has given up leadership for its disk. Each time doubles its next wait, so that leadership does
/// not bounce between nodes that are slow in turns.
#[derive(Clone, Debug, Default)]
pub(super) struct Departures {
    count: u32,
    /// When the last overdue sync ended.
    overdue_at: Time,
}

impl Departures {
    pub(super) fn synced(&mut self, now: Time, duration: Span, timeout: Span) {
        if duration >= timeout {
            self.overdue_at = now;
        } else if now.since(self.overdue_at) >= timeout.times(TIMELY_FOR) {
            self.count = 0;
        }
    }
}

/// The longest pause of a log that is slowed down (C-41). Raft takes it for a slow sync, so it stays well below the
/// election timeout.
pub fn log_pause_max(election_timeout: Span) -> Span {
    Span(election_timeout.0 / limits::LOG_PAUSES_PER_ELECTION_TIMEOUT).min(Span::millis(limits::LOG_PAUSE_MS_MAX))
}

impl Raft {
    /// Takes the limit on the log's rate. A leader then appends only as much at once as one pause makes up for.
    pub fn set_log_rate(&mut self, bytes_per_second: Option<u64>) {
        let pause = log_pause_max(self.settings.tuning.election_timeout_min);
        self.undurable_bytes_max = bytes_per_second.map_or(usize::MAX, |rate| pause.bytes_at(rate).max(1));
    }

    /// How long this node, as a leader, waits for a sync before it considers giving up its role.
    pub fn sync_timeout(&self) -> Span {
        self.settings.tuning.election_timeout_min.times(1 << self.timers.departures.count)
    }

    /// Whether this node's pending appends have made no progress for an election timeout.
    pub(super) fn is_sync_overdue(&self, now: Time) -> bool {
        self.log.waiting_since().is_some_and(|since| now.since(since) >= self.settings.tuning.election_timeout_min)
    }

    /// Leader: starts a transfer if another node would lead better. Returns true if this node must step down instead,
    /// because no transfer is possible, or because the transfer has failed.
    pub(super) fn leave_for_disk(&mut self, now: Time) -> bool {
        if self.transferring().is_some() && self.can_transfer_without_disk(now) {
            return false;
        }
        let Role::Leader(leader) = &mut self.role else { return false };
        if std::mem::take(&mut leader.is_leaving) {
            return self.is_sync_overdue(now);
        }
        if !self.is_outpaced(now) {
            return false;
        }
        self.timers.departures =
            Departures { count: DOUBLINGS_MAX.min(self.timers.departures.count + 1), overdue_at: now };
        let successor = self.successors(now).next();
        let has_begun = successor.is_some_and(|id| self.can_transfer_without_disk(now) && self.transfer(now, id));
        if let (true, Role::Leader(leader)) = (has_begun, &mut self.role) {
            base::mark!("raft: hands over because the disk is slow");
            leader.is_leaving = true;
        }
        !has_begun
    }

    /// Leader: whether the whole log is committed, as a transfer needs it, or the followers are bringing that about.
    fn can_transfer_without_disk(&self, now: Time) -> bool {
        self.commit == self.log.last().index || self.commit > self.log.durable() && !self.is_in_every_quorum(now)
    }

    /// Leader: whether its sync has timed out, and a majority without it is faster or may be.
    fn is_outpaced(&self, now: Time) -> bool {
        let (Role::Leader(leader), Some(since)) = (&self.role, self.log.waiting_since()) else { return false };
        let wait = now.since(since);
        // A new leader may be waiting for a probe of its disk, and knows nothing about the others yet.
        if wait < self.sync_timeout() || self.awaits_first_replies(now) {
            return false;
        }
        let may_be_faster = |peer: &&Progress| {
            // The link to a silent voter may be all that has failed. It would then help to elect another leader.
            let is_silent = now.since(peer.contacted) >= self.quorum_timeout();
            // Old entries and snapshots come from this node's disk, so a voter that waits for them is not to blame.
            let waits_for_leader = peer.fetching || !peer.follows_closely();
            // A lead proves nothing if the voter has been waiting for its own disk ever since.
            let keeps_up = peer.matched == self.log.last().index || now.since(peer.advanced).times(FASTER_BY) <= wait;
            let is_ahead = peer.matched > self.log.durable() && keeps_up;
            is_silent || (is_ahead || waits_for_leader) && peer.sync_time.times(FASTER_BY) <= wait
        };
        leader.voters().filter(may_be_faster).count() >= self.majority()
    }
}
