//! A series is a run of commands that arrived together on one connection and share one log entry (C-75).
//!
//! The client sent the commands without waiting for a reply, so they may take effect atomically, as in MULTI. Unconditional SETs share an entry
//! because an entry header is often larger than the SET itself. A read between two writes joins the series, which saves it from waiting for
//! the first write's sync and then for a read permit. A series that contains a read also accepts writes other than SET. A series never writes
//! a key twice, so watches see every value.
//!
//! With `redis-benchmark -P 16`, series make throughput 1.34 times as high. Native writes are not combined, because
//! each reply carries its own revision.

use engine::service::Keys;
use protocol::message::Capacity;
use protocol::program::{Instruction, Op, ProgramBuilder, Property, Test, When};
use protocol::users::Rights;

use super::call::{Call, Numbered};
use super::errors::Done;
use super::shape::{Part, Shape};
use super::table::{self, Command, Run};
use crate::redis::limits::{SERIES_BYTES_MAX, SERIES_COMMANDS_MAX, SERIES_IN_FLIGHT_MAX, SERIES_READ_BYTES_MAX};
use crate::resp::{Arguments, Bounds, Parsed, Parser};

/// The series being collected. Its buffers are reused.
#[derive(Debug, Default)]
pub(super) struct Series {
    program: ProgramBuilder,
    commands: usize,
    reads: u32,
    /// The reply format of each command. Empty if the series has no read: it then holds only SETs, which all get the first SET's result.
    parts: Vec<Part>,
    /// Checksums of the written keys. A collision is harmless: it only cuts the series short.
    written: Vec<u32>,
    /// The expected total size of the values that the series reads, in bytes.
    read_bytes: usize,
}

impl Series {
    /// The memory of the program, which may be the buffer of any earlier command.
    #[inline]
    pub(super) fn capacity(&self) -> usize {
        self.program.capacity()
    }

    fn clear(&mut self) {
        self.program.clear();
        self.parts.clear();
        self.written.clear();
        self.commands = 0;
        self.reads = 0;
        self.read_bytes = 0;
    }

    /// Whether the series has a read. Otherwise it has only plain SETs.
    #[inline]
    fn is_mixed(&self) -> bool {
        !self.parts.is_empty()
    }

    fn sets(&self, key: &[u8]) -> bool {
        self.program.instructions().any(|one| is_plain_set(&one) && one.key == key)
    }
}

impl Call<'_, '_> {
    /// Like [`Call::execute`], but also consumes the following commands if they can share the compiled command's log entry.
    pub(super) fn execute_series(&mut self, shape: &mut Shape) -> Done {
        self.scratch.series.clear();
        let window = &self.following[..self.following.len().min(SERIES_BYTES_MAX)];
        let is_read = !matches!(shape, Shape::Ok);
        if !self.may_begin_series(is_read) || !self.join(shape, is_read, window) {
            return self.execute(shape);
        }
        let mut taken = 0;
        while let Some(bytes) = self.join_next(&window[taken..]) {
            taken += bytes;
            base::mark!("redis: a command joined a series");
        }
        self.client.has_lone_set = self.scratch.series.commands == 1 && !is_read;
        self.propose_series()?;
        // The following commands count as taken only now. A series that has to wait is collected again.
        self.following = &self.following[taken..];
        self.commands = self.scratch.series.commands as u32;
        self.reads = self.scratch.series.reads;
        Ok(())
    }

    /// Proposes the collected commands as one program.
    #[inline]
    fn propose_series(&mut self) -> Done {
        let series = &mut self.scratch.series;
        std::mem::swap(&mut self.scratch.program, &mut series.program);
        let commands = series.commands as u32;
        let reads_stored = series.read_bytes > 0;
        // The shape of a mixed series writes all replies. That of plain SETs is repeated for each of them.
        let repeats = if series.is_mixed() { 1 } else { commands };
        let mut shape = if series.is_mixed() { Shape::Series(std::mem::take(&mut series.parts)) } else { Shape::Ok };
        if commands > 1 && self.client.writes.len() >= SERIES_IN_FLIGHT_MAX {
            self.after_writes()?;
        }
        if reads_stored {
            self.propose_program(&mut shape, Numbered::default())?;
        } else {
            self.propose_now(&mut shape, Numbered::default(), 0)?;
        }
        self.client.writes.back_mut().expect("it was just proposed").commands = repeats;
        Ok(())
    }

    /// Whether a series may start. None starts while the node is short of space, because a series succeeds or fails as a whole: one SET that
    /// needs more space would also fail the SETs that need none (C-41e).
    fn may_begin_series(&self, is_read: bool) -> bool {
        !self.following.is_empty()
            && (is_read || !self.client.has_lone_set)
            && self.client.choices.muted == 0
            && self.turn.service.published().capacity() == Capacity::Enough
    }

    /// Adds the command at the start of `bytes` to the series and returns its length. Returns `None` if the command is invalid or cannot
    /// join; it is then processed on its own.
    fn join_next(&mut self, bytes: &[u8]) -> Option<usize> {
        let mut no_words = Vec::new();
        let (command, arguments, len) = peek(bytes, self.bounds(), &mut no_words)?;
        let (compile, is_read) = match (command.name, command.run) {
            (_, Run::Read(compile)) => (compile, true),
            ("set" | "setex" | "psetex", Run::Write(compile)) => (compile, false),
            (_, Run::Write(compile)) if self.scratch.series.is_mixed() => (compile, false),
            _ => return None,
        };
        let shape = self.compile(command.name, compile, arguments).ok()?;
        self.join(&shape, is_read, &bytes[len..]).then_some(len)
    }

