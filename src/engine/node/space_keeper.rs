//! Carries out the rule for disk space (C-41b, C-41c): measures the node's files a few times per second, lets the
//! fallback and the spare files yield, and sends the replica its part of the plan.

use base::disk;
use base::time::{Span, Time};
use log::debug;
use protocol::Index;
use protocol::disk::MemberVolume;
use protocol::message::Capacity;
use raft::{HeldFor, Retention};
use storage::snapshot::{Progress, ReadBack, SnapshotError};
use storage::space::{Plan, Sizes, Space, SpaceReport, Usage};
use storage::wal::{LogReader, Preparer, Wal};

use super::pace::{PieceSize, Throttle};
use super::snapshot_worker::{Shared, SnapshotWorker};
use super::space_record::{Needs, SpaceRecord};
use crate::limits;
use crate::replica::{Input, SpaceLimits, StateSize};

const POLL: Span = Span::millis(limits::SPACE_POLL_MS);
const BUSY_POLL: Span = Span::millis(limits::SPACE_BUSY_POLL_MS);
/// At a higher rate, the log takes the largest group of writes in less than the longest pause.
const NARROWING_RATE_MAX: u64 =
    base::limits::RAFT_UNCOMMITTED_BYTES_MAX as u64 * 1_000 / raft::limits::LOG_PAUSE_MS_MAX;

/// Keeps a node's files within the rule. It runs on the thread of the [`SnapshotWorker`].
pub struct SpaceKeeper {
    space: Space,
    sizes: Sizes,
    log: LogReader,
    preparer: Preparer,
    record: SpaceRecord,
    /// Why the record could not be written, unless the disk is merely full.
    record_failure: Option<String>,
    /// The time of the next check.
    due: Time,
    /// Until this time the log counts as growing fast, and the checks are more frequent.
    busy_until: Time,
    /// The [`tasks`] that the last check has found.
    tasks: [bool; 2],
    /// When the [`tasks`] have last changed, and the last index of the newest snapshot at that time.
    tasks_since: (Time, Index),
    /// The time that the newest snapshot took, if this process has taken or fetched it.
    snapshot_took: Span,
    usage: Usage,
    report: SpaceReport,
    /// The largest [`Plan::snapshot_max`] so far. On ZFS, the size of a volume shrinks while others fill the pool.
    snapshot_max: u64,
    /// The limits that the replica has.
    limits: SpaceLimits,
    read_back: Option<ReadBack>,
    /// The last index of the snapshot whose fallback has yielded, or 0.
    verified: Index,
    /// The time by which other threads should have deleted the log of that fallback.
    deleted_by: Time,
    /// No check has been made since the start.
    is_new: bool,
    /// Why the other snapshots could not be removed after the read-back. Each check tries again.
    removal_failure: Option<String>,
    yielded: Yielded,
    /// The pace at which removed files and a surplus of the snapshot reserve are freed.
    freeing: Throttle,
    pieces: PieceSize,
    /// The error of the last check or read-back.
    failure: Option<String>,
}

/// The files and the history that a node has given up because its disk is short of space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Yielded {
    /// The node has a single snapshot.
    pub fallback: bool,
    /// The size to which the disk limits the history, in bytes.
    pub history_beyond: Option<u64>,
}

impl SpaceKeeper {
    pub fn new(space: Space, sizes: Sizes, wal: &Wal) -> SpaceKeeper {
        SpaceKeeper {
            record: SpaceRecord::open(space.for_log(), space.dir()),
            record_failure: None,
            space,
            sizes,
            log: wal.reader(),
            preparer: wal.preparer(),
            due: Time(0),
            busy_until: Time(0),
            tasks: [false; 2],
            tasks_since: (Time(0), Index(0)),
            snapshot_took: Span::ZERO,
            usage: Usage::default(),
            report: SpaceReport { for_snapshot: u64::MAX, ..SpaceReport::default() },
            snapshot_max: 0,
            limits: SpaceLimits::default(),
            read_back: None,
            verified: Index(0),
            deleted_by: Time(0),
            is_new: true,
            removal_failure: None,
            yielded: Yielded::default(),
            freeing: Throttle::default(),
            pieces: PieceSize::OF_FREEING,
            failure: None,
        }
    }

