//! Creates a data directory from a backup, and checks such a directory at startup. Restored nodes form a new cluster when they start, with
//! the backup as its initial state (C-42).
//!
//! A marker file exists while the files are being written, and is removed last. If the marker is present, a server refuses to start,
//! and a new restore begins again from scratch.

mod diverged;
mod error;
mod loaded;
pub(crate) mod owner;
pub mod past;
mod restored;

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use base::disk::{DirLock, Disk, Failed};
use engine::node::clock_record;
use engine::replica::{self, ClockRecord};
use etcd_format::{EtcdSummary, RestoreArgs, Unusable};
use log::warn;
use notation::Point;
use protocol::NodeId;
use protocol::downtime::NO_OFFSET;
use protocol::format::{ClusterIdentity, Member};
use protocol::member_list::BackupMark;
use storage::snapshot::{Backup, ForeignState, Jump, RestorePoint, Taker, read_stream};
use storage::wal::{self, Directory};

use crate::data_directory::{DataDirectory, FREEZE_FILE, LOG_FILES, SNAPSHOT_FILES, State, begins_with, is_node_file};

pub use error::RestoreError;
pub(crate) use loaded::LoadedState;
pub(crate) use restored::witness_epoch;
pub use restored::{Origin, RestoredNode};

/// The temporary copy of a streamed backup, kept until it has been verified and rewritten.
const SPOOL: &str = "RESTORING.source";
/// The temporary snapshot that a snapshot of etcd, or a backup with a log, is converted to.
const CONVERTED: &str = "RESTORING.converted";
/// The temporary snapshot with the keys of an earlier revision.
const REWOUND: &str = "RESTORING.rewound";

/// Where the backup comes from.
pub enum Source {
    File(PathBuf),
    /// A stream that can be read only once.
    Stream(Box<dyn Read>),
}

impl Source {
    /// Opens a backup. `-` means standard input, and a pipe or device is read as a stream.
    #[allow(clippy::disallowed_types, reason = "a pipe is no file of a disk")]
    pub fn open(path: &Path) -> Result<Source, Failed> {
        if path == Path::new("-") {
            return Ok(Source::Stream(Box::new(io::stdin())));
        }
        match path.metadata().is_ok_and(|found| !found.is_file() && !found.is_dir()) {
            true => Ok(Source::Stream(Box::new(std::fs::File::open(path).map_err(Failed::to("open", path))?))),
            false => Ok(Source::File(path.to_owned())),
        }
    }
}

/// Returns true if the node in this directory stopped because its state diverged from its cluster's (C-43).
pub fn has_diverged(dir: &Path) -> bool {
    DataDirectory::new(&Disk::real(), dir).state().is_ok_and(|state| state == State::Diverged)
}

/// The node whose data directory is to be created.
#[derive(Clone, Debug)]
pub struct NewNode {
    pub id: NodeId,
    pub data: PathBuf,
    /// The members of the new cluster, including this node. They must match the node's `--peers`.
    pub members: Vec<Member>,
}

/// Creates a node's data directory from a backup, as of `at` or of its end. All files are durable on return. `random` supplies system entropy.
pub fn restore(
    source: Source,
    node: &NewNode,
    args: RestoreArgs,
    at: Option<&Point>,
    random: impl Fn() -> io::Result<u64>,
) -> Result<RestoredNode, RestoreError> {
    if let Source::File(path) = &source {
        // A restore deletes leftover node files in the data directory, so refuse a backup that looks like such a file.
        let place = |path: &Path| std::fs::canonicalize(path).ok();
        let is_inside = place(path).is_some_and(|file| file.parent() == place(&node.data).as_deref());
        if is_inside && path.file_name().is_some_and(|name| is_node_file(Path::new(name))) {
            return Err(RestoreError::HasData(path.clone()));
        }
    }
    let random = || random().map_err(RestoreError::io("draw", Path::new("a random number")));
    let place = notation::first_existing(&node.data);
    // The directory may also hold the files of others, which must keep their owners.
    let is_restored = |name: &Path| {
        is_node_file(name) || ["LOCK", clock_record::NAME, State::Restoring.marker()].map(Path::new).contains(&name)
    };
    let set_owner = |dir: &Path| owner::give_to_owner_of(&place, dir, is_restored);
    restore_on(&Disk::real(), source, node, args, at, [random()?, random()?], &set_owner)
}

