//! Programs: string operations that are evaluated atomically, at one revision, when their entry is applied. Servers translate the
//! commands of Redis clients into programs.
//!
//! A program runs once from top to bottom and has one flag. A [`Test`] sets the flag, and any instruction can be conditional on it.
//! A test with [`When::Held`] thus acts as an "and", and a test with [`When::Failed`] as an "or". A refused instruction does not
//! abort the program: the refusal is that instruction's result.

/// The feature level that programs need.
pub const PROGRAM_LEVEL: u32 = 4;
/// The maximum number of instructions in a program.
pub const INSTRUCTIONS_MAX: usize = 16 * 1024;

/// The bit that marks a time as absolute, in milliseconds since the Unix epoch. A program with such a time is called *dated*.
pub const UNIX_TIME: u64 = 1 << 63;

/// A program of 1 to [`INSTRUCTIONS_MAX`] instructions, encoded and validated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Program<'a> {
    pub(crate) encoded: &'a [u8],
    pub(crate) count: u32,
}

/// Builds a [`Program`]. The builder can be cleared and reused without reallocating.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProgramBuilder {
    encoded: Vec<u8>,
    count: usize,
    is_dated: bool,
}

/// An iterator over the instructions of a program.
#[derive(Clone, Copy, Debug, Default)]
pub struct Instructions<'a> {
    pub(crate) rest: &'a [u8],
    pub(crate) key: &'a [u8],
}

/// One operation on one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Instruction<'a> {
    /// The key. In [`ProgramBuilder::push`], an empty key means the key of the previous instruction.
    pub key: &'a [u8],
    /// The operation.
    pub op: Op<'a>,
    /// The condition under which the instruction runs. The result of a skipped instruction or a failed test is `Mismatch`.
    pub when: When,
    /// Whether the instruction's [result](crate::transaction::StepResult) is included in the program's results.
    pub reports: bool,
}

/// The condition of an instruction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum When {
    /// The instruction always runs.
    Always = 0,
    /// The instruction runs if the last executed test succeeded, or if no test has run.
    Held = 1,
    /// The instruction runs if the last executed test failed.
    Failed = 2,
}

/// A test on a key. For a missing key, only `RevisionIs(0)` succeeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Test<'a> {
    /// The key exists.
    Exists,
    /// The key has this value.
    ValueIs(&'a [u8]),
    /// The key was last written at this revision.
    RevisionIs(u64),
    /// The key has an expiry time.
    Expires,
    /// The key expires in less than this number of milliseconds.
    EndsBefore(i64),
    /// The key has no expiry time, or expires in more than this number of milliseconds.
    EndsAfter(i64),
}

/// A property of a key that a program can read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Property {
    /// The value, as `Found` or `Missing`.
    Value,
    /// The length of the value in bytes, or `Missing`.
    Length,
    /// The remaining TTL in milliseconds, -1 if the key has no expiry time, or -2 if the key is missing.
    TimeLeft,
    /// The revision of the last write; 0 for a missing key.
    Revision,
}

/// An operation of a program. TTLs are in milliseconds from the entry's log time, and 0 means "no expiry".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op<'a> {
    /// Sets the flag to the result of the test.
    Test(Test<'a>),
    /// Stops the program without returning results.
    Stop,
    /// Reads a property of the key.
    Get(Property),
    /// Writes a value and sets the key's TTL.
    Set(&'a [u8], u64),
    /// Writes a value and keeps the key's expiry.
    Replace(&'a [u8]),
    /// Removes the key.
    Remove,
    /// Adds to an integer stored in its shortest decimal form. A missing key counts as 0. Sets the flag to whether the addition succeeded.
    Add(i64),
    /// Adds a decimal fraction, exact to 17 places, and returns the new value.
    AddFraction(&'a [u8]),
    /// Appends to the value and returns the new length. Fails with `Overflow` if the value would exceed the given number of bytes.
    Append(&'a [u8], u64),
    /// Sets the TTL of an existing key.
    Expire(u64),
    /// Postpones the key's expiry time, if it has one.
    Extend(u64),
    /// Moves the value and the expiry time to the given key.
    Rename(&'a [u8]),
}

impl<'a> Program<'a> {
    /// Returns the instructions in order, each with its key.
    pub fn instructions(&self) -> Instructions<'a> {
        Instructions { rest: self.encoded, key: &[] }
    }

    /// Converts the program's absolute expiry times to TTLs, counted from `unix_ms`. A write whose expiry time has already passed becomes a removal.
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

    /// Returns all keys that the program uses, each with the operation on that key.
    pub fn keys(&self) -> impl Iterator<Item = (&'a [u8], Op<'a>)> {
        self.instructions().flat_map(|Instruction { key, op, .. }| {
            let target = if let Op::Rename(to) = op { Some((to, Op::Replace(&[]))) } else { None };
            std::iter::once((key, op)).chain(target)
        })
    }
}

impl Op<'_> {
    /// Returns the operation's Unix time in milliseconds, if its time has the [`UNIX_TIME`] bit.
    #[inline]
    pub fn unix_time(&self) -> Option<u64> {
        match *self {
            Self::Set(_, time) | Self::Expire(time) => time.checked_sub(UNIX_TIME),
            Self::Test(Test::EndsBefore(time) | Test::EndsAfter(time)) => time.cast_unsigned().checked_sub(UNIX_TIME),
            _ => None,
        }
    }

    /// Returns whether the operation can change its key.
    pub fn writes(&self) -> bool {
        !matches!(self, Self::Test(_) | Self::Stop | Self::Get(_))
    }

    /// Returns whether the operation can reveal more than its key's existence. Existence does not count, because every write reveals it.
    pub fn reads(&self) -> bool {
        !matches!(
            self,
            Self::Set(..) | Self::Replace(_) | Self::Remove | Self::Expire(_) | Self::Extend(_) | Self::Stop
        )
    }
}

impl ProgramBuilder {
    /// Appends an instruction. Panics if the first instruction has no key, or if a key is 64 KiB or longer.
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

    /// Removes all instructions.
    pub fn clear(&mut self) {
        self.encoded.clear();
        (self.count, self.is_dated) = (0, false);
    }

    /// Returns whether any instruction has a time with the [`UNIX_TIME`] bit.
    pub fn is_dated(&self) -> bool {
        self.is_dated
    }

    /// Returns the number of bytes that the builder has allocated.
    #[inline]
    pub fn capacity(&self) -> usize {
        self.encoded.capacity()
    }

    /// Returns the number of instructions.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Returns the encoded size of the instructions in bytes.
    pub fn bytes(&self) -> usize {
        self.encoded.len()
    }

    /// Returns the instructions added so far.
    pub fn instructions(&self) -> Instructions<'_> {
        Instructions { rest: &self.encoded, key: &[] }
    }

    /// Returns the program, or `None` if it is empty or has too many instructions.
    #[inline]
    pub fn program(&self) -> Option<Program<'_>> {
        let program = Program { encoded: &self.encoded, count: self.count as u32 };
        (1..=INSTRUCTIONS_MAX).contains(&self.count).then_some(program)
    }
}
