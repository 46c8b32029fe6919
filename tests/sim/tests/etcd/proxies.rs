//! Tests that the etcd port's connections suit libraries and proxies.

use base::time::Span;
use front::etcd::{Access, Keepalive};
use support::cluster::MemoryCluster;
use support::grpc::{self, DATA, END_HEADERS, Frame, GOAWAY, HEADERS, Message, RST_STREAM};

use super::connection::{Connection, Received};
use super::script::Player;
use super::servers::{Raftkv, Server as _};

fn frames(mut bytes: &[u8]) -> Vec<Frame> {
    std::iter::from_fn(|| Frame::read(&mut bytes)).collect()
}

fn log_in(server: &mut Raftkv) -> Vec<u8> {
    let socket = server.connect();
    let mut connection = Connection::new();
    connection.call("/etcdserverpb.Auth/Authenticate", &Message::default().with_bytes(1, "root").with_bytes(2, "root"));
    let (_, Received::Message(reply)) = &connection.exchange(server, socket)[0] else { panic!("the login fails") };
    reply.nested(2).0
}

#[test]
fn a_health_watch_keeps_its_connection_only_with_a_valid_token_c250() {
    let mut server = Raftkv::new();
    server.restrict();
    let token = log_in(&mut server);
    for (token, stays) in [(&token[..], true), (b"1.wrong", false), (b"", false)] {
        let socket = server.connect();
        let mut connection = Connection::new();
        let stream = connection.open("/grpc.health.v1.Health/Watch", Some(("token", token)));
        connection.send(stream, &Message::default());
        connection.close(stream);
        assert!(matches!(connection.exchange(&mut server, socket)[..], [(_, Received::Message(_))]));
        server.wait(9);
        let is_closed = frames(&server.exchange(socket, &[])).iter().any(|frame| frame.kind == GOAWAY);
        assert_eq!(is_closed, !stays, "{}", token.escape_ascii());
    }
}

#[test]
fn no_refusal_resets_a_stream_whose_request_is_still_arriving_c251() {
    let put = grpc::headers("/etcdserverpb.KV/Put");
    let with = |name: &str, value: &str| {
        [&put[..], &[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat()
    };
    let refusals = [
        (with("token", "1.wrong"), [0, 0, 1, 0, 0], "invalid auth token"),
        (put.clone(), [0, 0, 1, 0, 0], "user name is empty"),
        (put.clone(), [0, 1, 0, 0, 0], "larger than max"),
        (put.clone(), [1, 0, 1, 0, 0], "ompress"),
        (with("origin", "http://page"), [0, 0, 1, 0, 0], "web pages"),
        (grpc::headers("/no/Method"), [0, 0, 1, 0, 0], "unknown method"),
        // `POST /` without gRPC's content type is a request to the gateway.
        (vec![0x83, 0x86, 0x84], [b' '; 5], "no such path"),
    ];
    let mut server = Raftkv::new();
    server.restrict();
    for (headers, prefix, cause) in refusals {
        let socket = server.connect();
        let start = [grpc::frame(HEADERS, END_HEADERS, 1, &headers), grpc::frame(DATA, 0, 1, &prefix)];
        let mut received = server.exchange(socket, &[grpc::greeting(1 << 20), start.concat()].concat());
        for flags in [0, 0, 0, 1] {
            received.extend(server.exchange(socket, &grpc::frame(DATA, flags, 1, &[0; 16_384])));
            let is_answered = frames(&received).iter().any(|frame| frame.is_last);
            assert!(is_answered, "`{cause}` must not wait for a body that has no window");
        }
        let frames = frames(&received);
        assert!(frames.iter().any(|frame| String::from_utf8_lossy(&frame.payload).contains(cause)), "{cause}");
        assert!(frames.iter().all(|frame| frame.kind != RST_STREAM && frame.kind != GOAWAY), "{cause}");
    }
}

#[test]
fn a_large_request_has_a_window_left_for_the_frame_that_ends_it_c90() {
    let mut server = Raftkv::new();
    // These end exactly with the server's first window, within the protocol's default one, and far beyond both.
    for bytes in [32_756, 65_523, 200_000] {
        let socket = server.connect();
        let mut connection = Connection::new();
        if bytes < 32_768 {
            connection.exchange(&mut server, socket);
        }
        connection.call("/etcdserverpb.KV/Put", &Message::default().with_bytes(1, "k").with_bytes(2, vec![0; bytes]));
        assert!(
            matches!(connection.exchange(&mut server, socket).last(), Some((_, Received::Status(0, _)))),
            "{bytes}"
        );
    }
}

#[test]
fn a_frozen_waiter_loses_its_place_in_the_queue_of_a_lock_c252() {
    let keepalive = Keepalive { interval: Span::secs(2), timeout: Span::secs(2) };
    let cluster = MemoryCluster::with_access(1, Access { keepalive, ..Access::default() });
    let mut client = Player::new(Raftkv::at(0, cluster));
    (1..=3).for_each(|lease| drop(client.play(&format!("Lease/LeaseGrant TTL=600 ID={lease}"))));
    client.play("Lock/Lock name=\"l\" lease=1");

    let socket = client.server.connect();
    let mut frozen = Connection::new();
    frozen.call("/v3lockpb.Lock/Lock", &Message::default().with_bytes(1, "l").with_number(2, 2));
    assert!(frozen.exchange(&mut client.server, socket).is_empty());
    assert!(client.play("next: Lock/Lock name=\"l\" lease=3").is_empty());
    // After each step, the player answers its own pings.
    (0..8).for_each(|_| assert!(client.play("wait 1").is_empty()));
    let replies = client.play("Lock/Unlock key=\"l/1\"");
    assert!(replies.iter().any(|reply| reply.starts_with("next: ") && reply.contains("l/3")), "{replies:?}");
}

#[test]
fn a_call_of_the_v2_api_gets_a_404_that_is_no_missing_key() {
    let mut cluster = support::cluster::MemoryCluster::new(1);
    let socket = cluster.connect(0, front::Protocol::Etcd);
    cluster.send(socket, b"GET /v2/keys/app HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n");
    cluster.settle();
    let reply = String::from_utf8(cluster.receive(socket)).expect("text");
    assert!(reply.starts_with("HTTP/1.1 404") && reply.ends_with("\r\n\r\n404 page not found\n"), "{reply}");
    assert!(reply.contains("text/plain"), "{reply}");
}
