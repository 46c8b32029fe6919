//! Measures the snapshot files, and gives up all but one after that one has been read back (C-41).

use protocol::Index;

use crate::kv::snapshot::Piece;

use super::reader::SnapshotReader;
use super::{unless_gone, Kept, Progress, SnapshotError, Snapshots, Summary};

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

    /// Verifies one block. After the last one, removes all other snapshot files. The result is
    /// [`Progress::Abandoned`] if the snapshot is no longer the newest good one.
    pub fn step(&mut self, snapshots: &mut Snapshots) -> Result<Progress<()>, SnapshotError> {
        if snapshots.newest_good() != Some(self.summary) {
            return Ok(Progress::Abandoned);
        }
        let is_whole = sabotage!(FallbackYieldsUnread, matches!(self.reader.next()?, Piece::End(_)), true);
        if !is_whole {
            return Ok(Progress::More);
        }
        snapshots.keep_only(self.summary).map(Progress::Done)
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

    fn keep_only(&mut self, only: Summary) -> Result<(), SnapshotError> {
        while let Some(place) = self.kept.iter().position(|kept| kept.summary != only) {
            let path = &self.kept[place].path;
            unless_gone(self.disk.unlink(path).map_err(SnapshotError::io("remove", path)))?;
            self.forget(place);
        }
        self.keep_damaged(0)?;
        self.remove_parts_up_to_newest()?;
        self.sync_dir()
    }
}
