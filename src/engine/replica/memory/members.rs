//! The members' reports of their memory (C-98). Every node reports to every other, so a new leader knows them all.

use std::collections::BTreeMap;

use base::limits::thresholds::REPORT_GRACE_MS;
use base::time::{Span, Time};
use kv::memory_policy;
use kv::memory_policy::is_clearly_less;
use protocol::NodeId;
use protocol::format::Member;
use protocol::memory::MemoryReport;

use super::Memory;
use crate::replica::formation::Formation;
use crate::replica::{Control, Effects};

#[derive(Debug)]
pub struct Reports {
    /// The last report of each other node. It stays valid while the node is down.
    received: BTreeMap<NodeId, MemoryReport>,
    /// This node's current last report.
    sent: MemoryReport,
    grace_until: Time,
}

impl Reports {
    pub fn new(now: Time) -> Reports {
        let grace_until = now + Span::millis(REPORT_GRACE_MS);
        Reports { received: BTreeMap::new(), sent: MemoryReport::default(), grace_until }
    }

    pub fn has_sent(&self, own: MemoryReport) -> bool {
        self.sent == own
    }

    /// The member with the most memory, and that memory, if it is clearly more than `memory`.
    pub fn larger_member(&self, members: &[Member], memory: u64) -> Option<(NodeId, u64)> {
        let all = members.iter().filter_map(|member| Some((member.id, self.received.get(&member.id)?.memory)));
        all.max_by_key(|(_, memory)| *memory).filter(|(_, most)| is_clearly_less(memory, *most))
    }
}

impl Memory {
    /// The lowest limits of this node and the members.
    pub fn smallest_member(&self, formation: &Formation) -> MemoryReport {
        let members = formation.members().iter().filter_map(|member| self.reports.received.get(&member.id).copied());
        memory_policy::smallest(self.plan.own, members, &self.readings.store)
    }

    pub fn reported(&mut self, from: NodeId, report: MemoryReport, formation: &Formation) {
        let received = &mut self.reports.received;
        let is_known = |node: NodeId| {
            formation.members().iter().any(|member| member.id == node) || formation.connected_ids().any(|id| id == node)
        };
        received.retain(|node, _| is_known(*node));
        received.insert(from, report);
    }

    /// Notes a new connection, so that the next batch reports to all nodes.
    pub fn connected(&mut self) {
        self.reports.sent = MemoryReport::default();
    }

    /// Whether the memory of every member is known, or is likely to be known soon.
    pub fn knows_all_memory(&self, now: Time, formation: &Formation) -> bool {
        now < self.reports.grace_until || self.has_all_reports(formation)
    }

    /// Whether every other member has reported its memory.
    pub fn has_all_reports(&self, formation: &Formation) -> bool {
        let has_reported =
            |member: &Member| member.id == formation.id() || self.reports.received.contains_key(&member.id);
        formation.members().iter().all(has_reported)
    }

    /// Whether all connected members have this node's `state-bytes-max`, as far as it knows. The others do not count,
    /// because the nodes may disagree about their last reports.
    pub fn is_state_limit_shared(&self, bytes_max: u64, formation: &Formation) -> bool {
        let has_same = |member: &Member| match self.reports.received.get(&member.id) {
            Some(report) => report.state == bytes_max || !formation.is_disk_connected(member),
            None => true,
        };
        formation.members().iter().all(has_same)
    }

    /// Sends this node's report to all nodes if it has changed.
    pub fn exchange_reports(&mut self, own: MemoryReport, effects: &mut Effects, formation: &Formation) {
        if std::mem::replace(&mut self.reports.sent, own) != own {
            for node in formation.connected_ids() {
                effects.send_control(node, Control::Memory(own));
            }
        }
    }
}
