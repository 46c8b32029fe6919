//! A background load that runs until other work completes.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::PUT_KEYS;
use crate::dialect::{Etcd, EtcdKeepAlive, Raftkv, RaftkvKeepAlive};
use crate::driver::{drive, Dialer, Share};
use crate::peers::cluster::Drive;
use crate::peers::{Peer, Running};
use crate::report::Run;
use crate::workload::{Generator, KEY_BYTES_MIN};

/// A load that cycles through a list of keys or leases.
pub(super) struct Background<'a> {
    running: &'a Running,
    drive: Drive,
    numbers: Arc<[u64]>,
    /// Requests per second. If `None`, the load keeps as many requests in flight as the list has entries.
    rate: Option<f64>,
    timeout: Duration,
}

const CONNECTIONS_MAX: usize = 16;
const VALUE_BYTES: u32 = 256;
/// The minimum request timeout. A long timeout lets a very slow put count as high latency instead of as a failure.
const TIMEOUT_MIN: Duration = Duration::from_secs(60);

impl<'a> Background<'a> {
    pub(super) fn puts(running: &'a Running, rate: u32, timeout: Duration) -> Self {
        let drive = if running.peer == Peer::Etcd { drive::<Etcd> } else { drive::<Raftkv> };
        Background { running, drive, numbers: (0..PUT_KEYS).collect(), rate: Some(rate.into()), timeout }
    }

    pub(super) fn keep_alives(running: &'a Running, leases: &[u64], rate: Option<f64>, timeout: Duration) -> Self {
        let drive = if running.peer == Peer::Etcd { drive::<EtcdKeepAlive> } else { drive::<RaftkvKeepAlive> };
        Background { running, drive, numbers: leases.into(), rate, timeout }
    }

    /// Runs the load on the leader until `work` returns and at least one request has succeeded, then waits for the requests in flight.
    /// Requests are counted from `start`, but CPU time is counted from the moment this function is called.
    pub(super) fn during<T>(&self, start: Instant, work: impl FnOnce() -> T) -> io::Result<(Run, T)> {
        let Background { running, drive, rate, .. } = *self;
        let (connections, timeout) = (self.numbers.len().min(CONNECTIONS_MAX), self.timeout.max(TIMEOUT_MIN));
        let (addresses, depth) = (vec![running.leader()], self.numbers.len() / connections);
        let share = Share {
            addresses,
            dialer: Dialer::default(),
            connections,
            depth,
            rate,
            key_bytes: KEY_BYTES_MIN,
            prefix: None,
            timeout,
            start,
            end: None,
        };
        let (stops, answered) = (Arc::new(AtomicBool::new(false)), AtomicU64::new(0));
        let generator = Generator::cycle(self.numbers.clone(), VALUE_BYTES.into(), stops.clone());
        let before = running.target.monitored.count();
        let start = start.max(Instant::now());
        let (measured, done) = std::thread::scope(|scope| {
            let load = scope.spawn(|| drive(&share, generator, &answered));
            let done = work();
            while answered.load(Ordering::Relaxed) == 0 && !load.is_finished() && start.elapsed() < timeout {
                std::thread::sleep(Duration::from_millis(1));
            }
            stops.store(true, Ordering::Relaxed);
            (crate::join(load), done)
        });
        Ok((
            Run { elapsed: start.elapsed(), measured: measured?, used: running.target.monitored.used_since(&before) },
            done,
        ))
    }
}
