//! Encoding of the requests and replies about the timeline of the history.

use bytes::BufMut;

use super::reply::KEY_END_BYTES;
use crate::error::DecodeError;
use crate::ids::Index;
use crate::reply::{KeyExpiry, Versioned};
use crate::timeline::{Difference, DifferencePage, KeyState, RevisionAt, RevisionPage, RevisionSummary, Span, Stamp};
use crate::wire::{Fields, bytes_len, put_bytes, put_flag, put_list};

pub(super) const REVISION_AT_BYTES: usize = 32;
/// Bytes of a stamp without an author.
const STAMP_BYTES_MIN: usize = 12;
/// Bytes of a summary before its stamp.
const SUMMARY_FIXED_BYTES: usize = 32;
/// Bytes of the state of a missing key.
const STATE_BYTES_MIN: usize = 12;

impl Stamp {
    /// Returns the number of bytes that [`Stamp::encode`] appends.
    pub fn encoded_len(&self) -> usize {
        STAMP_BYTES_MIN + self.author.as_ref().map_or(0, String::len)
    }

    /// Appends the stamp, as to the trailer of a page of versions.
    pub fn encode(&self, out: &mut impl BufMut) {
        out.put_u64_le(self.time.unwrap_or(0));
        put_bytes(out, self.author.as_deref().unwrap_or_default().as_bytes());
    }

    /// Decodes a reply's trailer into one stamp per version, for a page with `versions` versions.
    pub fn of_page(versions: usize, trailer: &[u8]) -> Result<Vec<Self>, DecodeError> {
        let mut fields = Fields::new(trailer);
        let stamps = (0..versions).map(|_| Self::decode(&mut fields)).collect::<Result<_, _>>()?;
        fields.end().map(|()| stamps)
    }

    fn decode(fields: &mut Fields<'_>) -> Result<Self, DecodeError> {
        let time = Some(fields.u64("time")?).filter(|time| *time != 0);
        let author = Some(fields.text("author")?).filter(|author| !author.is_empty());
        Ok(Self { time, author: author.map(str::to_owned) })
    }
}

impl RevisionAt {
    pub(super) fn encode(&self, out: &mut impl BufMut) {
        let numbers = match *self {
            Self::Found { revision, time } => [1, revision.0, time, 0],
            Self::TooEarly { revision, time } => [2, revision.0, time, 0],
            Self::Ambiguous { revision, time, set_back_to } => [3, revision.0, time, set_back_to],
            Self::Unrecorded => [4, 0, 0, 0],
        };
        numbers.into_iter().for_each(|number| out.put_u64_le(number));
    }

    pub(super) fn decode(fields: &mut Fields<'_>) -> Result<Self, DecodeError> {
        let result = fields.u64("result of a time")?;
        let revision = Index(fields.u64("revision")?);
        let time = fields.u64("time")?;
        match (result, fields.u64("time of the clock")?) {
            (1, 0) => Ok(Self::Found { revision, time }),
            (2, 0) => Ok(Self::TooEarly { revision, time }),
            (3, set_back_to) => Ok(Self::Ambiguous { revision, time, set_back_to }),
            (4, 0) if revision == Index(0) && time == 0 => Ok(Self::Unrecorded),
            (1..=4, _) => Err(DecodeError::Reserved("result of a time")),
            (other, _) => Err(DecodeError::Value { field: "result of a time", value: other }),
        }
    }
}

impl<'a> Span<'a> {
    pub(super) fn encoded_len(&self) -> usize {
        24 + bytes_len(self.from) + bytes_len(self.to)
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        [self.after.0, self.up_to.0, self.skip].into_iter().for_each(|number| out.put_u64_le(number));
        put_bytes(out, self.from);
        put_bytes(out, self.to);
    }

    pub(super) fn decode(fields: &mut Fields<'a>) -> Result<Self, DecodeError> {
        Ok(Self {
            after: Index(fields.u64("after")?),
            up_to: Index(fields.u64("up to")?),
            skip: fields.u64("skip")?,
            from: fields.bytes("from")?,
            to: fields.bytes("to")?,
        })
    }
}

