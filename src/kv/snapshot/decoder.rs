//! The incremental snapshot decoder. No data is trusted before its checksum is verified, and every length read from the file is bounded.

use std::mem;
use std::sync::Arc;

use base::limits::MEMBERS_MAX;
use byteorder::{ByteOrder, LittleEndian};
use bytes::Buf;
use protocol::configuration::{Configuration, RECORDED_LEVEL};
use protocol::format::ClusterIdentity;
use protocol::history::HISTORY_LEVEL;
use protocol::roles::Role;
use protocol::transaction::{Expiry, LARGE_LEVEL};
use protocol::users::{TOKEN_TTL_LEVEL, UserTable};
use protocol::watch::Happened;
use protocol::{
    Chain, EntryId, FEATURE_LEVEL, Incarnation, Index, LogTime, NodeId, Position, Sequence, SessionId, Term,
};

use super::records::{BOUNDS_BYTES, Items, KeyChanges, SessionRecords, read_bounds, split_record};
use super::stamps::StampDecoder;
use super::{
    Damaged, END_MAGIC, FIRST_VERSION, FOOTER_BODY_BYTES, FOOTER_BYTES, FRAME_BYTES_MAX, Footer, HEAD_BYTES,
    HEADER_FIXED_BYTES, Header, Kind, MAGIC, NewerFormat, Reason, VERSION, VERSION_WITH_CONFIGURATION,
    VERSION_WITH_EXPIRY, VERSION_WITH_HISTORY, VERSION_WITH_LEVEL, VERSION_WITH_USERS, block_checksum, fold,
    header_checksum, records_bytes_max,
};
use crate::users::Tokens;
use crate::{Features, Found, Session, StampRecord, Users, Versioned, limits};

/// Decodes and validates one file. Pass the next [`Decoder::wants`] bytes of the file to [`Decoder::take`] until `wants` returns 0. After
/// an error, the decoder is positioned before the invalid header or block.
#[derive(Debug, Default)]
pub struct Decoder {
    next: Next,
    /// Bytes consumed so far.
    offset: u64,
    /// The header's checksum.
    checksum: u32,
    position: Position,
    /// The features that the file's version allows.
    features: Features,
    /// The revision of the last change.
    last_change: Index,
    stamps: StampDecoder,
    /// The decoded header, held back until the block of users has been read.
    header: Option<Header>,
    hash: u64,
    blocks: u64,
    keys: u64,
    sessions: u64,
    last_key: Vec<u8>,
    last_session: (SessionId, Sequence),
}

/// The part of the file that the decoder expects next.
#[derive(Debug, Default)]
enum Next {
    #[default]
    Header,
    /// The rest of the header, after this fixed part.
    ClusterIdentity(Box<[u8; HEADER_FIXED_BYTES]>),
    Head,
    Body(Head),
    Nothing,
}

#[derive(Clone, Copy, Debug)]
struct Head {
    kind: Kind,
    bytes: [u8; HEAD_BYTES],
}

