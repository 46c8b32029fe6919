//! Key changes recorded for watches (C-45). Each change is encoded once, in its wire format.

use protocol::reply::Versioned;
use protocol::watch::{Change, Happened};
use protocol::Index;

/// Changes in the order of their revisions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    encoded: Vec<u8>,
    marks: Vec<Mark>,
    up_to: Index,
}

/// The location of one change in the encoded buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Mark {
    revision: Index,
    start: u32,
    /// Offset of the key in the buffer.
    key_at: u32,
    key_len: u32,
    /// The change without its value.
    bare: Bare,
}

/// The part of an encoded change that precedes the value's length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Bare {
    end: u32,
    is_written: bool,
}

/// Why a key is removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Cause {
    /// A client removed the key.
    #[default]
    Asked,
    /// The key's deadline passed.
    Expired,
    /// The key's lease expired or was closed.
    OwnerEnded,
}

#[derive(Clone, Copy, Debug)]
pub struct RecordedChange<'a> {
    /// The revision of the entry that made the change.
    pub revision: Index,
    pub key: &'a [u8],
    /// The change in wire format.
    pub encoded: &'a [u8],
    /// The encoding without the value, and whether an empty value must be appended to it.
    bare: (&'a [u8], bool),
}

impl Changes {
    /// Records a change. `value` is `None` for a removal.
    pub(super) fn note(&mut self, revision: Index, key: &[u8], value: Option<Versioned<'_>>, cause: Cause) {
        let what = match (value, cause) {
            (Some(versioned), _) => Happened::Written(versioned),
            (None, Cause::Asked) => Happened::Removed(revision),
            (None, Cause::Expired) => Happened::Expired(revision),
            (None, Cause::OwnerEnded) => Happened::OwnerEnded(revision),
        };
        let start = self.encoded.len();
        Change { key, what }.encode(&mut self.encoded);
        let value_len = value.map_or(0, |value| value.value.len() + 4);
        let at = |offset: usize| u32::try_from(offset).expect("a batch of entries is shorter than 4 GiB");
        self.marks.push(Mark {
            revision,
            start: at(start),
            key_at: at(start + 8),
            key_len: at(key.len()),
            bare: Bare { end: at(self.encoded.len() - value_len), is_written: value.is_some() },
        });
    }

    /// Marks the list as complete up to revision `up_to`.
    pub(super) fn finish(mut self, up_to: Index) -> Changes {
        self.up_to = up_to;
        self
    }

    /// The last revision covered. The list holds every change after the previous list, up to this revision.
    pub fn up_to(&self) -> Index {
        self.up_to
    }

    /// Approximate memory use in bytes.
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + self.encoded.capacity() + self.marks.capacity() * size_of::<Mark>()
    }

    pub fn len(&self) -> usize {
        self.marks.len()
    }

    pub fn is_empty(&self) -> bool {
        self.marks.is_empty()
    }

    /// Returns the change at index `place`. Panics if the index is out of range.
    pub fn at(&self, place: usize) -> RecordedChange<'_> {
        let Mark { revision, start, key_at, key_len, bare } = self.marks[place];
        let end = self.marks.get(place + 1).map_or(self.encoded.len(), |next| next.start as usize);
        RecordedChange {
            revision,
            key: &self.encoded[key_at as usize..][..key_len as usize],
            encoded: &self.encoded[start as usize..end],
            bare: (&self.encoded[start as usize..bare.end as usize], bare.is_written),
        }
    }
}

impl RecordedChange<'_> {
    /// Appends the change to `out` in wire format.
    pub fn encode(&self, keys_only: bool, out: &mut Vec<u8>) {
        match self.bare {
            (bare, true) if keys_only => {
                out.extend_from_slice(bare);
                out.extend_from_slice(&0u32.to_le_bytes());
            }
            _ => out.extend_from_slice(self.encoded),
        }
    }
}