    /// Reads one block back, checks the files if that is due, and frees a piece of the disk. Call this before each
    /// [`SnapshotWorker::step`]. Returns when to call it again, and whether there was a check.
    pub fn turn(&mut self, now: Time, state: StateSize, worker: &mut SnapshotWorker) -> (Time, bool) {
        let was_reading = self.read_back.is_some();
        let verified_before = self.verified;
        self.read_block(now, &mut worker.shared);
        if self.verified != verified_before {
            // Only a file that nobody has open becomes the reserve, and the disk may have filled since the last check.
            self.settle(now, state, worker);
            self.remove_fallback(&mut worker.shared);
            self.deleted_by = now + Span::millis(limits::LOG_DELETION_WAIT_MS);
            // The reserve takes the freed space before another process does.
            self.settle(now, state, worker);
        }
        // A snapshot must not write its first block before its space is planned.
        let is_due = now >= self.due || tasks(worker) != self.tasks;
        if is_due {
            self.check(now, state, worker);
        }
        let awaits_deletion = now < self.deleted_by && self.usage.fallback > 0 && self.report.plan.needs_all_space;
        worker.shared.is_yielding = self.read_back.is_some() || awaits_deletion;
        worker.shared.needs_all_space = self.report.plan.needs_all_space;
        let next = self.free_piece(now, &worker.shared).min(self.due);
        (if was_reading || self.read_back.is_some() { now } else { next }, is_due)
    }

    /// Records the needs of others for the next process. Call this after each check, with the replica's `volumes`.
    pub fn record_needs(&mut self, now: Time, volumes: Option<Vec<MemberVolume>>, worker: &SnapshotWorker) {
        let Some(volumes) = volumes else { return };
        let failed = self.record.store(Needs { volumes, holders: worker.server.holds.holders(now) }).err();
        self.record_failure = failed.filter(|failed| !disk::is_full(&failed.source)).map(|failed| failed.to_string());
    }

    /// The bytes that a snapshot can get if it begins now. This makes a check, because the last one may be from the
    /// middle of the previous snapshot, when there was neither a reserve nor an older snapshot. It also lets the next
    /// turn tell the two snapshots apart, and plan the space of the new one.
    pub fn space_for_snapshot(&mut self, now: Time, state: StateSize, worker: &mut SnapshotWorker) -> u64 {
        self.check(now, state, worker);
        if self.report.for_snapshot < self.usage.next && self.usage.copy > 0 {
            worker.shared.remove_copy();
            self.check(now, state, worker);
        }
        self.report.for_snapshot
    }

    /// The result of the last check.
    pub fn report(&self) -> &SpaceReport {
        &self.report
    }

    /// The last index of the snapshot that is being read back.
    pub fn reading_back(&self) -> Option<Index> {
        self.read_back.as_ref().map(ReadBack::index)
    }

    pub fn yielded(&self) -> Yielded {
        self.yielded
    }

    /// Why the last check could not write or free its files, unless the disk is merely full.
    pub fn failure(&self) -> Option<String> {
        self.failure
            .clone()
            .or_else(|| self.record_failure.clone())
            .or_else(|| self.removal_failure.clone())
            .or_else(|| self.space.reserve_error().map(ToString::to_string))
    }

