//! Forwards writes to the leader for clients that cannot be redirected. The writes are queued on this node (C-68, C-69).
//!
//! ```text
//! Request::Relay --> queue --FORWARD, or a call--> the leader's ordinary write path, for the pseudo io loop RELAY
//! Completion::Relayed <-- queue <--FORWARD_REPLY, or a call-- its completion
//! ```
//!
//! From feature level 6 on, a write without a session carries a *tag* in its entry. The node finds out what became of such a write by applying the
//! log, even if the leader never answers (C-89).

mod intake;
mod queue;

use std::sync::Arc;

use base::time::{Span, Time};
use bytes::Bytes;
use kv::Executed;
use protocol::command::Command;
use protocol::forward::{ForwardResult, Write, FORWARD_LEVEL};
use protocol::history::{HistoryAction, HISTORY_LEVEL};
use protocol::message::{Envelope, Message};
use protocol::program::DATED_LEVEL;
use protocol::reply::Reason;
use protocol::{Entry, EntryHeader, EntryKind, Index, NodeId, RequestId, SessionId, Term};
use raft::Proposal;

use super::credential::{Credential, CREDENTIAL_LEVEL};
use super::waiting::Waiting;
use super::{as_of, reads_values, Completion, ConnectionId, Effects, Phase, Replica, ReplyTo, WriteResult};
use crate::limits::{FORWARDED_BYTES_MAX, FORWARD_RESULT_BYTES_MAX, WRITE_MS};
use intake::Intake;
pub(super) use queue::Relayed;
use queue::{Queue, Route, WAITS_FOR_APPLY};

/// The io loop number that marks a [`ReplyTo`] as belonging to a forwarded write. Its connection then holds the forwarding node's id and the
/// write's term. Its request id holds that node's number for the write, and the bit [`WAITS_FOR_APPLY`].
pub(super) const RELAY: u16 = u16::MAX;

#[derive(Debug)]
pub(super) struct Relay {
    /// The writes, and the renewals of leases. A queue completes in order, and the leader delays renewals in order to batch them.
    queues: [Queue; 2],
    pub(super) intake: Intake,
    /// The number of forwarded writes, from any node, in this node's write path.
    proposed: usize,
    /// Clients are paused while the queues hold at least this many bytes.
    bytes_max: usize,
}

impl Relay {
    pub(super) fn new(random: u64, bytes_max: usize) -> Relay {
        let queues = [random, random ^ 1 << 63].map(|random| Queue::new(random, Relay::window_bytes(bytes_max)));
        Relay { queues, intake: Intake::default(), proposed: 0, bytes_max }
    }

    /// Lowers the bound of the queues to `bytes_max`, if it is higher.
    pub(super) fn limit(&mut self, bytes_max: usize) {
        self.bytes_max = self.bytes_max.min(bytes_max);
        for queue in &mut self.queues {
            queue.window_bytes = Relay::window_bytes(self.bytes_max);
        }
    }

    /// The leader holds the writes of all followers, beside its own.
    fn window_bytes(bytes_max: usize) -> usize {
        (bytes_max / 2).min(FORWARDED_BYTES_MAX)
    }

    pub(super) fn push(&mut self, relayed: Relayed) {
        self.queues[usize::from(Command::keeps_leases(&relayed.write.body))].push(relayed);
    }

    pub(super) fn record_result(&mut self, now: Time, from: NodeId, number: u64, result: ForwardResult) {
        for queue in &mut self.queues {
            let number = number.wrapping_sub(queue.term_offset());
            if queue.has(number) {
                return queue.record_result(now, from, number, result);
            }
        }
    }

    /// Notes an applied entry, which may be a tagged write of this node, or show that such writes were not executed.
    #[inline]
    pub(super) fn applied(&mut self, header: &EntryHeader, executed: Option<WriteResult>, results: Option<&Arc<[u8]>>) {
        if !self.queues[0].is_empty() {
            self.queues[0].applied(header, executed, results);
        }
    }

    pub(super) fn disconnected(&mut self, node: NodeId) {
        self.queues.iter_mut().for_each(|queue| queue.disconnected(node));
    }

