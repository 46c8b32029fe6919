//! The audit log: lines in the server log, under the name `audit`, for administrative actions, removals of ranges,
//! denials and refused logins (C-64, C-141).

use std::collections::BTreeMap;
use std::fmt::{self, Display, Write as _};
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};

use base::bucket::Bucket;
use base::time::{Span, Time};
use protocol::Index;
use protocol::accesses::{Access, AccessKind};
use protocol::command::Command;

use crate::limits::{AUDIT_LINES_BURST, AUDIT_LINES_INTERVAL_MS, LOGGED_KEY_BYTES_MAX};

/// An audited action whose result is not known yet.
#[derive(Debug)]
pub struct Audited {
    /// The user whose allowance of lines the action uses.
    account: String,
    is_admin: bool,
    line: String,
    /// The keys of the action, which [`Audited::name_keys`] adds to the line.
    keys: Vec<(&'static str, Box<[u8]>)>,
}

/// The part of a key that a line of the server log names: the setting `log-keys` (C-145).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogKeys {
    /// The key's first part. Any later part may be a secret, such as the id in `session:ID` or `session:ID:cart`.
    #[default]
    Prefix,
    Whole,
    Nothing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditResult {
    Done,
    /// Ranges with this number of keys were removed.
    Removed(u64),
    /// The action is about to begin.
    Permitted,
    Unknown,
    Refused,
    Denied,
}

/// Limits the lines that a client can cause without having any permission. Each user has an allowance, so a flood hides
/// only that user's further attempts. The number of users bounds the table.
#[derive(Debug, Default)]
pub struct AuditLog(Mutex<BTreeMap<String, Account>>);

#[derive(Debug)]
struct Account {
    lines: Bucket,
    omitted: u64,
}

/// A user and a client's address, which is `None` on the Unix socket.
pub(crate) struct Who<'a> {
    pub(crate) user: &'a str,
    pub(crate) address: Option<SocketAddr>,
}

/// The start of a key in quotes. Quotes, invisible characters and bytes that are not text are escaped.
pub(crate) struct Quoted<'a> {
    start: &'a [u8],
    /// The key goes on, which three dots show.
    is_cut: bool,
}

impl LogKeys {
    /// Returns the part of `key` that a line may name, if there is one.
    pub(crate) fn quote(self, key: &[u8]) -> Option<Quoted<'_>> {
        let kept = kept_start(key);
        let len = match self {
            LogKeys::Prefix => first_part_bytes(kept)?,
            LogKeys::Whole => kept.len(),
            LogKeys::Nothing => return None,
        };
        Some(Quoted { start: &kept[..len], is_cut: len < kept.len() })
    }
}

impl Audited {
    /// Starts an audit record. `address` is `None` for the Unix socket. `action` must not contain a key, value or password.
    pub fn begin(user: &str, address: Option<SocketAddr>, action: impl Display) -> Audited {
        let line = format!("{} action={:?}", Who { user, address }, action.to_string());
        Audited { account: user.to_owned(), is_admin: false, line, keys: Vec::new() }
    }

    /// Starts the record of a login. All logins share one allowance, because anyone can name any user.
    pub fn login(user: &str, address: Option<SocketAddr>) -> Audited {
        Audited { account: "(login)".to_owned(), ..Audited::begin(user, address, "login") }
    }

    pub(crate) fn by_admin(self, is_admin: bool) -> Audited {
        Audited { is_admin, ..self }
    }

    /// Adds a key, or a range that ends before `to`.
    pub(crate) fn with_keys(mut self, key: &[u8], to: Option<&[u8]>) -> Audited {
        self.keys.push(("key", kept_start(key).into()));
        self.keys.extend(to.map(|to| ("to", kept_start(to).into())));
        self
    }

    /// Adds the keys to the line. An administrator is no exception, because applications often log in as one (C-145).
    pub(crate) fn name_keys(mut self, log_keys: LogKeys) -> Audited {
        for (name, mut key) in std::mem::take(&mut self.keys) {
            // The end of a prefix has its last byte raised by one, so a separator there may stand for a `9` or a `.`.
            if let (LogKeys::Prefix, "to", Some(last)) = (log_keys, name, key.last_mut()) {
                *last = 0;
            }
            if let Some(quoted) = log_keys.quote(&key) {
                self = self.with(name, quoted);
            }
        }
        self
    }

    pub(crate) fn with(mut self, name: &str, value: impl Display) -> Audited {
        write!(self.line, " {name}={value}").expect("a string takes any text");
        self
    }
}

impl AuditLog {
    /// Writes the line of an action. `revision` is the index of the action's log entry, or the node's applied index if
    /// the action has no entry.
    pub fn write(&self, now: Time, audited: Audited, result: AuditResult, revision: Index) {
        let (name, is_limited) = match result {
            AuditResult::Done => ("done", false),
            AuditResult::Removed(keys) => ("done", keys == 0),
            AuditResult::Permitted => ("permitted", false),
            // Any client can cause an unknown result, by giving a deadline that passes before the commit.
            AuditResult::Unknown => ("unknown", !audited.is_admin),
            AuditResult::Refused => ("refused", true),
            AuditResult::Denied => ("denied", true),
        };
        let mut omitted = 0;
        if is_limited {
            let mut accounts = self.lock();
            let lines = Bucket::of_events(AUDIT_LINES_BURST, Span::millis(AUDIT_LINES_INTERVAL_MS));
            let account = accounts.entry(audited.account.clone()).or_insert(Account { lines, omitted: 0 });
            if !account.lines.take(now) {
                account.omitted += 1;
                return;
            }
            omitted = std::mem::take(&mut account.omitted);
        }
        let mut audited = audited.with("result", name).with("revision", revision);
        if let AuditResult::Removed(keys) = result {
            audited = audited.with("removed", keys);
        }
        if omitted > 0 {
            audited = audited.with("omitted", omitted);
        }
        log::info!("{}", audited.line);
    }

