//! Forwards writes to the leader for clients that cannot be redirected. The writes are queued on this node (C-68,
//! C-69).
//!
//! ```text
//! Request::Relay --> queue --FORWARD, or a call--> the leader's ordinary write path
//! Completion::Relayed <-- queue <--FORWARD_REPLY, or a call-- its result
//! ```
//!
//! A write without a session carries a *tag* in its entry. The node finds out what became of
//! such a write by applying the log, even if the leader never answers (C-89).
//!
//! A native client that cannot reach the leader has its writes forwarded too, but as single [`attempts`].
//!
//! Invariant: the window of each queue follows from the current bound of the queues.

mod attempts;
mod queue;
mod whole_result;

use std::sync::Arc;

use base::time::{Span, Time};
use bytes::Bytes;
use kv::Executed;
use protocol::command::Command;
use protocol::forward::{ForwardResult, Write};
use protocol::message::{Envelope, Message};
use protocol::{EntryHeader, EntryKind, Index, NodeId, SessionId, Term, UserId};
use raft::{Proposal, Raft};

use super::appender::Appender;
use super::formation::Formation;
use super::queue::QueuedWrite;
use super::{Credential, Effects, ForwardEnd, ForwardId, Requester, Wants, WriteResult};
use crate::limits::{FORWARDED_BYTES_MAX, REQUEST_DEADLINE_MS_MAX, WRITE_MS};
use attempts::Attempts;
use queue::{Queue, WAITS_FOR_APPLY};

pub use queue::{Relayed, Route};

#[derive(Debug)]
pub struct Relay {
    /// The writes, and the renewals of leases. A queue completes in order, and the leader delays renewals in order to
    /// batch them.
    queues: [Queue; Relay::QUEUES],
    attempts: Attempts,

    /// Clients are paused while the queues and the attempts hold at least this many bytes.
    bytes_max: usize,
}

impl Relay {
    pub const QUEUES: usize = 2;

    pub fn new(random: u64, bytes_max: usize) -> Relay {
        let queues = [random, random ^ 1 << 63].map(|random| Queue::new(random, Relay::window_bytes(bytes_max)));
        Relay { queues, attempts: Attempts::new(random), bytes_max }
    }

    /// Lowers the bound of the queues to `bytes_max`, if it is higher.
    pub fn limit(&mut self, bytes_max: usize) {
        self.bytes_max = self.bytes_max.min(bytes_max);
        for queue in &mut self.queues {
            queue.window_bytes = Relay::window_bytes(self.bytes_max);
        }
    }

    /// The leader holds the writes of all followers, beside its own.
    fn window_bytes(bytes_max: usize) -> usize {
        (bytes_max / 2).min(FORWARDED_BYTES_MAX)
    }

    pub fn push(&mut self, relayed: Relayed) {
        let (_, command) = Credential::split(&relayed.write.body);
        self.queues[usize::from(Command::keeps_leases(command))].push(relayed);
    }

    /// Takes a native client's write, for which [`Route::of_attempts`] has a leader.
    pub fn attempt(&mut self, write: QueuedWrite) {
        self.attempts.push(write);
    }

    /// Sends the attempts, and answers those that can wait no longer.
    #[inline]
    pub fn advance_attempts(&mut self, now: Time, raft: &Raft, formation: &Formation, effects: &mut Effects) {
        if !self.attempts.is_empty() {
            // The attempts' two windows share the connection's buffer with those of the queues.
            let window_bytes = Relay::window_bytes(self.bytes_max) / 2;
            self.attempts.advance(now, Route::of_attempts(raft, formation), window_bytes, formation, effects);
        }
    }

    pub fn record_result(
        &mut self,
        now: Time,
        from: NodeId,
        number: u64,
        result: ForwardResult,
        effects: &mut Effects,
    ) {
        if Attempts::has_number(number) {
            self.attempts.record_result(from, number, result, effects);
        } else {
            self.record_queued_result(now, from, number, result);
        }
    }

