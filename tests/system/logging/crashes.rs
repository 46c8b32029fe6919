//! Checks which lines a process has written when it exits or is killed. Each test reruns itself as the logging process.

use std::io::Read as _;
use std::os::fd::AsRawFd as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use log::info;
use raftkv::logging::{self, Options, Sink};
use testkit::wait_for;

use crate::harness::Killed;
use crate::harness::again::{again, role};

/// The number of lines that a process logs right before it dies. The queue can hold them all.
///
/// An exiting process waits two seconds for the log thread, which has a low priority. In an unoptimised build, 5,000 lines take about 0.1 s
/// of CPU time, and a busy machine does not always grant that thread so much.
const LAST_LINES: u64 = 300;

#[test]
fn queued_lines_are_written_before_exit() {
    match role() {
        Some(end) => log_and_die(&end),
        None => ["panic", "abort", "fault", "killed", "exit", "synchronous"].into_iter().for_each(check_all_lines),
    }
}

#[test]
fn repeated_lines_are_counted_before_exit() {
    let ends = ["repeated-panic", "repeated-fault", "repeated-killed", "repeated-exit"];
    match role() {
        Some(end) => log_and_die(&end),
        None => ends.into_iter().for_each(check_repeated_lines),
    }
}

#[test]
fn a_full_pipe_blocks_only_the_logging_thread() {
    if let Some(end) = role() {
        return log_where_nobody_reads(&end);
    }
    for (end, code) in [("stuck", 9), ("stuck-panic", 70), ("stuck-at-once", 74)] {
        check_full_pipe(end, code);
    }
}

#[test]
fn a_sink_that_hangs_costs_no_other_sink_a_line_c176() {
    if role().is_some() {
        return log_beside_a_full_pipe();
    }
    let directory = tempfile::tempdir().expect("a directory");
    let mut command = logger("beside");
    command.env("LOGGING_FILE", directory.path().join("log")).stderr(Stdio::piped());
    let mut child = command.spawn().expect("it starts");
    let ended = wait_for(Duration::from_secs(90), "it ends", || child.try_wait().expect("a child can be asked"));
    assert_eq!(ended.code(), Some(9));
}

/// Logs more lines than the console's pipe and queue hold, and waits after each thousand until the file has them all.
fn log_beside_a_full_pipe() {
    logging::exit_on_panic();
    let path = std::path::PathBuf::from(std::env::var_os("LOGGING_FILE").expect("a file"));
    let sinks = vec![Sink::console(), Sink::file(path.clone())];
    logging::start(Options { sinks, ..Options::default() }).expect("it starts");
    for thousands in 1..=8 {
        (0..1_000).for_each(|n| info!("line {n} beside a full pipe"));
        wait_for(Duration::from_secs(30), "the file has all lines", || {
            let text = std::fs::read_to_string(&path).expect("it is read");
            (text.lines().count() == thousands * 1_000).then_some(())
        });
    }
    assert!(logging::dropped() > 0, "the console hangs");
    logging::exit_process_immediately(9)
}

/// Returns a command that reruns the current test as the logging process. `end` selects how it exits.
fn logger(end: &str) -> Command {
    let mut command = again(end);
    command.stderr(Stdio::null()).stdout(Stdio::piped());
    command
}

// --- exits ---

fn log_and_die(end: &str) {
    let path = std::env::var_os("LOGGING_FILE").expect("a file");
    let synchronous = end == "synchronous";
    let options = Options { sinks: vec![Sink::file(path.into())], synchronous, ..Options::default() };
    logging::start(options).expect("it starts");
    logging::exit_on_panic();
    logging::exit_on_fatal_signals();
    let (end, repeats) = match end.strip_prefix("repeated-") {
        Some(end) => (end, true),
        None => (end, false),
    };
    for n in 1..=LAST_LINES {
        let n = if repeats { LAST_LINES } else { n };
        info!("last words, number {n}");
    }
    match end {
        "panic" => panic!("on purpose"),
        "abort" => std::process::abort(),
        "fault" => read_what_may_not_be_read(),
        // SAFETY: raise takes a signal's number and touches no memory.
        "killed" => drop(unsafe { libc::raise(libc::SIGSEGV) }),
        "synchronous" => logging::exit_process_immediately(9),
        _ => logging::exit_process(9),
    }
}

