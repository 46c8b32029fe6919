//! The raftkv server: threads, sockets, TLS, logging, backup and recovery around the engine.
//!
//! See `docs/internals/architecture.md` for an overview.

pub mod background;
pub mod data_directory;
pub mod enrol;
pub mod inspect;
pub mod layout;
pub mod logging;
pub mod net;
pub mod recover;
pub mod restore;
pub mod runtime;
pub mod supervisor;
pub mod system;
