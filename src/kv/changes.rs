//! Key changes recorded for watches (C-45). Each change is encoded once, in its wire format.

use protocol::Index;
use protocol::watch::{Change, Happened};

use super::Versioned;

/// Changes in the order of their revisions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    encoded: Vec<u8>,
    marks: Vec<Mark>,
    up_to: Index,
    /// The newest revision, and the offset in `encoded` at which its changes begin.
    newest: (Index, usize),
    gap: Option<Gap>,
    /// The last revision whose values were left out, and the size of all such values.
    without_values: Index,
    omitted_bytes: usize,
}

/// The changes that are missing from a list, because one revision has too many to record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// All changes up to this revision are missing.
    pub revision: Index,
    /// The smallest and the largest key among them. A watch of other keys has missed nothing.
    pub first_key: Vec<u8>,
    pub last_key: Vec<u8>,
}

impl Gap {
    fn include(&mut self, key: &[u8]) {
        if key > &self.last_key[..] {
            key.clone_into(&mut self.last_key);
        } else if key < &self.first_key[..] {
            key.clone_into(&mut self.first_key);
        }
    }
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

/// The changes of keys that this process has applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChangeCounts {
    pub written: u64,
    pub removed: u64,
    /// The removals that a deadline or the end of a lease has caused.
    pub expired: u64,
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

impl Cause {
    /// All causes, indexed by their number.
    pub(super) const ALL: [Cause; 3] = [Cause::Asked, Cause::Expired, Cause::OwnerEnded];

    /// Returns the removal at `revision` that has this cause.
    pub(super) fn at(self, revision: Index) -> Happened<'static> {
        match self {
            Cause::Asked => Happened::Removed(revision),
            Cause::Expired => Happened::Expired(revision),
            Cause::OwnerEnded => Happened::OwnerEnded(revision),
        }
    }

    pub(super) fn of(removal: Happened<'_>) -> Cause {
        Cause::ALL.into_iter().find(|cause| cause.at(removal.revision()) == removal).expect("the change is a removal")
    }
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
    pub(super) fn note(&mut self, key: &[u8], mut what: Happened<'_>, has_value: bool, revision_bytes_max: usize) {
        let (revision, start) = (what.revision(), self.encoded.len());
        if revision > self.newest.0 {
            self.newest = (revision, start);
        } else if let Some(gap) = self.gap.as_mut().filter(|gap| gap.revision == revision) {
            return gap.include(key);
        } else if start - self.newest.1 > revision_bytes_max {
            return self.give_up(revision, key);
        }
        if let (Happened::Written(versioned), false) = (what, has_value) {
            self.without_values = revision;
            self.omitted_bytes += versioned.value.len();
            what = Happened::Written(Versioned { value: &[], ..versioned });
        }
        let value = if let Happened::Written(versioned) = what { Some(versioned) } else { None };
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

    /// Replaces all changes with a gap, which also covers the change of `key` at `revision`.
    #[cold]
    fn give_up(&mut self, revision: Index, key: &[u8]) {
        let mut gap = Gap { revision, first_key: key.to_vec(), last_key: key.to_vec() };
        let earlier = self.gap.iter().flat_map(|earlier| [&earlier.first_key[..], &earlier.last_key[..]]);
        earlier.chain((0..self.len()).map(|place| self.at(place).key)).for_each(|key| gap.include(key));
        *self = Changes { newest: (revision, 0), gap: Some(gap), ..Changes::default() };
    }

    /// Takes the changes up to revision `up_to`. Only those of a partly applied entry stay.
    pub(super) fn take_up_to(&mut self, up_to: Index) -> Changes {
        let (newest, offset) = self.newest;
        let mut taken = Changes { up_to, ..std::mem::take(self) };
        if newest > up_to {
            self.without_values = taken.without_values;
            let marks = taken.marks.split_off(taken.first_after(up_to));
            let back = |at: u32| at - offset as u32;
            let moved = |mark: Mark| {
                let bare = Bare { end: back(mark.bare.end), ..mark.bare };
                Mark { start: back(mark.start), key_at: back(mark.key_at), bare, ..mark }
            };
            (self.encoded, self.marks) = (taken.encoded.split_off(offset), marks.into_iter().map(moved).collect());
            (self.newest, self.gap) = ((newest, 0), taken.gap.clone().filter(|gap| gap.revision > up_to));
        }
        taken.gap = taken.gap.map(|gap| Gap { revision: gap.revision.min(up_to), ..gap });
        taken
    }

    pub fn gap(&self) -> Option<&Gap> {
        self.gap.as_ref()
    }

    /// The revision up to which changes may lack their values.
    pub fn without_values(&self) -> Index {
        self.without_values
    }

    /// The size of the changes with all their values, in bytes.
    pub fn changed_bytes(&self) -> usize {
        self.bytes() + self.omitted_bytes
    }

    /// The index of the first change after `revision`.
    pub fn first_after(&self, revision: Index) -> usize {
        self.marks.partition_point(|mark| mark.revision <= revision)
    }

    /// The last revision covered. The list holds every change after the previous list or its [gap](Changes::gap), up to this revision.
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
