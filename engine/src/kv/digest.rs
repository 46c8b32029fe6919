//! The digest of the state: one number that two replicas share if they hold the same keys and sessions (C-43).
//!
//! It is the sum, modulo 2^64, of a hash of each key and of each session. So a write subtracts the hash of what it replaces and
//! adds that of what it leaves, and neither the order of the writes nor that of the keys matters: a state that was loaded from a
//! snapshot has the digest of the one that applied the log. Nodes of different versions compare it: what is hashed, and how, is a
//! part of the protocol (docs/internals/peer-protocol.md).

/// Hexadecimal digits of pi, as many bits set as not.
const SALT: [u64; 4] = [0x243f_6a88_85a3_08d3, 0x1319_8a2e_0370_7344, 0xa409_3822_299f_31d0, 0x082e_fa98_ec4e_6c89];

/// The hash of four words.
#[inline]
pub(super) fn hash([a, b, c, d]: [u64; 4]) -> u64 {
    fold(fold(a, b) ^ c, d)
}

/// The hash of a key or a value: a sum over pieces of 16 bytes, each with a salt of its place, the last one filled up with zeroes. No
/// product waits for another one.
#[inline]
pub(super) fn of_bytes(bytes: &[u8]) -> u64 {
    let (pieces, rest) = bytes.as_chunks::<16>();
    let mut sum = bytes.len() as u64;
    let mut place = SALT[2];
    for piece in pieces {
        sum = sum.wrapping_add(of_piece(piece, place));
        place = place.wrapping_add(SALT[3]);
    }
    if !rest.is_empty() {
        let mut piece = [0; 16];
        piece[..rest.len()].copy_from_slice(rest);
        sum = sum.wrapping_add(of_piece(&piece, place));
    }
    sum
}

#[inline]
fn of_piece(piece: &[u8; 16], place: u64) -> u64 {
    let piece = u128::from_le_bytes(*piece);
    fold(piece as u64 ^ place, (piece >> 64) as u64)
}

/// Both halves of a product.
#[inline]
fn fold(a: u64, b: u64) -> u64 {
    let product = u128::from(a ^ SALT[0]) * u128::from(b ^ SALT[1]);
    product as u64 ^ (product >> 64) as u64
}
