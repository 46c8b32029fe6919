//! The series that Zabbix's template for etcd reads, beyond those of etcd's own alerts (C-124).

use serde_json::json;

use super::deployed::Deployed;
use super::{b64, Gateway, LONG};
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
