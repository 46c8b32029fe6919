//! The Cluster service in states that no transcript can reach: at a follower, without a majority, and through the
//! gateway.

use base::time::Span;
use front::Protocol;
use protocol::NodeId;
use serde_json::{Value as Json, json};
use support::cluster::MemoryCluster;

/// Makes a call of the gateway at `node`, and waits up to ten seconds for its reply.
fn call(cluster: &mut MemoryCluster, node: usize, name: &str, request: &Json) -> Json {
    let (socket, body) = (cluster.connect(node, Protocol::Etcd), request.to_string());
    let head = format!("POST /v3/cluster/member/{name} HTTP/1.1\r\nContent-Length: {}\r\n\r\n", body.len());
    cluster.send(socket, (head + &body).as_bytes());
    for _ in 0..100 {
        cluster.pass(Span::millis(100));
        if let Some((_, body)) = String::from_utf8(cluster.receive(socket)).expect("text").split_once("\r\n\r\n") {
            return serde_json::from_str(body).expect("JSON");
        }
    }
    panic!("no reply to {name}")
}

fn add(cluster: &mut MemoryCluster, node: usize, url: &str) -> Json {
    call(cluster, node, "add", &json!({ "peerURLs": [url] }))
}

fn ids(reply: &Json) -> Vec<&str> {
    let members = reply["members"].as_array().unwrap_or_else(|| panic!("{reply}"));
    members.iter().map(|member| member["ID"].as_str().expect("an id")).collect()
}

#[test]
fn a_follower_has_the_leader_make_each_change_and_then_lists_it_c132() {
    let mut cluster = MemoryCluster::new(3);
    let added = add(&mut cluster, 1, "https://New:2380");
    assert_eq!(added["member"], json!({ "ID": "4", "peerURLs": ["https://New:2380"] }));
    assert_eq!((ids(&added), &added["members"][3]), (vec!["1", "2", "3", "4"], &added["member"]));
    assert_eq!(call(&mut cluster, 1, "list", &json!({}))["members"], added["members"]);
    assert_eq!(add(&mut cluster, 2, "http://new:2380")["message"], "etcdserver: Peer URLs already exists");

    let updated = call(&mut cluster, 2, "update", &json!({ "ID": "4", "peerURLs": ["http://b:1", "http://a:1"] }));
    assert_eq!(updated["members"][3]["peerURLs"], json!(["http://b:1", "http://a:1"]));
    let invalid = call(&mut cluster, 2, "update", &json!({ "ID": "4", "peerURLs": ["b:1"] }));
    assert_eq!(invalid["message"], "etcdserver: given member URLs are invalid");
    let promoted = call(&mut cluster, 1, "promote", &json!({ "ID": "4" }));
    assert_eq!(promoted["message"], "etcdserver: can only promote a learner member");
    assert_eq!(ids(&call(&mut cluster, 2, "remove", &json!({ "ID": "4" }))), ["1", "2", "3"]);
    assert_eq!(add(&mut cluster, 0, "https://New:2380")["member"]["ID"], "5");
}

#[test]
fn a_cluster_of_one_serves_although_its_second_voter_never_starts_c131() {
    let mut cluster = MemoryCluster::new(1);
    assert_eq!(ids(&add(&mut cluster, 0, "http://b:2380")), ["1", "2"]);
    let third = add(&mut cluster, 0, "http://c:2380");
    assert_eq!(third["message"], "etcdserver: re-configuration failed due to not enough started members");
    let findings = cluster.nodes[0].replica.published().findings(cluster.now);
    assert!(
        findings.iter().any(|finding| finding.text.contains("b:2380 was added and has not joined")),
        "{findings:?}"
    );
    assert_eq!(ids(&call(&mut cluster, 0, "remove", &json!({ "ID": "2" }))), ["1"]);
}

#[test]
fn the_leader_and_the_called_node_can_be_removed_c133() {
    for (at, removed, left) in [(0, "1", ["2", "3"]), (1, "1", ["2", "3"]), (2, "3", ["1", "2"])] {
        let mut cluster = MemoryCluster::new(3);
        assert_eq!(ids(&call(&mut cluster, at, "remove", &json!({ "ID": removed }))), left);
        assert_eq!(ids(&call(&mut cluster, 1, "list", &json!({ "linearizable": true }))), left);
    }
}

#[test]
fn no_change_is_made_without_a_majority_before_or_after_it_c132() {
    let mut cluster = MemoryCluster::new(3);
    cluster.nodes[2].is_cut_off = true;
    cluster.pass(Span::secs(3));
    assert_eq!(call(&mut cluster, 0, "remove", &json!({ "ID": "2" }))["message"], "etcdserver: unhealthy cluster");
    assert_eq!(add(&mut cluster, 2, "http://d:2380")["message"], "etcdserver: no leader");
    assert_eq!(ids(&call(&mut cluster, 1, "remove", &json!({ "ID": "3" }))), ["1", "2"]);
    assert_eq!(cluster.nodes[0].replica.published().listed().member(NodeId(2)), None);
}

#[test]
fn urls_beyond_the_limit_are_refused_c132() {
    let mut cluster = MemoryCluster::new(1);
    let urls = Vec::from_iter((1..1_000).map(|port| format!("http://a:{port}")));
    for count in [80, 999] {
        let refused = call(&mut cluster, 0, "add", &json!({ "peerURLs": urls[..count] }));
        assert!(refused["message"].as_str().is_some_and(|text| text.contains("may have 1 KiB")), "{refused}");
    }
}
