//! Encoding of peer messages.

use bytes::{BufMut, Bytes};

use super::entry::verify_body;
use crate::entry::{Chain, Entry, EntryHeader, EntryId};
use crate::error::{ChainError, DecodeError};
use crate::format::ClusterIdentity;
use crate::forward::{ForwardResult, Write};
use crate::frame::{self, Frame, HEADER_BYTES, Out};
use crate::ids::{ClusterId, Incarnation, Index, NodeId, Round, Term};
use crate::kind::{Group, Kind};
use crate::message::{
    APPEND_ENTRIES_HEAD_BYTES, AppendEntries, AppendReply, Attachment, Capacity, DIGEST_BITS, DigestCheck,
    ENVELOPE_HEADER_BYTES, Envelope, Message, RejectHint, SnapshotOffer,
};
use crate::wire::{Fields, put_count, put_flag};
use crate::{VERSION_MAX, VERSION_MIN};

const HEARTBEAT: u8 = 1;
/// The upper 16 bits of a digest field name the definition of the digest, which is 1.
const DIGEST_DEFINITION: u64 = 1 << DIGEST_BITS;
/// The round that marks a reply as a refutation.
const REFUTED: Round = Round(u64::MAX);
/// The size of a boolean with its padding.
const FLAG_BYTES: usize = 8;

impl Envelope {
    /// Returns the size of the whole frame, including the entries and their bodies.
    pub fn encoded_len(&self) -> usize {
        let entries: usize = self.entries().iter().map(Entry::encoded_len).sum();
        self.encoded_head_len() + entries
    }

    /// Returns the number of bytes that [`Envelope::encode_head`] appends.
    pub fn encoded_head_len(&self) -> usize {
        HEADER_BYTES + ENVELOPE_HEADER_BYTES + self.message.head_len()
    }

    /// The entries that follow the head; empty for all messages but AppendEntries.
    pub fn entries(&self) -> &[Entry] {
        match &self.message {
            Message::AppendEntries(append) => &append.entries,
            _ => &[],
        }
    }

    /// Appends the whole frame.
    pub fn encode(&self, out: &mut impl Out) {
        self.encode_head(out);
        for entry in self.entries() {
            out.put_slice(&entry.header.encode());
            out.put_slice(&entry.body);
        }
    }

    /// Appends the part of the frame before the entries, which is the whole frame for all messages except AppendEntries.
    ///
    /// The caller must then send `entry.header.encode()` and `entry.body` for each of [`Envelope::entries`], in order. This allows
    /// the bodies to be sent with a vectored write, without copying.
    pub fn encode_head(&self, out: &mut impl Out) {
        frame::write(self.message.kind(), self.encoded_len() - HEADER_BYTES, out, |out| {
            out.put_u64_le(self.cluster.0);
            out.put_u64_le(self.incarnation.0);
            out.put_u32_le(self.from.0);
            out.put_u32_le(self.to.0);
            out.put_u64_le(self.term.0);
            out.put_u16_le(VERSION_MAX);
            out.put_bytes(0, 6);
            self.message.encode_head(out);
        });
    }

    /// Returns the kind, cluster and term of a peer message of which only the beginning has arrived, or `None` if too
    /// little has arrived, or if that is malformed. Only for AppendEntries has the checksum verified the result.
    pub fn peek(bytes: &[u8]) -> Option<(Kind, ClusterId, Term)> {
        let head = bytes.get(..HEADER_BYTES + APPEND_ENTRIES_HEAD_BYTES)?;
        frame::split(head, usize::MAX).ok()?;
        let kind = Kind::from_wire(head[frame::KIND_AT]).ok().filter(|kind| kind.group() == Group::Peer)?;
        // Another frame whose kind was corrupted has a checksum that covers more, and so has not been verified yet.
        let covered = Fields::new(&head[frame::COVERED_FROM..]).u32("covered").ok()?;
        if kind == Kind::AppendEntries && covered as usize != head.len() - frame::COVERED_FROM {
            return None;
        }
        let mut fields = Fields::new(&head[HEADER_BYTES..]);
        let cluster = ClusterId(fields.u64("cluster").ok()?);
        fields.take(16, "incarnation, from and to").ok()?;
        Some((kind, cluster, Term(fields.u64("term").ok()?)))
    }

