//! The flags of `raftkv bench kubernetes`, and what follows from them.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use clap::value_parser;
use generator::kubernetes::plan::{COMPACTION_INTERVAL, Pace, Plan, events_of, pods_of, rate_of};
use serde_json::{Value, json};

use super::cases::Case;
use super::report::SIDES_MAX;
use super::stores::{Found, Named};
use crate::args::{name_of, parse_duration, parse_rate, parse_seconds};

#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Args {
    /// Number of Kubernetes nodes; the rates and the numbers of objects follow from it
    #[arg(long, default_value_t = 5_000, value_parser = value_parser!(u32).range(1..=1_000_000), value_name = "N")]
    nodes: u32,
    /// Number of pods [default: 30 per node up to 150,000, and at least 10 per node]
    #[arg(long, value_parser = value_parser!(u32).range(1..=100_000_000), value_name = "N")]
    pods: Option<u32>,
    /// Number of events in the store [default: those of an hour, reduced like --pods]
    #[arg(long, value_parser = value_parser!(u32).range(0..=200_000_000), value_name = "N")]
    events: Option<u32>,
    /// Writes per second, in the same mix [default: 0.2 per node]
    #[arg(long, value_parser = parse_rate, value_name = "N")]
    rate: Option<f64>,
    /// Write as fast as the store allows, with N writes in flight (closed loop) [default N: 1024]
    #[arg(long, num_args = 0..=1, default_missing_value = "1024", conflicts_with = "rate", value_parser = value_parser!(u32).range(1..=16_384), value_name = "N")]
    flat_out: Option<u32>,
    /// Also keep N counts of all pods in flight, on one connection to the first endpoint
    #[arg(long, value_parser = value_parser!(u32).range(0..=1_000), value_name = "N")]
    counts: Option<u32>,
    /// How long to measure, in seconds
    #[arg(long, default_value_t = 60.0, value_parser = parse_duration, value_name = "SECONDS")]
    duration: f64,
    /// How long to run the load before measuring, in seconds
    #[arg(long, default_value_t = 2.0, value_parser = parse_seconds, value_name = "SECONDS")]
    warm_up: f64,
    /// Number of runs of each store; the report shows the medians
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..=1000), value_name = "N")]
    pub(super) repeats: u32,
    /// Compact even if the store has other keys, which lose their history
    #[arg(long)]
    compact: bool,
    /// What to measure
    #[arg(long, default_value = "load", value_name = "CASE")]
    pub(super) case: Case,
    /// Number of watches of the cases resume and idle [default: 1000 and 50000]
    #[arg(long, value_parser = value_parser!(u32).range(1..=1_000_000), value_name = "N")]
    watches: Option<u32>,
    /// Number of changes of the case resume [default: 500000]
    #[arg(long, value_name = "N")]
    changes: Option<u64>,
    /// Local clusters to start instead of using --endpoints, measured in turns: raftkv, etcd or the path of such a
    /// program, each with :plain for no TLS [default: raftkv, if no endpoints are named]
    #[arg(long, value_delimiter = ',', value_name = "PEER,...")]
    peers: Vec<Named>,
    /// Number of members of a local cluster [default: 3]
    #[arg(long, value_parser = value_parser!(u32).range(1..=9), value_name = "N")]
    members: Option<u32>,
    /// Start all local clusters without TLS
    #[arg(long)]
    no_tls: bool,
    /// Directory for the files of local clusters; must be empty or created by a benchmark. Emptied first and removed
    /// afterwards
    #[arg(long, default_value = "raftkv-bench-kubernetes", value_name = "DIR")]
    pub(super) dir: PathBuf,
}

pub(crate) const EXAMPLES: &str = "\
Examples:
  raftkv bench kubernetes --nodes 5000
                                     on three local nodes of raftkv, with TLS
  raftkv bench kubernetes --nodes 5000 --endpoints db1:2379,db2:2379,db3:2379
                                     on the etcd ports of any cluster
  raftkv bench kubernetes --peers raftkv,etcd --pods 10000 --duration 10
                                     a short run beside a local etcd
  raftkv bench kubernetes --flat-out the highest rate of the same mix";

impl Args {
    /// Whether the endpoints of the command line, the environment or the profile apply.
    pub(crate) fn may_connect(&self) -> bool {
        self.peers.is_empty()
    }

