//! The audit log: a line of the text log, under the name `audit`, for each administrative action and refused login (C-64).

use std::fmt::Display;
use std::net::SocketAddr;

use protocol::Index;

/// An action whose result is still to come.
#[derive(Debug)]
pub struct Audited(String);

impl Audited {
    /// `address`: none for the Unix socket. The action must hold no key, value or password.
    pub fn begin(user: &str, address: Option<SocketAddr>, action: impl Display) -> Audited {
        let address = address.map_or_else(|| "socket".to_owned(), |address| address.to_string());
        Audited(format!("user={user} address={address} action={:?}", action.to_string()))
    }

    /// Writes the line. `revision`: the action's entry, or what the node had applied.
    pub fn end(self, result: &str, revision: Index) {
        log::info!("{} result={result} revision={revision}", self.0);
    }
}