    fn check(&mut self, now: Time, state: StateSize, worker: &mut SnapshotWorker) {
        // A newer snapshot that turned out damaged is a new fallback, and only another read-back lets it yield.
        if worker.shared.snapshots.newest() != worker.shared.snapshots.newest_good() {
            self.verified = Index(0);
        }
        let newest = worker.shared.snapshots.newest_good().map_or(Index(0), |newest| newest.position.id.index);
        if self.removal_failure.take().is_some() && self.verified == newest {
            self.remove_fallback(&mut worker.shared);
        }
        self.time_tasks(now, newest, tasks(worker));
        let usage = self.measure(now, newest, state, worker);
        self.failure = None;
        if std::mem::take(&mut self.is_new) {
            self.resume(now, newest, &usage, worker);
        }
        if usage.log != self.usage.log {
            self.busy_until = now + POLL;
        }
        self.usage = usage;
        self.due = now + if now < self.busy_until || usage.unfinished.is_some() { BUSY_POLL } else { POLL };
        let capacity_before = self.report.plan.capacity;
        match self.check_space(&usage, &worker.shared) {
            Ok(report) => self.report = report,
            Err(error) => return self.failure = Some(error.to_string()),
        }
        let plan = self.report.plan;
        self.snapshot_max = self.snapshot_max.max(plan.snapshot_max);
        if plan.capacity != capacity_before {
            worker.shared.inputs.push(Input::Capacity(plan.capacity));
        }
        if self.report.free > 0 {
            self.preparer.try_again();
        }
        self.preparer.limit_spares(plan.spares_max);
        worker.shared.pace.follow(&plan);
        self.give_way(now, &plan, newest, state, worker);

        let is_alone = newest > Index(0) && (self.verified == newest || usage.fallback == 0);
        let is_short = plan.is_tight || plan.needs_space || plan.capacity != Capacity::Enough;
        let history_beyond = plan.next_max.filter(|max| state.is_held_at(*max)).map(|max| state.history_within(max));
        self.yielded = Yielded { fallback: is_alone && is_short, history_beyond };
    }

    /// Makes a plan. Unless there is plenty of space, all removed files are freed first, so that the plan counts them.
    fn check_space(&mut self, usage: &Usage, shared: &Shared) -> std::io::Result<SpaceReport> {
        let has_plenty = self.space.measure_plenty(&self.sizes, usage);
        shared.snapshots.unlinked().set_gradual(has_plenty);
        self.preparer.unlinked().set_gradual(has_plenty);
        self.space.check(&self.sizes, usage)
    }

    /// Frees a piece of the blocks that the node has given up (C-276). Returns when the next one is due.
    fn free_piece(&mut self, now: Time, shared: &Shared) -> Time {
        if now < self.freeing.due() {
            return self.freeing.due();
        }
        let bytes_max = self.pieces.next(now, &self.freeing);
        let freed = (self.space.free_piece(bytes_max))
            .or_else(|| self.preparer.unlinked().free_piece(bytes_max))
            .or_else(|| shared.snapshots.unlinked().free_piece(bytes_max));
        let Some(freed) = freed else {
            self.pieces = PieceSize::OF_FREEING;
            return Time::NEVER;
        };
        self.freeing.spend_freed(now, freed, &shared.pace);
        self.freeing.due()
    }

    /// Goes on where the previous process has left off.
    fn resume(&mut self, now: Time, newest: Index, usage: &Usage, worker: &mut SnapshotWorker) {
        let Needs { volumes, holders } = self.record.stored();
        worker.shared.inputs.push(Input::VolumesRemembered(volumes.clone()));
        worker.server.holds.restore(now, holders);
        // The fallback has yielded, and this process must regain it.
        if usage.older == 0 && self.is_log_cut_off() {
            self.verified = newest;
        }
    }

    fn time_tasks(&mut self, now: Time, newest: Index, tasks: [bool; 2]) {
        let before = std::mem::replace(&mut self.tasks, tasks);
        if before == tasks {
            return;
        }
        let (began, newest_then) = std::mem::replace(&mut self.tasks_since, (now, newest));
        if before.contains(&true) && newest > newest_then {
            self.snapshot_took = now.since(began);
        }
    }

    /// Fits the reserves, the spare files and the transfers to the disk as it is now, while the fallback yields. The
    /// next check reports any error.
    fn settle(&mut self, now: Time, state: StateSize, worker: &mut SnapshotWorker) {
        let usage = self.measure(now, self.verified, state, worker);
        let Ok(SpaceReport { plan, .. }) = self.check_space(&usage, &worker.shared) else { return };
        self.preparer.limit_spares(plan.spares_max);
        if plan.needs_all_space {
            worker.server.stop_sending_before(self.verified);
        }
    }

