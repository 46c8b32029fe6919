//! What is left when a majority of a cluster's nodes is lost for good: which surviving data directory knows most, what in it is
//! uncertain, and its state as a snapshot file, from which `raftkv snapshot restore` makes a new cluster. The directories stay as
//! they are.

mod plan;
mod save;
mod survivor;
#[cfg(test)]
mod tests;

use std::fmt;
use std::path::PathBuf;

use engine::disk::Failed;
use engine::snapshot::SnapshotError;
use engine::wal::WalError;
use protocol::{ClusterId, Index};

pub use plan::{plan, Plan};
pub use save::{save, Saved};

/// Why a directory cannot be used, or no file be written.
#[derive(Debug)]
pub enum RecoverError {
    /// No node has its data there.
    NoNode(PathBuf),
    /// The node belongs to no cluster yet, or nothing was ever written.
    Empty(PathBuf),
    /// The node has stopped because its state is wrong, or was removed; the text says so.
    Unfit(String),
    /// A server runs there.
    InUse(PathBuf),
    /// The directories belong to different clusters.
    OtherCluster {
        /// One of them.
        dir: PathBuf,
        /// Whose it is.
        cluster: ClusterId,
        /// Whose the others are.
        expected: ClusterId,
    },
    /// Two directories are the same node's.
    Twice(PathBuf, PathBuf),
    /// The state can end only between these.
    Until {
        /// Where the newest snapshot ends, and the last entry.
        possible: (Index, Index),
    },
    /// A node would take the file for its own.
    Name(PathBuf),
    /// The file is there already.
    Exists(PathBuf),
    /// Meta files or log.
    Log(WalError),
    /// A snapshot.
    Snapshot(SnapshotError),
    /// Another file.
    Disk(Failed),
    /// An entry that cannot be executed.
    Impossible(String),
}

impl RecoverError {
    /// For programs: a name, and the exit code.
    pub fn code(&self) -> (&'static str, u8) {
        match self {
            RecoverError::NoNode(_) => ("NO_NODE", 2),
            RecoverError::Empty(_) => ("NOTHING_THERE", 9),
            RecoverError::Unfit(_) => ("UNFIT", 9),
            RecoverError::InUse(_) => ("IN_USE", 4),
            RecoverError::OtherCluster { .. } => ("OTHER_CLUSTER", 2),
            RecoverError::Twice(..) => ("TWICE", 2),
            RecoverError::Until { .. } | RecoverError::Name(_) => ("USAGE", 2),
            RecoverError::Exists(_) => ("EXISTS", 4),
            RecoverError::Log(WalError::Refused { .. }) => ("DAMAGED", 9),
            RecoverError::Log(error) if error.is_loss() => ("DAMAGED", 9),
            RecoverError::Snapshot(SnapshotError::Damaged { .. } | SnapshotError::Foreign { .. })
            | RecoverError::Impossible(_) => ("DAMAGED", 9),
            _ if self.is_full() => ("NO_SPACE", 8),
            _ => ("LOCAL", 1),
        }
    }

    /// What to do.
    pub fn hint(&self) -> String {
        match self {
            RecoverError::NoNode(_) => "name the directory that the node's `data` setting names".to_owned(),
            RecoverError::Empty(_) | RecoverError::Unfit(_) => "use the directories of the other nodes".to_owned(),
            RecoverError::InUse(_) => "stop the server: its directory must not change meanwhile".to_owned(),
            RecoverError::OtherCluster { .. } => "name directories of one cluster at a time".to_owned(),
            RecoverError::Twice(..) => "one of them is a copy: name the one in which the node ran last".to_owned(),
            RecoverError::Until { possible: (first, last) } => format!("--until takes {first} to {last}"),
            RecoverError::Exists(_) | RecoverError::Name(_) => "name another file".to_owned(),
            _ if self.is_full() => "make room, or name a file on another disk".to_owned(),
            RecoverError::Disk(_) | RecoverError::Log(WalError::Disk(_)) => {
                "see the system's message; root can read every node's directory".to_owned()
            }
            _ => "use the directories of the other nodes; without one, `raftkv snapshot restore` takes the newest \
                  snapshot-* file in this directory, which lacks all later writes"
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

impl From<SnapshotError> for RecoverError {
    fn from(error: SnapshotError) -> Self {
        RecoverError::Snapshot(error)
    }
}

impl fmt::Display for RecoverError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RecoverError::NoNode(dir) => write!(f, "no node has its data in {}", dir.display()),
            RecoverError::Empty(dir) => write!(f, "the node in {} has never got any data", dir.display()),
            RecoverError::Unfit(why) | RecoverError::Impossible(why) => f.write_str(why),
            RecoverError::InUse(dir) => write!(f, "a server is running in {}", dir.display()),
            RecoverError::OtherCluster { dir, cluster, expected } => {
                write!(f, "{} belongs to cluster {:016x}, the others to {:016x}", dir.display(), cluster.0, expected.0)
            }
            RecoverError::Twice(one, other) => {
                write!(f, "{} and {} are the data of the same node", one.display(), other.display())
            }
            RecoverError::Until { possible: (first, last) } => {
                write!(f, "the state can end at revisions {first} to {last} only")
            }
            RecoverError::Exists(file) => write!(f, "{} exists", file.display()),
            RecoverError::Name(file) => write!(f, "{} is named like a file that a node writes", file.display()),
            RecoverError::Log(error) => error.fmt(f),
            RecoverError::Snapshot(error) => error.fmt(f),
            RecoverError::Disk(failed) => failed.fmt(f),
        }
    }
}

impl std::error::Error for RecoverError {}
