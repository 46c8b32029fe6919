//! What a supervisor is told (systemd's `Type=notify`): the node serves, its raft thread turns, it stops. Datagrams to the socket
//! that NOTIFY_SOCKET names; without that variable nothing is sent.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use engine::time::{Span, Time};
use log::warn;

/// The time between two looks at a start that is loading.
const LOADING_CHECK: Duration = Duration::from_secs(5);
/// The processor time between two looks that counts as progress; a process that waits for a hung disk uses less.
const LOADING_PROGRESS: Span = Span::millis(5);

/// The connection to the supervisor, if there is one.
pub struct Supervisor {
    socket: Option<UnixDatagram>,
    /// The raft thread has to be heard of this often.
    watchdog: Option<Span>,
}

/// The raft thread's sign of life.
pub struct Watchdog {
    socket: Option<UnixDatagram>,
    every: Span,
    next: Time,
}

impl Supervisor {
    /// As the process's environment names it.
    pub fn from_environment() -> Supervisor {
        let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
        let socket = variable("NOTIFY_SOCKET").and_then(|name| {
            let connected = connect(&name);
            connected.map_err(|error| warn!("NOTIFY_SOCKET: the supervisor cannot be told anything: {error}")).ok()
        });
        let number = |name: &str| variable(name)?.to_str()?.parse::<u64>().ok();
        // Both variables are inherited: they may be meant for a process above this one.
        let is_ours = number("WATCHDOG_PID").is_none_or(|pid| pid == u64::from(std::process::id()));
        let watchdog = number("WATCHDOG_USEC").filter(|micros| is_ours && *micros > 0).map(Span::micros);
        Supervisor { socket, watchdog }
    }

    /// Runs `load`, which may take long. The supervisor is asked for more time for as long as the process's `cpu_time` shows progress.
    pub fn while_loading<T>(&self, cpu_time: fn() -> Span, load: impl FnOnce() -> T) -> T {
        if self.socket.is_none() {
            return load();
        }
        let (loading, loaded) = mpsc::channel::<()>();
        std::thread::scope(|scope| {
            let extend = move || {
                let mut used = cpu_time();
                while loaded.recv_timeout(LOADING_CHECK) == Err(RecvTimeoutError::Timeout) {
                    self.extend_start(&mut used, cpu_time());
                }
            };
            if let Err(error) = std::thread::Builder::new().name("loading".to_owned()).spawn_scoped(scope, extend) {
                warn!("the supervisor cannot be asked for more time: {error}");
            }
            let result = load();
            drop(loading);
            result
        })
    }

    /// A process that restarts itself is started already, and under the watchdog.
    fn extend_start(&self, used: &mut Span, now_used: Span) {
        if now_used.0.saturating_sub(std::mem::replace(used, now_used).0) >= LOADING_PROGRESS.0 {
            tell(self.socket.as_ref(), "EXTEND_TIMEOUT_USEC=90000000\nWATCHDOG=1");
        }
    }

    /// Clients are served, or will be as soon as the cluster has a leader.
    pub fn ready(&self) {
        tell(self.socket.as_ref(), "READY=1");
    }

    /// The node ends its threads, which may take a moment.
    pub fn stopping(&self) {
        tell(self.socket.as_ref(), "STOPPING=1");
    }

    /// For the raft thread. Three signs of life fit into the time after which the supervisor ends the process.
    pub fn watchdog(&self) -> Watchdog {
        let socket =
            self.socket.as_ref().filter(|_| self.watchdog.is_some()).and_then(|socket| socket.try_clone().ok());
        let next = if socket.is_some() { Time(0) } else { Time::NEVER };
        Watchdog { socket, every: Span(self.watchdog.map_or(0, |within| within.0 / 3)), next }
    }
}

impl Watchdog {
    /// The raft thread has begun a turn.
    pub fn turned(&mut self, now: Time) {
        if now >= self.next && self.socket.is_some() {
            tell(self.socket.as_ref(), "WATCHDOG=1");
            self.next = now + self.every;
        }
    }

    /// When the thread has to turn next.
    pub fn deadline(&self) -> Time {
        self.next
    }
}

/// An address that begins with `@` is in the abstract namespace.
fn connect(name: &OsStr) -> io::Result<UnixDatagram> {
    let address = match name.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(name)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.connect_addr(&address)?;
    // A supervisor that does not read must not hold up the raft thread.
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// A message that the supervisor has no room for is lost; the next sign of life follows.
fn tell(socket: Option<&UnixDatagram>, message: &str) {
    if let Some(Err(error)) = socket.map(|socket| socket.send(message.as_bytes())) {
        warn!("the supervisor cannot be told {message}: {error}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn heard(socket: &UnixDatagram) -> Option<String> {
        let mut bytes = [0; 64];
        socket.recv(&mut bytes).ok().map(|len| String::from_utf8_lossy(&bytes[..len]).into_owned())
    }

    fn listening(address: &SocketAddr) -> UnixDatagram {
        let socket = UnixDatagram::bind_addr(address).expect("bound");
        socket.set_nonblocking(true).expect("set");
        socket
    }

    #[test]
    fn the_watchdog_hears_of_the_raft_thread_three_times_in_its_period() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("notify");
        let manager = listening(&SocketAddr::from_pathname(&path).expect("an address"));
        let supervisor =
            Supervisor { socket: Some(connect(path.as_os_str()).expect("connected")), watchdog: Some(Span::secs(30)) };
        let mut watchdog = supervisor.watchdog();
        let begun = Time(7);
        for (after, said) in [(0, true), (9, false), (10, true), (12, false), (25, true), (34, false)] {
            watchdog.turned(begun + Span::secs(after));
            assert_eq!(heard(&manager).as_deref(), said.then_some("WATCHDOG=1"), "after {after} s");
        }
        assert_eq!(watchdog.deadline(), begun + Span::secs(35));
        supervisor.ready();
        supervisor.stopping();
        assert_eq!([heard(&manager), heard(&manager)].map(Option::unwrap), ["READY=1", "STOPPING=1"]);
    }

    #[test]
    fn an_abstract_address_begins_with_an_at_sign() {
        let name = format!("raftkv-supervisor-{}", std::process::id());
        let manager = listening(&SocketAddr::from_abstract_name(&name).expect("an address"));
        tell(Some(&connect(OsStr::new(&format!("@{name}"))).expect("connected")), "READY=1");
        assert_eq!(heard(&manager).as_deref(), Some("READY=1"));
    }

    #[test]
    fn a_start_gets_more_time_only_while_it_makes_progress() {
        let (socket, manager) = UnixDatagram::pair().expect("a pair");
        manager.set_nonblocking(true).expect("set");
        let (supervisor, mut used) = (Supervisor { socket: Some(socket), watchdog: None }, Span::ZERO);
        for (ms, is_extended) in [(900, true), (901, false), (1_000, true)] {
            supervisor.extend_start(&mut used, Span::millis(ms));
            assert_eq!(heard(&manager).is_some_and(|said| said.starts_with("EXTEND_TIMEOUT_USEC=")), is_extended);
        }
        assert_eq!(supervisor.while_loading(|| Span::ZERO, || 7), 7);
    }

    #[test]
    fn without_a_supervisor_nobody_is_woken_for_it() {
        let supervisor = Supervisor { socket: None, watchdog: Some(Span::secs(30)) };
        let mut watchdog = supervisor.watchdog();
        watchdog.turned(Time(7));
        assert_eq!(watchdog.deadline(), Time::NEVER);
        supervisor.ready();
    }
}