    /// Decodes a peer message. `keep` converts each entry body in the frame to `Bytes`, either as a slice of the shared read
    /// buffer (`|body| buffer.slice_ref(body)`) or as a copy (`Bytes::copy_from_slice`).
    ///
    /// For AppendEntries, this verifies the structure and each body's checksum. Indexes must follow `previous` consecutively, and
    /// terms must neither decrease nor exceed the sender's term. The caller must verify the chain hashes, which protect the entry
    /// headers, with [`AppendEntries::verify_chain`].
    pub fn decode(frame: &Frame<'_>, keep: impl FnMut(&[u8]) -> Bytes) -> Result<Self, DecodeError> {
        Self::decode_with(frame, &mut Vec::new(), keep)
    }

    /// Like [`Envelope::decode`], but a message with entries reuses the allocation of `spare`, which must be empty.
    pub fn decode_with(
        frame: &Frame<'_>,
        spare: &mut Vec<Entry>,
        keep: impl FnMut(&[u8]) -> Bytes,
    ) -> Result<Self, DecodeError> {
        let kind = frame.checked_kind()?;
        if kind.group() != Group::Peer {
            return Err(DecodeError::WrongKind { received: kind });
        }
        let mut fields = Fields::new(frame.payload());
        let cluster = ClusterId(fields.u64("cluster")?);
        let incarnation = Incarnation(fields.u64("incarnation")?);
        let from = NodeId(fields.u32("from")?);
        let to = NodeId(fields.u32("to")?);
        let term = Term(fields.u64("term")?);
        let version = fields.u16("version")?;
        if !(VERSION_MIN..=VERSION_MAX).contains(&version) {
            return Err(DecodeError::Version(version));
        }
        fields.zeroes(6, "envelope reserved")?;
        let message = Message::decode(kind, term, &mut fields, spare, keep)?;
        fields.end()?;
        Ok(Self { cluster, incarnation, from, to, term, message })
    }
}

impl Message {
    /// Returns the number of bytes between the envelope header and the entries.
    fn head_len(&self) -> usize {
        match self {
            Self::PreVote { .. } => 16,
            Self::PreVoteReply { .. } | Self::RequestVoteReply { .. } | Self::ReadIndex { .. } => 8,
            Self::RequestVote { .. } | Self::ReadIndexReply { .. } => 24,
            Self::AppendEntries(_) => APPEND_ENTRIES_HEAD_BYTES - ENVELOPE_HEADER_BYTES,
            Self::AppendReply(_) => 80,
            Self::InstallSnapshot(_) => 32,
            Self::TimeoutNow | Self::Watched => 0,
            Self::Forward { write, .. } => 8 + write.encoded_len(),
            Self::ForwardReply { verdict, .. } => 8 + verdict.encoded_len(),
            Self::Format(format) => format.encoded_len(),
        }
    }

    fn encode_head(&self, out: &mut impl BufMut) {
        match self {
            Self::PreVote { last } => put_entry_id(out, *last),
            Self::PreVoteReply { granted } | Self::RequestVoteReply { granted } => put_flag(out, *granted, FLAG_BYTES),
            Self::RequestVote { last, transfer } => {
                put_entry_id(out, *last);
                put_flag(out, *transfer, FLAG_BYTES);
            }
            Self::AppendEntries(append) => append.encode_head(out),
            Self::AppendReply(reply) => reply.encode(out),
            Self::ReadIndex { context } => out.put_u64_le(*context),
            Self::ReadIndexReply { context, index } => {
                out.put_u64_le(*context);
                out.put_u64_le(index.unwrap_or_default().0);
                put_flag(out, index.is_some(), FLAG_BYTES);
            }
            Self::InstallSnapshot(offer) => {
                put_entry_id(out, offer.last);
                out.put_u64_le(offer.chain.0);
                out.put_u64_le(offer.bytes);
            }
            Self::TimeoutNow | Self::Watched => {}
            Self::Forward { number, write } => {
                out.put_u64_le(*number);
                write.encode(out);
            }
            Self::ForwardReply { number, verdict } => {
                out.put_u64_le(*number);
                verdict.encode(out);
            }
            Self::Format(format) => format.encode(out),
        }
    }

