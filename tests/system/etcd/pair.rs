//! A witness behind the etcd port, whose clients and deployers know nothing of it.

use protocol::pair::WITNESS_LEVEL;
use serde_json::{Value, json};
use support::bucket::FakeStore;

use super::deployed::Deployed;
use super::{Gateway, LONG, b64};
use crate::harness::{succeeded, wait_until};
use crate::pair::{BUCKET, LOCATION, Pair, credentials, fails_over};

fn peer_url(deployed: &Deployed, node: usize) -> String {
    format!("http://{}", deployed.cluster.ports.peer(node))
}

/// Starts a member with the flags that kubeadm gives it, when the earlier ones exist.
fn start(deployed: &mut Deployed, node: usize) {
    let members = Vec::from_iter((0..=node).map(|member| format!("m{member}={}", peer_url(deployed, member))));
    let state = if node == 0 { "new" } else { "existing" };
    let line = format!(
        "{} --initial-cluster={} --initial-cluster-state={state} RAFTKV_WITNESS_CREDENTIALS=key",
        deployed.flags(node, ["http"; 2]),
        members.join(",")
    );
    deployed.start(node, &line);
}

/// Adds a learner and promotes it, and returns its id. Only the promotion is repeated, as by kubeadm.
fn join(deployed: &mut Deployed, node: usize) -> Value {
    let mut gateway = Gateway::connect(&deployed.cluster, 0);
    let learner = json!({ "peerURLs": [peer_url(deployed, node)], "isLearner": true });
    let id = gateway.call("cluster/member/add", learner)["member"]["ID"].clone();
    start(deployed, node);
    wait_until(LONG, "the promotion", || gateway.try_call("cluster/member/promote", json!({ "ID": id })).is_ok());
    deployed.wait_until_ready(node);
    id
}

