//! The encoding of items, changes, sessions and the bounds of the history. The module docs of `snapshot` have the
//! layouts.

use base::limits;
use byteorder::{ByteOrder, LittleEndian};
use bytes::BufMut;
use protocol::transaction::Expiry;
use protocol::watch::Happened;
use protocol::{Index, SessionId};

use super::{HEAD_BYTES, Kind};
use crate::changes::Cause;
use crate::limits::value_bytes_max;
use crate::{Bounds, Found, Item, KeyChange, OmittedValue, Session, Versioned};

pub(super) const ITEM_HEAD_BYTES: usize = 32;
pub(super) const BOUNDS_BYTES: usize = 24;
const CHANGE_HEAD_BYTES: usize = 8;
/// Bit position of the expiry kind in the value's length field.
const EXPIRY_SHIFT: u32 = 30;
/// The flag in that field for a deadline in log time.
const IN_LOG_TIME: u32 = 1 << 29;
/// The expiry kind of a key with a named lease.
const NAMED: u8 = 3;
/// The kind of a change whose value is omitted.
const OMITTED: u16 = 4;
/// The flag of a change whose replaced value follows the head of the next block.
const IN_NEXT_BLOCK: u16 = 2;

/// The size of the largest record at a feature level: a change with both values.
pub(super) const fn bytes_max(level: u32) -> usize {
    CHANGE_HEAD_BYTES + limits::KEY_BYTES_MAX + 2 * (ITEM_HEAD_BYTES + value_bytes_max(level) + 16)
}

/// An iterator over the items of one block. It stops at a malformed item.
#[derive(Clone, Debug)]
pub struct Items<'a>(pub(super) &'a [u8]);

/// An iterator over the changes of one block. It stops at a malformed change.
#[derive(Clone, Debug)]
pub struct KeyChanges<'a>(pub(super) &'a [u8]);

/// An iterator over the sessions of a block that has been validated. A record of 70 bytes can stand for a ring of
/// results of 10 KiB, so each session is decoded only when its reader is ready to count it (C-185).
#[derive(Clone, Debug)]
pub struct SessionRecords<'a>(pub(super) &'a [u8]);

impl Iterator for SessionRecords<'_> {
    type Item = Session;

    fn next(&mut self) -> Option<Session> {
        let (record, rest) = split_record(self.0)?;
        self.0 = rest;
        Some(Session::decode(record).expect("the decoder has validated the block"))
    }
}

/// Splits `bytes` into the first session record and the rest.
pub(super) fn split_record(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_at_checked(4)?;
    rest.split_at_checked(LittleEndian::read_u32(length) as usize)
}

#[inline]
pub(super) fn put_item(out: &mut Vec<u8>, Item { key, versioned }: Item<'_>, ends: Expiry) {
    let ((kind, number), name) = (ends.to_wire(), ends.lease_name());
    let kind = if name == 0 { kind } else { NAMED };
    let clock = if matches!(ends, Expiry::AtLogTime(_)) { IN_LOG_TIME } else { 0 };
    out.put_u32_le(key.len() as u32);
    out.put_u32_le(versioned.value.len() as u32 | u32::from(kind) << EXPIRY_SHIFT | clock);
    out.put_u64_le(versioned.revision.0);
    out.put_u64_le(versioned.create_revision.0);
    out.put_u64_le(versioned.version);
    out.put_slice(key);
    out.put_slice(versioned.value);
    if kind != 0 {
        out.put_u64_le(number);
    }
    if kind == NAMED {
        out.put_u64_le(name);
    }
}

pub(super) fn put_change(out: &mut Vec<u8>, KeyChange { key, what, omitted, ends, base, seconds }: KeyChange<'_>) {
    let numbers = omitted.map(|OmittedValue { bytes, hash }| (u64::from(hash) << 32 | u64::from(bytes)).to_le_bytes());
    let (kind, versioned) = match (what, &numbers) {
        (Happened::Written(versioned), Some(numbers)) => (OMITTED, Versioned { value: numbers, ..versioned }),
        (Happened::Written(versioned), None) => (0, versioned),
        (removal, _) => (1 + Cause::of(removal) as u16, removed_at(removal.revision())),
    };
    out.put_u32_le(seconds);
    out.put_u16_le(kind);
    out.put_u16_le(base.is_some().into());
    put_item(out, Item { key, versioned }, ends);
    if let Some(Found { versioned, ends }) = base {
        put_item(out, Item { key: &[], versioned }, ends);
    }
}

/// Marks the replaced value of this encoded change as being in the next block. Returns that value's offset.
pub(super) fn split_change(record: &mut [u8]) -> usize {
    assert_eq!(LittleEndian::read_u16(&record[6..]), 1, "only a change with two values is too long for a block");
    LittleEndian::write_u16(&mut record[6..], IN_NEXT_BLOCK);
    let mut items = Items(&record[CHANGE_HEAD_BYTES..]);
    items.next().expect("the change was just encoded");
    record.len() - items.0.len()
}

