//! Process exit: handles panics and fatal signals, flushes the log, and writes final messages to standard error.

use std::fmt::{self, Write as _};
use std::mem::MaybeUninit;
use std::sync::OnceLock;
use std::time::Duration;

use base::exit;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::FRONT;
use super::logger::{Front, Route};
use crate::limits;

/// How long an exiting process waits for a stalled server log. A busy disk or CPU can stall logging for several hundred milliseconds.
const LOG_STALL: Duration = Duration::from_secs(1);
/// How long a direct write waits for standard error to become writable.
const STDERR_TIMEOUT: Duration = Duration::from_millis(200);

/// Installs a panic hook that prints the location and cause, flushes the log and exits with code 70. A server that has silently
/// lost a thread is worse than a stopped server.
pub fn exit_on_panic() {
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        let name = thread.name().unwrap_or("?");
        write_stderr(format_args!("thread `{name}` stopped on an impossible state: {panic}"));
        if std::env::var_os("RUST_BACKTRACE").is_some_and(|value| value != "0") {
            write_stderr_untruncated(&std::backtrace::Backtrace::force_capture().to_string());
        }
        exit_process(exit::IMPOSSIBLE);
    }));
}

/// Writes a message directly to standard error, truncated to [`limits::FATAL_MESSAGE_BYTES_MAX`]. Ignores the lock on standard error
/// and waits at most 200 ms. If the stream is still blocked by then, the message is lost.
pub fn write_stderr(words: fmt::Arguments<'_>) {
    let mut text = MessageBuffer { bytes: [0; limits::FATAL_MESSAGE_BYTES_MAX], len: 0 };
    // An error means that the message was truncated. Write the part that fits.
    let _ = write!(text, "raftkv: {words}");
    text.bytes[text.len] = b'\n';
    write_stderr_in_signal_handler(&text.bytes[..=text.len]);
}

/// Writes raw bytes to standard error using only `poll` and `write`, so it is async-signal-safe. Returns false on failure.
/// Pass at most [`limits::FATAL_MESSAGE_BYTES_MAX`] bytes. A pipe may accept only part of a longer message and then block.
pub fn write_stderr_in_signal_handler(words: &[u8]) -> bool {
    let timeout = Timespec { tv_sec: 0, tv_nsec: STDERR_TIMEOUT.as_nanos() as i64 };
    let mut stderr = [PollFd::from_borrowed_fd(rustix::stdio::stderr(), PollFlags::OUT)];
    poll(&mut stderr, Some(&timeout)) == Ok(1)
        && stderr[0].revents().contains(PollFlags::OUT)
        && rustix::io::write(rustix::stdio::stderr(), words).is_ok_and(|written| written > 0)
}

/// Writes text of any length and a newline directly to standard error. Stops at the first write that fails or times out.
pub fn write_stderr_untruncated(text: &str) {
    let is_written = text.as_bytes().chunks(limits::FATAL_MESSAGE_BYTES_MAX).all(write_stderr_in_signal_handler);
    if is_written {
        write_stderr_in_signal_handler(b"\n");
    }
}

/// A fixed buffer for formatting a message without allocating or locking. One byte is reserved for the newline.
struct MessageBuffer {
    bytes: [u8; limits::FATAL_MESSAGE_BYTES_MAX],
    len: usize,
}

impl fmt::Write for MessageBuffer {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let fits = super::record::prefix(text, self.bytes.len() - 1 - self.len);
        self.bytes[self.len..][..fits.len()].copy_from_slice(fits.as_bytes());
        self.len += fits.len();
        if fits.len() < text.len() {
            return Err(fmt::Error);
        }
        Ok(())
    }
}

/// Flushes the log and exits without running destructors. The flush gives up after a second without progress, and after
/// [`limits::LOG_FLUSH_MS_MAX`] in any case.
pub fn exit_process(code: i32) -> ! {
    super::flush(LOG_STALL);
    exit_process_immediately(code)
}

/// Exits immediately. Queued log lines are lost, like everything else in memory (C-6).
pub fn exit_process_immediately(code: i32) -> ! {
    // SAFETY: `_exit` terminates the process without running any of our code, and has no preconditions.
    unsafe { libc::_exit(code) }
}

/// Waits briefly for the writer threads to drain their queues. Safe to call in a signal handler. Does nothing for a
/// synchronous log, which has no queue.
pub fn flush_in_signal_handler() {
    if let Some(Route::Queues(queues)) = FRONT.get().map(Front::route) {
        queues.flush(LOG_STALL);
    }
}

/// Signals raised by a fault in the process itself. The server handles SIGBUS separately, as a read error in the mapped log.
const FATAL: [libc::c_int; 4] = [libc::SIGSEGV, libc::SIGILL, libc::SIGFPE, libc::SIGABRT];

/// The previous action of each signal in [`FATAL`].
static BEFORE: [OnceLock<libc::sigaction>; FATAL.len()] = [const { OnceLock::new() }; FATAL.len()];

/// Installs handlers for fatal signals that flush the log and then fall back to the previous action, usually a core dump.
pub fn exit_on_fatal_signals() {
    let handler: extern "C" fn(libc::c_int, *mut libc::siginfo_t, *mut libc::c_void) = on_fatal_signal;
    for (signal, before) in FATAL.iter().zip(&BEFORE) {
        // SAFETY: the handler is a static function with the signature that SA_SIGINFO requires, and a zeroed sigaction has
        // an empty mask. `old` is read only after the call returned 0, which means that it is fully initialised.
        unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            action.sa_sigaction = handler as usize;
            action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
            let mut old = MaybeUninit::<libc::sigaction>::uninit();
            if libc::sigaction(*signal, std::ptr::null(), old.as_mut_ptr()) == 0 {
                let _ = before.set(old.assume_init());
                libc::sigaction(*signal, &action, std::ptr::null_mut());
            }
        }
    }
}

/// Flushes the log, using only async-signal-safe calls. After a real fault, the handler restores the previous signal action and returns.
/// The fault then recurs and triggers that action, such as Rust's stack overflow report. If the signal was sent by a process instead,
/// the handler raises it again with the default action, which terminates this process.
extern "C" fn on_fatal_signal(signal: libc::c_int, about: *mut libc::siginfo_t, _context: *mut libc::c_void) {
    flush_in_signal_handler();
    let before = FATAL.iter().position(|fatal| *fatal == signal).and_then(|number| BEFORE[number].get());
    // SAFETY: the kernel keeps `about` valid during the handler; the old action was stored before the handler was
    // installed; sigaction, signal and raise are async-signal-safe.
    unsafe {
        match before {
            Some(before) if (*about).si_code > 0 => {
                libc::sigaction(signal, before, std::ptr::null_mut());
            }
            _ => {
                libc::signal(signal, libc::SIG_DFL);
                libc::raise(signal);
            }
        }
    }
}
