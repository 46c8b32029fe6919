//! Leadership transfer (C-39; thesis 3.10). The leader stops accepting writes, brings the target up to date, and makes it campaign at once.
//! This takes a few round trips, whereas replacing a leader that disappears takes an election timeout.

use base::time::{Span, Time};
use protocol::message::Message;
use protocol::{NodeId, Round};

use super::{Raft, Role};

/// The target of a transfer needs two syncs for the last entries and two for its vote. Two more cover the variance.
const SYNCS_PER_TRANSFER: u64 = 6;
/// A leader that each commit needs has a sync in flight, and one for the last entries. One more covers the variance.
const OWN_SYNCS_PER_TRANSFER: u64 = 3;
/// Writes wait during a transfer, so slow disks get at most this many further election timeouts.
const EXTRA_TIMEOUTS_MAX: u64 = 8;

#[derive(Clone, Copy, Debug)]
pub(super) struct Transfer {
    pub(super) to: NodeId,
    /// When the transfer is abandoned.
    pub(super) until: Time,
    /// The heartbeat round in which TIMEOUT_NOW was last sent.
    sent_in: Option<Round>,
}

impl Raft {
    /// Leader: starts transferring leadership to `to`, for at most [`Raft::transfer_timeout`]. Returns false if this
    /// node is not the leader, `to` is not a connected peer, or another transfer is in progress.
    pub fn transfer(&mut self, now: Time, to: NodeId) -> bool {
        let until = now + self.transfer_timeout(now, to);
        let is_linked = self.links.contains(&to);
        match &mut self.role {
            Role::Leader(leader) if leader.transfer.is_none() && is_linked => {
                leader.transfer = Some(Transfer { to, until, sent_in: None });
                true
            }
            _ => false,
        }
    }

    /// Leader: how long a transfer to `to` may take. This is an election timeout plus the syncs that it needs.
    pub fn transfer_timeout(&self, now: Time, to: NodeId) -> Span {
        let timeout = self.settings.tuning.election_timeout_min;
        let sync_time = self.progress_of(to).map_or(Span::ZERO, |peer| peer.sync_time);
        let (_, own_sync_us) = self.disk_us;
        let own_sync_time = if self.is_in_every_quorum(now) { Span::micros(own_sync_us.into()) } else { Span::ZERO };
        let syncs = sync_time.times(SYNCS_PER_TRANSFER) + own_sync_time.times(OWN_SYNCS_PER_TRANSFER);
        timeout + syncs.min(timeout.times(EXTRA_TIMEOUTS_MAX))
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
        if leader.transfer.take_if(|transfer| transfer.until <= now).is_some() {
            base::mark!("raft: transfer given up");
        }
    }

    /// Leader: sends TIMEOUT_NOW to the transfer target once it has the whole log, and repeats it with each heartbeat.
    pub(super) fn send_timeout_now_if_due(&mut self) {
        let (last, commit) = (self.log.last().index, self.commit);
        let Role::Leader(leader) = &mut self.role else { return };
        let (round, peers) = (leader.heartbeat_round, &leader.peers);
        let Some(transfer) = &mut leader.transfer else { return };
        let has_all = commit == last && peers.iter().any(|peer| peer.id == transfer.to && peer.matched == last);
        if has_all && transfer.sent_in != Some(round) {
            transfer.sent_in = Some(round);
            leader.read_lease.is_renounced = true;
            let to = transfer.to;
            self.send(to, Message::TimeoutNow);
        }
    }

    /// Records a TIMEOUT_NOW. The campaign starts only after the rest of the input batch ([`Raft::campaign_after_timeout_now`]), because a
    /// later message in the batch may show that the leader has abandoned the transfer.
    pub(super) fn timeout_now_received(&mut self, from: NodeId) {
        if let Role::Follower(follower) = &mut self.role {
            follower.has_timeout_now = follower.leader == Some(from);
        }
    }

    /// Starts the election requested by TIMEOUT_NOW, after the whole input batch has been processed. No PreVote is needed: this node has all
    /// committed entries, and the voters ignore leader stickiness.
    pub(super) fn campaign_after_timeout_now(&mut self, now: Time) {
        let Role::Follower(follower) = &mut self.role else { return };
        if std::mem::take(&mut follower.has_timeout_now) && self.may_campaign(now) && self.is_electable() {
            base::mark!("raft: told to lead");
            self.campaigns += 1;
            self.campaign(now, true);
        }
    }
}
