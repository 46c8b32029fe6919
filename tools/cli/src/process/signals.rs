//! Synchronous signal handling for foreground commands: signals are blocked and received one at a time.

use std::mem::MaybeUninit;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use libc::{SIGCHLD, SIGCONT, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGUSR1, SIGUSR2, SIGWINCH, c_int};
use rustix::process::{Signal, getpid, getppid, set_parent_process_death_signal};

/// Signals that ask a process to stop.
const STOPS: [c_int; 4] = [SIGINT, SIGTERM, SIGHUP, SIGQUIT];
/// Other signals that are forwarded to a child.
const OTHERS: [c_int; 5] = [SIGUSR1, SIGUSR2, SIGWINCH, SIGTSTP, SIGCONT];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// SIGCHLD.
    Child,
    /// A signal that asks this process to stop.
    Stop(c_int),
    Other(c_int),
}

/// A set of signals blocked in this thread and in the threads that it spawns.
pub(crate) struct Signals {
    set: libc::sigset_t,
    has_received_interrupt: AtomicBool,
}

/// Configures `command` to start with no signals blocked, and to receive SIGTERM when this process exits.
pub(crate) fn bind_to_parent(command: &mut Command) -> &mut Command {
    use std::os::unix::process::CommandExt as _;
    let parent = getpid();
    let none = set_of([]);
    let prepare = move || {
        let _ = set_parent_process_death_signal(Some(Signal::TERM));
        // SAFETY: the set is initialised, and the call may be made between fork and exec.
        match unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, &none, std::ptr::null_mut()) } {
            0 if getppid() == Some(parent) => Ok(()),
            0 => Err(std::io::Error::from_raw_os_error(libc::ESRCH)), // the parent has already exited
            error => Err(std::io::Error::from_raw_os_error(error)),
        }
    };
    // SAFETY: the closure allocates nothing and takes no lock.
    unsafe { command.pre_exec(prepare) }
}

impl Signals {
    /// Blocks SIGINT, SIGTERM, SIGHUP and SIGCHLD, so that they are received even if ignored. Call this before spawning threads, and
    /// start processes with [`bind_to_parent`].
    pub(crate) fn block() -> Self {
        Self::of([SIGINT, SIGTERM, SIGHUP, SIGCHLD])
    }

    /// Blocks SIGCHLD and the signals that are forwarded to a child. Ignored signals, as under `nohup`, stay ignored.
    pub(crate) fn block_for_child() -> Self {
        Self::of(STOPS.into_iter().chain(OTHERS).filter(|signal| !is_ignored(*signal)).chain([SIGCHLD]))
    }

    /// Blocks the signals of Ctrl-C and Ctrl-\ for good. Start processes with [`bind_to_parent`], so that they get them.
    pub(crate) fn block_interrupts() {
        mask(libc::SIG_BLOCK, &set_of([SIGINT, SIGQUIT]));
    }

    pub(super) fn of(signals: impl IntoIterator<Item = c_int>) -> Self {
        let set = set_of(signals);
        mask(libc::SIG_BLOCK, &set);
        Self { set, has_received_interrupt: AtomicBool::new(false) }
    }

    /// Unblocks the signals in this thread.
    pub(crate) fn unblock(self) {
        mask(libc::SIG_UNBLOCK, &self.set);
    }

    /// Waits up to `timeout` for the next signal.
    pub(crate) fn wait_for(&self, timeout: Duration) -> Option<Event> {
        let seconds = timeout.as_secs().try_into().unwrap_or(libc::time_t::MAX);
        let timeout = libc::timespec { tv_sec: seconds, tv_nsec: timeout.subsec_nanos().into() };
        // SAFETY: the set is initialised, the timeout is valid, and the info pointer may be null.
        let signal = unsafe { libc::sigtimedwait(&self.set, std::ptr::null_mut(), &timeout) };
        self.has_received_interrupt.fetch_or(signal == SIGINT, Ordering::Relaxed);
        match signal {
            SIGCHLD => Some(Event::Child),
            signal if STOPS.contains(&signal) => Some(Event::Stop(signal)),
            signal if signal > 0 => Some(Event::Other(signal)),
            _ => None,
        }
    }