    pub(super) fn connected(&mut self, node: NodeId) {
        self.queues.iter_mut().for_each(|queue| queue.connected(node));
    }

    /// Gives up the writes in flight, because their entries may be among those that a snapshot has replaced.
    pub(super) fn installed_snapshot(&mut self) {
        self.queues[0].give_up_tagged();
    }

    pub(super) fn is_full(&self) -> bool {
        self.queues.iter().map(Queue::bytes).sum::<usize>() >= self.bytes_max
    }

    pub(super) fn next_deadline(&self) -> Time {
        self.queues[0].next_deadline().min(self.queues[1].next_deadline()).min(self.intake.next_deadline())
    }
}

impl Replica {
    /// Sets the bytes of results that each peer's connection has not sent yet. Call this whenever messages have been
    /// queued or sent. Returns whether [`Replica::effects`] has more to do.
    #[inline]
    pub fn set_unsent_results(&mut self, unsent_to: impl Fn(NodeId) -> usize) -> bool {
        self.relay.intake.set_unsent(unsent_to)
    }

    /// Sends the queued writes to the leader, if there is one.
    pub(super) fn send_relayed(&mut self, now: Time) {
        for queue in 0..self.relay.queues.len() {
            if !self.relay.queues[queue].is_empty() {
                self.send_queue(now, queue);
            }
        }
    }

    fn send_queue(&mut self, now: Time, queue: usize) {
        let route = self.route();
        let (true, Some(Route { leader, term })) = (self.relay.queues[queue].update_route(now, route), route) else {
            return;
        };
        // An older leader would not keep a write within its term.
        let may_tag = queue == 0 && self.store.level() >= HISTORY_LEVEL;
        let checks_credentials = self.formation.supports_level(leader, CREDENTIAL_LEVEL);
        while let Some((number, mut write, body_checksum)) = self.relay.queues[queue].send(may_tag) {
            let number = number + self.relay.queues[queue].term_offset();
            if leader == self.settings.id {
                let credential = Credential::take(&mut write.body);
                let write = relayed_write(now, (leader, term), number, write, credential, body_checksum);
                self.propose_relayed(now, write);
            } else if self.formation.supports_level(leader, FORWARD_LEVEL) {
                if !checks_credentials {
                    Credential::take(&mut write.body);
                }
                if Command::is_dated(&write.body) && !self.formation.supports_level(leader, DATED_LEVEL) {
                    write.body = as_of(&write.body, self.clock.wall(now).0);
                }
                let envelope = self.formation.envelope(leader, Message::Forward { number, write });
                self.outbox.messages.push(Envelope { term, ..envelope }.into());
            } else {
                self.relay.record_result(now, leader, number, ForwardResult::NotExecuted(Reason::Version));
            }
        }
    }

    /// Whether this node is still in the term for which it accepted a forwarded write. The write may have waited for a long time since.
    pub(super) fn leads_term_of(&self, reply_to: ReplyTo) -> bool {
        self.raft().is_some_and(|raft| raft.term().0 as u32 == reply_to.connection.generation)
    }

    /// Handles a write that a peer has forwarded. The write is refused unless this node leads exactly `term`. Accepting it in a later term
    /// could reorder writes, because the peer's previous write may have been refused between the two terms.
    pub(super) fn forwarded(&mut self, now: Time, from: NodeId, term: Term, number: u64, mut write: Write) {
        let credential = Credential::take(&mut write.body);
        let reason = match Command::decode(&write.body) {
            _ if self.route() != Some(Route { leader: self.settings.id, term }) => Reason::NotLeader,
            _ if self.is_crowded() && !Command::keeps_leases(&write.body) => Reason::Overload,
            Ok(command) if may_be_forwarded(&command) => {
                let body_checksum = Entry::checksum(&write.body);
                let reads_values = reads_values(&command);
                // Leases would expire meanwhile, and a trim frees the memory that its node waits for (C-95).
                let is_urgent = matches!(command, Command::KeepLeases(_) | Command::History(HistoryAction::Trim(_)));
                let write = relayed_write(now, (from, term), number, write, credential, body_checksum);
                let returns_values = reads_values && !waits_for_apply(write.reply_to);
                let follows_another = !is_urgent && self.relay.intake.has_waiting(from);
                if returns_values || follows_another {
                    self.relay.intake.push(from, write, returns_values);
                    return self.admit_forwarded(now);
                }
                return self.propose_relayed(now, write);
            }
            _ => Reason::UnknownKind,
        };
        let reply = Message::ForwardReply { number, verdict: ForwardResult::NotExecuted(reason) };
        self.outbox.messages.push(self.formation.envelope(from, reply).into());
    }

