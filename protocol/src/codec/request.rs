//! Encoding of requests.

use byteorder::{ByteOrder, LittleEndian};
use bytes::BufMut;

use crate::command::Command;
use crate::entry::Entry;
use crate::error::DecodeError;
use crate::frame::{self, Frame, HEADER_BYTES, Out};
use crate::ids::{Index, NodeId, RequestId, Sequence, SessionId};
use crate::kind::{Group, Kind};
use crate::members::MemberChange;
use crate::password::Password;
use crate::request::{
    Incoming, LogLevel, REQUEST_HEADER_BYTES, ReadMode, Request, RequestHeader, Scan, ViewId, WRITE_HEAD_BYTES,
};
use crate::timeline::Span;
use crate::transaction::Transaction;
use crate::watch::Watch;
use crate::wire::{Fields, bytes_len, put_bytes};

/// Bytes of a view id.
pub(crate) const VIEW_BYTES: usize = 24;
/// Bytes of a LOG_LEVEL before its filter.
const LOG_LEVEL_FIXED_BYTES: usize = 4;
/// Bytes of a scan before its keys.
const SCAN_FIXED_BYTES: usize = 8 + VIEW_BYTES;

/// The node id in a LEAD request that lets the leader choose its successor.
const ANY_NODE: u32 = u32::MAX;

const EXPLAIN: u8 = 1;
const FORWARD: u8 = 2;
const HAS_VIEW: u8 = 1;
const KEYS_ONLY: u8 = 2;
const COUNT_ONLY: u8 = 4;
const WITH_ENDS: u8 = 8;
const TO_LIMIT: u8 = 16;

/// The second byte of a SCAN request selects one of these forms. Older servers refuse all but the first as unsupported.
const SCAN_CURRENT: u8 = 0;
const SCAN_AT: u8 = 1;
const SCAN_VERSIONS: u8 = 2;
const SCAN_HISTORY: u8 = 3;
const SCAN_TRANSACTION: u8 = 4;
const SCAN_DIAGNOSTICS: u8 = 5;
const SCAN_ROLES: u8 = 6;
const SCAN_STAMPED_VERSIONS: u8 = 7;
const SCAN_REVISION_AT: u8 = 8;
const SCAN_REVISIONS: u8 = 9;
const SCAN_DIFFERENCES: u8 = 10;
const SCAN_NEXT_DIFFERENCE: u8 = 11;

impl ReadMode {
    /// The mode with this number.
    pub fn from_wire(number: u8) -> Result<Self, DecodeError> {
        match number {
            0 => Ok(Self::Linearizable),
            1 => Ok(Self::Local),
            other => Err(DecodeError::Value { field: "read mode", value: other.into() }),
        }
    }
}

impl RequestHeader {
    fn encode(&self, out: &mut impl BufMut) {
        out.put_u64_le(self.request.0);
        out.put_u64_le(self.session.0);
        out.put_u64_le(self.sequence.0);
        out.put_u32_le(self.deadline_ms);
        out.put_u8(if self.explain { EXPLAIN } else { 0 } | if self.forward { FORWARD } else { 0 });
        out.put_u8(self.read_mode as u8);
        out.put_u16_le(0);
    }

    fn decode(fields: &mut Fields<'_>) -> Result<Self, DecodeError> {
        let request = RequestId(fields.u64("request id")?);
        let session = SessionId(fields.u64("session id")?);
        let sequence = Sequence(fields.u64("sequence")?);
        let deadline_ms = fields.u32("deadline")?;
        let flags = fields.flags(EXPLAIN | FORWARD, "request flags")?;
        let read_mode = ReadMode::from_wire(fields.u8("read mode")?)?;
        fields.zeroes(2, "request reserved")?;
        Ok(Self {
            request,
            session,
            sequence,
            deadline_ms,
            explain: flags & EXPLAIN != 0,
            forward: flags & FORWARD != 0,
            read_mode,
        })
    }
}

