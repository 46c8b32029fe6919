//! The persistent log: append-only, memory-mapped segments (C-1...C-5) and the two meta files (C-7). This module starts no threads: `server`
//! gives the [`Wal`] to the WAL thread, and a [`Preparer`] and a [`LogReader`] to the bulk worker.
//!
//! ```text
//! data directory
//!   LOCK                      held while a server runs
//!   meta-a, meta-b            term, vote, cluster and node identity; written one after the other
//!   log-0000000000000001 ...  segments
//!   log-end.mark              how far the segments reach, and how far they are committed
//!   log-original.mark         in a short copy: how far the original's segments reached
//!   log-spare-*.tmp           former segments, whose files will be reused
//! ```

use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::disk::{self, DirLock, Disk, PAGE_BYTES};
use base::random::SplitMix64;
use protocol::configuration::{Configuration, MEMBERS_LEVEL};
use protocol::format::{ClusterIdentity, HardState};
use protocol::message::READ_LEASE_LEVEL;
use protocol::{ClusterId, Entry, EntryId, EntryKind, Incarnation, Index, NodeId, Position, Term};

use crate::limits;

mod end_mark;
mod error;
mod index;
mod live_copy;
mod meta;
mod offline;
mod prepare;
mod reader;
mod record;
mod recovery;
mod recycle;
mod salvage;
mod segment;
#[cfg(test)]
mod tests;
mod tip;
mod writer;

pub use end_mark::Commit;
pub use error::WalError;
pub use live_copy::KEPT_MARK;
pub use meta::VERSION as META_VERSION;
pub use offline::{CopyMark, Damage, OfflineDirectory, OfflineLog};
pub use prepare::Preparer;
pub use reader::{LogReader, ReadResult};
pub use record::{RECORDS_AT, VERSION as LOG_VERSION};
pub use recovery::Segments;
pub use salvage::Missing;

use end_mark::{EndEvidence, EndMark, Occasion};
use meta::MetaFiles;
use reader::View;
use record::{FilePosition, Owner};
use salvage::Salvage;
use writer::{Group, Start, Writer};

/// Whether the file is meant to become a segment, and is no part of the log yet.
pub fn is_spare(name: &str) -> bool {
    name.starts_with(recycle::SPARE_PREFIX) || name == segment::UNFINISHED_NAME
}

#[derive(Clone, Debug)]
pub struct Options {
    /// Size of a segment, in bytes; a multiple of 4096. An entry that does not fit gets a segment of its own size.
    pub segment_bytes: u64,
    /// How segments are written.
    pub writes: Writes,
    /// Maximum bytes of entries in [`Recovered::tail`]. The newest entry is always included.
    pub tail_bytes: usize,
    /// The node that must own the data directory.
    pub node: NodeId,
    /// A directory that belongs to no cluster yet is taken over if it has another id. It then gets a new incarnation (C-130).
    pub may_renumber: bool,
    /// A seed from the system's entropy source, drawn anew each time the node starts. Segment salts and the incarnation are derived from it.
    pub random: u64,
    /// The position of the newest durable snapshot, with which recovery reconciles the log (C-5). A restored node's log begins here.
    pub snapshot: Option<Position>,
    /// The last entry in the node's safety copy. A log that ends before it has lost data (C-201).
    pub copied: Option<EntryId>,
}

/// How appends reach the disk (D-1). Both methods produce identical files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writes {
    /// Direct I/O where the file system is suitable, and the page cache elsewhere.
    Direct,
    /// Always through the page cache.
    Cached,
}

/// The contents of the meta files (C-7).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Meta {
    /// The node that owns this data directory.
    pub node: NodeId,
    /// The incarnation of this data directory, chosen at random when the directory is initialised.
    pub incarnation: Incarnation,
    /// Term, vote and read lease span.
    pub hard_state: HardState,
    /// The cluster identity, once the cluster is formed.
    pub identity: Option<ClusterIdentity>,
    /// The minimum feature level that a raftkv binary needs to use this directory. A configuration entry or a snapshot
    /// raises it to its own level (C-36). The node's first promise not to vote during a read lease also raises it.
    pub level: u32,
}

