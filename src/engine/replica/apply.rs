//! Applies committed entries to the state machine and replies to the clients that wait for them.

use base::time::Time;
use base::{exit, sabotage};
use kv::sessions::Origin;
use kv::{Outcome, Reply, Store};
use protocol::command::Command;
use protocol::reply::Reason;
use protocol::roster::Membership;
use protocol::{Entry, EntryHeader, EntryKind, Index};
use raft::{Raft, AFTER_TRANSFER};

use super::effects::{Completion, Effects, Mark, Stop, WriteResult};
use super::growth::Growth;
use super::messages::PeerMessage;
use super::pending::{Committed, Release};
use super::{Phase, Replica};
use crate::limits;

impl Replica {
    /// Processes Raft's `Ready`: moves the I/O work into `effects` and applies the committed entries.
    pub(super) fn take_ready(&mut self, now: Time, effects: &mut Effects) {
        let Phase::Member(raft) = &mut self.phase else { return };
        let mut ready = std::mem::take(&mut self.ready);
        let free = self.memory.plan.entries.granted();
        if free.is_none() {
            raft.ready_without_committed(now, &mut ready);
        } else {
            effects.more |= raft.ready_append_first(now, &mut ready);
        }
        self.vote_replies.handed_out(ready.append.as_ref());
        self.stalls.handed_out(ready.append.as_ref());
        if let Some(append) = &ready.append {
            self.unapplied.add(Growth::of_entries(&append.entries));
        }
        effects.warnings.extend(raft.take_warnings());
        let mark = raft.diverged_index().map(|_| Mark::Diverged);
        assert!(effects.append.is_none() || ready.append.is_none(), "one append at a time");
        effects.append = effects.append.take().or(ready.append.take());
        effects.messages.extend(ready.messages.drain(..).map(PeerMessage::Envelope));
        effects.read_log.append(&mut ready.read_log);
        if let Some(wanted) = ready.fetch_snapshot.take() {
            self.fetch_snapshot(now, wanted, effects);
        }
        if let Some(stop) = ready.stop.take() {
            effects.stop = Some(Stop { exit_code: exit::IMPOSSIBLE, text: stop.to_string(), mark });
        }
        for state in ready.reads.drain(..) {
            self.reads.answered(now, state.token, state.result.ok());
        }
        effects.more |= !ready.committed.is_empty();
        let unapplied = self.apply_all(&ready.committed, free.unwrap_or(0), effects);
        if let Phase::Member(raft) = &mut self.phase {
            raft.postpone(unapplied);
            self.unapplied.settle(self.store.applied(), raft.last().index);
            if self.waiting.is_empty() && self.memory.writes.delayed.is_empty() {
                self.relay.intake.settle(self.store.applied(), raft.last().index);
            }
        }
        if !ready.committed.is_empty() {
            // A removal turns keys into history. With the earlier reading, they would count twice against its limits.
            self.memory.readings.store = self.store.memory();
        }
        ready.committed.clear();
        self.ready = ready;
    }

