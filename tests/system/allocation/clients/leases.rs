//! The memory for the listings and renewals of etcd's leases (C-180).

use super::*;

fn list_leases(stream: u32) -> Vec<u8> {
    grpc::call(stream, "/etcdserverpb.Lease/LeaseLeases", &Message::default())
}

#[test]
fn a_listing_of_leases_keeps_its_charge_while_further_leases_are_granted_c180() {
    let mut node = Node::new();
    let granter = connect(&mut node.cluster, Protocol::Etcd);
    let lease = Message::default().with_number(1, 3_600);
    let mut grants = (1..).step_by(2).map(|stream| grpc::call(stream, "/etcdserverpb.Lease/LeaseGrant", &lease));
    for _ in 0..30 {
        let batch: Vec<u8> = grants.by_ref().take(100).flatten().collect();
        node.cluster.send(granter, &batch);
        node.cluster.pass(TICK);
        node.cluster.receive(granter);
    }
    assert_eq!(node.cluster.nodes[0].replica.published().sessions().leases, 3_000);

    let mut sockets: Vec<_> = (0..60).map(|_| connect(&mut node.cluster, Protocol::Etcd)).collect();
    for (iteration, grant) in grants.take(20).enumerate() {
        node.cluster.send(granter, &grant);
        if iteration == 5 {
            sockets.iter().for_each(|socket| node.cluster.send(*socket, &list_leases(1)));
        }
        node.cluster.run_once();
    }
    let first = node.cluster.receive(sockets[0]);
    assert!(first.ends_with(b"grpc-status\x010"), "the first call waits again, with its list");
    sockets.push(granter);
    node.finish(&sockets);
}

#[test]
fn cancelled_listings_of_leases_do_not_pile_up_c180() {
    let mut cluster = MemoryCluster::new(3);
    let [cancelling, waiting] = [(); 2].map(|()| cluster.connect(1, Protocol::Etcd));
    for socket in [cancelling, waiting] {
        cluster.send(socket, &grpc::greeting(1 << 22));
    }
    cluster.settle();
    let credits = cluster.nodes[1].front.service().credits();
    cluster.nodes[1].is_cut_off = true;
    let keys = Message::default().with_number(1, 7).with_number(2, 1);
    for stream in (1..80).step_by(4) {
        let calls = [list_leases(stream), grpc::call(stream + 2, "/etcdserverpb.Lease/LeaseTimeToLive", &keys)];
        for frames in [calls, [stream, stream + 2].map(grpc::cancel)] {
            cluster.send(cancelling, &frames.concat());
            cluster.run_once();
        }
    }
    assert_eq!(credits - cluster.nodes[1].front.service().credits(), 1, "one listing is in flight");

    // The next listing begins although the one before it has lost its connection.
    cluster.send(waiting, &list_leases(1));
    cluster.socket(cancelling).is_shut_down = true;
    cluster.notify(cancelling, true);
    cluster.run_once();
    cluster.nodes[1].is_cut_off = false;
    cluster.pass(Span::secs(2));
    assert!(cluster.receive(waiting).ends_with(b"grpc-status\x010"));
}

#[test]
fn renewals_wait_in_their_stream_while_its_queue_does_not_fit_c180() {
    let mut node = Node::new();
    let sockets: Vec<Socket> =
        (0..40).map(|_| node.ask(Protocol::Etcd, &open_stream("/etcdserverpb.Lease/LeaseKeepAlive"), false)).collect();
    node.cluster.settle();
    let renewals = grpc::frame(grpc::DATA, 0, 1, &[0, 0, 0, 0, 2, 8, 1].repeat(1_000));
    sockets.iter().for_each(|socket| node.cluster.send(*socket, &renewals));
    while node.cluster.run_once() {
        assert!(node.account.used_of(Share::Connections) as u64 <= BYTES_MIN / 4, "the share holds");
    }
    node.cluster.pass(Span::millis(100));
    for socket in &sockets {
        let output = node.cluster.receive(*socket);
        let mut output = &output[..];
        let replies = std::iter::from_fn(|| grpc::Frame::read(&mut output)).filter(|frame| frame.kind == grpc::DATA);
        assert_eq!(replies.count(), 1_000);
    }
    node.finish(&sockets);
}
