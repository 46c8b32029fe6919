//! A member's report on its ability to lead. It travels in the flags of a [`DiskReport`](crate::disk::DiskReport).
//!
//! | bits of the flags | contents |
//! |---|---|
//! | 7 | The report has this part. |
//! | 13, 14, 15 | The sender is frozen, is unreachable for clients, has a slow disk. |
//! | 16 to 23 | The exclusive or of the sender's priority and the default. |
//! | 24 to 31 | The number of unconnected voters, or 255 with any of the bits 13 to 15. Receivers ignore it. |
//! | 32 to 47 | The voters that the sender is not connected to. |
//! | 48 to 63 | The voters that ask the sender for votes. |

/// The priority of a node without the setting `leader-priority`.
pub const DEFAULT_PRIORITY: u8 = 50;

const PRESENT: u64 = 1 << 7;
const FROZEN: u64 = 1 << 13;
const UNREACHABLE: u64 = 1 << 14;
const SLOW_DISK: u64 = 1 << 15;
const PRIORITY_SHIFT: u32 = 16;
const SUMMARY_SHIFT: u32 = 24;
const UNCONNECTED_SHIFT: u32 = 32;
const CALLING_SHIFT: u32 = 48;

/// A member's ability to lead. The default is that of a fit member without a priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FitnessReport {
    /// The sender's setting `leader-priority`.
    pub priority: u8,
    /// The sender would refuse all writes as the leader.
    pub is_frozen: bool,
    /// The sender does not listen at its client address.
    pub is_unreachable: bool,
    /// The latest sync of the sender's log was slow.
    pub was_last_sync_slow: bool,
    /// The sender's links with the other voters.
    pub links: VoterLinks,
}

/// The links of a member with the other voters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VoterLinks {
    /// The voters that the sender is not connected to.
    pub unconnected: VoterSet,
    /// The voters that have lately asked the sender for a PreVote. They run, and have no leader.
    pub calling: VoterSet,
}

/// A set of voters, by their positions in the sender's newest configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VoterSet(u16);

impl FitnessReport {
    pub(crate) fn of_flags(flags: u64) -> Option<Self> {
        let unconnected = VoterSet((flags >> UNCONNECTED_SHIFT) as u16);
        let calling = VoterSet((flags >> CALLING_SHIFT) as u16);
        (flags & PRESENT != 0).then_some(Self {
            priority: (flags >> PRIORITY_SHIFT) as u8 ^ DEFAULT_PRIORITY,
            is_frozen: flags & FROZEN != 0,
            is_unreachable: flags & UNREACHABLE != 0,
            was_last_sync_slow: flags & SLOW_DISK != 0,
            links: VoterLinks { unconnected, calling },
        })
    }

    pub(crate) fn flags(self) -> u64 {
        let VoterLinks { unconnected, calling } = self.links;
        let frozen = if self.is_frozen { FROZEN } else { 0 };
        let unreachable = if self.is_unreachable { UNREACHABLE } else { 0 };
        let slow_disk = if self.was_last_sync_slow { SLOW_DISK } else { 0 };
        let faults = frozen | unreachable | slow_disk;
        let summary = if faults == 0 { unconnected.0.count_ones().into() } else { u64::from(u8::MAX) };
        let priority = u64::from(self.priority ^ DEFAULT_PRIORITY);
        let voters = u64::from(unconnected.0) << UNCONNECTED_SHIFT | u64::from(calling.0) << CALLING_SHIFT;
        PRESENT | faults | priority << PRIORITY_SHIFT | summary << SUMMARY_SHIFT | voters
    }
}

impl Default for FitnessReport {
    fn default() -> Self {
        let links = VoterLinks::default();
        Self { priority: DEFAULT_PRIORITY, is_frozen: false, is_unreachable: false, was_last_sync_slow: false, links }
    }
}

impl VoterSet {
    /// The number of positions. A set never contains a later one.
    pub const CAPACITY: usize = u16::BITS as usize;

    /// Whether the set has the voter at this position.
    pub fn contains(self, position: usize) -> bool {
        position < Self::CAPACITY && self.0 >> position & 1 == 1
    }
}

impl FromIterator<usize> for VoterSet {
    fn from_iter<I: IntoIterator<Item = usize>>(positions: I) -> Self {
        let positions = positions.into_iter().filter(|position| *position < Self::CAPACITY);
        Self(positions.fold(0, |bits, position| bits | 1 << position))
    }
}