/// The result of one call to [`Decoder::take`].
#[derive(Debug)]
pub enum Piece<'a> {
    /// The header or block is incomplete and continues with the next call.
    Part,
    Header(Header),
    /// A block of times and authors.
    Stamps(Vec<StampRecord>),
    /// A block of the history's changes, none of them older than a previous one.
    Changes(KeyChanges<'a>),
    /// A block of items, with keys greater than all previous keys.
    Items(Items<'a>),
    /// A block of sessions, with ids greater than all previous ids.
    Sessions(SessionRecords<'a>),
    /// The footer. The whole file has been validated.
    End(Footer),
}

impl Decoder {
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the number of bytes that the next [`Decoder::take`] needs, or 0 at the end. This is at most a full block plus the largest record.
    pub fn wants(&self) -> usize {
        match &self.next {
            Next::Header => HEADER_FIXED_BYTES,
            Next::ClusterIdentity(fixed) => header_bytes(&**fixed) - HEADER_FIXED_BYTES,
            Next::Head => HEAD_BYTES,
            Next::Body(head) => head.body_bytes() + head.next_block_bytes(),
            Next::Nothing => 0,
        }
    }

    /// Returns the number of bytes consumed so far.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Discards a partly consumed header or block and returns to the end of the last complete one. The caller must supply the bytes from
    /// that offset again.
    pub fn rewind(&mut self) {
        self.offset = self.whole();
        self.next = match &self.next {
            Next::Header | Next::ClusterIdentity(_) => Next::Header,
            Next::Head | Next::Body(_) => Next::Head,
            Next::Nothing => Next::Nothing,
        };
    }

    /// Consumes the next [`Decoder::wants`] bytes.
    pub fn take<'a>(&mut self, bytes: &'a [u8]) -> Result<Piece<'a>, Damaged> {
        assert_eq!(bytes.len(), self.wants(), "the caller must pass exactly `wants()` bytes");
        let next = mem::replace(&mut self.next, Next::Nothing);
        let piece = match &next {
            Next::Header => self.header(bytes),
            Next::ClusterIdentity(fixed) => self.identity(&**fixed, bytes),
            Next::Head => self.head(bytes),
            Next::Body(head) => self.body(head, bytes),
            Next::Nothing => Err(Reason::Trailing),
        };
        piece.inspect(|_| self.offset += bytes.len() as u64).map_err(|reason| {
            self.next = next;
            self.rewind();
            Damaged { offset: self.offset, reason }
        })
    }

    /// Returns the error for a file that ended while the decoder needed more bytes.
    pub fn truncated(&self) -> Damaged {
        Damaged { offset: self.whole(), reason: Reason::Truncated }
    }

    /// Decodes the last [`FOOTER_BYTES`] of the file without reading the blocks. The header must have been decoded. The result describes
    /// the expected contents and does not verify them.
    pub fn footer_ahead(&self, bytes: &[u8]) -> Result<Footer, Reason> {
        let (head, body) = bytes.split_at_checked(HEAD_BYTES).ok_or(Reason::Truncated)?;
        if bytes.len() != FOOTER_BYTES || head[..4] != *Kind::Footer.magic() {
            return Err(Reason::Truncated);
        }
        let footer = read_footer(body)?;
        if LittleEndian::read_u32(&head[12..]) != block_checksum(self.checksum, footer.blocks, &head[..12], body) {
            return Err(Reason::Checksum);
        }
        Ok(footer)
    }

    /// Returns the offset of the end of the last complete header or block.
    fn whole(&self) -> u64 {
        match &self.next {
            Next::Header | Next::ClusterIdentity(_) => 0,
            Next::Body(_) => self.offset - HEAD_BYTES as u64,
            Next::Head | Next::Nothing => self.offset,
        }
    }

    fn header<'a>(&mut self, fixed: &[u8]) -> Result<Piece<'a>, Reason> {
        if fixed[..8] != *MAGIC {
            return Err(Reason::of_foreign_file(fixed));
        }
        let format_bytes = header_bytes(fixed).saturating_sub(HEADER_FIXED_BYTES);
        if format_bytes == 0 || format_bytes > limits::SNAPSHOT_IDENTITY_BYTES_MAX {
            return Err(Reason::Length("length of the header"));
        }
        self.next = Next::ClusterIdentity(Box::new(fixed.try_into().expect("as long as was wanted")));
        Ok(Piece::Part)
    }

    fn identity<'a>(&mut self, fixed: &[u8], rest: &[u8]) -> Result<Piece<'a>, Reason> {
        let whole = [fixed, rest].concat();
        self.checksum = header_checksum(&whole);
        if self.checksum != LittleEndian::read_u32(&fixed[16..]) {
            return Err(Reason::Checksum);
        }
        // Check the version only after the checksum. A corrupt version field is damage, not a later version, so the previous snapshot can be used.
        let version = LittleEndian::read_u32(&fixed[8..]);
        if version > VERSION {
            return Err(Reason::Newer(NewerFormat::Version(version)));
        }
        if version < FIRST_VERSION {
            return Err(Reason::Field("format version"));
        }
        let identity_bytes = LittleEndian::read_u32(&fixed[80..]) as usize;
        let configuration_bytes = LittleEndian::read_u32(&fixed[84..]) as usize;
        let fills_header = identity_bytes.checked_add(configuration_bytes) == Some(rest.len());
        // A file has the lowest version that can hold its state, so the first two differ only in the configuration.
        let fits_version = match version {
            FIRST_VERSION => configuration_bytes == 0,
            VERSION_WITH_CONFIGURATION => configuration_bytes > 0,
            _ => true,
        };
        if !fills_header || !fits_version {
            return Err(Reason::Length("length of the cluster identity"));
        }
        let (identity, configuration) = rest.split_at(identity_bytes);
        self.features = Features {
            has_expiry: version >= VERSION_WITH_EXPIRY,
            // From version 6, the block of users has the exact level.
            level: match version {
                ..VERSION_WITH_HISTORY => 0,
                VERSION_WITH_HISTORY => HISTORY_LEVEL,
                VERSION_WITH_LEVEL => RECORDED_LEVEL,
                _ => LARGE_LEVEL,
            },
            ..Features::default()
        };
        let header = Header { features: self.features, ..read_header(fixed, identity, configuration)? };
        self.position = header.position;
        self.hash = fold(0, &whole);
        self.next = Next::Head;
        if version >= VERSION_WITH_USERS {
            self.header = Some(header);
            return Ok(Piece::Part);
        }
        Ok(Piece::Header(header))
    }

    fn users<'a>(&mut self, count: u64, mut body: &[u8]) -> Result<Piece<'a>, Reason> {
        let mut tokens = Default::default();
        let mut roles = Vec::new();
        if self.features.level >= HISTORY_LEVEL {
            let history = body.split_off(..BOUNDS_BYTES).and_then(read_bounds);
            let history =
                history.filter(|history| history.is_none_or(|bounds| bounds.first() <= self.position.id.index));
            self.features.history = history.ok_or(Reason::Field("bounds of the history"))?;
            tokens = Tokens::decode(&mut body).ok_or(Reason::Field("tokens"))?;
        }
        if self.features.level >= RECORDED_LEVEL {
            // A file has the lowest version that can hold its state.
            let of_version = if self.features.level < LARGE_LEVEL {
                RECORDED_LEVEL..=LARGE_LEVEL - 1
            } else {
                LARGE_LEVEL..=FEATURE_LEVEL
            };
            self.features.level = match body.try_get_u32_le() {
                Ok(level) if of_version.contains(&level) => level,
                Ok(level) if level > FEATURE_LEVEL => return Err(Reason::Newer(NewerFormat::FeatureLevel(level))),
                _ => return Err(Reason::Field("feature level")),
            };
            roles = Role::take_list(&mut body).map_err(|_| Reason::Field("roles"))?;
        }
        let mut auth_revision = None;
        if self.features.level >= TOKEN_TTL_LEVEL {
            auth_revision = Some(Index(body.try_get_u64_le().map_err(|_| Reason::Field("auth revision"))?));
        }
        if self.features.level >= protocol::downtime::DOWNTIME_LEVEL {
            self.features.downtime_ms = body.try_get_u64_le().map_err(|_| Reason::Field("downtime"))?;
        }
        if self.features.level >= crate::LARGE_RECORDED_LEVEL {
            let flag = body.try_get_u8().ok().filter(|flag| *flag <= 1);
            self.features.has_large = flag.ok_or(Reason::Field("flag for large values"))? == 1;
        }
        let table = UserTable::decode(body).ok().filter(|table| count == 1 && table.revision <= self.position.id.index);
        let users = table.and_then(|table| match table.revision {
            revision if auth_revision > Some(revision) => None,
            Index(0) if !roles.is_empty() => None,
            Index(0) => {
                Some(Users::default()).filter(|initial| *initial.table() == table && *initial.tokens() == tokens)
            }
            revision => Users::with_tokens(table, roles, tokens, auth_revision.unwrap_or(revision)),
        });
        let users = Arc::new(users.ok_or(Reason::Field("users"))?);
        Ok(Piece::Header(Header {
            users,
            features: self.features,
            ..self.header.take().expect("the head of the block was checked")
        }))
    }

    fn head<'a>(&mut self, bytes: &[u8]) -> Result<Piece<'a>, Reason> {
        let kind = Kind::of(&bytes[..4]).ok_or(Reason::Kind)?;
        let head = Head { kind, bytes: bytes.try_into().expect("as long as was wanted") };
        let records_max = records_bytes_max(self.features.level);
        let body_max = records_max.min(FRAME_BYTES_MAX - HEAD_BYTES);
        let bound = match kind {
            Kind::Users | Kind::Stamps | Kind::Changes | Kind::Items | Kind::Sessions => 1..=body_max,
            Kind::SplitChanges if self.features.level >= LARGE_LEVEL => 1..=body_max,
            // The second of the two blocks is read with the first.
            Kind::SplitChanges | Kind::Replaced => return Err(Reason::Kind),
            Kind::Footer => FOOTER_BODY_BYTES..=FOOTER_BODY_BYTES,
        };
        if !bound.contains(&head.body_bytes()) || head.body_bytes() + head.next_block_bytes() > records_max + HEAD_BYTES
        {
            return Err(Reason::Length("length of a block"));
        }
        let has_changes = matches!(kind, Kind::Changes | Kind::SplitChanges);
        let is_late = kind == Kind::Items && self.sessions > 0 || has_changes && self.keys + self.sessions > 0;
        let may_have_stamps =
            self.features.level >= RECORDED_LEVEL && self.last_change == Index(0) && self.keys + self.sessions == 0;
        if is_late || kind == Kind::Stamps && !may_have_stamps || (kind == Kind::Users) != self.header.is_some() {
            return Err(Reason::Kind);
        }
        self.next = Next::Body(head);
        Ok(Piece::Part)
    }

    fn body<'a>(&mut self, head: &Head, bytes: &'a [u8]) -> Result<Piece<'a>, Reason> {
        let (body, next_block) = bytes.split_at(head.body_bytes());
        if head.checksum() != block_checksum(self.checksum, self.blocks, &head.bytes[..12], body) {
            return Err(Reason::Checksum);
        }
        let piece = match head.kind {
            Kind::Users => self.users(head.count(), body)?,
            Kind::Stamps => {
                // Without history, there is only the offset.
                let last = self.features.history.map_or(Index(0), |_| self.position.id.index);
                Piece::Stamps(self.stamps.block(head.count(), body, last, self.features.level)?)
            }
            Kind::Changes => self.changes(Some(head.count()), body)?,
            Kind::SplitChanges => self.check_replaced(next_block).and_then(|()| self.changes(None, bytes))?,
            Kind::Replaced => unreachable!("its head was refused"),
            Kind::Items => self.items(head.count(), body)?,
            Kind::Sessions => self.sessions(head.count(), body)?,
            Kind::Footer => return self.footer(body),
        };
        self.hash = fold(fold(self.hash, &head.bytes), body);
        self.blocks += 1;
        if let Some((head, body)) = next_block.split_at_checked(HEAD_BYTES) {
            self.hash = fold(fold(self.hash, head), body);
            self.blocks += 1;
        }
        self.next = Next::Head;
        Ok(piece)
    }

    /// Checks the block that follows the current one, and has the replaced value of its last change.
    fn check_replaced(&self, block: &[u8]) -> Result<(), Reason> {
        let (bytes, body) = block.split_first_chunk().expect("its head was wanted too");
        let head = Head { kind: Kind::Replaced, bytes: *bytes };
        if head.checksum() != block_checksum(self.checksum, self.blocks + 1, &bytes[..12], body) {
            return Err(Reason::Checksum);
        }
        let is_expected = bytes.starts_with(head.kind.magic()) && head.body_bytes() == body.len() && head.count() == 1;
        is_expected.then_some(()).ok_or(Reason::Kind)
    }

    fn check(&self, key: &[u8], Found { versioned, ends }: Found<'_>) -> Result<(), Reason> {
        if ends != Expiry::Never && !self.features.has_expiry
            || ends.lease_name() != 0 && self.features.level < HISTORY_LEVEL
            || matches!(ends, Expiry::AtLogTime(_)) && self.features.level < protocol::downtime::TTL_RULES_LEVEL
        {
            return Err(Reason::Field("expiry of a key"));
        }
        let Versioned { value, revision, create_revision, version } = versioned;
        if key.len() > base::limits::KEY_BYTES_MAX || value.len() > limits::value_bytes_max(self.features.level) {
            return Err(Reason::Length("length of a key or value"));
        }
        if create_revision == Index(0) || create_revision > revision || revision > self.position.id.index {
            return Err(Reason::Field("revision"));
        }
        if version == 0 {
            return Err(Reason::Field("version"));
        }
        Ok(())
    }

    /// `count` is `None` for a split block, whose head has no number of records.
    fn changes<'a>(&mut self, count: Option<u64>, body: &'a [u8]) -> Result<Piece<'a>, Reason> {
        let first = self.features.history.ok_or(Reason::Kind)?.first();
        let (mut changes, mut last, mut read) = (KeyChanges(body), self.last_change.max(first), 0);
        for change in &mut changes {
            match change.what {
                Happened::Written(versioned) => self.check(change.key, Found { versioned, ends: change.ends })?,
                _ if change.key.len() > base::limits::KEY_BYTES_MAX => {
                    return Err(Reason::Length("length of a key or value"));
                }
                _ => {}
            }
            let may_omit =
                |bytes| self.features.level >= RECORDED_LEVEL && bytes <= limits::value_bytes_max(self.features.level);
            if change.omitted.is_some_and(|omitted| !may_omit(omitted.bytes as usize)) {
                return Err(Reason::Length("length of a key or value"));
            }
            change.base.map_or(Ok(()), |base| self.check(change.key, base))?;
            let is_base_older = change.base.is_none_or(|base| base.versioned.revision < first);
            if !(last..=self.position.id.index).contains(&change.what.revision()) || !is_base_older {
                return Err(Reason::Field("revision of a change"));
            }
            (last, read) = (change.what.revision(), read + 1);
        }
        if !changes.0.is_empty() || count.is_some_and(|count| read != count) {
            return Err(Reason::Length("number of changes"));
        }
        self.last_change = last;
        Ok(Piece::Changes(KeyChanges(body)))
    }

    fn items<'a>(&mut self, count: u64, body: &'a [u8]) -> Result<Piece<'a>, Reason> {
        let mut last: Option<&[u8]> = (self.keys > 0).then_some(&self.last_key);
        let mut items = Items(body);
        let mut read = 0;
        for (item, ends) in &mut items {
            self.check(item.key, Found { versioned: item.versioned, ends })?;
            if last.is_some_and(|last| item.key <= last) {
                return Err(Reason::OutOfOrder);
            }
            last = Some(item.key);
            read += 1;
        }
        if !items.0.is_empty() || read != count || count > limits::SNAPSHOT_BLOCK_KEYS as u64 {
            return Err(Reason::Length("number of items"));
        }
        let last = last.unwrap_or(&[]).to_vec();
        self.last_key = last;
        self.keys += count;
        Ok(Piece::Items(Items(body)))
    }

    fn sessions<'a>(&mut self, count: u64, body: &'a [u8]) -> Result<Piece<'a>, Reason> {
        let mut unread = body;
        let mut read = 0;
        let mut last = self.last_session;
        while let Some((record, rest)) = split_record(unread) {
            let session = Session::decode(record).map_err(|_| Reason::Field("session"))?;
            let is_known = (self.features.has_expiry || !session.id().is_single())
                && (self.features.level >= HISTORY_LEVEL || session.lease_name() == 0)
                && (self.features.level >= RECORDED_LEVEL || !session.is_extended());
            if session.number() <= last || session.id().revision() > self.position.id.index || !is_known {
                return Err(Reason::Field("id of a session"));
            }
            last = session.number();
            read += 1;
            unread = rest;
        }
        let total = self.sessions + count;
        // Single-write sessions and their floor come after all other sessions.
        let named =
            if self.features.level >= HISTORY_LEVEL { limits::named_leases_max(self.features.level) } else { 0 };
        let most = limits::SESSIONS_MAX + named + if last.0.is_single() { limits::SINGLES_MAX + 1 } else { 0 };
        let fits = count <= limits::SNAPSHOT_BLOCK_KEYS as u64 && total <= most as u64;
        if !unread.is_empty() || read != count || !fits {
            return Err(Reason::Length("number of sessions"));
        }
        (self.sessions, self.last_session) = (total, last);
        Ok(Piece::Sessions(SessionRecords(body)))
    }

    fn footer<'a>(&mut self, body: &[u8]) -> Result<Piece<'a>, Reason> {
        let footer = read_footer(body)?;
        let bytes = self.offset + FOOTER_BODY_BYTES as u64;
        let expected = Footer { blocks: self.blocks, keys: self.keys, sessions: self.sessions, bytes, hash: self.hash };
        if footer != expected {
            return Err(Reason::Footer);
        }
        Ok(Piece::End(footer))
    }
}

