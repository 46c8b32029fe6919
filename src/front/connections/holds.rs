//! Asks the store to keep the compacted changes that this thread's watches and replies still need (C-97).
//!
//! The thread cannot know what a change will be needed for before it has received the change. So while it has clients,
//! it holds every compaction until it has seen it, and then releases what none of them needs.

use base::time::{Span, Time};
use protocol::Index;

use super::Connections;

/// The shortest time between two looks at all watches and calls.
const INTERVAL: Span = Span::millis(100);

#[derive(Debug, Default)]
pub(super) struct Hold {
    /// The compaction revision that the store was asked to keep readable.
    revision: Option<Index>,
    not_before: Time,
}

impl Hold {
    /// The time at which to look for the next compaction, if the last look has found one. A compaction wakes no io
    /// thread, and a nearly full follower applies nothing while an idle thread holds its memory.
    pub(super) fn next_look(&self, now: Time) -> Time {
        if now < self.not_before { self.not_before } else { Time::NEVER }
    }
}

impl Connections {
    /// Holds all of the history for a first client, whose requests come before the next
    /// [`Connections::release_history`].
    pub(super) fn hold_history(&mut self) {
        if self.hold.revision.is_none() {
            self.set_hold(Some(kv::Hold::at(Index(0))));
        }
    }

    /// Releases the compacted changes that no client needs. Costs one comparison unless there are any.
    pub(super) fn release_history(&mut self) {
        let Some(held) = self.hold.revision else { return };
        if self.clients.is_empty() {
            return self.set_hold(None);
        }
        let (compacted, now) = (self.service.published().compacted(), self.service.now());
        if held == compacted || now < self.hold.not_before {
            return;
        }
        self.hold.not_before = now + INTERVAL;
        let revision = self.needed_after(Index(0), compacted);
        let held = self.reader.pin().history().map(|history| history.held_from(Index(0)).compacted());
        // A client that is behind this revision has been overtaken, and ends when it reads again.
        let floor = Index(held.unwrap_or_default().0.saturating_sub(1));
        let keeping_up = if revision < floor { self.needed_after(floor, compacted) } else { revision };
        self.set_hold(Some(kv::Hold { revision, keeping_up }));
    }

    /// The revision after which the clients that are not behind `floor` need changes. It is at most `compacted`.
    fn needed_after(&mut self, floor: Index, compacted: Index) -> Index {
        let of_calls = self.clients.iter_mut().filter_map(|client| client.state.history_needed_after(floor));
        of_calls.chain(self.service.history_needed_after(floor)).fold(compacted, Index::min)
    }

    fn set_hold(&mut self, hold: Option<kv::Hold>) {
        self.hold.revision = hold.map(|hold| hold.revision);
        self.reader.hold_history(hold);
    }
}
