//! Blocks that a node holds before it needs them: a file that is given up piece by piece when the disk is full.
//!
//! [`Disk::drawing_on`](super::Disk::drawing_on) makes a handle whose creations, renames and writes take from a reserve
//! what the file system refuses them. The blocks are real (`posix_fallocate`), so no other process can have them, and on
//! file systems that copy what is overwritten they serve for the copies.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{Disk, File};

/// Given up at a time, at least: each piece costs a sync.
const PIECE_BYTES: u64 = 1024 * 1024;

/// A reserve. Clones share it.
#[derive(Clone, Debug)]
pub struct Reserve {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    disk: Disk,
    path: PathBuf,
    /// Open once there is one.
    file: Mutex<Option<File>>,
    /// The file's length. Written under the lock.
    bytes: AtomicU64,
}

impl Reserve {
    /// The reserve in this file, as it is; it need not exist. `disk` draws on nothing.
    pub fn open(disk: &Disk, path: PathBuf) -> io::Result<Reserve> {
        let file = match disk.open(&path) {
            Ok(file) => Some(file),
            // What else is wrong with the directory is told by whoever uses it first.
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => None,
            Err(error) => return Err(error),
        };
        let bytes = file.as_ref().map_or(Ok(0), File::size)?;
        let shared = Shared { disk: disk.clone(), path, file: Mutex::new(file), bytes: AtomicU64::new(bytes) };
        Ok(Reserve { shared: Arc::new(shared) })
    }

    /// Bytes that it holds.
    pub fn bytes(&self) -> u64 {
        self.shared.bytes.load(Ordering::Relaxed)
    }

    /// Makes it so long. After an error it is as long as it was.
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
        let resized = if bytes < before { open.truncate(bytes) } else { open.allocate(bytes) };
        if resized.is_err() {
            // What was allocated before the disk was full is of no use.
            let _ = open.truncate(before.min(bytes));
        }
        self.note(open.size()?);
        resized
    }

    /// The disk is full: gives up enough for so many bytes, if it has any. Whoever calls tries again then.
    pub(super) fn give(&self, bytes: u64) -> bool {
        let file = self.lock();
        let (Some(open), before) = (file.as_ref(), self.bytes()) else { return false };
        if before == 0 || open.truncate(before.saturating_sub(bytes.max(PIECE_BYTES))).is_err() {
            return false;
        }
        // Journaling file systems hand out freed blocks once that is on the disk. Nothing depends on it.
        let _ = open.sync();
        self.note(open.size().unwrap_or(0));
        true
    }

    /// No file can be created: gives up its own, if it has one.
    pub(super) fn give_name(&self) -> bool {
        let mut file = self.lock();
        if file.is_none() || self.shared.disk.unlink(&self.shared.path).is_err() {
            return false; // it stays this reserve's: another one of the name could not be created
        }
        *file = None;
        self.note(0);
        true
    }

    fn note(&self, bytes: u64) {
        self.shared.bytes.store(bytes, Ordering::Relaxed);
    }

    /// A panic under the lock leaves a file and a length that the next call mends.
    fn lock(&self) -> MutexGuard<'_, Option<File>> {
        self.shared.file.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether the error says that there is no room: no blocks, no files, or no more for this user.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// The disk cannot give back what was written.
pub fn is_unreadable(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::EIO)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::VirtualDisk;
    use super::*;

    fn reserve(bytes: u64) -> (VirtualDisk, Disk, Reserve) {
        let space = VirtualDisk::new();
        let disk = Disk::virtual_(space.clone());
        let reserve = Reserve::open(&disk, "/data/reserve".into()).expect("none yet");
        reserve.resize(bytes).expect("there is room");
        (space, disk, reserve)
    }

    #[test]
    fn a_write_that_finds_no_space_takes_it_from_the_reserve() {
        let (space, disk, reserve) = reserve(3 * PIECE_BYTES);
        space.set_free_space(Some(0));
        let path = Path::new("/data/file");
        let file = disk.drawing_on(&reserve).create(path).expect("a name");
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
    fn it_is_as_long_as_it_was_if_it_cannot_grow_and_is_found_again() {
        let (space, disk, reserve) = reserve(PIECE_BYTES);
        space.set_free_space(Some(100));
        assert!(is_full(&reserve.resize(2 * PIECE_BYTES).expect_err("no room")));
        assert_eq!(reserve.bytes(), PIECE_BYTES);
        reserve.resize(PIECE_BYTES / 2).expect("shorter always works");
        let again = Reserve::open(&disk, "/data/reserve".into()).expect("it is there");
        assert_eq!(again.bytes(), PIECE_BYTES / 2);
    }

    /// Forgotten, it could never be created again: its name is taken.
    #[test]
    fn a_reserve_whose_file_cannot_be_removed_keeps_it() {
        let (space, _, reserve) = reserve(PIECE_BYTES);
        space.set_read_only(true);
        assert!(!reserve.give_name());
        space.set_read_only(false);
        assert_eq!(reserve.bytes(), PIECE_BYTES);
        reserve.resize(2 * PIECE_BYTES).expect("it is still there");
    }

    #[test]
    fn blocks_are_real_on_this_machine() {
        use std::os::unix::fs::MetadataExt as _;
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("reserve");
        let reserve = Reserve::open(&Disk::real(), path.clone()).expect("none yet");
        reserve.resize(PIECE_BYTES).expect("there is room");
        let found = std::fs::metadata(&path).expect("it is there");
        assert!(found.blocks() * 512 >= PIECE_BYTES, "{} blocks", found.blocks());
        assert!(reserve.give(10) && reserve.bytes() == 0);
        assert!(!reserve.give(10), "it has nothing more");
        assert!(reserve.give_name() && !path.exists());
    }
}