    fn decode(
        kind: Kind,
        term: Term,
        fields: &mut Fields<'_>,
        spare: &mut Vec<Entry>,
        keep: impl FnMut(&[u8]) -> Bytes,
    ) -> Result<Self, DecodeError> {
        Ok(match kind {
            Kind::PreVote => Self::PreVote { last: entry_id(fields)? },
            Kind::PreVoteReply => Self::PreVoteReply { granted: fields.flag(FLAG_BYTES, "granted")? },
            Kind::RequestVote => {
                Self::RequestVote { last: entry_id(fields)?, transfer: fields.flag(FLAG_BYTES, "transfer")? }
            }
            Kind::RequestVoteReply => Self::RequestVoteReply { granted: fields.flag(FLAG_BYTES, "granted")? },
            Kind::AppendEntries => Self::AppendEntries(AppendEntries::decode(term, fields, spare, keep)?),
            Kind::AppendReply => Self::AppendReply(AppendReply::decode(fields)?),
            Kind::ReadIndex => Self::ReadIndex { context: fields.u64("context")? },
            Kind::ReadIndexReply => {
                let context = fields.u64("context")?;
                let index = Index(fields.u64("read index")?);
                Self::ReadIndexReply { context, index: fields.present(index, FLAG_BYTES, "read index known")? }
            }
            Kind::InstallSnapshot => Self::InstallSnapshot(SnapshotOffer::decode(term, fields)?),
            Kind::TimeoutNow => Self::TimeoutNow,
            Kind::Watched => Self::Watched,
            Kind::Forward | Kind::ForwardNative => {
                Self::Forward { number: fields.u64("number")?, write: Write::decode(kind, fields, keep)? }
            }
            Kind::ForwardReply => {
                Self::ForwardReply { number: fields.u64("number")?, verdict: ForwardResult::decode(fields, keep)? }
            }
            Kind::Format => {
                let format = ClusterIdentity::decode(fields.rest())?;
                fields.take(fields.rest().len(), "format")?;
                Self::Format(format)
            }
            received => return Err(DecodeError::WrongKind { received }),
        })
    }
}

impl SnapshotOffer {
    /// Decodes an offer. The snapshot must cover at least one entry, and its last term must not exceed the leader's `term`.
    fn decode(term: Term, fields: &mut Fields<'_>) -> Result<Self, DecodeError> {
        let last = entry_id(fields)?;
        if last.index == Index(0) {
            return Err(DecodeError::Value { field: "last index of a snapshot", value: 0 });
        }
        if last.term > term {
            return Err(DecodeError::Term { from: Term(0), to: term, received: last.term });
        }
        Ok(Self { last, chain: Chain(fields.u64("chain")?), bytes: fields.u64("snapshot bytes")? })
    }
}

impl AppendEntries {
    /// Verifies that the entries continue the hash chain from `previous_chain`. This protects every bit of the entry headers.
    pub fn verify_chain(&self) -> Result<(), ChainError> {
        let mut previous = self.previous_chain;
        for entry in &self.entries {
            entry.verify_chain(previous)?;
            previous = entry.header.chain;
        }
        Ok(())
    }

    fn encode_head(&self, out: &mut impl BufMut) {
        out.put_u64_le(self.round.0);
        out.put_u64_le(self.lease_span_us);
        put_entry_id(out, self.previous);
        out.put_u64_le(self.previous_chain.0);
        out.put_u64_le(self.commit.0);
        self.digest.encode(out);
        out.put_u8(if self.heartbeat { HEARTBEAT } else { 0 });
        out.put_slice(&[0, 0, 0]);
        put_count(out, self.entries.len());
    }

    fn decode(
        term: Term,
        fields: &mut Fields<'_>,
        spare: &mut Vec<Entry>,
        keep: impl FnMut(&[u8]) -> Bytes,
    ) -> Result<Self, DecodeError> {
        let mut append = Self {
            round: Round(fields.u64("round")?),
            lease_span_us: fields.u64("lease span")?,
            previous: entry_id(fields)?,
            previous_chain: Chain(fields.u64("previous chain")?),
            commit: Index(fields.u64("commit")?),
            digest: DigestCheck::of_fields(Index(fields.u64("digest index")?), fields.u64("digest")?),
            heartbeat: fields.flags(HEARTBEAT, "append flags")? & HEARTBEAT != 0,
            entries: Vec::new(),
        };
        fields.zeroes(3, "append reserved")?;
        let count = fields.count(EntryHeader::BYTES, "entries")?;
        if append.heartbeat && count > 0 {
            return Err(DecodeError::Value { field: "entries of a heartbeat", value: count as u64 });
        }
        if count > 0 {
            append.entries = std::mem::take(spare);
            append.take_entries(count, term, fields, keep)?;
        }
        Ok(append)
    }

    /// Decodes the consecutive entries that follow `previous`. No entry may have a term above `term`.
    fn take_entries(
        &mut self,
        count: usize,
        term: Term,
        fields: &mut Fields<'_>,
        mut keep: impl FnMut(&[u8]) -> Bytes,
    ) -> Result<(), DecodeError> {
        self.entries.clear();
        self.entries.reserve(count);
        let mut previous = self.previous;
        for _ in 0..count {
            let (header, body) = entry(fields)?;
            let expected = previous.index.0.checked_add(1).map(Index);
            let expected = expected.ok_or(DecodeError::Value { field: "previous index", value: u64::MAX })?;
            if header.id.index != expected {
                return Err(DecodeError::Index { expected, received: header.id.index });
            }
            if header.id.term < previous.term || header.id.term > term {
                return Err(DecodeError::Term { from: previous.term, to: term, received: header.id.term });
            }
            previous = header.id;
            self.entries.push(Entry { header, body: keep(body) });
        }
        Ok(())
    }
}

