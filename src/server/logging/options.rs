//! The options of the server log.

use std::path::PathBuf;

use log::LevelFilter;

use super::{Filter, Pattern};
use crate::limits;

/// Logging options. The default writes level info to standard error, asynchronously and with the default pattern.
#[derive(Clone, Debug, PartialEq)]
pub struct Options {
    /// The filter applied before any sink.
    pub filter: Filter,
    /// The destinations. Each has its own level.
    pub sinks: Vec<Sink>,
    /// The line layout for sinks that do not use JSON.
    pub pattern: Pattern,
    /// Whether to write in the calling thread, which then blocks on the sinks.
    pub synchronous: bool,
    /// The lines that can be queued for all sinks together.
    pub queued_lines: usize,
}

/// A log destination with its level and format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sink {
    pub output: Output,
    /// The most verbose level that this sink accepts, even if the filter allows more.
    pub level: LevelFilter,
    pub form: Form,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Standard error.
    Console,
    /// A file, opened for appending.
    File {
        /// The path of the active file. Rotated files are kept in the same directory.
        path: PathBuf,
        rotation: Rotation,
        /// The number of rotated files to keep. Older files are removed.
        keep: usize,
        /// Whether rotated files are compressed with gzip.
        compress: bool,
    },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Form {
    /// Text laid out by the configured pattern.
    #[default]
    Pattern,
    Json,
}

/// When a log file is rotated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Rotation {
    /// Never. An external tool may move the file and send SIGHUP.
    #[default]
    Never,
    /// Before the file would exceed this many bytes.
    Size(u64),
    /// At the first line of a new hour (UTC).
    Hour,
    /// At the first line of a new day (UTC).
    Day,
}

impl Sink {
    /// Returns a sink that writes all levels to standard error.
    pub fn console() -> Sink {
        Sink { output: Output::Console, level: LevelFilter::Trace, form: Form::Pattern }
    }

    /// Returns a sink that writes all levels to a file, without rotation.
    pub fn file(path: PathBuf) -> Sink {
        let output = Output::File { path, rotation: Rotation::Never, keep: limits::LOG_FILES_KEPT, compress: false };
        Sink { output, level: LevelFilter::Trace, form: Form::Pattern }
    }
}

impl Default for Options {
    fn default() -> Options {
        Options {
            filter: Filter::default(),
            sinks: vec![Sink::console()],
            pattern: Pattern::default(),
            synchronous: false,
            queued_lines: base::limits::LOG_LINES_QUEUED_MAX,
        }
    }
}
