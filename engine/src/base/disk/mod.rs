//! The only way to files: create, open, map, write, read, sync, rename, unlink. Two variants behind one handle: the
//! operating system's files, and a virtual disk for tests and the simulator that forgets what was not synced.
//!
//! Written data is durable after [`File::sync`], a created, renamed or removed name after [`Disk::sync_dir`].
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "this is the only way to files")]

use std::fmt;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::Arc;

use rustix::fs::AtFlags;

use crate::limits;

mod anchor;
mod cache;
mod direct;
mod memory;
mod pages;
mod real;
mod reserve;
mod virtual_disk;

#[cfg(test)]
pub(crate) use direct::tests::expects_direct;
pub use pages::Pages;
pub use real::thread_bytes_written;
pub use reserve::{is_full, is_unreadable, Reserve};
pub use virtual_disk::VirtualDisk;

/// The unit in which the kernel caches, and in which a power cut keeps or loses bytes.
pub const PAGE_BYTES: u64 = 4096;

/// A handle to a disk. Cheap to clone, may be sent to other threads.
#[derive(Clone, Debug)]
pub struct Disk {
    inner: Inner,
    counts: Arc<Counts>,
    /// What a full disk is made up for with.
    reserve: Option<Reserve>,
}

/// What can still be added to a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FreeSpace {
    /// Bytes that an unprivileged process can still write.
    pub bytes: u64,
    /// Bytes that the file system has in all.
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

/// What went through a disk handle and its clones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Calls of [`File::write_at`].
    pub writes: u64,
    /// Bytes handed to [`File::write_at`].
    pub bytes_written: u64,
    /// Calls of [`File::sync`] and [`Disk::sync_dir`].
    pub syncs: u64,
    /// Calls of [`File::uncache`].
    pub uncached: u64,
}

/// An open file. All its calls take a position, so it can be shared.
#[derive(Debug)]
pub struct File {
    inner: FileInner,
    /// Writes go around the page cache, and must be whole pages.
    is_direct: bool,
    counts: Arc<Counts>,
    reserve: Option<Reserve>,
}

#[derive(Debug)]
enum FileInner {
    Real(std::fs::File),
    Virtual(virtual_disk::Handle),
}

/// A file's bytes in memory, as the page cache has them. Stays valid after the file is closed or unlinked.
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

/// What [`File::drop_cache`] achieved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dropped {
    /// Nothing of the file is cached: what is read next comes from the disk.
    Yes,
    /// Some pages could not be dropped; they were read around the cache and are what the disk holds.
    Verified,
    /// Some pages could not be dropped and the file system cannot be read around its cache.
    Unverified,
}

/// An operation that failed, where a call consists of several.
#[derive(Debug)]
pub struct Failed {
    /// The verb: "open", "sync".
    pub operation: &'static str,
    /// The file or directory that it was tried on, which may be another one than the call names.
    pub path: PathBuf,
    /// The system's error.
    pub source: io::Error,
}

/// Why a directory could not be locked.
#[derive(Debug)]
pub enum LockError {
    /// Another process (or handle) holds it.
    Held,
    /// The lock file cannot be opened or locked.
    Io(Failed),
}

