//! Tests the driver's accounting against servers that echo slots.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::AtomicUsize;

use net::ProtocolError;

use super::driver::PENDING_MAX;
use super::*;
use crate::dialect::{Answer, Dialect, Replies, Request};

pub(super) static ECHO: Protocol = Protocol { kinds: &Kind::ALL, value_bytes_max: 256, open: |_, _| Box::new(Echo) };

/// A dialect in which both a request and its reply consist of the slot.
struct Echo;

impl Dialect for Echo {
    fn ask(&mut self, slot: u32, _: &Request<'_>, out: &mut Vec<u8>) {
        out.extend_from_slice(&slot.to_le_bytes());
    }

    fn take(&mut self, input: &[u8], _: &mut Vec<u8>, replies: &mut Replies) -> Result<usize, ProtocolError> {
        let Some(slot) = input.first_chunk::<4>() else { return Ok(0) };
        match u32::from_le_bytes(*slot) {
            REDIRECT => {
                let Some(port) = input.get(4..6) else { return Ok(0) };
                let leader = Some(format!("127.0.0.1:{}", u16::from_le_bytes([port[0], port[1]])));
                let answer = Answer::Redirect { why: "elsewhere".to_owned(), leader };
                replies.push((0, answer));
                Ok(6)
            }
            slot => {
                replies.push((slot, Answer::Done));
                Ok(4)
            }
        }
    }
}

/// A server sends this value instead of a slot number to redirect the request in slot 0. The other server's port
/// follows.
pub(super) const REDIRECT: u32 = u32::MAX;

/// Starts a server that runs `serve` for each connection.
pub(super) fn server(serve: impl Fn(TcpStream) + Send + Sync + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("bound");
    let serve = Arc::new(serve);
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let serve = serve.clone();
            std::thread::spawn(move || serve(stream));
        }
    });
    address
}

/// Echoes until the client closes the connection.
pub(super) fn echo(mut stream: TcpStream) {
    let mut bytes = [0; 4096];
    while let Ok(length @ 1..) = stream.read(&mut bytes) {
        if stream.write_all(&bytes[..length]).is_err() {
            return;
        }
    }
}

/// Reads until the client closes the connection, and never replies.
pub(super) fn silent(mut stream: TcpStream) {
    while matches!(stream.read(&mut [0; 64]), Ok(1..)) {}
}

const LONG: Duration = Duration::from_secs(60);
const SHORT: Duration = Duration::from_millis(50);

fn target(addresses: &[SocketAddr], timeout: Duration) -> Target {
    let endpoints = Endpoints::plain(addresses.to_vec(), timeout);
    Target { endpoints, protocol: &ECHO, monitored: Monitored::default(), prefix: None }
}

fn closed_loop(connections: u32, depth: u32) -> Load {
    Load { connections, depth, duration: Duration::from_millis(300), warm_up: Duration::ZERO, ..Load::updates() }
}

fn run(load: &Load, target: &Target, start: Instant) -> Measured {
    let generator = Generator::fill(0..u64::MAX, 1.into());
    let end = Some(start + load.duration);
    load.drive(target, generator, start, end, &AtomicU64::new(0)).expect("it can wait for sockets")
}

/// Sends 1,000 requests, however long that takes.
fn run_closed(connections: u32, depth: u32, addresses: &[SocketAddr]) -> Measured {
    let (generator, target) = (Generator::fill(0..1000, 1.into()), target(addresses, LONG));
    let run = closed_loop(connections, depth).drive(&target, generator, Instant::now(), None, &AtomicU64::new(0));
    run.expect("it can wait for sockets")
}

/// Runs an open loop against a server that reads nothing until `stall` after the start of the measurement. The warm-up
/// absorbs the driver's startup delay, which would otherwise add to the latencies.
fn run_open(rate: f64, duration: Duration, stall: Duration, serve: fn(TcpStream)) -> Measured {
    let start = Instant::now() + Duration::from_millis(500);
    let address = server(move |stream| {
        std::thread::sleep((start + stall).saturating_duration_since(Instant::now()));
        serve(stream);
    });
    run(&Load { rate: Some(rate), duration, ..Load::updates() }, &target(&[address], LONG), start)
}

#[test]
fn a_closed_loop_keeps_its_depth_in_flight_on_every_connection() {
    let most = Arc::new(AtomicUsize::new(0));
    let connections = Arc::new(AtomicUsize::new(0));
    let (seen, opened) = (most.clone(), connections.clone());
    let address = server(move |mut stream| {
        opened.fetch_add(1, Ordering::Relaxed);
        let mut bytes = [0; 4096];
        while let Ok(length @ 1..) = stream.read(&mut bytes) {
            seen.fetch_max(length / 4, Ordering::Relaxed);
            if stream.write_all(&bytes[..length]).is_err() {
                return;
            }
        }
    });
    let measured = run_closed(3, 7, &[address]);
    assert!(measured.completed() == 1000 && measured.failures() == 0, "{measured:?}");
    assert_eq!((most.load(Ordering::Relaxed), connections.load(Ordering::Relaxed)), (7, 3));
}

