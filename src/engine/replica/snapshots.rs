//! The replica's snapshots: starts one when it is due and captures its contents (C-21, C-22), and installs a fetched snapshot in
//! place of the state machine (C-19, C-23).

use std::sync::Arc;

use base::exit;
use base::time::{Span, Time};
use kv::{Contents, Restored};
use protocol::command::Command;
use protocol::reply::Reason;
use protocol::request::ViewId;
use protocol::roster::Membership;
use protocol::{Entry, EntryKind, Index, LogTime, Position};
use raft::{Installed, Proposal, Raft};

use super::effects::{
    Completion, Effects, FetchSnapshot, Mark, NotTaken, ReplyTo, SnapshotFile, SpaceLimits, Stop, TakeSnapshot,
    WriteResult,
};
use super::snapshot_schedule::{load_cost, Replay, Schedule, Threshold};
use super::snapshot_size::SnapshotSize;
use super::{Phase, Replica, StateSize};
use crate::limits;

/// The newest snapshot, the snapshot in progress, and the clients that wait for one.
#[derive(Debug, Default)]
pub(super) struct Snapshots {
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
    pub(super) space: SpaceLimits,
    taking: Option<ActiveSnapshot>,
    /// This excludes `taking`, because disk space is planned for one snapshot (C-41).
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
    pub(super) fn log_time(&self) -> LogTime {
        self.applied.log_time
    }

    /// Creates the state at startup. `applied` is where `newest` ends, if it exists. A restored state has no snapshot, and gets one at once.
    pub(super) fn new(applied: Position, newest: Option<SnapshotFile>) -> Self {
        Self { applied, newest, is_forced: newest.is_none() && applied.id.index > Index(0), ..Self::default() }
    }

    /// Makes a fetched file the newest snapshot. It stands in for any snapshot that was due.
    fn note_fetched(&mut self, file: SnapshotFile) {
        self.newest = Some(file);
        (self.damaged, self.is_forced) = (false, false);
        (self.failures, self.retry_at) = (0, None);
        // Entries after the file still count towards the next snapshot. Their share is unknown, so all of them do.
        if file.position == self.applied {
            self.replay = Replay::default();
            (self.load_cost, self.peak_cost) = (None, 0);
        }
    }

    pub(super) fn next_deadline(&self) -> Time {
        let askers = self.asked.iter().chain(self.taking.iter().flat_map(|taking| &taking.askers));
        let next = askers.map(|asker| asker.deadline).min().unwrap_or(Time::NEVER);
        self.not_before.into_iter().chain(self.retry_at).chain(self.schedule.next_deadline()).fold(next, Time::min)
    }

    /// Retries a failed snapshot without waiting for its retry time, because disk space is available again.
    pub(super) fn space_is_back(&mut self) {
        if self.retry_at.take().is_some() {
            self.is_forced = true;
            // A short pause remains, because the space may be just what the failed snapshot has left behind.
            let soonest = self.failed_at + Span::millis(limits::SNAPSHOT_RETAKE_WITH_SPACE_MS);
            self.not_before = self.not_before.map(|not_before| not_before.min(soonest));
        }
    }

    /// Whether a snapshot of `size` should wait for the history to yield (C-41). The history in a snapshot stays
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
}

impl Replica {
    /// The [`StateSize`] to publish.
    pub(super) fn state_size(&self) -> StateSize {
        let Snapshots { newest, replay, taking, .. } = &self.snapshots;
        let size = SnapshotSize::of(&self.store, &self.memory.readings.store);
        StateSize {
            bytes: self.store.bytes(),
            snapshot_bytes: size.total(),
            history_bytes: size.history,
            taking_bytes: taking.as_ref().map_or(0, |taking| taking.bytes),
            snapshot: newest.map_or(Index(0), |newest| newest.position.id.index),
            log_bytes: replay.bytes,
            is_replaying: self.published.replayed_at().is_none(),
        }
    }