    fn measure(&self, now: Time, newest: Index, state: StateSize, worker: &SnapshotWorker) -> Usage {
        let snapshots = &worker.shared.snapshots;
        let (log_before, log) = self.log.bytes_around(newest);
        let newest = snapshots.newest_good().map(|newest| newest.bytes);
        let offered = worker.fetcher.progress().map_or(0, |(_, total)| total);
        // Without a good snapshot, no file may go.
        let older = newest.map(|newest| snapshots.bytes() - newest);
        // The size of the state is unknown until the replica has published it.
        let own = if state.snapshot_bytes > 0 { state.snapshot_bytes } else { newest.unwrap_or(0) };
        // A replay may need all that the previous process has set aside. Another process would take what is released.
        let unapplied = if state.is_replaying { log + self.sizes.segment } else { 0 };
        let own = (self.space.snapshot_reserve() + older.unwrap_or(0)).clamp(own, own + unapplied);
        // What was removed since a snapshot began is still written to it, and yields like history afterwards.
        let removed = worker.writer.bytes().map_or(0, |_| state.taking_bytes.saturating_sub(own));
        // A fetch resumes a partial file or removes it, so that file holds space for the snapshot in either case.
        let parts = snapshots.part_bytes();
        let (unverified, leftover) = match worker.fetcher.progress() {
            Some((received, _)) => (parts.saturating_sub(received), 0),
            None => (0, parts),
        };
        let is_busy = now < self.busy_until || log != self.usage.log;
        let is_settled = state.snapshot_bytes > 0 && !is_busy && unfinished(worker).is_none();
        let task_takes = unfinished(worker).map_or(Span::ZERO, |_| now.since(self.tasks_since.0));
        Usage {
            next: (own + removed).max(offered),
            history: state.history_bytes + removed,
            unfinished: unfinished(worker).map(|bytes| bytes + unverified),
            ahead: worker.writer.bytes_ahead(),
            newest: newest.unwrap_or(0),
            log,
            lasting_log: if is_settled && state.log_bytes < self.sizes.snapshot_log { log } else { 0 },
            fallback: older.map_or(0, |older| older + log_before),
            older: older.unwrap_or(0),
            held: snapshots.held_bytes() + leftover,
            spares: self.preparer.spare_bytes(),
            copy: snapshots.copy_bytes(),
            snapshot_seconds: task_takes.max(self.snapshot_took).as_millis() / 1_000,
            is_busy,
            has_log_grown: !self.is_new && log > self.usage.log,
            is_reading_back: self.read_back.is_some(),
        }
    }

    /// Gives up what the plan asks for: first the fallback, and then what is held for others.
    fn give_way(&mut self, now: Time, plan: &Plan, newest: Index, state: StateSize, worker: &mut SnapshotWorker) {
        let has_yielded = newest > Index(0) && self.verified == newest;
        if plan.copy_must_yield {
            worker.shared.remove_copy();
        }
        let is_in_the_way = plan.writes_need_space || self.read_back.is_some() || plan.is_fallback_too_large;
        let must_yield = self.usage.fallback > 0 && is_in_the_way;
        let may_yield = self.may_be_only_snapshot(newest, state, &worker.shared);
        if must_yield && may_yield && !has_yielded && self.read_back.is_none() {
            match ReadBack::begin(&worker.shared.snapshots, newest) {
                Ok(read_back) => self.read_back = Some(read_back),
                Err(error) => self.fail(newest, &error, &mut worker.shared),
            }
        }
        let held_for = match plan.needs_all_space {
            true if has_yielded || self.usage.fallback == 0 => HeldFor::Nobody,
            _ if has_yielded || must_yield => HeldFor::Answering,
            _ => HeldFor::Progressing,
        };
        let holds_nothing = held_for == HeldFor::Nobody;
        // The next snapshot can be written over the older one only if nobody has that open after the read-back.
        let needs_older_file = plan.needs_all_space && self.read_back.is_some();
        worker.server.stop_sending_before(if holds_nothing || needs_older_file { newest } else { Index(0) });
        if holds_nothing && worker.fetcher.progress().is_none() {
            self.remove_parts(&worker.shared);
        }
        let archived = worker.server.holds.oldest(now, plan.leaves_enough_free);
        let archived = archived.filter(|archived| *archived < newest && !holds_nothing);
        let regains_fallback = has_yielded && plan.lacks_fallback;
        let is_snapshot_due = plan.is_snapshot_due || regains_fallback || must_yield && !may_yield;
        let limits = SpaceLimits {
            // During a snapshot, the sizes still describe the files that it replaces.
            outdated: (is_snapshot_due && self.usage.unfinished.is_none()).then_some(state.snapshot),
            snapshot_bytes_max_now: plan.next_max,
            snapshot_bytes_max: Some(self.snapshot_max).filter(|bytes| *bytes != u64::MAX),
            log_bytes_per_second: plan.log_bytes_per_second.filter(|rate| *rate < NARROWING_RATE_MAX),
            allows_copy: plan.allows_copy,
            retention: Retention { verified: self.verified, held_for, archived },
        };
        if std::mem::replace(&mut self.limits, limits) != limits {
            worker.shared.inputs.push(Input::SpaceLimits(limits));
        }
    }

