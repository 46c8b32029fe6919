//! Serves this node's snapshots to other nodes, and to clients that take a backup. The caller owns the connections and passes frames in and
//! out. A connection's next request is handled only after its previous chunk is sent, so a receiver that stops reading holds only one
//! chunk of memory.

use std::sync::Arc;

use base::metrics::Counter;
use base::time::{Span, Time};
use log::warn;
use protocol::log_fetch::{LogFetch, LogPage};
use protocol::snapshot::{Chunk, Fetch, Gone, GoneReason, Transfer};
use protocol::{Chain, Frame, Index, NodeId, Term};
use storage::snapshot::{Checked, Rechecks, SnapshotSender, Snapshots, Summary};
use storage::wal::{LogReader, WalError};

use super::backup_files::Backups;
use super::download::{BackupPart, Download, DownloadHandle, WantedPart};
use super::log_holds::LogHolds;
use super::pace::Throttle;
use super::snapshot_worker::Shared;
use crate::limits;
use crate::replica::Input;

const BUSY: &str = "too many snapshots are being fetched from this node";

/// Answers snapshot fetches from peers and clients.
#[derive(Default)]
pub struct SnapshotServer {
    /// The number of open connections in each [`Role`].
    connections: [usize; 4],
    pub(super) holds: LogHolds,
    /// Snapshots that end before this index are not sent any further, because their space is needed (C-41b).
    oldest_sent: Index,
    /// The rate limit shared by all peer connections.
    throttle: Throttle,
    /// The rate limit shared by all client connections. It is separate, so that a backup does not slow down a follower.
    backup_throttle: Throttle,
    rechecks: Rechecks,
    backups: Backups,
    downloads: Vec<OpenDownload>,
}

/// The backup of an etcd client. Its socket stays with an io thread, which asks for one part at a time.
struct OpenDownload {
    handle: DownloadHandle,
    connection: Connection,
    download: Download,
}

/// The state of one connection that fetches a snapshot. Return it to [`SnapshotServer::close`].
#[derive(Debug)]
#[must_use]
pub struct Connection {
    /// The fetching node, or `None` for a client.
    peer: Option<NodeId>,
    /// The snapshot that was asked for last.
    file: Option<Arc<SnapshotSender>>,
    /// `None` if the connection was refused. It then closes once its output is sent.
    role: Option<Role>,
    /// The connection closes if no further request is handled before this time.
    deadline: Time,
    /// When progress was last reported to the replica.
    reported_at: Time,
}

/// The use of a connection. Each has its own limit, so that backups keep out neither a follower nor an archiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Peer,
    /// A client that has asked for neither a snapshot nor entries.
    Holder,
    Backup,
    Archiver,
}

impl SnapshotServer {
    /// Registers a connection from an admitted node, or from a client if `peer` is `None`. Beyond the connection limit, writes a refusal.
    pub fn open(&mut self, now: Time, peer: Option<NodeId>, output: &mut Vec<u8>) -> Connection {
        self.open_as(now, peer.map_or(Role::Holder, |_| Role::Peer), peer, output)
    }

    fn open_as(&mut self, now: Time, role: Role, peer: Option<NodeId>, output: &mut Vec<u8>) -> Connection {
        let deadline = now + Span::millis(limits::SNAPSHOT_IDLE_MS);
        let mut connection = Connection { peer, role: None, file: None, deadline, reported_at: Time(0) };
        self.admit(now, &mut connection, role, output);
        connection
    }

    /// Gives the connection this role, or else writes a refusal. Returns whether it has the role.
    fn admit(&mut self, now: Time, connection: &mut Connection, role: Role, output: &mut Vec<u8>) -> bool {
        self.close_idle_downloads(now);
        self.release(connection);
        let max = match role {
            Role::Peer => limits::SNAPSHOTS_SERVED_MAX,
            Role::Holder => limits::LOG_HOLDERS_SERVED_MAX,
            Role::Backup => limits::BACKUPS_SERVED_MAX,
            Role::Archiver => limits::ARCHIVERS_SERVED_MAX,
        };
        if self.connections[role as usize] < max {
            self.connections[role as usize] += 1;
            connection.role = Some(role);
        } else {
            let why = if role == Role::Archiver { "too many archivers are reading from this node" } else { BUSY };
            refuse(output, GoneReason::Busy, why);
        }
        connection.role.is_some()
    }