/// An exclusive lock on a directory, released when the last of its clones is dropped or the process ends.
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
    /// The operating system's files.
    pub fn real() -> Disk {
        Disk { inner: Inner::Real(real::Files::default()), counts: Arc::default(), reserve: None }
    }

    /// The operating system's files, with `dir` created if necessary and opened once: paths below it stay in that directory (C-76).
    /// [`Disk::displaced`] watches the files for whose relative names `is_vital` holds.
    pub fn anchored(dir: &Path, is_vital: fn(&Path) -> bool) -> Result<Disk, Failed> {
        Ok(Disk { inner: Inner::Real(real::Files::anchored(dir, is_vital)?), ..Disk::real() })
    }

    /// The path of the anchored directory, or of a vital file in it, if somebody else has removed or replaced it.
    pub fn displaced(&self) -> Option<PathBuf> {
        match &self.inner {
            Inner::Real(files) => files.displaced(),
            Inner::Virtual(_) => None,
        }
    }

    /// The files of a virtual disk.
    pub fn virtual_(disk: VirtualDisk) -> Disk {
        Disk { inner: Inner::Virtual(disk), counts: Arc::default(), reserve: None }
    }

    /// The same disk: what finds no space through this handle, and through files that it opens, takes it from `reserve`.
    pub fn drawing_on(&self, reserve: &Reserve) -> Disk {
        Disk { reserve: Some(reserve.clone()), ..self.clone() }
    }

    /// What went through this handle and its clones so far.
    pub fn counters(&self) -> Counters {
        Counters {
            writes: self.counts.writes.load(Relaxed),
            bytes_written: self.counts.bytes_written.load(Relaxed),
            syncs: self.counts.syncs.load(Relaxed),
            uncached: self.counts.uncached.load(Relaxed),
        }
    }

    /// Creates a directory and what is missing above it, durably. Fine if it exists.
    pub fn create_dir(&self, dir: &Path) -> Result<(), Failed> {
        match &self.inner {
            Inner::Real(files) => files.create_dir(dir),
            Inner::Virtual(_) => Ok(()), // directories exist by themselves there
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

    /// Opens a file for reading only; it must exist.
    pub fn open_to_read(&self, path: &Path) -> io::Result<File> {
        let inner = match &self.inner {
            Inner::Real(files) => FileInner::Real(files.open_to_read(path)?),
            Inner::Virtual(disk) => FileInner::Virtual(disk.open_to_read(path)?),
        };
        Ok(self.file(inner))
    }

    /// Renames within one directory, replacing what is there.
    pub fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        debug_assert_eq!(from.parent(), to.parent(), "renames stay in their directory");
        self.make_name(|| match &self.inner {
            Inner::Real(files) => files.rename(from, to),
            Inner::Virtual(disk) => disk.rename(from, to),
        })
    }

    /// Moves a file into another directory of the same file system, under its name.
    pub fn move_to(&self, path: &Path, dir: &Path) -> io::Result<()> {
        let to = dir.join(path.file_name().unwrap_or_default());
        match &self.inner {
            Inner::Real(files) => files.rename(path, &to),
            Inner::Virtual(disk) => disk.rename(path, &to),
        }
    }

    /// Removes an empty directory.
    pub fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        match &self.inner {
            Inner::Real(files) => files.unlink(dir, AtFlags::REMOVEDIR),
            Inner::Virtual(_) => Ok(()), // directories exist by themselves there
        }
    }

    /// Removes a name.
    pub fn unlink(&self, path: &Path) -> io::Result<()> {
        match &self.inner {
            Inner::Real(files) => files.unlink(path, AtFlags::empty()),
            Inner::Virtual(disk) => disk.unlink(path),
        }
    }

    /// Makes the names in a directory durable.
    pub fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.counts.syncs.fetch_add(1, Relaxed);
        match &self.inner {
            Inner::Real(files) => files.open_to_read(dir)?.sync_all(),
            Inner::Virtual(disk) => disk.sync_dir(dir),
        }
    }

    /// The files in a directory, sorted; names only.
    pub fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        match &self.inner {
            Inner::Real(files) => files.list(dir),
            Inner::Virtual(disk) => disk.list(dir),
        }
    }

    /// What can still be added below `dir`.
    pub fn free_space(&self, dir: &Path) -> io::Result<FreeSpace> {
        match &self.inner {
            Inner::Real(files) => files.free_space(dir),
            Inner::Virtual(disk) => Ok(disk.free_space()),
        }
    }

    fn file(&self, inner: FileInner) -> File {
        File { inner, is_direct: false, counts: self.counts.clone(), reserve: self.reserve.clone() }
    }

    /// A name needs a place in its directory, and a new file one among all files.
    fn make_name<T>(&self, make: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let again = |made: io::Result<T>, give: fn(&Reserve) -> bool| match (made, &self.reserve) {
            (Err(error), Some(reserve)) if is_full(&error) && give(reserve) => make(),
            (made, _) => made,
        };
        again(again(make(), |reserve| reserve.give(PAGE_BYTES)), Reserve::give_name)
    }

    /// Locks a directory, which must exist, against every other process and handle.
    pub fn lock_dir(&self, dir: &Path) -> Result<DirLock, LockError> {
        let inner = match &self.inner {
            Inner::Real(files) => LockInner::Real { _lock: files.lock_dir(dir)? },
            Inner::Virtual(disk) => LockInner::Virtual { _lock: disk.lock_dir(dir)? },
        };
        Ok(DirLock { _inner: Arc::new(inner) })
    }
}

