//! The engine of raftkv: consensus, the log, the state machine, and the node logic that connects them.
//!
//! The engine opens no socket, starts no thread and reads no clock. Time, random numbers and the disk are arguments, so the server and
//! the simulator drive the same code. See `docs/internals/architecture.md` for an overview.

#[macro_use]
mod base;

pub mod audit;
pub mod kv;
pub mod memory;
pub mod node;
pub mod raft;
pub mod replica;
pub mod service;
pub mod slow;
pub mod snapshot;
pub mod space;
pub mod wal;

pub use base::{
    account, bucket, compact, disk, exit, limits, mailbox, marks, metrics, pool, random, sabotage, seccomp, time,
};

/// The amount of work for a test: `small` by default, `full` with `RAFTKV_AMOUNT=full`, as `.ci/long` sets it.
#[cfg(test)]
fn amount<T>(small: T, full: T) -> T {
    if std::env::var_os("RAFTKV_AMOUNT").is_some_and(|amount| amount == "full") {
        full
    } else {
        small
    }
}
