//! A snapshot of one cluster as the beginning of another (C-42): verified, then written anew for the new cluster.
//!
//! The new file differs from its source in the header alone: other members, and the [`provisional`] id and position of the new cluster.
//! Keys, their revisions, users, sessions and log time are carried over.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use protocol::configuration::Configuration;
use protocol::format::{Format, Member};
use protocol::{Chain, ClusterId, EntryId, Incarnation, Index, Position, Term};

use crate::disk::Disk;
use crate::kv::provisional;
use crate::kv::snapshot::{fold, Damaged, Header, Piece, Reason};
use crate::limits;

use super::reading::Reading;
use super::whole::Whole;
use super::{SnapshotError, Summary, Taker, PREFIX};

/// A snapshot file of any cluster. All of it was read and checked.
#[derive(Debug)]
pub struct Backup {
    disk: Disk,
    path: PathBuf,
    header: Header,
    summary: Summary,
}

/// Where a restored cluster begins. Nodes that are restored from the same file for the same members have the same one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Beginning {
    /// The new cluster. In place of each member's incarnation, which is not known yet, stands the mark of the source.
    pub format: Format,
    /// The log goes on behind it.
    pub position: Position,
    /// The members, if they are others than those of the Format.
    pub configuration: Option<Arc<Configuration>>,
}

impl Backup {
    /// Reads and checks all of a file.
    pub fn open(disk: &Disk, path: &Path) -> Result<Backup, SnapshotError> {
        let mut reading = Reading::open(disk, path.to_owned())?;
        let header = reading.header()?;
        let EntryId { term, index } = header.position.id;
        if term == Term(0) || !(1..u64::MAX / 2).contains(&index.0) {
            let damaged = Damaged { offset: 0, reason: Reason::Field("position") };
            return Err(SnapshotError::damaged(path, damaged));
        }
        loop {
            if let Piece::End(footer) = reading.next()? {
                let summary = Summary::new(&header, &footer);
                return Ok(Backup { disk: disk.clone(), path: path.to_owned(), header, summary });
            }
        }
    }

    /// The file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// What the file says of itself.
    pub fn summary(&self) -> Summary {
        self.summary
    }

    /// Where the state stands in the log of `cluster`; none if it is another cluster's.
    pub fn position_in(&self, cluster: ClusterId) -> Option<Position> {
        position_in(cluster, &self.header.format, self.header.position)
    }

    /// The members at its position, if they have changed since the cluster was formed.
    pub fn configuration(&self) -> Option<Arc<Configuration>> {
        self.header.configuration.clone()
    }

    /// The beginning of a new cluster of `members` with this state.
    pub fn beginning(&self, members: &[Member]) -> Beginning {
        let mark = Incarnation(self.summary.hash.max(1));
        let mut members: Vec<Member> =
            members.iter().map(|member| Member { incarnation: mark, ..member.clone() }).collect();
        members.sort();
        let cluster = cluster_of(&members);
        let Position { id, chain, log_time } = self.header.position;
        let index = Index(id.index.0 + limits::RESTORE_REVISIONS_SKIPPED);
        let chain = Chain(fold(Chain::origin(cluster).0, &chain.0.to_le_bytes()));
        let position = Position { id: EntryId { index, ..id }, chain, log_time };
        Beginning { format: Format { cluster, members }, position, configuration: None }
    }

    /// Writes the snapshot with which a node of the new cluster begins into its directory. The file is durable when this
    /// returns, its name once the directory is synced.
    pub fn write(&self, beginning: &Beginning, taker: Taker, boot: u64, dir: &Path) -> Result<Summary, SnapshotError> {
        let Beginning { format, position, configuration } = beginning.clone();
        let path = dir.join(format!("{PREFIX}{:016x}", position.id.index.0));
        let (node, incarnation, has_ends) = (taker.node, taker.incarnation, self.header.has_ends);
        let header = Header {
            node,
            incarnation,
            boot,
            position,
            format,
            configuration,
            has_ends,
            users: self.header.users.clone(),
        };
        let mut reading = Reading::open(&self.disk, self.path.clone())?;
        let mut whole = Whole::create(&self.disk, &path, &header)?;
        loop {
            match reading.next()? {
                Piece::Part | Piece::Header(_) => {}
                Piece::Items(items) => whole.items(items)?,
                Piece::Sessions(sessions) => whole.sessions(sessions.iter())?,
                Piece::End(footer) if footer.hash != self.summary.hash => {
                    return Err(SnapshotError::NotAsOffered { what: "hash" });
                }
                Piece::End(_) => return whole.finish(),
            }
        }
    }
}

/// Whether a snapshot with this Format is the beginning of a restored cluster, not one that a member has taken: the cluster's
/// id follows from the members and from the mark that each of them bears.
pub fn is_beginning(format: &Format) -> bool {
    let mark = format.members.first().map(|member| member.incarnation);
    format.members.iter().all(|member| Some(member.incarnation) == mark)
        && format.cluster == cluster_of(&format.members)
}

/// Where the state of a snapshot with this Format and position stands in the log of `cluster`; none if it is another cluster's.
pub(super) fn position_in(cluster: ClusterId, format: &Format, position: Position) -> Option<Position> {
    let is_own = format.cluster == cluster || is_beginning(format) && provisional::becomes(format.cluster, cluster);
    is_own.then(|| provisional::position((format.cluster, position), cluster))
}

fn cluster_of(members: &[Member]) -> ClusterId {
    let mut bytes = b"raftkv restored".to_vec();
    Format { cluster: ClusterId(0), members: members.to_vec() }.encode(&mut bytes);
    ClusterId(fold(0, &bytes).max(1))
}
