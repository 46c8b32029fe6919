//! Leadership transfer, on an operator's request, for a voter's claim, or before this node stops (C-39).

use base::time::Time;
use protocol::NodeId;
use raft::Raft;

use super::Members;
use super::yielding::Ground;
use crate::replica::appender::Appender;
use crate::replica::reads::LeasePolicy;
use crate::replica::{Completion, Effects, NotLed, ReplyTo};

/// A leadership transfer that this node has started.
#[derive(Clone, Copy, Debug)]
pub struct Transfer {
    to: NodeId,
    /// The transfer fails if no leader is known by this time.
    until: Time,
    asker: Option<ReplyTo>,
    is_for_priority: bool,
}

impl Members {
    /// Prepares for shutdown: transfers leadership to the most suitable member.
    pub fn about_to_stop(&mut self, now: Time, appender: &mut Appender<'_>) {
        self.hand_over(now, appender);
        // Log the time even without a successor, because the next leader resumes log time from the last entry (C-51).
        if !self.is_handing_over() && appender.raft.is_leader() && appender.store.next_expiry().is_some() {
            appender.append_time_entry(now);
        }
    }

    /// Starts a transfer to the most suitable member. Poll [`Members::is_handing_over`] for its completion.
    pub fn hand_over(&mut self, now: Time, appender: &mut Appender<'_>) {
        if let Ok(Some(transfer)) = self.begin_transfer(now, None, appender) {
            self.transfer = Some(transfer);
        }
    }

    /// Returns whether the transfer has begun.
    pub(super) fn hand_over_for_claim(
        &mut self,
        now: Time,
        to: NodeId,
        ground: Ground,
        appender: &mut Appender<'_>,
    ) -> bool {
        let Ok(Some(transfer)) = self.begin_transfer(now, Some(to), appender) else { return false };
        self.transfer = Some(Transfer { is_for_priority: ground == Ground::Priority, ..transfer });
        true
    }

    /// Whether a leadership transfer from this node is in progress.
    pub fn is_handing_over(&self) -> bool {
        self.transfer.is_some()
    }

    pub fn request_transfer(
        &mut self,
        now: Time,
        reply_to: ReplyTo,
        member: Option<NodeId>,
        appender: &mut Appender<'_>,
        effects: &mut Effects,
    ) {
        match self.begin_transfer(now, member, appender) {
            Ok(Some(transfer)) => self.transfer = Some(Transfer { asker: Some(reply_to), ..transfer }),
            Ok(None) => answer_lead(reply_to, Ok(appender.formation.id()), effects),
            Err(why) => answer_lead(reply_to, Err(why), effects),
        }
    }

    /// Starts a transfer. Returns `None` if the target is this node, which already leads.
    fn begin_transfer(
        &mut self,
        now: Time,
        member: Option<NodeId>,
        appender: &mut Appender<'_>,
    ) -> Result<Option<Transfer>, NotLed> {
        if !appender.raft.is_leader() {
            return Err(NotLed::NotLeader(appender.raft.leader()));
        }
        if member == Some(appender.formation.id()) {
            return Ok(None);
        }
        if self.transfer.is_some() {
            return Err(NotLed::Busy);
        }
        if !appender.raft.followers().any(|(id, _)| member.is_none_or(|member| member == id)) {
            return Err(NotLed::NoMember);
        }
        let fit = match member {
            Some(member) => Vec::from_iter(appender.raft.can_succeed(now, member).then_some(member)),
            None => Vec::from_iter(appender.raft.successors(now)),
        };
        let Some(&to) = fit.iter().find(|id| appender.formation.is_connected(**id)) else {
            let could_lead = |(id, _)| member.is_none() && appender.raft.can_succeed(now, id);
            return Err(if appender.raft.followers().any(could_lead) && fit.is_empty() {
                NotLed::AcrossFreeze
            } else if appender.raft.awaits_first_replies(now) {
                NotLed::TooEarly
            } else {
                NotLed::Unfit
            });
        };
        if appender.store.next_expiry().is_some() {
            appender.append_time_entry(now); // the next leader's clock starts from the last entry (C-51)
        }
        if !appender.raft.transfer(now, to) {
            return Err(NotLed::Busy);
        }
        Ok(Some(Transfer::new(now, appender.raft, to)))
    }

    /// Checks whether the transfer in progress has finished, and reports its result.
    pub fn settle_transfer(&mut self, now: Time, effects: &mut Effects, lease: &LeasePolicy, appender: &Appender<'_>) {
        // Raft begins a transfer by itself if this node's disk is too slow (C-13).
        self.transfer =
            self.transfer.or_else(|| Some(Transfer::new(now, appender.raft, appender.raft.transferring()?)));
        let Some(transfer) = self.transfer else { return };
        let is_there = appender.formation.has_member(transfer.to);
        let Some(result) = transfer.outcome(now, appender.raft, is_there) else { return };
        if appender.raft.has_renounced_lease() && lease.uses_leases() {
            effects.warnings.push(format!(
                "node {} did not take over leadership: reads take a round trip until the leader changes; run `raftkv \
                 member lead` again",
                transfer.to
            ));
        }
        self.transfer = None;
        if transfer.is_for_priority && result.is_err() {
            self.yielding.add_setback(transfer.to);
        }
        if let Some(asker) = transfer.asker {
            answer_lead(asker, result, effects);
        }
        effects.more = true; // writes were queued during the transfer
    }

    pub fn next_deadline(&self) -> Time {
        self.transfer.map_or(Time::NEVER, |transfer| transfer.until)
    }
}

impl Transfer {
    fn new(now: Time, raft: &Raft, to: NodeId) -> Self {
        Self { to, until: now + raft.transfer_timeout(now, to).times(2), asker: None, is_for_priority: false }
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

fn answer_lead(reply_to: ReplyTo, result: Result<NodeId, NotLed>, effects: &mut Effects) {
    effects.completions.push((reply_to.io_loop, Completion::Led { reply_to, result }));
}
