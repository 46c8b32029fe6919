//! The etcd port with real processes. `.ci/etcd` runs real clients against it, and compares it with etcd.

mod access;
mod as_etcd;
mod bench;
mod certificates;
mod clients;
mod commands;
mod connections;
pub(crate) mod deployed;
mod deployers;
mod enrolment;
mod etcdctl;
mod faults;
mod issuers;
mod keys;
mod large;
mod leases;
mod migration;
mod move_back;
mod move_commands;
mod pair;
mod peer_port;
mod peer_schemes;
mod readiness;
mod real_etcd;
mod roles;
mod streams;
mod survivor;
mod takeover;
mod takeover_history;
mod upgrade;
mod users;
mod zabbix;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::Value;
use testkit::wait_for;

use crate::harness::{Cluster, LONG, Setup};
pub(crate) use clients::Gateway;

/// Starts a cluster whose nodes all have the etcd port, and waits until they serve it.
fn start(name: &str, size: usize, setup: Setup) -> Cluster {
    let mut cluster = Cluster::prepare(name, size, setup);
    start_all(&mut cluster);
    cluster
}

fn start_all(cluster: &mut Cluster) {
    (0..cluster.size).for_each(|node| start_node(cluster, node));
    (0..cluster.size).for_each(|node| wait_until_ready(cluster, node));
}

fn start_node(cluster: &mut Cluster, node: usize) {
    cluster.start_node_with(node, &["--listen-etcd", &cluster.ports.etcd(node)]);
}

pub(crate) fn wait_until_ready(cluster: &Cluster, node: usize) {
    wait_for(LONG, "the etcd port is ready", || {
        Gateway::try_connect(cluster, node)
            .and_then(|mut gateway| (gateway.raw("GET /readyz", "", "").0 == 200).then_some(()))
    });
}

pub(crate) fn b64(bytes: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(bytes)
}

fn text(value: &Value) -> String {
    String::from_utf8(BASE64_STANDARD.decode(value.as_str().unwrap_or_default()).expect("base64")).expect("text")
}

/// Reads a 64-bit integer, which the gateway shows as a string and omits if it is 0.
pub(crate) fn int(value: &Value) -> i64 {
    value.as_str().map_or(0, |digits| digits.parse().expect("an integer"))
}

fn revision(reply: &Value) -> i64 {
    int(&reply["header"]["revision"])
}

/// Lists keys as `key=value`, separated by spaces.
pub(crate) fn pairs(key_values: &Value) -> String {
    let pair = |key_value: &Value| format!("{}={}", text(&key_value["key"]), text(&key_value["value"]));
    key_values.as_array().into_iter().flatten().map(pair).collect::<Vec<_>>().join(" ")
}
