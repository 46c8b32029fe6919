//! Writes a whole snapshot file in one pass, blocking the caller.

use std::borrow::Borrow;
use std::path::Path;

use base::disk::Disk;
use kv::snapshot::{Encoder, Header};
use kv::{Item, KeyChange, Session, StampRecord};
use protocol::transaction::Expiry;

use super::output::Output;
use super::{SnapshotError, Summary};

/// A snapshot file being written.
pub(super) struct BlockingWriter<'a> {
    output: Output,
    header: &'a Header,
    encoder: Encoder,
}

impl<'a> BlockingWriter<'a> {
    pub(super) fn create(disk: &Disk, path: &Path, header: &'a Header) -> Result<Self, SnapshotError> {
        Ok(Self::over(Output::create(disk, path)?, header))
    }

    pub(super) fn over(mut output: Output, header: &'a Header) -> Self {
        let encoder = Encoder::begin(header, output.buffer());
        Self { output, header, encoder }
    }

    /// Writes times and authors. Must be called before any changes are written.
    pub(super) fn stamps(&mut self, mut records: impl Iterator<Item = StampRecord>) -> Result<(), SnapshotError> {
        while self.encoder.stamps(&mut records, self.output.buffer()) > 0 {
            self.output.write()?;
        }
        Ok(())
    }

    /// Writes changes of the history. Must be called before any items are written.
    pub(super) fn changes<'c>(
        &mut self,
        mut changes: impl Iterator<Item = KeyChange<'c>>,
    ) -> Result<(), SnapshotError> {
        while self.encoder.changes(&mut changes, self.output.buffer()) > 0 {
            self.output.write()?;
        }
        Ok(())
    }

    /// Writes items, whose keys must be greater than all keys written before.
    pub(super) fn items<'i>(
        &mut self,
        mut items: impl Iterator<Item = (Item<'i>, Expiry)>,
    ) -> Result<(), SnapshotError> {
        while self.encoder.items(&mut items, self.output.buffer()) > 0 {
            self.output.write()?;
        }
        Ok(())
    }

    /// Writes sessions. Must be called after all items have been written.
    pub(super) fn sessions(&mut self, mut sessions: impl Iterator<Item: Borrow<Session>>) -> Result<(), SnapshotError> {
        while self.encoder.sessions(&mut sessions, self.output.buffer()) > 0 {
            self.output.write()?;
        }
        Ok(())
    }

    /// Writes the footer. The contents are durable when this returns, but the caller must sync the directory.
    pub(super) fn finish(mut self) -> Result<Summary, SnapshotError> {
        let footer = self.encoder.finish(self.output.buffer());
        self.output.finish()?;
        Ok(Summary::new(self.header, &footer))
    }
}
