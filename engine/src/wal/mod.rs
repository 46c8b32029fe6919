//! The persistent log: append-only mapped segments (C-1...C-5) and the two meta files (C-7). No threads: `server` gives
//! [`Wal`] to the wal thread, a [`Preparer`] and a [`LogReader`] to the bulk worker.
//!
//! ```text
//! data directory
//!   LOCK                      held while a server runs
//!   meta-a, meta-b            term, vote, Format, identity; written one after the other
//!   log-0000000000000001 ...  segments
//! ```

use std::path::{Path, PathBuf};
use std::sync::Arc;

use protocol::configuration::{Configuration, MEMBERS_LEVEL};
use protocol::format::{Format, HardState};
use protocol::message::READ_LEASE_LEVEL;
use protocol::{ClusterId, Entry, EntryId, EntryKind, Incarnation, Index, NodeId, Position, Term};

use crate::disk::{self, DirLock, Disk, LockError, PAGE_BYTES};
use crate::limits;
use crate::random::SplitMix64;

mod error;
mod frozen;
mod index;
mod meta;
mod prepare;
mod reader;
mod record;
mod recovery;
mod segment;
#[cfg(test)]
mod tests;
mod tip;
mod writer;

pub use error::WalError;
pub use frozen::{Frozen, FrozenLog};
pub use meta::VERSION as META_VERSION;
pub use prepare::Preparer;
pub use reader::{LogReader, ReadResult};
pub use record::VERSION as LOG_VERSION;

use meta::MetaFiles;
use reader::View;
use record::Owner;
use writer::{Group, Start, Writer};

/// How to open a log.
#[derive(Clone, Debug)]
pub struct Options {
    /// Size of a segment, in bytes; a multiple of 4096. An entry that does not fit gets a segment of its own size.
    pub segment_bytes: u64,
    /// How segments are written.
    pub writes: Writes,
    /// How many bytes of the newest entries [`Recovered::tail`] holds at most (one entry at least).
    pub tail_bytes: usize,
    /// Whose data directory this is to be.
    pub node: NodeId,
    /// From the system's entropy, new at each start: salts and the incarnation are drawn from it.
    pub random: u64,
    /// The position of the newest durable snapshot, which is laid over the log (C-5); where the log of a restored node begins.
    pub snapshot: Option<Position>,
}

/// The way from an append to the disk (D-1). Both ways make the same files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writes {
    /// Around the page cache where the file system is fit for that, and through it elsewhere.
    Direct,
    /// Through the page cache.
    Cached,
}

/// What the meta files hold (C-7).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Meta {
    /// Whose directory this is.
    pub node: NodeId,
    /// This life of its disk.
    pub incarnation: Incarnation,
    /// Term, vote and lease span.
    pub hard_state: HardState,
    /// The cluster, once formed.
    pub format: Option<Format>,
    /// The feature level without which nobody may go on with this directory: that of the cluster, once its members have changed
    /// (C-36).
    pub level: u32,
}

/// What [`Wal::open`] found.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// Identity and hard state.
    pub meta: Meta,
    /// The position before the first entry.
    pub base: Position,
    /// First index of each term's entries, ascending.
    pub runs: Vec<(Term, Index)>,
    /// The last entry's; the base if there is none.
    pub last: Position,
    /// The newest entries, consecutive, ending at `last`; bounded by [`Options::tail_bytes`].
    pub tail: Vec<Entry>,
    /// Those of the entries that say who the members are, ascending.
    pub configurations: Vec<(Index, Configuration)>,
    /// The entries that change users, ascending (C-59).
    pub user_changes: Vec<Entry>,
    /// A torn tail was cut off (C-3).
    pub is_torn: bool,
}

/// What one [`Wal::commit`] made durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Synced {
    /// The last entry that was written; `None` if the group had no entries.
    pub last: Option<EntryId>,
    /// Bytes appended to the log, headers included.
    pub bytes: u64,
    /// Syncs that it took (log and meta).
    pub syncs: u32,
}

/// How much reaches the disk for what was appended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteStats {
    /// Bytes appended to the log, headers included.
    pub appended_bytes: u64,
    /// Syncs of the log.
    pub syncs: u64,
    /// Bytes that the calling thread made the kernel write to disk since it was started, whatever for; `None` where the
    /// kernel does not tell. The log's share is the difference of two looks.
    pub disk_bytes: Option<u64>,
}

