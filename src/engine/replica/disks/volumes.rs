//! The sizes of the members' volumes, within which the history must stay (C-41d).
//!
//! A connected member reports its own volume. That of an absent one is known from the record of the previous process,
//! or from another member, and the newest of those figures holds.

use std::collections::BTreeMap;

use base::limits;
use base::time::{Span, Time};
use protocol::disk::{DiskReport, MemberVolume};
use protocol::{Incarnation, NodeId};

const REPORT_GRACE: Span = Span::millis(limits::thresholds::REPORT_GRACE_MS);

#[derive(Debug, Default)]
pub(super) struct Volumes {
    known: BTreeMap<NodeId, MemberVolume>,
    /// Since when each of these members has been connected without reporting the size of its volume.
    sizeless_since: BTreeMap<NodeId, Time>,
    /// The figures that the previous process has recorded, from when they arrive until the next update.
    remembered: Vec<MemberVolume>,
    /// `known` includes those figures.
    has_remembered: bool,
}

/// This node or a connected member.
#[derive(Clone, Copy, Debug)]
pub(super) struct Present {
    pub(super) node: NodeId,
    pub(super) incarnation: Incarnation,
    pub(super) starts: u64,
    pub(super) report: DiskReport,
}

impl Volumes {
    pub(super) fn remember(&mut self, volumes: Vec<MemberVolume>) {
        self.remembered = volumes;
        self.has_remembered = true;
    }

    /// Takes the figures of the `present` members, and drops those of the disks that are no longer members.
    pub(super) fn update(&mut self, now: Time, present: &[Present], is_member: impl Fn(&MemberVolume) -> bool) {
        let is_present = |node: NodeId| present.iter().any(|member| member.node == node);
        self.known.retain(|_, volume| is_member(volume));
        self.sizeless_since.retain(|node, _| is_present(*node));
        let passed_on = present.iter().filter_map(|member| member.report.volume).filter(|it| !is_present(it.node));
        for volume in self.remembered.drain(..).chain(passed_on).filter(is_member) {
            if self.known.get(&volume.node).is_none_or(|known| volume.is_newer_than(known)) {
                self.known.insert(volume.node, volume);
            }
        }
        for &Present { node, incarnation, starts, report } in present {
            if let Some(snapshot_max) = report.snapshot_max {
                self.sizeless_since.remove(&node);
                self.known.insert(node, MemberVolume { node, incarnation, starts, snapshot_max });
            } else if now.since(*self.sizeless_since.entry(node).or_insert(now)) >= REPORT_GRACE {
                // The member has not just started, so its volume has no size.
                self.known.remove(&node);
            }
        }
    }

    pub(super) fn of(&self, node: NodeId) -> Option<MemberVolume> {
        self.known.get(&node).copied()
    }

    /// The smallest volume that can hold keys of this many bytes.
    pub(super) fn smallest(&self, keys: u64) -> Option<MemberVolume> {
        // The reported size leaves space for the log. With half as many keys again, two snapshots no longer fit.
        let large_enough = self.known.values().filter(|volume| keys / 3 * 2 <= volume.snapshot_max);
        large_enough.min_by_key(|volume| volume.snapshot_max).copied()
    }

    /// A figure that replaces one that a `present` member passes on.
    pub(super) fn correction(&self, present: &[Present]) -> Option<MemberVolume> {
        let mut passed_on = present.iter().filter_map(|member| member.report.volume);
        passed_on.find_map(|theirs| self.of(theirs.node).filter(|known| known.is_newer_than(&theirs)))
    }

    /// See [`Published::volumes`](crate::replica::Published::volumes).
    pub(super) fn to_record(&self, own: NodeId) -> Option<Vec<MemberVolume>> {
        self.has_remembered.then(|| self.known.values().filter(|volume| volume.node != own).copied().collect())
    }
}
