//! The primitive types of all payloads: little-endian integers, `bytes` (a u32 length, then the bytes) and `text` (`bytes`
//! in UTF-8).

use byteorder::{ByteOrder, LittleEndian};
use bytes::BufMut;

use crate::error::DecodeError;

/// The size of the length prefix of `bytes` and `text`.
pub(crate) const LENGTH_BYTES: usize = 4;

/// Reads fields in order. Every error names the field that failed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fields<'a> {
    rest: &'a [u8],
}

impl<'a> Fields<'a> {
    pub(crate) fn new(rest: &'a [u8]) -> Self {
        Self { rest }
    }

    pub(crate) fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// The next `count` bytes.
    pub(crate) fn take(&mut self, count: usize, field: &'static str) -> Result<&'a [u8], DecodeError> {
        let (taken, rest) = self.rest.split_at_checked(count).ok_or(DecodeError::Truncated(field))?;
        self.rest = rest;
        Ok(taken)
    }

    pub(crate) fn u8(&mut self, field: &'static str) -> Result<u8, DecodeError> {
        self.take(1, field).map(|bytes| bytes[0])
    }

    pub(crate) fn u16(&mut self, field: &'static str) -> Result<u16, DecodeError> {
        self.take(2, field).map(LittleEndian::read_u16)
    }

    pub(crate) fn u32(&mut self, field: &'static str) -> Result<u32, DecodeError> {
        self.take(4, field).map(LittleEndian::read_u32)
    }

    pub(crate) fn u64(&mut self, field: &'static str) -> Result<u64, DecodeError> {
        self.take(8, field).map(LittleEndian::read_u64)
    }

    /// Reads a byte in which only the bits in `known` may be set.
    pub(crate) fn flags(&mut self, known: u8, field: &'static str) -> Result<u8, DecodeError> {
        let flags = self.u8(field)?;
        if flags & !known == 0 { Ok(flags) } else { Err(DecodeError::Reserved(field)) }
    }

    /// Reads a byte that must be 0 or 1.
    pub(crate) fn boolean(&mut self, field: &'static str) -> Result<bool, DecodeError> {
        match self.u8(field)? {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(DecodeError::Value { field, value: other.into() }),
        }
    }

    /// Reads the output of [`put_flag`].
    pub(crate) fn flag(&mut self, width: usize, field: &'static str) -> Result<bool, DecodeError> {
        let flag = self.boolean(field)?;
        self.zeroes(width - 1, field)?;
        Ok(flag)
    }

    /// Reads the flag that says whether `value` is present. On the wire, the flag follows the value. An absent value must be all zeroes.
    pub(crate) fn present<T: Default + PartialEq>(
        &mut self,
        value: T,
        width: usize,
        field: &'static str,
    ) -> Result<Option<T>, DecodeError> {
        match self.flag(width, field)? {
            true => Ok(Some(value)),
            false if value == T::default() => Ok(None),
            false => Err(DecodeError::Reserved(field)),
        }
    }

    /// Reads `count` bytes that must be zero.
    pub(crate) fn zeroes(&mut self, count: usize, field: &'static str) -> Result<(), DecodeError> {
        let bytes = self.take(count, field)?;
        if bytes.iter().all(|&byte| byte == 0) { Ok(()) } else { Err(DecodeError::Reserved(field)) }
    }

    pub(crate) fn bytes(&mut self, field: &'static str) -> Result<&'a [u8], DecodeError> {
        let length = self.u32(field)?;
        self.take(usize::try_from(length).map_err(|_| DecodeError::Truncated(field))?, field)
    }

    pub(crate) fn text(&mut self, field: &'static str) -> Result<&'a str, DecodeError> {
        std::str::from_utf8(self.bytes(field)?).map_err(|_| DecodeError::Utf8(field))
    }

    /// Reads an element count and checks that the remaining input has at least `element_bytes_min` bytes per element. The caller can
    /// therefore safely allocate that many elements.
    pub(crate) fn count(&mut self, element_bytes_min: usize, field: &'static str) -> Result<usize, DecodeError> {
        let count = self.u32(field)?;
        match usize::try_from(count) {
            Ok(fits) if fits <= self.rest.len() / element_bytes_min => Ok(fits),
            _ => Err(DecodeError::Count { field, count: count.into() }),
        }
    }

    /// Reads the output of [`put_list`]. `element_bytes_min` bounds the allocation, as in [`Fields::count`].
    pub(crate) fn list<T>(
        &mut self,
        element_bytes_min: usize,
        field: &'static str,
        mut decode: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        let count = self.count(element_bytes_min, field)?;
        let mut elements = Vec::with_capacity(count);
        for _ in 0..count {
            elements.push(decode(self)?);
        }
        Ok(elements)
    }

    /// Fails if any input is left.
    pub(crate) fn end(&self) -> Result<(), DecodeError> {
        if self.rest.is_empty() { Ok(()) } else { Err(DecodeError::Trailing(self.rest.len())) }
    }
}

/// Takes the next element from `rest`, which was validated earlier. `proof` says where, and is the panic message.
#[inline]
pub(crate) fn next_checked<'a, T>(
    rest: &mut &'a [u8],
    decode: impl FnOnce(&mut Fields<'a>) -> Result<T, DecodeError>,
    proof: &str,
) -> Option<T> {
    if rest.is_empty() {
        return None;
    }
    let mut fields = Fields::new(rest);
    let element = decode(&mut fields).expect(proof);
    *rest = fields.rest();
    Some(element)
}

/// Appends a boolean, padded with reserved bytes to `width` bytes.
pub(crate) fn put_flag(out: &mut impl BufMut, flag: bool, width: usize) {
    out.put_u8(u8::from(flag));
    out.put_bytes(0, width - 1);
}

/// Appends the number of elements, and then each element.
pub(crate) fn put_list<B: BufMut, T>(out: &mut B, elements: &[T], mut put: impl FnMut(&mut B, &T)) {
    put_count(out, elements.len());
    elements.iter().for_each(|element| put(out, element));
}

/// Appends `bytes` or `text`.
pub(crate) fn put_bytes(out: &mut impl BufMut, bytes: &[u8]) {
    put_count(out, bytes.len());
    out.put_slice(bytes);
}

/// Appends the number of elements of a list.
pub(crate) fn put_count(out: &mut impl BufMut, count: usize) {
    out.put_u32_le(u32::try_from(count).expect("frames are shorter than 4 GiB"));
}

/// Returns the number of bytes that [`put_bytes`] appends.
pub(crate) fn bytes_len(bytes: impl AsRef<[u8]>) -> usize {
    LENGTH_BYTES + bytes.as_ref().len()
}