pub(super) fn put_bounds(out: &mut Vec<u8>, bounds: Option<Bounds>) {
    let Bounds { compacted, enabled_at, since, is_trimmed } = bounds.unwrap_or_default();
    out.put_slice(&[bounds.is_some().into(), is_trimmed.into(), 0, 0]);
    out.put_u32_le(since);
    out.put_u64_le(compacted.0);
    out.put_u64_le(enabled_at.0);
}

/// Decodes [`BOUNDS_BYTES`] bytes. The outer `None` means that [`put_bounds`] could not have written them.
pub(super) fn read_bounds(bytes: &[u8]) -> Option<Option<Bounds>> {
    let bounds = (bytes[0] == 1).then(|| Bounds {
        is_trimmed: bytes[1] == 1,
        since: LittleEndian::read_u32(&bytes[4..]),
        compacted: Index(LittleEndian::read_u64(&bytes[8..])),
        enabled_at: Index(LittleEndian::read_u64(&bytes[16..])),
    });
    let mut again = Vec::new();
    put_bounds(&mut again, bounds);
    (again == bytes).then_some(bounds)
}

fn removed_at(revision: Index) -> Versioned<'static> {
    Versioned { value: &[], revision, create_revision: Index(0), version: 0 }
}

impl<'a> Iterator for Items<'a> {
    type Item = (Item<'a>, Expiry);

    fn next(&mut self) -> Option<(Item<'a>, Expiry)> {
        let (head, rest) = self.0.split_at_checked(ITEM_HEAD_BYTES)?;
        let (key, rest) = rest.split_at_checked(LittleEndian::read_u32(head) as usize)?;
        let value_bytes = LittleEndian::read_u32(&head[4..]);
        let (value, mut rest) = rest.split_at_checked((value_bytes & (IN_LOG_TIME - 1)) as usize)?;
        let mut number = || rest.split_off(..8).map(LittleEndian::read_u64);
        let ends = match (value_bytes >> EXPIRY_SHIFT) as u8 {
            1 if value_bytes & IN_LOG_TIME != 0 => Expiry::AtLogTime(protocol::LogTime(number()?)),
            _ if value_bytes & IN_LOG_TIME != 0 => return None,
            0 => Expiry::Never,
            NAMED => Expiry::Named {
                lease: SessionId(number().filter(|id| *id != 0)?),
                name: number().filter(|name| *name != 0)?,
            },
            kind => Expiry::from_wire(kind, number()?).ok()?,
        };
        self.0 = rest;
        let versioned = Versioned {
            value,
            revision: Index(LittleEndian::read_u64(&head[8..])),
            create_revision: Index(LittleEndian::read_u64(&head[16..])),
            version: LittleEndian::read_u64(&head[24..]),
        };
        Some((Item { key, versioned }, ends))
    }
}

impl<'a> Iterator for KeyChanges<'a> {
    type Item = KeyChange<'a>;

    fn next(&mut self) -> Option<KeyChange<'a>> {
        let (head, rest) = self.0.split_at_checked(CHANGE_HEAD_BYTES)?;
        let mut items = Items(rest);
        let (Item { key, versioned }, ends) = items.next()?;
        let kind = LittleEndian::read_u16(&head[4..]);
        let omitted = (kind == OMITTED && versioned.value.len() == OmittedValue::BYTES).then(|| {
            let (bytes, hash) = versioned.value.split_at(4);
            OmittedValue { bytes: LittleEndian::read_u32(bytes), hash: LittleEndian::read_u32(hash) }
        });
        let what = match usize::from(kind).checked_sub(1) {
            None => Happened::Written(versioned),
            Some(_) if omitted.is_some() => Happened::Written(Versioned { value: &[], ..versioned }),
            Some(cause) if (versioned, ends) == (removed_at(versioned.revision), Expiry::Never) => {
                Cause::ALL.get(cause)?.at(versioned.revision)
            }
            Some(_) => return None,
        };
        let place_of_base = LittleEndian::read_u16(&head[6..]);
        if place_of_base == IN_NEXT_BLOCK {
            items.0 = items.0.get(HEAD_BYTES..).filter(|_| items.0.starts_with(Kind::Replaced.magic()))?;
        }
        let base = match place_of_base {
            0 => None,
            1 | IN_NEXT_BLOCK => Some(
                items
                    .next()
                    .filter(|(item, _)| item.key.is_empty())
                    .map(|(item, ends)| Found { versioned: item.versioned, ends })?,
            ),
            _ => return None,
        };
        self.0 = items.0;
        Some(KeyChange { key, what, omitted, ends, base, seconds: LittleEndian::read_u32(head) })
    }
}
