//! The latest slow requests.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use crate::{Missing, Text};

const SHOWN_MAX: usize = 100;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowRequests {
    /// The answering node's wall clock, by which all times are given.
    pub now_ms: u64,
    /// The answering node's setting `slow-request`, or `None` if that is `never`.
    pub threshold_ms: Option<u64>,
    /// Newest first.
    pub requests: Vec<SlowRequest>,
    /// The meaning of each stage that occurs, with a remedy. The stage with the most time comes first.
    pub stages: Vec<(String, String)>,
    pub missing: Vec<Missing>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowRequest {
    pub node: u32,
    /// The time of the report, which is the end of the request unless that is pending.
    pub at_ms: u64,
    pub took_us: u64,
    pub stage: String,
    pub result: String,
    pub user: String,
    /// The client's address with its port, or `unix`.
    pub address: String,
    /// The id of the connection.
    pub client: String,
    pub protocol: String,
    pub operation: String,
    pub key: Text,
    pub request_bytes: u64,
    pub reply_bytes: u64,
}

impl SlowRequests {
    /// Merges the lists of the nodes. `now_ms` is the clock of node `own` when they were made.
    pub fn of(own: u32, nodes: Vec<(u32, SlowRequests)>, missing: Vec<Missing>) -> SlowRequests {
        let own = nodes.iter().find(|(node, _)| *node == own);
        let (now_ms, threshold_ms) = own.map(|(_, own)| (own.now_ms, own.threshold_ms)).unwrap_or_default();
        let mut requests = Vec::new();
        for (_, node) in nodes {
            let skew_ms = crate::skew_ms(now_ms, node.now_ms);
            let shifted =
                |request: SlowRequest| SlowRequest { at_ms: request.at_ms.saturating_add_signed(skew_ms), ..request };
            requests.extend(node.requests.into_iter().map(shifted));
        }
        requests.sort_by_key(|request| Reverse(request.at_ms));
        requests.truncate(SHOWN_MAX);
        let time_in =
            |stage: &str| requests.iter().filter(|one| one.stage == stage).map(|one| one.took_us.max(1)).sum::<u64>();
        let mut stages: Vec<_> = STAGES.into_iter().filter(|(stage, _)| time_in(stage) > 0).collect();
        stages.sort_by_key(|(stage, _)| Reverse(time_in(stage)));
        let stages = stages.into_iter().map(|(stage, meaning)| (stage.to_owned(), meaning.to_owned())).collect();
        SlowRequests { now_ms, threshold_ms, requests, stages, missing }
    }
}

const STAGES: [(&str, &str); 13] = [
    ("limit", "a rate limit delays this client, last by this long; `raftkv clients limit` lists the limits"),
    ("queue", "waiting behind other requests; `raftkv top` shows who sends them"),
    ("election", "the node knew no leader; run `raftkv status`"),
    ("sync", "waiting for the leader's disk; `raftkv doctor` measures it"),
    ("replicate", "waiting for the followers' disks or the network; run `raftkv status`"),
    ("forward", "waiting for the leader; `raftkv explain update K V` shows its stages"),
    ("apply", "waiting for large writes to be applied, or for a lagging node to catch up"),
    ("snapshot", "the node was fetching a snapshot"),
    ("memory", "writes waited for memory, or for the count of a range; run `raftkv status`"),
    ("confirm", "a read waited for the leader or for a majority; check the network"),
    ("scan", "visiting many keys; read smaller ranges, or use `raftkv clients limit`"),
    ("send", "the client was slow to read its replies"),
    ("cpu", "the node's threads were busy or not running; check the machine's load"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_hundred_of_all_nodes_are_ordered_by_one_clock() {
        let node = |node: u32, now_ms: u64, stage: &str| {
            let request = |age: u64| SlowRequest {
                node,
                at_ms: now_ms - 10 * age - u64::from(node),
                took_us: 1 + u64::from(node),
                stage: stage.to_owned(),
                ..SlowRequest::default()
            };
            (node, SlowRequests { now_ms, requests: (0..100).map(request).collect(), ..SlowRequests::default() })
        };
        let all = SlowRequests::of(0, vec![node(0, 10_000, "queue"), node(1, 3_610_000, "sync")], Vec::new());
        assert!(all.requests.iter().map(|request| request.node).eq([0, 1].repeat(50)));
        assert!(all.stages.iter().map(|(stage, _)| stage).eq(["sync", "queue"]));
    }
}
