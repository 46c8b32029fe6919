//! Carries member calls from the node that received them to the leader, and their results back (C-132). A node also
//! publishes its own name and URLs in this way.
//!
//! A call is sent again only after a node has replied that it did not take it. An addition is therefore never made
//! twice.

use std::collections::VecDeque;

use base::time::{Span, Time};
use protocol::member_calls::{CallError, Done, MemberBody, MemberCall, MemberMessage};
use protocol::{EntryId, NodeId};
use raft::Raft;

use super::changes::{append_membership, check_membership, fate_of_change, would_leave_quorum};
use super::roster::Step;
use super::{change_members, roster};
use crate::limits;
use crate::replica::appender::Appender;
use crate::replica::disks::Disks;
use crate::replica::formation::Formation;
use crate::replica::leadership::Leadership;
use crate::replica::states::awaits_vote;
use crate::replica::{Called, Change, Completion, Control, Effects, MemberChange, NotChanged, ReplyTo, Settings};

#[derive(Debug)]
pub struct MemberCalls {
    /// The number of the last call. It begins at random, so that a late reply to an earlier process matches no call.
    number: u64,
    made: Vec<Made>,
    /// The calls that this node has received as the leader. Only the first can have an entry.
    received: VecDeque<Received>,
    /// When to check whether this node's listing is outdated.
    publish_due: Time,
    /// The pause before a call that found no leader is sent again.
    retry_after: Span,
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
    pub fn new(settings: &Settings) -> Self {
        Self {
            number: settings.boot,
            retry_after: settings.tuning.heartbeat,
            made: Vec::new(),
            received: VecDeque::new(),
            publish_due: Time::NEVER,
        }
    }

    /// A call that waits for a leader is tried again whenever something happens, and at least with each election
    /// timeout.
    pub fn next_deadline(&self) -> Time {
        let waiting = self.received.front().filter(|first| first.entry.is_none()).map(|first| first.until);
        self.made.iter().map(|made| made.deadline).chain(waiting).fold(self.publish_due, Time::min)
    }

    /// Gives up the calls that were sent to a node whose connection has closed. A member that has asked for its own
    /// removal expects that, and learns the result when it is refused.
    pub fn disconnected(&mut self, node: NodeId, own: NodeId) {
        let is_lost = |made: &&mut Made| made.stage == Stage::Sent(node) && made.call != MemberCall::Remove(own);
        for made in self.made.iter_mut().filter(is_lost) {
            made.stage = Stage::Answered(Err(CallError::Unknown));
        }
    }

