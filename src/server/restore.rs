//! Creates a data directory from a backup, and checks such a directory at startup. Restored nodes form a new cluster when they start, with
//! the backup as its initial state (C-42).
//!
//! A marker file exists while the files are being written, and is removed last. If the marker is present, a server refuses to start,
//! and a new restore begins again from scratch.

pub mod damaged;
mod diverged;
pub mod etcd;

use std::fmt;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use engine::disk::{DirLock, Disk, Failed, LockError};
use engine::snapshot::{read_stream, Backup, SnapshotError, Summary, Taker};
use engine::wal::{self, Directory, WalError};
use log::warn;
use protocol::format::{ClusterIdentity, Member};
use protocol::{ClusterId, NodeId};

pub use diverged::{mark as mark_diverged, mark_removed, mark_stale};

/// The marker file of a restore in progress.
const MARKER: &str = "RESTORING";
/// The temporary copy of a streamed backup, kept until it has been verified and rewritten.
const SPOOL: &str = "RESTORING.source";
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

/// The result of a restore.
#[derive(Clone, Debug)]
pub struct RestoredNode {
    /// A summary of the backup.
    pub source: Summary,
    /// The provisional id of the cluster that the node will form. The id is the same on all initial members.
    pub cluster: ClusterId,
    /// Set if the source was a snapshot of etcd.
    pub etcd: Option<etcd::EtcdSummary>,
}

impl RestoredNode {
    /// Returns true if the restore repaired a diverged node by replacing its state. Such a node stays in its cluster.
    pub fn is_replaced_state(&self) -> bool {
        self.cluster == self.source.cluster
    }

    pub fn json(&self) -> serde_json::Value {
        let Summary { cluster, position, keys, sessions, .. } = self.source;
        let mut object = serde_json::json!({
            "ok": true, "cluster": format!("{:016x}", self.cluster.0), "from_cluster": format!("{:016x}", cluster.0),
            "revision": position.id.index.0, "keys": keys, "sessions": sessions,
        });
        if let Some(etcd) = &self.etcd {
            object["etcd"] = etcd.json();
        }
        object
    }
}

impl fmt::Display for RestoredNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Summary { cluster, position, keys, .. } = self.source;
        if let Some(etcd) = &self.etcd {
            return write!(f, "restored {etcd}");
        }
        if self.is_replaced_state() {
            return write!(f, "replaced this node's state by {keys} keys as of revision {}", position.id.index);
        }
        write!(
            f,
            "restored {keys} keys as of revision {} of cluster {:016x}, for a new cluster whose id will begin with {:04x}",
            position.id.index, cluster.0, self.cluster.0 >> 48
        )
    }
}

/// An error from a restore. Any partial output has been removed, or is marked so that a server refuses to start on it.
#[derive(Debug)]
pub enum RestoreError {
    /// The backup is unusable, or the snapshot cannot be written.
    Snapshot(SnapshotError),
    /// The meta files cannot be written.
    Meta(WalError),
    /// The directory already contains this file of a node.
    HasData(PathBuf),
    /// The node has diverged (C-43), but the backup is from another cluster.
    OtherCluster(ClusterId),
    /// The node has diverged, but the backup is older than the node's own snapshot at this path.
    TooOld(PathBuf),
    /// A server or another restore is using the directory.
    InUse(PathBuf),
    /// The file is in etcd's format, but damaged.
    EtcdDamaged(String),
    /// The snapshot of etcd exceeds a limit.
    EtcdUnsupported(String),
    /// A snapshot of etcd was given as a pipe.
    EtcdStream,
    /// Any other I/O error.
    Disk(Failed),
}

/// Creates a node's data directory from a backup. All files are durable on return. `random` supplies system entropy.
pub fn restore(
    source: Source,
    node: &NewNode,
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
    restore_on(&Disk::real(), source, node, [random()?, random()?], &|dir| give_to_owner_of(&place, dir))
}

