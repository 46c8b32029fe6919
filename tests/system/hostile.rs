//! Malformed input and misbehaving clients on the client and peer ports of a real cluster. No node panics, other clients are
//! unaffected, and memory stays bounded.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::process::CommandExt as _;
use std::time::{Duration, Instant};

use protocol::command::Command;
use protocol::format::{Hello, HelloReply};
use protocol::reply::{Reply, ReplyBody, Status};
use protocol::request::{ReadMode, Request, RequestHeader, Scan, ViewId};
use protocol::{Index, RequestId, frame};
use testkit::wait_for;

use crate::harness::load::Load;
use crate::harness::raw::{
    connect, encoded, encoded_hello, exchange, fix_checksum, greeted, http_get, parsed, read_frame, welcomed,
};
use crate::harness::{Cluster, Killed, Setup, wait_until};

const LONG: Duration = Duration::from_secs(30);

/// Resident memory of a node, in KiB.
fn resident_kib(cluster: &Cluster, node: usize) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", cluster.pid(node))).expect("the node runs");
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).expect("a resident size");
    line.split_whitespace().nth(1).and_then(|number| number.parse().ok()).expect("a number of KiB")
}

/// The longest total time for which one of a node's threads has been runnable without getting a core.
fn run_delay(cluster: &Cluster, node: usize) -> Duration {
    let threads = std::fs::read_dir(format!("/proc/{}/task", cluster.pid(node))).expect("the node runs");
    let nanos = |thread: std::fs::DirEntry| {
        let statistics = std::fs::read_to_string(thread.path().join("schedstat")).ok()?;
        statistics.split(' ').nth(1)?.parse().ok()
    };
    Duration::from_nanos(threads.flatten().filter_map(nanos).max().unwrap_or(0))
}

fn hostile_bytes() -> Vec<(&'static str, Vec<u8>)> {
    let mut random = 0x9e37_79b9_7f4a_7c15_u64;
    let mut noise = || {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        random.to_le_bytes()
    };
    let noise: Vec<u8> = (0..4096).flat_map(|_| noise()).collect();
    let length = |length: u32| [length.to_le_bytes().to_vec(), vec![0; 64]].concat();
    vec![
        ("zeroes", vec![0; 4096]),
        ("ones", vec![0xff; 4096]),
        ("noise", noise),
        ("another protocol", b"GET / HTTP/1.1\r\nHost: raftkv\r\n\r\n".to_vec()),
        ("a Redis command", b"*1\r\n$4\r\nPING\r\n".to_vec()),
        ("length 0", length(0)),
        ("length 1", length(1)),
        ("length 2^31", length(1 << 31)),
        ("length 2^32-1", length(u32::MAX)),
        ("length 64 MiB", length(64 << 20)),
    ]
}

/// Sends `bytes` and reads until the server closes; fails if it does not.
fn send_and_expect_close(address: &str, what: &str, bytes: &[u8]) {
    let said = exchange(connect(address), bytes);
    assert!(said.len() < 4096, "{what} at {address}: an answer of {} bytes", said.len());
}

#[test]
fn hostile_bytes_close_their_own_connection_and_nothing_else() {
    let mut cluster = Cluster::start("hostile", 3);
    assert!(cluster.cli(&["put", "before", "1"]).status.success());
    for (what, bytes) in hostile_bytes() {
        for node in 0..3 {
            send_and_expect_close(&cluster.ports.client(node), what, &bytes);
            send_and_expect_close(&cluster.ports.peer(node), what, &bytes);
        }
    }
    assert!((0..3).all(|node| cluster.is_running(node)), "a server ended");
    assert!(cluster.cli(&["update", "after", "1"]).status.success());
    assert_eq!(cluster.cli(&["get", "before"]).stdout, b"1");
}

