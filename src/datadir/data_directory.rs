//! A node's data directory, whose [`State`] is recorded by marker files.
//!
//! ```text
//!            +--> RESTORING ----------------+    a restore writes the node's files (C-42)
//!            +--> DAMAGED ---> REJOINS -----+    damaged data is set aside, and the node gets a new copy (C-34)
//! Unmarked --+--> FORCING ---> FORCED ------+--> Unmarked    new files take the place of the old ones (C-137)
//!            +--> DIVERGED -----------------+    the state is wrong, until a restore replaces it (C-43)
//!            +--> REMOVED, STALE                 no node starts again (C-35, C-38)
//! ```
//!
//! Each step follows one rule: a marker is durable before the first file changes, and is renamed or removed only after
//! the last change is durable. After a crash, the marker therefore names the step to repeat.

mod damaged;
mod swap;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};

use base::disk::{DirLock, Disk, Failed, File};
use engine::node::enrolment;
use log::error;
use storage::wal::WalError;

pub use damaged::{ASIDE, FormerIdentity};

/// The name prefixes of a node's files.
const META_FILES: &str = "meta-";
pub(crate) const LOG_FILES: &str = "log-";
pub(crate) const SNAPSHOT_FILES: &str = "snapshot-";

/// The file of a member that is frozen for a move back to etcd (C-314). It is no [`State`], because the node runs.
pub const FREEZE_FILE: &str = "FROZEN";

const DIVERGED_REMEDY: &str = "Take a good state from the other nodes with `raftkv snapshot save good.snap`, put it in \
    place of this one with `raftkv snapshot restore good.snap` and this node's settings, and start the node. \
    Under etcd's flags, those settings are --data DIR and --id N, with the number of this node in its log";

/// A handle to a data directory, or to one of its subdirectories. The directory need not exist.
#[derive(Clone, Debug)]
pub struct DataDirectory {
    disk: Disk,
    path: PathBuf,
}

/// The state of a data directory. Each state but the last has a marker file of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The files of a forced new cluster are complete, and the old ones are being moved out.
    Forcing,
    /// The old files are out, and the new ones are being moved in.
    Forced,
    /// A restore is writing the node's files, or was interrupted.
    Restoring,
    /// The node was removed from its cluster.
    Removed,
    /// The node's state differs from that of the majority.
    Diverged,
    /// The directory is a copy, or was rolled back.
    Stale,
    /// Damaged data is being moved aside.
    Damaged,
    /// Damaged data was moved aside, and the node is not a voter again yet.
    Rejoins,
    Unmarked,
}

/// The marker files. The first one that exists gives the state: a node that rejoins may also be removed, for example.
const MARKERS: [(State, &str); 8] = [
    (State::Forcing, "FORCING"),
    (State::Forced, "FORCED"),
    (State::Restoring, "RESTORING"),
    (State::Removed, "REMOVED"),
    (State::Diverged, "DIVERGED"),
    (State::Stale, "STALE"),
    (State::Damaged, "DAMAGED"),
    (State::Rejoins, "REJOINS"),
];

impl State {
    pub(crate) fn marker(self) -> &'static str {
        let (_, name) = MARKERS.iter().find(|(state, _)| *state == self).expect("only `Unmarked` has no marker");
        name
    }
}

impl DataDirectory {
    pub fn new(disk: &Disk, path: &Path) -> DataDirectory {
        DataDirectory { disk: disk.clone(), path: path.to_owned() }
    }

    pub fn state(&self) -> Result<State, Failed> {
        let names = self.list()?;
        let found = MARKERS.iter().find(|(_, marker)| names.iter().any(|name| name == Path::new(marker)));
        Ok(found.map_or(State::Unmarked, |(state, _)| *state))
    }

    /// Whether the node has run under etcd's flags.
    pub fn has_enrolment(&self) -> bool {
        self.disk.open_to_read(&self.join(enrolment::NAME)).is_ok()
    }

    /// Fails unless a node may start with these files. The error has the remedy.
    pub fn check_usable(&self) -> Result<(), WalError> {
        let state = self.state()?;
        let dir = self.path.display();
        let marker = || self.join(state.marker()).display().to_string();
        let reason = match state {
            State::Forcing | State::Forced => {
                format!("--force-new-cluster was interrupted in {dir}: start the node as etcd to finish it")
            }
            State::Restoring => {
                format!("the restore of {dir} from a backup was interrupted: run `raftkv snapshot restore` again")
            }
            State::Removed => format!(
                "this node was removed from the cluster (see {}). To add it again, start it with an empty data directory \
                 and with the members in `peers` or `join`, and run `raftkv member add ID`",
                marker()
            ),
            State::Diverged => format!(
                "the state of this node differs from that of the majority; see {} for details. {DIVERGED_REMEDY}",
                marker()
            ),
            State::Stale => format!(
                "this data directory is a copy, or was rolled back, and must not vote (see {} for details). Start the \
                 node with the original. If that is lost, move this directory away, start the node, and run \
                 `raftkv member replace ID`. If there is no leader, stop all nodes, and run `raftkv recover plan` on \
                 their directories instead",
                marker()
            ),
            State::Damaged | State::Rejoins | State::Unmarked => return Ok(()),
        };
        Err(WalError::Refused { reason })
    }

