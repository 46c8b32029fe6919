//! Forwards writes to the leader for clients that cannot be redirected. The writes are queued on this node (C-68, C-69).
//!
//! ```text
//! Request::Relay --> queue --FORWARD, or a call--> the leader's ordinary write path, for the pseudo io loop RELAY
//! Completion::Relayed <-- queue <--FORWARD_REPLY, or a call-- its completion
//! ```

mod queue;

use bytes::Bytes;
use protocol::command::Command;
use protocol::forward::{ForwardResult, Write, FORWARD_LEVEL};
use protocol::message::{Envelope, Message};
use protocol::program::DATED_LEVEL;
use protocol::reply::Reason;
use protocol::{Entry, NodeId, RequestId, Term};

use super::{as_of, Completion, ConnectionId, Effects, Replica, ReplyTo, Request, WriteResult};
use crate::kv::Executed;
use crate::limits::forwarding::WRITE_MS;
use crate::time::{Span, Time};
use queue::{Queue, Route};

/// The io loop number that marks a [`ReplyTo`] as belonging to a forwarded write. Its connection slot then holds the forwarding node's id,
/// and its request id holds that node's number for the write.
pub(super) const RELAY: u16 = u16::MAX;

#[derive(Debug)]
pub(super) struct Relay {
    queue: Queue,
    /// The number of forwarded writes, from any node, in this node's write path.
    proposed: usize,
    /// Clients are paused while the queue holds at least this many bytes.
    bytes_max: usize,
}

impl Relay {
    pub(super) fn new(random: u64, bytes_max: usize) -> Relay {
        Relay { queue: Queue::new(random), proposed: 0, bytes_max }
    }

    pub(super) fn push(&mut self, reply_to: ReplyTo, write: Write, body_checksum: u32, deadline: Time) {
        self.queue.push(reply_to, write, body_checksum, deadline);
    }

    pub(super) fn record_result(&mut self, now: Time, from: NodeId, number: u64, result: ForwardResult) {
        self.queue.record_result(now, from, number, result);
    }

    pub(super) fn disconnected(&mut self, node: NodeId) {
        self.queue.disconnected(node);
    }

    pub(super) fn is_full(&self) -> bool {
        self.queue.bytes() >= self.bytes_max
    }

    pub(super) fn next_deadline(&self) -> Time {
        self.queue.next_deadline()
    }
}

impl Replica {
    /// Sends the queued writes to the leader, if there is one.
    pub(super) fn send_relayed(&mut self, now: Time) {
        if self.relay.queue.is_empty() {
            return;
        }
        let route = self.route();
        let (true, Some(Route { leader, term })) = (self.relay.queue.update_route(now, route), route) else { return };
        while let Some((number, slot)) = self.relay.queue.send() {
            let (mut write, body_checksum) = (slot.write.clone(), slot.body_checksum);
            if leader == self.settings.id {
                self.propose_relayed(now, leader, number, write, body_checksum);
            } else if self.formation.supports_level(leader, FORWARD_LEVEL) {
                if Command::is_dated(&write.body) && !self.formation.supports_level(leader, DATED_LEVEL) {
                    write.body = as_of(&write.body, self.clock.wall(now).0);
                }
                let envelope = self.formation.envelope(leader, Message::Forward { number, write });
                self.outbox.messages.push(Envelope { term, ..envelope });
            } else {
                self.relay.record_result(now, leader, number, ForwardResult::NotExecuted(Reason::Version));
            }
        }
    }

    /// Handles a write that a peer has forwarded. The write is refused unless this node leads exactly `term`. Accepting it in a later term
    /// could reorder writes, because the peer's previous write may have been refused between the two terms.
    pub(super) fn forwarded(&mut self, now: Time, from: NodeId, term: Term, number: u64, write: Write) {
        let reason = match Command::decode(&write.body) {
            _ if self.route() != Some(Route { leader: self.settings.id, term }) => Reason::NotLeader,
            Ok(command) if may_be_forwarded(&command) => {
                let body_checksum = Entry::checksum(&write.body);
                return self.propose_relayed(now, from, number, write, body_checksum);
            }
            _ => Reason::UnknownKind,
        };
        let reply = Message::ForwardReply { number, verdict: ForwardResult::NotExecuted(reason) };
        self.outbox.messages.push(self.formation.envelope(from, reply));
    }

    /// Converts the completions for [`RELAY`] into results for the forwarding nodes, and answers this node's own forwarded writes.
    pub(super) fn answer_relayed(&mut self, now: Time, effects: &mut Effects) {
        if self.relay.proposed > 0 {
            for (_, completion) in effects.completions.extract_if(.., |(io_loop, _)| *io_loop == RELAY) {
                self.relay.proposed -= 1;
                let (ReplyTo { connection, request: RequestId(number), .. }, result) = forward_result_of(completion);
                let node = NodeId(connection.slot);
                if node == self.settings.id {
                    self.relay.record_result(now, node, number, result);
                } else if self.formation.supports_level(node, FORWARD_LEVEL) {
                    effects
                        .messages
                        .push(self.formation.envelope(node, Message::ForwardReply { number, verdict: result }));
                }
            }
        }
        if self.relay.queue.is_empty() {
            return;
        }
        while let Some((reply_to, result)) = self.relay.queue.pop(now) {
            effects.completions.push((reply_to.io_loop, Completion::Relayed { reply_to, result }));
        }
        let route = self.route();
        effects.more |= self.relay.queue.update_route(now, route);
    }

    fn route(&self) -> Option<Route> {
        let raft = self.raft().filter(|_| !self.formation.is_shadow())?;
        let leader =
            raft.leader().filter(|leader| *leader == self.settings.id || self.formation.has_member(*leader))?;
        Some(Route { leader, term: raft.term() })
    }

    fn propose_relayed(&mut self, now: Time, from: NodeId, number: u64, write: Write, body_checksum: u32) {
        let connection = ConnectionId { slot: from.0, generation: 0 };
        let reply_to = ReplyTo { io_loop: RELAY, connection, request: RequestId(number) };
        let (Write { user, session, sequence, body }, deadline) = (write, now + Span::millis(WRITE_MS));
        self.relay.proposed += 1;
        self.request(now, Request::Propose { reply_to, body, body_checksum, user, session, sequence, deadline });
    }
}

/// Whether the command may be forwarded. The reply to a forwarded write has no field for a revision, a lease or the outcome of another
/// write, so commands that return one of these are excluded.
fn may_be_forwarded(command: &Command<'_>) -> bool {
    use Command::*;
    command.operation().is_some()
        || matches!(
            command,
            Batch(_) | Transaction(_) | Program(_) | DatedProgram(_) | History(_) | OpenSession | CloseSession
        )
}

fn forward_result_of(completion: Completion) -> (ReplyTo, ForwardResult) {
    let (reply_to, result) = match completion {
        Completion::TransactionResult { reply_to, results, .. } => {
            return (reply_to, ForwardResult::Many(Bytes::from_owner(results)))
        }
        Completion::Write { reply_to, result, .. } => (reply_to, result),
        other => unreachable!("{other:?} is not the end of a write"),
    };
    let result = match result {
        WriteResult::Done(outcome, revision) => Executed { outcome, revision }.result(),
        WriteResult::NotExecuted { reason, .. } => ForwardResult::NotExecuted(reason),
        WriteResult::Unknown { reason } => ForwardResult::Unknown(reason),
        WriteResult::Fate(..) => unreachable!("queries are not relayed"),
    };
    (reply_to, result)
}
