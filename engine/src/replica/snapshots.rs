//! This replica's snapshots: when one is due and what is captured for it (C-21, C-22), and how one that was fetched takes
//! the place of the state machine (C-19, C-23).

use std::sync::Arc;

use protocol::configuration::Configuration;
use protocol::reply::Reason;
use protocol::request::ViewId;
use protocol::{Entry, Index, LogTime, Position};

use super::effects::{
    Completion, Effects, FetchSnapshot, Mark, NotTaken, ReplyTo, SnapshotFile, Stop, TakeSnapshot, WriteResult,
};
use super::{Phase, Replica, StateSize};
use crate::exit;
use crate::kv::{Contents, Restored};
use crate::limits;
use crate::raft::{self, Installed, Raft};
use crate::time::{Span, Time};

/// Abandoned in a row after which the next snapshot is patient: it is never abandoned, and holds writes back instead (C-21).
const ABANDONED_MAX: u32 = 2;

/// What has been taken, what is being taken, and who waits for it.
#[derive(Debug, Default)]
pub(super) struct Snapshots {
    /// The last applied entry.
    applied: Position,
    newest: Option<SnapshotFile>,
    /// The newest one was found damaged, and there is no other since.
    damaged: bool,
    /// Bytes of entries applied since the newest snapshot was captured, or the one that is being taken.
    log_bytes: u64,
    taking: Option<Taking>,
    /// How many were abandoned since the last one that was finished.
    abandoned: u32,
    /// After a failure.
    not_before: Option<Time>,
    /// How many failed since the last one that was finished.
    failures: u32,
    /// When another one is due because the last one failed, whatever was logged since.
    owed_at: Option<Time>,
    /// It is due.
    is_owed: bool,
    /// Who wants one that is captured after this; bounded by the io loops' credits.
    asked: Vec<Asker>,
    /// See `broken.rs`.
    #[cfg(debug_assertions)]
    pub(super) late: Option<TakeSnapshot>,
}

/// A snapshot under way.
#[derive(Debug)]
struct Taking {
    view: ViewId,
    patient: bool,
    /// What to count again if it comes to nothing.
    log_bytes: u64,
    askers: Vec<Asker>,
    /// Another state has taken the state machine's place: however it ends, it counts for nothing.
    void: bool,
}

#[derive(Clone, Copy, Debug)]
struct Asker {
    reply_to: ReplyTo,
    deadline: Time,
}

impl Snapshots {
    /// Of the last applied entry.
    pub(super) fn log_time(&self) -> LogTime {
        self.applied.log_time
    }

    /// As found at boot: `applied` is where `newest` ends, if there is one. A restored state has none, and gets one at once.
    pub(super) fn new(applied: Position, newest: Option<SnapshotFile>) -> Self {
        Self { applied, newest, is_owed: newest.is_none() && applied.id.index > Index(0), ..Self::default() }
    }

    /// For everybody to see, beside the state's bytes.
    pub(super) fn size(&self, bytes: u64) -> StateSize {
        let snapshot = self.newest.map_or(Index(0), |newest| newest.position.id.index);
        StateSize { bytes, snapshot, log_bytes: self.log_bytes }
    }

    pub(super) fn next_deadline(&self) -> Time {
        let askers = self.asked.iter().chain(self.taking.iter().flat_map(|taking| &taking.askers));
        let next = askers.map(|asker| asker.deadline).min().unwrap_or(Time::NEVER);
        self.not_before.into_iter().chain(self.owed_at).fold(next, Time::min)
    }

    /// One that failed may succeed now.
    pub(super) fn space_is_back(&mut self) {
        self.is_owed |= self.owed_at.take().is_some();
    }

    fn askers(&self) -> usize {
        self.asked.len() + self.taking.as_ref().map_or(0, |taking| taking.askers.len())
    }

    fn take_askers(&mut self, due: impl Fn(&Asker) -> bool) -> Vec<Asker> {
        let mut askers: Vec<Asker> = self.asked.extract_if(.., |asker| due(asker)).collect();
        if let Some(taking) = &mut self.taking {
            askers.extend(taking.askers.extract_if(.., |asker| due(asker)));
        }
        askers
    }
}

