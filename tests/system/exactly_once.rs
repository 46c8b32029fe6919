//! Real processes: a write of a session is executed once, however often and wherever it is sent.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use base::random::SplitMix64;
use client::{Client, Number, Settings};
use protocol::command::Command;
use protocol::format::{Hello, HelloReply};
use protocol::reply::{Fate, Reason, Reply, ReplyBody, Status};
use protocol::request::{Request, RequestHeader};
use protocol::{RequestId, Sequence, SessionId};
use testkit::wait_for;

use crate::harness::raw::{encoded_hello, parsed, read_frame};
use crate::harness::{Cluster, LONG, wait_until};

/// A raw client with no retry logic. It sends exactly the requests that the test gives it.
struct Wire {
    stream: TcpStream,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct OwnedReply {
    request: u64,
    status: Status,
    reason: Reason,
    revision: u64,
    body: OwnedBody,
    leader: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OwnedBody {
    Nothing,
    Number(i64),
    Session(SessionId),
    Fate(Fate),
}

impl Wire {
    /// Connects and completes the HELLO exchange. Returns `None` on failure.
    fn open(address: &str) -> Option<Wire> {
        let mut stream = TcpStream::connect(address).ok()?;
        stream.set_nodelay(true).ok()?;
        stream.set_read_timeout(Some(Duration::from_millis(500))).ok()?;
        stream.write_all(&encoded_hello(Hello::client())).ok()?;
        let answer = read_frame(&mut stream)?;
        matches!(HelloReply::decode(&parsed(&answer)), Ok(HelloReply::Accepted(_))).then_some(Wire { stream })
    }

    fn send(&mut self, request: u64, number: Number, command: Command<'_>) -> Option<()> {
        let Number { session, sequence, .. } = number;
        let request = RequestId(request);
        let header = RequestHeader { request, session, sequence, deadline_ms: 3_000, ..RequestHeader::default() };
        let mut frame = Vec::new();
        Request::Write(command).encode(&header, &mut frame);
        self.stream.write_all(&frame).ok()
    }

    /// Reads the next reply. Returns `None` if the connection is closed or nothing arrives for half a second. The
    /// connection must not be used after that.
    fn next_reply(&mut self) -> Option<OwnedReply> {
        let bytes = read_frame(&mut self.stream)?;
        let frame = parsed(&bytes);
        let reply = Reply::decode(&frame).expect("a reply");
        let body = match reply.body {
            ReplyBody::Number(sum) => OwnedBody::Number(sum),
            ReplyBody::Session(terms) => OwnedBody::Session(terms.id),
            ReplyBody::Fate(fate) => OwnedBody::Fate(fate),
            _ => OwnedBody::Nothing,
        };
        let header = reply.header;
        let leader = reply.leader.map(|leader| leader.address.to_owned());
        let (request, revision) = (header.request.0, header.revision.0);
        Some(OwnedReply { request, status: header.status, reason: header.reason, revision, body, leader })
    }
}

/// Sends the command to each node in turn until it gets a final reply.
fn ask(addresses: &[String], number: Number, command: Command<'_>) -> OwnedReply {
    let mut turn = 0;
    wait_for(LONG, "an answer", || {
        turn += 1;
        let mut wire = Wire::open(&addresses[turn % addresses.len()])?;
        wire.send(1, number, command)?;
        let reply = wire.next_reply()?;
        is_final(&reply).then_some(reply)
    })
}

/// Whether the reply gives the outcome of the request, and not only of this attempt.
fn is_final(reply: &OwnedReply) -> bool {
    !matches!(reply.status, Status::Redirect | Status::NotExecuted | Status::Unknown)
}

fn no_session() -> Number {
    Number { cluster: protocol::ClusterId(0), session: SessionId(0), sequence: Sequence(0) }
}

fn open_session(addresses: &[String]) -> SessionId {
    match ask(addresses, no_session(), Command::OpenSession).body {
        OwnedBody::Session(id) => id,
        other => panic!("no session: {other:?}"),
    }
}

fn addresses(cluster: &Cluster) -> Vec<String> {
    (0..cluster.size).map(|node| cluster.ports.client(node)).collect()
}

/// Increments one key in one session, with one window of requests in flight at a time. About every fifth request is duplicated, to the
/// same node or another.
struct Incrementer {
    addresses: Vec<String>,
    session: SessionId,
    key: &'static [u8],
    /// Connections by node, opened on demand.
    wires: BTreeMap<usize, Wire>,
    leader: usize,
    random: SplitMix64,
    requests: u64,
    copies: u64,
    /// The first answer for each sequence number.
    answers: BTreeMap<u64, (OwnedBody, u64)>,
}

const WINDOW: u64 = 64;

impl Incrementer {
    fn new(cluster: &Cluster, key: &'static [u8], seed: u64) -> Incrementer {
        let addresses = addresses(cluster);
        let session = open_session(&addresses);
        let random = SplitMix64::new(seed);
        let (wires, answers) = (BTreeMap::new(), BTreeMap::new());
        Incrementer { addresses, session, key, wires, leader: 0, random, requests: 0, copies: 0, answers }
    }

    /// Sends `count` increments, and retries each until it is answered.
    fn run(&mut self, count: u64) {
        let first = self.answers.len() as u64 + 1;
        for begin in (first..first + count).step_by(WINDOW as usize) {
            let open: Vec<u64> = (begin..(begin + WINDOW).min(first + count)).collect();
            wait_for(LONG, "every increment of a window is answered", || self.round(&open));
        }
    }

    /// Sends the unanswered requests and reads the replies.
    fn round(&mut self, open: &[u64]) -> Option<()> {
        let missing: Vec<u64> = open.iter().copied().filter(|sequence| !self.answers.contains_key(sequence)).collect();
        let mut expected = 0;
        for sequence in missing {
            expected += u64::from(self.send(self.leader, sequence));
            match self.draw(10) {
                0 => expected += u64::from(self.send(self.leader, sequence)),
                1 => {
                    let elsewhere = self.draw(self.addresses.len() as u64) as usize;
                    self.send(elsewhere, sequence);
                }
                _ => continue,
            }
            self.copies += 1;
        }
        if expected == 0 {
            self.leader = (self.leader + 1) % self.addresses.len();
        }
        self.take(open);
        open.iter().all(|sequence| self.answers.contains_key(sequence)).then_some(())
    }

    fn send(&mut self, node: usize, sequence: u64) -> bool {
        if !self.wires.contains_key(&node) {
            let Some(wire) = Wire::open(&self.addresses[node]) else { return false };
            self.wires.insert(node, wire);
        }
        let wire = self.wires.get_mut(&node).expect("just opened");
        self.requests += 1;
        let number = Number { cluster: protocol::ClusterId(0), session: self.session, sequence: Sequence(sequence) };
        let sent = wire.send(sequence, number, Command::Increment { key: self.key, by: 1 });
        if sent.is_none() {
            self.wires.remove(&node);
        }
        sent.is_some()
    }

    /// Reads until all requests are answered or the connection goes silent.
    fn take(&mut self, open: &[u64]) {
        let node = self.leader;
        while open.iter().any(|sequence| !self.answers.contains_key(sequence)) {
            let Some(reply) = self.wires.get_mut(&node).and_then(Wire::next_reply) else {
                self.wires.remove(&node);
                self.leader = (node + 1) % self.addresses.len();
                return;
            };
            if is_final(&reply) {
                // The reply to a duplicate must equal the first reply.
                let answer = (reply.body, reply.revision);
                assert_eq!(*self.answers.entry(reply.request).or_insert(answer), answer, "sequence {}", reply.request);
                assert!(matches!(reply.status, Status::Ok | Status::Created), "{reply:?}");
            } else if let Some(leader) = reply.leader {
                // Drop the connection with its unread replies, which would be mistaken for new ones if this node became leader.
                self.wires.remove(&node);
                self.leader = self.addresses.iter().position(|address| *address == leader).unwrap_or(node);
                return;
            } else {
                assert!(
                    !matches!(reply.reason, Reason::SessionExpired | Reason::Forgotten | Reason::Never),
                    "{reply:?}"
                );
            }
        }
    }

    fn draw(&mut self, below: u64) -> u64 {
        self.random.draw() % below
    }
}

fn sum_of(cluster: &Cluster, key: &str) -> String {
    cluster.ok(&["get", key])
}

/// Four clients send up to 50,000 increments while leaders are killed. Every fifth request is duplicated, to the same node or another.
#[test]
fn increments_through_copies_and_kills_make_the_exact_sum_t92() {
    const CLIENTS: u64 = 4;
    let each: u64 = testkit::amount(600, 12_500);
    let mut cluster = Cluster::start("increments", 3);
    let clients: Vec<_> = (1..=CLIENTS)
        .map(|seed| {
            let mut client = Incrementer::new(&cluster, b"sum", seed);
            std::thread::spawn(move || {
                client.run(each);
                client
            })
        })
        .collect();
    let mut kills = 0;
    while clients.iter().any(|client| !client.is_finished()) && kills < 8 {
        let before = cluster.applied();
        wait_for(LONG, "progress, or the end", || {
            let finished = clients.iter().all(|client| client.is_finished());
            (finished || cluster.applied() >= before + each / 3).then_some(())
        });
        cluster.restart(cluster.wait_for_leader());
        kills += 1;
    }
    let clients: Vec<Incrementer> = clients.into_iter().map(|client| client.join().expect("it ends")).collect();
    assert_eq!(sum_of(&cluster, "sum"), (CLIENTS * each).to_string());
    let mut sums: Vec<i64> = Vec::new();
    for client in &clients {
        let sum =
            |(body, _): &(OwnedBody, u64)| if let OwnedBody::Number(sum) = body { *sum } else { panic!("{body:?}") };
        sums.extend(client.answers.values().map(sum));
    }
    sums.sort_unstable();
    assert!(sums.into_iter().eq(1..=(CLIENTS * each) as i64), "every sum was answered to one increment");
    let (requests, copies) =
        clients.iter().fold((0, 0), |(requests, copies), client| (requests + client.requests, copies + client.copies));
    println!("{} increments: {requests} requests, {copies} drawn copies, {kills} kills", CLIENTS * each);
    assert!(copies * 100 >= 15 * CLIENTS * each, "{copies} copies");
    cluster.assert_same_state();
}

/// A reply is lost, the leader is killed, and every node is restarted. A duplicate of the request still gets the original answer.
#[test]
fn a_copy_after_a_leader_change_and_a_restart_of_all_gets_the_first_answer_t93() {
    let mut cluster = Cluster::start("copies", 3);
    let addresses = addresses(&cluster);
    let session = open_session(&addresses);
    let number = |sequence| Number { cluster: protocol::ClusterId(0), session, sequence: Sequence(sequence) };
    let add = Command::Increment { key: b"k", by: 5 };
    let first = ask(&addresses, number(1), add);
    let refused = ask(&addresses, number(2), Command::Put { key: b"k", value: b"no" });
    assert_eq!((first.body, refused.status), (OwnedBody::Number(5), Status::Exists));

    let leader = cluster.wait_for_leader();
    cluster.kill(leader);
    let again = ask(&addresses, number(1), add);
    assert_eq!((again.status, again.revision, again.body), (first.status, first.revision, first.body));

    cluster.start_node(leader);
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_for_leader();
    assert!(cluster.cli(&["remove", "k"]).status.success());
    for (sequence, command, reply) in [(1, add, &first), (2, Command::Put { key: b"k", value: b"no" }, &refused)] {
        let again = ask(&addresses, number(sequence), command);
        assert_eq!((again.status, again.revision, again.body), (reply.status, reply.revision, reply.body));
    }
    assert_eq!(cluster.cli(&["get", "k"]).status.code(), Some(3), "nothing was executed again");
}

/// A request that is sent repeatedly to every node is executed once. Each duplicate gets a redirect or the first answer, and no
/// further entries are proposed afterwards.
#[test]
fn a_request_sent_repeatedly_to_every_node_is_executed_once_t94() {
    let cluster = Cluster::start("circles", 3);
    let addresses = addresses(&cluster);
    let session = open_session(&addresses);
    let number = Number { cluster: protocol::ClusterId(0), session, sequence: Sequence(1) };
    let mut answers = Vec::new();
    for address in addresses.iter().cycle().take(30) {
        let mut wire = Wire::open(address).expect("it runs");
        for request in 1..=10 {
            wire.send(request, number, Command::Increment { key: b"once", by: 1 }).expect("it is taken");
        }
        let replies: Vec<OwnedReply> = (0..10).map(|_| wire.next_reply().expect("each copy is answered")).collect();
        answers.extend(replies.into_iter().filter(is_final).map(|reply| (reply.status, reply.revision, reply.body)));
    }
    assert!(answers.len() >= 100, "the leader's ten copies, ten times");
    assert!(answers.iter().all(|answer| *answer == answers[0] && answer.2 == OwnedBody::Number(1)), "{answers:?}");
    assert_eq!(sum_of(&cluster, "once"), "1");
    let commit = |cluster: &Cluster| cluster.status().iter().filter_map(|node| node["commit_index"].as_u64()).max();
    cluster.wait_caught_up();
    let before = commit(&cluster);
    // Each of these reads needs a heartbeat round or the read lease.
    (0..3).for_each(|_| cluster.wait_caught_up());
    assert_eq!(commit(&cluster), before, "nothing is proposed by itself");
}

#[test]
fn outcome_reports_a_requests_result_and_never_is_final_c24() {
    let cluster = Cluster::start("outcome", 3);
    let addresses = addresses(&cluster);
    let session = open_session(&addresses);
    let number = |sequence| Number { cluster: protocol::ClusterId(0), session, sequence: Sequence(sequence) };
    let add = Command::Increment { key: b"k", by: 7 };
    ask(&addresses, number(1), add);
    let outcome = |sequence: u64| {
        let output = cluster.cli(&["-o", "json", "outcome", &format!("{session}/{sequence}")]);
        let object: serde_json::Value = serde_json::from_slice(&output.stdout).expect("one object");
        (object["outcome"].as_str().expect("a word").to_owned(), object["sum"].as_i64(), output.status.code())
    };
    assert_eq!(outcome(1), ("applied".to_owned(), Some(7), Some(0)));
    assert_eq!(outcome(2), ("never".to_owned(), None, Some(5)));
    // A delayed duplicate arrives after the query.
    let late = wait_for(LONG, "an answer of the leader", || {
        let reply = addresses.iter().find_map(|address| {
            let mut wire = Wire::open(address)?;
            wire.send(1, number(2), add)?;
            wire.next_reply().filter(|reply| reply.status != Status::Redirect)
        })?;
        Some((reply.status, reply.reason))
    });
    assert_eq!(late, (Status::NotExecuted, Reason::Never));
    assert_eq!(sum_of(&cluster, "k"), "7");
    let gone = cluster.cli(&["outcome", "999999/1"]);
    assert_eq!(gone.status.code(), Some(6), "{}", String::from_utf8_lossy(&gone.stdout));
}

#[test]
fn a_write_of_the_command_line_is_one_entry_c53() {
    let cluster = Cluster::start("one-entry", 1);
    let revision = |words: &[&str]| cluster.json(words)["revision"].as_u64().expect("a revision");
    let writes: [&[&str]; 4] =
        [&["put", "k", "1"], &["update", "k", "2", "--ttl", "1h"], &["increment", "k"], &["remove", "k"]];
    // The first write raises the feature level, and a one-second sync causes an election. Both add entries.
    wait_until(LONG, "four writes have four revisions in a row", || {
        writes.map(revision).windows(2).all(|pair| pair[1] == pair[0] + 1)
    });
}

#[test]
fn a_single_write_is_executed_once_across_a_snapshot_and_a_restart_c53() {
    let mut cluster = Cluster::start("single", 3);
    let addresses = addresses(&cluster);
    let session = wait_for(LONG, "an offer", || match ask(&addresses, no_session(), Command::OfferSession).body {
        OwnedBody::Session(id) if id.is_single() => Some(id),
        _ => None,
    });
    let (number, add) = (
        Number { cluster: protocol::ClusterId(0), session, sequence: Sequence(u64::MAX) },
        Command::Increment { key: b"k", by: 7 },
    );
    let first = ask(&addresses, number, add);
    cluster.wait_caught_up();
    for node in ["0", "1", "2"] {
        assert!(cluster.cli(&["snapshot", "take", "--node", node]).status.success());
    }
    cluster.kill_all();
    cluster.start_all();
    assert_eq!(ask(&addresses, number, add), first);
    assert_eq!(sum_of(&cluster, "k"), "7");
    let outcome = |sequence: u64| cluster.cli(&["outcome", &format!("{session}/{sequence}")]).status.code();
    assert_eq!((outcome(u64::MAX), outcome(5)), (Some(0), Some(5)));
}

#[test]
fn cas_increment_and_batch_work_and_explain_refusals() {
    let cluster = Cluster::start("verbs", 1);
    let run = |words: &[&str]| {
        let output = cluster.cli(words);
        (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).trim().to_owned())
    };
    assert_eq!(run(&["cas", "lock", "0", "me"]).0, Some(0));
    let (code, said) = run(&["cas", "lock", "0", "you"]);
    assert_eq!(code, Some(4));
    assert!(said.contains("error[REVISION_MISMATCH]: the key `lock` is at revision"), "{said}");
    assert_eq!(run(&["increment", "hits"]), (Some(0), "1".to_owned()));
    assert_eq!(run(&["increment", "hits", "-3"]), (Some(0), "-2".to_owned()));
    let (code, said) = run(&["increment", "lock"]);
    assert!(code == Some(4) && said.contains("error[NOT_A_NUMBER]"), "{said}");
    let file = cluster.dir.join("batch.jsonl");
    let batch = |lines: &str| {
        std::fs::write(&file, lines).expect("a file");
        run(&["batch", &file.display().to_string()])
    };
    let good = "{\"op\":\"increment\",\"key\":\"hits\",\"by\":2}\n{\"op\":\"remove\",\"key\":\"lock\"}\n";
    let (code, said) = batch(good);
    assert!(code == Some(0) && said.starts_with("applied 2 operations (revision "), "{said}");
    let (code, said) = batch(good);
    assert_eq!(code, Some(3), "{said}");
    assert!(said.contains("nothing was applied: line 2: there is no key `lock`"), "{said}");
    assert_eq!(sum_of(&cluster, "hits"), "0");
}

/// The library assigns sequence numbers itself. Four threads increment while leaders are killed, and the sum is exact.
#[test]
fn the_librarys_increments_through_kills_are_exact_and_none_is_unknown_c24() {
    let mut cluster = Cluster::start("library", 3);
    let endpoints = addresses(&cluster);
    let killer = Arc::new(());
    let threads: Vec<_> = (0..4)
        .map(|seed| {
            let settings = Settings { timeout: LONG, seed, ..Settings::new(endpoints.clone()) };
            // The clients go on until after the last kill, or until the test has failed.
            let killer = Arc::downgrade(&killer);
            std::thread::spawn(move || {
                let mut client = Client::new(settings).expect("a client");
                let mut increments = 0_u64;
                while killer.strong_count() > 0 {
                    client.increment(b"library", 1).expect("it is executed, once");
                    increments += 1;
                }
                increments
            })
        })
        .collect();
    for _ in 0..testkit::amount(2, 8) {
        let before = cluster.applied();
        wait_until(LONG, "some increments", || cluster.applied() >= before + testkit::amount(50, 200));
        cluster.restart(cluster.wait_for_leader());
    }
    drop(killer);
    let sum: u64 = threads.into_iter().map(|thread| thread.join().expect("every increment is answered")).sum();
    assert_eq!(sum_of(&cluster, "library"), sum.to_string());
}
