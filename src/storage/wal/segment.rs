//! A segment file. It is created at its full size, written by one thread, and read by any thread through a memory map.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use base::disk::{self, Disk, Dropped, File, Map, Pages, RestartFiles};
use base::limits;
use bytes::Bytes;
use protocol::{Entry, Position};

use super::index::Marks;
use super::record::{self, Batch, FilePosition, Record, SegmentHeader};
use super::{WalError, Writes};

/// The file name of a segment that is being prepared. A file with this name is never part of the log.
pub(super) const UNFINISHED_NAME: &str = "log-next.tmp";
/// The name of the operation that syncs an unfinished segment. If it fails, the file is discarded.
pub(super) const SYNC_NEW: &str = "sync the new file";
/// A new segment is synced each time this many bytes of zeroes have been written, so that the zeroes never delay a sync of the log for long.
const FILL_SYNC_BYTES: u64 = 1024 * 1024;
/// The space for the records that a start and an election add to the log.
const START_BYTES: u64 = 1024;

/// A readable segment, shared by the writer and the readers. The file is unmapped when the last reference is dropped.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) header: SegmentHeader,
    pub(super) path: PathBuf,
    map: Map,
    /// Bytes before this offset never change again (C-1). The writer raises the offset after each sync, and never lowers it.
    readable: AtomicU64,
    /// The index of the entries in this segment.
    pub(super) marks: Marks,
}

/// The segment being written. Only the owner of this value writes to the file.
#[derive(Debug)]
pub(super) struct Active {
    pub(super) segment: Arc<Segment>,
    pub(super) file: File,
    /// The offset of the next record.
    pub(super) end: u64,
    /// No record may end after this offset.
    limit: u64,
}

pub(super) fn file_name(sequence: u64) -> String {
    format!("log-{sequence:016}")
}

/// Whether `name` is the file name of a finished segment.
pub(super) fn is_segment(name: &Path) -> bool {
    let digits = name.to_str().and_then(|name| name.strip_prefix("log-"));
    digits.is_some_and(|digits| digits.len() == 16 && digits.bytes().all(|byte| byte.is_ascii_digit()))
}

/// The paths of the finished segments in `dir`, ordered by name.
pub(super) fn paths(disk: &Disk, dir: &Path) -> Result<Vec<PathBuf>, WalError> {
    let names = disk.list(dir).map_err(WalError::io("list", dir))?;
    Ok(names.iter().filter(|name| is_segment(name)).map(|name| dir.join(name)).collect())
}

/// A segment being prepared: a file under a temporary name, which is either recycled or being filled with blocks that read as zeroes.
///
/// The file gets its final name only once it is durable, so a file with a segment's name and an invalid header is damaged.
#[derive(Debug)]
pub(super) struct Unfinished {
    file: File,
    path: PathBuf,
    header: SegmentHeader,
    filled: u64,
    /// All blocks of the file have been allocated.
    is_allocated: bool,
    is_restart_file: bool,
    /// The records that were copied from the segment that this one replaces.
    copied: Vec<u8>,
}

impl Unfinished {
    /// Creates an empty file, replacing any file left by an interrupted preparation.
    pub(super) fn begin(
        disk: &Disk,
        dir: &Path,
        header: SegmentHeader,
        writes: Writes,
    ) -> Result<Unfinished, WalError> {
        let path = Unfinished::path(dir);
        remove_unfinished(disk, dir)?;
        let file = disk.create(&path).map_err(WalError::io("create", &path))?;
        Ok(Unfinished::unfilled(file, path, header, writes))
    }

    /// Starts from a restart file, if there is one. The file keeps its name until it is complete.
    pub(super) fn over(
        disk: &Disk,
        dir: &Path,
        restart_files: &RestartFiles,
        header: SegmentHeader,
        writes: Writes,
    ) -> Result<Option<Unfinished>, WalError> {
        let found = restart_files.open(disk).map_err(WalError::sync(dir))?;
        Ok(found.map(|(path, file)| Unfinished {
            is_restart_file: true,
            ..Unfinished::unfilled(file, path.to_owned(), header, writes)
        }))
    }

    fn unfilled(mut file: File, path: PathBuf, header: SegmentHeader, writes: Writes) -> Unfinished {
        if writes == Writes::Direct {
            file.prefer_direct();
        }
        Unfinished { file, path, header, filled: 0, is_allocated: false, is_restart_file: false, copied: Vec::new() }
    }

    pub(super) fn path(dir: &Path) -> PathBuf {
        dir.join(UNFINISHED_NAME)
    }

    /// Starts from the spare file at [`Unfinished::path`], whose old records stay in place. They are invalid under the new header's salt (C-2).
    /// Returns `None` if the file is unsuitable; [`Unfinished::begin`] then deletes it.
    pub(super) fn reuse(disk: &Disk, dir: &Path, header: SegmentHeader) -> Result<Option<Unfinished>, WalError> {
        let path = Unfinished::path(dir);
        let file = disk.open_to_reuse(&path, header.bytes).map_err(WalError::io("open", &path))?;
        Ok(file.map(|file| Unfinished {
            file,
            path,
            header,
            filled: header.bytes,
            is_allocated: true,
            is_restart_file: false,
            copied: Vec::new(),
        }))
    }

