//! Loads a snapshot into a new skip list, which can replace that of the state machine.

use std::path::Path;

use protocol::Index;

use crate::disk::Disk;
use crate::kv::snapshot::{Header, Piece, Reason};
use crate::kv::{Builder, Restored, Session};

use super::reader::SnapshotReader;
use super::{SnapshotError, Snapshots};

/// A snapshot file to load. Each block is verified as it is read.
pub struct SnapshotLoader(SnapshotReader);

/// The state that the pieces of a snapshot have given so far.
#[derive(Default)]
pub(super) struct PartialState {
    header: Option<Header>,
    builder: Builder,
    sessions: Vec<Session>,
}

impl SnapshotLoader {
    /// Opens the snapshot at `index`.
    pub fn begin(snapshots: &Snapshots, index: Index) -> Result<Self, SnapshotError> {
        Self::of(&snapshots.disk, &snapshots.find(index)?.path)
    }

    /// Opens the snapshot file at `path`.
    pub(super) fn of(disk: &Disk, path: &Path) -> Result<Self, SnapshotError> {
        SnapshotReader::open(disk, path.to_owned()).map(Self)
    }

    pub fn run(mut self) -> Result<Restored, SnapshotError> {
        let mut state = PartialState::default();
        loop {
            match self.0.next()? {
                Piece::End(_) => return state.finish().map_err(|reason| self.0.damaged(reason)),
                piece => state.add(piece),
            }
        }
    }
}

impl PartialState {
    /// Adds the next piece that a decoder has returned.
    pub(super) fn add(&mut self, piece: Piece<'_>) {
        match piece {
            Piece::Part | Piece::End(_) => {}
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
        }
    }

    pub(super) fn keys(&self) -> u64 {
        self.builder.keys()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.builder.bytes()
    }

    /// Returns the state. Call this after the decoder has returned the end of the file.
    pub(super) fn finish(self) -> Result<Restored, Reason> {
        let Header { position, identity, configuration, users, .. } = self.header.expect("the header comes first");
        let built = self.builder.finish(position.id.index);
        if !built.is_consistent() {
            return Err(Reason::Field("history, which does not lead to the keys"));
        }
        Ok(Restored { position, identity, configuration, users, sessions: self.sessions, built })
    }
}

impl std::fmt::Debug for PartialState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "a state with {} keys", self.keys())
    }
}
