//! A directory that is opened once (C-76). Paths below it are resolved from its descriptor, so a node keeps writing to the same directory
//! regardless of later mounts and renames.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::fs::{AtFlags, Mode, OFlags, Stat, fstat, open, stat, statat};
use rustix::io::Errno;

/// An open directory. Also tracks the files that `is_vital` selects, to detect when another process removes or replaces them.
#[derive(Debug)]
pub(super) struct Anchor {
    path: PathBuf,
    directory: OwnedFd,
    identity: Identity,
    is_vital: fn(&Path) -> bool,
    /// The vital files that were opened for writing or renamed through this anchor, by name.
    vital: Mutex<BTreeMap<PathBuf, Identity>>,
}

/// Device and inode.
type Identity = (u64, u64);

fn identity(stat: &Stat) -> Identity {
    (stat.st_dev, stat.st_ino)
}

impl Anchor {
    pub(super) fn open(path: &Path, is_vital: fn(&Path) -> bool) -> io::Result<Anchor> {
        let directory = open(path, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        let identity = identity(&fstat(&directory)?);
        Ok(Anchor { path: path.to_owned(), directory, identity, is_vital, vital: Mutex::default() })
    }

    /// Returns the descriptor and the relative name for a path inside the directory, or `None` for any other path.
    pub(super) fn resolve<'a>(&'a self, path: &'a Path) -> Option<(BorrowedFd<'a>, &'a Path)> {
        let name = path.strip_prefix(&self.path).ok()?;
        Some((self.directory.as_fd(), if name == Path::new("") { Path::new(".") } else { name }))
    }

    /// Records the identity of a file that the node has opened or renamed, if the file is vital.
    pub(super) fn remember(&self, path: &Path) {
        let Some((directory, name)) = self.resolve(path).filter(|(_, name)| (self.is_vital)(name)) else { return };
        if let Ok(stat) = statat(directory, name, AtFlags::empty()) {
            self.vital().insert(name.to_owned(), identity(&stat));
        }
    }

    /// Stops tracking a name that the node is about to remove or replace.
    pub(super) fn forget(&self, path: &Path) {
        if let Some((_, name)) = self.resolve(path) {
            self.vital().remove(name);
        }
    }

    /// Returns the path of the directory or of a vital file, if that path is missing or now refers to another file.
    pub(super) fn displaced(&self) -> Option<PathBuf> {
        let is_displaced = |found: Result<Stat, Errno>, known: Identity| match found {
            Ok(stat) => identity(&stat) != known,
            Err(error) => [Errno::NOENT, Errno::NOTDIR].contains(&error),
        };
        if is_displaced(stat(&self.path), self.identity) {
            return Some(self.path.clone());
        }
        // The lock is not held during the system calls, so the node itself may have removed a file since.
        let files = self.vital().clone();
        let displaced = files.into_iter().find(|(name, known)| {
            is_displaced(statat(&self.directory, name, AtFlags::empty()), *known)
                && self.vital().get(name) == Some(known)
        });
        displaced.map(|(name, _)| self.path.join(name))
    }

    fn vital(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Identity>> {
        self.vital.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::disk::Disk;

    fn anchored(dir: &Path) -> Disk {
        Disk::anchored(dir, |name| name.to_string_lossy().starts_with("log-")).expect("a directory")
    }

    #[test]
    fn a_directory_that_takes_the_path_is_noticed_and_left_alone_c76() {
        let base = tempfile::tempdir().expect("a directory");
        let (data, hidden) = (base.path().join("data"), base.path().join("hidden"));
        let disk = anchored(&data);
        assert_eq!(disk.displaced(), None);
        fs::rename(&data, &hidden).expect("renamed");
        assert_eq!(disk.displaced(), Some(data.clone()));
        fs::create_dir(&data).expect("created");
        fs::write(data.join("log-1"), "the volume's").expect("written");
        disk.create(&data.join("log-1.tmp")).expect("created");
        disk.rename(&data.join("log-1.tmp"), &data.join("log-1")).expect("renamed");
        disk.sync_dir(&data).expect("synced");
        assert_eq!(disk.list(&data).expect("listed"), [Path::new("log-1")]);
        assert_eq!(fs::read(data.join("log-1")).expect("read"), b"the volume's");
        assert!(hidden.join("log-1").exists());
        assert_eq!(disk.displaced(), Some(data));
    }

    #[test]
    fn only_vital_files_that_others_remove_or_replace_are_noticed_c76() {
        let base = tempfile::tempdir().expect("a directory");
        let (disk, path) = (anchored(base.path()), |name: &str| base.path().join(name));
        let _open = ["log-1", "log-2", "log-3", "other"].map(|name| disk.create(&path(name)).expect("created"));
        disk.unlink(&path("log-1")).expect("removed");
        disk.rename(&path("log-2"), &path("log-3")).expect("renamed");
        fs::remove_file(path("other")).expect("removed");
        assert_eq!(disk.displaced(), None);
        fs::remove_file(path("log-3")).expect("removed");
        assert_eq!(disk.displaced(), Some(path("log-3")));
        fs::write(path("log-3"), "").expect("written");
        assert_eq!(disk.displaced(), Some(path("log-3")));
    }
}
