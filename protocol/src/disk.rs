//! Reports about a member's disk, from which every node knows which voters make durable progress.
//!
//! The frame has no [`Kind`](crate::Kind), for the same reason as that of [`starts`](crate::starts).

use crate::error::DecodeError;
use crate::frame::{self, Frame, Out};
use crate::NodeId;

/// The feature level that a node needs to receive a [`DiskReport`].
pub const DISK_REPORT_LEVEL: u32 = 8;
const PAYLOAD_BYTES: usize = 36;
const STALLED: u64 = 1;
const SHORT_OF_SPACE: u64 = 2;
const FAILS_READS: u64 = 4;
const HUNG: u64 = 8;
const STOPPING: u64 = 16;
const AWAITS_MEMORY: u64 = 32;

/// The condition of the sender's disk. The default holds for a connection until its first report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskReport {
    /// The syncs of the sender's log are overdue.
    pub is_stalled: bool,
    /// The disk has too little free space to accept all writes.
    pub is_short_of_space: bool,
    /// The sender is stalled, and cannot serve linearizable reads until a sync completes.
    pub fails_reads: bool,
    /// The sender is stalled, and its current or latest sync has taken longer than clients wait for a write.
    pub is_hung: bool,
    /// The sender's process is about to exit.
    pub is_stopping: bool,
    /// The sender stores entries, but has long been unable to apply them for lack of memory.
    pub awaits_memory: bool,
    /// The largest snapshot that the sender's disk can sustain now, if the state is anywhere near that size.
    /// `None` is encoded as `u64::MAX`.
    pub snapshot_max_now: Option<u64>,
    /// The largest snapshot that the sender's volume could sustain without other files. It is encoded likewise.
    pub snapshot_max: Option<u64>,
    /// The smallest volume known to the sender that can hold the keys. The receiver may never have met that member.
    /// `None` is encoded as node 0 with a size of `u64::MAX`.
    pub smallest_volume: Option<MemberVolume>,
}

/// A member, and the largest snapshot that its whole volume can sustain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberVolume {
    /// The member's id.
    pub node: NodeId,
    /// The member's [`DiskReport::snapshot_max`], in bytes.
    pub snapshot_max: u64,
}

impl DiskReport {
    /// The frame's [number](Frame::number).
    pub const NUMBER: u8 = 0xd7;

    /// Appends the whole frame.
    pub fn encode(&self, out: &mut impl Out) {
        let stalled = if self.is_stalled { STALLED } else { 0 };
        let short_of_space = if self.is_short_of_space { SHORT_OF_SPACE } else { 0 };
        let fails_reads = if self.fails_reads { FAILS_READS } else { 0 };
        let hung = if self.is_hung { HUNG } else { 0 };
        let stopping = if self.is_stopping { STOPPING } else { 0 };
        let awaits_memory = if self.awaits_memory { AWAITS_MEMORY } else { 0 };
        frame::write_numbered(Self::NUMBER, PAYLOAD_BYTES, PAYLOAD_BYTES, out, |out| {
            out.put_u64_le(stalled | short_of_space | fails_reads | hung | stopping | awaits_memory);
            out.put_u64_le(self.snapshot_max_now.unwrap_or(u64::MAX));
            out.put_u64_le(self.snapshot_max.unwrap_or(u64::MAX));
            out.put_u32_le(self.smallest_volume.map_or(0, |volume| volume.node.0));
            out.put_u64_le(self.smallest_volume.map_or(u64::MAX, |volume| volume.snapshot_max));
        });
    }

    /// Decodes a frame whose kind number is [`DiskReport::NUMBER`]. Unknown flags are ignored.
    pub fn decode(frame: &Frame<'_>) -> Result<Self, DecodeError> {
        let mut fields = frame.fields_of(Self::NUMBER)?;
        let flags = fields.u64("flags")?;
        let snapshot_max_now = fields.u64("present limit of the snapshot")?;
        let snapshot_max = fields.u64("limit of the snapshot")?;
        let node = NodeId(fields.u32("member with the smallest volume")?);
        let smallest_volume = MemberVolume { node, snapshot_max: fields.u64("smallest volume")? };
        fields.end()?;
        Ok(Self {
            is_stalled: flags & STALLED != 0,
            is_short_of_space: flags & SHORT_OF_SPACE != 0,
            fails_reads: flags & FAILS_READS != 0,
            is_hung: flags & HUNG != 0,
            is_stopping: flags & STOPPING != 0,
            awaits_memory: flags & AWAITS_MEMORY != 0,
            snapshot_max_now: Some(snapshot_max_now).filter(|bytes| *bytes != u64::MAX),
            snapshot_max: Some(snapshot_max).filter(|bytes| *bytes != u64::MAX),
            smallest_volume: Some(smallest_volume).filter(|volume| volume.snapshot_max != u64::MAX),
        })
    }
}
