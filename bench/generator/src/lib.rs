//! The parts of `raftkv bench` that run for every request or while time is measured.
//!
//! | module | job |
//! |---|---|
//! | `load` | generates requests, drives them in a closed or open loop, and records the replies |
//! | `kubernetes` | the load of Kubernetes' API servers |
//! | `dialect` | the client side of each protocol, without sockets |
//! | `baseline` | the server that only sends and syncs bytes |
//! | `machine`, `storage` | time the machine's limits, and read what processes use of it |
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "a load generator has clocks, threads, sockets and files"
)]

pub mod baseline;
pub mod dialect;
pub mod expiring;
pub mod interrupt;
pub mod kubernetes;
pub mod latencies;
pub mod load;
pub mod machine;
mod messages;
pub mod progress;
pub mod random;
pub mod storage;
pub mod threads;
