//! Measures the snapshot files, and gives up all but one after that one has been read back (C-41b).

use base::disk::Disk;
use kv::snapshot::Piece;
use protocol::Index;

use super::reader::SnapshotReader;
use super::{Kept, Progress, SnapshotError, Snapshots, Summary, unless_gone};

/// A snapshot that is being read back, so that it may become the only one.
#[derive(Debug)]
pub struct ReadBack {
    summary: Summary,
    reader: SnapshotReader,
}

impl ReadBack {
    pub fn begin(snapshots: &Snapshots, index: Index) -> Result<ReadBack, SnapshotError> {
        let Kept { summary, path, .. } = snapshots.find(index)?;
        let file = snapshots.disk.open_to_read(path).map_err(SnapshotError::io("open", path))?;
        // The page cache would hide what the disk has lost.
        file.uncache();
        Ok(ReadBack { summary: *summary, reader: SnapshotReader::over(file, path.clone())? })
    }

    /// The last index of the snapshot.
    pub fn index(&self) -> Index {
        self.summary.position.id.index
    }

    /// Verifies one block. The result is [`Progress::Abandoned`] if the snapshot is no longer the newest good one.
    pub fn step(&mut self, snapshots: &Snapshots) -> Result<Progress<()>, SnapshotError> {
        if snapshots.newest_good() != Some(self.summary) {
            return Ok(Progress::Abandoned);
        }
        let is_whole = matches!(self.reader.next()?, Piece::End(_));
        Ok(if is_whole { Progress::Done(()) } else { Progress::More })
    }
}

impl Snapshots {
    /// The newest snapshot that is not suspect.
    pub fn newest_good(&self) -> Option<Summary> {
        self.kept.iter().rfind(|kept| !kept.is_suspect).map(|kept| kept.summary)
    }

    /// The bytes of all complete snapshots, including damaged ones.
    pub fn bytes(&self) -> u64 {
        self.kept().map(|kept| kept.bytes).sum::<u64>() + self.damaged_bytes
    }

    /// The bytes of the removed snapshots that are still being sent, and so still take space.
    pub fn held_bytes(&self) -> u64 {
        self.removed.iter().filter(|(senders, _)| senders.strong_count() > 0).map(|(_, bytes)| bytes).sum()
    }

    /// The bytes of the partly received snapshots.
    pub fn part_bytes(&self) -> u64 {
        self.parts().unwrap_or_default().iter().map(|(_, path)| self.size_of(path)).sum()
    }

    /// Removes the partly received snapshots. No transfer may be in progress.
    pub fn remove_parts(&self) -> Result<(), SnapshotError> {
        self.remove_parts_up_to(Index(u64::MAX))?;
        self.sync_dir()
    }

    /// Removes all snapshots but the one at `verified`, which must have been read back. The next snapshot is written
    /// over the largest of them, unless that is damaged or being read.
    pub fn keep_only(&mut self, verified: Index) -> Result<(), SnapshotError> {
        let only = self.find(verified)?.summary;
        while let Some(place) = self.kept.iter().position(|kept| kept.summary != only) {
            let Kept { path, is_suspect, .. } = &self.kept[place];
            let is_reusable = !is_suspect && !self.kept[place].is_being_read();
            let remove = if is_reusable { Disk::recycle } else { Disk::unlink };
            unless_gone(remove(&self.disk, path).map_err(SnapshotError::io("remove", path)))?;
            self.forget(place);
        }
        self.keep_damaged(0)?;
        self.remove_parts_up_to_newest()?;
        self.sync_dir()
    }
}
