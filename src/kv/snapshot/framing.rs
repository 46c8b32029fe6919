//! Checks that a snapshot file is whole without interpreting its records, which works for the formats of later versions too.

use byteorder::{ByteOrder, LittleEndian};

use super::{Damaged, Kind, Reason, block_checksum, fold, header_checksum};
use super::{FOOTER_BODY_BYTES, FRAME_BYTES_MAX, HEAD_BYTES, HEADER_FIXED_BYTES, MAGIC};

/// Verifies the checksums and the hash of a file that arrives in pieces. A *frame* is the header, or a block with its
/// head.
#[derive(Debug, Default)]
pub struct Framing {
    /// The bytes after the last complete frame.
    pending: Vec<u8>,
    /// The offset of `pending` in the file.
    offset: u64,
    header_checksum: u32,
    blocks: u64,
    hash: u64,
    has_ended: bool,
}

impl Framing {
    /// Checks the next bytes of the file. Returns the file's hash once its footer has confirmed it.
    pub fn push(&mut self, bytes: &[u8]) -> Result<Option<u64>, Damaged> {
        let mut pending = std::mem::take(&mut self.pending);
        pending.extend_from_slice(bytes);
        let mut rest = &pending[..];
        while !rest.is_empty() {
            let offset = self.offset;
            let damaged = |reason| Damaged { offset, reason };
            let Some(frame) = self.split_frame(&mut rest).map_err(damaged)? else { break };
            self.check(frame).map_err(damaged)?;
            self.offset += frame.len() as u64;
        }
        pending.drain(..pending.len() - rest.len());
        self.pending = pending;
        Ok(self.has_ended.then_some(self.hash))
    }

    /// Takes the next frame from `bytes`, unless it is incomplete.
    fn split_frame<'a>(&self, bytes: &mut &'a [u8]) -> Result<Option<&'a [u8]>, Reason> {
        if self.has_ended {
            return Err(Reason::Trailing);
        }
        let Some(start) = bytes.get(..HEAD_BYTES) else { return Ok(None) };
        let (length, length_min) = match self.offset {
            0 if !start.starts_with(MAGIC) => return Err(Reason::of_foreign_file(start)),
            0 => (LittleEndian::read_u32(&start[12..]) as usize, HEADER_FIXED_BYTES),
            _ => (HEAD_BYTES + LittleEndian::read_u32(&start[4..]) as usize, HEAD_BYTES),
        };
        if !(length_min..=FRAME_BYTES_MAX).contains(&length) {
            return Err(Reason::Length("length of the header or of a block"));
        }
        Ok(bytes.split_off(..length))
    }

    fn check(&mut self, frame: &[u8]) -> Result<(), Reason> {
        let verify = |stored: &[u8], computed| match LittleEndian::read_u32(stored) == computed {
            true => Ok(()),
            false => Err(Reason::Checksum),
        };
        if self.offset == 0 {
            self.header_checksum = header_checksum(frame);
            self.hash = fold(0, frame);
            return verify(&frame[16..], self.header_checksum);
        }
        let (head, body) = frame.split_at(HEAD_BYTES);
        verify(&head[12..], block_checksum(self.header_checksum, self.blocks, &head[..12], body))?;
        if head.starts_with(Kind::Footer.magic()) {
            self.has_ended = body.len() >= FOOTER_BODY_BYTES && LittleEndian::read_u64(&body[32..]) == self.hash;
            return if self.has_ended { Ok(()) } else { Err(Reason::Footer) };
        }
        self.hash = fold(fold(self.hash, head), body);
        self.blocks += 1;
        Ok(())
    }
}
