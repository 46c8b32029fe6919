//! The log of slow requests.

use base::account::{Ledger, Share};
use base::time::Span;
use diagnostics::{SlowRequest, SlowRequests};
use engine::audit::LogKeys;
use engine::limits::{SLOW_BURST_PER_CONNECTION, SLOW_LINES_BURST, SLOW_REQUESTS_KEPT};
use engine::replica::Wait;
use engine::slow::{Ending, cluster_stage};
use protocol::watch::Watch;

use super::*;

/// The stage, ending and key of each recorded request.
fn recorded(cluster: &MemoryCluster) -> Vec<(&'static str, Ending, String)> {
    let recent = cluster.logs.slow.recent().into_iter();
    recent.map(|one| (one.stage, one.ending, String::from_utf8_lossy(&one.key).into_owned())).collect()
}

fn stall(cluster: &mut MemoryCluster, disks: &[usize], ms: u64) {
    disks.iter().for_each(|node| cluster.nodes[*node].is_disk_stalled = true);
    cluster.pass(Span::millis(ms));
    disks.iter().for_each(|node| cluster.nodes[*node].is_disk_stalled = false);
    cluster.settle();
}

#[test]
fn a_slow_write_names_its_client_its_key_and_the_disk_that_held_it_c140() {
    for (protocol, operation) in PORTS.into_iter().zip(["update", "set", "Put"]) {
        let mut cluster = cluster();
        let mut client = Client::connect(&mut cluster, 0, protocol, "app", 7);
        client.put(&mut cluster, "app/fast", b"canary");
        stall(&mut cluster, &[0, 1, 2], 90);
        assert_eq!((client.replies(&mut cluster), logged("slow")), (1, vec![]));
        for (disks, stage) in [(&[0, 1, 2][..], "sync"), (&[1, 2], "replicate")] {
            client.put(&mut cluster, "app/k", &b"canary".repeat(500));
            stall(&mut cluster, disks, 300);
            let lines = logged("slow");
            let start = format!(
                "slow request: took=300ms stage={stage} result=done user=app address=10.0.0.7:5000 protocol={} \
                 operation={operation} key=\"app/...\" request_bytes=30",
                protocol.name()
            );
            assert!(matches!(&lines[..], [line] if line.starts_with(&start) && !line.contains("canary")), "{lines:?}");
        }
    }
}

#[test]
fn a_follower_says_that_it_waited_for_the_leader_or_had_none_c140() {
    for protocol in PORTS {
        let mut cluster = cluster();
        let mut client = Client::connect(&mut cluster, 1, protocol, "app", 7);
        client.put(&mut cluster, "app/warm", b"v");
        Client::connect(&mut cluster, 0, protocol, "app", 7).put(&mut cluster, "app/read", &[0; 5_000]);
        cluster.pass(Span::millis(20));
        let mut expected = Vec::new();
        // The native port redirects writes.
        if protocol != Protocol::Native {
            client.put(&mut cluster, "app/k", b"v");
            stall(&mut cluster, &[0, 1, 2], 300);
            expected.push(("forward", Ending::Done, "app/k".to_owned()));
        }
        cluster.nodes[1].is_cut_off = true;
        client.get(&mut cluster, "app/read");
        cluster.pass(Span::millis(150));
        cluster.nodes[1].is_cut_off = false;
        cluster.pass(Span::secs(1));
        expected.push(("confirm", Ending::Done, "app/read".to_owned()));
        assert_eq!(recorded(&cluster), expected, "{protocol:?}");
        assert!(cluster.logs.slow.recent().last().is_some_and(|read| read.reply_bytes >= 5_000));

        cluster.nodes[1].is_cut_off = true;
        cluster.pass(Span::secs(3));
        client.get(&mut cluster, "app/lost");
        cluster.pass(Span::secs(8));
        expected.push(("election", Ending::Failed, "app/lost".to_owned()));
        assert_eq!(recorded(&cluster), expected, "{protocol:?}");
    }
}

#[test]
pub fn a_stalled_write_is_reported_before_it_ends_and_when_its_client_leaves_c140() {
    for protocol in PORTS {
        let mut cluster = cluster();
        let [mut patient, mut hasty] = [7, 8].map(|host| Client::connect(&mut cluster, 0, protocol, "app", host));
        [&mut patient, &mut hasty].into_iter().for_each(|client| client.put(&mut cluster, "app/warm", b"v"));
        cluster.pass(Span::millis(20));
        cluster.nodes.iter_mut().for_each(|node| node.is_disk_stalled = true);
        patient.put(&mut cluster, "app/patient", b"v");
        hasty.put(&mut cluster, "app/hasty", b"v");
        cluster.pass(Span::millis(200));
        cluster.socket(hasty.socket).is_shut_down = true;
        cluster.notify(hasty.socket, true);
        // The replicas get no tick, so the leader does not step down yet.
        cluster.now += Span::secs(2);
        cluster.settle();
        let abandoned = ("sync", Ending::Abandoned, "app/hasty".to_owned());
        assert_eq!(
            recorded(&cluster),
            [abandoned, ("sync", Ending::Pending, "app/patient".to_owned())],
            "C-140: {protocol:?}"
        );
        cluster.pass(Span::secs(10));
        let all = recorded(&cluster);
        assert!(matches!(&all[..], [_, (_, Ending::Unknown, _)]), "{protocol:?}: {all:?}");
        assert_eq!(logged("slow").len(), 3);
    }
}

