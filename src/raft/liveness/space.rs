//! Flow control for disks that are short of space (C-41e). A node's *capacity* is the kinds of writes that its free
//! disk space and memory still allow. Each follower reports its own, and the leader sends no entries that would not
//! fit.

use base::time::Span;
use protocol::message::Capacity;
use protocol::{Index, NodeId};

use crate::progress::Progress;
use crate::{Raft, limits};

/// The limits of space that the driver has set.
#[derive(Clone, Debug)]
pub(crate) struct Space {
    /// The capacity that this node reports to its leader.
    pub(crate) own: Capacity,
    /// Leader: the capacity that a majority of the voters has.
    majority: Capacity,
    volumes: Vec<PeerVolume>,
    /// The most bytes that a leader lets wait for its log, while that is slowed down.
    pub(crate) undurable_bytes_max: usize,
}

/// The free space of a connected member, as it has reported it.
#[derive(Clone, Copy, Debug)]
pub struct PeerVolume {
    pub node: NodeId,
    /// The disk restricts the member's capacity, and not only its memory or its settings.
    pub is_short: bool,
    /// The largest snapshot for which the whole volume has space, if that is known.
    pub snapshot_max: Option<u64>,
}

impl Space {
    pub(crate) const ENOUGH: Space = Space {
        own: Capacity::Enough,
        majority: Capacity::Enough,
        volumes: Vec::new(),
        undurable_bytes_max: usize::MAX,
    };

    fn volume_of(&self, node: NodeId) -> Option<&PeerVolume> {
        self.volumes.iter().find(|volume| volume.node == node)
    }
}

/// Whether a follower with this capacity has no disk space for entries. On a full disk they would block the sync of its
/// next vote. Before that, they would take the space of the snapshot that compacts its log. A follower that only lacks
/// memory needs them, because they may free some.
pub fn lacks_space(capacity: Capacity, is_disk_short: bool) -> bool {
    capacity == Capacity::None || (capacity == Capacity::Removals && is_disk_short)
}

/// The longest pause of a log that is slowed down. Raft takes it for a slow sync, so it stays well below the election
/// timeout.
pub fn log_pause_max(election_timeout: Span) -> Span {
    Span(election_timeout.0 / limits::LOG_PAUSES_PER_ELECTION_TIMEOUT).min(Span::millis(limits::LOG_PAUSE_MS_MAX))
}

impl Raft {
    /// Sets this node's capacity, and that of a majority, which only a leader uses.
    #[inline]
    pub fn set_capacity(&mut self, own: Capacity, majority: Capacity) {
        self.space.own = own;
        self.space.majority = majority;
    }

    /// Sets the volumes of the connected members.
    pub fn set_volumes(&mut self, volumes: impl IntoIterator<Item = PeerVolume>) {
        self.space.volumes.clear();
        self.space.volumes.extend(volumes);
    }

    /// Takes the limit on the log's rate. A leader then appends only as much at once as one pause makes up for.
    pub fn set_log_rate(&mut self, bytes_per_second: Option<u64>) {
        let pause = log_pause_max(self.settings.tuning.election_timeout_min);
        self.space.undurable_bytes_max = bytes_per_second.map_or(usize::MAX, |rate| pause.bytes_at(rate).max(1));
    }

    /// Leader: whether it sends no entries to a follower, because that [`lacks_space`]. One that a majority needs takes
    /// them into its reserve, unless it has a backlog.
    pub fn is_paused(&self, peer: &Progress) -> bool {
        let capacity = peer.capacity.unwrap_or(Capacity::Enough);
        if capacity == Capacity::Enough {
            return false;
        }
        let is_disk_short = self.space.volume_of(peer.id).is_some_and(|volume| volume.is_short);
        let is_needed = !self.space.majority.exceeds(capacity);
        lacks_space(capacity, is_disk_short) && (!is_needed || self.has_backlog(peer))
    }

    /// Leader: the bytes that may be in flight to a follower. They still arrive after it is paused, and so must fit
    /// into what is then left of its log's reserve, which is small on a small volume.
    pub(crate) fn window_bytes(&self, peer: &Progress) -> usize {
        let tuning = &self.settings.tuning;
        let snapshot_max = self.space.volume_of(peer.id).and_then(|volume| volume.snapshot_max).unwrap_or(u64::MAX);
        let of_volume = usize::try_from(snapshot_max / limits::PEER_INFLIGHT_SNAPSHOT_SHARE).unwrap_or(usize::MAX);
        of_volume.max(tuning.append_bytes_max).min(tuning.inflight_bytes_max)
    }

    /// Leader: whether a follower lacks more committed entries than a whole window. They were accepted without regard
    /// to its space, so its reserve does not cover them, even if a majority now needs it.
    fn has_backlog(&self, peer: &Progress) -> bool {
        let mut bytes = 0;
        for index in peer.matched.next().0..=self.commit.0 {
            // An entry that has left the memory is followed by many others.
            let Some(entry) = self.log.entry(Index(index)) else { return true };
            bytes += entry.encoded_len();
            if bytes > self.settings.tuning.inflight_bytes_max {
                return true;
            }
        }
        false
    }
}
