//! RESP2 and RESP3, the wire format of Redis. Commands are parsed in place, and replies are appended to a buffer.
//! [`crate::redis`] implements the commands.
#![forbid(unsafe_code)]

pub mod glob;
mod inline;
mod parser;
mod writer;

pub use parser::{Arguments, Bounds, Malformed, Parsed, Parser, Skipper, take_get};
pub use writer::{Version, Writer};

/// The number of hash slots in Redis Cluster.
pub const SLOTS: u16 = 16_384;

/// The hash slot of a key: the CRC-16/XMODEM of its `{tag}`, or of the whole key if it has no tag.
pub fn slot(key: &[u8]) -> u16 {
    let tag = key.iter().position(|byte| *byte == b'{').and_then(|open| {
        let rest = &key[open + 1..];
        rest.iter().position(|byte| *byte == b'}').filter(|len| *len > 0).map(|len| &rest[..len])
    });
    let shift = |crc: u16, _| (crc << 1) ^ if crc & 0x8000 == 0 { 0 } else { 0x1021 };
    tag.unwrap_or(key).iter().fold(0, |crc, byte| (0..8).fold(crc ^ (u16::from(*byte) << 8), shift)) % SLOTS
}

#[cfg(test)]
mod tests;
