//! Encodes an EVENTS frame once for many watches. The frames for all watches of a range differ only in the request id.
//!
//! A CRC is linear: the checksum of a copy is the checksum of the frame with id 0, plus the remainder of the id multiplied by x^n, where
//! n is the number of bits after the id. A copy's checksum therefore costs one multiplication, regardless of the frame's length.

use byteorder::{ByteOrder, LittleEndian};

use crate::frame::HEADER_BYTES;
use crate::watch::{Events, Part};
use crate::{Index, RequestId};

/// CRC-32C's polynomial. The highest bit is the coefficient of x^0.
const POLYNOMIAL: u32 = 0x82f6_3b78;
/// The polynomial 1.
const ONE: u32 = 1 << 31;
const CHECKSUM_AT: usize = 4;
const AFTER_ID: usize = HEADER_BYTES + 8;

/// An encoded frame of events that is sent to any number of watches.
#[derive(Debug, Default)]
pub struct RepeatedEvents {
    /// The frame with request id 0, or empty if no frame is set.
    frame: Vec<u8>,
    /// x^n modulo the polynomial.
    shift: u32,
}

impl RepeatedEvents {
    /// Returns whether no frame is set.
    pub fn is_empty(&self) -> bool {
        self.frame.is_empty()
    }

    /// Returns the number of bytes that are allocated for the frame.
    #[inline]
    pub fn capacity(&self) -> usize {
        self.frame.capacity()
    }

    /// Discards the frame and keeps at most `capacity` bytes of the buffer.
    pub fn clear(&mut self, capacity: usize) {
        self.frame.clear();
        self.frame.shrink_to(capacity);
    }

    /// Replaces the frame. The arguments are the same as for [`Events::encode_changes`].
    pub fn set(&mut self, revision: Index, part: Part, count: usize, encoded: &[u8]) {
        self.frame.clear();
        Events::encode_changes(RequestId(0), revision, part, count, encoded, &mut self.frame);
        self.shift = power_of_x(8 * (self.frame.len() - AFTER_ID));
    }

    /// Appends a copy of the frame with the given request id. Panics if no frame is set.
    pub fn encode(&self, request: RequestId, out: &mut Vec<u8>) {
        let (start, id) = (out.len(), request.0.to_le_bytes());
        let remainder = !crc32c::crc32c_append(!0, &id);
        let checksum = LittleEndian::read_u32(&self.frame[CHECKSUM_AT..]) ^ multiply(remainder, self.shift);
        out.extend_from_slice(&self.frame);
        out[start + HEADER_BYTES..start + AFTER_ID].copy_from_slice(&id);
        LittleEndian::write_u32(&mut out[start + CHECKSUM_AT..], checksum);
    }
}

fn times_x(a: u32) -> u32 {
    (a >> 1) ^ (POLYNOMIAL * (a & 1))
}

/// Horner's rule, from the coefficient of x^31 down.
fn multiply(a: u32, b: u32) -> u32 {
    (0..32).fold(0, |product, bit| times_x(product) ^ (b * ((a >> bit) & 1)))
}

fn power_of_x(exponent: usize) -> u32 {
    (0..usize::BITS - exponent.leading_zeros()).rev().fold(ONE, |power, bit| {
        let square = multiply(power, power);
        if (exponent >> bit) & 1 == 1 { times_x(square) } else { square }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_equals_the_frame_that_is_encoded_for_its_request() {
        let mut repeated = RepeatedEvents::default();
        for len in (0..300).chain([32_768, 1_000_003]) {
            let changes: Vec<u8> = (0..len).map(|n| (n % 251) as u8).collect();
            repeated.set(Index(7), Part::Changes, 3, &changes);
            let (mut copies, mut encoded) = (Vec::new(), Vec::new());
            for request in [0, 1, len, 0x0123_4567_89ab_cdef, u64::MAX].map(RequestId) {
                repeated.encode(request, &mut copies);
                Events::encode_changes(request, Index(7), Part::Changes, 3, &changes, &mut encoded);
            }
            assert!(copies == encoded, "{len} bytes");
        }
    }
}