/// Restores on `disk`. `set_owner` is called on the directory just before the marker is removed, to set the files' owner.
fn restore_on(
    disk: &Disk,
    source: Source,
    node: &NewNode,
    random: [u64; 2],
    set_owner: &dyn Fn(&Path) -> io::Result<()>,
) -> Result<RestoredNode, RestoreError> {
    let dir = node.data.as_path();
    // Verify a file before writing anything. A stream is verified after it has been spooled.
    let verified = match &source {
        Source::File(path) => match etcd::read(disk, path)? {
            Some(snapshot) => return restore_etcd(disk, snapshot, node, random, set_owner),
            None => Some(Backup::open(disk, path)?),
        },
        Source::Stream(_) => None,
    };
    disk.create_dir(dir)?;
    if diverged::is_marked(disk, dir) {
        remove(disk, dir, SPOOL)?;
        let backup = verified.map_or_else(|| spool(disk, dir, source), Ok)?;
        let replaced = diverged::replace_state(disk, &backup, node.id, dir, random);
        remove(disk, dir, SPOOL)?;
        let replaced = replaced?;
        set_owner(dir).map_err(RestoreError::io("change the owner of the files in", dir))?;
        return diverged::unmark(disk, dir).map(|()| replaced);
    }
    create(disk, || verified.map_or_else(|| spool(disk, dir, source), Ok), node, random, set_owner)
}

/// Converts a snapshot of etcd to a backup in the directory, and restores that.
fn restore_etcd(
    disk: &Disk,
    snapshot: etcd::EtcdSnapshot,
    node: &NewNode,
    random: [u64; 2],
    set_owner: &dyn Fn(&Path) -> io::Result<()>,
) -> Result<RestoredNode, RestoreError> {
    let (etcd, path) = (Some(etcd::EtcdSummary::of(&snapshot)), node.data.join(SPOOL));
    disk.create_dir(&node.data)?;
    let convert = move || Ok(snapshot.state.write(disk, &path).and_then(|_| Backup::open(disk, &path))?);
    create(disk, convert, node, random, set_owner).map(|restored| RestoredNode { etcd, ..restored })
}

