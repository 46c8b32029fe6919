//! Snapshots that clients are fetching. Newer ones may take their place on the disk meanwhile: they stay readable for a
//! moment after the last bytes were sent, so that a client whose connection broke can go on where it was, even before this side
//! has noticed the end of the old connection. Until then they take room on the disk.

use std::sync::Arc;

use protocol::Index;

use crate::limits;
use crate::snapshot::Serving;
use crate::time::{Span, Time};

/// The files, at most as many as clients may fetch at a time.
#[derive(Debug, Default)]
pub(super) struct Backups {
    /// The one that was read last comes last; with the time at which each is closed.
    files: Vec<(Time, Arc<Serving>)>,
}

impl Backups {
    /// The one that ends at `index`.
    pub(super) fn find(&self, index: Index) -> Option<Arc<Serving>> {
        self.files.iter().map(|(_, file)| file).find(|file| file.summary().position.id.index == index).cloned()
    }

    /// Bytes of `file` were sent. Also after the last ones, which may be lost on their way.
    pub(super) fn note(&mut self, now: Time, file: &Arc<Serving>) {
        self.files.retain(|(_, other)| other.summary() != file.summary());
        self.files.push((now + Span::millis(limits::BACKUP_RESUME_MS), file.clone()));
        if self.files.len() > limits::BACKUPS_SERVED_MAX {
            self.files.remove(0);
        }
    }

    /// Closes those that nobody reads. Returns when the next one is due.
    pub(super) fn expire(&mut self, now: Time) -> Time {
        self.files.retain(|(until, _)| *until > now);
        self.files.first().map_or(Time::NEVER, |(until, _)| *until)
    }
}
