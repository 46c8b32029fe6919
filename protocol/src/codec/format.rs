//! Encoding of HELLO, its answers, members and the cluster identity.

use byteorder::{ByteOrder, LittleEndian};
use bytes::BufMut;

use crate::error::DecodeError;
use crate::format::{ClusterIdentity, Hello, HelloReply, Life, Member, Purpose, Refusal};
use crate::frame::{self, Frame, HEADER_BYTES, Out};
use crate::ids::{ClusterId, Incarnation, Index, NodeId, Term};
use crate::kind::{Group, Kind};
use crate::reply::Reason;
use crate::wire::{Fields, bytes_len, put_bytes, put_list};

/// The first bytes of every HELLO, HELLO_REPLY and REFUSAL payload. The CRLF detects transports that convert line endings.
const MAGIC: &[u8; 8] = b"RAFTKV\r\n";
/// Bytes of a HELLO before its member list.
const HELLO_FIXED_BYTES: usize = 40;
/// The size of the optional `Life` (the start history) at the end of a HELLO, without its list of random numbers.
const LIFE_FIXED_BYTES: usize = 36;
/// Bytes of a REFUSAL before its text.
const REFUSAL_FIXED_BYTES: usize = 16;
/// Bytes of a member with two empty addresses.
pub(super) const MEMBER_BYTES_MIN: usize = 20;

impl Purpose {
    /// The purpose with this number.
    pub fn from_wire(number: u8) -> Result<Self, DecodeError> {
        match number {
            1 => Ok(Self::Client),
            2 => Ok(Self::Peer),
            3 => Ok(Self::Snapshot),
            other => Err(DecodeError::Value { field: "purpose", value: other.into() }),
        }
    }
}

impl Hello {
    /// The frame size limit in bytes until the handshake is complete.
    pub const FRAME_BYTES_MAX: usize = 64 * 1024;

    /// Checks the bytes received so far on a new connection. Returns [`DecodeError::NotRaftkv`] as soon as they cannot be the start of
    /// a HELLO or of its answer. A text protocol is detected because its first bytes, read as a frame length, exceed the size limit.
    pub fn recognise(bytes: &[u8]) -> Result<(), DecodeError> {
        let length = bytes.get(..4).map(LittleEndian::read_u32);
        let length_fits = length.is_none_or(|length| (length as usize) <= Self::FRAME_BYTES_MAX - 4);
        let kind_fits = bytes.get(12).is_none_or(|&kind| Group::of(kind) == Some(Group::Hello));
        let magic = bytes.get(HEADER_BYTES..).unwrap_or(&[]);
        let magic_fits = magic.iter().zip(MAGIC).all(|(received, expected)| received == expected);
        if length_fits && kind_fits && magic_fits { Ok(()) } else { Err(DecodeError::NotRaftkv) }
    }

    /// Returns the size of the whole frame in bytes.
    pub fn encoded_len(&self) -> usize {
        HEADER_BYTES + self.payload_len()
    }

    /// Appends a HELLO frame.
    pub fn encode(&self, out: &mut impl Out) {
        self.encode_as(Kind::Hello, out);
    }

    /// Decodes a HELLO frame. Bytes after the known fields come from a newer version and are ignored.
    pub fn decode(frame: &Frame<'_>) -> Result<Self, DecodeError> {
        match frame.checked_kind()? {
            Kind::Hello => Self::decode_payload(frame.payload()),
            received => Err(DecodeError::WrongKind { received }),
        }
    }

    fn payload_len(&self) -> usize {
        let life = if self.purpose == Purpose::Client { 0 } else { LIFE_FIXED_BYTES + 8 * self.life.numbers.len() };
        HELLO_FIXED_BYTES + members_len(&self.initial_members) + life
    }

    fn encode_as(&self, kind: Kind, out: &mut impl Out) {
        frame::write(kind, self.payload_len(), out, |out| {
            out.put_slice(MAGIC);
            out.put_u16_le(self.version_min);
            out.put_u16_le(self.version_max);
            out.put_u32_le(self.feature_level);
            out.put_u8(self.purpose as u8);
            out.put_slice(&[0, 0, 0]);
            out.put_u32_le(self.node.0);
            out.put_u64_le(self.cluster.0);
            out.put_u64_le(self.incarnation.0);
            put_list(out, &self.initial_members, put_member);
            if self.purpose != Purpose::Client {
                out.put_u64_le(self.life.former.0);
                out.put_u64_le(self.life.term.0);
                out.put_u64_le(self.life.durable.0);
                out.put_u64_le(self.life.starts);
                put_list(out, &self.life.numbers, |out, number| out.put_u64_le(*number));
            }
        });
    }

    fn decode_payload(payload: &[u8]) -> Result<Self, DecodeError> {
        let mut fields = Fields::new(payload);
        magic(&mut fields)?;
        let version_min = fields.u16("version min")?;
        let version_max = fields.u16("version max")?;
        let feature_level = fields.u32("feature level")?;
        let purpose = Purpose::from_wire(fields.u8("purpose")?)?;
        fields.take(3, "reserved")?;
        Ok(Self {
            version_min,
            version_max,
            feature_level,
            purpose,
            node: NodeId(fields.u32("node")?),
            cluster: ClusterId(fields.u64("cluster")?),
            incarnation: Incarnation(fields.u64("incarnation")?),
            initial_members: members(&mut fields)?,
            life: match purpose {
                Purpose::Peer | Purpose::Snapshot => life(&mut fields)?,
                Purpose::Client => Life::default(),
            },
        })
    }
}