/// The state that [`Wal::open`] recovered.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// Identity and hard state.
    pub meta: Meta,
    /// The position before the first entry.
    pub base: Position,
    /// The first index of each term, in ascending order.
    pub runs: Vec<(Term, Index)>,
    /// The position of the last entry, or the base if the log is empty.
    pub last: Position,
    /// The newest entries, consecutive, ending at `last`; bounded by [`Options::tail_bytes`].
    pub tail: Vec<Entry>,
    /// The configurations in the log, in log order.
    pub configurations: Vec<(Index, Configuration)>,
    /// The last entry that is marked as adding a second voter, or 0 (C-38).
    pub growth: Index,
    /// No later entry changes users (C-59).
    pub last_user_change: Index,
    /// The last entry that has logged a leader's wall clock (C-150).
    pub time_entry: Option<protocol::EntryHeader>,
    /// A torn write was discarded from the end of the log (C-3).
    pub is_torn: bool,
    /// In a short copy: the last entry that the original had reached (C-280).
    pub mark: Option<EntryId>,
    pub commit: Commit,
}

/// The result of one [`Wal::commit`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Synced {
    /// The last entry that was written; `None` if the group had no entries.
    pub last: Option<EntryId>,
    /// Bytes appended to the log, headers included.
    pub bytes: u64,
    /// The number of syncs, of both the log and the meta files.
    pub syncs: u32,
}

/// Write amplification statistics: bytes appended, and bytes that reached the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteStats {
    /// Bytes appended to the log, headers included.
    pub appended_bytes: u64,
    /// Syncs of the log.
    pub syncs: u64,
    /// All bytes that the calling thread has caused the kernel to write to disk, or `None` if the kernel does not report this. Subtract two
    /// readings to get the log's share.
    pub disk_bytes: Option<u64>,
}

/// A locked data directory whose meta files have been read, but whose log has not been recovered yet.
#[derive(Debug)]
pub struct Directory {
    disk: Disk,
    path: PathBuf,
    meta: MetaFiles,
    salts: SplitMix64,
    lock: DirLock,
}

/// The log of one node. One thread owns it.
#[derive(Debug)]
pub struct Wal {
    disk: Disk,
    dir: PathBuf,
    /// The end mark's file, whose updates allocate nothing.
    mark_path: PathBuf,
    meta: MetaFiles,
    /// `None` until the cluster is formed, because no segment exists before then.
    writer: Option<Writer>,
    group: Group,
    /// The metadata that the next commit stores before it writes entries.
    next_meta: Option<Meta>,
    /// Where the log of a restored node begins once its cluster is formed. `None` means the log's origin.
    beginning: Option<Position>,
    /// The position in the last end mark that this process has written.
    marked: Option<FilePosition>,
    /// The contents of the end mark's file, if they are those of a running node.
    running_mark: Option<EndMark>,
    /// The last entry in the mark that a short copy keeps, until the log reaches it (C-280).
    kept_mark: Option<EntryId>,
    /// The commit for the next end mark (C-284).
    commit: Commit,
    /// The cut and [`View::newest_marked`] at the last release. Only a change of one of them frees another segment.
    released_for: (Index, Option<u64>),
    poisoned: bool,
    view: Arc<View>,
    preparer: Preparer,
    stats: WriteStats,
    _lock: DirLock,
}

impl Options {
    /// The default options for `node`. `random` must come from the system's entropy source.
    pub fn new(node: NodeId, random: u64) -> Options {
        Options {
            segment_bytes: base::limits::SEGMENT_BYTES.default,
            writes: Writes::Direct,
            tail_bytes: limits::RECOVERED_TAIL_BYTES,
            node,
            may_renumber: false,
            random,
            snapshot: None,
            copied: None,
        }
    }
}

impl Directory {
    /// Creates `dir` if it does not exist, locks it, and reads its meta files. In a new directory, creates the meta files.
    pub fn open(disk: &Disk, dir: &Path, options: &Options) -> Result<Directory, WalError> {
        disk.create_dir(dir)?;
        let lock = disk.lock_dir(dir)?;
        Directory::open_locked(disk, dir, lock, options)
    }

