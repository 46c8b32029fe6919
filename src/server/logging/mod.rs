//! The server log: a backend for `log` and `env_logger` that writes to several sinks.
//!
//! ```text
//!  any thread                                             the writer thread of each sink
//!  log::info!(..) -> env_logger of this thread: its       pops, merges repeated lines, formats each line
//!    filter, its buffer; Target::Pipe -> queues.push ==>  (pattern or JSON), writes, rotates
//! ```
//!
//! `env_logger` filters and formats the message, and pipes it into bounded queues. Logging never blocks: if a queue is
//! full, the line is dropped and counted, and the count is logged later. Each thread has its own `env_logger`, so
//! threads do not even share the pipe's mutex. When the filter changes, each thread builds a new logger. A line of
//! typical length needs no allocation in the calling thread.
//!
//! `flush` waits until all earlier lines are written, but gives up if the writer stalls or a time limit passes. It is called
//! on normal exit, by the panic hook (exit code 70), and by the handler of fatal signals.
//!
//! The rotation is raftkv's own, because neither `file-rotate` nor `tracing-appender` reopens its file on SIGHUP,
//! notices a deleted directory, or counts the lines lost to a full disk. The writers have a low priority, which keeps
//! the p99 of puts at 34 ms instead of 104 ms during a burst of lines.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "the sink has a clock, a thread and files")]

mod compress;
mod fatal;
mod file;
mod filter;
mod logger;
mod names;
mod options;
mod pattern;
mod queue;
mod record;
mod rotated;
mod sinks;
pub mod throttle;
mod writer;

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{LazyLock, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::background::Background;
pub use fatal::{
    exit_on_fatal_signals, exit_on_panic, exit_process, exit_process_immediately, flush_in_signal_handler,
    write_stderr, write_stderr_in_signal_handler, write_stderr_untruncated,
};
pub use filter::{Filter, FilterError, parse_level};
use logger::{Front, Route};
pub use options::{Form, Options, Output, Rotation, Sink};
pub use pattern::{Pattern, PatternError};
use queue::{Queue, Queues};
use sinks::Sinks;

/// The global logger. It is never dropped, so threads can log until the process exits.
static FRONT: OnceLock<Front> = OnceLock::new();

/// Statistics of the server log.
struct Counters {
    /// Lines passed to the sinks.
    lines: AtomicU64,
    /// Lines dropped because the queue was full.
    dropped: AtomicU64,
    /// Lines that a sink could not write.
    lost: AtomicU64,
    /// Failed sink operations: write, open, rotate or compress.
    failures: AtomicU64,
}

static COUNTERS: Counters = Counters {
    lines: AtomicU64::new(0),
    dropped: AtomicU64::new(0),
    lost: AtomicU64::new(0),
    failures: AtomicU64::new(0),
};

/// The status of the process's background tasks. It lives here because logging starts before any other task.
static BACKGROUND: LazyLock<Background> = LazyLock::new(Background::default);

/// Returns the status of the process's background tasks, including those of the server log.
pub fn background() -> Background {
    BACKGROUND.clone()
}

/// Opens the sinks, starts their threads (unless the log is synchronous) and installs the global logger. Only the first
/// call has any effect.
pub fn start(options: Options) -> io::Result<()> {
    if FRONT.get().is_some() {
        return Ok(());
    }
    let Options { filter, sinks, pattern, synchronous, queued_lines } = options;
    let level = sinks.iter().map(|sink| sink.level).max().unwrap_or(log::LevelFilter::Off);
    let route = if synchronous {
        Route::Direct(Mutex::new(Sinks::open(sinks, pattern, now())?))
    } else {
        let lines_each = queued_lines / sinks.len().max(1);
        let start_writer =
            |sink| writer::start(Queue::new(lines_each), Sinks::open(vec![sink], pattern.clone(), now())?);
        Route::Queues(Queues(sinks.into_iter().map(start_writer).collect::<io::Result<_>>()?))
    };
    if FRONT.set(Front::new(route, filter, level)).is_ok() {
        let front = FRONT.get().expect("just set");
        if log::set_logger(front).is_ok() {
            front.apply_level();
        }
    }
    Ok(())
}

/// Returns the number of lines dropped so far because the queue was full.
pub fn dropped() -> u64 {
    COUNTERS.dropped.load(Ordering::Relaxed)
}

/// A snapshot of the server log's statistics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counts {
    /// Lines passed to the sinks.
    pub lines: u64,
    /// Lines dropped because the queue was full.
    pub dropped: u64,
    /// Lines that a sink could not write.
    pub lost: u64,
    /// Failed sink operations.
    pub failures: u64,
}

pub fn counters() -> Counts {
    let [lines, dropped, lost, failures] = [&COUNTERS.lines, &COUNTERS.dropped, &COUNTERS.lost, &COUNTERS.failures]
        .map(|count| count.load(Ordering::Relaxed));
    Counts { lines, dropped, lost, failures }
}

pub fn filter() -> Filter {
    FRONT.get().map(Front::filter).unwrap_or_default()
}

/// Merges the directives in `text` into the current filter and returns the result. Loggers that `text` does not name keep their levels.
pub fn change_filter(text: &str) -> Result<Filter, FilterError> {
    let change: Filter = text.parse()?;
    match FRONT.get() {
        Some(front) => front.change(|filter| filter.with(&change)),
        None => Ok(change),
    }
}

/// Replaces both the current and the initial filter, after the configuration was reloaded.
pub fn set_filter(filter: Filter) {
    if let Some(front) = FRONT.get() {
        front.set(filter);
    }
}

/// Restores the initial filter and returns it.
pub fn reset_filter() -> Filter {
    FRONT.get().map(Front::reset).unwrap_or_default()
}

/// Requests that all log files be reopened, as needed after external rotation (SIGHUP).
pub fn reopen() {
    match FRONT.get().map(Front::route) {
        Some(Route::Queues(queues)) => queues.ask_to_reopen(),
        Some(Route::Direct(sinks)) => lock(sinks).reopen(now()),
        None => {}
    }
}

/// Waits until all earlier lines are written, including any pending report of repeated lines. Returns false if the writer makes no
/// progress for `stall_timeout`, or if the whole wait exceeds [`crate::limits::LOG_FLUSH_MS_MAX`].
pub fn flush(stall_timeout: Duration) -> bool {
    match FRONT.get().map(Front::route) {
        Some(Route::Queues(queues)) => queues.flush(stall_timeout),
        Some(Route::Direct(sinks)) => match sinks.try_lock() {
            Ok(mut sinks) => {
                sinks.finish(now());
                true
            }
            Err(_) => false,
        },
        None => true,
    }
}

/// Nanoseconds since the Unix epoch.
fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}

/// Locks a mutex and ignores poisoning, because the panic hook exits the process.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
