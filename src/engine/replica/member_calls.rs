//! Carries member calls from the node that received them to the leader, and their results back (C-132). A node also
//! publishes its own name and URLs in this way.
//!
//! A call is sent again only after a node has replied that it did not take it. An addition is therefore never made
//! twice.

use std::collections::VecDeque;

use base::time::{Span, Time};
use protocol::member_calls::{CallError, Done, MemberBody, MemberCall, MemberMessage};
use protocol::roster::ROSTER_LEVEL;
use protocol::{EntryId, NodeId};
use raft::Raft;

use super::effects::{Called, Change, Completion, MemberChange, NotChanged, ReplyTo};
use super::roster::{self, Step};
use super::{Control, Replica};
use crate::limits;

#[derive(Debug)]
pub(super) struct MemberCalls {
    /// The number of the last call. It begins at random, so that a late reply to an earlier process matches no call.
    number: u64,
    made: Vec<Made>,
    /// The calls that this node has received as the leader. Only the first can have an entry.
    received: VecDeque<Received>,
    /// When to check whether this node's listing is outdated.
    pub(super) publish_due: Time,
}

/// A call that began on this node.
#[derive(Debug)]
struct Made {
    number: u64,
    /// `None` if the node publishes itself.
    reply_to: Option<ReplyTo>,
    call: MemberCall,
    deadline: Time,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The call is sent to the leader from this time on.
    Unsent(Time),
    Sent(NodeId),
    Answered(Result<Done, CallError>),
}

#[derive(Debug)]
struct Received {
    from: NodeId,
    number: u64,
    call: MemberCall,
    /// The call is refused if it has no entry by this time.
    until: Time,
    /// The call's entry, and the member that it changes.
    entry: Option<(EntryId, NodeId)>,
}

impl MemberCalls {
    pub(super) fn new(boot: u64) -> Self {
        Self { number: boot, made: Vec::new(), received: VecDeque::new(), publish_due: Time::NEVER }
    }

    /// A call that waits for a leader is tried again whenever something happens, and at least with each election
    /// timeout.
    pub(super) fn next_deadline(&self) -> Time {
        let waiting = self.received.front().filter(|first| first.entry.is_none()).map(|first| first.until);
        self.made.iter().map(|made| made.deadline).chain(waiting).fold(self.publish_due, Time::min)
    }

    /// Gives up the calls that were sent to a node whose connection has closed. A member that has asked for its own
    /// removal expects that, and learns the result when it is refused.
    pub(super) fn disconnected(&mut self, node: NodeId, own: NodeId) {
        let is_lost = |made: &&mut Made| made.stage == Stage::Sent(node) && made.call != MemberCall::Remove(own);
        for made in self.made.iter_mut().filter(is_lost) {
            made.stage = Stage::Answered(Err(CallError::Unknown));
        }
    }

    /// Ends all calls of a node that has learnt of its removal, so that it can reply before it exits.
    pub(super) fn removed(&mut self, own: NodeId) {
        for made in &mut self.made {
            made.stage = match made.stage {
                _ if made.call == MemberCall::Remove(own) => {
                    Stage::Answered(Ok(Done { node: own, index: Default::default() }))
                }
                Stage::Unsent(_) => Stage::Answered(Err(CallError::NoLeader)),
                Stage::Sent(_) | Stage::Answered(Ok(_)) => Stage::Answered(Err(CallError::Unknown)),
                failed => failed,
            };
        }
    }
}

impl Replica {
    /// Begins a call of a client or, without `reply_to`, of this node.
    pub(super) fn make_call(&mut self, now: Time, reply_to: Option<ReplyTo>, call: MemberCall, deadline: Time) {
        let can_serve = self.raft().is_some() && !self.formation.is_second_cluster();
        let stage = if can_serve { Stage::Unsent(now) } else { Stage::Answered(Err(CallError::NoLeader)) };
        let calls = &mut self.member_calls;
        calls.number = calls.number.wrapping_add(1);
        calls.made.push(Made { number: calls.number, reply_to, call, deadline, stage });
    }

