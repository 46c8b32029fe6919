//! Lists the writes in a directory's log that its snapshot does not show to be committed.

use std::fmt;

use protocol::accesses::AccessKind;
use protocol::command::Command;
use protocol::history::HistoryAction;
use protocol::users::{UserAction, UserChange};
use protocol::{Entry, EntryKind, Index};

use super::RecoverError;
use super::survivor::Survivor;

/// The maximum number of uncertain writes to show.
const SHOWN: usize = 10;
/// The maximum number of characters of a key to show.
const KEY_CHARS: usize = 40;

/// Writes that may or may not have been acknowledged.
#[derive(Debug, Default)]
pub(super) struct Uncertain {
    /// All entries up to this index are known to be committed.
    pub(super) certain: Index,
    pub(super) last: Index,
    pub(super) writes: u64,
    /// The newest uncertain writes, in index order.
    pub(super) newest: Vec<(Index, String)>,
}

impl Uncertain {
    pub(super) fn of(survivor: &Survivor) -> Result<Uncertain, RecoverError> {
        let last = survivor.log.last;
        let mut uncertain =
            Uncertain { certain: survivor.certain().id.index, last: last.id.index, ..Uncertain::default() };
        survivor.uncertain(|entries| {
            for (index, what) in entries.iter().filter_map(write) {
                uncertain.writes += 1;
                uncertain.newest.push((index, what));
            }
            uncertain.newest.drain(..uncertain.newest.len().saturating_sub(SHOWN));
            Ok(())
        })?;
        Ok(uncertain)
    }

    /// Prints those of the newest writes that have at least the index `first`.
    pub(super) fn list(&self, first: Index, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = self.newest.iter().filter(|(index, _)| *index >= first);
        shown.try_for_each(|(index, what)| writeln!(f, "  {index:>10}  {what}"))
    }
}

/// Describes the change of keys, access or history that a client has asked for in an entry. Returns `None` for the
/// cluster's own bookkeeping, and for a change of members, which no recovery keeps.
fn write(entry: &Entry) -> Option<(Index, String)> {
    if entry.header.kind != EntryKind::Command {
        return None;
    }
    let command = Command::decode(&entry.body).ok()?;
    let mut writes = command.accesses().filter(|access| access.kind.writes());
    let first = writes.next().map(|access| with_key(verb(&command, access.kind), access.key));
    let more = if writes.next().is_some() { ", ..." } else { "" };
    let what = match command {
        Command::Batch(batch) => format!("a batch of {}: {}, ...", batch.count(), first?),
        Command::Transaction(all) if all.steps().count() > 1 => format!("a transaction: {}, ...", first?),
        Command::Transaction(_) => format!("a transaction: {}", first?),
        Command::CloseLease { lease } => format!("close lease {lease} and remove its keys"),
        Command::ChangeUsers(UserChange {
            action: UserAction::AddToken(_) | UserAction::AddTokenWithTtl(..), ..
        })
        | Command::History(HistoryAction::Trim(_)) => return None,
        Command::ChangeUsers(change) => change.to_string(),
        Command::ChangeAuth(change) => change.to_string(),
        Command::History(action) => action.to_string(),
        _ => first? + more,
    };
    // The name of a role may contain control characters.
    Some((entry.header.id.index, what.replace(char::is_control, "?")))
}

fn verb(command: &Command<'_>, kind: AccessKind) -> &'static str {
    match (command, kind) {
        (Command::Program(_), _) => "a Redis write of",
        (_, AccessKind::CompareAndSet) => "cas",
        (_, AccessKind::Create) => "put",
        (_, AccessKind::Remove) => "remove",
        (_, AccessKind::Add) => "increment",
        (_, AccessKind::SetTtl) => "ttl",
        _ => "update",
    }
}

fn with_key(verb: &str, key: &[u8]) -> String {
    let key = String::from_utf8_lossy(key).escape_debug().to_string();
    match key.char_indices().nth(KEY_CHARS) {
        Some((end, _)) => format!("{verb} {}...", &key[..end]),
        None => format!("{verb} {key}"),
    }
}

#[cfg(test)]
mod tests {
    use protocol::command::Operation;
    use protocol::roles::AuthChange;
    use protocol::transaction::{Step, TransactionBuilder};
    use protocol::{Position, SessionId, Term};

    use super::*;

    fn words(command: Command<'_>) -> Option<String> {
        let mut body = Vec::new();
        command.encode(&mut body);
        write(&Entry::after(&Position::default(), Term(1), EntryKind::Command, body)).map(|(_, words)| words)
    }

    #[test]
    fn transactions_and_closed_leases_are_among_the_uncertain_writes() {
        let mut builder = TransactionBuilder::default();
        assert!(builder.then(Step::get(b"a")));
        assert_eq!(words(Command::Transaction(builder.transaction())), None, "it only reads");
        assert!(builder.otherwise(Step::change(Operation::Remove { key: b"b" })));
        assert_eq!(words(Command::Transaction(builder.transaction())).as_deref(), Some("a transaction: remove b, ..."));
        assert!(words(Command::CloseLease { lease: SessionId(7) }).is_some());
    }

    #[test]
    fn changes_of_access_and_history_are_among_the_uncertain_writes() {
        let of_user = |action| Command::ChangeUsers(UserChange { name: "app", action });
        for (command, expected) in [
            (of_user(UserAction::Remove), Some("user remove app")),
            (Command::ChangeAuth(AuthChange::Disable), Some("auth disable")),
            (Command::History(HistoryAction::Off), Some("history off")),
            (of_user(UserAction::AddToken(&[1; 32])), None),
            (Command::History(HistoryAction::Trim(Index(5))), None),
        ] {
            assert_eq!(words(command).as_deref(), expected);
        }
    }
}
