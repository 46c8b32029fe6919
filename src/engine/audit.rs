//! The audit log: one line in the server log, under the name `audit`, for each administrative action and refused login (C-64).

use std::fmt::Display;
use std::net::SocketAddr;

use protocol::command::Command;
use protocol::Index;

/// An audited action whose result is not known yet.
#[derive(Debug)]
pub struct Audited(String);

impl Audited {
    /// Starts an audit record. `address` is `None` for the Unix socket. `action` must not contain a key, value or password.
    pub fn begin(user: &str, address: Option<SocketAddr>, action: impl Display) -> Audited {
        let address = address.map_or_else(|| "socket".to_owned(), |address| address.to_string());
        Audited(format!("user={user} address={address} action={:?}", action.to_string()))
    }

    /// Writes the audit line. `revision` is the index of the action's log entry, or the node's applied index if the action has no entry.
    pub fn end(self, result: &str, revision: Index) {
        log::info!("{} result={result} revision={revision}", self.0);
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