/// Connections to the wrong port produce one log line with advice, however often they repeat. `/metrics` has the count.
#[test]
fn wrong_protocols_at_a_port_are_logged_once_and_counted() {
    let cluster = Cluster::start("strangers", 1);
    let hello = encoded_hello(Hello { purpose: protocol::format::Purpose::Peer, ..Hello::client() });
    let client = encoded_hello(Hello::client());
    let http = b"GET /metrics HTTP/1.1\r\nHost: raftkv\r\n\r\n".to_vec();
    let tls = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03".to_vec();
    let redis = b"*1\r\n$4\r\nPING\r\n".to_vec();
    let (clients, peers) = (cluster.ports.client(0), cluster.ports.peer(0));
    for (port, address, other_port) in [("client", &clients, &hello), ("peer", &peers, &client)] {
        for (cause, times, bytes, words) in [
            ("http", 20, &http, "it sent HTTP; /metrics, /livez, /readyz and /status are at the admin port"),
            ("tls", 3, &tls, "it used TLS"),
            ("other_protocol", 2, &redis, "it did not use raftkv's protocol"),
            (
                "other_port",
                2,
                other_port,
                if port == "client" { "it is a node looking for a peer" } else { "it is a client" },
            ),
        ] {
            (0..times).for_each(|_| send_and_expect_close(address, cause, bytes));
            let sample = format!("raftkv_{port}_connections_turned_away_total{{cause=\"{cause}\"}} {times}\n");
            let page = http_get(&cluster.ports.admin(0), "/metrics", "");
            assert!(page.contains(&sample), "{sample}{page}");
            // The server log is written asynchronously.
            let at = format!("at the port for {port}s: ");
            let lines = || {
                let log = cluster.log(0);
                log.lines().filter(|line| line.contains(&at) && line.contains(words)).count()
            };
            wait_until(LONG, words, || lines() > 0);
            assert_eq!(lines(), 1, "{port} {cause}");
        }
    }
}

#[test]
fn two_hundred_idle_and_slow_connections_cost_little_and_do_not_block_others() {
    let cluster = Cluster::start("slow", 3);
    let leader = cluster.wait_for_leader();
    let before = resident_kib(&cluster, leader);
    let address = cluster.ports.client(leader);
    let mut connections: Vec<TcpStream> =
        (0..200).map(|_| TcpStream::connect(&address).expect("the server takes connections")).collect();
    for (number, byte) in b"RAFTKV".iter().enumerate() {
        for connection in &mut connections {
            // Send garbage one byte at a time. The server may have closed the connection by now.
            let _ = connection.write_all(&[*byte]);
        }
        assert!(cluster.cli(&["update", "during", &number.to_string()]).status.success(), "others are served");
    }
    let grown = resident_kib(&cluster, leader).saturating_sub(before);
    assert!(grown < 64 * 1024, "200 silent connections cost {grown} KiB");
}

/// When a leader dies, all its clients connect at once to the next leader, which is busy. The listen backlog must hold them all,
/// because a client whose SYN is dropped waits a second before it retries.
#[test]
fn a_burst_of_connections_to_a_busy_server_is_queued_and_served() {
    let cluster = Cluster::start("crowd", 1);
    let address = cluster.ports.client(0).parse().expect("an address");
    cluster.signal(0, libc::SIGSTOP);
    let connect = |_| TcpStream::connect_timeout(&address, Duration::from_millis(900));
    let crowd: Result<Vec<TcpStream>, _> = (0..600).map(connect).collect();
    cluster.signal(0, libc::SIGCONT);
    for connection in crowd.expect("there is room for all who wait") {
        welcomed(connection);
    }
}

#[test]
fn keys_and_values_over_the_limit_are_refused_and_those_at_it_are_kept() {
    let cluster = Cluster::start("limits", 1);
    let key = |bytes: usize| "k".repeat(bytes);
    let file = cluster.dir.join("value");
    let argument = format!("@{}", file.display());
    std::fs::write(&file, vec![b'v'; 1 << 20]).expect("a file for the value");
    assert!(cluster.cli(&["put", &key(4096), &argument]).status.success(), "at both limits");
    assert_eq!(cluster.cli(&["get", &key(4096)]).stdout.len(), 1 << 20);
    let long_key = cluster.cli(&["put", &key(4097), "v"]);
    assert_eq!(long_key.status.code(), Some(8), "{}", String::from_utf8_lossy(&long_key.stderr));
    std::fs::write(&file, vec![b'v'; (1 << 20) + 1]).expect("a file for the value");
    let long_value = cluster.cli(&["put", "k", &argument]);
    assert_eq!(long_value.status.code(), Some(8), "{}", String::from_utf8_lossy(&long_value.stderr));
    assert_eq!(cluster.cli(&["get", "k"]).status.code(), Some(3), "nothing was kept of it");
    assert_eq!(cluster.cli(&["put", "", "v"]).status.code(), Some(2), "an empty key is a bad request");
}

