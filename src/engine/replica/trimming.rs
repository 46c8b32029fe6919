//! Keeps the history within its limits, by proposing compactions (C-82), and turns it on for a node that needs it.
//!
//! The leader applies its own `history-bytes-max` and `history-min-age`, within the memory of the smallest member
//! (C-98). Any node also asks for a compaction when the history takes memory that it needs. A compaction is an ordinary
//! entry, so all nodes keep the same history.

use std::collections::VecDeque;

use base::sabotage;
use base::time::{Span, Time};
use kv::memory_policy::{allowed_history, free_for_history};
use kv::HistoryLimit;
use protocol::command::Command;
use protocol::forward::Write;
use protocol::history::{HistoryAction, HISTORY_LEVEL};
use protocol::message::{Envelope, Message};
use protocol::{EntryId, EntryKind, Index, LogTime, UserId};
use raft::{Proposal, Raft};

use super::feature_level::Raised;
use super::retention::{AutoCompaction, Retention};
use super::snapshot_size::history_in_file;
use super::{Effects, Phase, Replica};
use crate::limits;

/// The number of a forwarded compaction. No queued write has it, so the leader's reply is ignored.
const UNANSWERED: u64 = u64::MAX;

/// How often the leader looks for changes that are no longer young.
const AGE_CHECK: Span = Span::secs(1);
/// The peak of the keys is kept for this many periods within `history-min-age`.
const PERIODS: u64 = 16;

#[derive(Debug)]
pub(super) struct Trimming {
    /// The setting `history-bytes-max`.
    pub(super) bytes_max: u64,
    /// The setting `history-min-age`, in milliseconds.
    min_age_ms: u64,
    peaks: Peaks,
    auto_compaction: Option<AutoCompaction>,
    /// One of this node's ports needs history.
    is_wanted: bool,
    /// The last compaction that this node has appended as the leader.
    last: Option<EntryId>,
    not_before: Time,
    next_age_check: Time,
    /// The time of the next attempt, if one is needed even without new entries.
    pub(super) next: Time,
}

/// The largest size of the keys in each period of log time.
#[derive(Debug, Default)]
struct Peaks {
    /// The start of the current period, and its peak. `None` until the first size is noted.
    current: Option<(LogTime, u64)>,
    /// The end and the peak of earlier periods, oldest first.
    past: VecDeque<(LogTime, u64)>,
}

impl Peaks {
    fn note(&mut self, log_time: LogTime, bytes: u64, period_ms: u64) {
        let (start, peak) = self.current.get_or_insert((log_time, bytes));
        if log_time.0.saturating_sub(start.0) > period_ms {
            self.past.push_back((log_time, *peak));
            self.past.drain(..self.past.len().saturating_sub(PERIODS as usize + 1));
            (*start, *peak) = (log_time, 0);
        }
        *peak = bytes.max(*peak);
    }

    fn since(&self, log_time: LogTime) -> u64 {
        let recent = self.past.iter().filter(|(end, _)| *end >= log_time);
        recent.chain(&self.current).map(|(_, peak)| *peak).max().unwrap_or(0)
    }
}

impl Default for Trimming {
    fn default() -> Self {
        Self {
            bytes_max: limits::HISTORY_BYTES.default,
            min_age_ms: 0,
            peaks: Peaks::default(),
            auto_compaction: None,
            is_wanted: false,
            last: None,
            not_before: Time(0),
            next_age_check: Time(0),
            next: Time::NEVER,
        }
    }
}

impl Replica {
    /// Sets the size limit of the history, which applies while this node leads.
    pub fn set_history_bytes_max(&mut self, bytes: u64) {
        self.trimming.bytes_max = bytes;
    }

    /// Sets the age below which changes may exceed the size limit of the history, as far as memory is free.
    pub fn set_history_min_age(&mut self, age: Span) {
        self.trimming.min_age_ms = age.as_millis();
    }

    /// Sets the retention of auto-compaction, which applies while this node leads.
    pub fn set_history_retention(&mut self, now: Time, retention: Option<Retention>) {
        if self.trimming.auto_compaction.as_ref().map(|schedule| schedule.retention) != retention {
            self.trimming.auto_compaction = retention.map(|retention| AutoCompaction::new(now, retention));
        }
    }

    /// Prepares the cluster for this node's etcd port, which needs history and the rules of the newest feature level.
    pub fn serve_etcd(&mut self) {
        self.trimming.is_wanted = true;
        self.want_newest_level();
    }

