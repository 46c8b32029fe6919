//! Finds the time at which a cluster accepts its first write, by sending writes to all nodes until one is acknowledged.

use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use net::{Endpoints, Sockets, nanos};

use super::workload::Kind;
use crate::dialect::{Answer, Dialect, Protocol, Request};

/// The delay before a retry after a rejected write. It sets the resolution of the measurement and keeps the load low.
const PAUSE: Duration = Duration::from_millis(2);
/// Another write is sent if no reply arrives within this time, because a server may drop requests while it has no
/// leader. The later write may be answered first.
const AGAIN: Duration = Duration::from_millis(20);
const WRITE: Request<'_> = Request { kind: Kind::Update, key: b"raftkv bench probe", value: b"1", keys: 0 };

/// The connection to one node.
#[derive(Default)]
struct Probe {
    /// `None` while the connection is closed.
    dialect: Option<Box<dyn Dialect>>,
    /// When to connect or to write again.
    due: u64,
    writes: u32,
}

/// Sends writes to all `endpoints` until one is acknowledged, and returns the time elapsed from `since`. Ends
/// early if `check` fails.
pub fn first_write(
    endpoints: &Endpoints,
    protocol: &Protocol,
    since: Instant,
    timeout: Duration,
    check: &dyn Fn() -> io::Result<()>,
) -> io::Result<Duration> {
    let mut probes: Vec<Probe> = endpoints.addresses.iter().map(|_| Probe::default()).collect();
    let mut sockets = Sockets::new(probes.len())?;
    let mut replies = Vec::new();
    while !replies.drain(..).any(|(_, answer)| answer == Answer::Done) {
        check()?;
        let now = sockets.now();
        if now >= nanos(timeout) {
            let why = format!("no write was acknowledged within {} s", timeout.as_secs());
            return Err(io::Error::new(ErrorKind::TimedOut, why));
        }
        for (index, probe) in probes.iter_mut().enumerate().filter(|(_, probe)| probe.due <= now) {
            let dialect = probe.dialect.get_or_insert_with(|| {
                (protocol.open)(&endpoints.access, sockets.dial(index, endpoints, endpoints.address(index)))
            });
            if dialect.is_ready() {
                dialect.ask(probe.writes, &WRITE, sockets.out(index));
                probe.writes += 1;
                probe.due = now + nanos(AGAIN);
            }
        }
        // A probe that is still due waits for its handshake, and not for a time.
        let until = probes.iter().map(|probe| probe.due).filter(|due| *due > now).fold(nanos(timeout), u64::min);
        let lost = sockets.exchange(until, &mut |input| {
            let probe = &mut probes[input.index];
            let dialect = probe.dialect.as_mut().expect("only an open connection has input");
            let earlier_replies = replies.len();
            let taken = dialect.take_all(input.bytes, input.out, &mut replies)?;
            if replies.len() > earlier_replies {
                probe.due = probe.due.min(input.now + nanos(PAUSE));
            }
            Ok(taken)
        })?;
        for (index, _) in lost {
            probes[index].dialect = None;
            probes[index].due = sockets.now() + nanos(PAUSE);
        }
    }
    Ok(since.elapsed())
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::SocketAddr;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::load::tests::{ECHO, REDIRECT, echo, server, silent};

    const LONG: Duration = Duration::from_secs(30);

    fn probe(addresses: &[SocketAddr], timeout: Duration) -> io::Result<Duration> {
        first_write(&Endpoints::plain(addresses.to_vec(), timeout), &ECHO, Instant::now(), timeout, &|| Ok(()))
    }

    /// The first connection refuses a write and closes, the second closes at once, and the third acknowledges.
    #[test]
    fn the_probe_retries_and_reconnects_until_acknowledged() {
        let accepted = AtomicUsize::new(0);
        let refusal = [&REDIRECT.to_le_bytes()[..], &[0, 0]].concat();
        let address = server(move |mut stream| match accepted.fetch_add(1, Ordering::Relaxed) {
            0 => drop(stream.read_exact(&mut [0; 4]).and_then(|()| stream.write_all(&refusal))),
            1 => {}
            _ => echo(stream),
        });
        let took = probe(&[address], LONG).expect("it is acknowledged");
        assert!(took >= 2 * PAUSE, "{took:?}");
    }

    #[test]
    fn a_lost_write_is_followed_by_another() {
        let address = server(|mut stream| {
            let _ = stream.read_exact(&mut [0; 4]);
            echo(stream);
        });
        let took = probe(&[address], LONG).expect("it is acknowledged");
        assert!(took >= AGAIN, "{took:?}");
    }

    #[test]
    fn an_unresponsive_node_fails_the_probe_only_if_it_is_the_only_one() {
        assert!(probe(&[server(silent), server(echo)], LONG).is_ok());
        assert_eq!(probe(&[server(silent)], AGAIN).expect_err("nobody answers").kind(), ErrorKind::TimedOut);
    }
}
