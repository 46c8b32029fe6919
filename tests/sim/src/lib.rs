//! A deterministic simulation of whole clusters. The real replica, log, state machine, codec and client state machine run on one thread,
//! with a virtual network, virtual disks and virtual time. A run is fully determined by its seed.
//!
//! `main.rs` is the command-line tool, and `docs/internals/testing.md` is its manual. The bugs in `../bugs` test the simulator itself.
#![allow(missing_docs, reason = "nobody but the project's tests uses this crate")]

mod ballast;
mod checks;
pub mod claims;
mod clients;
mod clock;
mod connections;
mod counters;
mod damage;
mod deployment;
mod disk_use;
mod drills;
mod ends;
mod etcd;
mod file_copies;
mod historian;
#[cfg(planted_bugs)]
pub mod hunt;
pub mod linearizability;
mod memory;
mod model;
mod nemesis;
mod network;
mod node;
mod observer;
mod operation;
pub mod oracle;
mod pair;
mod peers;
mod phases;
pub mod profile;
mod promises;
mod queue;
mod random;
mod recorder;
mod redis;
pub mod runs;
pub mod scenario;
mod schedule;
pub mod shrink;
mod slowness;
pub mod snapshot_times;
mod stale_disks;
pub mod succession;
mod supervisor;
mod tenant;
mod threads;
mod trace;
mod transfers;
mod watcher;
mod wires;
mod workload;
mod world;

use std::sync::atomic::{AtomicBool, Ordering};

/// Whether every event is printed.
pub static VERBOSE: AtomicBool = AtomicBool::new(false);

fn verbose() -> bool {
    VERBOSE.load(Ordering::Relaxed)
}
