//! Locks etcd's files, and retires them in three durable steps (C-212). After each operation, etcd either finds all its
//! data or refuses to start. It never finds a directory that it would take for a new member's.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use base::disk::{Disk, Failed};
use datadir::layout::{self, MEMBER};
use etcd_format::placeholder;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::{FormerMember, TakeoverError};

/// Returns the directory in which a takeover of `data` leaves etcd's files.
pub fn copy_in(data: &Path) -> PathBuf {
    data.join(MEMBER).join("etcd-copy")
}

/// The directories `snap` and `wal` may be links or mount points, so they stay in place.
#[derive(Debug)]
pub(super) struct EtcdFiles {
    data: PathBuf,
    snap: PathBuf,
    wal: PathBuf,
}

impl EtcdFiles {
    pub(super) fn of(FormerMember { data, wal, .. }: FormerMember<'_>) -> EtcdFiles {
        let member = data.join(MEMBER);
        let wal = wal.map_or_else(|| member.join("wal"), Path::to_owned);
        EtcdFiles { data: data.to_owned(), snap: member.join("snap"), wal }
    }

    pub(super) fn database(&self) -> PathBuf {
        self.snap.join("db")
    }

    pub(super) fn is_replaced(&self) -> bool {
        placeholder::is_at(&Disk::real(), &self.database())
    }

    /// Takes the lock that a running etcd holds.
    pub(super) fn lock(&self) -> Result<File, TakeoverError> {
        let path = self.database();
        // NFS grants an exclusive lock only on a file that is open for writing.
        let file = File::options().read(true).write(true).open(&path).map_err(Failed::to("open", &path))?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(file),
            Err(Errno::WOULDBLOCK) => Err(TakeoverError::InUse(path)),
            Err(error) => Err(Failed::to("lock", &path)(error.into()).into()),
        }
    }

    /// Links each file into a directory that is laid out like `member`, and returns that directory. Of the files that
    /// cannot be linked, such as a log on another volume, only the database is copied, because it has all the data.
    pub(super) fn keep_copy(&self) -> Result<PathBuf, Failed> {
        let copy = copy_in(&self.data);
        remove_tree(&copy)?;
        Disk::real().create_dir(&copy)?;
        for (from, to) in [(&self.snap, copy.join("snap")), (&self.wal, copy.join("wal"))] {
            Disk::real().create_dir(&to)?;
            for name in files_of_etcd(from)? {
                let original = from.join(&name);
                let kept = to.join(&name);
                if fs::hard_link(&original, &kept).is_err() && original == self.database() {
                    let copied = fs::copy(&original, &kept).and_then(|_| File::open(&kept)?.sync_all());
                    copied.map_err(Failed::to("keep a copy of", &original))?;
                }
            }
            sync(&to)?;
        }
        Ok(copy)
    }

    /// Renames the placeholder over the database. From then on, etcd refuses to start.
    pub(super) fn replace_database(&self) -> Result<(), Failed> {
        // etcd deletes a file of this name when it starts.
        let unfinished = self.snap.join("db.tmp.raftkv");
        layout::write_placeholder(&unfinished)?;
        fs::rename(&unfinished, self.database()).map_err(Failed::to("rename", &unfinished))
    }

    /// Removes all but the placeholder, which first becomes durable.
    pub(super) fn remove_rest(&self) -> Result<(), Failed> {
        sync(&self.snap)?;
        for dir in [&self.snap, &self.wal] {
            if !exists(dir)? {
                continue;
            }
            let paths = files_of_etcd(dir)?.into_iter().map(|name| dir.join(name));
            for path in paths.filter(|path| *path != self.database()) {
                fs::remove_file(&path).map_err(Failed::to("remove", &path))?;
            }
            sync(dir)?;
        }
        Disk::real().create_dir(&self.data.join(MEMBER).join("wal"))
    }
}

/// Lists the files in `dir` that etcd has written. An operator's files, such as a saved snapshot, are left alone.
fn files_of_etcd(dir: &Path) -> Result<Vec<PathBuf>, Failed> {
    let is_etcds = |name: &str| match name.split_once('.') {
        Some((numbers, "wal" | "wal.broken" | "snap" | "snap.db" | "snap.broken" | "tmp")) => {
            numbers.chars().all(|letter| letter.is_ascii_hexdigit() || letter == '-')
        }
        _ => name == "db",
    };
    let mut names = layout::list(dir).map_err(Failed::to("list", dir))?;
    names.retain(|name| name.to_str().is_some_and(is_etcds));
    Ok(names)
}

/// Unlike [`Path::exists`], this does not take a denied permission for absence.
pub(super) fn exists(path: &Path) -> Result<bool, Failed> {
    path.try_exists().map_err(Failed::to("open", path))
}

pub(super) fn remove_tree(dir: &Path) -> Result<(), Failed> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(Failed::to("remove", dir)),
    }
}

pub(super) fn sync(dir: &Path) -> Result<(), Failed> {
    Disk::real().sync_dir(dir).map_err(Failed::to("sync", dir))
}
