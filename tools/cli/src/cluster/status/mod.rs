//! `raftkv status`: shows any problems, followed by a table of all nodes.

pub(crate) mod relay;
pub(crate) mod repeat;
mod view;

pub(crate) use health::Node as Row;
pub use view::uptime as span;
pub(crate) use view::waiting_log;

use std::collections::BTreeMap;
use std::process::ExitCode;

use base::exit_code;
use client::Client;
use client::internal::NodeReport;
use diagnostics::{FromJson as _, Query};
use health::Finding;
use protocol::reply::{NodeStatus, Role};
use serde_json::{Value, json};

use crate::args::{Globals, Output};
use crate::output;
use crate::output::report::{Report, no_access};

/// The version of the JSON output. Incremented when a field is removed or changes its meaning, but not when one is added.
const SCHEMA: u32 = 1;

/// The formatted result of one status poll.
pub(crate) struct StatusOutput {
    pub(crate) text: String,
    /// Whether the cluster has no problems other than warnings.
    pub(crate) is_healthy: bool,
}

pub(crate) fn run(client: &mut Client, globals: &Globals, only_known: bool) -> Result<ExitCode, Report> {
    let poll = poll(client, globals, only_known)?;
    output::result(&poll.text)?;
    Ok(ExitCode::from(if poll.is_healthy { exit_code::DONE } else { exit_code::PROBLEMS }))
}

/// Shows the status of the node at the first endpoint. Succeeds if the node answers, even if it reports problems.
pub(crate) fn run_local(client: &mut Client, globals: &Globals) -> Result<ExitCode, Report> {
    let address = crate::endpoints(globals).swap_remove(0);
    // A container's health check has the node's environment but no login, so it falls back to the node's Unix socket.
    let through_socket =
        |client: &mut Client| client.status_of(&format!("unix:{}", std::env::var("RAFTKV_DATA").ok()?)).ok();
    let status = match client.status_of(&address) {
        Err(error) if error.denial().is_some() => through_socket(client).ok_or(error),
        answer => answer,
    };
    let status = status.map_err(|error| Report::of(&error, "status"))?;
    let row = Row { id: Some(status.id.0), address, status: Some(status), denied: None };
    output::line(&match globals.output {
        Output::Json => row_as_json(&row).to_string(),
        Output::Text => view::of_one(&row),
    })?;
    Ok(ExitCode::from(exit_code::DONE))
}

/// Polls all nodes. Fails if no node answers.
pub(crate) fn poll(client: &mut Client, globals: &Globals, only_known: bool) -> Result<StatusOutput, Report> {
    let reports = survey(client, "status")?;
    let rows = rows(&reports, only_known);
    let text = match globals.output {
        Output::Json => as_json(&rows).to_string(),
        Output::Text => view::text(&rows, output::is_coloured()),
    };
    Ok(StatusOutput { text, is_healthy: health::judge(&rows).iter().all(|finding| finding.kind.is_warning()) })
}

/// Asks every node for its status. If no node answers, fails with a report about `subject`.
pub(crate) fn ask_all(client: &mut Client, subject: &str) -> Result<Vec<NodeReport>, Report> {
    let reports = client.status_all();
    if reports.iter().all(|report| report.status.is_err()) {
        return Err(Report::of_no_answer(&reports, subject));
    }
    Ok(reports)
}

/// Like [`ask_all`], but the statuses also show a disk that has stalled while it was idle (C-175).
pub(crate) fn examine_all(client: &mut Client, subject: &str) -> Result<Vec<NodeReport>, Report> {
    let reports = ask_all(client, subject)?;
    if may_have_stalled_disk(client, &reports) {
        return ask_all(client, subject);
    }
    Ok(reports)
}

/// Has one member check the disks of all. The leader is preferred, because it does not wait for silent members.
fn may_have_stalled_disk(client: &mut Client, reports: &[NodeReport]) -> bool {
    let answers = reports.iter().filter_map(|report| Some((&report.address, report.status.as_ref().ok()?)));
    let members = answers.filter(|(_, status)| status.cluster.0 != 0);
    let Some((address, _)) = members.min_by_key(|(_, status)| status.role != Role::Leader) else { return false };
    let Ok(json) = client.diagnostics(address, &Query::Stalled.to_string()) else { return true };
    !Vec::<u32>::from_json(&json).is_ok_and(|stalled| stalled.is_empty())
}

/// Like [`examine_all`], but a node that is reached through its socket asks the nodes that deny this client. A node with a
/// status may therefore still deny other requests.
pub(crate) fn survey(client: &mut Client, subject: &str) -> Result<Vec<NodeReport>, Report> {
    let mut reports = examine_all(client, subject)?;
    relay::fill_in(client, &mut reports);
    Ok(reports)
}

