//! Has a sole member write a safety copy of its state, at rest and when it stops (C-201).

use base::time::Time;
use kv::Store;
use protocol::Index;
use protocol::request::ViewId;
use raft::Raft;

use super::copy_schedule::CopySchedule;
use super::schedule::Replay;
use super::size::SnapshotSize;
use super::{Snapshots, is_sole};
use crate::replica::formation::Formation;
use crate::replica::{Effects, Settings, TakeSnapshot};

/// The state of the safety copy that a stop should leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastCopy {
    /// A file besides the log has every entry, or the node is no sole voter.
    Settled,
    /// The copy is due, or is being written.
    Pending,
    /// The rule for disk space allows no copy, or the state is too large for one.
    Denied,
    /// The copy, or the last snapshot, could not be written.
    Failed,
    /// The state has shed history for lack of memory, so no snapshot can be taken of it (C-99).
    ShortOfMemory,
}

#[derive(Debug, Default)]
pub(super) struct SafetyCopy {
    schedule: CopySchedule,
    /// The view of the copy that is being written.
    view: Option<ViewId>,
    /// The last index of the copy that this process has written, while that file exists.
    written: Index,
    /// The process is about to exit, and gets no more requests.
    is_finishing: bool,
    /// A copy of this index has failed during the stop, which does not wait for a second attempt.
    failed: Option<Index>,
}

impl SafetyCopy {
    #[inline]
    pub(super) fn note_applied(&mut self, entry: Replay) {
        self.schedule.note_applied(entry);
    }

    pub(super) fn is_being_written(&self) -> bool {
        self.view.is_some()
    }

    pub(super) fn next_deadline(&self) -> Time {
        self.schedule.next_deadline().unwrap_or(Time::NEVER)
    }
}

impl Snapshots {
    /// Whether to [take a copy](Snapshots::take_copy) now.
    pub fn is_copy_due(&mut self, now: Time, effects: &Effects, raft: &Raft, store: &Store) -> bool {
        let index = self.applied.id.index;
        let is_wanted = self.space.allows_copy && self.is_only_in_log(index, raft) && self.copy.failed != Some(index);
        if !is_wanted || !self.can_begin(effects, store) {
            self.copy.schedule.pause();
            return false;
        }
        if self.copy.is_finishing {
            return self.applied.id == raft.last();
        }
        self.copy.schedule.is_due(now, || bytes_of(store))
    }

    pub fn take_copy(
        &mut self,
        now: Time,
        effects: &mut Effects,
        raft: &Raft,
        store: &mut Store,
        formation: &Formation,
        settings: &Settings,
    ) {
        let Some(wanted) = self.capture(now, raft, store, formation, settings) else { return };
        self.copy.schedule.begun(now, bytes_of(store));
        self.copy.view = Some(wanted.view);
        effects.take_snapshot = Some(TakeSnapshot { is_copy: true, ..wanted });
    }

    pub fn copy_ended(&mut self, is_written: bool, store: &mut Store) {
        let Some(view) = self.copy.view.take() else { return };
        store.close_view(view);
        if is_written {
            self.copy.written = view.revision;
        } else if self.copy.is_finishing {
            self.copy.failed = Some(view.revision);
        }
    }

    pub fn copy_removed(&mut self) {
        self.copy.written = Index(0);
    }

    /// Makes a copy due as soon as the whole log is applied.
    pub fn finish(&mut self, raft: &Raft, store: &Store) -> LastCopy {
        self.copy.is_finishing = true;
        self.copy.schedule.pause();
        let last = raft.last().index;
        if !self.is_only_in_log(last, raft) {
            LastCopy::Settled
        } else if self.copy.failed == Some(last) || self.failures > 0 {
            LastCopy::Failed
        } else if store.has_shed_history() {
            LastCopy::ShortOfMemory
        } else if self.space.allows_copy {
            LastCopy::Pending
        } else {
            LastCopy::Denied
        }
    }

    pub fn is_finishing(&self) -> bool {
        self.copy.is_finishing
    }

    fn is_only_in_log(&self, index: Index, raft: &Raft) -> bool {
        let is_in_snapshot = self.newest.is_some_and(|newest| newest.position.id.index >= index);
        is_sole(raft) && index > self.copy.written && !is_in_snapshot
    }
}

fn bytes_of(store: &Store) -> u64 {
    SnapshotSize::of(store, &store.memory()).total()
}
