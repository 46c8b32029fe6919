//! The errors of a restore, with their exit codes and remedies.

use std::io;
use std::path::{Path, PathBuf};

use base::disk::Failed;
use base::exit_code;
use etcd_format::{FileError, Unusable};
use notation::Undated;
use protocol::ClusterId;
use storage::snapshot::SnapshotError;
use storage::wal::WalError;

/// An error from a restore. Any partial output has been removed, or is marked so that a server refuses to start on it.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The backup is unusable, or the snapshot cannot be written.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The meta files cannot be written.
    #[error(transparent)]
    Meta(WalError),
    /// The directory already contains this file of a node.
    #[error("the directory already contains a node's data: {0}")]
    HasData(PathBuf),
    /// The node has diverged (C-43), but the backup is from another cluster.
    #[error("cannot replace the node's state: this snapshot is from another cluster, {:016x}", .0.0)]
    OtherCluster(ClusterId),
    /// The node has diverged, but the backup is older than the node's own snapshot at this path.
    #[error("cannot replace the node's state: this snapshot is older than {0}")]
    TooOld(PathBuf),
    /// A server or another restore is using the directory.
    #[error("{0} is in use by a running server or restore")]
    InUse(PathBuf),
    /// The file is one of etcd, and cannot be restored.
    #[error(transparent)]
    Etcd(#[from] Unusable),
    /// `--bump-revision` was given for a backup of raftkv.
    #[error("--bump-revision is for snapshots of etcd, but this is a backup of raftkv")]
    NotEtcd,
    /// The node has diverged, and the backup has entries that may be uncommitted.
    #[error("cannot replace the node's state: this backup is from a node that had no majority")]
    Uncertain,
    /// The backup of an undo was given as a pipe.
    #[error("the backup is read twice, so it cannot come from a pipe")]
    Stream,
    /// The file does not have the revision or the time that was asked for.
    #[error("{}", .0.what)]
    Point(Undated),
    /// Any other I/O error.
    #[error(transparent)]
    Disk(#[from] Failed),
}

impl RestoreError {
    /// To be used as `.map_err(RestoreError::io("sync", path))`.
    pub fn io<'a>(operation: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> RestoreError + 'a {
        move |source| RestoreError::Disk(Failed::to(operation, path)(source))
    }

    /// Returns the machine-readable error code and the exit code.
    pub fn code(&self) -> (&'static str, u8) {
        match self {
            RestoreError::Snapshot(error) => error.code(),
            RestoreError::Etcd(unusable) => unusable.code(),
            RestoreError::Stream | RestoreError::NotEtcd => ("USAGE", exit_code::USAGE),
            RestoreError::Point(undated) => (undated.name, undated.exit),
            RestoreError::Uncertain => ("UNCERTAIN", exit_code::CONFLICT),
            RestoreError::HasData(_) => ("HAS_DATA", exit_code::CONFLICT),
            RestoreError::OtherCluster(_) => ("OTHER_CLUSTER", exit_code::CONFLICT),
            RestoreError::TooOld(_) => ("TOO_OLD", exit_code::CONFLICT),
            RestoreError::InUse(_) => ("IN_USE", exit_code::CONFLICT),
            RestoreError::Meta(WalError::Newer { .. }) => base::exit::NEWER_FORMAT,
            _ if self.is_full() => ("NO_SPACE", exit_code::LIMIT),
            _ => ("LOCAL", exit_code::OTHER),
        }
    }

    /// Returns the remedy to show to the operator.
    pub fn hint(&self) -> String {
        match self {
            // A saved backup is readable by its owner only.
            RestoreError::Snapshot(SnapshotError::Disk(failed))
                if failed.source.kind() == io::ErrorKind::PermissionDenied =>
            {
                "restore it as root: the node's files will belong to the owner of their directory".to_owned()
            }
            RestoreError::Snapshot(error) => error.hint().to_owned(),
            RestoreError::HasData(_) => {
                "name an empty or a new directory; to replace that node's data permanently, move its directory away"
                    .to_owned()
            }
            RestoreError::OtherCluster(_) | RestoreError::TooOld(_) | RestoreError::Uncertain => {
                "take a new snapshot from the cluster's other nodes with `raftkv snapshot save`".to_owned()
            }
            RestoreError::Etcd(unusable) => unusable.hint().to_owned(),
            RestoreError::NotEtcd => "leave it out: the revisions jump far enough by themselves".to_owned(),
            RestoreError::Stream => "save it to a file, and name that file".to_owned(),
            RestoreError::Point(undated) => undated.hint.clone(),
            RestoreError::InUse(_) => "stop the server, or name another directory".to_owned(),
            RestoreError::Meta(WalError::Newer { .. }) => base::exit::NEWER_FORMAT_HINT.to_owned(),
            _ if self.is_full() => "free some space, or name a directory on another disk".to_owned(),
            _ => "see the system's message above".to_owned(),
        }
    }

    pub fn is_full(&self) -> bool {
        match self {
            RestoreError::Snapshot(error) => error.is_no_space(),
            RestoreError::Meta(error) => error.is_no_space(),
            RestoreError::Disk(failed) => failed.is_full(),
            _ => false,
        }
    }
}

impl From<FileError> for RestoreError {
    fn from(error: FileError) -> Self {
        match error {
            FileError::Unusable(unusable) => RestoreError::Etcd(unusable),
            FileError::Disk(failed) => RestoreError::Disk(failed),
        }
    }
}

impl From<WalError> for RestoreError {
    fn from(error: WalError) -> Self {
        match error {
            WalError::Locked { dir } => RestoreError::InUse(dir),
            error => RestoreError::Meta(error),
        }
    }
}
