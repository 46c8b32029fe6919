//! The setting `pin-threads`, which binds the raft thread and each io thread to a different core.
//!
//! All other threads keep the process's affinity mask. They mostly wait, and the scheduler finds them a free core.

use log::{info, warn};
use rustix::process::getpid;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// The core of the raft thread, followed by those of the io threads. The list is empty if threads are not pinned.
#[derive(Debug, Default)]
pub(in crate::runtime) struct Cores(Vec<usize>);

impl Cores {
    /// Takes the last cores of the process's mask, because the first usually handle most interrupts.
    pub(in crate::runtime) fn choose(io_threads: u16) -> Cores {
        let mask = sched_getaffinity(None).unwrap_or_default();
        let needed = usize::from(io_threads) + 1;
        let cores: Vec<_> = (0..CpuSet::MAX_CPU).rev().filter(|core| mask.is_set(*core)).take(needed).collect();
        if cores.len() < needed {
            warn!(
                "pin-threads has no effect: the raft thread and the io threads need {needed} cores, and the process may \
                 use {}; lower io-threads, or give it more cores",
                cores.len()
            );
            return Cores::default();
        }
        info!("the raft thread is pinned to core {}, and the io threads to {:?}", cores[0], &cores[1..]);
        Cores(cores)
    }

    /// Pins the calling thread as the raft thread.
    pub(in crate::runtime) fn pin_raft_thread(&self) {
        self.pin(0);
    }

    /// Pins the calling thread as the io thread with this number.
    pub(in crate::runtime) fn pin_io_thread(&self, number: u16) {
        self.pin(usize::from(number) + 1);
    }

    fn pin(&self, position: usize) {
        let Some(&core) = self.0.get(position) else { return };
        let mut mask = CpuSet::new();
        mask.set(core);
        if let Err(error) = sched_setaffinity(None, &mask) {
            warn!("pin-threads: a thread stays unpinned, because core {core} was refused: {error}");
        }
    }
}

/// Gives the calling thread the mask of the main thread, because a program that it executes inherits its own.
pub(in crate::runtime) fn unpin() {
    let [own, main] = [None, Some(getpid())].map(|thread| sched_getaffinity(thread).ok());
    if let Some(mask) = main.filter(|_| own != main) {
        // A restart on one core is still better than none.
        let _ = sched_setaffinity(None, &mask);
    }
}
