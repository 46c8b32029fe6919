//! Runs a user's command for `lock`, `elect` and `watch` (C-79).
//!
//! The command runs in its own process group, so that signals also reach the programs that a script starts. The group is moved to the
//! foreground when it uses the terminal.

mod guardian;
mod sentinel;

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{ChildStdin, Command, ExitStatus};
use std::time::Duration;

use libc::{SIGCHLD, SIGCONT, SIGINT, SIGTSTP, SIGTTIN, SIGTTOU, c_int};
use protocol::reply::Effect;
use rustix::io::Errno;
use rustix::process::{self, Pid, Signal, WaitOptions};

use crate::output::report::Report;
use crate::process::signals::{self, Event, Signals};
use guardian::Guardian;
use sentinel::Sentinel;

/// How long the command's process group has between SIGTERM and SIGKILL, after the lock is lost or raftkv itself is killed.
pub(crate) const GRACE: Duration = Duration::from_secs(5);

/// Starts one command at a time.
pub(crate) struct Launcher<'a> {
    command: &'a [OsString],
    guardian: Guardian,
    /// Whether SIGCHLD was ignored when this process started. If so, the command also starts with SIGCHLD ignored.
    ignores_children: bool,
}

/// A running command and its process group.
pub(crate) struct Job<'a> {
    guardian: &'a Guardian,
    /// The process group id, which equals the command's pid.
    group: Pid,
    /// The exit status of the command's own process.
    status: Option<ExitStatus>,
    pub(crate) input: Option<ChildStdin>,
    /// The terminal, while the command's process group is in the foreground.
    terminal: Option<File>,
    /// Runs from the first loan of the terminal until the command's own process exits.
    sentinel: Option<Sentinel>,
    /// This process has got SIGINT and sent it to the group, so the sentinel has one that is no Ctrl-C.
    has_forwarded_interrupt: bool,
}

impl<'a> Launcher<'a> {
    /// Creates a launcher and forks the `Guardian` process. Call this before opening connections, because that process would keep them open.
    pub(crate) fn new(command: &'a [OsString]) -> Result<Self, Report> {
        let ignores_children = signals::is_ignored(SIGCHLD);
        // With SIGCHLD ignored, no exit status could be read.
        // SAFETY: the call takes numbers and touches no memory.
        unsafe { libc::signal(SIGCHLD, libc::SIG_DFL) };
        // A subreaper collects the command's orphans, which would otherwise stay in its group as zombies.
        let _ = process::set_child_subreaper(Some(process::getpid()));
        let guardian = Guardian::start().map_err(|error| cannot_run(command, &error))?;
        Ok(Self { command, guardian, ignores_children })
    }

    /// Starts the command; `prepare` sets its environment and input. Call [`Signals::block_for_child`] first.
    pub(crate) fn start(&self, prepare: impl FnOnce(&mut Command) -> &mut Command) -> Result<Job<'_>, Report> {
        let (program, arguments) = self.command.split_first().expect("there is a command");
        let mut command = Command::new(program);
        signals::bind_to_parent(prepare(&mut command).args(arguments));
        if self.ignores_children {
            let ignore = || {
                // SAFETY: the call takes numbers, and may be made between fork and exec.
                unsafe { libc::signal(SIGCHLD, libc::SIG_IGN) };
                Ok(())
            };
            // SAFETY: the closure allocates nothing and takes no lock.
            unsafe { command.pre_exec(ignore) };
        }
        #[allow(clippy::zombie_processes, reason = "`Job::reap` waits for every child")]
        let mut child = self.guardian.spawn(command).map_err(|error| cannot_run(self.command, &error))?;
        let group = Pid::from_child(&child);
        Ok(Job {
            guardian: &self.guardian,
            group,
            status: None,
            input: child.stdin.take(),
            terminal: None,
            sentinel: None,
            has_forwarded_interrupt: false,
        })
    }
}

