//! The snapshot encoder, which appends whole blocks to a buffer.

use std::borrow::Borrow;

use byteorder::{ByteOrder, LittleEndian};
use bytes::BufMut;
use protocol::configuration::{Configuration, RECORDED_LEVEL};
use protocol::history::HISTORY_LEVEL;
use protocol::roles::Role;
use protocol::transaction::{Expiry, LARGE_LEVEL};
use protocol::users::USERS_LEVEL;

use super::records::{put_bounds, put_change, put_item, split_change};
use super::stamps::put_stamp;
use super::{
    END_MAGIC, FIRST_VERSION, FOOTER_BODY_BYTES, FOOTER_BYTES, FRAME_BYTES_MAX, Footer, HEAD_BYTES, HEADER_FIXED_BYTES,
    Header, Kind, MAGIC, VERSION_WITH_CONFIGURATION, VERSION_WITH_EXPIRY, VERSION_WITH_HISTORY,
    VERSION_WITH_LARGE_VALUES, VERSION_WITH_LEVEL, VERSION_WITH_USERS, block_checksum, fold, header_checksum,
};
use crate::{Item, KeyChange, Session, StampRecord, limits};

/// Encodes one file: the header, the changes of the history, items in ascending order, sessions, and the footer. The encoder does no I/O. Each call appends the next
/// part of the file to a buffer.
#[derive(Debug)]
pub struct Encoder {
    /// The header's checksum.
    checksum: u32,
    footer: Footer,
}

impl Encoder {
    pub fn begin(header: &Header, out: &mut Vec<u8>) -> Self {
        let start = out.len();
        out.put_slice(MAGIC);
        let (identity, configuration) = (header.identity.encoded_len(), header.configuration.as_deref());
        let changed = configuration.map_or(0, Configuration::encoded_len);
        // From that feature level on, sessions may store results that earlier versions cannot read.
        let has_users =
            !header.users.are_initial() || configuration.is_some_and(|members| members.level >= USERS_LEVEL);
        let version = match configuration {
            _ if header.features.level >= LARGE_LEVEL => VERSION_WITH_LARGE_VALUES,
            _ if header.features.level >= RECORDED_LEVEL => VERSION_WITH_LEVEL,
            _ if header.features.level >= HISTORY_LEVEL => VERSION_WITH_HISTORY,
            _ if has_users => VERSION_WITH_USERS,
            _ if header.features.has_expiry => VERSION_WITH_EXPIRY,
            Some(_) => VERSION_WITH_CONFIGURATION,
            None => FIRST_VERSION,
        };
        assert!(
            version >= VERSION_WITH_LEVEL || header.users.roles().is_empty(),
            "a state with roles has recorded its level"
        );
        out.put_u32_le(version);
        out.put_u32_le((HEADER_FIXED_BYTES + identity + changed) as u32);
        out.put_u32_le(0);
        out.put_u32_le(header.node.0);
        out.put_u64_le(header.incarnation.0);
        out.put_u64_le(header.boot);
        out.put_u64_le(header.identity.cluster.0);
        out.put_u64_le(header.position.id.term.0);
        out.put_u64_le(header.position.id.index.0);
        out.put_u64_le(header.position.chain.0);
        out.put_u64_le(header.position.log_time.0);
        out.put_u32_le(identity as u32);
        out.put_u32_le(changed as u32);
        header.identity.encode(out);
        if let Some(configuration) = configuration {
            configuration.encode(out);
        }
        let bytes = &mut out[start..];
        let checksum = header_checksum(bytes);
        LittleEndian::write_u32(&mut bytes[16..], checksum);
        let footer = Footer { blocks: 0, keys: 0, sessions: 0, bytes: bytes.len() as u64, hash: fold(0, bytes) };
        let mut encoder = Self { checksum, footer };
        if version >= VERSION_WITH_USERS {
            encoder.block(Kind::Users, &mut [header.users.table()].into_iter(), out, |table, out| {
                if version >= VERSION_WITH_HISTORY {
                    put_bounds(out, header.features.history);
                    header.users.tokens().encode(out);
                }
                if version >= VERSION_WITH_LEVEL {
                    out.put_u32_le(header.features.level);
                    Role::encode_list(header.users.roles(), out);
                }
                if header.features.level >= protocol::users::TOKEN_TTL_LEVEL {
                    out.put_u64_le(header.users.auth_revision().0);
                }
                if header.features.level >= protocol::downtime::DOWNTIME_LEVEL {
                    out.put_u64_le(header.features.downtime_ms);
                }
                if header.features.level >= crate::LARGE_RECORDED_LEVEL {
                    out.put_u8(header.features.has_large.into());
                }
                table.encode(out);
            });
        }
        encoder
    }

    /// Appends a block with as many of the times and authors as fit, as [`Encoder::items`] does. They precede the changes.
    pub fn stamps(&mut self, records: &mut impl Iterator<Item = StampRecord>, out: &mut Vec<u8>) -> usize {
        self.block(Kind::Stamps, records, out, put_stamp)
    }

