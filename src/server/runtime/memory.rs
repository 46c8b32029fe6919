//! The memory thread. It reads the process's limit again, measures the process for the reports, and pre-faults spans
//! for the store (C-94). This module also charges passwords' hashes, and ends a process whose allocation fails (C-99).

use std::io::{self, Write as _};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex, OnceLock};
use std::time::{Duration, Instant};

use base::limits::memory::{Budgets, SMALL_MEMORY_BYTES};
use base::limits::thresholds::slack;
use base::mailbox::Parking;
use base::time::{Span, Time};
use base::{exit, pool};
use diagnostics::MemoryMeter;
use engine::replica::{ProcessMemory, Published, Replica};
use kv::memory_policy::Offer;

use crate::logging::throttle::EventThrottle;
use crate::runtime::shared::process::Process;
use crate::{logging, system};

/// The time between two measurements, and between two readings of the limit.
const MEASURE_INTERVAL: Duration = Duration::from_millis(100);
const LIMIT_INTERVAL: Span = Span::secs(2);
/// The shortest time between two attempts to return the allocator's free memory to the system. Each can stall other
/// threads briefly. An excess that outlasts one is reported.
const TRIM_INTERVAL: Span = Span::secs(1);
/// The largest block that the allocator keeps for reuse: in a small node, and as a fraction of a larger one's memory.
const SMALL_BLOCK_BYTES: u64 = 64 << 10;
const BLOCK_SHARE: u64 = 512;
/// How long [`borrow`] waits for the store to make way, and how often it looks meanwhile.
const HASH_TIMEOUT: Duration = Duration::from_secs(2);
const HASH_POLL: Duration = Duration::from_millis(5);
/// Memory that the store has freed for a hash stays free for this long, so that the next hash does not wait again.
const HASH_KEPT: Span = Span::secs(10);
/// Memory that clients have lent to a hash goes back much sooner, because they are refused without it.
const LOAN_KEPT: Span = Span::millis(100);

/// The last reading of the limit, and the fields of [`ProcessMemory`] that other threads set.
static LIMIT: AtomicU64 = AtomicU64::new(0);
static OUTSIDE_STATES: AtomicI64 = AtomicI64::new(0);
static HASH_WANTED: AtomicU64 = AtomicU64::new(0);
static HASH_WANTED_UNTIL: AtomicU64 = AtomicU64::new(0);
static HASH_RUNNING: AtomicU64 = AtomicU64::new(0);
/// The most that clients have borrowed since the allocator last returned its free memory, and the most that they may.
static BORROWED: AtomicU64 = AtomicU64::new(0);
static BORROWED_MAX: AtomicU64 = AtomicU64::new(0);
static BORROWED_BY_CONNECTIONS: AtomicU64 = AtomicU64::new(0);
/// Any client can cause a hash, so not every refusal is reported.
static HASH_REFUSALS: LazyLock<Mutex<EventThrottle>> = LazyLock::new(Mutex::default);
/// The replica's published state, and the means to wake its thread. It is set once the state is loaded.
static REPLICA: OnceLock<(Arc<Published>, Arc<Parking>)> = OnceLock::new();

/// The state of the memory thread.
#[derive(Default)]
struct Watcher {
    meter: Option<MemoryMeter>,
    /// The last reading of the limit, and the time of the next.
    reading: (Option<u64>, Time),
    /// The allocator was trimmed, and the process has exceeded its accounts by more than the slack ever since.
    is_trimmed: bool,
    next_trim: Time,
    warnings: EventThrottle,
}

/// Starts the thread, which is never joined. Call this before loading a snapshot, which allocates much memory.
pub(super) fn spawn(budgets: Budgets) -> io::Result<()> {
    pool::on_out_of_memory(exit_out_of_memory);
    LIMIT.store(budgets.memory, Ordering::Relaxed);
    let meter = MemoryMeter::open(base::disk::system_page_bytes() as u64);
    limit_allocator(budgets.memory, meter.as_ref());
    let mut watcher = Watcher { meter, ..Watcher::default() };
    let run = move || loop {
        watcher.measure();
        if let Some((published, raft)) = REPLICA.get() {
            watcher.read_limit(published, raft);
            watcher.check_excess(published);
            watcher.return_loan(published);
        }
        pause(MEASURE_INTERVAL);
    };
    std::thread::Builder::new().name("memory".to_owned()).spawn(run).map(drop)
}

