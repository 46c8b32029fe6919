//! The operating system's files.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{flock, statvfs, FlockOperation};
use rustix::io::Errno;

use super::{Failed, FreeSpace, LockError};

/// The file that a running server holds locked.
const LOCK_FILE: &str = "LOCK";
/// Keys and values are their owner's: other users of the machine read neither directory nor files.
const DIR_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;

pub(super) fn create_dir(dir: &Path) -> Result<(), Failed> {
    let parent = match dir.parent() {
        Some(parent) if parent != Path::new("") => parent,
        Some(_) => Path::new("."),
        None => return Ok(()), // the root: nobody has created it
    };
    if !dir.is_dir() {
        create_missing_dir(parent)?;
        match DirBuilder::new().mode(DIR_MODE).create(dir) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(Failed::to("create", dir)(error)),
            _ => {}
        }
        return sync_dir(parent);
    }
    // An earlier start may have been killed between the directory and the sync of its name.
    match sync_dir(parent) {
        // It was not made by us: who makes it and syncs it afterwards may read its parent, on a file system that can be synced
        // (the root of a system may be one that cannot, with a disk mounted below it).
        Err(failed) if cannot_be_ours(failed.source.kind()) => Ok(()),
        synced => synced,
    }
}

/// A directory above the data: it holds nothing of ours, so it has the mode that the user's directories have.
fn create_missing_dir(dir: &Path) -> Result<(), Failed> {
    if dir.is_dir() {
        return Ok(());
    }
    let parent = dir.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
    create_missing_dir(parent)?;
    match fs::create_dir(dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(Failed::to("create", dir)(error)),
        _ => sync_dir(parent),
    }
}

fn cannot_be_ours(error: io::ErrorKind) -> bool {
    use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem, Unsupported};
    matches!(error, PermissionDenied | InvalidInput | ReadOnlyFilesystem | Unsupported)
}

fn sync_dir(dir: &Path) -> Result<(), Failed> {
    let opened = fs::File::open(dir).map_err(Failed::to("open", dir))?;
    opened.sync_all().map_err(Failed::to("sync", dir))
}

pub(super) fn create(path: &Path) -> io::Result<fs::File> {
    OpenOptions::new().read(true).write(true).create_new(true).mode(FILE_MODE).open(path)
}

pub(super) fn open(path: &Path) -> io::Result<fs::File> {
    OpenOptions::new().read(true).write(true).open(path)
}

pub(super) fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            names.push(PathBuf::from(entry.file_name()));
        }
    }
    names.sort();
    Ok(names)
}

/// `posix_fallocate`: where the file system cannot do it, the library writes into each block.
pub(super) fn allocate(file: &fs::File, bytes: u64) -> io::Result<()> {
    let bytes = libc::off_t::try_from(bytes).map_err(|_| io::ErrorKind::FileTooLarge)?;
    loop {
        // SAFETY: a call on a descriptor that `file` keeps open; it touches no memory of this process.
        match unsafe { libc::posix_fallocate(file.as_raw_fd(), 0, bytes) } {
            0 => return Ok(()),
            libc::EINTR => {}
            error => return Err(io::Error::from_raw_os_error(error)),
        }
    }
}

pub(super) fn free_space(dir: &Path) -> io::Result<FreeSpace> {
    let stat = statvfs(dir)?;
    // A file system without a fixed number of files says 0 of 0.
    let files = if stat.f_files == 0 { u64::MAX } else { stat.f_favail };
    let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
    Ok(FreeSpace { bytes: bytes(stat.f_bavail), total: bytes(stat.f_blocks), files })
}

/// A directory's locked file.
#[derive(Debug)]
pub(super) struct Lock(fs::File);

impl Drop for Lock {
    /// Closing is not enough: a child that another thread is starting has a copy of the descriptor until its exec.
    fn drop(&mut self) {
        let _ = flock(&self.0, FlockOperation::Unlock); // then the last close releases it
    }
}

