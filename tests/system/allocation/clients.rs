//! Checks the clients' account on a node in memory: what clients make the node hold is charged, the account is never
//! exceeded, and a steady client is served beside every flood.

use std::net::SocketAddr;
use std::sync::Arc;

use base::account::{Account, BYTES_MIN, Capacity, PREPAID_BYTES, Share, THREAD_BYTES};
use base::limits::STORED_VALUE_BYTES_MAX;
use base::time::Span;
use engine::service::Caller;
use front::limits::CLIENT_SLOW_AFTER_MS;
use front::redis::Mode;
use front::{Protocol, Queued};
use protocol::RequestId;
use protocol::command::{Command, Operation};
use protocol::format::Hello;
use protocol::history::HistoryAction;
use protocol::reply::{Reason, Reply, ReplyBody, Status};
use protocol::request::{ReadMode, Request, RequestHeader};
use protocol::transaction::{Step, TransactionBuilder};
use protocol::watch::Watch;
use support::cluster::{MemoryCluster, Socket};
use support::grpc::{self, Message};

use super::counting::{allocated, live_bytes};

mod eviction;
mod leases;
mod ranges;

const REDIS: Protocol = Protocol::Redis(Mode::Plain);
const GATEWAY: Protocol = Protocol::EtcdHttp;
const VALUE_BYTES: usize = 300_000;
/// The part of a connection's charge that is for the kernel and for the server's own table of sockets.
const SOCKET_BYTES: isize = 4 * 1024;
/// The queues and scratch buffers that an io thread keeps without a charge, and a few blocks of its arenas.
const KEPT_BYTES: isize = 768 * 1024;
const TICK: Span = Span::millis(10);

struct Node {
    cluster: MemoryCluster,
    account: Arc<Account>,
    /// One connection to each port, which was opened before any flood.
    steady: [Socket; 3],
    next_stream: u32,
    /// The allocated and the charged bytes at the start of the flood.
    before: (isize, u64),
    /// The charge for connections that the test only pretends to have.
    crowd: usize,
}

impl Node {
    /// A node with the smallest account, three large values under `v/`, and 8,000 short keys under `k/`.
    fn new() -> Node {
        let mut cluster = MemoryCluster::new(1);
        for key in [b"v/1", b"v/2", b"v/3"] {
            cluster.execute(&Command::Update { key, value: &[7; VALUE_BYTES] });
        }
        for half in 0..2 {
            let mut builder = TransactionBuilder::default();
            let keys: Vec<String> = (0..4_000).map(|number| format!("k/{half}/{number}")).collect();
            let step = |key: &String| builder.then(Step::change(Operation::Update { key: key.as_bytes(), value: b"" }));
            assert!(keys.iter().all(step));
            cluster.execute(&Command::Transaction(builder.transaction()));
        }
        let account = cluster.nodes[0].replica.published().clients.clone();
        account.set_limit(BYTES_MIN);
        let steady = [Protocol::Native, REDIS, Protocol::Etcd].map(|protocol| connect(&mut cluster, protocol));
        let mut node = Node { cluster, account, steady, next_stream: 1, before: (0, 0), crowd: 0 };
        node.check_steady();
        node.before = (live_bytes(), node.account.used());
        node
    }

    /// A node with space for only this many more connections. Its replies can then borrow nothing.
    fn crowded(connections: usize) -> Node {
        let mut node = Node::new();
        let bytes = node.account.free(Share::Connections) - connections * base::account::CONNECTION_BYTES;
        node.account.count(Share::Connections, &mut node.crowd, bytes);
        node.before.1 = node.account.used();
        node
    }

    /// Sends a request on a new connection. A client that hangs reads nothing.
    fn ask(&mut self, protocol: Protocol, request: &[u8], hangs: bool) -> Socket {
        let socket = connect(&mut self.cluster, protocol);
        self.cluster.socket(socket).output_max = if hangs { 0 } else { usize::MAX };
        self.cluster.send(socket, request);
        socket
    }

