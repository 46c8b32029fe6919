//! A *disk reserve*: a file that holds disk space in advance, and is shrunk step by step when the disk is full.
//!
//! [`Disk::with_reserve`](super::Disk::with_reserve) returns a handle that releases reserved space when creating, renaming or writing a
//! file fails for lack of space. The blocks are really allocated, so no other process can use them. On copy-on-write
//! file systems they also provide the space for overwrites.
//!
//! Another process can take blocks as soon as they are released. So a whole file can also become the reserve
//! ([`Disk::recycle`]), and the reserve can become a file ([`Disk::take_reserve`]). That releases no block.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{Disk, File};

/// Minimum bytes released at once, because each release costs a sync.
const PIECE_BYTES: u64 = 1024 * 1024;
/// The most that a reserve grows at once on a file system without `fallocate`. The thread that writes those zeroes also
/// checks the free space, and the log waits if a check is late.
const WRITTEN_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// A file that reserves disk space. Clones share the file.
#[derive(Clone, Debug)]
pub struct DiskReserve {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    disk: Disk,
    path: PathBuf,
    /// The open file, if it exists.
    file: Mutex<Option<File>>,
    /// The file's length. Written under the lock.
    bytes: AtomicU64,
    /// No write releases these last bytes.
    kept: AtomicU64,
}

impl DiskReserve {
    /// Opens the reserve at `path`, and fills its holes, or else empties it. The file need not exist.
    /// `disk` must not itself use a reserve.
    pub fn open(disk: &Disk, path: PathBuf) -> io::Result<DiskReserve> {
        let file = match disk.open(&path) {
            Ok(file) => Some(file),
            // Other problems with the directory are reported by the first code that uses it.
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => None,
            Err(error) => return Err(error),
        };
        // A copy of the directory can have the length without the blocks. A failure must not prevent a start.
        if let Some(sparse) = file.as_ref().filter(|file| file.has_holes().unwrap_or(false)) {
            let filled = sparse.size().and_then(|bytes| sparse.allocate_unwritten(0, bytes));
            if filled.is_err() && disk.is_only_name(&path, sparse) {
                let _ = sparse.truncate(0);
            }
        }
        let bytes = file.as_ref().map_or(Ok(0), File::size)?;
        let (bytes, kept) = (AtomicU64::new(bytes), AtomicU64::new(0));
        let shared = Shared { disk: disk.clone(), path, file: Mutex::new(file), bytes, kept };
        Ok(DiskReserve { shared: Arc::new(shared) })
    }

    pub fn bytes(&self) -> u64 {
        self.shared.bytes.load(Ordering::Relaxed)
    }

    /// Keeps the last `bytes` for the next process that opens the reserve.
    pub fn keep(&self, bytes: u64) {
        self.shared.kept.store(bytes, Ordering::Relaxed);
    }

    /// Resizes the reserve to `bytes`. If growing fails, the size is unchanged. Without `fallocate`, it takes
    /// several calls to grow by much.
    pub fn resize(&self, bytes: u64) -> io::Result<()> {
        let mut file = self.lock();
        let before = self.bytes();
        if bytes == before {
            return Ok(());
        }
        if file.is_none() {
            *file = Some(self.shared.disk.create(&self.shared.path)?);
        }
        let open = file.as_ref().expect("opened or created");
        let resized =
            if bytes < before { open.truncate(bytes) } else { open.allocate_from(before, bytes, WRITTEN_BYTES_MAX) };
        if resized.is_err() {
            // A partial allocation is useless, so undo it.
            let _ = open.truncate(before.min(bytes));
        }
        self.note(open.size()?);
        resized
    }

    /// Releases at least `bytes`, or all that is left, on a full disk. Returns true if space was released and the caller should retry.
    pub(super) fn release(&self, bytes: u64) -> bool {
        let file = self.lock();
        let (Some(open), before) = (file.as_ref(), self.bytes()) else { return false };
        let after = before.saturating_sub(bytes.max(PIECE_BYTES)).max(self.shared.kept.load(Ordering::Relaxed));
        if after >= before || open.truncate(after).is_err() {
            return false;
        }
        // Journaling file systems reuse freed blocks only once the truncation is durable. Correctness does not depend on this sync.
        let _ = open.sync();
        self.note(open.size().unwrap_or(0));
        true
    }

    /// Deletes the reserve's file to free an inode. Returns false if there is no file or it cannot be deleted.
    pub(super) fn release_inode(&self) -> bool {
        let mut file = self.lock();
        if file.is_none() || self.shared.disk.unlink(&self.shared.path).is_err() {
            return false; // keep the file: it could not be created again while its name exists
        }
        *file = None;
        self.note(0);
        true
    }

