//! A data directory made of a backup: that of a node that belongs to no cluster yet and knows how its cluster is to begin
//! (C-42); and what a start makes of it.
//!
//! While the files are written the directory has a marker, which goes last. A start refuses a directory with one, and another
//! restore begins anew there.

pub mod damaged;
mod diverged;

use std::fmt;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use engine::disk::{DirLock, Disk, Failed, LockError};
use engine::snapshot::{read_stream, Backup, SnapshotError, Summary, Taker};
use engine::wal::{self, Directory, WalError};
use log::warn;
use protocol::format::{Format, Member};
use protocol::{ClusterId, NodeId};

pub use diverged::{mark as mark_diverged, mark_removed, mark_stale};

/// Says that the directory's files are being written.
const MARKER: &str = "RESTORING";
/// What was read from a stream, until it is verified and rewritten.
const SPOOL: &str = "RESTORING.source";
/// How the names of a node's files begin.
const NODE_FILES: [&str; 3] = ["meta-", "log-", "snapshot-"];
/// That of the log's: nobody but a server writes these.
const LOG_FILES: &str = "log-";

/// Where the backup comes from.
pub enum Source {
    /// A file.
    File(PathBuf),
    /// Anything that can be read once.
    Stream(Box<dyn Read>),
}

impl Source {
    /// `-` is standard input. A pipe or a device is read as a stream.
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

/// Whether the node in this directory has stopped because its state differs from its cluster's (C-43).
pub fn has_diverged(dir: &Path) -> bool {
    diverged::is_marked(&Disk::real(), dir)
}

/// Whose directory is to be made.
#[derive(Clone, Debug)]
pub struct NewNode {
    /// Its number.
    pub id: NodeId,
    /// Its directory.
    pub data: PathBuf,
    /// The members of its cluster, itself included, as its `--peers` will say.
    pub members: Vec<Member>,
}

/// What was made.
#[derive(Clone, Copy, Debug)]
pub struct RestoredNode {
    /// The backup.
    pub source: Summary,
    /// The provisional id of the cluster that the node is to form: the same on all of its founders.
    pub cluster: ClusterId,
}

impl RestoredNode {
    /// The node belongs to the backup's cluster, and goes on there.
    pub fn is_replaced_state(&self) -> bool {
        self.cluster == self.source.cluster
    }