/// Lowered limits apply only to new writes. Existing longer keys and values stay usable, even after a restart from a snapshot.
#[test]
fn lowered_limits_leave_what_is_stored_usable() {
    let mut cluster = Cluster::start("lowered-limits", 3);
    let (key, counter, gone) = ("k".repeat(4096), "n".repeat(100), "g".repeat(2000));
    let value = "v".repeat(50_000);
    for (key, value) in [(&key, &*value), (&counter, "1"), (&gone, &value)] {
        assert!(cluster.cli(&["put", key, value]).status.success());
    }
    let restart = |cluster: &mut Cluster| {
        cluster.kill_all();
        cluster.start_all();
        cluster.wait_for_leader();
    };
    cluster.set_flags(&["--key-bytes-max", "8", "--value-bytes-max", "16"]);
    restart(&mut cluster);
    let code = |cluster: &Cluster, arguments: &[&str]| cluster.cli(arguments).status.code();
    for new in [["put", "123456789", "v"], ["update", "123456789", "v"], ["increment", "123456789", "1"]] {
        assert_eq!(code(&cluster, &new), Some(8), "{new:?}");
    }
    assert_eq!(code(&cluster, &["update", &key, &value]), Some(8), "a value that is written anew");
    assert_eq!(code(&cluster, &["put", "12345678", "1234567890123456"]), Some(0), "at both limits");
    cluster.wait_caught_up();
    for node in 0..3 {
        let local = |arguments: &[&str]| cluster.cli_at(&cluster.ports.client(node), arguments).stdout;
        assert!(local(&["get", &key]) == value.as_bytes(), "node {node}");
        assert_eq!(local(&["scan", "--from", &gone, "--to", &key, "--count"]), b"1\n", "node {node}");
        assert!(cluster.cli_at(&cluster.ports.client(node), &["increment", &counter]).status.success());
        assert!(cluster.cli_at(&cluster.ports.client(node), &["snapshot", "take"]).status.success(), "node {node}");
    }
    assert!(cluster.cli(&["remove", &gone]).status.success());
    assert_eq!(code(&cluster, &["put", &gone, "v"]), Some(8), "it exists no longer");
    restart(&mut cluster);
    assert_eq!(cluster.cli(&["get", &counter]).stdout, b"4");
    assert!(cluster.cli(&["get", &key]).stdout == value.as_bytes());
    assert!(cluster.cli(&["update", &key, "short"]).status.success());
    assert_eq!(code(&cluster, &["cas", &key, "1", "other"]), Some(4), "it is looked at, and its revision is another");
    assert_eq!(cluster.cli(&["get", &key]).stdout, b"short");
}

/// Returns a reply's request id, status and body, omitting what differs between runs.
fn summary(bytes: &[u8]) -> (u64, Status, String) {
    let reply = Reply::decode(&parsed(bytes)).expect("a reply");
    let body = match reply.body {
        ReplyBody::Value(versioned) => format!("value {:?} version {}", versioned.value, versioned.version),
        ReplyBody::Page(page) => format!("page of {}", page.count),
        _ => String::new(),
    };
    (reply.header.request.0, reply.header.status, body)
}

/// Requests whose answers do not depend on what was written before.
fn conversation() -> Vec<Vec<u8>> {
    let command = Command::Update { key: b"split", value: b"anywhere" };
    vec![
        encoded(1, &Request::Write(command)),
        encoded(2, &Request::Get { key: b"missing" }),
        encoded(3, &Request::Write(Command::Remove { key: b"missing" })),
        encoded(4, &Request::Get { key: b"" }),
    ]
}

fn answers(address: &str, parts: &[&[u8]], count: usize) -> Vec<(u64, Status, String)> {
    let mut stream = greeted(address);
    for part in parts {
        stream.write_all(part).expect("the server reads on");
    }
    let mut answers: Vec<_> = (0..count).map(|_| summary(&read_frame(&mut stream).expect("an answer"))).collect();
    answers.sort_by_key(|answer| answer.0);
    // The first write creates or replaces, depending on the run before.
    answers[0].1 = Status::Ok;
    answers
}

#[test]
fn requests_cut_anywhere_are_answered_alike() {
    let cluster = Cluster::start("splits", 1);
    let address = cluster.ports.client(0);
    let requests = conversation();
    let whole = requests.concat();
    let expected = answers(&address, &[&whole], requests.len());
    assert_eq!(expected.iter().map(|answer| answer.1 as u16).collect::<Vec<_>>(), [200, 404, 404, 400]);
    let single: Vec<&[u8]> = whole.chunks(1).collect();
    assert_eq!(answers(&address, &single, requests.len()), expected, "a byte at a time");
    for cut in 1..whole.len() {
        let parts = [&whole[..cut], &whole[cut..]];
        assert_eq!(answers(&address, &parts, requests.len()), expected, "cut at {cut}");
    }
}

