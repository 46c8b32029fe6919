//! The replica's snapshots: starts one when it is due and captures its contents (C-21, C-22), and installs a fetched
//! snapshot in place of the state machine (C-19, C-23).
//!
//! Invariants: at most one snapshot is taken or fetched at a time, the next one would end where the store does, and the
//! newest one ends no later.

mod copy_schedule;
mod phase;
mod safety_copy;
mod schedule;
mod size;

use std::sync::Arc;

use base::exit;
use base::time::{Span, Time};
use kv::{Contents, Restored, Store};
use protocol::command::Command;
use protocol::configuration::Configuration;
use protocol::reply::Reason;
use protocol::request::ViewId;
use protocol::{Entry, EntryKind, Index, LogTime, Position};
use raft::Progress;
use raft::safety::rollbacks;
use raft::{Installed, Proposal, Raft};

use self::phase::{OwnPhase, Slot};
use self::safety_copy::SafetyCopy;
use self::schedule::{Period, Replay, Schedule, Threshold, load_cost};
use self::size::SnapshotSize;
use super::formation::Formation;
use super::memory::{Memory, OwnCapacity};
use super::{
    Completion, Effects, FetchSnapshot, Mark, NotTaken, ReplyTo, Settings, SnapshotFile, SpaceLimits, StateSize, Stop,
    TakeSnapshot,
};
use crate::limits;

pub use self::safety_copy::LastCopy;
pub use self::size::history_in_file;

/// The newest snapshot, the snapshot in progress, and the clients that wait for one.
#[derive(Debug, Default)]
pub struct Snapshots {
    /// The last applied entry.
    applied: Position,
    newest: Option<SnapshotFile>,
    /// The newest snapshot was found damaged and has not been replaced yet.
    damaged: bool,
    /// The entries applied since the newest snapshot, finished or in progress, was started.
    replay: Replay,
    /// The load cost of the state when that snapshot was started, or `None` until it is first computed.
    load_cost: Option<u64>,
    /// The largest load cost since then.
    peak_cost: u64,
    schedule: Schedule,
    phase: OwnPhase,
    copy: SafetyCopy,
    space: SpaceLimits,
    taking: Option<ActiveSnapshot>,
    /// This excludes `taking`, because disk space is planned for one snapshot (C-41b).
    is_fetching: bool,
    failed_fetches: usize,
    /// The earliest time for the next attempt after a failure.
    not_before: Option<Time>,
    /// Since when the snapshot that is due has waited for the history to yield.
    awaits_trim_since: Option<Time>,
    /// The number of snapshots that failed since the last successful one.
    failures: u32,
    failed_at: Time,
    /// When to retry a failed snapshot, regardless of how much was logged since.
    retry_at: Option<Time>,
    /// A snapshot is due, regardless of how much was logged.
    is_forced: bool,
    /// The last review found no snapshot due, and only a change or a timer can alter that (C-270).
    is_at_rest: bool,
    /// The clients that wait for the next snapshot to start. The io loops' credits bound their number.
    asked: Vec<Waiter>,
}

#[derive(Debug)]
struct ActiveSnapshot {
    view: ViewId,
    /// The entries that a start must still replay if the snapshot fails.
    replay: Replay,
    /// The estimated size of the file.
    bytes: u64,
    askers: Vec<Waiter>,
}

#[derive(Clone, Copy, Debug)]
struct Waiter {
    reply_to: ReplyTo,
    deadline: Time,
}

impl Snapshots {
    /// The log time of the last applied entry.
    pub fn log_time(&self) -> LogTime {
        self.applied.log_time
    }

    /// Creates the state at startup. `applied` is where `newest` ends, if it exists. A restored state has no snapshot,
    /// and gets one at once.
    pub fn new(applied: Position, newest: Option<SnapshotFile>) -> Self {
        let phase = OwnPhase::new(applied.id.index, newest.is_none());
        Self { applied, newest, phase, is_forced: newest.is_none() && applied.id.index > Index(0), ..Self::default() }
    }