#[test]
fn a_long_listing_is_blamed_on_its_scan_and_those_behind_it_on_the_queue_c140() {
    let mut cluster = cluster();
    let mut redis = Client::connect(&mut cluster, 0, REDIS, "root", 7);
    redis.fill(&mut cluster, "k", 70);
    cluster.pass(Span::millis(20));
    let mut etcd = Client::connect(&mut cluster, 0, Protocol::Etcd, "root", 7);
    etcd.get(&mut cluster, "warm");
    cluster.pass(Span::millis(20));
    redis.redis(&mut cluster, "KEYS k*x");
    redis.redis(&mut cluster, "GET behind");
    etcd.etcd(&mut cluster, "KV/Range", Message::default().with_bytes(1, "k").with_bytes(2, "l").with_number(9, 1));
    // The requests get their read permit. From then on, each iteration of the loop takes 60 ms.
    (0..3).for_each(|_| _ = cluster.run_once());
    for _ in 0..60 {
        cluster.now += Span::millis(60);
        cluster.run_once();
    }
    let mut all = recorded(&cluster);
    all.sort_by(|one, other| one.2.cmp(&other.2));
    assert_eq!(
        all,
        [("queue", "behind"), ("scan", "k"), ("scan", "k*x")].map(|(stage, key)| (stage, Ending::Done, key.to_owned()))
    );
}

#[test]
fn a_client_that_does_not_read_is_the_cause_of_its_own_delay_c140() {
    for protocol in [Protocol::Native, Protocol::Etcd] {
        let mut cluster = cluster();
        Client::connect(&mut cluster, 0, REDIS, "app", 7).put(&mut cluster, "app/k", &[0; 900_000]);
        let mut client = Client::connect(&mut cluster, 0, protocol, "app", 7);
        cluster.socket(client.socket).output_max = 0;
        (0..8).for_each(|_| client.get(&mut cluster, "app/k"));
        cluster.pass(Span::millis(500));
        cluster.socket(client.socket).output_max = usize::MAX;
        cluster.notify(client.socket, false);
        cluster.pass(Span::millis(20));
        assert_eq!(client.replies(&mut cluster), 8);
        let all = recorded(&cluster);
        assert!(!all.is_empty() && all.iter().all(|(stage, ..)| *stage == "send"), "{protocol:?}: {all:?}");
    }
}

#[test]
fn a_held_redis_write_is_not_blamed_on_a_client_that_has_caught_up_c140() {
    let mut cluster = cluster();
    let mut flooder = Client::connect(&mut cluster, 0, REDIS, "app", 7);
    let mut client = Client::connect(&mut cluster, 0, REDIS, "root", 8);
    flooder.put(&mut cluster, "app/k", &vec![0; 400_000]);
    flooder.put(&mut cluster, "app/large", &vec![0; 100_000]);
    cluster.pass(Span::millis(20));
    cluster.socket(client.socket).output_max = 0;
    client.get(&mut cluster, "app/large");
    cluster.pass(Span::millis(20));

    // Appends to a large value fill the window, so the client's own append is held back.
    cluster.nodes.iter_mut().for_each(|node| node.is_disk_stalled = true);
    (0..100).for_each(|_| flooder.redis(&mut cluster, "APPEND app/k v"));
    cluster.settle();
    client.redis(&mut cluster, "APPEND app/k v");
    client.redis(&mut cluster, "KEYS after");
    cluster.settle();

    // Another io thread briefly takes all memory for replies, so the connection pauses for its unsent reply.
    let mut other_thread = Ledger::new(cluster.nodes[0].replica.published().clients.clone());
    let all = other_thread.free(Share::Replies) + other_thread.headroom(Share::Replies);
    let mut charged = 0;
    other_thread.count(Share::Replies, &mut charged, all);
    cluster.pass(Span::millis(10));
    other_thread.count(Share::Replies, &mut charged, 0);
    cluster.socket(client.socket).output_max = usize::MAX;
    cluster.notify(client.socket, false);

    stall(&mut cluster, &[0, 1, 2], 300);
    cluster.pass(Span::millis(20));
    assert_eq!(client.replies(&mut cluster), 3);
    let recent = cluster.logs.slow.recent().into_iter();
    let stages: Vec<_> = recent.filter(|one| one.user == "root").map(|one| one.stage).collect();
    assert_eq!(stages, ["queue", "queue"]);
}