    /// Checks that a small write is answered on each port while at most a tick passes.
    #[track_caller]
    fn check_steady(&mut self) {
        let put = Message::default().with_bytes(1, "steady").with_bytes(2, "1");
        let requests = [
            native(Request::Write(Command::Update { key: b"steady", value: b"1" }), 1),
            b"SET steady 1\r\n".to_vec(),
            grpc::call(self.next_stream, "/etcdserverpb.KV/Put", &put),
        ];
        self.next_stream += 2;
        for (socket, request) in self.steady.into_iter().zip(requests) {
            self.cluster.send(socket, &request);
        }
        self.cluster.pass(TICK);
        let [native, redis, etcd] = self.steady.map(|socket| self.cluster.receive(socket));
        assert!(!native.is_empty() && redis == b"+OK\r\n", "{}", redis.escape_ascii());
        assert!(etcd.ends_with(b"grpc-status\x010"), "{}", etcd.escape_ascii());
    }

    /// Checks that the node has allocated no more than it has charged, apart from `slack`, and that the account holds.
    #[track_caller]
    fn check_charged(&mut self, what: &str, slack: isize) {
        let sockets = self.cluster.nodes[0].host.sockets.iter();
        let of_clients: usize = sockets.map(|socket| socket.input.capacity() + socket.output.capacity()).sum();
        let allocated = live_bytes() - self.before.0 - of_clients.cast_signed();
        let charged = self.account.used() as isize - self.before.1 as isize;
        assert!(allocated <= charged + slack, "{what}: {allocated} bytes are allocated, and {charged} are charged");
        assert!(self.account.used() <= self.account.limit(), "{what}: {charged} bytes are charged");
    }

    /// Hangs up all connections, and checks that nothing stays charged.
    #[track_caller]
    fn finish(mut self, sockets: &[Socket]) {
        self.account.count(Share::Connections, &mut self.crowd, 0);
        self.cluster.nodes[0].host.sockets.iter_mut().for_each(|socket| socket.is_shut_down = true);
        for socket in sockets.iter().chain(&self.steady) {
            self.cluster.notify(*socket, true);
        }
        self.cluster.pass(Span::secs(2));
        assert_eq!(Share::ALL.map(|share| self.account.used_of(share)), [0; 5]);
    }
}

/// Connects from the network, and completes the protocol's greeting.
fn connect(cluster: &mut MemoryCluster, protocol: Protocol) -> Socket {
    let socket = cluster.connect_as(0, protocol, remote());
    let mut greeting = Vec::new();
    match protocol {
        Protocol::Native => Hello::client().encode(&mut greeting),
        Protocol::Etcd => greeting = grpc::greeting(1 << 22),
        _ => {}
    }
    cluster.send(socket, &greeting);
    cluster.settle();
    if protocol != REDIS {
        cluster.receive(socket);
    }
    socket
}

fn remote() -> Caller {
    Caller::remote(Some(SocketAddr::from(([127, 0, 0, 1], 1))), Vec::new())
}

fn native(request: Request<'_>, id: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    request.encode(&RequestHeader { request: RequestId(id), ..RequestHeader::default() }, &mut bytes);
    bytes
}

fn range(prefix: &str) -> Message {
    Message::default().with_bytes(1, format!("{prefix}/")).with_bytes(2, format!("{prefix}0"))
}

fn post(path: &str, body: &str) -> Vec<u8> {
    format!("POST {path} HTTP/1.1\r\nContent-Length: {}\r\n\r\n{body}", body.len()).into_bytes()
}

fn says(output: &[u8], text: &str) -> bool {
    output.windows(text.len()).any(|bytes| bytes == text.as_bytes())
}

