//! Renders the node's metrics under etcd's names, for the etcd port (C-124). The front end adds those of its calls.
//!
//! Only a leader measures round trips, and Lock and Campaign calls are not timed. Puts and deletes count the keys that
//! the node has changed through any port, and ranges the Range calls that it has answered.

use std::fmt::Write as _;

use base::metrics::{Counter, Measure};
use front::ErrorKind;
use front::etcd::{API_VERSION, member_id};
use protocol::NodeId;
use protocol::reply::Role;

use super::metrics::write_histogram;
use crate::runtime::shared::process::Process;

pub(super) fn text(process: &Process) -> String {
    let mut text = String::new();
    for (name, kind, help, value) in of_node(process) {
        head(&mut text, name, kind, help);
        let _ = writeln!(text, "{name} {value}");
    }
    let metrics = &process.metrics;
    let label = |name: &str, peer: u32| format!("{name}=\"{:x}\"", member_id(NodeId(peer)));
    // Under etcd's flags, the id of a node without a cluster is a placeholder that may be another member's (C-130).
    let has_id = process.config.etcd.is_none() || process.published.cluster().0 != 0;
    let id = ("etcd_server_id", "The member id in hexadecimal, as a label.", label("server_id", process.config.id.0));
    let version =
        ("etcd_server_version", "The version of the API, as a label.", format!("server_version=\"{API_VERSION}\""));
    for (name, help, label) in has_id.then_some(id).into_iter().chain([version]) {
        head(&mut text, name, "gauge", help);
        let _ = writeln!(text, "{name}{{{label}}} 1");
    }
    for (name, direction, counter) in [
        ("etcd_network_peer_sent_bytes_total", "To", Counter::PeerBytesSent),
        ("etcd_network_peer_received_bytes_total", "From", Counter::PeerBytesReceived),
        ("etcd_network_peer_sent_failures_total", "To", Counter::PeerMessagesDropped),
    ] {
        head(&mut text, name, "counter", counter.help());
        for peer in metrics.peers() {
            let _ = writeln!(text, "{name}{{{}}} {}", label(direction, peer), metrics.total_of(counter, peer));
        }
    }
    let name = "etcd_network_peer_round_trip_time_seconds";
    head(&mut text, name, "histogram", "On a leader: the time until a peer answers a heartbeat.");
    for peer in metrics.peers() {
        write_histogram(
            &mut text,
            name,
            &label("To", peer),
            &metrics.histogram(Measure::RoundTripUs, Some(peer)),
            1e-6,
        );
    }
    let name = "etcd_disk_wal_fsync_duration_seconds";
    head(&mut text, name, "histogram", "The duration of one log sync, including the writes before it.");
    write_histogram(&mut text, name, "", &metrics.histogram(Measure::SyncUs, None), 1e-6);
    text
}

/// Returns the name, type, help text and value of each series without labels.
fn of_node(process: &Process) -> [(&'static str, &'static str, &'static str, u64); 15] {
    let published = &process.published;
    let is_unknown = |([_, kind], count): ([&str; 2], u64)| (kind == ErrorKind::UnknownOutcome.name()).then_some(count);
    let failed = process.gauges.errors().into_iter().filter_map(is_unknown).sum();
    let pending = published.durable().0.saturating_sub(published.applied().0);
    let changes = process.metrics.total(Counter::LeaderChanges);
    let applied = published.changes();
    let role = published.role();
    let bytes = published.memory.ledger().keys;
    [
        ("etcd_server_has_leader", "gauge", "1 = this node knows a leader.", published.leader().is_some().into()),
        ("etcd_server_is_leader", "gauge", "1 = this node is the leader.", (role == Role::Leader).into()),
        ("etcd_server_is_learner", "gauge", "1 = this node is a learner.", (role == Role::Learner).into()),
        ("etcd_server_leader_changes_seen_total", "counter", Counter::LeaderChanges.help(), changes),
        ("etcd_server_proposals_committed_total", "gauge", "The commit index.", published.commit().0),
        ("etcd_server_proposals_applied_total", "gauge", "The last index that is applied.", published.applied().0),
        ("etcd_server_proposals_pending", "gauge", "Entries that are synced, but not applied.", pending),
        ("etcd_server_proposals_failed_total", "counter", "Writes that ended with an unknown outcome.", failed),
        (
            "etcd_server_quota_backend_bytes",
            "gauge",
            "The size at which the store is full.",
            published.memory.keys_max(),
        ),
        ("etcd_mvcc_db_total_size_in_bytes", "gauge", "The size of the keys, without their history.", bytes),
        ("etcd_mvcc_db_total_size_in_use_in_bytes", "gauge", "The same; nothing needs defragmenting.", bytes),
        ("etcd_debugging_mvcc_keys_total", "gauge", "Keys that exist.", published.keys()),
        ("etcd_mvcc_put_total", "counter", "Writes of keys that this node has applied.", applied.written),
        ("etcd_mvcc_delete_total", "counter", "Removals of keys that this node has applied.", applied.removed),
        (
            "etcd_debugging_store_expires_total",
            "counter",
            "Keys removed with their lease or by a TTL.",
            applied.expired,
        ),
    ]
}

fn head(text: &mut String, name: &str, kind: &str, help: &str) {
    let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}");
}
