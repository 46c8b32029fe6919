//! `snapshot inspect` and `snapshot verify`.

use std::io::{self, Write as _};
use std::path::Path;

use base::disk::{Disk, Failed};
use etcd_format::{NodeLimits, ReadArgs, Unusable};
use jiff::Timestamp;
use notation::{full_time, rfc_3339};
use ring::digest::{Context, SHA256};
use serde_json::{Value, json};
use storage::snapshot::{self, Past, Report, SnapshotError};

use crate::restore::past::read_etcd;
use crate::restore::{RestoreError, Source};

/// Prints a snapshot file's metadata or the reason why the file is unusable. Returns the exit code, which is 9 for a damaged file.
/// A pipe is always read to the end. A snapshot of etcd is compared with the limits of `node`.
pub fn run(file: &Path, reads_all: bool, args: ReadArgs, node: Option<NodeLimits>, as_json: bool) -> u8 {
    let (source, mut of_etcd) = match Source::open(file).map_err(SnapshotError::Disk) {
        Ok(Source::Stream(stream)) => match etcd_format::refuse_stream(stream).map_err(RestoreError::from) {
            Ok(stream) => (Ok(Source::Stream(stream)), Ok(None)),
            Err(error) => return refuse(error.code(), &error.to_string(), &error.hint(), as_json),
        },
        source => (source, etcd_format::summarise(&Disk::real(), file, args).map_err(RestoreError::from)),
    };
    if let (Ok(Some((summary, _))), Some(node)) = (&mut of_etcd, node) {
        summary.compare_with(&node);
    }
    match of_etcd {
        Ok(None) => {}
        Ok(Some((summary, [first, last]))) if as_json => {
            let history =
                json!({ "first_revision": first.0, "last_revision": last.0, "first_time": null, "last_time": null });
            return print(&json!({ "ok": true, "etcd": summary.json(), "history": history }).to_string());
        }
        Ok(Some((summary, [first, last]))) if !reads_all => {
            return print(&format!("{summary}\nhistory: revisions {first} to {last}"));
        }
        Ok(Some((summary, _))) => return print(&summary.to_string()),
        Err(error) => return refuse(error.code(), &error.to_string(), &error.hint(), as_json),
    }
    let report = source.and_then(|source| match source {
        Source::Stream(stream) => snapshot::verify_stream(stream, file),
        Source::File(_) if reads_all => snapshot::verify(file),
        Source::File(_) => snapshot::inspect(file),
    });
    let error = match report {
        Ok(report) if as_json => return print(&object(&report).to_string()),
        Ok(report) => return print(&format!("{}{}{report}", file_date(file), history(&report))),
        Err(error) => error,
    };
    refuse(error.code(), &error.to_string(), error.hint(), as_json)
}

/// The figures of a file that `etcdutl snapshot status` shows.
#[derive(Clone, Copy, Debug)]
pub struct Totals {
    /// The start of the SHA-256 of the whole file. It is not the number that etcd's tools compute.
    pub hash: u32,
    /// The revision up to which a restore has the writes. Operators choose among the survivors' backups by it.
    pub revision: u64,
    pub keys: u64,
    /// The number of log entries that follow the snapshot. `keys` lacks their changes.
    pub log_entries: u64,
    pub bytes: u64,
}

/// Verifies a snapshot of etcd or of raftkv. Like etcd's tools, this accepts a member's own `db`, which has no hash.
pub fn totals(path: &Path) -> Result<Totals, RestoreError> {
    let disk = Disk::real();
    let of_etcd = match read_etcd(&disk, path, ReadArgs::default(), None) {
        Err(RestoreError::Etcd(Unusable::WithoutHash(_))) => {
            read_etcd(&disk, path, ReadArgs { skip_hash_check: true }, None)
        }
        read => read,
    };
    let (revision, keys, log_entries) = match of_etcd? {
        Some((state, _)) => (state.revision.0, state.keys.len() as u64, 0),
        None => {
            let report = snapshot::verify(path)?;
            let summary = report.summary();
            let last = report.log().map_or(summary.position, |log| log.last);
            (last.id.index.0, summary.keys, report.log().map_or(0, |log| log.entries))
        }
    };
    let hash = || {
        let file = disk.open_to_read(path)?;
        let (bytes, mut digest, mut buffer) = (file.size()?, Context::new(&SHA256), vec![0; 1 << 20]);
        for offset in (0..bytes).step_by(buffer.len()) {
            buffer.truncate((bytes - offset).min(buffer.len() as u64) as usize);
            file.read_at(offset, &mut buffer)?;
            digest.update(&buffer);
        }
        let start = *digest.finish().as_ref().first_chunk().expect("a digest has 32 bytes");
        Ok(Totals { hash: u32::from_be_bytes(start), revision, keys, log_entries, bytes })
    };
    hash().map_err(|error| RestoreError::Disk(Failed::to("read", path)(error)))
}

fn refuse((name, exit): (&str, u8), what: &str, hint: &str, as_json: bool) -> u8 {
    match as_json {
        false => eprintln!("error[{name}]: {what}\nhint: {hint}"),
        true => eprintln!("{}", json!({ "ok": false, "code": name, "exit": exit, "message": what, "hint": hint })),
    }
    exit
}

fn object(report: &Report) -> Value {
    let mut object = report.json();
    let span = |past: &Past| {
        let (first_time, last_time) = past.times().map(|(first, last)| (rfc_3339(first), rfc_3339(last))).unzip();
        json!({ "first_revision": past.first.0, "last_revision": past.last.0, "first_time": first_time, "last_time": last_time })
    };
    object["history"] = report.past().map(span).into();
    object
}

/// Formats the revisions and times at which the snapshot can be read.
fn history(report: &Report) -> String {
    let Some(past) = report.past() else { return String::new() };
    let times =
        past.times().map(|(first, last)| format!("             from {} to {}\n", full_time(first), full_time(last)));
    format!("history      revisions {} to {}\n{}", past.first, past.last, times.unwrap_or_default())
}

/// Formats the file's modification time, which for a copy is the time of copying. Only a history has the times of
/// writes: log time is no date, because it falls behind with every downtime and change of the leader (C-25).
fn file_date(file: &Path) -> String {
    let modified = file.metadata().ok().filter(|file| file.is_file()).and_then(|file| file.modified().ok());
    let modified = modified.and_then(|time| Timestamp::try_from(time).ok());
    modified.map(|time| format!("file date    {}\n", time.strftime("%Y-%m-%d %H:%M:%S UTC"))).unwrap_or_default()
}

/// Prints `text` and returns the exit code. A closed pipe, as with `head`, is not an error.
fn print(text: &str) -> u8 {
    match writeln!(io::stdout(), "{text}") {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => 1,
        _ => 0,
    }
}
