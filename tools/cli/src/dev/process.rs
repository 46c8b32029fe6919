//! Starts, identifies and signals server processes.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpid, getppid, kill_process, set_parent_process_death_signal, setsid};

use super::ports::Port;
use super::state::State;

/// Whether a server process outlives its parent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outlives {
    /// The process keeps running after its parent exits (background cluster).
    Parent,
    /// The process is terminated when its parent exits for any reason (foreground cluster).
    Nothing,
}

/// A server process. The start time distinguishes it from a later process with the same pid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) id: u32,
    pub(super) pid: u32,
    /// The start time, in kernel clock ticks since boot.
    pub(super) start_time: u64,
}

impl Process {
    /// Identifies the process that currently has `pid`.
    pub(super) fn of(id: u32, pid: u32) -> io::Result<Self> {
        let (_, start_time) = stat(pid)?;
        Ok(Self { id, pid, start_time })
    }

    /// Whether the process is running: it exists, is not a zombie, and its pid has not been reused. A process whose main thread has
    /// exited counts as running while other threads remain, because they keep its files open and its data directory locked.
    pub(super) fn is_alive(&self) -> bool {
        let ended = |state| matches!(state, 'Z' | 'X') && threads(self.pid) <= 1;
        stat(self.pid).is_ok_and(|(state, start_time)| start_time == self.start_time && !ended(state))
    }

    /// Sends a signal, unless the process has exited or its pid has been reused. Fails for another user's process.
    pub(super) fn signal(&self, signal: Signal) -> io::Result<()> {
        // This assumes that the pid is not reused between the check and the signal.
        let pid = i32::try_from(self.pid).ok().and_then(Pid::from_raw).filter(|_| self.is_alive());
        match pid.map(|pid| kill_process(pid, signal)) {
            Some(Err(error)) if error != Errno::SRCH => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Sends SIGKILL and waits until the process has exited.
    pub(super) fn kill_and_wait(&self) -> io::Result<()> {
        self.signal(Signal::KILL)?;
        while self.is_alive() {
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }
}

/// Returns a process's state and start time, which are fields 3 and 22 of `/proc/PID/stat`. Parsing starts after the parenthesised process name.
fn stat(pid: u32) -> io::Result<(char, u64)> {
    parse_stat(&std::fs::read_to_string(format!("/proc/{pid}/stat"))?)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "unexpected format of /proc/PID/stat"))
}

/// Counts the live threads. The main thread is counted even if it has exited.
fn threads(pid: u32) -> usize {
    std::fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count)
}

fn parse_stat(line: &str) -> Option<(char, u64)> {
    let mut fields = line.rsplit_once(')')?.1.split_whitespace();
    let state = fields.next()?.chars().next()?;
    Some((state, fields.nth(18)?.parse().ok()?))
}

pub(super) fn log_path(dir: &Path, node: u32) -> PathBuf {
    dir.join(format!("node-{node}.log"))
}

/// The last lines of a node's log.
pub(super) fn log_tail(dir: &Path, node: u32) -> String {
    const BYTES: u64 = 2048;
    let read = || -> io::Result<String> {
        let mut file = File::open(log_path(dir, node))?;
        let size = file.metadata()?.len();
        file.seek(SeekFrom::Start(size.saturating_sub(BYTES)))?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        let text = String::from_utf8_lossy(&bytes).into_owned();
        let lines: Vec<&str> = text.lines().collect();
        Ok(lines[lines.len().saturating_sub(8)..].join("\n"))
    };
    read().unwrap_or_else(|error| format!("({error})"))
}

/// Starts a node by running this executable with `serve`.
pub(super) fn spawn(dir: &Path, state: &State, node: u32, outlives: Outlives) -> io::Result<Child> {
    let log = notation::log_file_options().append(true).open(log_path(dir, node))?;
    notation::restrict_log_file(&log)?;
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["serve", "--id", &node.to_string(), "--peers", &state.peers(), "--data"]);
    command.arg(dir.join(format!("node-{node}")));
    command.arg("--cluster-name").arg(&*dir.file_name().unwrap_or_default().to_string_lossy());
    command.arg("--dashboard-data");
    super::tls::configure(dir, &mut command);
    let listeners = [
        ("--listen-redis", Port::Redis),
        ("--listen-redis-cluster", Port::RedisCluster),
        ("--listen-etcd", Port::Etcd),
    ];
    for (flag, port) in listeners.into_iter().filter(|(_, port)| state.serves(*port)) {
        command.args([flag, &state.address(node, port)]);
    }
    // A development cluster is configured by its directory only, not by inherited variables.
    for (name, _) in std::env::vars_os() {
        let settings = name.to_str().is_some_and(|name| name.starts_with("RAFTKV_") && name != "RAFTKV_LOG");
        if settings {
            command.env_remove(name);
        }
    }
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    let parent = getpid();
    // SAFETY: between fork and exec only async-signal-safe calls are made (setsid, prctl, getppid), and nothing is
    // allocated or locked.
    unsafe {
        command.pre_exec(move || {
            // Start a new process session, so that the terminal's Ctrl-C reaches only the parent.
            setsid()?;
            if outlives == Outlives::Nothing {
                set_parent_process_death_signal(Some(Signal::TERM))?;
                // The parent may have exited before the death signal was set.
                if getppid() != Some(parent) {
                    return Err(Errno::SRCH.into());
                }
            }
            Ok(())
        });
    }
    command.spawn()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stat_line_is_parsed_after_the_process_name() {
        let line = "42 (a) b (c)) S 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 777 20";
        assert_eq!(parse_stat(line), Some(('S', 777)));
        assert_eq!(parse_stat("42 (name"), None);
    }

    #[test]
    fn this_process_is_alive_and_a_pid_with_another_start_is_not() {
        let mut own = Process::of(0, std::process::id()).expect("this process");
        assert!(own.is_alive());
        own.start_time += 1;
        assert!(!own.is_alive(), "another process with the same pid");
    }

    #[test]
    fn a_child_that_ended_is_not_alive_before_it_is_reaped() {
        let mut child = Command::new("sleep").arg("1000").spawn().expect("sleep starts");
        let process = Process::of(0, child.id()).expect("the child");
        assert!(process.is_alive());
        process.kill_and_wait().expect("it is our child");
        assert!(!process.is_alive());
        child.wait().expect("reaped");
    }
}
