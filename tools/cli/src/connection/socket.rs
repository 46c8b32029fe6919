//! Decides whether a command on a node's own machine uses the node's socket.

use std::path::PathBuf;

use client::{Cause, Denial, Settings};

use crate::args::{Globals, Output};
use crate::{UNREACHABLE_TIMEOUT, client_with, note, settings_of};

/// Returns the endpoint of a socket that answers in one of the `data` directories, if the node's client `address` is
/// unknown, or asks for credentials. Faults of the node, such as a bad certificate, must stay visible to health checks.
///
/// The socket makes its client an administrator, so it is the last resort, and never replaces a user's credentials.
pub fn socket_if_needed(globals: &Globals, address: Option<&str>, data: &[PathBuf]) -> Option<String> {
    if globals.access.has_credentials() {
        return None;
    }
    // A node that hangs must not delay the command by a whole timeout, because other nodes may answer.
    let timeout = globals.timeout().min(UNREACHABLE_TIMEOUT);
    let status_of = |endpoint: &str| {
        let settings = Settings { timeout, sessions: false, ..settings_of(globals, vec![endpoint.to_owned()]) };
        client_with(globals, settings).ok().map(|mut client| client.status_of(endpoint))
    };
    if let Some(address) = address {
        let error = status_of(address)?.err()?;
        // The other nodes may deny this client, and that error would hide the real problem.
        if error.cause == Cause::Unreachable && globals.output == Output::Text {
            note(globals, &format!("the node at {address} does not answer; see its server log"));
        }
        if !matches!(error.denial()?, Denial::TlsRequired | Denial::ClientCertificate | Denial::Permission) {
            return None;
        }
    }
    let mut sockets = data.iter().filter(|dir| dir.is_dir()).map(|dir| format!("unix:{}", dir.display()));
    sockets.find(|socket| matches!(status_of(socket), Some(Ok(_))))
}
