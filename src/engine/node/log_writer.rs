//! The log writer. Queued appends form a group that costs one sync, and messages that depend on the sync are sent after it (C-10). Log files
//! covered by durable snapshots are then released (C-5). On a full disk the writer waits (C-41a); on any other error
//! the process exits (C-6).

use base::time::{Span, Time};
use protocol::{Entry, Index, Position, Term};
use raft::Append;
use storage::wal::{Preparer, Synced, Wal, WalError, WriteStats};

use crate::limits;

/// The marks of a busy log are as far apart as this many syncs take, so that they cost a slow disk little.
const SYNCS_PER_MARK_MIN: u64 = 100;

/// Makes Raft's appends durable, in groups. All methods are called on one thread.
#[derive(Debug)]
pub struct LogWriter {
    wal: Wal,
    /// Bytes of entries in the group.
    bytes: usize,
    /// The size at which no more appends join the group.
    bytes_max: usize,
    /// The position up to which the log may be compacted once the group is durable.
    compact: Option<Position>,
    /// The group restarts the log at a new base, so nothing is compacted until the group is durable.
    restarts: bool,
    /// The group must reach the disk even if it stores nothing.
    has_probe: bool,
    /// The group's last change of [`Append::refusal`].
    refusal: Option<bool>,
    /// The time of the first commit that the end mark may not cover.
    unmarked_since: Option<Time>,
    /// When the commit index in the end mark may next be updated.
    next_update: Time,
}

impl LogWriter {
    pub fn new(wal: Wal) -> LogWriter {
        let bytes_max = base::limits::WAL_GROUP_BYTES_MAX;
        LogWriter {
            wal,
            bytes: 0,
            bytes_max,
            compact: None,
            restarts: false,
            has_probe: false,
            refusal: None,
            unmarked_since: None,
            next_update: Time(0),
        }
    }

    /// Sets the size at which a group is full, within the fixed limit. An empty group is never full.
    pub fn limit_group(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max.clamp(1, base::limits::WAL_GROUP_BYTES_MAX);
    }

    /// Adds an append to the group without writing it. An error means that an invariant of the log was violated.
    pub fn join(&mut self, append: &Append) -> Result<(), WalError> {
        let Append { hard_state, identity, base, level, entries, compact, refusal, .. } = append;
        self.wal.push(*hard_state, identity.as_ref(), &[])?;
        if let Some(base) = base {
            self.wal.push_level(*level);
            self.wal.push_base(*base)?;
        }
        self.wal.push(None, None, entries)?;
        self.bytes += entries.iter().map(Entry::encoded_len).sum::<usize>();
        self.restarts |= base.is_some();
        self.has_probe |= append.is_probe();
        self.compact = compact.or(self.compact);
        self.refusal = refusal.or(self.refusal);
        Ok(())
    }

    /// Whether the group has reached the size limit for one sync.
    pub fn is_full(&self) -> bool {
        self.bytes >= self.bytes_max
    }

    /// Makes the group durable. If the disk is full, the group is kept and can still grow; call this again later.
    pub fn commit(&mut self) -> Result<Synced, WalError> {
        let synced = self.wal.commit()?;
        if self.has_probe && synced.syncs == 0 {
            self.wal.probe()?;
        }
        if let Some(is_refusing) = self.refusal.take() {
            self.wal.store_refusal(is_refusing)?;
        }
        (self.bytes, self.restarts, self.has_probe) = (0, false, false);
        Ok(synced)
    }

    /// Compacts the log and releases the segments that a durable snapshot covers, without any I/O. Call this after a commit.
    pub fn shorten(&mut self) -> Result<(), WalError> {
        if self.restarts {
            return Ok(());
        }
        if let Some(base) = self.compact.take() {
            self.wal.compact(base)?;
        }
        self.wal.release_covered();
        Ok(())
    }

