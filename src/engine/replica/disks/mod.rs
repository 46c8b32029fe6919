//! The one definition of a stalled node (C-175).
//!
//! A node is *stalled* while a sync of its log is overdue, or its last two syncs were. If a sync outlasts the clients'
//! timeouts, the node is *hung* until a later sync is faster. Only the node itself can know that in an idle cluster or
//! without a leader, so it judges itself and reports each change to its peers. `states` draws the conclusions.
//! An idle disk shows a stall only when it is [probed](probes).
//!
//! Invariant: a request is held only while a check of the disks is wanted or running.

mod fitness;
mod probes;
mod slow_syncs;
mod volumes;

use std::collections::{BTreeMap, VecDeque};

use base::time::{Span, Time};
use protocol::disk::{DiskReport, MemberVolume, Probing};
use protocol::fitness::FitnessReport;
use protocol::format::Member;
use protocol::message::Capacity;
use protocol::{Index, NodeId};
use raft::{Append, AppendSequence, Raft, lacks_space};

pub use self::fitness::OwnFitness;
use self::probes::DiskProbes;
use self::slow_syncs::SlowSyncs;
use self::volumes::{Present, Volumes};
use super::formation::Formation;
use super::memory::OwnCapacity;
use super::published::Condition;
use super::states::MemberStates;
use super::{ConditionChange, Control, Effects, Settings, SpaceLimits, StateSize};
use crate::limits;

pub const OVERDUE: Span = Span::millis(limits::SYNC_OVERDUE_MS);
const HUNG: Span = Span::millis(limits::SYNC_HUNG_MS);
const PROBE_AFTER_SLOW: Span = Span::millis(limits::SLOW_DISK_PROBE_MS);
/// Not zero, because appends that complete at the same time are taken to have shared a sync.
const PROBE_AFTER_HANG: Span = Span::millis(1);
/// How often a busy node looks for silent or lagging members while none is impaired.
const REVIEW_INTERVAL: Span = Span::millis(100);

/// What the other parts contribute to this node's report.
pub struct OwnState<'a> {
    pub applied: Index,
    pub do_entries_wait: bool,
    pub is_stopping: bool,
    pub is_read_only: bool,
    pub capacity: &'a OwnCapacity,
    pub space: &'a SpaceLimits,
}

/// The condition of this node's disk and of the members' disks.
#[derive(Debug)]
pub struct Disks {
    /// When an append last completed, or the process started.
    completed: Time,
    /// How many of the latest syncs were overdue. A single one ends its stall when it completes.
    overdue_in_a_row: u32,
    /// The latest completed sync hung, so the next one is expected to hang too.
    has_hung: bool,
    slow_syncs: SlowSyncs,
    /// The appends in flight that only carry messages or a compaction, and therefore need no sync.
    without_sync: VecDeque<AppendSequence>,
    /// Since when entries have waited for memory, and the commit index at their latest wait. Applying that index ends
    /// the wait, so a node that gets memory for one entry at a time does not seem to have recovered.
    memory_wait: Option<(Time, Index)>,
    /// Since when the disk has kept committed entries from this node, and the applied index when it last did.
    disk_wait: Option<(Time, Index)>,
    /// The reports of the connected nodes.
    received: BTreeMap<NodeId, DiskReport>,
    /// When each node has last reported that it stops. This outlasts the node's connection.
    stops: BTreeMap<NodeId, Time>,
    /// As of the last review. The vector is reused, because each batch is reviewed while a member is impaired.
    present: Vec<Present>,
    /// [`DiskReport::volume`], as of the last review.
    passed_on: Option<MemberVolume>,
    next_review: Time,
    condition: Condition,
    probes: DiskProbes,
    volumes: Volumes,
    fitness: OwnFitness,
}

impl Disks {
    pub fn new(now: Time) -> Disks {
        let without_sync = VecDeque::new();
        let received = BTreeMap::new();
        Disks {
            completed: now,
            overdue_in_a_row: 0,
            has_hung: false,
            slow_syncs: SlowSyncs::default(),
            without_sync,
            memory_wait: None,
            disk_wait: None,
            received,
            stops: BTreeMap::new(),
            present: Vec::new(),
            passed_on: None,
            next_review: now,
            condition: Condition::default(),
            probes: DiskProbes::new(now),
            volumes: Volumes::default(),
            fitness: OwnFitness::default(),
        }
    }

    /// Call this for each append that Raft hands out.
    pub fn handed_out(&mut self, append: Option<&Append>) {
        let needs_no_sync = |append: &&Append| {
            append.entries.is_empty() && append.hard_state.is_none() && append.base.is_none() && !append.is_probe()
        };
        if let Some(append) = append.filter(needs_no_sync) {
            self.without_sync.push_back(append.sequence);
        }
    }

