//! A log file sink: appends lines, rotates the file, and reopens it after it was moved or deleted. The caller supplies the time,
//! so rotation also works in virtual time. Errors are never fatal: lines that cannot be written are dropped, counted, and
//! reported on standard error.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::UNIX_EPOCH;

use super::compress::Compressor;
use super::fatal::write_stderr;
use super::options::Rotation;
use super::rotated::Rotated;
use super::sinks::{NANOS_PER_MS, lines};
use super::{BACKGROUND, COUNTERS};
use crate::background::Task;
use crate::limits;

const NANOS_PER_HOUR: u64 = 3_600_000 * NANOS_PER_MS;

pub(super) struct LogFile {
    path: PathBuf,
    rotation: Rotation,
    rotated: Rotated,
    compressor: Option<Compressor>,
    /// `None` while the file cannot be opened.
    open: Option<Open>,
    /// Lines that are not written yet.
    buffer: Vec<u8>,
    /// The time of the last check of the path. `rotate_after` is the earliest time to retry a failed rotation.
    checked_at: u64,
    rotate_after: u64,
    /// The latest time supplied by the caller.
    now: u64,
    health: Health,
}

struct Open {
    file: File,
    /// Device and inode, used to detect that the path now names another file.
    identity: (u64, u64),
    /// The file's length.
    bytes: u64,
    /// The hour or day in which the file's lines were logged; `None` before the first line.
    period: Option<u64>,
    /// Whether the file ends in the middle of a line.
    torn: bool,
}

/// The failure state of a log file.
#[derive(Default)]
struct Health {
    /// Lines lost since the last successful write.
    lost: u64,
    /// When a failure was last reported on standard error; `None` while writes succeed.
    reported: Option<u64>,
    /// A pending message about this file, to be written to the log.
    notice: Option<String>,
}

impl LogFile {
    pub(super) fn open(
        path: PathBuf,
        rotation: Rotation,
        keep: usize,
        compress: bool,
        now: u64,
    ) -> io::Result<LogFile> {
        let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
        let open = Open::new(&path, rotation).map_err(named)?;
        // A rotation would rename a link, and the log would leave the volume that the link leads to.
        let is_rotated = rotation != Rotation::Never && path.is_file();
        let path = if is_rotated { notation::behind_links(&path).map_err(named)? } else { path };
        let rotated = Rotated::new(&path, keep);
        restrict_rotated(&rotated);
        let mut file = LogFile {
            rotated,
            compressor: compress.then(|| Compressor::new(Rotated::new(&path, keep))),
            path,
            rotation,
            open: Some(open),
            buffer: Vec::with_capacity(limits::LOG_WRITE_BYTES),
            checked_at: now,
            rotate_after: 0,
            now,
            health: Health::default(),
        };
        file.compress(); // files left uncompressed by an earlier process
        Ok(file)
    }

    /// Buffers a line, first rotating the file if that is due.
    pub(super) fn line(&mut self, text: &[u8], at: u64) {
        self.now = self.now.max(at);
        if self.is_due(text.len(), at) {
            self.write();
            self.rotate(at);
        }
        if let Some(open) = &mut self.open {
            open.period = open.period.max(self.rotation.period(at));
        }
        self.buffer.extend_from_slice(text);
        if self.buffer.len() >= limits::LOG_WRITE_BYTES {
            self.write();
        }
    }

    /// Writes the buffered lines. Lines that cannot be written are lost.
    pub(super) fn write(&mut self) {
        if self.buffer.is_empty() {
            return;
        }
        let buffer = std::mem::take(&mut self.buffer);
        let written = match &mut self.open {
            Some(open) => open.append(&buffer),
            None => Err((0, io::Error::from(ErrorKind::NotFound))),
        };
        match written {
            Ok(()) => self.succeeded(),
            Err((written, error)) => {
                let lost = lines(&buffer[written..]);
                self.health.lost += lost;
                COUNTERS.lost.fetch_add(lost, Ordering::Relaxed);
                self.failed("cannot write", &error);
            }
        }
        self.buffer = buffer;
        self.buffer.clear();
    }

    /// Periodically checks that the path still names the open file, and reopens it if not.
    pub(super) fn tick(&mut self, now: u64) {
        self.now = self.now.max(now);
        if let Some(compressor) = &mut self.compressor {
            compressor.tick();
        }
        if now.abs_diff(self.checked_at) < limits::LOG_TICK_MS * NANOS_PER_MS {
            return;
        }
        self.checked_at = now;
        let named = std::fs::metadata(&self.path).map(|found| (found.dev(), found.ino())).ok();
        let is_there = self.open.as_ref().is_some_and(|open| Some(open.identity) == named);
        if !is_there {
            self.reopen(now);
        }
    }

    /// Reopens the path. The previously open file is left in place.
    pub(super) fn reopen(&mut self, now: u64) {
        self.write();
        self.now = self.now.max(now);
        match Open::new(&self.path, self.rotation) {
            Ok(open) => self.open = Some(open),
            Err(error) => {
                self.open = None;
                self.failed("cannot open", &error);
            }
        }
    }

    /// Takes the pending message about this file, if any.
    pub(super) fn take_notice(&mut self) -> Option<String> {
        self.health.notice.take()
    }
}

impl LogFile {
    fn is_due(&self, more: usize, at: u64) -> bool {
        let Some(open) = &self.open else { return false };
        if at < self.rotate_after {
            return false;
        }
        match self.rotation {
            Rotation::Never => false,
            Rotation::Size(max) => {
                let there = open.bytes + self.buffer.len() as u64;
                there > 0 && there + more as u64 > max
            }
            // If the clock goes back, stay in the current period.
            Rotation::Hour | Rotation::Day => open.period.is_some_and(|period| self.rotation.period(at) > Some(period)),
        }
    }

