//! Builds the program of one command: prefixes its keys (C-70), checks sizes, and parses expiry times (C-72).

use base::limits::KEY_BYTES_MAX;
use base::time::Time;
use engine::replica::Published;
use engine::service::SizeLimits;
use protocol::program::{Instruction, Op, ProgramBuilder, Property, Test, UNIX_TIME, When};

use super::call::Call;
use super::errors::{self, Done, Halt};
use super::scripts::Loaded;
use crate::resp::Arguments;

/// The unit of a command's time argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    Seconds,
    Millis,
    UnixSeconds,
    UnixMillis,
}

pub(super) struct Compiler<'c> {
    /// The command's name, for errors.
    pub(super) name: &'static str,
    pub(super) sizes: SizeLimits,
    pub(super) scripts: &'c Loaded,
    wall_clock: fn() -> u64,
    now: Time,
    published: &'c Published,
    prefix: &'static [u8],
    program: &'c mut ProgramBuilder,
    /// The key of the following instructions, with its prefix.
    key: &'c mut Vec<u8>,
    /// An earlier instruction already contains `key`, so later instructions omit the key.
    is_named: bool,
    /// The error text, if a limit was exceeded.
    fault: Option<&'static str>,
}

impl<'c> Compiler<'c> {
    pub(super) fn new(name: &'static str, call: &'c mut Call<'_, '_>) -> Compiler<'c> {
        call.scratch.program.clear();
        Compiler {
            name,
            sizes: call.turn.service.sizes(),
            scripts: &call.shared.scripts,
            wall_clock: call.scratch.wall_clock,
            now: call.turn.service.now(),
            published: call.turn.service.published(),
            prefix: call.prefix(),
            program: &mut call.scratch.program,
            key: &mut call.scratch.bytes,
            is_named: false,
            fault: None,
        }
    }

    pub(super) fn finish(self) -> Done {
        self.fault.map_or(Ok(()), |text| Err(Halt::refused(text)))
    }

    /// Selects the key for the following instructions.
    pub(super) fn on(&mut self, key: &[u8]) -> &mut Self {
        self.key.clear();
        self.key.extend_from_slice(self.prefix);
        self.key.extend_from_slice(key);
        self.is_named = false;
        self
    }

    pub(super) fn test(&mut self, test: Test<'_>) -> &mut Self {
        self.quiet(When::Always, Op::Test(test))
    }

    pub(super) fn get(&mut self, property: Property) -> &mut Self {
        self.report(When::Always, Op::Get(property))
    }

    /// Adds an instruction whose result is needed for the reply.
    pub(super) fn report(&mut self, when: When, op: Op<'_>) -> &mut Self {
        self.push(when, op, true)
    }

    pub(super) fn quiet(&mut self, when: When, op: Op<'_>) -> &mut Self {
        self.push(when, op, false)
    }

    pub(super) fn push(&mut self, when: When, op: Op<'_>, reports: bool) -> &mut Self {
        let value = match op {
            Op::Set(value, _) | Op::Replace(value) | Op::Append(value, _) => Some(value),
            Op::Add(_) | Op::AddFraction(_) => Some(&[][..]),
            _ => None,
        };
        self.check_key(self.key.len(), if value.is_some() { self.sizes.key_bytes_max } else { KEY_BYTES_MAX });
        if value.is_some_and(|value| value.len() > self.sizes.value_bytes_max) {
            self.fault = Some("ERR the value is longer than value-bytes-max; not executed");
        }
        // A script repeats its arguments for each of its keys, so its program can be much larger than the command.
        if self.program.bytes() > 2 * crate::redis::limits::COMMAND_BYTES_MAX {
            self.fault = Some("ERR the command names too many keys; not executed, split it");
        }
        if self.fault.is_none() {
            let key = if std::mem::replace(&mut self.is_named, true) { &[] } else { &self.key[..] };
            self.program.push(Instruction { key, op, when, reports });
        }
        self
    }

    pub(super) fn rename(&mut self, to: &[u8]) {
        let to = [self.prefix, to].concat();
        self.check_key(to.len(), self.sizes.key_bytes_max);
        self.report(When::Always, Op::Rename(&to));
    }

    /// Parses a time argument for an instruction. The result is in milliseconds: either relative to the log entry's timestamp, or a Unix time
    /// with the `UNIX_TIME` flag set. Returns 0 if the argument is not positive.
    pub(super) fn time(&self, text: &[u8], unit: Unit) -> Done<u64> {
        let factor = if matches!(unit, Unit::Seconds | Unit::UnixSeconds) { 1000 } else { 1 };
        let ms = integer(text)?.checked_mul(factor).ok_or_else(|| self.invalid_time())?;
        match unit {
            _ if ms <= 0 => Ok(0),
            Unit::UnixSeconds | Unit::UnixMillis => Ok(ms.cast_unsigned() | UNIX_TIME),
            _ if ms.checked_add_unsigned((self.wall_clock)()).is_none() => Err(self.invalid_time()),
            Unit::Seconds | Unit::Millis => Ok(ms.cast_unsigned()),
        }
    }

    /// Returns Unix time minus key time (the clock in which keys have their deadlines), in milliseconds. See [`current_offset`].
    pub(super) fn clock_offset(&self) -> i64 {
        let estimate = (self.wall_clock)().wrapping_sub(self.published.log_time(self.now).0).cast_signed();
        current_offset(self.published.clock_offset(), estimate).saturating_sub_unsigned(self.published.downtime_ms())
    }

    /// Like [`Compiler::time`], but rejects an argument that is not positive.
    pub(super) fn positive_time(&self, text: &[u8], unit: Unit) -> Done<u64> {
        if integer(text)? <= 0 {
            return Err(self.invalid_time());
        }
        self.time(text, unit)
    }

    fn invalid_time(&self) -> Halt {
        Halt::failed(format!("ERR invalid expire time in '{}' command", self.name))
    }

    fn check_key(&mut self, len: usize, max: usize) {
        if len == 0 {
            self.fault = Some("ERR a key has at least one byte; not executed");
        } else if len > max {
            self.fault = Some("ERR the key is longer than key-bytes-max; not executed");
        }
    }
}

