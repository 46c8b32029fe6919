//! One segment file: made in one piece, written by one thread, read through its mapping by any.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;

use crate::disk::{self, Disk, Dropped, File, Map, Pages};
use crate::limits;

use super::index::Marks;
use super::record::{self, FilePosition, SegmentHeader};
use super::{WalError, Writes};

/// The name that a segment has while it is being prepared: never part of the log.
const UNFINISHED_NAME: &str = "log-next.tmp";
/// The operation after whose failure an unfinished segment is not used any more.
pub(super) const SYNC_NEW: &str = "sync the new file";
/// How often the zeroes of a new segment are synced, in bytes: other logs' syncs must not wait long behind them.
const FILL_SYNC_BYTES: u64 = 1024 * 1024;

/// A segment that can be read. Shared by the writer and the readers; the file is unmapped when the last one lets go.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) header: SegmentHeader,
    pub(super) path: PathBuf,
    map: Map,
    /// Bytes before this never change again (C-1): the writer moves it up after a sync, never down.
    readable: AtomicU64,
    /// Where entries are.
    pub(super) marks: Marks,
}

/// The segment that is written. Only its owner writes to the file.
#[derive(Debug)]
pub(super) struct Active {
    pub(super) segment: Arc<Segment>,
    pub(super) file: File,
    /// Where the next record goes.
    pub(super) end: u64,
}

/// The file name of a segment.
pub(super) fn file_name(sequence: u64) -> String {
    format!("log-{sequence:016}")
}

/// True for names of finished segments.
pub(super) fn is_segment(name: &Path) -> bool {
    let digits = name.to_str().and_then(|name| name.strip_prefix("log-"));
    digits.is_some_and(|digits| digits.len() == 16 && digits.bytes().all(|byte| byte.is_ascii_digit()))
}

/// A new segment on its way: a file that is given its blocks, all of which read as zeroes, under a name that is no segment's.
///
/// The name appears only when everything else is durable, so a file with a segment's name and a bad header is damage.
#[derive(Debug)]
pub(super) struct Unfinished {
    file: File,
    path: PathBuf,
    header: SegmentHeader,
    filled: u64,
    /// All of its blocks were allocated.
    is_allocated: bool,
}

impl Unfinished {
    /// An empty file, in place of what an interrupted one left.
    pub(super) fn begin(
        disk: &Disk,
        dir: &Path,
        header: SegmentHeader,
        writes: Writes,
    ) -> Result<Unfinished, WalError> {
        let path = dir.join(UNFINISHED_NAME);
        remove_unfinished(disk, dir)?;
        let mut file = disk.create(&path).map_err(WalError::io("create", &path))?;
        if writes == Writes::Direct {
            file.prefer_direct();
        }
        Ok(Unfinished { file, path, header, filled: 0, is_allocated: false })
    }

    /// Bytes that are filled so far.
    pub(super) fn filled(&self) -> u64 {
        self.filled
    }

    pub(super) fn is_filled(&self) -> bool {
        self.filled == self.header.bytes
    }

    /// Bytes that it will have room for.
    pub(super) fn room(&self) -> u64 {
        self.header.bytes - record::RECORDS_AT
    }

    /// At most so many bytes of zeroes more. Unless they are the last, they are on their way to the disk when this returns.
    pub(super) fn fill(&mut self, bytes: u64) -> Result<(), WalError> {
        let end = self.header.bytes.min(self.filled + bytes);
        let is_sync_due = end / FILL_SYNC_BYTES > self.filled / FILL_SYNC_BYTES;
        while self.filled < end {
            self.filled += self.file.write_zeroes(self.filled..end).map_err(WalError::io("fill", &self.path))?;
        }
        if !self.is_filled() && (is_sync_due || !self.file.start_writeback()) {
            self.sync()?;
        }
        Ok(())
    }

    /// As [`Unfinished::fill`], with blocks that read as zeroes and are not written. Where these are not to be had, zeroes are
    /// written, which draws on the reserve (C-41).
    ///
    /// The first call allocates all the rest: a file that is allocated in steps has dozens of extents, which no longer fit its inode, and
    /// each sync of the log then writes one block more.
    pub(super) fn allocate(&mut self, bytes: u64) -> Result<(), WalError> {
        self.is_allocated = self.is_allocated || self.file.allocate_unwritten(self.filled, self.header.bytes).is_ok();
        if !self.is_allocated {
            return self.fill(bytes);
        }
        self.filled = self.header.bytes.min(self.filled + bytes);
        Ok(())
    }

    /// Makes it shorter: as long as it is filled, or as `bytes`, if that is more.
    pub(super) fn shorten(&mut self, bytes: u64) {
        self.header.bytes = self.header.bytes.min(self.filled.max(bytes));
    }

    /// Fills what is left, and gives it its header and its name; all of that is durable when this returns. Without space it may
    /// be called again.
    pub(super) fn complete(&mut self, disk: &Disk, dir: &Path) -> Result<(), WalError> {
        while !self.is_filled() {
            self.fill(FILL_SYNC_BYTES)?;
        }
        // Behind the end lie allocated blocks if it was shortened, or a part of a write that found no space.
        if self.file.size().map_err(WalError::io("read", &self.path))? > self.header.bytes {
            self.file.truncate(self.header.bytes).map_err(WalError::io("shorten", &self.path))?;
        }
        let path = dir.join(file_name(self.header.sequence));
        let (header, mut page) = (self.header.encode(), Pages::default());
        page.begin(0, header.len()).extend_from_slice(&header);
        self.file.append(&mut page).map_err(WalError::io("write", &self.path))?;
        self.sync()?;
        disk.rename(&self.path, &path).map_err(WalError::io("rename to", &path))?;
        self.path = path;
        sabotage!(NoDirectorySync, disk.sync_dir(dir), Ok(())).map_err(WalError::sync(dir))
    }

