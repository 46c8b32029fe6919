//! The main thread's steps: opening the data directory, reporting the start, reloading and stopping.

pub(super) mod running;
pub(super) mod start;
pub(super) mod start_signal;
pub(super) mod stop;
pub(super) mod takeover;
