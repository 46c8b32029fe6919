//! Takes obsolete segments out of the log, and keeps their files for reuse (C-2, C-5).
//!
//! Deleting a segment can occupy the disk for tens of milliseconds, and writing into newly allocated blocks makes each sync update the file
//! system's metadata. Overwriting an old file avoids both costs.
//!
//! ```text
//! log-N  --rename, sync the directory-->  log-spare-N.tmp  --new header, sync, rename-->  log-M
//! ```
//!
//! On ext4 mounted with `discard`, a deletion and the sync of the directory take 12 to 27 ms each. Recycling needs
//! direct I/O, because the page cache would read each old page before a partial write. Its cost is that removed values
//! remain in a spare file until it is overwritten.
#![forbid(unsafe_code)]

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use base::disk::{self, Disk, File};

use super::WalError;
use super::segment::Segment;
use crate::unlinked::Unlinked;

pub(super) const SPARE_PREFIX: &str = "log-spare-";

/// The obsolete segments and spare files of one log. All methods may be called from any thread.
#[derive(Debug)]
pub(super) struct Recycler {
    disk: Disk,
    dir: PathBuf,
    segment_bytes: u64,
    /// This lock is never held during I/O, so the log's writer does not wait for it.
    files: Mutex<Files>,
    /// Held for a whole step, so that segments leave the directory strictly in order (C-5).
    stepping: Mutex<()>,
    pub(super) unlinked: Unlinked,
}

#[derive(Debug, Default)]
struct Files {
    /// Segments that a snapshot covers and that still have their names, oldest first.
    obsolete: VecDeque<Arc<Segment>>,
    spares: Vec<PathBuf>,
    /// The number of segments that remained at the last compaction. The log will need about that many files before the next compaction.
    demand: usize,
    /// The file system cannot overwrite old files efficiently.
    is_reuse_slow: bool,
    /// The number of spare files that the disk has space for, if it is limited (C-41b).
    spares_allowed: Option<usize>,
    /// The disk was too full even to remove a file.
    is_paused: bool,
}

impl Files {
    fn spares_max(&self) -> usize {
        if self.is_reuse_slow { 0 } else { self.spares_allowed.unwrap_or(usize::MAX).min(self.demand + 1) }
    }
}

impl Recycler {
    pub(super) fn new(disk: &Disk, dir: &Path, segment_bytes: u64) -> Recycler {
        let (files, stepping) = (Mutex::default(), Mutex::default());
        Recycler {
            disk: disk.clone(),
            dir: dir.to_owned(),
            segment_bytes,
            files,
            stepping,
            unlinked: Unlinked::default(),
        }
    }

    /// Takes over the spare files of an earlier process.
    pub(super) fn adopt_spares(&self) -> Result<(), WalError> {
        let names = self.disk.list(&self.dir).map_err(WalError::io("list", &self.dir))?;
        let spares = names.iter().filter(|name| name.to_string_lossy().starts_with(SPARE_PREFIX));
        let spares: Vec<PathBuf> = spares.map(|name| self.dir.join(name)).collect();
        if !spares.is_empty() {
            // The process may have been killed between a rename and its sync.
            self.disk.sync_dir(&self.dir).map_err(WalError::sync(&self.dir))?;
        }
        *self.files() = Files { demand: spares.len(), spares, ..Files::default() };
        Ok(())
    }

    /// Queues the oldest segment of the log, which has `remaining` later segments. Does no I/O.
    pub(super) fn release(&self, segment: Arc<Segment>, remaining: usize) {
        let mut files = self.files();
        files.obsolete.push_back(segment);
        (files.demand, files.is_paused) = (remaining, false);
        // The limit was computed while this file counted as a part of the log. Keeping it takes no more space.
        files.spares_allowed = files.spares_allowed.map(|allowed| allowed.saturating_add(1));
    }

    /// Records whether the file system lets old files be overwritten efficiently.
    pub(super) fn set_reusable(&self, is_reusable: bool) {
        self.files().is_reuse_slow = !is_reusable;
    }

