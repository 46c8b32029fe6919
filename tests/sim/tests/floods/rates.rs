//! Rate limits.

use base::time::Span;
use diagnostics::{Limit, Subject};
use protocol::command::Leases;
use protocol::watch::Watch;
use support::cluster::Node;

use super::*;

fn limit(cluster: &MemoryCluster, subject: Subject, requests_per_second: Option<u64>, bytes_per_second: Option<u64>) {
    assert!(cluster.rates.add(Limit { subject, requests_per_second, bytes_per_second }));
}

fn app() -> Subject {
    Subject::User(Some("app".to_owned()))
}

/// Lets each client make one request after another for some seconds. Returns the numbers of their replies.
fn flood(
    cluster: &mut MemoryCluster,
    clients: &mut [Client],
    seconds: u64,
    request: impl Fn(&mut Client, &mut MemoryCluster),
) -> Vec<usize> {
    let mut counts = vec![0; clients.len()];
    clients.iter_mut().for_each(|client| request(client, cluster));
    for _ in 0..seconds * 100 {
        cluster.pass(Span::millis(10));
        for (client, count) in clients.iter_mut().zip(&mut counts) {
            if client.replies(cluster) > 0 {
                *count += 1;
                request(client, cluster);
            }
        }
    }
    counts
}

#[test]
pub fn all_connections_and_threads_of_a_user_share_its_rate_fairly_c142() {
    let mut cluster = cluster();
    limit(&cluster, app(), Some(60), None);
    let connect = |number: usize| {
        let user = if number < 6 { "app" } else { "job" };
        Client::connect(&mut cluster, number % 2, PORTS[number % 3], user, number as u8)
    };
    let mut clients: Vec<_> = (0..9).map(connect).collect();
    let counts = flood(&mut cluster, &mut clients, 5, |client, cluster| client.get(cluster, "app/k"));
    // Five seconds, and a burst of one.
    assert!(counts[..6].iter().all(|count| (59..=61).contains(count)), "C-142: {counts:?}");
    assert_eq!(counts[6..], [500; 3]);
    let recent = cluster.logs.slow.recent();
    assert!(recent.len() <= 6 && recent.iter().all(|one| one.stage == "limit"), "at most one per client: {recent:?}");
    assert_eq!(logged("slow"), [""; 0], "a wait for a limit gets no line");
}

#[test]
fn a_wait_for_a_limit_is_reported_with_its_client_c142() {
    for protocol in PORTS {
        let mut cluster = cluster();
        limit(&cluster, app(), Some(1), None);
        let mut client = Client::connect(&mut cluster, 0, protocol, "app", 7);
        assert!(!cluster.rates.has_delayed_recently(cluster.now));
        (0..4).for_each(|_| client.get(&mut cluster, "app/k"));
        cluster.pass(Span::secs(5));
        let [delayed] = &cluster.logs.slow.recent()[..] else { panic!("{:?}", cluster.logs.slow.recent()) };
        assert_eq!((delayed.stage, &*delayed.user, delayed.protocol), ("limit", "app", protocol.name()));
        assert!(delayed.took >= Span::millis(900), "{delayed:?}");
        let is_reported = [0, 60].map(|later| cluster.rates.has_delayed_recently(cluster.now + Span::secs(later)));
        assert_eq!(is_reported, [true, false]);
    }
}

#[test]
fn a_pipeline_is_slowed_and_loses_nothing_until_the_limit_is_lifted_c142() {
    for protocol in PORTS {
        let mut cluster = cluster();
        // A thousand calls may wait at a node with 1 GiB.
        cluster.nodes[0].replica.published().clients.set_limit((1 << 30) / 10);
        limit(&cluster, app(), Some(100), None);
        let mut client = Client::connect(&mut cluster, 0, protocol, "app", 7);
        (0..1_000).for_each(|number| client.put(&mut cluster, &format!("app/{number}"), b"v"));
        cluster.pass(Span::secs(3));
        // Up to 64 Redis commands share one log entry, and begin together.
        let early = client.replies(&mut cluster);
        assert!((400..=400 + 64).contains(&early), "{protocol:?}: {early}");
        cluster.rates.reset();
        cluster.pass(Span::millis(20));
        assert_eq!((early + client.replies(&mut cluster), cluster.nodes[0].replica.published().keys()), (1_000, 1_000));
        assert!(cluster.logs.slow.recent().iter().all(|one| one.stage == "limit"));
    }
}