impl Job<'_> {
    /// Waits up to `timeout` for a signal and forwards it to the group. Returns the signal if it is a stop signal.
    pub(crate) fn forward_signal(&mut self, signals: &Signals, timeout: Duration) -> Option<c_int> {
        let event = signals.wait_for(timeout);
        self.reap();
        match event? {
            Event::Child => None,
            Event::Other(signal) => {
                self.signal(signal);
                None
            }
            Event::Stop(signal) => {
                self.has_forwarded_interrupt |= signal == SIGINT;
                self.interrupt(signal);
                Some(signal)
            }
        }
    }

    /// Returns the exit status of the command's own process, if it has exited.
    pub(crate) fn status(&self) -> Option<ExitStatus> {
        self.status
    }

    /// Whether every process in the group has exited.
    pub(crate) fn is_over(&self) -> bool {
        self.status.is_some() && is_empty(self.group)
    }

    /// Sends a signal followed by SIGCONT, so that the group acts on the signal even if it is suspended.
    pub(crate) fn interrupt(&self, signal: c_int) {
        self.signal(signal);
        self.signal(SIGCONT);
    }

    fn signal(&self, signal: c_int) {
        let signal = Signal::from_named_raw(signal).expect("no real-time signal is forwarded");
        let _ = process::kill_process_group(self.group, signal);
    }

    /// Reaps all exited children, and handles the command being suspended by the terminal.
    fn reap(&mut self) {
        while let Ok(Some((pid, status))) = process::wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
            let status = ExitStatus::from_raw(status.as_raw());
            match status.stopped_signal() {
                None if pid == self.group => self.exited(status),
                Some(signal) if process::getpgid(Some(pid)) == Ok(self.group) => self.suspended(signal),
                _ => {}
            }
        }
    }

    fn exited(&mut self, status: ExitStatus) {
        self.status = Some(status);
        let has_got_interrupt = self.sentinel.take().is_some_and(Sentinel::stop) && !self.has_forwarded_interrupt;
        let has_ended_by_interrupt = status.signal() == Some(SIGINT) || status.code() == Some(128 + SIGINT);
        // The terminal has sent Ctrl-C only to the command's group. Without the loan, it would have reached this
        // process and the script that has called it.
        if has_got_interrupt && has_ended_by_interrupt && self.terminal.is_some() {
            self.take_terminal_back();
            let _ = process::kill_current_process_group(Signal::INT);
        }
    }

    fn suspended(&mut self, signal: c_int) {
        match signal {
            SIGTTIN | SIGTTOU if self.lend_terminal() => self.signal(SIGCONT),
            // Suspend this process too, so that the shell sees the job as stopped. The shell's SIGCONT is later forwarded to the command.
            SIGTTIN | SIGTTOU | SIGTSTP => {
                self.take_terminal_back();
                signals::deliver(signal);
            }
            _ => {}
        }
    }

    /// Moves the group to the terminal's foreground. Returns false if this process is not in the foreground itself.
    fn lend_terminal(&mut self) -> bool {
        let Ok(terminal) = File::open("/dev/tty") else { return false };
        // Once the command has exited, a sentinel would keep its group from becoming empty.
        if self.sentinel.is_none() && self.status.is_none() {
            self.sentinel = Sentinel::start(self.group).ok();
        }
        let descriptor = terminal.as_raw_fd();
        let group = self.group.as_raw_nonzero().get();
        // A group outside this PID namespace has the id 0, which the calls of rustix cannot return.
        // SAFETY: the calls take a descriptor that `terminal` keeps open, and touch no memory.
        let is_lent = unsafe {
            let foreground = libc::tcgetpgrp(descriptor);
            foreground == group || foreground == libc::getpgrp() && libc::tcsetpgrp(descriptor, group) == 0
        };
        self.terminal = is_lent.then_some(terminal);
        is_lent
    }

    fn take_terminal_back(&mut self) {
        if let Some(terminal) = self.terminal.take() {
            // SAFETY: the calls take a descriptor that `terminal` keeps open, and touch no memory.
            signals::without(SIGTTOU, || unsafe { libc::tcsetpgrp(terminal.as_raw_fd(), libc::getpgrp()) });
        }
    }
}

impl Drop for Job<'_> {
    fn drop(&mut self) {
        self.take_terminal_back();
        self.guardian.release();
    }
}

/// Whether a process group has no process. Its id may then be reused, so it must get no more signals. Safe to call
/// after a fork.
fn is_empty(group: Pid) -> bool {
    process::test_kill_process_group(group).is_err_and(|error| error != Errno::PERM)
}

fn cannot_run(command: &[OsString], error: &io::Error) -> Report {
    Report::local(format!("`{}` cannot be run: {error}", command[0].to_string_lossy()), Effect::None)
}