    fn release(&mut self, connection: &mut Connection) {
        if let Some(role) = connection.role.take() {
            self.connections[role as usize] -= 1;
        }
    }

    pub fn close(&mut self, mut connection: Connection) {
        self.release(&mut connection);
    }

    /// Ends the transfers of snapshots that end before `index`, so that their files are closed.
    pub(super) fn stop_sending_before(&mut self, index: Index) {
        self.oldest_sent = index;
        self.backups.close_before(index);
    }

    fn is_given_up(&self, file: Option<&SnapshotSender>) -> bool {
        file.is_some_and(|file| file.summary().position.id.index < self.oldest_sent)
    }

    /// The earliest time at which the connection's next frame may be answered, which may be in the past. `is_flushed` means that all the
    /// connection's output has been sent. An error is the reason to close the connection.
    pub fn next(&self, now: Time, connection: &Connection, is_flushed: bool) -> Result<Time, &'static str> {
        match connection.role {
            _ if now >= connection.deadline => Err("the connection was idle for too long"),
            _ if self.is_given_up(connection.file.as_deref()) => Err("the disk space of its snapshot is needed"),
            _ if !is_flushed => Ok(connection.deadline),
            None => Err("it was refused"),
            Some(Role::Peer) => Ok(self.throttle.due().min(connection.deadline)),
            Some(Role::Backup) => Ok(self.backup_throttle.due().min(connection.deadline)),
            // The log comes at the rate of the writes, and an archiver that is held below it would never catch up.
            Some(Role::Holder | Role::Archiver) => Ok(now),
        }
    }

    /// Answers one frame. An error is the reason to close the connection.
    pub fn answer(
        &mut self,
        now: Time,
        connection: &mut Connection,
        frame: &Frame<'_>,
        shared: &mut Shared,
        output: &mut Vec<u8>,
    ) -> Result<(), String> {
        let mut fetch = match Transfer::decode(frame) {
            Ok(Transfer::Fetch(fetch)) => fetch,
            Ok(other) => return Err(format!("it sent {}", other.kind())),
            Err(error) => return Err(error.to_string()),
        };
        if connection.peer.is_none() && !self.admit(now, connection, Role::Backup, output) {
            return Ok(());
        }
        connection.deadline = now + Span::millis(limits::SNAPSHOT_IDLE_MS);
        match connection.peer {
            Some(peer) if fetch.offset == 0 && fetch.bytes_max > 0 => {
                self.rechecks.begun(&shared.snapshots, peer, fetch.last.index);
            }
            Some(_) => {}
            None => connection.find_backup(&mut fetch, &shared.snapshots, &self.backups),
        }
        let Some(bytes) = connection.answer(&fetch, shared, output) else {
            self.release(connection);
            return Ok(());
        };
        shared.recorder.add(Counter::SnapshotBytesSent, bytes);
        match (connection.peer, &connection.file) {
            (Some(peer), _) => {
                self.throttle.spend(now, bytes, &mut shared.pace);
                if bytes > 0 && now >= connection.reported_at + Span::millis(limits::SNAPSHOT_PROGRESS_MS) {
                    connection.reported_at = now;
                    shared.inputs.push(Input::SnapshotServed { to: peer, last: fetch.last.index });
                }
            }
            // A client's progress is not reported, because a backup does not delay log compaction.
            (None, file) => {
                self.backup_throttle.spend(now, bytes, &mut shared.pace);
                file.iter().for_each(|file| self.backups.note(now, file));
                let is_last =
                    bytes > 0 && file.as_ref().is_some_and(|file| fetch.offset + bytes == file.summary().bytes);
                shared.recorder.add(Counter::BackupsSent, is_last.into());
            }
        }
        Ok(())
    }

    /// Answers a client's request for log entries with the page that `read` returns.
    pub fn answer_log(
        &mut self,
        now: Time,
        connection: &mut Connection,
        fetch: &LogFetch<'_>,
        read: impl FnOnce() -> Result<LogPage, WalError>,
        output: &mut Vec<u8>,
    ) {
        assert!(connection.peer.is_none(), "members get their entries from Raft");
        connection.deadline = now + Span::millis(limits::SNAPSHOT_IDLE_MS);
        if fetch.bytes_max > 0 && !self.admit(now, connection, Role::Archiver, output) {
            return;
        }
        match read() {
            Ok(page) => {
                self.holds.renew(now, fetch, &page);
                page.encode(output);
            }
            Err(error) => {
                self.release(connection);
                refuse(output, GoneReason::Unreadable, &error.to_string());
            }
        }
    }

    /// The earliest time for the next [`SnapshotServer::read_backup`].
    pub fn backup_due(&self) -> Time {
        self.backup_throttle.due()
    }

    /// Reads a part of an etcd client's backup.
    pub fn read_backup(
        &mut self,
        now: Time,
        wanted: WantedPart,
        log: &LogReader,
        shared: &mut Shared,
    ) -> Result<BackupPart, String> {
        let mut open = match wanted {
            WantedPart::Snapshot => self.open_download(now, Download::of_snapshot(shared)?)?,
            WantedPart::SnapshotAndLog(cluster) => {
                self.open_download(now, Download::with_log(cluster, log, shared)?)?
            }
            WantedPart::Next(DownloadHandle(handle)) => {
                let position = self.downloads.iter().position(|open| Arc::ptr_eq(&open.handle.0, &handle));
                self.downloads.swap_remove(
                    position
                        .ok_or("the download was idle for too long, or the disk space of its snapshot was needed")?,
                )
            }
        };
        let part = open.download.read(log, shared).map(|part| BackupPart { handle: open.handle.clone(), ..part });
        let bytes = part.as_ref().map_or(0, |part| part.bytes.len() as u64);
        shared.recorder.add(Counter::SnapshotBytesSent, bytes);
        self.backup_throttle.spend(now, bytes, &mut shared.pace);
        if part.as_ref().is_ok_and(|part| part.remaining_bytes > 0) {
            open.connection.deadline = now + Span::millis(limits::SNAPSHOT_IDLE_MS);
            self.downloads.push(open);
        } else {
            // The file of a node that is cut off may be outdated, so it must not silence the alert for missing backups.
            let is_backup = part.is_ok() && !open.download.has_log();
            shared.recorder.add(Counter::BackupsSent, is_backup.into());
            self.close(open.connection);
        }
        part
    }

    fn open_download(&mut self, now: Time, download: Download) -> Result<OpenDownload, String> {
        let connection = self.open_as(now, Role::Backup, None, &mut Vec::new());
        connection.role.ok_or(BUSY)?;
        Ok(OpenDownload { handle: DownloadHandle::default(), connection, download })
    }

    /// Continues verifying a file that a peer has fetched repeatedly, and closes idle downloads and backup files. Returns when to call this again.
    pub(super) fn step(&mut self, now: Time, shared: &mut Shared) -> Time {
        self.close_idle_downloads(now);
        let next = self
            .downloads
            .iter()
            .map(|download| download.connection.deadline)
            .fold(self.backups.expire(now), Time::min);
        if !self.rechecks.is_checking() {
            return next;
        }
        if now >= self.throttle.due() {
            let (bytes, end) = self.rechecks.step();
            self.throttle.spend(now, bytes, &mut shared.pace);
            match end {
                Some(Checked { member, last, result: Ok(()) }) => {
                    base::mark!("node: doubted snapshot is good");
                    warn!(
                        "node {member} began to fetch the snapshot at index {last} {} times; the file on this node is intact: \
                         is that node's disk full, or failing?",
                        storage::limits::SNAPSHOT_FETCH_STARTS_MAX
                    );
                }
                Some(Checked { last, result: Err(error), .. }) => {
                    base::mark!("node: served snapshot found damaged");
                    shared.damaged(last, error.to_string());
                }
                None => {}
            }
        }
        next.min(self.throttle.due())
    }

    fn close_idle_downloads(&mut self, now: Time) {
        let is_idle = |open: &OpenDownload| open.connection.deadline <= now || Arc::strong_count(&open.handle.0) == 1;
        while let Some(position) =
            self.downloads.iter().position(|open| is_idle(open) || self.is_given_up(open.download.file()))
        {
            let idle = self.downloads.swap_remove(position);
            self.close(idle.connection);
        }
    }
}