    /// Has obsolete segments and spare files deleted, as far as they take more than `bytes`.
    pub(super) fn limit_spares(&self, bytes: u64) {
        let mut files = self.files();
        files.spares_allowed = usize::try_from(bytes / self.segment_bytes).ok();
        files.is_paused = false;
    }

    /// The bytes of the obsolete segments and the spare files.
    pub(super) fn spare_bytes(&self) -> u64 {
        let files = self.files();
        let obsolete: u64 = files.obsolete.iter().map(|segment| segment.header.bytes).sum();
        obsolete + files.spares.len() as u64 * self.segment_bytes
    }

    /// Whether [`Recycler::step`] has work to do.
    pub(super) fn needed(&self) -> bool {
        let files = self.files();
        !files.is_paused && (!files.obsolete.is_empty() || files.spares.len() > files.spares_max())
    }

    /// Deletes one surplus spare file, or else takes the oldest obsolete segment out of the log. Returns false if there was nothing to do.
    pub(super) fn step(&self) -> Result<bool, WalError> {
        let _stepping = self.stepping.lock().expect("no panic holds it");
        let mut files = self.files();
        let has_space = files.spares.len() < files.spares_max();
        let result = if files.spares.len() > files.spares_max() {
            let spare = files.spares.pop().expect("there is a surplus");
            drop(files);
            self.delete_spare(spare)
        } else {
            let Some(oldest) = files.obsolete.pop_front() else { return Ok(false) };
            drop(files);
            self.retire(oldest, has_space)
        };
        result.map(|()| true).inspect_err(|_| self.files().is_paused = true)
    }

    /// Renames a spare file to `path`. Returns false if there is none.
    pub(super) fn move_spare_to(&self, path: &Path) -> Result<bool, WalError> {
        let Some(spare) = self.files().spares.pop() else { return Ok(false) };
        match self.disk.rename(&spare, path) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false), // an operator may delete spare files
            Err(error) => {
                let error = WalError::io("rename", &spare)(error);
                self.files().spares.push(spare);
                Err(error)
            }
        }
    }

    /// Durably removes the segment's name. If that fails, the segment and all later ones stay.
    fn retire(&self, mut segment: Arc<Segment>, has_space: bool) -> Result<(), WalError> {
        // A file that a reader still maps must never change (C-2).
        let is_unread = Arc::get_mut(&mut segment).is_some();
        let is_wanted = has_space && is_unread && segment.header.bytes == self.segment_bytes;
        let spare = self.dir.join(format!("{SPARE_PREFIX}{:016}.tmp", segment.header.sequence));
        let renamed = is_wanted.then(|| self.disk.rename(&segment.path, &spare));
        let is_kept = matches!(renamed, Some(Ok(())));
        let removed = match renamed {
            Some(Err(error)) if !disk::is_full(&error) => Err(error),
            Some(Ok(())) => Ok(None),
            _ if is_unread => self.unlinked.remove(&self.disk, &segment.path),
            _ => self.disk.unlink(&segment.path).map(|()| None),
        };
        let removed = match removed {
            Ok(removed) => removed,
            Err(error) => {
                let error = WalError::io("remove", &segment.path)(error);
                self.files().obsolete.push_front(segment);
                return Err(error);
            }
        };
        base::mark!("wal: segment removed");
        drop(segment);
        // Without this sync, a power cut could bring back the old name after the file has got a new header.
        self.sync_removal(removed)?;
        if is_kept {
            self.files().spares.push(spare);
        }
        Ok(())
    }

    fn delete_spare(&self, spare: PathBuf) -> Result<(), WalError> {
        match self.unlinked.remove(&self.disk, &spare) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                let error = WalError::io("remove", &spare)(error);
                self.files().spares.push(spare);
                Err(error)
            }
            // Some file systems count the blocks as free only after the sync.
            removed => self.sync_removal(removed.unwrap_or(None)),
        }
    }

    fn sync_removal(&self, removed: Option<File>) -> Result<(), WalError> {
        self.disk.sync_dir(&self.dir).map_err(WalError::sync(&self.dir))?;
        self.unlinked.free_later(removed);
        Ok(())
    }

    fn files(&self) -> MutexGuard<'_, Files> {
        self.files.lock().expect("no panic holds it")
    }
}
