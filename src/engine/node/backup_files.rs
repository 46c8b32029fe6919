//! Keeps a snapshot file open while clients fetch it, even if a newer snapshot replaces it on disk. The file stays open for a short
//! time after its last chunk was sent. A client whose connection breaks can therefore resume, even before this node has noticed the
//! break. The file uses disk space until it is closed.

use std::sync::Arc;

use base::time::{Span, Time};
use protocol::Index;
use storage::snapshot::SnapshotSender;

use crate::limits;

/// The open backup files, at most [`limits::BACKUPS_SERVED_MAX`].
#[derive(Debug, Default)]
pub(super) struct Backups {
    /// The files with their closing times, the most recently read last.
    files: Vec<(Time, Arc<SnapshotSender>)>,
}

impl Backups {
    /// The open snapshot that ends at `index`.
    pub(super) fn find(&self, index: Index) -> Option<Arc<SnapshotSender>> {
        self.files.iter().map(|(_, file)| file).find(|file| file.summary().position.id.index == index).cloned()
    }

    /// Keeps `file` open after a chunk was sent. Call this for the last chunk too, because it may be lost in transit.
    pub(super) fn note(&mut self, now: Time, file: &Arc<SnapshotSender>) {
        self.files.retain(|(_, other)| other.summary() != file.summary());
        self.files.push((now + Span::millis(limits::BACKUP_RESUME_MS), file.clone()));
        if self.files.len() > limits::BACKUPS_SERVED_MAX {
            self.files.remove(0);
        }
    }

    /// Closes the snapshots that end before `index`.
    pub(super) fn close_before(&mut self, index: Index) {
        self.files.retain(|(_, file)| file.summary().position.id.index >= index);
    }

    /// Closes the idle files. Returns the next closing time.
    pub(super) fn expire(&mut self, now: Time) -> Time {
        self.files.retain(|(until, _)| *until > now);
        self.files.first().map_or(Time::NEVER, |(until, _)| *until)
    }
}