    /// Whether the log lacks its first entry, and so cannot replace a snapshot.
    fn is_log_cut_off(&self) -> bool {
        self.log.last() > Index(0) && matches!(self.log.position(Index(1)), Ok(None))
    }

    /// Whether the node could do without all snapshots but the one that ends at `newest`.
    fn may_be_only_snapshot(&self, newest: Index, state: StateSize, shared: &Shared) -> bool {
        let offers_another = state.snapshot != Index(0) && state.snapshot != newest;
        // A suspect snapshot that is newer may be the only copy of the entries in between.
        let is_last = shared.snapshots.newest() == shared.snapshots.newest_good();
        !offers_another && (is_last || matches!(self.log.position(newest), Ok(Some(_))))
    }

    fn read_block(&mut self, now: Time, shared: &mut Shared) {
        let Some(read_back) = &mut self.read_back else { return };
        let index = read_back.index();
        match read_back.step(&shared.snapshots) {
            Ok(Progress::More) => return,
            Ok(Progress::Abandoned) => {}
            Ok(Progress::Done(())) => {
                base::mark!("node: fallback yielded");
                debug!("the snapshot at index {index} was read back, and all other snapshots are removed");
                self.verified = index;
                self.limits.retention.verified = index;
                shared.inputs.push(Input::SpaceLimits(self.limits));
            }
            Err(error) => self.fail(index, &error, shared),
        }
        self.read_back = None;
        // The log is compacted on other threads. A check before that would take it for held.
        self.due = now + BUSY_POLL;
    }

    fn remove_fallback(&mut self, shared: &mut Shared) {
        self.removal_failure = shared.snapshots.keep_only(self.verified).err().map(|error| error.to_string());
    }

    fn remove_parts(&mut self, shared: &Shared) {
        if shared.snapshots.part_bytes() == 0 {
            return;
        }
        if let Err(error) = shared.snapshots.remove_parts() {
            self.failure = Some(error.to_string());
        }
    }

    fn fail(&mut self, index: Index, error: &SnapshotError, shared: &mut Shared) {
        if error.is_corruption() || error.is_not_found() {
            base::mark!("node: snapshot found damaged when read back");
            shared.damaged(index, error.to_string());
        } else {
            self.failure = Some(error.to_string());
        }
    }
}

/// Whether a snapshot is being taken, and whether one is being fetched.
fn tasks(worker: &SnapshotWorker) -> [bool; 2] {
    [worker.writer.bytes().is_some(), worker.fetcher.progress().is_some()]
}

/// The bytes on disk of the snapshot that is being taken or fetched, if there is one.
fn unfinished(worker: &SnapshotWorker) -> Option<u64> {
    let (written, received) = (worker.writer.bytes(), worker.fetcher.progress().map(|(received, _)| received));
    debug_assert!(written.is_none() || received.is_none(), "the replica asks for one snapshot at a time");
    written.or(received)
}

#[cfg(test)]
mod tests;
