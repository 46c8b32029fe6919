//! The changes of a watched range that a client has yet to get. The service reports their revisions, and they stay in the
//! history.

use engine::service::Events;
use kv::{Cursor, Window};
use protocol::Index;

#[derive(Clone, Copy)]
pub struct Backlog {
    /// The changes before this point have been sent, or do not concern the range.
    pub sent: Cursor,
    /// The last revision that may have changed the range.
    pub changed: Index,
    /// The part of the unsent revisions that has the range's changes, if that is known.
    pub window: Option<Window>,
}

impl Backlog {
    #[inline]
    pub fn is_behind(&self) -> bool {
        self.sent.revision < self.changed
    }

    /// Takes a report of the service.
    #[inline]
    pub fn add(&mut self, events: &Events<'_>) {
        if !self.is_behind() {
            let unchanged = events.changed.map_or(events.revision, |(first, _)| first.previous());
            self.sent.revision = self.sent.revision.max(unchanged);
            self.window = events.window;
        } else if events.changed.is_some() {
            self.window = self.window.zip(events.window).map(|(old, new)| Window { last: new.last, ..old });
        }
        self.changed = self.changed.max(events.changed.unwrap_or_default().1);
    }
}
