//! Loads a snapshot file into a new skip list, which can replace that of the state machine.

use std::path::Path;

use protocol::Index;

use crate::disk::Disk;
use crate::kv::snapshot::{Header, Piece, Reason};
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
            Piece::Header(header) => {
                (self.builder, self.header) = (Builder::with_features(header.features), Some(header))
            }
            Piece::Changes(changes) => changes.for_each(|change| self.builder.push_change(&change)),
            Piece::Items(items) => {
                for (item, ends) in items {
                    self.builder.push_with_expiry(&item, ends).expect("the decoder has compared the keys");
                }
            }
            Piece::Sessions(mut sessions) => self.sessions.append(&mut sessions),
            Piece::End(_) => return self.finish().map(Progress::Done),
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

    fn finish(&mut self) -> Result<Restored, SnapshotError> {
        let Header { position, identity, configuration, users, .. } =
            self.header.take().expect("the header comes first");
        let built = std::mem::take(&mut self.builder).finish(position.id.index);
        if !built.is_consistent() {
            return Err(self.reader.damaged(Reason::Field("history, which does not lead to the keys")));
        }
        Ok(Restored { position, identity, configuration, users, sessions: std::mem::take(&mut self.sessions), built })
    }
}
