//! What the threads ask of the kernel: clocks, entropy, signals. The pure layers get the answers as arguments.
#![allow(clippy::disallowed_types, reason = "this is where clocks are")]

use std::io;
use std::mem::MaybeUninit;
use std::os::unix::process::CommandExt as _;

use engine::limits;
use engine::time::{Span, Time};
use rustix::rand::{getrandom, GetRandomFlags};
use rustix::time::{clock_gettime, ClockId};

/// Now, on the clock that counts suspend (C-14, C-25).
pub fn now() -> Time {
    let at = clock_gettime(ClockId::Boottime);
    Time(at.tv_sec as u64 * 1_000_000_000 + at.tv_nsec as u64)
}

/// Replaces the process by a new start of the same command line, under the same pid. Returns only if that fails.
pub fn restart() -> io::Error {
    match std::env::current_exe() {
        Ok(program) => std::process::Command::new(program).args(std::env::args_os().skip(1)).exec(),
        Err(error) => error,
    }
}

/// Milliseconds since the Unix epoch; for log time only (C-25).
pub fn wall_clock_ms() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// The processor time of this process, in user mode and in the kernel.
pub fn cpu_time() -> [Span; 2] {
    let mut usage = std::mem::MaybeUninit::<libc::rusage>::zeroed();
    // SAFETY: the call writes to one valid rusage, of which zeroes are a value too.
    let usage = unsafe {
        libc::getrusage(libc::RUSAGE_SELF, usage.as_mut_ptr());
        usage.assume_init()
    };
    [usage.ru_utime, usage.ru_stime].map(|time| Span::micros((time.tv_sec * 1_000_000 + time.tv_usec).cast_unsigned()))
}

/// 64 bits of the kernel's entropy.
pub fn random() -> io::Result<u64> {
    let mut bytes = [0; 8];
    // So few bytes come whole: the kernel promises that for up to 256.
    getrandom(&mut bytes, GetRandomFlags::empty())?;
    Ok(u64::from_ne_bytes(bytes))
}

/// Keeps the memory of the process out of core dumps, also those that are piped to a collector, and from debuggers of the same user.
pub fn forbid_core_dumps() -> std::io::Result<()> {
    Ok(rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable)?)
}

/// Lets the process open as many files as it may, since each client is one; tells how many that is.
pub fn raise_file_limit() -> usize {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: all calls take a pointer to one valid rlimit. A refusal changes nothing; the last one tells what counts.
    let known = unsafe {
        if libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit) == 0 {
            limit.rlim_cur = limit.rlim_max;
            libc::setrlimit(libc::RLIMIT_NOFILE, &limit);
        }
        libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit) == 0
    };
    if known {
        usize::try_from(limit.rlim_cur).unwrap_or(usize::MAX)
    } else {
        limits::OPEN_FILES_ASSUMED
    }
}

/// Lets a write beyond the process's file size limit (`ulimit -f`, LimitFSIZE=) fail with an error that can be told, as on a full
/// disk. The signal that comes with it would end the process without a word. For all commands; call it before there are threads.
pub fn fail_beyond_file_size_limit() {
    // SAFETY: no pointers; nobody has a handler for this signal.
    unsafe { libc::signal(libc::SIGXFSZ, libc::SIG_IGN) };
}

/// Signals for the server, blocked in every thread so that only [`Signals::wait_for_end`] takes them.
pub struct Signals {
    set: libc::sigset_t,
}

impl Signals {
    /// Blocks SIGTERM, SIGINT and SIGHUP for this thread and those that it starts, and ignores SIGPIPE. Call before any thread
    /// is started.
    pub fn block() -> Signals {
        let mut set = MaybeUninit::<libc::sigset_t>::uninit();
        // SAFETY: `sigemptyset` initialises the set before anything reads it; all pointers are valid for their calls.
        let set = unsafe {
            libc::sigemptyset(set.as_mut_ptr());
            libc::sigaddset(set.as_mut_ptr(), libc::SIGTERM);
            libc::sigaddset(set.as_mut_ptr(), libc::SIGINT);
            libc::sigaddset(set.as_mut_ptr(), libc::SIGHUP);
            libc::pthread_sigmask(libc::SIG_BLOCK, set.as_ptr(), std::ptr::null_mut());
            libc::signal(libc::SIGPIPE, libc::SIG_IGN);
            set.assume_init()
        };
        Signals { set }
    }

    /// Sleeps until SIGTERM or SIGINT arrives, and says which; each SIGHUP until then is `on_hangup`'s.
    pub fn wait_for_end(&self, mut on_hangup: impl FnMut()) -> i32 {
        loop {
            match self.wait() {
                libc::SIGHUP => on_hangup(),
                signal => return signal,
            }
        }
    }

    fn wait(&self) -> i32 {
        let mut signal = 0;
        // SAFETY: the set is initialised, and `signal` is valid for one integer.
        let error = unsafe { libc::sigwait(&self.set, &mut signal) };
        assert_eq!(error, 0, "sigwait fails only for an invalid set");
        signal
    }
}

/// Lets SIGTERM and SIGINT end this process at once, and SIGHUP do nothing, until [`Signals::block`] takes them. Without a handler
/// the system would not deliver them to the first process of a container.
pub fn end_on_signals() {
    extern "C" fn handler(signal: libc::c_int) {
        if signal != libc::SIGHUP {
            // SAFETY: `_exit` is async-signal-safe; nothing was started that would have to be ended.
            unsafe { libc::_exit(engine::exit::OK) }
        }
    }
    let handler: extern "C" fn(libc::c_int) = handler;
    for signal in [libc::SIGTERM, libc::SIGINT, libc::SIGHUP] {
        // SAFETY: the handler has the signature that `signal` wants, lives for ever and makes only async-signal-safe calls.
        unsafe { libc::signal(signal, handler as libc::sighandler_t) };
    }
}

/// Turns SIGBUS into exit 74: a page of the mapped log cannot be read (a bad sector, or the file was cut by somebody else),
/// and what stands there is not known. The handler makes only async-signal-safe calls.
pub fn exit_on_unreadable_map() {
    extern "C" fn handler(_: libc::c_int) {
        const WORDS: &[u8] =
            b"raftkv: a page of the mapped log cannot be read (SIGBUS): the disk failed, or the file was cut\n";
        crate::logging::flush_in_signal_handler();
        crate::logging::say_in_signal_handler(WORDS);
        crate::logging::end_process_at_once(engine::exit::IO)
    }
    let handler: extern "C" fn(libc::c_int) = handler;
    // SAFETY: the handler has the signature that sigaction wants without SA_SIGINFO, and lives for ever; a zeroed
    // sigaction is one without flags and with an empty mask.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = handler as usize;
        let result = libc::sigaction(libc::SIGBUS, &action, std::ptr::null_mut());
        assert_eq!(result, 0, "SIGBUS can be handled");
    }
}

/// The name of a signal that [`Signals::wait_for_end`] may return.
pub fn signal_name(signal: i32) -> &'static str {
    match signal {
        libc::SIGTERM => "SIGTERM",
        libc::SIGINT => "SIGINT",
        _ => "a signal",
    }
}
