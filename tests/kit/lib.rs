//! Amounts, seeds, ports and waiting, for the tests of every crate.
//!
//! This crate depends on no crate of the product, so a crate's tests need not build the crates above it.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "tests have sockets, files and deadlines")]

mod ports;
mod turns;

use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

pub use ports::Ports;
pub use turns::await_turn;

/// Polls `ready` until it returns a value, and panics after `limit`. The pause grows with the time waited, and with the
/// time that a poll takes, because a poll may start a process.
pub fn wait_for<T>(limit: Duration, what: &str, mut ready: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        let polled = Instant::now();
        if let Some(found) = ready() {
            return found;
        }
        let waited = start.elapsed();
        assert!(waited < limit, "waited {limit:?} for: {what}");
        let pause = (waited / 4).max(2 * polled.elapsed());
        std::thread::park_timeout(pause.clamp(Duration::from_millis(5), Duration::from_millis(200)));
    }
}

/// The amount of work for a test: `small` by default, `full` with `RAFTKV_AMOUNT=full`, as `.ci/search` sets it.
pub fn amount<T>(small: T, full: T) -> T {
    if std::env::var_os("RAFTKV_AMOUNT").is_some_and(|amount| amount == "full") { full } else { small }
}

/// The seed for randomised tests. The property tests use the same seed: fixed in `.cargo/config.toml`, fresh in `.ci/search`.
pub fn seed() -> u64 {
    std::env::var("PROPTEST_RNG_SEED").map_or(1, |seed| seed.parse().expect("PROPTEST_RNG_SEED is a number"))
}

/// Reports that `check` cannot run on this machine. The gate fails on such a line, unless `.ci/steps` allows it.
pub fn skip(check: &str, reason: &str) {
    // The test harness would swallow the output of `eprintln!`, because the test passes.
    std::io::stderr().write_all(format!("SKIPPED {check}: {reason}\n").as_bytes()).expect("standard error is open");
}

/// Returns whether `program` is installed. If it is not, reports that `check` is skipped.
pub fn is_installed_for(check: &str, program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_installed = std::env::split_paths(&path).any(|folder| folder.join(program).is_file());
    if !is_installed {
        skip(check, &format!("{program} is not installed"));
    }
    is_installed
}

/// Returns whether `dir` is on a file system that must accept direct writes. If not, reports that they are skipped.
pub fn expects_direct_writes(dir: &Path) -> bool {
    const EXT4: rustix::fs::FsWord = 0xef53;
    const XFS: rustix::fs::FsWord = 0x5846_5342;
    let is_expected = matches!(rustix::fs::statfs(dir).expect("the directory exists").f_type, EXT4 | XFS);
    if !is_expected {
        skip("direct writes", &format!("{} is on neither ext4 nor XFS", dir.display()));
    }
    is_expected
}
