//! Recovery after the permanent loss of a majority. Finds the most up-to-date surviving data directory, lists its writes that may
//! be uncommitted, and saves its state as a snapshot file, from which `raftkv snapshot restore` creates a new cluster.
//! Only `--force-new-cluster` modifies a directory, to make space.

mod closing;
mod forks;
mod pair;
mod plan;
mod restart;
mod save;
mod sole_member;
mod stored_keys;
mod survivor;
#[cfg(test)]
mod tests;
mod uncertain;

use std::path::PathBuf;

use base::disk::Failed;
use base::exit_code;
use notation::Undated;
use protocol::{ClusterId, Index};
use storage::snapshot::SnapshotError;
use storage::wal::WalError;

pub use closing::{Closing, Epochs, WitnessBucket};
pub use plan::{Plan, plan};
pub use save::{Saved, save, save_on};
pub use sole_member::sole_member;
pub use stored_keys::{StoredKeys, stored_keys};
pub(crate) use survivor::Survivor;

/// A restore refuses a directory that has data.
const MOVE_ASIDE: &str = "Before the restore, move each old data directory aside";

/// An error from reading a data directory or writing the snapshot file.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The directory contains no node data.
    #[error("no node has its data in {0}")]
    NoNode(PathBuf),
    /// The node belongs to no cluster yet, or nothing was ever written.
    #[error("the node in {0} has never received any data")]
    Empty(PathBuf),
    /// The directory is marked as unusable, for example because the node diverged or was rolled back. The text gives
    /// the reason.
    #[error("{0}")]
    Unfit(String),
    /// A server is running in the directory.
    #[error("a server is running in {0}")]
    InUse(PathBuf),
    /// The directories belong to different clusters.
    #[error("{dir} belongs to cluster {:016x}, the others to {:016x}", .cluster.0, .expected.0)]
    OtherCluster {
        /// The directory that differs from the others.
        dir: PathBuf,
        /// The cluster of that directory.
        cluster: ClusterId,
        /// The cluster of the other directories.
        expected: ClusterId,
    },
    /// Two directories belong to the same node.
    #[error("{0} and {1} belong to the same node")]
    Twice(PathBuf, PathBuf),
    /// `--until` is out of range.
    #[error("the state can be saved only at revisions {} to {}", .possible.0, .possible.1)]
    Until {
        /// The valid range: from the oldest revision in the newest snapshot's history to the last entry.
        possible: (Index, Index),
    },
    /// `--until` is a time that stands for no revision.
    #[error("{}", .0.what)]
    Undated(Undated),
    /// The output file's name could be mistaken for one of a node's own files.
    #[error("the name {0} is reserved for a node's own files")]
    Name(PathBuf),
    /// The output is named like a directory or like standard output.
    #[error("`{0}` does not name a file")]
    NotAFile(PathBuf),
    #[error("{0} exists")]
    Exists(PathBuf),
    /// An error in the meta files or the log.
    #[error(transparent)]
    Log(WalError),
    /// An error in reading or writing a snapshot.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// An I/O error on another file.
    #[error(transparent)]
    Disk(Failed),
    /// A log entry cannot be applied.
    #[error("{0}")]
    Impossible(String),
}

impl RecoverError {
    /// Returns the machine-readable error code and the exit code.
    pub fn code(&self) -> (&'static str, u8) {
        match self {
            RecoverError::NoNode(_) => ("NO_NODE", exit_code::USAGE),
            RecoverError::Empty(_) => ("NOTHING_THERE", exit_code::PROBLEMS),
            RecoverError::Unfit(_) => ("UNFIT", exit_code::PROBLEMS),
            RecoverError::InUse(_) => ("IN_USE", exit_code::CONFLICT),
            RecoverError::OtherCluster { .. } => ("OTHER_CLUSTER", exit_code::USAGE),
            RecoverError::Twice(..) => ("TWICE", exit_code::USAGE),
            RecoverError::Until { .. } | RecoverError::Name(_) | RecoverError::NotAFile(_) => {
                ("USAGE", exit_code::USAGE)
            }
            RecoverError::Undated(undated) => (undated.name, undated.exit),
            RecoverError::Exists(_) => ("EXISTS", exit_code::CONFLICT),
            RecoverError::Log(WalError::Refused { .. }) => ("DAMAGED", exit_code::PROBLEMS),
            RecoverError::Log(error) if error.is_loss() => ("DAMAGED", exit_code::PROBLEMS),
            RecoverError::Log(WalError::Newer { .. }) => base::exit::NEWER_FORMAT,
            RecoverError::Snapshot(error) => error.code(),
            RecoverError::Impossible(_) => ("DAMAGED", exit_code::PROBLEMS),
            _ if self.is_full() => ("NO_SPACE", exit_code::LIMIT),
            _ => ("LOCAL", exit_code::OTHER),
        }
    }

    /// Returns the remedy to show to the operator.
    pub fn hint(&self) -> String {
        match self {
            RecoverError::NoNode(_) => "give the directory from the node's `data` setting".to_owned(),
            RecoverError::Empty(_) | RecoverError::Unfit(_) => "use the directories of the other nodes".to_owned(),
            RecoverError::InUse(_) => "stop the server: its data directory must not change during recovery".to_owned(),
            RecoverError::OtherCluster { .. } => "give directories of only one cluster".to_owned(),
            RecoverError::Twice(..) => "one of them is a copy: give the one that the node used last".to_owned(),
            RecoverError::Until { possible: (first, last) } => format!("--until takes {first} to {last}"),
            RecoverError::Undated(undated) => undated.hint.clone(),
            RecoverError::Exists(_) | RecoverError::Name(_) => "name another file".to_owned(),
            RecoverError::NotAFile(_) => "name a new file, such as recovered.snap".to_owned(),
            _ if self.code() == base::exit::NEWER_FORMAT => base::exit::NEWER_FORMAT_HINT.to_owned(),
            _ if self.is_full() => "free some space, or name a file on another disk".to_owned(),
            RecoverError::Disk(_)
            | RecoverError::Log(WalError::Disk(_))
            | RecoverError::Snapshot(SnapshotError::Disk(_)) => {
                "see the system's message; root can open every node's directory, but one on a read-only file system \
                 must be copied first"
                    .to_owned()
            }
            _ => "use the directories of the other nodes; if none is left, run `raftkv snapshot restore` on the \
                  newest snapshot-* file in this directory; writes after that snapshot are lost"
                .to_owned(),
        }
    }

    /// To be used as `.map_err(RecoverError::io("sync", path))`.
    fn io<'a>(operation: &'static str, path: &'a std::path::Path) -> impl FnOnce(std::io::Error) -> RecoverError + 'a {
        move |source| RecoverError::Disk(Failed::to(operation, path)(source))
    }

    fn is_full(&self) -> bool {
        match self {
            RecoverError::Snapshot(error) => error.is_no_space(),
            RecoverError::Disk(failed) => failed.is_full(),
            _ => false,
        }
    }
}

impl From<WalError> for RecoverError {
    fn from(error: WalError) -> Self {
        match error {
            WalError::Locked { dir } => RecoverError::InUse(dir),
            error => RecoverError::Log(error),
        }
    }
}