    /// Makes a fetched file the newest snapshot. It stands in for any snapshot that was due.
    fn note_fetched(&mut self, file: SnapshotFile) {
        self.newest = Some(file);
        self.damaged = false;
        self.is_forced = false;
        self.failures = 0;
        self.retry_at = None;
        // Entries after the file still count towards the next snapshot. Their share is unknown, so all of them do.
        if file.position == self.applied {
            self.replay = Replay::default();
            self.load_cost = None;
            self.peak_cost = 0;
        }
    }

    pub fn next_deadline(&self) -> Time {
        let askers = self.asked.iter().chain(self.taking.iter().flat_map(|taking| &taking.askers));
        let next = askers.map(|asker| asker.deadline).min().unwrap_or(Time::NEVER);
        next.min(self.copy.next_deadline()).min(self.next_review())
    }

    #[inline]
    fn next_review(&self) -> Time {
        let or_never = |timer: Option<Time>| timer.unwrap_or(Time::NEVER);
        or_never(self.not_before).min(or_never(self.retry_at)).min(or_never(self.schedule.next_deadline()))
    }

    /// Whether [`Snapshots::is_due`] must be asked even if nothing has changed.
    #[inline]
    pub fn is_review_due(&self, now: Time) -> bool {
        !self.is_at_rest || now >= self.next_review()
    }

    /// Retries a failed snapshot without waiting for its retry time, because disk space is available again.
    pub fn space_is_back(&mut self) {
        if self.retry_at.take().is_some() {
            self.is_forced = true;
            // A short pause remains, because the space may be just what the failed snapshot has left behind.
            let soonest = self.failed_at + Span::millis(limits::SNAPSHOT_RETAKE_WITH_SPACE_MS);
            self.not_before = self.not_before.map(|not_before| not_before.min(soonest));
        }
    }

    /// Whether a snapshot of `size` should wait for the history to yield (C-41d). The history in a snapshot stays
    /// charged until the file is complete, and writes are refused for that long. A compaction may be unable to commit,
    /// or the leader may not need this node's disk, so the wait is short.
    fn awaits_trim(&mut self, now: Time, size: SnapshotSize) -> bool {
        let is_too_large = self.space.snapshot_bytes_max_now.is_some_and(|max| size.total() / 5 * 4 > max);
        let since = *self.awaits_trim_since.get_or_insert(now);
        let waits = is_too_large && size.history > 0 && now.since(since) < Span::millis(limits::HISTORY_YIELD_WAIT_MS);
        self.not_before = waits.then(|| now + Span::millis(limits::HISTORY_TRIM_MS));
        waits
    }

    fn askers(&self) -> usize {
        self.asked.len() + self.taking.as_ref().map_or(0, |taking| taking.askers.len())
    }

    fn take_askers(&mut self, due: impl Fn(&Waiter) -> bool) -> Vec<Waiter> {
        let mut askers: Vec<Waiter> = self.asked.extract_if(.., |asker| due(asker)).collect();
        if let Some(taking) = &mut self.taking {
            askers.extend(taking.askers.extract_if(.., |asker| due(asker)));
        }
        askers
    }

    /// The [`StateSize`] of a node that has replayed its log.
    pub fn state_size(&self, store: &Store, memory: &Memory) -> StateSize {
        let Snapshots { newest, replay, taking, .. } = self;
        let size = SnapshotSize::of(store, &memory.readings().store);
        StateSize {
            bytes: store.bytes(),
            snapshot_bytes: size.total(),
            history_bytes: size.history,
            taking_bytes: taking.as_ref().map_or(0, |taking| taking.bytes),
            snapshot: newest.map_or(Index(0), |newest| newest.position.id.index),
            log_bytes: replay.bytes,
            is_replaying: false,
        }
    }

    pub fn set_space_limits(&mut self, limits: SpaceLimits, raft: &mut Raft) {
        self.space = limits;
        // The log is slowed down until the snapshot that is due is complete, so a first failure must not hold it up.
        if limits.outdated.is_some() && self.failures == 1 {
            self.space_is_back();
        }
        raft.set_retention(limits.retention);
        raft.set_log_rate(limits.log_bytes_per_second);
    }