    /// Deletes every log file that is no longer needed. Call this while a commit waits for disk space.
    ///
    /// The `queued` appends cannot join a full group, so their compactions are taken out and done now. The group may
    /// never fit without them. A compaction covers only durable entries, unless it follows a new base.
    pub fn free_space<'a>(&mut self, queued: impl IntoIterator<Item = &'a mut Append>) -> Result<(), WalError> {
        if self.is_full() {
            for append in queued.into_iter().take_while(|append| append.base.is_none()) {
                self.compact = append.compact.take().or(self.compact);
            }
        }
        self.shorten()?;
        self.wal.free_space()
    }

    /// When [`LogWriter::confirm`] is due, if nothing is committed meanwhile.
    pub fn confirm_due(&self, last_commit: Time) -> Option<Time> {
        let after = |ms| last_commit + Span::millis(ms);
        if self.wal.wants_idle() {
            return Some(after(limits::WAL_QUIET_MS));
        }
        self.wal.wants_mark().then(|| after(limits::WAL_REST_MS))
    }

    /// Proves to recovery that the last batch was written completely: first by an empty batch (C-3), and at the next
    /// call by the end mark (C-200).
    pub fn confirm(&mut self) -> Result<(), WalError> {
        if !self.wal.idle()? {
            self.mark_end()?;
        }
        Ok(())
    }

    /// Notes a commit that has taken `sync`. Returns whether [`LogWriter::mark_end`] is due although the log has not
    /// rested. Otherwise a copy of a busy node would hardly ever know what it lacks (C-280).
    pub fn note_commit(&mut self, now: Time, sync: Span) -> bool {
        let unmarked = now.since(*self.unmarked_since.get_or_insert(now));
        unmarked >= Span::millis(limits::WAL_REST_MS).max(sync.times(SYNCS_PER_MARK_MIN))
    }

    /// Writes the end mark, unless it is up to date.
    pub fn mark_end(&mut self) -> Result<(), WalError> {
        self.unmarked_since = None;
        if self.wal.wants_mark() {
            self.wal.mark_end()?;
        }
        Ok(())
    }

    /// Takes the durable commit index for the next end mark, and from time to time puts it into the last one (C-284).
    pub fn note_committed(&mut self, now: Time, index: Index) {
        self.wal.note_committed(index);
        if now >= self.next_update {
            self.next_update = now + Span::millis(limits::WAL_COMMIT_MARK_MS);
            self.wal.update_mark();
        }
    }

    /// When [`LogWriter::note_committed`] is next due. Entries are committed after their sync, without an append.
    pub fn update_due(&self) -> Option<Time> {
        self.wal.wants_update().then_some(self.next_update)
    }

    /// See [`Wal::begin_run`].
    pub fn begin_run(&mut self) -> Result<(), WalError> {
        self.wal.begin_run()
    }

    /// See [`Wal::close`].
    pub fn close(self, led: Option<Term>) -> Result<(), WalError> {
        self.wal.close(led)
    }

    /// The handle with which another thread prepares the next segments.
    pub fn preparer(&self) -> Preparer {
        self.wal.preparer()
    }

    /// See [`Wal::write_stats`].
    pub fn write_stats(&self) -> WriteStats {
        self.wal.write_stats()
    }

    /// The underlying log, for inspection.
    pub fn wal(&self) -> &Wal {
        &self.wal
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use base::disk::{Disk, VirtualDisk};
    use protocol::format::{ClusterIdentity, Member};
    use protocol::{ClusterId, EntryKind, Incarnation, NodeId};
    use raft::AppendSequence;
    use storage::wal::Options;

    use super::*;

    const CLUSTER: ClusterId = ClusterId(77);

    /// Opens the empty log of a sole member, with segments of 20 KiB.
    fn open(disk: &VirtualDisk) -> Wal {
        let member = Member {
            id: NodeId(0),
            incarnation: Incarnation(1),
            client_address: "node0:7400".to_owned(),
            peer_address: "node0:7401".to_owned(),
        };
        let options = Options { segment_bytes: 5 * 4096, ..Options::new(member.id, 1) };
        let (mut wal, _) = Wal::open(&Disk::virtual_(disk.clone()), Path::new("/node"), options).unwrap();
        wal.push(None, Some(&ClusterIdentity { cluster: CLUSTER, members: vec![member] }), &[]).unwrap();
        wal.commit().unwrap();
        wal
    }

    /// Counterexample: the compaction that would free the space waits for a group that is full, and that waits for space.
    #[test]
    fn a_compaction_passes_a_full_group_that_waits_for_space_c41a() {
        let disk = VirtualDisk::new();
        let mut wal = open(&disk);
        let entry_after = |last: &Position, bytes| Entry::after(last, Term(1), EntryKind::Command, vec![7; bytes]);
        let mut last = Position::origin(CLUSTER);
        for _ in 0..8 {
            let entry = entry_after(&last, 9_000);
            last = entry.header.position();
            wal.push(None, None, &[entry]).unwrap();
            wal.commit().unwrap();
        }

        let mut writer = LogWriter::new(wal);
        writer.limit_group(10_000);
        disk.set_free_space(Some(0));
        writer.join(&Append { entries: vec![entry_after(&last, 18_000)], ..Append::empty(AppendSequence(1)) }).unwrap();
        assert!(writer.commit().is_err_and(|error| error.is_no_space()));

        let mut queued = [Append { compact: Some(last), ..Append::empty(AppendSequence(2)) }];
        writer.free_space(&mut queued).unwrap();
        writer.commit().unwrap();
        assert_eq!((writer.wal().reader().last(), queued[0].compact), (Index(9), None));
    }
}
