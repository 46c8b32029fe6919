//! Ctrl-C for benchmarks that have keys or files to remove.
//!
//! A signal only sets a flag. The load notices it, waits for its writes in flight and cleans up, and then the signal
//! takes its usual effect. A second signal of the same kind ends the process at once.

use std::io;
use std::mem::MaybeUninit;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::{Duration, Instant};

use libc::c_int;

/// The signal that has arrived, or 0.
static SIGNAL: AtomicI32 = AtomicI32::new(0);

/// The longest time for which a waiting thread does not look at the flag.
pub(crate) const NOTICED_WITHIN: Duration = Duration::from_millis(100);

/// Defers the signals that ask a process to stop until [`resume`]. Ignored signals, as under `nohup`, stay ignored.
pub fn defer() {
    extern "C" fn note(signal: c_int) {
        SIGNAL.store(signal, Ordering::Relaxed);
    }
    for signal in [libc::SIGINT, libc::SIGTERM, libc::SIGHUP] {
        // SAFETY: zeroes are a valid `sigaction`. The first call only writes to it and the second only reads it. The
        // handler stores to an atomic, which is safe in a signal handler.
        unsafe {
            let mut action = MaybeUninit::<libc::sigaction>::zeroed().assume_init();
            libc::sigaction(signal, std::ptr::null(), &mut action);
            if action.sa_sigaction != libc::SIG_IGN {
                action.sa_sigaction = note as extern "C" fn(c_int) as libc::sighandler_t;
                action.sa_flags = libc::SA_RESTART | libc::SA_RESETHAND;
                libc::sigaction(signal, &action, std::ptr::null_mut());
            }
        }
    }
}

pub fn is_requested() -> bool {
    SIGNAL.load(Ordering::Relaxed) != 0
}

/// Fails if a signal has arrived.
pub fn check() -> io::Result<()> {
    match is_requested() {
        true => Err(io::ErrorKind::Interrupted.into()),
        false => Ok(()),
    }
}

/// Sleeps until `end`, or until a signal arrives.
pub fn sleep_until(end: Instant) {
    while let Some(left) = end.checked_duration_since(Instant::now()).filter(|_| !is_requested()) {
        std::thread::sleep(left.min(NOTICED_WITHIN));
    }
}

/// Lets a deferred signal end the process, so that the parent sees the usual status.
pub fn resume() {
    if is_requested() {
        // SAFETY: the call takes a number and touches no memory. The signal's handler was reset when it ran.
        unsafe { libc::raise(SIGNAL.load(Ordering::Relaxed)) };
    }
}
