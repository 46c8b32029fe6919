//! Putting a thread to sleep without losing a wake-up.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use super::sync::{AtomicBool, Ordering, fence};

/// Wakes a thread. A wake-up is sticky: if it comes before the sleep, that sleep returns at once.
pub trait Wake: Send + Sync {
    /// Wakes the associated thread, now or the next time it sleeps.
    fn wake(&self);
}

/// A thread's parked flag and its waker. Each sleeping thread has one, shared by all its links.
pub struct Parking {
    /// The thread is asleep or about to sleep.
    parked: AtomicBool,
    wake: Arc<dyn Wake>,
}

impl Parking {
    pub fn new(wake: Arc<dyn Wake>) -> Arc<Self> {
        Arc::new(Self { parked: AtomicBool::new(false), wake })
    }

    /// Marks the thread as about to sleep, then calls `idle` for a final check. `idle` must check every source of work:
    /// [`super::Receiver::is_empty`] for every receiver and [`super::Sender::can_flush`] for every sender.
    ///
    /// Returns true if the thread may sleep until woken, and false if work is pending. In both cases, call [`Parking::awake`] before checking again.
    #[must_use = "sleeping while work is pending loses the wake-up"]
    pub fn may_sleep(&self, idle: impl FnOnce() -> bool) -> bool {
        self.parked.store(true, Ordering::Relaxed);
        // Orders the flag store before the final check. Pairs with the fence in `notify` (and in the drop of a taken batch).
        fence(Ordering::SeqCst);
        idle()
    }

    /// Marks the thread as awake, so that other threads skip the wake-up.
    pub fn awake(&self) {
        self.parked.store(false, Ordering::Relaxed);
    }

    /// Wakes the thread if it is parked. Call this after publishing the data that the thread should see.
    pub fn notify(&self) {
        // Orders the published data before the flag load. Pairs with the fence in `may_sleep`.
        fence(Ordering::SeqCst);
        self.notify_after_fence();
    }

    /// Like [`Parking::notify`], for a caller that has already issued a fence after publishing.
    pub(super) fn notify_after_fence(&self) {
        // The load keeps the cache line shared while the thread is awake. The swap ensures that only one notifier wakes it.
        if self.parked.load(Ordering::Relaxed) && self.parked.swap(false, Ordering::Relaxed) {
            self.wake.wake();
        }
    }
}

/// A sleep primitive for a thread that has no poll to block in.
#[derive(Default)]
pub struct ThreadPark {
    /// A wake-up has arrived and no sleep has consumed it yet.
    woken: Mutex<bool>,
    changed: Condvar,
}

impl ThreadPark {
    /// Sleeps until woken or until `timeout` passes. Returns at once if a wake-up is pending.
    pub fn sleep(&self, timeout: Option<Duration>) {
        let woken = self.woken.lock().unwrap_or_else(PoisonError::into_inner);
        let mut woken = match timeout {
            None => self.changed.wait_while(woken, |woken| !*woken).unwrap_or_else(PoisonError::into_inner),
            Some(timeout) => {
                let (woken, _) = self
                    .changed
                    .wait_timeout_while(woken, timeout, |woken| !*woken)
                    .unwrap_or_else(PoisonError::into_inner);
                woken
            }
        };
        *woken = false;
    }
}

impl Wake for ThreadPark {
    fn wake(&self) {
        *self.woken.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.changed.notify_one();
    }
}
