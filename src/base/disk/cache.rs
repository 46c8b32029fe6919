//! Guards against a stale page cache (C-6). After a failed fsync, the kernel marks the lost pages clean, and a restarted process still
//! reads the lost bytes from the cache. Dropping the cache skips dirty and mapped pages, so any pages that remain are compared with the
//! disk using direct reads.

use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;

use rustix::fs::{Advice, OFlags, fadvise, fcntl_getfl, fcntl_setfl};

use super::{Dropped, PAGE_BYTES};
use crate::seccomp;

/// Pages compared by one read.
const COMPARED_PAGES: u64 = 64;

/// The size of the system's pages. It is 16 or 64 KiB on some ARM machines.
pub fn system_page_bytes() -> usize {
    // SAFETY: the call reads a value that the C library has stored at the start of the process.
    let bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    usize::try_from(bytes).expect("Linux passes the page size to every program")
}

/// Drops the file's clean, unmapped pages from the cache, up to `end` if that is given.
pub(super) fn uncache(file: &File, end: Option<NonZeroU64>) {
    if let Err(error) = fadvise(file, 0, end, Advice::DontNeed) {
        log::debug!("cannot drop a file from the page cache: {error}");
    }
}

/// Starts writeback without waiting for it. A waiting call would consume the error of an earlier write, which the next sync must report
/// (C-6). Any systemd system call set that allows `fdatasync` also allows this call.
pub(super) fn start_writeback(file: &File) -> bool {
    // SAFETY: a call on a descriptor that `file` keeps open; it touches no memory of this process.
    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) == 0 }
}

/// Drops the cached pages and verifies any that remain. `file` must have just been synced.
pub(super) fn drop_cache(file: &File) -> io::Result<Dropped> {
    uncache(file, None);
    let resident = match resident_pages(file) {
        Ok(resident) => resident,
        Err(error) => {
            log::debug!("cannot find out which pages are cached ({error}): comparing the whole file with the disk");
            vec![true; pages(file)?]
        }
    };
    if !resident.contains(&true) {
        return Ok(Dropped::Yes);
    }
    compare_with_disk(file, &resident)
}

fn pages(file: &File) -> io::Result<usize> {
    Ok(file.metadata()?.len().div_ceil(PAGE_BYTES) as usize)
}

/// Returns which pages of the file are in the page cache. Fails if `mincore` is unavailable: none of systemd's system call sets includes it.
fn resident_pages(file: &File) -> io::Result<Vec<bool>> {
    static SURVIVES: OnceLock<bool> = OnceLock::new();
    let count = pages(file)?;
    if count == 0 {
        return Ok(Vec::new());
    }
    if !SURVIVES.get_or_init(|| seccomp::survives(ask_for_no_pages)) {
        return Err(io::Error::from_raw_os_error(libc::EPERM));
    }
    let map = memmap2::MmapOptions::new().map_raw_read_only(file)?;
    let len = map.len();
    // `mincore` counts in the system's pages.
    let system_page_bytes = system_page_bytes();
    let mut pages = vec![0u8; len.div_ceil(system_page_bytes)];
    // SAFETY: the range is one whole mapping and `pages` has a byte for each of its pages.
    if unsafe { libc::mincore(map.as_mut_ptr().cast(), len, pages.as_mut_ptr()) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(in_own_pages(&pages, system_page_bytes, count))
}

/// Converts the result of `mincore` to `count` pages of [`PAGE_BYTES`]. A page that it lacks counts as resident.
fn in_own_pages(system_pages: &[u8], system_page_bytes: usize, count: usize) -> Vec<bool> {
    let of_page = |page| system_pages.get(page * PAGE_BYTES as usize / system_page_bytes);
    (0..count).map(|page| of_page(page).is_none_or(|flags| flags & 1 != 0)).collect()
}

fn ask_for_no_pages() {
    // SAFETY: an empty range; nothing is written.
    unsafe { libc::mincore(std::ptr::null_mut(), 0, std::ptr::null_mut()) };
}

fn compare_with_disk(file: &File, resident: &[bool]) -> io::Result<Dropped> {
    let read_disk = |bytes: &mut [u8], offset| {
        let _around = DirectReads::begin(file)?;
        read_full(file, bytes, offset)
    };
    let compared = compare(read_disk, file, resident)?;
    if compared == Dropped::Unverified {
        log::warn!(
            "the page cache of a log file cannot be dropped and its file system does not support direct reads (O_DIRECT): \
             the data read may differ from the data on disk"
        );
    }
    Ok(compared)
}

/// Compares the cached pages with the disk. `read_disk` reads from the disk, and `file` reads from the cache.
fn compare(
    mut read_disk: impl FnMut(&mut [u8], u64) -> io::Result<usize>,
    file: &File,
    resident: &[bool],
) -> io::Result<Dropped> {
    let mut on_disk = Aligned::new();
    let mut cached = vec![0u8; (COMPARED_PAGES * PAGE_BYTES) as usize];
    for (chunk, pages) in (0u64..).zip(resident.chunks(COMPARED_PAGES as usize)) {
        if !pages.contains(&true) {
            continue;
        }
        let offset = chunk * COMPARED_PAGES * PAGE_BYTES;
        let len = match read_disk(on_disk.bytes(), offset) {
            Err(error) if matches!(error.raw_os_error(), Some(libc::EINVAL | libc::EOPNOTSUPP)) => {
                return Ok(Dropped::Unverified);
            }
            len => len?,
        };
        let cached_len = read_full(file, &mut cached, offset)?;
        if cached[..cached_len] != on_disk.bytes()[..len] {
            let message = format!(
                "the page cache differs from the disk within 256 KiB of offset {offset}, and the cached pages cannot be dropped"
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
    }
    Ok(Dropped::Verified)
}

/// A guard that makes reads bypass the page cache, for all users of the file descriptor.
struct DirectReads<'f> {
    file: &'f File,
    flags: OFlags,
}

impl DirectReads<'_> {
    /// Enables direct I/O. Fails with EINVAL if the file system does not support it.
    fn begin(file: &File) -> io::Result<DirectReads<'_>> {
        let flags = fcntl_getfl(file)?;
        fcntl_setfl(file, flags | OFlags::DIRECT)?;
        Ok(DirectReads { file, flags })
    }
}