impl HelloReply {
    /// Returns the size of the whole frame in bytes.
    pub fn encoded_len(&self) -> usize {
        match self {
            Self::Accepted(hello) => hello.encoded_len(),
            Self::Refused(refusal) => refusal.encoded_len(),
        }
    }

    /// Appends a HELLO_REPLY or REFUSAL frame.
    pub fn encode(&self, out: &mut impl Out) {
        match self {
            Self::Accepted(hello) => hello.encode_as(Kind::HelloReply, out),
            Self::Refused(refusal) => refusal.encode(out),
        }
    }

    /// Reads a HELLO_REPLY or REFUSAL frame.
    pub fn decode(frame: &Frame<'_>) -> Result<Self, DecodeError> {
        match frame.checked_kind()? {
            Kind::HelloReply => Hello::decode_payload(frame.payload()).map(Self::Accepted),
            Kind::Refusal => Refusal::decode_payload(frame.payload()).map(Self::Refused),
            received => Err(DecodeError::WrongKind { received }),
        }
    }
}

impl Refusal {
    /// Returns the size of the whole frame in bytes.
    pub fn encoded_len(&self) -> usize {
        HEADER_BYTES + self.payload_len()
    }

    /// Appends a REFUSAL frame.
    pub fn encode(&self, out: &mut impl Out) {
        frame::write(Kind::Refusal, self.payload_len(), out, |out| {
            out.put_slice(MAGIC);
            out.put_u16_le(self.version_min);
            out.put_u16_le(self.version_max);
            out.put_u16_le(self.reason as u16);
            out.put_u16_le(0);
            put_bytes(out, self.text.as_bytes());
        });
    }

    fn payload_len(&self) -> usize {
        REFUSAL_FIXED_BYTES + bytes_len(&self.text)
    }

    fn decode_payload(payload: &[u8]) -> Result<Self, DecodeError> {
        let mut fields = Fields::new(payload);
        magic(&mut fields)?;
        let version_min = fields.u16("version min")?;
        let version_max = fields.u16("version max")?;
        let reason = Reason::from_wire(fields.u16("reason")?);
        fields.take(2, "reserved")?;
        let text = fields.text("text")?.to_owned();
        Ok(Self { version_min, version_max, reason, text })
    }
}

impl ClusterIdentity {
    /// Returns the number of bytes that [`ClusterIdentity::encode`] appends.
    pub fn encoded_len(&self) -> usize {
        8 + members_len(&self.members)
    }

    /// Appends the cluster id, the number of members and the members, without a frame header. FORMAT messages and meta files use this encoding.
    pub fn encode(&self, out: &mut impl BufMut) {
        out.put_u64_le(self.cluster.0);
        put_list(out, &self.members, put_member);
    }

    /// Decodes a cluster identity. Trailing bytes are an error.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut fields = Fields::new(bytes);
        let cluster = ClusterId(fields.u64("cluster")?);
        let members = members(&mut fields)?;
        fields.end()?;
        Ok(Self { cluster, members })
    }
}

fn magic(fields: &mut Fields<'_>) -> Result<(), DecodeError> {
    if fields.take(MAGIC.len(), "magic")? == MAGIC { Ok(()) } else { Err(DecodeError::NotRaftkv) }
}

pub(super) fn members_len(members: &[Member]) -> usize {
    4 + members.iter().map(member_len).sum::<usize>()
}

pub(super) fn member_len(member: &Member) -> usize {
    MEMBER_BYTES_MIN + member.client_address.len() + member.peer_address.len()
}

pub(super) fn put_member(out: &mut impl BufMut, member: &Member) {
    out.put_u32_le(member.id.0);
    out.put_u64_le(member.incarnation.0);
    put_bytes(out, member.client_address.as_bytes());
    put_bytes(out, member.peer_address.as_bytes());
}

pub(super) fn members(fields: &mut Fields<'_>) -> Result<Vec<Member>, DecodeError> {
    fields.list(MEMBER_BYTES_MIN, "members", member)
}

fn life(fields: &mut Fields<'_>) -> Result<Life, DecodeError> {
    let former = Incarnation(fields.u64("former incarnation")?);
    let (term, durable) = (Term(fields.u64("term")?), Index(fields.u64("durable")?));
    let starts = fields.u64("starts")?;
    let numbers = fields.list(8, "start numbers", |fields| fields.u64("start number"))?;
    Ok(Life { former, starts, numbers, term, durable })
}

pub(super) fn member(fields: &mut Fields<'_>) -> Result<Member, DecodeError> {
    Ok(Member {
        id: NodeId(fields.u32("member id")?),
        incarnation: Incarnation(fields.u64("member incarnation")?),
        client_address: fields.text("member client address")?.to_owned(),
        peer_address: fields.text("member peer address")?.to_owned(),
    })
}