    /// Adds the file at `path` to the reserve, if it is the larger of the two. Returns false if it stays as it is.
    pub(super) fn absorb(&self, path: &Path) -> io::Result<bool> {
        let Shared { disk, path: own, .. } = &*self.shared;
        let mut file = self.lock();
        let Ok(other) = disk.open(path) else { return Ok(false) };
        let bytes = other.size()?;
        if bytes <= self.bytes() || !disk.is_only_name(path, &other) || disk.rename(path, own).is_err() {
            return Ok(false);
        }
        let before = self.bytes();
        // The former file keeps its blocks while it is open, so they are free only for a moment.
        let former = file.take();
        let open = file.insert(other);
        self.note(bytes);
        self.sync_name()?;
        if former.is_some_and(|former| before > 0 && former.truncate(0).is_ok()) {
            // If this fails, the reserve has what it got.
            let _ = open.allocate_unwritten(bytes, bytes + before);
            self.note(open.size()?);
        }
        Ok(true)
    }

    /// Renames the reserve's file to `path` and returns it, which leaves the reserve empty. Returns `None` if nothing
    /// has changed.
    pub(super) fn move_to(&self, path: &Path) -> io::Result<Option<File>> {
        let Shared { disk, path: own, .. } = &*self.shared;
        let mut file = self.lock();
        let Some(open) = file.as_ref().filter(|_| self.bytes() > 0) else { return Ok(None) };
        if !disk.is_only_name(own, open) || disk.rename(own, path).is_err() {
            return Ok(None);
        }
        self.note(0);
        let moved = file.take();
        self.sync_name().map(|()| moved)
    }

    /// Makes a rename durable before the file is changed. After a power cut, it must not have its former name.
    fn sync_name(&self) -> io::Result<()> {
        self.shared.disk.sync_dir(self.shared.path.parent().expect("a file is in a directory"))
    }

    fn note(&self, bytes: u64) {
        self.shared.bytes.store(bytes, Ordering::Relaxed);
    }

    /// Locks the file and ignores poisoning. If a panic left the file and its recorded length inconsistent, the next call corrects them.
    fn lock(&self) -> MutexGuard<'_, Option<File>> {
        self.shared.file.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns whether the error means that the disk is full: no free blocks, no free inodes, or an exhausted quota.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Returns whether the error means that the disk cannot read back written data (EIO).
pub fn is_unreadable(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::EIO)
}

#[cfg(test)]
mod tests {
    use super::super::VirtualDisk;
    use super::*;

    fn reserve(bytes: u64) -> (VirtualDisk, Disk, DiskReserve) {
        let space = VirtualDisk::new();
        let disk = Disk::virtual_(space.clone());
        let reserve = DiskReserve::open(&disk, "/data/reserve".into()).expect("none yet");
        reserve.resize(bytes).expect("there is room");
        (space, disk, reserve)
    }

    #[test]
    fn a_write_that_finds_no_space_takes_it_from_the_reserve() {
        let (space, disk, reserve) = reserve(3 * PIECE_BYTES);
        space.set_free_space(Some(0));
        let path = Path::new("/data/file");
        let file = disk.with_reserve(&reserve).create(path).expect("a name");
        file.write_at(0, &[1; 5000]).expect("out of the reserve");
        assert_eq!(reserve.bytes(), 2 * PIECE_BYTES);
        file.write_at(5000, &[2; 5000]).expect("out of what was given");
        assert_eq!(reserve.bytes(), 2 * PIECE_BYTES);
        let large = vec![3; 3 * PIECE_BYTES as usize];
        assert!(is_full(&file.write_at(10_000, &large).expect_err("more than there is")));
        assert_eq!(reserve.bytes(), 0);
        let other = disk.open(path).expect("the same file");
        space.set_free_space(Some(0));
        assert!(is_full(
            &other.write_at(other.size().expect("a size"), &[4; 1]).expect_err("this handle draws on nothing")
        ));
    }

    #[test]
    fn a_reserve_keeps_its_size_after_failed_growth_and_reopening() {
        let (space, disk, reserve) = reserve(PIECE_BYTES);
        space.set_free_space(Some(100));
        assert!(is_full(&reserve.resize(2 * PIECE_BYTES).expect_err("no room")));
        assert_eq!(reserve.bytes(), PIECE_BYTES);
        reserve.resize(PIECE_BYTES / 2).expect("shorter always works");
        let again = DiskReserve::open(&disk, "/data/reserve".into()).expect("it is there");
        assert_eq!(again.bytes(), PIECE_BYTES / 2);
    }

    /// After a failed deletion, the reserve must keep its file open. Creating a new file would fail, because the name still exists.
    #[test]
    fn a_reserve_whose_file_cannot_be_removed_keeps_it() {
        let (space, _, reserve) = reserve(PIECE_BYTES);
        space.set_read_only(true);
        assert!(!reserve.release_inode());
        space.set_read_only(false);
        assert_eq!(reserve.bytes(), PIECE_BYTES);
        reserve.resize(2 * PIECE_BYTES).expect("it is still there");
    }

