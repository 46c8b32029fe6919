//! The padding after a snapshot that was saved through the etcd port.
//!
//! etcd's clients discard a download unless its size is 32 more than a multiple of 512, because etcd's own files end with a hash. The padding is
//! zeros, a mark, and the size of the snapshot before it.

use std::io;

use crate::disk::File;

const MARK: &[u8; 24] = b"padded for etcd clients\n";
const SECTOR_BYTES: u64 = 512;

/// The padding for a snapshot of this size.
pub fn padding(bytes: u64) -> Vec<u8> {
    let zeros = vec![0; (bytes.wrapping_neg() % SECTOR_BYTES) as usize];
    [&zeros[..], MARK, &bytes.to_le_bytes()].concat()
}

/// The size of the snapshot in a file of `bytes` bytes. Damaged padding counts as a part of the snapshot, whose checks then fail.
pub(super) fn without_padding(file: &File, bytes: u64) -> io::Result<u64> {
    let mut tail = vec![0; bytes.min(2 * SECTOR_BYTES) as usize];
    file.read_at(bytes - tail.len() as u64, &mut tail)?;
    let claimed = tail.last_chunk().map(|size| u64::from_le_bytes(*size));
    let matches_padding = |claimed: &u64| {
        let padding = padding(*claimed);
        tail.ends_with(&padding) && bytes - padding.len() as u64 == *claimed
    };
    Ok(claimed.filter(matches_padding).unwrap_or(bytes))
}
