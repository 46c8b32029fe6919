//! Programs: string operations that are evaluated when their entry is applied, all at one revision (C-66). Servers write them for the
//! commands of Redis clients.
//!
//! A program runs once from top to bottom and has one flag. A [`Test`] sets the flag, and any instruction can be made to depend on it:
//! a test that runs only [`When::Held`] is an "and", one that runs only [`When::Failed`] an "or". A refusal is a result.

/// The feature level that programs need.
pub const PROGRAM_LEVEL: u32 = 4;
/// Most instructions of one program.
pub const INSTRUCTIONS_MAX: usize = 16 * 1024;

/// The feature level of leaders that take a forwarded [`Command::DatedProgram`](crate::command::Command::DatedProgram).
pub const DATED_LEVEL: u32 = 5;
/// Marks a time of a dated program as milliseconds since 1970.
pub const UNIX_TIME: u64 = 1 << 63;

/// 1 to [`INSTRUCTIONS_MAX`] instructions, encoded and checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Program<'a> {
    pub(crate) encoded: &'a [u8],
    pub(crate) count: u32,
}

/// Collects a [`Program`], and keeps its memory for the next one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProgramBuilder {
    encoded: Vec<u8>,
    count: usize,
    is_dated: bool,
}

/// Iterator over a program.
#[derive(Clone, Copy, Debug, Default)]
pub struct Instructions<'a> {
    pub(crate) rest: &'a [u8],
    pub(crate) key: &'a [u8],
}

/// One operation on one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Instruction<'a> {
    /// The key. In [`ProgramBuilder::push`], an empty one stands for the key of the instruction before.
    pub key: &'a [u8],
    /// The operation.
    pub op: Op<'a>,
    /// Its condition. The result of a skipped instruction, and of a failed test, is `Mismatch`.
    pub when: When,
    /// Whether its [result](crate::transaction::StepResult) is among those of the program.
    pub reports: bool,
}

/// The condition of an instruction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum When {
    /// None.
    Always = 0,
    /// The last test that ran held, or none has run.
    Held = 1,
    /// The last test that ran failed.
    Failed = 2,
}

/// A question about a key. For a missing key only `RevisionIs(0)` holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Test<'a> {
    /// The key exists.
    Exists,
    /// It has this value.
    ValueIs(&'a [u8]),
    /// It was last written at this revision.
    RevisionIs(u64),
    /// It has a deadline.
    Expires,
    /// It has a deadline, less than so many milliseconds ahead.
    EndsBefore(i64),
    /// It has no deadline, or one more than so many milliseconds ahead.
    EndsAfter(i64),
}

/// A property of a key that a program can read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Property {
    /// `Found` or `Missing`.
    Value,
    /// Bytes of the value, or `Missing`.
    Length,
    /// Milliseconds until the deadline; -1 without one, -2 for a missing key.
    TimeLeft,
    /// The revision of the last write; 0 for a missing key.
    Revision,
}

