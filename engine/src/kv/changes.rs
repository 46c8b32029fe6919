//! What entries have done to keys, for those who watch (C-45): encoded once, as it travels to them.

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

/// Where one change stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Mark {
    revision: Index,
    start: u32,
    /// Where its key begins, and how long that is.
    key_at: u32,
    key_len: u32,
    /// How it looks without its value.
    bare: Bare,
}

/// A written key without its value: the encoding up to the value's length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Bare {
    end: u32,
    is_written: bool,
}

/// Why a key is removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Cause {
    /// Somebody wanted it.
    #[default]
    Asked,
    /// Its time had passed.
    Expired,
    /// Its owner has ended.
    OwnerEnded,
}

/// One change of [`Changes`].
#[derive(Clone, Copy, Debug)]
pub struct RecordedChange<'a> {
    /// The entry that made it.
    pub revision: Index,
    /// Which key.
    pub key: &'a [u8],
    /// As it travels.
    pub encoded: &'a [u8],
    /// The same without the value, which is to be followed by an empty one if there is one.
    bare: (&'a [u8], bool),
}

impl Changes {
    /// `value`: none for a removal.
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

    /// There are no others up to this revision.
    pub(super) fn finish(mut self, up_to: Index) -> Changes {
        self.up_to = up_to;
        self
    }

    /// They are all up to this revision, behind those before.
    pub fn up_to(&self) -> Index {
        self.up_to
    }

    /// About as many bytes as they take.
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + self.encoded.capacity() + self.marks.capacity() * size_of::<Mark>()
    }

    /// How many they are.
    pub fn len(&self) -> usize {
        self.marks.len()
    }

    /// Nothing was changed.
    pub fn is_empty(&self) -> bool {
        self.marks.is_empty()
    }

    /// The change at this place. Panics if there is none.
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
    /// Appends the change as it travels.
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