impl RevisionSummary {
    /// Returns the encoded size of the summary in a page.
    pub fn encoded_len(&self) -> usize {
        SUMMARY_FIXED_BYTES + self.stamp.encoded_len() + bytes_len(&self.prefix)
    }

    fn encode(&self, out: &mut impl BufMut) {
        let numbers = [self.revision.0, self.created, self.changed, self.removed];
        numbers.into_iter().for_each(|number| out.put_u64_le(number));
        self.stamp.encode(out);
        put_bytes(out, &self.prefix);
    }

    fn decode(fields: &mut Fields<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            revision: Index(fields.u64("revision")?),
            created: fields.u64("created keys")?,
            changed: fields.u64("changed keys")?,
            removed: fields.u64("removed keys")?,
            stamp: Stamp::decode(fields)?,
            prefix: fields.bytes("common prefix")?.to_vec(),
        })
    }
}

impl RevisionPage {
    pub(super) fn encoded_len(&self) -> usize {
        20 + self.revisions.iter().map(RevisionSummary::encoded_len).sum::<usize>()
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        out.put_u64_le(self.resume.0);
        out.put_u64_le(self.skip);
        put_list(out, &self.revisions, |out, summary| summary.encode(out));
    }

    pub(super) fn decode(fields: &mut Fields<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            resume: Index(fields.u64("resume")?),
            skip: fields.u64("skip")?,
            revisions: fields.list(SUMMARY_FIXED_BYTES + STAMP_BYTES_MIN, "revisions", RevisionSummary::decode)?,
        })
    }
}

impl<'a> KeyState<'a> {
    fn encoded_len(&self) -> usize {
        STATE_BYTES_MIN + self.value.map_or(0, |(versioned, _)| KEY_END_BYTES + versioned.encoded_len())
    }

    fn encode(&self, out: &mut impl BufMut) {
        out.put_u64_le(self.since.0);
        put_flag(out, self.value.is_some(), 4);
        if let Some((versioned, expiry)) = &self.value {
            versioned.encode(out);
            expiry.encode(out);
        }
    }

    fn decode(fields: &mut Fields<'a>) -> Result<Self, DecodeError> {
        let since = Index(fields.u64("revision of a state")?);
        if !fields.flag(4, "key exists")? {
            return Ok(Self { since, value: None });
        }
        Ok(Self { since, value: Some((Versioned::decode(fields)?, KeyExpiry::decode(fields)?)) })
    }
}

impl<'a> Difference<'a> {
    /// Returns the encoded size of the difference in a page.
    pub fn encoded_len(&self) -> usize {
        bytes_len(self.key) + 8 + self.before.encoded_len() + self.after.encoded_len()
    }

    fn encode(&self, out: &mut impl BufMut) {
        put_bytes(out, self.key);
        out.put_u64_le(self.latest.0);
        self.before.encode(out);
        self.after.encode(out);
    }

    fn decode(fields: &mut Fields<'a>) -> Result<Self, DecodeError> {
        Ok(Self {
            key: fields.bytes("key")?,
            latest: Index(fields.u64("latest revision")?),
            before: KeyState::decode(fields)?,
            after: KeyState::decode(fields)?,
        })
    }
}

impl<'a> DifferencePage<'a> {
    pub(super) fn encoded_len(&self) -> usize {
        16 + self.differences.iter().map(Difference::encoded_len).sum::<usize>()
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        out.put_u64_le(self.skip);
        put_flag(out, self.has_hidden, 4);
        put_list(out, &self.differences, |out, difference| difference.encode(out));
    }

    pub(super) fn decode(fields: &mut Fields<'a>) -> Result<Self, DecodeError> {
        Ok(Self {
            skip: fields.u64("skip")?,
            has_hidden: fields.flag(4, "keys are hidden")?,
            differences: fields.list(12 + 2 * STATE_BYTES_MIN, "differences", Difference::decode)?,
        })
    }
}