/// A half-close may be reported together with the client's last bytes. The server still notices it, answers the requests, and closes.
#[test]
fn a_half_closed_client_gets_its_replies_and_eof() {
    let cluster = Cluster::start("half-closed", 1);
    let requests = conversation();
    for round in 0..200 {
        let mut stream = greeted(&cluster.ports.client(0));
        stream.write_all(&requests.concat()).expect("the server reads on");
        stream.shutdown(std::net::Shutdown::Write).expect("an open connection can be half closed");
        let answers = std::iter::from_fn(|| read_frame(&mut stream)).count();
        assert_eq!(answers, requests.len(), "round {round}");
        assert_eq!(stream.read(&mut [0]).expect("an end, not silence"), 0, "round {round}");
    }
}

#[test]
fn misplaced_session_fields_are_refused() {
    let cluster = Cluster::start("odd-sessions", 1);
    let add = Request::Write(Command::Increment { key: b"k", by: 1 });
    let outcome = Command::QueryOutcome { session: protocol::SessionId(7), sequence: protocol::Sequence(1) };
    let requests = [
        (0, 1, add),
        (7, 0, add),
        (7, 1, Request::Get { key: b"k" }),
        (7, 0, Request::Write(Command::OpenSession)),
        (7, 0, Request::Write(outcome)),
        (7, 1, Request::Write(outcome)),
        (7, 1, Request::Write(Command::KeepAlive)),
        (0, 0, Request::Write(Command::CloseSession)),
    ];
    let mut frames = Vec::new();
    for (number, (session, sequence, request)) in (1..).zip(requests) {
        let (session, sequence) = (protocol::SessionId(session), protocol::Sequence(sequence));
        let header = RequestHeader { request: RequestId(number), session, sequence, ..RequestHeader::default() };
        request.encode(&header, &mut frames);
    }
    let mut stream = greeted(&cluster.ports.client(0));
    stream.write_all(&frames).expect("the server reads on");
    for _ in &requests {
        let reply = summary(&read_frame(&mut stream).expect("an answer"));
        assert_eq!(reply.1, Status::BadRequest, "{reply:?}");
    }
    // A session that was never opened: the request is well formed, and the state machine refuses it.
    let (session, sequence) = (protocol::SessionId(u64::MAX), protocol::Sequence(u64::MAX));
    let header = RequestHeader { request: RequestId(9), session, sequence, ..RequestHeader::default() };
    let mut frame = Vec::new();
    add.encode(&header, &mut frame);
    stream.write_all(&frame).expect("the server reads on");
    assert_eq!(summary(&read_frame(&mut stream).expect("an answer")).1, Status::NotExecuted);
}

/// The offset of a HELLO's purpose field: after the frame header, the magic, two versions and the feature level.
const HELLO_PURPOSE_AT: usize = frame::HEADER_BYTES + 8 + 2 + 2 + 4;

#[test]
fn an_unknown_kind_gets_an_error_and_the_connection_stays() {
    let cluster = Cluster::start("unknown-kind", 1);
    let mut stream = greeted(&cluster.ports.client(0));
    // A well-formed frame with a valid checksum, but of a kind that no version knows.
    let mut unknown = encoded(7, &Request::Get { key: b"k" });
    unknown[12] = 0x7f;
    fix_checksum(&mut unknown);
    stream.write_all(&unknown).expect("the server reads");
    let refused = summary(&read_frame(&mut stream).expect("an answer"));
    assert_eq!((refused.0, refused.1), (7, Status::BadRequest));
    stream.write_all(&encoded(8, &Request::Get { key: b"k" })).expect("the connection stays");
    assert_eq!(summary(&read_frame(&mut stream).expect("an answer")).1, Status::NotFound);
}

#[test]
fn an_unsupported_protocol_version_is_refused() {
    let cluster = Cluster::start("version", 1);
    let mut stream = connect(&cluster.ports.client(0));
    let hello = encoded_hello(Hello { version_min: 900, version_max: 999, ..Hello::client() });
    stream.write_all(&hello).expect("the server reads");
    let answer = read_frame(&mut stream).expect("an answer");
    match HelloReply::decode(&parsed(&answer)) {
        Ok(HelloReply::Refused(refusal)) => assert!(refusal.version_max < 900, "{refusal:?}"),
        other => panic!("{other:?}"),
    }
    assert_eq!(read_frame(&mut stream), None, "the connection is closed");
}

