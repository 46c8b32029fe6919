//! The memory thread. It measures the process for the replica's ledger (C-94), and pre-faults spans for the store. This module also ends
//! a process whose allocation fails (C-99).

use std::io::{self, Write as _};
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use diagnostics::MemoryMeter;
use engine::limits::memory::Budgets;
use engine::replica::ProcessMemory;
use engine::{exit, pool};

use crate::logging;

/// The time between two measurements while more than half of the memory is in use, and while less is.
const BUSY_INTERVAL: Duration = Duration::from_millis(50);
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// The shortest time between two attempts to return the allocator's free memory to the system. Each can stall other threads briefly.
const TRIM_INTERVAL: Duration = Duration::from_secs(5);

/// The last measurement of [`ProcessMemory::outside_states`].
static OUTSIDE_STATES: AtomicI64 = AtomicI64::new(0);

/// Starts the thread, which is never joined. Call this before loading a snapshot, which allocates much memory.
pub(super) fn spawn(budgets: Budgets) -> io::Result<()> {
    pool::on_out_of_memory(exit_out_of_memory);
    std::thread::Builder::new().name("memory".to_owned()).spawn(move || run(&budgets)).map(drop)
}

/// The memory of the process. Only the part that changes slowly comes from the last measurement.
pub(super) fn measured() -> ProcessMemory {
    ProcessMemory { outside_states: OUTSIDE_STATES.load(Ordering::Relaxed), states: pool::mapped_for_states() as u64 }
}

fn run(budgets: &Budgets) -> ! {
    let meter = MemoryMeter::open();
    let mut trimmed = Instant::now();
    loop {
        let before = pool::mapped_for_states();
        let used = meter.as_ref().and_then(MemoryMeter::used).unwrap_or(0);
        // Spans that are mapped or unmapped during the measurement must not count as buffers.
        let outside = used.cast_signed() - before.max(pool::mapped_for_states()) as i64;
        OUTSIDE_STATES.store(if used == 0 { 0 } else { outside }, Ordering::Relaxed);
        let is_busy = used > budgets.memory / 2;
        let exceeds_share = outside > (budgets.memory - budgets.store).cast_signed();
        if exceeds_share && trimmed.elapsed() >= TRIM_INTERVAL {
            trim_allocator();
            trimmed = Instant::now();
        }
        prefault_for(if is_busy { BUSY_INTERVAL } else { IDLE_INTERVAL });
    }
}

#[cfg(not(feature = "global-memory"))]
fn prefault_for(interval: Duration) {
    let end = Instant::now() + interval;
    while let Some(left) = end.checked_duration_since(Instant::now()) {
        pool::keep_span_ahead(left);
    }
}

#[cfg(feature = "global-memory")]
fn prefault_for(interval: Duration) {
    std::thread::sleep(interval);
}

/// Returns the free pages of the C library's allocator to the system. It keeps them otherwise, for example after many keys have expired.
fn trim_allocator() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the call takes no pointers, and may run beside other threads.
    unsafe {
        libc::malloc_trim(0)
    };
}

/// Ends the process after a failed allocation, without allocating.
fn exit_out_of_memory(bytes: usize) -> ! {
    let mut line = io::Cursor::new([0; 256]);
    let _ = writeln!(
        line,
        "raftkv: out of memory: the system refused {bytes} bytes, with {} MiB in use for the store. Give the process more memory; its \
         data directory is intact",
        pool::mapped_for_states() >> 20
    );
    logging::flush_in_signal_handler();
    logging::write_stderr_in_signal_handler(&line.get_ref()[..line.position() as usize]);
    logging::exit_process_immediately(exit::TRY_AGAIN)
}
