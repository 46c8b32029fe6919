//! Instructions of a program.
//!
//! | offset | size | field |
//! |---|---|---|
//! | 0 | 1 | operation |
//! | 1 | 1 | bits 0-1: condition; bit 2: reports |
//! | 2 | 2 | key length; 0 = the key of the instruction before |
//! | 4 | 4 | value length (0 where there is none) |
//! | 8 | 8 | number (0 where there is none) |
//! | 16 | - | key, then value |

use byteorder::{ByteOrder, LittleEndian};

use crate::error::DecodeError;
use crate::program::{INSTRUCTIONS_MAX, Instruction, Instructions, Op, Program, Property, Test, When};
use crate::wire::{Fields, next_checked};

const HEAD_BYTES: usize = 16;
const REPORTS: u8 = 4;

impl<'a> Program<'a> {
    /// Checks the instructions, so that [`Program::instructions`] cannot fail.
    pub(super) fn decode(count: u32, mut fields: Fields<'a>) -> Result<Self, DecodeError> {
        if count == 0 || count as usize > INSTRUCTIONS_MAX {
            return Err(DecodeError::Value { field: "instruction count", value: count.into() });
        }
        let encoded = fields.rest();
        for position in 0..count {
            if Instruction::decode(&mut fields)?.key.is_empty() && position == 0 {
                return Err(DecodeError::Value { field: "key length of the first instruction", value: 0 });
            }
        }
        fields.end()?;
        Ok(Self { encoded, count })
    }
}

impl<'a> Instruction<'a> {
    #[inline]
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let (code, value, number) = self.op.parts();
        let mut head = [0; HEAD_BYTES];
        head[0] = code;
        head[1] = self.when as u8 | if self.reports { REPORTS } else { 0 };
        LittleEndian::write_u16(&mut head[2..], self.key.len().try_into().expect("keys are shorter than 64 KiB"));
        LittleEndian::write_u32(&mut head[4..], value.len().try_into().expect("values are shorter than 4 GiB"));
        LittleEndian::write_u64(&mut head[8..], number);
        out.extend_from_slice(&head);
        out.extend_from_slice(self.key);
        out.extend_from_slice(value);
    }

    #[inline]
    fn decode(fields: &mut Fields<'a>) -> Result<Self, DecodeError> {
        let head = fields.take(HEAD_BYTES, "instruction")?;
        let when = match head[1] & !REPORTS {
            0 => When::Always,
            1 => When::Held,
            2 => When::Failed,
            _ => return Err(DecodeError::Reserved("instruction flags")),
        };
        let key = fields.take(LittleEndian::read_u16(&head[2..]).into(), "key")?;
        let value = fields.take(LittleEndian::read_u32(&head[4..]) as usize, "value")?;
        let op = Op::of_parts(head[0], value, LittleEndian::read_u64(&head[8..]))?;
        Ok(Self { key, op, when, reports: head[1] & REPORTS != 0 })
    }
}

impl<'a> Op<'a> {
    #[inline]
    fn parts(&self) -> (u8, &'a [u8], u64) {
        match *self {
            Self::Test(Test::Exists) => (1, &[], 0),
            Self::Test(Test::ValueIs(value)) => (2, value, 0),
            Self::Test(Test::RevisionIs(revision)) => (3, &[], revision),
            Self::Test(Test::Expires) => (4, &[], 0),
            Self::Test(Test::EndsBefore(ms)) => (5, &[], ms.cast_unsigned()),
            Self::Test(Test::EndsAfter(ms)) => (6, &[], ms.cast_unsigned()),
            Self::Stop => (7, &[], 0),
            Self::Get(Property::Value) => (8, &[], 0),
            Self::Get(Property::Length) => (9, &[], 0),
            Self::Get(Property::TimeLeft) => (10, &[], 0),
            Self::Get(Property::Revision) => (11, &[], 0),
            Self::Set(value, ms) => (12, value, ms),
            Self::Replace(value) => (13, value, 0),
            Self::Remove => (14, &[], 0),
            Self::Add(by) => (15, &[], by.cast_unsigned()),
            Self::AddFraction(by) => (16, by, 0),
            Self::Append(value, bytes_max) => (17, value, bytes_max),
            Self::Expire(ms) => (18, &[], ms),
            Self::Extend(ms) => (19, &[], ms),
            Self::Rename(to) => (20, to, 0),
        }
    }

    #[inline]
    fn of_parts(code: u8, value: &'a [u8], number: u64) -> Result<Self, DecodeError> {
        Ok(match (code, value, number) {
            (1, [], 0) => Self::Test(Test::Exists),
            (2, _, 0) => Self::Test(Test::ValueIs(value)),
            (3, [], _) => Self::Test(Test::RevisionIs(number)),
            (4, [], 0) => Self::Test(Test::Expires),
            (5, [], _) => Self::Test(Test::EndsBefore(number.cast_signed())),
            (6, [], _) => Self::Test(Test::EndsAfter(number.cast_signed())),
            (7, [], 0) => Self::Stop,
            (8, [], 0) => Self::Get(Property::Value),
            (9, [], 0) => Self::Get(Property::Length),
            (10, [], 0) => Self::Get(Property::TimeLeft),
            (11, [], 0) => Self::Get(Property::Revision),
            (12, _, _) => Self::Set(value, number),
            (13, _, 0) => Self::Replace(value),
            (14, [], 0) => Self::Remove,
            (15, [], _) => Self::Add(number.cast_signed()),
            (16, _, 0) => Self::AddFraction(value),
            (17, _, _) => Self::Append(value, number),
            (18, [], _) => Self::Expire(number),
            (19, [], _) => Self::Extend(number),
            (20, [_, ..], 0) => Self::Rename(value),
            _ => return Err(DecodeError::Value { field: "operation with these operands", value: code.into() }),
        })
    }
}

impl<'a> Iterator for Instructions<'a> {
    type Item = Instruction<'a>;

    #[inline]
    fn next(&mut self) -> Option<Instruction<'a>> {
        let instruction = next_checked(&mut self.rest, Instruction::decode, "a program is checked when it is made")?;
        if !instruction.key.is_empty() {
            self.key = instruction.key;
        }
        Some(Instruction { key: self.key, ..instruction })
    }
}
