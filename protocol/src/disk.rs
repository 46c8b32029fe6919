//! Reports about a member's disk, from which every node knows which voters make durable progress.

use crate::error::DecodeError;
use crate::fitness::FitnessReport;
use crate::frame::{self, Frame, Out};
use crate::kind::Kind;
use crate::message::Capacity;
use crate::{Incarnation, NodeId};

const PAYLOAD_BYTES: usize = 52;
const STALLED: u64 = 1;
const SHORT_OF_SPACE: u64 = 2;
const FAILS_READS: u64 = 4;
const HUNG: u64 = 8;
const STOPPING: u64 = 16;
const AWAITS_MEMORY: u64 = 32;
const LEADER_CANNOT_COMMIT: u64 = 64;
/// The leader's capacity takes two bits of the flags, from this one on.
const CAPACITY_SHIFT: u32 = 8;
const CAPACITIES: [Capacity; 4] = [Capacity::Enough, Capacity::NoGrowth, Capacity::Removals, Capacity::None];
/// [`Probing`] takes three bits of the flags, from this one on.
const PROBING_SHIFT: u32 = 10;

/// What a [`DiskReport`] says about probes, which are the writes that only test a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Probing {
    /// The report asks for nothing.
    #[default]
    None = 1,
    /// The sender's health is being polled, so the receiver should probe its disk within a minute of its last sync.
    Poll = 2,
    /// The receiver should probe its disk now, and answer.
    Request = 3,
    /// The report answers a request.
    Answer = 4,
}

/// The condition of the sender's disk. The default holds for a connection until its first report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskReport {
    /// The syncs of the sender's log are overdue.
    pub is_stalled: bool,
    /// The disk has too little free space to accept all writes.
    pub is_short_of_space: bool,
    /// The sender cannot serve linearizable reads until a sync completes, or until its disk has space.
    pub fails_reads: bool,
    /// The sender is stalled, and its current or latest sync has taken longer than clients wait for a write.
    pub is_hung: bool,
    /// The sender's process is about to exit.
    pub is_stopping: bool,
    /// The sender stores entries, but has long been unable to apply them for lack of memory.
    pub awaits_memory: bool,
    /// The writes that the sender accepts as the leader. It is [`Capacity::Enough`] from other nodes.
    pub leader_capacity: Capacity,
    /// The sender leads, and a majority needs voters whose disks store no entries.
    pub leader_cannot_commit: bool,
    /// The largest snapshot that the sender's disk can sustain now, if the state is anywhere near that size.
    /// `None` is encoded as `u64::MAX`.
    pub snapshot_max_now: Option<u64>,
    /// The largest snapshot that the sender's volume could sustain without other files. It is encoded likewise.
    pub snapshot_max: Option<u64>,
    /// A volume that the receiver may not know: the smallest that can hold the keys, or a correction of a figure that
    /// the sender has received. `None` is encoded as zeroes.
    pub volume: Option<MemberVolume>,
    /// A request for a probe, or the answer to one.
    pub probing: Probing,
    /// The sender's ability to lead, or `None` if it has not judged that yet.
    pub fitness: Option<FitnessReport>,
}

/// The size of a member's volume, as that member has reported it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberVolume {
    /// The member's id.
    pub node: NodeId,
    /// The member's disk id.
    pub incarnation: Incarnation,
    /// The member's [`Life::starts`](crate::format::Life::starts), which rises with each start.
    pub starts: u64,
    /// The member's [`DiskReport::snapshot_max`], in bytes.
    pub snapshot_max: u64,
}

impl MemberVolume {
    /// Whether both figures are for the same disk, and this one is the later. The size never falls between two starts.
    pub fn is_newer_than(&self, other: &MemberVolume) -> bool {
        let is_same_disk = (self.node, self.incarnation) == (other.node, other.incarnation);
        is_same_disk && (self.starts, self.snapshot_max) > (other.starts, other.snapshot_max)
    }
}

impl DiskReport {
    /// Appends the whole frame.
    pub fn encode(&self, out: &mut impl Out) {
        let stalled = if self.is_stalled { STALLED } else { 0 };
        let short_of_space = if self.is_short_of_space { SHORT_OF_SPACE } else { 0 };
        let fails_reads = if self.fails_reads { FAILS_READS } else { 0 };
        let hung = if self.is_hung { HUNG } else { 0 };
        let stopping = if self.is_stopping { STOPPING } else { 0 };
        let awaits_memory = if self.awaits_memory { AWAITS_MEMORY } else { 0 };
        let cannot_commit = if self.leader_cannot_commit { LEADER_CANNOT_COMMIT } else { 0 };
        let of_leader = cannot_commit | (self.leader_capacity as u64) << CAPACITY_SHIFT;
        let of_sender = stalled | short_of_space | fails_reads | hung | stopping | awaits_memory;
        let of_fitness = self.fitness.map_or(0, FitnessReport::flags);
        frame::write(Kind::DiskReport, PAYLOAD_BYTES, out, |out| {
            out.put_u64_le(of_sender | of_leader | (self.probing as u64) << PROBING_SHIFT | of_fitness);
            out.put_u64_le(self.snapshot_max_now.unwrap_or(u64::MAX));
            out.put_u64_le(self.snapshot_max.unwrap_or(u64::MAX));
            let volume = self.volume.unwrap_or_default();
            out.put_u32_le(volume.node.0);
            out.put_u64_le(volume.incarnation.0);
            out.put_u64_le(volume.starts);
            out.put_u64_le(volume.snapshot_max);
        });
    }

    /// Decodes the frame. Unknown flags are ignored.
    pub fn decode(frame: &Frame<'_>) -> Result<Self, DecodeError> {
        let mut fields = frame.fields_of(Kind::DiskReport)?;
        let flags = fields.u64("flags")?;
        let snapshot_max_now = fields.u64("present limit of the snapshot")?;
        let snapshot_max = fields.u64("limit of the snapshot")?;
        let volume = MemberVolume {
            node: NodeId(fields.u32("node of the volume")?),
            incarnation: Incarnation(fields.u64("incarnation of the volume")?),
            starts: fields.u64("starts on the volume")?,
            snapshot_max: fields.u64("size of the volume")?,
        };
        fields.end()?;
        Ok(Self {
            is_stalled: flags & STALLED != 0,
            is_short_of_space: flags & SHORT_OF_SPACE != 0,
            fails_reads: flags & FAILS_READS != 0,
            is_hung: flags & HUNG != 0,
            is_stopping: flags & STOPPING != 0,
            awaits_memory: flags & AWAITS_MEMORY != 0,
            leader_capacity: CAPACITIES[(flags >> CAPACITY_SHIFT & 3) as usize],
            leader_cannot_commit: flags & LEADER_CANNOT_COMMIT != 0,
            snapshot_max_now: Some(snapshot_max_now).filter(|bytes| *bytes != u64::MAX),
            snapshot_max: Some(snapshot_max).filter(|bytes| *bytes != u64::MAX),
            volume: Some(volume).filter(|volume| *volume != MemberVolume::default()),
            probing: match flags >> PROBING_SHIFT & 7 {
                2 => Probing::Poll,
                3 => Probing::Request,
                4 => Probing::Answer,
                _ => Probing::None,
            },
            fitness: FitnessReport::of_flags(flags),
        })
    }
}
