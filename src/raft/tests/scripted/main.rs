//! Scripted and table-driven tests of the pure Raft core, without threads, clocks or disks. A [`net::Net`] holds the nodes, their links
//! and their disks in virtual time, and checks the safety invariants after each step.
#![allow(missing_docs)]
#![allow(clippy::needless_pass_by_value, reason = "scripts hand messages over as they are")]

mod check;
mod contracts;
mod convergence;
mod digests;
mod disturbances;
mod elections;
mod free_space;
mod leases;
mod members;
mod net;
mod node;
mod pairs;
mod persistence;
mod reads;
mod replication;
mod rollbacks;
mod short_copies;
mod slowness;
mod snapshots;
mod transfers;