    /// As one JSON object.
    pub fn json(&self) -> serde_json::Value {
        let Summary { cluster, position, keys, sessions, .. } = self.source;
        serde_json::json!({
            "ok": true, "cluster": format!("{:016x}", self.cluster.0), "from_cluster": format!("{:016x}", cluster.0),
            "revision": position.id.index.0, "keys": keys, "sessions": sessions,
        })
    }
}

impl fmt::Display for RestoredNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Summary { cluster, position, keys, .. } = self.source;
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

/// Why no directory was made. What was written of it was removed, or is refused by a start.
#[derive(Debug)]
pub enum RestoreError {
    /// The backup cannot be used, or not be written.
    Snapshot(SnapshotError),
    /// The meta files cannot be written.
    Meta(WalError),
    /// The directory has this file of a node.
    HasData(PathBuf),
    /// The node's state differs from its cluster's (C-43), and this is a snapshot of another cluster.
    OtherCluster(ClusterId),
    /// The same, and the node has this snapshot, which is newer.
    TooOld(PathBuf),
    /// A server runs there, or another restore.
    InUse(PathBuf),
    /// Neither of these.
    Disk(Failed),
}

/// Makes the data directory of a node from a backup. All of it is durable when this returns. `random`: the system's entropy.
pub fn restore(
    source: Source,
    node: &NewNode,
    random: impl Fn() -> io::Result<u64>,
) -> Result<RestoredNode, RestoreError> {
    if let Source::File(path) = &source {
        // What is left of an interrupted restore is removed; that must not be the backup.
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

/// `settle`: what is to be done with the directory before its files count.
fn restore_on(
    disk: &Disk,
    source: Source,
    node: &NewNode,
    random: [u64; 2],
    settle: &dyn Fn(&Path) -> io::Result<()>,
) -> Result<RestoredNode, RestoreError> {
    let dir = node.data.as_path();
    // Before anything is written; a stream is verified once it is a file.
    let verified = match &source {
        Source::File(path) => Some(Backup::open(disk, path)?),
        Source::Stream(_) => None,
    };
    disk.create_dir(dir)?;
    if diverged::is_marked(disk, dir) {
        remove(disk, dir, SPOOL)?;
        let backup = verified.map_or_else(|| spool(disk, dir, source), Ok)?;
        let replaced = diverged::replace_state(disk, &backup, node.id, dir, random);
        remove(disk, dir, SPOOL)?;
        let replaced = replaced?;
        settle(dir).map_err(RestoreError::io("change the owner of the files in", dir))?;
        return diverged::unmark(disk, dir).map(|()| replaced);
    }
    let lock = begin(disk, dir)?; // a start refuses the directory from here on
    let made = verified
        .map_or_else(|| spool(disk, dir, source), Ok)
        .and_then(|backup| make(disk, &backup, node, lock.clone(), random, settle));
    if made.is_err() {
        // If that fails, too, the marker stays, and says what to do.
        let _ = clear(disk, dir).and_then(|()| remove(disk, dir, MARKER));
    }
    made
}

/// Locks the directory, refuses one with data, and puts the marker there.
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

/// Writes a stream to a file of the directory, and stops at its first wrong byte.
fn spool(disk: &Disk, dir: &Path, source: Source) -> Result<Backup, RestoreError> {
    let Source::Stream(stream) = source else { unreachable!("a file was verified") };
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

/// Writes the node's files; the directory is a node's once the marker is gone.
fn make(
    disk: &Disk,
    backup: &Backup,
    node: &NewNode,
    lock: DirLock,
    random: [u64; 2],
    settle: &dyn Fn(&Path) -> io::Result<()>,
) -> Result<RestoredNode, RestoreError> {
    let dir = node.data.as_path();
    let beginning = backup.beginning(&node.members);
    let mut directory = Directory::open_locked(disk, dir, lock, &wal::Options::new(node.id, random[0]))?;
    directory.set_restored(beginning.position.id.term)?;
    let taker = Taker { node: node.id, incarnation: directory.meta().incarnation };
    backup.write(&beginning, taker, random[1], dir)?;
    remove(disk, dir, SPOOL)?;
    remove(disk, dir, damaged::MOVED)?; // it belongs to another cluster now
    settle(dir).map_err(RestoreError::io("change the owner of the files in", dir))?;
    disk.sync_dir(dir).map_err(RestoreError::io("sync", dir))?;
    remove(disk, dir, MARKER)?;
    disk.sync_dir(dir).map_err(RestoreError::io("sync", dir))?;
    Ok(RestoredNode { source: backup.summary(), cluster: beginning.format.cluster })
}

/// The directory, or the nearest one above it that exists.
fn first_existing(dir: &Path) -> PathBuf {
    let named = dir.ancestors().filter(|place| *place != Path::new(""));
    named.map(Path::to_owned).find(|place| place.exists()).unwrap_or_else(|| ".".into())
}

/// Whoever restores as root makes files that the server's own user cannot open. They, and what was created to hold them, belong
/// to whom the `place` belongs in which they were made.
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

/// Removes everything that an earlier restore has written, but for the marker.
fn clear(disk: &Disk, dir: &Path) -> Result<(), RestoreError> {
    let names = disk.list(dir).map_err(RestoreError::io("list", dir))?;
    for name in names.iter().filter(|name| begins_with(name, &NODE_FILES) || *name == Path::new(SPOOL)) {
        let path = dir.join(name);
        disk.unlink(&path).map_err(RestoreError::io("remove", &path))?;
    }
    disk.sync_dir(dir).map_err(RestoreError::io("sync", dir))
}

/// Removes a file, if it is there.
fn remove(disk: &Disk, dir: &Path, name: &str) -> Result<(), RestoreError> {
    let path = dir.join(name);
    match disk.unlink(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(RestoreError::io("remove", &path)(error)),
        _ => Ok(()),
    }
}

/// Whether a node would take a file of this name for its own.
pub fn is_node_file(name: &Path) -> bool {
    begins_with(name, &NODE_FILES)
}

/// Whether this is a segment or a meta file: a running node must not lose one (C-76).
pub fn is_log_or_meta(name: &Path) -> bool {
    begins_with(name, &[LOG_FILES, "meta-"]) && name.extension().is_none()
}

fn begins_with(name: &Path, beginnings: &[&str]) -> bool {
    name.to_str().is_some_and(|name| beginnings.iter().any(|beginning| name.starts_with(beginning)))
}

/// At a start: why a directory is refused, if a restore has not finished it, or if its state is known to be wrong.
pub fn refuse_unfinished(disk: &Disk, dir: &Path) -> Result<(), String> {
    if diverged::is_marked(disk, dir) {
        return Err(diverged::refusal(dir));
    }
    let names = disk.list(dir).unwrap_or_default(); // one that is not there is no unfinished one
    if names.iter().any(|name| name == Path::new(diverged::REMOVED)) {
        return Err(format!(
            "the cluster has removed this node's disk ({} says how). To have the node back, start it with a new data directory \
             and --join, and admit it with `raftkv member add`",
            dir.join(diverged::REMOVED).display()
        ));
    }
    if names.iter().any(|name| name == Path::new(diverged::STALE)) {
        return Err(format!(
            "this data directory is a copy, or was rolled back, and must not vote ({} says how that was found). Start the node with \
             the original. If that is lost, remove this directory: `raftkv member replace` then admits the new one",
            dir.join(diverged::STALE).display()
        ));
    }
    if !names.iter().any(|name| name == Path::new(MARKER)) {
        return Ok(());
    }
    Err(format!(
        "{} was to be restored from a backup, and that was interrupted: run `raftkv snapshot restore` again",
        dir.display()
    ))
}

/// At a start of a restored node whose cluster is not formed: what it forms. `beginning` is its snapshot's Format, `members` are
/// the settings'. The members are those it was restored for; where it is to be alone, its addresses are still the settings' to say.
pub fn formation(dir: &Path, members: &[Member], beginning: &Format) -> Result<Format, String> {
    let ids = |members: &[Member]| members.iter().map(|member| member.id).collect::<Vec<_>>();
    let names = |members: &[Member]| {
        let names: Vec<String> = members.iter().map(|member| member.id.to_string()).collect();
        format!("node{} {}", if names.len() == 1 { "" } else { "s" }, names.join(", "))
    };
    let restored = &beginning.members;
    if ids(members) != ids(restored) {
        return Err(format!(
            "{} was restored for a cluster of {}, and --peers names {}: start it with the --peers of the restore, or remove \
             the directory and restore it with these",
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
        return Ok(Format { cluster: beginning.cluster, members: typed });
    }
    let list = restored.iter().map(|member| format!("{}={}/{}", member.id, member.client_address, member.peer_address));
    let list = list.collect::<Vec<_>>().join(",");
    warn!("--peers has other addresses than the list that this node was restored with, which counts: {list}");
    Ok(beginning.clone())
}

impl RestoreError {
    /// To be used as `.map_err(RestoreError::io("sync", path))`.
    fn io<'a>(operation: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> RestoreError + 'a {
        move |source| RestoreError::Disk(Failed::to(operation, path)(source))
    }

    /// For programs: a name, and the exit code.
    pub fn code(&self) -> (&'static str, u8) {
        match self {
            RestoreError::Snapshot(SnapshotError::Damaged { .. }) => ("DAMAGED", 9),
            RestoreError::HasData(_) => ("HAS_DATA", 4),
            RestoreError::OtherCluster(_) => ("OTHER_CLUSTER", 4),
            RestoreError::TooOld(_) => ("TOO_OLD", 4),
            RestoreError::InUse(_) => ("IN_USE", 4),
            _ if self.is_full() => ("NO_SPACE", 8),
            _ => ("LOCAL", 1),
        }
    }

    /// What to do.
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
                "name an empty or a new directory; to replace that node's data for good, move its directory away"
                    .to_owned()
            }
            RestoreError::OtherCluster(_) | RestoreError::TooOld(_) => {
                "`raftkv snapshot save` takes a new one from the cluster's other nodes".to_owned()
            }
            RestoreError::InUse(_) => "stop the server, or name another directory".to_owned(),
            _ if self.is_full() => "make room, or name a directory on another disk".to_owned(),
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
            RestoreError::HasData(file) => write!(f, "the directory has data of a node: {}", file.display()),
            RestoreError::OtherCluster(cluster) => {
                write!(
                    f,
                    "the node's own state is to be replaced, and this is one of another cluster, {:016x}",
                    cluster.0
                )
            }
            RestoreError::TooOld(own) => {
                write!(f, "the node's own state is to be replaced, and this one is older than {}", own.display())
            }
            RestoreError::InUse(dir) => write!(f, "{} is in use by a running server or restore", dir.display()),
            RestoreError::Disk(failed) => failed.fmt(f),
        }
    }
}

impl std::error::Error for RestoreError {}

#[cfg(test)]
mod tests;
