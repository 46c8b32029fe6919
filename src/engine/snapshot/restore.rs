//! Restores a backup into a new cluster (C-42): the snapshot is verified, then rewritten for the new cluster.
//!
//! The new file differs from its source only in the header, which has the new members and the new cluster's [`provisional`] id and position.
//! Keys, their revisions, users, sessions and log time are carried over. A history begins anew, because the backup may lack changes that watchers
//! have seen (C-80).

use std::path::{Path, PathBuf};
use std::sync::Arc;

use protocol::configuration::Configuration;
use protocol::format::{ClusterIdentity, Member};
use protocol::{Chain, ClusterId, EntryId, Incarnation, Index, Position, Term};

use crate::disk::Disk;
use crate::kv::provisional;
use crate::kv::snapshot::{fold, Damaged, Header, Piece, Reason};
use crate::limits;

use super::blocking_writer::BlockingWriter;
use super::reader::SnapshotReader;
use super::{SnapshotError, Summary, Taker, PREFIX};

/// A fully verified snapshot file of any cluster.
#[derive(Debug)]
pub struct Backup {
    disk: Disk,
    path: PathBuf,
    header: Header,
    summary: Summary,
}

/// The starting point of a restored cluster. It is identical on all nodes that are restored from the same file with the same members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestorePoint {
    /// The identity of the new cluster. The members' disk ids are not known yet, so the hash of the source file is used as a placeholder.
    pub identity: ClusterIdentity,
    /// The position after which the new log begins.
    pub position: Position,
    /// The configuration, if it differs from the members in the cluster identity.
    pub configuration: Option<Arc<Configuration>>,
}

impl Backup {
    /// Reads and verifies a whole file.
    pub fn open(disk: &Disk, path: &Path) -> Result<Backup, SnapshotError> {
        let mut reader = SnapshotReader::open_backup(disk, path.to_owned())?;
        let header = reader.header()?;
        let EntryId { term, index } = header.position.id;
        if term == Term(0) || !(1..u64::MAX / 2).contains(&index.0) {
            let damaged = Damaged { offset: 0, reason: Reason::Field("position") };
            return Err(SnapshotError::damaged(path, damaged));
        }
        loop {
            if let Piece::End(footer) = reader.next()? {
                let summary = Summary::new(&header, &footer);
                return Ok(Backup { disk: disk.clone(), path: path.to_owned(), header, summary });
            }
        }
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

    /// The starting point of a new cluster of `members` that has this snapshot's state.
    pub fn restore_point(&self, members: &[Member]) -> RestorePoint {
        let mark = Incarnation(self.summary.hash.max(1));
        let mut members: Vec<Member> =
            members.iter().map(|member| Member { incarnation: mark, ..member.clone() }).collect();
        members.sort();
        let cluster = cluster_of(&members);
        let Position { id, chain, log_time } = self.header.position;
        let index = Index(id.index.0 + limits::RESTORE_REVISIONS_SKIPPED);
        let chain = Chain(fold(Chain::origin(cluster).0, &chain.0.to_le_bytes()));
        let position = Position { id: EntryId { index, ..id }, chain, log_time };
        RestorePoint { identity: ClusterIdentity { cluster, members }, position, configuration: None }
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
        let RestorePoint { identity, position, configuration } = restore_point.clone();
        let path = dir.join(format!("{PREFIX}{:016x}", position.id.index.0));
        let (node, incarnation, mut features) = (taker.node, taker.incarnation, self.header.features);
        let is_new_cluster = position.id.index != self.header.position.id.index;
        if is_new_cluster {
            features.history = features.history.map(|bounds| bounds.restarted_at(position.id.index, position.log_time));
        }
        let header = Header {
            node,
            incarnation,
            boot,
            position,
            identity,
            configuration,
            features,
            users: self.header.users.clone(),
        };
        let mut reader = SnapshotReader::open_backup(&self.disk, self.path.clone())?;
        let mut blocking_writer = BlockingWriter::create(&self.disk, &path, &header)?;
        loop {
            match reader.next()? {
                Piece::Part | Piece::Header(_) => {}
                Piece::Changes(_) if is_new_cluster => {}
                Piece::Changes(changes) => blocking_writer.changes(changes)?,
                Piece::Items(items) => blocking_writer.items(items)?,
                Piece::Sessions(sessions) => blocking_writer.sessions(sessions.iter())?,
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
    identity.members.iter().all(|member| Some(member.incarnation) == mark)
        && identity.cluster == cluster_of(&identity.members)
}

/// Maps the position of a snapshot with this cluster identity to the log of `cluster`. Returns `None` if the snapshot belongs to another cluster.
pub(super) fn position_in(cluster: ClusterId, identity: &ClusterIdentity, position: Position) -> Option<Position> {
    let is_own =
        identity.cluster == cluster || is_restore_point(identity) && provisional::becomes(identity.cluster, cluster);
    is_own.then(|| provisional::position((identity.cluster, position), cluster))
}

fn cluster_of(members: &[Member]) -> ClusterId {
    let mut bytes = b"raftkv restored".to_vec();
    ClusterIdentity { cluster: ClusterId(0), members: members.to_vec() }.encode(&mut bytes);
    ClusterId(fold(0, &bytes).max(1))
}