/// Reads one entry and verifies its body.
fn entry<'a>(fields: &mut Fields<'a>) -> Result<(EntryHeader, &'a [u8]), DecodeError> {
    let header = fields.take(EntryHeader::BYTES, "entry header")?;
    let header = EntryHeader::decode(header.try_into().expect("as many bytes were taken as a header has"))?;
    let body = fields.take(header.body_len as usize, "entry body")?;
    verify_body(&header, body)?;
    Ok((header, body))
}

impl DigestCheck {
    fn encode(self, out: &mut impl BufMut) {
        let (index, field) = match self {
            Self::None => (Index(0), 0),
            Self::Request(index) => (index, DIGEST_DEFINITION),
            Self::Agreed { index, digest } => (index, DIGEST_DEFINITION | digest),
        };
        out.put_u64_le(index.0);
        out.put_u64_le(field);
    }

    fn of_fields(index: Index, field: u64) -> Self {
        match field ^ DIGEST_DEFINITION {
            _ if index == Index(0) => Self::None,
            0 => Self::Request(index),
            digest @ 1..DIGEST_DEFINITION => Self::Agreed { index, digest },
            _ => Self::None,
        }
    }
}

impl Attachment {
    /// An unknown capacity counts as [`Capacity::None`]. A digest of an unknown definition was not asked for.
    fn of_fields(round: Round, index: Index, field: u64) -> Result<Self, DecodeError> {
        Ok(match (index, field) {
            _ if round == REFUTED => Self::Refutation { epoch: field },
            (Index(0), 0) => Self::Capacity(Capacity::Enough),
            (Index(0), 1) => Self::Capacity(Capacity::NoGrowth),
            (Index(0), 2) => Self::Capacity(Capacity::Removals),
            (Index(0), _) => Self::Capacity(Capacity::None),
            _ => match DigestCheck::of_fields(index, field) {
                DigestCheck::Agreed { index, digest } => Self::Digest { index, digest },
                _ => return Err(DecodeError::Value { field: "digest", value: field }),
            },
        })
    }
}

impl AppendReply {
    fn encode(&self, out: &mut impl BufMut) {
        let (round, index, field) = match self.attachment {
            Attachment::Capacity(capacity) => (self.round, Index(0), capacity as u64),
            Attachment::Digest { index, digest } => (self.round, index, DIGEST_DEFINITION | digest),
            Attachment::Refutation { epoch } => (REFUTED, Index(0), epoch),
        };
        out.put_u64_le(round.0);
        out.put_u64_le(self.lease_span_us);
        out.put_u64_le(self.matched.0);
        out.put_u64_le(index.0);
        out.put_u64_le(field);
        out.put_u32_le(self.queue_us);
        out.put_u32_le(self.sync_us);
        let hint = self.reject.unwrap_or_default();
        out.put_u64_le(hint.rejected.0);
        put_entry_id(out, hint.hint);
        put_flag(out, self.reject.is_some(), FLAG_BYTES);
    }

    fn decode(fields: &mut Fields<'_>) -> Result<Self, DecodeError> {
        let round = Round(fields.u64("round")?);
        Ok(Self {
            round: if round == REFUTED { Round(0) } else { round },
            lease_span_us: fields.u64("lease span")?,
            matched: Index(fields.u64("matched")?),
            attachment: Attachment::of_fields(round, Index(fields.u64("digest index")?), fields.u64("digest")?)?,
            queue_us: fields.u32("queue time")?,
            sync_us: fields.u32("sync time")?,
            reject: {
                let hint = RejectHint { rejected: Index(fields.u64("rejected")?), hint: entry_id(fields)? };
                fields.present(hint, FLAG_BYTES, "rejected flag")?
            },
        })
    }
}

pub(super) fn put_entry_id(out: &mut impl BufMut, id: EntryId) {
    out.put_u64_le(id.term.0);
    out.put_u64_le(id.index.0);
}

pub(super) fn entry_id(fields: &mut Fields<'_>) -> Result<EntryId, DecodeError> {
    Ok(EntryId { term: Term(fields.u64("term")?), index: Index(fields.u64("index")?) })
}