impl Drop for DirectReads<'_> {
    fn drop(&mut self) {
        // Restoring flags that the descriptor had before cannot fail.
        let _ = fcntl_setfl(self.file, self.flags);
    }
}

fn read_full(file: &File, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
    let mut done = 0;
    while done < bytes.len() {
        match file.read_at(&mut bytes[done..], offset + done as u64) {
            Ok(0) => break,
            Ok(n) => done += n,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
        if done % PAGE_BYTES as usize != 0 {
            break; // end of file: a direct read cannot continue at an unaligned offset
        }
    }
    Ok(done)
}

/// A buffer that is aligned for direct reads.
struct Aligned {
    memory: Vec<u8>,
    start: usize,
}

impl Aligned {
    fn new() -> Aligned {
        let memory = vec![0u8; ((COMPARED_PAGES + 1) * PAGE_BYTES) as usize];
        let start = memory.as_ptr().align_offset(PAGE_BYTES as usize);
        Aligned { memory, start }
    }

    fn bytes(&mut self) -> &mut [u8] {
        &mut self.memory[self.start..self.start + (COMPARED_PAGES * PAGE_BYTES) as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dropped_file_is_read_from_the_disk_and_a_mapped_one_is_compared() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        std::fs::write(&path, vec![7u8; 3 * 4096 + 5]).unwrap();
        let file = super::super::real::Files::default().open(&path).unwrap();
        file.sync_data().unwrap();
        let dropped = drop_cache(&file).unwrap();
        assert!(matches!(dropped, Dropped::Yes | Dropped::Verified | Dropped::Unverified));
        if dropped == Dropped::Yes {
            assert!(!resident_pages(&file).unwrap().contains(&true));
        }
        let all = vec![true; 4];
        assert_ne!(compare_with_disk(&file, &all).unwrap(), Dropped::Yes);
    }

    /// Returns whether `dir` is on a file system that stores files only in the page cache.
    fn is_memory(dir: &std::path::Path) -> bool {
        let types = std::fs::read_to_string("/proc/mounts").unwrap();
        let mounted = |line: &&str| line.split(' ').nth(1).is_some_and(|at| dir.starts_with(at));
        let nearest = types.lines().filter(mounted).max_by_key(|line| line.split(' ').nth(1).map(str::len));
        nearest.is_some_and(|line| matches!(line.split(' ').nth(2), Some("tmpfs" | "ramfs")))
    }

    #[test]
    fn an_uncached_file_keeps_its_contents() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        std::fs::write(&path, vec![7u8; 64 * 4096]).unwrap();
        let file = super::super::real::Files::default().open(&path).unwrap();
        file.sync_data().unwrap();
        let cached = |pages: Vec<bool>| pages.into_iter().filter(|&cached| cached).count();
        let before = cached(resident_pages(&file).unwrap());
        uncache(&file, None);
        let after = cached(resident_pages(&file).unwrap());
        assert!(after < before || before == 0 || is_memory(dir.path()), "{before} pages before, {after} after");
        assert_eq!(std::fs::read(&path).unwrap(), vec![7u8; 64 * 4096]);
    }

    #[test]
    fn a_resident_page_of_16_kib_covers_four_pages() {
        assert_eq!(in_own_pages(&[0, 1], 16 << 10, 7), [false, false, false, false, true, true, true]);
        assert_eq!(in_own_pages(&[0, 1], 4 << 10, 2), [false, true]);
    }

    #[test]
    fn a_cache_that_differs_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let (cached, on_disk) = (dir.path().join("cached"), dir.path().join("on_disk"));
        let mut bytes = vec![7u8; 300 * 4096];
        std::fs::write(&cached, &bytes).unwrap();
        bytes[290 * 4096] = 8;
        std::fs::write(&on_disk, &bytes).unwrap();
        let (cached, on_disk) = (File::open(cached).unwrap(), File::open(on_disk).unwrap());
        let compare =
            |resident: &[bool]| compare(|bytes, offset| read_full(&on_disk, bytes, offset), &cached, resident);
        let mut resident = vec![true; 300];
        assert_eq!(compare(&resident).unwrap_err().kind(), io::ErrorKind::InvalidData);
        resident[256..].fill(false);
        assert_eq!(compare(&resident).unwrap(), Dropped::Verified);
    }
}