    pub fn record_queued_result(&mut self, now: Time, from: NodeId, number: u64, result: ForwardResult) {
        for queue in &mut self.queues {
            let number = number.wrapping_sub(queue.term_offset());
            if queue.has(number) {
                return queue.record_result(now, from, number, result);
            }
        }
    }

    /// Notes an applied entry, which may be a tagged write of this node, or show that such writes were not executed.
    #[inline]
    pub fn applied(&mut self, header: &EntryHeader, executed: Option<WriteResult>, results: Option<&Arc<[u8]>>) {
        if !self.queues[0].is_empty() {
            self.queues[0].applied(header, executed, results);
        }
    }

    pub fn disconnected(&mut self, node: NodeId) {
        self.attempts.connection_ended(node);
        for queue in &mut self.queues {
            queue.disconnected(node);
        }
    }

    pub fn connected(&mut self, node: NodeId) {
        self.attempts.connection_ended(node);
        for queue in &mut self.queues {
            queue.connected(node);
        }
    }

    /// Gives up the writes in flight, because their entries may be among those that a snapshot has replaced.
    pub fn installed_snapshot(&mut self) {
        self.queues[0].give_up_tagged();
    }

    pub fn is_full(&self) -> bool {
        self.queues.iter().map(Queue::bytes).sum::<usize>() + self.attempts.bytes() >= self.bytes_max
    }

    pub fn next_deadline(&self) -> Time {
        self.queues[0].next_deadline().min(self.queues[1].next_deadline()).min(self.attempts.next_deadline())
    }

    /// Sends the writes of a queue to the leader. If that is this node, it returns the next write to submit instead.
    #[inline]
    pub fn send(
        &mut self,
        now: Time,
        queue: usize,
        route: Route,
        appender: &Appender<'_>,
        effects: &mut Effects,
    ) -> Option<QueuedWrite> {
        let Route { leader, term } = route;
        // A renewal shares its entry with others, which can have no tag.
        let may_tag = queue == 0;
        while let Some((number, mut write, body_checksum)) = self.queues[queue].send(may_tag) {
            let number = number + self.queues[queue].term_offset();
            if leader == appender.formation.id() {
                let credential = Credential::take(&mut write.body);
                return Some(relayed_write(now, (leader, term), number, write, credential, body_checksum));
            }
            // Version 0.10.0 refuses an anonymous write that names other users, even if anybody may make it (C-394).
            if write.user == UserId::ANONYMOUS && appender.formation.is_older(leader) {
                Credential::take(&mut write.body);
            }
            let envelope = appender.formation.envelope(leader, Message::Forward { number, write });
            effects.messages.push(Envelope { term, ..envelope }.into());
        }
        None
    }

    /// Tells a queue the current route. Returns that route if the queue may send on it.
    #[inline]
    pub fn route_queue(&mut self, now: Time, queue: usize, route: impl FnOnce() -> Option<Route>) -> Option<Route> {
        if self.queues[queue].is_empty() {
            return None;
        }
        let route = route();
        let may_send = self.queues[queue].update_route(now, route);
        route.filter(|_| may_send)
    }

    /// Tells the queues that there is no leader to send to.
    pub fn await_route(&mut self, now: Time) {
        for queue in 0..Relay::QUEUES {
            self.route_queue(now, queue, || None);
        }
    }

    /// Answers the writes that have their result.
    pub fn complete(&mut self, now: Time, route: impl FnOnce() -> Option<Route>, effects: &mut Effects) {
        if self.queues.iter().all(Queue::is_empty) {
            return;
        }
        let route = route();
        for queue in &mut self.queues {
            effects.completions.extend(std::iter::from_fn(|| queue.pop(now)));
            effects.more |= queue.update_route(now, route);
        }
    }

    pub fn assert_invariants(&self) {
        let window_bytes = Relay::window_bytes(self.bytes_max);
        assert!(self.queues.iter().all(|queue| queue.window_bytes == window_bytes), "a window follows its bound");
        self.attempts.assert_invariants();
    }
}

