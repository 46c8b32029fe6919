//! The series that Zabbix's template for etcd reads, beyond those of etcd's own alerts (C-124).

use serde_json::json;

use super::deployed::Deployed;
use super::{Gateway, LONG, b64};
use crate::harness::wait_until;

fn value(deployed: &Deployed, node: usize, series: &str) -> u64 {
    let page = deployed.page(node, "/metrics").expect("a page");
    let line = page.lines().find(|line| line.starts_with(series));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).expect(series)
}

#[test]
fn every_member_counts_the_changes_that_it_applies_c124() {
    let mut deployed = Deployed::prepare("zabbix-changes", 2);
    deployed.start_plain("");
    let mut gateway = Gateway::connect(&deployed.cluster, 0);
    gateway.put("a", "v");
    gateway.call("lease/grant", json!({ "ID": 7, "TTL": 600 }));
    let puts = ["b", "c"].map(|key| json!({ "request_put": { "key": b64(key), "lease": 7 } }));
    gateway.call("kv/txn", json!({ "success": puts }));
    gateway.put("d", "v");
    gateway.call("kv/deleterange", json!({ "key": b64("a") }));
    gateway.call("lease/revoke", json!({ "ID": 7 }));
    for (series, count) in
        [("etcd_debugging_store_expires_total", 2), ("etcd_mvcc_delete_total", 3), ("etcd_mvcc_put_total", 4)]
    {
        wait_until(LONG, series, || (0..2).all(|node| value(&deployed, node, series) == count));
    }
}

#[test]
fn ranges_messages_and_pending_events_are_counted_c124() {
    let mut deployed = Deployed::prepare("zabbix-calls", 1);
    deployed.start_plain("");
    let wait_for = |series: &str, wanted| wait_until(LONG, series, || value(&deployed, 0, series) == wanted);
    let messages = |way: &str, method: &str| format!("grpc_server_msg_{way}_total{{grpc_method=\"{method}\"");
    let mut gateway = Gateway::connect(&deployed.cluster, 0);
    gateway.call("kv/range", json!({ "key": b64("k") }));
    gateway.try_call("kv/range", json!({})).expect_err("there is no key");
    wait_for("etcd_debugging_mvcc_range_total", 1);
    wait_for(&messages("received", "Range"), 2);
    wait_for(&messages("sent", "Range"), 1);

    let requests = ["k", "other"].map(|key| json!({ "create_request": { "key": b64(key) } }));
    let unread = Gateway::connect(&deployed.cluster, 0).stream("watch", &requests);
    wait_for(&messages("received", "Watch"), 2);
    gateway.put("k", "v");
    wait_for(&messages("sent", "Watch"), 3);
    let pending = "etcd_debugging_mvcc_pending_events_total";
    wait_for(pending, 0);
    wait_until(LONG, "the watcher's socket is full", || {
        gateway.put("k", &"v".repeat(500_000));
        value(&deployed, 0, pending) > 0
    });
    drop(unread);
    wait_for(pending, 0);
}