    /// Like [`Directory::open`], for a caller that already holds the lock.
    pub fn open_locked(disk: &Disk, dir: &Path, lock: DirLock, options: &Options) -> Result<Directory, WalError> {
        let mut salts = SplitMix64::new(options.random);
        let meta = open_meta(disk, dir, options, &mut salts)?;
        Ok(Directory { disk: disk.clone(), path: dir.to_owned(), meta, salts, lock })
    }

    /// Reads the segment files from the disk, for [`Wal::open_in`].
    pub fn read_segments(&self) -> Result<Segments, WalError> {
        recovery::open_segments(&self.disk, &self.path)
    }

    /// The contents of the meta files.
    pub fn meta(&self) -> &Meta {
        self.meta.meta()
    }

    /// Durably records that this new node was restored from a snapshot of `term`. Only a restored node has a term but no cluster identity. After
    /// a restart, the node can therefore tell that it was restored, and that the snapshot file must exist (C-42).
    pub fn set_restored(&mut self, term: Term) -> Result<(), WalError> {
        assert!(self.meta().identity.is_none(), "only a node without a cluster is restored");
        let hard_state = HardState { term, ..HardState::default() };
        self.meta.replace(Meta { hard_state, ..self.meta().clone() }).map(|_| ())
    }

    /// Durably locks out programs below feature level `level`, which would take a snapshot of that level for damage
    /// (C-36).
    pub fn require_level(&mut self, level: u32) -> Result<(), WalError> {
        if level > self.meta().level {
            self.meta.replace(Meta { level, ..self.meta().clone() })?;
        }
        Ok(())
    }
}

impl Meta {
    /// Whether the node was restored from a snapshot and its cluster is not formed yet.
    pub fn is_restored(&self) -> bool {
        self.identity.is_none() && self.hard_state.term > Term(0)
    }
}

impl Wal {
    /// Opens and recovers the log in `dir`, creating the directory if needed. Equivalent to [`Directory::open`] followed by [`Wal::open_in`].
    pub fn open(disk: &Disk, dir: &Path, options: Options) -> Result<(Wal, Recovered), WalError> {
        let directory = Directory::open(disk, dir, &options)?;
        let segments = directory.read_segments();
        Wal::open_in(directory, segments, options)
    }

    /// Recovers the log of a directory. When this returns, everything in `Recovered` is durable and the node's identity may be sent to peers
    /// (C-4, C-17).
    pub fn open_in(
        directory: Directory,
        segments: Result<Segments, WalError>,
        options: Options,
    ) -> Result<(Wal, Recovered), WalError> {
        assert!(
            options.segment_bytes.is_multiple_of(PAGE_BYTES) && options.segment_bytes >= 2 * PAGE_BYTES,
            "segments consist of pages, one of them the header's"
        );
        let Directory { disk, path: dir, meta, salts, lock } = directory;
        let preparer = Preparer::new(&disk, dir.clone(), &options, salts);
        let mut wal = Wal {
            disk,
            mark_path: dir.join(end_mark::NAME),
            dir,
            meta,
            writer: None,
            group: Group::default(),
            next_meta: None,
            beginning: options.snapshot,
            marked: None,
            running_mark: None,
            kept_mark: None,
            commit: Commit::default(),
            released_for: (Index(0), None),
            poisoned: false,
            view: Arc::default(),
            preparer,
            stats: WriteStats::default(),
            _lock: lock,
        };
        let recovered = wal.recover(segments, &options)?;
        Ok((wal, recovered))
    }

    /// Adds data to the group that the next [`Wal::commit`] makes durable. Nothing is written yet. If an entry's index is already in the log, the
    /// entry replaces the existing entry and all later ones. An error means that the caller violated an invariant, and the process must exit
    /// with code 70.
    pub fn push(
        &mut self,
        hard_state: Option<HardState>,
        identity: Option<&ClusterIdentity>,
        entries: &[Entry],
    ) -> Result<(), WalError> {
        self.refuse_if_poisoned()?;
        if hard_state.is_some() || identity.is_some() {
            self.push_meta(hard_state, identity)?;
        }
        if entries.is_empty() {
            return Ok(());
        }
        for entry in entries.iter().filter(|entry| entry.header.kind == EntryKind::Configuration) {
            self.push_level(
                Configuration::decode(&entry.body).map_or(protocol::FEATURE_LEVEL, |changed| changed.level),
            );
        }
        let Some(writer) = &self.writer else {
            return Err(WalError::impossible("entries were appended before the cluster identity was durable"));
        };
        let pushed = self.group.add_entries(writer, entries);
        self.poison_on_error(pushed)
    }

