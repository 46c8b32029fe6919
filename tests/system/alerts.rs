//! Every problem that `raftkv status` can report raises an alert of `alerts.yml`, or has a reason not to.

use std::collections::BTreeMap;

use health::Kind;

use crate::harness::raw::http_get;
use crate::harness::{Cluster, LONG, Setup, wait_until};

const ALERTS: &str = include_str!("../../packaging/monitoring/alerts.yml");

/// The problems, each with the rules that fire for it.
const ALERTED: &[(Kind, &[&str])] = &[
    (Kind::NoLeader, &["RaftkvNoLeader", "RaftkvNodeNotReady"]),
    (Kind::MajorityLost, &["RaftkvNoLeader"]),
    // A short copy is reported only while it knows no leader.
    (Kind::ShortCopy, &["RaftkvNodeNotReady"]),
    (Kind::Frozen, &["RaftkvFrozen"]),
    (Kind::Alone, &["RaftkvPairAlone", "RaftkvNoFailureTolerated"]),
    (Kind::LostTimeAlone, &["RaftkvPastLoss"]),
    (Kind::WitnessUnusable, &["RaftkvWitnessUnusable", "RaftkvNoFailureTolerated"]),
    (Kind::NoFailover, &["RaftkvNoFailureTolerated"]),
    (Kind::WitnessNotSet, &["RaftkvNoWitness", "RaftkvProblem"]),
    (Kind::Down, &["RaftkvNodeDown", "RaftkvMemberMissing"]),
    // A node that hangs does not answer Prometheus either. Any other cause lies on the way from the client.
    (Kind::Unreachable, &["RaftkvNodeDown"]),
    (Kind::Stalled, &["RaftkvNodeStalled"]),
    (Kind::PeersDiffer, &["RaftkvNoLeader"]),
    (Kind::NotFormed, &["RaftkvNodeNotReady"]),
    (Kind::NotConnected, &["RaftkvMemberMissing", "RaftkvNodesNotConnected"]),
    (Kind::Refused, &["RaftkvProblem"]),
    (Kind::Replacement, &["RaftkvProblem"]),
    (Kind::CatchingUp, &["RaftkvNodeNotReady", "RaftkvFollowerLagging", "RaftkvProblem"]),
    (Kind::Paused, &["RaftkvProblem"]),
    (Kind::StateFull, &["RaftkvStoreFilling", "RaftkvProblem"]),
    (Kind::WritesRefused, &["RaftkvWritesRefused"]),
    (Kind::SlowDisk, &["RaftkvSlowDisk"]),
    (Kind::TaskFailed, &["RaftkvBackgroundTaskFailing"]),
    (Kind::Certificate, &["RaftkvCertificateExpiring", "RaftkvProblem"]),
    (Kind::UnsafeSettings, &["RaftkvProblem"]),
];

/// The problems without a rule, each with the reason.
const UNALERTED: &[(Kind, &str)] = &[
    (Kind::Denied, "it concerns the credentials of the client that asks, and not the node"),
    (Kind::Stopping, "a stop ends within seconds, and the node is then down"),
    (Kind::Other, "it is a client's name for a kind of a later version, whose nodes export the real name"),
];

/// The expression of each rule, by name.
fn rules() -> BTreeMap<&'static str, &'static str> {
    let rule = |text: &'static str| {
        let expression = text.lines().find_map(|line| line.trim().strip_prefix("expr: "))?;
        Some((text.lines().next()?, expression))
    };
    ALERTS.split("- alert: ").skip(1).map(|text| rule(text).expect("a name and an expression")).collect()
}

/// The kinds that an expression selects, or `None` if it watches other metrics.
fn selected_kinds(expression: &str) -> Option<Vec<&str>> {
    let (_, selector) = expression.split_once("raftkv_problem{kind=")?;
    Some(selector.split('"').nth(1)?.split('|').collect())
}

#[test]
fn every_problem_has_an_alert_or_a_reason_for_none() {
    let alerted = ALERTED.iter().map(|(kind, _)| *kind);
    let mut listed = Vec::from_iter(alerted.chain(UNALERTED.iter().map(|(kind, _)| *kind)));
    listed.sort();
    let problems = Vec::from_iter(Kind::ALL.iter().copied().filter(|kind| !kind.is_warning()));
    assert_eq!(listed, problems, "add a new problem to ALERTED, and to RaftkvProblem unless another rule sees it");

    let rules = rules();
    for (kind, names) in ALERTED {
        assert!(!names.is_empty(), "{kind:?}");
        for name in *names {
            let expression = rules.get(name).unwrap_or_else(|| panic!("alerts.yml has no rule {name}"));
            let is_seen = selected_kinds(expression).is_none_or(|kinds| kinds.contains(&kind.name()));
            assert!(is_seen, "{name} does not select {}", kind.name());
        }
    }
}

#[test]
fn the_rules_select_only_kinds_that_nodes_export() {
    let selected = Vec::from_iter(rules().into_values().filter_map(selected_kinds).flatten());
    assert!(selected.len() > 10, "{selected:?}");
    for name in selected {
        assert!(Kind::ALL.iter().any(|kind| kind.name() == name && kind.is_reported_by_nodes()), "{name}");
    }
}

#[test]
fn a_freeze_shows_in_the_metric_of_its_alert_while_the_probes_pass_c314() {
    let mut cluster = Cluster::prepare("alert-frozen", 1, Setup::default());
    let (etcd, admin) = (cluster.ports.etcd(0), cluster.ports.admin(0));
    cluster.start_node_with(0, &["--listen-etcd", &etcd, "--listen-admin", &admin]);
    cluster.wait_for_leader();
    let is_ready = || http_get(&admin, "/readyz", "").starts_with("HTTP/1.1 200");
    wait_until(LONG, "the node is ready", is_ready);
    let series = rules()["RaftkvFrozen"].strip_suffix(" == 1").expect("a comparison");
    let has_value = |value: u8| http_get(&admin, "/metrics", "").contains(&format!("\n{series} {value}\n"));
    cluster.succeed("put key value");
    assert!(has_value(0));

    cluster.ok(&["move", "back", &cluster.dir.join("restore.db").display().to_string(), "--yes"]);
    assert!(has_value(1) && is_ready());
    cluster.succeed("move cancel");
    assert!(has_value(0));
}
