//! The raftkv server: threads, sockets, TLS and logging around the engine.
//!
//! See `docs/internals/architecture.md` for an overview.

pub mod background;
pub mod limits;
pub mod logging;
pub mod net;
pub mod runtime;
pub mod supervisor;
pub mod system;