    /// Appends a block with as many of the changes as fit, as [`Encoder::items`] does.
    pub fn changes<'a>(&mut self, changes: &mut impl Iterator<Item = KeyChange<'a>>, out: &mut Vec<u8>) -> usize {
        self.block(Kind::Changes, changes, out, |change, out| put_change(out, change))
    }

    /// Appends a block with as many items as fit, up to [`limits::SNAPSHOT_BLOCK_KEYS`] items and about [`base::limits::SNAPSHOT_BLOCK_BYTES`]
    /// bytes. Returns the number of items. If there are none, appends no block and returns 0.
    pub fn items<'a>(&mut self, items: &mut impl Iterator<Item = (Item<'a>, Expiry)>, out: &mut Vec<u8>) -> usize {
        let written = self.block(Kind::Items, items, out, |(item, ends), out| put_item(out, item, ends));
        self.footer.keys += written as u64;
        written
    }

    /// Appends a block with as many of the sessions as fit, as [`Encoder::items`] does.
    pub fn sessions(&mut self, sessions: &mut impl Iterator<Item: Borrow<Session>>, out: &mut Vec<u8>) -> usize {
        let written = self.block(Kind::Sessions, sessions, out, |session, out| {
            let start = out.len();
            out.put_u32_le(0);
            Session::encode(session.borrow(), out);
            let bytes = out.len() - start - 4;
            LittleEndian::write_u32(&mut out[start..], bytes as u32);
        });
        self.footer.sessions += written as u64;
        written
    }

    /// Appends the footer, which completes the file.
    pub fn finish(&self, out: &mut Vec<u8>) -> Footer {
        let footer = Footer { bytes: self.footer.bytes + FOOTER_BYTES as u64, ..self.footer };
        let start = out.len();
        out.resize(start + HEAD_BYTES, 0);
        out.put_u64_le(footer.blocks);
        out.put_u64_le(footer.keys);
        out.put_u64_le(footer.sessions);
        out.put_u64_le(footer.bytes);
        out.put_u64_le(footer.hash);
        out.put_slice(END_MAGIC);
        debug_assert_eq!(out.len() - start, HEAD_BYTES + FOOTER_BODY_BYTES);
        self.put_head(Kind::Footer, 0, &mut out[start..]);
        footer
    }

    fn block<T>(
        &mut self,
        kind: Kind,
        records: &mut impl Iterator<Item = T>,
        out: &mut Vec<u8>,
        put: impl Fn(T, &mut Vec<u8>),
    ) -> usize {
        let start = out.len();
        out.resize(start + HEAD_BYTES, 0);
        let mut count = 0;
        let mut last_record = start;
        while count < limits::SNAPSHOT_BLOCK_KEYS && out.len() - start - HEAD_BYTES < base::limits::SNAPSHOT_BLOCK_BYTES
        {
            let Some(record) = records.next() else { break };
            last_record = out.len();
            put(record, out);
            count += 1;
        }
        if count == 0 {
            out.truncate(start);
            return 0;
        }
        if out.len() - start > FRAME_BYTES_MAX {
            assert_eq!(kind, Kind::Changes, "any other record fits into a block");
            self.seal_split(start, last_record, out);
        } else {
            self.seal(kind, count, &mut out[start..]);
        }
        count
    }

    /// Completes the changes from `start` on as two blocks. The second has the replaced value of the last change.
    #[cold]
    fn seal_split(&mut self, start: usize, last_record: usize, out: &mut Vec<u8>) {
        let second = last_record + split_change(&mut out[last_record..]);
        let replaced_bytes = out.len() - second;
        out.reserve_exact(HEAD_BYTES);
        out.extend_from_slice(&[0; HEAD_BYTES]);
        out.copy_within(second..second + replaced_bytes, second + HEAD_BYTES);
        self.seal(Kind::SplitChanges, replaced_bytes, &mut out[start..second]);
        self.seal(Kind::Replaced, 1, &mut out[second..]);
    }

    /// Writes the head of a block, and counts the block.
    fn seal(&mut self, kind: Kind, count: usize, block: &mut [u8]) {
        self.put_head(kind, count, block);
        self.footer.hash = fold(fold(self.footer.hash, &block[..HEAD_BYTES]), &block[HEAD_BYTES..]);
        self.footer.blocks += 1;
        self.footer.bytes += block.len() as u64;
    }

    fn put_head(&self, kind: Kind, count: usize, block: &mut [u8]) {
        let (head, body) = block.split_at_mut(HEAD_BYTES);
        head[..4].copy_from_slice(kind.magic());
        LittleEndian::write_u32(&mut head[4..], body.len() as u32);
        LittleEndian::write_u32(&mut head[8..], count as u32);
        let checksum = block_checksum(self.checksum, self.footer.blocks, &head[..12], body);
        LittleEndian::write_u32(&mut head[12..], checksum);
    }
}
