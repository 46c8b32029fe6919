//! Creates a data directory from a backup, and checks such a directory at startup. Restored nodes form a new cluster when they start, with
//! the backup as its initial state (C-42).
//!
//! A marker file exists while the files are being written, and is removed last. If the marker is present, a server refuses to start,
//! and a new restore begins again from scratch.

pub mod damaged;
mod diverged;
mod error;
pub mod etcd;
pub mod past;
mod restored;

use std::io::{self, Read};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use engine::disk::{DirLock, Disk, Failed, LockError};
use engine::replica;
use engine::snapshot::{read_stream, Backup, Jump, Taker};
use engine::wal::{self, Directory};
use log::warn;
use notation::Point;
use protocol::format::{ClusterIdentity, Member};
use protocol::NodeId;

pub use diverged::{mark as mark_diverged, mark_removed, mark_stale};
pub use error::RestoreError;
pub use restored::{Origin, RestoredNode};

/// The marker file of a restore in progress.
const MARKER: &str = "RESTORING";
/// The temporary copy of a streamed backup, kept until it has been verified and rewritten.
const SPOOL: &str = "RESTORING.source";
/// The temporary snapshot that a snapshot of etcd, or a backup with a log, is converted to.
const CONVERTED: &str = "RESTORING.converted";
/// The temporary snapshot with the keys of an earlier revision.
const REWOUND: &str = "RESTORING.rewound";
/// The markers of the two phases in which `--force-new-cluster` swaps a node's files.
pub(crate) const MOVING_OUT: &str = "FORCING";
pub(crate) const MOVING_IN: &str = "FORCED";
/// The name prefixes of a node's files.
const NODE_FILES: [&str; 3] = ["meta-", "log-", "snapshot-"];
/// The name prefix of log segments, which only a server writes.
const LOG_FILES: &str = "log-";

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
    diverged::is_marked(&Disk::real(), dir)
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
    args: etcd::RestoreArgs,
    at: Option<&Point>,
    random: impl Fn() -> io::Result<u64>,
) -> Result<RestoredNode, RestoreError> {
    if let Source::File(path) = &source {
        // A restore deletes leftover node files in the data directory, so refuse a backup that looks like such a file.
        let place = |path: &Path| std::fs::canonicalize(path).ok();
        let is_inside = place(path).is_some_and(|file| file.parent() == place(&node.data).as_deref());
        if is_inside && path.file_name().is_some_and(|name| begins_with(Path::new(name), &NODE_FILES)) {
            return Err(RestoreError::HasData(path.clone()));
        }
    }
    let random = || random().map_err(RestoreError::io("draw", Path::new("a random number")));
    let place = first_existing(&node.data);
    restore_on(&Disk::real(), source, node, args, at, [random()?, random()?], &|dir| give_to_owner_of(&place, dir))
}

/// Restores on `disk`. `set_owner` is called on the directory just before the marker is removed, to set the files' owner.
pub(crate) fn restore_on(
    disk: &Disk,
    source: Source,
    node: &NewNode,
    args: etcd::RestoreArgs,
    at: Option<&Point>,
    random: [u64; 2],
    set_owner: &dyn Fn(&Path) -> io::Result<()>,
) -> Result<RestoredNode, RestoreError> {
    let dir = node.data.as_path();
    let converted = dir.join(CONVERTED);
    // A file is verified before anything is written. A stream is verified while it is spooled.
    let verified = match &source {
        Source::File(path) => match etcd::read_at(disk, path, args.read, at)? {
            Some((mut snapshot, revision)) => {
                let rewound = (revision < snapshot.revision).then(|| snapshot.finish_rewinding(revision));
                let origin = Origin::Etcd(etcd::EtcdSummary::of(&snapshot, args.read), args.jump(), rewound);
                let convert = move || snapshot.write(disk, &converted).and_then(|_| Backup::open(disk, &converted));
                disk.create_dir(dir)?;
                return create(disk, || Ok((convert()?, origin)), node, random, set_owner);
            }
            None => Some(Backup::open(disk, path)?),
        },
        Source::Stream(_) => None,
    };
    let backup = || {
        let backup = verified.map_or_else(|| spool(disk, dir, source), Ok)?;
        args.bump_revision.map_or(Ok(backup), |_| Err(RestoreError::NotEtcd))
    };
    disk.create_dir(dir)?;
    // An earlier state is one for a new cluster, for which the directory has to be empty.
    if diverged::is_marked(disk, dir) && at.is_none() {
        remove(disk, dir, SPOOL)?;
        let replaced = backup().and_then(|backup| diverged::replace_state(disk, &backup, node.id, dir, random));
        remove(disk, dir, SPOOL)?;
        let replaced = replaced?;
        set_owner(dir).map_err(RestoreError::io("change the owner of the files in", dir))?;
        return diverged::unmark(disk, dir).map(|()| replaced);
    }
    let plain = || {
        let backup = backup()?;
        Ok::<_, RestoreError>(match backup.log() {
            Some(log) => (backup.apply_log(&converted, replica::replay)?, Origin::Survivor(log)),
            None if is_beside_log(disk, backup.path()) => (backup, Origin::DataDirectory),
            None => (backup, Origin::Backup),
        })
    };
    create(disk, || rewound(disk, dir, plain()?, at), node, random, set_owner)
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
    disk: &Disk,
    backup: impl FnOnce() -> Result<(Backup, Origin), RestoreError>,
    node: &NewNode,
    random: [u64; 2],
    set_owner: &dyn Fn(&Path) -> io::Result<()>,
) -> Result<RestoredNode, RestoreError> {
    let dir = node.data.as_path();
    let lock = begin(disk, dir)?; // from here on, a server refuses to start on the directory
    let made = backup().and_then(|backup| make(disk, backup, node, lock.clone(), random, set_owner));
    if made.is_err() {
        // If the cleanup fails too, the marker remains, and the next start explains what to do.
        let _ = clear(disk, dir).and_then(|()| remove(disk, dir, MARKER));
    }
    made
}