    /// Makes the next commit lock out programs below feature level `level`, before it writes to the log (C-36).
    pub fn push_level(&mut self, level: u32) {
        let next = self.next_meta.get_or_insert_with(|| self.meta.meta().clone());
        next.level = next.level.max(level);
    }

    /// Adds a Base record to the group. The record discards all entries, and the log continues after `base`. A snapshot that ends at `base` must
    /// be durable (C-5). If the same group stores the cluster identity, `base` instead sets where the log of a restored cluster begins (C-42).
    pub fn push_base(&mut self, base: Position) -> Result<(), WalError> {
        self.refuse_if_poisoned()?;
        match (&self.writer, self.next_meta.as_ref().and_then(owner)) {
            (Some(_), _) => self.group.add_base(base),
            (None, Some(_)) => self.beginning = Some(base),
            (None, None) => {
                return Err(WalError::impossible("the log was restarted before the cluster identity was set"));
            }
        }
        Ok(())
    }

    /// Makes the group durable: first the meta files if they changed (C-7), then all entries with one write and one sync.
    ///
    /// If the disk is full, the group is kept, and may be extended and committed again later (C-41a). After any other
    /// error the log refuses all calls, and the process must exit with the error's exit code (C-6).
    pub fn commit(&mut self) -> Result<Synced, WalError> {
        self.refuse_if_poisoned()?;
        let committed = self.commit_group();
        if !committed.as_ref().is_err_and(WalError::is_no_space) {
            self.group.clear();
        }
        self.poison_on_error(committed)
    }

    /// Writes and syncs an empty Batch record, which proves to recovery that the previous write was synced (C-3). Call this after 10 ms without
    /// a commit. At most one such record is written after each commit. Returns true if a record was written.
    pub fn idle(&mut self) -> Result<bool, WalError> {
        self.refuse_if_poisoned()?;
        match &mut self.writer {
            Some(writer) if writer.unconfirmed() && self.group.items.is_empty() => {
                let written = writer.write(&mut Vec::new());
                let written = self.poison_on_error(written)?;
                self.count(written);
                Ok(true)
            }
            _ => Ok(false),
        }
    }

    /// Replaces the end mark of a clean stop, or a missing one, with which a copy would pass for the original (C-225).
    /// Call this once the node is sure to run, because a start that fails should keep the proof of the stop (C-200).
    pub fn begin_run(&mut self) -> Result<(), WalError> {
        if self.running_mark.is_none() {
            self.mark_end()?;
            // The first entries are marked as after any start, because they usually have a new term (C-280).
            self.marked = None;
        }
        Ok(())
    }

    /// Whether this process has appended to the log since it wrote the end mark.
    pub fn wants_mark(&self) -> bool {
        self.writer.as_ref().zip(self.marked).is_some_and(|(writer, marked)| marked < writer.end())
    }

    /// Records how far the log reaches, so that recovery notices the loss of its end (C-200).
    pub fn mark_end(&mut self) -> Result<(), WalError> {
        self.refuse_if_poisoned()?;
        let marked = self.write_mark(Occasion::Running);
        self.poison_on_error(marked)
    }

    /// Notes for the next end mark that the durable entries up to `index` are committed. Does no I/O.
    pub fn note_committed(&mut self, index: Index) {
        if let Some(writer) = &self.writer {
            self.commit.advance(index, writer.tip());
        }
    }

    /// Whether the log has entries that the end mark does not show to be committed.
    pub fn wants_update(&self) -> bool {
        let is_behind = |(writer, mark): (&Writer, EndMark)| mark.commit.entry.index < writer.last().id.index;
        self.writer.as_ref().zip(self.running_mark).is_some_and(is_behind)
    }