/// Clients that request a gigabyte and read nothing use bounded server memory, and other clients are still served.
#[test]
fn a_client_that_never_reads_costs_bounded_memory() {
    let cluster = Cluster::start("never-reads", 1);
    cluster.client(LONG).put(b"large", &vec![b'v'; 1 << 20]).expect("it is written");
    let before = resident_kib(&cluster, 0);
    let mut greedy: Vec<TcpStream> = (0..4).map(|_| greeted(&cluster.ports.client(0))).collect();
    for stream in &mut greedy {
        stream.set_nonblocking(true).expect("a socket takes the mode");
        let requests: Vec<u8> = (0..250).flat_map(|n| encoded(n, &Request::Get { key: b"large" })).collect();
        // Back-pressure may keep the server from accepting all of it.
        let _ = stream.write(&requests);
    }
    for number in 0..50 {
        assert!(cluster.cli(&["update", "other", &number.to_string()]).status.success(), "others are served");
    }
    let grown = resident_kib(&cluster, 0).saturating_sub(before);
    assert!(grown < 200 * 1024, "four clients that never read cost {grown} KiB");
}

/// The total memory for clients that never read is bounded. Other clients wait only briefly.
#[test]
fn many_clients_that_never_read_cost_bounded_memory_and_are_disconnected() {
    let mut cluster = Cluster::prepare("many-never-read", 1, Setup::with_flags(&["--io-threads", "1"]));
    crate::memory::start_within(&mut cluster, 0, crate::harness::raftkv(), 1024);
    cluster.wait_for_leader();
    cluster.client(LONG).put(b"large", &vec![b'v'; 1 << 20]).expect("it is written");
    let before = resident_kib(&cluster, 0);
    let mut greedy: Vec<TcpStream> = (0..450).map(|_| greeted(&cluster.ports.client(0))).collect();
    let requests: Vec<u8> = (0..8).flat_map(|n| encoded(n, &Request::Get { key: b"large" })).collect();
    greedy.iter_mut().for_each(|stream| stream.write_all(&requests).expect("there is room in the socket"));
    // This client is answered once the others are disconnected, and none of its reads is lost.
    let mut reading = greeted(&cluster.ports.client(0));
    reading.set_read_timeout(None).expect("a socket takes a timeout");
    reading.write_all(&requests).expect("there is room in the socket");
    let reader = std::thread::spawn(move || {
        (0..8).all(|_| read_frame(&mut reading).is_some_and(|answer| summary(&answer).1 == Status::Ok))
    });
    let mut largest = 0;
    let began = Instant::now();
    let delay_before = run_delay(&cluster, 0);
    wait_until(10 * LONG, "the node gets a core", || {
        // The node needs seconds of processor time for this, so its wait for a core on a busy machine does not count.
        let waited = (began.elapsed() + delay_before).saturating_sub(run_delay(&cluster, 0));
        assert!(waited < LONG, "the client that reads has waited {waited:?}");
        largest = largest.max(resident_kib(&cluster, 0).saturating_sub(before));
        reader.is_finished()
    });
    assert!(reader.join().expect("no panic"), "all its answers have come");
    assert!(largest < 350 * 1024, "they cost {largest} KiB");
}

/// Replies that were deferred for lack of buffer capacity are all sent once the client starts reading.
#[test]
fn a_client_that_reads_late_gets_all_deferred_replies() {
    let cluster = Cluster::start("reads-late", 1);
    let value = "v".repeat(16 * 1024);
    assert!(cluster.cli(&["put", "k", &value]).status.success());
    let mut late = greeted(&cluster.ports.client(0));
    let count = 2000;
    let requests: Vec<u8> = (0..count).flat_map(|number| encoded(number, &Request::Get { key: b"k" })).collect();
    late.write_all(&requests).expect("the server takes requests");
    // By now the socket is full and the remaining replies are deferred.
    let mut other = greeted(&cluster.ports.client(0));
    let mut seen = std::collections::BTreeSet::new();
    for round in 0..count {
        let (number, status, _) = summary(&read_frame(&mut late).expect("an answer"));
        assert_eq!(status, Status::Ok);
        assert!(seen.insert(number), "{number} is answered once");
        if round % 100 == 0 {
            other.write_all(&encoded(round, &Request::Get { key: b"missing" })).expect("the server reads");
            assert_eq!(summary(&read_frame(&mut other).expect("an answer")).1, Status::NotFound);
        }
    }
}

