//! A fuzz target for the reader of etcd's snapshot files.

use std::io;
use std::path::Path;
use std::sync::LazyLock;

use base::disk::{Disk, VirtualDisk};
use storage::snapshot::ForeignState;

use super::Input;

const PAGE_BYTES: usize = 4096;
/// The fields of a meta page, which their FNV checksum follows.
const META: std::ops::Range<usize> = 16..72;
const PATCHES_MAX: usize = 16;

/// A snapshot of etcd 3.4, without the SHA-256 at its end, which no changed file would match.
static FILE: LazyLock<&[u8]> = LazyLock::new(|| {
    let whole = include_bytes!("../../../system/etcd/etcd-3.4.db");
    &whole[..whole.len() / PAGE_BYTES * PAGE_BYTES]
});
/// The offsets near a byte that is not zero. Most of the file is padding.
static USED: LazyLock<Vec<usize>> = LazyLock::new(|| {
    let is_used = |offset: &usize| FILE[offset / 16 * 16..][..16] != [0; 16];
    (0..FILE.len()).filter(is_used).collect()
});

/// Reads a file of the given size through the given function. The server has the reader, and this crate does not depend
/// on the server.
pub type Reader = fn(&mut dyn FnMut(u64, &mut [u8]) -> io::Result<()>, u64) -> Option<ForeignState>;

/// Overwrites parts of a real snapshot as the input directs. If `read` accepts the file, its state must become a backup
/// that loads.
pub fn etcd_snapshot(data: &[u8], read: Reader) {
    let file = patched(&mut Input(data));
    let mut read_at = |offset: u64, buffer: &mut [u8]| {
        let bytes = file.get(offset as usize..).and_then(|rest| rest.get(..buffer.len()));
        buffer.copy_from_slice(bytes.expect("the reader stays inside the file"));
        Ok(())
    };
    let Some(state) = read(&mut read_at, file.len() as u64) else {
        return assert!(file != *FILE, "the intact file is refused");
    };
    let disk = Disk::virtual_(VirtualDisk::new());
    disk.create_dir(Path::new("/node")).expect("a virtual disk takes everything");
    let backup = Path::new("/node/backup");
    let summary = state.write(&disk, backup).expect("an accepted state can be written");
    assert_eq!(summary.keys, state.keys.len() as u64);
    storage::snapshot::load(&disk, backup).expect("the backup loads");
}

fn patched(input: &mut Input<'_>) -> Vec<u8> {
    let mut file = FILE.to_vec();
    let kind = input.byte();
    for _ in 0..PATCHES_MAX {
        if input.is_empty() {
            break;
        }
        let place = usize::from(input.byte()) << 8 | usize::from(input.byte());
        let count = 1 + usize::from(input.below(16));
        let bytes = input.take(count);
        let offset = USED[place % USED.len()].min(file.len() - bytes.len());
        file[offset..][..bytes.len()].copy_from_slice(bytes);
    }
    // A fuzzer cannot guess the checksums, so most inputs get valid ones.
    if kind != 1 {
        for page in file.chunks_mut(PAGE_BYTES).take(2) {
            let fnv = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
            let checksum = page[META].iter().fold(0xcbf2_9ce4_8422_2325, fnv);
            page[META.end..][..8].copy_from_slice(&checksum.to_le_bytes());
        }
    }
    if kind >= 0xf0 {
        file.truncate(FILE.len() * usize::from(kind - 0xf0) / 16);
    }
    file
}