    /// Counts an applied entry towards the next snapshot.
    #[inline]
    pub fn note_applied(&mut self, entry: &Entry, command: Option<&Command<'_>>, store: &Store) {
        let rebuilt = command.map_or(0, |command| store.users().bytes_rebuilt_by(command));
        self.applied = entry.header.position();
        let replay = Replay::of_entry(entry.encoded_len(), rebuilt);
        self.replay += replay;
        self.phase.note_applied(entry.header.id.index, replay);
        self.copy.note_applied(replay);
    }

    /// Handles a client's request for a snapshot of everything applied so far.
    pub fn request(&mut self, reply_to: ReplyTo, deadline: Time, effects: &mut Effects) {
        if self.askers() >= limits::SNAPSHOT_ASKERS_MAX {
            return answer_asker(reply_to, Err(Reason::Overload), effects);
        }
        self.asked.push(Waiter { reply_to, deadline });
    }

    /// Whether to [take](Snapshots::take) a snapshot now: the [`Schedule`] or the [`OwnPhase`] says so, the disk needs
    /// one, or a client has requested one.
    pub fn is_due(
        &mut self,
        now: Time,
        effects: &mut Effects,
        raft: &mut Raft,
        store: &Store,
        capacity: &OwnCapacity,
        settings: &Settings,
    ) -> bool {
        self.is_at_rest = false;
        // Deadlines that have passed are cleared even if no snapshot can start, or the thread would never sleep.
        self.not_before = self.not_before.filter(|not_before| now < *not_before);
        self.is_forced |= self.retry_at.take_if(|at| *at <= now).is_some();
        let bytes = load_cost(store.bytes(), store.history_size().changes);
        let weigh = |cost: u64| cost.saturating_mul(settings.snapshot_state_percent) / 100;
        let period = Period { log_bytes: settings.snapshot_log_bytes_min, load_cost: weigh(bytes) };
        self.phase.advance(self.applied.id.index, period);
        if !self.can_begin(effects, store) {
            self.schedule.pause();
            return false;
        }
        let growth = bytes.saturating_sub(*self.load_cost.get_or_insert(bytes));
        let threshold = Threshold { log_bytes: period.log_bytes, load_cost: period.load_cost, growth: weigh(growth) };
        let may_shift = self.failures == 0 && !capacity.is_disk_short();
        let slot = Slot::of(settings.id, raft.applied_configuration()).filter(|_| may_shift);
        let is_shift_due = self.phase.is_shift_due(slot, threshold.progress(self.replay));
        let is_due = self.schedule.is_due(now, self.replay, threshold) || is_shift_due;
        let newest = self.newest_index();
        let is_outdated = self.is_outdated();
        self.awaits_trim_since.take_if(|_| !is_outdated);
        self.peak_cost = self.peak_cost.max(bytes);
        // A state that has shrunk may fit on a follower that has no space for the entries. A follower that is behind
        // the newest snapshot is already offered that, so only a smaller one helps it.
        let has_shrunk_from = |cost: u64| bytes < cost / 8 * 7;
        let unserved_from = if self.load_cost.is_some_and(has_shrunk_from) { Index(0) } else { newest };
        let would_be_served = |peer: &Progress| peer.matched >= unserved_from && raft.is_paused(peer);
        let is_awaited = has_shrunk_from(self.peak_cost) && raft.peers().iter().any(would_be_served);
        let enough = self.damaged || self.is_forced || is_due || is_outdated || is_awaited;
        if !enough && self.asked.is_empty() {
            let lacks_fallback = self.space.outdated == Some(newest) && self.space.retention.verified == newest;
            if lacks_fallback && newest > Index(0) {
                self.append_for_second_snapshot(now, effects, raft, capacity);
            } else {
                // A follower can pause without a change on this node.
                self.is_at_rest = !has_shrunk_from(self.peak_cost);
            }
            return false;
        }
        // The other nodes may commit entries that are not durable here yet. After a power loss the log would restart
        // after a snapshot of those entries, and that one file would be their only local copy (C-5). So wait for the
        // disk, while the log may grow. A disk is always behind during a catch-up, or while its log is slowed down for
        // this very snapshot (C-41b).
        let may_log_grow = !is_outdated && !threshold.is_far_exceeded_by(self.replay);
        if may_log_grow && raft.durable_index() < self.applied.id.index {
            return false;
        }
        !(is_outdated && self.awaits_trim(now, SnapshotSize::of(store, &store.memory())))
    }

