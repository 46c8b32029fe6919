//! Opens the data directory at startup: first the reserved space, then the node's files ([`engine::node::startup`]). Also restarts the process.

use engine::disk::{Disk, Failed};
use engine::exit;
use engine::node::startup::{self, Storage, StorageError};
use engine::replica::Stop;
use engine::space::Space;
use engine::wal;
use protocol::format::ClusterIdentity;

use super::process::Process;
use super::settings::Config;
use super::{EtcdMember, StartError};
use crate::layout;
use crate::restore;
use crate::restore::damaged::{self, FormerIdentity};
use crate::system;

/// Runs `second` on a thread of its own, or after `first` if no thread can be started.
fn in_parallel(first: &mut dyn FnMut(), second: &mut (dyn FnMut() + Send)) {
    let has_run = std::thread::scope(|scope| {
        let is_started =
            std::thread::Builder::new().name("startup".to_owned()).spawn_scoped(scope, &mut *second).is_ok();
        first();
        is_started
    });
    if !has_run {
        second();
    }
}

pub(super) struct Opened {
    /// Accesses files through an open descriptor of the data directory. If another directory takes over the path, it is never touched (C-76).
    pub(super) disk: Disk,
    pub(super) storage: Storage,
    pub(super) space: Space,
    /// The identity of the cluster that a restored node will form; `None` once the node belongs to a cluster (C-42).
    pub(super) formation: Option<ClusterIdentity>,
    /// Set if the node's data was damaged. The damaged files are set aside until the node is a voter again (C-34).
    pub(super) former: Option<FormerIdentity>,
}

/// Opens and recovers the data directory. Files that cannot be trusted are refused with an explanation and exit code 78.
pub(super) fn open(config: &Config) -> Result<Opened, StartError> {
    let refused = |text| StartError { exit_code: exit::REFUSED, text };
    let dir = &config.data;
    let failed = |failed: Failed| {
        let error = wal::WalError::from(failed);
        StartError { exit_code: error.exit_code(), text: error.to_string() }
    };
    let is_new = |member: &&EtcdMember| *dir != member.data_dir && !dir.exists();
    if let Some(member) = config.etcd.as_ref().filter(is_new) {
        layout::create(&member.data_dir, |_| Ok(())).map_err(failed)?;
    }
    let disk = Disk::anchored(dir, restore::is_log_or_meta).map_err(failed)?;
    restore::refuse_unfinished(&disk, dir).map_err(refused)?;
    let mut options = wal::Options::new(config.id, system::random().map_err(super::cannot_start)?);
    options.segment_bytes = config.segment_bytes;
    options.tail_bytes = options.tail_bytes.min(config.budgets.tail);
    options.writes = if config.is_direct_io { wal::Writes::Direct } else { wal::Writes::Cached };
    let space = Space::open(&disk, dir).map_err(|error| StartError {
        exit_code: exit::IO,
        text: format!("cannot open the reserve files in {}: {error}", dir.display()),
    })?;
    let mut former = damaged::resume(&space.for_log(), dir)
        .map_err(|error| StartError { exit_code: error.exit_code(), text: error.to_string() })?;
    let open =
        || startup::open(&space.for_log(), &space.for_snapshots(), dir, options.clone(), config.budgets, in_parallel);
    let unopened = |error: StorageError| StartError { exit_code: error.exit_code(), text: error.to_string() };
    let storage = open().or_else(|error| {
        if !error.is_loss() {
            return Err(unopened(error));
        }
        former = Some(set_damaged_data_aside(&space.for_log(), config, &error)?);
        open().map_err(unopened)
    })?;
    let beginning = storage.beginning.as_ref();
    let formation = beginning.map(|beginning| restore::formation(dir, &config.members, beginning));
    Ok(Opened { formation: formation.transpose().map_err(refused)?, disk, storage, space, former })
}

/// Moves damaged data aside when acknowledged writes were lost, so that the node can fetch a new copy from its peers. A node without peers
/// keeps its files and refuses to start.
fn set_damaged_data_aside(disk: &Disk, config: &Config, why: &StorageError) -> Result<FormerIdentity, StartError> {
    let refused = |what: &str| StartError { exit_code: exit::REFUSED, text: format!("{why}. {what}") };
    if config.members.len() < 2 && config.join.is_empty() {
        return Err(refused(
            "This node's settings list no other node that could have a copy. If there are other nodes, move the data directory away and \
             start the node with --join and the address of one of them; otherwise `raftkv recover plan` shows what can be saved",
        ));
    }
    damaged::set_aside(disk, &config.data, &why.to_string())
        .map_err(|error| refused(&format!("The data cannot be set aside: {error}")))
}

/// Restarts the node with empty data and a new disk id, because of `why` (C-33, C-34). Marks the data as damaged and re-executes the process,
/// which moves the data aside at startup. Returns only on failure, with the exit code and message.
pub(super) fn restart_with_new_disk(process: &Process, former: FormerIdentity, why: &str) -> Stop {
    match damaged::mark(&process.disk, &process.config.data, former, why) {
        Ok(()) => restart(why),
        Err(error) => {
            Stop { exit_code: exit::REFUSED, text: format!("{why}. The data cannot be set aside: {error}"), mark: None }
        }
    }
}

/// Re-executes the process, because of `why`. Returns only on failure, with the exit code and message.
pub(super) fn restart(why: &str) -> Stop {
    crate::logging::flush(std::time::Duration::from_secs(1));
    let (exit_code, text) =
        (exit::TRY_AGAIN, format!("{why}. Start the node again; it could not restart itself: {}", system::restart()));
    Stop { exit_code, text, mark: None }
}
