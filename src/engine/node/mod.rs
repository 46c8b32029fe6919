//! A node's logic, separated from its threads. The disk, time and random numbers are arguments; frames and results are returned as
//! values. `server` runs this logic with real threads and sockets, and the simulator with virtual ones.
#![forbid(unsafe_code)]

pub mod arena;
mod backup_files;
pub mod clock_record;
pub mod dial;
pub mod download;
pub mod enrolment;
pub mod greeting;
pub mod links;
mod log_holds;
pub mod log_reads;
pub mod log_writer;
pub mod pace;
pub mod receipt;
pub mod snapshot_fetcher;
pub mod snapshot_server;
pub mod snapshot_worker;
pub mod snapshot_writer;
pub mod space_keeper;
mod space_record;
pub mod start_history;
pub mod startup;
pub mod suspected_copy;
pub mod text_file;

/// Whether a stopped node loses nothing with this file: it is a reserve, a spare segment or an unfinished snapshot.
pub fn only_holds_space(name: &str) -> bool {
    storage::space::is_reserve(name) || storage::wal::is_spare(name) || storage::snapshot::is_unfinished(name)
}