    pub(super) fn set_space_limits(&mut self, limits: SpaceLimits) {
        self.snapshots.space = limits;
        // The log is slowed down until the snapshot that is due is complete, so a first failure must not hold it up.
        if limits.outdated.is_some() && self.snapshots.failures == 1 {
            self.snapshots.space_is_back();
        }
        if let Phase::Member(raft) = &mut self.phase {
            raft.set_retention(limits.retention);
            raft.set_log_rate(limits.log_bytes_per_second);
        }
    }

    /// Counts an applied entry towards the next snapshot.
    pub(super) fn note_applied(&mut self, entry: &Entry, command: Option<&Command<'_>>) {
        let rebuilt = command.map_or(0, |command| self.store.users().bytes_rebuilt_by(command));
        self.snapshots.applied = entry.header.position();
        self.snapshots.replay += Replay::of_entry(entry.encoded_len(), rebuilt);
    }

    /// Handles a client's request for a snapshot of everything applied so far.
    pub(super) fn request_snapshot(&mut self, reply_to: ReplyTo, deadline: Time) {
        match self.phase {
            Phase::Forming => self.answer_asker(reply_to, Err(Reason::Forming)),
            Phase::Member(_) if self.snapshots.askers() >= limits::SNAPSHOT_ASKERS_MAX => {
                self.answer_asker(reply_to, Err(Reason::Overload));
            }
            Phase::Member(_) => self.snapshots.asked.push(Waiter { reply_to, deadline }),
        }
    }

    /// Starts a snapshot if the [`Schedule`] says that one is due, the disk needs one, or a client has requested one.
    pub(super) fn take_snapshot_if_due(&mut self, now: Time, effects: &mut Effects) {
        self.answer_with_newest();
        let snapshots = &mut self.snapshots;
        // Deadlines that have passed are cleared even if no snapshot can start, or the thread would never sleep.
        snapshots.not_before = snapshots.not_before.filter(|not_before| now < *not_before);
        snapshots.is_forced |= snapshots.retry_at.take_if(|at| *at <= now).is_some();
        let empty = snapshots.applied.id.index == Index(0);
        if snapshots.taking.is_some()
            || snapshots.is_fetching
            || empty
            || self.store.is_unfinished()
            || self.store.has_shed_history()
            || snapshots.not_before.is_some()
            || effects.stop.is_some()
        {
            return snapshots.schedule.pause();
        }
        let bytes = load_cost(self.store.bytes(), self.store.history_size().changes);
        let growth = bytes.saturating_sub(*snapshots.load_cost.get_or_insert(bytes));
        let [load_cost, growth] =
            [bytes, growth].map(|cost| cost.saturating_mul(self.settings.snapshot_state_percent) / 100);
        let threshold = Threshold { log_bytes: self.settings.snapshot_log_bytes_min, load_cost, growth };
        let is_due = snapshots.schedule.is_due(now, snapshots.replay, threshold);
        let newest = snapshots.newest.map_or(Index(0), |newest| newest.position.id.index);
        let is_outdated = snapshots.space.outdated == Some(newest) && snapshots.applied.id.index > newest;
        snapshots.awaits_trim_since.take_if(|_| !is_outdated);
        snapshots.peak_cost = snapshots.peak_cost.max(bytes);
        // A state that has shrunk may fit on a follower that has no space for the entries. A follower that is behind
        // the newest snapshot is already offered that, so only a smaller one helps it.
        let has_shrunk_from = |cost: u64| bytes < cost / 8 * 7;
        let unserved_from = if snapshots.load_cost.is_some_and(has_shrunk_from) { Index(0) } else { newest };
        let is_awaited = has_shrunk_from(snapshots.peak_cost)
            && matches!(&self.phase, Phase::Member(raft) if raft.has_paused_follower(unserved_from));
        let enough = snapshots.damaged || snapshots.is_forced || is_due || is_outdated || is_awaited;
        if !enough && snapshots.asked.is_empty() {
            let lacks_fallback =
                snapshots.space.outdated == Some(newest) && snapshots.space.retention.verified == newest;
            if lacks_fallback && newest > Index(0) {
                self.append_for_second_snapshot(now, effects);
            }
            return;
        }
        // The other nodes may commit entries that are not durable here yet. After a power loss the log would restart after a snapshot of those
        // entries, and that one file would be their only local copy (C-5). So wait for the disk, while the log may grow.
        // A disk is always behind during a catch-up, or while its log is slowed down for this very snapshot (C-41).
        let may_log_grow = !is_outdated && !threshold.is_far_exceeded_by(self.snapshots.replay);
        if may_log_grow && self.is_ahead_of_disk() {
            return;
        }
        let size = SnapshotSize::of(&self.store, &self.store.memory());
        if is_outdated && self.snapshots.awaits_trim(now, size) {
            return;
        }
        let Ok(view) = self.store.open_snapshot_view(self.settings.boot) else {
            // The previous snapshot's view is still being closed.
            self.snapshots.not_before = Some(now + Span::millis(limits::SNAPSHOT_VIEW_RETRY_MS));
            return;
        };
        // All contents match the view's revision, because no entry is applied in between (C-22).
        let configuration = self.raft().map(Raft::applied_configuration).filter(|members| members.level > 0).cloned();
        let contents = Contents {
            position: self.snapshots.applied,
            identity: self.formation.identity().expect("a member has a Format").clone(),
            configuration,
            sessions: self.store.capture_sessions(),
            features: self.store.features(),
            stamps: self.store.capture_stamps(),
            users: self.store.users().clone(),
        };
        assert_eq!(contents.position.id.index, self.store.applied(), "a view shows what is published");
        (self.snapshots.is_forced, self.snapshots.retry_at) = (false, None); // this snapshot serves as the retry
        self.snapshots.awaits_trim_since = None;
        (self.snapshots.load_cost, self.snapshots.peak_cost) = (Some(bytes), bytes);
        let replay = std::mem::take(&mut self.snapshots.replay);
        let askers = std::mem::take(&mut self.snapshots.asked);
        self.snapshots.taking = Some(ActiveSnapshot { view, replay, bytes: size.total(), askers });
        effects.take_snapshot = Some(TakeSnapshot { contents, view });
    }

