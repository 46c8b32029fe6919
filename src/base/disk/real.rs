//! The operating system's files.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt, FileExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::fs::{
    AtFlags, CWD, Dir, FallocateFlags, FileType, FlockOperation, Mode, OFlags, RenameFlags, StatxFlags, fallocate,
    flock, fstat, fstatvfs, mkdirat, openat, renameat, renameat_with, statat, statx, unlinkat,
};
use rustix::io::Errno;

use super::anchor::Anchor;
use super::{Failed, FileId, FreeSpace, LockError};

/// The file that a running server holds locked.
const LOCK_FILE: &str = "LOCK";
/// Keys and values are private: other users of the machine can read neither the directory nor its files.
const DIR_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;

fn create_dir(dir: &Path) -> Result<(), Failed> {
    let parent = match dir.parent() {
        Some(parent) if parent != Path::new("") => parent,
        Some(_) => Path::new("."),
        None => return Ok(()), // the root always exists
    };
    if !dir.is_dir() {
        create_missing_dir(parent)?;
        match DirBuilder::new().mode(DIR_MODE).create(dir) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(Failed::to("create", dir)(error)),
            _ => {}
        }
        return sync_dir(parent);
    }
    // An earlier run may have been killed between creating the directory and syncing its name.
    match sync_dir(parent) {
        // We cannot have created the directory: creating and syncing it requires a readable parent on a file system that supports sync. (A
        // root file system may not support it, while a disk is mounted below it.)
        Err(failed) if cannot_be_ours(failed.source.kind()) => Ok(()),
        synced => synced,
    }
}

/// Creates an ancestor of the data directory. An ancestor holds none of our data, so it gets the user's default mode.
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
    count_sync(opened.sync_all()).map_err(Failed::to("sync", dir))
}

static SYNCS_COMPLETED: AtomicU64 = AtomicU64::new(0);

/// The number of syncs that have returned in this process. It tells a slow disk from one that hangs.
pub fn syncs_completed() -> u64 {
    SYNCS_COMPLETED.load(Ordering::Relaxed)
}

pub(super) fn count_sync<T>(result: T) -> T {
    SYNCS_COMPLETED.fetch_add(1, Ordering::Relaxed);
    result
}

/// Path operations on the operating system's files. Paths in an anchored directory are resolved from its descriptor.
#[derive(Clone, Debug, Default)]
pub(super) struct Files {
    anchor: Option<Arc<Anchor>>,
}

impl Files {
    pub(super) fn anchored(dir: &Path, is_vital: fn(&Path) -> bool) -> Result<Files, Failed> {
        create_dir(dir)?;
        Ok(Files { anchor: Some(Arc::new(Anchor::open(dir, is_vital).map_err(Failed::to("open", dir))?)) })
    }

    pub(super) fn displaced(&self) -> Option<PathBuf> {
        self.anchor.as_ref()?.displaced()
    }

    pub(super) fn create_dir(&self, dir: &Path) -> Result<(), Failed> {
        let Some((anchor, name)) = self.anchor.as_ref().and_then(|anchor| anchor.resolve(dir)) else {
            return create_dir(dir);
        };
        match mkdirat(anchor, name, Mode::from_raw_mode(DIR_MODE)) {
            Ok(()) | Err(Errno::EXIST) if name == Path::new(".") => Ok(()),
            Ok(()) | Err(Errno::EXIST) => {
                count_sync(rustix::fs::fsync(anchor)).map_err(|error| Failed::to("sync", dir)(error.into()))
            }
            Err(error) => Err(Failed::to("create", dir)(error.into())),
        }
    }

    pub(super) fn create(&self, path: &Path) -> io::Result<fs::File> {
        self.open_with(path, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL).inspect(|_| self.remember(path))
    }

    pub(super) fn open(&self, path: &Path) -> io::Result<fs::File> {
        self.open_with(path, OFlags::RDWR).inspect(|_| self.remember(path))
    }

