//! Handing leadership over (C-39; thesis 3.10): the leader takes no more writes, brings the chosen member up to date, and lets it
//! campaign at once. That costs a few round trips, where a leader that just goes away costs an election timeout.

use protocol::message::Message;
use protocol::{Index, NodeId, Round};

use super::{Raft, Role};
use crate::time::Time;

/// A leader's wish that another member leads.
#[derive(Clone, Copy, Debug)]
pub(super) struct Transfer {
    pub(super) to: NodeId,
    /// Given up then.
    pub(super) until: Time,
    /// The heartbeat round in which it was told last.
    told: Option<Round>,
}

impl Raft {
    /// Leader: lets `to` lead, within an election timeout. False: this node does not lead, or `to` is no connected peer, or
    /// another transfer is under way.
    pub fn transfer(&mut self, now: Time, to: NodeId) -> bool {
        let until = now + self.settings.tuning.election_timeout_min;
        let is_linked = self.links.contains(&to);
        match &mut self.role {
            Role::Leader(leader) if leader.transfer.is_none() && is_linked => {
                leader.transfer = Some(Transfer { to, until, told: None });
                true
            }
            _ => false,
        }
    }

    /// Whom this node lets lead, while it still leads itself.
    pub fn transferring(&self) -> Option<NodeId> {
        match &self.role {
            Role::Leader(leader) => leader.transfer.map(|transfer| transfer.to),
            _ => None,
        }
    }

    /// Leader: who could lead next, each with the last entry known to be durable there: connected, heard lately, no fuller, and
    /// following the log closely.
    pub fn successors(&self, now: Time) -> impl Iterator<Item = (NodeId, Index)> + '_ {
        let patience = self.settings.tuning.election_timeout_min;
        let peers = match &self.role {
            Role::Leader(leader) => leader.peers.as_slice(),
            _ => &[],
        };
        let is_fit = move |peer: &&super::progress::Progress| {
            peer.votes
                && self.links.contains(&peer.id)
                && now.since(peer.heard) < patience
                && peer.is_no_fuller_than(self.rooms.own)
                && peer.follows_closely()
        };
        peers.iter().filter(is_fit).map(|peer| (peer.id, peer.matched))
    }

    /// Leader: a transfer that took too long is given up, and writes are taken again.
    pub(super) fn expire_transfer(&mut self, now: Time) {
        let Role::Leader(leader) = &mut self.role else { return };
        if leader.transfer.take_if(|transfer| transfer.until <= now).is_some() {
            crate::mark!("raft: transfer given up");
        }
    }

    /// Leader: whoever has the whole log is told to campaign, again with each heartbeat.
    pub(super) fn hand_over(&mut self) {
        let (last, commit) = (self.log.last().index, self.commit);
        let Role::Leader(leader) = &mut self.role else { return };
        let (round, peers) = (leader.heartbeat_round, &leader.peers);
        let Some(transfer) = &mut leader.transfer else { return };
        let has_all = commit == last && peers.iter().any(|peer| peer.id == transfer.to && peer.matched == last);
        if has_all && transfer.told != Some(round) {
            transfer.told = Some(round);
            leader.lease.is_renounced = sabotage!(LeaseSurvivesTransfer, true, false);
            let to = transfer.to;
            self.send(to, Message::TimeoutNow);
        }
    }

    /// The leader lets this node lead. It may have given that up since: what it has said behind this, and what has come with this,
    /// is heard first ([`Raft::campaign_if_told`]).
    pub(super) fn told_to_lead(&mut self, from: NodeId) {
        if let Role::Follower(follower) = &mut self.role {
            follower.is_told_to_lead = follower.leader == Some(from);
        }
    }

    /// All input of the batch is in. Without PreVote: this node has all that is committed, and nobody has to miss the leader.
    pub(super) fn campaign_if_told(&mut self, now: Time) {
        let Role::Follower(follower) = &mut self.role else { return };
        if std::mem::take(&mut follower.is_told_to_lead) && !self.disk_hangs(now) && self.is_voter() {
            crate::mark!("raft: told to lead");
            sabotage!(LeadsWhenTold: { return self.lead_at_once(now) });
            self.campaigns += 1;
            self.campaign(now, true);
        }
    }
}
