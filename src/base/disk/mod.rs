//! All file access: create, open, map, write, read, sync, rename, unlink. One handle type covers two backends: the operating system's
//! files, and a virtual disk for tests and the simulator that can lose unsynced data.
//!
//! Written data is durable after [`File::sync`]. Creating, renaming or removing a file is durable after [`Disk::sync_dir`].
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "this is the only way to files")]

use std::fmt;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use rustix::fs::AtFlags;

use crate::limits;

mod anchor;
mod cache;
mod direct;
mod memory;
mod pages;
mod real;
mod reserve;
mod restart_files;
mod temporary;
mod virtual_disk;

pub use cache::system_page_bytes;
pub use pages::Pages;
pub use real::{syncs_completed, thread_bytes_written};
pub use reserve::{DiskReserve, is_full, is_unreadable};
pub use restart_files::RestartFiles;
pub use temporary::Temporary;
pub use virtual_disk::VirtualDisk;

/// The unit in which the kernel caches, and in which a power cut keeps or loses bytes.
pub const PAGE_BYTES: u64 = 4096;
/// How many bytes [`File::read_once_at`] lets accumulate in the page cache.
const UNCACHED_BYTES: u64 = 8 << 20;

/// A handle to a disk. Cheap to clone, may be sent to other threads.
#[derive(Clone, Debug)]
pub struct Disk {
    inner: Inner,
    counts: Arc<Counts>,
    /// The reserve from which space is released when the disk is full.
    reserve: Option<DiskReserve>,
    /// See [`Disk::with_lock`].
    held: Option<Arc<(PathBuf, DirLock)>>,
}

/// The remaining capacity of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FreeSpace {
    /// Bytes that an unprivileged process can still write.
    pub bytes: u64,
    /// Total size of the file system, in bytes.
    pub total: u64,
    /// Files that can still be created.
    pub files: u64,
}

#[derive(Clone, Debug)]
enum Inner {
    Real(real::Files),
    Virtual(VirtualDisk),
}

#[derive(Debug, Default)]
struct Counts {
    writes: AtomicU64,
    bytes_written: AtomicU64,
    syncs: AtomicU64,
    uncached: AtomicU64,
}

/// I/O statistics of a disk handle and its clones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Calls of [`File::write_at`].
    pub writes: u64,
    /// Bytes passed to [`File::write_at`].
    pub bytes_written: u64,
    /// Calls of [`File::sync`] and [`Disk::sync_dir`].
    pub syncs: u64,
    /// Calls of [`File::uncache`].
    pub uncached: u64,
}

/// An open file. Reads and writes take an explicit offset, so the file can be shared.
#[derive(Debug)]
pub struct File {
    inner: FileInner,
    /// Writes bypass the page cache and must cover whole pages.
    is_direct: bool,
    counts: Arc<Counts>,
    reserve: Option<DiskReserve>,
}

#[derive(Debug)]
enum FileInner {
    Real(std::fs::File),
    Virtual(virtual_disk::Handle),
}

/// Distinguishes a file from its copies. It outlasts a rename, a reboot and a snapshot of the whole volume, and
/// therefore has no device number.
#[derive(Clone, Copy, Debug)]
pub struct FileId {
    pub inode: u64,
    /// The time of the file's creation in nanoseconds since 1970, or 0 if the file system does not report it. A new
    /// file often gets the inode number of one that was just removed.
    pub born_ns: u64,
}

/// A read-only mapping of a file, backed by the page cache. Stays valid after the file is closed or unlinked.
#[derive(Debug)]
pub struct Map {
    inner: MapInner,
    len: u64,
}

#[derive(Debug)]
enum MapInner {
    Empty,
    Real(memmap2::MmapRaw),
    Virtual(Arc<memory::Memory>),
}

