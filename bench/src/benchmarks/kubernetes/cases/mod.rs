//! The cases that are measured on a filled store.

mod load;
mod restart;
mod watches;

use std::collections::BTreeMap;

use generator::machine::process::Usage;

use crate::report::Figures;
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

/// A thread is reported if it has at least this share of its server's CPU time.
const THREAD_SHARE_MIN: f64 = 0.01;

/// Adds the mean CPU time of these servers and of their threads, as seconds times `factor`. The figures are named after
/// `role` and `unit`, such as `leader_cpu_us_per_write`.
fn add_cpu(figures: &mut Figures, used: &Usage, role: &str, servers: &[usize], unit: &str, factor: f64) {
    if servers.is_empty() {
        return;
    }
    let factor = factor / servers.len() as f64;
    let suffix = unit.replace('/', "_per_");
    let whole: f64 = servers.iter().map(|server| used.cpu[*server].as_secs_f64()).sum();
    figures.add(&format!("{role}_cpu_{suffix}"), &format!("{role}, CPU {unit}"), 1, whole * factor);
    let mut by_name: BTreeMap<&str, f64> = BTreeMap::new();
    for (name, time) in servers.iter().flat_map(|server| &used.threads[*server]) {
        *by_name.entry(name).or_default() += time.as_secs_f64();
    }
    // All of etcd's threads have the same name.
    let has_names = by_name.len() > 1;
    for (name, time) in by_name.into_iter().filter(|(_, time)| has_names && *time >= THREAD_SHARE_MIN * whole) {
        figures.add(&format!("{role}_thread_{name}_{suffix}"), &format!("  thread {name}"), 1, time * factor);
    }
}
