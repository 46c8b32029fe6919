//! The set of open sinks. Merges repeated lines, then filters and formats each line for each sink.

use std::io::{self, Write as _};
use std::sync::atomic::Ordering;

use log::{Level, LevelFilter};

use super::COUNTERS;
use super::file::LogFile;
use super::options::{Form, Output, Sink};
use super::pattern::{self, Pattern};
use super::record::Line;
use crate::limits;

pub(super) const NANOS_PER_MS: u64 = 1_000_000;

pub(super) struct Sinks {
    sinks: Vec<OpenSink>,
    pattern: Pattern,
    repeated: Repeated,
    /// A scratch buffer for one formatted line.
    text: Vec<u8>,
    /// The number of lines received so far.
    lines: u64,
}

struct OpenSink {
    level: LevelFilter,
    form: Form,
    destination: Destination,
}

enum Destination {
    /// Standard error, with the bytes not yet written.
    Console(Vec<u8>),
    File(Box<LogFile>),
}

/// The previous line and the number of times it has been repeated.
#[derive(Default)]
struct Repeated {
    level: Option<Level>,
    thread: String,
    logger: String,
    module: String,
    file: String,
    line: u32,
    message: String,
    count: u64,
    /// The times of the first and the last of the counted repeats.
    first: u64,
    last: u64,
}

impl Sinks {
    /// Opens the sinks. Fails if a file cannot be opened now. Later failures of a file are tolerated.
    pub(super) fn open(sinks: Vec<Sink>, pattern: Pattern, now: u64) -> io::Result<Sinks> {
        let open = |Sink { output, level, form }| {
            let destination = match output {
                Output::Console => Destination::Console(Vec::new()),
                Output::File { path, rotation, keep, compress } => {
                    Destination::File(Box::new(LogFile::open(path, rotation, keep, compress, now)?))
                }
            };
            Ok(OpenSink { level, form, destination })
        };
        let sinks = sinks.into_iter().map(open).collect::<io::Result<_>>()?;
        Ok(Sinks { sinks, pattern, repeated: Repeated::default(), text: Vec::new(), lines: 0 })
    }

    /// Buffers one line, which is written no later than the next [`Sinks::write`]. A line that repeats the previous line is
    /// counted instead of buffered.
    pub(super) fn line(&mut self, line: &Line<'_>) {
        // Each writer thread receives the same lines, which must count only once.
        self.lines += 1;
        COUNTERS.lines.fetch_max(self.lines, Ordering::Relaxed);
        if self.repeated.is_repeat(line) {
            return;
        }
        self.log_repeat_count();
        self.repeated.begin(line);
        self.dispatch(line);
    }

    /// Logs a message about the logging system itself.
    pub(super) fn notice(&mut self, at: u64, level: Level, message: &str) {
        self.line(&Line {
            at,
            level,
            thread: "log",
            logger: "raftkv::logging",
            module: module_path!(),
            file: file!(),
            line: line!(),
            message,
        });
    }

    /// Does periodic work: logs the repeat count when it is due, and checks the files.
    pub(super) fn tick(&mut self, now: u64) {
        if now.saturating_sub(self.repeated.first) >= limits::LOG_REPEAT_MS * NANOS_PER_MS {
            self.log_repeat_count();
        }
        let mut notices = Vec::new();
        for sink in &mut self.sinks {
            if let Destination::File(file) = &mut sink.destination {
                file.tick(now);
                notices.extend(file.take_notice());
            }
        }
        for notice in notices {
            self.notice(now, Level::Warn, &notice);
        }
    }

    /// Writes the buffered lines of all sinks.
    pub(super) fn write(&mut self) {
        for sink in &mut self.sinks {
            match &mut sink.destination {
                Destination::Console(text) => write_console(text),
                Destination::File(file) => file.write(),
            }
        }
    }

    /// Writes all buffered lines and any pending repeat count.
    pub(super) fn finish(&mut self, now: u64) {
        self.log_repeat_count();
        self.tick(now);
        self.write();
    }

    pub(super) fn reopen(&mut self, now: u64) {
        self.log_repeat_count();
        self.write();
        let mut files = 0;
        for sink in &mut self.sinks {
            if let Destination::File(file) = &mut sink.destination {
                file.reopen(now);
                files += 1;
            }
        }
        if files > 0 {
            self.notice(now, Level::Info, "reopened the log files");
        }
    }

    fn log_repeat_count(&mut self) {
        let Some((level, count)) = self.repeated.level.zip(self.repeated.take_count()) else { return };
        let times = if count == 1 { "time" } else { "times" };
        let repeated = std::mem::take(&mut self.repeated);
        let message = format!("{} (repeated {count} {times})", repeated.message);
        self.dispatch(&Line {
            at: repeated.last,
            level,
            thread: &repeated.thread,
            logger: &repeated.logger,
            module: &repeated.module,
            file: &repeated.file,
            line: repeated.line,
            message: &message,
        });
        self.repeated = repeated;
    }

    fn dispatch(&mut self, line: &Line<'_>) {
        let mut laid_out = None;
        for sink in &mut self.sinks {
            if line.level > sink.level {
                continue;
            }
            if laid_out != Some(sink.form) {
                self.text.clear();
                match sink.form {
                    Form::Pattern => self.pattern.render(line, &mut self.text),
                    Form::Json => pattern::render_json(line, &mut self.text),
                }
                laid_out = Some(sink.form);
            }
            match &mut sink.destination {
                Destination::Console(text) => {
                    text.extend_from_slice(&self.text);
                    if text.len() >= limits::LOG_WRITE_BYTES {
                        write_console(text);
                    }
                }
                Destination::File(file) => file.line(&self.text, line.at),
            }
        }
    }
}

/// Writes `text` to standard error. On failure the lines are only counted as lost, since there is nowhere to report the error.
fn write_console(text: &mut Vec<u8>) {
    if !text.is_empty() && io::stderr().write_all(text).is_err() {
        COUNTERS.failures.fetch_add(1, Ordering::Relaxed);
        COUNTERS.lost.fetch_add(lines(text), Ordering::Relaxed);
    }
    text.clear();
}

/// Returns the number of newlines in `text`.
pub(super) fn lines(text: &[u8]) -> u64 {
    text.iter().filter(|byte| **byte == b'\n').count() as u64
}

impl Repeated {
    /// Returns true, and counts the repeat, if `line` repeats the previous line.
    fn is_repeat(&mut self, line: &Line<'_>) -> bool {
        let again = self.level == Some(line.level) && self.message == line.message && self.logger == line.logger;
        if again {
            if self.count == 0 {
                self.first = line.at;
            }
            self.count += 1;
            self.last = line.at;
        }
        again
    }

    fn begin(&mut self, line: &Line<'_>) {
        self.level = Some(line.level);
        self.line = line.line;
        for (own, its) in [
            (&mut self.thread, line.thread),
            (&mut self.logger, line.logger),
            (&mut self.module, line.module),
            (&mut self.file, line.file),
            (&mut self.message, line.message),
        ] {
            own.clear();
            own.push_str(its);
        }
    }

    fn take_count(&mut self) -> Option<u64> {
        let count = std::mem::take(&mut self.count);
        (count > 0).then_some(count)
    }
}