/// The result of [`File::drop_cache`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dropped {
    /// No page of the file is cached, so the next reads come from the disk.
    Yes,
    /// Some pages could not be dropped, but direct reads showed that they match the disk.
    Verified,
    /// Some pages could not be dropped, and the file system does not support direct reads to verify them.
    Unverified,
}

/// An I/O error that names the failed step of a multi-step call.
#[derive(Debug, thiserror::Error)]
pub struct Failed {
    /// The failed step as a verb, such as "open" or "sync".
    pub operation: &'static str,
    /// The file or directory of the failed step. This may differ from the path passed to the call.
    pub path: PathBuf,
    pub source: io::Error,
}

#[derive(Debug)]
pub enum LockError {
    /// Another process or handle holds the lock on this directory.
    Held(PathBuf),
    /// The lock file cannot be opened or locked.
    Io(Failed),
}

/// An exclusive lock on a directory, released when the last of its clones is dropped or the process exits.
#[derive(Clone, Debug)]
pub struct DirLock {
    _inner: Arc<LockInner>,
}

#[derive(Debug)]
enum LockInner {
    Real { _lock: real::Lock },
    Virtual { _lock: virtual_disk::Lock },
}

impl Disk {
    /// Returns a handle to the operating system's files.
    pub fn real() -> Disk {
        Disk { inner: Inner::Real(real::Files::default()), counts: Arc::default(), reserve: None, held: None }
    }

    /// Like [`Disk::real`], but creates `dir` if necessary and opens it once, so that paths below it always resolve in that directory
    /// (C-76). [`Disk::displaced`] checks the files whose relative names satisfy `is_vital`.
    pub fn anchored(dir: &Path, is_vital: fn(&Path) -> bool) -> Result<Disk, Failed> {
        Ok(Disk { inner: Inner::Real(real::Files::anchored(dir, is_vital)?), ..Disk::real() })
    }

    /// Returns the path of the anchored directory, or of a vital file in it, if it was removed or replaced externally.
    pub fn displaced(&self) -> Option<PathBuf> {
        match &self.inner {
            Inner::Real(files) => files.displaced(),
            Inner::Virtual(_) => None,
        }
    }

    /// Returns a handle to the files of a virtual disk.
    pub fn virtual_(disk: VirtualDisk) -> Disk {
        Disk { inner: Inner::Virtual(disk), counts: Arc::default(), reserve: None, held: None }
    }

    /// Returns a handle to the same disk that releases space from `reserve` when the disk is full. Files opened through it do the same.
    pub fn with_reserve(&self, reserve: &DiskReserve) -> Disk {
        Disk { reserve: Some(reserve.clone()), ..self.clone() }
    }

    /// Returns the I/O statistics of this handle and its clones.
    pub fn counters(&self) -> Counters {
        Counters {
            writes: self.counts.writes.load(Relaxed),
            bytes_written: self.counts.bytes_written.load(Relaxed),
            syncs: self.counts.syncs.load(Relaxed),
            uncached: self.counts.uncached.load(Relaxed),
        }
    }

    /// Durably creates a directory and any missing parents. Succeeds if the directory exists.
    pub fn create_dir(&self, dir: &Path) -> Result<(), Failed> {
        match &self.inner {
            Inner::Real(files) => files.create_dir(dir),
            Inner::Virtual(_) => Ok(()), // directories are implicit on a virtual disk
        }
    }

    /// Creates a file for reading and writing; it must not exist.
    pub fn create(&self, path: &Path) -> io::Result<File> {
        let inner = self.make_name(|| {
            Ok(match &self.inner {
                Inner::Real(files) => FileInner::Real(files.create(path)?),
                Inner::Virtual(disk) => FileInner::Virtual(disk.create(path)?),
            })
        })?;
        Ok(self.file(inner))
    }

    /// Opens a file for reading and writing; it must exist.
    pub fn open(&self, path: &Path) -> io::Result<File> {
        let inner = match &self.inner {
            Inner::Real(files) => FileInner::Real(files.open(path)?),
            Inner::Virtual(disk) => FileInner::Virtual(disk.open(path)?),
        };
        Ok(self.file(inner))
    }

