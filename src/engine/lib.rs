//! The logic of a node. It connects consensus (`raft`), the state machine (`kv`) and the files (`storage`).
//!
//! The engine opens no socket, starts no thread and reads no clock. Time, random numbers and the disk are arguments, so
//! the server and the simulator drive the same code.
//!
//! # A write
//!
//! 1. A front end decodes the request, and passes it to its io thread's [`service::Service`]. The service checks it,
//!    takes a credit, and adds a [`replica::Request`] to the batch for the raft thread.
//! 2. That thread passes the batch to [`replica::Replica::step`], and calls [`replica::Replica::effects`]. The leader's
//!    replica proposes the write to Raft. The effects are an append, and a message for each follower.
//! 3. On each node, the wal thread's [`node::log_writer::LogWriter`] syncs the append, and reports
//!    [`replica::Input::Persisted`]. A follower then acknowledges the entry.
//! 4. Once a majority has the entry, the replica applies it to the store, and returns a [`replica::Completion`]. The
//!    service turns that into a response.
//!
//! # A read
//!
//! An io thread reads the store itself, so keys and values never pass through the raft thread. A linearizable read
//! only needs a *permit*, which says that the local state is new enough. The leader confirms that with a majority. A
//! follower's replica asks the leader for its commit index, and grants the permit when it has applied that index. One
//! permit covers all reads that an io thread has collected.
//!
//! # Where to read on
//!
//! | module | runs on | begin with |
//! |---|---|---|
//! | [`service`] | each io thread | `writes.rs`, `reads.rs` and `answers.rs` |
//! | [`replica`] | the raft thread | `member/batch.rs`, which runs its parts in order |
//! | [`node`] | a start, the wal thread, the bulk worker | `startup.rs`, `log_writer.rs`, and `links.rs` for the peers |
//! | [`audit`], [`slow`] | the io threads | the lines about changes of access, and about slow requests |
//!
//! `docs/internals/architecture.md` follows both paths file by file, and says how to add a command or a setting.
#![forbid(unsafe_code)]

pub mod audit;
pub mod limits;
pub mod node;
pub mod replica;
pub mod service;
pub mod slow;
pub mod unsupported;