    /// Whether one of this node's ports needs history, and it is off.
    pub(super) fn awaits_history(&self) -> bool {
        self.trimming.is_wanted && self.store.history_bounds().is_none()
    }

    pub(super) fn is_history_held_off(&self, raft: &Raft) -> bool {
        self.is_level_held && self.awaits_history() && raft.is_leader() && raft.configuration().level < HISTORY_LEVEL
    }

    /// Proposes a compaction if the history is too large, or exceeds its retention.
    pub(super) fn trim_history_if_due(&mut self, now: Time, effects: &mut Effects) {
        self.trimming.next = Time::NEVER;
        if self.awaits_history() {
            return self.ask_for_history(now, effects);
        }
        self.note_peak();
        let (Phase::Member(raft), Some(bounds)) = (&self.phase, self.store.history_bounds()) else { return };
        let is_leader = raft.is_leader();
        let is_behind = self.store.applied() < raft.commit_index();
        // A leader's entry that is not applied yet holds the needed compaction.
        let is_in_log = self.trimming.last.is_some_and(|id| id.term == raft.term() && id.index > self.store.applied());
        if is_leader && is_in_log || self.store.is_unfinished() {
            return;
        }
        let shed = if self.store.has_shed_history() { bounds.compacted } else { Index(0) };
        let for_size =
            if is_leader { sabotage!(HistoryNotTrimmed, self.compaction_for_size(now), Index(0)) } else { Index(0) };
        let revision = self.compaction_for_memory(is_leader).max(self.compaction_for_disk()).max(for_size).max(shed);
        if revision == Index(0) {
            return self.auto_compact(now, effects);
        }
        if now >= self.trimming.not_before {
            let pause = if is_behind && !is_leader { limits::HISTORY_TRIM_BEHIND_MS } else { limits::HISTORY_TRIM_MS };
            self.trimming.not_before = now + Span::millis(pause);
            self.propose_history(now, HistoryAction::Trim(revision), effects);
        }
        self.trimming.next = self.trimming.not_before;
    }

    /// Leader only: proposes the compaction that the retention asks for. It is no trim, because no size limit has cut
    /// the history short.
    fn auto_compact(&mut self, now: Time, effects: &mut Effects) {
        let (Some(schedule), Phase::Member(raft)) = (&mut self.trimming.auto_compaction, &self.phase) else { return };
        let Some(log_time) = raft.log_time(now) else { return };
        let revision = schedule.poll(now, log_time, &self.store);
        self.trimming.next = self.trimming.next.min(schedule.next);
        if let Some(revision) = revision {
            self.propose_history(now, HistoryAction::Compact(revision), effects);
        }
    }

    fn note_peak(&mut self) {
        let mut keys = self.memory.readings.store.keys;
        if self.trimming.peaks.current.is_none() {
            // The peak before a restart is unknown, but it was high enough for the history that was loaded.
            keys += self.store.history_size().bytes.saturating_sub(limits::HISTORY_YOUNG_BYTES);
        }
        self.trimming.peaks.note(self.snapshots.log_time(), keys, self.trimming.min_age_ms / PERIODS);
    }

    /// The compaction that keeps the history within memory, or 0.
    fn compaction_for_memory(&self, is_leader: bool) -> Index {
        let limits = &self.memory.binding;
        let allowed = allowed_history(limits, &self.settings.budgets, &self.memory.readings);
        let free = free_for_history(limits, &self.settings.budgets, &self.memory.readings);
        // A follower lets the leader go first.
        let tolerated = if is_leader { allowed } else { (allowed + allowed / 16).min(free) };
        match self.store.history_size().memory > tolerated {
            true => self.store.compaction_to_keep(HistoryLimit::Memory(with_slack(allowed))),
            false => Index(0),
        }
    }

    /// The compaction that keeps the snapshots within the whole volume of every member, and within the free space of the
    /// disks that a write needs, or 0 (C-41). The history does not yield to other files on a minority of the disks.
    fn compaction_for_disk(&self) -> Index {
        let Some(raft) = self.raft().filter(|raft| raft.is_leader()) else { return Index(0) };
        // Once this node restricts writes, a leader with more space takes over if there is one.
        let own_max = self.snapshots.space.snapshot_bytes_max_now.filter(|_| !self.capacity.is_disk_short());
        let state = self.state_size();
        let of_volumes = self.volumes.smallest(state.keys_bytes()).map(|volume| state.max_on(volume.snapshot_max));
        let snapshot_max = of_volumes.into_iter().chain(own_max).chain(raft.snapshot_max_of_majority()).min();
        // A removal turns keys into history at once, so only a limit on their sum is still valid after it.
        let allowed = snapshot_max.map(|max| state.history_within(max));
        let Some(allowed) = allowed.filter(|allowed| state.history_bytes > *allowed) else { return Index(0) };
        base::mark!("replica: history yielded to the disk");
        self.store.compaction_to_keep(HistoryLimit::Measured(history_in_file(&self.store), with_slack(allowed)))
    }

