//! Restores a backup into a new cluster (C-42): the snapshot is verified, then rewritten for the new cluster.
//!
//! The new file differs from its source only in the header, which has the new members and the new cluster's [`provisional`] id and position.
//! Keys, their revisions, users, sessions and log time are carried over. A history begins anew, because the backup may lack changes that watchers
//! have seen (C-80).

use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::disk::Disk;
use kv::snapshot::{Damaged, Header, Piece, Reason, fold};
use kv::{Restored, Store, provisional};
use protocol::configuration::Configuration;
use protocol::format::{ClusterIdentity, Member};
use protocol::member_list::BackupMark;
use protocol::pair::WITNESS_LEVEL;
use protocol::{Chain, ClusterId, Entry, EntryId, Incarnation, Index, Position};

use super::backup_file::{self, Part, Verified};
use super::blocking_writer::BlockingWriter;
use super::loader::PartialState;
use super::reader::SnapshotReader;
use super::{LogTail, PREFIX, Past, SnapshotError, Summary, Taker, offline};
use crate::limits;

/// A fully verified snapshot file of any cluster.
#[derive(Debug)]
pub struct Backup {
    pub(super) disk: Disk,
    path: PathBuf,
    pub(super) header: Header,
    pub(super) past: Past,
    summary: Summary,
    log: Option<LogTail>,
}

/// How far the revisions of a restored cluster begin above those of its backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Jump {
    /// So far that neither the backup's cluster nor an earlier restore can have reached them.
    Growing,
    /// By this many revisions.
    Fixed(u64),
}

/// The starting point of a restored cluster. It is identical on all nodes that are restored from the same file with the same members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestorePoint {
    /// The identity of the new cluster. The members' disk ids are not known yet, so they have the [`BackupMark`].
    pub identity: ClusterIdentity,
    /// The position after which the new log begins.
    pub position: Position,
    /// The configuration, if it differs from the members in the cluster identity.
    pub configuration: Option<Arc<Configuration>>,
}

impl RestorePoint {
    /// The starting point of a new cluster of `members` that begins with the state at position `source`. Only nodes with
    /// the same `hash` form a cluster.
    pub fn after(source: Position, members: &[Member], hash: u64, jump: Jump) -> RestorePoint {
        let mut members = BackupMark::apply(Some(BackupMark::new(hash)), members);
        members.sort();
        let (cluster, skipped) = match jump {
            Jump::Growing => (cluster_of(&members), limits::RESTORE_REVISIONS_SKIPPED),
            // The history begins at a revision that the backup lacks, because a watch from its first revision would
            // otherwise miss the changes of that revision.
            Jump::Fixed(jump) => (provisional::with_fixed_jump(cluster_of(&members)), jump.max(1)),
        };
        let Position { id, chain, log_time } = source;
        let index = Index(id.index.0.saturating_add(skipped));
        let chain = Chain(fold(Chain::origin(cluster).0, &chain.0.to_le_bytes()));
        let position = Position { id: EntryId { index, ..id }, chain, log_time };
        RestorePoint { identity: ClusterIdentity { cluster, members }, position, configuration: None }
    }

    /// The feature level that a new cluster needs for a state of this level. It has no witness, and that level changes
    /// nothing in the state.
    pub fn level(of_state: u32) -> u32 {
        if of_state == WITNESS_LEVEL { WITNESS_LEVEL - 1 } else { of_state }
    }

    /// Like [`Backup::write`] for a new cluster, but from a state in memory, so that the disk needs space for only one
    /// copy. The file is read back.
    pub fn write(
        &self,
        disk: &Disk,
        (source, store): (&Header, &Store),
        taker: Taker,
        boot: u64,
        dir: &Path,
    ) -> Result<Summary, SnapshotError> {
        let (header, path) = (self.header(source, taker, boot), self.path_in(dir));
        offline::finish_with_keys(BlockingWriter::create(disk, &path, &header)?, store)?;
        Ok(Backup::open(disk, &path)?.summary)
    }