#[test]
fn waiting_watches_and_locks_are_not_slow_c140() {
    let mut cluster = cluster();
    let mut native = Client::connect(&mut cluster, 0, Protocol::Native, "root", 7);
    native.native(&mut cluster, Request::Watch(Watch::default()));
    let mut etcd = Client::connect(&mut cluster, 0, Protocol::Etcd, "root", 7);
    etcd.etcd(&mut cluster, "Watch/Watch", Message::default().with_bytes(1, Message::default().with_bytes(1, "k").0));
    for stream in [3, 5] {
        cluster
            .send(etcd.socket, &grpc::call(stream, "/v3lockpb.Lock/Lock", &Message::default().with_bytes(1, "lock")));
    }
    cluster.pass(Span::secs(5));
    assert_eq!(etcd.replies(&mut cluster), 1, "one contender has the lock, and the other waits");
    cluster.send(etcd.socket, &[grpc::cancel(1), grpc::cancel(5)].concat());
    cluster.pass(Span::secs(1));
    assert_eq!(recorded(&cluster), []);
}

#[test]
fn a_stall_of_many_requests_gets_few_lines_that_count_the_rest_c140() {
    let mut cluster = cluster();
    cluster.logs.set_log_keys(LogKeys::Nothing);
    let mut clients: Vec<_> =
        (0..40).map(|host| Client::connect(&mut cluster, 0, Protocol::Native, "app", host)).collect();
    clients.iter_mut().for_each(|client| (0..20).for_each(|_| client.put(&mut cluster, "app/canary", b"v")));
    stall(&mut cluster, &[0, 1, 2], 300);
    cluster.pass(Span::secs(SLOW_LINES_BURST + 2));
    let lines = logged("slow");
    let omitted: usize = lines.iter().filter_map(|line| line.split_once("omitted=")?.1.parse::<usize>().ok()).sum();
    assert_eq!((lines.len() as u64, SLOW_LINES_BURST as usize + omitted), (SLOW_LINES_BURST + 1, 40 * 20));
    assert!(!lines.concat().contains("key="), "{lines:?}");
    let recent = cluster.logs.slow.recent();
    let of_last = recent.iter().filter(|one| one.connection == recent[SLOW_REQUESTS_KEPT - 1].connection).count();
    assert_eq!((recent.len(), of_last as u64), (SLOW_REQUESTS_KEPT, SLOW_BURST_PER_CONNECTION));

    cluster.logs.slow.set_threshold(None);
    clients[0].put(&mut cluster, "app/k", b"v");
    stall(&mut cluster, &[0, 1, 2], 3_000);
    assert_eq!(logged("slow"), [""; 0]);
}

#[test]
fn every_wait_of_the_replica_is_explained_and_no_read_waits_for_memory_c140() {
    for stage in Wait::ALL.into_iter().flat_map(|wait| [true, false].map(|is_write| cluster_stage(wait, is_write))) {
        let requests = vec![SlowRequest { stage: stage.to_owned(), ..SlowRequest::default() }];
        let report = SlowRequests::of(0, vec![(0, SlowRequests { requests, ..SlowRequests::default() })], Vec::new());
        assert_eq!(report.stages.len(), 1, "{stage}");
    }
    assert_eq!(cluster_stage(Wait::Memory, false), "confirm");
}

#[test]
fn an_etcd_write_that_its_client_gives_up_has_an_unknown_outcome() {
    let mut cluster = cluster();
    let unknown = |cluster: &MemoryCluster| {
        cluster.counts.errors().find(|(labels, _)| *labels == ["etcd", "unknown_outcome"]).map(|(_, count)| count)
    };
    let mut client = Client::connect(&mut cluster, 0, Protocol::Etcd, "app", 7);
    client.put(&mut cluster, "app/done", b"v");
    cluster.pass(Span::millis(20));
    cluster.nodes.iter_mut().for_each(|node| node.is_disk_stalled = true);
    client.put(&mut cluster, "app/cancelled", b"v");
    let cancelled = client.stream();
    client.put(&mut cluster, "app/left", b"v");
    cluster.pass(Span::millis(20));
    assert_eq!(unknown(&cluster), Some(0));
    cluster.send(client.socket, &grpc::cancel(cancelled));
    cluster.pass(Span::millis(20));
    assert_eq!(unknown(&cluster), Some(1));
    cluster.socket(client.socket).is_shut_down = true;
    cluster.notify(client.socket, true);
    cluster.pass(Span::millis(20));
    assert_eq!(unknown(&cluster), Some(2));
}
