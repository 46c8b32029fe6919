//! A buffer of recent key changes, from which watches are served (C-45, C-46). With history on, it is only a cache of
//! the history (C-88).
//!
//! A node starts recording when it gets its first watch. Watches of revisions need only the keys, and resume from the
//! history. With its first watch of events, a node records values too, and asks the other nodes to do so. All nodes
//! also record once the cluster has a lease or an expiring key. Locks need this: a client that waits for a lock starts
//! its watch at a revision that is already in the past.
//!
//! Invariant: changes are recorded while an io loop has watches.

use std::collections::BTreeSet;
use std::sync::Arc;

use base::limits::memory::Budgets;
use kv::Store;
use protocol::NodeId;
use protocol::message::Message;

use super::formation::Formation;
use super::{Completion, Effects, RecentChanges};

/// The recent changes and their subscribers.
#[derive(Debug, Default)]
pub struct Watches {
    recent: Option<RecentChanges>,
    /// Io loops with watches.
    loops: Vec<u16>,
    /// This node has had a watch of events.
    has_had_events: bool,
    /// Connected nodes that were asked to record changes.
    notified: BTreeSet<NodeId>,
}

impl Watches {
    /// Records that an io loop has gained its first watch or lost its last one.
    pub fn set_watching(
        &mut self,
        io_loop: u16,
        is_on: bool,
        store: &mut Store,
        budgets: &Budgets,
        effects: &mut Effects,
    ) {
        self.loops.retain(|other| *other != io_loop);
        if is_on {
            self.record(store, budgets);
            self.loops.push(io_loop);
            let recent = self.recent.clone().expect("it is recorded");
            effects.completions.push((io_loop, Completion::RecentChanges(Box::new(recent))));
        }
    }

    pub fn expect_event_watches(&mut self, store: &mut Store) {
        self.has_had_events = true;
        store.record_values();
    }

    /// While this node has watches, asks each other node, once per connection, to record changes.
    pub fn announce(&mut self, effects: &mut Effects, formation: &Formation) {
        if self.loops.is_empty() || !self.has_had_events {
            return;
        }

        for node in formation.connected_ids() {
            if formation.has_member(node) && self.notified.insert(node) {
                effects.messages.push(formation.envelope(node, Message::Watched).into());
            }
        }
    }

    /// Records changes from now on.
    pub fn record(&mut self, store: &mut Store, budgets: &Budgets) {
        if self.recent.is_none() {
            // The first changes of a partly applied entry were not recorded.
            let after = if store.is_unfinished() { store.applied().next() } else { store.applied() };
            self.recent = Some(RecentChanges {
                bytes_max: budgets.recent_changes,
                after,
                ..RecentChanges::after(store.applied())
            });
            store.limit_recording(budgets.recorded_revision());
            store.record();
        }
    }

    /// Applies the bounds of a new split of the memory.
    pub fn limit(&mut self, store: &mut Store, budgets: &Budgets) {
        if let Some(recent) = &mut self.recent {
            recent.bytes_max = budgets.recent_changes;
            store.limit_recording(budgets.recorded_revision());
        }
    }

    /// Adds the changes of newly published entries to the buffer, and sends them to the io loops with watches.
    pub fn note_changes(&mut self, effects: &mut Effects, store: &mut Store, budgets: &Budgets) {
        let Some(recent) = &mut self.recent else {
            if store.next_expiry().is_some() {
                self.record(store, budgets);
            }
            return;
        };
        let changes = Arc::new(store.take_changes());
        recent.push(Arc::clone(&changes));
        for io_loop in &self.loops {
            effects.completions.push((*io_loop, Completion::Changes(Arc::clone(&changes))));
        }
    }

    /// Resets the buffer after a snapshot has replaced the state, because the changes that led to the new state are
    /// unknown.
    pub fn forget_changes(&mut self, store: &Store, effects: &mut Effects) {
        let Some(recent) = &mut self.recent else { return };
        *recent = RecentChanges { bytes_max: recent.bytes_max, ..RecentChanges::after(store.applied()) };
        for io_loop in &self.loops {
            let recent = Box::new(recent.clone());
            effects.completions.push((*io_loop, Completion::RecentChanges(recent)));
        }
    }

    pub fn disconnected(&mut self, node: NodeId) {
        self.notified.remove(&node);
    }

    pub fn assert_invariants(&self) {
        assert!(self.loops.is_empty() || self.recent.is_some(), "watched changes are recorded");
    }
}