    pub(super) fn open_to_read(&self, path: &Path) -> io::Result<fs::File> {
        self.open_with(path, OFlags::RDONLY)
    }

    pub(super) fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.forget(from);
        self.forget(to);
        let ((from_dir, from_name), (to_dir, to_name)) = (self.resolve(from), self.resolve(to));
        renameat(from_dir, from_name, to_dir, to_name)?;
        self.remember(to);
        Ok(())
    }

    pub(super) fn exchange(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.forget(to);
        let (from_dir, from_name) = self.resolve(from);
        let (to_dir, to_name) = self.resolve(to);
        renameat_with(from_dir, from_name, to_dir, to_name, RenameFlags::EXCHANGE)?;
        self.remember(to);
        Ok(())
    }

    pub(super) fn unlink(&self, path: &Path, flags: AtFlags) -> io::Result<()> {
        self.forget(path);
        let (dir, name) = self.resolve(path);
        Ok(unlinkat(dir, name, flags)?)
    }

    pub(super) fn is_only_name(&self, path: &Path, file: &fs::File) -> bool {
        let (dir, name) = self.resolve(path);
        let (Ok(named), Ok(open)) = (statat(dir, name, AtFlags::SYMLINK_NOFOLLOW), fstat(file)) else { return false };
        (named.st_dev, named.st_ino, named.st_nlink) == (open.st_dev, open.st_ino, 1)
    }

    pub(super) fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let opened = self.open_with(dir, OFlags::RDONLY | OFlags::DIRECTORY)?;
        let mut names = Vec::new();
        for entry in Dir::read_from(&opened)? {
            let entry = entry?;
            let kind = match entry.file_type() {
                // Not every file system stores the file type in the directory.
                FileType::Unknown => {
                    FileType::from_raw_mode(statat(&opened, entry.file_name(), AtFlags::SYMLINK_NOFOLLOW)?.st_mode)
                }
                kind => kind,
            };
            if kind == FileType::RegularFile {
                names.push(PathBuf::from(OsStr::from_bytes(entry.file_name().to_bytes())));
            }
        }
        names.sort();
        Ok(names)
    }

    pub(super) fn free_space(&self, dir: &Path) -> io::Result<FreeSpace> {
        let stat = fstatvfs(self.open_with(dir, OFlags::PATH)?)?;
        // A file system without a fixed number of inodes reports 0 of 0.
        let files = if stat.f_files == 0 { u64::MAX } else { stat.f_favail };
        let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
        Ok(FreeSpace { bytes: bytes(stat.f_bavail), total: bytes(stat.f_blocks), files })
    }

    pub(super) fn lock_dir(&self, dir: &Path) -> Result<Lock, LockError> {
        let path = dir.join(LOCK_FILE);
        lock(self.open_with(&path, OFlags::RDWR | OFlags::CREATE).map_err(Failed::to("open", &path))?, dir)
    }

    fn open_with(&self, path: &Path, flags: OFlags) -> io::Result<fs::File> {
        let (dir, name) = self.resolve(path);
        let open = || openat(dir, name, flags | OFlags::CLOEXEC, Mode::from_raw_mode(FILE_MODE));
        Ok(rustix::io::retry_on_intr(open)?.into())
    }

    fn resolve<'a>(&'a self, path: &'a Path) -> (BorrowedFd<'a>, &'a Path) {
        self.anchor.as_ref().and_then(|anchor| anchor.resolve(path)).unwrap_or((CWD, path))
    }

    fn remember(&self, path: &Path) {
        self.anchor.iter().for_each(|anchor| anchor.remember(path));
    }

    fn forget(&self, path: &Path) {
        self.anchor.iter().for_each(|anchor| anchor.forget(path));
    }
}

pub(super) fn id(file: &fs::File) -> io::Result<FileId> {
    // Old kernels and some sandboxes lack this call.
    let extended = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::BTIME).ok();
    let born = extended.filter(|found| found.stx_mask & StatxFlags::BTIME.bits() != 0).map(|found| found.stx_btime);
    let born_ns = born.map_or(0, |born| born.tv_sec.wrapping_mul(1_000_000_000).wrapping_add(born.tv_nsec.into()));
    Ok(FileId { inode: fstat(file)?.st_ino, born_ns: born_ns as u64 })
}

