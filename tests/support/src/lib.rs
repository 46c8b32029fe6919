//! Code that the system tests, the simulator, the fuzz targets and the micro-benchmarks share.
#![allow(clippy::disallowed_types, reason = "tests have sockets, files and deadlines")]
#![allow(missing_docs, reason = "nobody but the project's tests uses this crate")]

pub mod fuzz;
mod ports;
pub mod resp;
pub mod rig;

use std::time::{Duration, Instant};

pub use ports::Ports;

/// Asks `ready` until it has an answer; panics at the deadline. Between two looks it waits for a moment, not for an event.
pub fn wait_for<T>(limit: Duration, what: &str, mut ready: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + limit;
    loop {
        if let Some(found) = ready() {
            return found;
        }
        assert!(Instant::now() < deadline, "waited {limit:?} for: {what}");
        std::thread::park_timeout(Duration::from_millis(5));
    }
}
