//! A fuzz target for the decoder of snapshot files.

use crc32c::{crc32c, crc32c_append};
use kv::snapshot::{Decoder, HEADER_FIXED_BYTES};

/// The head of a block: its kind, the length of its body, its number of records, and its checksum.
const HEAD_BYTES: usize = 16;

/// Decodes the input as a snapshot file. A fuzzer cannot guess checksums, so it is decoded again with valid ones.
pub fn snapshot(data: &[u8]) {
    let is_valid = decodes(data);
    let mut sealed = data.to_vec();
    seal(&mut sealed);
    // The corpus has valid files, so this fails if the format's checksums change and `seal` does not.
    assert!(decodes(&sealed) || !is_valid, "valid checksums were replaced by wrong ones");
}

fn decodes(mut rest: &[u8]) -> bool {
    let mut decoder = Decoder::new();
    while decoder.wants() > 0 {
        let Some(next) = rest.split_off(..decoder.wants()) else {
            let _ = decoder.footer_ahead(rest);
            let _ = decoder.truncated();
            return false;
        };
        if decoder.take(next).is_err() {
            return false;
        }
    }
    true
}

/// Corrects the checksums of the header and of each block, as far as their lengths lie within the file.
fn seal(mut file: &mut [u8]) -> Option<()> {
    let header_bytes = length_at(file, 12)?.max(HEADER_FIXED_BYTES);
    let header = file.split_off_mut(..header_bytes)?;
    let of_header = crc32c_append(crc32c(&header[..16]), &header[20..]).to_le_bytes();
    header[16..20].copy_from_slice(&of_header);
    (0u64..).try_for_each(|number| {
        let head = file.split_off_mut(..HEAD_BYTES)?;
        let body = file.split_off_mut(..length_at(head, 4)?)?;
        let covered: [&[u8]; 4] = [&of_header, &number.to_le_bytes(), &head[..12], body];
        let checksum = covered.into_iter().fold(0, crc32c_append);
        head[12..].copy_from_slice(&checksum.to_le_bytes());
        Some(())
    })
}

fn length_at(bytes: &[u8], offset: usize) -> Option<usize> {
    Some(u32::from_le_bytes(*bytes.get(offset..)?.first_chunk()?) as usize)
}
