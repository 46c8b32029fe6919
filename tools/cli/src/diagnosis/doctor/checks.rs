//! Judges the facts about machines and nodes.
//!
//! | check | warning | problem |
//! |---|---|---|
//! | sync latency | The p99 exceeds 10 ms. | It exceeds a quarter of the election timeout. |
//! | file system | It is overlayfs, FUSE or CephFS. | It is tmpfs, ramfs, NFS, CIFS or 9p. |
//! | open files | The limit is below 4,096, or over 80 % are used. | The limit is below 1,024. |
//! | memory | The keys have over 80 % of their limit. | It is too small for `state-bytes-max`, or for a node. |
//! | round trips | One exceeds 5 % of the election timeout. | One exceeds 10 % of it. |
//! | clocks | Two nodes differ by over a second. | They differ by over a minute. |
//! | certificates | One expires within 30 days. | It expires within 14 days, or a quarter of a shorter validity. |
//! | Redis calls | A node has refused a command or a script within the last hour. | |
//! | versions, settings | The nodes differ in their builds, timeouts or `state-bytes-max`. | |
//! | redundancy | The cluster has fewer than three voters, and is no pair that fails over. | |
//! | health | `status` has a warning. | `status` finds a problem. |

use std::collections::BTreeMap;

use diagnostics::{DoctorFacts, Machine, Percentiles, Unsupported};
use protocol::history::HistoryStatus;
use serde::{Serialize, Serializer};

use crate::cluster::status::Row;
use crate::diagnosis::reports::micros;

