//! The members' reports of their memory (C-98). Every node reports to every other, so a new leader knows them all.

use std::collections::BTreeMap;

use base::limits::thresholds::REPORT_GRACE_MS;
use base::time::{Span, Time};
use kv::memory_policy::{self, is_clearly_less, Reported};
use protocol::format::Member;
use protocol::memory::{MemoryReport, MEMORY_REPORT_LEVEL};
use protocol::NodeId;

use super::{Effects, Replica};
use crate::replica::Control;

/// From this feature level on, a node's reports follow from its accounts instead of measurements.
const ACCOUNTS_LEVEL: u32 = 8;

#[derive(Debug)]
pub(super) struct Reports {
    /// The last report of each other node.
    received: BTreeMap<NodeId, Reported>,
    /// This node's current last report.
    sent: MemoryReport,
    grace_until: Time,
}

impl Reports {
    pub(super) fn new(now: Time) -> Reports {
        let grace_until = now + Span::millis(REPORT_GRACE_MS);
        Reports { received: BTreeMap::new(), sent: MemoryReport::default(), grace_until }
    }

    /// The member with the most memory, and that memory, if it is clearly more than `memory`.
    pub(super) fn larger_member(&self, members: &[Member], memory: u64) -> Option<(NodeId, u64)> {
        let all = members.iter().filter_map(|member| Some((member.id, self.received.get(&member.id)?.report.memory)));
        all.max_by_key(|(_, memory)| *memory).filter(|(_, most)| is_clearly_less(memory, *most))
    }
}

impl Replica {
    /// The lowest limits of this node and the members.
    pub(super) fn smallest_member(&self) -> MemoryReport {
        let members = self.formation.members().iter().filter_map(|member| {
            let reported = *self.memory.reports.received.get(&member.id)?;
            Some(Reported { is_connected: self.formation.is_disk_connected(member), ..reported })
        });
        memory_policy::smallest(self.memory.plan.own, members, &self.memory.readings.store)
    }

    pub(in crate::replica) fn memory_reported(&mut self, from: NodeId, report: MemoryReport) {
        let (received, formation) = (&mut self.memory.reports.received, &self.formation);
        let is_known = |node: NodeId| {
            formation.members().iter().any(|member| member.id == node) || formation.connected_ids().any(|id| id == node)
        };
        received.retain(|node, _| is_known(*node));
        let is_measured = !formation.supports_level(from, ACCOUNTS_LEVEL);
        received.insert(from, Reported { report, is_measured, is_connected: true });
    }

    /// Notes a new connection. The node may have been restarted with an older version, which reports nothing.
    pub(in crate::replica) fn report_memory_to(&mut self, node: NodeId) {
        if self.formation.supports_level(node, MEMORY_REPORT_LEVEL) {
            // The next batch then reports to all nodes.
            self.memory.reports.sent = MemoryReport::default();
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
            Some(Reported { report, .. }) => {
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

    /// Sends this node's report to all nodes if it has changed.
    pub(super) fn exchange_reports(&mut self, own: MemoryReport, effects: &mut Effects) {
        if std::mem::replace(&mut self.memory.reports.sent, own) != own {
            let readers =
                self.formation.connected_ids().filter(|id| self.formation.supports_level(*id, MEMORY_REPORT_LEVEL));
            readers.for_each(|node| effects.send_control(node, Control::Memory(own)));
        }
    }
}
