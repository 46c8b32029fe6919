//! Reads the log of a stopped node.
#![forbid(unsafe_code)]

use std::fmt;
use std::path::{Path, PathBuf};

use base::disk::{DirLock, Disk};
use protocol::configuration::Configuration;
use protocol::{Entry, EntryId, Index, Position};

use super::end_mark::{Commit, EndEvidence};
use super::meta::MetaFiles;
use super::reader::View;
use super::record::Owner;
use super::salvage::{Missing, Salvage};
use super::{LogReader, Meta, ReadResult, WalError, live_copy, owner, recovery};

/// How many bytes of entries are read at once.
const READ_BYTES: usize = 4 * 1024 * 1024;

/// The data directory of a stopped node, locked so that the node cannot start.
#[derive(Debug)]
pub struct OfflineDirectory {
    disk: Disk,
    path: PathBuf,
    meta: Meta,
    _lock: DirLock,
}

/// The log of a stopped node.
#[derive(Debug)]
pub struct OfflineLog {
    /// The position of the last entry, or of the snapshot if no entry follows it.
    pub last: Position,
    /// The position before the first entry.
    pub base: Position,
    /// The configurations in the log, in log order.
    pub configurations: Vec<(Index, Configuration)>,
    pub damage: Option<Damage>,
    /// As a start would find it. The default if the log is damaged.
    pub commit: Commit,
    source: Source,
}

/// What a copy of a running node's files knows of its original (C-225, C-280).
#[derive(Clone, Copy, Debug)]
pub struct CopyMark {
    /// The last entry that the original is known to have had.
    pub mark: EntryId,
    /// The last entry that a start would find, or `None` if it would refuse the copy as damaged.
    pub last: Option<EntryId>,
}

/// The damage that keeps a node from starting, and the entries that it has cost.
#[derive(Debug)]
pub struct Damage {
    pub cause: WalError,
    pub missing: Missing,
    /// The log's files continue the snapshot, and can be replayed up to the damage.
    pub is_cut_short: bool,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.missing, self.cause)
    }
}

#[derive(Debug)]
enum Source {
    Replayed {
        reader: LogReader,
        /// The older segments that are damaged or precede a damaged one. The log does without them.
        unused: Vec<PathBuf>,
    },
    Salvaged(Salvage),
}

impl OfflineDirectory {
    /// Locks the directory and reads its meta files. Returns `None` if the directory is not initialised.
    pub fn open(disk: &Disk, dir: &Path) -> Result<Option<OfflineDirectory>, WalError> {
        if MetaFiles::missing(disk, dir)? {
            return Ok(None);
        }
        let lock = disk.lock_dir(dir)?;
        let meta = MetaFiles::read(disk, dir)?;
        Ok(Some(OfflineDirectory { disk: disk.clone(), path: dir.to_owned(), meta, _lock: lock }))
    }

    /// The contents of the meta files.
    pub fn meta(&self) -> &Meta {
        &self.meta
    }

    /// Reads and checks the log, and reconciles it with the snapshot that ends at `snapshot` (C-5). A damaged log is
    /// salvaged (C-202). Returns `None` if the node has no log because it belongs to no cluster yet.
    /// `copied` is as in [`super::Options`]. A live copy is read like its original, to report what it lacks (C-225).
    pub fn log(&self, snapshot: Option<Position>, copied: Option<EntryId>) -> Result<Option<OfflineLog>, WalError> {
        let Some(owner) = owner(&self.meta) else { return Ok(None) };
        let evidence = EndEvidence::read(&self.disk, &self.path, owner, copied)?;
        let error = match self.replay(owner, evidence, snapshot) {
            Err(error) if error.is_loss() => error,
            replayed => return replayed.map(Some),
        };
        let base = snapshot.unwrap_or_else(|| Position::origin(owner.cluster));
        let salvage = Salvage::scan(&self.disk, &self.path, owner, evidence, base)?;
        if salvage.last.id.index == Index(0) {
            return Err(error);
        }
        let damage = (!salvage.is_redundant(&self.meta)).then(|| Damage {
            cause: error,
            missing: salvage.missing(&self.meta),
            is_cut_short: !salvage.lacks_snapshot && self.is_cut_short(owner, snapshot),
        });
        Ok(Some(OfflineLog {
            last: salvage.last,
            base,
            configurations: salvage.configurations.clone(),
            damage,
            commit: Commit::default(),
            source: Source::Salvaged(salvage),
        }))
    }

    /// Whether the files were copied from a node that had not stopped cleanly, and no start has used them yet (C-225).
    pub fn is_live_copy(&self) -> Result<bool, WalError> {
        let Some(owner) = owner(&self.meta) else { return Ok(false) };
        Ok(EndEvidence::read(&self.disk, &self.path, owner, None)?.is_live_copy)
    }

