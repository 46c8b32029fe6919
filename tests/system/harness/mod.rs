//! Starts clusters of real processes, and talks to them.

pub mod again;
mod cluster;
pub mod load;
mod process;
pub mod raw;

pub use cluster::{interruptible, listens, raftkv, Cluster, Setup};
pub use process::{said, succeeded, text, Killed};