impl<'a> Request<'a> {
    /// Returns the kind of frame that carries this request.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Write(_) => Kind::Write,
            Self::Get { .. } => Kind::Get,
            Self::GetEnd { .. } => Kind::GetEnd,
            Self::Scan(_) | Self::ScanWithExpiry(_) | Self::ScanAt { .. } | Self::Roles => Kind::Scan,
            Self::Versions { .. } | Self::History | Self::ReadTransaction(_) | Self::Diagnostics { .. } => Kind::Scan,
            Self::VersionsWithStamps { .. } | Self::RevisionAt { .. } | Self::ScanToLimit { .. } => Kind::Scan,
            Self::Revisions(_) | Self::Differences(_) | Self::NextDifference(_) => Kind::Scan,
            Self::CloseView(_) => Kind::CloseView,
            Self::Watch(_) | Self::WatchWithPrevious(_) => Kind::Watch,
            Self::Unwatch(_) => Kind::Unwatch,
            Self::Status => Kind::Status,
            Self::TakeSnapshot => Kind::SnapshotTake,
            Self::LogLevel(_) => Kind::LogLevel,
            Self::Lead(_) => Kind::Lead,
            Self::Members => Kind::Members,
            Self::ChangeMembers(_) => Kind::MemberChange,
            Self::Leases { .. } => Kind::Leases,
            Self::Login { .. } => Kind::Login,
            Self::Users => Kind::Users,
        }
    }

    /// Returns the size of the whole frame in bytes.
    pub fn encoded_len(&self) -> usize {
        HEADER_BYTES + self.payload_len()
    }

    /// Appends the request as a frame.
    pub fn encode(&self, header: &RequestHeader, out: &mut impl Out) {
        frame::write(self.kind(), self.payload_len(), out, |out| {
            header.encode(out);
            match self {
                Self::Write(command) => put_command(out, command),
                Self::Get { key } | Self::GetEnd { key } => put_bytes(out, key),
                Self::Scan(scan) => scan.encode(0, SCAN_CURRENT, out),
                Self::ScanWithExpiry(scan) => scan.encode(WITH_ENDS, SCAN_CURRENT, out),
                Self::ScanToLimit { scan, with_expiry } => {
                    scan.encode(if *with_expiry { TO_LIMIT | WITH_ENDS } else { TO_LIMIT }, SCAN_CURRENT, out);
                }
                Self::ScanAt { scan, revision, with_expiry } => {
                    scan.encode(if *with_expiry { WITH_ENDS } else { 0 }, SCAN_AT, out);
                    out.put_u64_le(revision.0);
                }
                Self::Versions { key, revision } => put_versions(out, SCAN_VERSIONS, key, *revision),
                Self::VersionsWithStamps { key, revision } => put_versions(out, SCAN_STAMPED_VERSIONS, key, *revision),
                Self::RevisionAt { time } => {
                    out.put_slice(&[0, SCAN_REVISION_AT, 0, 0]);
                    out.put_u64_le(*time);
                }
                Self::Revisions(span) => put_span(out, SCAN_REVISIONS, span),
                Self::Differences(span) => put_span(out, SCAN_DIFFERENCES, span),
                Self::NextDifference(span) => put_span(out, SCAN_NEXT_DIFFERENCE, span),
                Self::History => out.put_slice(&[0, SCAN_HISTORY, 0, 0]),
                Self::Roles => out.put_slice(&[0, SCAN_ROLES, 0, 0]),
                Self::ReadTransaction(transaction) => {
                    out.put_slice(&[0, SCAN_TRANSACTION, 0, 0]);
                    transaction.encode(out);
                }
                Self::Diagnostics { query } => {
                    out.put_slice(&[0, SCAN_DIAGNOSTICS, 0, 0]);
                    put_bytes(out, query.as_bytes());
                }
                Self::CloseView(view) => view.encode(out),
                Self::Watch(watch) => watch.encode(0, out),
                Self::WatchWithPrevious(watch) => watch.encode(super::watch::WITH_PREVIOUS, out),
                Self::Unwatch(watch) => out.put_u64_le(watch.0),
                Self::Leases { after } => out.put_u64_le(after.0),
                Self::Status | Self::TakeSnapshot | Self::Members | Self::Users => {}
                Self::Login { user, password: Password(password) } => {
                    put_bytes(out, user.as_bytes());
                    put_bytes(out, password);
                }
                Self::ChangeMembers(change) => change.encode(out),
                Self::LogLevel(wanted) => wanted.encode(out),
                Self::Lead(member) => out.put_u32_le(member.map_or(ANY_NODE, |member| member.0)),
            }
        });
    }

    /// Decodes a request frame and verifies the command checksum of a write. If decoding fails, [`Request::id`] returns the id
    /// for the error reply.
    pub fn decode(frame: &Frame<'a>) -> Result<Incoming<'a>, DecodeError> {
        let kind = frame.checked_kind()?;
        if kind.group() != Group::Request {
            return Err(DecodeError::WrongKind { received: kind });
        }
        let mut fields = Fields::new(frame.payload());
        let header = RequestHeader::decode(&mut fields)?;
        if kind == Kind::Write {
            return decode_write(header, fields);
        }
        let request = match kind {
            Kind::Get => Self::Get { key: fields.bytes("key")? },
            Kind::GetEnd => Self::GetEnd { key: fields.bytes("key")? },
            Kind::Scan => decode_scan(&mut fields)?,
            Kind::CloseView => Self::CloseView(ViewId::decode(&mut fields)?),
            Kind::Watch => Watch::decode(&mut fields)?,
            Kind::Unwatch => Self::Unwatch(RequestId(fields.u64("watched request")?)),
            Kind::Status => Self::Status,
            Kind::SnapshotTake => Self::TakeSnapshot,
            Kind::LogLevel => Self::LogLevel(LogLevel::decode(&mut fields)?),
            Kind::Lead => Self::Lead(Some(fields.u32("member")?).filter(|member| *member != ANY_NODE).map(NodeId)),
            Kind::Members => Self::Members,
            Kind::Login => {
                Self::Login { user: fields.text("user name")?, password: Password(fields.bytes("password")?) }
            }
            Kind::Users => Self::Users,
            Kind::Leases => Self::Leases { after: SessionId(fields.u64("last lease")?) },
            Kind::MemberChange => Self::ChangeMembers(MemberChange::decode(&mut fields)?),
            received => return Err(DecodeError::WrongKind { received }),
        };
        fields.end()?;
        Ok(Incoming { header, request, command: &[], command_checksum: 0 })
    }

    /// Returns the request id of any frame in the request group, even if the frame cannot be decoded.
    pub fn id(frame: &Frame<'_>) -> Option<RequestId> {
        if Group::of(frame.number()) != Some(Group::Request) {
            return None;
        }
        frame.payload().get(..8).map(|id| RequestId(LittleEndian::read_u64(id)))
    }

    /// Reads the request id from the first bytes of an oversized frame, so that an error reply can be sent before the connection is closed.
    /// These bytes are not verified. A wrong id is harmless, because the connection is closed anyway.
    pub fn id_of_prefix(bytes: &[u8]) -> Option<RequestId> {
        let id = bytes.get(HEADER_BYTES..HEADER_BYTES + 8)?;
        (Group::of(bytes[12]) == Some(Group::Request)).then(|| RequestId(LittleEndian::read_u64(id)))
    }

    fn payload_len(&self) -> usize {
        match self {
            Self::Write(command) => WRITE_HEAD_BYTES + command.encoded_len(),
            Self::Get { key } | Self::GetEnd { key } => REQUEST_HEADER_BYTES + bytes_len(key),
            Self::Scan(scan) | Self::ScanWithExpiry(scan) | Self::ScanToLimit { scan, .. } => {
                REQUEST_HEADER_BYTES + scan.encoded_len()
            }
            Self::ScanAt { scan, .. } => REQUEST_HEADER_BYTES + scan.encoded_len() + 8,
            Self::Versions { key, .. } | Self::VersionsWithStamps { key, .. } => {
                REQUEST_HEADER_BYTES + 12 + bytes_len(key)
            }
            Self::RevisionAt { .. } => REQUEST_HEADER_BYTES + 12,
            Self::Revisions(span) | Self::Differences(span) | Self::NextDifference(span) => {
                REQUEST_HEADER_BYTES + 4 + span.encoded_len()
            }
            Self::History | Self::Roles => REQUEST_HEADER_BYTES + 4,
            Self::Diagnostics { query } => REQUEST_HEADER_BYTES + 4 + bytes_len(query),
            Self::ReadTransaction(transaction) => REQUEST_HEADER_BYTES + 4 + transaction.encoded_len(),
            Self::CloseView(_) => REQUEST_HEADER_BYTES + VIEW_BYTES,
            Self::Watch(watch) | Self::WatchWithPrevious(watch) => REQUEST_HEADER_BYTES + watch.encoded_len(),
            Self::Unwatch(_) | Self::Leases { .. } => REQUEST_HEADER_BYTES + 8,
            Self::Status | Self::TakeSnapshot | Self::Members | Self::Users => REQUEST_HEADER_BYTES,
            Self::ChangeMembers(change) => REQUEST_HEADER_BYTES + change.encoded_len(),
            Self::Login { user, password: Password(password) } => {
                REQUEST_HEADER_BYTES + bytes_len(user) + bytes_len(password)
            }
            Self::Lead(_) => REQUEST_HEADER_BYTES + 4,
            Self::LogLevel(wanted) => REQUEST_HEADER_BYTES + LOG_LEVEL_FIXED_BYTES + bytes_len(wanted.parts().1),
        }
    }
}

