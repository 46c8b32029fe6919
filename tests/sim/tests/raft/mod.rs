//! Scenarios of consensus: scripts and tables over the pure core. No threads, no clock, no disk: a [`net::Net`] holds nodes,
//! their links and their disks in virtual time, and checks the safety of all of them after each step.
#![allow(missing_docs)]
#![allow(clippy::needless_pass_by_value, reason = "scripts hand messages over as they are")]

mod check;
mod contracts;
mod convergence;
mod digests;
mod disturbances;
mod elections;
mod leases;
mod members;
mod net;
mod node;
mod persistence;
mod reads;
mod replication;
mod room;
mod snapshots;
mod transfers;