/// Returns the nodes sorted by id. `only_known` omits addresses that neither answer nor appear in a member list.
pub(crate) fn rows(reports: &[NodeReport], only_known: bool) -> Vec<Row> {
    let statuses = || reports.iter().filter_map(|report| report.status.as_ref().ok());
    let is_formed = statuses().any(|status| status.cluster.0 != 0);
    // A node without a cluster lists its `peers`, which may name nodes that were removed long ago.
    let (mut named, mut outdated) = (BTreeMap::new(), BTreeMap::new());
    for status in statuses() {
        let names = if is_formed && status.cluster.0 == 0 { &mut outdated } else { &mut named };
        names.extend(status.members.iter().map(|member| (member.client_address.clone(), member.id.0)));
    }
    let row = |report: &NodeReport| {
        let mut status = report.status.as_ref().ok().cloned();
        let id = match &mut status {
            Some(status) if is_formed => identify(status, statuses()),
            Some(status) => Some(status.id.0),
            None => named.get(&report.address).copied(),
        };
        let denied = report.status.as_ref().err().filter(|error| error.denial().is_some()).map(no_access);
        let is_shown = id.is_some() || status.is_some() || !only_known && !outdated.contains_key(&report.address);
        is_shown.then(|| Row { id, address: report.address.clone(), status, denied })
    };
    // A founder under etcd's flags has no client address yet, so it cannot be asked. The others say if it is missing.
    let was_asked = |report: &&NodeReport| is_formed || !report.address.is_empty();
    let mut rows: Vec<Row> = reports.iter().filter(was_asked).filter_map(row).collect();
    // One node may have been queried at two addresses.
    rows.sort_by_key(|row| (row.id.is_none(), row.id, row.status.is_none()));
    rows.dedup_by(|later, first| later.id.is_some() && later.id == first.id);
    rows
}

/// Returns the node's id in the cluster. A node under etcd's flags that has no data reports a rank or a placeholder,
/// so it is given the id of the member at its peer address, if there is one (C-130).
fn identify<'a>(status: &mut NodeStatus, all: impl Iterator<Item = &'a NodeStatus>) -> Option<u32> {
    let own = status.members.iter().find(|member| member.id == status.id);
    if let Some(own) = own.filter(|own| status.cluster.0 == 0 && own.client_address.is_empty()) {
        let mut members = all.filter(|other| other.cluster.0 != 0).flat_map(|other| &other.members);
        status.id = members.find(|member| member.peer_address == own.peer_address)?.id;
    }
    Some(status.id.0)
}

/// Formats one node like its entry in `status -o json`.
pub(crate) fn node_as_json(status: &NodeStatus) -> Value {
    let own = status.members.iter().find(|member| member.id == status.id);
    let address = own.map_or_else(String::new, |member| member.client_address.clone());
    row_as_json(&Row { id: Some(status.id.0), address, status: Some(status.clone()), denied: None })
}

fn as_json(rows: &[Row]) -> Value {
    let nodes: Vec<Value> = rows.iter().map(row_as_json).collect();
    let findings = health::judge(rows);
    let (problems, warnings) = (sentences(&findings, false), sentences(&findings, true));
    let object =
        json!({ "schema": SCHEMA, "nodes": nodes, "problems": problems, "warnings": warnings, "findings": findings });
    with_witness(object, rows)
}

/// Adds the field `witness` to a report, if the cluster has one.
pub(crate) fn with_witness(mut object: Value, rows: &[Row]) -> Value {
    if let Some(pair) = health::PairStatus::of(rows) {
        object["witness"] = json!(pair);
    }
    object
}

fn sentences(findings: &[Finding], are_warnings: bool) -> Vec<String> {
    findings.iter().filter(|finding| finding.kind.is_warning() == are_warnings).map(Finding::to_string).collect()
}

