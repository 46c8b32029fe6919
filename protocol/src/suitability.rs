//! A member's report on its ability to lead. It travels in the flags of a [`DiskReport`], because earlier versions
//! refuse any new frame.
//!
//! | bits of the flags | contents | read from version |
//! |---|---|---|
//! | 7 | The report is explicit, so the bits 13 to 15 and 32 to 63 are valid. | 0.9.0 |
//! | 13, 14, 15 | The sender is frozen, is unreachable for clients, has a slow disk. | 0.9.0 |
//! | 16 to 31 | The [`Candidacy`], in which 255 unreached voters mean that the sender should not lead. | 0.8.0 |
//! | 32 to 47 | The voters that the sender is not connected to. | 0.9.0 |
//! | 48 to 63 | The voters that ask the sender for votes. | 0.9.0 |

use crate::disk::Candidacy;
use crate::error::DecodeError;
use crate::frame::Frame;

const EXPLICIT: u64 = 1 << 7;
const FROZEN: u64 = 1 << 13;
const UNREACHABLE: u64 = 1 << 14;
const SLOW_DISK: u64 = 1 << 15;
const UNCONNECTED_SHIFT: u32 = 32;
const CALLING_SHIFT: u32 = 48;
/// Version 0.8.0 sends this count of unreached voters while it is frozen, and gives no role to a node that does.
const SHOULD_NOT_LEAD: u8 = u8::MAX;

/// The ability of a [`DiskReport`]'s sender to lead. The default holds for a connection until its first report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Suitability {
    /// The sender's setting `leader-priority`.
    pub priority: u8,
    /// The sender would refuse all writes as the leader. Only an [explicit](Suitability::is_explicit) report shows the
    /// opposite.
    pub is_frozen: bool,
    /// The sender does not listen at its client address.
    pub is_unreachable: bool,
    /// The latest sync of the sender's log was slow.
    pub has_slow_disk: bool,
    /// The sender's links with the other voters.
    pub reach: Reach,
}

/// The links of a member with the other voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// The number of voters that the sender is not connected to. Version 0.8.0 reports it only if priorities are in
    /// use, and earlier versions never do.
    Counted(u8),
    /// The form of an explicit report.
    Listed {
        /// The voters that the sender is not connected to.
        unconnected: VoterSet,
        /// The voters that have lately asked the sender for a PreVote. They run, and have no leader.
        calling: VoterSet,
    },
}

/// A set of voters, by their positions in the sender's newest configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VoterSet(u16);

impl Suitability {
    /// An explicit report of a sound node, whose other fields the caller may then set.
    pub fn new(priority: u8, reach: Reach) -> Self {
        Self { priority, is_frozen: false, is_unreachable: false, has_slow_disk: false, reach }
    }

    /// Whether the sender has stated every field. Versions before 0.9.0 are silent about most faults.
    pub fn is_explicit(&self) -> bool {
        matches!(self.reach, Reach::Listed { .. })
    }

    /// Decodes this part of a frame whose kind number is [`DiskReport::NUMBER`].
    pub fn decode(frame: &Frame<'_>) -> Result<Self, DecodeError> {
        let Candidacy { priority, unreached } = Candidacy::decode(frame)?;
        let flags = frame.fields_of(crate::Kind::DiskReport)?.u64("flags")?;
        if flags & EXPLICIT == 0 {
            let is_frozen = unreached == SHOULD_NOT_LEAD;
            return Ok(Self {
                is_frozen,
                ..Self::new(priority, Reach::Counted(if is_frozen { 0 } else { unreached }))
            });
        }
        let unconnected = VoterSet((flags >> UNCONNECTED_SHIFT) as u16);
        let calling = VoterSet((flags >> CALLING_SHIFT) as u16);
        Ok(Self {
            priority,
            is_frozen: flags & FROZEN != 0,
            is_unreachable: flags & UNREACHABLE != 0,
            has_slow_disk: flags & SLOW_DISK != 0,
            reach: Reach::Listed { unconnected, calling },
        })
    }

    pub(crate) fn flags(self) -> u64 {
        let should_not_lead = self.is_frozen || self.is_unreachable || self.has_slow_disk;
        let unreached = if should_not_lead { SHOULD_NOT_LEAD } else { self.reach.unconnected_count() };
        let candidacy = Candidacy { priority: self.priority, unreached }.flags();
        let Reach::Listed { unconnected, calling } = self.reach else { return candidacy };
        let frozen = if self.is_frozen { FROZEN } else { 0 };
        let unreachable = if self.is_unreachable { UNREACHABLE } else { 0 };
        let slow_disk = if self.has_slow_disk { SLOW_DISK } else { 0 };
        let voters = u64::from(unconnected.0) << UNCONNECTED_SHIFT | u64::from(calling.0) << CALLING_SHIFT;
        candidacy | EXPLICIT | frozen | unreachable | slow_disk | voters
    }
}

impl Default for Suitability {
    fn default() -> Self {
        Self::new(Candidacy::DEFAULT_PRIORITY, Reach::Counted(0))
    }
}

impl Reach {
    /// The number of voters that the sender is not connected to.
    pub fn unconnected_count(self) -> u8 {
        match self {
            Reach::Counted(count) => count,
            Reach::Listed { unconnected, .. } => unconnected.0.count_ones() as u8,
        }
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
