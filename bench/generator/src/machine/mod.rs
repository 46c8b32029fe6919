//! The limits that the machine's [`disk`] and its [`wake`]-ups set, and what a [`process`] uses of it.

pub mod disk;
pub mod process;
pub mod stages;
pub mod stolen;
pub mod wake;

use serde_json::Value;

use crate::latencies::Latencies;

/// The result of measuring one limit.
pub struct Limit {
    pub name: String,
    pub latencies: Latencies,
    /// Additional results for the text report, and for the JSON report.
    pub note: Option<String>,
    pub numbers: Value,
}

pub fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}
