//! A background load that runs until other work completes.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use generator::dialect::{ETCD_KEEP_ALIVE, Protocol, RAFTKV_KEEP_ALIVE};
use generator::load::workload::Generator;
use generator::load::{Load, Run, Target};
use generator::threads;

use super::PUT_KEYS;
use crate::stores::{Cluster, Peer};

/// A load that cycles through a list of keys or leases.
pub(super) struct Background<'a> {
    cluster: &'a Cluster,
    protocol: &'static Protocol,
    numbers: Arc<[u64]>,
    /// Requests per second. If `None`, the load keeps as many requests in flight as the list has entries.
    rate: Option<f64>,
}

const CONNECTIONS_MAX: u32 = 16;

impl<'a> Background<'a> {
    pub(super) fn puts(cluster: &'a Cluster, rate: u32) -> Self {
        let numbers = (0..PUT_KEYS).collect();
        Background { cluster, protocol: cluster.peer.protocol(), numbers, rate: Some(rate.into()) }
    }

    pub(super) fn keep_alives(cluster: &'a Cluster, leases: &[u64], rate: Option<f64>) -> Self {
        let protocol = if cluster.peer == Peer::Etcd { &ETCD_KEEP_ALIVE } else { &RAFTKV_KEEP_ALIVE };
        Background { cluster, protocol, numbers: leases.into(), rate }
    }

    /// Runs the load on the leader until `work` returns and at least one request has succeeded, and then waits for the
    /// requests in flight. Requests are counted from `start`, but CPU time from the beginning of the load.
    pub(super) fn during<T>(&self, start: Instant, work: impl FnOnce() -> io::Result<T>) -> io::Result<(Run, T)> {
        let mut target = Target { protocol: self.protocol, ..self.cluster.target()? };
        // A long timeout lets a very slow put count as high latency instead of as a failure.
        let timeout = target.endpoints.call_timeout();
        target.endpoints.timeout = timeout;
        target.endpoints.addresses.truncate(1);
        let count = self.numbers.len() as u32;
        let connections = count.min(CONNECTIONS_MAX);
        let load = Load { connections, depth: count / connections, rate: self.rate, ..Load::updates() };
        let stops = Arc::new(AtomicBool::new(false));
        let answered = AtomicU64::new(0);
        let before = target.monitored.read();
        let start = start.max(Instant::now());
        let drive = |_, _: &_| {
            let generator = Generator::cycle(self.numbers.clone(), load.value_bytes, stops.clone());
            load.drive(&target, generator, start, None, &answered)
        };
        let (mut measured, done) = threads::beside(1, drive, || {
            let done = work();
            while answered.load(Ordering::Relaxed) == 0 && start.elapsed() < timeout {
                std::thread::sleep(Duration::from_millis(1));
            }
            stops.store(true, Ordering::Relaxed);
            done
        })?;
        let elapsed = start.elapsed();
        Ok((Run { elapsed, measured: measured.remove(0), used: target.monitored.used_since(&before) }, done))
    }
}
