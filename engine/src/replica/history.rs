//! The newest changes of keys, kept for those who watch: a client that lost its node goes on at another one where it was (C-45, C-46).
//! A node records them from its first watch on, and tells the others to do so. All nodes record once the cluster has a lease or a key
//! with a deadline: a waiter for a lock watches from a revision that it has read before.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use protocol::message::{Message, WATCHED_LEVEL};
use protocol::{Index, NodeId};

use super::effects::{Completion, Effects};
use super::Replica;
use crate::kv::Changes;
use crate::limits;

/// Changes behind a revision, in blocks, the oldest first. Each io loop that watches has one of its own, which shares the blocks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    blocks: VecDeque<Arc<Changes>>,
    bytes: usize,
    bytes_max: usize,
    /// Nothing is known of what happened up to here.
    after: Index,
    up_to: Index,
}

impl History {
    /// Knows nothing of what happened up to this revision.
    pub fn after(revision: Index) -> History {
        History { after: revision, up_to: revision, bytes_max: limits::WATCH_HISTORY_BYTES, ..History::default() }
    }

    /// Adds what follows; the oldest go when there are too many.
    pub fn push(&mut self, changes: Arc<Changes>) {
        self.up_to = self.up_to.max(changes.up_to());
        if changes.is_empty() {
            return;
        }
        self.bytes += changes.bytes();
        self.blocks.push_back(changes);
        while self.bytes > self.bytes_max && self.blocks.len() > 1 {
            let oldest = self.blocks.pop_front().expect("there are some");
            self.bytes -= oldest.bytes();
            self.after = oldest.up_to();
        }
    }

    /// All changes up to here are in it, or were.
    pub fn up_to(&self) -> Index {
        self.up_to
    }

    /// Whether it has all changes after this revision.
    pub fn goes_back_to(&self, revision: Index) -> bool {
        revision >= sabotage!(ResetLeftOut, self.after, Index(0))
    }

    /// The blocks in which there may be changes after this revision.
    pub fn blocks_after(&self, revision: Index) -> impl Iterator<Item = &Arc<Changes>> {
        let first = self.blocks.partition_point(|changes| changes.up_to() <= revision);
        self.blocks.range(first..)
    }
}

/// Who is told.
#[derive(Debug, Default)]
pub(super) struct Watching {
    history: Option<History>,
    /// Io loops with watches.
    loops: Vec<u16>,
    /// Connected nodes that were told to record changes.
    pub(super) told: BTreeSet<NodeId>,
}

impl Replica {
    /// An io loop has its first watch, or none any more.
    pub(super) fn watch_asked(&mut self, io_loop: u16, is_on: bool) {
        self.watching.loops.retain(|other| *other != io_loop);
        if is_on {
            self.record();
            self.watching.loops.push(io_loop);
            let history = self.watching.history.clone().expect("it is recorded");
            self.outbox.completions.push((io_loop, Completion::History(Box::new(history))));
        }
    }

    /// While clients watch here, each other node is told so once per connection.
    pub(super) fn announce_watches(&mut self, effects: &mut Effects) {
        if self.watching.loops.is_empty() {
            return;
        }
        let formation = &self.formation;
        for node in formation.connected_ids() {
            if formation.has_member(node)
                && formation.knows_level(node, WATCHED_LEVEL)
                && self.watching.told.insert(node)
            {
                effects.messages.push(formation.envelope(node, Message::Watched));
            }
        }
    }

    /// Records changes from now on.
    pub(super) fn record(&mut self) {
        if self.watching.history.is_none() {
            self.watching.history = Some(History {
                bytes_max: self.settings.budgets.watch_history,
                ..History::after(self.store.applied())
            });
            self.store.record();
        }
    }

    /// Entries were applied and published.
    pub(super) fn note_changes(&mut self, effects: &mut Effects) {
        let Some(history) = &mut self.watching.history else {
            if self.store.next_end().is_some() {
                self.record();
            }
            return;
        };
        let changes = Arc::new(self.store.take_changes());
        history.push(Arc::clone(&changes));
        for io_loop in &self.watching.loops {
            effects.completions.push((*io_loop, Completion::Changes(Arc::clone(&changes))));
        }
    }

    /// Another state has taken the place of this one: what led to it is not known.
    pub(super) fn forget_changes(&mut self) {
        let Some(history) = &mut self.watching.history else { return };
        *history = History { bytes_max: history.bytes_max, ..History::after(self.store.applied()) };
        drop(self.store.take_changes());
        for io_loop in &self.watching.loops {
            let history = Box::new(history.clone());
            self.outbox.completions.push((*io_loop, Completion::History(history)));
        }
    }
}