impl Replica {
    /// An entry was applied and published.
    pub(super) fn note_applied(&mut self, entry: &Entry) {
        self.snapshots.applied = entry.header.position();
        self.snapshots.log_bytes += entry.encoded_len() as u64;
    }

    /// A client wants a snapshot of everything that is applied by now.
    pub(super) fn snapshot_asked(&mut self, reply_to: ReplyTo, deadline: Time) {
        match self.phase {
            Phase::Forming => self.answer_asker(reply_to, Err(Reason::Forming)),
            Phase::Member(_) if self.snapshots.askers() >= limits::SNAPSHOT_ASKERS_MAX => {
                self.answer_asker(reply_to, Err(Reason::Overload));
            }
            Phase::Member(_) => self.snapshots.asked.push(Asker { reply_to, deadline }),
        }
    }

    /// Begins a snapshot if enough was logged since the last one, or somebody wants one.
    pub(super) fn take_snapshot_if_due(&mut self, now: Time, effects: &mut Effects) {
        sabotage!(SessionsCapturedLate: { self.capture_late(effects) });
        self.answer_with_newest();
        let snapshots = &mut self.snapshots;
        snapshots.not_before = snapshots.not_before.filter(|not_before| now < *not_before);
        let empty = snapshots.applied.id.index == Index(0);
        if snapshots.taking.is_some() || empty || snapshots.not_before.is_some() || effects.stop.is_some() {
            return;
        }
        let bytes = self.store.bytes() + self.store.sessions().bytes();
        let state = bytes.saturating_mul(self.settings.snapshot_state_percent) / 100;
        let due = self.settings.snapshot_log_bytes_min.max(state);
        snapshots.is_owed |= snapshots.owed_at.take_if(|at| *at <= now).is_some();
        // On a full disk the log has to be cut off sooner.
        let due_now = if self.room.is_disk_short() { due / limits::SNAPSHOT_SHORT_SHARE } else { due };
        let enough = snapshots.damaged || snapshots.is_owed || snapshots.log_bytes >= due_now;
        if !enough && snapshots.asked.is_empty() {
            return;
        }
        // The others may commit what this node's disk does not hold yet. After a loss of power the log would restart behind a
        // snapshot of that, and one file would be all that covers it (C-5). A disk that is always behind is not waited for.
        if self.is_ahead_of_disk() && self.snapshots.log_bytes < due.saturating_mul(2) {
            return;
        }
        let patient = self.snapshots.abandoned >= ABANDONED_MAX;
        let Ok(view) = self.store.open_snapshot_view(self.settings.boot, patient) else {
            // The last one's view is still being taken down.
            self.snapshots.not_before = Some(now + Span::millis(limits::SNAPSHOT_VIEW_RETRY_MS));
            return;
        };
        // All of it belongs to the view's revision: nothing is applied in between (C-22).
        let configuration = self.raft().map(Raft::applied_configuration).filter(|members| members.level > 0).cloned();
        let contents = Contents {
            position: self.snapshots.applied,
            format: self.formation.format().expect("a member has a Format").clone(),
            configuration,
            sessions: sabotage!(SnapshotWithoutSessions, self.store.capture_sessions(), Vec::new()),
            has_ends: self.store.has_ends(),
            users: self.store.users().clone(),
        };
        assert_eq!(contents.position.id.index, self.store.applied(), "a view shows what is published");
        (self.snapshots.is_owed, self.snapshots.owed_at) = (false, None); // this is the one
        let log_bytes = std::mem::take(&mut self.snapshots.log_bytes);
        let askers = std::mem::take(&mut self.snapshots.asked);
        self.snapshots.taking = Some(Taking { view, patient, log_bytes, askers, void: false });
        sabotage!(SessionsCapturedLate: { return self.snapshots.late = Some(TakeSnapshot { contents, view }) });
        effects.take_snapshot = Some(TakeSnapshot { contents, view });
    }

    fn is_ahead_of_disk(&self) -> bool {
        let durable = self.raft().map_or(Index(u64::MAX), Raft::durable_index);
        durable < self.snapshots.applied.id.index
    }