    /// The bytes filled so far.
    pub(super) fn filled(&self) -> u64 {
        self.filled
    }

    pub(super) fn is_filled(&self) -> bool {
        self.filled == self.header.bytes
    }

    /// The bytes of records that the finished segment can hold.
    pub(super) fn capacity(&self) -> u64 {
        self.header.bytes - record::RECORDS_AT
    }

    /// Writes up to `bytes` more zeroes. Also starts their write-back to disk, unless the file is now completely filled.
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

    /// Like [`Unfinished::fill`], but allocates blocks that read as zeroes without writing them. If allocation fails, writes zeroes instead,
    /// which can draw on the reserve (C-41a).
    ///
    /// The first call allocates the whole rest of the file. A file allocated in steps would have dozens of extents. They would not fit in the
    /// inode, so each sync of the log would have to write an extra block of extents.
    pub(super) fn allocate(&mut self, bytes: u64) -> Result<(), WalError> {
        self.is_allocated = self.is_allocated || self.file.allocate_unwritten(self.filled, self.header.bytes).is_ok();
        if !self.is_allocated {
            return self.fill(bytes);
        }
        self.filled = self.header.bytes.min(self.filled + bytes);
        Ok(())
    }

    /// Shortens the segment to its filled length or to `bytes`, whichever is larger.
    pub(super) fn shorten(&mut self, bytes: u64) {
        self.header.bytes = self.header.bytes.min(self.filled.max(bytes));
    }

    fn fill_rest(&mut self) -> Result<(), WalError> {
        while !self.is_filled() {
            self.fill(FILL_SYNC_BYTES)?;
        }
        Ok(())
    }

    /// Writes the records of `old` at the same offsets, under the new salt. `pages` keeps them for the next append.
    pub(super) fn copy_records(&mut self, old: &Segment, pages: &mut Pages) -> Result<(), WalError> {
        self.fill_rest()?;
        let bytes = old.bytes();
        let salt = self.header.salt;
        let mut offset = record::RECORDS_AT;
        let out = pages.begin(offset, bytes.len());
        while offset < bytes.len() as u64 {
            let (found, end) = record::read(bytes, old.salt(), offset).map_err(|error| old.damaged(offset, error.0))?;
            match found {
                Record::Batch(batch) => record::write_batch(out, salt, offset, &batch),
                Record::Base(base) => record::write_base(out, salt, offset, &base),
                Record::Entry(header, body) => {
                    record::write_entry(out, salt, offset, &Entry { header, body: Bytes::copy_from_slice(body) });
                }
            }
            offset = end;
        }
        self.copied = pages.appended().to_vec();
        self.file.append(pages).map_err(WalError::io("write", &self.path))
    }

    /// The header, and the proof of the copied records. The Batch after them could be lost with their last page.
    fn first_page(&self) -> Vec<u8> {
        let mut page = self.header.encode().to_vec();
        if !self.copied.is_empty() {
            let segment = self.header.sequence;
            let synced_to = FilePosition { segment, offset: record::RECORDS_AT + self.copied.len() as u64 };
            let proof = Batch { segment, number: 0, synced_to, before: Position::default() };
            record::write_batch(&mut page, self.header.salt, record::COPY_PROOF_AT, &proof);
        }
        page
    }

    /// Checks that the disk has the header and the copied records, because the rename destroys the originals.
    fn read_back(&self, disk: &Disk, header: &[u8]) -> io::Result<()> {
        let file = disk.open(&self.path)?;
        file.drop_cache()?;
        let mut found = vec![0; record::RECORDS_AT as usize + self.copied.len()];
        file.read_at(0, &mut found)?;
        match found.starts_with(header) && found.ends_with(&self.copied) {
            true => Ok(()),
            false => {
                Err(io::Error::other("the disk has not stored what was written. The log is unchanged; check the disk"))
            }
        }
    }

    /// Fills the rest of the file, writes its header and gives it its final name. The contents are durable before the
    /// name, and both are when this returns. May be retried if the disk is full.
    pub(super) fn complete(&mut self, disk: &Disk, dir: &Path) -> Result<(), WalError> {
        self.fill_rest()?;
        // The file is too long if the segment was shortened after allocation, or if a write failed partway on a full disk.
        if self.file.size().map_err(WalError::io("read", &self.path))? > self.header.bytes {
            self.file.truncate(self.header.bytes).map_err(WalError::io("shorten", &self.path))?;
        }
        let path = dir.join(file_name(self.header.sequence));
        let header = self.first_page();
        let mut page = Pages::default();
        page.begin(0, header.len()).extend_from_slice(&header);
        self.file.append(&mut page).map_err(WalError::io("write", &self.path))?;
        self.sync()?;
        if !self.copied.is_empty() {
            self.read_back(disk, &header).map_err(WalError::io("read back", &self.path))?;
        }
        let rename = if self.is_restart_file { Disk::exchange } else { Disk::rename };
        rename(disk, &self.path, &path).map_err(WalError::io("rename to", &path))?;
        self.path = path;
        disk.sync_dir(dir).map_err(WalError::sync(dir))
    }

