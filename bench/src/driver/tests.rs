//! Tests the driver's accounting against servers that echo slots.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::*;
use crate::dialect::{ProtocolError, Step};
use crate::distribution::Distribution;
use crate::load::{self, Load, Target};
use crate::process::Monitored;
use crate::workload::{Fresh, Mix};

/// A dialect in which both a request and its reply consist of the slot.
struct Echo;

impl Dialect for Echo {
    const VALUE_BYTES_MAX: u32 = 16;

    fn new() -> Self {
        Echo
    }

    fn greet(&mut self, _: &mut Vec<u8>) {}

    fn is_ready(&self) -> bool {
        true
    }

    fn ask(&mut self, slot: u32, _: &Request<'_>, out: &mut Vec<u8>) {
        out.extend_from_slice(&slot.to_le_bytes());
    }

    fn next(&mut self, input: &[u8], _: &mut Vec<u8>) -> Result<Step, ProtocolError> {
        let Some(slot) = input.first_chunk::<4>() else { return Ok(Step::More) };
        match u32::from_le_bytes(*slot) {
            REDIRECT => {
                let Some(port) = input.get(4..6) else { return Ok(Step::More) };
                let leader = Some(format!("127.0.0.1:{}", u16::from_le_bytes([port[0], port[1]])));
                let answer = Answer::Redirect { why: "elsewhere".to_owned(), leader };
                Ok(Step::Answered { bytes: 6, slot: 0, answer })
            }
            slot => Ok(Step::Answered { bytes: 4, slot, answer: Answer::Done }),
        }
    }

    fn supports(_: Kind) -> bool {
        true
    }
}

/// A server sends this value instead of a slot number to redirect the request in slot 0. The other server's port follows.
const REDIRECT: u32 = u32::MAX;

