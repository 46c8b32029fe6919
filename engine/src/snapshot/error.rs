//! Why a snapshot cannot be taken, received or loaded.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use protocol::ClusterId;

use crate::disk::Failed;
use crate::exit;
use crate::kv::snapshot::{Damaged, Reason};

/// Why a snapshot cannot be taken, received or loaded. None of them harms the state machine or the log.
#[derive(Debug)]
pub enum SnapshotError {
    /// A file operation failed. A failed sync is not retried: the file is given up (C-6).
    Disk(Failed),
    /// The bytes are not, or no longer, what was written.
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong, and where.
        damaged: Damaged,
    },
    /// It is a snapshot of another cluster.
    Foreign {
        /// The file.
        path: PathBuf,
        /// Whose it is.
        cluster: ClusterId,
        /// Whose it should be.
        expected: ClusterId,
    },
    /// What was received is not what was offered.
    NotAsOffered {
        /// What differs.
        what: &'static str,
    },
    /// There is no such snapshot, or it was replaced by newer ones.
    Missing,
}

impl SnapshotError {
    /// The process's exit code, where this keeps a server from starting.
    pub fn exit_code(&self) -> i32 {
        match self {
            SnapshotError::Disk(_) => exit::IO,
            SnapshotError::Damaged { .. } | SnapshotError::Foreign { .. } => exit::REFUSED,
            SnapshotError::NotAsOffered { .. } | SnapshotError::Missing => exit::IMPOSSIBLE,
        }
    }

    /// What a person can do who has named the file.
    pub fn hint(&self) -> &'static str {
        let SnapshotError::Damaged { damaged, .. } = self else { return "see the system's message above" };
        match damaged.reason {
            Reason::Version(_) => "a newer raftkv has written it: use that version, or a later one",
            Reason::Compressed("gzip") => {
                "decompress it first: `gunzip FILE`, or `gunzip -c FILE | raftkv snapshot restore -`"
            }
            Reason::Compressed(_) => "decompress it first",
            Reason::NotASnapshot => {
                "`raftkv snapshot save` writes such files, and `raftkv import` reads what `export` wrote"
            }
            Reason::Truncated => "copy it again, if it was copied; an older one, or another node's, may be good",
            _ => "an older one, or another node's, may be good",
        }
    }

    /// There was no room for it.
    pub fn is_no_space(&self) -> bool {
        matches!(self, SnapshotError::Disk(failed) if failed.is_full())
    }

    /// The file is not what it was, or the disk cannot read it: another snapshot may do. A file in a newer version of the
    /// format is none of this.
    pub(super) fn is_rot(&self) -> bool {
        match self {
            SnapshotError::Damaged { damaged, .. } => !matches!(damaged.reason, Reason::Version(_)),
            SnapshotError::Disk(failed) => failed.operation == READ && !failed.is_full(),
            _ => false,
        }
    }

    /// To be used as `.map_err(SnapshotError::io("sync", path))`.
    pub(super) fn io<'a>(operation: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> SnapshotError + 'a {
        move |source| SnapshotError::Disk(Failed::to(operation, path)(source))
    }

    pub(super) fn damaged(path: &Path, damaged: Damaged) -> SnapshotError {
        SnapshotError::Damaged { path: path.to_owned(), damaged }
    }
}

/// The operation that fails where a disk has rotten sectors.
pub(super) const READ: &str = "read";

impl fmt::Display for SnapshotError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SnapshotError::Disk(failed) => failed.fmt(f),
            SnapshotError::Damaged { path, damaged } => {
                write!(f, "{} is not a good snapshot: {damaged}", path.display())
            }
            SnapshotError::Foreign { path, cluster, expected } => write!(
                f,
                "{} is a snapshot of cluster {:016x}, not of {:016x}: it does not belong here",
                path.display(),
                cluster.0,
                expected.0
            ),
            SnapshotError::NotAsOffered { what } => {
                write!(f, "the received snapshot has another {what} than was offered")
            }
            SnapshotError::Missing => write!(f, "there is no such snapshot anymore"),
        }
    }
}

impl From<Failed> for SnapshotError {
    fn from(failed: Failed) -> Self {
        SnapshotError::Disk(failed)
    }
}

impl std::error::Error for SnapshotError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            SnapshotError::Disk(failed) => Some(failed),
            SnapshotError::Damaged { damaged, .. } => Some(damaged),
            _ => None,
        }
    }
}