/// C-26: a client sends more requests than may be in flight (the credit limit). All are answered, and none is refused.
#[test]
fn requests_beyond_the_credits_wait_and_are_answered_c26() {
    let cluster = Cluster::start_with("credits", 3, Setup::with_flags(&["--credits", "16"]));
    let leader = cluster.wait_for_leader();
    let mut stream = greeted(&cluster.ports.client(leader));
    let keys: Vec<String> = (0..2000).map(|number| format!("k{number}")).collect();
    let put = |(number, key): (usize, &String)| {
        encoded(number as u64, &Request::Write(Command::Put { key: key.as_bytes(), value: b"v" }))
    };
    let requests: Vec<u8> = keys.iter().enumerate().flat_map(put).collect();
    let mut writing = stream.try_clone().expect("a second handle");
    let writer = std::thread::spawn(move || writing.write_all(&requests).expect("the server takes everything in time"));
    let mut seen = std::collections::BTreeSet::new();
    for _ in 0..keys.len() {
        let (number, status, _) = summary(&read_frame(&mut stream).expect("an answer"));
        assert_eq!(status, Status::Created);
        assert!(seen.insert(number), "{number} is answered once");
    }
    writer.join().expect("all was sent");
}

/// The server limits how many expensive scans and `CloseView` requests it handles per iteration. The rest wait in the socket and are answered
/// eventually. Other clients are served in the meantime.
#[test]
fn work_beyond_one_iterations_limit_waits_and_is_answered_c26() {
    const KEYS: u64 = 2_000;
    const SCANS: u64 = 300;
    const CLOSED: u64 = 20_000;
    let cluster = Cluster::start("turns", 1);
    let leader = cluster.wait_for_leader();
    let mut stream = greeted(&cluster.ports.client(leader));
    let mut requests = Vec::new();
    for number in 0..KEYS {
        let key = format!("k{number:05}");
        requests.extend(encoded(number, &Request::Write(Command::Put { key: key.as_bytes(), value: b"v" })));
    }
    let count = Scan { view: None, from: b"", to: b"", limit: 0, keys_only: true, count_only: true };
    let view = ViewId { boot: 1, revision: Index(3), serial: 2 };
    for number in KEYS..KEYS + SCANS {
        let read_mode = if number % 2 == 0 { ReadMode::Local } else { ReadMode::Linearizable };
        let header = RequestHeader { request: RequestId(number), read_mode, ..RequestHeader::default() };
        Request::Scan(count).encode(&header, &mut requests);
    }
    for number in KEYS + SCANS..KEYS + SCANS + CLOSED {
        requests.extend(encoded(number, &Request::CloseView(view)));
    }
    let mut writing = stream.try_clone().expect("a second handle");
    let writer = std::thread::spawn(move || writing.write_all(&requests).expect("the server takes everything in time"));
    let mut other = greeted(&cluster.ports.client(leader));
    let mut seen = std::collections::BTreeSet::new();
    for answered in 0..KEYS + SCANS + CLOSED {
        let (number, status, text) = summary(&read_frame(&mut stream).expect("an answer"));
        assert!(matches!(status, Status::Ok | Status::Created), "{number}: {status:?} {text}");
        assert!(seen.insert(number), "{number} is answered once");
        if answered % 1_000 == 0 {
            other.write_all(&encoded(answered, &Request::Get { key: b"k00000" })).expect("it is open");
            read_frame(&mut other).expect("others are answered");
        }
    }
    writer.join().expect("all was sent");
}

/// The reply to an `explain` request is held back until its timings are complete. Other replies are not held back with it, even if the
/// client reused the request id.
#[test]
fn explained_requests_with_the_same_id_are_all_answered() {
    let cluster = Cluster::start("one-number", 1);
    let mut stream = greeted(&cluster.ports.client(0));
    let mut requests = Vec::new();
    for _ in 0..64 {
        let header = RequestHeader { request: RequestId(5), explain: true, ..RequestHeader::default() };
        Request::Write(Command::Update { key: b"k", value: b"v" }).encode(&header, &mut requests);
    }
    stream.write_all(&requests).expect("the server reads on");
    for number in 0..64 {
        assert!(read_frame(&mut stream).is_some(), "answer {number}");
    }
}

