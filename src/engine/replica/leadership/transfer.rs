//! Leadership transfer, on an operator's request, to a contender, or before this node stops (C-39).

use base::time::{Span, Time};
use protocol::NodeId;
use raft::Raft;

use super::Leadership;
use super::succession::Succession;
use super::yielding::HandOverReason;
use crate::replica::appender::Appender;
use crate::replica::reads::LeasePolicy;
use crate::replica::{Completion, Effects, NotLed, ReplyTo, Settings};

/// The target of a transfer needs two syncs for the last entries and two for its vote. Two more cover the variance.
const SYNCS_PER_TRANSFER: u64 = 6;
/// A leader that each commit needs has a sync in flight, and one for the last entries. One more covers the variance.
const OWN_SYNCS_PER_TRANSFER: u64 = 3;
/// Writes wait during a transfer, so slow disks get at most this many further election timeouts.
const EXTRA_TIMEOUTS_MAX: u64 = 8;

/// A leadership transfer that this node has started.
#[derive(Clone, Copy, Debug)]
pub(super) struct Transfer {
    to: NodeId,
    /// The transfer fails if no leader is known by this time.
    until: Time,
    asker: Option<ReplyTo>,
    is_for_priority: bool,
}

impl Leadership {
    /// Prepares for shutdown: transfers leadership to the fittest member.
    pub fn about_to_stop(&mut self, now: Time, appender: &mut Appender<'_>, settings: &Settings) {
        self.hand_over(now, appender, settings);
        // Log the time even without a successor, because the next leader resumes log time from the last entry (C-51).
        if !self.is_handing_over() && appender.raft.is_leader() && appender.store.next_expiry().is_some() {
            appender.append_time_entry(now);
        }
    }

    /// Starts a transfer to the fittest member. Poll [`Leadership::is_handing_over`] for its completion.
    pub fn hand_over(&mut self, now: Time, appender: &mut Appender<'_>, settings: &Settings) {
        if let Ok(Some(transfer)) = self.begin_transfer(now, None, appender, settings) {
            self.transfer = Some(transfer);
        }
    }

    /// Returns whether the transfer has begun.
    pub(super) fn hand_over_to_contender(
        &mut self,
        now: Time,
        to: NodeId,
        reason: HandOverReason,
        appender: &mut Appender<'_>,
        settings: &Settings,
    ) -> bool {
        let Ok(Some(transfer)) = self.begin_transfer(now, Some(to), appender, settings) else { return false };
        self.transfer = Some(Transfer { is_for_priority: reason == HandOverReason::Priority, ..transfer });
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
        settings: &Settings,
        effects: &mut Effects,
    ) {
        match self.begin_transfer(now, member, appender, settings) {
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
        settings: &Settings,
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
        let to = choose_target(now, member, appender, settings)?;
        if appender.store.next_expiry().is_some() {
            appender.append_time_entry(now); // the next leader's clock starts from the last entry (C-51)
        }
        let timeout = transfer_timeout(now, to, appender, settings);
        let has_begun = appender.raft.transfer(now, to, timeout);
        if !has_begun {
            return Err(NotLed::Busy);
        }
        Ok(Some(Transfer::new(now, to, timeout)))
    }

    /// Checks whether the transfer in progress has finished, and reports its result.
    pub fn settle_transfer(
        &mut self,
        now: Time,
        effects: &mut Effects,
        lease: &LeasePolicy,
        appender: &Appender<'_>,
        settings: &Settings,
    ) {
        // A leader whose disk is too slow has begun its transfer in Raft alone (C-13).
        if self.transfer.is_none()
            && let Some(to) = appender.raft.transferring()
        {
            self.transfer = Some(Transfer::new(now, to, transfer_timeout(now, to, appender, settings)));
        }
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
    /// The election that follows a transfer gets as much time again.
    fn new(now: Time, to: NodeId, timeout: Span) -> Self {
        Self { to, until: now + timeout.times(2), asker: None, is_for_priority: false }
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

/// Leader: the connected voter that is to take over, which is `member` or else the fittest.
fn choose_target(
    now: Time,
    member: Option<NodeId>,
    appender: &Appender<'_>,
    settings: &Settings,
) -> Result<NodeId, NotLed> {
    let Appender { raft, states, formation, .. } = appender;
    let succession = Succession::new(now, appender, settings);
    if let Some(member) = member {
        let peer = raft.peer(member).ok_or(NotLed::NoMember)?;
        if succession.can_succeed(peer) && formation.is_connected(member) {
            return Ok(member);
        }
    } else {
        if raft.peers().is_empty() {
            return Err(NotLed::NoMember);
        }
        let successors = succession.successors();
        if let Some(successor) = successors.iter().find(|node| formation.is_connected(**node)) {
            return Ok(*successor);
        }
        // Only the read-only mode keeps a voter that can succeed from being a successor.
        if successors.is_empty() && raft.peers().iter().any(|peer| succession.can_succeed(peer)) {
            return Err(NotLed::OtherMode);
        }
    }
    Err(if states.awaits_first_replies(now, raft) { NotLed::TooEarly } else { NotLed::Unfit })
}

/// Leader: how long a transfer to `to` may take. This is an election timeout plus the syncs that it needs.
pub(super) fn transfer_timeout(now: Time, to: NodeId, appender: &Appender<'_>, settings: &Settings) -> Span {
    let Appender { raft, states, .. } = appender;
    let timeout = settings.tuning.election_timeout_min;
    let mut syncs = raft.peer(to).map_or(Span::ZERO, |peer| peer.sync_time).times(SYNCS_PER_TRANSFER);
    if states.is_in_every_quorum(now, raft) {
        syncs = syncs + Span::micros(raft.last_sync().sync_us.into()).times(OWN_SYNCS_PER_TRANSFER);
    }
    timeout + syncs.min(timeout.times(EXTRA_TIMEOUTS_MAX))
}

fn answer_lead(reply_to: ReplyTo, result: Result<NodeId, NotLed>, effects: &mut Effects) {
    effects.completions.push((reply_to.io_loop, Completion::Led { reply_to, result }));
}
