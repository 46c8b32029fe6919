//! The memory thread. It measures the process for the replica's ledger (C-94), and pre-faults spans for the store. This
//! module also ends a process whose allocation fails (C-99).

use std::io::{self, Write as _};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use diagnostics::MemoryMeter;
use engine::limits::memory::Budgets;
use engine::replica::ProcessMemory;
use engine::{exit, pool};

use crate::{logging, system};

/// The time between two measurements while more than half of the memory is in use, and while less is.
const BUSY_INTERVAL: Duration = Duration::from_millis(50);
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// The shortest time between two attempts to return the allocator's free memory to the system. Each can stall other
/// threads briefly.
const TRIM_INTERVAL: Duration = Duration::from_secs(5);
/// A node with no more memory than this cannot spare what the C library's allocator would keep.
const SMALL_MEMORY_BYTES: u64 = 256 << 20;
/// How long [`borrow`] waits for the store to make way, and how often it looks meanwhile.
const LOAN_TIMEOUT: Duration = Duration::from_secs(2);
const LOAN_POLL: Duration = Duration::from_millis(10);
/// Borrowed memory stays free for this long, so that the next loan does not wait again.
const LOAN_KEPT: Duration = Duration::from_secs(10);

/// The last measurement of [`ProcessMemory::outside_states`].
static OUTSIDE_STATES: AtomicI64 = AtomicI64::new(0);
static METER: OnceLock<Mutex<Meter>> = OnceLock::new();

/// Measures the process. It is locked during a loan, whose memory would otherwise be counted twice.
struct Meter {
    budgets: Budgets,
    process: Option<MemoryMeter>,
    trimmed: Instant,
    /// The bytes that count as used although they are free, and until when.
    lent: (u64, Instant),
}

/// Starts the thread, which is never joined. Call this before loading a snapshot, which allocates much memory.
pub(super) fn spawn(budgets: Budgets) -> io::Result<()> {
    pool::on_out_of_memory(exit_out_of_memory);
    let process = MemoryMeter::open();
    // The allocator returns a thread's free pages, but keeps them mapped. Each thread's peak would then count for ever.
    if budgets.memory <= SMALL_MEMORY_BYTES || process.as_ref().is_some_and(MemoryMeter::counts_mappings) {
        system::keep_allocator_small();
    }
    let now = Instant::now();
    let meter = METER.get_or_init(|| Mutex::new(Meter { budgets, process, trimmed: now, lent: (0, now) }));
    let run = move || loop {
        let is_busy = meter.try_lock().map_or(true, |mut meter| meter.measure() > budgets.memory / 2);
        prefault_for(if is_busy { BUSY_INTERVAL } else { IDLE_INTERVAL });
    };
    std::thread::Builder::new().name("memory".to_owned()).spawn(run).map(drop)
}

/// Runs `work`, which takes `bytes` for a moment, once that much memory is free. Returns `None` if the store does not
/// make way in time.
pub(super) fn borrow<T>(bytes: u64, work: impl FnOnce() -> T) -> Option<T> {
    let Some(meter) = METER.get().filter(|_| bytes > 0) else { return Some(work()) };
    let mut meter = logging::lock(meter);
    let start = Instant::now();
    // Entries wait before they have taken a quarter of the margin, so the rest of it is free anyway.
    meter.lent = (bytes.saturating_sub(meter.budgets.margin / 4 * 3), start + LOAN_KEPT);
    while meter.measure() + bytes > meter.budgets.memory {
        if start.elapsed() >= LOAN_TIMEOUT {
            return None;
        }
        std::thread::sleep(LOAN_POLL);
    }
    Some(work())
}

/// The memory of the process. Only the part that changes slowly comes from the last measurement.
pub(super) fn measured() -> ProcessMemory {
    ProcessMemory { outside_states: OUTSIDE_STATES.load(Ordering::Relaxed), states: pool::mapped_for_states() as u64 }
}

impl Meter {
    /// Publishes a measurement. Returns the bytes that the process uses, or 0 if that is unknown.
    fn measure(&mut self) -> u64 {
        let before = pool::mapped_for_states();
        let Some(used) = self.process.as_ref().and_then(MemoryMeter::used) else { return 0 };
        // Spans that are mapped or unmapped during the measurement must not count as buffers.
        let outside = used.cast_signed() - before.max(pool::mapped_for_states()) as i64;
        let lent = if Instant::now() < self.lent.1 { self.lent.0 } else { 0 };
        OUTSIDE_STATES.store(outside + lent.cast_signed(), Ordering::Relaxed);
        let exceeds_share = outside > (self.budgets.memory - self.budgets.store).cast_signed();
        if exceeds_share && self.trimmed.elapsed() >= TRIM_INTERVAL {
            system::trim_allocator();
            self.trimmed = Instant::now();
        }
        used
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
