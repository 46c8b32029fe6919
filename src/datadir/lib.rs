//! The work on a data directory while no node runs on it: restore, recovery, enrolment and inspection.
//!
//! This crate opens no socket and starts no node, so the commands, the server and the simulator all use it.
#![forbid(unsafe_code)]

pub mod data_directory;
pub mod enrol;
pub mod inspect;
pub mod layout;
pub mod recover;
pub mod restore;