    /// Opens an existing file to overwrite it with direct writes, and drops its cached pages. Returns `None` if the file does not have a
    /// length of `bytes`, cannot be written directly, or has a second name, such as a hard link in a backup.
    pub fn open_to_reuse(&self, path: &Path, bytes: u64) -> io::Result<Option<File>> {
        let mut file = self.open(path)?;
        file.uncache();
        file.is_direct = match &file.inner {
            FileInner::Real(real) => self.is_only_name(path, &file) && direct::begin(real),
            FileInner::Virtual(_) => true,
        };
        Ok((file.is_direct && file.size()? == bytes).then_some(file))
    }

    /// Opens a file for reading only; it must exist.
    pub fn open_to_read(&self, path: &Path) -> io::Result<File> {
        let inner = match &self.inner {
            Inner::Real(files) => FileInner::Real(files.open_to_read(path)?),
            Inner::Virtual(disk) => FileInner::Virtual(disk.open_to_read(path)?),
        };
        Ok(self.file(inner))
    }

    /// Renames a file within its directory, replacing any file at `to`.
    pub fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        debug_assert_eq!(from.parent(), to.parent(), "renames stay in their directory");
        self.make_name(|| match &self.inner {
            Inner::Real(files) => files.rename(from, to),
            Inner::Virtual(disk) => disk.rename(from, to),
        })
    }

    /// Like [`Disk::rename`], but any file at `to` gets the name `from` in the same step, if the file system can do so.
    pub fn exchange(&self, from: &Path, to: &Path) -> io::Result<()> {
        let exchanged = match &self.inner {
            Inner::Real(files) => files.exchange(from, to),
            Inner::Virtual(disk) => disk.exchange(from, to),
        };
        exchanged.or_else(|error| match error.raw_os_error() {
            Some(libc::ENOENT | libc::EINVAL | libc::ENOSYS | libc::EOPNOTSUPP | libc::EPERM) => self.rename(from, to),
            _ => Err(error),
        })
    }

    /// Moves a file into another directory of the same file system, keeping its name.
    pub fn move_to(&self, path: &Path, dir: &Path) -> io::Result<()> {
        let to = dir.join(path.file_name().unwrap_or_default());
        match &self.inner {
            Inner::Real(files) => files.rename(path, &to),
            Inner::Virtual(disk) => disk.rename(path, &to),
        }
    }

    pub fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        match &self.inner {
            Inner::Real(files) => files.unlink(dir, AtFlags::REMOVEDIR),
            // Directories are implicit on a virtual disk. The files of a removed one must not return after a power cut.
            Inner::Virtual(disk) => disk.sync_dir(dir),
        }
    }

    /// Removes a file's directory entry.
    pub fn unlink(&self, path: &Path) -> io::Result<()> {
        match &self.inner {
            Inner::Real(files) => files.unlink(path, AtFlags::empty()),
            Inner::Virtual(disk) => disk.unlink(path),
        }
    }

    /// Removes a file that nobody reads. If it is larger than this handle's reserve, it becomes that reserve.
    pub fn recycle(&self, path: &Path) -> io::Result<()> {
        match &self.reserve {
            Some(reserve) if reserve.absorb(path)? => Ok(()),
            _ => self.unlink(path),
        }
    }

    /// Replaces the file at `path` by this handle's reserve, if that has any blocks. The contents are arbitrary.
    pub fn take_reserve(&self, path: &Path) -> io::Result<Option<File>> {
        let Some(reserve) = &self.reserve else { return Ok(None) };
        Ok(reserve.move_to(path)?.map(|file| self.file(file.inner)))
    }

    /// Makes the names in a directory durable.
    pub fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.counts.syncs.fetch_add(1, Relaxed);
        match &self.inner {
            Inner::Real(files) => real::count_sync(files.open_to_read(dir)?.sync_all()),
            Inner::Virtual(disk) => disk.sync_dir(dir),
        }
    }

    /// Returns the sorted names of the files in a directory.
    pub fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        match &self.inner {
            Inner::Real(files) => files.list(dir),
            Inner::Virtual(disk) => disk.list(dir),
        }
    }

    /// Returns the free space of the file system that contains `dir`.
    pub fn free_space(&self, dir: &Path) -> io::Result<FreeSpace> {
        match &self.inner {
            Inner::Real(files) => files.free_space(dir),
            Inner::Virtual(disk) => Ok(disk.free_space()),
        }
    }

    /// Whether renaming `path` would move `file`, and leave it no other name. That rules out a hard link in a backup, a
    /// symbolic link, and a name that has been given to another file since `file` was opened.
    pub fn is_only_name(&self, path: &Path, file: &File) -> bool {
        match (&self.inner, &file.inner) {
            (Inner::Real(files), FileInner::Real(file)) => files.is_only_name(path, file),
            _ => true,
        }
    }

    fn file(&self, inner: FileInner) -> File {
        File { inner, is_direct: false, counts: self.counts.clone(), reserve: self.reserve.clone() }
    }

    /// Runs an operation that adds a directory entry. If the disk is full, releases blocks from the reserve and retries. If the disk is
    /// still full, deletes the reserve's file to free an inode and retries once more.
    fn make_name<T>(&self, make: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let again = |made: io::Result<T>, release: fn(&DiskReserve) -> bool| match (made, &self.reserve) {
            (Err(error), Some(reserve)) if is_full(&error) && release(reserve) => make(),
            (made, _) => made,
        };
        again(again(make(), |reserve| reserve.release(PAGE_BYTES)), DiskReserve::release_inode)
    }

    /// Returns a handle that keeps `dir` locked until its last clone is dropped. Its [`Disk::lock_dir`] shares that
    /// lock, so no other process gets the directory between two steps that each lock it.
    pub fn with_lock(&self, dir: &Path) -> Result<Disk, LockError> {
        Ok(Disk { held: Some(Arc::new((dir.to_owned(), self.lock_dir(dir)?))), ..self.clone() })
    }

    /// Locks a directory, which must exist, against every other process and handle.
    pub fn lock_dir(&self, dir: &Path) -> Result<DirLock, LockError> {
        if let Some((_, lock)) = self.held.as_deref().filter(|(held, _)| held == dir) {
            return Ok(lock.clone());
        }
        let inner = match &self.inner {
            Inner::Real(files) => LockInner::Real { _lock: files.lock_dir(dir)? },
            Inner::Virtual(disk) => LockInner::Virtual { _lock: disk.lock_dir(dir)? },
        };
        Ok(DirLock { _inner: Arc::new(inner) })
    }
}