/// A data directory, locked, and whose it is; its log is not looked at yet.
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
    meta: MetaFiles,
    /// `None` until the cluster is formed: no segment exists before.
    writer: Option<Writer>,
    group: Group,
    /// What the next commit stores in the meta files before it writes entries.
    next_meta: Option<Meta>,
    /// Where the log of a restored node begins once its cluster is formed; none: at the very start.
    beginning: Option<Position>,
    poisoned: bool,
    view: Arc<View>,
    preparer: Preparer,
    stats: WriteStats,
    _lock: DirLock,
}

impl Options {
    /// For this node, with the usual sizes; `random` comes from the system's entropy.
    pub fn new(node: NodeId, random: u64) -> Options {
        Options {
            segment_bytes: limits::SEGMENT_BYTES.default,
            writes: Writes::Direct,
            tail_bytes: limits::RECOVERED_TAIL_BYTES,
            node,
            random,
            snapshot: None,
        }
    }
}

impl Directory {
    /// Creates `dir` if it does not exist, locks it, and reads its meta files, or makes them on a new disk.
    pub fn open(disk: &Disk, dir: &Path, options: &Options) -> Result<Directory, WalError> {
        disk.create_dir(dir)?;
        let lock = disk.lock_dir(dir).map_err(|error| match error {
            LockError::Held => WalError::Locked { dir: dir.to_owned() },
            LockError::Io(failed) => failed.into(),
        })?;
        Directory::open_locked(disk, dir, lock, options)
    }

    /// As [`Directory::open`], for who has locked the directory.
    pub fn open_locked(disk: &Disk, dir: &Path, lock: DirLock, options: &Options) -> Result<Directory, WalError> {
        let mut salts = SplitMix64::new(options.random);
        let meta = open_meta(disk, dir, options, &mut salts)?;
        Ok(Directory { disk: disk.clone(), path: dir.to_owned(), meta, salts, lock })
    }

    /// What the meta files hold.
    pub fn meta(&self) -> &Meta {
        self.meta.meta()
    }

    /// A new node is restored from a snapshot of this term. No other node without a cluster has a term, so a start knows that
    /// the snapshot must be there (C-42). Durable when this returns.
    pub fn set_restored(&mut self, term: Term) -> Result<(), WalError> {
        assert!(self.meta().format.is_none(), "only a node without a cluster is restored");
        let hard_state = HardState { term, ..HardState::default() };
        self.meta.store(Meta { hard_state, ..self.meta().clone() }).map(|_| ())
    }
}

impl Meta {
    /// The node was restored from a snapshot, and its cluster is not formed yet.
    pub fn is_restored(&self) -> bool {
        self.format.is_none() && self.hard_state.term > Term(0)
    }
}

impl Wal {
    /// Opens the log in `dir`, which is created if it does not exist, and recovers what it holds: [`Directory::open`], then
    /// [`Wal::open_in`].
    pub fn open(disk: &Disk, dir: &Path, options: Options) -> Result<(Wal, Recovered), WalError> {
        Wal::open_in(Directory::open(disk, dir, &options)?, options)
    }

    /// Recovers the log of a directory. When this returns, everything in `Recovered` is durable and the identity may be shown
    /// to others (C-4, C-17).
    pub fn open_in(directory: Directory, options: Options) -> Result<(Wal, Recovered), WalError> {
        assert!(
            options.segment_bytes.is_multiple_of(PAGE_BYTES) && options.segment_bytes >= 2 * PAGE_BYTES,
            "segments consist of pages, one of them the header's"
        );
        let Directory { disk, path: dir, meta, salts, lock } = directory;
        let preparer = Preparer::new(&disk, dir.clone(), &options, salts);
        let mut wal = Wal {
            disk,
            dir,
            meta,
            writer: None,
            group: Group::default(),
            next_meta: None,
            beginning: options.snapshot,
            poisoned: false,
            view: Arc::default(),
            preparer,
            stats: WriteStats::default(),
            _lock: lock,
        };
        let recovered = wal.recover(&options)?;
        Ok((wal, recovered))
    }

