//! The cases that are measured on a filled store.

mod load;
mod restart;
mod watches;

pub(super) use load::load;
pub(super) use restart::restart;
pub(super) use watches::{idle, resume};

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Case {
    /// The load of three API servers
    Load,
    /// Watches of single keys resume from before many changes of other keys
    Resume,
    /// The CPU time of watches that get no events
    Idle,
    /// The size of a snapshot and the time of a restart, on a cluster of one member
    Restart,
}
