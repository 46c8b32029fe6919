//! `raftkv verify`: checks that all nodes have the same state (C-43) by comparing the digests in their statuses.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use base::exit_code;
use client::Client;
use protocol::reply::NodeStatus;
use serde_json::{Value, json};
use terminal::table;

use crate::args::{Globals, Output};
use crate::cluster::status::{self, Row};
use crate::output;
use crate::output::report::Report;

/// The version of the JSON output. Incremented when a field is removed or changes its meaning, but not when one is added.
const SCHEMA: u32 = 1;
/// The pause before polling again. Under load, several polls may be needed until all nodes have reported a digest for the same index.
const PAUSE: Duration = Duration::from_millis(10);
/// The prefix of the status counters that carry digests. The name ends with an index, and the value is the digest at that index.
const DIGEST: &str = "state_digest_at_";

/// A node and the digests that it has reported so far, by index.
struct Node {
    row: Row,
    digests: BTreeMap<u64, u64>,
}

/// The result of the comparison for one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DigestCheck {
    Equal,
    Differs,
    /// No other node has reported a digest for the index.
    Alone,
    /// The node does not answer.
    Silent,
    /// The node denies this client access.
    Denied,
    /// The node has not reported a digest for the index in time.
    Late,
}

/// The nodes' states at one index.
struct Comparison {
    index: Option<u64>,
    checks: Vec<DigestCheck>,
}

/// Polls all nodes until every node that answers has reported a digest for a common index, or until the timeout.
pub(crate) fn run(client: &mut Client, globals: &Globals, only_known: bool) -> Result<ExitCode, Report> {
    let deadline = Instant::now() + globals.timeout();
    let mut nodes = Vec::new();
    loop {
        let reports = status::survey(client, "verify")?;
        nodes = seen(nodes, status::rows(&reports, only_known));
        let compared = compare(&nodes);
        if compared.checks.contains(&DigestCheck::Late) && Instant::now() < deadline {
            std::thread::sleep(PAUSE);
            continue;
        }
        output::result(&match globals.output {
            Output::Json => as_json(&nodes, &compared).to_string(),
            Output::Text => text(&nodes, &compared),
        })?;
        return Ok(ExitCode::from(if compared.is_equal() { exit_code::DONE } else { exit_code::PROBLEMS }));
    }
}

/// Merges the latest statuses with earlier polls. A node that still answers keeps its earlier digests.
fn seen(mut before: Vec<Node>, rows: Vec<Row>) -> Vec<Node> {
    let node = |row: Row| {
        let known = before.iter_mut().find(|node| row.status.is_some() && node.row.name() == row.name());
        let mut digests = known.map(|node| std::mem::take(&mut node.digests)).unwrap_or_default();
        digests.extend(row.status.iter().flat_map(shown));
        Node { row, digests }
    };
    rows.into_iter().map(node).collect()
}

fn shown(status: &NodeStatus) -> impl Iterator<Item = (u64, u64)> + '_ {
    let digest = |(name, digest): &(String, u64)| Some((name.strip_prefix(DIGEST)?.parse().ok()?, *digest));
    status.counters.iter().filter_map(digest)
}

/// Compares the digests at the index reported by the most nodes, preferring the newest index.
fn compare(nodes: &[Node]) -> Comparison {
    let have = |index: u64| nodes.iter().filter(|node| node.digests.contains_key(&index)).count();
    let index = nodes.iter().flat_map(|node| node.digests.keys().copied()).max_by_key(|index| (have(*index), *index));
    let digest = |node: &Node| index.and_then(|index| node.digests.get(&index).copied());
    let digests: Vec<u64> = nodes.iter().filter_map(digest).collect();
    // A digest is correct if a majority of the cluster has it, or if no node reports a different one.
    let is_right = |wanted: u64| {
        let count = digests.iter().filter(|digest| **digest == wanted).count();
        count > nodes.len() / 2 || count == digests.len()
    };
    let check = |node: &Node| match (&node.row.status, digest(node)) {
        (None, _) if node.row.denied.is_some() => DigestCheck::Denied,
        (None, _) => DigestCheck::Silent,
        (_, Some(_)) if digests.len() == 1 && nodes.len() > 1 => DigestCheck::Alone,
        (_, Some(digest)) if is_right(digest) => DigestCheck::Equal,
        (_, Some(_)) => DigestCheck::Differs,
        (_, None) => DigestCheck::Late,
    };
    Comparison { index, checks: nodes.iter().map(check).collect() }
}

impl Comparison {
    /// All nodes were compared, and none differs.
    fn is_equal(&self) -> bool {
        self.checks.iter().all(|check| *check == DigestCheck::Equal)
    }

    fn headline(&self, nodes: &[Node]) -> String {
        let index = self.index.unwrap_or(0);
        let differ = nodes.iter().zip(&self.checks).filter(|(_, check)| **check == DigestCheck::Differs);
        let names: Vec<String> = differ.map(|(node, _)| node.row.name()).collect();
        match names.as_slice() {
            _ if self.is_equal() => format!("all states are equal at index {index}"),
            [] => "not all nodes could be compared".to_owned(),
            _ if !self.checks.contains(&DigestCheck::Equal) => {
                format!("the states differ at index {index}, and no majority agrees")
            }
            [name] => format!("node {name} differs from the majority at index {index}"),
            names => format!("nodes {} differ from the majority at index {index}", names.join(", ")),
        }
    }
}

impl DigestCheck {
    /// Returns the name used in JSON output.
    fn name(self) -> &'static str {
        match self {
            Self::Equal => "equal",
            Self::Differs => "differs",
            Self::Alone => "alone",
            Self::Silent => "no_answer",
            Self::Denied => "denied",
            Self::Late => "late",
        }
    }

    fn words(self) -> &'static str {
        match self {
            Self::Equal => "equal",
            Self::Differs => "differs",
            Self::Alone => "no other node to compare it with",
            Self::Silent => "does not answer",
            Self::Denied => "denies access",
            Self::Late => "has not reported a matching index yet",
        }
    }
}