#[test]
fn connections_are_charged_and_refused_in_their_protocols_way_c180() {
    for protocol in [Protocol::Native, REDIS, Protocol::Etcd] {
        let mut node = Node::new();
        let mut sockets = Vec::new();
        while node.account.free(Share::Connections) >= base::account::CONNECTION_BYTES {
            sockets.push(connect(&mut node.cluster, protocol));
        }
        assert!(sockets.len() as u64 >= Capacity::of(BYTES_MIN).connections);
        node.check_charged(protocol.name(), -SOCKET_BYTES * sockets.len().cast_signed());
        node.check_steady();

        let redis = connect(&mut node.cluster, REDIS);
        assert!(node.cluster.receive(redis).starts_with(b"-ERR max number of clients reached"));
        let native = connect(&mut node.cluster, Protocol::Native);
        assert!(node.cluster.socket(native).is_closed);
        let requests = [post("/v3/kv/range", r#"{"key":"YQ=="}"#), b"GET /livez HTTP/1.1\r\n\r\n".to_vec()];
        for (request, status) in requests.into_iter().zip(["HTTP/1.1 503", "HTTP/1.1 200"]) {
            let socket = node.cluster.connect_as(0, Protocol::Etcd, remote());
            node.cluster.send(socket, &request);
            node.cluster.pass(Span::secs(2));
            assert!(node.cluster.receive(socket).starts_with(status.as_bytes()));
            assert!(node.cluster.socket(socket).is_closed);
        }
        let local = node.cluster.connect_as(0, REDIS, Caller::local());
        node.cluster.send(local, b"PING\r\n");
        node.cluster.pass(Span::secs(2));
        assert_eq!(node.cluster.receive(local), b"+PONG\r\n");
        sockets.push(local);
        node.finish(&sockets);
    }
}

#[test]
fn watches_are_charged_and_refused_with_the_setting_c180() {
    // The end `x` makes a range that is neither a key nor a prefix.
    for (protocol, end) in [Protocol::Native, Protocol::Etcd].into_iter().flat_map(|port| [(port, "\0"), (port, "x")]) {
        let mut node = Node::new();
        let mut sockets = Vec::new();
        let mut is_refused = false;
        while !is_refused {
            let watch = |number: u32| {
                let key = format!("/registry/configmaps/namespace-{}/name-{number:020}", sockets.len());
                let to = format!("{key}{end}");
                if protocol == Protocol::Native {
                    let watch = Watch { from: key.as_bytes(), to: to.as_bytes(), ..Watch::default() };
                    return native(Request::Watch(watch), number.into());
                }
                let create = Message::default().with_bytes(1, Message::default().with_bytes(1, key).with_bytes(2, to));
                let data = [&[0][..], &(create.0.len() as u32).to_be_bytes(), &create.0].concat();
                grpc::frame(grpc::DATA, 0, 1, &data)
            };
            let mut requests =
                if protocol == Protocol::Etcd { open_stream("/etcdserverpb.Watch/Watch") } else { Vec::new() };
            requests.extend((1..=300).flat_map(watch));
            sockets.push(node.ask(protocol, &requests, false));
            node.cluster.pass(TICK);
            is_refused = says(&node.cluster.receive(sockets[sockets.len() - 1]), "client-bytes");
        }
        let watches = node.cluster.nodes[0].front.service().open_watches() as u64;
        assert!(watches >= Capacity::of(BYTES_MIN).watches, "{watches} watches");
        node.check_charged(protocol.name(), 0);
        node.check_steady();
        node.finish(&sockets);
    }
}

/// The headers of a gRPC call on stream 1, without its request.
fn open_stream(path: &str) -> Vec<u8> {
    let mut call = grpc::call(1, path, &Message::default());
    call.truncate(call.len() - grpc::frame(grpc::DATA, 1, 1, &[0; 5]).len());
    call
}

/// Requests with large replies, each with the least bytes of its reply.
fn large_reads() -> Vec<(&'static str, Protocol, Vec<u8>, usize)> {
    let grpc_range = |request: &Message| grpc::call(1, "/etcdserverpb.KV/Range", request);
    let by_value = range("v").with_number(5, 2).with_number(6, 4);
    let in_transaction = Message::default().with_bytes(2, Message::default().with_bytes(1, &by_value));
    let mut local_get = Vec::new();
    let header = RequestHeader { read_mode: ReadMode::Local, ..RequestHeader::default() };
    Request::Get { key: b"v/1" }.encode(&header, &mut local_get);
    let mut builder = TransactionBuilder::default();
    assert!(builder.then(Step::get(b"v/1")) && builder.then(Step::change(Operation::Update { key: b"w", value: b"" })));
    let writing = native(Request::Write(Command::Transaction(builder.transaction())), 1);
    let etcd = Protocol::Etcd;
    let all = 3 * VALUE_BYTES;
    vec![
        ("get", Protocol::Native, native(Request::Get { key: b"v/1" }, 1).repeat(3), all),
        ("local get", Protocol::Native, local_get.repeat(3), all),
        ("txn", Protocol::Native, writing.repeat(3), all),
        ("EXEC", REDIS, b"MULTI\r\nGET v/1\r\nSET w 1\r\nEXEC\r\n".repeat(3), all),
        ("GET", REDIS, b"GET v/1\r\n".repeat(3), all),
        ("MGET", REDIS, b"MGET v/1 v/2 v/3\r\n".to_vec(), all),
        ("KV.RANGE", REDIS, b"KV.RANGE v/ v0\r\n".to_vec(), VALUE_BYTES),
        ("KEYS", REDIS, b"KEYS k/*\r\n".to_vec(), 100_000),
        ("Range", etcd, grpc_range(&range("v")), all),
        ("RangeStream", etcd, grpc::call(1, "/etcdserverpb.KV/RangeStream", &range("v")), all),
        ("sorted Range", etcd, grpc_range(&by_value), all),
        ("sorted Txn", etcd, grpc::call(1, "/etcdserverpb.KV/Txn", &in_transaction), all),
        ("JSON", GATEWAY, post("/v3/kv/range", r#"{"key":"di8x"}"#), VALUE_BYTES),
        ("JSON of short keys", GATEWAY, post("/v3/kv/range", r#"{"key":"ay8w","range_end":"ay8x"}"#), 200_000),
        ("sorted JSON", GATEWAY, post("/v3/kv/range", r#"{"key":"ay8w","range_end":"ay8x","sort_order":2}"#), 200_000),
    ]
}

#[test]
fn large_replies_wait_for_each_other_and_none_fails_c180() {
    for (what, protocol, request, reply_bytes) in large_reads() {
        let mut node = Node::new();
        let sockets: Vec<Socket> = (0..8).map(|_| connect(&mut node.cluster, protocol)).collect();
        sockets.iter().for_each(|socket| node.cluster.send(*socket, &request));
        node.cluster.pass(Span::millis(CLIENT_SLOW_AFTER_MS));
        for socket in &sockets {
            let received = node.cluster.receive(*socket).len();
            assert!(received >= reply_bytes, "{what}: {received} bytes");
        }
        node.finish(&sockets);
    }
}

#[test]
fn a_thread_with_idle_clients_wakes_for_the_next_compaction_c97() {
    let mut node = Node::new();
    node.cluster.pass(Span::millis(200));
    let revision = node.cluster.nodes[0].replica.published().history(node.cluster.nodes[0].host.now).revision;
    node.cluster.execute(&Command::History(HistoryAction::Compact(revision)));
    let mut sleeps_long_after = |span| {
        node.cluster.pass(span);
        let server = &node.cluster.nodes[0];
        server.front.sleep_max(|| server.host.now).expect("it has clients") > Span::millis(100)
    };
    assert_eq!([sleeps_long_after(TICK), sleeps_long_after(Span::millis(200))], [false, true]);
}

#[test]
fn a_pipeline_that_is_sent_before_it_is_read_gets_unused_memory_c180() {
    let mut node = Node::new();
    node.account.set_tolerance(16 << 20);
    let pipeline = [b"GET v/1\r\n".repeat(20), b"SET last 1\r\n".to_vec()].concat();
    let socket = node.ask(REDIS, &pipeline, true);
    let keys = node.cluster.nodes[0].replica.published().keys();
    node.cluster.pass(Span::secs(2));
    assert_eq!(node.cluster.nodes[0].replica.published().keys(), keys + 1, "the last command is taken");
    let reader = node.ask(REDIS, b"GET v/1\r\n", false);
    node.cluster.pass(TICK);
    assert!(node.cluster.receive(reader).len() > VALUE_BYTES && !node.cluster.socket(socket).is_closed);
    node.finish(&[socket, reader]);
}

#[test]
fn what_can_never_fit_is_refused_with_the_setting_c180() {
    let mut node = Node::crowded(8);
    let by_value = range("v").with_number(5, 2).with_number(6, 4);
    let thrice =
        (0..3).fold(Message::default(), |txn, _| txn.with_bytes(2, Message::default().with_bytes(1, &by_value)));
    let sockets = [
        node.ask(REDIS, format!("MGET{}\r\n", " v/1".repeat(9)).as_bytes(), false),
        node.ask(Protocol::Etcd, &grpc::call(1, "/etcdserverpb.KV/Txn", &thrice), false),
        node.ask(GATEWAY, &post("/v3/kv/range", r#"{"key":"ay8=","range_end":"djA="}"#), false),
        node.ask(GATEWAY, &post("/v3/kv/put", &" ".repeat(STORED_VALUE_BYTES_MAX)), false),
    ];
    node.cluster.pass(Span::millis(100));
    for socket in sockets {
        let reply = node.cluster.receive(socket);
        assert!(says(&reply, "raise client-bytes"), "{}", reply[..reply.len().min(300)].escape_ascii());
    }
    node.finish(&sockets);
}

/// A Redis command in array form.
fn resp(words: &[&str]) -> Vec<u8> {
    let bulk = |word: &&str| format!("${}\r\n{word}\r\n", word.len()).into_bytes();
    format!("*{}\r\n", words.len()).bytes().chain(words.iter().flat_map(bulk)).collect()
}

/// A gRPC call on stream 1, whose request takes several frames.
fn long_call(path: &str, request: &Message) -> Vec<Vec<u8>> {
    let data = [&[0][..], &(request.0.len() as u32).to_be_bytes(), &request.0].concat();
    let frames = data.chunks(16 * 1024).map(|chunk| grpc::frame(grpc::DATA, 0, 1, chunk));
    [open_stream(path)].into_iter().chain(frames).chain([grpc::frame(grpc::DATA, 1, 1, &[])]).collect()
}

#[test]
fn the_scratch_buffers_of_large_requests_are_charged_or_freed_c180() {
    let mut node = Node::new();
    let value = "dmFs".repeat(VALUE_BYTES / 2);
    // None of these is logged, so the store does not grow.
    let comparison = format!(r#"{{"compare":[{{"key":"dw==","target":"VALUE","value":"{value}"}}]}}"#);
    let requests = [
        (REDIS, [resp(&["MULTI"]), resp(&["SET", "w", &value]), resp(&["DISCARD"])].concat()),
        (REDIS, resp(&["GET", &value])),
        (GATEWAY, post("/v3/kv/txn", &comparison)),
    ];
    node.before = (live_bytes(), node.account.used());
    let mut sockets = Vec::new();
    for (protocol, request) in &requests {
        let socket = node.ask(*protocol, request, false);
        node.cluster.pass(TICK);
        assert!(!node.cluster.receive(socket).is_empty());
        node.check_charged(protocol.name(), KEPT_BYTES);
        sockets.push(socket);
    }
    node.cluster.pass(Span::secs(2));
    assert_eq!(node.account.used_of(Share::Unasked), 0, "an idle thread keeps nothing");
    node.finish(&sockets);
}

#[test]
fn postponed_reads_are_charged_and_hold_no_credits_c26() {
    let mut node = Node::new();
    let pipeline = native(Request::Get { key: b"v/1" }, 1).repeat(500);
    node.before = (live_bytes(), node.account.used());
    let credits = node.cluster.nodes[0].front.service().credits();
    let mut sockets = Vec::new();
    for _ in 0..60 {
        sockets.push(node.ask(Protocol::Native, &pipeline, true));
        node.cluster.settle();
    }
    assert_eq!(node.cluster.nodes[0].front.service().credits(), credits);
    node.check_charged("postponed reads", KEPT_BYTES);
    node.check_steady();
    node.finish(&sockets);
}

/// A paused call runs again in every iteration. Parsing its URLs each time would hold up all other clients.
#[test]
fn member_calls_that_wait_for_a_credit_are_not_parsed_meanwhile_c26() {
    const CALLS: u32 = 200;
    const URLS: u32 = 40;
    for (path, field) in [("/etcdserverpb.Cluster/MemberAdd", 1), ("/etcdserverpb.Cluster/MemberUpdate", 2)] {
        let mut node = Node::new();
        let request = (0..URLS).fold(Message::default(), |request, _| request.with_bytes(field, "http://a:1"));
        let calls = Vec::from_iter((0..CALLS).flat_map(|call| grpc::call(2 * call + 1, path, &request)));
        let service = node.cluster.nodes[0].front.service_mut();
        service.withdraw_credits(service.credits() - 1);
        let socket = connect(&mut node.cluster, Protocol::Etcd);
        let allocations = allocated(|| {
            node.cluster.send(socket, &calls);
            node.cluster.pass(Span::secs(1));
        });
        let answers = node.cluster.receive(socket).windows(11).filter(|bytes| bytes == b"grpc-status").count();
        assert_eq!(answers, CALLS as usize, "{path}");
        let per_url = allocations / u64::from(CALLS * URLS);
        assert!(per_url < 50, "{path}: {per_url} allocations for each URL");
    }
}

#[test]
fn replies_that_repeat_their_requests_wait_for_memory_c180() {
    let text = "x".repeat(VALUE_BYTES);
    let echo = resp(&["ECHO", &text]);
    let in_transaction = [resp(&["MULTI"]), echo.clone(), resp(&["SET", "w", "1"]), resp(&["EXEC"])].concat();
    for (what, request, connections) in [("ECHO", echo, 12), ("EXEC", in_transaction.repeat(20), 1)] {
        let mut node = Node::new();
        node.cluster.nodes[0].is_disk_stalled = true;
        let sockets: Vec<Socket> = (0..connections).map(|_| node.ask(REDIS, &request, true)).collect();
        node.cluster.pass(Span::millis(100));
        node.check_charged(what, KEPT_BYTES);
        assert!(node.account.used_of(Share::Replies) as u64 <= BYTES_MIN / 8 * 3, "{what}: the share holds");
        node.cluster.nodes[0].is_disk_stalled = false;
        node.finish(&sockets);
    }
}

#[test]
fn a_result_stays_charged_after_its_connection_has_closed_c180() {
    let mut node = Node::new();
    node.cluster.nodes[0].is_disk_stalled = true;
    node.ask(REDIS, b"MULTI\r\nGET v/1\r\nSET w 1\r\nEXEC\r\n", false);
    node.cluster.pass(TICK);
    let server = &mut node.cluster.nodes[0];
    let newest = server.front.list().last().expect("a connection").id;
    server.front.dismiss(newest, "the test closes it", &mut server.host);
    node.cluster.pass(TICK);
    assert!(node.account.used_of(Share::Replies) >= VALUE_BYTES);
    node.cluster.nodes[0].is_disk_stalled = false;
    node.cluster.pass(TICK);
    assert!(node.account.used_of(Share::Replies) < VALUE_BYTES);
    node.finish(&[]);
}

#[test]
fn the_names_and_subscriptions_of_redis_are_charged_c180() {
    let mut node = Node::new();
    let names: Vec<String> = (0..16).map(|number| format!("+{number:0255}")).collect();
    let words: Vec<&str> = std::iter::once("SUBSCRIBE").chain(names.iter().map(String::as_str)).collect();
    let socket = connect(&mut node.cluster, REDIS);
    let account = Arc::clone(&node.account);
    let idle = account.used_of(Share::Connections);
    let mut ask = |words: &[&str]| {
        node.cluster.send(socket, &resp(words));
        node.cluster.pass(TICK);
        (node.cluster.receive(socket), account.used_of(Share::Connections) - idle)
    };
    ask(&["HELLO", "3", "SETNAME", &names[0]]);
    let (_, named) = ask(&["CLIENT", "SETINFO", "LIB-NAME", &names[0]]);
    assert!(named > 0 && ask(&words).1 >= named + 16 * 256);
    assert_eq!(ask(&["UNSUBSCRIBE"]).1, named);
    ask(&["CLIENT", "SETINFO", "LIB-NAME", "library"]);
    assert_eq!(ask(&["RESET"]).1, 0);

    let mut of_others = 0;
    account.count(Share::Connections, &mut of_others, account.free(Share::Connections));
    ask(&["PING"]);
    assert!(ask(&words).0.starts_with(b"-OOM"));
    assert_eq!(ask(&["CLIENT", "SETNAME", "worker"]).0, b"+OK\r\n");
    account.count(Share::Connections, &mut of_others, 0);
    node.finish(&[socket]);
}

#[test]
fn observers_that_hang_get_no_copy_of_the_leaders_value_c180() {
    let mut node = Node::new();
    node.cluster.execute(&Command::Update { key: b"e/1", value: &vec![7; 60_000] });
    let name = Message::default().with_bytes(1, "e");
    let hung = node.cluster.connect_as(0, Protocol::Etcd, remote());
    let calls = (0..200).flat_map(|call| grpc::call(2 * call + 1, "/v3electionpb.Election/Observe", &name));
    node.cluster.send(hung, &grpc::greeting(0).into_iter().chain(calls).collect::<Vec<u8>>());
    node.cluster.pass(Span::millis(100));
    node.check_charged("observers", KEPT_BYTES);
    assert!(!node.cluster.socket(hung).is_closed && !says(&node.cluster.receive(hung), "grpc-status"));
    let reader = node.ask(Protocol::Etcd, &grpc::call(1, "/v3electionpb.Election/Leader", &name), false);
    node.cluster.pass(Span::secs(5));
    let reply = node.cluster.receive(reader);
    assert!(reply.len() > 60_000 && reply.ends_with(b"grpc-status\x010"));
    node.finish(&[hung, reader]);
}

#[test]
fn the_descriptions_of_commands_are_bounded_c180() {
    let mut node = Node::new();
    let words = [&["COMMAND", "INFO"][..], &["client"; 1_025]].concat();
    let socket = node.ask(REDIS, &resp(&words), false);
    node.cluster.pass(TICK);
    assert!(says(&node.cluster.receive(socket), "at most 1024 commands"));
}

#[test]
fn the_kept_buffers_of_busy_connections_make_way_for_the_largest_charge_c180() {
    let mut node = Node::new();
    node.cluster.execute(&Command::Update { key: b"small", value: &[7; 7_000] });
    let mut sockets: Vec<_> = (0..30).map(|_| connect(&mut node.cluster, REDIS)).collect();
    let asker = connect(&mut node.cluster, Protocol::Etcd);
    // A page of a lease's keys can take more than the share of this node has.
    let keys = Message::default().with_number(1, 7).with_number(2, 1);
    for round in 0..8 {
        if round == 2 {
            node.cluster.send(asker, &grpc::call(1, "/etcdserverpb.Lease/LeaseTimeToLive", &keys));
        }
        sockets.iter().for_each(|socket| node.cluster.send(*socket, b"GET small\r\n"));
        node.cluster.pass(Span::millis(50));
        assert!(sockets.iter().all(|socket| node.cluster.receive(*socket).len() > 7_000));
    }
    assert!(node.cluster.receive(asker).ends_with(b"grpc-status\x010"), "the call still waits for memory");
    sockets.push(asker);
    node.finish(&sockets);
}

#[test]
fn a_grpc_client_is_told_to_open_the_calls_that_fit_beside_its_streams_c180() {
    let mut node = Node::new();
    let socket = node.cluster.connect_as(0, Protocol::Etcd, remote());
    let mut limit_after = |input: &[u8]| {
        node.cluster.send(socket, input);
        node.cluster.pass(TICK);
        announced_streams(&node.cluster.receive(socket)).expect("a limit is announced")
    };
    let calls = limit_after(&grpc::greeting(1 << 22));
    assert!((16..400).contains(&calls), "{calls} calls");
    let headers = grpc::headers("/etcdserverpb.Watch/Watch");
    let watches = (0..calls).flat_map(|call| grpc::frame(grpc::HEADERS, grpc::END_HEADERS, 2 * call + 1, &headers));
    assert!(limit_after(&watches.collect::<Vec<_>>()) > calls + calls / 3, "no call waits for the end of a watch");
}

/// The last value of SETTINGS_MAX_CONCURRENT_STREAMS in the server's frames.
fn announced_streams(mut frames: &[u8]) -> Option<u32> {
    let mut limit = None;
    while let Some((&[high, middle, low, kind, ..], rest)) = frames.split_first_chunk::<9>() {
        let (payload, rest) = rest.split_at(u32::from_be_bytes([0, high, middle, low]) as usize);
        for setting in payload.as_chunks::<6>().0 {
            if let (grpc::SETTINGS, [0, 3, value @ ..]) = (kind, *setting) {
                limit = Some(u32::from_be_bytes(value));
            }
        }
        frames = rest;
    }
    limit
}