fn row_as_json(row: &Row) -> Value {
    let mut object = json!({ "schema": SCHEMA, "id": row.id, "role": row.role(), "address": row.address });
    if let (Some(status), Some(fields)) = (&row.status, object.as_object_mut()) {
        let connected = status.members.iter().filter(|member| member.connected).map(|member| member.id.0);
        let counters = status.counters.iter().filter(|(name, _)| !Finding::is_carrier(name));
        let findings = Finding::reported(status);
        let more = json!({
            "term": status.term.0,
            "commit_index": status.commit_index.0,
            "applied_index": status.applied_index.0,
            "durable_index": status.durable_index.0,
            "leader": status.leader.map(|leader| leader.0),
            "uptime_ms": status.uptime_ms,
            "name": status.name,
            "cluster": format!("{:016x}", status.cluster.0),
            "keys": status.keys,
            "notes": Vec::from_iter(findings.iter().map(|finding| &finding.text)),
            "findings": findings,
            "connected": connected.collect::<Vec<_>>(),
            "version": status.build.version,
            "commit": status.build.commit,
            "formats": status.build.formats.iter().cloned().collect::<BTreeMap<String, u32>>(),
            "counters": counters.cloned().collect::<BTreeMap<String, u64>>(),
        });
        fields.extend(more.as_object().cloned().unwrap_or_default());
        fields.extend(health::WaitingLog::of(status).map(|log| ("waiting_log".to_owned(), json!(log))));
        if let Some(side) = health::Side::of(status) {
            let witness = json!({ "location": side.location, "can_take_over": side.takeover_epoch.is_some() });
            fields.insert("witness".to_owned(), witness);
        }
    }
    object
}

#[cfg(test)]
mod tests {
    use protocol::reply::MemberStatus;
    use protocol::{ClusterId, NodeId, Term};

    use super::*;

    fn problems(rows: &[Row]) -> Vec<String> {
        sentences(&health::judge(rows), false)
    }

    fn member(id: u32) -> MemberStatus {
        MemberStatus { id: NodeId(id), client_address: format!("h:{id}"), ..MemberStatus::default() }
    }

    pub(super) fn status_of(report: &NodeReport) -> NodeStatus {
        report.status.clone().expect("it answers")
    }

    pub(super) fn node(id: u32, role: Role) -> NodeReport {
        let status = NodeStatus {
            id: NodeId(id),
            role,
            term: Term(3),
            cluster: ClusterId(1),
            leader: Some(NodeId(0)),
            members: (0..3).map(member).collect(),
            uptime_ms: 61_500,
            ..NodeStatus::default()
        };
        NodeReport { address: format!("h:{id}"), status: Ok(status) }
    }

    fn down(address: &str) -> NodeReport {
        let mut error = client::internal::error(
            protocol::reply::Status::NotExecuted,
            protocol::reply::Reason::None,
            protocol::reply::Effect::None,
            client::Cause::Unreachable,
        );
        error.attempts = 0;
        NodeReport { address: address.to_owned(), status: Err(error) }
    }

    #[test]
    fn a_healthy_cluster_is_well() {
        let reports = [node(1, Role::Follower), node(0, Role::Leader), node(2, Role::Follower)];
        let rows = rows(&reports, true);
        assert_eq!(problems(&rows), Vec::<String>::new());
        assert!(view::text(&rows, false).starts_with("all is well\nid  role"));
        assert_eq!(as_json(&rows)["problems"], json!([]));
    }

    #[test]
    fn a_founder_without_a_client_address_is_not_called_down() {
        let members = (0..3).map(|id| MemberStatus { client_address: String::new(), ..member(id) }).collect();
        let status = NodeStatus { members, ..NodeStatus::default() };
        let reports = [NodeReport { address: "h:0".to_owned(), status: Ok(status) }, down("")];
        assert_eq!(Vec::from_iter(rows(&reports, false).iter().map(|row| row.id)), [Some(0)]);
    }

    #[test]
    fn the_address_of_a_removed_node_is_shown_and_is_no_problem() {
        let reports = [node(0, Role::Leader), node(1, Role::Follower), down("h:9"), node(2, Role::Follower)];
        let all = rows(&reports, false);
        assert_eq!((all.len(), problems(&all)), (4, Vec::new()));
        assert_eq!(problems(&rows(&reports[..3], false)), ["down: node h:9"], "it may be node 2's, behind a tunnel");
    }

    fn changed(mut report: NodeReport, change: impl FnOnce(&mut NodeStatus)) -> NodeReport {
        change(report.status.as_mut().expect("it answers"));
        report
    }

    fn with_empty_disk(id: u32) -> NodeReport {
        changed(node(id, Role::Follower), |status| (status.cluster, status.leader) = (ClusterId(0), None))
    }

