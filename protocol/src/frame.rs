//! Framing: splits a byte stream into checksummed frames, without interpreting their payloads.
//!
//! | offset | size | field |
//! |---|---|---|
//! | 0 | 4 | length: bytes that follow this field, at least 12 |
//! | 4 | 4 | checksum: CRC-32C of `covered` bytes starting at offset 8, with `length` as the initial CRC value |
//! | 8 | 4 | covered: at least 8, at most length - 4 |
//! | 12 | 1 | kind |
//! | 13 | 1 | flags (0) |
//! | 14 | 2 | reserved (0) |
//! | 16 | - | payload |

use byteorder::{ByteOrder, LittleEndian};
use bytes::{BufMut, BytesMut};

use crate::command::{BATCH_OPERATIONS_MAX, OPERATION_HEAD_BYTES_MAX};
use crate::error::DecodeError;
pub use crate::error::FrameError;
use crate::kind::Kind;
use crate::wire::Fields;

/// The size of the frame header in bytes.
pub const HEADER_BYTES: usize = 16;
/// The smallest length field: a frame without payload.
pub const LENGTH_MIN: u32 = (HEADER_BYTES - LENGTH_BYTES) as u32;

/// Bytes of the length field, which `length` does not count.
const LENGTH_BYTES: usize = 4;
/// The offset of the first byte that the checksum covers.
pub(crate) const COVERED_FROM: usize = 8;
/// The offset of the kind.
pub(crate) const KIND_AT: usize = 12;
/// The number of checksummed bytes in a frame without payload: the fields `covered`, kind, flags and reserved.
const COVERED_MIN: u32 = (HEADER_BYTES - COVERED_FROM) as u32;

/// Returns the size of the largest frame between a client and a server, given the key and value size limits. The size allows for
/// one value, two keys (a scan's range, or a key and a page's `resume`), the headers of a batch's operations, and 1 KiB for
/// other headers and addresses.
pub const fn client_frame_bytes_max(key_bytes_max: usize, value_bytes_max: usize) -> usize {
    let heads = BATCH_OPERATIONS_MAX * OPERATION_HEAD_BYTES_MAX;
    HEADER_BYTES + 1024 + heads + 2 * key_bytes_max + value_bytes_max
}

/// A growable buffer to which frames are appended. The encoder needs access to the bytes already written, because the checksum
/// precedes the bytes that it covers and is filled in last.
pub trait Out: BufMut {
    /// Returns all bytes written so far.
    fn written(&mut self) -> &mut [u8];
}

impl Out for Vec<u8> {
    fn written(&mut self) -> &mut [u8] {
        self
    }
}

impl Out for BytesMut {
    fn written(&mut self) -> &mut [u8] {
        self
    }
}

/// A frame with a verified checksum, borrowed from a buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    number: u8,
    covered: u32,
    payload: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Returns the frame's kind number, even if this version does not know the kind.
    pub fn number(&self) -> u8 {
        self.number
    }

    /// Returns the frame's kind, or [`DecodeError::UnknownKind`] if this version does not know it.
    #[inline]
    pub fn kind(&self) -> Result<Kind, DecodeError> {
        Kind::from_wire(self.number)
    }

    /// Returns the bytes after the frame header.
    pub fn payload(&self) -> &'a [u8] {
        self.payload
    }

    /// Returns the frame's kind after checking that the checksum covers the bytes that this kind requires.
    pub(crate) fn checked_kind(&self) -> Result<Kind, DecodeError> {
        let kind = self.kind()?;
        self.check_covered(kind.head_bytes().unwrap_or(self.payload.len()))?;
        Ok(kind)
    }

    /// Returns the fields of a frame that must be of this kind, with a checksum that covers all of its payload.
    pub(crate) fn fields_of(&self, kind: Kind) -> Result<Fields<'a>, DecodeError> {
        if self.number != kind as u8 {
            return Err(DecodeError::WrongKind { received: self.kind()? });
        }
        self.check_covered(self.payload.len())?;
        Ok(Fields::new(self.payload))
    }

    /// Checks that the checksum covers the first `head` bytes of the payload, and no others.
    pub(crate) fn check_covered(&self, head: usize) -> Result<(), DecodeError> {
        let expected = COVERED_MIN + u32::try_from(head).expect("heads and received payloads are shorter than 4 GiB");
        if self.covered != expected {
            return Err(DecodeError::Covered { covered: self.covered, expected });
        }
        Ok(())
    }
}

