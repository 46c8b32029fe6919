//! The log's writer: what is queued joins a group, a group costs one sync, and what waits for a sync leaves after it (C-10). Then the
//! files go that durable snapshots cover (C-5). A full disk is waited for (C-41); after any other error the process ends (C-6).

use protocol::{Entry, Position};

use crate::limits;
use crate::raft::Append;
use crate::time::{Span, Time};
use crate::wal::{Preparer, Synced, Wal, WalError, WriteStats};

/// Writes what Raft wants to be durable. All of it is called on one thread.
#[derive(Debug)]
pub struct LogWriter {
    wal: Wal,
    /// Bytes of entries in the group.
    bytes: usize,
    /// Where the log may be cut off once the group is durable.
    compact: Option<Position>,
    /// The group restarts the log: nothing is cut off before that is durable.
    restarts: bool,
}

impl LogWriter {
    /// A writer without a group.
    pub fn new(wal: Wal) -> LogWriter {
        LogWriter { wal, bytes: 0, compact: None, restarts: false }
    }

    /// The append joins the group; nothing is written yet. An error means a broken rule.
    pub fn join(&mut self, append: &Append) -> Result<(), WalError> {
        let Append { hard_state, format, base, entries, compact, .. } = append;
        self.wal.push(*hard_state, format.as_ref(), &[])?;
        if let Some(base) = base {
            self.wal.push_base(*base)?;
        }
        self.wal.push(None, None, entries)?;
        self.bytes += entries.iter().map(Entry::encoded_len).sum::<usize>();
        self.restarts |= base.is_some();
        self.compact = compact.or(self.compact);
        Ok(())
    }

    /// The group is as large as one sync should carry.
    pub fn is_full(&self) -> bool {
        self.bytes >= limits::WAL_GROUP_BYTES_MAX
    }

    /// Makes the group durable. Without space it stays, and others may join it: commit again later.
    pub fn commit(&mut self) -> Result<Synced, WalError> {
        let synced = self.wal.commit()?;
        (self.bytes, self.restarts) = (0, false);
        Ok(synced)
    }

    /// What a durable snapshot covers leaves: at most one file, so that the next group does not wait long. To be called after a
    /// commit, and while the next one waits for space.
    pub fn shorten(&mut self) -> Result<(), WalError> {
        if self.restarts {
            return Ok(());
        }
        if let Some(base) = self.compact.take() {
            self.wal.compact(base)?;
        }
        self.wal.remove_oldest().map(drop)
    }

    /// When [`LogWriter::confirm`] is due, if nothing is committed meanwhile.
    pub fn quiet_end(&self, last_commit: Time) -> Option<Time> {
        self.wal.wants_idle().then(|| last_commit + Span::millis(limits::WAL_QUIET_MS))
    }

    /// After a quiet while, an empty Batch shows that the last one was whole (C-3).
    pub fn confirm(&mut self) -> Result<(), WalError> {
        self.wal.idle().map(drop)
    }

    /// Makes the next segments on another thread.
    pub fn preparer(&self) -> Preparer {
        self.wal.preparer()
    }

    /// See [`Wal::write_stats`].
    pub fn write_stats(&self) -> WriteStats {
        self.wal.write_stats()
    }

    /// The log itself, to be looked at.
    pub fn wal(&self) -> &Wal {
        &self.wal
    }
}