    /// Ends all calls of a node that has learnt of its removal, so that it can reply before it exits.
    pub fn removed(&mut self, own: NodeId) {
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

    /// Begins a call of a client or, without `reply_to`, of this node.
    pub fn make_call(
        &mut self,
        now: Time,
        reply_to: Option<ReplyTo>,
        call: MemberCall,
        deadline: Time,
        formation: &Formation,
    ) {
        let stage =
            if formation.serves_clients() { Stage::Unsent(now) } else { Stage::Answered(Err(CallError::NoLeader)) };

        self.number = self.number.wrapping_add(1);
        self.made.push(Made { number: self.number, reply_to, call, deadline, stage });
    }

    /// Takes a call or a reply from a peer of this cluster, or from this node itself.
    pub fn receive(
        &mut self,
        now: Time,
        from: NodeId,
        message: MemberMessage,
        formation: &Formation,
        effects: &mut Effects,
    ) {
        let MemberMessage { number, body, .. } = message;
        match body {
            MemberBody::Call(_) if self.received.len() >= limits::MEMBER_CALLS_MAX => {
                self.send(now, from, number, MemberBody::Reply(Err(CallError::Busy)), formation, effects);
            }
            MemberBody::Call(call) => {
                let until = now + Span::millis(limits::MEMBER_CALL_MS);
                self.received.push_back(Received { from, number, call, until, entry: None });
            }
            MemberBody::Reply(result) => {
                let is_its = |made: &&mut Made| made.number == number && made.stage == Stage::Sent(from);
                let Some(made) = self.made.iter_mut().find(is_its) else { return };
                made.stage = match result {
                    Err(CallError::NoLeader) => Stage::Unsent(now + self.retry_after),
                    result => Stage::Answered(result),
                };
            }
        }
    }

    /// Advances all calls. Returns whether there is more to do.
    pub fn advance(
        &mut self,
        now: Time,
        appender: &mut Appender<'_>,
        leadership: &mut Leadership,
        disks: &mut Disks,
        settings: &Settings,
        effects: &mut Effects,
    ) -> bool {
        if now >= self.publish_due {
            self.publish_self(now, appender.raft, appender.formation, settings);
        }
        if self.made.is_empty() && self.received.is_empty() {
            return false;
        }
        self.send_calls(now, appender.raft, appender.formation, effects);
        let before = (appender.raft.last(), leadership.is_handing_over());
        self.serve_calls(now, appender.formation, effects, |first| match first.entry {
            Some((entry, node)) => fate_of_change(entry, appender.raft).map(|is_committed| {
                is_committed.then_some(Done { node, index: entry.index }).ok_or(CallError::Unknown)
            }),
            None => serve_call(now, first, appender, leadership, disks, settings).transpose(),
        });
        let has_acted = (appender.raft.last(), leadership.is_handing_over()) != before;
        self.finish_calls(now, Some(appender.raft), appender.formation, effects);
        has_acted || disks.is_check_wanted()
    }

    /// Fails all calls, because this node has no cluster yet.
    pub fn refuse_all(&mut self, now: Time, formation: &Formation, effects: &mut Effects) {
        self.serve_calls(now, formation, effects, |_| Some(Err(CallError::NoLeader)));
        self.finish_calls(now, None, formation, effects);
    }

    /// Has the next batch check whether this node's listing is outdated.
    pub fn check_listing(&mut self, now: Time) {
        self.publish_due = now;
    }

    /// Begins a call that publishes this node's name and URLs, if the committed ones differ.
    fn publish_self(&mut self, now: Time, raft: &Raft, formation: &Formation, settings: &Settings) {
        self.publish_due = Time::NEVER;
        let own = formation.id();
        let committed = raft.committed_configuration();
        if awaits_vote(raft, settings) || self.made.iter().any(|made| made.reply_to.is_none()) {
            return;
        }
        let call = MemberCall::Publish(settings.description.clone());
        if matches!(roster::decide(committed, own, &call, 0), Ok((_, Step::Append(_)))) {
            self.make_call(now, None, call, now + Span::millis(limits::MEMBER_CALL_MS), formation);
        }
    }

    fn send_calls(&mut self, now: Time, raft: &Raft, formation: &Formation, effects: &mut Effects) {
        let own = formation.id();
        let is_reachable = |leader: &NodeId| *leader == own || formation.has_member(*leader);
        let Some(leader) = raft.leader().filter(is_reachable) else { return };
        for position in 0..self.made.len() {
            let made = &mut self.made[position];
            if !matches!(made.stage, Stage::Unsent(from) if from <= now && now < made.deadline) {
                continue;
            }
            made.stage = Stage::Sent(leader);
            let number = made.number;
            let body = MemberBody::Call(made.call.clone());
            self.send(now, leader, number, body, formation, effects);
        }
    }

    /// Works through the received calls in order. `serve` returns a call's result, or `None` if it has to wait.
    fn serve_calls(
        &mut self,
        now: Time,
        formation: &Formation,
        effects: &mut Effects,
        mut serve: impl FnMut(&mut Received) -> Option<Result<Done, CallError>>,
    ) {
        while let Some(mut first) = self.received.pop_front() {
            let result = if first.entry.is_none() && now >= first.until {
                Some(Err(CallError::Busy))
            } else {
                serve(&mut first)
            };
            let Some(result) = result else {
                self.received.push_front(first);
                break;
            };
            self.send(now, first.from, first.number, MemberBody::Reply(result), formation, effects);
        }
    }

    /// Completes the calls that have their result. A client must find its change in this node's member list afterwards.
    fn finish_calls(&mut self, now: Time, raft: Option<&Raft>, formation: &Formation, effects: &mut Effects) {
        let own = formation.id();
        for made in std::mem::take(&mut self.made) {
            let has_effect_here =
                |raft: &&Raft, done: Done| raft.commit_index() >= done.index || made.call == MemberCall::Remove(own);
            let result = match made.stage {
                Stage::Answered(Ok(done)) => raft
                    .filter(|raft| has_effect_here(raft, done))
                    .map(|raft| Ok(Called { node: done.node, membership: raft.committed_configuration().clone() })),
                Stage::Answered(Err(error)) => Some(Err(error)),
                Stage::Unsent(_) | Stage::Sent(_) => None,
            };
            let at_deadline =
                if matches!(made.stage, Stage::Unsent(_)) { CallError::NoLeader } else { CallError::Unknown };
            match (result.or((now >= made.deadline).then_some(Err(at_deadline))), made.reply_to) {
                (None, _) => self.made.push(made),
                (Some(result), Some(reply_to)) => {
                    effects.completions.push((reply_to.io_loop, Completion::Called { reply_to, result }));
                }
                (Some(_), None) => self.publish_due = now + Span::millis(limits::PUBLISH_RETRY_MS),
            }
        }
    }

    fn send(
        &mut self,
        now: Time,
        to: NodeId,
        number: u64,
        body: MemberBody,
        formation: &Formation,
        effects: &mut Effects,
    ) {
        let message = MemberMessage { cluster: formation.cluster(), number, body };
        if to == formation.id() {
            self.receive(now, to, message, formation, effects);
        } else {
            effects.send_control(to, Control::Member(message));
        }
    }

    pub fn assert_invariants(&self) {
        assert!(self.received.iter().skip(1).all(|call| call.entry.is_none()), "calls are served one at a time");
    }
}

fn call_error(why: NotChanged) -> CallError {
    match why {
        NotChanged::NotLeader(_) | NotChanged::Forming => CallError::NoLeader,
        NotChanged::NoMember | NotChanged::OtherDisk | NotChanged::Removed => CallError::NotFound,
        NotChanged::IsHere | NotChanged::Busy | NotChanged::ReadOnly | NotChanged::LevelHeld => CallError::Busy,
        NotChanged::NoQuorum | NotChanged::NotUpgraded(_) => CallError::Unhealthy,
        NotChanged::Taken(_) => CallError::UrlsTaken,
        NotChanged::Behind => CallError::NotInSync,
        NotChanged::TooMany => CallError::TooManyMembers,
        NotChanged::TooLarge => CallError::TooLarge,
        NotChanged::LeadsAlone => CallError::NotEnoughStarted,
        NotChanged::Unknown => CallError::Unknown,
    }
}

/// Tries a call that has no entry yet. Returns `None` if it has to wait, or has got its entry.
fn serve_call(
    now: Time,
    received: &mut Received,
    appender: &mut Appender<'_>,
    leadership: &mut Leadership,
    disks: &mut Disks,
    settings: &Settings,
) -> Result<Option<Done>, CallError> {
    if !appender.raft.is_leader() {
        return Err(CallError::NoLeader);
    }
    if !appender.raft.is_configuration_committed() || leadership.is_handing_over() {
        return Ok(None);
    }
    let index = appender.raft.commit_index();
    let learners_max = settings.learners_max;
    let (node, step) = roster::decide(appender.raft.configuration(), received.from, &received.call, learners_max)?;
    let appended = match step {
        Step::Nothing => Ok(None),
        Step::Append(next) => {
            check_membership(&next, appender).and_then(|()| append_membership(now, next, appender)).map(Some)
        }
        Step::Change(_) if disks.must_await_check(now, appender.raft) => Err(NotChanged::Busy),
        Step::Change(MemberChange::Remove { node, .. }) if node == appender.formation.id() => {
            Err(step_aside(now, appender, leadership, settings))
        }
        Step::Change(change) => change_members(now, &Change { change, is_rehearsal: false }, appender, settings),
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
fn step_aside(now: Time, appender: &mut Appender<'_>, leadership: &mut Leadership, settings: &Settings) -> NotChanged {
    if would_leave_quorum(now, appender) {
        leadership.hand_over(now, appender, settings);
    }
    if appender.raft.configuration().voters.len() == 1 {
        NotChanged::LeadsAlone
    } else if leadership.is_handing_over() || appender.states.awaits_first_replies(now, appender.raft) {
        NotChanged::Busy
    } else {
        NotChanged::NoQuorum
    }
}
