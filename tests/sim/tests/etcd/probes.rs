//! The probes of the etcd port, in states that no transcript can reach.

use engine::service::Caller;
use engine::time::Span;
use front::Protocol;
use support::cluster::MemoryCluster;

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