    /// Takes a call or a reply from a peer, or from this node itself.
    pub(super) fn member_message(&mut self, now: Time, from: NodeId, message: MemberMessage) {
        let MemberMessage { cluster, number, body } = message;
        if cluster != self.formation.cluster() {
            return self.published.count_refused_message();
        }
        match body {
            MemberBody::Call(_) if self.member_calls.received.len() >= limits::MEMBER_CALLS_MAX => {
                self.send_member_message(now, from, number, MemberBody::Reply(Err(CallError::Busy)));
            }
            MemberBody::Call(call) => {
                let until = now + Span::millis(limits::MEMBER_CALL_MS);
                self.member_calls.received.push_back(Received { from, number, call, until, entry: None });
            }
            MemberBody::Reply(result) => {
                let is_its = |made: &&mut Made| made.number == number && made.stage == Stage::Sent(from);
                let Some(made) = self.member_calls.made.iter_mut().find(is_its) else { return };
                made.stage = match result {
                    Err(CallError::NoLeader) => Stage::Unsent(now + self.settings.tuning.heartbeat),
                    result => Stage::Answered(result),
                };
            }
        }
    }

    /// Advances all calls, and leaves the results in the outbox. Returns whether there is more to do.
    pub(super) fn advance_calls(&mut self, now: Time) -> bool {
        if now >= self.member_calls.publish_due {
            self.publish_self(now);
        }
        if self.member_calls.made.is_empty() && self.member_calls.received.is_empty() {
            return false;
        }
        self.send_calls(now);
        let has_acted = self.serve_calls(now);
        self.finish_calls(now);
        has_acted
            || self.stalls.probes.is_check_wanted()
            || !self.outbox.messages.is_empty()
            || !self.outbox.completions.is_empty()
    }

    /// Begins a call that publishes this node's name and URLs, if the committed ones differ.
    fn publish_self(&mut self, now: Time) {
        self.member_calls.publish_due = Time::NEVER;
        let Some(raft) = self.raft() else { return };
        let (own, committed) = (self.settings.id, raft.committed_configuration());
        // A name alone does not raise the feature level. A founder without a client address is useless until it does.
        let lacks_address = committed.member(own).is_some_and(|member| member.client_address.is_empty());
        let may_publish = (committed.level >= ROSTER_LEVEL || lacks_address) && !raft.awaits_vote();
        if !may_publish || self.member_calls.made.iter().any(|made| made.reply_to.is_none()) {
            return;
        }
        let call = MemberCall::Publish(self.settings.description.clone());
        if matches!(roster::decide(committed, own, &call, 0), Ok((_, Step::Append(_)))) {
            self.make_call(now, None, call, now + Span::millis(limits::MEMBER_CALL_MS));
        }
    }

    fn send_calls(&mut self, now: Time) {
        let own = self.settings.id;
        let is_reachable = |leader: &NodeId| *leader == own || self.formation.has_member(*leader);
        let Some(leader) = self.raft().and_then(Raft::leader).filter(is_reachable) else { return };
        let takes_calls = leader == own || self.formation.supports_level(leader, ROSTER_LEVEL);
        for position in 0..self.member_calls.made.len() {
            let made = &mut self.member_calls.made[position];
            if !matches!(made.stage, Stage::Unsent(from) if from <= now && now < made.deadline) {
                continue;
            }
            if !takes_calls {
                made.stage = Stage::Answered(Err(CallError::Version));
                continue;
            }
            made.stage = Stage::Sent(leader);
            let (number, body) = (made.number, MemberBody::Call(made.call.clone()));
            self.send_member_message(now, leader, number, body);
        }
    }

    /// Works through the received calls in order. Returns whether an entry was appended or a transfer begun.
    fn serve_calls(&mut self, now: Time) -> bool {
        let activity = |replica: &Self| (replica.raft().map(Raft::last), replica.is_handing_over());
        let before = activity(self);
        while let Some(mut first) = self.member_calls.received.pop_front() {
            let result = match first.entry {
                Some((entry, node)) => self.fate_of_change(entry).map(|is_committed| {
                    is_committed.then_some(Done { node, index: entry.index }).ok_or(CallError::Unknown)
                }),
                None if now >= first.until => Some(Err(CallError::Busy)),
                None => self.serve_call(now, &mut first).transpose(),
            };
            let Some(result) = result else {
                self.member_calls.received.push_front(first);
                break;
            };
            self.send_member_message(now, first.from, first.number, MemberBody::Reply(result));
        }
        activity(self) != before
    }