#[test]
fn an_open_loop_adds_a_stall_to_the_latency_of_all_due_requests() {
    let measured = run_open(1000.0, Duration::from_secs(1), Duration::from_millis(400), echo);
    let all = measured.completed() + measured.failures();
    assert!((999..=1000).contains(&all), "{all}");
    // 40 % of the requests were due during the stall. On average, they waited for half of the stall.
    assert!(measured.latencies().us(90.0) > 200_000.0, "{}", measured.latencies().us(90.0));
    assert!(measured.latencies().us(75.0) > 80_000.0, "{}", measured.latencies().us(75.0));
}

#[test]
fn an_open_loop_that_begins_late_accounts_for_all_due_requests() {
    let load = Load { rate: Some(1000.0), duration: Duration::from_millis(300), ..Load::updates() };
    let start = Instant::now().checked_sub(Duration::from_millis(200)).expect("the machine has run that long");
    let measured = run(&load, &target(&[server(echo)], LONG), start);
    assert_eq!(measured.completed() + measured.failures(), 300, "{measured:?}");
}

#[test]
fn an_open_loop_reports_unsent_requests_as_failed() {
    let measured = run_open(1_000_000.0, Duration::from_millis(300), Duration::ZERO, silent);
    let due = 300_000;
    assert!((due * 99 / 100..=due).contains(&measured.failures()), "{:?}", measured.failed);
    let unsent = measured.failed.iter().find(|(why, _)| why.contains("never sent"));
    assert!(unsent.is_some_and(|(_, times)| *times >= due * 99 / 100 - PENDING_MAX as u64), "{:?}", measured.failed);
}

#[test]
fn late_replies_count_for_latency_but_not_throughput() {
    // The server holds all replies until the end. The driver waits one more second for them.
    let duration = Duration::from_millis(300);
    let measured = run_open(1000.0, duration, duration, echo);
    assert!(measured.completed() >= 299 && measured.failures() == 0, "{measured:?}");
    assert_eq!(measured.completed_in_time(), 0);
    // Half of the requests were due in the first half of the run, so they waited for at least the second half.
    assert!(measured.latencies().us(50.0) > 140_000.0, "{}", measured.latencies().us(50.0));
}

#[test]
fn a_closed_loop_that_ends_before_its_first_answer_waits_for_it() {
    let load = Load { duration: Duration::ZERO, ..closed_loop(2, 3) };
    let run = load.measure_once(&target(&[server(echo)], LONG)).expect("it can wait for sockets");
    assert_eq!((run.measured.completed_in_time(), run.measured.failures()), (6, 0));
    assert!(run.elapsed > load.duration);
}

#[test]
fn a_closed_connection_fails_its_requests_and_tries_the_next_server() {
    let address = server(echo);
    let closes = server(|mut stream| drop(stream.read(&mut [0; 4])));
    let measured = run_closed(1, 3, &[closes, address]);
    assert_eq!(measured.failures(), 3, "{:?}", measured.failed);
    assert_eq!(measured.completed(), 997);
}

#[test]
fn a_redirect_is_followed() {
    let address = server(echo);
    let follower = server(move |mut stream| {
        let _ = stream.read(&mut [0; 4]);
        let mut answer = REDIRECT.to_le_bytes().to_vec();
        answer.extend_from_slice(&address.port().to_le_bytes());
        let _ = stream.write_all(&answer);
        echo(stream);
    });
    let measured = run_closed(1, 1, &[follower]);
    assert_eq!(measured.failed.keys().collect::<Vec<_>>(), ["elsewhere"]);
    assert!(measured.failures() == 1 && measured.completed() == 999, "{measured:?}");
}

#[test]
fn an_unresponsive_server_causes_failures() {
    let measured = run(&closed_loop(1, 1), &target(&[server(silent)], SHORT), Instant::now());
    assert!(measured.completed() == 0 && measured.failures() >= 1, "{measured:?}");
}

#[test]
fn a_fill_stops_on_completion_or_timeout() {
    let fill = |address, timeout| {
        let generator = Generator::fill(0..1000, 1.into());
        let filled =
            closed_loop(1, 4).drive(&target(&[address], timeout), generator, Instant::now(), None, &AtomicU64::new(0));
        filled.expect("it can wait for sockets").completed()
    };
    assert_eq!(fill(server(echo), LONG), 1000);
    assert_eq!(fill(server(silent), SHORT), 0);
}

#[test]
fn a_fill_that_is_refused_in_part_is_repeated_and_fails_in_the_end() {
    let fill = |refusing: usize| {
        let accepted = AtomicUsize::new(0);
        let address = server(move |stream| match accepted.fetch_add(1, Ordering::Relaxed) < refusing {
            true => drop((&stream).read(&mut [0; 4])),
            false => echo(stream),
        });
        Load { keys: 1000, ..Load::updates() }.fill(&target(&[address], LONG))
    };
    fill(3).expect("the second time all are written");
    let refused = fill(usize::MAX).expect_err("none is ever written").to_string();
    assert!(refused.contains("0 of 1000") && refused.contains("connection lost"), "{refused}");
}

#[test]
fn a_fill_is_repeated_at_the_next_node() {
    let deposed = server(|mut stream| drop(stream.read(&mut [0; 4])));
    let load = Load { keys: 1000, ..Load::updates() };
    load.fill(&target(&[deposed, server(echo)], LONG)).expect("the second node takes all");
}
