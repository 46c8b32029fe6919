//! The leader's side of forwarding: takes the writes that a [`Relay`] has sent, and returns their results (C-69).

use base::limits::memory::Budgets;
use base::time::Time;
use kv::size::reads_values;
use protocol::command::Command;
use protocol::forward::{ForwardResult, Write};
use protocol::history::HistoryAction;
use protocol::message::Message;
use protocol::reply::Reason;
use protocol::{Entry, NodeId, Term};
use raft::Raft;

use super::{Checks, QueuedWrite, Writes};
use crate::limits::{FORWARD_RESULT_BYTES_MAX, FORWARDED_BYTES_MAX};
use crate::replica::formation::Formation;
use crate::replica::memory::Memory;
use crate::replica::relay::{Relay, Route, forward_result_of, relayed_write};
use crate::replica::{Credential, Effects, ForwardId, Published, Wants};

/// A write that the node `from` has forwarded in `term`, with that node's number for it.
pub struct Forward {
    pub from: NodeId,
    pub term: Term,
    pub number: u64,
    pub write: Write,
}

impl Writes {
    /// Handles a write that a peer has forwarded. The write is refused unless this node leads exactly `term`. Accepting
    /// it in a later term could reorder writes, because the peer's previous write may have been refused between the two
    /// terms.
    pub fn take_forwarded(
        &mut self,
        now: Time,
        forward: Forward,
        checks: &mut Checks<'_>,
        budgets: &Budgets,
        published: &Published,
        effects: &mut Effects,
    ) {
        let Forward { from, term, number, mut write } = forward;
        let credential = Credential::take(&mut write.body);
        let reason = match Command::decode(&write.body) {
            _ if Route::current(checks.appender.raft, checks.appender.formation)
                != Some(Route { leader: checks.appender.formation.id(), term }) =>
            {
                Reason::NotLeader
            }
            _ if self.is_crowded(checks.appender.formation, checks.memory, budgets)
                && !Command::keeps_leases(&write.body) =>
            {
                Reason::Overload
            }
            Ok(command) if may_be_forwarded(&command, write.is_native()) => {
                let body_checksum = Entry::checksum(&write.body);
                let reads_values = reads_values(&command);
                // Leases would expire meanwhile, and a trim frees the memory that its node waits for (C-95).
                let is_urgent = matches!(command, Command::KeepLeases(_) | Command::History(HistoryAction::Trim(_)));
                let write = relayed_write(now, (from, term), number, write, credential, body_checksum);
                let returns_values = reads_values && write.reply_to.wants() != Wants::Commit;
                let follows_another = !is_urgent && self.result_shares.has_waiting(from);
                if returns_values || follows_another {
                    self.result_shares.push(from, write, returns_values);
                    return self.admit_forwarded(now, checks, published, effects);
                }
                return self.submit(now, write, checks, effects);
            }
            _ => Reason::UnknownKind,
        };
        let reply = Message::ForwardReply { number, verdict: ForwardResult::NotExecuted(reason) };
        effects.messages.push(checks.appender.formation.envelope(from, reply).into());
    }

    /// Proposes the forwarded writes whose results fit into the memory now.
    #[inline]
    pub fn admit_forwarded(
        &mut self,
        now: Time,
        checks: &mut Checks<'_>,
        published: &Published,
        effects: &mut Effects,
    ) {
        while self.result_shares.bytes() > 0 {
            // Half of the clients' account is left to this node's own clients.
            let peers = checks.appender.formation.members().len().saturating_sub(1).max(1);
            let share = (published.clients.limit() as usize / 2 / peers).min(FORWARD_RESULT_BYTES_MAX);
            let term = checks.appender.raft.term();
            let will_be_refused = |write: &QueuedWrite| write.deadline <= now || write.reply_to.is_outdated(term);
            if checks.appender.is_new_leader() {
                self.result_shares.note_unknown_writes();
            }
            let Some(write) = self.result_shares.pop(share, checks.appender.store, will_be_refused) else { return };
            self.submit(now, write, checks, effects);
        }
    }

    /// Sends the results of the forwarded writes that have ended to their nodes, which may include this one.
    pub fn answer_forwarded(
        &mut self,
        now: Time,
        effects: &mut Effects,
        raft: &mut Raft,
        formation: &Formation,
        relay: &mut Relay,
    ) {
        if effects.forward_ends.is_empty() {
            return;
        }
        let earlier = effects.messages.len();
        for end in effects.forward_ends.drain(..) {
            let ForwardId { node, number, .. } = end.id;
            self.result_shares.answered(end.id);
            effects.more |= self.result_shares.has_waiting(node);
            match forward_result_of(end) {
                None => effects.more |= raft.announce_commit(node),
                Some(result) if node == formation.id() => relay.record_queued_result(now, node, number, result),
                Some(verdict) if formation.is_connected(node) => {
                    let reply = Message::ForwardReply { number, verdict };
                    effects.messages.push(formation.envelope(node, reply).into());
                }
                Some(_) => {}
            }
        }
        // A follower's reply both completes requests and frees its link for entries that may take seconds (C-12).
        effects.messages.rotate_left(earlier);
    }

    /// The bytes of the waiting writes that this node's own budgets do not cover. They come from other nodes.
    pub fn excess_of_waiting_writes(&self, memory: &Memory, budgets: &Budgets) -> usize {
        let waiting = self.result_shares.bytes() + self.waiting_bytes() + memory.delayed().bytes();
        waiting.saturating_sub(2 * budgets.relayed)
    }

    /// Whether more writes wait than the windows of all members hold. A follower frees its window when a write times
    /// out there, although the write may still wait here.
    fn is_crowded(&self, formation: &Formation, memory: &Memory, budgets: &Budgets) -> bool {
        // The windows of larger members must not take more than an eighth of this node's memory.
        let windows = formation.members().len() * FORWARDED_BYTES_MAX;
        self.excess_of_waiting_writes(memory, budgets) >= windows.min((budgets.memory / 8) as usize)
    }

    /// See [`ResultShares::set_unsent`](super::ResultShares::set_unsent).
    #[inline]
    pub fn set_unsent_results(&mut self, unsent_to: impl Fn(NodeId) -> usize) -> bool {
        self.result_shares.set_unsent(unsent_to)
    }
}

/// Whether the command may be forwarded. Some have a result that only a native client can be given.
fn may_be_forwarded(command: &Command<'_>, is_native: bool) -> bool {
    use Command::*;
    command.operation().is_some()
        || is_native && matches!(command, OfferSession | KeepAlive | QueryOutcome { .. } | OpenLease { .. })
        || matches!(
            command,
            Batch(_) | Transaction(_) | Program(_) | DatedProgram(_) | History(_) | OpenSession | CloseSession
        )
        || matches!(command, OpenNamedLease { .. } | KeepLeases(_) | CloseLease { .. })
        || matches!(command, ChangeUsers(_) | ChangeAuth(_))
}
