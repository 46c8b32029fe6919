//! Reports the files that a takeover has kept of etcd, until they are deleted.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use health::{Finding, Kind};

use crate::takeover;

/// The directory in which a takeover has left etcd's files.
pub struct EtcdCopy {
    path: PathBuf,
    /// Spares most nodes a system call for each status.
    may_exist: AtomicBool,
}

impl EtcdCopy {
    /// `data` is the `--data-dir` of a node under etcd's flags.
    pub fn new(data: Option<&Path>) -> EtcdCopy {
        let path = data.map(takeover::copy_in);
        EtcdCopy { may_exist: path.is_some().into(), path: path.unwrap_or_default() }
    }

    /// Call this only once the node has a leader. Before that, the copy may be incomplete.
    pub fn finding(&self) -> Option<Finding> {
        let exists = self.may_exist.load(Ordering::Relaxed) && self.path.exists();
        self.may_exist.store(exists, Ordering::Relaxed);
        exists.then(|| Finding::new(Kind::EtcdCopy, format!("etcd's old files are in {}", self.path.display())))
    }
}