    /// A second snapshot needs an entry after the first. A sole member has no other copy, so it does not wait for one.
    #[cold]
    fn append_for_second_snapshot(&mut self, now: Time, effects: &mut Effects) {
        let Phase::Member(raft) = &mut self.phase else { return };
        let is_sole = raft.is_leader() && raft.configuration().voters.len() == 1;
        let is_idle = raft.last().index == self.snapshots.applied.id.index;
        if is_sole && is_idle && !self.capacity.is_disk_short() {
            // No client was cut off, so this entry must extend no lease.
            let proposal = Proposal { sequence: raft::AFTER_TRANSFER, ..Proposal::own(EntryKind::Noop, Vec::new()) };
            effects.more |= raft.propose(now, proposal).is_ok();
        }
    }

    fn is_ahead_of_disk(&self) -> bool {
        let durable = self.raft().map_or(Index(u64::MAX), Raft::durable_index);
        durable < self.snapshots.applied.id.index
    }

    /// Handles the bulk worker's result for the snapshot in progress.
    pub(super) fn snapshot_taken(&mut self, now: Time, result: Result<SnapshotFile, NotTaken>) {
        let Some(taking) = self.snapshots.taking.take() else { return };
        self.store.close_view(taking.view);
        if result.is_err() {
            self.snapshots.replay += taking.replay;
        }
        match result {
            Ok(file) => {
                self.snapshots.failures = 0;
                if let Phase::Member(raft) = &mut self.phase {
                    raft.snapshot_taken(file.position, file.bytes);
                    (self.snapshots.newest, self.snapshots.damaged) = (Some(file), false);
                }
                self.answer_askers(taking.askers, Ok(file));
            }
            Err(NotTaken::NoSpace(text)) => self.snapshot_failed(now, taking.askers, Reason::NoSpace, &text),
            Err(NotTaken::Failed(text)) => self.snapshot_failed(now, taking.askers, Reason::None, &text),
        }
    }

