//! Clients of the surviving nodes do not notice the loss of the leader.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use serde_json::json;

use super::{Gateway, LONG, b64, int, start, start_node, wait_until_ready};
use crate::harness::{Setup, wait_until};

#[test]
fn no_write_at_a_surviving_node_fails_or_is_repeated_when_the_leader_is_killed_c89() {
    let mut cluster = start("etcd-kills", 3, Setup::default());
    for round in 0..testkit::amount(2, 20) {
        let (leader, key) = (cluster.wait_for_leader(), format!("k{round}"));
        let survivors = [1, 2].map(|offset| (leader + offset) % 3);
        let (writes, is_done) = (AtomicI64::new(0), AtomicBool::new(false));
        let mut watch = Gateway::connect(&cluster, survivors[0])
            .stream("watch", &[json!({ "create_request": { "key": b64(&key) } })]);
        watch.result();
        let writers: Vec<Gateway> =
            survivors.iter().cycle().take(8).map(|node| Gateway::connect(&cluster, *node)).collect();
        std::thread::scope(|scope| {
            for mut writer in writers {
                let (key, writes, is_done) = (&key, &writes, &is_done);
                scope.spawn(move || {
                    while !is_done.load(Ordering::Relaxed) {
                        writer.put(key, "v");
                        writes.fetch_add(1, Ordering::Relaxed);
                    }
                });
            }
            let wait_for_more = || {
                let until = writes.load(Ordering::Relaxed) + 100;
                wait_until(LONG, "writes go on", || writes.load(Ordering::Relaxed) >= until);
            };
            wait_for_more();
            cluster.kill(leader);
            wait_for_more();
            is_done.store(true, Ordering::Relaxed);
        });
        let writes = writes.into_inner();
        let stored = Gateway::connect(&cluster, survivors[1]).call("kv/range", json!({ "key": b64(&key) }));
        assert_eq!(int(&stored["kvs"][0]["version"]), writes);
        let events = std::iter::repeat_with(|| watch.result()["events"].as_array().expect("events").clone()).flatten();
        assert!(events.take(writes as usize).map(|event| int(&event["kv"]["version"])).eq(1..=writes));
        start_node(&mut cluster, leader);
        wait_until_ready(&cluster, leader);
    }
    let hashes =
        [0, 1, 2].map(|node| Gateway::connect(&cluster, node).call("maintenance/hashkv", json!({}))["hash"].clone());
    assert!(hashes[0].is_u64() && hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
}

#[test]
fn a_node_without_a_leader_ends_the_streams_that_ask_for_one_c91() {
    let mut cluster = start("etcd-alone", 3, Setup::default());
    let mut watch = Gateway::connect(&cluster, 0);
    watch.headers = "Grpc-Metadata-Hasleader: true\r\n".to_owned();
    let mut watch = watch.stream("watch", &[json!({ "create_request": { "key": b64("k") } })]);
    watch.result();
    let mut patient =
        Gateway::connect(&cluster, 0).stream("watch", &[json!({ "create_request": { "key": b64("k") } })]);
    patient.result();
    [1, 2].into_iter().for_each(|node| cluster.kill(node));
    assert_eq!(watch.chunk()["error"]["message"], "etcdserver: no leader");
    let mut etcd = Gateway::connect(&cluster, 0);
    etcd.call("kv/range", json!({ "key": b64("k"), "serializable": true }));

    start_node(&mut cluster, 1);
    wait_until_ready(&cluster, 0);
    let written = etcd.put("k", "v");
    assert_eq!(int(&patient.result()["events"][0]["kv"]["mod_revision"]), written);
}