/// Restores on `disk`. `set_owner` sets the owner of the directory and its files. It is called once the marker exists,
/// and again just before the marker is removed.
pub fn restore_on(
    disk: &Disk,
    source: Source,
    node: &NewNode,
    args: RestoreArgs,
    at: Option<&Point>,
    random: [u64; 2],
    set_owner: &dyn Fn(&Path) -> io::Result<()>,
) -> Result<RestoredNode, RestoreError> {
    let dir = node.data.as_path();
    let directory = &DataDirectory::new(disk, dir);
    let converted = dir.join(CONVERTED);
    // A file is verified before anything is written. A stream is verified while it is spooled.
    let verified = match &source {
        Source::File(path) => match past::read_etcd(disk, path, args.read, at)? {
            Some((mut snapshot, revision)) => {
                let rewound = (revision < snapshot.revision).then(|| snapshot.finish_rewinding(revision));
                // A restore needs none of the cluster's records, so their damage must not prevent it.
                let cluster = etcd_format::read_cluster(disk, path).unwrap_or_default();
                if cluster.have_users_changed() && !args.read.skip_hash_check {
                    return Err(Unusable::UsersChanged.into());
                }
                let summary = EtcdSummary::of(&snapshot, args.read).in_cluster(&cluster);
                let origin = Origin::Etcd(summary, args.jump(), rewound);
                return convert(directory, snapshot, origin, node, random, set_owner);
            }
            None => Some(Backup::open(disk, path)?),
        },
        Source::Stream(_) => None,
    };
    let backup = || {
        let backup = verified.map_or_else(|| spool(disk, dir, source), Ok)?;
        args.bump_revision.map_or(Ok(backup), |_| Err(RestoreError::NotEtcd))
    };
    directory.create()?;
    // An earlier state is one for a new cluster, for which the directory has to be empty.
    if directory.state()? == State::Diverged && at.is_none() {
        directory.remove(SPOOL)?;
        let replaced = backup().and_then(|backup| diverged::replace_state(directory, &backup, node.id, random));
        directory.remove(SPOOL)?;
        let replaced = replaced?;
        set_owner(dir).map_err(RestoreError::io("change the owner of the files in", dir))?;
        directory.leave(State::Diverged)?;
        return Ok(replaced);
    }
    let plain = || {
        let backup = backup()?;
        Ok::<_, RestoreError>(match backup.log() {
            Some(log) => (backup.apply_log(&converted, replica::replay)?, Origin::Survivor(log)),
            None if is_beside_log(disk, backup.path()) => (backup, Origin::DataDirectory),
            None => (backup, Origin::Backup),
        })
    };
    create(directory, || rewound(disk, dir, plain()?, at), node, random, set_owner)
}

/// Like [`create`], from a state of etcd. Its memory is freed as soon as it is written.
fn convert(
    directory: &DataDirectory,
    state: ForeignState,
    origin: Origin,
    node: &NewNode,
    random: [u64; 2],
    set_owner: &dyn Fn(&Path) -> io::Result<()>,
) -> Result<RestoredNode, RestoreError> {
    let disk = directory.disk();
    let path = directory.join(CONVERTED);
    let backup = move || state.write(disk, &path).and_then(|_| Backup::open(disk, &path));
    directory.create()?;
    create(directory, || Ok((backup()?, origin)), node, random, set_owner)
}

/// Returns the backup as of `at`.
fn rewound(
    disk: &Disk,
    dir: &Path,
    (backup, origin): (Backup, Origin),
    at: Option<&Point>,
) -> Result<(Backup, Origin), RestoreError> {
    let chosen = past::Chosen::of(backup.past(), at)?;
    let path = dir.join(REWOUND);
    let is_earlier = chosen.revision < backup.past().last;
    let rewound = is_earlier.then(|| backup.rewind(chosen.revision, &path)).transpose()?;
    let origin = match at {
        Some(_) => Origin::Past { file: backup.summary(), origin: Box::new(origin), chosen, rewound },
        None => origin,
    };
    Ok((if is_earlier { Backup::open(disk, &path)? } else { backup }, origin))
}