const DEFAULT_ELECTION_TIMEOUT_MS: u64 = 1_000;
const DAY_SECONDS: i64 = 86_400;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Severity {
    Ok,
    Warning,
    Problem,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct Check {
    pub(super) name: &'static str,
    pub(super) node: Option<u32>,
    pub(super) result: Severity,
    pub(super) text: String,
    pub(super) remedy: Option<String>,
    /// Among the nodes that pass a check, the one with the highest rank is closest to failing it.
    #[serde(skip)]
    pub(super) rank: f64,
}

impl Severity {
    fn of(is_problem: bool, is_warning: bool) -> Severity {
        match (is_problem, is_warning) {
            (true, _) => Severity::Problem,
            (false, true) => Severity::Warning,
            (false, false) => Severity::Ok,
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Severity::Ok => "ok",
            Severity::Warning => "warning",
            Severity::Problem => "problem",
        }
    }
}

impl Serialize for Severity {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

impl Check {
    fn new(name: &'static str, result: Severity, text: impl Into<String>, remedy: &str) -> Check {
        let remedy = (result != Severity::Ok && !remedy.is_empty()).then(|| remedy.to_owned());
        Check { name, node: None, result, text: text.into(), remedy, rank: 0.0 }
    }

    fn ranked(self, rank: f64) -> Check {
        Check { rank, ..self }
    }
}

pub(super) fn unchecked(node: u32, why: String, remedy: String) -> Check {
    Check { node: Some(node), ..Check::new("not checked", Severity::Warning, why, &remedy) }
}

/// Returns the findings of the health model, and compares the versions.
pub(super) fn of_statuses(nodes: &[Row]) -> Vec<Check> {
    let check = |health::Topic { kind, text, remedy, details }| {
        let text = [vec![text], details].concat().join("; ");
        Check::new("health", Severity::of(!kind.is_warning(), true), text, remedy.unwrap_or_default())
    };
    let mut checks: Vec<Check> = health::topics(&health::judge(nodes)).into_iter().map(check).collect();
    if checks.is_empty() {
        checks.push(Check::new("health", Severity::Ok, "all is well", ""));
    }
    checks.extend(redundancy(nodes));
    let statuses = nodes.iter().filter_map(|node| node.status.as_ref());
    let versions =
        groups(statuses.map(|status| (status.id.0, format!("{} ({})", status.build.version, status.build.commit))));
    let differ = versions.len() > 1;
    let text = if differ {
        differences(&versions)
    } else {
        format!("all nodes run {}", versions.into_keys().collect::<String>())
    };
    checks.push(Check::new("versions", Severity::of(false, differ), text, "upgrade the older nodes"));
    checks
}

/// Checks a cluster of fewer than three voters. If two voters tolerate no failure, the health model has said why.
fn redundancy(nodes: &[Row]) -> Option<Check> {
    let pair = health::PairStatus::of(nodes);
    let listed = nodes.iter().filter(|node| node.id.is_some() && node.role() != "learner").count();
    let remedy = match (pair.as_ref().map_or(listed, |pair| pair.voters), pair) {
        (_, Some(pair)) if pair.fails_over => return Some(Check::new("redundancy", Severity::Ok, pair.line(), "")),
        (2.., _) => return None,
        (_, None) => "run three or five nodes",
        (_, Some(_)) => "the witness needs two voters that are both healthy, and can both use it",
    };
    Some(Check::new("redundancy", Severity::Warning, "the cluster tolerates no failure", remedy))
}

/// Says how far back an undo can go. History is optional, so a cluster without it passes too.
pub(super) fn history(history: HistoryStatus, nodes: &[(u32, DoctorFacts)]) -> Check {
    let text = if history.is_on {
        let reach = crate::cluster::status::span(history.seconds.saturating_mul(1_000));
        let limit = retention(nodes).map(|kept| format!("; --auto-compaction-retention limits that to {kept}"));
        format!("on, so `raftkv undo` can go back {reach}{}", limit.unwrap_or_default())
    } else {
        "off, so `raftkv undo` needs a backup; `raftkv history on` keeps the changes from then on".to_owned()
    };
    Check::new("history", Severity::Ok, text, "")
}

/// The shortest retention of etcd's auto-compaction, since any node may come to lead.
fn retention(nodes: &[(u32, DoctorFacts)]) -> Option<String> {
    let age_ms = nodes.iter().filter_map(|(_, node)| node.retention_ms).min();
    let revisions = nodes.iter().filter_map(|(_, node)| node.retention_revisions).min();
    age_ms.map(crate::cluster::status::span).or_else(|| revisions.map(|count| format!("{count} revisions")))
}

pub(super) fn of_nodes(nodes: &[(u32, DoctorFacts)]) -> Vec<Check> {
    let of_node = |(node, facts): &(u32, DoctorFacts)| {
        let checks = of_machine(&facts.machine, Some(facts)).into_iter().chain(round_trips(facts)).chain(clocks(facts));
        let node = Some(*node);
        checks
            .chain(certificate(facts))
            .chain(facts.unsupported.iter().map(unsupported))
            .map(move |check| Check { node, ..check })
            .collect::<Vec<_>>()
    };
    nodes.iter().flat_map(of_node).chain(settings(nodes)).collect()
}

/// Checks a machine, with the facts about its node if it runs one.
pub(super) fn of_machine(machine: &Machine, node: Option<&DoctorFacts>) -> Vec<Check> {
    let timeout_ms = node.map_or(DEFAULT_ELECTION_TIMEOUT_MS, |node| node.election_timeout_ms);
    let sync = machine.sync_us.map(|latency| sync_latency(latency, timeout_ms));
    sync.into_iter().chain([file_system(machine), open_files(machine, node), memory(machine, node)]).collect()
}

fn sync_latency(Percentiles { p50, p99 }: Percentiles, election_timeout_ms: u64) -> Check {
    let result = Severity::of(p99 / 1_000 > election_timeout_ms / 4, p99 > 10_000);
    let remedy = "every write waits for a sync: use a local SSD that other programs do not keep busy";
    Check::new("sync latency", result, format!("p50 {}, p99 {}", micros(p50), micros(p99)), remedy).ranked(p99 as f64)
}

/// A node refuses writes at a few free inodes, so this leaves a margin.
const INODES_MIN: u64 = 100;

fn file_system(machine: &Machine) -> Check {
    let name = machine.file_system.as_deref().unwrap_or("unknown");
    if let Some(inodes) = machine.disk_free_inodes.filter(|inodes| *inodes < INODES_MIN) {
        let text = format!("{name}, with only {inodes} free inodes");
        return Check::new("file system", Severity::Problem, text, "remove files from it; `df -i` counts them");
    }
    let (result, why) = match name {
        "tmpfs" | "ramfs" => (Severity::Problem, ", which loses the data when the machine restarts"),
        "nfs" | "cifs" | "9p" => (Severity::Problem, ", whose locks and syncs depend on a server"),
        "overlay" => (Severity::Warning, ", which loses the data when the container is replaced"),
        "fuse" | "ceph" => (Severity::Warning, ", on which syncs may be slow or have no effect"),
        _ => (Severity::Ok, ""),
    };
    let free = machine.disk_free_bytes.map_or_else(String::new, |free| format!("; {} free", terminal::size(free)));
    let remedy = "put the data directory on a volume with ext4 or XFS";
    Check::new("file system", result, format!("{name}{why}{free}"), remedy)
        .ranked(-(machine.disk_free_bytes.unwrap_or(0) as f64))
}

fn open_files(machine: &Machine, node: Option<&DoctorFacts>) -> Check {
    let (limit, clients) = (machine.open_files_max, node.map(|node| node.client_connections));
    let used = clients.unwrap_or(0) as f64 / limit.max(1) as f64;
    let text = format!(
        "the limit is {limit}{}",
        clients.map_or_else(String::new, |clients| format!(", and clients use {clients}"))
    );
    let remedy = "raise the limit to 65536 or more: LimitNOFILE for systemd, `ulimit -n` in a shell";
    Check::new("open files", Severity::of(limit < 1_024, limit < 4_096 || used > 0.8), text, remedy).ranked(used)
}

fn memory(machine: &Machine, node: Option<&DoctorFacts>) -> Check {
    let check = |result, text: String, remedy| Check::new("memory", result, text, remedy);
    match (machine.memory_bytes, node) {
        (None, _) => {
            check(Severity::Warning, "the system reports no limit".to_owned(), "mount /proc, or set state-bytes-max")
        }
        (Some(limit), None) => check(
            Severity::of(limit < 120 << 20, false),
            format!("the limit is {}", terminal::size(limit)),
            "a node needs 128 MiB or more",
        ),
        (Some(limit), Some(DoctorFacts { state_bytes_max, .. })) if *state_bytes_max >= limit => {
            let text = format!(
                "state-bytes-max is {}, but the process may use only {}",
                terminal::size(*state_bytes_max),
                terminal::size(limit)
            );
            check(Severity::Problem, text, "the store is full sooner than that: remove that setting, or lower it")
        }
        (Some(limit), Some(node)) => {
            let used = node.keys_bytes as f64 / node.keys_bytes_max.max(1) as f64;
            let text = format!(
                "the state has {} of {}; the limit is {}",
                terminal::size(node.keys_bytes),
                terminal::size(node.keys_bytes_max),
                terminal::size(limit)
            );
            check(
                Severity::of(false, used > 0.8),
                text,
                "`raftkv usage` shows what fills the store; remove keys, add memory, or raise state-bytes-max if set",
            )
            .ranked(used)
        }
    }
}

fn round_trips(node: &DoctorFacts) -> Option<Check> {
    let farthest = node.peers.iter().max_by_key(|peer| peer.round_trip_us)?;
    let share = farthest.round_trip_us as f64 / (node.election_timeout_ms.max(1) as f64 * 1e3);
    let text = format!(
        "{} to node {}; the election timeout is {} ms",
        micros(farthest.round_trip_us),
        farthest.node,
        node.election_timeout_ms
    );
    let remedy = "set election-timeout to twenty round trips or more on all nodes";
    Some(Check::new("round trips", Severity::of(share > 0.1, share > 0.05), text, remedy).ranked(share))
}

fn clocks(node: &DoctorFacts) -> Option<Check> {
    // The other clock was read at some time during the round trip.
    let certain = |peer: &&diagnostics::PeerDistance| {
        peer.clock_ahead_ms.unsigned_abs().saturating_sub(peer.round_trip_us / 2_000)
    };
    let peer = node.peers.iter().max_by_key(certain)?;
    let (ms, direction) = (certain(&peer), if peer.clock_ahead_ms > 0 { "ahead" } else { "behind" });
    let text = match ms {
        0..=1 => "the other clocks agree with its own".to_owned(),
        _ => format!("the clock of node {} is {} {direction}", peer.node, micros(ms.saturating_mul(1_000))),
    };
    let remedy =
        "run NTP on all machines; certificates, server logs and Redis' absolute expiry times depend on the clock";
    Some(Check::new("clocks", Severity::of(ms > 60_000, ms > 1_000), text, remedy).ranked(ms as f64))
}

fn certificate(node: &DoctorFacts) -> Option<Check> {
    let seconds = node.certificate_seconds_left?;
    let text = match seconds {
        ..=0 => "the certificate or its CA has expired".to_owned(),
        _ => format!(
            "the certificate or its CA expires in {}",
            crate::cluster::status::span(seconds.unsigned_abs().saturating_mul(1_000))
        ),
    };
    let is_problem = seconds <= node.certificate_renewal_seconds?;
    let result = Severity::of(is_problem, seconds < 30 * DAY_SECONDS);
    Some(
        Check::new("certificates", result, text, "renew it; the node loads the new files by itself")
            .ranked(-seconds as f64),
    )
}

fn unsupported(Unsupported { subject, count, age_ms, client }: &Unsupported) -> Check {
    let times = if *count == 1 { "once".to_owned() } else { format!("{count} times") };
    let age = crate::cluster::status::span(*age_ms);
    let text = format!("refused {subject} {times}, last {age} ago; the first client was {client}");
    let remedy = "its program may hide the error, and run without its cache, lock or limit; docs/clients/redis.md says what works";
    Check::new("Redis calls", Severity::Warning, text, remedy)
}

/// Compares the settings that the health model does not.
fn settings(nodes: &[(u32, DoctorFacts)]) -> Vec<Check> {
    let limits = || nodes.iter().map(|(_, node)| node.state_bytes_max);
    // By default that limit follows the memory, which differs a little even between equal machines.
    let are_limits_close = limits().min().zip(limits().max()).is_none_or(|(least, most)| least >= most / 10 * 9);
    let of = |value: fn(&DoctorFacts) -> String| groups(nodes.iter().map(|(id, node)| (*id, value(node))));
    let values = [
        ("election-timeout", of(|node| format!("{} ms", node.election_timeout_ms))),
        ("heartbeat", of(|node| format!("{} ms", node.heartbeat_ms))),
        (
            "state-bytes-max",
            if are_limits_close { BTreeMap::new() } else { of(|node| terminal::size(node.state_bytes_max)) },
        ),
    ];
    let check = |result, text| Check::new("settings", result, text, "give all nodes the same value");
    let differing = values.iter().filter(|(_, values)| values.len() > 1);
    let mut checks: Vec<Check> = differing
        .map(|(key, values)| check(Severity::Warning, format!("`{key}` differs: {}", differences(values))))
        .collect();
    if checks.is_empty() && nodes.len() > 1 {
        checks.push(check(Severity::Ok, "timeouts and limits agree".to_owned()));
    }
    checks
}

/// Returns the nodes that have each value.
fn groups(values: impl Iterator<Item = (u32, String)>) -> BTreeMap<String, Vec<u32>> {
    let mut groups: BTreeMap<String, Vec<u32>> = BTreeMap::new();
    values.for_each(|(node, value)| groups.entry(value).or_default().push(node));
    groups
}

fn differences(groups: &BTreeMap<String, Vec<u32>>) -> String {
    groups.iter().map(|(value, nodes)| format!("{value} on {}", health::named(nodes))).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use diagnostics::PeerDistance;

    use super::Severity::{Problem, Warning};
    use super::*;

    fn fit() -> DoctorFacts {
        DoctorFacts {
            retention_ms: None,
            retention_revisions: None,
            unsupported: Vec::new(),
            machine: Machine {
                file_system: Some("ext4".to_owned()),
                disk_free_bytes: Some(1 << 40),
                disk_free_inodes: Some(1 << 20),
                sync_us: Some(Percentiles { p50: 300, p99: 2_000 }),
                open_files_max: 65_536,
                memory_bytes: Some(4 << 30),
            },
            election_timeout_ms: 1_000,
            heartbeat_ms: 100,
            keys_bytes: 1 << 20,
            keys_bytes_max: 2 << 30,
            state_bytes: 1 << 20,
            state_bytes_max: 2 << 30,
            client_connections: 10,
            certificate_seconds_left: Some(90 * DAY_SECONDS),
            certificate_renewal_seconds: Some(14 * DAY_SECONDS),
            peers: vec![PeerDistance { node: 0, round_trip_us: 400, clock_ahead_ms: 3 }],
        }
    }

    #[test]
    fn a_lost_disk_is_one_problem() {
        use health::{Finding, Kind};
        use protocol::cause::{FindingCause, PeerRefusal, RefusalSpan};
        use protocol::reply::{NodeStatus, Role};
        use protocol::{ClusterId, NodeId};

        let node = |id, role, findings: Vec<Finding>| {
            let mut status = NodeStatus { id: NodeId(id), cluster: ClusterId(1), role, ..NodeStatus::default() };
            Finding::report(findings, &mut status);
            Row { id: Some(id), address: String::new(), status: Some(status), denied: None }
        };
        let refusal = |head: &str, cause: fn(PeerRefusal) -> FindingCause, peer| {
            let refusal = PeerRefusal::explained_after(head, NodeId(peer), RefusalSpan::Indefinite);
            Finding::new(Kind::Refused, format!("{head}its disk is new")).because(cause(refusal))
        };
        let refuses = || refusal("refused node 2: ", FindingCause::Refuses, 2);
        let refused = [0, 1].map(|by| refusal(&format!("node {by} refuses this node: "), FindingCause::RefusedBy, by));
        let checks = of_statuses(&[
            node(0, Role::Leader, vec![refuses(), Finding::new(Kind::Replacement, "it is replaced in 296 s")]),
            node(1, Role::Follower, vec![refuses()]),
            node(2, Role::Follower, refused.into()),
        ]);
        let failed =
            Vec::from_iter(checks.iter().filter(|check| check.result != Severity::Ok).map(|check| &check.text));
        assert_eq!(failed, ["nodes 0, 1: refused node 2: its disk is new; node 0: it is replaced in 296 s"]);
    }

    type Fault = fn(&mut DoctorFacts);

    #[test]
    fn each_fault_fails_its_own_check_and_has_a_remedy() {
        let faults: [(&str, Severity, Fault); 19] = [
            ("sync latency", Warning, |node| node.machine.sync_us = Some(Percentiles { p50: 1, p99: 11_000 })),
            ("sync latency", Problem, |node| node.machine.sync_us = Some(Percentiles { p50: 1, p99: 300_000 })),
            ("file system", Problem, |node| node.machine.file_system = Some("tmpfs".to_owned())),
            ("file system", Warning, |node| node.machine.file_system = Some("overlay".to_owned())),
            ("file system", Problem, |node| node.machine.disk_free_inodes = Some(3)),
            ("open files", Problem, |node| node.machine.open_files_max = 256),
            ("open files", Warning, |node| node.client_connections = 60_000),
            ("memory", Problem, |node| node.machine.memory_bytes = Some(1 << 30)),
            ("memory", Warning, |node| node.keys_bytes = 1_900 << 20),
            ("round trips", Warning, |node| node.peers[0].round_trip_us = 60_000),
            ("round trips", Problem, |node| node.peers[0].round_trip_us = 150_000),
            ("clocks", Warning, |node| node.peers[0].clock_ahead_ms = -2_000),
            ("clocks", Problem, |node| node.peers[0].clock_ahead_ms = i64::MIN),
            ("certificates", Warning, |node| node.certificate_seconds_left = Some(20 * DAY_SECONDS)),
            ("certificates", Problem, |node| node.certificate_seconds_left = Some(10 * DAY_SECONDS)),
            ("certificates", Warning, |node| {
                node.certificate_seconds_left = Some(DAY_SECONDS / 2);
                node.certificate_renewal_seconds = Some(DAY_SECONDS / 4);
            }),
            ("certificates", Problem, |node| node.certificate_seconds_left = Some(-1)),
            ("settings", Warning, |node| node.heartbeat_ms = 50),
            ("settings", Warning, |node| node.state_bytes_max = 1 << 30),
        ];
        assert!(
            of_nodes(&[(0, fit()), (1, fit())])
                .iter()
                .all(|check| check.result == Severity::Ok && check.remedy.is_none())
        );
        for (name, result, fault) in faults {
            let mut node = fit();
            fault(&mut node);
            let checks = of_nodes(&[(0, fit()), (1, node)]);
            let failed = checks.iter().filter(|check| check.result != Severity::Ok);
            assert_eq!(
                failed.map(|check| (check.name, check.result, check.remedy.is_some())).collect::<Vec<_>>(),
                [(name, result, true)]
            );
            assert!(super::super::view(&checks).lines().all(|line| line.len() <= 80), "{name}");
        }
    }
}