    /// The bulk worker has finished, or given up.
    pub(super) fn snapshot_taken(&mut self, now: Time, result: Result<SnapshotFile, NotTaken>) {
        let Some(taking) = self.snapshots.taking.take() else { return };
        self.store.close_view(taking.view);
        if !taking.void && result.is_err() {
            self.snapshots.log_bytes += taking.log_bytes;
        }
        match result {
            Ok(file) => {
                (self.snapshots.abandoned, self.snapshots.failures) = (0, 0);
                if let (Phase::Member(raft), false) = (&mut self.phase, taking.void) {
                    raft.snapshot_taken(file.position, file.bytes);
                    (self.snapshots.newest, self.snapshots.damaged) = (Some(file), false);
                }
                self.answer_askers(taking.askers, Ok(file));
            }
            // Nobody is told: the next one is begun for them.
            Err(NotTaken::Abandoned) => {
                self.snapshots.abandoned += u32::from(!taking.void);
                self.snapshots.asked.extend(taking.askers);
            }
            Err(NotTaken::NoSpace(text)) => self.snapshot_failed(now, taking.askers, Reason::NoSpace, &text),
            Err(NotTaken::Failed(text)) => self.snapshot_failed(now, taking.askers, Reason::None, &text),
        }
    }

    /// It is tried again after a pause that grows, also if only a client wanted it: status tells of the failure until then.
    /// Whoever waits for the next one is told, too, instead of waiting for the pause.
    fn snapshot_failed(&mut self, now: Time, mut askers: Vec<Asker>, reason: Reason, text: &str) {
        self.outbox.warnings.push(format!("no snapshot could be taken: {text}"));
        let snapshots = &mut self.snapshots;
        askers.append(&mut snapshots.asked);
        let pause = Span::millis(limits::SNAPSHOT_RETAKE_MS);
        snapshots.not_before = Some(now + pause);
        snapshots.owed_at = Some(now + pause.times(1 << snapshots.failures.min(limits::SNAPSHOT_RETAKE_DOUBLED_MAX)));
        snapshots.failures += 1;
        self.answer_askers(askers, Err(reason));
    }

    /// The newest snapshot's file is damaged, if it is the one that ends at `last`.
    pub(super) fn snapshot_damaged(&mut self, last: Index, why: &str) {
        let snapshots = &mut self.snapshots;
        if snapshots.newest.take_if(|newest| newest.position.id.index == last).is_none() {
            return;
        }
        snapshots.damaged = true;
        self.outbox.warnings.push(format!("the snapshot at index {last} is damaged ({why}): another one is taken"));
        if let Phase::Member(raft) = &mut self.phase {
            raft.snapshot_damaged(last);
        }
    }

    /// Whether a snapshot that is never abandoned keeps too many old versions (C-21). A leader holds writes back then; any other node goes on
    /// logging entries, and applies none.
    pub(super) fn snapshot_holds_too_much(&self) -> bool {
        let bytes_max = self.settings.snapshot_held_bytes_max.min(self.room.view_bytes_max());
        self.snapshots.taking.as_ref().is_some_and(|taking| taking.patient)
            && self.store.snapshot_held_bytes() > bytes_max
    }

    pub(super) fn snapshot_holds_writes_back(&self) -> bool {
        let holds = self.snapshot_holds_too_much() && self.raft().is_some_and(Raft::is_leader);
        if holds {
            crate::mark!("replica: writes held back for a snapshot");
        }
        holds
    }

    pub(super) fn expire_askers(&mut self, now: Time) {
        for asker in self.snapshots.take_askers(|asker| asker.deadline <= now) {
            self.answer_asker(asker.reply_to, Err(Reason::Deadline));
        }
    }

    /// Raft wants a snapshot of another node.
    pub(super) fn fetch_snapshot(&mut self, now: Time, wanted: raft::FetchSnapshot, effects: &mut Effects) {
        let raft::FetchSnapshot { from, offer } = wanted;
        // A restart is worth it only if it frees something.
        let is_small = self.store.bytes() <= self.settings.budgets.overdraft;
        let memory_max = if is_small { u64::MAX } else { self.memory_ceiling().saturating_sub(self.store.bytes()) };
        match (self.formation.peer_address(from).cloned(), &mut self.phase) {
            (Some(address), _) => {
                let protocol::message::SnapshotOffer { last, chain, bytes } = offer;
                effects.fetch_snapshot = Some(FetchSnapshot { from, address, last, chain, bytes, memory_max });
            }
            (None, Phase::Member(raft)) => raft.fetch_failed(now),
            (None, Phase::Forming) => {}
        }
    }

