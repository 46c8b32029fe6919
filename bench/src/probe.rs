//! Finds the time at which a cluster accepts its first write, by sending writes to all nodes repeatedly until one is acknowledged.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::dialect::{Answer, Dialect, Request, Step};
use crate::workload::Kind;

/// The delay before a retry after a rejected write. It sets the resolution of the measurement and keeps the load low.
const PAUSE: Duration = Duration::from_millis(2);
/// Another write is sent if no reply arrives within this time, because a server may drop requests while it has no leader. The later
/// write may be answered first.
const AGAIN: Duration = Duration::from_millis(20);
/// The key that the probe writes.
const KEY: &[u8] = b"raftkv bench probe";

/// Sends writes to all `addresses` until one is acknowledged, and returns the time elapsed from `since`.
pub(crate) fn first_write<D: Dialect>(
    addresses: &[SocketAddr],
    since: Instant,
    timeout: Duration,
) -> io::Result<Duration> {
    let is_over = AtomicBool::new(false);
    let deadline = Instant::now() + timeout;
    let first = std::thread::scope(|scope| {
        let ask = |address: SocketAddr| {
            let is_over = &is_over;
            scope.spawn(move || {
                let continues = || !is_over.load(Ordering::Relaxed) && Instant::now() < deadline;
                let acknowledged = until_acknowledged::<D>(address, &continues);
                is_over.store(true, Ordering::Relaxed);
                acknowledged
            })
        };
        let asking: Vec<_> = addresses.iter().copied().map(ask).collect();
        asking.into_iter().filter_map(crate::join).min()
    });
    let first = first.ok_or_else(|| {
        io::Error::new(io::ErrorKind::TimedOut, format!("no write was acknowledged within {} s", timeout.as_secs()))
    })?;
    Ok(first.saturating_duration_since(since))
}

/// Returns the time at which `address` acknowledged a write, or `None` if `continues` returned false first.
fn until_acknowledged<D: Dialect>(address: SocketAddr, continues: &impl Fn() -> bool) -> Option<Instant> {
    while continues() {
        // Reconnect if the connection is refused or closed.
        if let Ok(Some(when)) = ask_over_one_connection::<D>(address, continues) {
            return Some(when);
        }
        std::thread::sleep(PAUSE);
    }
    None
}

fn ask_over_one_connection<D: Dialect>(
    address: SocketAddr,
    continues: &impl Fn() -> bool,
) -> io::Result<Option<Instant>> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(PAUSE))?;
    stream.set_write_timeout(Some(AGAIN))?;
    let (mut dialect, mut out, mut input) = (D::new(), Vec::new(), Vec::new());
    let (mut chunk, mut next_slot, mut due) = ([0; 4096], 0, Instant::now());
    dialect.greet(&mut out);
    while continues() {
        if dialect.is_ready() && Instant::now() >= due {
            dialect.ask(next_slot, &Request { kind: Kind::Update, key: KEY, value: b"1", keys: 0 }, &mut out);
            next_slot += 1;
            due = Instant::now() + AGAIN;
        }
        stream.write_all(&out)?;
        out.clear();
        match stream.read(&mut chunk) {
            Ok(0) => return Ok(None),
            Ok(received) => input.extend_from_slice(&chunk[..received]),
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {}
            Err(error) => return Err(error),
        }
        match next_answer(&mut dialect, &mut input, &mut out)? {
            Some(Answer::Done) => return Ok(Some(Instant::now())),
            Some(_) => due = due.min(Instant::now() + PAUSE),
            None => {}
        }
    }
    Ok(None)
}

/// Consumes `input` up to and including the first reply.
fn next_answer<D: Dialect>(dialect: &mut D, input: &mut Vec<u8>, out: &mut Vec<u8>) -> io::Result<Option<Answer>> {
    while !input.is_empty() {
        match dialect.next(input, out).map_err(|broken| io::Error::other(broken.0))? {
            Step::More => return Ok(None),
            Step::Consumed { bytes } => drop(input.drain(..bytes)),
            Step::Answered { bytes, answer, .. } => {
                input.drain(..bytes);
                return Ok(Some(answer));
            }
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::dialect::ProtocolError;

    /// A dialect with one-byte requests and replies. A reply of 1 is an acknowledgement, and any other is a failure.
    struct Byte;

    impl Dialect for Byte {
        const VALUE_BYTES_MAX: u32 = 1;

        fn new() -> Self {
            Byte
        }

        fn greet(&mut self, _: &mut Vec<u8>) {}

        fn is_ready(&self) -> bool {
            true
        }

        fn ask(&mut self, _: u32, _: &Request<'_>, out: &mut Vec<u8>) {
            out.push(b'?');
        }

        fn next(&mut self, input: &[u8], _: &mut Vec<u8>) -> Result<Step, ProtocolError> {
            let answer = if input[0] == 1 { Answer::Done } else { Answer::Failed("no".to_owned()) };
            Ok(Step::Answered { bytes: 1, slot: 0, answer })
        }

        fn supports(_: Kind) -> bool {
            true
        }
    }

    /// Starts a server that serves one connection per entry of `connections`, replying with one byte per request before closing it.
    fn server(connections: &'static [&'static [u8]]) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("bound");
        std::thread::spawn(move || {
            for answers in connections {
                let Ok((mut stream, _)) = listener.accept() else { return };
                for answer in *answers {
                    let _ = stream.read_exact(&mut [0]).and_then(|()| stream.write_all(&[*answer]));
                }
            }
        });
        address
    }

    #[test]
    fn the_probe_retries_and_reconnects_until_acknowledged() {
        let (since, timeout) = (Instant::now(), Duration::from_secs(30));
        let address = server(&[&[0, 0], &[], &[0, 1]]);
        let took = first_write::<Byte>(&[address], since, timeout).expect("a yes");
        assert!(took >= PAUSE && took <= since.elapsed(), "{took:?}");
    }

    /// The server ignores the first request and acknowledges the second.
    #[test]
    fn a_lost_write_is_followed_by_another() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("bound");
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().expect("it connects");
            let _ = stream.read_exact(&mut [0; 2]).and_then(|()| stream.write_all(&[1]));
        });
        let took = first_write::<Byte>(&[address], Instant::now(), Duration::from_secs(30)).expect("a yes");
        assert!(took >= AGAIN, "{took:?}");
    }

    #[test]
    fn an_unresponsive_node_fails_the_probe_only_if_it_is_the_only_one() {
        let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
        let silent_address = silent.local_addr().expect("bound");
        let both = [silent_address, server(&[&[1]])];
        assert!(first_write::<Byte>(&both, Instant::now(), Duration::from_secs(30)).is_ok());
        let error = first_write::<Byte>(&[silent_address], Instant::now(), AGAIN).expect_err("nobody answers");
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }
}