/// Appends the command's checksum and then the command.
fn put_command(out: &mut impl Out, command: &Command<'_>) {
    let start = out.written().len();
    out.put_u32_le(0);
    command.encode(out);
    let (checksum, command) = out.written()[start..].split_at_mut(4);
    LittleEndian::write_u32(checksum, Entry::checksum(command));
}

fn put_versions(out: &mut impl BufMut, form: u8, key: &[u8], revision: Index) {
    out.put_slice(&[0, form, 0, 0]);
    out.put_u64_le(revision.0);
    put_bytes(out, key);
}

fn put_span(out: &mut impl BufMut, form: u8, span: &Span<'_>) {
    out.put_slice(&[0, form, 0, 0]);
    span.encode(out);
}

fn decode_write<'a>(header: RequestHeader, mut fields: Fields<'a>) -> Result<Incoming<'a>, DecodeError> {
    let received = fields.u32("command checksum")?;
    let command = fields.rest();
    let computed = Entry::checksum(command);
    if received != computed {
        return Err(DecodeError::BodyChecksum { received, computed });
    }
    let request = Request::Write(Command::decode(command)?);
    Ok(Incoming { header, request, command, command_checksum: computed })
}

impl<'a> LogLevel<'a> {
    /// Returns the action's number and the filter, which is empty if the action has none.
    fn parts(&self) -> (u8, &'a str) {
        match *self {
            Self::Show => (0, ""),
            Self::Change(filter) => (1, filter),
            Self::Reset => (2, ""),
        }
    }

