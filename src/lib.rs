//! raftkv: a strongly consistent, replicated key-value store on Raft.
//!
//! `docs/architecture.md` is the map: rooms, threads, and who may import whom, which `tests/layers.rs` checks.

#[cfg(all(feature = "sabotage", not(debug_assertions)))]
compile_error!(
    "the `sabotage` feature breaks promises on purpose and is for tests only: it cannot be built for release"
);

#[macro_use]
pub mod sabotage;

pub mod audit;
pub mod background;
pub mod config;
pub mod disk;
pub mod exit;
pub mod kv;
pub mod limits;
pub mod logging;
pub mod mailbox;
pub mod marks;
pub mod metrics;
pub mod net;
pub mod node;
pub mod pool;
pub mod raft;
pub mod random;
pub mod recover;
pub mod replica;
pub mod resp;
pub mod restore;
pub mod seccomp;
pub mod server;
pub mod snapshot;
pub mod space;
pub mod supervisor;
pub mod system;
pub mod time;
pub mod wal;
