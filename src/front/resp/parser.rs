//! Parses commands from received bytes without copying. A command that arrives in pieces is validated once, not once per piece.

use super::inline;
use crate::redis::limits::{SHORT_COMMAND_BYTES_MAX, SKIPPED_ARGUMENT_BYTES_MAX};

/// The maximum number of digits in a length, which is more than any limit needs.
const DIGITS_MAX: usize = 9;
/// Bytes of an empty argument: `$0\r\n\r\n`.
const ARGUMENT_BYTES_MIN: usize = 6;

/// The parsing state of a connection's next command.
#[derive(Clone, Copy, Debug, Default)]
pub struct Parser {
    /// The number of bytes validated so far.
    checked: usize,
    /// The number of complete arguments in the validated bytes.
    arguments: usize,
}

/// Limits that are enforced as soon as a length is announced (C-74).
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// The maximum length of one argument, in bytes.
    pub argument_bytes: usize,
    /// The maximum length of one command, in bytes.
    pub command_bytes: usize,
}

/// The result of parsing the start of the received bytes.
#[derive(Clone, Debug)]
pub enum Parsed<'a> {
    /// A complete command and its length in bytes. An empty command gets no reply.
    Command(Arguments<'a>, usize),
    /// An incomplete command that needs at least this many bytes in total. The number is more than was received, and at most the command size limit.
    Needs(usize),
}

/// A framing error, after which the parser cannot find the next command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The argument count is not a number, or is too large.
    #[error("invalid multibulk length")]
    Count,
    /// An argument's length is not a number, or exceeds this limit.
    #[error("invalid bulk length (at most {0} bytes)")]
    Length(usize),
    /// An argument begins with this byte instead of `$`.
    #[error("expected '$', got '{}'", .0.escape_ascii())]
    Marker(u8),
    /// An argument is longer than announced.
    #[error("an argument is longer than its announced length")]
    End,
    /// The command is longer than this bound.
    #[error("the command is longer than {0} bytes; split it")]
    TooLong(usize),
    /// An inline command has an open quote.
    #[error("unbalanced quotes in request")]
    Quotes,
}

/// The name and the arguments of a command.
#[derive(Clone, Debug, Default)]
pub struct Arguments<'a> {
    /// The remaining arguments, as validated bulk strings.
    rest: &'a [u8],
    left: usize,
}

impl Parser {
    /// Parses the command at the start of `bytes`. After [`Parsed::Needs`], call again with the same bytes followed by the new input.
    /// An inline command is unquoted into `scratch`.
    #[inline]
    pub fn parse<'a>(
        &mut self,
        bytes: &'a [u8],
        bounds: Bounds,
        scratch: &'a mut Vec<u8>,
    ) -> Result<Parsed<'a>, Malformed> {
        let (parsed, bound) = match bytes.first() {
            Some(b'*') => (self.array(bytes, bounds)?, bounds.command_bytes),
            _ => (self.line(bytes, scratch)?, bounds.command_bytes.min(SHORT_COMMAND_BYTES_MAX)),
        };
        match parsed {
            Parsed::Command(_, len) | Parsed::Needs(len) if len > bound => return Err(Malformed::TooLong(bound)),
            Parsed::Command(..) => *self = Parser::default(),
            Parsed::Needs(_) => {}
        }
        Ok(parsed)
    }

    #[inline]
    fn array<'a>(&mut self, bytes: &'a [u8], bounds: Bounds) -> Result<Parsed<'a>, Malformed> {
        let more = Ok(Parsed::Needs(bytes.len() + 1));
        let count_max = bounds.command_bytes / ARGUMENT_BYTES_MIN;
        // Like Redis, treat an array of negative length as empty.
        let head = length(bytes, count_max, Malformed::Count).or_else(|wrong| match bytes {
            [_, b'-', ..] => Ok(length(&bytes[1..], usize::MAX, wrong)?.map(|(_, len)| (0, len + 1))),
            _ => Err(wrong),
        });
        let Some((count, first)) = head? else { return more };
        self.checked = self.checked.max(first);
        while self.arguments < count {
            let rest = &bytes[self.checked..];
            match rest.first() {
                Some(b'$') => {}
                Some(other) => return Err(Malformed::Marker(*other)),
                None => return more,
            }
            let max = bounds.argument_bytes;
            let Some((len, head)) = length(rest, max, Malformed::Length(max))? else { return more };
            let end = self.checked + head + len + 2;
            match bytes.get(end - 2..end) {
                Some(b"\r\n") => (self.checked, self.arguments) = (end, self.arguments + 1),
                Some(_) => return Err(Malformed::End),
                None => return Ok(Parsed::Needs(end)),
            }
        }
        Ok(Parsed::Command(Arguments { rest: &bytes[first..self.checked], left: count }, self.checked))
    }

    fn line<'a>(&mut self, bytes: &[u8], scratch: &'a mut Vec<u8>) -> Result<Parsed<'a>, Malformed> {
        let bytes = &bytes[..bytes.len().min(SHORT_COMMAND_BYTES_MAX)];
        let Some(len) = bytes[self.checked..].iter().position(|byte| *byte == b'\n') else {
            self.checked = bytes.len();
            return Ok(Parsed::Needs(bytes.len() + 1));
        };
        let end = self.checked + len;
        scratch.clear();
        let left = inline::split(&bytes[..end], scratch).ok_or(Malformed::Quotes)?;
        Ok(Parsed::Command(Arguments { rest: scratch, left }, end + 1))
    }
}

