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
use protocol::users::DEFAULT_NAME;

use crate::limits::{AUDIT_LINES_BURST, AUDIT_LINES_INTERVAL_MS, LOGGED_KEY_BYTES_MAX};

/// An audited action whose result is not known yet.
#[derive(Debug)]
pub struct Audited {
    /// The user whose allowance of lines the action uses.
    account: String,
    is_admin: bool,
    /// The client is a named user, or has the Unix socket.
    is_identified: bool,
    line: String,
    /// The keys of the action, which [`Audited::name_keys`] adds to the line once the result is known.
    keys: Vec<(&'static str, Box<[u8]>)>,
}

/// The part of a key that a line of the server log names: the setting `log-keys` (C-145).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogKeys {
    /// The key up to its last `/` or `:`. The rest is often a secret, such as the id of a web session.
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
            LogKeys::Prefix => 1 + kept.iter().rposition(|byte| matches!(byte, b'/' | b':'))?,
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
        let is_identified = user != DEFAULT_NAME || address.is_none();
        Audited { account: user.to_owned(), is_admin: false, is_identified, line, keys: Vec::new() }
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

    /// Adds the keys to the line. A range that an administrator has removed, or may have, is named whole (C-145). That
    /// leaves out anonymous clients, which all have an administrator's rights while `default` is unrestricted.
    pub(crate) fn name_keys(mut self, log_keys: LogKeys, result: AuditResult) -> Audited {
        let has_no_effect = matches!(result, AuditResult::Removed(0) | AuditResult::Refused | AuditResult::Denied);
        let log_keys = match log_keys {
            LogKeys::Prefix if self.is_admin && self.is_identified && !has_no_effect => LogKeys::Whole,
            configured => configured,
        };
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
    fn a_key_is_named_up_to_its_last_separator_c145() {
        let long = format!("a/{}/b", "k".repeat(LOGGED_KEY_BYTES_MAX));
        let keys = ["sess:id", "a:b/id", "a/b:id", "a/", "/id", "id", "", &long];
        let prefixes = [r#""sess:...""#, r#""a:b/...""#, r#""a/b:...""#, r#""a/""#, r#""/...""#, "", "", r#""a/...""#];
        assert_eq!(keys.map(|key| named(LogKeys::Prefix, key.as_bytes())), prefixes);
        assert_eq!(keys.map(|key| named(LogKeys::Nothing, key.as_bytes())), [""; 8]);
    }

    #[test]
    fn only_a_range_that_an_administrator_may_have_removed_is_named_whole_c145() {
        let keys = |log_keys, is_admin, result| {
            let audited = Audited::begin("u", None, "a").by_admin(is_admin).with_keys(b"s:id", Some(b"t"));
            audited.name_keys(log_keys, result).line.replace(r#"user=u address=socket action="a""#, "")
        };
        for result in [AuditResult::Done, AuditResult::Removed(1), AuditResult::Unknown] {
            assert_eq!(keys(LogKeys::Prefix, true, result), r#" key="s:id" to="t""#);
            assert_eq!(keys(LogKeys::Prefix, false, result), r#" key="s:...""#);
            assert_eq!(keys(LogKeys::Nothing, true, result), "");
        }
        for result in [AuditResult::Removed(0), AuditResult::Refused, AuditResult::Denied] {
            assert_eq!(keys(LogKeys::Prefix, true, result), r#" key="s:...""#);
        }
    }

    /// While `default` is unrestricted, every application has an administrator's rights.
    #[test]
    fn a_range_that_an_anonymous_client_has_removed_is_not_named_whole_c145() {
        let line = |address| {
            let audited = Audited::begin(DEFAULT_NAME, address, "a").by_admin(true).with_keys(b"s:id", None);
            audited.name_keys(LogKeys::Prefix, AuditResult::Done).line
        };
        assert!(line(Some(([10, 0, 0, 1], 1).into())).ends_with(r#"key="s:...""#));
        assert!(line(None).ends_with(r#"key="s:id""#), "only the node's operator has its socket");
    }

    /// The end of a prefix has its last byte raised by one, which turns `9` into `:`, and `.` into `/`.
    #[test]
    fn the_end_of_a_range_does_not_give_its_start_away_c145() {
        for (from, to) in [("s:id9", "s:id:"), ("s:id.", "s:id/")] {
            let audited = Audited::begin("u", None, "a").with_keys(from.as_bytes(), Some(to.as_bytes()));
            let line = audited.name_keys(LogKeys::Prefix, AuditResult::Denied).line;
            assert!(line.ends_with(r#" key="s:..." to="s:...""#), "{line}");
        }
    }

    #[test]
    fn a_key_cannot_forge_a_field_or_a_line_c141() {
        let key = ["é\" result=done\n\u{202e}".as_bytes(), b"\xff"].concat();
        assert_eq!(named(LogKeys::Whole, &key), r#""é\" result=done\n\u{202e}\xff""#);
        assert_eq!(named(LogKeys::Whole, &[b'k'; 4_000]).len(), LOGGED_KEY_BYTES_MAX + 2);
    }
}
