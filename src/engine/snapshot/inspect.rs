//! Human-readable and JSON reports on a snapshot file.

use std::fmt;
use std::io::Read;
use std::path::Path;

use protocol::LogTime;
use serde_json::{json, Value};

use crate::disk::Disk;
use crate::kv::snapshot::{Header, Piece};

use super::reader::SnapshotReader;
use super::{read_stream, SnapshotError, Summary};

/// A description of a snapshot file.
#[derive(Clone, Debug)]
pub struct Report {
    header: Header,
    summary: Summary,
    /// The whole file was read and checked.
    verified: bool,
}

/// Reads header and footer of `file`.
pub fn inspect(file: &Path) -> Result<Report, SnapshotError> {
    inspect_on(&Disk::real(), file)
}

/// Reads and checks all of `file`.
pub fn verify(file: &Path) -> Result<Report, SnapshotError> {
    verify_on(&Disk::real(), file)
}

/// Reads and checks a whole stream. `name` is used in error messages.
pub fn verify_stream(stream: impl Read, name: &Path) -> Result<Report, SnapshotError> {
    let (header, footer) = read_stream(stream, name, |_| Ok::<_, SnapshotError>(()))?;
    Ok(Report { summary: Summary::new(&header, &footer), header, verified: true })
}

pub(super) fn inspect_on(disk: &Disk, file: &Path) -> Result<Report, SnapshotError> {
    let header = SnapshotReader::open_backup(disk, file.to_owned())?.header()?;
    let summary = SnapshotReader::open_backup(disk, file.to_owned())?.summary()?;
    Ok(Report { header, summary, verified: false })
}

pub(super) fn verify_on(disk: &Disk, file: &Path) -> Result<Report, SnapshotError> {
    let mut reader = SnapshotReader::open_backup(disk, file.to_owned())?;
    let header = reader.header()?;
    loop {
        if let Piece::End(footer) = reader.next()? {
            let summary = Summary::new(&header, &footer);
            return Ok(Report { header, summary, verified: true });
        }
    }
}

impl Report {
    /// The log time of the snapshot's last entry.
    pub fn log_time(&self) -> LogTime {
        self.summary.position.log_time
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
            "keys": keys,
            "sessions": sessions,
            "bytes": bytes,
            "hash": format!("{hash:016x}"),
        })
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Summary { cluster, position, bytes, keys, sessions, hash } = &self.summary;
        let members: Vec<String> = self.header.members().iter().map(|member| member.id.to_string()).collect();
        writeln!(f, "cluster      {:016x}, members {}", cluster.0, members.join(" "))?;
        writeln!(f, "taken by     node {}, incarnation {:016x}", self.header.node, self.header.incarnation.0)?;
        writeln!(f, "position     index {}, term {}", position.id.index, position.id.term)?;
        writeln!(f, "chain        {:016x}", position.chain.0)?;
        writeln!(f, "log time     {} ms", position.log_time)?;
        writeln!(f, "keys         {keys}")?;
        writeln!(f, "sessions     {sessions}")?;
        writeln!(f, "bytes        {bytes}")?;
        writeln!(f, "hash         {hash:016x}")?;
        match self.verified {
            true => write!(f, "every byte was read, and the file is intact"),
            false => write!(f, "header and footer only: `raftkv snapshot verify` reads it all"),
        }
    }
}