/// Returns the total size of the frame at the start of `bytes`, so that a reader can size its buffer. If `bytes` is shorter than
/// four bytes, returns [`HEADER_BYTES`], the size of the smallest frame.
pub fn needed(bytes: &[u8], max: usize) -> Result<usize, FrameError> {
    let Some(length) = bytes.get(..LENGTH_BYTES) else {
        return Ok(HEADER_BYTES);
    };
    let length = LittleEndian::read_u32(length);
    if length < LENGTH_MIN {
        return Err(FrameError::TooShort { length });
    }
    match usize::try_from(length).ok().and_then(|length| length.checked_add(LENGTH_BYTES)) {
        Some(whole) if whole <= max => Ok(whole),
        _ => Err(FrameError::TooLong { length, max }),
    }
}

/// Returns the first frame in `bytes` and its size, or `None` if more bytes are needed.
///
/// `max` is the size limit for a whole frame, in bytes. Corruption is reported as early as possible, even if the frame is incomplete.
pub fn split(bytes: &[u8], max: usize) -> Result<Option<(Frame<'_>, usize)>, FrameError> {
    let whole = needed(bytes, max)?;
    let Some(header) = bytes.get(..HEADER_BYTES) else {
        return Ok(None);
    };
    let length = LittleEndian::read_u32(header);
    let covered = LittleEndian::read_u32(&header[8..]);
    if covered < COVERED_MIN || covered > length - 4 {
        return Err(FrameError::Covered { covered, length });
    }
    let Some(sum_over) = bytes.get(COVERED_FROM..COVERED_FROM + covered as usize) else {
        return Ok(None);
    };
    let received = LittleEndian::read_u32(&header[4..]);
    let computed = crc32c::crc32c_append(length, sum_over);
    if received != computed {
        return Err(FrameError::Checksum { received, computed });
    }
    if header[13..HEADER_BYTES] != [0, 0, 0] {
        return Err(FrameError::Reserved);
    }
    Ok(bytes.get(HEADER_BYTES..whole).map(|payload| (Frame { number: header[KIND_AT], covered, payload }, whole)))
}

/// Appends a frame header and calls `payload` to write the payload. `payload_len` is the length of the whole payload. If the kind has
/// a head ([`Kind::head_bytes`]), `payload` is allowed to stop after the head. The caller then sends the rest separately.
#[inline]
pub(crate) fn write<B: Out>(kind: Kind, payload_len: usize, out: &mut B, payload: impl FnOnce(&mut B)) {
    let head = kind.head_bytes().unwrap_or(payload_len);
    let start = out.written().len();
    let length = u32::try_from(payload_len + HEADER_BYTES - LENGTH_BYTES).expect("a frame is shorter than 4 GiB");
    let covered = COVERED_MIN + u32::try_from(head).expect("a head is shorter than its frame");
    out.put_u32_le(length);
    out.put_u32_le(0);
    out.put_u32_le(covered);
    out.put_u8(kind as u8);
    out.put_slice(&[0, 0, 0]);
    payload(out);
    let frame = &mut out.written()[start..];
    assert!(
        frame.len() == HEADER_BYTES + payload_len || frame.len() == HEADER_BYTES + head,
        "frame {kind} has the length that was announced"
    );
    let checksum = crc32c::crc32c_append(length, &frame[COVERED_FROM..COVERED_FROM + covered as usize]);
    LittleEndian::write_u32(&mut frame[4..8], checksum);
}
