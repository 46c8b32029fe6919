//! The frame in which an API server of Kubernetes 1.38 stores a value if it has `--storage-compression-config`.
//!
//! | bytes | field |
//! |---|---|
//! | 4 | [`MAGIC`] |
//! | 1 | The algorithm. |
//! | 4 | The CRC-32C of all other bytes of the frame, little-endian. It has this place for every algorithm. |
//! | the rest | [`STORED`]: the value. [`DEFLATE`]: the value's length as a varint, and a raw DEFLATE stream. |
//!
//! An API server compresses before it encrypts, so an encrypted value shows no frame.

use std::borrow::Cow;

use flate2::{Decompress, FlushDecompress, Status};
use protocol::varint::varint;

use super::Opaque;

pub(super) const MAGIC: &[u8] = b"\0k8s";
/// The algorithm of a value that DEFLATE has not made shorter.
const STORED: u8 = 0;
const DEFLATE: u8 = 1;
/// An API server neither writes nor reads a frame that declares more. This bounds the memory for one value.
pub(super) const INFLATED_BYTES_MAX: usize = (1536 - 64) << 10;

/// Returns the value in a frame, and any other value as it is.
pub fn uncompressed(value: &[u8]) -> Result<Cow<'_, [u8]>, Opaque> {
    let Some(rest) = value.strip_prefix(MAGIC) else { return Ok(value.into()) };
    let (&algorithm, rest) = rest.split_first().ok_or(Opaque::DamagedFrame)?;
    let (checksum, body) = rest.split_first_chunk().ok_or(Opaque::DamagedFrame)?;
    let of_head = crc32c::crc32c(&value[..=MAGIC.len()]);
    if crc32c::crc32c_append(of_head, body) != u32::from_le_bytes(*checksum) {
        return Err(Opaque::DamagedFrame);
    }
    match algorithm {
        STORED => Ok(body.into()),
        DEFLATE => inflate(body).map(Cow::Owned).ok_or(Opaque::DamagedFrame),
        unknown => Err(Opaque::UnknownCompression(unknown)),
    }
}

/// Returns the length that [`uncompressed`] would have, without the work. The value must not be a damaged frame.
pub fn uncompressed_len(value: &[u8]) -> usize {
    match value.strip_prefix(MAGIC) {
        Some([DEFLATE, _, _, _, _, body @ ..]) => varint(&mut &*body).map_or(value.len(), |declared| declared as usize),
        _ => value.len(),
    }
}

/// Returns `None` unless the stream ends exactly at its declared length.
fn inflate(mut body: &[u8]) -> Option<Vec<u8>> {
    let declared = usize::try_from(varint(&mut body)?).ok()?;
    if !(1..=INFLATED_BYTES_MAX).contains(&declared) {
        return None;
    }
    // The buffer never grows, so a longer stream stops at its end.
    let mut value = vec![0; declared];
    let has_zlib_header = false;
    let mut stream = Decompress::new(has_zlib_header);
    let status = stream.decompress(body, &mut value, FlushDecompress::Finish).ok()?;
    let is_exact = status == Status::StreamEnd && stream.total_out() == declared as u64;
    is_exact.then_some(value)
}
