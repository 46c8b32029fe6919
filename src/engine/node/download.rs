//! The backup of an etcd client, which is read one part at a time.
//!
//! A node without a majority adds its whole log to its newest snapshot, because its applied state may lack acknowledged
//! writes (C-42). The restore executes those entries. Executing them here would need a second state in the memory of
//! the node that may hold the last copy.

use std::sync::Arc;

use kv::snapshot::{Encoder, Header};
use kv::{Prediction, Users};
use protocol::format::ClusterIdentity;
use protocol::{ClusterId, Entry, Index, Position};
use storage::snapshot::{SnapshotError, SnapshotSender, StreamVerifier, Taker, Trailer, position_in, prelude};
use storage::wal::{LogReader, ReadResult};

use super::snapshot_worker::Shared;
use crate::limits::SNAPSHOT_CHUNK_BYTES_MAX;

/// The part of a backup that a client asks for.
#[derive(Clone, Debug)]
pub enum WantedPart {
    /// The first part of the newest snapshot.
    Snapshot,
    /// The first part of the newest snapshot and the log after it, at a node of this cluster.
    SnapshotAndLog(ClusterId),
    Next(DownloadHandle),
}

/// Names a download when its next part is asked for. Dropping all copies of the handle gives the download up.
#[derive(Clone, Debug, Default)]
pub struct DownloadHandle(pub(super) Arc<()>);

/// The next bytes of a backup.
#[derive(Debug, Default)]
pub struct BackupPart {
    pub handle: DownloadHandle,
    /// This is 0 only in the last part.
    pub remaining_bytes: u64,
    /// The first parts of a backup with a log are empty, because the log is measured before it is sent.
    pub bytes: Vec<u8>,
    /// The newest users in the log. The last empty part has them.
    pub users: Option<Arc<Users>>,
}

pub(super) struct Download {
    /// `None` if the node has no snapshot yet.
    file: Option<SnapshotSender>,
    offset: u64,
    /// The client cannot check the file, so the server does.
    verifier: StreamVerifier,
    log: Option<Log>,
    /// The bytes that precede the file.
    start: Vec<u8>,
    /// The bytes that are still to be sent, without the trailer.
    unsent_bytes: u64,
    trailer: Trailer,
    trailer_bytes: u64,
}

/// The entries after the snapshot, which are read twice.
struct Log {
    /// The header of the snapshot, until the entries are measured.
    header: Option<Header>,
    cluster: ClusterId,
    last: Index,
    measured: Position,
    bytes: u64,
    prediction: Prediction,
    sent: Position,
}

impl Download {
    pub(super) fn of_snapshot(shared: &Shared) -> Result<Download, String> {
        let newest = shared.snapshots.newest().ok_or(SnapshotError::Missing);
        let file = newest.and_then(|newest| SnapshotSender::open(&shared.snapshots, newest.position.id.index));
        Ok(Download::new(Some(file.map_err(|error| error.to_string())?)))
    }

    pub(super) fn with_log(cluster: ClusterId, reader: &LogReader, shared: &mut Shared) -> Result<Download, String> {
        let (download, header) = match shared.snapshots.newest().map(|newest| newest.position.id.index) {
            Some(index) => {
                let header = shared.snapshots.header(index).map_err(|error| damaged(index, &error, shared))?;
                (Download::of_snapshot(shared)?, header)
            }
            None if reader.last() == Index(0) => return Err("this node has never received any data".to_owned()),
            None => (Download::new(None), empty_state(cluster, shared.taker)),
        };
        let start = position_in(cluster, &header.identity, header.position);
        let start = start.ok_or("this node's snapshot is from another cluster")?;
        let log = Log {
            cluster,
            last: reader.last(),
            measured: start,
            bytes: 0,
            prediction: Prediction::new(header.users.clone()),
            sent: start,
            header: Some(header),
        };
        Ok(Download { log: Some(log), ..download })
    }

    fn new(file: Option<SnapshotSender>) -> Download {
        let bytes = file.as_ref().map_or(0, |file| file.summary().bytes);
        Download {
            file,
            offset: 0,
            verifier: StreamVerifier::default(),
            log: None,
            start: Vec::new(),
            unsent_bytes: bytes,
            trailer: Trailer::default(),
            trailer_bytes: Trailer::size_after(bytes),
        }
    }

    pub(super) fn file(&self) -> Option<&SnapshotSender> {
        self.file.as_ref()
    }

    pub(super) fn has_log(&self) -> bool {
        self.log.is_some()
    }