    fn newest_index(&self) -> Index {
        self.newest.map_or(Index(0), |newest| newest.position.id.index)
    }

    /// Whether the disk needs a newer snapshot (C-41b).
    fn is_outdated(&self) -> bool {
        self.space.outdated == Some(self.newest_index()) && self.applied.id.index > self.newest_index()
    }

    fn can_begin(&self, effects: &Effects, store: &Store) -> bool {
        let is_state_whole = self.applied.id.index > Index(0) && !store.is_unfinished() && !store.has_shed_history();
        is_state_whole && !self.is_writing() && !self.is_fetching && self.not_before.is_none() && effects.stop.is_none()
    }

    fn is_writing(&self) -> bool {
        self.taking.is_some() || self.copy.is_being_written()
    }

    /// Starts a snapshot of the published state.
    pub fn take(
        &mut self,
        now: Time,
        effects: &mut Effects,
        raft: &Raft,
        store: &mut Store,
        formation: &Formation,
        settings: &Settings,
    ) {
        let bytes = load_cost(store.bytes(), store.history_size().changes);
        let size = SnapshotSize::of(store, &store.memory());
        let Some(wanted) = self.capture(now, raft, store, formation, settings) else { return };
        self.phase.note_begun(self.is_outdated());
        self.is_forced = false;
        self.retry_at = None; // this snapshot serves as the retry
        self.awaits_trim_since = None;
        self.load_cost = Some(bytes);
        self.peak_cost = bytes;
        let replay = std::mem::take(&mut self.replay);
        let askers = std::mem::take(&mut self.asked);
        self.taking = Some(ActiveSnapshot { view: wanted.view, replay, bytes: size.total(), askers });
        effects.take_snapshot = Some(wanted);
    }

    /// Opens a view of the published state, and captures the rest of a snapshot's contents.
    fn capture(
        &mut self,
        now: Time,
        raft: &Raft,
        store: &mut Store,
        formation: &Formation,
        settings: &Settings,
    ) -> Option<TakeSnapshot> {
        let Ok(view) = store.open_snapshot_view(settings.boot) else {
            // The previous snapshot's view is still being closed.
            self.not_before = Some(now + Span::millis(limits::SNAPSHOT_VIEW_RETRY_MS));
            return None;
        };
        // All contents match the view's revision, because no entry is applied in between (C-22).
        let configuration = Some(raft.applied_configuration()).filter(|members| members.level > 0).cloned();
        let contents = Contents {
            position: self.applied,
            identity: formation.identity().expect("a member has a Format").clone(),
            configuration,
            sessions: store.capture_sessions(),
            features: store.features(),
            stamps: store.capture_stamps(),
            users: store.users().clone(),
        };
        assert_eq!(contents.position.id.index, store.applied(), "a view shows what is published");
        Some(TakeSnapshot { contents, view, is_copy: false })
    }

    /// A second snapshot needs an entry after the first. A sole member has no other copy, so it does not wait for one.
    #[cold]
    fn append_for_second_snapshot(
        &mut self,
        now: Time,
        effects: &mut Effects,
        raft: &mut Raft,
        capacity: &OwnCapacity,
    ) {
        let is_idle = raft.last().index == self.applied.id.index;
        if is_sole(raft) && is_idle && !capacity.is_disk_short() {
            // No client was cut off, so this entry must extend no lease.
            let proposal = Proposal { sequence: raft::AFTER_TRANSFER, ..Proposal::own(EntryKind::Noop, Vec::new()) };
            effects.more |= raft.propose(now, proposal).is_ok();
        }
    }

