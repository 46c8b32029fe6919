//! Opens the data directory at startup: first the reserved space, then the node's files ([`engine::node::startup`]). Also restarts the process.

use std::io;

use base::disk::Disk;
use base::exit::{self, StartError};
use base::limits;
use datadir::data_directory::{DataDirectory, FormerIdentity, is_log_or_meta};
use datadir::enrol::{self, ClusterPlace};
use datadir::recover::Epochs;
use datadir::{layout, restore};
use engine::node::enrolment;
use engine::node::startup::{self, Storage, StorageError};
use engine::replica::{Enrolment, Stop};
use protocol::format::ClusterIdentity;
use protocol::member_list::BackupMark;
use storage::space::{self, Space};
use storage::wal;

use crate::runtime::shared::process::Process;
use crate::runtime::shared::settings::Config;
use crate::runtime::witness::close_epochs;
use crate::system;

pub(in crate::runtime) fn cannot_start(error: io::Error) -> StartError {
    StartError { exit_code: exit::IO, text: format!("cannot start: {error}") }
}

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

pub(in crate::runtime) struct Opened {
    /// Accesses files through an open descriptor of the data directory. If another directory takes over the path, it is never touched (C-76).
    pub(in crate::runtime) disk: Disk,
    pub(in crate::runtime) storage: Storage,
    pub(in crate::runtime) space: Space,
    /// The identity of the cluster that a restored node will form; `None` once the node belongs to a cluster (C-42).
    pub(in crate::runtime) formation: Option<ClusterIdentity>,
    /// Set if the node's data was damaged. The damaged files are set aside until the node is a voter again (C-34).
    pub(in crate::runtime) former: Option<FormerIdentity>,
    /// Present under etcd's flags.
    pub(in crate::runtime) place: Option<ClusterPlace>,
}

/// Under etcd's flags, creates the node's directory if it is new, and replaces the id and the members in `config` (C-134).
fn find_place(config: &mut Config) -> Result<Option<ClusterPlace>, StartError> {
    let Some(member) = &config.etcd else { return Ok(None) };
    let (disk, dir, flags) = (Disk::real(), &config.data, member.formation());
    if *dir != member.data_dir && !dir.exists() {
        layout::create(&member.data_dir, |dir| enrol::store_intent(&disk, dir, &flags))?;
    }
    let close = |epochs: &Epochs| close_epochs(epochs, &config.witness_access);
    let place = enrol::prepare(&disk, dir, &flags, &mut system::random, &close)?;
    (config.id, config.members, config.join) = (place.id, place.members.clone(), place.dials.clone());
    Ok(Some(place))
}

/// Opens and recovers the data directory. Files that cannot be trusted are refused with an explanation and exit code 78.
pub(in crate::runtime) fn open(config: &mut Config) -> Result<Opened, StartError> {
    let refused = |text| StartError { exit_code: exit::REFUSED, text };
    let place = find_place(config)?;
    let dir = &config.data;
    let disk = Disk::anchored(dir, is_log_or_meta)?;
    DataDirectory::new(&disk, dir).check_usable()?;
    let mut options = wal::Options::new(config.id, system::random().map_err(cannot_start)?);
    options.may_renumber = place.is_some();
    options.segment_bytes = match disk.free_space(dir) {
        Ok(volume) if config.segment_bytes == limits::SEGMENT_BYTES.default && volume.total > 0 => {
            space::default_segment_bytes(volume.total)
        }
        _ => config.segment_bytes,
    };
    options.tail_bytes = options.tail_bytes.min(config.budgets.tail);
    options.writes = if config.is_direct_io { wal::Writes::Direct } else { wal::Writes::Cached };
    let space = Space::open(&disk, dir).map_err(|error| StartError {
        exit_code: exit::IO,
        text: format!("cannot open the reserve files in {}: {error}", dir.display()),
    })?;
    // A full disk must not keep the node from storing its markers and its record (C-41a).
    let disk = space.for_log();
    let directory = DataDirectory::new(&disk, dir);
    let mut former = directory.finish_setting_aside()?;
    let open = || startup::open(&disk, &space.for_snapshots(), dir, options.clone(), config.budgets, in_parallel);
    let unopened = |error: StorageError| StartError { exit_code: error.exit_code(), text: error.to_string() };
    let storage = open().or_else(|error| {
        if !error.is_loss() {
            return Err(unopened(error));
        }
        former = Some(set_damaged_data_aside(&directory, config, place.as_ref(), &error)?);
        open().map_err(unopened)
    })?;
    let beginning = storage.beginning.as_ref();
    // The restore has named the founders, so the flags need not.
    if let Some(beginning) = beginning.filter(|beginning| place.is_some() && beginning.members.len() > 1) {
        config.members = BackupMark::apply(None, &beginning.members);
    }
    let formation = beginning.map(|beginning| restore::formation(dir, &config.members, beginning));
    Ok(Opened { formation: formation.transpose().map_err(refused)?, disk, storage, space, former, place })
}

