//! The queue of one node's forwarded writes, in arrival order (C-65, C-68, C-69).
//!
//! A write is resent only if it was certainly not executed: the leader has said so, or the write is tagged and this
//! node has applied an entry of a later term without meeting the tag (C-89). All writes in flight go to one leader in
//! one term, and no write is sent to another leader until they have completed. A resent write is therefore never
//! overtaken by a later one.

use std::collections::VecDeque;
use std::sync::Arc;

use base::time::{Span, Time};
use bytes::Bytes;
use kv::Outcome;
use protocol::forward::{ForwardResult, Write};
use protocol::reply::Reason;
use protocol::{EntryHeader, NodeId, Sequence, SessionId, Term};

use crate::limits;
use crate::replica::{Completion, ReplyTo, WriteResult};

/// A tag is the write's number with this bit set. It is stored as the sequence number of an entry that has no session.
const TAGGED: u64 = 1 << 62;
/// The bit of a tag that tells the leader to send the new commit index instead of a result.
pub const WAITS_FOR_APPLY: u64 = 1 << 63;

/// A write of this node's clients: see [`Request::Relay`](crate::replica::Request::Relay).
#[derive(Debug, Default)]
pub struct Relayed {
    pub reply_to: ReplyTo,
    pub write: Write,
    pub body_checksum: u32,
    pub deadline: Time,
    pub waits_for_apply: bool,
}

/// A leader that can be reached; it may be this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    pub leader: NodeId,
    pub term: Term,
}

#[derive(Debug)]
pub(super) struct Queue {
    slots: VecDeque<Slot>,
    /// The number of the first slot.
    first: u64,
    /// No slot before this position waits to be sent.
    next: usize,
    /// The leader to which the writes in flight were sent.
    route: Option<Route>,
    /// Whether the last [`Queue::update_route`] knew a leader.
    has_leader: bool,
    /// The leader has refused a write, so nothing is sent to it before this time.
    paused_until: Option<Time>,
    /// Set when a new leader is known. Missing results from the old leader are awaited until this time.
    given_up_at: Option<Time>,
    bytes: usize,
    /// The size of the writes in flight, and the size at which no more are sent.
    sent_bytes: usize,
    pub(super) window_bytes: usize,
}

#[derive(Debug)]
struct Slot {
    relayed: Relayed,
    state: State,
}

#[derive(Debug, PartialEq, Eq)]
enum State {
    Waiting,
    Sent {
        is_tagged: bool,
    },
    Completed(ForwardResult),
    /// This node has applied the write's entry.
    Applied(WriteResult, Option<Arc<[u8]>>),
}

