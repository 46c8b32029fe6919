//! The one definition of a stalled node (C-175).
//!
//! A node is *stalled* while a sync of its log is overdue, or its last two syncs were. If a sync outlasts the clients'
//! timeouts, the node is *hung* until a later sync is faster. Only the node itself can know that in an idle cluster or
//! without a leader, so it judges itself and reports each change to its peers. `raft/fitness.rs` draws the conclusions.

use std::collections::VecDeque;

use protocol::disk::{DiskReport, MemberVolume, DISK_REPORT_LEVEL};
use protocol::format::Member;
use protocol::{Index, NodeId};

use super::{ConditionChange, Control, Effects, Phase, Replica};
use crate::compact::SmallMap;
use crate::limits;
use crate::raft::{Append, AppendSequence, Raft};
use crate::time::{Span, Time};

const OVERDUE: Span = Span::millis(limits::SYNC_OVERDUE_MS);
const HUNG: Span = Span::millis(limits::SYNC_HUNG_MS);
const PROBE_AFTER: Span = Span::millis(limits::DISK_PROBE_MS);
/// Not zero, because appends that complete at the same time are taken to have shared a sync.
const PROBE_AFTER_HANG: Span = Span::millis(1);
/// How often a busy node looks for silent or lagging members while none is impaired.
const REVIEW_INTERVAL: Span = Span::millis(100);
const REPORT_GRACE: Span = Span::millis(limits::thresholds::REPORT_GRACE_MS);

#[derive(Debug)]
pub(super) struct Stalls {
    /// When an append last completed, or the process started.
    completed: Time,
    /// How many of the latest syncs were overdue. A single one ends its stall when it completes.
    overdue_in_a_row: u32,
    /// The latest completed sync hung, so the next one is expected to hang too.
    has_hung: bool,
    /// The appends in flight that only carry messages or a compaction, and therefore need no sync.
    without_sync: VecDeque<AppendSequence>,
    /// Since when entries have waited for memory, and the commit index at their latest wait. Applying that index ends
    /// the wait, so a node that gets memory for one entry at a time does not seem to have recovered.
    memory_wait: Option<(Time, Index)>,
    /// The reports of the connected nodes.
    received: SmallMap<NodeId, DiskReport>,
    /// [`DiskReport::snapshot_max`] of the members, also of those that are down.
    snapshots_max: SmallMap<NodeId, u64>,
    /// Since when each of these members has been connected without reporting the size of its volume.
    sizeless_since: SmallMap<NodeId, Time>,
    /// `snapshots_max` includes the volumes that the previous process has recorded.
    has_remembered: bool,
    /// [`DiskReport::smallest_volume`], as of the last review.
    smallest_volume: Option<MemberVolume>,
    next_review: Time,
    pub(super) condition: Condition,
}

/// A node's conclusions about itself and the members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Condition {
    /// The report that the peers have.
    pub(crate) own: DiskReport,
    /// This node is stalled or waits for memory, and is sidelined. One that is only short of space still serves reads
    /// and forwards writes.
    pub(crate) is_unready: bool,
    /// Some voters are hung, and the other connected ones are no majority.
    pub(crate) cannot_commit: bool,
    /// The impaired members among this node and those connected to it.
    pub(crate) impaired: Vec<NodeId>,
    /// The member whose volume limits the history, unless that of a connected one does, which reports it itself.
    pub(crate) limits_history: Option<NodeId>,
    /// See [`Published::volumes`](super::Published::volumes).
    pub(crate) volumes: Option<Vec<MemberVolume>>,
}

impl Stalls {
    /// Takes the volumes of the members that have not reported since this process started.
    pub(super) fn remember(&mut self, volumes: &[MemberVolume]) {
        for volume in volumes {
            self.snapshots_max.entry(volume.node).or_insert(volume.snapshot_max);
        }
        self.has_remembered = true;
    }