    /// Adds to the group that the next [`Wal::commit`] makes durable. Nothing is written yet. Entries at or below the
    /// last one replace everything from there on. An error means a broken rule: exit 70.
    pub fn push(
        &mut self,
        hard_state: Option<HardState>,
        format: Option<&Format>,
        entries: &[Entry],
    ) -> Result<(), WalError> {
        self.refuse_if_poisoned()?;
        if hard_state.is_some() || format.is_some() {
            self.push_meta(hard_state, format)?;
        }
        if entries.is_empty() {
            return Ok(());
        }
        for entry in entries.iter().filter(|entry| entry.header.kind == EntryKind::Configuration) {
            let level = Configuration::decode(&entry.body).map_or(protocol::FEATURE_LEVEL, |changed| changed.level);
            let next = self.next_meta.get_or_insert_with(|| self.meta.meta().clone());
            next.level = next.level.max(level);
        }
        let Some(writer) = &self.writer else {
            return Err(WalError::impossible("entries before the cluster's Format is durable"));
        };
        let pushed = self.group.add_entries(writer, entries);
        self.poison_on_error(pushed)
    }

    /// Adds a restart of the log behind `base` to the group: a snapshot that ends there is durable (C-5). In the group with the Format it
    /// is where the log of a restored cluster begins (C-42).
    pub fn push_base(&mut self, base: Position) -> Result<(), WalError> {
        self.refuse_if_poisoned()?;
        match (&self.writer, self.next_meta.as_ref().and_then(owner)) {
            (Some(_), _) => self.group.add_base(base),
            (None, Some(_)) => self.beginning = Some(base),
            (None, None) => return Err(WalError::impossible("a Base before the cluster's Format")),
        }
        Ok(())
    }

    /// Makes the group durable: meta first if it changed (C-7), then one write and one sync for all its entries.
    /// Without space the group stays: commit it again later, more may be pushed meanwhile (C-41). After any other error the
    /// log refuses everything: end the process with the error's exit code (C-6).
    pub fn commit(&mut self) -> Result<Synced, WalError> {
        self.refuse_if_poisoned()?;
        let committed = self.commit_group();
        if !committed.as_ref().is_err_and(WalError::is_no_space) {
            self.group.clear();
        }
        self.poison_on_error(committed)
    }

    /// To be called after 10 ms without a commit: writes and syncs one empty Batch (C-3), once; then does nothing
    /// until the next commit. True if it wrote.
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

    /// How the log is written at present; none before it has a segment.
    pub fn writes(&self) -> Option<Writes> {
        self.writer.as_ref().map(Writer::writes)
    }

    /// True if `idle` has something to do.
    pub fn wants_idle(&self) -> bool {
        self.writer.as_ref().is_some_and(Writer::unconfirmed)
    }

