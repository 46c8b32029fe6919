//! The sessions as a snapshot sees them (C-22).

use std::sync::Arc;

use protocol::SessionId;

use super::{Number, Session, Sessions, number_of};
use crate::table::Table;

/// All sessions at one revision. They share their memory with the store, and later entries copy what they change.
#[derive(Clone, Debug, Default)]
pub struct CapturedSessions {
    open: Table<Session>,
    singles: Table<Session>,
    /// The record for the floor of the single writes, if those are enabled.
    floor: Option<Session>,
    /// See [`Sessions::is_captured`]. It is dropped after the tables.
    _capture: Arc<()>,
}

impl Sessions {
    /// Captures all sessions in constant time. Later entries do not affect the result.
    pub fn capture(&self) -> CapturedSessions {
        CapturedSessions {
            open: self.open.clone(),
            singles: self.singles.kept().clone(),
            floor: self.singles.floor_record(),
            _capture: Arc::clone(&self.captures),
        }
    }

    /// Whether a capture still shares memory with the table.
    pub(crate) fn is_captured(&self) -> bool {
        Arc::strong_count(&self.captures) > 1
    }

    /// See [`crate::Store::copy_bytes_max`].
    pub(crate) fn copy_bytes_max(&self, sessions: usize) -> usize {
        if !self.is_captured() {
            return 0;
        }
        let singles = sessions.saturating_add(crate::limits::SINGLES_EXPIRED_PER_ENTRY);
        self.open.copy_bytes_max(sessions) + self.singles.kept().copy_bytes_max(singles)
    }
}

impl CapturedSessions {
    /// The records of a snapshot, ordered by [`Session::number`].
    pub fn iter(&self) -> impl Iterator<Item = &Session> {
        self.after(number_of(SessionId(0)))
    }

    /// The records that follow the one with the number `last`.
    pub fn after(&self, last: Number) -> impl Iterator<Item = &Session> {
        let floor = self.floor.as_ref().filter(|floor| floor.number() > last);
        let middle = floor.map_or(last, Session::number);
        let below_floor = self.singles.after(last).take_while(move |single| single.number() < middle);
        self.open.after(last).chain(below_floor).chain(floor).chain(self.singles.after(middle))
    }
}

impl PartialEq for CapturedSessions {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}