fn limit_allocator(memory: u64, meter: Option<&MemoryMeter>) {
    // The allocator returns a thread's free pages, but keeps them mapped. Each thread's peak would then count for ever.
    let is_small = memory <= SMALL_MEMORY_BYTES || meter.is_some_and(MemoryMeter::counts_mappings);
    system::limit_allocator(if is_small { SMALL_BLOCK_BYTES } else { memory / BLOCK_SHARE }, is_small);
}

/// Opens the accounts. `raft` wakes the replica's thread.
pub(super) fn attach(process: &Process, raft: Arc<Parking>) {
    if process.config.memory.is_some() {
        process.published.clients.set_limit(process.config.budgets.clients);
    }
    REPLICA.get_or_init(|| (process.published.clone(), raft));
}

/// The last reading of the limit.
#[inline]
pub(super) fn limit() -> u64 {
    LIMIT.load(Ordering::Relaxed)
}

/// Tells the replica what the other threads know of the memory, and splits a changed limit anew. Called for each batch.
pub(super) fn inform(now: Time, replica: &mut Replica, process: &Process) {
    let limit = LIMIT.load(Ordering::Relaxed);
    if limit != replica.budgets().memory {
        split_anew(limit, replica, process);
    }
    let is_hash_wanted = now.0 < HASH_WANTED_UNTIL.load(Ordering::Relaxed);
    replica.set_process_memory(ProcessMemory {
        outside_states: OUTSIDE_STATES.load(Ordering::Relaxed),
        states: pool::mapped_for_states() as u64,
        hash_wanted: if is_hash_wanted { HASH_WANTED.load(Ordering::Relaxed) } else { 0 },
        hash_running: HASH_RUNNING.load(Ordering::Relaxed),
        borrowed: note_borrowed(process.published.clients.borrowed()),
        borrowed_by_connections: BORROWED_BY_CONNECTIONS.load(Ordering::Relaxed),
    });
}

/// Raises [`BORROWED`] to `bytes`, and returns it.
#[inline]
fn note_borrowed(bytes: u64) -> u64 {
    let most = BORROWED.load(Ordering::Relaxed);
    if bytes > most {
        BORROWED.fetch_max(bytes, Ordering::Relaxed);
    }
    most.max(bytes)
}

/// Replaces the `standing` offer to the clients by the replica's. Returns whether the io threads must be woken, because
/// they may have to end borrowers.
#[inline]
pub(super) fn renew_offer(standing: &mut Offer, replica: &Replica, process: &Process) -> bool {
    let offer = replica.offer_to_clients();
    let before = std::mem::replace(standing, offer);
    let borrowed_max = offer.bytes + offer.tolerance;
    if offer != before {
        process.published.clients.set_offer(offer.bytes);
        process.published.clients.set_tolerance(offer.tolerance);
        BORROWED_MAX.store(borrowed_max, Ordering::Relaxed);
    }
    offer.bytes < before.bytes || BORROWED.load(Ordering::Relaxed) > borrowed_max
}

#[cold]
fn split_anew(limit: u64, replica: &mut Replica, process: &Process) {
    let before = *replica.budgets();
    let budgets = Budgets::within(limit, before.shape);
    let [from, to, keys] = [before.memory, limit, budgets.state].map(|bytes| bytes >> 20);
    let level = if limit < before.memory { log::Level::Warn } else { log::Level::Info };
    log::log!(level, "the memory limit has changed from {from} MiB to {to} MiB, which hold {keys} MiB of keys");
    process.published.clients.set_limit(budgets.clients);
    process.live.follow_memory(budgets.state);
    replica.set_budgets(budgets);
}

/// Runs `work`, which takes `bytes` for a moment, as a charge to the account *State*. Returns `None` if the store does
/// not make way in time. Only one thread may call this.
pub(super) fn borrow<T>(bytes: u64, work: impl FnOnce() -> T) -> Option<T> {
    let Some((published, raft)) = REPLICA.get().filter(|_| bytes > 0) else { return Some(work()) };
    let want_for = |span: Span| {
        HASH_WANTED.store(bytes, Ordering::Relaxed);
        HASH_WANTED_UNTIL.store((system::now() + span).0, Ordering::Relaxed);
        raft.notify();
    };
    let start = Instant::now();
    while published.memory.spare() < bytes {
        if start.elapsed() >= HASH_TIMEOUT {
            warn_of_refused_hash(bytes, published.memory.spare());
            if published.clients.is_lending() {
                want_for(LOAN_KEPT);
            }
            return None;
        }
        want_for(HASH_KEPT);
        std::thread::sleep(HASH_POLL);
    }
    let has_loan = published.clients.is_lending();
    if has_loan {
        want_for(HASH_KEPT);
    }
    HASH_RUNNING.store(bytes, Ordering::Relaxed);
    let result = work();
    HASH_RUNNING.store(0, Ordering::Relaxed);
    if has_loan {
        want_for(LOAN_KEPT);
    }
    Some(result)
}

