//! `snapshot inspect` and `snapshot verify`.

use std::io::{self, Write as _};
use std::path::Path;

use engine::snapshot::{self, Report, SnapshotError};
use jiff::Timestamp;
use serde_json::json;

use crate::restore::Source;

/// Prints what the file says of itself, or why it cannot be used, and returns the exit code: 9 if it is damaged. A pipe is always read whole.
pub fn run(file: &Path, reads_all: bool, as_json: bool) -> u8 {
    let source = Source::open(file).map_err(SnapshotError::Disk);
    let report = source.and_then(|source| match source {
        Source::Stream(stream) => snapshot::verify_stream(stream, file),
        Source::File(_) if reads_all => snapshot::verify(file),
        Source::File(_) => snapshot::inspect(file),
    });
    let error = match report {
        Ok(report) if as_json => return print(&report.json().to_string()),
        Ok(report) => return print(&format!("{}{report}", dates(&report, file))),
        Err(error) => error,
    };
    let (name, exit) = match error {
        SnapshotError::Damaged { .. } => ("DAMAGED", 9),
        _ => ("LOCAL", 1),
    };
    let (what, hint) = (error.to_string(), error.hint());
    match as_json {
        false => eprintln!("error[{name}]: {what}\nhint: {hint}"),
        true => eprintln!("{}", json!({ "ok": false, "code": name, "exit": exit, "message": what, "hint": hint })),
    }
    exit
}

/// Log time lags by the cluster's outages (C-25) and a copy of a file may be newer, so the snapshot was taken between the two dates.
fn dates(report: &Report, file: &Path) -> String {
    let logged = i64::try_from(report.log_time().0).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    let modified = file.metadata().ok().filter(|file| file.is_file()).and_then(|file| file.modified().ok());
    let lines = [
        ("last write  ", logged, ", or later by as long as the cluster was down"),
        ("file date   ", modified.and_then(|time| time.try_into().ok()), ""),
    ];
    let line = |(name, time, note): (&str, Option<Timestamp>, &str)| {
        Some(format!("{name} {}{note}\n", time?.strftime("%Y-%m-%d %H:%M:%S UTC")))
    };
    lines.into_iter().filter_map(line).collect()
}

/// A reader that has gone away, as `head` does, is no error.
fn print(text: &str) -> u8 {
    match writeln!(io::stdout(), "{text}") {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => 1,
        _ => 0,
    }
}