    #[test]
    fn a_reserve_that_absorbs_a_file_keeps_its_own_blocks_too() {
        let (space, disk, reserve) = reserve(100);
        let path = Path::new("/data/file");
        disk.create(path).and_then(|file| file.allocate(1_000)).expect("there is space");
        space.set_free_space(Some(0));
        disk.with_reserve(&reserve).recycle(path).expect("a good disk");
        assert_eq!((reserve.bytes(), disk.free_space(path).expect("a good disk").bytes), (1_100, 0));
    }

    /// A backup that consists of hard links must keep its contents.
    #[test]
    fn a_file_with_a_second_name_is_never_written_over() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = |name| directory.path().join(name);
        let reserve = DiskReserve::open(&Disk::real(), path("reserve")).expect("none yet");
        let disk = Disk::real().with_reserve(&reserve);
        for name in ["linked", "single"] {
            std::fs::write(path(name), name).expect("there is space");
        }
        std::fs::hard_link(path("linked"), path("backup")).expect("a link");
        disk.recycle(&path("linked")).expect("it is removed");
        assert_eq!((reserve.bytes(), path("linked").exists()), (0, false));
        disk.recycle(&path("single")).expect("it is renamed");
        assert_eq!((reserve.bytes(), path("single").exists()), (6, false));
        std::fs::hard_link(path("reserve"), path("second backup")).expect("a link");
        assert!(disk.take_reserve(&path("next")).expect("a good disk").is_none());
    }

    /// Otherwise the snapshot would be written to one file, and another would get its name.
    #[test]
    fn a_reserve_that_is_a_link_or_was_replaced_becomes_no_snapshot() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = |name| directory.path().join(name);
        std::fs::write(path("elsewhere"), "blocks").expect("there is space");
        std::os::unix::fs::symlink(path("elsewhere"), path("reserve")).expect("a link");
        let reserve = DiskReserve::open(&Disk::real(), path("reserve")).expect("a good disk");
        let disk = Disk::real().with_reserve(&reserve);
        assert!(disk.take_reserve(&path("next")).expect("a good disk").is_none());
        std::fs::remove_file(path("reserve")).expect("it is there");
        std::fs::write(path("reserve"), "").expect("there is space");
        assert!(disk.take_reserve(&path("next")).expect("a good disk").is_none());
    }

    #[test]
    fn a_reserve_that_was_copied_without_its_blocks_gets_them_c41a() {
        use std::os::unix::fs::MetadataExt as _;
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("reserve");
        std::fs::File::create(&path).and_then(|file| file.set_len(PIECE_BYTES)).expect("holes need no space");
        let reserve = DiskReserve::open(&Disk::real(), path.clone()).expect("a good disk");
        let allocated = std::fs::metadata(&path).expect("it exists").blocks() * 512;
        assert!(allocated >= reserve.bytes(), "{allocated} bytes have blocks");
    }

    #[test]
    #[allow(clippy::disallowed_methods, reason = "a filter holds for one thread")]
    fn without_fallocate_a_reserve_gets_its_blocks_in_short_steps_c41a() {
        let without_fallocate = || {
            crate::seccomp::tests::refuse(libc::SYS_fallocate, libc::SECCOMP_RET_ERRNO | libc::EOPNOTSUPP as u32);
            let directory = tempfile::tempdir().expect("a directory");
            let path = directory.path().join("reserve");
            let reserve = DiskReserve::open(&Disk::real(), path.clone()).expect("none yet");
            let wanted = WRITTEN_BYTES_MAX + 100;
            for expected in [WRITTEN_BYTES_MAX, wanted] {
                reserve.resize(wanted).expect("there is space");
                assert_eq!(reserve.bytes(), expected);
            }
            assert!(!Disk::real().open(&path).and_then(|file| file.has_holes()).expect("it exists"));
        };
        std::thread::spawn(without_fallocate).join().expect("the checks pass");
    }

    #[test]
    fn blocks_are_real_on_this_machine() {
        use std::os::unix::fs::MetadataExt as _;
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("reserve");
        let reserve = DiskReserve::open(&Disk::real(), path.clone()).expect("none yet");
        reserve.resize(PIECE_BYTES).expect("there is room");
        let found = std::fs::metadata(&path).expect("it is there");
        assert!(found.blocks() * 512 >= PIECE_BYTES, "{} blocks", found.blocks());
        assert!(reserve.release(10) && reserve.bytes() == 0);
        assert!(!reserve.release(10), "it has nothing more");
        assert!(reserve.release_inode() && !path.exists());
    }
}