    /// The snapshot that was wanted is here and durable, or not.
    pub(super) fn snapshot_fetched(&mut self, now: Time, result: Result<(Box<Restored>, u64), String>) {
        let Phase::Member(raft) = &mut self.phase else { return };
        let failure = match result {
            // The first members are only marked in the file with which a cluster was restored (C-42).
            Ok((restored, _)) if restored.format.cluster != self.formation.cluster() => {
                self.outbox.discarded = Some(restored);
                "it is of another cluster".to_owned()
            }
            Ok((restored, bytes)) => return self.install(now, restored, bytes),
            Err(text) => text,
        };
        raft.fetch_failed(now);
        self.outbox.warnings.push(format!("no snapshot could be fetched: {failure}"));
    }

    /// The snapshot that was wanted is durable here, and a new process is to load it (C-5).
    pub(super) fn snapshot_stored(&mut self) {
        let text = "the leader's snapshot does not fit into memory beside this node's state, so the process restarts to load it";
        self.outbox.stop = Some(Stop { exit_code: exit::TRY_AGAIN, text: text.to_owned(), mark: Some(Mark::Reload) });
    }

    fn install(&mut self, now: Time, restored: Box<Restored>, bytes: u64) {
        let Phase::Member(raft) = &mut self.phase else { return };
        let position = restored.position;
        let of_format = || Arc::new(self.formation.format().map(Configuration::of).unwrap_or_default());
        let configuration = restored.configuration.clone().unwrap_or_else(of_format);
        match raft.install(now, position, bytes, configuration) {
            Installed::Ignored => self.outbox.discarded = Some(restored),
            Installed::KeptTail | Installed::Restarted => {
                assert!(self.outbox.retired.is_none(), "one fetch at a time");
                self.outbox.retired = Some(self.store.replace(*restored));
                self.views.clear();
                self.forget_changes();
                self.take_digest_if_due(position.id.index);
                self.note_installed(SnapshotFile { position, bytes });
            }
        }
    }

    /// The state machine is where the snapshot ends: what waited for an index up to there may have been executed (C-23).
    fn note_installed(&mut self, file: SnapshotFile) {
        let snapshots = &mut self.snapshots;
        (snapshots.applied, snapshots.newest, snapshots.log_bytes) = (file.position, Some(file), 0);
        (snapshots.damaged, snapshots.is_owed, snapshots.owed_at) = (false, false, None);
        if let Some(taking) = &mut snapshots.taking {
            taking.void = true;
        }
        let mut ends = std::mem::take(&mut self.scratch.ends);
        self.pending.cover(file.position.id.index, &mut ends);
        self.forget_keepers(None, Index(u64::MAX), file.position.id.index);
        let mut effects = std::mem::take(&mut self.outbox);
        for end in ends.drain(..) {
            self.end(end, WriteResult::Unknown { reason: Reason::LeaderChanged }, &mut effects);
        }
        (self.outbox, self.scratch.ends) = (effects, ends);
    }

    /// Whoever wants a snapshot while nothing was applied since the newest one has it.
    fn answer_with_newest(&mut self) {
        let Some(newest) = self.snapshots.newest else { return };
        if newest.position == self.snapshots.applied && !self.snapshots.asked.is_empty() {
            let askers = std::mem::take(&mut self.snapshots.asked);
            self.answer_askers(askers, Ok(newest));
        }
    }

    fn answer_askers(&mut self, askers: Vec<Asker>, result: Result<SnapshotFile, Reason>) {
        askers.into_iter().for_each(|asker| self.answer_asker(asker.reply_to, result));
    }

    fn answer_asker(&mut self, reply_to: ReplyTo, result: Result<SnapshotFile, Reason>) {
        self.outbox.completions.push((reply_to.io_loop, Completion::Snapshot { reply_to, result }));
    }
}