    /// Opens the completed segment for writing.
    pub(super) fn open(self) -> Result<Active, WalError> {
        let Unfinished { file, path, header, is_restart_file, copied, .. } = self;
        let end = record::RECORDS_AT + copied.len() as u64;
        // The next start can get this file back only by replacing the segment, which must stay short for that (C-4).
        let limit = if is_restart_file { (header.bytes / 4).max(end + START_BYTES) } else { header.bytes };
        let map = file.map().map_err(WalError::io("map", &path))?;
        let segment = Segment::new(header, path, map, record::RECORDS_AT);
        Ok(Active { segment: Arc::new(segment), file, end, limit })
    }

    /// Syncs the file. Some file systems report a full disk only at this point. The file is then written anew (C-6), which loses no entries.
    fn sync(&self) -> Result<(), WalError> {
        self.file.sync().map_err(WalError::io(SYNC_NEW, &self.path))
    }
}

/// Reads the whole file into the page cache. An unreadable sector is reported as damage here, whereas an access through the memory map would
/// kill the process.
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

/// Removes the file left by an interrupted preparation, if any.
pub(super) fn remove_unfinished(disk: &Disk, dir: &Path) -> Result<(), WalError> {
    let unfinished = Unfinished::path(dir);
    match disk.unlink(&unfinished) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result.map_err(WalError::io("remove", &unfinished)),
    }
}

impl Segment {
    fn new(header: SegmentHeader, path: PathBuf, map: Map, readable: u64) -> Segment {
        let marks = Marks::new(header.bytes);
        Segment { header, path, map, readable: AtomicU64::new(readable), marks }
    }

    /// Opens a segment written by an earlier process. The file is synced and dropped from the page cache, so that reads return what is on the
    /// disk (C-6). The segment is never written again (C-4).
    pub(super) fn open(disk: &Disk, path: PathBuf) -> Result<Segment, WalError> {
        let file = disk.open(&path).map_err(WalError::io("open", &path))?;
        let dropped = file.drop_cache().map_err(WalError::io("sync and re-read", &path))?;
        if dropped == Dropped::Unverified {
            log::warn!("{}: read through the page cache, which may differ from the disk", path.display());
            let text =
                "the log was read through the page cache at the start, because its file system has no direct reads";
            base::cautions::raise(base::cautions::Caution::UnverifiedReads, text);
        }
        read_once(&file, &path)?;
        let map = file.map().map_err(WalError::io("map", &path))?;
        let damaged = |reason: &str| WalError::Damaged { path: path.clone(), offset: 0, reason: reason.into() };
        // SAFETY: the file is not written while it is mapped: the directory is locked, and a process changes a segment
        // that it found at startup only as a spare or a restart file. Recovery drops the map of a segment that it replaces.
        let bytes = unsafe { map.slice(0..map.size()) };
        let header = SegmentHeader::decode(bytes).map_err(|error| match error.0 {
            record::OTHER_VERSION => WalError::Newer { path: path.clone() },
            reason => damaged(reason),
        })?;
        // Older versions leave trailing zeroes in a segment that they created on a full disk.
        if !bytes.get(header.bytes as usize..).is_some_and(|following| following.iter().all(|byte| *byte == 0)) {
            return Err(damaged("the file's length does not match its header"));
        }
        Ok(Segment::new(header, path, map, header.bytes))
    }

    /// The bytes that never change again, from the start of the file.
    pub(super) fn bytes(&self) -> &[u8] {
        // Pairs with `publish`.
        let readable = self.readable.load(Ordering::Acquire);
        // SAFETY: C-1: the only writer appends at or after `readable`, and `readable` never falls while that writer exists.
        unsafe { self.map.slice(0..readable) }
    }

    /// Makes the bytes before `end` readable. They must be written and synced.
    pub(super) fn publish(&self, end: u64) {
        let before = self.readable.fetch_max(end, Ordering::Release); // pairs with `bytes`
        assert!(before <= end && end <= self.header.bytes, "the readable part of a segment only grows");
    }

    /// Recovery only: sets the end of the log within this segment. Later bytes are not part of the log.
    pub(super) fn publish_cut(&self, end: u64) {
        self.readable.store(end, Ordering::Release); // pairs with `bytes`
    }

    /// Whether the segment has no record after its first Batch.
    pub(super) fn is_blank(&self) -> bool {
        let following = record::RECORDS_AT + record::BATCH_BYTES;
        self.first_batch().is_none() || record::read(self.bytes(), self.salt(), following).is_err()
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

    /// The first Batch, if it is valid. A segment without a valid first Batch is not part of the log.
    pub(super) fn first_batch(&self) -> Option<Batch> {
        match record::read(self.bytes(), self.salt(), record::RECORDS_AT) {
            Ok((record::Record::Batch(batch), _)) if batch.segment == self.header.sequence => Some(batch),
            _ => None,
        }
    }
}

impl Active {
    /// The remaining capacity in bytes.
    pub(super) fn capacity(&self) -> u64 {
        self.limit - self.end
    }
}