/// Starts a server that runs `serve` for each connection.
fn server(serve: impl Fn(TcpStream) + Send + Sync + 'static) -> SocketAddr {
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
fn echo(mut stream: TcpStream) {
    let mut bytes = [0; 4096];
    while let Ok(length @ 1..) = stream.read(&mut bytes) {
        if stream.write_all(&bytes[..length]).is_err() {
            return;
        }
    }
}

fn share(addresses: Vec<SocketAddr>) -> Share {
    let start = Instant::now();
    Share {
        dialer: Dialer::default(),
        addresses,
        connections: 1,
        depth: 1,
        rate: None,
        key_bytes: 16,
        prefix: None,
        timeout: Duration::from_secs(5),
        start,
        end: Some(start + Duration::from_millis(300)),
    }
}

/// Builds an open-loop load. The warm-up absorbs the driver's startup delay, which would otherwise change the number of measured requests.
fn open_loop(rate: f64, duration: Duration) -> Share {
    let start = Instant::now() + Duration::from_millis(500);
    Share { rate: Some(rate), start, end: Some(start + duration), ..share(Vec::new()) }
}

fn run(share: &Share) -> Measured {
    let fresh = Fresh::Scattered { run: 1, next: 0, step: 1 };
    let generator = Generator::mix(Mix::only(Kind::Create), Distribution::uniform(10), fresh, 1.into(), 1);
    drive::<Echo>(share, generator, &AtomicU64::new(0)).expect("it can wait for sockets")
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
    let measured = run(&Share { connections: 3, depth: 7, ..share(vec![address]) });
    assert!(measured.completed() > 100 && measured.failures() == 0, "{measured:?}");
    assert_eq!((most.load(Ordering::Relaxed), connections.load(Ordering::Relaxed)), (7, 3));
}

#[test]
fn an_open_loop_adds_a_stall_to_the_latency_of_all_due_requests() {
    let open = open_loop(1000.0, Duration::from_secs(1));
    let stall_end = open.start + Duration::from_millis(400);
    let address = server(move |stream| {
        // Delay the first read. Requests sent in the meantime queue up in the socket.
        let _ = stream.peek(&mut [0]);
        std::thread::sleep(stall_end.saturating_duration_since(Instant::now()));
        echo(stream);
    });
    let measured = run(&Share { addresses: vec![address], ..open });
    let all = measured.completed() + measured.failures();
    assert!((999..=1000).contains(&all), "{all}");
    // 40 % of the requests were due during the stall. On average, they waited for half of the stall.
    assert!(measured.percentile_us(90.0) > 200_000.0, "{}", measured.percentile_us(90.0));
    assert!(measured.percentile_us(75.0) > 80_000.0, "{}", measured.percentile_us(75.0));
}

#[test]
fn an_open_loop_reports_unsent_requests_as_failed() {
    let silent = server(|mut stream| while matches!(stream.read(&mut [0; 64]), Ok(1..)) {});
    let measured = run(&Share { addresses: vec![silent], ..open_loop(1_000_000.0, Duration::from_millis(300)) });
    let due = 300_000;
    assert!((due * 99 / 100..=due).contains(&measured.failures()), "{:?}", measured.failures_by_name());
    let unsent = measured.failures_by_name().iter().find(|(why, _)| why.contains("never sent"));
    assert!(
        unsent.is_some_and(|(_, times)| *times >= due * 99 / 100 - PENDING_MAX as u64),
        "{:?}",
        measured.failures_by_name()
    );
}

#[test]
fn late_replies_count_for_latency_but_not_throughput() {
    let open = open_loop(1000.0, Duration::from_millis(300));
    let end = open.end.expect("it ends");
    let address = server(move |stream| {
        // Hold all replies until the end. The driver waits one more second for them.
        let _ = stream.peek(&mut [0]);
        std::thread::sleep(end.saturating_duration_since(Instant::now()));
        echo(stream);
    });
    let measured = run(&Share { addresses: vec![address], ..open });
    assert!(measured.completed() >= 299 && measured.failures() == 0, "{measured:?}");
    assert_eq!(measured.completed_in_time(), 0);
    // Half of the requests were due in the first half of the run, so they waited for at least the second half.
    assert!(measured.percentile_us(50.0) > 140_000.0, "{}", measured.percentile_us(50.0));
}

#[test]
fn a_closed_loop_that_ends_before_its_first_answer_waits_for_it() {
    let target = Target::plain(vec![server(echo)], Monitored::default());
    let load = Load { connections: 2, depth: 3, duration: Duration::ZERO, warm_up: Duration::ZERO, ..Load::updates() };
    let run = load::measure_once::<Echo>(&load, &target, Duration::from_secs(60)).expect("it can wait for sockets");
    assert_eq!((run.measured.completed_in_time(), run.measured.failures()), (6, 0));
    assert!(run.elapsed > load.duration);
}

#[test]
fn a_closed_connection_fails_its_requests_and_tries_the_next_server() {
    let address = server(echo);
    let closes = server(|mut stream| drop(stream.read(&mut [0; 4])));
    let measured = run(&Share { depth: 3, ..share(vec![closes, address]) });
    assert_eq!(measured.failures(), 3, "{:?}", measured.failures_by_name());
    assert!(measured.completed() > 10);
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
    let measured = run(&share(vec![follower]));
    assert_eq!(measured.failures_by_name().keys().collect::<Vec<_>>(), ["elsewhere"]);
    assert!(measured.failures() == 1 && measured.completed() > 10, "{measured:?}");
}

#[test]
fn an_unresponsive_server_causes_failures() {
    let silent = server(|mut stream| while matches!(stream.read(&mut [0; 64]), Ok(1..)) {});
    let measured = run(&Share { timeout: Duration::from_millis(50), ..share(vec![silent]) });
    assert!(measured.completed() == 0 && measured.failures() >= 1, "{measured:?}");
}

#[test]
fn a_fill_stops_on_completion_or_timeout() {
    let fill = |address| {
        let until_written = Share { depth: 4, timeout: Duration::from_millis(50), end: None, ..share(vec![address]) };
        drive::<Echo>(&until_written, Generator::fill(0..1000, 1.into()), &AtomicU64::new(0)).expect("it can wait")
    };
    assert_eq!(fill(server(echo)).completed(), 1000);
    let silent = server(|mut stream| while matches!(stream.read(&mut [0; 64]), Ok(1..)) {});
    assert_eq!(fill(silent).completed(), 0);
}

#[test]
fn a_fill_that_is_refused_in_part_is_repeated_and_fails_in_the_end() {
    let fill = |refusing: usize| {
        let accepted = AtomicUsize::new(0);
        let address = server(move |stream| match accepted.fetch_add(1, Ordering::Relaxed) < refusing {
            true => drop((&stream).read(&mut [0; 4])),
            false => echo(stream),
        });
        let target = Target::plain(vec![address], Monitored::default());
        let load = Load { keys: 1000, value_bytes: 1.into(), ..Load::updates() };
        load::fill::<Echo>(&load, &target, Duration::from_secs(10))
    };
    fill(3).expect("the second time all are written");
    let refused = fill(usize::MAX).expect_err("none is ever written").to_string();
    assert!(refused.contains("0 of 1000") && refused.contains("connection lost"), "{refused}");
}

#[test]
fn a_fill_is_repeated_at_the_next_node() {
    let deposed = server(|mut stream| drop(stream.read(&mut [0; 4])));
    let target = Target::plain(vec![deposed, server(echo)], Monitored::default());
    let load = Load { keys: 1000, value_bytes: 1.into(), ..Load::updates() };
    load::fill::<Echo>(&load, &target, Duration::from_secs(10)).expect("the second node takes all");
}
