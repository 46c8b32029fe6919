//! Notifications for a service manager (systemd's `Type=notify`): readiness, watchdog pings from the raft thread, and shutdown.
//! They are sent as datagrams to NOTIFY_SOCKET. If that variable is unset, nothing is sent.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use base::time::{Span, Time};
use log::{info, warn};

/// The interval between progress checks while the node loads its data.
const LOADING_CHECK: Duration = Duration::from_secs(5);
/// The CPU time that the process must use between two checks to count as making progress. A process blocked on a hung disk uses less.
const LOADING_PROGRESS: Span = Span::millis(5);
const EXTEND: &str = "EXTEND_TIMEOUT_USEC=90000000";

/// The work that the process has done so far.
#[derive(Clone, Copy, Debug, Default)]
pub struct Work {
    pub cpu_time: Span,
    pub syncs: u64,
}

/// The connection to the supervisor, if there is one.
pub struct Supervisor {
    socket: Option<UnixDatagram>,
    /// The watchdog timeout: the raft thread must send a ping at least this often.
    watchdog: Option<Span>,
}

/// Sends watchdog pings from the raft thread.
pub struct Watchdog {
    socket: Option<UnixDatagram>,
    every: Span,
    next: Time,
}

impl Supervisor {
    /// Connects to the supervisor named in the environment, if any.
    pub fn from_environment() -> Supervisor {
        let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
        let socket = variable("NOTIFY_SOCKET").and_then(|name| {
            let connected = connect(&name);
            connected.map_err(|error| warn!("NOTIFY_SOCKET: cannot connect to the supervisor: {error}")).ok()
        });
        let number = |name: &str| variable(name)?.to_str()?.parse::<u64>().ok();
        // Both variables are inherited, so they may be meant for an ancestor process.
        let is_ours = number("WATCHDOG_PID").is_none_or(|pid| pid == u64::from(std::process::id()));
        let watchdog = number("WATCHDOG_USEC").filter(|micros| is_ours && *micros > 0).map(Span::micros);
        Supervisor { socket, watchdog }
    }

    /// Runs `load`, which may be slow, and reports its progress to the server log and the supervisor meanwhile.
    pub fn while_loading<T>(&self, work: fn() -> Work, load: impl FnOnce() -> T) -> T {
        let (loading, loaded) = mpsc::channel::<()>();
        std::thread::scope(|scope| {
            let extend = move || {
                let mut done = work();
                while loaded.recv_timeout(LOADING_CHECK) == Err(RecvTimeoutError::Timeout) {
                    self.report_progress(&mut done, work());
                }
            };
            if let Err(error) = std::thread::Builder::new().name("loading".to_owned()).spawn_scoped(scope, extend) {
                warn!("cannot report the progress of the start: {error}");
            }
            let result = load();
            drop(loading);
            result
        })
    }

    /// Extends the start timeout if loading has progressed. Also pings the watchdog, because after a re-exec the watchdog is active during loading.
    fn report_progress(&self, done: &mut Work, latest: Work) {
        let before = std::mem::replace(done, latest);
        let has_computed = latest.cpu_time.0.saturating_sub(before.cpu_time.0) >= LOADING_PROGRESS.0;
        let seconds = LOADING_CHECK.as_secs();
        if !has_computed && latest.syncs == before.syncs {
            return warn!("still starting, without progress in the last {seconds} s: the disk is very slow, or hangs");
        }
        info!("still starting: the data directory is being opened, and {} of its syncs have completed", latest.syncs);
        notify(self.socket.as_ref(), &format!("{EXTEND}\nWATCHDOG=1"));
    }

    /// Whether anybody receives the notifications.
    pub fn is_present(&self) -> bool {
        self.socket.is_some()
    }

    /// Gives the start another 90 s.
    pub fn extend(&self) {
        notify(self.socket.as_ref(), EXTEND);
    }

    /// Sets the line that `systemctl status` shows. The text may quote a peer, and a line break in it would begin
    /// another notification.
    pub fn describe(&self, text: &str) {
        notify(self.socket.as_ref(), &format!("STATUS={}", text.replace(char::is_control, " ")));
    }

    /// Reports that the start is complete.
    pub fn ready(&self) {
        notify(self.socket.as_ref(), "READY=1");
    }

    /// Reports that the node is shutting down, which may take a moment.
    pub fn stopping(&self) {
        notify(self.socket.as_ref(), "STOPPING=1");
    }

