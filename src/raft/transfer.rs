//! Leadership transfer (C-39; thesis 3.10). The leader stops accepting writes, brings the target up to date, and makes
//! it campaign at once. This takes a few round trips, whereas replacing a leader that disappears takes an election
//! timeout.

use base::time::{Span, Time};
use protocol::message::Message;
use protocol::{NodeId, Round};

use super::{Raft, Role};

#[derive(Clone, Copy, Debug)]
pub(super) struct Transfer {
    pub(super) to: NodeId,
    /// When the transfer is abandoned.
    pub(super) until: Time,
    /// The heartbeat round in which TIMEOUT_NOW was last sent.
    sent_in: Option<Round>,
}

impl Raft {
    /// Leader: starts transferring leadership to `to`, for at most `timeout`. Returns false if this node is not the
    /// leader, `to` is not a connected peer, or another transfer is in progress.
    pub fn transfer(&mut self, now: Time, to: NodeId, timeout: Span) -> bool {
        let Role::Leader(leader) = &mut self.role else { return false };
        if leader.transfer.is_some() || !self.links.contains(&to) {
            return false;
        }
        leader.transfer = Some(Transfer { to, until: now + timeout, sent_in: None });
        true
    }

    /// Leader: the target of the leadership transfer in progress.
    pub fn transferring(&self) -> Option<NodeId> {
        match &self.role {
            Role::Leader(leader) => leader.transfer.map(|transfer| transfer.to),
            _ => None,
        }
    }

    /// Leader: abandons a transfer that has timed out, so that writes are accepted again.
    pub(super) fn expire_transfer(&mut self, now: Time) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(transfer) = leader.transfer else { return };
        if now >= transfer.until {
            base::mark!("raft: transfer given up");
            leader.transfer = None;
        }
    }

    /// Leader: sends TIMEOUT_NOW to the transfer target once it has the whole log, and repeats it with each heartbeat.
    pub(super) fn send_timeout_now_if_due(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(transfer) = &mut leader.transfer else { return };
        let last = self.log.last().index;
        let has_whole_log = leader.peers.iter().any(|peer| peer.id == transfer.to && peer.matched == last);
        let is_due = transfer.sent_in != Some(leader.heartbeat_round);
        if has_whole_log && self.commit == last && is_due {
            transfer.sent_in = Some(leader.heartbeat_round);
            leader.read_lease.is_renounced = true;
            let to = transfer.to;
            self.send(to, Message::TimeoutNow);
        }
    }

    /// Records a TIMEOUT_NOW. The campaign starts only after the rest of the input batch
    /// ([`Raft::campaign_after_timeout_now`]), because a later message in the batch may show that the leader has
    /// abandoned the transfer.
    pub(super) fn timeout_now_received(&mut self, from: NodeId) {
        if let Role::Follower(follower) = &mut self.role {
            follower.has_timeout_now = follower.leader == Some(from);
        }
    }

    /// Starts the election requested by TIMEOUT_NOW, after the whole input batch has been processed. No PreVote is
    /// needed: this node has all committed entries, and the voters ignore leader stickiness.
    pub(super) fn campaign_after_timeout_now(&mut self, now: Time) {
        let Role::Follower(follower) = &mut self.role else { return };
        if !follower.has_timeout_now {
            return;
        }
        follower.has_timeout_now = false;
        if self.may_campaign(now) && self.is_electable() {
            base::mark!("raft: told to lead");
            self.campaigns += 1;
            self.campaign(now, true);
        }
    }
}