    /// Notes that an append has completed. Call this before `raft` learns of it.
    pub fn persisted(&mut self, now: Time, sequence: AppendSequence, sync_time: Span, raft: &Raft) {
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
            self.slow_syncs.synced(sync_time);
        }
    }

    pub fn disconnected(&mut self, node: NodeId) {
        self.received.remove(&node);
        self.probes.disconnected(node);
        self.fitness.note_disconnection();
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

    /// Notes whether a full or hung disk keeps committed entries from this follower. Each applied entry ends a short
    /// wait. A long one also needs the disk to recover, so that clients do not return for a single snapshot.
    fn watch_disk_wait(&mut self, now: Time, raft: &Raft, states: &MemberStates, applied: Index) {
        if raft.lacking_commit().is_none() {
            self.disk_wait = None;
            return;
        }
        let Condition { own, is_unready, .. } = self.condition;
        let is_disk_at_fault = lacks_space(states.capacity(raft), own.is_short_of_space) || own.is_hung && is_unready;
        let may_end = !(is_disk_at_fault && self.has_fallen_behind(now));
        self.disk_wait.take_if(|(_, before)| may_end && applied > *before);
        if is_disk_at_fault {
            let since = self.disk_wait.map_or(now, |(since, _)| since);
            self.disk_wait = Some((since, applied));
        }
    }

    /// Whether this node has noted a wait that ends when it applies entries.
    #[inline]
    pub fn awaits_applying(&self) -> bool {
        self.memory_wait.is_some() || self.disk_wait.is_some()
    }

    /// See [`Published::has_fallen_behind`](super::Published::has_fallen_behind).
    pub fn has_fallen_behind(&self, now: Time) -> bool {
        self.disk_wait
            .is_some_and(|(since, _)| now.since(since) >= Span::millis(base::limits::thresholds::DISK_WAIT_MS))
    }

    /// A disk that hung once has probably recovered, so it may prove that at once. One that stays slow is left idle
    /// between probes, because they delay its votes and keep it from campaigning.
    fn next_probe(&self) -> Time {
        match self.overdue_in_a_row {
            0 if !self.slow_syncs.was_latest_slow() => self.probes.due(self.completed),
            1 if self.has_hung => self.completed + PROBE_AFTER_HANG,
            0 | 1 => self.probes.due(self.completed).min(self.completed + PROBE_AFTER_SLOW),
            _ => self.completed + PROBE_AFTER_SLOW,
        }
    }

    /// Whether this node's report says all that a probe could show.
    pub fn is_judged(&self, now: Time) -> bool {
        self.condition.own.is_stalled || now < self.completed + OVERDUE
    }

    /// The stalled nodes among `own`, which is this node, and those connected to it.
    pub fn stalled(&self, own: NodeId) -> Vec<NodeId> {
        let reports = self.received.iter().chain([(&own, &self.condition.own)]);
        reports.filter(|(_, report)| report.is_stalled).map(|(node, _)| *node).collect()
    }

    /// When the disk must be probed, a check must go on, or the sync in flight becomes overdue or hung.
    pub fn next_deadline(&self, raft: &Raft) -> Time {
        let of_disk = match raft.waiting_since() {
            None => self.next_probe(),
            Some(_) if self.condition.own.is_hung => Time::NEVER,
            Some(since) if self.condition.own.is_stalled => since + HUNG,
            Some(since) => since + OVERDUE,
        };
        of_disk.min(self.probes.next_deadline())
    }

    /// Judges this node's disk, and probes it if that is due. Called once per batch of inputs.
    pub fn judge(
        &mut self,
        now: Time,
        state: OwnState<'_>,
        raft: &mut Raft,
        states: &MemberStates,
        formation: &Formation,
    ) -> DiskReport {
        let OwnState { applied, do_entries_wait, is_stopping, is_read_only, capacity, space } = state;
        if raft.waiting_since().is_none() && now >= self.next_probe() {
            raft.probe_disk();
        }
        let is_hung = hangs(now, raft) || self.has_hung;
        let is_stalled = is_hung || is_overdue(now, raft) || self.overdue_in_a_row >= 2;
        let fails_reads = is_stalled && !raft.reads_without_sync() || self.has_fallen_behind(now);
        let leads = raft.is_leader();
        self.watch_disk_wait(now, raft, states, applied);
        DiskReport {
            is_stalled,
            is_short_of_space: capacity.is_disk_short(),
            fails_reads,
            is_hung,
            is_stopping,
            awaits_memory: self.watch_memory(now, do_entries_wait, applied, raft.commit_index()),
            leader_capacity: if leads { capacity.for_writes(states.capacity(raft)) } else { Capacity::Enough },
            leader_cannot_commit: leads && self.condition.cannot_commit,
            snapshot_max_now: space.snapshot_bytes_max_now,
            snapshot_max: space.snapshot_bytes_max,
            volume: self.passed_on,
            probing: Probing::None,
            fitness: Some(FitnessReport {
                is_frozen: is_read_only,
                was_last_sync_slow: self.slow_syncs.was_latest_slow(),
                ..self.fitness.report(now, raft, states, formation)
            }),
        }
    }

    /// Sends this node's report if it has changed. Returns whether [`Disks::review_members`] is due.
    pub fn report(&mut self, now: Time, own: DiskReport, formation: &Formation, effects: &mut Effects) -> bool {
        let Disks { condition, next_review, slow_syncs, .. } = self;
        let has_changed = own != condition.own;
        // A stall has its own lines in the server log.
        if !own.is_stalled {
            slow_syncs.warn_if_due(now, effects);
        }
        if has_changed {
            log_change(formation.id(), condition.own, own, effects);
            for node in formation.connected_ids() {
                effects.send_control(node, Control::Disk(own));
            }
        }
        has_changed || now >= *next_review || !condition.impaired.is_empty()
    }

    /// Sends this node's report over a new connection. A node without a cluster has none.
    pub fn connected(&mut self, node: NodeId, effects: &mut Effects) {
        if self.condition.own != DiskReport::default() {
            effects.send_control(node, Control::Disk(self.condition.own));
        }
    }

    pub fn reported(&mut self, now: Time, from: NodeId, report: DiskReport, effects: &mut Effects) {
        self.probes.received(now, from, report.probing);
        let before = self.received.insert(from, report).unwrap_or_default();
        if report.is_stopping {
            self.stops.insert(from, now);
        }
        // The stalled node's own server log may be on the disk that hangs.
        log_change(from, before, report, effects);
        self.next_review = Time(0);
    }

    /// Whether the node has begun an orderly stop since this time.
    pub fn has_announced_stop(&self, node: NodeId, since: Time) -> bool {
        self.stops.get(&node).is_some_and(|announced| *announced >= since)
    }

    /// Passes the reports of the members that are present to `states`. Call this before each review.
    pub fn collect_reports(
        &mut self,
        now: Time,
        own: DiskReport,
        raft: &mut Raft,
        states: &mut MemberStates,
        formation: &Formation,
        settings: &Settings,
    ) {
        let Disks { received, present, .. } = self;
        let if_present = |member: &Member| {
            let is_own = member.id == settings.id;
            let starts = if is_own { settings.life.starts } else { formation.starts_of(member)? };
            let report = if is_own { own } else { received.get(&member.id).copied().unwrap_or_default() };
            Some(Present { node: member.id, incarnation: member.incarnation, starts, report })
        };
        present.clear();
        present.extend(raft.configuration().members().filter_map(if_present));
        states.set_reports(now, raft, present.iter().map(|member| (member.node, member.report)));
    }

    /// Records the conclusions from the members' reports. Returns whether they have changed.
    pub fn review_members(
        &mut self,
        now: Time,
        own: DiskReport,
        state: StateSize,
        raft: &Raft,
        states: &MemberStates,
        settings: &Settings,
    ) -> bool {
        let Disks { present, volumes, .. } = self;
        let configuration = raft.configuration();
        volumes.update(now, present, |volume| configuration.names(volume.node, volume.incarnation));
        let smallest = volumes.smallest(state.keys_bytes());
        self.passed_on = volumes.correction(present).or(smallest);
        let smallest = smallest.map(|volume| volume.node);
        let is_impaired = |member: &&Present| states.is_impaired(now, raft, member.node);
        let is_limiting =
            |id: &NodeId| volumes.of(*id).is_some_and(|volume| state.is_held_at(state.max_on(volume.snapshot_max)));
        let other_leader = raft.leader().filter(|leader| *leader != settings.id);
        let leader = present.iter().find(|member| Some(member.node) == other_leader);
        let of_leader = leader.map(|leader| leader.report).unwrap_or_default();
        let reporting = |has: fn(&DiskReport) -> bool| {
            present.iter().filter(|member| has(&member.report)).map(|member| member.node).collect()
        };
        let condition = Condition {
            own,
            slow_sync: self.slow_syncs.reported(),
            is_unready: (own.is_stalled || own.awaits_memory) && !states.is_eligible(now, raft, settings.id),
            cannot_commit: states.cannot_commit(now, raft) || of_leader.leader_cannot_commit,
            leader_capacity: of_leader.leader_capacity,
            limits_history: smallest.filter(|id| is_limiting(id) && !present.iter().any(|it| is_limiting(&it.node))),
            volumes: volumes.to_record(settings.id),
            impaired: present.iter().filter(is_impaired).map(|member| member.node).collect(),
            unreachable: present
                .iter()
                .map(|it| it.node)
                .filter(|id| states.fitness_report_of(*id).is_unreachable)
                .collect(),
            short_of_space: reporting(|report| report.is_short_of_space),
            failing_reads: reporting(|report| report.fails_reads),
        };
        let has_changed = condition != self.condition;
        self.condition = condition;
        self.next_review = now + REVIEW_INTERVAL;
        has_changed
    }

    pub fn condition(&self) -> &Condition {
        &self.condition
    }

    pub fn fitness_mut(&mut self) -> &mut OwnFitness {
        &mut self.fitness
    }

    pub fn remember_volumes(&mut self, volumes: Vec<MemberVolume>) {
        self.volumes.remember(volumes);
    }

    /// The smallest volume of a member that can hold keys of this many bytes.
    pub fn smallest_volume(&self, keys: u64) -> Option<MemberVolume> {
        self.volumes.smallest(keys)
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