    /// Handles the bulk worker's result for the snapshot in progress.
    pub fn taken(
        &mut self,
        now: Time,
        result: Result<SnapshotFile, NotTaken>,
        raft: &mut Raft,
        store: &mut Store,
        effects: &mut Effects,
    ) {
        let Some(taking) = self.taking.take() else { return };
        store.close_view(taking.view);
        if result.is_err() {
            self.replay += taking.replay;
        }
        match result {
            Ok(file) => {
                self.failures = 0;
                raft.snapshot_taken(file.position, file.bytes);
                self.newest = Some(file);
                self.damaged = false;
                answer_askers(taking.askers, Ok(file), effects);
            }
            Err(NotTaken::NoSpace(text)) => self.failed(now, taking.askers, Reason::NoSpace, &text, effects),
            Err(NotTaken::Failed(text)) => self.failed(now, taking.askers, Reason::None, &text, effects),
        }
    }

    /// Schedules a retry with exponential backoff. Even a snapshot that only a client requested is retried, because
    /// status reports the failure until a retry succeeds. Clients that wait for the next snapshot also get the error,
    /// so that they do not wait for the backoff.
    fn failed(&mut self, now: Time, mut askers: Vec<Waiter>, reason: Reason, text: &str, effects: &mut Effects) {
        effects.warnings.push(format!("no snapshot could be taken: {text}"));

        askers.append(&mut self.asked);
        let pause = Span::millis(limits::SNAPSHOT_RETAKE_MS);
        self.not_before = Some(now + pause);
        self.retry_at = Some(now + pause.times(1 << self.failures.min(limits::SNAPSHOT_RETAKE_DOUBLED_MAX)));
        self.failures += 1;
        self.failed_at = now;
        answer_askers(askers, Err(reason), effects);
    }

    /// Marks the newest snapshot as damaged, if it ends at `last`.
    pub fn mark_damaged(&mut self, last: Index, why: &str, raft: &mut Raft, effects: &mut Effects) {
        if self.newest.take_if(|newest| newest.position.id.index == last).is_none() {
            return;
        }
        self.damaged = true;
        effects.warnings.push(format!("the snapshot at index {last} is damaged ({why}): taking a new one"));
        raft.snapshot_damaged(last);
    }

    pub fn expire_askers(&mut self, now: Time, effects: &mut Effects) {
        if self.askers() == 0 {
            return;
        }
        for asker in self.take_askers(|asker| asker.deadline <= now) {
            answer_asker(asker.reply_to, Err(Reason::Deadline), effects);
        }
    }

    /// Passes Raft's request for a peer's snapshot on to the bulk worker.
    pub fn fetch(
        &mut self,
        now: Time,
        wanted: raft::FetchSnapshot,
        effects: &mut Effects,
        raft: &mut Raft,
        formation: &Formation,
    ) {
        let raft::FetchSnapshot { from, offer } = wanted;
        let protocol::message::SnapshotOffer { last, chain, bytes } = offer;
        // Entries that have arrived since the offer may have made the snapshot useless.
        let is_ahead = last.index > rollbacks::settled_index(raft);
        // The snapshot in progress goes first, because it may free the space that the fetch needs.
        let may_begin = is_ahead && !self.is_writing();
        let address = formation.peer_address(from, self.failed_fetches);
        let Some(address) = address.filter(|_| may_begin).cloned() else {
            return raft.fetch_failed(now);
        };
        self.is_fetching = true;
        let settled = rollbacks::settled_configuration(raft).clone();
        effects.fetch_snapshot = Some(FetchSnapshot { from, address, last, chain, bytes, settled });
    }

    pub fn fetch_overtaken(&mut self, now: Time, raft: &mut Raft) {
        self.is_fetching = false;
        raft.fetch_failed(now);
    }