fn text(nodes: &[Node], compared: &Comparison) -> String {
    let cells = |(node, check): (&Node, &DigestCheck)| {
        let shown = compared.index.and_then(|index| Some((index, node.digests.get(&index)?)));
        vec![
            node.row.id.map_or_else(|| "?".to_owned(), |id| id.to_string()),
            shown.map_or_else(|| "-".to_owned(), |(index, _)| index.to_string()),
            shown.map_or_else(|| "-".to_owned(), |(_, digest)| hexadecimal(*digest)),
            check.words().to_owned(),
        ]
    };
    let rows: Vec<Vec<String>> = nodes.iter().zip(&compared.checks).map(cells).collect();
    let table = table::render(&["node", "index", "digest", "state"], &[0, 1], &rows);
    format!("{}\n{}", compared.headline(nodes), table.trim_end())
}

fn as_json(nodes: &[Node], compared: &Comparison) -> Value {
    let node = |(node, check): (&Node, &DigestCheck)| {
        let digest = compared.index.and_then(|index| node.digests.get(&index)).map(|digest| hexadecimal(*digest));
        json!({ "id": node.row.id, "address": node.row.address, "digest": digest, "state": check.name() })
    };
    let list: Vec<Value> = nodes.iter().zip(&compared.checks).map(node).collect();
    json!({ "schema": SCHEMA, "equal": compared.is_equal(), "index": compared.index, "nodes": list })
}

/// Formats a digest as the server's messages do.
fn hexadecimal(digest: u64) -> String {
    format!("{digest:012x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a node that reports these digests, or that does not answer for `None`.
    fn row(id: u32, digests: Option<&[(u64, u64)]>) -> Row {
        let counters = |digests: &[(u64, u64)]| {
            digests.iter().map(|(index, digest)| (format!("{DIGEST}{index}"), *digest)).collect()
        };
        let status = digests.map(|digests| NodeStatus { counters: counters(digests), ..NodeStatus::default() });
        Row { id: Some(id), address: format!("h:{id}"), status, denied: None }
    }

    fn rows(digests: &[Option<&[(u64, u64)]>]) -> Vec<Row> {
        (0..).zip(digests).map(|(id, digests)| row(id, *digests)).collect()
    }

    /// Returns the headline and each node's result.
    fn said(nodes: &[Node]) -> (String, Vec<&'static str>) {
        let compared = compare(nodes);
        assert!(text(nodes, &compared).lines().all(|line| line.chars().count() <= 80));
        (compared.headline(nodes), compared.checks.iter().map(|check| check.name()).collect())
    }

    #[test]
    fn equal_nodes_are_shown_as_equal_c43() {
        let nodes = seen(Vec::new(), rows(&[Some(&[(9, 5), (8, 4)]), Some(&[(8, 4)]), Some(&[(8, 4), (7, 1)])]));
        assert_eq!(
            text(&nodes, &compare(&nodes)),
            "all states are equal at index 8\n\
             node  index  digest        state\n   \
             0      8  000000000004  equal\n   \
             1      8  000000000004  equal\n   \
             2      8  000000000004  equal"
        );
        let object = as_json(&nodes, &compare(&nodes));
        assert_eq!((&object["equal"], &object["index"]), (&json!(true), &json!(8)));
        assert_eq!(object["nodes"][2], json!({"id": 2, "address": "h:2", "digest": "000000000004", "state": "equal"}));
    }

    #[test]
    fn a_node_that_differs_is_named_c43() {
        let differs = |digests: [u64; 3]| {
            let shown = digests.map(|digest| [(u64::MAX, digest)]);
            said(&seen(Vec::new(), rows(&shown.each_ref().map(|shown| Some(shown.as_slice())))))
        };
        let (headline, states) = differs([4, 5, 4]);
        assert!(headline.starts_with("node 1 differs from the majority at index 18"), "{headline}");
        assert_eq!(states, ["equal", "differs", "equal"]);
        let (headline, states) = differs([4, 5, 6]);
        assert!(headline.ends_with(", and no majority agrees"), "{headline}");
        assert_eq!(states, ["differs"; 3]);
        // Two of five that agree are not a majority.
        let shown: [&[(u64, u64)]; 3] = [&[(1, 4)], &[(1, 4)], &[(1, 5)]];
        let five = rows(&[Some(shown[0]), Some(shown[1]), Some(shown[2]), None, None]);
        assert_eq!(said(&seen(Vec::new(), five)).1, ["differs", "differs", "differs", "no_answer", "no_answer"]);
    }

    #[test]
    fn verify_fails_if_a_node_cannot_be_compared_c43() {
        let nodes = seen(Vec::new(), rows(&[Some(&[(8, 4)]), None, Some(&[])]));
        assert_eq!(said(&nodes), ("not all nodes could be compared".to_owned(), vec!["alone", "no_answer", "late"]));
        assert!(!compare(&nodes).is_equal());
    }

    /// Under load, each poll finds the nodes at different indexes.
    #[test]
    fn digests_from_several_polls_are_compared_c43() {
        let nodes = seen(Vec::new(), rows(&[Some(&[(9, 1)]), Some(&[(8, 4)])]));
        assert_eq!(said(&nodes).1, ["alone", "late"]);
        let nodes = seen(nodes, rows(&[Some(&[(12, 3)]), Some(&[(9, 1)])]));
        assert_eq!(said(&nodes).1, ["equal", "equal"]);
    }
}