impl File {
    /// The file's length in bytes.
    pub fn size(&self) -> io::Result<u64> {
        match &self.inner {
            FileInner::Real(file) => Ok(file.metadata()?.len()),
            FileInner::Virtual(handle) => handle.size(),
        }
    }

    /// Writes all of `bytes` at `offset`; the file grows if it must. Not durable before [`File::sync`].
    pub fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.counts.writes.fetch_add(1, Relaxed);
        self.counts.bytes_written.fetch_add(bytes.len() as u64, Relaxed);
        loop {
            let written = match &self.inner {
                FileInner::Real(file) => std::os::unix::fs::FileExt::write_all_at(file, bytes, offset),
                FileInner::Virtual(handle) => handle.write_at(offset, bytes),
            };
            match (written, &self.reserve) {
                (Err(error), Some(reserve)) if is_full(&error) && reserve.give(bytes.len() as u64) => {}
                (written, _) => return written,
            }
        }
    }

    /// From now on writes go around the page cache, where the file system is fit for that. The file is then written only by
    /// [`File::append`] and [`File::write_zeroes`], and read only through a map.
    pub fn prefer_direct(&mut self) {
        self.is_direct = matches!(&self.inner, FileInner::Real(file) if direct::begin(file));
    }

    /// Whether writes go around the page cache.
    pub fn is_direct(&self) -> bool {
        self.is_direct
    }

    /// Writes an append. The rest of its last page must hold zeroes or nothing of value, and lie within the file: a direct write
    /// fills it. Not durable before [`File::sync`].
    pub fn append(&mut self, pages: &mut Pages) -> io::Result<()> {
        if self.is_direct && pages.with_whole(|offset, whole| self.write_direct(offset, whole))? {
            return Ok(());
        }
        self.write_at(pages.offset(), pages.appended())
    }

    /// Writes zeroes from the start of a range of whole pages, and tells how many: at least a page. Not durable before [`File::sync`].
    ///
    /// The page cache keeps a file in the pieces in which it was written, and a sync writes whole pieces. So a cached write is small
    /// ([`limits::SEGMENT_FILL_BYTES`]).
    pub fn write_zeroes(&mut self, range: Range<u64>) -> io::Result<u64> {
        let zeroes = direct::zeroes()?;
        let zeroes = &zeroes[..(range.end - range.start).min(zeroes.len() as u64) as usize];
        if self.is_direct && self.write_direct(range.start, zeroes)? {
            return Ok(zeroes.len() as u64);
        }
        let bytes = limits::SEGMENT_FILL_BYTES.min(zeroes.len() as u64);
        self.write_at(range.start, &zeroes[..bytes as usize]).map(|()| bytes)
    }

    /// False: the disk needs another alignment than that of pages, and this file's writes are cached from now on.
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

    /// Makes the file so long, with blocks of its own for all of it; what is new reads as zeroes. After an error it may have
    /// grown by less.
    pub fn allocate(&self, bytes: u64) -> io::Result<()> {
        match &self.inner {
            FileInner::Real(file) => real::allocate(file, bytes),
            FileInner::Virtual(handle) => handle.allocate(bytes),
        }
    }

    /// As [`File::allocate`] for a file that has blocks up to `from`, and only where the file system can do it without writing.
    pub fn allocate_unwritten(&self, from: u64, to: u64) -> io::Result<()> {
        match &self.inner {
            FileInner::Real(file) => {
                Ok(rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), from, to - from)?)
            }
            FileInner::Virtual(handle) => handle.allocate(to),
        }
    }

    /// Makes the file shorter and frees its blocks behind. Never of a file that is mapped.
    pub fn truncate(&self, bytes: u64) -> io::Result<()> {
        match &self.inner {
            FileInner::Real(file) => file.set_len(bytes),
            FileInner::Virtual(handle) => handle.truncate(bytes),
        }
    }

    /// Fills all of `bytes` from `offset`; an error if the file ends before.
    pub fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        match &self.inner {
            FileInner::Real(file) => std::os::unix::fs::FileExt::read_exact_at(file, bytes, offset),
            FileInner::Virtual(handle) => handle.read_at(offset, bytes),
        }
    }

    /// Makes all written bytes, and the length, durable (fdatasync). After an error nothing is known about any of the
    /// bytes written since the last success, and a second try that succeeds proves nothing (C-6).
    pub fn sync(&self) -> io::Result<()> {
        self.counts.syncs.fetch_add(1, Relaxed);
        match &self.inner {
            FileInner::Real(file) => file.sync_data(),
            FileInner::Virtual(handle) => handle.sync(),
        }
    }

    /// Lets the kernel begin to write what is not on the disk yet. Nothing becomes durable, and the next [`File::sync`] tells of
    /// errors. False: the system does not offer that.
    pub fn start_writeback(&self) -> bool {
        match &self.inner {
            FileInner::Real(file) => self.is_direct || cache::start_writeback(file),
            FileInner::Virtual(_) => true,
        }
    }

    /// Syncs, then makes sure that what is read from now on is what the disk holds, not what the page cache believes
    /// (C-6): drops the cache and, where that does not work, compares it with the disk. An error of kind `InvalidData`
    /// if they differ. To be called before the file is mapped.
    pub fn drop_cache(&self) -> io::Result<Dropped> {
        self.sync()?;
        match &self.inner {
            FileInner::Real(file) => cache::drop_cache(file),
            FileInner::Virtual(handle) => handle.drop_cache(),
        }
    }

    /// Lets the kernel have the memory in which it caches what is synced of the file; who reads it again reads the disk. Not
    /// of pages that someone's mapping has touched. A hint.
    pub fn uncache(&self) {
        self.counts.uncached.fetch_add(1, Relaxed);
        if let FileInner::Real(file) = &self.inner {
            cache::uncache(file);
        }
    }

    /// Maps the file as long as it is now. A mapped file must never be made shorter.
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

