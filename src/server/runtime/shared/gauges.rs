//! Gauges that the server's threads publish once per batch, with relaxed stores and loads. Two gauges may reflect different moments,
//! so they serve for reporting and load management, never for correctness.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

use base::limits;
use base::time::Time;
use front::RequestCounts;
use protocol::{Index, NodeId};

use crate::net::refusals::Refusals;

/// Counts by the values of two labels.
pub(in crate::runtime) type ByLabels = BTreeMap<[&'static str; 2], u64>;

/// All gauges of a process.
pub(in crate::runtime) struct Gauges {
    /// When the raft thread last began an iteration.
    raft_turned: AtomicU64,
    peers: [PeerCells; limits::MEMBERS_MAX],
    /// For each io thread, the number of further requests that it may have in flight.
    credits: Box<[AtomicU64]>,
    /// The most requests that an io thread may have in flight. The default falls with the memory limit.
    pub(in crate::runtime) credits_limit: AtomicU64,
    /// Open watches, by io thread.
    watches: Box<[AtomicUsize]>,
    /// Open client connections, by io thread. Thread io-0 uses these counts to assign new connections.
    pub(in crate::runtime) clients: Box<[AtomicUsize]>,
    /// The time at which the oldest connection was opened that a newcomer may displace, by io thread (C-250).
    displaceable_since: Box<[AtomicU64]>,
    /// The counts of requests, by io thread.
    pub(in crate::runtime) counts: Box<[RequestCounts]>,
    /// When the last backup was sent, in seconds since 1970.
    last_backup: AtomicU64,
    stopping: AtomicBool,
    /// Connections that were closed for a reason that the operator should fix.
    pub(in crate::runtime) refusals: Refusals,
    /// Free bytes on the data directory's file system.
    disk_free: AtomicU64,
    disk_reserved: AtomicU64,
    /// The warning about what has yielded for lack of disk space.
    yielded: Mutex<Option<String>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::runtime) struct PeerGauges {
    pub(in crate::runtime) node: NodeId,
    /// Unsent bytes on the peer's connection; `None` if it is not connected.
    pub(in crate::runtime) queued: Option<u64>,
    /// On a leader: the last entry known to be durable on the peer.
    pub(in crate::runtime) matched: Option<Index>,
}

/// Encodes `None` in an atomic cell.
const NONE: u64 = u64::MAX;

struct PeerCells {
    node: AtomicU64,
    queued: AtomicU64,
    matched: AtomicU64,
}

impl Gauges {
    pub(in crate::runtime) fn new(now: Time, io_threads: u16, credits: u32) -> Gauges {
        let cells =
            |_| PeerCells { node: AtomicU64::new(NONE), queued: AtomicU64::new(NONE), matched: AtomicU64::new(NONE) };
        Gauges {
            raft_turned: AtomicU64::new(now.0),
            peers: std::array::from_fn(cells),
            credits: (0..io_threads).map(|_| AtomicU64::new(credits.into())).collect(),
            credits_limit: AtomicU64::new(credits.into()),
            watches: (0..io_threads).map(|_| AtomicUsize::new(0)).collect(),
            clients: (0..io_threads).map(|_| AtomicUsize::new(0)).collect(),
            displaceable_since: (0..io_threads).map(|_| AtomicU64::new(Time::NEVER.0)).collect(),
            counts: (0..io_threads).map(|_| RequestCounts::default()).collect(),
            last_backup: AtomicU64::new(0),
            stopping: AtomicBool::new(false),
            refusals: Refusals::default(),
            disk_free: AtomicU64::new(0),
            disk_reserved: AtomicU64::new(0),
            yielded: Mutex::default(),
        }
    }

    pub(in crate::runtime) fn set_raft_turned(&self, now: Time) {
        self.raft_turned.store(now.0, Ordering::Relaxed);
    }

    /// Returns the seconds for which the raft thread has hung, if it has. It never sleeps for long, and a panic would end
    /// the process.
    pub(in crate::runtime) fn raft_hung_for(&self, now: Time) -> Option<u64> {
        let silent_ms = now.since(Time(self.raft_turned.load(Ordering::Relaxed))).as_millis();
        (silent_ms > crate::limits::RAFT_SILENT_MS).then_some(silent_ms / 1000)
    }

    /// Publishes the peers' gauges. Peers beyond `MEMBERS_MAX` are ignored.
    pub(in crate::runtime) fn set_peers(&self, levels: impl Iterator<Item = PeerGauges>) {
        let mut free = self.peers.iter();
        for (level, cells) in levels.zip(&mut free) {
            cells.node.store(level.node.0.into(), Ordering::Relaxed);
            cells.queued.store(level.queued.unwrap_or(NONE), Ordering::Relaxed);
            cells.matched.store(level.matched.map_or(NONE, |index| index.0), Ordering::Relaxed);
        }
        // The list ends at the first cell without a node.
        free.next().inspect(|cells| cells.node.store(NONE, Ordering::Relaxed));
    }

    pub(in crate::runtime) fn peers(&self) -> Vec<PeerGauges> {
        let load = |cell: &AtomicU64| Some(cell.load(Ordering::Relaxed)).filter(|level| *level != NONE);
        let level = |cells: &PeerCells| {
            let node = NodeId(u32::try_from(load(&cells.node)?).ok()?);
            Some(PeerGauges { node, queued: load(&cells.queued), matched: load(&cells.matched).map(Index) })
        };
        self.peers.iter().map_while(level).collect()
    }

    pub(in crate::runtime) fn set_credits(&self, io_loop: u16, free: u32) {
        self.credits[usize::from(io_loop)].store(free.into(), Ordering::Relaxed);
    }

    /// Returns, for each io thread, the number of further requests that it may have in flight.
    pub(in crate::runtime) fn credits(&self) -> impl Iterator<Item = u64> + '_ {
        self.credits.iter().map(|free| free.load(Ordering::Relaxed))
    }

    pub(in crate::runtime) fn set_watches(&self, io_loop: u16, open: usize) {
        self.watches[usize::from(io_loop)].store(open, Ordering::Relaxed);
    }

    pub(in crate::runtime) fn watches_open(&self) -> usize {
        self.watches.iter().map(|open| open.load(Ordering::Relaxed)).sum()
    }

    /// The total number of open client connections.
    pub(in crate::runtime) fn clients_open(&self) -> usize {
        self.clients.iter().map(|open| open.load(Ordering::Relaxed)).sum()
    }

    #[inline]
    pub(in crate::runtime) fn set_displaceable_since(&self, io_thread: u16, opened: Option<Time>) {
        self.displaceable_since[usize::from(io_thread)].store(opened.unwrap_or(Time::NEVER).0, Ordering::Relaxed);
    }

    /// The io thread that has the oldest connection which a newcomer may displace.
    pub(in crate::runtime) fn thread_to_displace_at(&self) -> Option<usize> {
        let times = self.displaceable_since.iter().map(|opened| Time(opened.load(Ordering::Relaxed))).zip(0..);
        times.filter(|(opened, _)| *opened != Time::NEVER).min().map(|(_, io_thread)| io_thread)
    }

    /// The requests of all io threads, by protocol and kind.
    pub(in crate::runtime) fn requests(&self) -> ByLabels {
        sums(self.counts.iter().flat_map(RequestCounts::requests))
    }

    /// The requests that got an error, by protocol and kind.
    pub(in crate::runtime) fn failed(&self) -> ByLabels {
        sums(self.counts.iter().flat_map(RequestCounts::failed))
    }

    /// The errors of all io threads, by protocol and cause.
    pub(in crate::runtime) fn errors(&self) -> ByLabels {
        sums(self.counts.iter().flat_map(RequestCounts::errors))
    }

    pub(in crate::runtime) fn set_last_backup(&self, seconds: u64) {
        self.last_backup.store(seconds, Ordering::Relaxed);
    }

    pub(in crate::runtime) fn last_backup(&self) -> u64 {
        self.last_backup.load(Ordering::Relaxed)
    }

    pub(in crate::runtime) fn set_space(&self, free: u64, reserved: u64) {
        self.disk_free.store(free, Ordering::Relaxed);
        self.disk_reserved.store(reserved, Ordering::Relaxed);
    }

    pub(in crate::runtime) fn set_yielded(&self, warning: Option<String>) {
        *self.yielded.lock().unwrap_or_else(PoisonError::into_inner) = warning;
    }

    pub(in crate::runtime) fn yielded(&self) -> Option<String> {
        self.yielded.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the free bytes on the disk, and the bytes that this node has reserved on it.
    pub(in crate::runtime) fn space(&self) -> (u64, u64) {
        (self.disk_free.load(Ordering::Relaxed), self.disk_reserved.load(Ordering::Relaxed))
    }

    pub(in crate::runtime) fn set_stopping(&self) {
        self.stopping.store(true, Ordering::Relaxed);
    }

    pub(in crate::runtime) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }
}

fn sums(counts: impl Iterator<Item = ([&'static str; 2], u64)>) -> ByLabels {
    let mut sums = ByLabels::new();
    counts.for_each(|(labels, count)| *sums.entry(labels).or_default() += count);
    sums
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_come_and_go() {
        let gauges = Gauges::new(Time(0), 1, 16);
        assert!(gauges.peers().is_empty());
        let level = |node, queued, matched| PeerGauges { node: NodeId(node), queued, matched };
        let two = [level(1, Some(0), Some(Index(7))), level(2, None, None)];
        gauges.set_peers(two.into_iter());
        assert_eq!(gauges.peers(), two);
        gauges.set_peers(two.into_iter().skip(1));
        assert_eq!(gauges.peers(), two[1..]);
        gauges.set_peers((0..99).map(|node| level(node, None, None)));
        assert_eq!(gauges.peers().len(), limits::MEMBERS_MAX);
    }
}