fn log_where_nobody_reads(end: &str) {
    logging::exit_on_panic();
    logging::start(Options::default()).expect("it starts");
    (0..100_000).for_each(|n| info!("line {n} into a full pipe"));
    let dropped = logging::dropped();
    println!("\ndropped {dropped}");
    match end {
        "stuck-panic" => panic!("on purpose"),
        // Exit as the wal thread does after a failed sync (C-6).
        "stuck-at-once" => {
            logging::write_stderr(format_args!("the log cannot be written: on purpose"));
            logging::exit_process_immediately(74)
        }
        _ => logging::exit_process(9),
    }
}

/// A full pipe blocks the logging thread while it holds the lock on standard error. No other thread blocks, and the process still
/// exits promptly.
fn check_full_pipe(end: &str, code: i32) {
    let mut child = logger(end).stderr(Stdio::piped()).spawn().expect("it starts");
    let ended = wait_for(Duration::from_secs(30), "it ends", || child.try_wait().expect("a child can be asked"));
    assert_eq!(ended.code(), Some(code), "{end}");
    let said = std::io::read_to_string(child.stdout.take().expect("piped")).expect("it answers");
    let dropped = said.lines().find_map(|line| line.strip_prefix("dropped ")).expect("it has counted");
    assert!(dropped.parse::<u64>().expect("a number") > 50_000, "{dropped} lines dropped");
}

fn read_what_may_not_be_read() {
    // SAFETY: the new page is unreadable, so the read faults as intended, before it yields a value.
    unsafe {
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
        let page = libc::mmap(std::ptr::null_mut(), 4096, libc::PROT_NONE, flags, -1, 0);
        let _ = page.cast::<u8>().read_volatile();
    }
}

/// Runs a logging process that exits in the way `end` names, and returns its log.
fn log_after_exit(end: &str) -> String {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("log");
    let mut child = logger(end).env("LOGGING_FILE", &file).spawn().expect("it starts");
    let status = child.wait().expect("it ends");
    let (code, signal) = match end.trim_start_matches("repeated-") {
        "panic" => (Some(70), None),
        "abort" => (None, Some(libc::SIGABRT)),
        "fault" | "killed" => (None, Some(libc::SIGSEGV)),
        _ => (Some(9), None),
    };
    assert_eq!((status.code(), status.signal()), (code, signal), "{end}");
    std::fs::read_to_string(file).expect("the log")
}

fn check_repeated_lines(end: &str) {
    let text = log_after_exit(end);
    let lines: Vec<&str> = text.lines().collect();
    let counted = |line: &str| match line.split_once(" (repeated ") {
        Some((_, count)) => count.split(' ').next().and_then(|count| count.parse().ok()).unwrap_or(0),
        None => 1,
    };
    assert_eq!(lines.iter().map(|line| counted(line)).sum::<u64>(), LAST_LINES, "{end}: {text}");
    assert!(lines.len() < 10, "{end}: {} lines", lines.len());
    println!("{end}: {LAST_LINES} equal lines are accounted for in {}", lines.len());
}

fn check_all_lines(end: &str) {
    let text = log_after_exit(end);
    assert_eq!(text.lines().count() as u64, LAST_LINES, "{end}: all lines, each once");
    assert!(text.ends_with(&format!("last words, number {LAST_LINES}\n")), "{end}");
    println!("{end}: all {LAST_LINES} queued lines are written");
}

// --- kill -9 ---

