//! The queue of one node's forwarded writes, in arrival order (C-65, C-68, C-69).
//!
//! A write is resent only after the leader has reported it as not executed. All writes in flight go to one leader in one term, and no
//! write is sent to another leader until they have completed. A resent write is therefore never overtaken by a later one.

use std::collections::VecDeque;

use protocol::command::Command;
use protocol::forward::{ForwardResult, Write};
use protocol::reply::Reason;
use protocol::{NodeId, Term};

use crate::limits::forwarding as limits;
use crate::replica::ReplyTo;
use crate::time::{Span, Time};

/// A leader that can be reached; it may be this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Route {
    pub(super) leader: NodeId,
    pub(super) term: Term,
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
    sent_bytes: usize,
}

#[derive(Debug)]
pub(super) struct Slot {
    pub(super) write: Write,
    pub(super) body_checksum: u32,
    reply_to: ReplyTo,
    /// The time at which the write stops waiting for a leader.
    deadline: Time,
    state: State,
    /// The bytes of the send window that the write uses while it is in flight.
    weight: usize,
}

#[derive(Debug, PartialEq, Eq)]
enum State {
    Waiting,
    Sent,
    Completed(ForwardResult),
}

impl Queue {
    /// Creates a queue. Numbering starts at a random value, so that a result meant for an earlier process of this node matches no write.
    pub(super) fn new(random: u64) -> Queue {
        Queue {
            slots: VecDeque::new(),
            first: random >> 1,
            next: 0,
            route: None,
            has_leader: false,
            paused_until: None,
            given_up_at: None,
            bytes: 0,
            sent_bytes: 0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn push(&mut self, reply_to: ReplyTo, write: Write, body_checksum: u32, deadline: Time) {
        let results = if Command::returns_values(&write.body) { limits::VALUE_WRITE_BYTES } else { 0 };
        let weight = write.body.len() + limits::FORWARD_OVERHEAD_BYTES + results;
        let slot = Slot { weight, write, body_checksum, reply_to, deadline, state: State::Waiting };
        self.bytes += slot.bytes();
        self.slots.push_back(slot);
    }

    /// Updates the current leader. Returns true if [`Queue::send`] may have a write for that leader.
    pub(super) fn update_route(&mut self, now: Time, route: Option<Route>) -> bool {
        self.has_leader = route.is_some();
        if route.is_none() || route == self.route {
            self.given_up_at = None;
        } else if now >= *self.given_up_at.get_or_insert(now + Span::millis(limits::FORWARD_RESULT_GRACE_MS))
            || self.sent_bytes == 0
        {
            self.give_up();
            (self.route, self.paused_until, self.given_up_at) = (route, None, None);
        }
        self.paused_until.take_if(|until| now >= *until && self.sent_bytes == 0);
        self.has_leader && route == self.route && self.paused_until.is_none() && self.has_more()
    }

    /// The next write for the leader, with its number.
    pub(super) fn send(&mut self) -> Option<(u64, &Slot)> {
        while self.has_more() {
            let position = self.next;
            self.next += 1;
            if self.slots[position].state == State::Waiting {
                let slot = &mut self.slots[position];
                slot.state = State::Sent;
                self.sent_bytes += slot.weight;
                return Some((self.first + position as u64, slot));
            }
        }
        None
    }

    /// Records a leader's result for a write. The result is ignored if the write was already given up.
    pub(super) fn record_result(&mut self, now: Time, from: NodeId, number: u64, result: ForwardResult) {
        let Ok(position) = usize::try_from(number.wrapping_sub(self.first)) else { return };
        let is_awaited = self.leads(from);
        let Some(slot) = self.slots.get_mut(position).filter(|slot| is_awaited && slot.state == State::Sent) else {
            return;
        };
        self.sent_bytes -= slot.weight;
        slot.state = match result {
            ForwardResult::NotExecuted(Reason::NotLeader | Reason::NoLeader | Reason::Replaced) => {
                self.next = self.next.min(position);
                self.paused_until = Some(now + Span::millis(limits::FORWARD_RETRY_MS));
                State::Waiting
            }
            result => State::Completed(result),
        };
    }

    /// Gives up the writes in flight if `node` is their leader, because the results are lost with the connection.
    pub(super) fn disconnected(&mut self, node: NodeId) {
        if self.leads(node) {
            self.give_up();
        }
    }

    /// Removes and returns the oldest write if it has completed or timed out.
    pub(super) fn pop(&mut self, now: Time) -> Option<(ReplyTo, ForwardResult)> {
        if now < self.completion_time(self.slots.front()?) {
            return None;
        }
        let slot = self.slots.pop_front()?;
        let bytes = slot.bytes();
        (self.first, self.next, self.bytes) = (self.first + 1, self.next.saturating_sub(1), self.bytes - bytes);
        let result = match slot.state {
            State::Completed(result) => result,
            State::Waiting if self.is_leaderless() => ForwardResult::NotExecuted(Reason::NoLeader),
            State::Waiting => ForwardResult::NotExecuted(Reason::Overload),
            State::Sent => {
                self.sent_bytes -= slot.weight;
                ForwardResult::Unknown(Reason::Deadline)
            }
        };
        Some((slot.reply_to, result))
    }

    pub(super) fn next_deadline(&self) -> Time {
        let Some(oldest) = self.slots.front() else { return Time::NEVER };
        let timer = if self.sent_bytes == 0 { self.paused_until } else { self.given_up_at };
        self.completion_time(oldest).min(timer.unwrap_or(Time::NEVER))
    }

    fn completion_time(&self, slot: &Slot) -> Time {
        match slot.state {
            State::Completed(_) => Time(0),
            _ if self.is_leaderless() => sabotage!(LeaderNotAwaited, slot.deadline, Time(0)),
            _ => slot.deadline + Span::millis(limits::WRITE_MS),
        }
    }

    fn is_leaderless(&self) -> bool {
        !self.has_leader || self.paused_until.is_some()
    }

    fn has_more(&self) -> bool {
        self.next < self.slots.len() && self.sent_bytes < limits::FORWARDED_BYTES_MAX
    }

    fn leads(&self, node: NodeId) -> bool {
        self.route.is_some_and(|route| route.leader == node)
    }

    fn give_up(&mut self) {
        for slot in self.slots.iter_mut().filter(|slot| slot.state == State::Sent) {
            let unknown = State::Completed(ForwardResult::Unknown(Reason::LeaderChanged));
            slot.state = sabotage!(ForwardedTwice, unknown, State::Waiting);
        }
        (self.next, self.sent_bytes) = (0, 0);
    }
}

impl Slot {
    fn bytes(&self) -> usize {
        self.write.body.len() + limits::FORWARD_OVERHEAD_BYTES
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
        queue.push(ReplyTo::default(), Write::default(), 0, DEADLINE);
    }

    fn sent(queue: &mut Queue, now: Time, route: Route) -> Vec<u64> {
        let may_send = queue.update_route(now, Some(route));
        std::iter::from_fn(|| may_send.then(|| queue.send().map(|(number, _)| number))?).collect()
    }

    fn ended(queue: &mut Queue, now: Time) -> Vec<ForwardResult> {
        std::iter::from_fn(|| queue.pop(now)).map(|(_, result)| result).collect()
    }

    /// Writes 0 and 1 are in flight to the old leader, and write 2 is queued.
    fn in_flight() -> Queue {
        let mut queue = Queue::new(0);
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

    #[test]
    fn writes_without_a_result_are_never_resent_c69() {
        let mut queue = in_flight();
        queue.disconnected(OLD.leader);
        assert_eq!(sent(&mut queue, Time(0), OLD), [2]);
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
        assert_eq!((ended(&mut queue, Time(0)), queue.next_deadline()), (vec![], DEADLINE));
        let unknown = ForwardResult::Unknown(Reason::Deadline);
        assert_eq!(
            ended(&mut queue, DEADLINE),
            [unknown.clone(), unknown, ForwardResult::NotExecuted(Reason::NoLeader)]
        );
        assert_eq!((queue.bytes, queue.sent_bytes, queue.next_deadline()), (0, 0, Time::NEVER));
    }

    #[test]
    #[cfg(debug_assertions)]
    fn sabotage_of_forwarding_is_noticed() {
        use crate::sabotage::{must_fail, Bug};
        must_fail(writes_without_a_result_are_never_resent_c69, Bug::ForwardedTwice);
        must_fail(only_a_write_that_was_not_sent_is_certainly_not_executed_c68, Bug::LeaderNotAwaited);
    }

    #[test]
    fn a_silent_leader_is_sent_one_window() {
        let (mut queue, window) = (Queue::new(0), limits::FORWARDED_BYTES_MAX / limits::FORWARD_OVERHEAD_BYTES);
        while queue.bytes() < limits::RELAYED_BYTES_MAX {
            push(&mut queue);
        }
        assert_eq!(sent(&mut queue, Time(0), OLD).len(), window);
        queue.record_result(Time(0), OLD.leader, 0, ForwardResult::Stopped);
        assert_eq!(sent(&mut queue, Time(0), OLD), [window as u64]);
    }
}
