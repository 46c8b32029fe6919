//! A helper process that notices Ctrl-C while the command has the terminal. The terminal then signals only the
//! command's process group, and the command's exit status proves nothing: it may catch the signal, or send it to
//! itself.

use std::io::{self, PipeReader, PipeWriter, Read as _};
use std::os::fd::{AsRawFd as _, RawFd};
use std::time::Duration;

use libc::SIGINT;
use rustix::process::{self, Pid, Signal, WaitOptions};

use crate::process::signals::{self, Signals};

/// This process opens few files, and each gets the lowest free descriptor.
const DESCRIPTORS_MAX: RawFd = 1024;

/// A handle to the sentinel process. It is in the command's group, with all signals blocked, until the pipe closes. Its
/// exit code then says whether SIGINT is pending.
pub(super) struct Sentinel {
    pid: Pid,
    pipe: PipeWriter,
}

impl Sentinel {
    pub(super) fn start(group: Pid) -> io::Result<Sentinel> {
        let (reader, pipe) = io::pipe()?;
        // SAFETY: the child only makes system calls that are safe after a fork, allocates nothing, and never returns.
        let pid = match unsafe { libc::fork() } {
            -1 => return Err(io::Error::last_os_error()),
            0 => keep_watch(reader),
            pid => Pid::from_raw(pid).expect("it is positive"),
        };
        // The parent makes this call, so that it precedes the loan of the terminal.
        process::setpgid(Some(pid), Some(group))?;
        Ok(Sentinel { pid, pipe })
    }

    /// Ends the process, and returns whether SIGINT has reached it.
    pub(super) fn stop(self) -> bool {
        drop(self.pipe);
        let _ = process::kill_process(self.pid, Signal::CONT); // SIGSTOP cannot be blocked
        let ended = process::waitpid(Some(self.pid), WaitOptions::empty());
        matches!(ended, Ok(Some((_, status))) if status.exit_status() == Some(1))
    }
}

fn keep_watch(mut pipe: PipeReader) -> ! {
    signals::block_all();
    for descriptor in (0..DESCRIPTORS_MAX).filter(|descriptor| *descriptor != pipe.as_raw_fd()) {
        // SAFETY: this process uses no other descriptor. They would hold connections and the command's input open.
        unsafe { libc::close(descriptor) };
    }
    let _ = pipe.read_exact(&mut [0]);
    let is_interrupted = Signals::of([SIGINT]).wait_for(Duration::ZERO).is_some();
    // SAFETY: `_exit` terminates the process without running the parent's exit handlers.
    unsafe { libc::_exit(is_interrupted.into()) }
}