    /// The header of a node's initial snapshot, whose state comes from a snapshot with the header `source`.
    pub(super) fn header(&self, source: &Header, Taker { node, incarnation }: Taker, boot: u64) -> Header {
        let RestorePoint { identity, position, configuration } = self.clone();
        let mut features = source.features;
        if position.id.index != source.position.id.index {
            features.history = features.history.map(|bounds| bounds.restarted_at(position.id.index, position.log_time));
            features.level = RestorePoint::level(features.level);
        }
        Header { node, incarnation, boot, position, identity, configuration, features, users: source.users.clone() }
    }

    pub(super) fn path_in(&self, dir: &Path) -> PathBuf {
        dir.join(format!("{PREFIX}{:016x}", self.position.id.index.0))
    }
}

impl Backup {
    /// Reads and verifies a whole file.
    pub fn open(disk: &Disk, path: &Path) -> Result<Backup, SnapshotError> {
        let Verified { header, footer, stamps, log } = backup_file::read_file(disk, path, &mut |_| Ok(()))?;
        let EntryId { term, index } = log.map_or(header.position, |log| log.last).id;
        if !(1..=crate::limits::TERM_MAX).contains(&term.0) || !(1..u64::MAX / 2).contains(&index.0) {
            let damaged = Damaged { offset: 0, reason: Reason::Field("position") };
            return Err(SnapshotError::damaged(path, damaged));
        }
        let summary = Summary::new(&header, &footer);
        let past = Past::of(&header, stamps);
        Ok(Backup { disk: disk.clone(), path: path.to_owned(), header, past, summary, log })
    }

    /// The revisions at which the snapshot can be read.
    pub fn past(&self) -> &Past {
        &self.past
    }

    /// The entries after the snapshot, if the backup is from a node without a majority.
    pub fn log(&self) -> Option<LogTail> {
        self.log
    }

    /// Executes the entries of [`Backup::log`] with `apply`, and writes the resulting state to `path` as a plain
    /// backup. Every node converts the same file to the same bytes.
    pub fn apply_log(
        &self,
        path: &Path,
        apply: fn(&mut Store, &[Entry]) -> Result<(), String>,
    ) -> Result<Backup, SnapshotError> {
        let (header, store) = self.load(apply, &mut |_| {})?;
        offline::write(&self.disk, path, &header, &store)?;
        Backup::open(&self.disk, path)
    }

    /// Like [`Backup::apply_log`], but fills the empty file at `path`. Errors of writing call that file `name`.
    pub fn apply_log_into(
        &self,
        path: &Path,
        name: &Path,
        apply: fn(&mut Store, &[Entry]) -> Result<(), String>,
    ) -> Result<Backup, SnapshotError> {
        let (header, store) = self.load(apply, &mut |_| {})?;
        offline::write_into(&self.disk, path, name, &header, &store)?;
        Backup::open(&self.disk, path)
    }

