//! The CPU time and memory of the servers, if they run on this machine.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::figures::Figures;
use crate::etcd_client::Endpoints;
use crate::interrupt;
use crate::process::{threads, Counted, Monitored, Usage};

/// Reads the counters of one process per endpoint, or of none.
pub(super) struct Meter(Monitored);

pub(super) struct Reading {
    at: Instant,
    counted: Counted,
    threads: Vec<BTreeMap<u32, (String, Duration)>>,
}

/// The resources that were used between two readings.
pub(super) struct Used {
    pub(super) elapsed: Duration,
    pub(super) usage: Usage,
    /// For each server, the CPU time of its threads by name.
    threads: Vec<BTreeMap<String, Duration>>,
}

/// The servers are at rest if none uses more than a tenth of a core for this long.
const REST: Duration = Duration::from_millis(250);
const REST_TIMEOUT: Duration = Duration::from_secs(30);
/// A thread is reported if it has at least this share of its server's CPU time.
const THREAD_SHARE_MIN: f64 = 0.01;

impl Meter {
    pub(super) fn of(pids: Vec<u32>) -> Meter {
        Meter(Monitored::processes(pids))
    }

    /// Finds the processes that listen on the endpoints.
    pub(super) fn listening(endpoints: &Endpoints) -> Meter {
        let pid = |address: &_| Monitored::listening(&[*address]).pids().first().copied();
        let mut pids: Vec<u32> = endpoints.addresses.iter().map(pid).collect::<Option<_>>().unwrap_or_default();
        // A process with several endpoints, such as a proxy, is not one server.
        if (1..pids.len()).any(|at| pids[..at].contains(&pids[at])) {
            pids.clear();
        }
        Meter::of(pids)
    }

    pub(super) fn servers(&self) -> usize {
        self.0.pids().len()
    }

    pub(super) fn read(&self) -> Reading {
        let threads = self.0.pids().iter().map(|pid| threads(*pid)).collect();
        Reading { at: Instant::now(), counted: self.0.count(), threads }
    }

    pub(super) fn used_since(&self, before: &Reading) -> Used {
        let by_name = |(pid, before): (&u32, &BTreeMap<u32, (String, Duration)>)| {
            let mut by_name = BTreeMap::new();
            for (id, (name, time)) in threads(*pid) {
                let earlier = before.get(&id).map_or(Duration::ZERO, |(_, time)| *time);
                *by_name.entry(name).or_default() += time.saturating_sub(earlier);
            }
            by_name
        };
        let threads = self.0.pids().iter().zip(&before.threads).map(by_name).collect();
        Used { elapsed: before.at.elapsed(), usage: self.0.used_since(&before.counted), threads }
    }

    /// Waits until the servers have finished the work that earlier requests left, such as a snapshot.
    pub(super) fn wait_for_rest(&self) {
        let start = Instant::now();
        while self.servers() > 0 && start.elapsed() < REST_TIMEOUT && !interrupt::is_requested() {
            let before = self.0.count();
            std::thread::sleep(REST);
            if self.0.used_since(&before).cpu.iter().all(|cpu| *cpu < REST / 10) {
                return;
            }
        }
    }
}

impl Used {
    /// Adds the mean CPU time of these servers and of their threads, as seconds times `factor`. The figures are named
    /// after `role` and `unit`, such as `leader_cpu_us_per_write`.
    pub(super) fn add_cpu(&self, figures: &mut Figures, role: &str, servers: &[usize], unit: &str, factor: f64) {
        if servers.is_empty() {
            return;
        }
        let factor = factor / servers.len() as f64;
        let suffix = unit.replace('/', "_per_");
        let whole: f64 = servers.iter().map(|server| self.usage.cpu[*server].as_secs_f64()).sum();
        figures.add(&format!("{role}_cpu_{suffix}"), &format!("{role}, CPU {unit}"), 1, whole * factor);
        let mut by_name: BTreeMap<&str, f64> = BTreeMap::new();
        for (name, time) in servers.iter().flat_map(|server| &self.threads[*server]) {
            *by_name.entry(name).or_default() += time.as_secs_f64();
        }
        // All of etcd's threads have the same name.
        let has_names = by_name.len() > 1;
        for (name, time) in by_name.into_iter().filter(|(_, time)| has_names && *time >= THREAD_SHARE_MIN * whole) {
            figures.add(&format!("{role}_thread_{name}_{suffix}"), &format!("  thread {name}"), 1, time * factor);
        }
    }
}
