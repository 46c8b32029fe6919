//! A helper process that terminates the command's process group if raftkv is killed. When raftkv dies, the kernel signals only the
//! command's own process. Without the helper, the command's children would keep running alongside the next holder of the lock.

use std::io::{self, PipeReader, PipeWriter, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command};
use std::time::Duration;

use libc::pid_t;
use rustix::process::{self, Pid, Signal, WaitOptions, kill_process_group};

use super::{GRACE, is_empty};

const POLL: Duration = Duration::from_millis(50);

/// A handle to the guardian process. The guardian reads process group ids from a pipe, where 0 means no group. When the pipe closes,
/// the guardian terminates the group whose id it read last.
pub(super) struct Guardian {
    pid: Pid,
    pipe: Option<PipeWriter>,
}

impl Guardian {
    pub(super) fn start() -> io::Result<Guardian> {
        let (reader, writer) = io::pipe()?;
        // SAFETY: the child only makes system calls that are safe after a fork, allocates nothing, and never returns.
        match unsafe { libc::fork() } {
            -1 => Err(io::Error::last_os_error()),
            0 => {
                drop(writer);
                stand_guard(reader)
            }
            pid => Ok(Guardian { pid: Pid::from_raw(pid).expect("it is positive"), pipe: Some(writer) }),
        }
    }

    /// Starts `command` in a new process group, which is terminated if this process dies. The new process reports its
    /// id itself, before it runs the program: this process may be killed before `spawn` returns.
    pub(super) fn spawn(&self, mut command: Command) -> io::Result<Child> {
        let pipe = self.pipe.as_ref().expect("open until the drop").as_raw_fd();
        let report = move || {
            let group = process::getpid().as_raw_nonzero().get().to_ne_bytes();
            // SAFETY: the calls may be made between fork and exec, and `write` reads only `group`. It fails only if the
            // guardian was killed, and its SIGPIPE must not end the command then.
            unsafe {
                let before = libc::signal(libc::SIGPIPE, libc::SIG_IGN);
                libc::write(pipe, group.as_ptr().cast(), group.len());
                libc::signal(libc::SIGPIPE, before);
            }
            Ok(())
        };
        // SAFETY: the closure allocates nothing and takes no lock.
        unsafe { command.process_group(0).pre_exec(report) }.spawn().inspect_err(|_| self.release())
    }

    /// Forgets the process group, whose id may be reused.
    pub(super) fn release(&self) {
        if let Some(mut pipe) = self.pipe.as_ref() {
            let _ = pipe.write_all(&pid_t::to_ne_bytes(0)); // fails only if the guardian was killed
        }
    }
}

impl Drop for Guardian {
    fn drop(&mut self) {
        self.pipe = None;
        let _ = process::waitpid(Some(self.pid), WaitOptions::empty());
    }
}

fn stand_guard(mut pipe: PipeReader) -> ! {
    // With its own group and name, the guardian survives a kill aimed at raftkv's group or name.
    let _ = process::setpgid(None, None);
    let _ = rustix::thread::set_name(c"lock-guardian");
    for stream in 0..3 {
        // SAFETY: this process never uses the standard streams, which would hold a pipeline open.
        unsafe { libc::close(stream) };
    }
    let mut group = None;
    let mut bytes = [0; size_of::<pid_t>()];
    while pipe.read_exact(&mut bytes).is_ok() {
        group = Pid::from_raw(pid_t::from_ne_bytes(bytes));
    }
    if let Some(group) = group.filter(|group| !is_empty(*group)) {
        let _ = kill_process_group(group, Signal::TERM);
        let _ = kill_process_group(group, Signal::CONT);
        let has_ended = (0..GRACE.as_millis() / POLL.as_millis()).any(|_| {
            std::thread::sleep(POLL);
            is_empty(group)
        });
        if !has_ended {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
    // SAFETY: `_exit` terminates the process without running the parent's exit handlers.
    unsafe { libc::_exit(0) }
}