pub(super) fn lock_dir(dir: &Path) -> Result<Lock, LockError> {
    let path = dir.join(LOCK_FILE);
    let opened = OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(FILE_MODE).open(&path);
    let file = opened.map_err(Failed::to("open", &path))?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Lock(file)),
        Err(Errno::WOULDBLOCK) => Err(LockError::Held),
        Err(error @ (Errno::NOLCK | Errno::OPNOTSUPP | Errno::NOSYS)) => {
            let error = io::Error::from(error);
            let words = format!("its file system gives no locks ({error}); keep the data on a local disk");
            Err(Failed::to("lock", &path)(io::Error::new(io::ErrorKind::Unsupported, words)).into())
        }
        Err(error) => Err(Failed::to("lock", &path)(error.into()).into()),
    }
}

/// Bytes that the calling thread made the kernel write to disk since it was started, page cache included;
/// `None` where the kernel does not tell.
pub fn thread_bytes_written() -> Option<u64> {
    // Not from /proc, which is closed to a process with `core-dumps = false`.
    let mut usage = std::mem::MaybeUninit::<libc::rusage>::zeroed();
    // SAFETY: the call writes to one valid rusage, of which zeroes are a value too.
    let (result, usage) = unsafe { (libc::getrusage(libc::RUSAGE_THREAD, usage.as_mut_ptr()), usage.assume_init()) };
    u64::try_from(usage.ru_oublock).ok().filter(|_| result == 0).map(|blocks| blocks * 512)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).expect("it exists").permissions().mode() & 0o777
    }

    #[test]
    fn a_lock_ends_although_its_descriptor_has_a_copy() {
        let dir = tempfile::tempdir().expect("a directory");
        let lock = lock_dir(dir.path()).expect("it is free");
        let _of_a_child = lock.0.try_clone().expect("a copy");
        assert!(matches!(lock_dir(dir.path()), Err(LockError::Held)));
        drop(lock);
        lock_dir(dir.path()).expect("it is free again");
    }

    #[test]
    fn a_directory_is_created_once_and_synced_each_time() {
        let base = tempfile::tempdir().expect("a directory");
        let dir = base.path().join("a").join("b");
        for _ in 0..2 {
            create_dir(&dir).expect("it can be created, and exist");
            assert!(dir.is_dir());
        }
        create_dir(Path::new("/")).expect("it exists");
        create_dir(Path::new(".")).expect("it exists");
    }

    #[test]
    fn new_data_is_its_owner_s_alone_and_old_data_stays_as_it_is() {
        let base = tempfile::tempdir().expect("a directory");
        let (dir, old) = (base.path().join("data"), base.path().join("old"));
        create_dir(&dir).expect("created");
        create(&dir.join("file")).expect("created");
        lock_dir(&dir).expect("locked");
        assert_eq!([mode(&dir), mode(&dir.join("file")), mode(&dir.join(LOCK_FILE))], [0o700, 0o600, 0o600]);

        DirBuilder::new().mode(0o755).create(&old).expect("created");
        fs::File::create(old.join(LOCK_FILE)).expect("created");
        let before = [mode(&old), mode(&old.join(LOCK_FILE))];
        create_dir(&old).expect("it exists");
        lock_dir(&old).expect("locked");
        assert_eq!([mode(&old), mode(&old.join(LOCK_FILE))], before);
    }

    #[test]
    fn a_failure_names_the_operation_and_its_path() {
        let base = tempfile::tempdir().expect("a directory");
        let file = base.path().join("file");
        create(&file).expect("created");
        let failed = |failed: Failed| (failed.operation, failed.path);
        let refused = create_dir(&file.join("data")).expect_err("a file has no directories");
        assert_eq!(failed(refused), ("create", file.join("data")));
        assert_eq!(failed(sync_dir(&base.path().join("gone")).expect_err("gone")), ("open", base.path().join("gone")));
        let Err(LockError::Io(refused)) = lock_dir(&file) else { panic!("a file cannot be locked as a directory") };
        assert_eq!(failed(refused), ("open", file.join(LOCK_FILE)));
        // A directory of the kernel's that cannot be synced.
        assert_eq!(failed(sync_dir(Path::new("/proc")).expect_err("no disk")), ("sync", PathBuf::from("/proc")));
    }
}
