//! `snapshot inspect` and `snapshot verify`.

use std::io::{self, Write as _};
use std::path::Path;

use engine::disk::Disk;
use engine::snapshot::{self, Report, SnapshotError};
use jiff::Timestamp;
use serde_json::json;

use crate::restore::etcd::{self, EtcdSummary, ReadArgs};
use crate::restore::Source;

/// Prints a snapshot file's metadata or the reason why the file is unusable. Returns the exit code, which is 9 for a damaged file.
/// A pipe is always read to the end.
pub fn run(file: &Path, reads_all: bool, args: ReadArgs, as_json: bool) -> u8 {
    let (source, of_etcd) = match Source::open(file).map_err(SnapshotError::Disk) {
        Ok(Source::Stream(stream)) => match etcd::refuse_stream(stream) {
            Ok(stream) => (Ok(Source::Stream(stream)), Ok(None)),
            Err(error) => return refuse(error.code(), &error.to_string(), &error.hint(), as_json),
        },
        source => (source, etcd::read(&Disk::real(), file, args)),
    };
    match of_etcd.map(|snapshot| snapshot.as_ref().map(|snapshot| EtcdSummary::of(snapshot, args))) {
        Ok(None) => {}
        Ok(Some(summary)) if as_json => return print(&json!({ "ok": true, "etcd": summary.json() }).to_string()),
        Ok(Some(summary)) => return print(&summary.to_string()),
        Err(error) => return refuse(error.code(), &error.to_string(), &error.hint(), as_json),
    }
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
    let code = match error {
        SnapshotError::Damaged { .. } => ("DAMAGED", 9),
        _ => ("LOCAL", 1),
    };
    refuse(code, &error.to_string(), error.hint(), as_json)
}

fn refuse((name, exit): (&str, u8), what: &str, hint: &str, as_json: bool) -> u8 {
    match as_json {
        false => eprintln!("error[{name}]: {what}\nhint: {hint}"),
        true => eprintln!("{}", json!({ "ok": false, "code": name, "exit": exit, "message": what, "hint": hint })),
    }
    exit
}

/// Formats the earliest and latest dates at which the snapshot can have been taken. The earliest is its last entry's timestamp, from a clock
/// that stops while the cluster is down (C-25). The latest is the file's modification time, which for a copy is the time of copying.
fn dates(report: &Report, file: &Path) -> String {
    let logged = i64::try_from(report.log_time().0).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    let modified = file.metadata().ok().filter(|file| file.is_file()).and_then(|file| file.modified().ok());
    let lines = [
        ("last write  ", logged, " (cluster time, which lags by any downtime)"),
        ("file date   ", modified.and_then(|time| time.try_into().ok()), ""),
    ];
    let line = |(name, time, note): (&str, Option<Timestamp>, &str)| {
        Some(format!("{name} {}{note}\n", time?.strftime("%Y-%m-%d %H:%M:%S UTC")))
    };
    lines.into_iter().filter_map(line).collect()
}

/// Prints `text` and returns the exit code. A closed pipe, as with `head`, is not an error.
fn print(text: &str) -> u8 {
    match writeln!(io::stdout(), "{text}") {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => 1,
        _ => 0,
    }
}
