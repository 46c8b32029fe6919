//! Encoding of watches and their events.
//!
//! | size | event frame |
//! |---|---|
//! | 8 | request id |
//! | 8 | revision |
//! | 1 | part: 1 changes, 2 first keys, 3 more keys |
//! | 3 | 0 |
//! | 4 | number of changes |
//! | - | changes: kind (1: 1 written, 2 removed, 3 expired, 4 lease gone, 5 previous value), 0 (3), key, then value as in a reply, or revision (8) |

use bytes::BufMut;

use crate::error::DecodeError;
use crate::frame::{self, Frame, HEADER_BYTES, Out};
use crate::ids::{ClusterId, Index, RequestId};
use crate::kind::Kind;
use crate::reply::Versioned;
use crate::request::Request;
use crate::watch::{Change, Events, Happened, Part, Start, Watch};
use crate::wire::{Fields, bytes_len, put_bytes, put_count};

/// Bytes of a watch before its keys.
const WATCH_FIXED_BYTES: usize = 20;
/// Bytes of events before the changes.
const EVENTS_FIXED_BYTES: usize = 24;
/// Bytes of a change before its key.
const CHANGE_FIXED_BYTES: usize = 4;

const KEYS_ONLY: u8 = 1;
pub(super) const WITH_PREVIOUS: u8 = 2;

impl<'a> Watch<'a> {
    pub(super) fn encoded_len(&self) -> usize {
        WATCH_FIXED_BYTES + bytes_len(self.from) + bytes_len(self.to)
    }

    pub(super) fn encode(&self, more_flags: u8, out: &mut impl BufMut) {
        let (start, after) = match self.start {
            Start::Now => (0, 0),
            Start::State => (1, 0),
            Start::After(revision) => (2, revision.0),
        };
        out.put_slice(&[start, more_flags | if self.keys_only { KEYS_ONLY } else { 0 }, 0, 0]);
        out.put_u64_le(after);
        out.put_u64_le(self.cluster.0);
        put_bytes(out, self.from);
        put_bytes(out, self.to);
    }

    pub(super) fn decode(fields: &mut Fields<'a>) -> Result<Request<'a>, DecodeError> {
        let start = fields.u8("start of a watch")?;
        let flags = fields.flags(KEYS_ONLY | WITH_PREVIOUS, "watch flags")?;
        let keys_only = flags & KEYS_ONLY != 0;
        fields.zeroes(2, "watch reserved")?;
        let start = match (start, fields.u64("revision")?) {
            (0, 0) => Start::Now,
            (1, 0) => Start::State,
            (2, revision) => Start::After(Index(revision)),
            (0 | 1, _) => return Err(DecodeError::Reserved("revision")),
            (other, _) => return Err(DecodeError::Value { field: "start of a watch", value: other.into() }),
        };
        let cluster = ClusterId(fields.u64("cluster")?);
        let request = if flags & WITH_PREVIOUS == 0 { Request::Watch } else { Request::WatchWithPrevious };
        Ok(request(Self { from: fields.bytes("from")?, to: fields.bytes("to")?, start, cluster, keys_only }))
    }
}

impl Part {
    fn from_wire(number: u8) -> Result<Self, DecodeError> {
        [Self::Changes, Self::First, Self::More]
            .into_iter()
            .find(|part| *part as u8 == number)
            .ok_or(DecodeError::Value { field: "part of a watch", value: number.into() })
    }
}

impl<'a> Change<'a> {
    /// Returns the number of bytes that [`Change::encode`] appends.
    pub fn encoded_len(&self) -> usize {
        let what = match &self.what {
            Happened::Written(versioned) | Happened::Previous(versioned) => versioned.encoded_len(),
            _ => 8,
        };
        CHANGE_FIXED_BYTES + bytes_len(self.key) + what
    }

    /// Appends the change in the format used in an EVENTS frame.
    pub fn encode(&self, out: &mut impl BufMut) {
        let what = match &self.what {
            Happened::Written(_) => 1,
            Happened::Removed(_) => 2,
            Happened::Expired(_) => 3,
            Happened::OwnerEnded(_) => 4,
            Happened::Previous(_) => 5,
        };
        out.put_slice(&[what, 0, 0, 0]);
        put_bytes(out, self.key);
        match &self.what {
            Happened::Written(versioned) | Happened::Previous(versioned) => versioned.encode(out),
            happened => out.put_u64_le(happened.revision().0),
        }
    }

    /// Decodes the change at the start of `bytes`.
    pub fn decode_first(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        Self::decode(&mut Fields::new(bytes))
    }

    pub(super) fn decode(fields: &mut Fields<'a>) -> Result<Self, DecodeError> {
        let what = fields.u8("change kind")?;
        fields.zeroes(3, "change reserved")?;
        let key = fields.bytes("key")?;
        let what = match what {
            1 => Happened::Written(Versioned::decode(fields)?),
            2 => Happened::Removed(Index(fields.u64("revision")?)),
            3 => Happened::Expired(Index(fields.u64("revision")?)),
            4 => Happened::OwnerEnded(Index(fields.u64("revision")?)),
            5 => Happened::Previous(Versioned::decode(fields)?),
            other => return Err(DecodeError::Value { field: "change kind", value: other.into() }),
        };
        Ok(Self { key, what })
    }
}

impl<'a> Events<'a> {
    /// Returns the size of the whole frame in bytes.
    pub fn encoded_len(&self) -> usize {
        HEADER_BYTES + EVENTS_FIXED_BYTES + self.changes.iter().map(Change::encoded_len).sum::<usize>()
    }

    /// Appends the events as a frame.
    pub fn encode(&self, out: &mut impl Out) {
        let mut encoded = Vec::new();
        self.changes.iter().for_each(|change| change.encode(&mut encoded));
        Self::encode_changes(self.request, self.revision, self.part, self.changes.len(), &encoded, out);
    }

    /// Appends a frame with `count` changes that are already encoded.
    pub fn encode_changes(
        request: RequestId,
        revision: Index,
        part: Part,
        count: usize,
        encoded: &[u8],
        out: &mut impl Out,
    ) {
        frame::write(Kind::Events, EVENTS_FIXED_BYTES + encoded.len(), out, |out| {
            out.put_u64_le(request.0);
            out.put_u64_le(revision.0);
            out.put_slice(&[part as u8, 0, 0, 0]);
            put_count(out, count);
            out.put_slice(encoded);
        });
    }

    /// Reads a frame of events.
    pub fn decode(frame: &Frame<'a>) -> Result<Self, DecodeError> {
        match frame.checked_kind()? {
            Kind::Events => {}
            received => return Err(DecodeError::WrongKind { received }),
        }
        let mut fields = Fields::new(frame.payload());
        let (request, revision) = (RequestId(fields.u64("request id")?), Index(fields.u64("revision")?));
        let part = Part::from_wire(fields.u8("part of a watch")?)?;
        fields.zeroes(3, "events reserved")?;
        let changes = fields.list(CHANGE_FIXED_BYTES + 12, "changes", Change::decode)?;
        fields.end()?;
        Ok(Self { request, revision, part, changes })
    }
}
