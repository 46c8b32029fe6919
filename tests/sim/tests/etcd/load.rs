//! The etcd port under many calls at once.

use base::account::Share;
use base::time::Span;
use front::Protocol;
use protocol::command::{Command, Operation};
use protocol::transaction::{Step, TransactionBuilder};
use support::cluster::{MemoryCluster, Socket};
use support::grpc::Message;

use super::connection::{Connection, Received};
use super::script::Player;
use super::servers::{Raftkv, Server};

const PUT: &str = "/etcdserverpb.KV/Put";

fn statuses(received: Vec<(u32, Received)>) -> Vec<(u8, String)> {
    let status = |(_, received)| match received {
        Received::Status(code, text) => Some((code, text)),
        Received::Message(_) => None,
    };
    received.into_iter().filter_map(status).collect()
}

fn put_large(connection: &mut Connection, count: usize) {
    for _ in 0..count {
        connection.call(PUT, &Message::default().with_bytes(1, "key").with_bytes(2, vec![0; 1_000_000]));
    }
}

#[test]
fn large_requests_beyond_the_budget_wait_their_turn_c90() {
    let (mut server, mut connection) = (Raftkv::new(), Connection::new());
    let socket = server.connect();
    put_large(&mut connection, 48);
    assert_eq!(statuses(connection.exchange(&mut server, socket)), vec![(0, String::new()); 48]);
}

/// The nodes of these tests have the clients' account of a node with 256 MiB.
#[test]
fn a_sorted_range_takes_only_a_share_of_the_memory_c94() {
    let mut client = Player::new(Raftkv::new());
    for number in 0..16 {
        client
            .server
            .cluster
            .execute(&Command::Update { key: &[b'k', b'a' + number], value: &vec![number; 1_000_000] });
    }
    let sorted = "KV/Range key=\"k\" range_end=\"l\" keys_only=true sort_order=DESCEND sort_target=VALUE";
    let refusal = client.play(sorted).concat();
    assert!(refusal.contains("too many keys to sort"), "{refusal}");
    let page = client.play(&format!("{sorted} limit=1")).concat();
    assert!(page.contains("kp"), "{page}");
}

/// A node with 16 values of 1 MB, and a connection that is about to send 40 sorts of them.
fn with_sorts(limit: u64) -> (Raftkv, Connection) {
    let mut server = Raftkv::at(0, MemoryCluster::new(1));
    for number in 0..16 {
        server.cluster.execute(&Command::Update { key: &[b'k', number], value: &vec![number; 1_000_000] });
    }
    let range = Message::default().with_bytes(1, "k").with_bytes(2, "l").with_number(3, limit);
    let keys_by_value = range.with_number(5, 2).with_number(6, 4).with_number(8, 1);
    let mut connection = Connection::new();
    for _ in 0..40 {
        connection.call("/etcdserverpb.KV/Range", &keys_by_value);
    }
    (server, connection)
}

/// Without a limit, each sort fails for its size.
#[test]
fn sorts_take_turns_even_if_they_fail_or_have_few_keys_c26() {
    for limit in [0, 1] {
        let (Raftkv { mut cluster, .. }, mut connection) = with_sorts(limit);
        let socket = cluster.connect(0, Protocol::Etcd);
        cluster.send(socket, &connection.take_output());
        let mut ended = Vec::new();
        for _ in 0..1_000 {
            cluster.run_once();
            let mut received = Vec::new();
            connection.take_input(&cluster.receive(socket), &mut received);
            assert!(received.len() <= 4, "limit {limit}: {} replies in one iteration", received.len());
            ended.extend(statuses(received));
            cluster.now += Span::millis(1);
        }
        assert_eq!(ended.len(), 40, "limit {limit}");
        assert!(ended.iter().all(|(code, _)| (*code == 0) == (limit > 0)), "{ended:?}");
    }
}