/// An operation. Times are in milliseconds from the entry's log time; 0 is "no deadline".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op<'a> {
    /// Sets the flag.
    Test(Test<'a>),
    /// Ends the program without results.
    Stop,
    /// Reads.
    Get(Property),
    /// Writes a value and its time.
    Set(&'a [u8], u64),
    /// Writes a value; the key ends as before.
    Replace(&'a [u8]),
    /// Removes the key.
    Remove,
    /// Adds to an integer in its shortest notation; a missing key counts as 0. Sets the flag as a test does: it holds unless this is refused.
    Add(i64),
    /// Adds this decimal fraction, exactly, to 17 places; brings the new value.
    AddFraction(&'a [u8]),
    /// Appends, unless the value would exceed so many bytes (`Overflow`); brings the new length.
    Append(&'a [u8], u64),
    /// Sets the time of an existing key.
    Expire(u64),
    /// Postpones an existing deadline.
    Extend(u64),
    /// Moves value and deadline to this key.
    Rename(&'a [u8]),
}

impl<'a> Program<'a> {
    /// The instructions in order, each with its key.
    pub fn instructions(&self) -> Instructions<'a> {
        Instructions { rest: self.encoded, key: &[] }
    }

    /// A dated program as it is executed at `unix_ms`: its times count from then, and a key whose time has passed is removed.
    pub fn as_of(&self, unix_ms: u64) -> ProgramBuilder {
        let (mut relative, mut last_key) = (ProgramBuilder::default(), &[][..]);
        for instruction in self.instructions() {
            let op = match (instruction.op, instruction.op.unix_time().map(|time| time.saturating_sub(unix_ms))) {
                (Op::Test(Test::EndsBefore(_)), Some(ms)) => Op::Test(Test::EndsBefore(ms.cast_signed())),
                (Op::Test(Test::EndsAfter(_)), Some(ms)) => Op::Test(Test::EndsAfter(ms.cast_signed())),
                (_, Some(0)) => Op::Remove,
                (Op::Set(value, _), Some(ms)) => Op::Set(value, ms),
                (_, Some(ms)) => Op::Expire(ms),
                (op, None) => op,
            };
            let is_repeated = std::mem::replace(&mut last_key, instruction.key) == instruction.key;
            relative.push(Instruction { key: if is_repeated { &[] } else { instruction.key }, op, ..instruction });
        }
        relative
    }

    /// All keys that it names, each with the operation on it.
    pub fn keys(&self) -> impl Iterator<Item = (&'a [u8], Op<'a>)> {
        self.instructions().flat_map(|Instruction { key, op, .. }| {
            let target = if let Op::Rename(to) = op { Some((to, Op::Replace(&[]))) } else { None };
            std::iter::once((key, op)).chain(target)
        })
    }
}

impl Op<'_> {
    /// The operation's time without its mark, if it has the mark [`UNIX_TIME`].
    #[inline]
    pub fn unix_time(&self) -> Option<u64> {
        match *self {
            Self::Set(_, time) | Self::Expire(time) => time.checked_sub(UNIX_TIME),
            Self::Test(Test::EndsBefore(time) | Test::EndsAfter(time)) => time.cast_unsigned().checked_sub(UNIX_TIME),
            _ => None,
        }
    }

    /// Whether it can change its key.
    pub fn writes(&self) -> bool {
        !matches!(self, Self::Test(_) | Self::Stop | Self::Get(_))
    }

    /// Whether it can reveal more of its key than any write does, which is whether the key exists.
    pub fn reads(&self) -> bool {
        !matches!(
            self,
            Self::Set(..) | Self::Replace(_) | Self::Remove | Self::Expire(_) | Self::Extend(_) | Self::Stop
        )
    }
}

impl ProgramBuilder {
    /// Appends an instruction. Panics if the first one has no key, or a key has 64 KiB or more.
    #[inline]
    pub fn push(&mut self, instruction: Instruction<'_>) {
        assert!(self.count > 0 || !instruction.key.is_empty(), "the first instruction names its key");
        instruction.encode(&mut self.encoded);
        self.count += 1;
        self.is_dated |= instruction.op.unix_time().is_some();
    }

    /// Appends the instructions of another builder.
    pub fn extend(&mut self, other: &ProgramBuilder) {
        self.encoded.extend_from_slice(&other.encoded);
        self.count += other.count;
        self.is_dated |= other.is_dated;
    }

    /// Forgets all instructions.
    pub fn clear(&mut self) {
        self.encoded.clear();
        (self.count, self.is_dated) = (0, false);
    }

    /// Whether a time has the mark [`UNIX_TIME`].
    pub fn is_dated(&self) -> bool {
        self.is_dated
    }

    /// Instructions so far.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Bytes of the instructions so far.
    pub fn bytes(&self) -> usize {
        self.encoded.len()
    }

    /// The instructions so far.
    pub fn instructions(&self) -> Instructions<'_> {
        Instructions { rest: &self.encoded, key: &[] }
    }

    /// The program; none if it is empty or has too many instructions.
    pub fn program(&self) -> Option<Program<'_>> {
        let program = Program { encoded: &self.encoded, count: self.count as u32 };
        (1..=INSTRUCTIONS_MAX).contains(&self.count).then_some(program)
    }
}
