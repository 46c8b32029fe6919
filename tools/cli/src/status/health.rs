//! What is not as it should be in a cluster, one sentence each.

use std::collections::BTreeMap;

use protocol::reply::{MemberStatus, NodeStatus, Role};

use super::Row;

/// A healthy node is at most this far behind: the nodes are not asked at the same moment.
const BEHIND_MAX: u64 = 10_000;

/// All problems, the gravest first; none = all is well.
pub(super) fn problems(rows: &[Row]) -> Vec<String> {
    let statuses: Vec<&NodeStatus> = rows.iter().filter_map(|row| row.status.as_ref()).collect();
    // A leader that denies this client access leads all the same.
    let is_led = rows.iter().any(|row| {
        row.denied.is_some()
            && statuses.iter().filter_map(|status| status.leader).any(|leader| Some(leader.0) == row.id)
    });
    let mut problems: Vec<String> =
        leaderless(&statuses).filter(|_| !is_led).into_iter().chain(silent(rows, &statuses)).collect();
    let committed = committed(rows);
    for status in &statuses {
        let behind = committed.saturating_sub(status.applied_index.0);
        if behind > BEHIND_MAX {
            problems.push(format!("node {}: catching up, {behind} entries behind", status.id));
        }
    }
    let mut notes = notes(&statuses, &problems);
    if let Some(lost) = lost_majority(&statuses) {
        // A replacement needs a majority.
        notes.retain(|note| !note.contains("member replace"));
        problems.push(lost);
    }
    problems.extend(notes);
    if problems.is_empty() && !is_formed(&statuses) {
        problems.push("the cluster is not formed yet".to_owned());
    }
    problems
}

/// Findings that do not change the exit code, because every rolling change of a setting passes through them.
pub(super) fn warnings(rows: &[Row]) -> Vec<String> {
    let mut settings: BTreeMap<String, BTreeMap<u64, Vec<String>>> = BTreeMap::new();
    let mut restarts: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for status in rows.iter().filter_map(|row| row.status.as_ref()) {
        for (name, value) in &status.counters {
            let key = |prefix| Some(name.strip_prefix::<&str>(prefix)?.replace('_', "-"));
            if let Some(key) = key("setting_") {
                settings.entry(key).or_default().entry(*value).or_default().push(status.id.to_string());
            } else if let Some(key) = key("restart_for_") {
                restarts.entry(key).or_default().push(status.id.to_string());
            }
        }
    }
    let differences = settings.iter().filter(|(_, values)| values.len() > 1).map(|(key, values)| {
        let groups: Vec<String> = values.values().map(|nodes| named(nodes)).collect();
        format!("`{key}` differs: {}; give all nodes the same value", groups.join(" against "))
    });
    let restarts = restarts.iter().map(|(key, nodes)| format!("{}: a restart is needed for `{key}`", named(nodes)));
    differences.chain(restarts).collect()
}

/// The problem to report if the members that still have data can never be a majority.
fn lost_majority(statuses: &[&NodeStatus]) -> Option<String> {
    let members = &statuses.iter().find(|status| status.cluster.0 != 0)?.members;
    let is_empty = |member: &&MemberStatus| statuses.iter().any(|it| it.id == member.id && it.cluster.0 == 0);
    let empty: Vec<String> = members.iter().filter(is_empty).map(|member| member.id.to_string()).collect();
    let is_lost = !empty.is_empty() && 2 * empty.len() >= members.len();
    (is_lost && statuses.iter().all(|status| status.role != Role::Leader)).then(|| {
        format!(
            "no majority has data: the data directories of {} are empty. Mount their volumes; if those are lost, `raftkv recover` \
             saves what is left",
            named(&empty)
        )
    })
}

/// What the nodes say themselves and is not known yet, each thing once with all who say it.
fn notes(statuses: &[&NodeStatus], known: &[String]) -> Vec<String> {
    let mut notes: Vec<(&str, Vec<String>)> = Vec::new();
    for status in statuses {
        for note in status.notes.iter().filter(|note| !known.iter().any(|known| known.ends_with(note.as_str()))) {
            match notes.iter_mut().find(|(said, _)| said == note) {
                Some((_, nodes)) => nodes.push(status.id.to_string()),
                None => notes.push((note, vec![status.id.to_string()])),
            }
        }
    }
    let line = |(note, nodes): (&str, Vec<String>)| format!("{}: {note}", named(&nodes));
    notes.into_iter().map(line).collect()
}

/// "node 4" or "nodes 4, 5".
fn named(nodes: &[String]) -> String {
    format!("{} {}", if nodes.len() == 1 { "node" } else { "nodes" }, nodes.join(", "))
}

/// The last entry that any node knows to be committed.
pub(super) fn committed(rows: &[Row]) -> u64 {
    rows.iter().filter_map(|row| row.status.as_ref()).map(|status| status.commit_index.0).max().unwrap_or(0)
}

fn is_formed(statuses: &[&NodeStatus]) -> bool {
    statuses.iter().any(|status| status.cluster.0 != 0)
}

fn leaderless(statuses: &[&NodeStatus]) -> Option<String> {
    if !is_formed(statuses) || statuses.iter().any(|status| status.role == Role::Leader) {
        return None;
    }
    let members = statuses.iter().map(|status| status.members.len()).max().unwrap_or(0).max(1);
    let (answer, quorum) = (statuses.len(), members / 2 + 1);
    // One that answers the others, and not this client, leads all the same.
    let led_by = statuses.iter().find_map(|status| status.leader);
    Some(match led_by {
        _ if answer < quorum => format!("no leader: {answer} of {members} nodes answer, a quorum is {quorum}"),
        Some(leader) => format!("no leader answers; the other nodes follow node {leader}"),
        None => "no leader".to_owned(),
    })
}

/// Nodes that do not answer: down, or out of this client's reach where other nodes are connected to them.
fn silent(rows: &[Row], statuses: &[&NodeStatus]) -> Vec<String> {
    let is_connected = |row: &&Row| {
        let mut members = statuses.iter().flat_map(|status| &status.members);
        members.any(|member| member.connected && Some(member.id.0) == row.id)
    };
    // Once all members have answered, an address that none of them has is left over, from a node that was removed or has moved.
    let answers = |member: &MemberStatus| statuses.iter().any(|status| status.id == member.id);
    let are_all_here = statuses.iter().any(|status| status.role == Role::Leader && status.members.iter().all(answers));
    let is_missed = |row: &&Row| row.status.is_none() && row.denied.is_none() && (row.id.is_some() || !are_all_here);
    let (unreached, down): (Vec<&Row>, Vec<&Row>) = rows.iter().filter(is_missed).partition(is_connected);
    let denied = |row: &Row| Some(format!("node {}: {}", row.name(), row.denied.as_ref()?));
    let mut problems: Vec<String> = rows.iter().filter_map(denied).collect();
    if !down.is_empty() {
        let names: Vec<String> = down.iter().map(|row| row.name()).collect();
        problems.push(format!("down: {}", named(&names)));
    }
    problems.extend(unreached.iter().map(|row| {
        format!(
            "node {}: no answer at {}, though other nodes are connected to it: it hangs, or that address does not lead there \
             from here (--endpoints can name one that does)",
            row.name(),
            row.address
        )
    }));
    problems
}
