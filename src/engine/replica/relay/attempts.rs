//! The writes of native clients that cannot reach the leader (C-391).
//!
//! A native client repeats its writes itself, in a session. This node therefore sends each one to one leader, once, and
//! answers by the client's deadline. Unlike those of a [`Queue`](super::queue), the writes complete in any order, and
//! none waits for an election.
//!
//! Invariant: the byte counts are those of the writes, and a timer covers each write.

use std::collections::{BTreeMap, VecDeque};

use base::time::{Span, Time};
use protocol::NodeId;
use protocol::command::Command;
use protocol::forward::{ForwardResult, Write};
use protocol::message::{Envelope, Message};
use protocol::reply::Reason;
use raft::Proposal;

use super::{Route, whole_result};
use crate::limits;
use crate::replica::formation::Formation;
use crate::replica::queue::QueuedWrite;
use crate::replica::{Credential, Effects, Requester, WriteResult};

/// The bit that sets the numbers of attempts apart from those of the queues.
const ATTEMPT: u64 = 1 << 63;

const WRITES: usize = 0;
const RENEWALS: usize = 1;

#[derive(Debug)]
pub(super) struct Attempts {
    /// Renewals have a lane of their own, because their leases would expire behind other writes.
    lanes: [Lane; 2],
    /// The writes in flight, by their numbers.
    sent: BTreeMap<u64, Sent>,
    next_number: u64,
    /// The leader that takes attempts, as of the last batch.
    route: Option<Route>,
    /// A lower bound for the deadlines of all writes.
    deadline_floor: Time,
}

/// The writes that share a window.
#[derive(Debug, Default)]
struct Lane {
    /// The writes that are not sent yet, because the window is full or the batch has not ended.
    waiting: VecDeque<QueuedWrite>,
    waiting_bytes: usize,
    sent_bytes: usize,
}

#[derive(Debug)]
struct Sent {
    reply_to: Requester,
    leader: NodeId,
    lane: usize,
    bytes: usize,
    deadline: Time,
    /// The reason for the unknown outcome if no result arrives by the deadline.
    reason: Reason,
}

impl Attempts {
    /// Numbering starts at a random value, so that a result meant for an earlier process matches no write.
    pub(super) fn new(random: u64) -> Attempts {
        Attempts {
            lanes: Default::default(),
            sent: BTreeMap::new(),
            next_number: ATTEMPT | random >> 3,
            route: None,
            deadline_floor: Time::NEVER,
        }
    }

    pub(super) fn has_number(number: u64) -> bool {
        number & ATTEMPT != 0
    }

    pub(super) fn bytes(&self) -> usize {
        self.lanes.iter().map(|lane| lane.waiting_bytes + lane.sent_bytes).sum()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes() == 0
    }

    pub(super) fn next_deadline(&self) -> Time {
        if self.is_empty() { Time::NEVER } else { self.deadline_floor }
    }

    pub(super) fn push(&mut self, write: QueuedWrite) {
        self.deadline_floor = self.deadline_floor.min(write.deadline);
        let lane = &mut self.lanes[if Command::keeps_leases(&write.proposal.body) { RENEWALS } else { WRITES }];
        lane.waiting_bytes += bytes_of(&write);
        lane.waiting.push_back(write);
    }

    /// Passes a leader's result on to the client. The result is ignored if the write was already given up.
    pub(super) fn record_result(&mut self, from: NodeId, number: u64, result: ForwardResult, effects: &mut Effects) {
        if self.sent.get(&number).is_none_or(|sent| sent.leader != from) {
            return;
        }
        base::mark!("relay: attempt answered");
        let reply_to = self.remove_sent(number).reply_to;
        whole_result::deliver(result, reply_to, effects);
    }

    /// Gives up the writes in flight to `node`, because they or their results are lost with its connection.
    pub(super) fn connection_ended(&mut self, node: NodeId) {
        self.give_up_at(Time(0), |sent| sent.leader == node);
    }