    fn encode(&self, out: &mut impl BufMut) {
        let (action, filter) = self.parts();
        out.put_u8(action);
        out.put_slice(&[0, 0, 0]);
        put_bytes(out, filter.as_bytes());
    }

    fn decode(fields: &mut Fields<'a>) -> Result<Self, DecodeError> {
        let action = fields.u8("log level action")?;
        fields.zeroes(3, "log level reserved")?;
        let filter = fields.text("filter")?;
        match (action, filter) {
            (0, "") => Ok(Self::Show),
            (1, filter) => Ok(Self::Change(filter)),
            (2, "") => Ok(Self::Reset),
            (0 | 2, _) => Err(DecodeError::Reserved("filter")),
            (other, _) => Err(DecodeError::Value { field: "log level action", value: other.into() }),
        }
    }
}

impl ViewId {
    pub(crate) fn encode(&self, out: &mut impl BufMut) {
        out.put_u64_le(self.boot);
        out.put_u64_le(self.revision.0);
        out.put_u64_le(self.serial);
    }

    pub(crate) fn decode(fields: &mut Fields<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            boot: fields.u64("view boot")?,
            revision: Index(fields.u64("view revision")?),
            serial: fields.u64("view serial")?,
        })
    }

    /// Appends the view, or zeroes for `None`.
    pub(crate) fn encode_option(view: Option<&Self>, out: &mut impl BufMut) {
        match view {
            Some(view) => view.encode(out),
            None => out.put_bytes(0, VIEW_BYTES),
        }
    }

    /// Decodes the output of [`ViewId::encode_option`]. `present` is the presence flag, which is stored separately.
    pub(crate) fn decode_option(present: bool, fields: &mut Fields<'_>) -> Result<Option<Self>, DecodeError> {
        if present {
            return Self::decode(fields).map(Some);
        }
        fields.zeroes(VIEW_BYTES, "absent view")?;
        Ok(None)
    }
}

