//! The probes of the etcd port, in states that no transcript can reach.

use engine::time::Span;
use front::Protocol;
use support::cluster::MemoryCluster;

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
