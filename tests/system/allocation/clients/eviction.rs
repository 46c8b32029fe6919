//! Clients that hang or overdraw the account make way for others, and only then (C-181).

use super::*;

#[test]
fn hung_readers_make_way_for_a_client_that_reads_c181() {
    for (what, protocol, request, reply_bytes) in large_reads() {
        let mut node = Node::new();
        let hung = if what == "KEYS" { 24 } else { 12 };
        let mut sockets: Vec<Socket> = (0..hung).map(|_| node.ask(protocol, &request, true)).collect();
        let reader = node.ask(protocol, &request, false);
        let mut received = 0;
        node.cluster.settle();
        assert!(sockets.iter().all(|socket| !node.cluster.socket(*socket).is_closed), "{what}: none is slow yet");
        for step in 0.. {
            assert!(step < 100, "{what}: the reader has only {received} bytes after 20 s");
            node.check_steady();
            node.check_charged(what, THREAD_BYTES as isize);
            node.cluster.pass(Span::millis(190));
            received += node.cluster.receive(reader).len();
            if received >= reply_bytes {
                break;
            }
        }
        sockets.push(reader);
        node.finish(&sockets);
    }
}

/// A large write through each port that can send it without waiting for a window.
fn large_writes() -> [(Protocol, Vec<u8>); 3] {
    let value = "dmFs".repeat(VALUE_BYTES / 4);
    [
        (Protocol::Native, native(Request::Write(Command::Update { key: b"w", value: value.as_bytes() }), 1)),
        (REDIS, format!("*3\r\n$3\r\nSET\r\n$1\r\nw\r\n${}\r\n{value}\r\n", value.len()).into_bytes()),
        (GATEWAY, post("/v3/kv/put", &format!(r#"{{"key":"dw==","value":"{value}"}}"#))),
    ]
}

#[test]
fn hung_senders_make_way_for_a_client_that_sends_c181() {
    for (protocol, request) in large_writes() {
        let mut node = Node::new();
        let mut sockets: Vec<Socket> =
            (0..6).map(|_| node.ask(protocol, &request[..request.len() - 9], false)).collect();
        let sender = node.ask(protocol, &request, false);
        node.cluster.pass(Span::millis(CLIENT_SLOW_AFTER_MS / 2));
        assert!(node.cluster.receive(sender).is_empty(), "{protocol:?}: the request waits");
        node.check_steady();
        node.check_charged(protocol.name(), 0);
        node.cluster.pass(Span::secs(8));
        let reply = node.cluster.receive(sender);
        assert!(!reply.is_empty() && !says(&reply, "executed"), "{protocol:?}: {}", reply.escape_ascii());
        sockets.push(sender);
        node.finish(&sockets);
    }
}

#[test]
fn a_write_behind_a_slow_sync_is_never_ended_c181() {
    for (protocol, request) in large_writes() {
        let mut node = Node::new();
        node.cluster.nodes[0].is_disk_stalled = true;
        let sockets: Vec<Socket> = (0..6).map(|_| node.ask(protocol, &request, false)).collect();
        node.cluster.pass(Span::millis(CLIENT_SLOW_AFTER_MS + 400));
        node.cluster.nodes[0].is_disk_stalled = false;
        node.cluster.pass(Span::secs(1));
        for socket in &sockets {
            let reply = node.cluster.receive(*socket);
            assert!(!reply.is_empty() && !says(&reply, "executed"), "{protocol:?}: {}", reply.escape_ascii());
        }
        node.finish(&sockets);
    }
}

#[test]
fn a_stream_without_a_window_is_ended_and_its_connection_stays_c181() {
    let mut node = Node::new();
    let socket = node.cluster.connect_as(0, Protocol::Etcd, remote());
    let calls = (0..12).flat_map(|call| grpc::call(2 * call + 1, "/etcdserverpb.KV/Range", &range("v")));
    node.cluster.send(socket, &grpc::greeting(1_000).into_iter().chain(calls).collect::<Vec<u8>>());
    let reader = node.ask(REDIS, b"MGET v/1 v/2 v/3\r\n", false);
    node.cluster.pass(Span::secs(5));
    assert!(node.cluster.receive(reader).len() > 3 * VALUE_BYTES);
    let output = node.cluster.receive(socket);
    let mut output = &output[..];
    let resets = std::iter::from_fn(|| grpc::Frame::read(&mut output)).filter(|frame| frame.kind == grpc::RST_STREAM);
    assert!((1..12).contains(&resets.count()), "only as many are ended as the memory needs");
    assert!(!node.cluster.socket(socket).is_closed);
    node.finish(&[socket, reader]);
}

#[test]
fn what_a_socket_holds_is_charged_and_an_overdraft_closes_the_largest_c181() {
    let mut node = Node::new();
    let sockets = [3 << 20, 6 << 20].map(|bytes| {
        let socket = node.ask(REDIS, b"PING\r\n", false);
        node.cluster.socket(socket).queued = Queued { input: bytes, output: 0 };
        node.cluster.pass(Span::secs(1));
        socket
    });
    assert_eq!(sockets.map(|socket| node.cluster.socket(socket).is_closed), [false, true]);
    assert!(node.account.used_of(Share::Unasked) > 2 << 20);
    node.check_steady();
    node.finish(&sockets);
}

#[test]
fn a_redis_client_that_is_closed_for_memory_learns_the_setting_and_its_outcome_c181() {
    let cases = [("SET a 1\r\nSET b", "-ERR outcome unknown: the node"), ("SET b", "-OOM the node"), ("", "")];
    for (request, error) in cases {
        let mut node = Node::new();
        node.cluster.nodes[0].is_disk_stalled = true;
        let socket = node.ask(REDIS, format!("PING\r\n{request}").as_bytes(), false);
        node.cluster.socket(socket).queued = Queued { input: 9 << 20, output: 0 };
        node.cluster.pass(Span::secs(1));
        assert!(node.cluster.socket(socket).is_closed);
        let reply = String::from_utf8(node.cluster.receive(socket)).expect("text");
        assert!(reply.starts_with(&format!("+PONG\r\n{error}")), "{reply}");
        assert_eq!(reply.contains("client-bytes"), !request.is_empty(), "{reply}");
        assert!(node.cluster.nodes[0].front.take_eviction().is_some_and(|why| why.contains("client-bytes")));
    }
}

#[test]
fn a_native_client_that_is_closed_for_memory_gets_a_connection_error_c181() {
    let mut node = Node::new();
    node.cluster.nodes[0].is_disk_stalled = true;
    let write = native(Request::Write(Command::Update { key: b"a", value: b"1" }), 1);
    let socket = node.ask(Protocol::Native, &write, false);
    node.cluster.socket(socket).queued = Queued { input: 9 << 20, output: 0 };
    node.cluster.pass(Span::secs(1));
    assert!(node.cluster.socket(socket).is_closed);
    let output = node.cluster.receive(socket);
    let (frame, _) = protocol::frame::split(&output, output.len()).expect("a frame").expect("it is whole");
    let Reply { header, body, .. } = Reply::decode(&frame).expect("a reply");
    assert_eq!((header.request, header.status, header.reason), (RequestId(0), Status::NotExecuted, Reason::Overload));
    let ReplyBody::Message(text) = body else { panic!("{body:?}") };
    assert!(text.contains("client-bytes") && text.contains("may have taken effect"), "{text}");
}

#[test]
fn an_overdraft_closes_nobody_while_the_process_has_the_memory_c181() {
    let mut node = Node::new();
    node.account.set_tolerance(2 << 20);
    let socket = node.ask(REDIS, b"PING\r\n", false);
    node.cluster.socket(socket).queued = Queued { input: 9 << 20, output: 0 };
    node.cluster.pass(Span::secs(2));
    assert!(!node.cluster.socket(socket).is_closed);
    node.account.set_tolerance(0);
    node.cluster.pass(Span::millis(100));
    assert!(node.cluster.socket(socket).is_closed);
    node.finish(&[socket]);
}

#[test]
fn a_reader_may_pause_for_as_long_as_its_memory_is_not_needed_c181() {
    let mut node = Node::new();
    node.account.set_offer(64 << 20);
    let readers: Vec<_> = large_reads()
        .into_iter()
        .map(|(what, protocol, request, bytes)| (what, node.ask(protocol, &request, true), bytes))
        .collect();
    let windowless = node.cluster.connect_as(0, Protocol::Etcd, remote());
    let list = grpc::call(1, "/etcdserverpb.KV/RangeStream", &range("v"));
    node.cluster.send(windowless, &[grpc::greeting(1_000), list].concat());
    node.cluster.pass(Span::secs(40));
    node.cluster.send(windowless, &grpc::grant(1, 1 << 22));
    for (_, socket, _) in &readers {
        node.cluster.socket(*socket).output_max = usize::MAX;
        let id = node.cluster.socket(*socket).id;
        node.cluster.nodes[0].front.writable(id);
    }
    node.cluster.pass(Span::secs(1));
    assert!(says(&node.cluster.receive(windowless), "grpc-status\x010"));
    for (what, socket, reply_bytes) in readers {
        assert!(node.cluster.receive(socket).len() >= reply_bytes, "{what}");
    }
}