/// Makes a new node in its existing directory, from the backup that `backup` returns. A failure leaves no file behind.
fn create(
    disk: &Disk,
    backup: impl FnOnce() -> Result<Backup, RestoreError>,
    node: &NewNode,
    random: [u64; 2],
    set_owner: &dyn Fn(&Path) -> io::Result<()>,
) -> Result<RestoredNode, RestoreError> {
    let dir = node.data.as_path();
    let lock = begin(disk, dir)?; // from here on, a server refuses to start on the directory
    let made = backup().and_then(|backup| make(disk, &backup, node, lock.clone(), random, set_owner));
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
    if let Some(data) = names.iter().find(|name| begins_with(name, refused)) {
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
    backup: &Backup,
    node: &NewNode,
    lock: DirLock,
    random: [u64; 2],
    set_owner: &dyn Fn(&Path) -> io::Result<()>,
) -> Result<RestoredNode, RestoreError> {
    let dir = node.data.as_path();
    let beginning = backup.restore_point(&node.members);
    let mut directory = Directory::open_locked(disk, dir, lock, &wal::Options::new(node.id, random[0]))?;
    directory.set_restored(beginning.position.id.term)?;
    let taker = Taker { node: node.id, incarnation: directory.meta().incarnation };
    backup.write(&beginning, taker, random[1], dir)?;
    remove(disk, dir, SPOOL)?;
    remove(disk, dir, damaged::MOVED)?; // the node now belongs to another cluster
    set_owner(dir).map_err(RestoreError::io("change the owner of the files in", dir))?;
    disk.sync_dir(dir).map_err(RestoreError::io("sync", dir))?;
    remove(disk, dir, MARKER)?;
    disk.sync_dir(dir).map_err(RestoreError::io("sync", dir))?;
    Ok(RestoredNode { source: backup.summary(), cluster: beginning.identity.cluster, etcd: None })
}

/// Returns `dir` if it exists, or else its nearest existing ancestor.
fn first_existing(dir: &Path) -> PathBuf {
    let named = dir.ancestors().filter(|place| *place != Path::new(""));
    named.map(Path::to_owned).find(|place| place.exists()).unwrap_or_else(|| ".".into())
}

/// Gives the new files and directories the same owner as `place`, the existing directory in which they were created.
/// Otherwise a restore run as root would create files that the server's user cannot open.
fn give_to_owner_of(place: &Path, dir: &Path) -> io::Result<()> {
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
    for name in names.iter().filter(|name| begins_with(name, &NODE_FILES) || *name == Path::new(SPOOL)) {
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

fn begins_with(name: &Path, beginnings: &[&str]) -> bool {
    name.to_str().is_some_and(|name| beginnings.iter().any(|beginning| name.starts_with(beginning)))
}

/// Checks the directory's markers at startup. Fails if a restore was interrupted, or if the node is diverged, removed or stale.
pub fn refuse_unfinished(disk: &Disk, dir: &Path) -> Result<(), String> {
    if diverged::is_marked(disk, dir) {
        return Err(diverged::refusal(dir));
    }
    let names = disk.list(dir).unwrap_or_default(); // a missing directory has no markers
    if names.iter().any(|name| name == Path::new(diverged::REMOVED)) {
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

impl RestoreError {
    /// To be used as `.map_err(RestoreError::io("sync", path))`.
    fn io<'a>(operation: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> RestoreError + 'a {
        move |source| RestoreError::Disk(Failed::to(operation, path)(source))
    }

    /// Returns the machine-readable error code and the exit code.
    pub fn code(&self) -> (&'static str, u8) {
        match self {
            RestoreError::Snapshot(SnapshotError::Damaged { .. }) | RestoreError::EtcdDamaged(_) => ("DAMAGED", 9),
            RestoreError::EtcdUnsupported(_) => ("TOO_LARGE", 2),
            RestoreError::EtcdStream => ("USAGE", 2),
            RestoreError::HasData(_) => ("HAS_DATA", 4),
            RestoreError::OtherCluster(_) => ("OTHER_CLUSTER", 4),
            RestoreError::TooOld(_) => ("TOO_OLD", 4),
            RestoreError::InUse(_) => ("IN_USE", 4),
            _ if self.is_full() => ("NO_SPACE", 8),
            _ => ("LOCAL", 1),
        }
    }

    /// Returns the remedy to show to the operator.
    pub fn hint(&self) -> String {
        match self {
            // A saved backup is readable by its owner only.
            RestoreError::Snapshot(SnapshotError::Disk(failed))
                if failed.source.kind() == io::ErrorKind::PermissionDenied =>
            {
                "restore it as root: the node's files will belong to the owner of their directory".to_owned()
            }
            RestoreError::Snapshot(error) => error.hint().to_owned(),
            RestoreError::HasData(_) => {
                "name an empty or a new directory; to replace that node's data permanently, move its directory away"
                    .to_owned()
            }
            RestoreError::OtherCluster(_) | RestoreError::TooOld(_) => {
                "take a new snapshot from the cluster's other nodes with `raftkv snapshot save`".to_owned()
            }
            RestoreError::EtcdDamaged(_) => "take a new snapshot with `etcdctl snapshot save`".to_owned(),
            RestoreError::EtcdUnsupported(_) => "remove that from etcd, and take a new snapshot".to_owned(),
            RestoreError::EtcdStream => "save it to a file, and name that file".to_owned(),
            RestoreError::InUse(_) => "stop the server, or name another directory".to_owned(),
            _ if self.is_full() => "free some space, or name a directory on another disk".to_owned(),
            _ => "see the system's message above".to_owned(),
        }
    }

    fn is_full(&self) -> bool {
        match self {
            RestoreError::Snapshot(error) => error.is_no_space(),
            RestoreError::Meta(error) => error.is_no_space(),
            RestoreError::Disk(failed) => failed.is_full(),
            _ => false,
        }
    }
}

impl From<Failed> for RestoreError {
    fn from(failed: Failed) -> Self {
        RestoreError::Disk(failed)
    }
}

impl From<SnapshotError> for RestoreError {
    fn from(error: SnapshotError) -> Self {
        RestoreError::Snapshot(error)
    }
}

impl From<WalError> for RestoreError {
    fn from(error: WalError) -> Self {
        match error {
            WalError::Locked { dir } => RestoreError::InUse(dir),
            error => RestoreError::Meta(error),
        }
    }
}

impl fmt::Display for RestoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RestoreError::Snapshot(error) => error.fmt(f),
            RestoreError::Meta(error) => error.fmt(f),
            RestoreError::HasData(file) => {
                write!(f, "the directory already contains a node's data: {}", file.display())
            }
            RestoreError::OtherCluster(cluster) => {
                write!(f, "cannot replace the node's state: this snapshot is from another cluster, {:016x}", cluster.0)
            }
            RestoreError::TooOld(own) => {
                write!(f, "cannot replace the node's state: this snapshot is older than {}", own.display())
            }
            RestoreError::InUse(dir) => write!(f, "{} is in use by a running server or restore", dir.display()),
            RestoreError::EtcdDamaged(text) | RestoreError::EtcdUnsupported(text) => f.write_str(text),
            RestoreError::EtcdStream => {
                f.write_str("the input is a snapshot of etcd, which cannot be read from a pipe")
            }
            RestoreError::Disk(failed) => failed.fmt(f),
        }
    }
}

impl std::error::Error for RestoreError {}

#[cfg(test)]
mod tests;
