//! The memory for the sorts and the reply trees of etcd's ranges and transactions (C-180).

use super::*;

/// A transaction with `lists` nested lists of 32 ranges each.
fn nested_ranges(lists: usize) -> Message {
    let repeated =
        |operation: Message, times| (0..times).fold(Message::default(), |txn, _| txn.with_bytes(2, &operation));
    let nested = |transaction: Message| Message::default().with_bytes(4, transaction);
    let list = repeated(Message::default().with_bytes(1, Message::default().with_bytes(1, "none")), 32);
    repeated(nested(repeated(nested(list), 8)), lists / 8)
}

#[test]
fn the_tree_of_a_reply_is_measured_before_it_is_built_c180() {
    let mut node = Node::new();
    let mut ask = |lists| {
        let socket = connect(&mut node.cluster, Protocol::Etcd);
        for frame in long_call("/etcdserverpb.KV/Txn", &nested_ranges(lists)) {
            node.cluster.send(socket, &frame);
            node.cluster.settle();
        }
        socket
    };
    let sockets = [ask(32), ask(400)];
    node.cluster.pass(Span::millis(100));
    assert!(node.cluster.receive(sockets[0]).ends_with(b"grpc-status\x010"));
    assert!(says(&node.cluster.receive(sockets[1]), "too many ranges for one reply"));
    node.finish(&sockets);
}

#[test]
fn the_small_sorts_of_a_transaction_have_one_bound_c180() {
    let mut node = Node::new();
    node.cluster.execute(&Command::Update { key: b"s/1", value: &[7; 15_000] });
    let keys_by_value = range("s").with_number(5, 1).with_number(6, 4).with_number(8, 1);
    let sort = Message::default().with_bytes(1, keys_by_value);
    for (sorts, expected) in [(50, "grpc-status\x010"), (100, "too many keys to sort")] {
        let transaction = (0..sorts).fold(Message::default(), |txn, _| txn.with_bytes(2, &sort));
        let socket = node.ask(Protocol::Etcd, &grpc::call(1, "/etcdserverpb.KV/Txn", &transaction), false);
        node.cluster.pass(Span::millis(100));
        assert!(says(&node.cluster.receive(socket), expected), "{sorts} sorts");
    }
}

#[test]
fn a_range_waits_for_memory_without_its_keys_c180() {
    const WAITING: usize = 20;
    let mut node = Node::new();
    // The sort of these 115 keys is too small for a claim, and the first of them has a large value.
    let sort = Message::default().with_bytes(1, "k/1/9").with_bytes(2, "w").with_number(5, 2).with_number(6, 0);
    let transaction = Message::default().with_bytes(2, Message::default().with_bytes(1, &sort));
    let transaction = grpc::call(1, "/etcdserverpb.KV/Txn", &transaction);
    let sort = grpc::call(1, "/etcdserverpb.KV/Range", &sort);
    let sort_as_json = post("/v3/kv/range", r#"{"key":"ay8xLzk=","range_end":"dw==","sort_order":"DESCEND"}"#);
    let hung: Vec<_> = (0..30).map(|_| node.ask(Protocol::Etcd, &sort, true)).collect();
    node.cluster.pass(TICK);
    let before = node.account.used_of(Share::Replies);

    let kinds = [(Protocol::Etcd, &sort), (GATEWAY, &sort_as_json), (Protocol::Etcd, &transaction)];
    let requests = kinds.into_iter().cycle().take(WAITING);
    let waiting: Vec<_> = requests.map(|(protocol, request)| node.ask(protocol, request, false)).collect();
    node.cluster.pass(TICK);
    let held = node.account.used_of(Share::Replies) - before;
    assert!(held <= WAITING * PREPAID_BYTES, "the waiting calls hold {held} bytes");

    // A call that has dropped its keys is answered once the others have gone.
    for socket in waiting[1..].iter().chain(&hung) {
        node.cluster.socket(*socket).is_shut_down = true;
        node.cluster.notify(*socket, true);
    }
    node.cluster.pass(Span::secs(3));
    let reply = node.cluster.receive(waiting[0]);
    assert!(reply.len() > 3 * VALUE_BYTES && says(&reply, "grpc-status\x010"), "{} bytes", reply.len());
}

/// Stores `keys` values of 10 kB. Returns a transaction that reads `lists` lists of 32 ranges, counts for several
/// turns, and then sorts those values.
fn late_sort(node: &mut Node, lists: usize, keys: usize) -> Message {
    for number in 0..keys {
        node.cluster.execute(&Command::Update { key: format!("s/{number}").as_bytes(), value: &[7; 10_000] });
    }
    let count = Message::default().with_bytes(1, range("k").with_number(9, 1));
    let keys_by_value = range("s").with_number(5, 1).with_number(6, 4).with_number(8, 1);
    let counting = (0..3).fold(nested_ranges(lists), |txn, _| txn.with_bytes(2, &count));
    counting.with_bytes(2, Message::default().with_bytes(1, keys_by_value))
}

/// The number of values of 10 kB whose sort takes nearly the largest claim.
fn most_sorted_keys() -> usize {
    Capacity::of(BYTES_MIN).reply_bytes as usize / 10_100 - 4
}

#[test]
fn a_sort_does_not_wait_for_the_tree_of_its_own_reply_c180() {
    let mut node = Node::crowded(1);
    let transaction = late_sort(&mut node, 32, most_sorted_keys());
    let socket = node.ask(Protocol::Etcd, &grpc::call(1, "/etcdserverpb.KV/Txn", &transaction), false);
    node.cluster.pass(Span::millis(500));
    assert!(says(&node.cluster.receive(socket), "too many keys to sort"));
    node.finish(&[socket]);
}

#[test]
fn transactions_wait_for_their_sorts_without_their_trees_c180() {
    let mut node = Node::new();
    let put = Message::default().with_bytes(1, "once").with_bytes(2, "1");
    let transaction = late_sort(&mut node, 8, most_sorted_keys() - 24);
    let transaction = transaction.with_bytes(2, Message::default().with_bytes(2, put));
    let sockets = [(); 8].map(|()| connect(&mut node.cluster, Protocol::Etcd));
    for socket in sockets {
        node.cluster.send(socket, &grpc::call(1, "/etcdserverpb.KV/Txn", &transaction));
    }
    node.cluster.pass(Span::secs(1));
    for socket in sockets {
        let reply = node.cluster.receive(socket);
        assert!(reply.ends_with(b"grpc-status\x010"), "{}", reply[reply.len().saturating_sub(200)..].escape_ascii());
    }
    let reader = node.ask(GATEWAY, &post("/v3/kv/range", r#"{"key":"b25jZQ=="}"#), false);
    node.cluster.pass(TICK);
    assert!(says(&node.cluster.receive(reader), r#""version":"8""#), "each transaction is executed once");
    node.finish(&[&sockets[..], &[reader]].concat());
}
