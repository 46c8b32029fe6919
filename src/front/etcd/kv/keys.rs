//! Keys and ranges of keys, in etcd's form and in the store's.

use std::borrow::Cow;

use engine::service::Keys;
use etcd_wire::messages::KeyValue;
use etcd_wire::protobuf::{Encode, Sink};
use kv::Found;

/// A key with one of its versions.
#[derive(Clone, Copy)]
pub struct StoredKey<'a> {
    pub key: &'a [u8],
    pub found: Found<'a>,
}

/// A key with etcd's `range_end`, which is empty for the key alone, and one zero byte for no end.
#[derive(Clone, Copy, Debug)]
pub struct KeyRange<'a> {
    pub key: &'a [u8],
    pub end: &'a [u8],
}

/// A range as the store names it. An empty `to` means no end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Span {
    pub from: Vec<u8>,
    pub to: Vec<u8>,
}

impl StoredKey<'_> {
    #[inline]
    pub fn without_value(mut self, is_omitted: bool) -> Self {
        self.found.versioned.value = if is_omitted { &[] } else { self.found.versioned.value };
        self
    }
}

impl Encode for StoredKey<'_> {
    type Message = KeyValue;

    #[inline]
    fn encode(&self, out: &mut impl Sink) {
        let Found { versioned, ends } = self.found;
        KeyValue::write(out)
            .key(self.key)
            .create_revision(versioned.create_revision)
            .mod_revision(versioned.revision)
            .version(versioned.version)
            .value(versioned.value)
            .lease(ends.lease_name());
    }
}

impl<'a> KeyRange<'a> {
    pub fn single(key: &'a [u8]) -> KeyRange<'a> {
        KeyRange { key, end: &[] }
    }

    /// The end of the range, as the store names it.
    pub fn to(self) -> Cow<'a, [u8]> {
        match self.end {
            [] => [self.key, &[0]].concat().into(),
            [0] => Cow::Borrowed(&[]),
            end => end.into(),
        }
    }

    #[inline]
    pub fn keys(self) -> Keys<'a> {
        match self.end {
            [] => Keys::One(self.key),
            [0] => Keys::Range(self.key, &[]),
            end => Keys::Range(self.key, end),
        }
    }

    pub fn span(self) -> Span {
        Span { from: self.key.to_vec(), to: self.to().into_owned() }
    }

    pub fn contains(self, key: &[u8]) -> bool {
        match self.end {
            [] => key == self.key,
            [0] => key >= self.key,
            end => key >= self.key && key < end,
        }
    }
}

impl Span {
    #[inline]
    pub fn contains(&self, key: &[u8]) -> bool {
        key >= &*self.from && (self.to.is_empty() || key < &*self.to)
    }

    pub fn key_bytes(&self) -> usize {
        self.from.len() + self.to.len()
    }

    /// The same range in etcd's notation.
    pub fn key_range(&self) -> KeyRange<'_> {
        match self.to.strip_prefix(&*self.from) {
            _ if self.to.is_empty() => KeyRange { key: &self.from, end: &[0] },
            Some([0]) => KeyRange::single(&self.from),
            _ => KeyRange { key: &self.from, end: &self.to },
        }
    }
}
