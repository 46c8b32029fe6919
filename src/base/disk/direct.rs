//! Direct writes (O_DIRECT), which bypass the page cache, for log segments (D-1).
//!
//! A segment is read through its mapping while it is written. That is safe only if the kernel drops the cached pages of a range after
//! each direct write to the range, as it does on ext4 and XFS. On all other file systems, segments are written through the cache.
#![forbid(unsafe_code)]

use std::fs::File;
use std::io;
use std::sync::OnceLock;

use memmap2::{Mmap, MmapMut};
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl, fstatfs};

/// Maximum number of zero bytes in one write.
const ZEROES_BYTES: usize = 1 << 20;

/// Makes all later writes through this descriptor direct. Returns false if they stay cached.
pub(super) fn begin(file: &File) -> bool {
    let is_known = |kind: i128| [libc::EXT4_SUPER_MAGIC, libc::XFS_SUPER_MAGIC].map(i128::from).contains(&kind);
    fstatfs(file).is_ok_and(|system| is_known(system.f_type.into())) && set(file, true).is_ok()
}

/// Makes all later writes cached.
pub(super) fn end(file: &File) -> io::Result<()> {
    set(file, false)
}

/// Returns whether a direct write failed because of its alignment, which means that the disk's sectors are larger than a page.
pub(super) fn is_misaligned(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::EINVAL)
}

/// Returns a page-aligned block of zeroes. The block is never written, so it uses no memory.
pub(super) fn zeroes() -> io::Result<&'static [u8]> {
    static ZEROES: OnceLock<Mmap> = OnceLock::new();
    if let Some(zeroes) = ZEROES.get() {
        return Ok(zeroes);
    }
    let zeroes = MmapMut::map_anon(ZEROES_BYTES)?.make_read_only()?;
    Ok(ZEROES.get_or_init(|| zeroes))
}

fn set(file: &File, is_direct: bool) -> io::Result<()> {
    let mut flags = fcntl_getfl(file)?;
    flags.set(OFlags::DIRECT, is_direct);
    Ok(fcntl_setfl(file, flags)?)
}

#[cfg(test)]
mod tests {
    use crate::disk::{Disk, PAGE_BYTES, Pages};

    /// The test writes at an unaligned offset, to provoke the error that a disk with sectors larger than a page would return.
    #[test]
    fn a_refused_direct_write_falls_back_to_the_cache() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let mut file = Disk::real().create(&path).unwrap();
        file.prefer_direct();
        if !testkit::expects_direct_writes(dir.path()) {
            return assert!(!file.is_direct());
        }
        let mut pages = Pages::default();
        pages.begin(0, 3).extend(b"one");
        file.append(&mut pages).unwrap();
        assert_eq!((file.is_direct(), file.size().unwrap()), (true, PAGE_BYTES), "a direct write fills its page");

        assert_eq!(file.write_zeroes(7..7 + PAGE_BYTES).unwrap(), PAGE_BYTES);
        assert!(!file.is_direct());
        pages.begin(3, 3).extend(b"two");
        file.append(&mut pages).unwrap();
        let mut expected = b"onetwo".to_vec();
        expected.resize(7 + PAGE_BYTES as usize, 0);
        assert!(std::fs::read(&path).unwrap() == expected);
    }
}
