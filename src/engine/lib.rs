//! The logic of a node, which connects consensus (`raft`), the state machine (`kv`) and the files (`storage`).
//!
//! The engine opens no socket, starts no thread and reads no clock. Time, random numbers and the disk are arguments, so
//! the server and the simulator drive the same code. See `docs/internals/architecture.md` for an overview.
#![forbid(unsafe_code)]

pub mod audit;
pub mod limits;
pub mod node;
pub mod replica;
pub mod service;
pub mod slow;