    /// Schedules a retry with exponential backoff. Even a snapshot that only a client requested is retried, because status reports the failure
    /// until a retry succeeds. Clients that wait for the next snapshot also get the error, so that they do not wait for the backoff.
    fn snapshot_failed(&mut self, now: Time, mut askers: Vec<Waiter>, reason: Reason, text: &str) {
        self.outbox.warnings.push(format!("no snapshot could be taken: {text}"));
        let snapshots = &mut self.snapshots;
        askers.append(&mut snapshots.asked);
        let pause = Span::millis(limits::SNAPSHOT_RETAKE_MS);
        snapshots.not_before = Some(now + pause);
        snapshots.retry_at = Some(now + pause.times(1 << snapshots.failures.min(limits::SNAPSHOT_RETAKE_DOUBLED_MAX)));
        snapshots.failures += 1;
        snapshots.failed_at = now;
        self.answer_askers(askers, Err(reason));
    }

    /// Marks the newest snapshot as damaged, if it ends at `last`.
    pub(super) fn snapshot_damaged(&mut self, last: Index, why: &str) {
        let snapshots = &mut self.snapshots;
        if snapshots.newest.take_if(|newest| newest.position.id.index == last).is_none() {
            return;
        }
        snapshots.damaged = true;
        self.outbox.warnings.push(format!("the snapshot at index {last} is damaged ({why}): taking a new one"));
        if let Phase::Member(raft) = &mut self.phase {
            raft.snapshot_damaged(last);
        }
    }

    pub(super) fn expire_askers(&mut self, now: Time) {
        for asker in self.snapshots.take_askers(|asker| asker.deadline <= now) {
            self.answer_asker(asker.reply_to, Err(Reason::Deadline));
        }
    }

    /// Passes Raft's request for a peer's snapshot on to the bulk worker.
    pub(super) fn fetch_snapshot(&mut self, now: Time, wanted: raft::FetchSnapshot, effects: &mut Effects) {
        let raft::FetchSnapshot { from, offer } = wanted;
        let memory_max = self.memory.plan.for_another_state;
        let Phase::Member(raft) = &mut self.phase else { return };
        let protocol::message::SnapshotOffer { last, chain, bytes } = offer;
        // Entries that have arrived since the offer may have made the snapshot useless.
        let is_ahead = last.index > raft.settled_index();
        // The snapshot in progress goes first, because it may free the space that the fetch needs.
        let may_begin = is_ahead && self.snapshots.taking.is_none();
        let address = self.formation.peer_address(from, self.snapshots.failed_fetches);
        let Some(address) = address.filter(|_| may_begin).cloned() else {
            return raft.fetch_failed(now);
        };
        self.snapshots.is_fetching = true;
        let settled = raft.settled_configuration().clone();
        effects.fetch_snapshot = Some(FetchSnapshot { from, address, last, chain, bytes, memory_max, settled });
    }

    pub(super) fn fetch_overtaken(&mut self, now: Time) {
        self.snapshots.is_fetching = false;
        if let Phase::Member(raft) = &mut self.phase {
            raft.fetch_failed(now);
        }
    }