    #[test]
    fn each_archive_is_judged_by_its_own_newest_report_c196() {
        const UNKNOWN: u64 = u32::MAX as u64;
        let said = |lags: [&[(&str, u64)]; 3]| {
            let report = |id: u32| {
                let counter = |(name, lag): &(&str, u64)| (format!("{}{name}", health::ARCHIVE_LAG_PREFIX), *lag);
                changed(node(id, if id == 0 { Role::Leader } else { Role::Follower }), |status| {
                    status.counters.extend(lags[id as usize].iter().map(counter));
                })
            };
            view::text(&rows(&[0, 1, 2].map(report), true), false)
        };
        assert!(!said([&[]; 3]).contains("archive"));
        let working = said([&[("a", UNKNOWN)], &[("a", 900)], &[("a", 0)]]);
        assert!(working.starts_with("all is well") && working.contains("the archive a is 0"), "{working}");
        assert!(
            said([&[("a", 4)], &[("b", 900)], &[("a", 4), ("b", 600)]]).starts_with("the archive b is 10 min behind")
        );
        assert!(said([&[("a", 4)], &[("b", UNKNOWN)], &[]]).starts_with("the archive b has no full backup"));
    }

    #[test]
    fn a_removed_node_does_not_return_through_the_settings_of_an_empty_one() {
        let empty = changed(with_empty_disk(2), |status| status.members.push(member(9)));
        let rows = rows(&[node(0, Role::Leader), node(1, Role::Follower), empty, down("h:9")], false);
        assert_eq!(rows.iter().map(|row| row.id).collect::<Vec<_>>(), [Some(0), Some(1), Some(2)]);
    }

    #[test]
    fn a_majority_of_empty_data_directories_suggests_recover() {
        let advice = health::Finding::new(health::Kind::Refused, "node 1 has a new disk")
            .advising(protocol::cause::Advice::ReplaceMember, ": `raftkv member replace 1`");
        let survivor = changed(node(0, Role::Follower), |status| health::Finding::report(vec![advice], status));
        let said = problems(&rows(&[survivor.clone(), with_empty_disk(1), with_empty_disk(2)], true)).join("\n");
        assert!(said.contains("nodes 1, 2") && said.contains("raftkv recover") && !said.contains("replace"), "{said}");
        let said = problems(&rows(&[survivor, with_empty_disk(1), down("h:2")], true)).join("\n");
        assert!(!said.contains("recover"), "node 2 may still have its data: {said}");
    }

    #[test]
    fn an_empty_node_without_an_id_is_known_by_its_peer_address() {
        let at = |id: u32| format!("peer:{id}");
        let survivor = changed(node(0, Role::Follower), |status| {
            status.members.iter_mut().for_each(|member| member.peer_address = at(member.id.0));
        });
        let without_id = |host| {
            changed(with_empty_disk(host), |status| {
                status.id = NodeId(0);
                status.members = vec![MemberStatus { peer_address: at(host), ..MemberStatus::default() }];
            })
        };
        let rows = rows(&[without_id(7), without_id(1), without_id(2), survivor], true);
        assert_eq!(Vec::from_iter(rows.iter().map(|row| row.id)), [Some(0), Some(1), Some(2), None]);
        assert!(rows[0].has_cluster());
        let said = problems(&rows[..3]).join("\n");
        assert!(said.contains("no majority has data") && said.contains("nodes 1, 2"), "{said}");
    }

    #[test]
    fn settings_that_differ_or_await_a_restart_are_warnings() {
        let with = |id, role, counters: &[(&str, u64)]| {
            let counters = counters.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect();
            changed(node(id, role), |status| status.counters = counters)
        };
        let reports = [
            with(0, Role::Leader, &[("setting_key_bytes_max", 9), ("setting_tls_client_certs", 1)]),
            with(1, Role::Follower, &[("setting_key_bytes_max", 9), ("setting_tls_client_certs", 0)]),
            with(2, Role::Follower, &[("restart_for_io_threads", 1)]),
        ];
        let rows = rows(&reports, true);
        let expected = [
            "`tls-client-certs` differs: optional on node 1, but required on node 0; give all nodes the same value",
            "node 2: a restart is needed for `io-threads`",
        ];
        assert_eq!(
            (problems(&rows), sentences(&health::judge(&rows), true)),
            (Vec::new(), expected.map(str::to_owned).into())
        );
        assert!(view::text(&rows, false).starts_with("`tls-client-certs` differs"));
    }

    #[test]
    fn a_cluster_that_is_open_to_everyone_gets_a_warning() {
        let open =
            |id, role| changed(node(id, role), |status| status.counters.push((health::OPEN_COUNTER.to_owned(), 1)));
        let rows = rows(&[open(0, Role::Leader), open(1, Role::Follower), node(2, Role::Follower)], true);
        assert_eq!(problems(&rows), Vec::<String>::new());
        assert!(view::text(&rows, false).starts_with("nodes 0, 1: open to everyone"));
    }