    /// The segment, once it is complete.
    pub(super) fn open(self) -> Result<Active, WalError> {
        let Unfinished { file, path, header, .. } = self;
        let map = file.map().map_err(WalError::io("map", &path))?;
        let segment = Segment::new(header, path, map, record::RECORDS_AT);
        Ok(Active { segment: Arc::new(segment), file, end: record::RECORDS_AT })
    }

    /// Some file systems say only here that they are full. The file is given up then (C-6): nobody needs it yet.
    fn sync(&self) -> Result<(), WalError> {
        self.file.sync().map_err(WalError::io(SYNC_NEW, &self.path))
    }
}

/// Reads all of a file into the page cache: where the disk cannot, that is damage, and not the end of the process that it is in a
/// map.
fn read_once(file: &File, path: &Path) -> Result<(), WalError> {
    let (bytes, mut offset) = (file.size().map_err(WalError::io("read", path))?, 0);
    let mut piece = vec![0; limits::SNAPSHOT_BLOCK_BYTES];
    while offset < bytes {
        let some = (piece.len() as u64).min(bytes - offset);
        file.read_at(offset, &mut piece[..some as usize]).map_err(|error| match disk::is_unreadable(&error) {
            true => WalError::Damaged {
                path: path.to_owned(),
                offset,
                reason: format!("the disk cannot read it ({error})"),
            },
            false => WalError::io("read", path)(error),
        })?;
        offset += some;
    }
    Ok(())
}

/// Removes what an interrupted one left.
pub(super) fn remove_unfinished(disk: &Disk, dir: &Path) -> Result<(), WalError> {
    let unfinished = dir.join(UNFINISHED_NAME);
    match disk.unlink(&unfinished) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        result => result.map_err(WalError::io("remove", &unfinished)),
    }
}

impl Segment {
    fn new(header: SegmentHeader, path: PathBuf, map: Map, readable: u64) -> Segment {
        let marks = Marks::new(header.bytes);
        Segment { header, path, map, readable: AtomicU64::new(readable), marks }
    }

    /// Opens a segment of an earlier life for reading. What it holds is durable, and what is read is what the disk
    /// holds (C-6). It is never written again (C-4).
    pub(super) fn open(disk: &Disk, path: PathBuf) -> Result<Segment, WalError> {
        let file = disk.open(&path).map_err(WalError::io("open", &path))?;
        let dropped = sabotage!(RecoveredNotSynced, file.drop_cache(), Ok(Dropped::Yes))
            .map_err(WalError::io("sync and re-read", &path))?;
        if dropped == Dropped::Unverified {
            log::warn!("{}: read through the page cache, which may differ from the disk", path.display());
        }
        read_once(&file, &path)?;
        let map = file.map().map_err(WalError::io("map", &path))?;
        let damaged = |reason: &str| WalError::Damaged { path: path.clone(), offset: 0, reason: reason.into() };
        // SAFETY: nobody writes to this file any more: the directory is locked, and a start never writes to the
        // segments it finds.
        let bytes = unsafe { map.slice(0..map.size()) };
        let header = SegmentHeader::decode(bytes).map_err(|error| match error.0 {
            record::OTHER_VERSION => WalError::refused(format!("{}: {}: start that one", path.display(), error.0)),
            reason => damaged(reason),
        })?;
        // Older versions leave zeroes behind a segment that they have made on a full disk.
        if !bytes.get(header.bytes as usize..).is_some_and(|behind| behind.iter().all(|byte| *byte == 0)) {
            return Err(damaged("the file has not the length that its header says"));
        }
        Ok(Segment::new(header, path, map, header.bytes))
    }

    /// The bytes that never change again, from the start of the file.
    pub(super) fn bytes(&self) -> &[u8] {
        // Partner: `publish`.
        let readable = self.readable.load(Ordering::Acquire);
        // SAFETY: C-1: the one writer appends only at or behind `readable`, and it only rises.
        unsafe { self.map.slice(0..readable) }
    }

    /// Everything before `end` is written and synced.
    pub(super) fn publish(&self, end: u64) {
        let before = self.readable.fetch_max(end, Ordering::Release); // partner: `bytes`
        assert!(before <= end && end <= self.header.bytes, "the readable part of a segment only grows");
    }

    /// Recovery's: the log ends here in this segment; the bytes behind are not part of it.
    pub(super) fn publish_cut(&self, end: u64) {
        self.readable.store(end, Ordering::Release); // partner: `bytes`
    }

    /// True if there is nothing behind the first Batch.
    pub(super) fn is_blank(&self) -> bool {
        let behind = record::RECORDS_AT + record::BATCH_BYTES;
        self.first_batch().is_none() || record::read(self.bytes(), self.salt(), behind).is_err()
    }

    pub(super) fn salt(&self) -> u64 {
        self.header.salt
    }

    pub(super) fn position(&self, offset: u64) -> FilePosition {
        FilePosition { segment: self.header.sequence, offset }
    }

    pub(super) fn damaged(&self, offset: u64, reason: impl Into<String>) -> WalError {
        WalError::Damaged { path: self.path.clone(), offset, reason: reason.into() }
    }

    /// The first Batch, if there is a valid one: without it the segment is not part of the log.
    pub(super) fn first_batch(&self) -> Option<record::Batch> {
        match record::read(self.bytes(), self.salt(), record::RECORDS_AT) {
            Ok((record::Record::Batch(batch), _)) if batch.segment == self.header.sequence => Some(batch),
            _ => None,
        }
    }
}

impl Active {
    /// Bytes that still fit.
    pub(super) fn room(&self) -> u64 {
        self.segment.header.bytes - self.end
    }
}
