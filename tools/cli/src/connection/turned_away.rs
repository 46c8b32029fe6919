//! Tells a node that turns clients away from one that is down. The client library reports both alike, because a node at
//! a limit of its clients closes a new connection without a word.

use std::io::{ErrorKind, Read as _};
use std::net::TcpStream;
use std::sync::mpsc;
use std::time::Duration;

use protocol::reply::Effect;

use crate::args::Globals;
use crate::output::report::Report;

/// The longest delay of an error message.
const TIMEOUT: Duration = Duration::from_secs(1);

const HINT: &str = "a node does that when its clients have used up their memory (client-bytes), or at \
    clients-per-address or its limit of open files; its server log says which. Close some clients, or use the socket \
    on the leader's machine: `--endpoints unix:DIR`, where DIR is the data directory. A proxy or a forwarded port does \
    the same if no node runs behind it";

/// Completes the report of a failed command with what is known about its endpoints.
pub fn explain(report: Report, globals: &Globals) -> Report {
    let is_unanswered = matches!(report.name.as_str(), "UNREACHABLE" | "CONNECTION_LOST");
    let may_be_turned_away = is_unanswered && report.effect == Effect::None;
    let endpoints = if may_be_turned_away { crate::endpoints(globals) } else { Vec::new() };
    match first_that_closes(endpoints, globals.timeout().min(TIMEOUT)) {
        Some(address) => {
            let what = format!("the node at {address} accepts connections, but closes them at once");
            Report { what, ..report }.with_hint(HINT)
        }
        None => report.with_origin(globals),
    }
}

/// Each address gets a thread, because neither a name lookup nor a connection may outlast the timeout.
fn first_that_closes(endpoints: Vec<String>, timeout: Duration) -> Option<String> {
    let (sender, receiver) = mpsc::channel();
    for address in endpoints.into_iter().filter(|endpoint| client::internal::socket_path(endpoint).is_none()) {
        let sender = sender.clone();
        // Without a thread, the report stays as it is.
        let _ = std::thread::Builder::new().spawn(move || closes(&address).then(|| sender.send(address)));
    }
    drop(sender);
    receiver.recv_timeout(timeout).ok()
}

/// Whether the other side closes a connection on which nothing was sent. A node otherwise waits for the first request.
fn closes(address: &str) -> bool {
    let Ok(mut stream) = TcpStream::connect(address) else { return false };
    match stream.read(&mut [0]) {
        Ok(bytes) => bytes == 0,
        Err(error) => error.kind() == ErrorKind::ConnectionReset,
    }
}