impl Map {
    /// Bytes that are mapped.
    pub fn size(&self) -> u64 {
        self.len
    }

    /// The bytes of `range`.
    ///
    /// # Safety
    ///
    /// Nobody writes to this range of the file, through any handle, while the slice lives. A direct [`File::append`] behind the range does
    /// not count: it stores the same bytes on the disk again, and touches no page of the map.
    pub unsafe fn slice(&self, range: Range<u64>) -> &[u8] {
        assert!(range.start <= range.end && range.end <= self.len, "{range:?} is not within {} bytes", self.len);
        let start: *const u8 = match &self.inner {
            MapInner::Empty => return &[],
            MapInner::Real(map) => map.as_ptr(),
            MapInner::Virtual(memory) => memory.as_ptr(),
        };
        let (offset, len) = (range.start as usize, (range.end - range.start) as usize);
        // SAFETY: the range is inside the mapping, which lives as long as `self`; the caller promises that no byte of
        // it changes. A file is never made shorter, so no page of it can vanish.
        unsafe { std::slice::from_raw_parts(start.add(offset), len) }
    }
}

impl Failed {
    /// To be used as `.map_err(Failed::to("sync", path))`.
    pub fn to<'a>(operation: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> Failed + 'a {
        move |source| Failed { operation, path: path.to_owned(), source }
    }

    /// There was no room for it.
    pub fn is_full(&self) -> bool {
        is_full(&self.source)
    }
}

impl fmt::Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cannot {} {}: ", self.operation, self.path.display())?;
        match self.is_full() {
            true => write!(f, "no space left"),
            false => self.source.fmt(f),
        }
    }
}

impl std::error::Error for Failed {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.source)
    }
}

impl From<Failed> for LockError {
    fn from(failed: Failed) -> Self {
        LockError::Io(failed)
    }
}
