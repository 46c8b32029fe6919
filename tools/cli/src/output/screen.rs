//! The terminal's alternate screen. The normal screen is restored on exit, including an exit caused by a stop signal.

use std::io::{self, Write as _};

/// Alternate screen on, cursor hidden.
const ENTER: &str = "\x1b[?1049h\x1b[?25l";
/// Cursor shown, alternate screen off.
const LEAVE: &str = "\x1b[?25h\x1b[?1049l";
/// Moves the cursor to the top left corner and clears from there, which flickers less than clearing first.
const TOP: &str = "\x1b[H\x1b[J";

/// The terminating signals that must restore the normal screen.
const STOP_SIGNALS: [i32; 4] = [libc::SIGINT, libc::SIGTERM, libc::SIGHUP, libc::SIGQUIT];

/// Keeps standard output on the alternate screen until it is dropped or a signal terminates the process.
pub(crate) struct Screen;

impl Screen {
    pub(crate) fn enter() -> io::Result<Self> {
        for signal in STOP_SIGNALS {
            on(signal, end, libc::SA_RESETHAND);
        }
        on(libc::SIGTSTP, pause, libc::SA_RESTART);
        let mut out = io::stdout().lock();
        out.write_all(ENTER.as_bytes()).and_then(|()| out.flush())?;
        Ok(Self)
    }

    /// Replaces the screen's contents with `text`.
    pub(crate) fn draw(&self, text: &str) -> io::Result<()> {
        let mut out = io::stdout().lock();
        out.write_all(format!("{TOP}{text}\n").as_bytes()).and_then(|()| out.flush())
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        say(LEAVE);
    }
}

/// Writes to standard output with one system call and no lock, because a signal may arrive while the lock is held.
fn say(text: &str) {
    let _ = rustix::io::write(rustix::stdio::stdout(), text.as_bytes());
}

/// Leaves the alternate screen and re-raises the signal with its default action.
extern "C" fn end(signal: i32) {
    say(LEAVE);
    // SAFETY: raise may be called in a signal handler. SA_RESETHAND has restored the default, which ends the process as soon as
    // this handler has returned.
    unsafe { libc::raise(signal) };
}

/// Handles Ctrl-Z: restores the shell's screen until the process resumes.
extern "C" fn pause(_: i32) {
    say(LEAVE);
    // SAFETY: raise may be called in a signal handler; SIGSTOP stops the process here.
    unsafe { libc::raise(libc::SIGSTOP) };
    say(ENTER);
}

fn on(signal: i32, handler: extern "C" fn(i32), flags: i32) {
    // SAFETY: a zeroed sigaction is a valid one without flags and with an empty mask; the handler calls only what a signal
    // handler may call.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = handler as *const () as libc::sighandler_t;
        action.sa_flags = flags;
        libc::sigaction(signal, &action, std::ptr::null_mut());
    }
}
