//! Replies, in the version that the connection has chosen.

/// The version of RESP.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Version {
    /// Until HELLO says otherwise.
    #[default]
    Two = 2,
    /// With maps, one null, and pushes.
    Three = 3,
}

/// Appends replies to a connection's output.
#[derive(Debug)]
pub struct Writer<'a> {
    /// The output.
    pub bytes: &'a mut Vec<u8>,
    /// The version of the next reply.
    pub version: Version,
}

impl<'a> Writer<'a> {
    /// A writer that appends to `bytes`.
    pub fn new(bytes: &'a mut Vec<u8>, version: Version) -> Self {
        Self { bytes, version }
    }

    /// A simple string, which has no line break.
    #[inline]
    pub fn status(&mut self, text: &str) -> &mut Self {
        self.raw(b"+").raw(text.as_bytes()).raw(b"\r\n")
    }

    /// An error. The text may quote the client: line breaks become spaces.
    pub fn error(&mut self, text: &str) -> &mut Self {
        self.bytes.push(b'-');
        self.bytes.extend(text.bytes().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }));
        self.raw(b"\r\n")
    }

    /// An integer.
    pub fn integer(&mut self, number: i64) -> &mut Self {
        self.raw(if number < 0 { b":-" } else { b":" }).digits(number.unsigned_abs())
    }

    /// A bulk string.
    #[inline]
    pub fn bulk(&mut self, bytes: impl AsRef<[u8]>) -> &mut Self {
        self.head(b'$', bytes.as_ref().len()).raw(bytes.as_ref()).raw(b"\r\n")
    }

    /// Lines for people, as INFO has them.
    pub fn text(&mut self, text: &str) -> &mut Self {
        match self.version {
            Version::Two => self.bulk(text),
            Version::Three => self.head(b'=', text.len() + 4).raw(b"txt:").raw(text.as_bytes()).raw(b"\r\n"),
        }
    }

    /// A missing value.
    pub fn null(&mut self) -> &mut Self {
        self.raw(if self.version == Version::Two { b"$-1\r\n" } else { b"_\r\n" })
    }

    /// A missing array.
    pub fn null_array(&mut self) -> &mut Self {
        self.raw(if self.version == Version::Two { b"*-1\r\n" } else { b"_\r\n" })
    }

    /// The head of an array; its elements follow.
    pub fn array(&mut self, len: usize) -> &mut Self {
        self.head(b'*', len)
    }

    /// The head of a map; names and values follow in turns.
    pub fn map(&mut self, pairs: usize) -> &mut Self {
        match self.version {
            Version::Two => self.array(2 * pairs),
            Version::Three => self.head(b'%', pairs),
        }
    }

    /// A whole map of strings.
    pub fn fields(&mut self, fields: &[(&str, &str)]) -> &mut Self {
        fields.iter().fold(self.map(fields.len()), |out, (name, value)| out.bulk(name).bulk(value))
    }

    /// The head of a message to a subscriber.
    pub fn push(&mut self, len: usize) -> &mut Self {
        self.head(if self.version == Version::Two { b'*' } else { b'>' }, len)
    }

    /// Bytes that are RESP already.
    #[inline]
    pub fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.bytes.extend_from_slice(bytes);
        self
    }

    pub(super) fn head(&mut self, marker: u8, len: usize) -> &mut Self {
        self.bytes.push(marker);
        self.digits(len as u64)
    }

    fn digits(&mut self, mut number: u64) -> &mut Self {
        let (mut line, mut start) = (*b"00000000000000000000\r\n", 20);
        loop {
            start -= 1;
            line[start] += (number % 10) as u8;
            number /= 10;
            if number == 0 {
                return self.raw(&line[start..]);
            }
        }
    }
}
