//! The protobuf wire format. Messages are read in place and written straight to their buffer.
//!
//! This module knows fields only by number. [`crate::table`] gives them their names and types, and other code uses
//! only those.

use protocol::varint::varint;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Value<'a> {
    Number(u64),
    Bytes(&'a [u8]),
    /// A number of 32 or 64 bits. No message of etcd has such a field, so it is only ever skipped.
    Fixed,
}

/// An iterator over the fields of a message, with their numbers. It ends early at a malformed field, and then holds the
/// bytes from that field on.
#[derive(Clone)]
pub struct Fields<'a>(pub &'a [u8]);

impl<'a> Value<'a> {
    #[inline]
    pub fn bytes(self) -> Option<&'a [u8]> {
        match self {
            Value::Bytes(bytes) => Some(bytes),
            _ => None,
        }
    }

    /// The numbers of a repeated field's occurrence, which may be packed.
    pub(crate) fn numbers(self) -> impl Iterator<Item = u64> + 'a {
        let (single, mut packed) = match self {
            Value::Number(number) => (Some(number), &[][..]),
            Value::Bytes(packed) => (None, packed),
            Value::Fixed => (None, &[][..]),
        };
        single.into_iter().chain(std::iter::from_fn(move || varint(&mut packed)))
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = (u32, Value<'a>);

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        let mut rest = self.0;
        let key = varint(&mut rest)?;
        let value = match key & 7 {
            0 => Value::Number(varint(&mut rest)?),
            1 => rest.split_off(..8).map(|_| Value::Fixed)?,
            2 => varint(&mut rest)
                .and_then(|length| rest.split_off(..usize::try_from(length).ok()?))
                .map(Value::Bytes)?,
            5 => rest.split_off(..4).map(|_| Value::Fixed)?,
            _ => return None,
        };
        let number = u32::try_from(key >> 3).ok().filter(|number| *number > 0)?;
        self.0 = rest;
        Some((number, value))
    }
}

/// All occurrences of a field.
#[inline]
pub(crate) fn values(message: &[u8], number: u32) -> impl Iterator<Item = Value<'_>> + Clone {
    Fields(message).filter(move |(own, _)| *own == number).map(|(_, value)| value)
}

/// A destination for fields: a buffer, or a `usize` that counts their bytes. The same code therefore measures and writes
/// a message.
pub trait Sink {
    fn varint(&mut self, number: u64);

    fn raw(&mut self, bytes: &[u8]);

    /// Writes a number, unless it is 0, which is the default.
    #[inline]
    fn number(&mut self, field: u32, value: u64) {
        if value != 0 {
            self.varint(u64::from(field) << 3);
            self.varint(value);
        }
    }

    /// Writes bytes, unless they are empty, which is the default.
    #[inline]
    fn bytes(&mut self, field: u32, bytes: &[u8]) {
        if !bytes.is_empty() {
            self.begin(field, bytes.len());
            self.raw(bytes);
        }
    }

    /// Begins a field of `length` bytes, which the caller then writes.
    #[inline]
    fn begin(&mut self, field: u32, length: usize) {
        self.varint(u64::from(field) << 3 | 2);
        self.varint(length as u64);
    }

    #[inline]
    fn message(&mut self, field: u32, message: &impl Encode)
    where
        Self: Sized,
    {
        let mut length = 0;
        message.encode(&mut length);
        self.begin(field, length);
        message.encode(self);
    }
}

/// A message that can be written.
pub trait Encode {
    /// The entry of the table that the bytes follow.
    type Message;

    fn encode(&self, out: &mut impl Sink);
}

impl Sink for Vec<u8> {
    #[inline]
    fn varint(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.push(number as u8);
    }

    #[inline]
    fn raw(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}

impl Sink for usize {
    #[inline]
    fn varint(&mut self, number: u64) {
        *self += (number | 1).ilog2() as usize / 7 + 1;
    }

    #[inline]
    fn raw(&mut self, bytes: &[u8]) {
        *self += bytes.len();
    }

    #[inline]
    fn message(&mut self, field: u32, message: &impl Encode) {
        let mut length = 0;
        message.encode(&mut length);
        self.begin(field, length);
        *self += length;
    }
}