    pub(super) fn volumes(&self) -> impl Iterator<Item = MemberVolume> + '_ {
        self.snapshots_max.iter().map(|(node, max)| MemberVolume { node: *node, snapshot_max: *max })
    }

    /// Takes the volumes from the reports of the connected members. One that reports none may just have started. If that
    /// goes on, it runs an older version or its volume has no size, so its former report is outdated.
    fn update_volumes(&mut self, now: Time, reports: &[(NodeId, DiskReport)]) {
        self.sizeless_since.retain(|id, _| reports.iter().any(|(connected, _)| connected == id));
        for (id, report) in reports {
            if let Some(bytes) = report.snapshot_max {
                self.sizeless_since.remove(id);
                self.snapshots_max.insert(*id, bytes);
            } else if now.since(*self.sizeless_since.entry(*id).or_insert(now)) >= REPORT_GRACE {
                self.snapshots_max.remove(id);
            }
        }
    }

    /// Takes the volumes that the connected members know of absent ones. It is unknown whose figure is newer, so the
    /// smaller one holds until that member reports again.
    fn add_absent_volumes(&mut self, reports: &[(NodeId, DiskReport)]) {
        let is_absent = |volume: &MemberVolume| reports.iter().all(|(connected, _)| *connected != volume.node);
        for volume in reports.iter().filter_map(|(_, report)| report.smallest_volume).filter(is_absent) {
            let known = self.snapshots_max.entry(volume.node).or_insert(volume.snapshot_max);
            *known = volume.snapshot_max.min(*known);
        }
    }

    pub(super) fn new(now: Time) -> Stalls {
        let without_sync = VecDeque::new();
        let received = SmallMap::new();
        Stalls {
            completed: now,
            overdue_in_a_row: 0,
            has_hung: false,
            without_sync,
            memory_wait: None,
            received,
            snapshots_max: SmallMap::new(),
            sizeless_since: SmallMap::new(),
            has_remembered: false,
            smallest_volume: None,
            next_review: now,
            condition: Condition::default(),
        }
    }

    /// Call this for each append that Raft hands out.
    pub(super) fn handed_out(&mut self, append: Option<&Append>) {
        let needs_no_sync = |append: &&Append| {
            append.entries.is_empty() && append.hard_state.is_none() && append.base.is_none() && !append.is_probe()
        };
        if let Some(append) = append.filter(needs_no_sync) {
            self.without_sync.push_back(append.sequence);
        }
    }

    /// Notes that an append has completed. Call this before `raft` learns of it.
    pub(super) fn persisted(&mut self, now: Time, sequence: AppendSequence, raft: &Raft) {
        let mut has_synced = true;
        while self.without_sync.front().is_some_and(|first| *first <= sequence) {
            has_synced = self.without_sync.pop_front() != Some(sequence);
        }
        // An append without a sync completes at once even on a slow disk, so it must not end a stall.
        if !has_synced && !is_overdue(now, raft) {
            return;
        }
        // The appends that shared a sync complete together, and only the first of them shows how long it took.
        if now > self.completed {
            self.overdue_in_a_row = if is_overdue(now, raft) { self.overdue_in_a_row.saturating_add(1) } else { 0 };
            self.has_hung = hangs(now, raft);
            self.completed = now;
        }
    }

    pub(super) fn disconnected(&mut self, node: NodeId) {
        self.received.remove(&node);
        self.next_review = Time(0);
    }

    /// Returns whether committed entries have waited for memory for as long as an overdue sync.
    fn watch_memory(&mut self, now: Time, do_entries_wait: bool, applied: Index, commit: Index) -> bool {
        self.memory_wait.take_if(|(_, awaited)| applied >= *awaited);
        if do_entries_wait && applied < commit {
            let since = self.memory_wait.map_or(now, |(since, _)| since);
            self.memory_wait = Some((since, commit));
        }
        self.memory_wait.is_some_and(|(since, _)| now.since(since) >= OVERDUE)
    }

    /// A disk that hung once has probably recovered, so it may prove that at once. One that stays slow is left idle
    /// between probes, because they delay its votes and keep it from campaigning.
    fn next_probe(&self) -> Time {
        let has_hung_once = self.has_hung && self.overdue_in_a_row == 1;
        self.completed + if has_hung_once { PROBE_AFTER_HANG } else { PROBE_AFTER }
    }

    /// When the disk must be probed, or the sync in flight becomes overdue or hung.
    pub(super) fn next_deadline(&self, raft: &Raft) -> Time {
        match raft.waiting_since() {
            None => self.next_probe(),
            Some(_) if self.condition.own.is_hung => Time::NEVER,
            Some(since) if self.condition.own.is_stalled => since + HUNG,
            Some(since) => since + OVERDUE,
        }
    }
}