    /// Keeps nodes from starting on the directory, because of `why`. Returns the message with which the running node
    /// stops, which it does even if the marker cannot be written.
    pub fn mark_unusable(&self, state: State, why: &str) -> String {
        assert!(matches!(state, State::Removed | State::Diverged | State::Stale), "{state:?} does not stop a node");
        // The marker has its final name from the start, so that it counts even if the text does not fit on the disk.
        let path = self.join(state.marker());
        let write = || {
            let file = self.create_marker(state)?;
            file.write_at(0, why.as_bytes()).map_err(Failed::to("write", &path))?;
            file.sync().map_err(Failed::to("sync", &path))?;
            self.sync()
        };
        if let Err(failed) = write() {
            error!("{failed}. The node must not be started with this data directory as it is");
        }
        match state {
            State::Diverged => format!("{why}. {DIVERGED_REMEDY}"),
            _ => why.to_owned(),
        }
    }

    /// Creates an empty marker, which is durable after the next [`DataDirectory::sync`].
    pub(crate) fn create_marker(&self, state: State) -> Result<File, Failed> {
        let path = self.join(state.marker());
        self.disk.create(&path).map_err(Failed::to("create", &path))
    }

    /// Durably leaves a state. The changes made in that state must be durable.
    pub(crate) fn leave(&self, state: State) -> Result<(), Failed> {
        self.remove(state.marker())?;
        self.sync()
    }

    /// Durably and atomically goes on to the next state. The changes made in `from` must be durable.
    fn advance(&self, from: State, to: State) -> Result<(), Failed> {
        let marker = self.join(from.marker());
        self.disk.rename(&marker, &self.join(to.marker())).map_err(Failed::to("rename", &marker))?;
        self.sync()
    }
}

/// Operations on files.
impl DataDirectory {
    pub(crate) fn disk(&self) -> &Disk {
        &self.disk
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn join(&self, name: impl AsRef<Path>) -> PathBuf {
        self.path.join(name)
    }

    pub(crate) fn subdirectory(&self, name: &str) -> DataDirectory {
        DataDirectory::new(&self.disk, &self.join(name))
    }

    /// Creates the directory unless it exists.
    pub fn create(&self) -> Result<(), Failed> {
        self.disk.create_dir(&self.path)
    }

    pub fn lock(&self) -> Result<DirLock, WalError> {
        Ok(self.disk.lock_dir(&self.path)?)
    }

    /// Creates the directory if necessary, and returns a handle that keeps it locked while it exists.
    pub(crate) fn locked(&self) -> Result<DataDirectory, WalError> {
        self.create()?;
        Ok(DataDirectory::new(&self.disk.with_lock(&self.path)?, &self.path))
    }

    /// Returns the sorted names of the files. A missing directory has none.
    pub(crate) fn list(&self) -> Result<Vec<PathBuf>, Failed> {
        match self.disk.list(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            names => names.map_err(Failed::to("list", &self.path)),
        }
    }

    pub fn sync(&self) -> Result<(), Failed> {
        self.disk.sync_dir(&self.path).map_err(Failed::to("sync", &self.path))
    }

    /// Removes a file if it exists.
    pub(crate) fn remove(&self, name: impl AsRef<Path>) -> Result<(), Failed> {
        let path = self.join(name);
        match self.disk.unlink(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(Failed::to("remove", &path)),
        }
    }

    /// Removes the directory with its files, if it exists.
    pub(crate) fn delete(&self) -> Result<(), Failed> {
        self.list()?.iter().try_for_each(|name| self.remove(name))?;
        let _ = self.disk.remove_dir(&self.path); // fails if it is missing, or has something that is not ours
        Ok(())
    }

    /// Durably moves the files that `is_moved` selects. After a crash, each of them is in one of the two directories.
    fn move_files(&self, to: &DataDirectory, is_moved: fn(&Path) -> bool) -> Result<(), Failed> {
        // An interrupted step may have deleted this directory already. Creating also syncs the parent, in which a
        // killed process may have left the marker unsynced.
        self.create()?;
        to.create()?;
        for name in self.list()?.iter().filter(|name| is_moved(name)) {
            let path = self.join(name);
            self.disk.move_to(&path, &to.path).map_err(Failed::to("move", &path))?;
        }
        to.sync()?;
        self.sync()
    }
}

/// Whether a node would treat a file with this name as its own.
pub(crate) fn is_node_file(name: &Path) -> bool {
    begins_with(name, &[META_FILES, LOG_FILES, SNAPSHOT_FILES])
}

/// Whether this is the name of a log segment or a meta file, which a running node must not lose (C-76).
pub fn is_log_or_meta(name: &Path) -> bool {
    begins_with(name, &[META_FILES, LOG_FILES]) && name.extension().is_none()
}

/// Whether `dir` has any of a cluster's data. A node that waits for its cluster has only meta files.
pub fn has_log_or_snapshot(dir: &Path) -> bool {
    let names = Disk::real().list(dir).unwrap_or_default();
    names.iter().any(|name| begins_with(name, &[LOG_FILES, SNAPSHOT_FILES]))
}

/// Whether this name shows that its directory is a node's, also if that node has no data at the moment.
pub(crate) fn is_sign_of_node(name: &Path) -> bool {
    let without_data = [State::Restoring, State::Forcing, State::Forced, State::Rejoins];
    let is_marker = without_data.iter().any(|state| name == Path::new(state.marker()));
    is_marker || is_log_or_meta(name) || name == Path::new(ASIDE)
}

pub(crate) fn begins_with(name: &Path, prefixes: &[&str]) -> bool {
    name.to_str().is_some_and(|name| prefixes.iter().any(|prefix| name.starts_with(prefix)))
}