    /// Puts a later commit index into the last end mark, without a sync. A crash of the process then loses none of it.
    pub fn update_mark(&mut self) {
        let meta = self.meta.meta();
        let Some((mark, owner)) = self.running_mark.as_mut().zip(owner(meta)) else { return };
        if mark.commit != self.commit && !self.poisoned {
            mark.commit = self.commit;
            mark.term = meta.hard_state.term;
            mark.overwrite(&self.disk, &self.mark_path, owner);
        }
    }

    /// Durably records whether the node refuses its leaders (C-284).
    pub fn store_refusal(&mut self, is_refusing: bool) -> Result<(), WalError> {
        self.commit.is_refusing = is_refusing;
        self.mark_end()
    }

    /// Records the end of the log at a clean stop. `led` is the node's term, if it is the leader.
    pub fn close(mut self, led: Option<Term>) -> Result<(), WalError> {
        self.refuse_if_poisoned()?;
        // A term that is not stored could be led again.
        let stored = self.meta().hard_state.term;
        self.write_mark(Occasion::Stop { led: led.filter(|led| *led == stored) })
    }

    /// Tests the disk with a write and a sync that leave the log as it is (C-175). Errors are as for [`Wal::commit`].
    pub fn probe(&mut self) -> Result<(), WalError> {
        self.refuse_if_poisoned()?;
        let probed = self.writer.as_mut().map_or(Ok(()), Writer::probe);
        self.poison_on_error(probed)
    }

    /// The write method in use, or `None` before the first segment exists.
    pub fn writes(&self) -> Option<Writes> {
        self.writer.as_ref().map(Writer::writes)
    }

    /// Whether [`Wal::idle`] has a Batch to write.
    pub fn wants_idle(&self) -> bool {
        self.writer.as_ref().is_some_and(Writer::unconfirmed)
    }

    /// Compacts the log so that it begins after `base`. A durable snapshot must end at or after `base`. Readers no longer find the compacted
    /// entries, and [`Wal::release_covered`] can release their segments.
    pub fn compact(&mut self, base: Position) -> Result<(), WalError> {
        self.refuse_if_poisoned()?;
        let last = self.writer.as_ref().map_or(Index(0), |writer| writer.last().id.index);
        if base.id.index > last {
            self.poisoned = true;
            return Err(WalError::impossible(format!(
                "the log ends at {last} and cannot be compacted up to {}",
                base.id.index
            )));
        }
        self.view.set_base(base);
        self.view.set_cut(base.id.index);
        if let Some(writer) = &mut self.writer {
            writer.compact(base);
        }
        Ok(())
    }

    /// Hands the segments whose entries are all compacted to the [`Preparer`], which recycles or deletes their files (C-5). Does no I/O.
    pub fn release_covered(&mut self) {
        let state @ (cut, _) = (self.view.cut(), self.view.newest_marked());
        if std::mem::replace(&mut self.released_for, state) == state {
            return;
        }
        while let Some(oldest) = self.view.remove_covered(cut) {
            self.preparer.recycler().release(oldest, self.view.segment_count());
        }
    }

    /// Deletes the files of all released segments and all spare files on this thread. Call this while a commit waits for disk space.
    pub fn free_space(&mut self) -> Result<(), WalError> {
        self.refuse_if_poisoned()?;
        let recycler = self.preparer.recycler();
        recycler.limit_spares(0);
        recycler.unlinked.set_gradual(false);
        let freed = std::iter::repeat_with(|| recycler.step()).find(|step| !matches!(step, Ok(true)));
        self.poison_on_error(freed.transpose().map(drop))
    }

    /// The contents of the meta files.
    pub fn meta(&self) -> &Meta {
        self.meta.meta()
    }

    /// A handle for preparing the next segment and recycling old ones on another thread. If no thread does, the writer prepares the segment when it needs it.
    pub fn preparer(&self) -> Preparer {
        self.preparer.clone()
    }

    /// A handle that reads old entries on another thread.
    pub fn reader(&self) -> LogReader {
        LogReader { view: self.view.clone() }
    }

    /// The write statistics so far. Call this on the thread that commits, because `disk_bytes` is counted per thread.
    pub fn write_stats(&self) -> WriteStats {
        WriteStats { disk_bytes: disk::thread_bytes_written(), ..self.stats }
    }