/// Names the cause of a refused login. Its client, which is not authenticated, is only told to try again. That never
/// helps if the keys have taken the memory, as under a lowered limit.
#[cold]
fn warn_of_refused_hash(bytes: u64, spare: u64) {
    if !HASH_REFUSALS.lock().is_ok_and(|mut refusals| refusals.record(system::now(), 1).is_some()) {
        return;
    }
    let [needed_mib, spare_mib] = [bytes, spare].map(|bytes| bytes >> 20);
    log::warn!(
        "a login was refused as overload, because checking its password takes {needed_mib} MiB of memory and only \
         {spare_mib} MiB are free. If this goes on, give the node more memory, or remove keys through the leader's admin \
         socket (raftkv.sock), which needs no password"
    );
}

impl Watcher {
    fn measure(&self) {
        let in_states = || pool::mapped_for_states() as u64 + HASH_RUNNING.load(Ordering::Relaxed);
        let before = in_states();
        let Some(used) = self.meter.as_ref().and_then(MemoryMeter::used) else { return };
        // Spans that are mapped or unmapped during the measurement must not count as buffers.
        OUTSIDE_STATES.store(used.cast_signed() - before.max(in_states()).cast_signed(), Ordering::Relaxed);
    }

    fn read_limit(&mut self, published: &Published, raft: &Parking) {
        let now = system::now();
        if now >= self.reading.1 {
            let limit = diagnostics::memory_limit();
            let (previous, _) = std::mem::replace(&mut self.reading, (limit, now + LIMIT_INTERVAL));
            // A file that cannot be read for a moment looks like a higher limit, so that needs a second reading.
            if let Some(limit) = limit.filter(|bytes| *bytes < LIMIT.load(Ordering::Relaxed) || limit == previous)
                && LIMIT.swap(limit, Ordering::Relaxed) != limit
            {
                limit_allocator(limit, self.meter.as_ref());
            }
        }
        // An idle replica would neither notice a new limit nor return a loan.
        if published.memory.limit() != LIMIT.load(Ordering::Relaxed) || published.clients.is_lending() {
            raft.notify();
        }
    }

    /// Gives the state the borrowed memory that clients have freed. The allocator would keep it.
    fn return_loan(&mut self, published: &Published) {
        BORROWED_BY_CONNECTIONS.store(published.clients.borrowed_by_connections(), Ordering::Relaxed);
        let borrowed = published.clients.borrowed();
        let most = note_borrowed(borrowed);
        let now = system::now();
        let is_needed = most > BORROWED_MAX.load(Ordering::Relaxed);
        let is_worthwhile = most - borrowed > slack(limit()) / 2 && now >= self.next_trim;
        if most > borrowed && is_needed || is_worthwhile {
            system::trim_allocator();
            self.next_trim = now + TRIM_INTERVAL;
            BORROWED.store(borrowed, Ordering::Relaxed);
        }
    }

    /// Returns the allocator's free memory if the process exceeds its accounts, and warns if that does not help.
    fn check_excess(&mut self, published: &Published) {
        let now = system::now();
        let excess = published.memory.excess(published.clients.used());
        self.is_trimmed &= excess > slack(published.memory.limit());
        if excess == 0 || now < self.next_trim {
            return;
        }
        if self.is_trimmed && self.warnings.record(now, 1).is_some() {
            log::warn!(
                "the process uses {} MiB more memory than its accounts cover, and may be killed when its store is full: give it \
                 more memory, or lower state-bytes-max",
                excess >> 20
            );
        }
        system::trim_allocator();
        self.is_trimmed = true;
        self.next_trim = now + TRIM_INTERVAL;
    }
}

/// Lets `interval` pass. A node that can spare the memory pre-faults spans for the store meanwhile.
fn pause(interval: Duration) {
    let end = Instant::now() + interval;
    #[cfg(not(feature = "global-memory"))]
    while limit() > SMALL_MEMORY_BYTES && Instant::now() < end {
        pool::keep_span_ahead(end.saturating_duration_since(Instant::now()));
    }
    std::thread::sleep(end.saturating_duration_since(Instant::now()));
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