/// Locks the directory, checks that it has no node data, and creates the marker.
fn begin(disk: &Disk, dir: &Path) -> Result<DirLock, RestoreError> {
    let lock = disk.lock_dir(dir).map_err(|error| match error {
        LockError::Held => RestoreError::InUse(dir.to_owned()),
        LockError::Io(failed) => failed.into(),
    })?;
    let names = disk.list(dir).map_err(RestoreError::io("list", dir))?;
    let is_interrupted = names.iter().any(|name| name == Path::new(MARKER));
    let refused = if is_interrupted { &[LOG_FILES][..] } else { &NODE_FILES };
    if let Some(data) = names.iter().find(|name| begins_with(name, refused) || is_swap_marker(name)) {
        return Err(RestoreError::HasData(dir.join(data)));
    }
    if is_interrupted {
        clear(disk, dir)?;
    } else {
        let marker = dir.join(MARKER);
        disk.create(&marker).map_err(RestoreError::io("create", &marker))?;
    }
    disk.sync_dir(dir).map_err(RestoreError::io("sync", dir))?;
    Ok(lock)
}

/// Copies a stream to a file in the directory, stopping at the first invalid byte.
fn spool(disk: &Disk, dir: &Path, source: Source) -> Result<Backup, RestoreError> {
    let Source::Stream(stream) = source else { unreachable!("a file was verified") };
    let stream = etcd::refuse_stream(stream)?;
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
    disk: &Disk,
    (backup, origin): (Backup, Origin),
    node: &NewNode,
    lock: DirLock,
    random: [u64; 2],
    set_owner: &dyn Fn(&Path) -> io::Result<()>,
) -> Result<RestoredNode, RestoreError> {
    let dir = node.data.as_path();
    let jump = if let Origin::Etcd(_, jump, _) = origin { Jump::Fixed(jump) } else { Jump::Growing };
    let beginning = backup.restore_point(&node.members, jump);
    let mut directory = Directory::open_locked(disk, dir, lock, &wal::Options::new(node.id, random[0]))?;
    directory.set_restored(beginning.position.id.term)?;
    let taker = Taker { node: node.id, incarnation: directory.meta().incarnation };
    backup.write(&beginning, taker, random[1], dir)?;
    remove(disk, dir, SPOOL)?;
    remove(disk, dir, CONVERTED)?;
    remove(disk, dir, REWOUND)?;
    remove(disk, dir, damaged::MOVED)?; // the node now belongs to another cluster
    set_owner(dir).map_err(RestoreError::io("change the owner of the files in", dir))?;
    disk.sync_dir(dir).map_err(RestoreError::io("sync", dir))?;
    remove(disk, dir, MARKER)?;
    disk.sync_dir(dir).map_err(RestoreError::io("sync", dir))?;
    Ok(RestoredNode { source: backup.summary(), cluster: beginning.identity.cluster, origin })
}

/// Returns `dir` if it exists, or else its nearest existing ancestor.
pub(crate) fn first_existing(dir: &Path) -> PathBuf {
    let named = dir.ancestors().filter(|place| *place != Path::new(""));
    named.map(Path::to_owned).find(|place| place.exists()).unwrap_or_else(|| ".".into())
}

