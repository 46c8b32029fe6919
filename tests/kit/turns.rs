//! Limits how many tests with processes run at once, by how busy the cores are.
//!
//! Most of those tests only wait, so the harness has more threads than a small machine has cores. But beside another
//! load, sixteen clusters get so little CPU time that their own timeouts expire. A further test therefore begins only
//! while few threads wait for a core.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The number of tests that may run on the busiest machine.
const RUNNING_MIN: usize = 4;
const POLL: Duration = Duration::from_millis(25);
/// The longest time in which no test begins. The running tests may be waiting for a lock that a waiting one holds.
const WAIT_MAX: Duration = Duration::from_secs(30);

static RUNNING: AtomicUsize = AtomicUsize::new(0);

struct Turn;

/// Waits until the calling test may start processes. Its turn lasts until its thread ends, so later calls do not wait.
pub fn await_turn() {
    thread_local!(static TURN: Turn = Turn::take());
    // The harness names the thread of each test. Any other thread belongs to a test that is already running.
    if std::thread::current().name().is_some() {
        TURN.with(|_| ());
    }
}

impl Turn {
    fn take() -> Turn {
        static LINE: Mutex<()> = Mutex::new(());
        let _first_in_line = LINE.lock();
        let began = Instant::now();
        while RUNNING.load(Ordering::Relaxed) >= RUNNING_MIN && began.elapsed() < WAIT_MAX {
            // The pause comes first, so that the load of the previous test counts.
            std::thread::park_timeout(POLL);
            if has_spare_cpu_time().unwrap_or(true) {
                break;
            }
        }
        RUNNING.fetch_add(1, Ordering::Relaxed);
        Turn
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        RUNNING.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Whether the machine has at most one runnable thread for each core, apart from the caller.
fn has_spare_cpu_time() -> Option<bool> {
    let load = std::fs::read_to_string("/proc/loadavg").ok()?;
    let runnable: usize = load.split([' ', '/']).nth(3)?.parse().ok()?;
    Some(runnable <= std::thread::available_parallelism().ok()?.get() + 1)
}
