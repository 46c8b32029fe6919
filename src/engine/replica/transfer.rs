//! Leadership transfer, on an operator's request or before this node stops (C-39).

use base::time::Time;
use protocol::NodeId;
use raft::Raft;

use super::effects::{Completion, Effects, NotLed, ReplyTo};
use super::{Phase, Replica};

/// The feature level from which nodes know TIMEOUT_NOW.
const TRANSFER_LEVEL: u32 = 1;

/// A leadership transfer that this node has started.
#[derive(Clone, Copy, Debug)]
pub(super) struct Transfer {
    to: NodeId,
    /// The transfer fails if no leader is known by this time.
    pub(super) until: Time,
    asker: Option<ReplyTo>,
}

impl Replica {
    /// Prepares for shutdown: transfers leadership to the most suitable member, and ignores any later transfer to this node.
    pub fn about_to_stop(&mut self, now: Time) {
        self.is_stopping = true;
        self.hand_over(now);
        // Log the time even without a successor, because the next leader resumes log time from the last entry (C-51).
        if !self.is_handing_over() && self.raft().is_some_and(Raft::is_leader) && self.store.next_expiry().is_some() {
            self.append_time_entry(now);
        }
    }

    /// Whether the work started by [`Replica::about_to_stop`] is complete.
    pub fn may_stop(&self) -> bool {
        !self.is_handing_over() && !self.is_logging_time()
    }

    /// Starts a transfer to the most suitable member. Poll [`Replica::is_handing_over`] for its completion.
    pub fn hand_over(&mut self, now: Time) {
        if let Ok(Some(transfer)) = self.begin_transfer(now, None) {
            self.transfer = Some(transfer);
        }
    }

    /// Whether a leadership transfer from this node is in progress.
    pub fn is_handing_over(&self) -> bool {
        self.transfer.is_some()
    }

    pub(super) fn request_transfer(&mut self, now: Time, reply_to: ReplyTo, member: Option<NodeId>) {
        match self.begin_transfer(now, member) {
            Ok(Some(transfer)) => self.transfer = Some(Transfer { asker: Some(reply_to), ..transfer }),
            Ok(None) => self.answer_lead(reply_to, Ok(self.settings.id)),
            Err(why) => self.answer_lead(reply_to, Err(why)),
        }
    }

    /// Starts a transfer. Returns `None` if the target is this node, which already leads.
    fn begin_transfer(&mut self, now: Time, member: Option<NodeId>) -> Result<Option<Transfer>, NotLed> {
        let Phase::Member(raft) = &mut self.phase else { return Err(NotLed::Forming) };
        if !raft.is_leader() {
            return Err(NotLed::NotLeader(raft.leader()));
        }
        if member == Some(self.settings.id) {
            return Ok(None);
        }
        if self.transfer.is_some() {
            return Err(NotLed::Busy);
        }
        if !raft.followers().any(|(id, _)| member.is_none_or(|member| member == id)) {
            return Err(NotLed::NoMember);
        }
        let fit: Vec<_> = raft.successors(now).filter(|id| member.is_none_or(|member| member == *id)).collect();
        let Some(&to) = fit.iter().find(|id| self.formation.supports_level(**id, TRANSFER_LEVEL)) else {
            return Err(match fit.is_empty() {
                true if raft.awaits_first_replies(now) => NotLed::TooEarly,
                true => NotLed::Unfit,
                false => NotLed::OldVersion,
            });
        };
        if self.store.next_expiry().is_some() {
            self.append_time_entry(now); // the next leader's clock starts from the last entry (C-51)
        }
        let Phase::Member(raft) = &mut self.phase else { unreachable!("seen above") };
        if !raft.transfer(now, to) {
            return Err(NotLed::Busy);
        }
        Ok(Some(Transfer::new(now, raft, to)))
    }

    /// Checks whether the transfer in progress has finished, and reports its result.
    pub(super) fn settle_transfer(&mut self, now: Time, effects: &mut Effects) {
        let Phase::Member(raft) = &self.phase else { return };
        // Raft begins a transfer by itself if this node's disk is too slow (C-13).
        self.transfer = self.transfer.or_else(|| Some(Transfer::new(now, raft, raft.transferring()?)));
        let Some(transfer) = self.transfer else { return };
        let is_there = self.formation.has_member(transfer.to);
        let Some(result) = transfer.outcome(now, raft, is_there) else { return };
        if raft.has_renounced_lease() && self.uses_leases() {
            effects.warnings.push(format!(
                "node {} did not take over leadership: reads take a round trip until the leader changes; run `raftkv member lead` again",
                transfer.to
            ));
        }
        self.transfer = None;
        if let Some(asker) = transfer.asker {
            self.answer_lead(asker, result);
        }
        effects.completions.append(&mut self.outbox.completions);
        effects.more = true; // writes were queued during the transfer
    }

    fn answer_lead(&mut self, reply_to: ReplyTo, result: Result<NodeId, NotLed>) {
        self.outbox.completions.push((reply_to.io_loop, Completion::Led { reply_to, result }));
    }
}

impl Transfer {
    fn new(now: Time, raft: &Raft, to: NodeId) -> Self {
        Self { to, until: now + raft.transfer_timeout(to).times(2), asker: None }
    }

    /// The result of the transfer, or `None` while it is in progress. `is_there` is whether the target is connected.
    fn outcome(&self, now: Time, raft: &Raft, is_there: bool) -> Option<Result<NodeId, NotLed>> {
        match raft.leader() {
            Some(leader) if leader == self.to => Some(Ok(leader)),
            Some(_) if raft.transferring().is_some() => None,
            Some(_) => Some(Err(NotLed::TooSlow)),
            None if is_there && now < self.until => None,
            None => Some(Err(NotLed::TooSlow)),
        }
    }
}
