//! The server's part in taking over from etcd: it converts at startup, retires etcd's files when the cluster forms, and
//! reports their copy until that is deleted.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use datadir::restore::etcd::NodeLimits;
use datadir::takeover::{self, Takeover};
use health::{Finding, Kind};
use log::info;

use crate::runtime::StartError;
use crate::runtime::shared::settings::Config;
use crate::{logging, system};

/// Converts etcd's data, if the node was started as etcd in a directory of etcd.
pub(in crate::runtime) fn begin(config: &Config) -> Result<Option<Takeover>, StartError> {
    let Some(member) = &config.etcd else { return Ok(None) };
    let limits = NodeLimits::new(config.budgets, config.state_bytes_max);
    let takeover = takeover::begin(member.former(&config.name), &limits, &system::random)?;
    // The keys are about to be loaded again, into the pool.
    system::trim_allocator();
    Ok(takeover)
}

/// Retires etcd's files, or ends the process, because the node must not join the cluster without that (C-212).
pub(in crate::runtime) fn finish(takeover: Takeover) {
    match takeover.finish().map_err(StartError::from) {
        Ok(copy) => info!("the move is final, and etcd's files are now in {}", copy.display()),
        Err(StartError { exit_code, text }) => {
            logging::write_stderr(format_args!("{text}"));
            logging::exit_process_immediately(exit_code)
        }
    }
}

/// The directory in which a takeover has left etcd's files.
pub(in crate::runtime) struct EtcdCopy {
    path: PathBuf,
    /// Spares most nodes a system call for each status.
    may_exist: AtomicBool,
}

impl EtcdCopy {
    pub(in crate::runtime) fn new(config: &Config) -> EtcdCopy {
        let path = config.etcd.as_ref().map(|member| takeover::copy_in(&member.data_dir));
        EtcdCopy { may_exist: path.is_some().into(), path: path.unwrap_or_default() }
    }

    /// Call this only once the node has a leader. Before that, the copy may be incomplete.
    pub(in crate::runtime) fn finding(&self) -> Option<Finding> {
        let exists = self.may_exist.load(Ordering::Relaxed) && self.path.exists();
        self.may_exist.store(exists, Ordering::Relaxed);
        exists.then(|| Finding::new(Kind::EtcdCopy, format!("etcd's old files are in {}", self.path.display())))
    }
}
