//! Starts clusters of real processes, and talks to them.

pub mod again;
mod cluster;
pub mod load;
mod process;
mod proxy;
pub mod raw;
mod relay;
pub mod releases;

use std::path::Path;
use std::time::Duration;

pub use cluster::{Cluster, Setup, interruptible, listens, raftkv};
pub use process::{Killed, assert_refused, said, succeeded, text};
pub use proxy::Proxy;
pub use relay::Relay;

/// The deadline of a wait that is expected to end, with a margin for a busy machine.
pub const LONG: Duration = Duration::from_secs(60);

/// Like [`testkit::wait_for`], for a condition.
pub fn wait_until(limit: Duration, what: &str, mut holds: impl FnMut() -> bool) {
    testkit::wait_for(limit, what, || holds().then_some(()));
}

/// Flips one bit in the middle of a file.
pub fn flip(path: &Path) {
    let mut bytes = std::fs::read(path).expect("the file exists");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0x10;
    std::fs::write(path, bytes).expect("it can be written");
}
