//! The records of the blocks of times and authors, which come before the changes. Each begins with its kind (1 byte).
//!
//! | kind | size | record |
//! |---|---|---|
//! | 1 | 8 | offset: the leader's wall clock minus log time in ms, signed; it is the first record |
//! | 2 | 5 + n | name: user id (4), length (1), name |
//! | 3 | 20 | run, in ascending order: revision (8), time in seconds since 1970 (4), lag in seconds (4), user id (4) |
//! | 4 | 16 | jump of the clock, from level 8, in ascending order after the runs: revision (8), time before (4), time after (4) |

use bytes::{Buf, BufMut};
use protocol::timeline::CLOCK_CORRECTION_LEVEL;
use protocol::{Index, UserId};

use super::Reason;
use crate::{Jump, Run, StampRecord};

const OFFSET: u8 = 1;
const NAME: u8 = 2;
const RUN: u8 = 3;
const JUMP: u8 = 4;

/// Decodes and validates the blocks of one file.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct StampDecoder {
    has_offset: bool,
    last: Option<Run>,
    /// The revision of the last jump, or 0 before the first.
    last_jump: Index,
}

pub(super) fn put_stamp(record: StampRecord, out: &mut Vec<u8>) {
    match record {
        StampRecord::Offset(offset) => {
            out.put_u8(OFFSET);
            out.put_i64_le(offset);
        }
        StampRecord::Name(user, name) => {
            out.put_u8(NAME);
            out.put_u32_le(user.0);
            out.put_u8(name.len().try_into().expect("names are short"));
            out.put_slice(name.as_bytes());
        }
        StampRecord::Run(Run { revision, time, lag, author }) => {
            out.put_u8(RUN);
            out.put_u64_le(revision.0);
            [time, lag, author.0].into_iter().for_each(|number| out.put_u32_le(number));
        }
        StampRecord::Jump(Jump { revision, from, to }) => {
            out.put_u8(JUMP);
            out.put_u64_le(revision.0);
            out.put_u32_le(from);
            out.put_u32_le(to);
        }
    }
}

impl StampDecoder {
    /// Decodes a block whose runs begin at or before `last`. After an error, the decoder is unchanged.
    pub(super) fn block(
        &mut self,
        count: u64,
        mut body: &[u8],
        last: Index,
        level: u32,
    ) -> Result<Vec<StampRecord>, Reason> {
        let mut decoder = *self;
        let mut records = Vec::new();
        while !body.is_empty() {
            let record = read_stamp(&mut body).filter(|record| decoder.accept(record, last, level));
            records.push(record.ok_or(Reason::Field("time or author of a revision"))?);
        }
        if records.len() as u64 != count {
            return Err(Reason::Length("number of times"));
        }
        *self = decoder;
        Ok(records)
    }

    fn accept(&mut self, record: &StampRecord, last: Index, level: u32) -> bool {
        match *record {
            StampRecord::Offset(_) => !std::mem::replace(&mut self.has_offset, true),
            StampRecord::Name(..) => self.has_offset && self.last.is_none(),
            StampRecord::Run(run) => {
                let may_go_back = level >= CLOCK_CORRECTION_LEVEL;
                let is_after = |before: Run| before.revision < run.revision && (may_go_back || before.time <= run.time);
                let is_valid = (Index(1)..=last).contains(&run.revision) && run.lag <= run.time;
                self.last.replace(run).is_none_or(is_after) && is_valid && self.has_offset && self.last_jump == Index(0)
            }
            StampRecord::Jump(Jump { revision, .. }) => {
                let is_after = std::mem::replace(&mut self.last_jump, revision) < revision;
                is_after && revision <= last && self.last.is_some() && level >= CLOCK_CORRECTION_LEVEL
            }
        }
    }
}

fn read_stamp(bytes: &mut &[u8]) -> Option<StampRecord> {
    Some(match bytes.try_get_u8().ok()? {
        OFFSET => StampRecord::Offset(bytes.try_get_i64_le().ok()?),
        NAME => {
            let user = UserId(bytes.try_get_u32_le().ok()?);
            let length = usize::from(bytes.try_get_u8().ok()?);
            StampRecord::Name(user, str::from_utf8(bytes.split_off(..length)?).ok()?.into())
        }
        RUN => StampRecord::Run(Run {
            revision: Index(bytes.try_get_u64_le().ok()?),
            time: bytes.try_get_u32_le().ok()?,
            lag: bytes.try_get_u32_le().ok()?,
            author: UserId(bytes.try_get_u32_le().ok()?),
        }),
        JUMP => StampRecord::Jump(Jump {
            revision: Index(bytes.try_get_u64_le().ok()?),
            from: bytes.try_get_u32_le().ok()?,
            to: bytes.try_get_u32_le().ok()?,
        }),
        _ => return None,
    })
}
