//! Applies committed entries to the state machine, in order and each once.

mod digests;
mod reclaim;

use std::sync::Arc;

use base::exit;
use kv::sessions::Origin;
use kv::{Reply, Store};
use protocol::command::Command;
use protocol::configuration::Configuration;
use protocol::{Entry, EntryHeader, EntryKind, Index};
use raft::AFTER_TRANSFER;

use super::appender::LogRules;
use super::memory::{Memory, stop_for_shed_history};
use super::{Effects, Settings, Stop, WriteResult};
use crate::limits;

pub use self::digests::Digests;
pub use self::reclaim::Reclaim;

/// The store, borrowed to apply one batch of entries within the memory plan.
pub struct Applier<'a> {
    pub store: &'a mut Store,
    pub memory: &'a mut Memory,
    pub rules: &'a mut LogRules,
    pub settings: &'a Settings,
}

/// An entry that has been applied, and is not published yet.
pub struct Applied<'a> {
    pub entry: &'a Entry,
    pub command: Option<&'a Command<'a>>,
    /// The result for the client, if the entry is a command.
    pub executed: Option<WriteResult>,
    /// The encoded results of a transaction's steps, or of renewals.
    pub results: Option<Arc<[u8]>>,
}

impl Applier<'_> {
    /// Applies committed entries and publishes them together (C-19). `notify` puts the replies into `effects`, so no
    /// client receives one before publication. Returns the entries that remain once [`limits::APPLIED_BYTES_MAX`] is
    /// reached, once an entry pauses (C-85), or once the next step does not fit into the `free` bytes (C-95).
    pub fn apply_all<'e>(
        &mut self,
        entries: &'e [Entry],
        free: u64,
        effects: &mut Effects,
        mut notify: impl FnMut(Applied<'_>, &Store, &mut Effects),
    ) -> &'e [Entry] {
        let at_a_time = limits::APPLIED_BYTES_MAX.min(2 * self.settings.budgets.batch as u64);
        let bytes_before = self.store.bytes();
        let mut allocated = 0;
        let mut other_bytes = 0;
        let mut count = 0;
        // No snapshot or trim can begin while an entry is partly applied, so they get their turn after each such entry.
        let mut applied = self.store.applied();
        let was_unfinished = self.store.is_unfinished();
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
                self.memory.set_blocked(id.index, granted.err());
                if granted.is_err() {
                    break 'batch;
                }
                let Some(bytes) = self.apply(entry, command.as_ref(), effects, &mut notify) else { break 'batch };
                // A change of users allocates nothing in the store, but takes long.
                let of_users = command.as_ref().map_or(0, |command| self.store.users().weight_of(command));
                other_bytes += (bytes + of_users) as u64;
                applied = id.index;
                count += 1;
                allocated = self.store.bytes().saturating_sub(bytes_before);
                if was_unfinished || allocated + other_bytes >= at_a_time {
                    break 'batch;
                }
            }
        }
        let has_advanced = applied > self.store.applied();
        if effects.stop.is_none() && (has_advanced || self.store.is_unfinished()) {
            self.store.publish(applied);
        }
        &entries[count..]
    }

    /// Applies one committed entry and passes it to `notify`. Returns the size of its results in bytes, or `None` if
    /// the entry is only partly applied.
    fn apply(
        &mut self,
        entry: &Entry,
        command: Option<&Command<'_>>,
        effects: &mut Effects,
        notify: &mut impl FnMut(Applied<'_>, &Store, &mut Effects),
    ) -> Option<usize> {
        let id = entry.header.id;
        if self.store.has_shed_history() && !self.store.is_unfinished() {
            effects.stop = stop_for_shed_history(command, self.store, &self.settings.budgets);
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

        let executed = reply.map(|reply| result(reply, id.index));
        let results = self.store.take_results();
        let result_bytes = results.as_ref().map_or(0, |results| results.len());
        notify(Applied { entry, command, executed, results }, self.store, effects);
        Some(result_bytes)
    }

    fn execute(&mut self, entry: &Entry, command: Option<&Command<'_>>) -> Result<Option<Reply>, String> {
        if let Some(Command::RemoveEnded) = command {
            self.rules.clock_mut().note_applied(&entry.header);
        }
        execute(self.store, entry.header, command, &entry.body)
    }
}

/// Executes one committed entry on the store, identically on every replica. Returns a reply if the entry is a command,
/// unless it pauses.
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
            let configuration = Configuration::decode(body)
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