#[test]
fn bytes_count_in_both_directions_but_events_are_free_c142() {
    for protocol in PORTS {
        let mut cluster = cluster();
        Client::connect(&mut cluster, 0, REDIS, "root", 1).put(&mut cluster, "app/k", &[0; 10_000]);
        for writes in [false, true] {
            limit(&cluster, app(), None, Some(100_000));
            let mut clients = [Client::connect(&mut cluster, 0, protocol, "app", 7)];
            let counts = flood(&mut cluster, &mut clients, 4, |client, cluster| match writes {
                true => client.put(cluster, "app/k", &[0; 10_000]),
                false => client.get(cluster, "app/k"),
            });
            assert!((48..=51).contains(&counts[0]), "{protocol:?}, {writes}: {counts:?}");
        }
    }
    for protocol in [Protocol::Native, Protocol::Etcd] {
        let mut cluster = cluster();
        limit(&cluster, app(), None, Some(1_000));
        let mut client = Client::connect(&mut cluster, 0, protocol, "app", 7);
        match protocol {
            Protocol::Native => {
                client.native(&mut cluster, Request::Watch(Watch { from: b"app/", to: b"app0", ..Watch::default() }))
            }
            _ => client.etcd(
                &mut cluster,
                "Watch/Watch",
                Message::default().with_bytes(1, Message::default().with_bytes(1, "app/k").0),
            ),
        }
        cluster.pass(Span::millis(20));
        Client::connect(&mut cluster, 0, REDIS, "root", 1).put(&mut cluster, "app/k", &[0; 100_000]);
        cluster.pass(Span::millis(20));
        assert!(cluster.receive(client.socket).len() > 100_000);
        client.get(&mut cluster, "app/other");
        cluster.pass(Span::millis(20));
        assert_eq!(client.replies(&mut cluster), 1, "{protocol:?}");
    }
}

#[test]
fn a_wildcard_limits_each_address_on_its_own_and_the_stricter_limit_wins_c142() {
    let mut cluster = cluster();
    limit(&cluster, Subject::Address(None), Some(20), None);
    limit(&cluster, Subject::Address(Some([10, 0, 0, 3].into())), None, None);
    limit(&cluster, app(), Some(10), None);
    let clients = [("job", 1), ("job", 2), ("job", 3), ("app", 4)];
    let mut clients = clients.map(|(user, host)| Client::connect(&mut cluster, 0, REDIS, user, host));
    let counts = flood(&mut cluster, &mut clients, 2, |client, cluster| client.get(cluster, "app/k"));
    assert!(counts.iter().zip([60, 60, 200, 30]).all(|(count, expected)| count.abs_diff(expected) <= 1), "{counts:?}");
}

#[test]
fn renewals_and_probes_pass_a_user_who_is_deep_in_debt_c142() {
    let mut cluster = cluster();
    let [mut native, mut redis, mut etcd] = PORTS.map(|protocol| Client::connect(&mut cluster, 0, protocol, "app", 7));
    etcd.etcd(&mut cluster, "Lease/LeaseGrant", Message::default().with_number(1, 60).with_number(2, 9));
    cluster.pass(Span::millis(20));
    limit(&cluster, app(), Some(1), None);
    (0..100).for_each(|_| etcd.get(&mut cluster, "app/k"));
    cluster.pass(Span::millis(20));
    assert_eq!(etcd.replies(&mut cluster), 1 + 2);

    etcd.etcd(&mut cluster, "Lease/LeaseKeepAlive", Message::default().with_number(1, 9));
    etcd.etcd(&mut cluster, "Maintenance/Status", Message::default());
    native.native(&mut cluster, Request::Write(Command::KeepLeases(Leases::one(&[1; 8]))));
    native.native(&mut cluster, Request::Status);
    redis.redis(&mut cluster, "PING");
    redis.redis(&mut cluster, "GET app/k");
    redis.redis(&mut cluster, "PING");
    cluster.pass(Span::millis(500));
    assert_eq!([&etcd, &native, &redis].map(|client| client.replies(&mut cluster)), [2, 2, 1]);
}

#[test]
fn requests_that_were_given_up_do_not_delay_later_ones_c142() {
    for protocol in PORTS {
        let mut cluster = cluster();
        limit(&cluster, app(), Some(1), None);
        let mut clients: Vec<_> = (0..100).map(|_| Client::connect(&mut cluster, 0, protocol, "app", 7)).collect();
        clients.iter_mut().for_each(|client| client.get(&mut cluster, "app/k"));
        cluster.pass(Span::millis(20));
        for client in &clients {
            match protocol {
                Protocol::Etcd => cluster.send(client.socket, &grpc::cancel(client.stream())),
                _ => cluster.notify(client.socket, true),
            }
        }
        cluster.pass(Span::secs(3));
        let mut late = Client::connect(&mut cluster, 0, protocol, "app", 7);
        late.get(&mut cluster, "app/k");
        cluster.pass(Span::millis(1_100));
        assert_eq!(late.replies(&mut cluster), 1, "{protocol:?}");
    }
}