/// Go clients that sync their endpoints forget each learner.
#[test]
fn a_demoted_member_is_listed_as_a_voter() {
    let mut pair = Pair::prepare("etcd-pair-listed", 2, &[], FakeStore::start(BUCKET));
    super::start_all(&mut pair);
    pair = pair.with_witness();
    pair.kill(1);
    let mut gateway = Gateway::connect(&pair, 0);
    let put = json!({ "key": b64(b"alone"), "value": b64(b"1") });
    wait_until(LONG, "the survivor serves", || gateway.try_call("kv/put", put.clone()).is_ok());
    let members = gateway.call("cluster/member/list", json!({}))["members"].as_array().cloned().expect("a list");
    assert!(members.len() == 2 && members.iter().all(|member| member["isLearner"] != true), "{members:?}");
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_deployer_adds_and_removes_members_and_two_of_them_fail_over_c386() {
    let store = FakeStore::start(BUCKET);
    let mut deployed = Deployed::prepare("etcd-pair", 3);
    std::fs::write(deployed.path("key"), credentials("test")).expect("a file for the key");
    start(&mut deployed, 0);
    deployed.wait_until_ready(0);
    let first = deployed.cluster.ports.etcd(0);
    let set = ["witness", "set", LOCATION, "--s3-endpoint", &store.endpoint(), "--timeout=30s"];
    assert!(succeeded(&deployed.cluster.cli_at(&first, &set)).contains("when the cluster has a second voter"));

    join(&mut deployed, 1);
    wait_until(LONG, "the pair fails over", || fails_over(&first));
    let third = join(&mut deployed, 2);
    let mut gateway = Gateway::connect(&deployed.cluster, 0);
    gateway.call("cluster/member/remove", json!({ "ID": third }));
    wait_until(LONG, "the pair fails over again", || fails_over(&first));
    gateway.call("kv/put", json!({ "key": b64(b"before"), "value": b64(b"1") }));

    deployed.cluster.kill(0);
    let mut gateway = Gateway::connect(&deployed.cluster, 1);
    let put = json!({ "key": b64(b"alone"), "value": b64(b"2") });
    wait_until(LONG, "the survivor serves", || gateway.try_call("kv/put", put.clone()).is_ok());
    // A deployer that saw a learner would try to promote it, or to add it again.
    let members = gateway.call("cluster/member/list", json!({}))["members"].as_array().cloned().expect("a list");
    assert!(members.len() == 2 && members.iter().all(|member| member["isLearner"] != true), "{members:?}");

    start(&mut deployed, 0);
    wait_until(LONG, "the pair fails over at last", || fails_over(&first));
    let mut gateway = Gateway::connect(&deployed.cluster, 0);
    let second = members.iter().find(|member| member["name"] == "m1").expect("it is listed");
    gateway.call("cluster/member/remove", json!({ "ID": second["ID"] }));
    assert_eq!(gateway.call("kv/range", json!({ "key": b64(b"alone") }))["kvs"][0]["value"], b64(b"2"));
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn a_forced_member_closes_the_witness_and_has_none_afterwards_c137() {
    let store = FakeStore::start(BUCKET);
    let mut deployed = Deployed::prepare("etcd-pair-forced", 2);
    std::fs::write(deployed.path("key"), credentials("test")).expect("a file for the key");
    deployed.start_plain("RAFTKV_WITNESS_CREDENTIALS=key");
    let first = deployed.cluster.ports.etcd(0);
    let set = ["witness", "set", LOCATION, "--s3-endpoint", &store.endpoint(), "--region=here", "--timeout=30s"];
    succeeded(&deployed.cluster.cli_at(&first, &set));
    wait_until(LONG, "the pair fails over", || fails_over(&first));
    let put = json!({ "key": b64(b"key"), "value": b64(b"1") });
    Gateway::connect(&deployed.cluster, 0).call("kv/put", put.clone());
    deployed.cluster.kill(0);
    let mut gateway = Gateway::connect(&deployed.cluster, 1);
    wait_until(LONG, "the survivor serves", || gateway.try_call("kv/put", put.clone()).is_ok());
    deployed.cluster.kill(1);

    let flags = deployed.flags(0, ["http"; 2]);
    deployed.start(0, &format!("{flags} --force-new-cluster RAFTKV_WITNESS_CREDENTIALS=key"));
    deployed.wait_until_ready(0);
    deployed.wait_for_line(0, &format!("--force-new-cluster: closed the witness {LOCATION}"));
    deployed.wait_for_line(0, "--force-new-cluster: the other member has the witness's ticket");
    assert_eq!(store.objects().keys().filter(|name| name.contains("/ticket-")).count(), 2);
    assert_eq!(Gateway::connect(&deployed.cluster, 0).call("kv/range", json!({ "key": b64(b"key") }))["count"], "1");

    let file = deployed.path("forced.snap").display().to_string();
    succeeded(&deployed.cluster.cli_at(&first, &["snapshot", "save", &file]));
    let state = storage::snapshot::load(&base::disk::Disk::real(), file.as_ref()).expect("it is intact");
    let configuration = state.configuration.expect("the level is recorded");
    assert!(configuration.level < WITNESS_LEVEL && configuration.pairing == Default::default(), "{configuration:?}");
}

#[test]
#[ignore = "it waits for seconds: `.ci/release system` runs it"]
fn variables_give_the_members_a_witness_without_a_command() {
    let store = FakeStore::start(BUCKET);
    let mut deployed = Deployed::prepare("etcd-pair-setting", 2);
    std::fs::write(deployed.path("key"), credentials("test")).expect("a file for the key");
    let place = format!("RAFTKV_WITNESS={LOCATION} RAFTKV_WITNESS_ENDPOINT={}", store.endpoint());
    deployed.start_plain(&format!("{place} RAFTKV_WITNESS_REGION=here RAFTKV_WITNESS_CREDENTIALS=key"));
    wait_until(LONG, "the pair fails over", || fails_over(&deployed.cluster.ports.etcd(0)));
}