/// Skips one command in array form without buffering it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Skipper {
    /// The number of arguments not yet started, or `None` before the array header has been read.
    arguments: Option<usize>,
    /// The remaining bytes of the current argument, including its CRLF.
    bytes: usize,
}

impl Skipper {
    /// Returns how many of `bytes` were skipped as part of the command. An incomplete length line is left for the next call.
    pub fn skip(&mut self, bytes: &[u8]) -> Result<usize, Malformed> {
        let mut at = 0;
        loop {
            let passed = self.bytes.min(bytes.len() - at);
            (at, self.bytes) = (at + passed, self.bytes - passed);
            if at == bytes.len() || self.is_done() {
                return Ok(at);
            }
            if bytes[at] != if self.arguments.is_some() { b'$' } else { b'*' } {
                return Err(Malformed::Marker(bytes[at]));
            }
            let max = SKIPPED_ARGUMENT_BYTES_MAX;
            let Some((number, line)) = length(&bytes[at..], max, Malformed::Length(max))? else { return Ok(at) };
            at += line;
            (self.arguments, self.bytes) =
                self.arguments.map_or((Some(number), 0), |left| (Some(left - 1), number + 2));
        }
    }

    /// Whether the whole command has been skipped.
    pub fn is_done(&self) -> bool {
        (self.arguments, self.bytes) == (Some(0), 0)
    }
}

/// Returns the number after the type marker and the length of the line, or `None` while the line is incomplete.
#[inline]
fn length(line: &[u8], max: usize, wrong: Malformed) -> Result<Option<(usize, usize)>, Malformed> {
    let (mut number, mut at) = (0, 1);
    loop {
        match &line[at..] {
            [digit @ b'0'..=b'9', ..] if at <= DIGITS_MAX => number = number * 10 + usize::from(digit - b'0'),
            [b'\r', b'\n', ..] if at > 1 && number <= max => return Ok(Some((number, at + 2))),
            [] | [b'\r'] => return Ok(None),
            _ => return Err(wrong),
        }
        at += 1;
    }
}

/// Takes a complete GET from the front of `bytes` and returns its key. The key is used only for prefetching, so this function need not
/// recognise every encoding of GET.
pub fn take_get<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    const HEAD: &[u8] = b"*2\r\n$3\r\nGET\r\n$";
    let (_, rest) = bytes.split_at_checked(HEAD.len()).filter(|(head, _)| head.eq_ignore_ascii_case(HEAD))?;
    let digits = rest.iter().take(4).take_while(|byte| byte.is_ascii_digit()).count();
    let len = rest[..digits].iter().fold(0, |len, digit| 10 * len + usize::from(digit - b'0'));
    let (key, rest) = rest.get(digits + 2..)?.split_at_checked(len)?;
    *bytes = rest.strip_prefix(b"\r\n")?;
    Some(key)
}

impl<'a> Arguments<'a> {
    /// Splits off the first `count` arguments. Returns `None` if there are fewer.
    pub fn split_off(&mut self, count: usize) -> Option<Arguments<'a>> {
        let first = (count <= self.left).then_some(Arguments { rest: self.rest, left: count })?;
        self.take(count).for_each(drop);
        Some(first)
    }
}

impl<'a> Iterator for Arguments<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        self.left = self.left.checked_sub(1)?;
        let (len, head) = length(self.rest, usize::MAX, Malformed::End).ok().flatten().expect("it was checked");
        let argument = &self.rest[head..head + len];
        self.rest = &self.rest[head + len + 2..];
        Some(argument)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for Arguments<'_> {}