    /// Handles the result of a fetch, and installs the snapshot if the fetch succeeded. Returns whether that has
    /// replaced the state.
    pub fn fetched(
        &mut self,
        now: Time,
        result: Result<(Box<Restored>, u64), String>,
        raft: &mut Raft,
        store: &mut Store,
        formation: &Formation,
        effects: &mut Effects,
    ) -> bool {
        self.is_fetching = false;
        self.failed_fetches += usize::from(result.is_err());
        let failure = match result {
            // Compare only the cluster id: the file from which a cluster was restored has backup marks in place of disk
            // ids (C-42).
            Ok((restored, _)) if restored.identity.cluster != formation.cluster() => {
                effects.discarded = Some(restored);
                "it belongs to another cluster".to_owned()
            }
            Ok((restored, bytes)) => return self.install(now, (restored, bytes), raft, store, formation, effects),
            Err(text) => text,
        };
        raft.fetch_failed(now);
        effects.warnings.push(format!("no snapshot could be fetched: {failure}"));
        false
    }

    fn install(
        &mut self,
        now: Time,
        (restored, bytes): (Box<Restored>, u64),
        raft: &mut Raft,
        store: &mut Store,
        formation: &Formation,
        effects: &mut Effects,
    ) -> bool {
        let position = restored.position;
        let of_format = || Arc::new(formation.identity().map(Configuration::of).unwrap_or_default());
        let configuration = restored.configuration.clone().unwrap_or_else(of_format);
        match raft.install(now, position, bytes, configuration) {
            Installed::Ignored => {
                effects.discarded = Some(restored);
                // The log has just overtaken the fetch, but the file is the newest on disk. Unless it is the newest
                // here too, the older snapshot cannot yield, and a third one may not fit (C-41b).
                let index = position.id.index;
                let is_newer = self.newest.is_none_or(|newest| newest.position.id.index < index);
                if is_newer && index <= raft.applied_index() {
                    raft.snapshot_taken(position, bytes);
                    self.note_fetched(SnapshotFile { position, bytes });
                }
                false
            }
            Installed::KeptTail | Installed::Restarted => {
                assert!(effects.retired.is_none() && !self.is_writing(), "one snapshot at a time");
                effects.retired = Some(store.replace(*restored));
                self.applied = position;
                self.phase.note_installed(position.id.index);
                self.note_fetched(SnapshotFile { position, bytes });
                true
            }
        }
    }

    /// Answers snapshot requests with the newest snapshot if no entry was applied since it was taken.
    pub fn answer_with_newest(&mut self, effects: &mut Effects) {
        let Some(newest) = self.newest else { return };
        if newest.position == self.applied && !self.asked.is_empty() {
            let askers = std::mem::take(&mut self.asked);
            answer_askers(askers, Ok(newest), effects);
        }
    }

    pub fn space(&self) -> &SpaceLimits {
        &self.space
    }

    pub fn assert_invariants(&self, store: &Store) {
        assert!(!self.is_writing() || !self.is_fetching, "one snapshot at a time");
        assert_eq!(self.applied.id.index, store.applied(), "the next snapshot ends where the store does");
        let is_applied = |file: SnapshotFile| file.position.id.index <= store.applied();
        assert!(self.newest.is_none_or(is_applied), "a snapshot has only applied entries");
    }
}

/// Stops the process, so that a new process can load the fetched snapshot, which is durable on this node (C-5).
pub fn stop_to_reload(effects: &mut Effects) {
    let text =
        "the leader's snapshot does not fit into memory beside this node's state, so the process restarts to load it";
    effects.stop = Some(Stop { exit_code: exit::TRY_AGAIN, text: text.to_owned(), mark: Some(Mark::Reload) });
}

fn is_sole(raft: &Raft) -> bool {
    raft.is_leader() && raft.configuration().voters.len() == 1
}

fn answer_askers(askers: Vec<Waiter>, result: Result<SnapshotFile, Reason>, effects: &mut Effects) {
    for asker in askers {
        answer_asker(asker.reply_to, result, effects);
    }
}

fn answer_asker(reply_to: ReplyTo, result: Result<SnapshotFile, Reason>, effects: &mut Effects) {
    effects.completions.push((reply_to.io_loop, Completion::Snapshot { reply_to, result }));
}