/// With more connections than the open-file limit allows, the log can still create segments, and connected clients are still served.
#[test]
fn idle_connections_do_not_take_the_logs_files() {
    let setup = Setup::with_flags(&["--segment-bytes", "80KiB", "--value-bytes-max", "4KiB"]);
    let cluster = Cluster::prepare("many-connections", 1, setup);
    let mut command = cluster.command(0);
    // SAFETY: setrlimit is async-signal-safe, takes a valid rlimit, and nothing is allocated between fork and exec.
    unsafe {
        command.pre_exec(|| {
            let limit = libc::rlimit { rlim_cur: 256, rlim_max: 256 };
            match libc::setrlimit(libc::RLIMIT_NOFILE, &limit) {
                0 => Ok(()),
                _ => Err(std::io::Error::last_os_error()),
            }
        });
    }
    let log = cluster.dir.join("log");
    command.stderr(std::fs::File::create(&log).expect("a file for the log"));
    let mut server = Killed(command.spawn().expect("the server starts"));
    cluster.wait_for_leader();
    let load = Load::paced(&cluster, "k", 16);
    load.wait_for_more(100, LONG);
    let address = cluster.ports.client(0).parse().expect("an address");
    let idle: Vec<TcpStream> =
        (0..600).map_while(|_| TcpStream::connect_timeout(&address, Duration::from_secs(2)).ok()).collect();
    // At some hundred bytes each, this takes several segments.
    load.wait_for_more(3000, LONG);
    assert!(server.0.try_wait().expect("a child can be asked").is_none(), "the server has ended");
    let said = std::fs::read_to_string(&log).expect("the node logs");
    let turned_away = said.lines().filter(|line| line.contains("raise the limit of open files")).count();
    assert_eq!(turned_away, 1, "hundreds of connections are one line: {said}");
    drop(idle);
    wait_for(LONG, "new clients are served again", || cluster.leader());
    load.finish().check(&cluster);
}

/// An idle node that ran out of file descriptors accepts a waiting client once a descriptor is free, although no event wakes the node.
#[test]
fn a_client_that_could_not_be_accepted_is_accepted_later() {
    let cluster = Cluster::start("no-files", 1);
    wait_until(LONG, "nobody is connected", || open_clients(&cluster) == 0);
    let pid = libc::pid_t::try_from(cluster.pid(0)).expect("pids fit");
    let files = std::fs::read_dir(format!("/proc/{pid}/fd")).expect("the node runs");
    let open: Vec<u64> = files
        .filter_map(|file| file.expect("listed").file_name().to_str().and_then(|name| name.parse().ok()))
        .collect();
    let free = (0..).find(|number| !open.contains(number)).expect("there is a free number");
    let before = set_files_max(pid, free);
    let stream = TcpStream::connect(cluster.ports.client(0)).expect("it waits to be accepted");
    cluster.wait_for_log(0, LONG, "cannot accept a client");
    set_files_max(pid, before);
    welcomed(stream);
}

/// Counts the connections to node 0's client port, according to `/proc/net/tcp`.
fn open_clients(cluster: &Cluster) -> usize {
    let address: std::net::SocketAddr = cluster.ports.client(0).parse().expect("an address");
    let local = format!(":{:04X}", address.port());
    let table = std::fs::read_to_string("/proc/net/tcp").expect("the system tells");
    let is_open = |line: &&str| {
        let mut fields = line.split_whitespace().skip(1);
        let is_local = fields.next().is_some_and(|field| field.ends_with(&local));
        // Established, or closed by the other side only.
        is_local && matches!(fields.nth(1), Some("01" | "08"))
    };
    table.lines().filter(is_open).count()
}

/// Sets a process's open-file limit, and returns the previous limit.
fn set_files_max(pid: libc::pid_t, files: u64) -> u64 {
    let mut old = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: each pointer refers to a valid rlimit, or is null where prlimit allows that.
    unsafe {
        assert_eq!(libc::prlimit(pid, libc::RLIMIT_NOFILE, std::ptr::null(), &mut old), 0, "a child can be asked");
        let new = libc::rlimit { rlim_cur: files, ..old };
        assert_eq!(libc::prlimit(pid, libc::RLIMIT_NOFILE, &new, std::ptr::null_mut()), 0, "a child can be bounded");
    }
    old.rlim_cur
}

/// Waits until a node has no buffer left for a new client.
fn wait_until_exhausted(cluster: &Cluster, node: usize) {
    let get = || cluster.cli_at(&cluster.ports.client(node), &["--timeout", "1s", "get", "k"]);
    wait_until(LONG, "the pool is used up", || get().status.code() == Some(5));
}

