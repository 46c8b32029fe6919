//! The members' reports of their memory (C-98). Every node reports to every other, so a new leader knows them all.

use std::collections::{BTreeMap, BTreeSet};

use protocol::format::Member;
use protocol::memory::{MemoryReport, MEMORY_REPORT_LEVEL};
use protocol::NodeId;

use super::{Effects, Replica};
use crate::kv::StoreMemory;
use crate::limits::memory::{beside_busy_buffers, beside_reserve};
use crate::replica::formation::Formation;
use crate::replica::Control;
use crate::time::{Span, Time};

/// After its start, a node waits this long for the members' reports before it assumes that a silent member has little
/// memory.
const GRACE: Span = Span::secs(10);

#[derive(Debug)]
pub(in crate::replica) struct Reports {
    /// The last report of each other node. It stays valid while the node is down.
    received: BTreeMap<NodeId, MemoryReport>,
    /// This node's current report, and the connected nodes that have not received it.
    sent: MemoryReport,
    uninformed: BTreeSet<NodeId>,
    grace_until: Time,
}

impl Reports {
    pub(super) fn new(now: Time) -> Reports {
        let (received, sent, uninformed) = Default::default();
        Reports { received, sent, uninformed, grace_until: now + GRACE }
    }

    /// The lowest limits of this node and the members. A member that cannot hold the present keys is left out, because
    /// refusing writes would not save it. Its buffers do not count for this, because they may be large only for a
    /// moment.
    pub(super) fn smallest(&self, formation: &Formation, own: MemoryReport, used: &StoreMemory) -> MemoryReport {
        let fixed = used.fixed();
        // Only a member itself can withdraw a low report, and a restart ends both its buffers and its fragmentation.
        let in_force = |member: &Member| {
            let report = *self.received.get(&member.id)?;
            let after_restart = report.state.min(beside_reserve(report.memory));
            let least = if formation.is_disk_connected(member) { 0 } else { after_restart };
            Some(MemoryReport { store: report.store.max(least), keys: report.keys.max(least), ..report })
        };
        // A member that is down or has just started reports few buffers, and needs more to catch up. An equal leader is
        // limited by its own buffers. A larger one must assume them, unless the operator has chosen a higher limit.
        let keys_of = |report: &MemoryReport| {
            let is_raised = report.state > beside_reserve(report.memory);
            let most = if is_raised { report.state } else { beside_busy_buffers(report.memory) };
            match most < own.state && is_clearly_less(report.memory, own.memory) {
                true => report.keys.min(most.saturating_add(fixed - used.keys)),
                false => report.keys,
            }
        };
        let can_hold = |report: &MemoryReport| fixed <= report.store.max(report.memory / 8 * 7);
        let reports = formation.members().iter().filter_map(in_force).filter(can_hold);
        reports.fold(own, |smallest, report| MemoryReport {
            memory: smallest.memory.min(report.memory),
            state: smallest.state.min(report.state),
            store: smallest.store.min(report.store),
            keys: smallest.keys.min(keys_of(&report)),
            is_disk_short: smallest.is_disk_short || report.is_disk_short,
        })
    }

    /// The member with the most memory, and that memory, if it is clearly more than `memory`.
    pub(super) fn larger_member(&self, members: &[Member], memory: u64) -> Option<(NodeId, u64)> {
        let all = members.iter().filter_map(|member| Some((member.id, self.received.get(&member.id)?.memory)));
        all.max_by_key(|(_, memory)| *memory).filter(|(_, most)| is_clearly_less(memory, *most))
    }
}

/// Compares the memory of two nodes. Equal machines differ by a little.
fn is_clearly_less(memory: u64, other: u64) -> bool {
    memory < other - other / 16
}

impl Replica {
    pub(in crate::replica) fn memory_reported(&mut self, from: NodeId, report: MemoryReport) {
        let (received, formation) = (&mut self.memory.reports.received, &self.formation);
        let is_known = |node: NodeId| {
            formation.members().iter().any(|member| member.id == node) || formation.connected_ids().any(|id| id == node)
        };
        received.retain(|node, _| is_known(*node));
        received.insert(from, report);
    }

    /// Notes a new connection. The node may have been restarted with an older version, which reports nothing.
    pub(in crate::replica) fn report_memory_to(&mut self, node: NodeId) {
        if self.formation.supports_level(node, MEMORY_REPORT_LEVEL) {
            self.memory.reports.uninformed.insert(node);
        } else {
            self.memory.reports.received.remove(&node);
        }
    }

    /// Whether the memory of every member is known, or is likely to be known soon.
    pub(in crate::replica) fn knows_all_memory(&self, now: Time) -> bool {
        let reports = &self.memory.reports;
        let is_known = |member: &Member| {
            member.id == self.settings.id
                || reports.received.contains_key(&member.id)
                || !self.sends_no_reports(member) && now < reports.grace_until
        };
        self.formation.members().iter().all(is_known)
    }

    /// Whether all connected members have this node's `state-bytes-max`, as far as it knows. The others do not count,
    /// because the nodes may disagree about their last reports.
    pub(in crate::replica) fn is_state_limit_shared(&self) -> bool {
        let has_same = |member: &Member| match self.memory.reports.received.get(&member.id) {
            Some(report) => {
                report.state == self.capacity.state_bytes_max() || !self.formation.is_disk_connected(member)
            }
            None => member.id == self.settings.id || !self.sends_no_reports(member),
        };
        self.formation.members().iter().all(has_same)
    }

    /// Whether the member is connected, and runs a version without memory reports.
    fn sends_no_reports(&self, member: &Member) -> bool {
        self.formation.is_disk_connected(member) && !self.formation.supports_level(member.id, MEMORY_REPORT_LEVEL)
    }

    /// Sends this node's report to new connections, and to all nodes if it has changed noticeably.
    pub(super) fn exchange_reports(&mut self, effects: &mut Effects) {
        let (own, reports) = (self.memory.own, &mut self.memory.reports);
        let is_close = |sent: u64, now: u64| sent.abs_diff(now) <= sent / 64;
        let is_same = is_close(reports.sent.store, own.store)
            && is_close(reports.sent.keys, own.keys)
            && MemoryReport { store: own.store, keys: own.keys, ..reports.sent } == own;
        if !is_same {
            reports.sent = own;
            reports.uninformed.extend(self.formation.connected_ids());
        }
        while let Some(node) = reports.uninformed.pop_first() {
            if self.formation.supports_level(node, MEMORY_REPORT_LEVEL) {
                effects.send_control(node, Control::Memory(reports.sent));
            }
        }
    }
}
