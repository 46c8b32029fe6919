//! Watchers that count changes during another measurement. They run on at most one thread per core.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use net::{Endpoints, Sockets, nanos};

use crate::dialect::{EtcdListener, Listener, RaftkvListener, WatchCounts};
use crate::threads;

/// The combined counters of all watchers.
#[derive(Default)]
pub struct Watchers {
    begun: AtomicU64,
    changes: AtomicU64,
    has_failed: AtomicBool,
}

/// The kind of port to which watchers connect.
#[derive(Clone, Copy)]
pub enum Port {
    Raftkv,
    Etcd,
}

/// The maximum number of connections that the watchers share.
const CONNECTIONS_MAX: u32 = 16;
/// The time limit for all watches to start.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest time that a thread takes to notice the end of the work.
const NOTICED_WITHIN: Duration = Duration::from_millis(50);
/// The interval between checks of a counter. It limits the resolution of times derived from the counter.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

impl Watchers {
    /// Runs `work` while `count` watchers watch the key `from` and all later keys. Their connections are spread over
    /// the endpoints, beginning with the first.
    pub fn during<T>(
        endpoints: &Endpoints,
        port: Port,
        count: u32,
        from: &'static [u8],
        work: impl FnOnce(&Watchers) -> io::Result<T>,
    ) -> io::Result<T> {
        let connections = count.min(CONNECTIONS_MAX);
        let watches = (0..connections).map(|number| count / connections + u32::from(number < count % connections));
        let lines: Vec<(SocketAddr, u32)> = endpoints.addresses.iter().copied().cycle().zip(watches).collect();
        let shares: Vec<_> = lines.chunks(lines.len().div_ceil(crate::machine::cores()).max(1)).collect();
        let watchers = Watchers::default();
        let listen = |thread: usize, is_done: &AtomicBool| {
            let listened = watchers.listen(endpoints, port, shares[thread], from, is_done);
            listened.inspect_err(|_| watchers.has_failed.store(true, Ordering::Relaxed))
        };
        let work_once_begun = || match watchers.wait(&watchers.begun, count.into(), START_TIMEOUT) {
            true => work(&watchers),
            false => Err(io::Error::other(format!("not all of {count} watches started"))),
        };
        threads::beside(shares.len(), listen, work_once_begun).map(|(_, done)| done)
    }

    /// Returns the changes received so far, summed over all watchers.
    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::Relaxed)
    }

    /// Waits until `changes` changes have been received. Returns false on timeout or if a connection fails.
    pub fn wait_for(&self, changes: u64, timeout: Duration) -> bool {
        self.wait(&self.changes, changes, timeout)
    }

    fn wait(&self, count: &AtomicU64, wanted: u64, timeout: Duration) -> bool {
        let since = Instant::now();
        while count.load(Ordering::Relaxed) < wanted {
            if since.elapsed() > timeout || self.has_failed.load(Ordering::Relaxed) {
                return false;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        true
    }

    /// Runs one thread's event loop, with a connection for each address and number of watches.
    fn listen(
        &self,
        endpoints: &Endpoints,
        port: Port,
        lines: &[(SocketAddr, u32)],
        from: &'static [u8],
        is_done: &AtomicBool,
    ) -> io::Result<()> {
        let mut sockets = Sockets::new(lines.len())?;
        let mut listeners: Vec<Box<dyn Listener>> = Vec::new();
        for (index, (address, watches)) in lines.iter().enumerate() {
            let out = sockets.dial(index, endpoints, *address);
            listeners.push(match port {
                Port::Raftkv => Box::new(RaftkvListener::new(*watches, from, out)),
                Port::Etcd => Box::new(EtcdListener::new(*watches, from, out)),
            });
        }
        while !is_done.load(Ordering::Relaxed) {
            // A time that rarely changes spares the timer.
            let until = (sockets.now() + 1).next_multiple_of(nanos(NOTICED_WITHIN));
            let mut lost = sockets.exchange(until, &mut |input| {
                let listener = &mut listeners[input.index];
                let mut counts = WatchCounts::default();
                let mut taken = 0;
                while let bytes @ 1.. = listener.take(&input.bytes[taken..], input.out, &mut counts)? {
                    taken += bytes;
                }
                self.begun.fetch_add(counts.begun, Ordering::Relaxed);
                self.changes.fetch_add(counts.changes, Ordering::Relaxed);
                Ok(taken)
            })?;
            if let Some((_, error)) = lost.pop() {
                return Err(io::Error::other(format!("a connection of the watchers was lost: {error}")));
            }
        }
        Ok(())
    }
}