    /// Proposes the forwarded writes whose results fit into the memory now.
    #[inline]
    pub(super) fn admit_forwarded(&mut self, now: Time) {
        while self.relay.intake.bytes() > 0 {
            // Half of the clients' account is left to this node's own clients.
            let peers = self.formation.members().len().saturating_sub(1).max(1);
            let share = (self.published.clients.limit() as usize / 2 / peers).min(FORWARD_RESULT_BYTES_MAX);
            let term = self.raft().map(|raft| raft.term().0 as u32);
            let will_be_refused =
                |write: &Waiting| write.deadline <= now || term != Some(write.reply_to.connection.generation);
            if self.is_new_leader() {
                self.relay.intake.note_unknown_writes();
            }
            let Some(write) = self.relay.intake.pop(share, &self.store, will_be_refused) else { return };
            self.propose_relayed(now, write);
        }
    }

    /// The bytes of the waiting writes that this node's own budgets do not cover. They come from other nodes.
    pub(super) fn excess_of_waiting_writes(&self) -> usize {
        let waiting = self.relay.intake.bytes() + self.waiting.bytes() + self.memory.writes.delayed.bytes();
        waiting.saturating_sub(2 * self.settings.budgets.relayed)
    }

    /// Whether more writes wait than the windows of all members hold. A follower frees its window when a write times
    /// out there, although the write may still wait here.
    fn is_crowded(&self) -> bool {
        // The windows of larger members must not take more than an eighth of this node's memory.
        let windows = self.formation.members().len() * FORWARDED_BYTES_MAX;
        self.excess_of_waiting_writes() >= windows.min((self.settings.budgets.memory / 8) as usize)
    }

    /// Converts the completions for [`RELAY`] into results for the forwarding nodes, and answers this node's own forwarded writes.
    pub(super) fn answer_relayed(&mut self, now: Time, effects: &mut Effects) {
        if self.relay.proposed > 0 {
            let earlier = effects.messages.len();
            for (_, completion) in effects.completions.extract_if(.., |(io_loop, _)| *io_loop == RELAY) {
                self.relay.proposed -= 1;
                let (reply_to, result) = forward_result_of(completion);
                let node = NodeId(reply_to.connection.slot);
                let number = reply_to.request.0 & !WAITS_FOR_APPLY;
                self.relay.intake.answered(node, reply_to);
                effects.more |= self.relay.intake.has_waiting(node);
                match (result, &mut self.phase) {
                    (None, Phase::Member(raft)) => effects.more |= raft.announce_commit(node),
                    (None, Phase::Forming) => {}
                    (Some(result), _) if node == self.settings.id => {
                        self.relay.record_result(now, node, number, result)
                    }
                    (Some(verdict), _) if self.formation.supports_level(node, FORWARD_LEVEL) => {
                        let reply = Message::ForwardReply { number, verdict };
                        effects.messages.push(self.formation.envelope(node, reply).into());
                    }
                    (Some(_), _) => {}
                }
            }
            // A follower's reply both completes requests and frees its link for entries that may take seconds (C-12).
            effects.messages.rotate_left(earlier);
        }
        if self.relay.queues.iter().all(Queue::is_empty) {
            return;
        }
        let route = self.route();
        for queue in &mut self.relay.queues {
            effects.completions.extend(std::iter::from_fn(|| queue.pop(now)));
            effects.more |= queue.update_route(now, route);
        }
    }

