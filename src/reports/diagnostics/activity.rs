//! The hottest keys and the busiest clients, estimated from a sample of the requests.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Missing, Sample, Text};

/// The number of keys and of clients that a node reports. It exceeds the number shown, because a key may be hot only in the sum of all nodes.
const REPORTED_MAX: usize = 100;
const SHOWN_MAX: usize = 20;

/// The requests to the whole cluster in the last second or so.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Top {
    /// Whether a node has only just begun to sample. Ask again in a second.
    pub is_starting: bool,
    /// The newest sample of each node's metrics.
    pub nodes: BTreeMap<u32, Sample>,
    pub keys: Vec<HotKey>,
    pub clients: Vec<BusyClient>,
    pub missing: Vec<Missing>,
}

/// The requests to one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Activity {
    pub is_starting: bool,
    pub sample: Sample,
    pub keys: Vec<HotKey>,
    pub clients: Vec<BusyClient>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HotKey {
    pub key: Text,
    pub reads_per_second: f64,
    pub writes_per_second: f64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BusyClient {
    pub host: String,
    pub user: String,
    pub protocol: String,
    pub requests_per_second: f64,
}

impl Activity {
    /// Adds up the rates of equal keys and of equal clients, and keeps the highest.
    pub fn of(keys: Vec<HotKey>, clients: Vec<BusyClient>) -> Activity {
        Activity { keys: hottest(keys, REPORTED_MAX), clients: busiest(clients, REPORTED_MAX), ..Activity::default() }
    }
}

impl Top {
    pub fn of(nodes: Vec<(u32, Activity)>, missing: Vec<Missing>) -> Top {
        let mut top = Top { missing, ..Top::default() };
        for (node, mut activity) in nodes {
            top.is_starting |= activity.is_starting;
            top.nodes.insert(node, activity.sample);
            top.keys.append(&mut activity.keys);
            top.clients.append(&mut activity.clients);
        }
        Top { keys: hottest(top.keys, SHOWN_MAX), clients: busiest(top.clients, SHOWN_MAX), ..top }
    }
}

fn hottest(keys: Vec<HotKey>, count: usize) -> Vec<HotKey> {
    let mut sums: BTreeMap<Text, (f64, f64)> = BTreeMap::new();
    for HotKey { key, reads_per_second, writes_per_second } in keys {
        let (reads, writes) = sums.entry(key).or_default();
        (*reads, *writes) = (*reads + reads_per_second, *writes + writes_per_second);
    }
    let keys = sums.into_iter().map(|(key, (reads_per_second, writes_per_second))| HotKey {
        key,
        reads_per_second,
        writes_per_second,
    });
    highest(keys.collect(), count, |key| key.reads_per_second + key.writes_per_second)
}

fn busiest(clients: Vec<BusyClient>, count: usize) -> Vec<BusyClient> {
    let mut sums: BTreeMap<[String; 3], f64> = BTreeMap::new();
    for BusyClient { host, user, protocol, requests_per_second } in clients {
        *sums.entry([host, user, protocol]).or_default() += requests_per_second;
    }
    let clients = sums.into_iter().map(|([host, user, protocol], requests_per_second)| BusyClient {
        host,
        user,
        protocol,
        requests_per_second,
    });
    highest(clients.collect(), count, |client| client.requests_per_second)
}

fn highest<T>(mut all: Vec<T>, count: usize, rate: impl Fn(&T) -> f64) -> Vec<T> {
    all.sort_by(|one, other| rate(other).total_cmp(&rate(one)));
    all.truncate(count);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_is_warm_on_every_node_is_the_hottest_of_the_cluster() {
        let key = |name: String, reads_per_second| HotKey {
            key: name.as_bytes().into(),
            reads_per_second,
            writes_per_second: 0.0,
        };
        let node = |node: u32| {
            let own = (0..30).map(|number| key(format!("{node}/{number}"), 20.0));
            (
                node,
                Activity::of(
                    own.chain([key("shared".to_owned(), 4.0), key("shared".to_owned(), 6.0)]).collect(),
                    Vec::new(),
                ),
            )
        };
        let top = Top::of((0..3).map(node).collect(), Vec::new());
        assert_eq!((top.keys.len(), &top.keys[0]), (SHOWN_MAX, &key("shared".to_owned(), 30.0)));
    }
}
