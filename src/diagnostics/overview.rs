//! The state of the cluster, its recent metrics and its recent events.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::Outage;

#[derive(Clone, Debug, Serialize)]
pub struct Overview {
    /// The answering node.
    pub node: u32,
    /// The setting `cluster-name` of the answering node, which may be empty, and the cluster's id unless it has none yet.
    pub cluster_name: String,
    pub cluster_id: Option<String>,
    /// Whether the answering node knows a leader, which need not have given a report.
    pub knows_leader: bool,
    /// The findings of the health model, most severe first.
    pub problems: Vec<Problem>,
    /// How many more voters may fail, or `None` if no majority is available.
    pub failures_tolerated: Option<usize>,
    /// The line about the witness, as `raftkv status` prints it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub witness: Option<String>,
    pub nodes: Vec<NodeOverview>,
    /// The failures of nodes and links. Unlike the events of a node, each list replaces the previous one.
    pub outages: Vec<Event>,
}

#[derive(Clone, Debug, Serialize)]
pub struct Problem {
    pub kind: &'static str,
    pub is_warning: bool,
    /// The nodes that have the problem, if it names any.
    pub nodes: Vec<u32>,
    /// The finding with its remedy, as `raftkv status` prints it.
    pub text: String,
}

/// One member. The numbers are 0 if it did not answer.
#[derive(Clone, Debug, Default, Serialize)]
pub struct NodeOverview {
    pub id: u32,
    pub address: String,
    pub name: String,
    /// The role as `raftkv status` prints it.
    pub role: &'static str,
    pub is_voter: bool,
    pub term: u64,
    pub applied_index: u64,
    /// The number of committed entries that the node has not applied. It is unknown until the node has applied one.
    pub behind: Option<u64>,
    pub keys: u64,
    pub waiting_log: Option<LogEnd>,
    pub uptime_ms: u64,
    /// For a node that is down: the time at which another node first noticed that.
    pub down_since_ms: Option<u64>,
    pub version: String,
    /// The members with which the node has a connection.
    pub connected: Vec<u32>,
    pub details: Option<NodeDetails>,
}

/// The last entry of a node that has had no leader since its start, and so has not applied its log.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct LogEnd {
    pub last_index: u64,
    pub last_written_ms: Option<u64>,
}

/// The part of a node's overview that its status does not contain.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NodeDetails {
    /// The node's wall clock, by which the times of its samples and events are given.
    pub now_ms: u64,
    pub is_installing_snapshot: bool,
    pub state_bytes_max: u64,
    /// The size of the keys at which the store is full, and the memory of the process.
    pub keys_bytes_max: u64,
    pub memory_bytes: Option<u64>,
    /// `None` while history is off.
    pub history_bytes_max: Option<u64>,
    pub history_seconds: u64,
    pub samples: Vec<Sample>,
    pub events: Vec<Event>,
    pub outages: Vec<Outage>,
    /// The time at which this process last sent a whole backup.
    pub last_backup_ms: Option<u64>,
    /// The lag of each archive in seconds, as far as this node knows.
    pub archive_lags: BTreeMap<String, u32>,
}

/// A node's metrics since its previous sample. A latency is `None` if nothing was measured.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Sample {
    pub at_ms: u64,
    /// Requests per second by kind and by protocol, and errors per second. Rates of zero are left out.
    pub kinds: BTreeMap<String, f32>,
    pub protocols: BTreeMap<String, f32>,
    pub errors: BTreeMap<String, f32>,
    /// The part of `kinds` that got an error.
    pub failed: BTreeMap<String, f32>,
    /// The log entries applied per second. This shows the writes of a leader whose own samples were lost with it.
    pub applied: Option<f32>,
    pub write_us: Option<Percentiles>,
    pub read_us: Option<Percentiles>,
    pub sync_us: Option<Percentiles>,
    /// Only a leader has these.
    pub stages_us: Option<WriteStages>,
    pub state_bytes: u64,
    pub history_bytes: u64,
    /// The memory of the process in bytes, by what it is used for.
    pub memory: BTreeMap<String, u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Percentiles {
    pub p50: u64,
    pub p99: u64,
}

/// The mean time that a batch of writes spends in each stage on the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteStages {
    pub decode: u64,
    /// Waiting for the previous group commit.
    pub queue: u64,
    /// The leader's own sync, as far as the commit waits for it.
    pub sync: u64,
    /// The remaining wait for a majority.
    pub replicate: u64,
    pub apply: u64,
    pub reply: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    pub at_ms: u64,
    pub kind: EventKind,
    pub text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    Election,
    Member,
    Snapshot,
    Connection,
    /// A failure begins.
    Down,
    /// A failure ends.
    Up,
    /// The start of a process, or a kind that this version does not know.
    #[serde(other)]
    Other,
}