    /// Adds the compiled command to the series, if it fits. `rest` is the input after that command.
    #[inline]
    fn join(&mut self, shape: &Shape, is_read: bool, rest: &[u8]) -> bool {
        let bytes_max = SERIES_BYTES_MAX.min(self.program_bytes_max());
        let series = &self.scratch.series;
        let bytes = series.program.bytes() + self.scratch.program.bytes();
        if series.commands == SERIES_COMMANDS_MAX || bytes > bytes_max {
            false
        } else if is_read || series.is_mixed() {
            self.join_mixed(shape, is_read, rest)
        } else {
            self.join_sets(shape)
        }
    }

    /// Like [`Call::join`], for a series of plain SETs.
    #[inline]
    fn join_sets(&mut self, shape: &Shape) -> bool {
        let own = &self.scratch.program;
        let series = &mut self.scratch.series;
        let set =
            own.instructions().next().filter(|set| is_plain_set(set) && own.count() == 1 && matches!(shape, Shape::Ok));
        let Some(set) = set else { return false };
        // A denied key would make the whole series fail.
        let users = &self.turn.service.known_users().users;
        let is_permitted = users.may(self.turn.connection.caller.user(users), Rights::WRITE, set.key);
        let checksum = crc32c::crc32c(set.key);
        if !is_permitted || series.written.contains(&checksum) {
            return false;
        }
        // All SETs share the first result, so no result list is needed.
        series.program.push(Instruction { reports: series.commands == 0, ..set });
        series.written.push(checksum);
        series.commands += 1;
        true
    }

    /// Like [`Call::join`], for a series with reads.
    fn join_mixed(&mut self, shape: &Shape, is_read: bool, rest: &[u8]) -> bool {
        // An EXPIRETIME reply uses the current clock offset, and an earlier write may be about to log a new offset (C-72).
        if self.client.has_large_write
            || matches!(shape, Shape::Deadline { .. })
            || is_read && !write_follows(rest, self.bounds())
        {
            return false;
        }
        let own = &self.scratch.program;
        let series = &mut self.scratch.series;
        let users = &self.turn.service.known_users().users;
        let user = self.turn.connection.caller.user(users);
        let mut read_bytes = series.read_bytes;
        for Instruction { key, op, .. } in own.instructions() {
            let is_denied = op.reads() && !self.turn.connection.caller.may_read(users, Keys::One(key))
                || op.writes() && !users.may(user, Rights::WRITE, key);
            let writes_again = op.writes() && series.written.contains(&crc32c::crc32c(key));
            if is_denied || needs_own_entry(op) || writes_again {
                return false;
            }
            // Changing a key's expiry copies its value, which also counts towards a limit.
            if matches!(op, Op::Get(Property::Value) | Op::Expire(_) | Op::Extend(_)) {
                // The bound counts the stored value even if the series replaces it first.
                let stored = self.turn.pinned.get(key).map_or(0, |found| found.value.len());
                read_bytes += if series.sets(key) { stored } else { stored.max(SERIES_BYTES_MAX) };
            }
        }
        if read_bytes > SERIES_READ_BYTES_MAX {
            return false;
        }
        if !series.is_mixed() {
            // The SETs so far need parts too. Only the first of them reports a result.
            let set = |position| Part { shape: if position == 0 { Shape::Ok } else { Shape::Done }, is_read: false };
            series.parts.reserve(SERIES_COMMANDS_MAX);
            series.parts.extend((0..series.commands).map(set));
        }
        series.written.extend(own.instructions().filter(|one| one.op.writes()).map(|one| crc32c::crc32c(one.key)));
        series.program.extend(own);
        series.parts.push(Part { shape: shape.clone(), is_read });
        series.commands += 1;
        series.reads += u32::from(is_read);
        series.read_bytes = read_bytes;
        true
    }
}

fn is_plain_set(instruction: &Instruction<'_>) -> bool {
    matches!(instruction, Instruction { op: Op::Set(..), when: When::Always, .. })
}

/// Whether `op` needs a log entry of its own. Operations that compare or return a revision do, because all commands in one entry share
/// a revision. So do operations that write a value of unknown size.
fn needs_own_entry(op: Op<'_>) -> bool {
    matches!(
        op,
        Op::Get(Property::Revision)
            | Op::Test(Test::RevisionIs(_))
            | Op::Append(..)
            | Op::Rename(_)
            | Op::AddFraction(_)
    )
}

/// Whether `bytes` begin with a write, possibly after a few commands that need not wait for other writes. Reads at the
/// end of a pipeline stay out of the log.
fn write_follows(mut bytes: &[u8], bounds: Bounds) -> bool {
    for _ in 0..SERIES_COMMANDS_MAX {
        match peek(bytes, bounds, &mut Vec::new()) {
            Some((Command { run: Run::Read(_) | Run::Independent(_), .. } | Command { name: "multi", .. }, _, len)) => {
                bytes = &bytes[len..];
            }
            other => return matches!(other, Some((Command { run: Run::Write(_), .. }, ..))),
        }
    }
    false
}

/// Parses a complete array-form command at the start of `bytes` into its table row, arguments and length. Inline commands are ignored,
/// because their words would need a buffer.
#[inline]
fn peek<'a>(
    bytes: &'a [u8],
    bounds: Bounds,
    no_words: &'a mut Vec<u8>,
) -> Option<(&'static Command, Arguments<'a>, usize)> {
    bytes.first().filter(|marker| **marker == b'*')?;
    let Ok(Parsed::Command(mut arguments, len)) = Parser::default().parse(bytes, bounds, no_words) else { return None };
    Some((table::find(arguments.next()?, &arguments).ok()?, arguments, len))
}