/// Moves damaged data aside when acknowledged writes were lost, so that the node can fetch a new copy from its peers. A node without peers
/// keeps its files and refuses to start.
fn set_damaged_data_aside(
    directory: &DataDirectory,
    config: &Config,
    place: Option<&ClusterPlace>,
    why: &StorageError,
) -> Result<FormerIdentity, StartError> {
    let refused = |what: &str| StartError { exit_code: exit::REFUSED, text: format!("{why}. {what}") };
    let plan = format!("`raftkv recover plan {}`", directory.path().display());
    if place.is_some_and(|place| !place.has_others) {
        return Err(refused(&format!(
            "This member is the only one, so no other has a copy. Restore a backup, or let {plan} show what can be saved"
        )));
    }
    if place.is_none() && config.members.len() < 2 && config.join.is_empty() {
        return Err(refused(&format!(
            "This node's settings list no other node that could have a copy. If there are other nodes, move the data directory away and \
             start the node with all members in `peers`; otherwise {plan} shows what can be saved"
        )));
    }
    directory.set_aside(&why.to_string()).map_err(|error| not_set_aside(&why.to_string(), &error))
}

/// The exit code is that of the `error`, because a full disk or a held lock may pass.
fn not_set_aside(why: &str, error: &wal::WalError) -> StartError {
    StartError { exit_code: error.exit_code(), text: format!("{why}. The data cannot be set aside: {error}") }
}

/// Restarts the node with empty data and a new disk id, because of `why` (C-33, C-34). Marks the data as damaged and re-executes the process,
/// which moves the data aside at startup. Returns only on failure, with the exit code and message.
pub(in crate::runtime) fn restart_with_new_disk(process: &Process, former: FormerIdentity, why: &str) -> Stop {
    match process.directory().mark_damaged(former, why) {
        Ok(()) => restart(why),
        Err(error) => {
            let StartError { exit_code, text } = not_set_aside(why, &error);
            Stop { exit_code, text, mark: None }
        }
    }
}

/// Stores the record and restarts the node, which then has the id in it (C-130). Returns only on failure.
pub(in crate::runtime) fn restart_as(process: &Process, record: &Enrolment, why: &str) -> Stop {
    match enrolment::write(&process.disk, &process.config.data, record) {
        Ok(()) => restart(why),
        Err(failed) => {
            Stop { exit_code: exit::IO, text: format!("{why}. That cannot be stored: {failed}"), mark: None }
        }
    }
}

/// Re-executes the process, because of `why`. Returns only on failure, with the exit code and message.
pub(in crate::runtime) fn restart(why: &str) -> Stop {
    crate::runtime::plumbing::pinning::unpin();
    crate::logging::flush(std::time::Duration::from_secs(1));
    let (exit_code, text) =
        (exit::TRY_AGAIN, format!("{why}. Start the node again; it could not restart itself: {}", system::restart()));
    Stop { exit_code, text, mark: None }
}
