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
    /// The clients with the most requests, and those with the highest cost.
    pub clients: Vec<BusyClient>,
    pub costliest: Vec<BusyClient>,
    pub missing: Vec<Missing>,
    /// The nodes' own problems, which their rates do not show: a sync that never ends has no latency.
    pub problems: Vec<String>,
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

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct BusyClient {
    pub host: String,
    pub user: String,
    pub protocol: String,
    pub requests_per_second: f64,
    /// The part of the requests that are writes.
    pub writes_per_second: f64,
    /// The bytes in both directions, and the keys that ranges have visited. These are counted, not sampled.
    pub bytes_per_second: f64,
    pub visits_per_second: f64,
    /// Whether a rate limit has delayed a request.
    pub is_limited: bool,
    /// The client's share of the cost of all clients, from 0 to 1. Only [`Top`] has it.
    pub cost_share: f64,
}

impl BusyClient {
    /// An estimate of the work per second, in reads of one small key. A write is synced and applied on every node.
    fn cost(&self) -> f64 {
        self.requests_per_second
            + 4.0 * self.writes_per_second
            + self.visits_per_second / 20.0
            + self.bytes_per_second / 2_048.0
    }
}

impl Activity {
    /// Adds up the rates of equal keys and of equal clients, and keeps the highest.
    pub fn of(keys: Vec<HotKey>, clients: Vec<BusyClient>) -> Activity {
        let mut clients = highest(sums(clients), usize::MAX, BusyClient::cost);
        let cheaper = clients.split_off(clients.len().min(REPORTED_MAX));
        clients.extend(highest(cheaper, REPORTED_MAX, |client| client.requests_per_second));
        Activity { keys: hottest(keys, REPORTED_MAX), clients, ..Activity::default() }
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
        let mut clients = sums(top.clients);
        let total = clients.iter().map(BusyClient::cost).sum::<f64>().max(f64::MIN_POSITIVE);
        clients.iter_mut().for_each(|client| client.cost_share = client.cost() / total);
        let costliest = highest(clients.clone(), SHOWN_MAX, BusyClient::cost);
        let clients = highest(clients, SHOWN_MAX, |client| client.requests_per_second);
        Top { keys: hottest(top.keys, SHOWN_MAX), clients, costliest, ..top }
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

/// Adds up the entries with the same host, user and protocol.
fn sums(clients: Vec<BusyClient>) -> Vec<BusyClient> {
    let mut sums: BTreeMap<[String; 3], BusyClient> = BTreeMap::new();
    for client in clients {
        let add = |sum: &mut BusyClient| {
            sum.requests_per_second += client.requests_per_second;
            sum.writes_per_second += client.writes_per_second;
            sum.bytes_per_second += client.bytes_per_second;
            sum.visits_per_second += client.visits_per_second;
            sum.is_limited |= client.is_limited;
        };
        let names = [&client.host, &client.user, &client.protocol].map(String::clone);
        sums.entry(names).and_modify(add).or_insert(client);
    }
    sums.into_values().collect()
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
    fn one_large_scan_a_second_costs_more_than_many_small_reads() {
        let client = |host: String, requests_per_second, visits_per_second| BusyClient {
            host,
            requests_per_second,
            visits_per_second,
            ..BusyClient::default()
        };
        let readers = (0..3 * REPORTED_MAX).map(|number| client(number.to_string(), 100.0, 0.0));
        let clients = readers.chain([client("lister".to_owned(), 1.0, 1e6)]).collect();
        let top = Top::of(vec![(0, Activity::of(Vec::new(), clients))], Vec::new());
        assert!(top.costliest[0].host == "lister" && top.costliest[0].cost_share > 0.5, "{top:?}");
        assert!(top.clients.iter().all(|client| client.host != "lister"));
    }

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