    /// Describes the log as a start would find it, if these files are a live copy or a short copy. `snapshot` is as in
    /// [`OfflineDirectory::log`].
    pub fn copy_mark(&self, snapshot: Option<Position>) -> Result<Option<CopyMark>, WalError> {
        let Some(owner) = owner(&self.meta) else { return Ok(None) };
        let evidence = EndEvidence::read(&self.disk, &self.path, owner, None)?;
        let copied = evidence.mark.filter(|_| evidence.is_live_copy).map(|mark| mark.last);
        let mark = copied.max(live_copy::kept_mark(&self.disk, &self.path, owner)?);
        // A damaged kept mark names no entry, but it still shows that the files are a copy.
        if mark.is_none() && !live_copy::has_kept_mark(&self.disk, &self.path) {
            return Ok(None);
        }
        let mark = mark.unwrap_or_default();
        match self.replay(owner, evidence.for_start(), snapshot) {
            Ok(log) => Ok(Some(CopyMark { mark, last: Some(log.last.id) })),
            Err(error) if error.is_loss() => Ok(Some(CopyMark { mark, last: None })),
            Err(error) => Err(error),
        }
    }

    /// Whether the node would start if its safety copy, which ends at `end`, were its newest snapshot (C-201).
    pub fn starts_from_safety_copy(&self, end: Position) -> Result<bool, WalError> {
        let Some(owner) = owner(&self.meta) else { return Ok(false) };
        let log = match self.is_live_copy()? {
            true => self.replay(owner, EndEvidence::default(), Some(end)).map(Some),
            false => self.log(Some(end), Some(end.id)),
        };
        match log {
            Ok(log) => Ok(log.is_some_and(|log| log.damage.is_none())),
            Err(error) if error.is_loss() => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn is_cut_short(&self, owner: Owner, snapshot: Option<Position>) -> bool {
        let Ok(mut segments) = recovery::open_segments(&self.disk, &self.path) else { return false };
        let first = segments.readable.first().and_then(|oldest| oldest.first_batch());
        match segments.replay(&View::default(), owner, EndEvidence::default(), snapshot, 0) {
            Err(WalError::Damaged { .. }) => {
                first.is_some_and(|first| first.before.id.index <= snapshot.unwrap_or_default().id.index)
            }
            replayed => replayed.is_ok(),
        }
    }

    fn replay(&self, owner: Owner, evidence: EndEvidence, snapshot: Option<Position>) -> Result<OfflineLog, WalError> {
        let mut segments = recovery::open_segments(&self.disk, &self.path)?;
        let reader = LogReader { view: std::sync::Arc::default() };
        let recovery::Replayed { tip, configurations, .. } =
            segments.replay(&reader.view, owner, evidence, snapshot, 0)?;
        let source = Source::Replayed { reader, unused: segments.lost };
        let commit = evidence.commit(&tip, &self.meta);
        Ok(OfflineLog { last: tip.last, base: tip.base, configurations, damage: None, commit, source })
    }

    /// Deletes the segments that a verified snapshot at `snapshot` covers (C-5). A damaged log stays as it is.
    pub fn delete_covered(&self, log: OfflineLog, snapshot: Index) -> Result<(), WalError> {
        let Source::Replayed { reader, unused } = log.source else { return Ok(()) };
        // A killed process may have left the newest segment unsynced, and it may become the only one.
        if let Some(newest) = reader.view.newest() {
            self.disk.open(&newest.path).and_then(|file| file.sync()).map_err(WalError::io("sync", &newest.path))?;
        }
        let covered = std::iter::from_fn(|| reader.view.remove_covered(snapshot));
        for path in unused.into_iter().chain(covered.map(|segment| segment.path.clone())) {
            self.disk.unlink(&path).map_err(WalError::io("remove", &path))?;
            self.disk.sync_dir(&self.path).map_err(WalError::io("sync", &self.path))?;
        }
        Ok(())
    }
}

impl OfflineLog {
    /// The next batch of entries after `position`, which must be in the log. Empty at the end of the log.
    pub fn entries_after(&self, position: Position) -> Result<Vec<Entry>, WalError> {
        if position.id.index >= self.last.id.index {
            return Ok(Vec::new());
        }
        let reader = match &self.source {
            Source::Replayed { reader, .. } => reader,
            Source::Salvaged(salvage) => return salvage.entries_after(position.id.index, READ_BYTES),
        };
        let next = position.id.index.next();
        match reader.read(next, READ_BYTES, position.id, Some(position.chain))? {
            ReadResult::Entries(entries) => Ok(entries),
            other => {
                Err(WalError::impossible(format!("the entry {next} of a log that ends at {:?}: {other:?}", self.last)))
            }
        }
    }
}
