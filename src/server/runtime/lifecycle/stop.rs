//! A flag that asks a thread to stop, and the report of a stop that leaves no safety copy.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use base::mailbox::Parking;
use engine::replica::LastCopy;
use log::{info, warn};

use crate::limits;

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

/// Logs why a sole member stops without a current safety copy, if it does (C-201).
pub(in crate::runtime) fn report_missing_copy(last_copy: LastCopy) {
    const NONE: &str = "no safety copy is written at this stop";
    let why = match last_copy {
        LastCopy::Settled => return,
        // A large state never has a copy, so this is no fault.
        LastCopy::Denied => return info!("{NONE}: disk space is short, or the state is too large for one"),
        LastCopy::Pending => format!("it is not complete after {} s", limits::LAST_COPY_MS_MAX / 1_000),
        LastCopy::Failed => "the disk has failed to store it or the last snapshot".to_owned(),
        LastCopy::ShortOfMemory => "memory is short".to_owned(),
    };
    warn!("{NONE}: {why}. No write is lost, but damage to the log would keep this node from starting");
}