    /// Answers the writes that can wait no longer, and sends the others as far as `window_bytes` allows.
    pub(super) fn advance(
        &mut self,
        now: Time,
        route: Option<Route>,
        window_bytes: usize,
        formation: &Formation,
        effects: &mut Effects,
    ) {
        if route != self.route {
            self.route = route;
            // A leader that has handed its role over still answers the writes that it has taken.
            self.give_up_at(now + Span::millis(limits::FORWARD_RESULT_GRACE_MS), |_| true);
        }
        if now >= self.deadline_floor {
            self.expire(now, effects);
        }
        let Some(route) = route else {
            return self.lanes.iter_mut().for_each(|lane| lane.refuse(Reason::NoLeader, Time::NEVER, effects));
        };
        for lane in [RENEWALS, WRITES] {
            while let Some(write) = self.lanes[lane].take(window_bytes) {
                self.send(now, route, lane, write, formation, effects);
            }
        }
        // The leader too refuses a flood of renewals. They are not held back when clients are paused, so they would
        // pile up.
        self.lanes[RENEWALS].refuse(Reason::Overload, Time::NEVER, effects);
    }

    fn send(
        &mut self,
        now: Time,
        route: Route,
        lane: usize,
        write: QueuedWrite,
        formation: &Formation,
        effects: &mut Effects,
    ) {
        let bytes = bytes_of(&write);
        let QueuedWrite { reply_to, proposal, credential, deadline } = write;
        let Proposal { user, session, sequence, mut body, .. } = proposal;
        if credential != Credential::NONE {
            body = [&credential.prefix()[..], &body].concat().into();
        }
        let timeout_ms = u32::try_from(deadline.since(now).as_millis()).unwrap_or(u32::MAX).max(1);
        let number = self.next_number;
        self.next_number += 1;
        let message = Message::Forward { number, write: Write { user, session, sequence, body, timeout_ms } };
        effects.messages.push(Envelope { term: route.term, ..formation.envelope(route.leader, message) }.into());
        self.sent
            .insert(number, Sent { reply_to, leader: route.leader, lane, bytes, deadline, reason: Reason::Deadline });
    }

    fn give_up_at(&mut self, time: Time, is_affected: impl Fn(&Sent) -> bool) {
        for sent in self.sent.values_mut().filter(|sent| is_affected(sent)) {
            sent.deadline = sent.deadline.min(time);
            sent.reason = Reason::LeaderChanged;
            self.deadline_floor = self.deadline_floor.min(time);
        }
    }

    fn expire(&mut self, now: Time, effects: &mut Effects) {
        let late = self.sent.iter().filter(|(_, sent)| sent.deadline <= now);
        for number in Vec::from_iter(late.map(|(number, _)| *number)) {
            let Sent { reply_to, reason, .. } = self.remove_sent(number);
            effects.answer_write(reply_to, WriteResult::Unknown { reason });
        }
        self.lanes[WRITES].refuse(Reason::Overload, now, effects);
        self.deadline_floor = self.deadlines().min().unwrap_or(Time::NEVER);
    }

    fn remove_sent(&mut self, number: u64) -> Sent {
        let sent = self.sent.remove(&number).expect("the caller has found it");
        self.lanes[sent.lane].sent_bytes -= sent.bytes;
        sent
    }

    fn deadlines(&self) -> impl Iterator<Item = Time> {
        let waiting = self.lanes.iter().flat_map(|lane| &lane.waiting);
        self.sent.values().map(|sent| sent.deadline).chain(waiting.map(|write| write.deadline))
    }

    pub(super) fn assert_invariants(&self) {
        for (number, lane) in self.lanes.iter().enumerate() {
            let sent = self.sent.values().filter(|sent| sent.lane == number);
            assert_eq!(lane.sent_bytes, sent.map(|sent| sent.bytes).sum::<usize>());
            assert_eq!(lane.waiting_bytes, lane.waiting.iter().map(bytes_of).sum::<usize>());
        }
        assert!(self.deadlines().all(|deadline| deadline >= self.deadline_floor), "a timer covers each attempt");
    }
}

impl Lane {
    /// Takes the next write to send, unless the window is full.
    fn take(&mut self, window_bytes: usize) -> Option<QueuedWrite> {
        if self.sent_bytes >= window_bytes {
            return None;
        }
        let write = self.waiting.pop_front()?;
        self.waiting_bytes -= bytes_of(&write);
        self.sent_bytes += bytes_of(&write);
        Some(write)
    }

    /// Answers "not executed" for the waiting writes whose deadline is not after `until`.
    fn refuse(&mut self, reason: Reason, until: Time, effects: &mut Effects) {
        self.waiting.retain(|write| {
            let stays = write.deadline > until;
            if !stays {
                self.waiting_bytes -= bytes_of(write);
                effects.not_executed(write.reply_to, reason, None);
            }
            stays
        });
    }
}

fn bytes_of(write: &QueuedWrite) -> usize {
    write.proposal.body.len() + limits::FORWARD_OVERHEAD_BYTES
}