impl Connection {
    /// Resolves a client's request: index 0 means the newest snapshot, and any other index a snapshot that the client has started to fetch.
    fn find_backup(&mut self, fetch: &mut Fetch, snapshots: &Snapshots, backups: &Backups) {
        if fetch.last.index == Index(0) {
            fetch.last.index = snapshots.newest().map_or(Index(0), |newest| newest.position.id.index);
        }
        self.file = self.file.take().filter(|file| file.summary().position.id.index == fetch.last.index);
        self.file = self.file.take().or_else(|| backups.find(fetch.last.index));
    }

    /// Writes the requested chunk or a refusal to `output`. Returns the size of the chunk.
    fn answer(&mut self, fetch: &Fetch, shared: &mut Shared, output: &mut Vec<u8>) -> Option<u64> {
        match self.read(fetch, shared) {
            Ok((Summary { position, bytes: total, hash, .. }, bytes)) => {
                let (index, offset) = (position.id.index, fetch.offset);
                Transfer::Chunk(Chunk { index, offset, total, hash, bytes: &bytes }).encode(output);
                Some(bytes.len() as u64)
            }
            Err((reason, why)) => {
                refuse(output, reason, &why);
                None
            }
        }
    }

    /// Reads the requested chunk, and reports a file that cannot be read as damaged.
    fn read(&mut self, fetch: &Fetch, shared: &mut Shared) -> Result<(Summary, Vec<u8>), (GoneReason, String)> {
        let snapshots = &shared.snapshots;
        if !self.file.as_ref().is_some_and(|file| self.is_wanted(fetch, &file.summary())) {
            let opened = SnapshotSender::open(snapshots, fetch.last.index);
            self.file = opened.ok().filter(|file| self.is_wanted(fetch, &file.summary())).map(Arc::new);
        }
        let Some(file) = &self.file else {
            let newest = snapshots.newest().map_or(0, |newest| newest.position.id.index.0);
            return Err((GoneReason::NotHere, format!("the newest snapshot here ends at index {newest}")));
        };
        let summary = file.summary();
        if fetch.offset > summary.bytes {
            return Err((GoneReason::BeyondEnd, format!("the file has {} bytes", summary.bytes)));
        }
        let bytes_max = (fetch.bytes_max as usize).min(limits::SNAPSHOT_CHUNK_BYTES_MAX);
        let bytes = file.read_at(fetch.offset, bytes_max).map_err(|error| {
            shared.damaged(fetch.last.index, error.to_string());
            (GoneReason::Unreadable, error.to_string())
        })?;
        Ok((summary, bytes))
    }

    /// Whether `summary` describes the requested snapshot. Clients may omit the term and the chain.
    fn is_wanted(&self, fetch: &Fetch, summary: &Summary) -> bool {
        let (id, chain) = (summary.position.id, summary.position.chain);
        let any = self.peer.is_none();
        id.index == fetch.last.index
            && (id.term == fetch.last.term || any && fetch.last.term == Term(0))
            && (chain == fetch.chain || any && fetch.chain == Chain(0))
    }
}

fn refuse(output: &mut Vec<u8>, reason: GoneReason, text: &str) {
    Transfer::Gone(Gone { reason, text }).encode(output);
}