impl File {
    /// Returns the file's length in bytes.
    pub fn size(&self) -> io::Result<u64> {
        match &self.inner {
            FileInner::Real(file) => Ok(file.metadata()?.len()),
            FileInner::Virtual(handle) => handle.size(),
        }
    }

    pub fn id(&self) -> io::Result<FileId> {
        match &self.inner {
            FileInner::Real(file) => real::id(file),
            FileInner::Virtual(handle) => Ok(handle.id()),
        }
    }

    /// Returns whether the file has fewer blocks than its length needs.
    fn has_holes(&self) -> io::Result<bool> {
        use std::os::unix::fs::MetadataExt as _;
        match &self.inner {
            FileInner::Real(file) => file.metadata().map(|found| found.blocks() * 512 < found.len()),
            FileInner::Virtual(_) => Ok(false),
        }
    }

    /// Extends the file by the blocks of its reserve, and returns its new length. Unlike a write that draws on the
    /// reserve, this leaves no released block for another process.
    pub fn extend_from_reserve(&self) -> io::Result<u64> {
        let size = self.size()?;
        let Some(reserve) = &self.reserve else { return Ok(size) };
        let bytes = reserve.bytes();
        if bytes == 0 || !reserve.release(bytes) {
            return Ok(size);
        }
        // If this fails, the writes get what they can.
        let _ = self.allocate_unwritten(size, size + bytes);
        self.size()
    }

