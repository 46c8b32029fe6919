//! Arriving bytes are contact (C-12). On a narrow link, a large message takes longer than an election timeout, and
//! heartbeats or their replies queue after it.
//!
//! Contact only restarts timers. It confirms no round, so it neither extends the read lease nor advances log time.

use base::time::Time;
use protocol::{NodeId, Term};

use crate::{Raft, Role};

impl Raft {
    /// Follower: whether the leader's last message is at most two heartbeat intervals old.
    pub fn has_recent_contact(&self, now: Time) -> bool {
        let Role::Follower(follower) = &self.role else { return false };
        follower.leader.is_some() && now.since(follower.contacted) <= self.settings.tuning.heartbeat.times(2)
    }

    /// Records that bytes of an incomplete AppendEntries have arrived. The follower repeats its last reply at the
    /// interval of the heartbeats that cannot get through, so that the leader keeps its quorum.
    pub fn append_arriving(&mut self, now: Time, from: NodeId, term: Term) {
        if term != self.hard_state.term {
            return;
        }
        let is_accepted = self.accept_leader(now, from);
        if !is_accepted {
            return;
        }
        let Role::Follower(follower) = &mut self.role else { unreachable!("it has accepted a leader") };
        if now.since(self.timers.reply_repeated) >= self.settings.tuning.heartbeat {
            self.timers.reply_repeated = now;
            follower.repeats_reply = true;
        }
    }

    /// Leader: records that bytes of a forwarded write have arrived. Only a node that follows this leader forwards a
    /// write in its term.
    pub fn forward_arriving(&mut self, now: Time, from: NodeId, term: Term) {
        let Role::Leader(leader) = &mut self.role else { return };
        if term == self.hard_state.term
            && let Some(progress) = leader.progress(from)
        {
            progress.contacted = now;
        }
    }
}