impl<'a> Scan<'a> {
    fn encoded_len(&self) -> usize {
        SCAN_FIXED_BYTES + bytes_len(self.from) + bytes_len(self.to)
    }

    fn encode(&self, more_flags: u8, form: u8, out: &mut impl BufMut) {
        let flags = [(self.view.is_some(), HAS_VIEW), (self.keys_only, KEYS_ONLY), (self.count_only, COUNT_ONLY)];
        out.put_u8(flags.iter().filter(|(set, _)| *set).fold(more_flags, |all, (_, bit)| all | bit));
        out.put_slice(&[form, 0, 0]);
        out.put_u32_le(self.limit);
        ViewId::encode_option(self.view.as_ref(), out);
        put_bytes(out, self.from);
        put_bytes(out, self.to);
    }

    /// Decodes the fields after the first four bytes.
    fn decode(flags: u8, fields: &mut Fields<'a>) -> Result<Self, DecodeError> {
        Ok(Self {
            limit: fields.u32("limit")?,
            view: ViewId::decode_option(flags & HAS_VIEW != 0, fields)?,
            from: fields.bytes("from")?,
            to: fields.bytes("to")?,
            keys_only: flags & KEYS_ONLY != 0,
            count_only: flags & COUNT_ONLY != 0,
        })
    }
}

fn decode_scan<'a>(fields: &mut Fields<'a>) -> Result<Request<'a>, DecodeError> {
    let flags = fields.flags(HAS_VIEW | KEYS_ONLY | COUNT_ONLY | WITH_ENDS | TO_LIMIT, "scan flags")?;
    let (form, with_expiry) = (fields.u8("scan reserved")?, flags & WITH_ENDS != 0);
    fields.zeroes(2, "scan reserved")?;
    Ok(match (form, flags) {
        (SCAN_CURRENT, _) if flags & TO_LIMIT != 0 => {
            Request::ScanToLimit { scan: Scan::decode(flags, fields)?, with_expiry }
        }
        (SCAN_CURRENT, _) if with_expiry => Request::ScanWithExpiry(Scan::decode(flags, fields)?),
        (SCAN_CURRENT, _) => Request::Scan(Scan::decode(flags, fields)?),
        (SCAN_AT, _) if flags & (HAS_VIEW | TO_LIMIT) == 0 => Request::ScanAt {
            scan: Scan::decode(flags, fields)?,
            revision: Index(fields.u64("revision")?),
            with_expiry,
        },
        (SCAN_VERSIONS, 0) => Request::Versions { revision: Index(fields.u64("revision")?), key: fields.bytes("key")? },
        (SCAN_STAMPED_VERSIONS, 0) => {
            Request::VersionsWithStamps { revision: Index(fields.u64("revision")?), key: fields.bytes("key")? }
        }
        (SCAN_REVISION_AT, 0) => Request::RevisionAt { time: fields.u64("time")? },
        (SCAN_REVISIONS, 0) => Request::Revisions(Span::decode(fields)?),
        (SCAN_DIFFERENCES, 0) => Request::Differences(Span::decode(fields)?),
        (SCAN_NEXT_DIFFERENCE, 0) => Request::NextDifference(Span::decode(fields)?),
        (SCAN_HISTORY, 0) => Request::History,
        (SCAN_ROLES, 0) => Request::Roles,
        (SCAN_DIAGNOSTICS, 0) => Request::Diagnostics { query: fields.text("query")? },
        (SCAN_TRANSACTION, 0) => {
            let encoded = fields.take(fields.rest().len(), "transaction")?;
            Request::ReadTransaction(Transaction::decode_usual(Fields::new(encoded))?)
        }
        _ => return Err(DecodeError::Reserved("scan reserved")),
    })
}
