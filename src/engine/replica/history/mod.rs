//! Keeps the history within its limits, by proposing compactions (C-82), and turns it on for a node that needs it.
//!
//! The leader applies its own `history-bytes-max` and `history-min-age`, within the memory of the smallest member
//! (C-98). Any node also asks for a compaction when the history takes memory that it needs. A compaction is an ordinary
//! entry, so all nodes keep the same history.
//!
//! Invariant: the peaks of the keys cover a bounded number of periods.

mod retention;

use std::collections::VecDeque;

use base::limits::memory::Budgets;
use base::time::{Span, Time};
use kv::memory_policy::{allowed_history, free_for_history};
use kv::{HistoryLimit, Store};
use protocol::command::Command;
use protocol::forward::Write;
use protocol::history::HistoryAction;
use protocol::message::{Envelope, Message};
use protocol::{EntryId, EntryKind, Index, LogTime, UserId};
use raft::{Proposal, Raft};

use self::retention::AutoCompaction;
use super::Effects;
use super::appender::Appender;
use super::disks::Disks;
use super::memory::{Memory, OwnCapacity};
use super::snapshots::{Snapshots, history_in_file};
use super::states::MemberStates;
use crate::limits;

pub use self::retention::Retention;

/// The number of a forwarded compaction. No queued write has it, so the leader's reply is ignored.
const UNANSWERED: u64 = u64::MAX;

/// How often the leader looks for changes that are no longer young.
const AGE_CHECK: Span = Span::secs(1);
/// The peak of the keys is kept for this many periods within `history-min-age`.
const PERIODS: u64 = 16;

#[derive(Debug)]
pub struct Trimming {
    /// The setting `history-bytes-max`.
    bytes_max: u64,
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
    next: Time,
}

/// The parts whose memory and disk space bound the history.
pub struct HistorySpace<'a> {
    pub memory: &'a Memory,
    pub budgets: &'a Budgets,
    pub capacity: &'a OwnCapacity,
    pub disks: &'a Disks,
    pub states: &'a MemberStates,
    pub snapshots: &'a Snapshots,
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
            *start = log_time;
            *peak = 0;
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

impl Trimming {
    /// Sets the size limit of the history, which applies while this node leads.
    pub fn set_history_bytes_max(&mut self, bytes: u64) {
        self.bytes_max = bytes;
    }

    /// Sets the age below which changes may exceed the size limit of the history, as far as memory is free.
    pub fn set_history_min_age(&mut self, age: Span) {
        self.min_age_ms = age.as_millis();
    }

    /// Sets the retention of auto-compaction, which applies while this node leads.
    pub fn set_history_retention(&mut self, now: Time, retention: Option<Retention>) {
        if self.auto_compaction.as_ref().map(|schedule| schedule.retention) != retention {
            self.auto_compaction = retention.map(|retention| AutoCompaction::new(now, retention));
        }
    }

    /// Whether one of this node's ports needs history, and it is off.
    pub fn awaits_history(&self, store: &Store) -> bool {
        self.is_wanted && store.history_bounds().is_none()
    }

    /// Whether [`Trimming::trim_if_due`] may have work although the store and its limits are unchanged.
    #[inline]
    pub fn is_due(&self, now: Time, store: &Store) -> bool {
        now >= self.next || self.awaits_history(store)
    }

    /// Proposes a compaction if the history is too large, or exceeds its retention.
    pub fn trim_if_due(
        &mut self,
        now: Time,
        effects: &mut Effects,
        appender: &mut Appender<'_>,
        space: &HistorySpace<'_>,
    ) {
        self.next = Time::NEVER;
        if self.awaits_history(appender.store) {
            return self.ask_for_history(now, effects, appender);
        }
        self.note_peak(appender.store, space);
        let Some(bounds) = appender.store.history_bounds() else { return };
        let is_leader = appender.raft.is_leader();
        let is_behind = appender.store.applied() < appender.raft.commit_index();
        // A leader's entry that is not applied yet holds the needed compaction.
        let is_in_log =
            self.last.is_some_and(|id| id.term == appender.raft.term() && id.index > appender.store.applied());
        if is_leader && is_in_log || appender.store.is_unfinished() {
            return;
        }
        let shed = if appender.store.has_shed_history() { bounds.compacted } else { Index(0) };
        let for_size = if is_leader { self.compaction_for_size(now, appender, space) } else { Index(0) };
        let revision = compaction_for_memory(is_leader, appender.store, space)
            .max(compaction_for_disk(appender.raft, appender.store, space))
            .max(for_size)
            .max(shed);
        if revision == Index(0) {
            return self.auto_compact(now, effects, appender);
        }
        if now >= self.not_before {
            let pause = if is_behind && !is_leader { limits::HISTORY_TRIM_BEHIND_MS } else { limits::HISTORY_TRIM_MS };
            self.not_before = now + Span::millis(pause);
            self.propose_history(now, HistoryAction::Trim(revision), effects, appender);
        }
        self.next = self.not_before;
    }

