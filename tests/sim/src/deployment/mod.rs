//! Simulates a deployer that installs, grows, shrinks and repairs a cluster of nodes under etcd's flags (C-130 to
//! C-137).
//!
//! The hosts, the network and the faults are those of every other run. But here a host changes its node id, and several
//! clusters may exist at once. Each host runs the server's own [`startup`], `--force-new-cluster` included.
//!
//! The [`deployer`] takes one step at a time. Faults strike during the first part of each step. After them, the cluster
//! must reach the state that the deployer wants, with every acknowledged write, whatever the [`strangers`] do.
//! [`live_copies`] and [`forks`] have the rollbacks that no start record reveals, and [`outgrown`] those of a former
//! majority. [`checks`] has the other invariants.

mod action;
mod checks;
mod deployer;
mod forks;
mod live_copies;
mod outgrown;
mod startup;
mod strangers;

pub use action::Action;
pub use checks::{DiskHistory, Observed};
pub use deployer::Deployer;

use crate::node::member;

/// The rare paths that a run of many seeds must take.
pub const MARKS: &[&str] = &[
    "deployment: a call had an unknown outcome",
    "deployment: a cluster was rebuilt host by host",
    "deployment: a damaged node rejoined",
    "deployment: a forced swap was interrupted",
    "deployment: a member call met scarce memory",
    "deployment: a member stopped once another was ready",
    "deployment: a node was told its id",
    "deployment: a node removed itself",
    "deployment: a removal was retried late",
    "deployment: a restore was skipped",
    "deployment: a rollback cost the majority",
    "deployment: a second cluster stopped serving",
    "deployment: an intact member was given up",
    "deployment: a stale directory was set aside",
    "deployment: a stranger ran",
    "deployment: a stray had a member's rank",
    "deployment: copies that had served together were given up",
    "node: snapshot fetched",
];

fn peer_address(host: u32) -> String {
    member(host).peer_address
}

fn peer_url(host: u32) -> String {
    format!("https://{}", peer_address(host))
}

fn host_at(address: &str) -> u32 {
    let number = address.strip_prefix("node-").and_then(|rest| rest.split_once(':'));
    number.and_then(|(number, _)| number.parse().ok()).expect("all addresses are those of hosts")
}