    /// Reads the next part. The caller fills in the handle.
    pub(super) fn read(&mut self, reader: &LogReader, shared: &mut Shared) -> Result<BackupPart, String> {
        if self.log.as_ref().is_some_and(|log| log.header.is_some()) {
            let users = self.measure(reader)?;
            return Ok(BackupPart { remaining_bytes: u64::MAX, users, ..BackupPart::default() });
        }
        let mut bytes = std::mem::take(&mut self.start);
        match (&self.file, &mut self.log) {
            (Some(file), _) if self.offset < file.summary().bytes => {
                let (index, total) = (file.summary().position.id.index, file.summary().bytes);
                let chunk = file.read_at(self.offset, SNAPSHOT_CHUNK_BYTES_MAX);
                let chunk = chunk.map_err(|error| damaged(index, &error, shared))?;
                self.offset += chunk.len() as u64;
                if self.verifier.push(&chunk).is_err() || (self.offset == total) != self.verifier.is_whole() {
                    let why = format!("the snapshot at index {index} is damaged on this node's disk");
                    return Err(damaged(index, &why, shared));
                }
                bytes.extend(chunk);
            }
            (_, Some(log)) => log.send(reader, &mut bytes)?,
            (_, None) => unreachable!("a download ends with its last part"),
        }
        self.unsent_bytes = self.unsent_bytes.checked_sub(bytes.len() as u64).ok_or(CHANGED)?;
        self.trailer.update(&bytes);
        if self.unsent_bytes > 0 {
            let remaining_bytes = self.unsent_bytes + self.trailer_bytes;
            return Ok(BackupPart { remaining_bytes, bytes, ..BackupPart::default() });
        }
        if self.log.as_ref().is_some_and(|log| log.sent != log.measured) {
            return Err(CHANGED.to_owned());
        }
        bytes.extend(self.trailer.finish());
        Ok(BackupPart { bytes, ..BackupPart::default() })
    }

    /// Measures the next entries. Returns the newest users after the last of them.
    fn measure(&mut self, reader: &LogReader) -> Result<Option<Arc<Users>>, String> {
        let log = self.log.as_mut().expect("only a log is measured");
        for entry in entries_after(log.measured, log.last, reader)? {
            log.measured = entry.header.position();
            log.bytes += entry.encoded_len() as u64;
            log.prediction.add(&entry);
        }
        let Some(header) = log.header.take_if(|_| log.measured.id.index >= log.last) else { return Ok(None) };
        self.start = prelude(log.cluster, log.bytes);
        if self.file.is_none() {
            Encoder::begin(&header, &mut self.start).finish(&mut self.start);
        }
        self.unsent_bytes += self.start.len() as u64 + log.bytes;
        self.trailer_bytes = Trailer::size_after(self.unsent_bytes);
        // The download may take long, and needs neither the users nor their changes any more.
        let prediction = std::mem::replace(&mut log.prediction, Prediction::new(Arc::default()));
        Ok(Some(prediction.users().clone()))
    }
}

const CHANGED: &str = "the node's log has changed meanwhile";

impl Log {
    /// Appends the next entries to `bytes`.
    fn send(&mut self, reader: &LogReader, bytes: &mut Vec<u8>) -> Result<(), String> {
        let entries = entries_after(self.sent, self.last, reader)?;
        self.sent = entries.last().ok_or(CHANGED)?.header.position();
        for entry in entries {
            bytes.extend_from_slice(&entry.header.encode());
            bytes.extend_from_slice(&entry.body);
        }
        Ok(())
    }
}

/// Reads some entries after `position` and up to `last`.
pub(super) fn entries_after(position: Position, last: Index, reader: &LogReader) -> Result<Vec<Entry>, String> {
    if position.id.index >= last {
        return Ok(Vec::new());
    }
    let read = reader.read(position.id.index.next(), SNAPSHOT_CHUNK_BYTES_MAX, position.id, Some(position.chain));
    match read.map_err(|error| error.to_string())? {
        ReadResult::Entries(mut entries) => {
            entries.retain(|entry| entry.header.id.index <= last);
            Ok(entries)
        }
        ReadResult::Compacted | ReadResult::Mismatch => Err(CHANGED.to_owned()),
    }
}

/// The header of the state before the first entry. A restore does not use the members.
fn empty_state(cluster: ClusterId, Taker { node, incarnation }: Taker) -> Header {
    Header {
        node,
        incarnation,
        boot: 0,
        position: Position::origin(cluster),
        identity: ClusterIdentity { cluster, members: Vec::new() },
        configuration: None,
        features: Default::default(),
        users: Arc::default(),
    }
}

/// Reports that the snapshot at `index` is damaged, so that the node takes a new one. Returns the reason.
fn damaged(index: Index, why: &impl ToString, shared: &mut Shared) -> String {
    shared.damaged(index, why.to_string());
    why.to_string()
}
