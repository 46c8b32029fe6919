//! Reports about a member's memory, with which the leader keeps the keys and the history within what every member can
//! hold.

use crate::error::DecodeError;
use crate::frame::{self, Frame, Out};
use crate::kind::Kind;

const PAYLOAD_BYTES: usize = 40;

/// The capacity of the sending node. All sizes are in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryReport {
    /// The memory of its process.
    pub memory: u64,
    /// Its setting `state-bytes-max`.
    pub state: u64,
    /// The memory that is left for the keys and the history together.
    pub store: u64,
    /// The size at which the keys, with the reserve for their expiry, fill that memory.
    pub keys: u64,
    /// The node is short of disk space.
    pub is_disk_short: bool,
}

impl MemoryReport {
    /// Appends the whole frame.
    pub fn encode(&self, out: &mut impl Out) {
        frame::write(Kind::MemoryReport, PAYLOAD_BYTES, out, |out| {
            for number in [self.memory, self.state, self.store, self.keys, self.is_disk_short.into()] {
                out.put_u64_le(number);
            }
        });
    }

    /// Decodes the frame.
    pub fn decode(frame: &Frame<'_>) -> Result<Self, DecodeError> {
        let mut fields = frame.fields_of(Kind::MemoryReport)?;
        let report = Self {
            memory: fields.u64("memory")?,
            state: fields.u64("limit of the state")?,
            store: fields.u64("limit of the store")?,
            keys: fields.u64("limit of the keys")?,
            is_disk_short: fields.u64("flags")? & 1 == 1,
        };
        fields.end()?;
        Ok(report)
    }
}