/// Gives the new files and directories the same owner as `place`, the existing directory in which they were created.
/// Otherwise a restore run as root would create files that the server's user cannot open.
pub(crate) fn give_to_owner_of(place: &Path, dir: &Path) -> io::Result<()> {
    let owner = std::fs::metadata(place)?;
    let files = std::fs::read_dir(dir)?.map(|file| file.map(|file| file.path())).collect::<io::Result<Vec<_>>>()?;
    let created = dir.ancestors().take_while(|above| *above != place && *above != Path::new(""));
    for path in files.iter().map(PathBuf::as_path).chain(created) {
        let found = std::fs::symlink_metadata(path)?;
        let is_ours = found.is_file() || found.is_dir();
        if is_ours && (found.uid(), found.gid()) != (owner.uid(), owner.gid()) {
            std::os::unix::fs::chown(path, Some(owner.uid()), Some(owner.gid()))?;
        }
    }
    Ok(())
}

/// Removes everything that an earlier restore wrote, except the marker.
fn clear(disk: &Disk, dir: &Path) -> Result<(), RestoreError> {
    let names = disk.list(dir).map_err(RestoreError::io("list", dir))?;
    for name in names.iter().filter(|name| is_node_file(name) || begins_with(name, &[SPOOL, CONVERTED, REWOUND])) {
        let path = dir.join(name);
        disk.unlink(&path).map_err(RestoreError::io("remove", &path))?;
    }
    disk.sync_dir(dir).map_err(RestoreError::io("sync", dir))
}

/// Removes a file if it exists.
fn remove(disk: &Disk, dir: &Path, name: &str) -> Result<(), RestoreError> {
    let path = dir.join(name);
    match disk.unlink(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(RestoreError::io("remove", &path)(error)),
        _ => Ok(()),
    }
}

/// Returns true if a node would treat a file with this name as its own.
pub fn is_node_file(name: &Path) -> bool {
    begins_with(name, &NODE_FILES)
}

/// Returns true for a log segment or a meta file, which a running node must not lose (C-76).
pub fn is_log_or_meta(name: &Path) -> bool {
    begins_with(name, &[LOG_FILES, "meta-"]) && name.extension().is_none()
}

/// Returns true for a name that shows that its directory is a node's, also if that node has no data at the moment.
pub fn is_sign_of_node(name: &Path) -> bool {
    let signs = [MARKER, MOVING_OUT, MOVING_IN, damaged::MOVED, damaged::ASIDE];
    is_log_or_meta(name) || signs.iter().any(|sign| name == Path::new(sign))
}

fn is_swap_marker(name: &Path) -> bool {
    [MOVING_OUT, MOVING_IN].iter().any(|marker| name == Path::new(marker))
}

/// Returns true if the node in this directory was removed from its cluster (C-35).
pub fn was_removed(disk: &Disk, dir: &Path) -> bool {
    disk.list(dir).is_ok_and(|names| names.iter().any(|name| name == Path::new(diverged::REMOVED)))
}

fn begins_with(name: &Path, beginnings: &[&str]) -> bool {
    name.to_str().is_some_and(|name| beginnings.iter().any(|beginning| name.starts_with(beginning)))
}

/// Checks the directory's markers at startup. Fails if a restore was interrupted, or if the node is diverged, removed or stale.
pub fn refuse_unfinished(disk: &Disk, dir: &Path) -> Result<(), String> {
    if diverged::is_marked(disk, dir) {
        return Err(diverged::refusal(dir));
    }
    let names = disk.list(dir).unwrap_or_default(); // a missing directory has no markers
    if names.iter().any(|name| is_swap_marker(name)) {
        return Err(format!(
            "--force-new-cluster was interrupted in {}: start the node as etcd to finish it",
            dir.display()
        ));
    }
    if was_removed(disk, dir) {
        return Err(format!(
            "this node was removed from the cluster (see {}). To add it again, start it with a new data directory \
             and --join, and admit it with `raftkv member add`",
            dir.join(diverged::REMOVED).display()
        ));
    }
    if names.iter().any(|name| name == Path::new(diverged::STALE)) {
        return Err(format!(
            "this data directory is a copy, or was rolled back, and must not vote (see {} for details). Start the node with \
             the original. If that is lost, remove this directory: `raftkv member replace` then admits the new one",
            dir.join(diverged::STALE).display()
        ));
    }
    if !names.iter().any(|name| name == Path::new(MARKER)) {
        return Ok(());
    }
    Err(format!("the restore of {} from a backup was interrupted: run `raftkv snapshot restore` again", dir.display()))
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
    let mark = restored[0].incarnation;
    let typed: Vec<Member> = members.iter().map(|member| Member { incarnation: mark, ..member.clone() }).collect();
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