impl Replica {
    /// Judges this node's disk, and probes it if it has been idle. Called once per batch of inputs.
    pub(super) fn watch_disk(&mut self, now: Time, effects: &mut Effects) {
        let do_entries_wait = self.do_entries_wait();
        let Phase::Member(raft) = &mut self.phase else { return };
        if raft.waiting_since().is_none() && now >= self.stalls.next_probe() {
            raft.probe_disk();
        }
        let is_hung = hangs(now, raft) || self.stalls.has_hung;
        let is_stalled = is_hung || is_overdue(now, raft) || self.stalls.overdue_in_a_row >= 2;
        let fails_reads = is_stalled && !raft.reads_without_sync();
        let own = DiskReport {
            is_stalled,
            is_short_of_space: self.capacity.is_disk_short(),
            fails_reads,
            is_hung,
            is_stopping: self.is_stopping,
            awaits_memory: self.stalls.watch_memory(now, do_entries_wait, self.store.applied(), raft.commit_index()),
            snapshot_max_now: self.snapshots.space.snapshot_bytes_max_now,
            snapshot_max: self.snapshots.space.snapshot_bytes_max,
            smallest_volume: self.stalls.smallest_volume,
        };
        let Stalls { condition, next_review, .. } = &self.stalls;
        let has_changed = own != condition.own;
        let is_review_due = has_changed || now >= *next_review || !condition.impaired.is_empty();
        if has_changed {
            log_change(self.settings.id, condition.own, own, effects);
            for node in self.formation.connected_ids() {
                if self.formation.supports_level(node, DISK_REPORT_LEVEL) {
                    effects.send_control(node, Control::Disk(own));
                }
            }
        }
        if is_review_due {
            self.review_members(now, own);
        }
    }

    /// Sends this node's report over a new connection, unless it is the default.
    pub(super) fn report_disk_to(&mut self, node: NodeId) {
        let own = self.stalls.condition.own;
        if own != DiskReport::default() && self.formation.supports_level(node, DISK_REPORT_LEVEL) {
            self.outbox.send_control(node, Control::Disk(own));
        }
    }

    pub(super) fn disk_reported(&mut self, from: NodeId, report: DiskReport) {
        let before = self.stalls.received.insert(from, report).unwrap_or_default();
        // The stalled node's own server log may be on the disk that hangs.
        log_change(from, before, report, &mut self.outbox);
        self.stalls.next_review = Time(0);
    }

    /// Passes the reports to Raft, and publishes its conclusions.
    fn review_members(&mut self, now: Time, own: DiskReport) {
        let state = self.state_size();
        self.stalls.smallest_volume = self.smallest_volume();
        let smallest = self.stalls.smallest_volume.map(|volume| volume.node);
        let Replica { phase: Phase::Member(raft), formation, stalls, settings, .. } = self else { return };
        let report_of = |member: &Member| match member.id == settings.id {
            true => Some(own),
            false if formation.is_disk_connected(member) => {
                Some(stalls.received.get(&member.id).copied().unwrap_or_default())
            }
            false => None,
        };
        let reports: Vec<_> =
            raft.configuration().members().filter_map(|member| Some((member.id, report_of(member)?))).collect();
        raft.set_reports(now, reports.clone());
        stalls.add_absent_volumes(&reports);
        stalls.snapshots_max.retain(|id, _| raft.configuration().members().any(|member| member.id == *id));
        stalls.update_volumes(now, &reports);
        let is_impaired = |(id, report): &(NodeId, DiskReport)| {
            raft.is_impaired(now, *id) && !(report.is_stalled && sabotage!(StallUnnoticed, false, true))
        };
        let is_limiting =
            |id: &NodeId| stalls.snapshots_max.get(id).is_some_and(|max| state.is_held_at(state.max_on(*max)));
        let condition = Condition {
            own,
            is_unready: (own.is_stalled || own.awaits_memory) && raft.is_sidelined(now, settings.id),
            cannot_commit: raft.cannot_commit(now),
            limits_history: smallest.filter(|id| is_limiting(id) && !reports.iter().any(|(id, _)| is_limiting(id))),
            volumes: stalls.has_remembered.then(|| stalls.volumes().filter(|it| it.node != settings.id).collect()),
            impaired: reports.into_iter().filter(is_impaired).map(|(id, _)| id).collect(),
        };
        self.names_changed |= condition != stalls.condition;
        stalls.condition = condition;
        stalls.next_review = now + REVIEW_INTERVAL;
    }
}

fn is_overdue(now: Time, raft: &Raft) -> bool {
    raft.waiting_since().is_some_and(|since| now.since(since) >= OVERDUE)
}

fn hangs(now: Time, raft: &Raft) -> bool {
    raft.waiting_since().is_some_and(|since| now.since(since) >= HUNG)
}

fn log_change(node: NodeId, before: DiskReport, after: DiskReport, effects: &mut Effects) {
    effects.conditions.push(match (before.is_stalled, after.is_stalled) {
        (false, true) => ConditionChange::Begun(format!("node {node} is {}", health::STALLED)),
        (true, false) => ConditionChange::Ended(format!("node {node} is no longer stalled")),
        _ => return,
    });
}