    /// Writes all of `bytes` at `offset`, extending the file if necessary. The data is not durable until [`File::sync`].
    pub fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.counts.writes.fetch_add(1, Relaxed);
        self.counts.bytes_written.fetch_add(bytes.len() as u64, Relaxed);
        loop {
            let written = match &self.inner {
                FileInner::Real(file) => std::os::unix::fs::FileExt::write_all_at(file, bytes, offset),
                FileInner::Virtual(handle) => handle.write_at(offset, bytes),
            };
            match (written, &self.reserve) {
                (Err(error), Some(reserve)) if is_full(&error) && reserve.release(bytes.len() as u64) => {}
                (written, _) => return written,
            }
        }
    }

    /// Makes later writes bypass the page cache, if the file system is suitable. The file must then be written only with [`File::append`]
    /// and [`File::write_zeroes`], and read only through a map.
    pub fn prefer_direct(&mut self) {
        self.is_direct = matches!(&self.inner, FileInner::Real(file) if direct::begin(file));
    }

    /// Returns whether writes bypass the page cache.
    pub fn is_direct(&self) -> bool {
        self.is_direct
    }

    /// Returns whether [`Disk::open_to_reuse`] works for files like this one. Overwriting part of a page through the cache would first read
    /// that page from the disk.
    pub fn can_be_reused(&self) -> bool {
        self.is_direct || matches!(self.inner, FileInner::Virtual(_))
    }

    /// Writes the append that `pages` holds. A direct write also overwrites the rest of the last page, so that part must lie within the
    /// file and hold only zeroes or unneeded data. The data is not durable until [`File::sync`].
    pub fn append(&mut self, pages: &mut Pages) -> io::Result<()> {
        if self.is_direct && pages.with_whole(|offset, whole| self.write_direct(offset, whole))? {
            return Ok(());
        }
        self.write_at(pages.offset(), pages.appended())
    }

    /// Writes zeroes at the start of a range of whole pages and returns the number of bytes written, at least one page. The data is not
    /// durable until [`File::sync`].
    ///
    /// The page cache holds a file in units as large as the writes that created them, and a sync writes back every dirty unit in full.
    /// Cached writes of zeroes are therefore kept small ([`limits::SEGMENT_FILL_BYTES`]).
    pub fn write_zeroes(&mut self, range: Range<u64>) -> io::Result<u64> {
        let zeroes = direct::zeroes()?;
        let zeroes = &zeroes[..(range.end - range.start).min(zeroes.len() as u64) as usize];
        if self.is_direct && self.write_direct(range.start, zeroes)? {
            return Ok(zeroes.len() as u64);
        }
        let bytes = limits::SEGMENT_FILL_BYTES.min(zeroes.len() as u64);
        self.write_at(range.start, &zeroes[..bytes as usize]).map(|()| bytes)
    }

    /// Attempts a direct write. Returns false and switches the file to cached writes if the disk needs more than page alignment.
    fn write_direct(&mut self, offset: u64, pages: &[u8]) -> io::Result<bool> {
        match (self.write_at(offset, pages), &self.inner) {
            (Err(error), FileInner::Real(file)) if direct::is_misaligned(&error) => {
                direct::end(file)?;
                self.is_direct = false;
                Ok(false)
            }
            (written, _) => written.map(|()| true),
        }
    }

    /// Extends the file to `bytes` and allocates blocks for all of it. The new part reads as zeroes. After an error, the file may have grown partly.
    pub fn allocate(&self, bytes: u64) -> io::Result<()> {
        self.allocate_from(0, bytes, u64::MAX)
    }

    /// Like [`File::allocate`], but only for `from..to`. XFS needs free space for the whole range that is asked for.
    /// Where blocks must be written to be allocated, the file grows by at most `written_max` bytes.
    fn allocate_from(&self, from: u64, to: u64, written_max: u64) -> io::Result<()> {
        match &self.inner {
            FileInner::Real(file) => real::allocate(file, from, to, written_max),
            FileInner::Virtual(handle) => handle.allocate(to),
        }
    }

    /// Allocates blocks for `from..to`, in a file that already has blocks before `from`. Unlike [`File::allocate`], fails if the file
    /// system cannot allocate blocks without writing to them.
    pub fn allocate_unwritten(&self, from: u64, to: u64) -> io::Result<()> {
        match &self.inner {
            FileInner::Real(file) => {
                Ok(rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), from, to - from)?)
            }
            FileInner::Virtual(handle) => handle.allocate(to),
        }
    }

    /// Shortens the file and frees the blocks after its new end. Must not be called on a mapped file.
    pub fn truncate(&self, bytes: u64) -> io::Result<()> {
        match &self.inner {
            FileInner::Real(file) => file.set_len(bytes),
            FileInner::Virtual(handle) => handle.truncate(bytes),
        }
    }

    /// Fills all of `bytes` from `offset`. Fails if the file is too short.
    pub fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        match &self.inner {
            FileInner::Real(file) => std::os::unix::fs::FileExt::read_exact_at(file, bytes, offset),
            FileInner::Virtual(handle) => handle.read_at(offset, bytes),
        }
    }

    /// Makes all written bytes and the length durable (fdatasync). After an error, the state of all bytes written since the last
    /// successful sync is unknown, and a successful retry proves nothing (C-6).
    pub fn sync(&self) -> io::Result<()> {
        self.counts.syncs.fetch_add(1, Relaxed);
        match &self.inner {
            FileInner::Real(file) => real::count_sync(file.sync_data()),
            FileInner::Virtual(handle) => handle.sync(),
        }
    }

    /// Asks the kernel to start writing dirty pages. This makes nothing durable, and errors are reported by the next [`File::sync`].
    /// Returns false if the system does not support it.
    pub fn start_writeback(&self) -> bool {
        match &self.inner {
            FileInner::Real(file) => self.is_direct || cache::start_writeback(file),
            FileInner::Virtual(_) => true,
        }
    }

    /// Syncs, then ensures that later reads return the contents of the disk rather than stale pages from the cache (C-6). Drops the cached
    /// pages, and compares any that remain with the disk. Fails with `InvalidData` if they differ. Call this before mapping the file.
    pub fn drop_cache(&self) -> io::Result<Dropped> {
        self.sync()?;
        match &self.inner {
            FileInner::Real(file) => cache::drop_cache(file),
            FileInner::Virtual(handle) => handle.drop_cache(),
        }
    }

    /// Advises the kernel to drop the file's synced pages from the page cache, so that later reads go to the disk. Pages that a mapping
    /// has touched stay cached.
    pub fn uncache(&self) {
        self.counts.uncached.fetch_add(1, Relaxed);
        match &self.inner {
            FileInner::Real(file) => cache::uncache(file, None),
            FileInner::Virtual(handle) => handle.uncache(),
        }
    }

    /// Like [`File::uncache`], for the whole pages before `end`. An append would have to read a partial page back from the disk.
    pub fn uncache_before(&self, end: u64) {
        if let (FileInner::Real(file), end @ Some(_)) = (&self.inner, std::num::NonZeroU64::new(end - end % PAGE_BYTES))
        {
            cache::uncache(file, end);
        }
    }

    /// Like [`File::read_at`], for a large file that is read once from its start. Drops the earlier bytes from the page cache now and then, so
    /// that the kernel reuses a few pages instead of filling the memory. On a virtual machine, each new page costs a
    /// fault in the host, so reading three files of 1.4 GB takes 1.5 s instead of 5.6 s.
    pub fn read_once_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        if offset / UNCACHED_BYTES != (offset + bytes.len() as u64) / UNCACHED_BYTES {
            self.uncache_before(offset);
        }
        self.read_at(offset, bytes)
    }

    /// Maps the file at its current length. A mapped file must never be shortened.
    pub fn map(&self) -> io::Result<Map> {
        let len = self.size()?;
        let inner = match &self.inner {
            _ if len == 0 => MapInner::Empty,
            FileInner::Real(file) => MapInner::Real(memmap2::MmapOptions::new().map_raw_read_only(file)?),
            FileInner::Virtual(handle) => MapInner::Virtual(handle.memory()?),
        };
        Ok(Map { inner, len })
    }
}