    /// Tries a call that has no entry yet. Returns `None` if it has to wait, or has got its entry.
    fn serve_call(&mut self, now: Time, received: &mut Received) -> Result<Option<Done>, CallError> {
        let raft = self.raft().filter(|raft| raft.is_leader()).ok_or(CallError::NoLeader)?;
        if !raft.is_configuration_committed() || self.is_handing_over() {
            return Ok(None);
        }
        let index = raft.commit_index();
        let learners_max = self.settings.learners_max;
        let (node, step) = roster::decide(raft.configuration(), received.from, &received.call, learners_max)?;
        let appended = match step {
            Step::Nothing => Ok(None),
            Step::Append(next) => {
                self.check_membership(&next).and_then(|()| self.append_membership(now, next)).map(Some)
            }
            Step::Change(_) if self.must_await_disks(now) => Err(NotChanged::Busy),
            Step::Change(MemberChange::Remove { node, .. }) if node == self.settings.id => Err(self.step_aside(now)),
            Step::Change(change) => self.change_members(now, &Change { change, is_rehearsal: false }),
        };
        match appended {
            Ok(None) => return Ok(Some(Done { node, index })),
            Ok(Some(entry)) => received.entry = Some((entry, node)),
            Err(NotChanged::Busy) => {}
            Err(why) => return Err(call_error(why)),
        }
        Ok(None)
    }

    /// Hands the leadership over, because the successor must remove this node (C-35). Returns why it is not removed
    /// now.
    fn step_aside(&mut self, now: Time) -> NotChanged {
        if self.would_leave_quorum(now) {
            self.hand_over(now);
        }
        match self.raft() {
            Some(raft) if raft.configuration().voters.len() == 1 => NotChanged::LeadsAlone,
            Some(raft) if self.is_handing_over() || raft.awaits_first_replies(now) => NotChanged::Busy,
            _ => NotChanged::NoQuorum,
        }
    }

    /// Completes the calls that have their result. A client must find its change in this node's member list afterwards.
    fn finish_calls(&mut self, now: Time) {
        let own = self.settings.id;
        for made in std::mem::take(&mut self.member_calls.made) {
            let has_effect_here =
                |raft: &&Raft, done: Done| raft.commit_index() >= done.index || made.call == MemberCall::Remove(own);
            let result = match made.stage {
                Stage::Answered(Ok(done)) => self
                    .raft()
                    .filter(|raft| has_effect_here(raft, done))
                    .map(|raft| Ok(Called { node: done.node, membership: raft.committed_configuration().clone() })),
                Stage::Answered(Err(error)) => Some(Err(error)),
                Stage::Unsent(_) | Stage::Sent(_) => None,
            };
            let at_deadline =
                if matches!(made.stage, Stage::Unsent(_)) { CallError::NoLeader } else { CallError::Unknown };
            match (result.or((now >= made.deadline).then_some(Err(at_deadline))), made.reply_to) {
                (None, _) => self.member_calls.made.push(made),
                (Some(result), Some(reply_to)) => {
                    self.outbox.completions.push((reply_to.io_loop, Completion::Called { reply_to, result }));
                }
                (Some(_), None) => self.member_calls.publish_due = now + Span::millis(limits::PUBLISH_RETRY_MS),
            }
        }
    }

    fn send_member_message(&mut self, now: Time, to: NodeId, number: u64, body: MemberBody) {
        let message = MemberMessage { cluster: self.formation.cluster(), number, body };
        if to == self.settings.id {
            self.member_message(now, to, message);
        } else {
            self.outbox.send_control(to, Control::Member(message));
        }
    }
}

fn call_error(why: NotChanged) -> CallError {
    match why {
        NotChanged::NotLeader(_) | NotChanged::Forming => CallError::NoLeader,
        NotChanged::NoMember | NotChanged::OtherDisk | NotChanged::Removed => CallError::NotFound,
        NotChanged::IsHere | NotChanged::Busy => CallError::Busy,
        NotChanged::OldVersion(_) | NotChanged::LevelHeld => CallError::Version,
        NotChanged::NoQuorum => CallError::Unhealthy,
        NotChanged::Taken(_) => CallError::UrlsTaken,
        NotChanged::Behind => CallError::NotInSync,
        NotChanged::TooMany => CallError::TooManyMembers,
        NotChanged::TooLarge => CallError::TooLarge,
        NotChanged::LeadsAlone => CallError::NotEnoughStarted,
        NotChanged::Unknown => CallError::Unknown,
    }
}