/// Prepares a write that the node `from` has forwarded in `term` for the ordinary write path.
pub fn relayed_write(
    now: Time,
    (from, term): (NodeId, Term),
    number: u64,
    write: Write,
    credential: Credential,
    body_checksum: u32,
) -> QueuedWrite {
    let Write { user, session, sequence, body, timeout_ms } = write;
    let waits_for_apply = session == SessionId(0) && sequence.0 & WAITS_FOR_APPLY != 0;
    let (wants, timeout_ms) = match u64::from(timeout_ms) {
        0 if waits_for_apply => (Wants::Commit, WRITE_MS),
        0 => (Wants::Steps, WRITE_MS),
        timeout_ms => (Wants::Whole, timeout_ms.min(REQUEST_DEADLINE_MS_MAX)),
    };
    QueuedWrite {
        reply_to: Requester::Relay(ForwardId { node: from, term, number, wants }),
        proposal: Proposal { kind: EntryKind::Command, session, sequence, user, body, body_checksum },
        credential,
        deadline: now + Span::millis(timeout_ms),
    }
}

/// Returns the result to send to the forwarding node. There is none if that node takes the result from the write's
/// committed entry.
pub fn forward_result_of(end: ForwardEnd) -> Option<ForwardResult> {
    let has_entry = matches!(end.result, WriteResult::Done(_, Index(1..)));
    match end.results {
        _ if has_entry && end.id.wants == Wants::Commit => None,
        results if end.id.wants == Wants::Whole => Some(whole_result::encode(end.result, results.as_deref())),
        Some(results) => Some(ForwardResult::Many(Bytes::from_owner(results))),
        None => Some(forwarded(end.result)),
    }
}

fn forwarded(result: WriteResult) -> ForwardResult {
    match result {
        WriteResult::Done(outcome, revision) => Executed { outcome, revision }.result(),
        WriteResult::NotExecuted { reason, .. } => ForwardResult::NotExecuted(reason),
        WriteResult::Unknown { reason } => ForwardResult::Unknown(reason),
        WriteResult::Fate(..) => unreachable!("only native clients query an outcome"),
    }
}

impl Route {
    /// The leader to forward to, if this node serves clients and can reach one.
    pub fn current(raft: &Raft, formation: &Formation) -> Option<Route> {
        let leader = raft.leader().filter(|_| formation.serves_clients())?;
        let is_reachable = leader == formation.id() || formation.has_member(leader);
        is_reachable.then(|| Route { leader, term: raft.term() })
    }

    /// The other node that leads, if it is connected.
    pub fn of_attempts(raft: &Raft, formation: &Formation) -> Option<Route> {
        Route::current(raft, formation).filter(|route| route.leader != formation.id())
    }
}

#[cfg(test)]
mod tests {
    use protocol::reply::Reason;

    use protocol::{ClusterId, Entry, Position};

    use super::*;

    #[test]
    fn a_late_refusal_of_the_first_attempt_does_not_repeat_the_second_c89() {
        let mut relay = Relay::new(0, usize::MAX);
        let leader = NodeId(1);
        let send = |relay: &mut Relay, now, term| {
            let queue = &mut relay.queues[0];
            let may_send = queue.update_route(now, Some(Route { leader, term: Term(term) }));
            may_send.then(|| queue.send(true)).flatten().map(|(number, ..)| number + queue.term_offset())
        };
        relay.push(Relayed { deadline: Time(0) + Span::secs(9), ..Relayed::default() });
        let first = send(&mut relay, Time(0), 1).expect("it is sent");
        relay.applied(
            &Entry::after(&Position::origin(ClusterId(1)), Term(2), EntryKind::Noop, Vec::new()).header,
            None,
            None,
        );
        assert!(send(&mut relay, Time(0), 2).is_some());
        relay.record_queued_result(Time(0), leader, first, ForwardResult::NotExecuted(Reason::NotLeader));
        assert_eq!(send(&mut relay, Time(0) + Span::secs(1), 2), None);
    }
}