    /// Handles the result of a fetch, and installs the snapshot if the fetch succeeded.
    pub(super) fn snapshot_fetched(&mut self, now: Time, result: Result<(Box<Restored>, u64), String>) {
        self.snapshots.is_fetching = false;
        self.snapshots.failed_fetches += usize::from(result.is_err());
        let Phase::Member(raft) = &mut self.phase else { return };
        let failure = match result {
            // Compare only the cluster id: the file from which a cluster was restored has backup marks in place of disk ids (C-42).
            Ok((restored, _)) if restored.identity.cluster != self.formation.cluster() => {
                self.outbox.discarded = Some(restored);
                "it belongs to another cluster".to_owned()
            }
            Ok((restored, bytes)) => return self.install(now, restored, bytes),
            Err(text) => text,
        };
        raft.fetch_failed(now);
        self.outbox.warnings.push(format!("no snapshot could be fetched: {failure}"));
    }

    /// Stops the process, so that a new process can load the fetched snapshot, which is durable on this node (C-5).
    pub(super) fn snapshot_stored(&mut self) {
        let text = "the leader's snapshot does not fit into memory beside this node's state, so the process restarts to load it";
        self.outbox.stop = Some(Stop { exit_code: exit::TRY_AGAIN, text: text.to_owned(), mark: Some(Mark::Reload) });
    }

    fn install(&mut self, now: Time, restored: Box<Restored>, bytes: u64) {
        let Phase::Member(raft) = &mut self.phase else { return };
        let position = restored.position;
        let of_format = || Arc::new(self.formation.identity().map(Membership::of).unwrap_or_default());
        let configuration = restored.configuration.clone().unwrap_or_else(of_format);
        match raft.install(now, position, bytes, configuration) {
            Installed::Ignored => {
                self.outbox.discarded = Some(restored);
                // The log has just overtaken the fetch, but the file is the newest on disk. Unless it is the newest
                // here too, the older snapshot cannot yield, and a third one may not fit (C-41).
                let index = position.id.index;
                let is_newer = self.snapshots.newest.is_none_or(|newest| newest.position.id.index < index);
                if is_newer && index <= raft.applied_index() {
                    raft.snapshot_taken(position, bytes);
                    self.snapshots.note_fetched(SnapshotFile { position, bytes });
                }
            }
            Installed::KeptTail | Installed::Restarted => {
                assert!(self.outbox.retired.is_none() && self.snapshots.taking.is_none(), "one snapshot at a time");
                self.outbox.retired = Some(self.store.replace(*restored));
                self.views.clear();
                self.forget_changes();
                self.take_digest_if_due(position.id.index);
                self.note_installed(SnapshotFile { position, bytes });
            }
        }
    }

    /// Updates the bookkeeping after an installation. Pending writes that the snapshot covers may have been executed, and get "unknown" (C-23).
    fn note_installed(&mut self, file: SnapshotFile) {
        self.snapshots.applied = file.position;
        self.snapshots.note_fetched(file);
        let mut ends = std::mem::take(&mut self.scratch.ends);
        self.pending.cover(file.position.id.index, &mut ends);
        self.relay.installed_snapshot();
        self.abandon_renewals(None, Index(u64::MAX), file.position.id.index);
        let mut effects = std::mem::take(&mut self.outbox);
        for end in ends.drain(..) {
            self.end(end, WriteResult::Unknown { reason: Reason::LeaderChanged }, &mut effects);
        }
        (self.outbox, self.scratch.ends) = (effects, ends);
    }

    /// Answers snapshot requests with the newest snapshot if no entry was applied since it was taken.
    fn answer_with_newest(&mut self) {
        let Some(newest) = self.snapshots.newest else { return };
        if newest.position == self.snapshots.applied && !self.snapshots.asked.is_empty() {
            let askers = std::mem::take(&mut self.snapshots.asked);
            self.answer_askers(askers, Ok(newest));
        }
    }

    fn answer_askers(&mut self, askers: Vec<Waiter>, result: Result<SnapshotFile, Reason>) {
        askers.into_iter().for_each(|asker| self.answer_asker(asker.reply_to, result));
    }

    fn answer_asker(&mut self, reply_to: ReplyTo, result: Result<SnapshotFile, Reason>) {
        self.outbox.completions.push((reply_to.io_loop, Completion::Snapshot { reply_to, result }));
    }
}