    fn route(&self) -> Option<Route> {
        let raft = self.raft().filter(|_| !self.formation.is_second_cluster())?;
        let leader =
            raft.leader().filter(|leader| *leader == self.settings.id || self.formation.has_member(*leader))?;
        Some(Route { leader, term: raft.term() })
    }

    fn propose_relayed(&mut self, now: Time, write: Waiting) {
        // Only the etcd port waits for its writes to be applied, and the leader itself may not have that port.
        self.is_newest_level_wanted |= waits_for_apply(write.reply_to);
        self.relay.proposed += 1;
        self.submit(now, write);
    }
}

/// Addresses a write that the node `from` has forwarded in `term` to [`RELAY`].
fn relayed_write(
    now: Time,
    (from, term): (NodeId, Term),
    number: u64,
    write: Write,
    credential: Credential,
    body_checksum: u32,
) -> Waiting {
    let Write { user, session, sequence, body } = write;
    let connection = ConnectionId { slot: from.0, generation: term.0 as u32 };
    let number = if session == SessionId(0) { number | sequence.0 & WAITS_FOR_APPLY } else { number };
    Waiting {
        reply_to: ReplyTo { io_loop: RELAY, connection, request: RequestId(number) },
        proposal: Proposal { kind: EntryKind::Command, session, sequence, user, body, body_checksum },
        credential,
        deadline: now + Span::millis(WRITE_MS),
    }
}

/// Whether the forwarding node takes the write's result from its committed entry.
fn waits_for_apply(reply_to: ReplyTo) -> bool {
    reply_to.request.0 & WAITS_FOR_APPLY != 0
}

/// The node that has forwarded the request, which may be this one. `None` for a request of an io loop.
pub(super) fn forwarding_node(reply_to: ReplyTo) -> Option<NodeId> {
    (reply_to.io_loop == RELAY).then_some(NodeId(reply_to.connection.slot))
}

/// Whether the command may be forwarded.
fn may_be_forwarded(command: &Command<'_>) -> bool {
    use Command::*;
    command.operation().is_some()
        || matches!(
            command,
            Batch(_) | Transaction(_) | Program(_) | DatedProgram(_) | History(_) | OpenSession | CloseSession
        )
        || matches!(command, OpenNamedLease { .. } | KeepLeases(_) | CloseLease { .. })
        || matches!(command, ChangeUsers(_) | ChangeAuth(_))
}

/// Returns the result to send to the forwarding node. There is none if that node takes the result from the write's committed entry.
fn forward_result_of(completion: Completion) -> (ReplyTo, Option<ForwardResult>) {
    match completion {
        Completion::TransactionResult { reply_to, .. } if waits_for_apply(reply_to) => (reply_to, None),
        Completion::TransactionResult { reply_to, results, .. } => {
            (reply_to, Some(ForwardResult::Many(Bytes::from_owner(results))))
        }
        Completion::Write { reply_to, result: WriteResult::Done(_, Index(1..)), .. } if waits_for_apply(reply_to) => {
            (reply_to, None)
        }
        Completion::Write { reply_to, result, .. } => (reply_to, Some(forwarded(result))),
        other => unreachable!("{other:?} is not the end of a write"),
    }
}

fn forwarded(result: WriteResult) -> ForwardResult {
    match result {
        WriteResult::Done(outcome, revision) => Executed { outcome, revision }.result(),
        WriteResult::NotExecuted { reason, .. } => ForwardResult::NotExecuted(reason),
        WriteResult::Unknown { reason } => ForwardResult::Unknown(reason),
        WriteResult::Fate(..) => unreachable!("queries are not relayed"),
    }
}

#[cfg(test)]
mod tests {
    use protocol::{ClusterId, Position};

    use super::*;

    #[test]
    fn a_late_refusal_of_the_first_attempt_does_not_repeat_the_second_c89() {
        let (mut relay, leader) = (Relay::new(0, usize::MAX), NodeId(1));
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
        relay.record_result(Time(0), leader, first, ForwardResult::NotExecuted(Reason::NotLeader));
        assert_eq!(send(&mut relay, Time(0) + Span::secs(1), 2), None);
    }
}