    /// Applies committed entries and publishes them together (C-19). The replies go into `effects`, so no client receives one before
    /// publication. Returns the entries that remain once [`limits::APPLIED_BYTES_MAX`] is reached, once an entry pauses
    /// (C-85), or once the next step does not fit into the `free` bytes (C-95).
    fn apply_all<'e>(&mut self, entries: &'e [Entry], free: u64, effects: &mut Effects) -> &'e [Entry] {
        let at_a_time = limits::APPLIED_BYTES_MAX.min(2 * self.settings.budgets.batch as u64);
        let bytes_before = self.store.bytes();
        let mut allocated = 0;
        let mut other_bytes = 0;
        let mut count = 0;
        // No snapshot or trim can begin while an entry is partly applied, so they get their turn after each such entry.
        let (mut applied, was_unfinished) = (self.store.applied(), self.store.is_unfinished());
        'batch: for some in entries.chunks(kv::limits::WARM_KEYS) {
            let commands: [Option<Command<'_>>; kv::limits::WARM_KEYS] =
                std::array::from_fn(|position| some.get(position).and_then(command));
            self.store.warm(commands.iter().flatten().filter_map(first_key));
            for (entry, command) in some.iter().zip(&commands) {
                if effects.stop.is_some() {
                    return &[]; // the process exits without publishing or replying
                }
                let id = entry.header.id;
                assert_eq!(id.index, applied.next(), "entries are applied in order, each once");
                let granted = self.store.grant(command.as_ref(), entry.header.session, free.saturating_sub(allocated));
                self.memory.blocked = granted.err().map(|bytes| (id.index, bytes));
                if self.memory.blocked.is_some() {
                    break 'batch;
                }
                let Some(bytes) = self.apply(entry, command.as_ref(), effects) else { break 'batch };
                // A change of users allocates nothing in the store, but takes long.
                let of_users = command.as_ref().map_or(0, |command| self.store.users().weight_of(command));
                other_bytes += (bytes + of_users) as u64;
                (applied, count) = (id.index, count + 1);
                allocated = self.store.bytes().saturating_sub(bytes_before);
                if was_unfinished || allocated + other_bytes >= at_a_time {
                    break 'batch;
                }
            }
        }
        let has_advanced = applied > self.store.applied();
        if effects.stop.is_none() && (has_advanced || self.store.is_unfinished()) {
            self.store.publish(applied);
            if has_advanced {
                self.note_changes(effects);
            }
        }
        &entries[count..]
    }

    /// Applies one committed entry and replies to the request that waited for its index. Returns the size of its results in bytes, or `None` if
    /// the entry is only partly applied.
    fn apply(&mut self, entry: &Entry, command: Option<&Command<'_>>, effects: &mut Effects) -> Option<usize> {
        let id = entry.header.id;
        if self.store.has_shed_history() && !self.store.is_unfinished() {
            effects.stop = self.stop_for_shed_history(command);
            if effects.stop.is_some() {
                return Some(0);
            }
        }
        let reply = match self.execute(entry, command) {
            Ok(_) if self.store.is_unfinished() => return None,
            Ok(reply) => reply,
            Err(text) => {
                effects.stop = Some(Stop { exit_code: exit::IMPOSSIBLE, text, mark: None });
                return Some(0);
            }
        };
        self.note_applied(entry, command);
        if let Phase::Member(raft) = &mut self.phase {
            raft.applied(id.index);
        }
        self.take_digest_if_due(id.index);
        let leader = self.raft().and_then(Raft::leader);
        let replaced = WriteResult::NotExecuted { reason: Reason::Replaced, leader };
        let executed = reply.map(|reply| result(reply, id.index));
        let results = self.store.take_results();
        let result_bytes = results.as_ref().map_or(0, |results| results.len());
        self.kept(id, results.as_deref());
        self.relay.applied(&entry.header, executed, results.as_ref());
        match (self.pending.pop(id), executed) {
            (
                Some(Committed::Own(Release::Answer(reply_to))),
                Some(WriteResult::Done(Outcome::TransactionResult { held }, revision)),
            ) if results.is_some() => {
                let results = results.expect("looked at");
                effects
                    .completions
                    .push((reply_to.io_loop, Completion::TransactionResult { reply_to, held, revision, results }));
            }
            (Some(Committed::Own(end)), Some(executed)) => self.end(end, executed, effects),
            (Some(Committed::Own(_)), None) => panic!("a client waited for entry {id:?}, which is no command"),
            (Some(Committed::Other(end)), _) => self.end(end, replaced, effects),
            (None, _) => {}
        }
        Some(result_bytes)
    }

    fn execute(&mut self, entry: &Entry, command: Option<&Command<'_>>) -> Result<Option<Reply>, String> {
        let log_time = sabotage!(ExpiryByWallClock, entry.header.log_time, self.clock.wall(Time(0)));
        if let Some(Command::RemoveEnded) = command {
            self.clock.note_applied(&entry.header);
        }
        let reply = execute(&mut self.store, EntryHeader { log_time, ..entry.header }, command, &entry.body)?;
        sabotage!(WriteCountedTwice: {
            if let Some(command) = command {
                self.count_again(entry.header.id.index, command);
            }
        });
        Ok(reply)
    }
}

/// Executes one committed entry on the store, identically on every replica. Returns a reply if the entry is a command, unless it pauses.
fn execute(
    store: &mut Store,
    header: EntryHeader,
    command: Option<&Command<'_>>,
    body: &[u8],
) -> Result<Option<Reply>, String> {
    let EntryHeader { id, session, sequence, user, log_time, kind, .. } = header;
    match (kind, command) {
        (EntryKind::Noop, _) => {
            store.pass(log_time);
            if sequence != AFTER_TRANSFER {
                store.extend_leases(log_time);
            }
            Ok(None)
        }
        // Raft has used this configuration since the entry was appended.
        (EntryKind::Configuration, _) => {
            let configuration = Membership::decode(body)
                .map_err(|error| format!("the committed entry {id:?} is not a valid configuration: {error}"))?;
            store.pass(log_time);
            store.reach_level(id.index, configuration.level);
            Ok(None)
        }
        (EntryKind::Command, Some(command)) => {
            Ok(store.execute_slice(id.index, Origin { session, sequence, user, log_time }, command))
        }
        (EntryKind::Command, None) => {
            Err(format!("the committed entry {id:?} is not a valid command: {:?}", Command::decode(body).err()))
        }
    }
}

/// Executes the entries that follow the store's applied index, without a replica and without replies.
pub fn replay(store: &mut Store, entries: &[Entry]) -> Result<(), String> {
    for entry in entries {
        let index = entry.header.id.index;
        assert_eq!(index, store.applied().next(), "entries are applied in order, each once");
        while store.applied() < index {
            execute(store, entry.header, command(entry).as_ref(), &entry.body)?;
            store.publish(if store.is_unfinished() { index.previous() } else { index });
        }
    }
    Ok(())
}

/// The first key that a single-operation command or a program looks up.
fn first_key<'a>(command: &Command<'a>) -> Option<&'a [u8]> {
    match command {
        Command::Program(program) => program.instructions().next().map(|first| first.key),
        Command::Transaction(transaction) => transaction.keys().next(),
        _ => command.operation().map(|operation| operation.key()),
    }
}

/// Decodes the entry's command, if it holds one.
fn command(entry: &Entry) -> Option<Command<'_>> {
    if entry.header.kind != EntryKind::Command {
        return None;
    }
    Command::decode(&entry.body).ok()
}

/// The result for the client that waited for the entry at `index`.
fn result(reply: Reply, index: Index) -> WriteResult {
    match reply {
        Reply::Executed(executed) => WriteResult::Done(executed.outcome, executed.revision),
        Reply::Fate(fate) => WriteResult::Fate(fate, index),
    }
}