    fn recover(&mut self, segments: Result<Segments, WalError>, options: &Options) -> Result<Recovered, WalError> {
        segment::remove_unfinished(&self.disk, &self.dir)?;
        self.preparer.recycler().adopt_spares()?;
        let meta = self.meta.meta().clone();
        let Some(owner) = owner(&meta) else {
            self.discard_interrupted_formation(&segments?.whole()?)?;
            return Ok(Recovered::empty(meta, options.snapshot.unwrap_or_default()));
        };
        let found = EndEvidence::read(&self.disk, &self.dir, owner, options.copied)?;
        self.running_mark = found.mark.filter(|mark| mark.occasion == Occasion::Running);
        let evidence = found.for_start();
        let replayed = segments.and_then(|mut segments| {
            let replayed = segments.replay(&self.view, owner, evidence, options.snapshot, options.tail_bytes)?;
            Ok((segments, replayed))
        });
        let (segments, replayed) = match replayed {
            Ok(replayed) => replayed,
            Err(error) => return self.replace_damaged_log(error, owner, evidence, options.snapshot),
        };
        self.read_kept_mark(owner)?;
        for lost in &segments.lost {
            log::warn!(
                "{} or a later log file is damaged; a snapshot has all its entries, so the file is removed",
                lost.display()
            );
            self.remove_file(lost)?;
        }
        self.commit = found.commit(&replayed.tip, &meta);
        let recovered = Recovered {
            commit: self.commit,
            last_user_change: replayed.last_user_change,
            time_entry: replayed.time_entry,
            meta,
            base: replayed.tip.base,
            runs: replayed.tip.runs.clone(),
            last: replayed.tip.last,
            tail: replayed.tail,
            configurations: replayed.configurations,
            growth: replayed.growth,
            is_torn: replayed.is_torn,
            mark: None,
        };
        // A segment with few records is replaced, or a crash loop would fill the disk (C-4).
        let replaced = self.view.newest().filter(|newest| self.preparer.can_replace(newest));
        if replaced.is_some() {
            self.view.remove_newest();
        }
        // Unused segments are prepared again. The new file takes the name `next`, and later ones are deleted here.
        let next = replayed.end.segment + u64::from(replaced.is_none());
        for unused in segments.readable.iter().rev().filter(|segment| segment.header.sequence > next) {
            self.remove_file(&unused.path)?;
        }
        drop(segments);
        self.preparer.start(owner, next);
        let recovery::Replayed { tip, before, end, batch_number, restart, .. } = replayed;
        let start = Start { tip, before, end, batch_number, restart, replaced };
        self.writer = Some(Writer::start(start, self.view.clone(), self.preparer.clone())?);
        Ok(Recovered { mark: self.adopt(recovered.last.id, found)?, ..recovered })
    }

    /// Begins an empty log after the snapshot, if that provably loses nothing (C-200). The proof stays as it is, so a
    /// start that is interrupted here is repeated.
    fn replace_damaged_log(
        &mut self,
        damage: WalError,
        owner: Owner,
        evidence: EndEvidence,
        snapshot: Option<Position>,
    ) -> Result<Recovered, WalError> {
        let proof = evidence.mark.zip(snapshot).filter(|(mark, snapshot)| damage.is_loss() && mark.is_at(*snapshot));
        let Some((mark, snapshot)) = proof else { return Err(damage) };
        if !Salvage::scan(&self.disk, &self.dir, owner, evidence, snapshot)?.is_redundant(self.meta()) {
            return Err(damage);
        }
        log::warn!(
            "the log is replaced, and nothing is lost: the node stopped cleanly at index {}, where its snapshot ends. \
             The log's error was: {}",
            snapshot.id.index,
            damage.without_remedy()
        );
        self.view.clear();
        segment::paths(&self.disk, &self.dir)?.iter().try_for_each(|path| self.remove_file(path))?;
        self.begin_log(owner, Start::empty(snapshot, mark.synced_to))?;
        self.commit = Commit { entry: snapshot.id, term_start: None, ..mark.commit };
        Ok(Recovered { commit: self.commit, ..Recovered::empty(self.meta().clone(), snapshot) })
    }