#[test]
fn sorts_that_wait_for_memory_let_their_thread_sleep_c26() {
    let (Raftkv { mut cluster, .. }, mut connection) = with_sorts(1);
    let socket = cluster.connect(0, Protocol::Etcd);
    let ledger = &mut cluster.nodes[0].front.service_mut().ledger;
    let mut taken = 0;
    ledger.count(Share::Replies, &mut taken, ledger.free(Share::Replies) - 500_000);
    cluster.send(socket, &connection.take_output());
    assert!((0..100).any(|_| !cluster.run_once()));

    cluster.nodes[0].front.service_mut().ledger.count(Share::Replies, &mut taken, 0);
    cluster.pass(Span::secs(1));
    let mut received = Vec::new();
    connection.take_input(&cluster.receive(socket), &mut received);
    assert_eq!(statuses(received), vec![(0, String::new()); 40]);
}

#[test]
fn a_sender_that_stalls_on_its_reservation_makes_way_c90() {
    let mut server = Raftkv::new();
    let [(frozen, mut frozen_calls), (socket, mut calls)] = [(); 2].map(|()| (server.connect(), Connection::new()));
    frozen_calls.exchange(&mut server, frozen);
    put_large(&mut frozen_calls, 6);
    let mut input = server.exchange(frozen, &frozen_calls.take_output());

    put_large(&mut calls, 1);
    calls.call(PUT, &Message::default().with_bytes(1, "small"));
    assert_eq!(statuses(calls.exchange(&mut server, socket)).len(), 1, "only the small request passes");
    server.wait(6);
    assert_eq!(statuses(calls.exchange(&mut server, socket)), [(0, String::new())]);

    let mut received = Vec::new();
    input.extend(server.exchange(frozen, &[]));
    frozen_calls.take_input(&input, &mut received);
    let ending = "it was not executed: send faster, or raise client-bytes";
    assert!(statuses(received).first().is_some_and(|(_, text)| text.ends_with(ending)));
}

#[test]
fn a_call_above_the_limit_of_streams_is_refused_with_that_limit_c90() {
    let (mut server, mut connection) = (Raftkv::new(), Connection::new());
    let socket = server.connect();
    server.cluster.nodes[0].replica.published().clients.set_limit(1 << 30);
    for _ in 0..16_385 {
        connection.open("/etcdserverpb.Watch/Watch", None);
    }
    let refusals = statuses(connection.exchange(&mut server, socket));
    assert!(matches!(&refusals[..], [(8, text)] if text.contains("16384 open calls")), "{refusals:?}");
}

#[test]
fn a_burst_of_logins_shares_one_token_once_half_of_the_places_are_taken_c92() {
    let mut client = Player::new(Raftkv::new());
    client.play("user app read,write app/");
    client.play("restrict");
    let login = "Auth/Authenticate name=\"app\" password=\"app\"";
    for _ in 0..kv::limits::TOKENS_PER_USER_MAX / 2 {
        client.play(login);
    }
    let before = client.server.cluster.nodes[0].replica.store().applied();
    let replies = client.play(&[login; 3].join(" & "));
    assert_eq!(replies, ["@1 token=*"; 3]);
    assert_eq!(client.server.cluster.nodes[0].replica.store().applied(), before.next());
}

#[test]
fn only_a_connection_without_a_login_is_closed_and_it_is_told_why_c62() {
    let mut client = Player::new(Raftkv::new());
    let anonymous = client.server.connect();
    let mut connection = Connection::new();
    connection.call("/etcdserverpb.KV/Range", &Message::default().with_bytes(1, "key"));
    client.server.exchange(anonymous, &connection.take_output());
    client.play("user app read,write app/");
    client.play("restrict");
    client.play("Auth/Authenticate name=\"app\" password=\"app\"");
    client.play("wait 9");
    assert_eq!(client.play("(app) KV/Put key=\"app/key\""), ["@2"]);
    let goodbye = client.server.exchange(anonymous, &[]);
    assert!(goodbye.ends_with(b"needs a login, and the connection has had none"), "{}", goodbye.escape_ascii());
}