    /// Refuses flags that would have no effect.
    pub(super) fn check(&self, is_local: bool) -> Result<(), String> {
        let is_load = self.case == Case::Load;
        let is_paced = self.rate.is_some() || self.flat_out.is_some() || self.counts.is_some();
        let rules = [
            (is_paced && !is_load, "--rate, --flat-out and --counts apply only to --case load"),
            (self.watches.is_some() && !self.has_watches(), "--watches applies only to --case resume and idle"),
            (self.changes.is_some() && self.case != Case::Resume, "--changes applies only to --case resume"),
            (self.case == Case::Restart && self.members() > 1, "--case restart measures a cluster of one member"),
            (self.case == Case::Restart && !is_local, "--case restart kills its server: name a local one with --peers"),
            (
                (self.members.is_some() || self.no_tls) && !is_local,
                "--members and --no-tls need --peers, not endpoints",
            ),
            (self.peers.len() > SIDES_MAX, "--peers takes at most three stores"),
        ];
        rules.iter().find(|(is_broken, _)| *is_broken).map_or(Ok(()), |(_, why)| Err((*why).to_owned()))
    }

    pub(super) fn plan(&self) -> Plan {
        // The cases with many watches need no pods.
        let pods = self.pods.unwrap_or(if self.has_watches() { 0 } else { pods_of(self.nodes) });
        let duration = Duration::from_secs_f64(self.duration);
        Plan {
            nodes: self.nodes,
            pods,
            events: self.events.unwrap_or_else(|| events_of(self.nodes, pods)),
            pace: match self.flat_out {
                Some(depth) => Pace::FlatOut(depth as usize),
                None => Pace::Rate(self.rate.unwrap_or(rate_of(self.nodes))),
            },
            warm_up: Duration::from_secs_f64(self.warm_up),
            duration,
            // A short run must include the work of compactions too.
            compaction_interval: COMPACTION_INTERVAL.min(duration / 3),
            compacts_any_store: self.compact,
            counts: self.counts.unwrap_or(0) as usize,
        }
    }

    /// Finds the programs of the local clusters, so that a missing one fails before anything is started.
    pub(super) fn stores(&self) -> io::Result<Vec<Found>> {
        let own = ["raftkv".parse().expect("it is a store")];
        let peers = if self.peers.is_empty() { &own[..] } else { &self.peers };
        peers.iter().map(|peer| peer.find(self.members(), !self.no_tls)).collect()
    }

    pub(super) fn members(&self) -> u32 {
        self.members.unwrap_or(if self.case == Case::Restart { 1 } else { 3 })
    }

    pub(super) fn watches(&self) -> u32 {
        self.watches.unwrap_or(if self.case == Case::Idle { 50_000 } else { 1_000 })
    }

    pub(super) fn changes(&self) -> u64 {
        self.changes.unwrap_or(500_000)
    }

    pub(super) fn title(&self, plan: &Plan) -> String {
        let Plan { nodes, pods, events, counts, .. } = plan;
        let cluster = format!("Kubernetes with {nodes} nodes, {pods} pods and {events} events");
        let beside = if *counts > 0 { format!(", beside {counts} counts") } else { String::new() };
        let seconds = self.duration;
        match (self.case, plan.pace) {
            (Case::Load, Pace::Rate(rate)) => format!("{cluster}: {rate:.0} writes/s for {seconds} s{beside}"),
            (Case::Load, Pace::FlatOut(depth)) => {
                format!("{cluster}: {depth} writes in flight for {seconds} s{beside}")
            }
            (Case::Resume, _) => format!("{} watches resume from before {} changes", self.watches(), self.changes()),
            (Case::Idle, _) => format!("{} idle watches for {seconds} s", self.watches()),
            (Case::Restart, _) => format!("{cluster}: snapshot and restart"),
        }
    }

    pub(super) fn as_json(&self, plan: &Plan) -> Value {
        let is_load = self.case == Case::Load;
        json!({
            "case": name_of(&self.case),
            "nodes": plan.nodes,
            "pods": plan.pods,
            "events": plan.events,
            "rate": if let (true, Pace::Rate(rate)) = (is_load, plan.pace) { Some(rate) } else { None },
            "in_flight": self.flat_out,
            "counts": plan.counts,
            "watches": self.has_watches().then(|| self.watches()),
            "changes": (self.case == Case::Resume).then(|| self.changes()),
            "seconds": self.duration,
        })
    }

    fn has_watches(&self) -> bool {
        matches!(self.case, Case::Resume | Case::Idle)
    }
}