impl Head {
    fn body_bytes(&self) -> usize {
        LittleEndian::read_u32(&self.bytes[4..]) as usize
    }

    /// The size of the next block, if that is read together with this one.
    fn next_block_bytes(&self) -> usize {
        if self.kind == Kind::SplitChanges { HEAD_BYTES + self.count() as usize } else { 0 }
    }

    fn count(&self) -> u64 {
        LittleEndian::read_u32(&self.bytes[8..]).into()
    }

    fn checksum(&self) -> u32 {
        LittleEndian::read_u32(&self.bytes[12..])
    }
}

fn header_bytes(fixed: &[u8]) -> usize {
    LittleEndian::read_u32(&fixed[12..]) as usize
}

/// Whether Raft can run with a stored configuration. It checks only those that it gets from peers.
pub fn is_usable(configuration: &Configuration) -> bool {
    configuration.is_valid() && configuration.places() <= MEMBERS_MAX
}

fn read_header(fixed: &[u8], identity: &[u8], configuration: &[u8]) -> Result<Header, Reason> {
    let identity = ClusterIdentity::decode(identity).map_err(|_| Reason::Field("cluster identity"))?;
    if identity.members.len() > MEMBERS_MAX {
        return Err(Reason::Field("cluster identity"));
    }
    if identity.cluster.0 != LittleEndian::read_u64(&fixed[40..]) {
        return Err(Reason::Field("cluster"));
    }
    if let Some(format) = NewerFormat::of_configuration(configuration) {
        return Err(Reason::Newer(format));
    }
    let configuration = match configuration {
        [] => None,
        bytes => {
            let configuration = Configuration::decode(bytes).ok().filter(is_usable);
            Some(Arc::new(configuration.ok_or(Reason::Field("configuration"))?))
        }
    };
    let id = EntryId {
        term: Term(LittleEndian::read_u64(&fixed[48..])),
        index: Index(LittleEndian::read_u64(&fixed[56..])),
    };
    Ok(Header {
        node: NodeId(LittleEndian::read_u32(&fixed[20..])),
        incarnation: Incarnation(LittleEndian::read_u64(&fixed[24..])),
        boot: LittleEndian::read_u64(&fixed[32..]),
        position: Position {
            id,
            chain: Chain(LittleEndian::read_u64(&fixed[64..])),
            log_time: LogTime(LittleEndian::read_u64(&fixed[72..])),
        },
        identity,
        configuration,
        features: Features::default(),
        users: Arc::default(),
    })
}

fn read_footer(body: &[u8]) -> Result<Footer, Reason> {
    if body[40..] != *END_MAGIC {
        return Err(Reason::Field("end marker"));
    }
    Ok(Footer {
        blocks: LittleEndian::read_u64(body),
        keys: LittleEndian::read_u64(&body[8..]),
        sessions: LittleEndian::read_u64(&body[16..]),
        bytes: LittleEndian::read_u64(&body[24..]),
        hash: LittleEndian::read_u64(&body[32..]),
    })
}