    /// The compaction that keeps the history within `history-bytes-max`, apart from its young changes, or 0.
    fn compaction_for_size(&mut self, now: Time) -> Index {
        let bytes = self.store.history_size().bytes;
        if bytes <= self.trimming.bytes_max {
            return Index(0);
        }
        let to_keep = |limit| self.store.compaction_to_keep(limit);
        let for_limit = || to_keep(HistoryLimit::Bytes(with_slack(self.trimming.bytes_max)));
        let is_memory_free = self.knows_all_memory(now) && !self.memory.binding.is_disk_short;
        let log_time = self.raft().and_then(|raft| raft.log_time(now));
        let Some(log_time) = log_time.filter(|_| self.trimming.min_age_ms > 0 && is_memory_free) else {
            return for_limit();
        };
        let young_since = LogTime(log_time.0.saturating_sub(self.trimming.min_age_ms));
        let young_max = (limits::HISTORY_YOUNG_BYTES + self.trimming.peaks.since(young_since))
            .saturating_sub(self.memory.readings.store.keys);
        let is_due = bytes > young_max || now >= self.trimming.next_age_check;
        let for_young = || {
            let for_size =
                if bytes > young_max { to_keep(HistoryLimit::Bytes(with_slack(young_max))) } else { Index(0) };
            for_size.max(to_keep(HistoryLimit::Since(young_since)))
        };
        let revision = if is_due { for_limit().min(for_young()) } else { Index(0) };
        if is_due && now >= self.trimming.not_before {
            self.trimming.next_age_check = now + AGE_CHECK;
        }
        self.trimming.next = self.trimming.next_age_check.max(self.trimming.not_before);
        revision
    }

    /// Proposes to turn history on. The node first applies the committed entries, because one of them may have done so already.
    fn ask_for_history(&mut self, now: Time, effects: &mut Effects) {
        let Some(raft) = self.raft().filter(|raft| raft.leader().is_some()) else { return };
        let is_in_log = self.trimming.last.is_some_and(|id| id.term == raft.term() && id.index > self.store.applied());
        if now >= self.trimming.not_before && !is_in_log && self.store.applied() >= raft.commit_index() {
            self.trimming.not_before = now + Span::millis(limits::HISTORY_WANTED_MS);
            self.propose_history(now, HistoryAction::On, effects);
        }
        self.trimming.next = if self.trimming.not_before > now { self.trimming.not_before } else { Time::NEVER };
    }

    fn propose_history(&mut self, now: Time, action: HistoryAction, effects: &mut Effects) {
        let mut body = Vec::new();
        Command::History(action).encode(&mut body);
        let Some((leader, term)) = self.raft().and_then(|raft| Some((raft.leader()?, raft.term()))) else { return };
        if leader != self.settings.id {
            if self.formation.has_member(leader) && self.formation.supports_level(leader, HISTORY_LEVEL) {
                base::mark!("replica: follower asked for a compaction");
                let write = Write { user: UserId::LOCAL, body: body.into(), ..Write::default() };
                let envelope = self.formation.envelope(leader, Message::Forward { number: UNANSWERED, write });
                effects.messages.push(Envelope { term, ..envelope }.into());
            }
            return;
        }
        let is_raised = matches!(self.raise_level(now, HISTORY_LEVEL), Ok(Raised::Recorded));
        let is_ready = is_raised && (action != HistoryAction::On || self.log_time_if_wrong(now));
        if let (Phase::Member(raft), true) = (&mut self.phase, is_ready) {
            base::mark!("replica: history trimmed");
            let proposal = Proposal { user: UserId::LOCAL, ..Proposal::own(EntryKind::Command, body) };
            self.trimming.last = raft.append_as_leader(now, proposal).ok();
        }
        effects.more = true;
    }
}

/// The size to which a history is compacted when it exceeds `limit`, so that the next compaction is not due at once.
fn with_slack(limit: u64) -> u64 {
    limit - (limit / 16).min(limits::HISTORY_TRIM_BYTES_MAX)
}
