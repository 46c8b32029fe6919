//! A leader gives up its role because of its disk only if that helps (C-13): if a majority of the other voters could
//! make the progress that it cannot make. A sole member therefore leads on, and so does a leader whose peers are as
//! slow, or are cut off from each other.

use base::time::{Span, Time};
use protocol::Term;
use raft::{AppendSequence, Progress, Raft};

use super::transfer::transfer_timeout;
use super::{Leadership, successors};
use crate::replica::Settings;
use crate::replica::appender::Appender;
use crate::replica::states::{majority, voting_peers};

/// A peer's disk counts as faster if this many of its syncs fit into the leader's wait. Equal disks differ by up to
/// three, because a group with a hard state has three syncs.
const FASTER_BY: u64 = 4;
/// The wait for a sync grows to 64 election timeouts.
const DOUBLINGS_MAX: u32 = 6;
/// The wait is reset after this many election timeouts without an overdue sync.
const TIMELY_FOR: u64 = 60;

#[derive(Debug, Default)]
pub(super) struct SlowLeader {
    /// How often this node has given up leadership for its disk. Each time doubles its next wait, so that leadership
    /// does not bounce between nodes that are slow in turns.
    departures: u32,
    /// When the last overdue sync ended.
    overdue_at: Time,
    /// The term in which this leader has begun a transfer because of its disk. It steps down if that fails.
    leaving_in: Option<Term>,
}

impl Leadership {
    /// Notes that an append has completed. Call this after `raft` has learned of it.
    #[inline]
    pub fn persisted(&mut self, now: Time, sequence: AppendSequence, raft: &Raft, settings: &Settings) {
        let sync = raft.last_sync();
        // An append that only carries messages needs no sync, and says nothing about the disk.
        if sync.sequence != sequence {
            return;
        }
        let timeout = settings.tuning.election_timeout_min;
        if Span::micros(sync.sync_us.into()) >= timeout {
            self.slow_leader.overdue_at = now;
        } else if now.since(self.slow_leader.overdue_at) >= timeout.times(TIMELY_FOR) {
            self.slow_leader.departures = 0;
        }
    }

    /// How long this node, as a leader, waits for a sync before it considers giving up its role.
    pub fn sync_timeout(&self, settings: &Settings) -> Span {
        self.slow_leader.sync_timeout(settings)
    }
}

impl SlowLeader {
    /// Leader: hands over if another node would lead better. It steps down instead if no transfer is possible, or if
    /// the transfer has failed.
    pub(super) fn leave_if_outpaced(&mut self, now: Time, appender: &mut Appender<'_>, settings: &Settings) {
        if appender.raft.transferring().is_some() && can_transfer_without_disk(now, appender) {
            return;
        }
        let wait = appender.raft.waiting_since().map_or(Span::ZERO, |since| now.since(since));
        let term = appender.raft.term();
        if self.leaving_in == Some(term) {
            self.leaving_in = None;
            if wait >= settings.tuning.election_timeout_min {
                step_down(now, appender.raft);
            }
            return;
        }
        if wait < self.sync_timeout(settings) || !is_outpaced(now, wait, appender) {
            return;
        }
        self.departures = DOUBLINGS_MAX.min(self.departures + 1);
        self.overdue_at = now;
        let has_begun = begin_transfer(now, appender, settings);
        if has_begun {
            base::mark!("replica: hands over because the disk is slow");
            self.leaving_in = Some(term);
        } else {
            step_down(now, appender.raft);
        }
    }

    fn sync_timeout(&self, settings: &Settings) -> Span {
        settings.tuning.election_timeout_min.times(1 << self.departures)
    }
}

fn step_down(now: Time, raft: &mut Raft) {
    base::mark!("replica: stepped down because the disk hangs");
    raft.step_down(now);
}

/// Returns whether a transfer to the fittest voter has begun. Unlike any other, it logs no time first, because that
/// entry would wait for the disk.
fn begin_transfer(now: Time, appender: &mut Appender<'_>, settings: &Settings) -> bool {
    if !can_transfer_without_disk(now, appender) {
        return false;
    }
    let Some(&to) = successors(now, appender, settings).first() else { return false };
    let timeout = transfer_timeout(now, to, appender, settings);
    appender.raft.transfer(now, to, timeout)
}

/// Leader: whether the whole log is committed, as a transfer needs it, or the followers are bringing that about.
fn can_transfer_without_disk(now: Time, Appender { raft, states, .. }: &Appender<'_>) -> bool {
    let is_all_committed = raft.commit_index() == raft.last().index;
    let do_followers_commit = raft.commit_index() > raft.durable_index() && !states.is_in_every_quorum(now, raft);
    is_all_committed || do_followers_commit
}

/// Leader: whether a majority without it is faster than its sync, which has taken `wait` so far, or may be.
fn is_outpaced(now: Time, wait: Span, Appender { raft, states, .. }: &Appender<'_>) -> bool {
    // A new leader may be waiting for a probe of its disk, and knows nothing about the others yet.
    if states.awaits_first_replies(now, raft) {
        return false;
    }
    let may_be_faster = |peer: &&Progress| {
        // The link to a silent voter may be all that has failed. It would then help to elect another leader.
        if now.since(peer.contacted) >= raft.quorum_timeout() {
            return true;
        }
        // Old entries and snapshots come from this node's disk, so a voter that waits for them is not to blame.
        let waits_for_leader = peer.fetching || !peer.follows_closely();
        // A lead proves nothing if the voter has been waiting for its own disk ever since.
        let keeps_up = peer.matched == raft.last().index || now.since(peer.advanced).times(FASTER_BY) <= wait;
        let is_ahead = peer.matched > raft.durable_index() && keeps_up;
        let has_faster_syncs = peer.sync_time.times(FASTER_BY) <= wait;
        has_faster_syncs && (is_ahead || waits_for_leader)
    };
    let faster = || voting_peers(raft).filter(may_be_faster);
    // A successor that needs this node for each commit would wait for the same disk, and would soon yield to it again.
    let could_lead = |successor: &Progress| {
        let reached = faster().filter(|peer| !states.is_link_cut(now, raft, successor.id, peer.id));
        reached.count() >= majority(raft)
    };
    faster().any(could_lead)
}