/// Whether the file is one of a node's own, in a directory that also has the node's log.
fn is_beside_log(disk: &Disk, file: &Path) -> bool {
    let dir = file.parent().filter(|dir| *dir != Path::new("")).unwrap_or(Path::new("."));
    let has_log = || disk.list(dir).is_ok_and(|names| names.iter().any(|name| begins_with(name, &[LOG_FILES])));
    file.file_name().is_some_and(|name| is_node_file(Path::new(name))) && has_log()
}

/// Makes a new node in its existing directory, from the backup that `backup` returns. A failure leaves no file behind.
fn create(
    directory: &DataDirectory,
    backup: impl FnOnce() -> Result<(Backup, Origin), RestoreError>,
    node: &NewNode,
    random: [u64; 2],
    set_owner: &dyn Fn(&Path) -> io::Result<()>,
) -> Result<RestoredNode, RestoreError> {
    // From here on, a server refuses to start on the directory.
    let lock = begin(directory)?;
    // The directory outlasts a restore that fails or is killed, and the next one takes the owner from it.
    let owned = set_owner(directory.path()).map_err(RestoreError::io("change the owner of", directory.path()));
    let made = owned.and_then(|()| make(directory, backup()?, node, lock.clone(), random, set_owner));
    if made.is_err() {
        // If the cleanup fails too, the marker remains, and the next start explains what to do.
        let _ = clear(directory).and_then(|()| directory.remove(State::Restoring.marker()));
    }
    made
}

/// Locks the directory, checks that it has no node data, and creates the marker.
fn begin(directory: &DataDirectory) -> Result<DirLock, RestoreError> {
    let lock = directory.lock()?;
    let state = directory.state()?;
    // A restore removes these two markers. With any other, the next start would refuse the new files, or move them away.
    if !matches!(state, State::Unmarked | State::Restoring | State::Rejoins) {
        return Err(RestoreError::HasData(directory.join(state.marker())));
    }
    let is_interrupted = state == State::Restoring;
    let is_data = |name: &&PathBuf| is_node_file(name) && !(is_interrupted && may_be_restored(name));
    if let Some(data) = directory.list()?.iter().find(is_data) {
        return Err(RestoreError::HasData(directory.join(data)));
    }
    if is_interrupted {
        clear(directory)?;
    } else {
        directory.create_marker(State::Restoring)?;
    }
    directory.sync()?;
    Ok(lock)
}

/// Whether a restore can have written this file of a node. Only a server writes a log, and a snapshot with another name
/// than its index may be an operator's backup.
fn may_be_restored(name: &Path) -> bool {
    match name.to_string_lossy().strip_prefix(SNAPSHOT_FILES) {
        Some(index) => index.len() == 16 && u64::from_str_radix(index, 16).is_ok(),
        None => !begins_with(name, &[LOG_FILES]),
    }
}

/// Copies a stream to a file in the directory, stopping at the first invalid byte.
fn spool(disk: &Disk, dir: &Path, source: Source) -> Result<Backup, RestoreError> {
    let Source::Stream(stream) = source else { unreachable!("a file was verified") };
    let stream = etcd_format::refuse_stream(stream)?;
    let path = dir.join(SPOOL);
    let file = disk.create(&path).map_err(RestoreError::io("create", &path))?;
    let mut written = 0;
    read_stream(stream, Path::new("the input"), |bytes| {
        file.write_at(written, bytes).map_err(RestoreError::io("write", &path))?;
        written += bytes.len() as u64;
        Ok::<_, RestoreError>(())
    })?;
    Ok(Backup::open(disk, &path)?)
}

