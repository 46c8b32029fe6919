//! Decodes UTF-8 or UTF-16 input to UTF-8 and tracks the current line number.

use std::cell::Cell;
use std::io::{self, Read};
use std::rc::Rc;

use notation::Decoder;

use super::Fault;

/// The size of one read.
const CHUNK_BYTES: usize = 64 * 1024;
/// The longest record: a value of 10 MiB with every byte written as `\u00xx`, and a key.
const RECORD_BYTES_MAX: u64 = 61 << 20;
/// The byte-order mark that Windows programs put before UTF-8 text.
const MARK: &[u8] = "\u{feff}".as_bytes();

/// The read position. Shared, because the JSON parser borrows the reader while its records are processed.
#[derive(Debug)]
pub(super) struct Position {
    /// The line of the last byte read, starting at 1.
    line: Cell<u64>,
    last: Cell<u8>,
    /// The line of the second-to-last non-whitespace byte.
    line_before: Cell<u64>,
    /// The line of the last non-whitespace byte.
    line_non_blank: Cell<u64>,
    /// How many more bytes the current record may have.
    bytes_left: Cell<u64>,
}

impl Position {
    pub(super) fn line(&self) -> u64 {
        self.line.get()
    }

    /// Returns the line of the next byte, even at the end of the input.
    pub(super) fn line_ahead(&self) -> u64 {
        self.line.get() + u64::from(matches!(self.last.get(), b'\n' | b'\r'))
    }

    pub(super) fn begin_record(&self) {
        self.bytes_left.set(RECORD_BYTES_MAX);
    }

    /// Returns the line to report for a syntax error: the line of the last non-whitespace byte. If the last byte read is the `{` of a new
    /// object, returns the line of the non-whitespace byte before it.
    pub(super) fn line_of_gap(&self) -> u64 {
        if self.last.get() == b'{' { self.line_before.get() } else { self.line_non_blank.get() }
    }

    fn pass(&self, letter: u8) {
        let last = self.last.replace(letter);
        // A line ends with LF, CR LF, or CR alone.
        if last == b'\n' || (last == b'\r' && letter != b'\n') {
            self.line.set(self.line.get() + 1);
        }
        if !letter.is_ascii_whitespace() {
            self.line_before.set(self.line_non_blank.replace(self.line.get()));
        }
        self.bytes_left.set(self.bytes_left.get().saturating_sub(1));
    }
}

/// A reader that yields the text of `input` as UTF-8, byte by byte.
pub(super) struct TextReader<R> {
    input: R,
    decoder: Decoder,
    /// The buffer of one read.
    raw: Vec<u8>,
    text: String,
    next: usize,
    has_ended: bool,
    /// Why the input after `text` cannot be decoded.
    wrong: Option<String>,
    place: Rc<Position>,
}

impl<R: Read> TextReader<R> {
    pub(super) fn new(input: R) -> Self {
        let one = || Cell::new(1);
        let place =
            Position { line: one(), last: Cell::new(0), line_before: one(), line_non_blank: one(), bytes_left: one() };
        place.begin_record();
        Self {
            input,
            decoder: Decoder::default(),
            raw: vec![0; CHUNK_BYTES],
            text: String::new(),
            next: 0,
            has_ended: false,
            wrong: None,
            place: Rc::new(place),
        }
    }

    pub(super) fn place(&self) -> Rc<Position> {
        self.place.clone()
    }

    pub(super) fn line(&self) -> u64 {
        self.place.line()
    }

    pub(super) fn line_ahead(&self) -> u64 {
        self.place.line_ahead()
    }

    /// Returns the buffered text that has not been consumed.
    pub(super) fn ahead(&self) -> &[u8] {
        &self.text.as_bytes()[self.next..]
    }

    /// Consumes `length` bytes of [`TextReader::ahead`].
    pub(super) fn skip_all(&mut self, length: usize) {
        let passed = &self.ahead()[..length];
        match passed {
            // Without a line break, only the first and last bytes affect the position.
            [first, .., last] if !passed.contains(&b'\n') && !passed.contains(&b'\r') => {
                self.place.pass(*first);
                self.place.pass(*last);
            }
            _ => passed.iter().for_each(|letter| self.place.pass(*letter)),
        }
        self.next += length;
    }

    /// Converts a read error into a fault at the current line.
    pub(super) fn fault(&self, error: &io::Error) -> Fault {
        Fault::new(self.line_ahead(), error.to_string())
    }

    /// Returns the next byte without consuming it, or `None` at the end of the input.
    pub(super) fn peek(&mut self) -> io::Result<Option<u8>> {
        while self.next == self.text.len() {
            if let Some(why) = &self.wrong {
                return Err(io::Error::new(io::ErrorKind::InvalidData, why.as_str()));
            }
            if self.has_ended {
                return Ok(None);
            }
            self.fill()?;
        }
        Ok(Some(self.ahead()[0]))
    }

    /// Consumes the byte returned by [`TextReader::peek`].
    pub(super) fn skip(&mut self) {
        self.place.pass(self.ahead()[0]);
        self.next += 1;
    }

    /// Skips a byte-order mark. Concatenated files can have one in the middle.
    pub(super) fn skip_mark(&mut self) -> bool {
        let is_mark = self.ahead().starts_with(MARK);
        if is_mark {
            self.next += MARK.len();
        }
        is_mark
    }

    /// Reads the rest of the line, without the line ending.
    pub(super) fn rest_of_line(&mut self) -> io::Result<String> {
        self.place.begin_record();
        let mut line = Vec::new();
        while let Some(letter) = self.peek()?.filter(|letter| !matches!(letter, b'\n' | b'\r')) {
            self.check_length()?;
            line.push(letter);
            self.skip();
        }
        Ok(String::from_utf8(line).expect("whole letters of UTF-8"))
    }

    fn check_length(&self) -> io::Result<()> {
        if self.place.bytes_left.get() == 0 {
            return Err(io::Error::other("the record is longer than any key with its value"));
        }
        Ok(())
    }

    fn fill(&mut self) -> io::Result<()> {
        let length = match self.input.read(&mut self.raw) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(()),
            read => read?,
        };
        self.has_ended = length == 0;
        self.text.clear();
        self.next = 0;
        self.wrong = self.decoder.push(&self.raw[..length], self.has_ended, &mut self.text).err();
        Ok(())
    }
}

/// Reads one byte at a time, so that a parser cannot buffer input beyond the value that it parses.
impl<R: Read> Read for TextReader<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let (Some(place), Some(letter)) = (out.first_mut(), self.peek()?) else { return Ok(0) };
        self.check_length()?;
        *place = letter;
        self.skip();
        Ok(1)
    }
}