/// Partial frames occupy the whole buffer pool, and each needs a larger buffer to continue. A connection must time out even while it waits
/// for a buffer, or no client would ever be served again.
#[test]
fn connections_that_starve_each_other_of_buffers_are_closed() {
    let cluster = Cluster::start_with("starved", 1, Setup::with_flags(&["--pool-bytes", "8MiB"]).with_short_timeouts());
    let length = 1_000_000_u32.to_le_bytes();
    let mut begun: Vec<TcpStream> = (0..512).map(|_| greeted(&cluster.ports.client(0))).collect();
    begun.iter_mut().for_each(|stream| stream.write_all(&length[..3]).expect("it is read"));
    // Once a new client finds no buffer, each of these connections holds a small buffer.
    wait_until_exhausted(&cluster, 0);
    begun.iter_mut().for_each(|stream| stream.write_all(&[length[3], 0]).expect("it is read"));
    cluster.retry(3 * LONG, &["--timeout", "1s", "update", "k", "v"]);
}

/// A connection waits for a buffer, and then its HELLO turns out to be malformed. It must be closed although no further event arrives.
#[test]
fn an_unreadable_hello_that_waited_for_a_buffer_closes_its_connection() {
    let cluster =
        Cluster::start_with("unreadable-hello", 1, Setup::with_flags(&["--pool-bytes", "8MiB", "--io-threads", "1"]));
    let mut begun: Vec<TcpStream> = (0..512).map(|_| greeted(&cluster.ports.client(0))).collect();
    begun.iter_mut().for_each(|stream| stream.write_all(&[0, 0, 1]).expect("it is read"));
    wait_until_exhausted(&cluster, 0);
    let mut stream = connect(&cluster.ports.client(0));
    let mut hello = encoded_hello(Hello::client());
    hello[HELLO_PURPOSE_AT] = 0x7f;
    fix_checksum(&mut hello);
    stream.write_all(&hello).expect("there is room in the socket");
    // Once a later client has timed out, the server has tried to read this connection.
    assert_eq!(cluster.cli(&["--timeout", "1s", "get", "k"]).status.code(), Some(5));
    drop(begun);
    assert_eq!(stream.read(&mut [0]).expect("an end, not silence"), 0);
}

/// C-27: clients have exhausted the buffer pools of both followers, which cannot even read a `get`. Replication does not use those
/// pools, so writes are still committed.
#[test]
fn replication_continues_while_the_client_pools_are_exhausted_c27() {
    let cluster = Cluster::start_with("drained-pools", 3, Setup::with_flags(&["--pool-bytes", "8MiB"]));
    let leader = cluster.wait_for_leader();
    let followers: Vec<usize> = (0..3).filter(|&node| node != leader).collect();
    let drains = followers.iter().flat_map(|&follower| std::iter::repeat_n(cluster.ports.client(follower), 512));
    let mut begun: Vec<TcpStream> = drains.map(|address| greeted(&address)).collect();
    begun.iter_mut().for_each(|stream| stream.write_all(&1_000_000_u32.to_le_bytes()[..3]).expect("it is read"));
    for &follower in &followers {
        wait_until_exhausted(&cluster, follower);
    }
    let value = "v".repeat(60_000);
    for number in 0..20 {
        let put = ["put", &format!("k{number}"), &value];
        assert!(cluster.cli_at(&cluster.ports.client(leader), &put).status.success(), "write {number} is committed");
    }
    drop(begun);
    cluster.wait_caught_up();
    assert_eq!(cluster.leader(), Some(leader), "heartbeats were read");
    assert!(followers.iter().all(|&follower| cluster.local_export(follower) == cluster.local_export(leader)));
}

/// All reads of one iteration share a single leadership check, but each keeps its own deadline (C-26).
#[test]
fn a_short_deadline_beside_a_long_one_is_kept_c26() {
    let mut cluster = Cluster::start("read-deadlines", 3);
    cluster.wait_caught_up();
    let leader = cluster.wait_for_leader();
    for node in (0..3).filter(|node| *node != leader) {
        cluster.kill(node);
    }
    let mut stream = greeted(&cluster.ports.client(leader));
    let get = |number, deadline_ms| {
        let header = RequestHeader { request: RequestId(number), deadline_ms, ..RequestHeader::default() };
        let mut out = Vec::new();
        Request::Get { key: b"k" }.encode(&header, &mut out);
        out
    };
    // The socket's timeout is much shorter than the first read's deadline, which is the server's maximum.
    stream.write_all(&[get(1, 0), get(2, 300)].concat()).expect("the server reads");
    let (number, status, _) = summary(&read_frame(&mut stream).expect("an answer"));
    assert_eq!((number, status), (2, Status::NotExecuted), "the one with the short deadline");
}