    /// The log begins behind `base` from now on: a durable snapshot ends there, or behind. Readers find nothing at or before
    /// it, and [`Wal::remove_oldest`] removes what it covers.
    pub fn compact(&mut self, base: Position) -> Result<(), WalError> {
        self.refuse_if_poisoned()?;
        let last = self.writer.as_ref().map_or(Index(0), Writer::last);
        if base.id.index > last {
            self.poisoned = true;
            return Err(WalError::impossible(format!(
                "the log ends at {last} and is to begin behind {}",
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

    /// Removes the oldest segment if it holds nothing behind the log's beginning (C-5): one unlink and one sync of the
    /// directory. Tells whether it did.
    pub fn remove_oldest(&mut self) -> Result<bool, WalError> {
        self.refuse_if_poisoned()?;
        let removed = self.remove_oldest_segment();
        self.poison_on_error(removed)
    }

    /// What the meta files hold.
    pub fn meta(&self) -> &Meta {
        self.meta.meta()
    }

    /// A handle that prepares the next segment on another thread. Without one, it is prepared when it is needed.
    pub fn preparer(&self) -> Preparer {
        self.preparer.clone()
    }

    /// Prepares the next segment on this thread, unless it is ready.
    pub fn prepare_next(&mut self) -> Result<(), WalError> {
        self.preparer.prepare()
    }

    /// A handle that reads old entries on another thread.
    pub fn reader(&self) -> LogReader {
        LogReader { view: self.view.clone() }
    }

    /// Bytes and syncs so far. Ask on the thread that commits: `disk_bytes` is the calling thread's.
    pub fn write_stats(&self) -> WriteStats {
        WriteStats { disk_bytes: disk::thread_bytes_written(), ..self.stats }
    }

    fn recover(&mut self, options: &Options) -> Result<Recovered, WalError> {
        segment::remove_unfinished(&self.disk, &self.dir)?;
        let mut segments = recovery::open_segments(&self.disk, &self.dir)?;
        let meta = self.meta.meta().clone();
        let Some(owner) = owner(&meta) else {
            self.discard_interrupted_formation(&segments.whole()?)?;
            return Ok(Recovered::empty(meta, options.snapshot.unwrap_or_default()));
        };
        if segments.readable.is_empty() {
            return Err(WalError::lost(format!(
                "{} belongs to a formed cluster, but its log files are missing. Bring them back",
                self.dir.display()
            )));
        }
        recovery::check_owner(&segments.readable, owner)?;
        let replayed = segments.replay(&self.view, options.snapshot, options.tail_bytes)?;
        for lost in &segments.lost {
            log::warn!("{} is damaged, or one behind it; a snapshot has all that was in it: removed", lost.display());
            self.remove_file(lost)?;
        }
        let recovered = Recovered {
            user_changes: replayed.user_changes,
            meta,
            base: replayed.tip.base,
            runs: replayed.tip.runs.clone(),
            last: replayed.tip.last,
            tail: replayed.tail,
            configurations: replayed.configurations,
            is_torn: replayed.is_torn,
        };
        // What was prepared and not used is prepared anew: the next one by being replaced, the others go.
        let next = replayed.end.segment + 1;
        for unused in segments.readable.iter().rev().filter(|segment| segment.header.sequence > next) {
            self.remove_file(&unused.path)?;
        }
        drop(segments);
        self.preparer.start(owner, next);
        let start = Start {
            tip: replayed.tip,
            before: replayed.before,
            end: replayed.end,
            batch_number: replayed.batch_number,
            restart: replayed.restart,
        };
        self.writer = Some(Writer::start(start, self.view.clone(), self.preparer.clone())?);
        Ok(recovered)
    }

    /// The first segment is made before the meta files name the cluster, and the next may be prepared by then: a crash in
    /// between leaves them, without entries.
    fn discard_interrupted_formation(&self, segments: &[Arc<segment::Segment>]) -> Result<(), WalError> {
        for segment in segments.iter().rev() {
            if !segment.is_blank() {
                return Err(WalError::refused(format!(
                    "{} has entries, but the meta files say that this node belongs to no cluster yet: they are from \
                     another time or place",
                    segment.path.display()
                )));
            }
            self.remove_file(&segment.path)?;
        }
        Ok(())
    }

    fn push_meta(&mut self, hard_state: Option<HardState>, format: Option<&Format>) -> Result<(), WalError> {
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
            if sabotage!(PromiseAllowsDowngrade, hard_state.lease_span_us > 0, false) {
                // An older version would not wait the span out (C-14).
                next.level = next.level.max(READ_LEASE_LEVEL);
            }
        }
        match (format, &next.format) {
            (Some(new), Some(old)) if new != old => {
                self.poisoned = true;
                Err(WalError::impossible("a second, different Format"))
            }
            (Some(new), _) => {
                let is_named =
                    new.members.iter().any(|member| (member.id, member.incarnation) == (next.node, next.incarnation));
                // Who came later needs the log to know its cluster's members.
                next.level = if is_named { next.level } else { next.level.max(MEMBERS_LEVEL) };
                next.format = Some(new.clone());
                Ok(())
            }
            (None, _) => Ok(()),
        }
    }

    fn commit_group(&mut self) -> Result<Synced, WalError> {
        let mut synced = Synced { last: self.group.last(), ..Synced::default() };
        sabotage!(EntriesBeforeMeta: {
            if let (Some(writer), false) = (&mut self.writer, self.group.items.is_empty()) {
                writer.write(&mut self.group.items)?;
            }
        });
        if let Some(meta) = self.next_meta.clone().filter(|meta| meta != self.meta.meta()) {
            if let (None, Some(owner)) = (&self.writer, owner(&meta)) {
                self.begin_log(owner)?;
            }
            synced.syncs += self.meta.store(meta)?; // C-7: complete before any entry is written
        }
        self.next_meta = None;
        if let (Some(writer), false) = (&mut self.writer, self.group.items.is_empty()) {
            let written = writer.write(&mut self.group.items)?;
            self.count(written);
            (synced.bytes, synced.syncs) = (written.bytes, synced.syncs + written.syncs);
        }
        Ok(synced)
    }

    /// Makes the first segment of a cluster that is being formed.
    fn begin_log(&mut self, owner: Owner) -> Result<(), WalError> {
        self.preparer.start(owner, 1);
        let base = self.beginning.unwrap_or_else(|| Position::origin(owner.cluster));
        let start = Start {
            tip: tip::Tip::at(base),
            before: base,
            end: record::FilePosition::default(),
            batch_number: 0,
            restart: false,
        };
        self.view.restart(base);
        let writer = Writer::start(start, self.view.clone(), self.preparer.clone()).inspect_err(|_| {
            self.view.remove_oldest(); // the next attempt makes the same file anew
        })?;
        self.writer = Some(writer);
        Ok(())
    }

    fn remove_oldest_segment(&mut self) -> Result<bool, WalError> {
        let index = self.view.cut();
        let Some((oldest, next)) = self.view.oldest() else { return Ok(false) };
        // A log that was never cut off needs no snapshot, and must not come to need one.
        let covered =
            index > Index(0) && next.is_some_and(|mark| mark.index <= if mark.is_base { index } else { index.next() });
        if covered {
            crate::mark!("wal: segment removed");
            self.remove_file(&oldest.path)?; // without space for that it stays, and so do those behind it
            self.view.remove_oldest();
        }
        Ok(covered)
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
    /// Without a log, which will begin behind `base`.
    fn empty(meta: Meta, base: Position) -> Recovered {
        Recovered {
            meta,
            base,
            runs: Vec::new(),
            last: base,
            tail: Vec::new(),
            configurations: Vec::new(),
            user_changes: Vec::new(),
            is_torn: false,
        }
    }
}

fn owner(meta: &Meta) -> Option<Owner> {
    let format = meta.format.as_ref()?;
    Some(Owner { cluster: format.cluster, node: meta.node, incarnation: meta.incarnation })
}

/// To which cluster the node in a directory belongs, and which life of its disk that is, if any file there can say it.
pub fn whose(disk: &Disk, dir: &Path) -> Option<(ClusterId, Incarnation)> {
    if let Ok(meta) = MetaFiles::look(disk, dir) {
        return meta.format.map(|format| (format.cluster, meta.incarnation));
    }
    let names = disk.list(dir).ok()?;
    let mut segments = names.iter().filter(|name| segment::is_segment(name)).map(|name| dir.join(name));
    let owner = segments.find_map(|path| segment::Segment::open(disk, path).ok())?.header.owner;
    Some((owner.cluster, owner.incarnation))
}

/// Reads the meta files, or creates them on a new disk, with a new incarnation (C-17).
fn open_meta(disk: &Disk, dir: &Path, options: &Options, salts: &mut SplitMix64) -> Result<MetaFiles, WalError> {
    if !MetaFiles::missing(disk, dir)? {
        let meta = MetaFiles::open(disk, dir)?;
        let theirs = meta.meta().node;
        if theirs != options.node {
            return Err(WalError::refused(format!(
                "{} is the data directory of node {theirs}, this is node {}: give each node its own",
                dir.display(),
                options.node
            )));
        }
        return Ok(meta);
    }
    let names = disk.list(dir).map_err(WalError::io("list", dir))?;
    if let Some(segment) = names.iter().find(|name| segment::is_segment(name)) {
        return Err(WalError::lost(format!(
            "{} has a log file ({}) but no meta files: this node's term and vote are lost, and guessing them could elect \
             two leaders",
            dir.display(),
            segment.display()
        )));
    }
    let incarnation = Incarnation(salts.draw().max(1));
    let meta = Meta { node: options.node, incarnation, hard_state: HardState::default(), format: None, level: 0 };
    MetaFiles::create(disk, dir, meta)
}
