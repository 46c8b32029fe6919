//! Encodes replies in the RESP version that the connection has chosen.

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Version {
    /// RESP2, used until HELLO selects another version.
    #[default]
    Two = 2,
    /// RESP3, which adds maps, a single null type and push messages.
    Three = 3,
}

/// Appends replies to a connection's output.
#[derive(Debug)]
pub struct Writer<'a> {
    pub bytes: &'a mut Vec<u8>,
    /// The version of the next reply.
    pub version: Version,
}

impl<'a> Writer<'a> {
    pub fn new(bytes: &'a mut Vec<u8>, version: Version) -> Self {
        Self { bytes, version }
    }

    /// Writes a simple string. `text` must not contain a line break.
    #[inline]
    pub fn status(&mut self, text: &str) -> &mut Self {
        self.raw(b"+").raw(text.as_bytes()).raw(b"\r\n")
    }

    /// Writes an error. Line breaks are replaced by spaces, because the text may quote client input.
    pub fn error(&mut self, text: &str) -> &mut Self {
        self.bytes.push(b'-');
        self.bytes.extend(text.bytes().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }));
        self.raw(b"\r\n")
    }

    pub fn integer(&mut self, number: i64) -> &mut Self {
        self.raw(if number < 0 { b":-" } else { b":" }).digits(number.unsigned_abs())
    }

    #[inline]
    pub fn bulk(&mut self, bytes: impl AsRef<[u8]>) -> &mut Self {
        self.head(b'$', bytes.as_ref().len()).raw(bytes.as_ref()).raw(b"\r\n")
    }

    /// Writes human-readable text, such as the reply to INFO.
    pub fn text(&mut self, text: &str) -> &mut Self {
        match self.version {
            Version::Two => self.bulk(text),
            Version::Three => self.head(b'=', text.len() + 4).raw(b"txt:").raw(text.as_bytes()).raw(b"\r\n"),
        }
    }

    pub fn null(&mut self) -> &mut Self {
        self.raw(if self.version == Version::Two { b"$-1\r\n" } else { b"_\r\n" })
    }

    pub fn null_array(&mut self) -> &mut Self {
        self.raw(if self.version == Version::Two { b"*-1\r\n" } else { b"_\r\n" })
    }

    /// Writes an array header. The elements must follow.
    pub fn array(&mut self, len: usize) -> &mut Self {
        self.head(b'*', len)
    }

    /// Writes a map header. Names and values must follow alternately.
    pub fn map(&mut self, pairs: usize) -> &mut Self {
        match self.version {
            Version::Two => self.array(2 * pairs),
            Version::Three => self.head(b'%', pairs),
        }
    }

    /// Writes a complete map of strings.
    pub fn fields(&mut self, fields: &[(&str, &str)]) -> &mut Self {
        fields.iter().fold(self.map(fields.len()), |out, (name, value)| out.bulk(name).bulk(value))
    }

    /// Writes the header of a push message for a subscriber.
    pub fn push(&mut self, len: usize) -> &mut Self {
        self.head(if self.version == Version::Two { b'*' } else { b'>' }, len)
    }

    /// Appends bytes that are already encoded as RESP.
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
