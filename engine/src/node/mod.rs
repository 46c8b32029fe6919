//! What a node decides, apart from its threads: disk, time and random numbers are arguments, frames and results are values.
//! `server` carries it out with threads and sockets, the simulator with virtual ones.
#![forbid(unsafe_code)]

pub mod arena;
mod backups;
pub mod caller;
pub mod checks;
pub mod dial;
pub mod fetch;
pub mod greeting;
pub mod links;
pub mod log_writer;
pub mod old_entries;
pub mod pages;
mod rate;
pub mod receipt;
pub mod redis;
pub mod replies;
pub mod requests;
pub mod room;
pub mod serve;
pub mod snapshots;
pub mod start;
pub mod starts;
pub mod take;
mod watches;