impl FileId {
    /// Whether both ids can be of one file. A kernel or a sandbox may hide the time of creation that another has shown.
    pub fn matches(self, other: FileId) -> bool {
        let is_birth_unknown = self.born_ns == 0 || other.born_ns == 0;
        self.inode == other.inode && (is_birth_unknown || self.born_ns == other.born_ns)
    }
}

impl Map {
    /// Returns the length of the mapping in bytes.
    pub fn size(&self) -> u64 {
        self.len
    }

    /// Returns the bytes in `range`.
    ///
    /// # Safety
    ///
    /// This range of the file must not be written, through any handle, while the slice lives. A direct [`File::append`] after the range is
    /// allowed: it stores the same bytes on the disk again, and touches no page of the map.
    pub unsafe fn slice(&self, range: Range<u64>) -> &[u8] {
        assert!(range.start <= range.end && range.end <= self.len, "{range:?} is not within {} bytes", self.len);
        let start: *const u8 = match &self.inner {
            MapInner::Empty => return &[],
            MapInner::Real(map) => map.as_ptr(),
            MapInner::Virtual(memory) => memory.as_ptr(),
        };
        let (offset, len) = (range.start as usize, (range.end - range.start) as usize);
        // SAFETY: the range is inside the mapping, which lives as long as `self`. The caller guarantees that no byte in the range changes.
        // A mapped file is never shortened, so none of its pages can vanish.
        unsafe { std::slice::from_raw_parts(start.add(offset), len) }
    }
}