    /// Returns the raft thread's watchdog, which pings three times per watchdog timeout.
    pub fn watchdog(&self) -> Watchdog {
        let socket =
            self.socket.as_ref().filter(|_| self.watchdog.is_some()).and_then(|socket| socket.try_clone().ok());
        let next = if socket.is_some() { Time(0) } else { Time::NEVER };
        Watchdog { socket, every: Span(self.watchdog.map_or(0, |within| within.0 / 3)), next }
    }
}

impl Watchdog {
    /// Sends a ping if one is due. The raft thread calls this at the start of each iteration.
    pub fn turned(&mut self, now: Time) {
        if now >= self.next && self.socket.is_some() {
            notify(self.socket.as_ref(), "WATCHDOG=1");
            self.next = now + self.every;
        }
    }

    /// Returns the time at which the next ping is due.
    pub fn deadline(&self) -> Time {
        self.next
    }
}

/// Connects to the notification socket. An address that begins with `@` is in the abstract namespace.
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

/// Sends a notification. It is lost if the supervisor's socket is full, which is tolerable because pings repeat.
fn notify(socket: Option<&UnixDatagram>, message: &str) {
    if let Some(Err(error)) = socket.map(|socket| socket.send(message.as_bytes())) {
        warn!("cannot send {message} to the supervisor: {error}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn received(socket: &UnixDatagram) -> Option<String> {
        let mut bytes = [0; 64];
        socket.recv(&mut bytes).ok().map(|len| String::from_utf8_lossy(&bytes[..len]).into_owned())
    }

    fn listening(address: &SocketAddr) -> UnixDatagram {
        let socket = UnixDatagram::bind_addr(address).expect("bound");
        socket.set_nonblocking(true).expect("set");
        socket
    }

    #[test]
    fn the_watchdog_is_pinged_three_times_per_timeout() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("notify");
        let manager = listening(&SocketAddr::from_pathname(&path).expect("an address"));
        let supervisor =
            Supervisor { socket: Some(connect(path.as_os_str()).expect("connected")), watchdog: Some(Span::secs(30)) };
        let mut watchdog = supervisor.watchdog();
        let begun = Time(7);
        for (after, said) in [(0, true), (9, false), (10, true), (12, false), (25, true), (34, false)] {
            watchdog.turned(begun + Span::secs(after));
            assert_eq!(received(&manager).as_deref(), said.then_some("WATCHDOG=1"), "after {after} s");
        }
        assert_eq!(watchdog.deadline(), begun + Span::secs(35));
        supervisor.ready();
        supervisor.stopping();
        assert_eq!([received(&manager), received(&manager)].map(Option::unwrap), ["READY=1", "STOPPING=1"]);
    }

    #[test]
    fn an_abstract_address_begins_with_an_at_sign() {
        let name = format!("raftkv-supervisor-{}", std::process::id());
        let manager = listening(&SocketAddr::from_abstract_name(&name).expect("an address"));
        notify(Some(&connect(OsStr::new(&format!("@{name}"))).expect("connected")), "READY=1");
        assert_eq!(received(&manager).as_deref(), Some("READY=1"));
    }

    #[test]
    fn a_start_gets_more_time_only_while_it_makes_progress() {
        let (socket, manager) = UnixDatagram::pair().expect("a pair");
        manager.set_nonblocking(true).expect("set");
        let supervisor = Supervisor { socket: Some(socket), watchdog: None };
        let mut done = Work::default();
        // A slow disk completes syncs, and uses no CPU time.
        for (ms, syncs, is_extended) in [(900, 0, true), (901, 0, false), (1_000, 0, true), (1_000, 1, true)] {
            supervisor.report_progress(&mut done, Work { cpu_time: Span::millis(ms), syncs });
            assert_eq!(received(&manager).is_some_and(|said| said.starts_with("EXTEND_TIMEOUT_USEC=")), is_extended);
        }
        assert_eq!(supervisor.while_loading(Work::default, || 7), 7);
    }

    #[test]
    fn without_a_supervisor_no_ping_is_scheduled() {
        let supervisor = Supervisor { socket: None, watchdog: Some(Span::secs(30)) };
        let mut watchdog = supervisor.watchdog();
        watchdog.turned(Time(7));
        assert_eq!(watchdog.deadline(), Time::NEVER);
        supervisor.ready();
    }
}
