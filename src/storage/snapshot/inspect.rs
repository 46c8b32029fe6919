//! Human-readable and JSON reports on a snapshot file.

use std::fmt;
use std::io::Read;
use std::path::Path;

use base::disk::Disk;
use kv::snapshot::Header;
use protocol::LogTime;
use protocol::pair::Witness;
use protocol::timeline::STAMPS_LEVEL;
use serde_json::{Value, json};

use super::backup_file::{self, Verified};
use super::reader::SnapshotReader;
use super::{LogTail, Past, SnapshotError, Summary};

/// A description of a snapshot file.
#[derive(Clone, Debug)]
pub struct Report {
    header: Header,
    summary: Summary,
    log: Option<LogTail>,
    past: Past,
    /// The whole file was read and checked.
    verified: bool,
}

/// Reads header and footer of `file`. A file from the etcd port is read whole, because its footer is not at its end.
pub fn inspect(file: &Path) -> Result<Report, SnapshotError> {
    inspect_on(&Disk::real(), file)
}

/// Reads and checks all of `file`.
pub fn verify(file: &Path) -> Result<Report, SnapshotError> {
    verify_on(&Disk::real(), file)
}

/// Reads and checks a whole stream. `name` is used in error messages.
pub fn verify_stream(stream: impl Read, name: &Path) -> Result<Report, SnapshotError> {
    backup_file::verify_stream(stream, name, |_| Ok(())).map(Report::of)
}

/// Names a witness that was read from a file, on one line.
pub fn witness_name(witness: &Witness) -> String {
    format!("{} at {}", location(witness), witness.endpoint).replace(char::is_control, "?")
}

pub fn witness_json(witness: &Witness) -> Value {
    json!({ "location": location(witness), "endpoint": witness.endpoint, "region": witness.region })
}

fn location(witness: &Witness) -> String {
    format!("s3://{}/{}", witness.bucket, witness.prefix).trim_end_matches('/').to_owned()
}

pub(super) fn inspect_on(disk: &Disk, file: &Path) -> Result<Report, SnapshotError> {
    if backup_file::is_from_etcd_port(disk, file)? {
        return verify_on(disk, file);
    }
    let mut reader = SnapshotReader::open(disk, file.to_owned())?;
    let header = reader.header()?;
    let summary = SnapshotReader::open(disk, file.to_owned())?.summary()?;
    let has_times = header.features.history.is_some() && header.features.level >= STAMPS_LEVEL;
    let past = Past::of(&header, if has_times { reader.stamps()? } else { Default::default() });
    Ok(Report { header, summary, log: None, past, verified: false })
}

pub(super) fn verify_on(disk: &Disk, file: &Path) -> Result<Report, SnapshotError> {
    backup_file::read_file(disk, file, &mut |_| Ok(())).map(Report::of)
}

impl Report {
    fn of(Verified { header, footer, stamps, log }: Verified) -> Report {
        Report { summary: Summary::new(&header, &footer), past: Past::of(&header, stamps), header, log, verified: true }
    }

    /// The revisions at which the snapshot can be read, or `None` if it has no history.
    pub fn past(&self) -> Option<&Past> {
        self.header.features.history.map(|_| &self.past)
    }

    pub fn summary(&self) -> &Summary {
        &self.summary
    }

    /// The entries that follow the snapshot, if the backup is from a node without a majority.
    pub fn log(&self) -> Option<LogTail> {
        self.log
    }

    /// The log time of the backup's last entry.
    pub fn log_time(&self) -> LogTime {
        self.log.map_or(self.summary.position, |log| log.last).log_time
    }

    fn witness(&self) -> Option<&Witness> {
        self.header.configuration.as_ref()?.pairing.witness.as_ref()
    }

    pub fn json(&self) -> Value {
        let Summary { cluster, position, bytes, keys, sessions, hash } = &self.summary;
        json!({
            "verified": self.verified,
            "cluster": format!("{:016x}", cluster.0),
            "node": self.header.node.0,
            "incarnation": format!("{:016x}", self.header.incarnation.0),
            "index": position.id.index.0,
            "term": position.id.term.0,
            "chain": format!("{:016x}", position.chain.0),
            "log_time_ms": position.log_time.0,
            "members": self.header.members().iter().map(|member| member.id.0).collect::<Vec<_>>(),
            "witness": self.witness().map(witness_json),
            "keys": keys,
            "sessions": sessions,
            "bytes": bytes,
            "hash": format!("{hash:016x}"),
            "log": self.log.map(|log| json!({ "entries": log.entries, "last_index": log.last.id.index.0 })),
        })
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Summary { cluster, position, bytes, keys, sessions, hash } = &self.summary;
        let members: Vec<String> = self.header.members().iter().map(|member| member.id.to_string()).collect();
        writeln!(f, "cluster      {:016x}, members {}", cluster.0, members.join(" "))?;
        if let Some(witness) = self.witness() {
            writeln!(f, "witness      {}", witness_name(witness))?;
        }
        writeln!(f, "taken by     node {}, incarnation {:016x}", self.header.node, self.header.incarnation.0)?;
        writeln!(f, "position     index {}, term {}", position.id.index, position.id.term)?;
        writeln!(f, "chain        {:016x}", position.chain.0)?;
        writeln!(f, "log time     {} ms", position.log_time)?;
        writeln!(f, "keys         {keys}")?;
        writeln!(f, "sessions     {sessions}")?;
        writeln!(f, "bytes        {bytes}")?;
        writeln!(f, "hash         {hash:016x}")?;
        if let Some(LogTail { entries, last, .. }) = self.log {
            writeln!(f, "log          {entries} further entries, up to index {}", last.id.index)?;
            writeln!(f, "             (the node had no majority; a restore applies them all)")?;
        }
        match self.verified {
            true => write!(f, "every byte was read, and the file is intact"),
            false => write!(f, "header and footer only: `raftkv snapshot verify` reads it all"),
        }
    }
}