    /// Renames the file to its rotated name and opens a new one.
    fn rotate(&mut self, at: u64) {
        let start = self.open.as_ref().and_then(|open| self.rotation.start(open.period?));
        let renamed = self.rotated.free_name(start).and_then(|name| std::fs::rename(&self.path, name));
        if let Err(error) = renamed {
            self.rotate_after = at + limits::LOG_TICK_MS * NANOS_PER_MS;
            return self.failed("cannot rotate", &error);
        }
        self.reopen(at);
        let hour = Rotation::Hour.start(at / NANOS_PER_HOUR).expect("an hour has a name");
        if let Err(error) = self.rotated.prune(&hour) {
            self.failed("cannot remove old rotated files of", &error);
        }
        self.compress();
    }

    fn compress(&mut self) {
        if let Some(compressor) = &mut self.compressor {
            compressor.start();
        }
    }

    /// Records a failure. Reports it on standard error immediately, and then periodically while it persists.
    fn failed(&mut self, what: &str, error: &io::Error) {
        COUNTERS.failures.fetch_add(1, Ordering::Relaxed);
        BACKGROUND.failed(Task::WriteServerLog, format_args!("{what} {}: {error}", self.path.display()));
        let pause = limits::LOG_COMPLAINT_MS * NANOS_PER_MS;
        if self.health.reported.is_none_or(|reported| self.now.saturating_sub(reported) >= pause) {
            self.health.reported = Some(self.now);
            let lost = self.health.lost;
            write_stderr(format_args!("log: {what} {}: {error} ({lost} lines lost so far)", self.path.display()));
        }
    }

    fn succeeded(&mut self) {
        if self.health.reported.is_some() {
            BACKGROUND.succeeded(Task::WriteServerLog);
        }
        if self.health.lost > 0 {
            let lost = std::mem::take(&mut self.health.lost);
            let notice = format!("{} can be written again: {lost} lines were lost", self.path.display());
            write_stderr(format_args!("log: {notice}"));
            self.health.notice = Some(notice);
        }
        self.health.reported = None;
    }
}

impl Open {
    fn new(path: &Path, rotation: Rotation) -> io::Result<Open> {
        let file = notation::log_file_options().append(true).read(true).open(path)?;
        restrict(&file, path);
        let found = file.metadata()?;
        let bytes = if found.is_file() { found.len() } else { 0 };
        let mut last = *b"\n";
        if bytes > 0 {
            file.read_exact_at(&mut last, bytes - 1)?;
        }
        let modified = found.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
        let modified = u64::try_from(modified.as_nanos()).unwrap_or(u64::MAX);
        Ok(Open {
            file,
            identity: (found.dev(), found.ino()),
            bytes,
            period: if bytes > 0 { rotation.period(modified) } else { None },
            torn: last != *b"\n",
        })
    }

    /// Appends lines. An error includes the number of bytes written. If a full disk or a killed process left a partial line, a
    /// newline is written first.
    fn append(&mut self, text: &[u8]) -> Result<(), (usize, io::Error)> {
        if self.torn {
            self.append_bytes(b"\n").map_err(|(_, error)| (0, error))?;
            self.torn = false;
        }
        let appended = self.append_bytes(text);
        if let Err((written, _)) = &appended {
            self.torn = *written > 0 && text[written - 1] != b'\n';
        }
        appended
    }

    fn append_bytes(&mut self, text: &[u8]) -> Result<(), (usize, io::Error)> {
        let mut written = 0;
        while written < text.len() {
            match self.file.write(&text[written..]) {
                Ok(0) => return Err((written, io::Error::from(ErrorKind::WriteZero))),
                Ok(n) => {
                    written += n;
                    self.bytes += n as u64;
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err((written, error)),
            }
        }
        Ok(())
    }
}

/// Only a file's owner can change its mode. A failure is no reason to lose the log, or to keep the node from starting.
fn restrict(file: &File, path: &Path) {
    if let Err(error) = notation::restrict_log_file(file) {
        let path = path.display();
        write_stderr(format_args!(
            "log: cannot change the mode of {path}: {error}; run `chmod 640 {path}` as its owner"
        ));
    }
}

/// Restricts the files that an earlier process has rotated. A link among them is not followed, and a pipe is not waited for.
fn restrict_rotated(rotated: &Rotated) {
    for old in rotated.list().unwrap_or_default() {
        if let Ok(file) = File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(&old.path) {
            restrict(&file, &old.path);
        }
    }
}

impl Rotation {
    /// Returns the hour or day that contains `at`, counted from the Unix epoch. Returns `None` if rotation is not by time.
    fn period(self, at: u64) -> Option<u64> {
        match self {
            Rotation::Never | Rotation::Size(_) => None,
            Rotation::Hour => Some(at / NANOS_PER_HOUR),
            Rotation::Day => Some(at / (24 * NANOS_PER_HOUR)),
        }
    }

    /// Formats a period as the suffix of a rotated file: `2026-11-23T22` or `2026-11-23`.
    fn start(self, period: u64) -> Option<String> {
        let (nanos, format) = match self {
            Rotation::Never | Rotation::Size(_) => return None,
            Rotation::Hour => (NANOS_PER_HOUR, "%Y-%m-%dT%H"),
            Rotation::Day => (24 * NANOS_PER_HOUR, "%Y-%m-%d"),
        };
        Some(super::pattern::utc(period.saturating_mul(nanos)).strftime(format).to_string())
    }
}