    /// Leader only: proposes the compaction that the retention asks for. It is no trim, because no size limit has cut
    /// the history short.
    fn auto_compact(&mut self, now: Time, effects: &mut Effects, appender: &mut Appender<'_>) {
        let Some(schedule) = &mut self.auto_compaction else { return };
        let Some(log_time) = appender.raft.log_time(now) else { return };
        let revision = schedule.poll(now, log_time, appender.store);
        self.next = self.next.min(schedule.next);
        if let Some(revision) = revision {
            self.propose_history(now, HistoryAction::Compact(revision), effects, appender);
        }
    }

    fn note_peak(&mut self, store: &Store, space: &HistorySpace<'_>) {
        let mut keys = space.memory.readings().store.keys;
        if self.peaks.current.is_none() {
            // The peak before a restart is unknown, but it was high enough for the history that was loaded.
            keys += store.history_size().bytes.saturating_sub(limits::HISTORY_YOUNG_BYTES);
        }
        self.peaks.note(space.snapshots.log_time(), keys, self.min_age_ms / PERIODS);
    }

    /// The compaction that keeps the history within `history-bytes-max`, apart from its young changes, or 0.
    fn compaction_for_size(&mut self, now: Time, appender: &Appender<'_>, space: &HistorySpace<'_>) -> Index {
        let bytes = appender.store.history_size().bytes;
        if bytes <= self.bytes_max {
            return Index(0);
        }
        let to_keep = |limit| appender.store.compaction_to_keep(limit);
        let for_limit = || to_keep(HistoryLimit::Bytes(with_slack(self.bytes_max)));
        let is_memory_free =
            space.memory.knows_all_memory(now, appender.formation) && !space.memory.binding().is_disk_short;
        let log_time = appender.raft.log_time(now);
        let Some(log_time) = log_time.filter(|_| self.min_age_ms > 0 && is_memory_free) else {
            return for_limit();
        };
        let young_since = LogTime(log_time.0.saturating_sub(self.min_age_ms));
        let young_max = (limits::HISTORY_YOUNG_BYTES + self.peaks.since(young_since))
            .saturating_sub(space.memory.readings().store.keys);
        let is_due = bytes > young_max || now >= self.next_age_check;
        let for_young = || {
            let for_size =
                if bytes > young_max { to_keep(HistoryLimit::Bytes(with_slack(young_max))) } else { Index(0) };
            for_size.max(to_keep(HistoryLimit::Since(young_since)))
        };
        let revision = if is_due { for_limit().min(for_young()) } else { Index(0) };
        if is_due && now >= self.not_before {
            self.next_age_check = now + AGE_CHECK;
        }
        self.next = self.next_age_check.max(self.not_before);
        revision
    }

    /// Proposes to turn history on. The node first applies the committed entries, because one of them may have done so
    /// already.
    fn ask_for_history(&mut self, now: Time, effects: &mut Effects, appender: &mut Appender<'_>) {
        if appender.raft.leader().is_none() {
            return;
        }
        let is_in_log =
            self.last.is_some_and(|id| id.term == appender.raft.term() && id.index > appender.store.applied());
        if now >= self.not_before && !is_in_log && appender.store.applied() >= appender.raft.commit_index() {
            self.not_before = now + Span::millis(limits::HISTORY_WANTED_MS);
            self.propose_history(now, HistoryAction::On, effects, appender);
        }
        self.next = if self.not_before > now { self.not_before } else { Time::NEVER };
    }

