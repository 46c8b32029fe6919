//! Clusters under etcd's flags that turn TLS between their members on (C-121).

use serde_json::json;

use super::certificates::PEER_TLS;
use super::deployed::Deployed;
use super::{Gateway, LONG};
use crate::harness::wait_until;
use crate::tls::pki::Identity;

/// Starts members that have peer certificates, but peer URLs with `http`.
fn found(name: &str, size: usize) -> Deployed {
    let mut deployed = Deployed::prepare(name, size);
    let ca = Identity::ca();
    ca.node().install(&deployed.cluster.dir, "peer", &ca.pem);
    deployed.start_plain(PEER_TLS);
    deployed
}

fn update_to_https(deployed: &Deployed, node: usize) {
    let mut gateway = Gateway::connect(&deployed.cluster, node);
    let id = gateway.call("maintenance/status", json!({}))["header"]["member_id"].clone();
    let update = json!({ "ID": id, "peerURLs": [format!("https://{}", deployed.cluster.ports.peer(node))] });
    wait_until(LONG, "the URL is updated", || gateway.try_call("cluster/member/update", update.clone()).is_ok());
}

/// Starts a member whose flags have `https` only for itself.
fn start_with_https(deployed: &mut Deployed, node: usize, more: &str) {
    let own = deployed.cluster.ports.peer(node);
    let flags = deployed.flags(node, ["http"; 2]).replace(&format!("http://{own}"), &format!("https://{own}"));
    deployed.start(node, &format!("{flags} {PEER_TLS} {more}"));
}

#[test]
fn tls_is_turned_on_member_by_member_c121() {
    for updates_all_first in [false, true] {
        let mut deployed = found("schemes-rolling", 3);
        (0..3).filter(|_| updates_all_first).for_each(|node| update_to_https(&deployed, node));
        for node in 0..3 {
            update_to_https(&deployed, node);
            deployed.cluster.stop(node, LONG);
            start_with_https(&mut deployed, node, "");
            (0..3).for_each(|node| deployed.wait_until_ready(node));
            Gateway::connect(&deployed.cluster, node).put("k", "v");
        }
        // The cluster's list outranks the flags from the first call on.
        deployed.cluster.kill_all();
        (0..3).for_each(|node| start_with_https(&mut deployed, node, ""));
        (0..3).for_each(|node| deployed.wait_until_ready(node));
        for node in 0..3 {
            let metrics = deployed.page(node, "/metrics").expect("a page");
            assert!(
                metrics.contains("peer_connections_turned_away_total{cause=\"plain\"} 0"),
                "{}",
                deployed.log(node)
            );
        }
    }
}

#[test]
fn a_new_member_with_tls_fetches_a_snapshot_from_one_without_c121() {
    let mut deployed = Deployed::prepare("schemes-snapshot", 2);
    let ca = Identity::ca();
    ca.node().install(&deployed.cluster.dir, "peer", &ca.pem);
    deployed.cluster.founders = 1;
    deployed.start_plain(PEER_TLS);
    // A forced cluster begins with a snapshot, which every new member needs.
    deployed.cluster.kill_all();
    deployed.start_plain(&format!("{PEER_TLS} --force-new-cluster"));
    let added = json!({ "peerURLs": [format!("https://{}", deployed.cluster.ports.peer(1))] });
    Gateway::connect(&deployed.cluster, 0).call("cluster/member/add", added);
    deployed.cluster.founders = 2;
    start_with_https(&mut deployed, 1, "--initial-cluster-state=existing");
    deployed.wait_until_ready(1);
    deployed.wait_for_line(1, "fetching");
}

#[test]
fn members_that_got_tls_without_an_update_keep_it_c121() {
    let mut deployed = found("schemes-outdated", 2);
    deployed.cluster.kill_all();
    (0..2).for_each(|node| start_with_https(&mut deployed, node, ""));
    (0..2).for_each(|node| deployed.wait_until_ready(node));
}

#[test]
fn a_member_that_joins_an_outdated_list_dials_by_its_flags_c121() {
    let mut deployed = Deployed::prepare("schemes-late", 2);
    let ca = Identity::ca();
    ca.node().install(&deployed.cluster.dir, "peer", &ca.pem);
    deployed.cluster.founders = 1;
    deployed.start_plain(PEER_TLS);
    deployed.cluster.kill_all();
    start_with_https(&mut deployed, 0, "");
    deployed.wait_until_ready(0);
    let added = json!({ "peerURLs": [format!("https://{}", deployed.cluster.ports.peer(1))] });
    Gateway::connect(&deployed.cluster, 0).call("cluster/member/add", added);
    deployed.cluster.founders = 2;
    let founder = deployed.cluster.ports.peer(0);
    let listed = deployed.flags(1, ["http"; 2]).replace(&format!("http://{founder}"), &format!("https://{founder}"));
    let own = deployed.cluster.ports.peer(1);
    let flags = listed.replace(&format!("http://{own}"), &format!("https://{own}"));
    // The second start has the cluster's list.
    for _ in 0..2 {
        deployed.start(1, &format!("{flags} {PEER_TLS} --initial-cluster-state=existing"));
        deployed.wait_until_ready(1);
        deployed.cluster.kill(1);
    }
    let metrics = deployed.page(0, "/metrics").expect("a page");
    assert!(metrics.contains("peer_connections_turned_away_total{cause=\"plain\"} 0"), "{}", deployed.log(0));
}

#[test]
fn a_member_without_tls_starts_although_its_peer_certificate_is_missing_c121() {
    let mut deployed = Deployed::prepare("schemes-missing", 1);
    deployed.start_plain(PEER_TLS);
    deployed.wait_for_line(0, "this member cannot dial a peer URL with https: peer.cert: cannot read it");
}
