//! What a node has concluded about its own disk and those of the members (C-175).

use base::time::Span;
use protocol::NodeId;
use protocol::disk::{DiskReport, MemberVolume};
use protocol::message::Capacity;

/// A node's conclusions about itself and the members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Condition {
    /// The report that the peers have.
    pub(crate) own: DiskReport,
    /// The duration of the latest sync, if it has ended a run of slow ones.
    pub(crate) slow_sync: Option<Span>,
    /// This node is stalled or waits for memory, and is not eligible. One that is only short of space still serves reads
    /// and forwards writes, until it is paused.
    pub(crate) is_unready: bool,
    /// Some voters are hung or paused for space, and the other connected ones are no majority. A follower also
    /// takes this from its leader's report, because only the leader knows whom it has paused.
    pub(crate) cannot_commit: bool,
    /// The writes that the leader accepts, by its last report, if that is another node.
    pub(crate) leader_capacity: Capacity,
    /// The impaired members among this node and those connected to it.
    pub(crate) impaired: Vec<NodeId>,
    /// The members that do not listen at their client addresses, among the same nodes.
    pub(crate) unreachable: Vec<NodeId>,
    /// The members whose disks restrict writes, among the same nodes.
    pub(crate) short_of_space: Vec<NodeId>,
    /// The members whose disks keep them from serving reads, among the same nodes.
    pub(crate) failing_reads: Vec<NodeId>,
    /// A member that is not connected, and whose small volume limits the history. A connected member reports such a
    /// limit itself, so this is `None` if one does.
    pub(crate) limits_history: Option<NodeId>,
    /// See [`Published::volumes`](super::Published::volumes).
    pub(crate) volumes: Option<Vec<MemberVolume>>,
}

/// The note for `status` and the server log about a disk whose syncs take this long.
pub(crate) fn slow_disk_note(sync: Span) -> String {
    let ms = sync.as_millis();
    format!(
        "the disk is slow: a sync takes {ms} ms, and writes may wait for it; `raftkv bench storage` measures a disk"
    )
}