impl Failed {
    /// Returns an error adapter, for use as `.map_err(Failed::to("sync", path))`.
    pub fn to<'a>(operation: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> Failed + 'a {
        move |source| Failed { operation, path: path.to_owned(), source }
    }

    /// Returns whether the operation failed for lack of free space.
    pub fn is_full(&self) -> bool {
        is_full(&self.source)
    }
}

impl fmt::Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cannot {} {}: ", self.operation, self.path.display())?;
        // The last two look like a failed disk, but usually come from the way in which a volume was set up.
        let remedy = match self.source.kind() {
            _ if self.is_full() => return write!(f, "no space left"),
            io::ErrorKind::PermissionDenied => "check the owner and the permissions of that path and its directories",
            io::ErrorKind::ReadOnlyFilesystem => "check its mount, and under systemd the unit's ReadWritePaths=",
            _ => return self.source.fmt(f),
        };
        write!(f, "{}; {remedy}", self.source)
    }
}

impl From<Failed> for LockError {
    fn from(failed: Failed) -> Self {
        LockError::Io(failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_that_may_not_be_written_is_told_from_a_failed_disk() {
        let text = |code| Failed::to("create", Path::new("/data"))(io::Error::from_raw_os_error(code)).to_string();
        assert!(text(libc::EACCES).contains("owner") && text(libc::EROFS).contains("ReadWritePaths="));
        assert!(!text(libc::EIO).contains("check"));
    }
}