/// Logs lines of equal length as fast as possible.
fn log_for_ever() {
    let path = std::env::var_os("LOGGING_FILE").expect("a file");
    logging::start(Options { sinks: vec![Sink::file(path.into())], ..Options::default() }).expect("it starts");
    for n in 0_u64..=u64::MAX {
        info!("a line that is as long as the others, number {n:019}");
    }
}

/// The first process logs to a FIFO. Once the FIFO is full, the process blocks in the middle of a line and is killed. The FIFO then
/// ends in a partial line, as a regular log file can after a kill.
#[test]
fn a_line_that_a_kill_cut_is_not_continued() {
    match role().as_deref() {
        Some("fixed-lines") => return log_for_ever(),
        Some(end) => return log_and_die(end),
        None => {}
    }
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("log");
    let name = std::ffi::CString::new(path.to_str().expect("UTF-8")).expect("no NUL");
    // SAFETY: mkfifo reads one path that ends with NUL.
    assert_eq!(unsafe { libc::mkfifo(name.as_ptr(), 0o600) }, 0, "a pipe with a name");
    // Open both ends, so that neither process blocks in `open`.
    let mut pipe = std::fs::OpenOptions::new().read(true).write(true).open(&path).expect("it opens");
    let child = Killed(logger("fixed-lines").env("LOGGING_FILE", &path).spawn().expect("it starts"));
    let full = wait_for(Duration::from_secs(30), "the pipe is full", || {
        let (held, size) = (bytes_in(&pipe), capacity(&pipe));
        if held < size && !is_writable(&pipe) {
            // After a short write, the next write may not fit into the rest of the page. The writer may then block between lines, so start
            // over.
            pipe.read_exact(&mut vec![0; held]).expect("as much as it holds");
        }
        (held == size).then_some(held)
    });
    drop(child);
    let mut cut = vec![0; full];
    pipe.read_exact(&mut cut).expect("as much as it holds");
    let end = |from: usize| from + 1 + cut[from..].iter().position(|byte| *byte == b'\n').expect("whole lines");
    let line = end(end(0)) - end(0);
    let last = 1 + cut.iter().rposition(|byte| *byte == b'\n').expect("whole lines");
    assert!(last < full, "the kill cut a line");
    std::fs::remove_file(&path).expect("removed");
    std::fs::write(&path, &cut).expect("a file that holds the same");
    let mut next = logger("exit").env("LOGGING_FILE", &path).spawn().expect("it starts");
    assert_eq!(next.wait().expect("it ends").code(), Some(9));
    let text = std::fs::read(&path).expect("the log");
    assert!(text.starts_with(&cut) && text[full] == b'\n', "the cut line ends where it was cut");
    let after = String::from_utf8_lossy(&text[full + 1..]).into_owned();
    assert_eq!(after.lines().count() as u64, LAST_LINES, "all lines of the next life, each whole");
    assert!(after.lines().all(|line| line.as_bytes()[10] == b'T' && line.contains("last words, number ")), "{after}");
    println!("killed with {} bytes of a line of {line} written: the next start begins a new one", full - last);
}

fn bytes_in(pipe: &std::fs::File) -> usize {
    let mut held: libc::c_int = 0;
    // SAFETY: FIONREAD writes one integer.
    assert_eq!(unsafe { libc::ioctl(pipe.as_raw_fd(), libc::FIONREAD, &mut held) }, 0);
    usize::try_from(held).expect("not negative")
}

/// Whether the pipe has a free page for the next write.
fn is_writable(pipe: &std::fs::File) -> bool {
    let mut asked = libc::pollfd { fd: pipe.as_raw_fd(), events: libc::POLLOUT, revents: 0 };
    // SAFETY: one entry, for one descriptor that is open.
    unsafe { libc::poll(&mut asked, 1, 0) == 1 }
}

fn capacity(pipe: &std::fs::File) -> usize {
    // SAFETY: the call takes no pointer.
    let capacity = unsafe { libc::fcntl(pipe.as_raw_fd(), libc::F_GETPIPE_SZ) };
    usize::try_from(capacity).expect("a pipe has a size")
}
