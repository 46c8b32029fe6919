//! A flag that asks a thread to stop.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;

use base::mailbox::Parking;

/// The stop flag of one thread. It cannot be reset.
#[derive(Clone)]
pub struct StopSwitch {
    asked: Arc<AtomicBool>,
    parking: Arc<Parking>,
}

impl StopSwitch {
    /// Creates the flag for the thread that sleeps in `parking`.
    pub fn new(parking: Arc<Parking>) -> StopSwitch {
        StopSwitch { asked: Arc::new(AtomicBool::new(false)), parking }
    }

    /// Asks the thread to stop, and wakes it. The fence in `notify` ensures that a thread about to sleep sees the flag.
    pub fn ask(&self) {
        self.asked.store(true, Ordering::Release);
        self.parking.notify();
    }

    pub fn wake(&self) {
        self.parking.notify();
    }

    /// Whether the thread was asked to stop. The thread must also check this before it sleeps.
    pub fn is_asked(&self) -> bool {
        self.asked.load(Ordering::Acquire)
    }
}