/// Allocates blocks for `from..to`. A file system without `fallocate` gets zeroes after the end of the file instead,
/// but at most `written_max` bytes. glibc's `posix_fallocate` would make a write for each block, and musl's would fail.
pub(super) fn allocate(file: &fs::File, from: u64, to: u64, written_max: u64) -> io::Result<()> {
    match rustix::io::retry_on_intr(|| fallocate(file, FallocateFlags::empty(), from, to - from)) {
        Err(Errno::OPNOTSUPP) => {}
        allocated => return Ok(allocated?),
    }
    let zeroes = super::direct::zeroes()?;
    let start = file.metadata()?.len();
    let end = to.min(start.saturating_add(written_max));
    for offset in (start..end).step_by(zeroes.len()) {
        let bytes = (end - offset).min(zeroes.len() as u64);
        file.write_all_at(&zeroes[..bytes as usize], offset)?;
    }
    // A network file system takes the blocks, or finds that it has none, only when the data reaches its server.
    count_sync(file.sync_data())
}

/// The locked file of a directory.
#[derive(Debug)]
pub(super) struct Lock(fs::File);

impl Drop for Lock {
    /// Unlocks explicitly. Closing is not enough, because a child that another thread is spawning holds a copy of the descriptor until exec.
    fn drop(&mut self) {
        let _ = flock(&self.0, FlockOperation::Unlock); // on failure, the last close releases the lock
    }
}

fn lock(file: fs::File, dir: &Path) -> Result<Lock, LockError> {
    let path = &dir.join(LOCK_FILE);
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Lock(file)),
        Err(Errno::WOULDBLOCK) => Err(LockError::Held(dir.to_owned())),
        Err(error @ (Errno::NOLCK | Errno::OPNOTSUPP | Errno::NOSYS)) => {
            let error = io::Error::from(error);
            let words = format!("its file system does not support locks ({error}); keep the data on a local disk");
            Err(Failed::to("lock", path)(io::Error::new(io::ErrorKind::Unsupported, words)).into())
        }
        Err(error) => Err(Failed::to("lock", path)(error.into()).into()),
    }
}

/// Returns the bytes that the calling thread has caused to be written to disk since it started, including writes through the page cache.
/// Returns `None` if the kernel does not report this.
pub fn thread_bytes_written() -> Option<u64> {
    // /proc is not used, because a process with `core-dumps = false` cannot read it.
    let mut usage = std::mem::MaybeUninit::<libc::rusage>::zeroed();
    // SAFETY: the call writes to one valid `rusage`, and all zeroes are a valid `rusage` too.
    let (result, usage) = unsafe { (libc::getrusage(libc::RUSAGE_THREAD, usage.as_mut_ptr()), usage.assume_init()) };
    u64::try_from(usage.ru_oublock).ok().filter(|_| result == 0).map(|blocks| blocks * 512)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn lock_dir(dir: &Path) -> Result<Lock, LockError> {
        Files::default().lock_dir(dir)
    }

    fn create(path: &Path) -> io::Result<fs::File> {
        Files::default().create(path)
    }

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).expect("it exists").permissions().mode() & 0o777
    }

    #[test]
    fn a_lock_is_released_although_its_descriptor_has_a_copy() {
        let dir = tempfile::tempdir().expect("a directory");
        let lock = lock_dir(dir.path()).expect("it is free");
        let _of_a_child = lock.0.try_clone().expect("a copy");
        assert!(matches!(lock_dir(dir.path()), Err(LockError::Held(_))));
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
    fn new_files_are_private_and_existing_modes_are_kept() {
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
        // A kernel directory that cannot be synced.
        assert_eq!(failed(sync_dir(Path::new("/proc")).expect_err("no disk")), ("sync", PathBuf::from("/proc")));
    }
}