#[test]
fn json_of_any_shape_is_refused_with_its_cause_c90() {
    let mut cluster = MemoryCluster::new(1);
    cluster.nodes[0].replica.published().clients.set_limit(1 << 30);
    let operations = format!(r#"{{"success":[{}]}}"#, [r#"{"request_put":{"key":"YQ=="}}"#; 88_000].join(","));
    let nested = format!("{}{{}}{}", r#"{"success":[{"request_txn":"#.repeat(500), "}]}".repeat(500));
    for (body, cause) in [(operations, "too many operations"), (nested, "nested more than 64 messages deep")] {
        let socket = cluster.connect(0, Protocol::Etcd);
        let request = format!("POST /v3/kv/txn HTTP/1.1\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        cluster.send(socket, request.as_bytes());
        cluster.pass(Span::millis(100));
        let response = String::from_utf8(cluster.receive(socket)).expect("text");
        assert!(response.starts_with("HTTP/1.1 400") && response.contains(cause), "{response}");
    }
}

/// The line break after the body stays unread during the response, and the end of the input is behind it.
#[test]
fn an_open_ended_call_ends_with_a_client_that_has_sent_more_c181() {
    let mut cluster = MemoryCluster::new(1);
    let post = |cluster: &mut MemoryCluster, path: &str, body: &str| {
        let socket = cluster.connect(0, Protocol::Etcd);
        let request = format!("POST /v3/{path} HTTP/1.1\r\nContent-Length: {}\r\n\r\n{body}\r\n", body.len());
        cluster.send(socket, request.as_bytes());
        cluster.pass(Span::millis(200));
        socket
    };
    post(&mut cluster, "lease/grant", r#"{"TTL":600,"ID":1}"#);
    post(&mut cluster, "lease/grant", r#"{"TTL":600,"ID":2}"#);
    post(&mut cluster, "lock/lock", r#"{"name":"YQ==","lease":1}"#);
    let calls = [
        ("watch", r#"{"create_request":{"key":"Yg=="}}"#),
        ("election/observe", r#"{"name":"Yg=="}"#),
        ("lock/lock", r#"{"name":"YQ==","lease":2}"#),
    ];
    for (path, body) in calls {
        let socket = post(&mut cluster, path, body);
        assert!(!cluster.socket(socket).is_closed, "{path}");
        cluster.socket(socket).is_shut_down = true;
        cluster.notify(socket, true);
        cluster.pass(Span::secs(27));
        assert!(cluster.socket(socket).is_closed, "{path}");
    }
}

#[test]
fn a_watch_that_keeps_up_gets_one_revision_in_each_reply_c91() {
    let mut client = Player::new(Raftkv::new());
    client.play("w: Watch/Watch create{key=\"a\"}");
    let replies = client.play(&["KV/Put key=\"a\""; 3].join(" & "));
    let events: Vec<usize> = replies.iter().map(|reply| reply.matches("events{").count()).collect();
    assert_eq!(events, [1, 1, 1, 0, 0, 0]);
}

#[test]
fn events_and_other_scans_do_not_wait_for_the_counts_of_another_connection_c26() {
    put_beside_counts(b"");
}

#[test]
fn an_event_that_is_larger_than_a_piece_does_not_wait_for_counts_c26() {
    put_beside_counts(&[7; front::etcd::limits::PIECE_BYTES + 1]);
}

const WATCHES: usize = 60;

/// One transaction gives each watch two events, and removes 1,200 other keys, either between them or before. Returns the
/// number of the watches' replies in each iteration.
fn replies_to_a_large_revision(is_between: bool) -> Vec<usize> {
    let (mut server, mut calls) = (Raftkv::new(), Connection::new());
    let keys: Vec<String> = (0..1_200).map(|number| format!("k/{number:04}")).collect();
    let mut builder = TransactionBuilder::default();
    assert!(keys.iter().all(|key| builder.then(Step::change(Operation::Update { key: key.as_bytes(), value: b"" }))));
    let cluster = &mut server.cluster;
    cluster.execute(&Command::Transaction(builder.transaction()));
    let socket = cluster.connect(0, Protocol::Etcd);
    let stream = calls.open("/etcdserverpb.Watch/Watch", None);
    let new = Message::default;
    for watch in 0..WATCHES {
        calls.send(
            stream,
            &new().with_bytes(1, new().with_bytes(1, format!("{watch}/")).with_bytes(2, format!("{watch}0"))),
        );
    }
    cluster.send(socket, &calls.take_output());
    cluster.pass(Span::millis(10));
    calls.take_input(&cluster.receive(socket), &mut Vec::new());

    let puts =
        |name| (0..WATCHES).map(move |watch| new().with_bytes(2, new().with_bytes(1, format!("{watch}/{name}"))));
    let mut operations = Vec::from_iter(puts("a").chain(puts("b")));
    let removal = new().with_bytes(3, new().with_bytes(1, "k/").with_bytes(2, "k0"));
    operations.insert(if is_between { WATCHES } else { 0 }, removal);
    calls.call("/etcdserverpb.KV/Txn", &operations.into_iter().fold(new(), |all, one| all.with_bytes(2, one)));
    cluster.send(socket, &calls.take_output());
    let replies_of_iteration = |_| {
        cluster.run(0);
        let mut received = Vec::new();
        calls.take_input(&cluster.receive(socket), &mut received);
        let replies = Vec::from_iter(received.iter().filter(|(id, _)| *id == stream));
        assert!(
            replies.iter().all(|(_, reply)| matches!(reply, Received::Message(reply) if reply.all(11).count() == 2))
        );
        replies.len()
    };
    let replies: Vec<usize> = (0..40).map(replies_of_iteration).collect();
    assert_eq!(replies.iter().sum::<usize>(), WATCHES);
    replies
}

#[test]
fn watches_that_each_search_a_large_revision_take_turns_with_other_work_c26() {
    let replies = replies_to_a_large_revision(true);
    assert!(replies.iter().all(|replies| *replies < WATCHES / 2), "{replies:?}");
}

#[test]
fn a_watch_searches_only_its_part_of_a_large_revision_c88() {
    let replies = replies_to_a_large_revision(false);
    assert!(replies.contains(&WATCHES), "{replies:?}");
}

/// The put's event carries `previous`, the value that the put replaces.
fn put_beside_counts(previous: &[u8]) {
    let mut client = Player::new(Raftkv::new());
    client.server.cluster.execute(&Command::Update { key: b"w", value: previous });
    for batch in 0..10_u32 {
        let mut builder = TransactionBuilder::default();
        let keys: Vec<String> = (0..4_000).map(|number| format!("k/{batch}/{number}")).collect();
        assert!(
            keys.iter().all(|key| builder.then(Step::change(Operation::Update { key: key.as_bytes(), value: b"" })))
        );
        client.server.cluster.execute(&Command::Transaction(builder.transaction()));
    }
    let [counter, other] = [(); 2].map(|()| client.server.cluster.connect(0, Protocol::Etcd));
    let [mut counts, mut calls] = [(); 2].map(|()| Connection::new());
    let range = |from: &str| Message::default().with_bytes(1, from).with_bytes(2, "k0").with_number(9, 1);
    let create = Message::default().with_bytes(1, "w").with_number(6, 1);
    calls.call("/etcdserverpb.Watch/Watch", &Message::default().with_bytes(1, create));
    let cluster = &mut client.server.cluster;
    cluster.send(other, &calls.take_output());
    cluster.pass(Span::millis(10));
    calls.take_input(&cluster.receive(other), &mut Vec::new());

    (0..20).for_each(|_| counts.call("/etcdserverpb.KV/Range", &range("k/")));
    calls.call(PUT, &Message::default().with_bytes(1, "w"));
    calls.call("/etcdserverpb.KV/Range", &range("k/9"));
    cluster.send(counter, &counts.take_output());
    cluster.send(other, &calls.take_output());
    (0..10).for_each(|_| _ = cluster.run(0));
    let mut received = Vec::new();
    calls.take_input(&cluster.receive(other), &mut received);
    let replies = received.iter().filter(|(_, received)| matches!(received, Received::Message(_)));
    assert_eq!(replies.count(), 3, "the put, its event and the short count take a few iterations");
}

/// Sends what is due, and returns all that arrives within a second.
fn exchange(cluster: &mut MemoryCluster, socket: Socket, calls: &mut Connection) -> Vec<(u32, Received)> {
    let mut received = Vec::new();
    for _ in 0..100 {
        cluster.send(socket, &calls.take_output());
        cluster.pass(Span::millis(10));
        calls.take_input(&cluster.receive(socket), &mut received);
    }
    received
}

/// A `TxnRequest` with these operations.
fn branch(operations: impl Iterator<Item = Message>) -> Message {
    operations.fold(Message::default(), |all, one| all.with_bytes(2, one))
}

#[test]
fn counts_between_scattered_puts_need_no_memory_for_each_put_c91() {
    const PUTS: u64 = 900;
    let (mut cluster, mut calls, new) = (MemoryCluster::new(1), Connection::new(), Message::default);
    cluster.nodes[0].replica.published().clients.set_limit(16 << 20);
    let put = |number: u64| new().with_bytes(2, new().with_bytes(1, format!("k{:03}", number * 7_919 % PUTS)));
    let count = || new().with_bytes(1, new().with_bytes(1, "k").with_bytes(2, "l").with_number(9, 1));
    let pairs = |list: u64| (30 * list..30 * (list + 1)).flat_map(|number| [put(number), count()]);
    let socket = cluster.connect(0, Protocol::Etcd);
    calls.call("/etcdserverpb.KV/Txn", &branch((0..PUTS / 30).map(|list| new().with_bytes(4, branch(pairs(list))))));
    let reply = match exchange(&mut cluster, socket, &mut calls).remove(0) {
        (_, Received::Message(reply)) => reply,
        (_, Received::Status(_, text)) => panic!("{text}"),
    };
    let operations = reply.all(3).flat_map(|list| Vec::from_iter(list.nested(4).all(3)));
    let counts = operations.skip(1).step_by(2).map(|operation| operation.nested(1).number(4));
    assert_eq!(Vec::from_iter(counts), Vec::from_iter(1..=PUTS));
}

#[test]
fn watches_of_any_ranges_are_limited_only_by_memory_c47() {
    let (mut cluster, mut calls, new) = (MemoryCluster::new(1), Connection::new(), Message::default);
    let socket = cluster.connect(0, Protocol::Etcd);
    let stream = calls.open("/etcdserverpb.Watch/Watch", None);
    for number in 0..2_000 {
        let range = new().with_bytes(1, format!("{number:04}")).with_bytes(2, format!("{:04}", number + 3));
        calls.send(stream, &new().with_bytes(1, range));
    }
    assert_eq!(exchange(&mut cluster, socket, &mut calls).len(), 2_000);
    cluster.execute(&Command::Update { key: b"1500", value: b"" });
    let id = |(_, received)| if let Received::Message(reply) = received { reply.number(2) } else { 0 };
    let mut notified = Vec::from_iter(exchange(&mut cluster, socket, &mut calls).into_iter().map(id));
    notified.sort_unstable();
    assert_eq!(notified, [1_498, 1_499, 1_500]);
}

/// Measuring and collecting these keys takes two iterations each.
#[test]
fn the_conversion_of_a_large_reply_takes_turns_c26() {
    let mut cluster = MemoryCluster::new(1);
    for batch in 0..4 {
        let mut builder = TransactionBuilder::default();
        let keys = Vec::from_iter((0..4_000).map(|number| format!("k/{batch}/{number}")));
        let put = |key: &String| builder.then(Step::change(Operation::Update { key: key.as_bytes(), value: b"" }));
        assert!(keys.iter().all(put));
        cluster.execute(&Command::Transaction(builder.transaction()));
    }
    let (socket, body) = (cluster.connect(0, Protocol::Etcd), r#"{"key":"aw==","range_end":"bA=="}"#);
    let request = format!("POST /v3/kv/range HTTP/1.1\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    cluster.send(socket, request.as_bytes());
    (0..10).for_each(|_| _ = cluster.run(0));
    assert_eq!(cluster.receive(socket).len(), 0);
    cluster.pass(Span::secs(1));
    let response = String::from_utf8(cluster.receive(socket)).expect("text");
    assert_eq!(response.matches(r#"{"key":"#).count(), 16_000);
    assert!(response.ends_with("}],\"count\":\"16000\"}\n"));
}

#[test]
fn a_transaction_whose_listings_do_not_fit_is_refused_before_it_writes_c311() {
    let (mut cluster, mut calls) = (MemoryCluster::new(1), Connection::new());
    let new = Message::default;
    // The listing of each previous value has three copies of its key.
    let key = |number: usize| format!("k{number:03}{}", "-".repeat(4_000));
    let put = |number: usize| new().with_bytes(2, new().with_bytes(1, key(number)).with_number(4, 1));
    let nested = |list: usize| new().with_bytes(4, branch((60 * list..60 * (list + 1)).map(put)));
    let request = branch((0..4).map(nested));
    let mut attempt = |cluster: &mut MemoryCluster, mib: u64| {
        cluster.nodes[0].replica.published().clients.set_limit(mib << 20);
        calls = Connection::new();
        let socket = cluster.connect(0, Protocol::Etcd);
        calls.call("/etcdserverpb.KV/Txn", &request);
        statuses(exchange(cluster, socket, &mut calls)).pop().expect("a status")
    };
    let (code, text) = attempt(&mut cluster, 16);
    assert!(code == 8 && text.contains("was not executed") && cluster.nodes[0].replica.store().keys() == 0, "{text}");
    let needed = text.rsplit_once(" to ").and_then(|(_, size)| size.strip_suffix("MiB")?.parse().ok()).expect(&text);
    assert_eq!(attempt(&mut cluster, needed), (0, String::new()));
    assert_eq!(cluster.nodes[0].replica.store().keys(), 240);
}

#[test]
fn a_value_that_exceeds_the_memory_fails_before_its_reply_begins_c311() {
    let (mut cluster, new) = (MemoryCluster::new(1), Message::default);
    let mut builder = TransactionBuilder::default();
    builder.make_large();
    assert!(builder.then(Step::change(Operation::Update { key: b"k", value: &vec![7; 4 << 20] })));
    cluster.execute(&Command::Transaction(builder.transaction()));
    let revision = cluster.nodes[0].replica.store().applied().0;
    for (mib, is_sent) in [(8, false), (12, true)] {
        cluster.nodes[0].replica.published().clients.set_limit(mib << 20);
        for method in ["KV/Range", "KV/RangeStream", "Watch/Watch"] {
            let (socket, mut calls) = (cluster.connect(0, Protocol::Etcd), Connection::new());
            if method.starts_with("KV/") {
                calls.call(&format!("/etcdserverpb.{method}"), &new().with_bytes(1, "k"));
            } else {
                let stream = calls.open("/etcdserverpb.Watch/Watch", None);
                calls.send(stream, &new().with_bytes(1, new().with_bytes(1, "k").with_number(3, revision)));
            }
            let received = exchange(&mut cluster, socket, &mut calls);
            let has_value =
                received.iter().any(|(_, one)| matches!(one, Received::Message(reply) if reply.0.len() > 4 << 20));
            let is_explained = statuses(received).iter().any(|(code, text)| *code == 8 && text.contains("has a value"));
            assert_eq!([has_value, is_explained], [is_sent, !is_sent], "{method} with {mib} MiB");
        }
    }
}