    /// Logs the number of omitted lines of each user whose flood has ended.
    pub(crate) fn flush(&self, now: Time) {
        self.lock().retain(|user, account| {
            // While the flood lasts, its next request takes the line and carries the number.
            let is_over = account.lines.allows(now, 2);
            if account.omitted > 0 && is_over {
                log::info!("user={user} omitted={}", std::mem::take(&mut account.omitted));
            }
            !account.lines.is_full(now)
        });
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Account>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The name under which a command is audited, if it is an administrative action.
#[inline]
pub(crate) fn action_of(command: &Command<'_>) -> Option<String> {
    match command {
        Command::ChangeUsers(change) => Some(change.to_string()),
        Command::ChangeAuth(change) => Some(change.to_string()),
        Command::History(action) => Some(action.to_string()),
        _ => None,
    }
}

/// The first range that a command may remove, and the number of such ranges.
#[inline]
pub(crate) fn removal_of<'a>(command: &Command<'a>) -> Option<(Access<'a>, usize)> {
    if !matches!(command, Command::Transaction(transaction) if transaction.is_extended()) {
        return None;
    }
    let mut ranges = command.accesses().filter(|access| access.kind == AccessKind::Remove && access.to.is_some());
    Some((ranges.next()?, 1 + ranges.count()))
}

/// The length of a key up to and including the `/` or `:` that ends its first part, as in `app/` or `/registry/`. A key
/// of one part has no such separator.
fn first_part_bytes(key: &[u8]) -> Option<usize> {
    let is_separator = |byte: &u8| matches!(byte, b'/' | b':');
    let start = key.iter().position(|byte| !is_separator(byte))?;
    let length = key[start..].iter().position(is_separator)?;
    Some(start + length + 1)
}

fn kept_start(key: &[u8]) -> &[u8] {
    &key[..key.len().min(LOGGED_KEY_BYTES_MAX)]
}

impl Display for Who<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address {
            Some(address) => write!(f, "user={} address={address}", self.user),
            None => write!(f, "user={} address=socket", self.user),
        }
    }
}

impl Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_char('"')?;
        for chunk in self.start.utf8_chunks() {
            write!(f, "{}{}", chunk.valid().escape_debug(), chunk.invalid().escape_ascii())?;
        }
        f.write_str(if self.is_cut { "...\"" } else { "\"" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(log_keys: LogKeys, key: &[u8]) -> String {
        log_keys.quote(key).map(|quoted| quoted.to_string()).unwrap_or_default()
    }

    #[test]
    fn only_the_first_part_of_a_key_is_named_c145() {
        let cases = [
            ("sess:id", r#""sess:...""#),
            ("sess:id:cart", r#""sess:...""#),
            ("a:id/b", r#""a:...""#),
            ("a/id:b", r#""a/...""#),
            ("a//id/", r#""a/...""#),
            ("/registry/secrets/id", r#""/registry/...""#),
            (":1:id:b", r#"":1:...""#),
            ("a/", r#""a/""#),
            ("/id", ""),
            ("id", ""),
            ("//", ""),
            ("", ""),
            (&format!("{}/b", "k".repeat(LOGGED_KEY_BYTES_MAX)), ""),
        ];
        for (key, first_part) in cases {
            assert_eq!(named(LogKeys::Prefix, key.as_bytes()), first_part, "{key}");
            assert_eq!(named(LogKeys::Nothing, key.as_bytes()), "", "{key}");
        }
    }

    #[test]
    fn the_range_of_an_administrator_is_named_like_any_other_c145() {
        let keys = |log_keys| {
            let audited = Audited::begin("u", None, "a").by_admin(true).with_keys(b"s:id:", Some(b"s:id;"));
            audited.name_keys(log_keys).line.replace(r#"user=u address=socket action="a""#, "")
        };
        assert_eq!(keys(LogKeys::Prefix), r#" key="s:..." to="s:...""#);
        assert_eq!(keys(LogKeys::Whole), r#" key="s:id:" to="s:id;""#);
        assert_eq!(keys(LogKeys::Nothing), "");
    }

    /// The end of a prefix has its last byte raised by one, which turns `9` into `:`, and `.` into `/`.
    #[test]
    fn the_end_of_a_range_does_not_give_its_start_away_c145() {
        for (from, to) in [("id9", "id:"), ("id.", "id/")] {
            let audited = Audited::begin("u", None, "a").with_keys(from.as_bytes(), Some(to.as_bytes()));
            assert_eq!(audited.name_keys(LogKeys::Prefix).line, r#"user=u address=socket action="a""#);
        }
    }

    #[test]
    fn a_key_cannot_forge_a_field_or_a_line_c141() {
        let key = ["é\" result=done\n\u{202e}".as_bytes(), b"\xff"].concat();
        assert_eq!(named(LogKeys::Whole, &key), r#""é\" result=done\n\u{202e}\xff""#);
        assert_eq!(named(LogKeys::Whole, &[b'k'; 4_000]).len(), LOGGED_KEY_BYTES_MAX + 2);
    }
}
