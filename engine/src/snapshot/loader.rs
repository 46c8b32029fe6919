//! Loads a snapshot file into a new skip list, which can replace that of the state machine.

use std::path::Path;

use protocol::Index;

use crate::disk::Disk;
use crate::kv::snapshot::{Header, Piece};
use crate::kv::{Builder, Restored, Session};

use super::reader::SnapshotReader;
use super::{Progress, SnapshotError, Snapshots};

/// A snapshot being loaded. Each block is verified as it is read.
pub struct SnapshotLoader {
    reader: SnapshotReader,
    header: Option<Header>,
    builder: Builder,
    sessions: Vec<Session>,
}

impl SnapshotLoader {
    /// Starts loading the snapshot at `index`.
    pub fn begin(snapshots: &Snapshots, index: Index) -> Result<Self, SnapshotError> {
        Self::of(&snapshots.disk, &snapshots.find(index)?.path)
    }

    /// Starts loading the snapshot file at `path`.
    pub(super) fn of(disk: &Disk, path: &Path) -> Result<Self, SnapshotError> {
        let reader = SnapshotReader::open(disk, path.to_owned())?;
        Ok(Self { reader, header: None, builder: Builder::new(), sessions: Vec::new() })
    }

    /// Loads one block. Must not be called again after loading has finished or failed.
    pub fn step(&mut self) -> Result<Progress<Restored>, SnapshotError> {
        match self.reader.next()? {
            Piece::Part => {}
            Piece::Header(header) => self.header = Some(header),
            Piece::Items(items) => {
                for (item, ends) in items {
                    self.builder.push_with_expiry(&item, ends).expect("the decoder has compared the keys");
                }
            }
            Piece::Sessions(mut sessions) => self.sessions.append(&mut sessions),
            Piece::End(_) => return Ok(Progress::Done(self.finish())),
        }
        Ok(Progress::More)
    }

    /// Runs all remaining steps.
    pub fn run(mut self) -> Result<Restored, SnapshotError> {
        loop {
            if let Progress::Done(restored) = self.step()? {
                return Ok(restored);
            }
        }
    }

    fn finish(&mut self) -> Restored {
        let Header { position, identity, configuration, users, .. } =
            self.header.take().expect("the header comes first");
        let built = std::mem::take(&mut self.builder).finish(position.id.index);
        Restored { position, identity, configuration, users, sessions: std::mem::take(&mut self.sessions), built }
    }
}