/// Writes the node's files. Removing the marker at the end commits the restore.
fn make(
    directory: &DataDirectory,
    (backup, origin): (Backup, Origin),
    node: &NewNode,
    lock: DirLock,
    random: [u64; 2],
    set_owner: &dyn Fn(&Path) -> io::Result<()>,
) -> Result<RestoredNode, RestoreError> {
    let dir = node.data.as_path();
    let jump = if let Origin::Etcd(_, jump, _) = origin { Jump::Fixed(jump) } else { Jump::Growing };
    let beginning = backup.restore_point(&node.members, jump);
    let taker = write_meta(directory, lock.clone(), node.id, &beginning, backup.level(), random[0])?;
    backup.write(&beginning, taker, random[1], dir)?;
    // The new cluster's first leader counts the time since the backup as an outage (C-366).
    directory.remove(clock_record::NAME)?; // left by an earlier node
    if let Some(own_offset) = backup.key_time_offset() {
        clock_record::write(directory.disk(), dir, ClockRecord { logged_offset: NO_OFFSET, own_offset })?;
    }
    directory.remove(SPOOL)?;
    directory.remove(CONVERTED)?;
    directory.remove(REWOUND)?;
    directory.remove(State::Rejoins.marker())?; // the node now belongs to another cluster
    directory.remove(FREEZE_FILE)?;
    set_owner(dir).map_err(RestoreError::io("change the owner of the files in", dir))?;
    directory.sync()?;
    directory.leave(State::Restoring)?;
    let dropped_witness = backup.configuration().as_deref().and_then(witness_epoch);
    Ok(RestoredNode { source: backup.summary(), cluster: beginning.identity.cluster, origin, dropped_witness })
}

/// Writes the meta files of a node that begins with a snapshot, whose source has the feature level `level`.
pub fn write_meta(
    directory: &DataDirectory,
    lock: DirLock,
    node: NodeId,
    beginning: &RestorePoint,
    level: u32,
    random: u64,
) -> Result<Taker, RestoreError> {
    let mut locked =
        Directory::open_locked(directory.disk(), directory.path(), lock, &wal::Options::new(node, random))?;
    locked.set_restored(beginning.position.id.term)?;
    locked.require_level(RestorePoint::level(level))?;
    Ok(Taker { node, incarnation: locked.meta().incarnation })
}

/// Removes everything that an earlier restore wrote, except the marker.
fn clear(directory: &DataDirectory) -> Result<(), Failed> {
    let is_written = |name: &&PathBuf| is_node_file(name) || begins_with(name, &[SPOOL, CONVERTED, REWOUND]);
    directory.list()?.iter().filter(is_written).try_for_each(|name| directory.remove(name))?;
    directory.remove(clock_record::NAME)?;
    directory.sync()
}

/// Returns the identity of the cluster that a restored node forms at startup. `beginning` holds the members given to the restore, and
/// `members` those in the current settings. Both must have the same ids. If the addresses differ, a single-node cluster uses the addresses
/// in `members`, and a larger cluster uses those in `beginning`.
pub fn formation(dir: &Path, members: &[Member], beginning: &ClusterIdentity) -> Result<ClusterIdentity, String> {
    let ids = |members: &[Member]| members.iter().map(|member| member.id).collect::<Vec<_>>();
    let names = |members: &[Member]| {
        let names: Vec<String> = members.iter().map(|member| member.id.to_string()).collect();
        format!("node{} {}", if names.len() == 1 { "" } else { "s" }, names.join(", "))
    };
    let restored = &beginning.members;
    if ids(members) != ids(restored) {
        return Err(format!(
            "{} was restored for a cluster of {}, and --peers names {}: start it with the --peers used for the restore, \
             or remove the directory and restore it again with the new --peers",
            dir.display(),
            names(restored),
            names(members)
        ));
    }
    let typed = BackupMark::apply(BackupMark::of(restored), members);
    if typed == *restored {
        return Ok(beginning.clone());
    }
    if typed.len() == 1 {
        return Ok(ClusterIdentity { cluster: beginning.cluster, members: typed });
    }
    let list = restored.iter().map(|member| format!("{}={}/{}", member.id, member.client_address, member.peer_address));
    let list = list.collect::<Vec<_>>().join(",");
    warn!("--peers has different addresses than this node was restored with; using the restored list: {list}");
    Ok(beginning.clone())
}

#[cfg(test)]
mod tests;
