//! The leader's finding about a voter of higher priority that does not lead.

use base::time::Time;
use protocol::NodeId;

/// A connected voter whose priority is higher than the leader's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PreferredVoter {
    pub(crate) node: NodeId,
    pub(crate) awaits: Awaited,
}

/// The event for which a hand-over waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Awaited {
    /// The voter will have outranked the leader for long enough at this time. The wait is doubled if the voter has had setbacks.
    Time {
        due: Time,
        is_doubled: bool,
    },
    ChangeOfMembers,
    EndOf(Obstacle),
}

/// The reason why a voter of higher priority does not outrank the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// The leader is read-only, and no majority is writable.
    LeaderReadOnly,
    ReadOnly,
    /// The voter is absent or behind, or has a problem with its disk or its memory (C-175).
    Impaired,
    Unreachable,
    Slow(Slowness),
    /// The voter would cut off a running one, which is named unless the voter has not reported yet.
    CutLink(Option<NodeId>),
}

/// The ways in which a voter that carries writes would still be a slow leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Slowness {
    Disk,
    /// The voter leaves heartbeats unanswered, because it hangs or seldom runs, or because its link loses packets.
    Pauses,
    /// The voter is so far behind that a transfer would time out.
    Lags,
}

impl PreferredVoter {
    pub(super) fn explain(&self, now: Time) -> String {
        let subject = format!("node {} has a higher leader-priority", self.node);
        let obstacle = match self.awaits {
            Awaited::Time { due, is_doubled } => {
                let seconds = due.since(now).as_millis().div_ceil(1_000);
                let why = if is_doubled { ", because it has lately failed to take the role or to keep it" } else { "" };
                return format!("{subject}, and can get the role in {seconds} s{why}");
            }
            Awaited::ChangeOfMembers => "a change of the members is in progress",
            Awaited::EndOf(Obstacle::LeaderReadOnly) => "the leader is frozen",
            Awaited::EndOf(Obstacle::ReadOnly) => "it is frozen",
            Awaited::EndOf(Obstacle::Impaired) => "it is silent, behind, stalled, or short of disk space or memory",
            Awaited::EndOf(Obstacle::Unreachable) => "it does not listen at its client address",
            Awaited::EndOf(Obstacle::Slow(Slowness::Disk)) => "its disk is slow",
            Awaited::EndOf(Obstacle::Slow(Slowness::Pauses)) => {
                "it answers late, so its machine may be overloaded or its link may lose packets"
            }
            Awaited::EndOf(Obstacle::Slow(Slowness::Lags)) => "it does not keep up with the writes",
            Awaited::EndOf(Obstacle::CutLink(Some(voter))) => &format!("it does not reach node {voter}"),
            Awaited::EndOf(Obstacle::CutLink(None)) => "it reaches fewer voters than the leader",
        };
        format!("{subject}, but {obstacle}; it gets the role when that has ended")
    }
}