    /// Deletes the empty segments left by a crash during cluster formation. The first segment, and possibly the second, is created before the
    /// meta files record the cluster.
    fn discard_interrupted_formation(&self, segments: &[Arc<segment::Segment>]) -> Result<(), WalError> {
        for segment in segments.iter().rev() {
            if !segment.is_blank() {
                return Err(WalError::refused(format!(
                    "{} has entries, but the meta files say that this node belongs to no cluster yet: they do not \
                     belong to this log",
                    segment.path.display()
                )));
            }
            self.remove_file(&segment.path)?;
        }
        Ok(())
    }

    fn push_meta(&mut self, hard_state: Option<HardState>, identity: Option<&ClusterIdentity>) -> Result<(), WalError> {
        let next = self.next_meta.get_or_insert_with(|| self.meta.meta().clone());
        if let Some(hard_state) = hard_state {
            let old = next.hard_state;
            let votes_again = hard_state.term == old.term && old.vote.is_some() && hard_state.vote != old.vote;
            if hard_state.term < old.term || hard_state.lease_span_us < old.lease_span_us || votes_again {
                let reason = format!("{hard_state:?} after {:?}", next.hard_state);
                self.poisoned = true;
                return Err(WalError::impossible(reason));
            }
            next.hard_state = hard_state;
            if hard_state.lease_span_us > 0 {
                // An older version would not wait out the read lease span after a restart (C-14).
                next.level = next.level.max(READ_LEASE_LEVEL);
            }
        }
        match (identity, &next.identity) {
            (Some(new), Some(old)) if new != old => {
                self.poisoned = true;
                Err(WalError::impossible("a second, different cluster identity"))
            }
            (Some(new), _) => {
                let is_named =
                    new.members.iter().any(|member| (member.id, member.incarnation) == (next.node, next.incarnation));
                // A node that joined after formation needs the log to know the members, which older versions do not support.
                next.level = if is_named { next.level } else { next.level.max(MEMBERS_LEVEL) };
                next.identity = Some(new.clone());
                Ok(())
            }
            (None, _) => Ok(()),
        }
    }

    fn commit_group(&mut self) -> Result<Synced, WalError> {
        let mut synced = Synced { last: self.group.last(), ..Synced::default() };
        if let Some(meta) = self.next_meta.clone().filter(|meta| meta != self.meta.meta()) {
            if let (None, Some(owner)) = (&self.writer, owner(&meta)) {
                let base = self.beginning.unwrap_or_else(|| Position::origin(owner.cluster));
                self.begin_log(owner, Start::empty(base, FilePosition::default()))?;
            }
            synced.syncs += self.meta.replace(meta)?; // C-7: complete before any entry is written
        }
        self.next_meta = None;
        if let (Some(writer), false) = (&mut self.writer, self.group.items.is_empty()) {
            let written = writer.write(&mut self.group.items)?;
            // No entry is acknowledged in a file whose loss would go unnoticed (C-200).
            if self.marked.is_none_or(|marked| marked.segment < writer.end().segment) {
                self.write_mark(Occasion::Running)?;
            }
            self.drop_mark_if_reached();
            self.count(written);
            (synced.bytes, synced.syncs) = (written.bytes, synced.syncs + written.syncs);
        }
        Ok(synced)
    }

    fn write_mark(&mut self, occasion: Occasion) -> Result<(), WalError> {
        let Some((writer, owner)) = self.writer.as_ref().zip(owner(self.meta.meta())) else { return Ok(()) };
        let Position { id: last, chain, .. } = writer.last();
        let term = self.meta().hard_state.term;
        let mark = EndMark { synced_to: writer.end(), last, chain, occasion, commit: self.commit, term };
        self.marked = Some(writer.end());
        self.running_mark = (occasion == Occasion::Running).then_some(mark);
        mark.write(&self.disk, &self.dir, owner)
    }