#[test]
fn large_json_requests_that_were_given_up_do_not_delay_later_ones_c142() {
    let mut cluster = cluster();
    limit(&cluster, app(), Some(1), None);
    let body = format!(r#"{{"key":"YXBwL2s=","value":"{}"}}"#, "A".repeat(200_000));
    let post = format!("POST /v3/kv/put HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let caller = Caller::remote(Some(([10, 0, 0, 7], 5_000).into()), vec!["app".to_owned()]);
    let sockets = [(); 12].map(|()| cluster.connect_as(0, Protocol::Etcd, caller.clone()));
    sockets.iter().for_each(|socket| cluster.send(*socket, post.as_bytes()));
    cluster.pass(Span::millis(1_100));
    let answered = sockets.iter().filter(|socket| cluster.receive(**socket).starts_with(b"HTTP/1.1 200")).count();
    assert_eq!(answered, 3);
    sockets.iter().for_each(|socket| cluster.notify(*socket, true));
    cluster.pass(Span::secs(3));
    let mut late = Client::connect(&mut cluster, 0, REDIS, "app", 7);
    late.get(&mut cluster, "app/k");
    cluster.pass(Span::millis(1_100));
    assert_eq!(late.replies(&mut cluster), 1);
}

#[test]
fn each_watch_on_an_etcd_stream_is_a_request_and_events_pass_those_that_wait_c142() {
    let mut cluster = cluster();
    limit(&cluster, app(), Some(10), None);
    let client = Client::connect(&mut cluster, 0, Protocol::Etcd, "app", 7);
    let create = Message::default().with_bytes(1, Message::default().with_bytes(1, "app/k").0);
    let call = grpc::call(1, "/etcdserverpb.Watch/Watch", &create);
    // The call ends with the head of a frame, and a message with its prefix.
    let (start, message) = call.split_at(call.len() - 5 - create.0.len());
    cluster.send(
        client.socket,
        &[&start[..start.len() - 9], &grpc::frame(grpc::DATA, 0, 1, &message.repeat(100))].concat(),
    );
    let messages_within = |cluster: &mut MemoryCluster, ms| {
        cluster.pass(Span::millis(ms));
        let bytes = cluster.receive(client.socket);
        let mut rest = &bytes[..];
        let frames = std::iter::from_fn(|| Frame::read(&mut rest)).filter(|frame| frame.kind == grpc::DATA);
        let mut data: Vec<u8> = frames.flat_map(|frame| frame.payload).collect();
        std::iter::from_fn(|| grpc::take_message(&mut data)).count()
    };
    assert_eq!(messages_within(&mut cluster, 1_020), 21);
    Client::connect(&mut cluster, 0, REDIS, "root", 1).put(&mut cluster, "app/k", b"v");
    assert_eq!(messages_within(&mut cluster, 20), 21, "each watch has its event");
    cluster.rates.reset();
    assert_eq!(messages_within(&mut cluster, 20), 100 - 21);
}

#[test]
fn a_node_that_stops_refuses_the_etcd_calls_that_wait_c142() {
    let mut cluster = cluster();
    limit(&cluster, app(), Some(1), None);
    let mut client = Client::connect(&mut cluster, 0, Protocol::Etcd, "app", 7);
    (0..10).for_each(|_| client.get(&mut cluster, "app/k"));
    cluster.pass(Span::millis(20));
    assert_eq!(client.replies(&mut cluster), 2);
    let Node { front, host, .. } = &mut cluster.nodes[0];
    front.stop();
    front.finish_calls(host);
    front.write(cluster.now, host);
    assert!(!front.has_unfinished());
    assert_eq!(client.replies(&mut cluster), 8);
}

#[test]
pub fn waiting_connections_leave_the_buffers_to_others_c143() {
    for protocol in [Protocol::Native, REDIS] {
        let mut cluster = cluster();
        // The account must have memory for the connections, and let them read ahead into the whole pool.
        cluster.nodes[0].replica.published().clients.set_limit(4 << 30);
        limit(&cluster, app(), None, Some(1));
        let mut large = Client::connect(&mut cluster, 0, protocol, "app", 7);
        (0..2).for_each(|_| large.put(&mut cluster, "app/k", &[0; 600_000]));
        cluster.pass(Span::millis(10));
        assert_eq!(large.replies(&mut cluster), 1);
        assert!(cluster.socket(large.socket).input.len() > 590_000, "the second request is not read");
        // The pool has 4,096 of the smallest buffers.
        (0..4_200).for_each(|_| Client::connect(&mut cluster, 0, protocol, "app", 7).get(&mut cluster, "app/k"));
        let mut other = Client::connect(&mut cluster, 0, protocol, "job", 7);
        other.put(&mut cluster, "app/k", &[0; 1_000_000]);
        cluster.pass(Span::millis(10));
        assert_eq!(other.replies(&mut cluster), 1, "C-143: {protocol:?}");
    }
}

#[test]
fn waiting_calls_leave_memory_to_other_etcd_clients_c143() {
    let mut cluster = cluster();
    limit(&cluster, app(), Some(1), None);
    let [mut limited, mut other] = ["app", "job"].map(|user| Client::connect(&mut cluster, 0, Protocol::Etcd, user, 7));
    for _ in 0..3_000 {
        limited.put(&mut cluster, "app/k", &[0; 15_000]);
        cluster.settle();
    }
    assert!(limited.replies(&mut cluster) > 2_000, "the calls that do not fit are refused");
    other.put(&mut cluster, "app/other", &[0; 15_000]);
    cluster.pass(Span::millis(20));
    assert_eq!(cluster.nodes[0].replica.published().keys(), 2);
}