    pub(crate) fn wait(&self) -> Event {
        loop {
            if let Some(event) = self.wait_for(Duration::from_secs(3600)) {
                return event;
            }
        }
    }

    /// Waits up to `timeout` and returns whether a stop signal arrived. Other signals have their usual effect, so use this only while no
    /// child is running.
    pub(crate) fn is_stopped_within(&self, timeout: Duration) -> bool {
        match self.wait_for(timeout) {
            Some(Event::Stop(_)) => return true,
            Some(Event::Other(signal)) if signal != SIGCONT => deliver(signal),
            _ => {}
        }
        false
    }

    /// Terminates this process by SIGINT if that signal has arrived. A shell that has got Ctrl-C goes on with its
    /// script if the command exits in any other way, even with the code 130.
    pub(crate) fn die_if_interrupted(&self) {
        while self.wait_for(Duration::ZERO).is_some() {}
        if self.has_received_interrupt.load(Ordering::Relaxed) {
            deliver(SIGINT);
        }
    }
}

/// Runs `clean_up` when a stop signal arrives, then lets the signal terminate the process. Make the first call before
/// spawning threads.
pub fn before_stop(clean_up: impl FnOnce() + Send + 'static) {
    // Only one thread receives a signal, so one thread runs them all.
    static CLEAN_UPS: Mutex<Vec<Box<dyn FnOnce() + Send>>> = Mutex::new(Vec::new());
    let mut clean_ups = CLEAN_UPS.lock().unwrap_or_else(PoisonError::into_inner);
    clean_ups.push(Box::new(clean_up));
    if clean_ups.len() > 1 {
        return;
    }
    let signals = Signals::of(STOPS.into_iter().filter(|signal| !is_ignored(*signal)));
    let set = signals.set;
    let waiter = std::thread::Builder::new().name("signals".to_owned()).spawn(move || {
        if let Event::Stop(signal) = signals.wait() {
            let mut clean_ups = CLEAN_UPS.lock().unwrap_or_else(PoisonError::into_inner);
            clean_ups.drain(..).for_each(|clean_up| clean_up());
            deliver(signal);
        }
    });
    if waiter.is_err() {
        mask(libc::SIG_UNBLOCK, &set);
    }
}

/// Raises a signal with its usual effect, even if it is blocked. If the signal suspends the process, returns after the process resumes.
pub(crate) fn deliver(signal: c_int) {
    let before = mask(libc::SIG_UNBLOCK, &set_of([signal]));
    // SAFETY: the call takes a number and touches no memory.
    unsafe { libc::raise(signal) };
    mask(libc::SIG_SETMASK, &before);
}

/// Blocks every signal that can be blocked in this thread. Safe to call after a fork.
pub(super) fn block_all() {
    mask(libc::SIG_BLOCK, &set_of(1..=libc::SIGRTMAX()));
}

/// Runs `act` with one more signal blocked.
pub(crate) fn without<T>(signal: c_int, act: impl FnOnce() -> T) -> T {
    let before = mask(libc::SIG_BLOCK, &set_of([signal]));
    let result = act();
    mask(libc::SIG_SETMASK, &before);
    result
}

pub(crate) fn is_ignored(signal: c_int) -> bool {
    let mut action = MaybeUninit::<libc::sigaction>::zeroed();
    // SAFETY: without a new action the call only writes the current one, and zeroes are a valid `sigaction` too.
    unsafe {
        libc::sigaction(signal, std::ptr::null(), action.as_mut_ptr());
        action.assume_init().sa_sigaction == libc::SIG_IGN
    }
}

fn set_of(signals: impl IntoIterator<Item = c_int>) -> libc::sigset_t {
    let mut set = MaybeUninit::<libc::sigset_t>::zeroed();
    // SAFETY: sigemptyset initialises the set before it is used.
    unsafe {
        libc::sigemptyset(set.as_mut_ptr());
        for signal in signals {
            libc::sigaddset(set.as_mut_ptr(), signal);
        }
        set.assume_init()
    }
}

/// Changes this thread's mask, and returns the former one.
fn mask(how: c_int, set: &libc::sigset_t) -> libc::sigset_t {
    let mut before = set_of([]);
    // SAFETY: both sets are initialised.
    unsafe { libc::pthread_sigmask(how, set, &mut before) };
    before
}
