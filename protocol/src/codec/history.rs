//! Encoding of the commands and replies about history.

use bytes::BufMut;

use crate::error::DecodeError;
use crate::history::{HistoryAction, HistoryStatus, Versions};
use crate::ids::Index;
use crate::watch::{Change, Happened};
use crate::wire::{Fields, put_flag, put_list};

pub(super) const ACTION_BYTES: usize = 12;
pub(super) const STATUS_BYTES: usize = 56;

impl HistoryAction {
    pub(super) fn encode(&self, out: &mut impl BufMut) {
        let (action, revision) = match *self {
            Self::On => (1, 0),
            Self::Off => (2, 0),
            Self::Compact(revision) => (3, revision.0),
            Self::Trim(revision) => (4, revision.0),
        };
        out.put_u32_le(action);
        out.put_u64_le(revision);
    }

    pub(super) fn decode(fields: &mut Fields<'_>) -> Result<Self, DecodeError> {
        match (fields.u32("history action")?, fields.u64("compaction revision")?) {
            (1, 0) => Ok(Self::On),
            (2, 0) => Ok(Self::Off),
            (1 | 2, _) => Err(DecodeError::Reserved("compaction revision")),
            (3, revision) => Ok(Self::Compact(Index(revision))),
            (4, revision) => Ok(Self::Trim(Index(revision))),
            (other, _) => Err(DecodeError::Value { field: "history action", value: other.into() }),
        }
    }
}

impl HistoryStatus {
    pub(super) fn encode(&self, out: &mut impl BufMut) {
        put_flag(out, self.is_on, 8);
        let numbers = [self.compacted.0, self.revision.0, self.changes, self.bytes, self.bytes_max, self.seconds];
        numbers.into_iter().for_each(|number| out.put_u64_le(number));
    }

    pub(super) fn decode(fields: &mut Fields<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            is_on: fields.flag(8, "history is on")?,
            compacted: Index(fields.u64("compaction revision")?),
            revision: Index(fields.u64("store revision")?),
            changes: fields.u64("changes")?,
            bytes: fields.u64("history bytes")?,
            bytes_max: fields.u64("history limit")?,
            seconds: fields.u64("history seconds")?,
        })
    }
}

/// Each version is encoded like a watch's change with an empty key.
impl<'a> Versions<'a> {
    pub(super) fn encoded_len(&self) -> usize {
        20 + self.changes.iter().map(|&what| Change { key: &[], what }.encoded_len()).sum::<usize>()
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        out.put_u64_le(self.compacted.0);
        out.put_u64_le(self.resume.0);
        put_list(out, &self.changes, |out, &what| Change { key: &[], what }.encode(out));
    }

    pub(super) fn decode(fields: &mut Fields<'a>) -> Result<Self, DecodeError> {
        let version = |fields: &mut Fields<'a>| match Change::decode(fields)? {
            Change { what: Happened::Previous(_), .. } => Err(DecodeError::Reserved("kind of a version")),
            Change { key: [], what } => Ok(what),
            _ => Err(DecodeError::Reserved("key of a version")),
        };
        Ok(Self {
            compacted: Index(fields.u64("compaction revision")?),
            resume: Index(fields.u64("resume")?),
            changes: fields.list(16, "versions", version)?,
        })
    }
}