/// Returns the operation that makes a key expire at [`time`](Compiler::time), or removes the key if `time` is 0.
pub(super) fn expire(time: u64) -> Op<'static> {
    if time > 0 { Op::Expire(time) } else { Op::Remove }
}

/// Like [`expire`], but also sets a new value.
pub(super) fn set_for(value: &[u8], time: u64) -> Op<'_> {
    if time > 0 { Op::Set(value, time) } else { Op::Remove }
}

pub(super) fn integer(text: &[u8]) -> Done<i64> {
    kv::integer(text).ok_or(errors::NO_INTEGER)
}

pub(super) fn unsigned(text: &[u8]) -> Done<u64> {
    u64::try_from(integer(text)?).map_err(|_| errors::NO_INTEGER)
}

/// Takes the next `N` arguments, or fails with a syntax error.
pub(super) fn take<'a, const N: usize>(arguments: &mut Arguments<'a>) -> Done<[&'a [u8]; N]> {
    if arguments.len() < N {
        return Err(errors::SYNTAX);
    }
    Ok(std::array::from_fn(|_| arguments.next().unwrap_or_default()))
}

/// A word converted to lower case for matching against keywords. A word longer than any keyword becomes empty.
pub(super) struct Keyword([u8; 24], usize);

impl Keyword {
    pub(super) fn of(word: &[u8]) -> Keyword {
        let mut lower = [0; 24];
        lower.iter_mut().zip(word).for_each(|(lower, byte)| *lower = byte.to_ascii_lowercase());
        Keyword(lower, word.len())
    }

    pub(super) fn bytes(&self) -> &[u8] {
        self.0.get(..self.1).unwrap_or_default()
    }
}

/// Returns the clock offset recorded in the Raft log, unless it differs from this node's `estimate` by a second or more. In that case returns
/// `estimate`. The recorded offset can be outdated, because the leader stops updating it when no key has a TTL.
fn current_offset(logged: Option<i64>, estimate: i64) -> i64 {
    const OUTDATED_MS: u64 = 1_000;
    logged.filter(|logged| logged.abs_diff(estimate) < OUTDATED_MS).unwrap_or(estimate)
}

#[cfg(test)]
mod tests {
    use super::current_offset;

    #[test]
    fn an_offset_from_before_an_outage_is_not_used_c72() {
        assert_eq!([7, 3_600_000].map(|estimate| current_offset(Some(0), estimate)), [0, 3_600_000]);
    }
}