    /// Loads the state, and executes the entries of [`Backup::log`] with `apply`. `on_keys` gets the number of keys
    /// in each block that is loaded.
    pub fn load(
        &self,
        apply: fn(&mut Store, &[Entry]) -> Result<(), String>,
        on_keys: &mut dyn FnMut(usize),
    ) -> Result<(Header, Store), SnapshotError> {
        let damaged = |reason| SnapshotError::damaged(&self.path, Damaged { offset: self.summary.bytes, reason });
        let finish = |state: &mut PartialState| std::mem::take(state).finish().map_err(damaged);
        let mut state = PartialState::default();
        let mut store = None;
        let verified = backup_file::read_file(&self.disk, &self.path, &mut |part| {
            match part {
                Part::Snapshot(piece) => {
                    if let Piece::Items(items) = &piece {
                        on_keys(items.clone().count());
                    }
                    state.add(piece, u64::MAX);
                }
                Part::LogStart(position) => store = Some(Store::restore(Restored { position, ..finish(&mut state)? })),
                Part::Entry(entry) => apply(store.as_mut().expect("the log has started"), &[entry])
                    .map_err(|_| damaged(Reason::Field("log entry")))?,
            }
            Ok(())
        })?;
        let store = store.map_or_else(|| finish(&mut state).map(Store::restore), Ok)?;
        let mut header = Header { features: store.features(), users: store.users().clone(), ..verified.header };
        if let Some(log) = verified.log {
            header.identity.cluster = log.cluster;
            header.position = log.last;
        }
        Ok((header, store))
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The metadata from the file's header and footer.
    pub fn summary(&self) -> Summary {
        self.summary
    }

    /// The snapshot's position in the log of `cluster`, or `None` if the snapshot belongs to another cluster.
    pub fn position_in(&self, cluster: ClusterId) -> Option<Position> {
        position_in(cluster, &self.header.identity, self.header.position)
    }

    /// The configuration at the snapshot's position, if the members have changed since the cluster was formed.
    pub fn configuration(&self) -> Option<Arc<Configuration>> {
        self.header.configuration.clone()
    }

    /// The feature level that the state needs.
    pub fn level(&self) -> u32 {
        self.header.features.level
    }

    /// The starting point of a new cluster of `members` that has this snapshot's state.
    pub fn restore_point(&self, members: &[Member], jump: Jump) -> RestorePoint {
        let hash = match jump {
            // No node has taken this file: it was replayed from an archive. Its bytes may depend on the base, but the
            // chain hash covers everything that has made its state (C-193).
            Jump::Growing if self.header.incarnation == Incarnation(0) => {
                fold(self.header.cluster().0, &self.header.position.chain.0.to_le_bytes())
            }
            Jump::Growing => self.summary.hash,
            // Nodes that differ in the jump must not form a cluster.
            Jump::Fixed(jump) => fold(self.summary.hash, &jump.to_le_bytes()),
        };
        RestorePoint::after(self.header.position, members, hash, jump)
    }

    /// Writes the initial snapshot of a node of the new cluster into `dir`. The contents are durable when this returns, but the caller must
    /// sync the directory.
    pub fn write(
        &self,
        restore_point: &RestorePoint,
        taker: Taker,
        boot: u64,
        dir: &Path,
    ) -> Result<Summary, SnapshotError> {
        assert!(self.log.is_none(), "the log is applied first");
        let header = restore_point.header(&self.header, taker, boot);
        let is_new_cluster = header.position.id.index != self.header.position.id.index;
        let path = restore_point.path_in(dir);
        let mut reader = SnapshotReader::open_start(&self.disk, self.path.clone(), self.summary.bytes)?;
        let mut blocking_writer = BlockingWriter::create(&self.disk, &path, &header)?;
        loop {
            match reader.next()? {
                Piece::Part | Piece::Header(_) => {}
                Piece::Stamps(_) | Piece::Changes(_) if is_new_cluster => {}
                Piece::Stamps(records) => blocking_writer.stamps(records.into_iter())?,
                Piece::Changes(changes) => blocking_writer.changes(changes)?,
                Piece::Items(items) => blocking_writer.items(items)?,
                Piece::Sessions(sessions) => blocking_writer.sessions(sessions)?,
                Piece::End(footer) if footer.hash != self.summary.hash => {
                    return Err(SnapshotError::NotAsOffered { what: "hash" });
                }
                Piece::End(_) => return blocking_writer.finish(),
            }
        }
    }
}

/// Whether a snapshot with this cluster identity was written by a restore, rather than taken by a member. In a restored identity, all
/// members have the same placeholder disk id, and the cluster id is derived from the member list.
pub fn is_restore_point(identity: &ClusterIdentity) -> bool {
    let mark = identity.members.first().map(|member| member.incarnation);
    let derived = cluster_of(&identity.members);
    identity.members.iter().all(|member| Some(member.incarnation) == mark)
        && [derived, provisional::with_fixed_jump(derived)].contains(&identity.cluster)
}

/// Maps the position of a snapshot with this cluster identity to the log of `cluster`. Returns `None` if the snapshot belongs to another cluster.
pub fn position_in(cluster: ClusterId, identity: &ClusterIdentity, position: Position) -> Option<Position> {
    let is_own =
        identity.cluster == cluster || is_restore_point(identity) && provisional::becomes(identity.cluster, cluster);
    is_own.then(|| provisional::position((identity.cluster, position), cluster))
}

fn cluster_of(members: &[Member]) -> ClusterId {
    let mut bytes = b"raftkv restored".to_vec();
    ClusterIdentity { cluster: ClusterId(0), members: members.to_vec() }.encode(&mut bytes);
    ClusterId(fold(0, &bytes).max(1))
}