impl Queue {
    /// Creates a queue. Numbering starts at a random value, so that neither a result meant for an earlier process nor
    /// the tag of another process matches a write.
    pub(super) fn new(random: u64, window_bytes: usize) -> Queue {
        Queue {
            slots: VecDeque::new(),
            first: random >> 3,
            next: 0,
            route: None,
            has_leader: false,
            paused_until: None,
            given_up_at: None,
            bytes: 0,
            sent_bytes: 0,
            window_bytes,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The amount that is added to a write's number in messages. It differs from term to term, because a tagged write
    /// may be resent to the same leader before that leader's refusal of the first attempt arrives.
    pub(super) fn term_offset(&self) -> u64 {
        self.route.map_or(0, |route| (route.term.0 & 0xfff_ffff) << 32)
    }

    /// Whether the write with this number is in the queue.
    pub(super) fn has(&self, number: u64) -> bool {
        number.wrapping_sub(self.first) < self.slots.len() as u64
    }

    pub(super) fn push(&mut self, relayed: Relayed) {
        let slot = Slot { relayed, state: State::Waiting };
        self.bytes += slot.bytes();
        self.slots.push_back(slot);
    }

    /// Updates the current leader. Returns true if [`Queue::send`] may have a write for that leader.
    pub(super) fn update_route(&mut self, now: Time, route: Option<Route>) -> bool {
        self.has_leader = route.is_some();
        if route.is_none() || route == self.route {
            self.given_up_at = None;
        } else {
            if now >= *self.given_up_at.get_or_insert(now + Span::millis(limits::FORWARD_RESULT_GRACE_MS)) {
                self.give_up(false);
                // Only tagged writes are left, and the new leader's first entry will settle them.
                self.given_up_at = Some(Time::NEVER);
            }
            if self.sent_bytes == 0 {
                self.route = route;
                self.next = 0;
                self.paused_until = None;
                self.given_up_at = None;
            }
        }
        self.paused_until.take_if(|until| now >= *until && self.sent_bytes == 0);
        self.has_leader && route == self.route && self.paused_until.is_none() && self.has_more()
    }

    /// The next write for the leader, with its number and the checksum of its command.
    pub(super) fn send(&mut self, may_tag: bool) -> Option<(u64, Write, u32)> {
        while self.has_more() {
            let number = self.first + self.next as u64;
            let slot = &mut self.slots[self.next];
            self.next += 1;
            if slot.state == State::Waiting {
                let Relayed { ref write, body_checksum, waits_for_apply, .. } = slot.relayed;
                let is_tagged = (may_tag || waits_for_apply) && write.session == SessionId(0);
                let tag = Sequence(number | TAGGED | if waits_for_apply { WAITS_FOR_APPLY } else { 0 });
                let write = Write { sequence: if is_tagged { tag } else { write.sequence }, ..write.clone() };
                slot.state = State::Sent { is_tagged };
                self.sent_bytes += slot.bytes();
                return Some((number, write, body_checksum));
            }
        }
        None
    }

    /// Records a leader's result for a write. The result is ignored if the write was already given up.
    pub(super) fn record_result(&mut self, now: Time, from: NodeId, number: u64, result: ForwardResult) {
        let Some((position, is_tagged)) = self.in_flight(number).filter(|_| self.leads(from)) else { return };
        let state = match result {
            ForwardResult::NotExecuted(Reason::NotLeader | Reason::NoLeader | Reason::Replaced) => {
                self.paused_until = Some(now + Span::millis(limits::FORWARD_RETRY_MS));
                State::Waiting
            }
            ForwardResult::Unknown(Reason::LeaderChanged) if is_tagged => return,
            result => State::Completed(result),
        };
        self.settle(position, state);
    }

    /// Settles the tagged writes that an applied entry decides.
    pub(super) fn applied(&mut self, header: &EntryHeader, executed: Option<WriteResult>, results: Option<&Arc<[u8]>>) {
        let Some(route) = self.route.filter(|_| self.sent_bytes > 0) else { return };
        if header.id.term > route.term {
            base::mark!("relay: tagged writes settled by a later term");
            return self.settle_all(true, || State::Waiting);
        }
        let is_tag = header.session == SessionId(0) && header.sequence.0 & TAGGED != 0 && header.id.term == route.term;
        let own = self.in_flight(header.sequence.0 & (TAGGED - 1)).filter(|(_, is_tagged)| is_tag && *is_tagged);
        if let Some(((position, _), executed)) = own.zip(executed) {
            self.settle(position, State::Applied(executed, results.cloned()));
        }
    }

    /// Gives up the untagged writes in flight if `node` is their leader, because their results are lost with the
    /// connection.
    pub(super) fn disconnected(&mut self, node: NodeId) {
        if self.leads(node) {
            self.give_up(false);
        }
    }

    /// Gives up the tagged writes in flight if `node` is their leader. They may have been lost, and its term may go on.
    pub(super) fn connected(&mut self, node: NodeId) {
        if self.leads(node) {
            self.give_up_tagged();
        }
    }

    pub(super) fn give_up_tagged(&mut self) {
        self.give_up(true);
    }

    /// Removes the oldest write if it has completed or timed out. Returns its io loop and its completion.
    pub(super) fn pop(&mut self, now: Time) -> Option<(u16, Completion)> {
        if now < self.completion_time(self.slots.front()?) {
            return None;
        }
        let slot = self.slots.pop_front()?;
        let bytes = slot.bytes();
        self.first += 1;
        self.next = self.next.saturating_sub(1);
        self.bytes -= bytes;
        let state = match slot.state {
            State::Waiting if self.is_leaderless() => State::Completed(ForwardResult::NotExecuted(Reason::NoLeader)),
            State::Waiting => State::Completed(ForwardResult::NotExecuted(Reason::Overload)),
            State::Sent { .. } => {
                self.sent_bytes -= bytes;
                State::Completed(ForwardResult::Unknown(Reason::Deadline))
            }
            ended => ended,
        };
        Some((slot.relayed.reply_to.io_loop, slot.relayed.completion(state)))
    }

    pub(super) fn next_deadline(&self) -> Time {
        let Some(oldest) = self.slots.front() else { return Time::NEVER };
        let timer = if self.sent_bytes == 0 { self.paused_until } else { self.given_up_at };
        self.completion_time(oldest).min(timer.unwrap_or(Time::NEVER))
    }

    fn completion_time(&self, slot: &Slot) -> Time {
        match slot.state {
            State::Completed(_) | State::Applied(..) => Time(0),
            _ if self.is_leaderless() => slot.relayed.deadline,
            _ => slot.relayed.deadline + Span::millis(limits::WRITE_MS),
        }
    }

    fn is_leaderless(&self) -> bool {
        !self.has_leader || self.paused_until.is_some()
    }

    fn has_more(&self) -> bool {
        self.next < self.slots.len() && self.sent_bytes < self.window_bytes
    }

    fn leads(&self, node: NodeId) -> bool {
        self.route.is_some_and(|route| route.leader == node)
    }

    /// The position of the write with this number, and whether it is tagged, if that write is in flight.
    fn in_flight(&self, number: u64) -> Option<(usize, bool)> {
        let position = usize::try_from(number.wrapping_sub(self.first)).ok()?;
        let State::Sent { is_tagged } = self.slots.get(position)?.state else { return None };
        Some((position, is_tagged))
    }

    fn give_up(&mut self, is_tagged: bool) {
        self.settle_all(is_tagged, || State::Completed(ForwardResult::Unknown(Reason::LeaderChanged)));
    }

    /// Settles all tagged or all untagged writes in flight.
    fn settle_all(&mut self, is_tagged: bool, state: impl Fn() -> State) {
        for position in 0..self.slots.len() {
            if self.slots[position].state == (State::Sent { is_tagged }) {
                self.settle(position, state());
            }
        }
    }

    /// Takes a write out of flight.
    fn settle(&mut self, position: usize, state: State) {
        if state == State::Waiting {
            self.next = self.next.min(position);
        }
        self.sent_bytes -= self.slots[position].bytes();
        self.slots[position].state = state;
    }
}

impl Slot {
    fn bytes(&self) -> usize {
        self.relayed.write.body.len() + limits::FORWARD_OVERHEAD_BYTES
    }
}

impl Relayed {
    fn completion(&self, ended: State) -> Completion {
        let reply_to = self.reply_to;
        let relayed = |result| Completion::Relayed { reply_to, result };
        let written = |result| Completion::Write { reply_to, result, credit: true };
        match (ended, self.waits_for_apply) {
            (State::Applied(WriteResult::Done(Outcome::TransactionResult { held }, revision), Some(results)), true) => {
                Completion::TransactionResult { reply_to, held, revision, results }
            }
            (State::Applied(WriteResult::Done(Outcome::TransactionResult { .. }, _), Some(results)), false) => {
                relayed(ForwardResult::Many(Bytes::from_owner(results)))
            }
            (State::Applied(result, _), true) => written(result),
            (State::Applied(result, _), false) => relayed(super::forwarded(result)),
            (State::Completed(result), false) => relayed(result),
            (State::Completed(ForwardResult::NotExecuted(reason)), true) => {
                written(WriteResult::NotExecuted { reason, leader: None })
            }
            _ => written(WriteResult::Unknown { reason: Reason::Deadline }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: Route = Route { leader: NodeId(1), term: Term(1) };
    const NEW: Route = Route { leader: NodeId(2), term: Term(2) };
    const DEADLINE: Time = Time(1_500_000_000);
    const UNKNOWN: ForwardResult = ForwardResult::Unknown(Reason::LeaderChanged);

    fn push(queue: &mut Queue) {
        queue.push(Relayed { deadline: DEADLINE, ..Relayed::default() });
    }

    fn sent(queue: &mut Queue, now: Time, route: Route) -> Vec<u64> {
        let may_send = queue.update_route(now, Some(route));
        std::iter::from_fn(|| may_send.then(|| queue.send(false).map(|(number, ..)| number))?).collect()
    }

    fn ended(queue: &mut Queue, now: Time) -> Vec<ForwardResult> {
        let result = |(_, completion)| match completion {
            Completion::Relayed { result, .. } => result,
            other => panic!("{other:?}"),
        };
        std::iter::from_fn(|| queue.pop(now)).map(result).collect()
    }

    /// Writes 0 and 1 are in flight to the old leader, and write 2 is queued.
    fn in_flight() -> Queue {
        let mut queue = Queue::new(0, limits::FORWARDED_BYTES_MAX);
        (0..2).for_each(|_| push(&mut queue));
        assert_eq!(sent(&mut queue, Time(0), OLD), [0, 1]);
        push(&mut queue);
        queue
    }

    #[test]
    fn refused_writes_reach_the_next_leader_before_later_ones_c65() {
        let mut queue = in_flight();
        for number in [1, 0] {
            assert!(sent(&mut queue, Time(0), NEW).is_empty());
            queue.record_result(Time(0), OLD.leader, number, ForwardResult::NotExecuted(Reason::NotLeader));
        }
        assert_eq!(sent(&mut queue, Time(0), NEW), [0, 1, 2]);
        queue.record_result(Time(0), NEW.leader, 1, ForwardResult::Stopped);
        queue.record_result(Time(0), OLD.leader, 0, ForwardResult::Stopped);
        assert_eq!(ended(&mut queue, Time(0)), [], "verdicts leave in order, and the old leader's no longer count");
        queue.record_result(Time(0), NEW.leader, 0, ForwardResult::ResultsGone);
        assert_eq!(ended(&mut queue, Time(0)), [ForwardResult::ResultsGone, ForwardResult::Stopped]);
    }

    /// Three tagged writes are in flight to the old leader, whose connection has closed. Returns the queue and their
    /// tags.
    fn orphaned() -> (Queue, Vec<Sequence>) {
        let mut queue = Queue::new(0, limits::FORWARDED_BYTES_MAX);
        (0..3).for_each(|_| push(&mut queue));
        assert!(queue.update_route(Time(0), Some(OLD)));
        let tags = std::iter::from_fn(|| queue.send(true)).map(|(_, write, _)| write.sequence).collect();
        queue.disconnected(OLD.leader);
        (queue, tags)
    }

    fn apply(queue: &mut Queue, term: Term, sequence: Sequence) {
        let origin = protocol::Position::origin(protocol::ClusterId(1));
        let entry = protocol::Entry::after(&origin, term, protocol::EntryKind::Command, Vec::new());
        let done = WriteResult::Done(Outcome::Created, entry.header.id.index);
        queue.applied(&EntryHeader { sequence, ..entry.header }, Some(done), None);
    }

    #[test]
    fn the_log_settles_tagged_writes_whose_leader_is_gone_c89() {
        let ((mut queue, tags), later) = (orphaned(), Time(0) + Span::secs(1));
        push(&mut queue);
        apply(&mut queue, OLD.term, Sequence(0));
        apply(&mut queue, OLD.term, tags[0]);
        assert!(
            sent(&mut queue, Time(0), NEW).is_empty() && sent(&mut queue, later, NEW).is_empty(),
            "C-89: a tagged write must wait until its term has ended"
        );
        assert_eq!(ended(&mut queue, later), [ForwardResult::One(protocol::transaction::StepResult::Created)]);
        apply(&mut queue, NEW.term, Sequence(0));
        assert_eq!(sent(&mut queue, later, NEW), [1, 2, 3]);
    }

    #[test]
    fn tagged_writes_stay_unknown_if_the_log_cannot_settle_them_c89() {
        let gaps: [fn(&mut Queue); 2] = [|queue| queue.connected(OLD.leader), Queue::give_up_tagged];
        for gap in gaps {
            let (mut queue, _) = orphaned();
            gap(&mut queue);
            apply(&mut queue, NEW.term, Sequence(0));
            assert!(sent(&mut queue, Time(0), NEW).is_empty());
            assert_eq!(ended(&mut queue, Time(0)), [UNKNOWN; 3]);
        }
    }

    #[test]
    fn writes_without_a_result_are_never_resent_c69() {
        let mut queue = in_flight();
        queue.disconnected(OLD.leader);
        assert_eq!(sent(&mut queue, Time(0), OLD), [2], "C-69: only the unsent write may be sent");
        assert_eq!(ended(&mut queue, Time(0)), [UNKNOWN; 2]);

        let mut queue = in_flight();
        assert!(sent(&mut queue, Time(0), NEW).is_empty());
        let later = queue.next_deadline();
        assert_eq!(later, Time(0) + Span::millis(limits::FORWARD_RESULT_GRACE_MS));
        assert_eq!(sent(&mut queue, later, NEW), [2]);
        assert_eq!(ended(&mut queue, later), [UNKNOWN; 2]);
    }

    #[test]
    fn only_a_write_that_was_not_sent_is_certainly_not_executed_c68() {
        let mut queue = in_flight();
        assert_eq!(ended(&mut queue, DEADLINE), [], "a leader has more time");
        assert!(!queue.update_route(Time(0), None));
        assert_eq!(
            (ended(&mut queue, Time(0)), queue.next_deadline()),
            (vec![], DEADLINE),
            "C-68: the writes must wait for a leader"
        );
        let unknown = ForwardResult::Unknown(Reason::Deadline);
        assert_eq!(
            ended(&mut queue, DEADLINE),
            [unknown.clone(), unknown, ForwardResult::NotExecuted(Reason::NoLeader)]
        );
        assert_eq!((queue.bytes, queue.sent_bytes, queue.next_deadline()), (0, 0, Time::NEVER));
    }

    #[test]
    fn a_silent_leader_is_sent_one_window() {
        let mut queue = Queue::new(0, limits::FORWARDED_BYTES_MAX);
        let window = limits::FORWARDED_BYTES_MAX / limits::FORWARD_OVERHEAD_BYTES;
        while queue.bytes() < base::limits::RELAYED_BYTES_MAX {
            push(&mut queue);
        }
        assert_eq!(sent(&mut queue, Time(0), OLD).len(), window);
        queue.record_result(Time(0), OLD.leader, 0, ForwardResult::Stopped);
        assert_eq!(sent(&mut queue, Time(0), OLD), [window as u64]);
    }
}