    fn propose_history(
        &mut self,
        now: Time,
        action: HistoryAction,
        effects: &mut Effects,
        appender: &mut Appender<'_>,
    ) {
        let mut body = Vec::new();
        Command::History(action).encode(&mut body);
        let Some(leader) = appender.raft.leader() else { return };
        let term = appender.raft.term();
        if leader != appender.formation.id() {
            if appender.formation.has_member(leader) {
                base::mark!("replica: follower asked for a compaction");
                let write = Write { user: UserId::LOCAL, body: body.into(), ..Write::default() };
                let envelope = appender.formation.envelope(leader, Message::Forward { number: UNANSWERED, write });
                effects.messages.push(Envelope { term, ..envelope }.into());
            }
            return;
        }
        let is_ready =
            appender.ensure_base_level(now) && (action != HistoryAction::On || appender.log_time_if_wrong(now));
        if is_ready {
            base::mark!("replica: history trimmed");
            let proposal = Proposal { user: UserId::LOCAL, ..Proposal::own(EntryKind::Command, body) };
            self.last = appender.raft.append_as_leader(now, proposal).ok();
        }
        effects.more = true;
    }

    /// Notes that one of this node's ports needs history.
    pub fn want_history(&mut self) {
        self.is_wanted = true;
    }

    pub fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    pub fn next_deadline(&self) -> Time {
        self.next
    }

    pub fn assert_invariants(&self) {
        assert!(self.peaks.past.len() as u64 <= PERIODS + 1, "old peaks are forgotten");
    }

    /// Panics if the history exceeds its memory or a disk, and neither an entry nor a timer will lead to a trim.
    pub fn assert_no_trim_is_put_off(&self, raft: &Raft, store: &Store, space: &HistorySpace<'_>) {
        let is_in_log = self.last.is_some_and(|id| id.term == raft.term() && id.index > store.applied());
        if store.history_bounds().is_some() && !store.is_unfinished() && !is_in_log && self.next == Time::NEVER {
            let revision =
                compaction_for_memory(raft.is_leader(), store, space).max(compaction_for_disk(raft, store, space));
            assert_eq!(revision, Index(0), "C-270: a due trim is not put off");
        }
    }
}

/// The size to which a history is compacted when it exceeds `limit`, so that the next compaction is not due at once.
fn with_slack(limit: u64) -> u64 {
    limit - (limit / 16).min(limits::HISTORY_TRIM_BYTES_MAX)
}

/// The compaction that keeps the history within memory, or 0.
fn compaction_for_memory(is_leader: bool, store: &Store, space: &HistorySpace<'_>) -> Index {
    let limits = space.memory.binding();
    let allowed = allowed_history(limits, space.budgets, space.memory.readings());
    let free = free_for_history(limits, space.budgets, space.memory.readings());
    // A follower lets the leader go first.
    let tolerated = if is_leader { allowed } else { (allowed + allowed / 16).min(free) };
    match store.history_size().memory > tolerated {
        true => store.compaction_to_keep(HistoryLimit::Memory(with_slack(allowed))),
        false => Index(0),
    }
}

/// The compaction that keeps the snapshots within the whole volume of every member, and within the free space of the
/// disks that a write needs, or 0 (C-41d). The history does not yield to other files on a minority of the disks.
fn compaction_for_disk(raft: &Raft, store: &Store, space: &HistorySpace<'_>) -> Index {
    if !raft.is_leader() {
        return Index(0);
    }
    // Once this node restricts writes, a leader with more space takes over if there is one.
    let own_max = space.snapshots.space().snapshot_bytes_max_now.filter(|_| !space.capacity.is_disk_short());
    let state = space.snapshots.state_size(store, space.memory);
    let of_volumes = space.disks.smallest_volume(state.keys_bytes()).map(|volume| state.max_on(volume.snapshot_max));
    let snapshot_max = of_volumes.into_iter().chain(own_max).chain(space.states.snapshot_max_of_majority(raft)).min();
    // A removal turns keys into history at once, so only a limit on their sum is still valid after it.
    let allowed = snapshot_max.map(|max| state.history_within(max));
    let Some(allowed) = allowed.filter(|allowed| state.history_bytes > *allowed) else { return Index(0) };
    base::mark!("replica: history yielded to the disk");
    store.compaction_to_keep(HistoryLimit::Measured(history_in_file(store), with_slack(allowed)))
}