    /// Creates the first segment of an empty log.
    fn begin_log(&mut self, owner: Owner, start: Start) -> Result<(), WalError> {
        self.preparer.start(owner, start.end.segment + 1);
        self.view.restart(start.before);
        let writer = Writer::start(start, self.view.clone(), self.preparer.clone()).inspect_err(|_| {
            self.view.remove_oldest(); // the next attempt creates the same file again
        })?;
        self.writer = Some(writer);
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> Result<(), WalError> {
        self.disk.unlink(path).map_err(WalError::io("remove", path))?;
        self.disk.sync_dir(&self.dir).map_err(WalError::sync(&self.dir))
    }

    fn count(&mut self, written: writer::Written) {
        self.stats.appended_bytes += written.bytes;
        self.stats.syncs += u64::from(written.syncs);
    }

    fn refuse_if_poisoned(&self) -> Result<(), WalError> {
        if self.poisoned {
            return Err(WalError::Poisoned);
        }
        Ok(())
    }

    fn poison_on_error<T>(&mut self, result: Result<T, WalError>) -> Result<T, WalError> {
        self.poisoned |= result.as_ref().is_err_and(|error| !error.is_no_space());
        result
    }
}

impl Recovered {
    /// The state of a node that has no log yet. Its log will begin after `base`.
    fn empty(meta: Meta, base: Position) -> Recovered {
        Recovered {
            meta,
            base,
            runs: Vec::new(),
            last: base,
            tail: Vec::new(),
            configurations: Vec::new(),
            growth: Index(0),
            last_user_change: Index(0),
            time_entry: None,
            is_torn: false,
            mark: None,
            commit: Commit::default(),
        }
    }
}

fn owner(meta: &Meta) -> Option<Owner> {
    let identity = meta.identity.as_ref()?;
    Some(Owner { cluster: identity.cluster, node: meta.node, incarnation: meta.incarnation })
}

/// The cluster and incarnation of a data directory, from its meta files or else from any readable segment. Returns
/// `None` if no file names them, and an error if the disk has failed to read a file that might.
pub fn directory_identity(disk: &Disk, dir: &Path) -> Result<Option<(ClusterId, Incarnation)>, WalError> {
    let mut errors = match MetaFiles::read(disk, dir) {
        Ok(meta) => return Ok(meta.identity.map(|identity| (identity.cluster, meta.incarnation))),
        Err(error) => vec![error],
    };
    for path in segment::paths(disk, dir)? {
        match segment::Segment::open(disk, path) {
            Ok(segment) => return Ok(Some((segment.header.owner.cluster, segment.header.owner.incarnation))),
            Err(error) => errors.push(error),
        }
    }
    let may_pass = |error: &WalError| matches!(error, WalError::Disk(failed) if failed.source.kind() != std::io::ErrorKind::NotFound);
    errors.into_iter().find(may_pass).map_or(Ok(None), Err)
}

/// Reads the meta files, or creates them with a new incarnation if the directory is new (C-17).
fn open_meta(disk: &Disk, dir: &Path, options: &Options, salts: &mut SplitMix64) -> Result<MetaFiles, WalError> {
    if !MetaFiles::missing(disk, dir)? {
        let mut meta = MetaFiles::open(disk, dir)?;
        let theirs = meta.meta().node;
        let is_unused = meta.meta().identity.is_none() && !meta.meta().is_restored();
        if theirs != options.node && is_unused && options.may_renumber {
            let incarnation = Incarnation(salts.draw().max(1));
            meta.replace(Meta { node: options.node, incarnation, ..meta.meta().clone() })?;
        } else if theirs != options.node {
            return Err(WalError::refused(format!(
                "{} is the data directory of node {theirs}, this is node {}: give each node its own",
                dir.display(),
                options.node
            )));
        }
        return Ok(meta);
    }
    if let Some(segment) = segment::paths(disk, dir)?.first().and_then(|path| path.file_name()) {
        return Err(WalError::lost(format!(
            "{} has a log file ({}) but no meta files: this node's term and vote are lost, and guessing them could elect \
             two leaders",
            dir.display(),
            segment.to_string_lossy()
        )));
    }
    let incarnation = Incarnation(salts.draw().max(1));
    let meta = Meta { node: options.node, incarnation, hard_state: HardState::default(), identity: None, level: 0 };
    MetaFiles::create(disk, dir, meta)
}
