//! What a node decides, apart from its threads: disk, time and random numbers are arguments, frames and results are values.
//! `server` carries it out with threads and sockets, the simulator with virtual ones.
#![forbid(unsafe_code)]

pub mod arena;
mod backups;
pub mod dial;
pub mod fetch;
pub mod greeting;
pub mod links;
pub mod log_writer;
pub mod old_entries;
mod rate;
pub mod receipt;
pub mod room;
pub mod serve;
pub mod snapshots;
pub mod start;
pub mod starts;
pub mod take;
