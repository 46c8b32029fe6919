//! Tests of the client over real sockets, against scripted nodes.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "real sockets and threads")]

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::num::NonZeroU64;
use std::time::Duration;

use protocol::command::Command;
use protocol::format::{Hello, HelloReply};
use protocol::frame;
use protocol::reply::{
    Effect, Item, LeaderHint, MemberStatus, NodeStatus, Page, Reason, Reply, ReplyBody, ReplyHeader, SessionTerms,
    Status, Versioned,
};
use protocol::request::{Incoming, Request, ViewId};
use protocol::{ClusterId, Index, NodeId, RequestId, SessionId};
use raftkv_client::internal::ScanOptions;
use raftkv_client::{Cause, Client, Settings};

/// Starts a node that replies to each request with `answer` and stops for good when that returns `None`. Returns the node's address.
fn node(answer: impl Fn(&Incoming<'_>) -> Option<Reply<'static>> + Send + 'static) -> String {
    node_of(ClusterId(1), answer)
}

fn node_of(cluster: ClusterId, answer: impl Fn(&Incoming<'_>) -> Option<Reply<'static>> + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("it has one").to_string();
    std::thread::spawn(move || {
        while let Ok((stream, _)) = listener.accept() {
            if serve(stream, cluster, &answer).is_none() {
                return;
            }
        }
    });
    address
}

/// Serves one connection until the client closes it. Returns `None` if the node should stop.
fn serve(
    mut stream: TcpStream,
    cluster: ClusterId,
    answer: &impl Fn(&Incoming<'_>) -> Option<Reply<'static>>,
) -> Option<()> {
    let (mut input, mut chunk) = (Vec::new(), vec![0; 64 * 1024]);
    let mut is_known = false;
    loop {
        match stream.read(&mut chunk) {
            Ok(0) | Err(_) => return Some(()),
            Ok(bytes) => input.extend_from_slice(&chunk[..bytes]),
        }
        let (mut out, mut taken) = (Vec::new(), 0);
        while let Some((frame, bytes)) = frame::split(&input[taken..], 1 << 20).expect("frames") {
            taken += bytes;
            if is_known {
                let incoming = Request::decode(&frame).expect("a request");
                let mut reply = answer(&incoming)?;
                reply.header.request = incoming.header.request;
                reply.encode(&mut out);
            } else {
                HelloReply::Accepted(Hello { cluster, ..Hello::client() }).encode(&mut out);
                is_known = true;
            }
        }
        input.drain(..taken);
        stream.write_all(&out).ok()?;
    }
}

fn reply(status: Status, reason: Reason, body: ReplyBody<'static>) -> Reply<'static> {
    let header = ReplyHeader { status, reason, effect: Effect::None, revision: Index(7), request: RequestId(0) };
    Reply { header, leader: None, body, trailer: &[] }
}

/// Replies as a leader that executes every request.
fn execute(incoming: &Incoming<'_>) -> Reply<'static> {
    let terms = SessionTerms { id: SessionId(40), ttl_ms: 300_000, window: 256 };
    match incoming.request {
        Request::Write(Command::OpenSession) => reply(Status::Created, Reason::None, ReplyBody::Session(terms)),
        _ => reply(Status::Created, Reason::None, ReplyBody::Empty),
    }
}

fn redirect(address: &'static str) -> Reply<'static> {
    let redirect = reply(Status::Redirect, Reason::NotLeader, ReplyBody::Empty);
    Reply { leader: Some(LeaderHint { node: NodeId(1), address }), ..redirect }
}

/// Starts a node that acts as the leader.
fn leader() -> String {
    node(|incoming| Some(execute(incoming)))
}

/// Starts a node that redirects to `leader`.
fn follower(leader: &str) -> String {
    let address: &'static str = leader.to_owned().leak();
    node(move |_| Some(redirect(address)))
}

/// Returns an address with no listener. An open connection reserves the port, so that other tests cannot listen on it.
fn nobody() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let holder = std::net::TcpStream::connect(listener.local_addr().expect("it has one")).expect("it listens");
    let address = holder.local_addr().expect("it has one").to_string();
    std::mem::forget((listener, holder));
    address
}

fn client(endpoints: Vec<String>, timeout_ms: u64) -> Client {
    let timeout = Duration::from_millis(timeout_ms);
    Client::new(Settings { timeout, ..Settings::new(endpoints) }).expect("a client")
}

/// This test does not check how quickly the leader is found. The state machine's tests do that, in virtual time.
#[test]
fn a_leader_that_is_named_by_an_address_of_another_network_is_found_among_the_endpoints() {
    // An address with no listener, and a name that does not resolve.
    for inside in [nobody(), "node-1.invalid:7400".to_owned()] {
        let (follower, leader) = (follower(&inside), leader());
        let mut client = client(vec![follower, leader.clone()], 5000);
        for _ in 0..2 {
            client.put(b"k", b"v").expect("the leader is among the endpoints");
            let answered = client.pipeline().last_answered();
            assert_eq!(client.pipeline().address(answered), leader);
        }
    }
}

#[test]
fn a_refusal_that_an_earlier_attempt_may_have_caused_has_an_unknown_effect() {
    let refusing = node(|_| Some(reply(Status::Exists, Reason::None, ReplyBody::Empty)));
    for (first, effect) in [(node(|_| None), Effect::Unknown), (follower(&refusing), Effect::None)] {
        let mut client = client(vec![first, refusing.clone()], 5000);
        let error = client.open_named_lease(NonZeroU64::MIN, Duration::from_secs(60)).expect_err("it is refused");
        assert_eq!((error.status, error.effect, error.attempts), (Status::Exists, effect, 2));
    }
}

/// Through a tunnel, 127.0.0.1:7400 may be a node of another cluster, and writes sent there would be lost.
#[test]
fn a_redirect_does_not_lead_to_another_cluster() {
    let foreign_node = node_of(ClusterId(2), |_| panic!("nothing is to arrive"));
    let error = client(vec![follower(&foreign_node)], 400).put(b"k", b"v").expect_err("the leader is not to be found");
    assert_eq!((error.status, error.effect), (Status::NotExecuted, Effect::None), "{error}");
    assert_eq!(error.leader, Some(foreign_node));
}

/// Addresses from a status reply were not given by the caller, so they must not lead the client to another cluster.
#[test]
fn a_status_makes_no_endpoint_of_another_cluster_s_node() {
    let status = |cluster, id, members| {
        let status = NodeStatus { cluster: ClusterId(cluster), id: NodeId(id), members, ..NodeStatus::default() };
        reply(Status::Ok, Reason::None, ReplyBody::Status(Box::new(status)))
    };
    let foreign_node = node_of(ClusterId(2), move |incoming| {
        Some(match incoming.request {
            Request::Status => status(2, 1, Vec::new()),
            _ => execute(incoming),
        })
    });
    let address: &'static str = foreign_node.leak();
    let follower = node_of(ClusterId(1), move |incoming| {
        let other = MemberStatus { id: NodeId(1), client_address: address.to_owned(), ..MemberStatus::default() };
        Some(match incoming.request {
            Request::Status => status(1, 0, vec![other]),
            _ => redirect(address),
        })
    });
    let mut client = client(vec![follower], 400);
    let reports = client.status_all();
    let causes: Vec<_> = reports.iter().map(|report| report.status.as_ref().err().map(|error| error.cause)).collect();
    assert_eq!(causes, [None, Some(Cause::Unreachable)], "{reports:?}");
    let error = client.put(b"k", b"v").expect_err("the leader is not to be found");
    assert_eq!((error.status, error.effect), (Status::NotExecuted, Effect::None), "{error}");
}

/// On many machines `localhost` resolves to ::1 first, while a server may listen only on 127.0.0.1.
#[test]
fn every_address_of_a_name_is_tried_before_a_node_counts_as_unreachable() {
    let port = leader().rsplit_once(':').expect("a port").1.to_owned();
    let mut client = client(vec![format!("localhost:{port}")], 5000);
    let reports = client.status_all();
    assert!(reports[0].status.is_ok(), "{reports:?}");
}

#[test]
fn an_oversized_request_is_refused_and_not_sent() {
    let address = node(|_| panic!("nothing is to arrive"));
    let mut client = client(vec![address], 5000);
    let (long, longer) = (vec![b'x'; 9 << 20], vec![b'x'; 17 << 20]);
    let refused = [
        client.put(b"k", &longer).expect_err("too long"),
        client.get(&longer).expect_err("too long"),
        client.count(&ScanOptions { from: long.clone(), to: long, ..ScanOptions::default() }).expect_err("too long"),
    ];
    for error in refused {
        let expected = (Status::TooLarge, Effect::None, Cause::TooLong);
        assert_eq!((error.status, error.effect, error.cause), expected, "{error}");
        assert!(error.to_string().ends_with("no node accepts more than 16777216; it was not sent"), "{error}");
    }
    assert_eq!(client.pipeline().pending(), 0);
}

#[test]
fn a_nodes_reason_outlives_the_search_for_another_node() {
    // Opening the session is refused because there is no leader. The other nodes are down.
    let leaderless = node(|_| Some(reply(Status::NotExecuted, Reason::NoLeader, ReplyBody::Empty)));
    for endpoints in [vec![leaderless.clone(), nobody(), nobody()], vec![nobody(), leaderless.clone(), nobody()]] {
        let error = client(endpoints, 400).put(b"k", b"v").expect_err("no leader");
        assert_eq!((error.reason, error.effect), (Reason::NoLeader, Effect::None), "{error}");
        assert_ne!(error.cause, Cause::Unreachable, "{error}");
        assert_eq!(error.endpoint.as_ref(), Some(&leaderless), "{error}");
    }
}

#[test]
fn a_read_s_node_is_asked_to_answer_before_the_client_gives_up() {
    // A node without a leader holds a read until the deadline and then reports why it could not answer.
    let (sender, receiver) = std::sync::mpsc::channel();
    let address = node(move |incoming| {
        sender.send(incoming.header.deadline_ms).expect("the test listens");
        Some(reply(Status::NotFound, Reason::None, ReplyBody::Empty))
    });
    let mut client = client(vec![address], 8_000);
    client.get(b"k").expect("an answer: there is none");
    client.get_at(b"k", Index(1)).expect_err("the node refuses");
    for deadline_ms in receiver.iter().take(2) {
        assert!((1..=7_950).contains(&deadline_ms), "{deadline_ms} of 8000");
    }
}

#[test]
fn a_scan_whose_node_goes_away_has_lost_its_view() {
    let address = node(|incoming| match incoming.request {
        Request::Scan(scan) if scan.view.is_none() => {
            let versioned = Versioned { value: b"v", revision: Index(1), create_revision: Index(1), version: 1 };
            let page = Page {
                view: Some(ViewId { boot: 1, revision: Index(7), serial: 1 }),
                count: 1,
                items: vec![Item { key: b"a", versioned }],
                resume: b"b",
            };
            Some(reply(Status::Ok, Reason::None, ReplyBody::Page(page)))
        }
        _ => None,
    });
    let mut client = client(vec![address.clone(), nobody()], 5000);
    let mut scan = client.scan(ScanOptions::default()).expect("a scan");
    assert_eq!(scan.next().expect("a key").expect("the first page").key, b"a");
    let error = scan.next().expect("not all").expect_err("its node is gone");
    assert_eq!((error.cause, error.effect, error.endpoint), (Cause::ViewLost, Effect::None, Some(address)));
    assert!(scan.next().is_none());
}
