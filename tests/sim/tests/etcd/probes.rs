//! The probes of the etcd port, in states that no transcript can reach.

use base::time::Span;
use engine::limits::POLLED_DISK_PROBE_MS;
use engine::limits::SYNC_HUNG_MS;
use engine::service::Caller;
use front::Protocol;
use protocol::{ClusterId, Incarnation, NodeId};
use support::cluster::{MemoryCluster, Socket};

use super::servers::{Raftkv, Server};

/// Returns the statuses of `/livez`, `/readyz` and `/health`.
fn probes(cluster: &mut MemoryCluster, node: usize) -> [u16; 3] {
    ["livez", "readyz", "health"].map(|page| {
        let socket = cluster.connect(node, Protocol::Etcd);
        cluster.send(socket, format!("HEAD /{page} HTTP/1.1\r\nHost: localhost\r\n\r\n").as_bytes());
        cluster.pass(Span::millis(200));
        let response = String::from_utf8(cluster.receive(socket)).expect("text");
        assert!(response.ends_with("\r\n\r\n"), "a response to HEAD has no body: {response}");
        response.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status line")
    })
}

#[test]
fn a_node_is_live_unless_it_hangs_and_ready_only_with_a_leader_c63() {
    let mut cluster = MemoryCluster::new(3);
    assert_eq!([0, 1].map(|node| probes(&mut cluster, node)), [[200; 3]; 2]);

    cluster.nodes[1].host.hung_for = Some(30);
    assert_eq!(probes(&mut cluster, 1), [503; 3]);

    cluster.nodes[2].is_cut_off = true;
    cluster.pass(Span::secs(3));
    assert_eq!(probes(&mut cluster, 2), [200, 503, 503]);
}

/// Begins a call at the gateway of a node.
fn open(cluster: &mut MemoryCluster, node: usize, path: &str, body: &str) -> Socket {
    let socket = cluster.connect(node, Protocol::Etcd);
    let request = format!("POST /v3/{path} HTTP/1.1\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    cluster.send(socket, request.as_bytes());
    cluster.pass(Span::millis(200));
    socket
}

/// Returns the response of a node to a call at the gateway.
fn post(cluster: &mut MemoryCluster, node: usize, path: &str, body: &str) -> String {
    let socket = open(cluster, node, path, body);
    String::from_utf8(cluster.receive(socket)).expect("text")
}

#[test]
fn health_fails_everywhere_while_hung_disks_leave_no_majority_c175() {
    let mut cluster = MemoryCluster::new(3);
    let hangs_after = Span::millis(POLLED_DISK_PROBE_MS + SYNC_HUNG_MS + 200);
    cluster.nodes[1].is_disk_stalled = true;
    assert_eq!(probes(&mut cluster, 0), [200; 3], "a poll does not wait for the disks");
    cluster.pass(hangs_after);
    assert_eq!([0, 2].map(|node| probes(&mut cluster, node)), [[200; 3]; 2]);

    cluster.nodes[2].is_disk_stalled = true;
    cluster.pass(hangs_after);
    assert_eq!([0, 1, 2].map(|node| probes(&mut cluster, node)), [[200, 200, 503]; 3]);
    for call in ["maintenance/status", "maintenance/alarm"] {
        assert!(post(&mut cluster, 0, call, "{}").contains("no write can be committed"), "{call}");
    }

    cluster.nodes[2].is_disk_stalled = false;
    cluster.pass(Span::millis(200));
    assert_eq!(probes(&mut cluster, 0), [200; 3]);
}

#[test]
fn a_survivor_serves_a_serializable_read_as_its_first_call_c177() {
    let mut cluster = MemoryCluster::new(3);
    post(&mut cluster, 0, "kv/put", r#"{"key":"YQ==","value":"Yg=="}"#);
    cluster.nodes[2].is_cut_off = true;
    cluster.pass(Span::secs(3));
    let response = post(&mut cluster, 2, "kv/range", r#"{"key":"YQ==","serializable":true}"#);
    assert!(response.contains(r#""value":"Yg==""#), "{response}");
}

/// Node 0 of a cluster of three has lost its disk, and has formed a cluster alone, which lacks all keys.
#[test]
fn a_stopped_second_cluster_serves_no_serializable_read_and_no_watch_c135() {
    let mut claim = MemoryCluster::new(3).nodes[1].replica.hello_to(NodeId(0));
    claim.cluster = ClusterId(8);
    for lost in claim.initial_members.iter_mut().filter(|member| member.id == NodeId(0)) {
        lost.incarnation = Incarnation(555);
    }
    let mut second = MemoryCluster::new(1);
    let watch = open(&mut second, 0, "watch", r#"{"create_request":{"key":"YQ=="}}"#);
    let created = String::from_utf8(second.receive(watch)).expect("text");
    assert!(created.contains(r#""created":true"#), "{created}");
    second.nodes[0].replica.called(second.now, &claim);
    second.pass(Span::secs(3));

    let end = String::from_utf8(second.receive(watch)).expect("text");
    assert!(end.contains("no leader"), "{end}");

    let status = post(&mut second, 0, "maintenance/status", "{}");
    assert!(status.contains("serves no clients"), "{status}");
    for (call, request) in [
        ("kv/range", r#"{"key":"YQ==","serializable":true}"#),
        ("kv/txn", r#"{"success":[{"request_range":{"key":"YQ==","serializable":true}}]}"#),
        ("cluster/member/list", "{}"),
    ] {
        let response = post(&mut second, 0, call, request);
        assert!(response.contains("no leader"), "{call}: {response}");
    }
}

/// `etcdctl endpoint health` reads a key, and counts "permission denied" as healthy.
#[test]
fn a_certificate_that_names_no_user_is_denied_and_not_asked_for_a_name() {
    let mut server = Raftkv::new();
    server.restrict();
    let cluster = &mut server.cluster;
    for (names, error) in [(vec!["probe".to_owned()], "permission denied"), (Vec::new(), "user name is empty")] {
        let socket = cluster.connect_as(0, Protocol::Etcd, Caller::remote(None, names));
        cluster.send(socket, b"POST /v3/kv/range HTTP/1.1\r\nContent-Length: 14\r\n\r\n{\"key\":\"YQ==\"}");
        cluster.pass(Span::millis(200));
        let response = String::from_utf8(cluster.receive(socket)).expect("text");
        assert!(response.contains(error), "{response}");
    }
}
