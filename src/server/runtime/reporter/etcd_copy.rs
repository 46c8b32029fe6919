//! Reports the files that a takeover has kept of etcd, until they are deleted.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use datadir::takeover;
use health::{Finding, Kind};

use crate::runtime::shared::settings::Config;

/// The directory in which a takeover has left etcd's files.
pub(super) struct EtcdCopy {
    path: PathBuf,
    /// Spares most nodes a system call for each status.
    may_exist: AtomicBool,
}

impl EtcdCopy {
    pub(super) fn new(config: &Config) -> EtcdCopy {
        let path = config.etcd.as_ref().map(|member| takeover::copy_in(&member.data_dir));
        EtcdCopy { may_exist: path.is_some().into(), path: path.unwrap_or_default() }
    }

    /// Call this only once the node has a leader. Before that, the copy may be incomplete.
    pub(super) fn finding(&self) -> Option<Finding> {
        let exists = self.may_exist.load(Ordering::Relaxed) && self.path.exists();
        self.may_exist.store(exists, Ordering::Relaxed);
        exists.then(|| Finding::new(Kind::EtcdCopy, format!("etcd's old files are in {}", self.path.display())))
    }
}