    fn reporting(report: NodeReport, findings: &[(health::Kind, &str)]) -> NodeReport {
        changed(report, |status| {
            Finding::report(findings.iter().map(|(kind, text)| Finding::new(*kind, *text)).collect(), status)
        })
    }

    #[test]
    fn differing_peers_are_one_problem_that_names_the_entry() {
        let founder = |id| {
            reporting(with_empty_disk(id), &[(health::Kind::NotFormed, "waiting"), (health::Kind::Refused, "refused")])
        };
        let odd = changed(founder(2), |status| status.members[1].peer_address = "typo:1".to_owned());
        let said = problems(&rows(&[founder(0), founder(1), odd], true));
        assert!(
            matches!(&said[..], [one] if one.contains("node 0 has 1=h:1/, and node 2 has 1=h:1/typo:1")),
            "{said:?}"
        );
    }

    #[test]
    fn a_node_that_is_down_is_stated_once_with_its_remedy() {
        let survivor = |id, role| {
            let report = changed(node(id, role), |status| (0..2).for_each(|id| status.members[id].connected = true));
            reporting(report, &[(health::Kind::NotConnected, "not connected: node 2")])
        };
        let without_two = rows(&[survivor(0, Role::Leader), survivor(1, Role::Follower), down("h:2")], true);
        assert!(
            view::text(&without_two, false).starts_with("down: node 2; start each node, or check its server log\nid")
        );
        assert_eq!(as_json(&without_two)["findings"][0]["kind"], "down");
        let cut_off = rows(&[survivor(0, Role::Leader), survivor(1, Role::Follower), node(2, Role::Follower)], true);
        assert_eq!(problems(&cut_off), ["nodes 0, 1: not connected: node 2"]);
    }

    #[test]
    fn a_note_of_a_node_is_a_problem() {
        let mut full = node(1, Role::Follower);
        full.status.as_mut().expect("it answers").notes.push("disk nearly full".to_owned());
        let rows = rows(&[node(0, Role::Leader), full, node(2, Role::Follower)], true);
        assert_eq!(problems(&rows), ["node 1: disk nearly full"]);
        assert!(view::text(&rows, false).starts_with("node 1: disk nearly full\nid  role"));
    }

    #[test]
    fn a_note_of_several_nodes_names_them_all() {
        let with = |id, role, notes: &[&str]| {
            let mut node = node(id, role);
            node.status.as_mut().expect("it answers").notes = notes.iter().map(|note| (*note).to_owned()).collect();
            node
        };
        let reports = [
            with(0, Role::Leader, &["writes are refused", "disk nearly full"]),
            with(1, Role::Follower, &["disk nearly full"]),
            with(2, Role::Follower, &["disk nearly full"]),
        ];
        let expected = ["node 0: writes are refused", "nodes 0, 1, 2: disk nearly full"];
        assert_eq!(problems(&rows(&reports, true)), expected);
    }

    /// With a port mapping, for example, the leader's advertised address is unreachable from this client.
    #[test]
    fn a_node_that_answers_others_and_not_this_client_is_not_called_down() {
        let mut follower = node(0, Role::Follower);
        let status = follower.status.as_mut().expect("it answers");
        status.members[1].connected = true;
        status.leader = Some(NodeId(1));
        let rows = rows(&[follower, node(2, Role::Follower), down("h:1")], true);
        let problems = problems(&rows);
        assert_eq!(problems[0], "no leader answers; the other nodes follow node 1");
        assert!(problems[1].starts_with("node 1: no answer at h:1, though other nodes"), "{problems:?}");
        assert_eq!(problems.len(), 2);
    }

    #[test]
    fn down_nodes_are_shown_by_id_and_unknown_addresses_only_if_given() {
        let reports = [node(0, Role::Follower), down("h:1"), down("h:2"), down("h:9")];
        let known = rows(&reports, true);
        assert_eq!(known.iter().map(|row| row.id).collect::<Vec<_>>(), [Some(0), Some(1), Some(2)]);
        assert_eq!(problems(&known), ["no leader: 1 of 3 nodes answered, a quorum is 2", "down: nodes 1, 2"]);
        assert!(view::text(&known, false).contains("`raftkv recover`"));
        assert_eq!(rows(&reports, false).len(), 4);
        let object = as_json(&known);
        assert_eq!(object["nodes"][1]["role"], "down");
        assert_eq!(object["nodes"][1]["id"], 1);
        assert_eq!(object["nodes"][0]["role"], "follower");
        assert_eq!((&object["schema"], &object["nodes"][0]["schema"]), (&json!(1), &json!(1)));
    }
}
