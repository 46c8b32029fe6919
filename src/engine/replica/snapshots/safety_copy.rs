//! Has a sole member write a safety copy of its state, at rest and when it stops (C-201).

use base::time::Time;
use kv::Store;
use protocol::request::ViewId;
use protocol::Index;
use raft::Raft;

use super::copy_schedule::CopySchedule;
use super::schedule::Replay;
use super::size::SnapshotSize;
use super::{is_sole, Snapshots};
use crate::replica::formation::Formation;
use crate::replica::{Effects, Settings, TakeSnapshot};

#[derive(Debug, Default)]
pub(super) struct SafetyCopy {
    schedule: CopySchedule,
    /// The view of the copy that is being written.
    view: Option<ViewId>,
    /// The last index that needs no further copy.
    settled: Index,
    /// The process is about to exit, and gets no more requests.
    is_finishing: bool,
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
        if !self.lacks_copy(self.applied.id.index, raft) || !self.can_begin(effects, store) {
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
        // A stop does not wait for a second attempt.
        if is_written || self.copy.is_finishing {
            self.copy.settled = view.revision;
        }
    }

    /// Makes a copy due as soon as the whole log is applied. Returns true if the stop has no copy to wait for.
    pub fn finish(&mut self, raft: &Raft, store: &Store) -> bool {
        self.copy.is_finishing = true;
        self.copy.schedule.pause();
        !self.lacks_copy(raft.last().index, raft) || self.failures > 0 || store.has_shed_history()
    }

    /// Whether a copy would be due at a stop, but the rule for disk space allows none.
    pub fn is_copy_denied(&self, raft: &Raft) -> bool {
        !self.space.allows_copy && self.is_only_in_log(raft.last().index, raft)
    }

    pub fn is_finishing(&self) -> bool {
        self.copy.is_finishing
    }

    /// Whether only this node's log has the entry at `index`, and a copy may change that.
    fn lacks_copy(&self, index: Index, raft: &Raft) -> bool {
        self.space.allows_copy && self.is_only_in_log(index, raft)
    }

    fn is_only_in_log(&self, index: Index, raft: &Raft) -> bool {
        let is_in_snapshot = self.newest.is_some_and(|newest| newest.position.id.index >= index);
        is_sole(raft) && index > self.copy.settled && !is_in_snapshot
    }
}

fn bytes_of(store: &Store) -> u64 {
    SnapshotSize::of(store, &store.memory()).total()
}
