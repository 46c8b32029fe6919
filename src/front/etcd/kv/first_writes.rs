//! The state that an operation sees inside its transaction. Each of thousands of operations may ask.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

use kv::{Found, History, Item, Range};
use protocol::Index;

use super::keys::{KeyRange, Span, StoredKey};
use crate::etcd::status::Status;

/// The keys that a transaction has written, cut into stretches at the bounds of its writes.
pub struct FirstWrites {
    stretches: Box<[Stretch]>,
    writes: usize,
    bytes: usize,
}

/// The first key of a stretch, and the position of the first write that covers it. A later write of the same keys can
/// only be a removal that finds nothing. A stretch reaches up to the next one, because a key that no write covers has
/// no change to take back.
type Stretch = (Box<[u8]>, usize);

/// The state at a revision, or at a point inside of the transaction that made it.
#[derive(Clone)]
pub struct Moment {
    revision: Index,
    undone: Undone,
}

/// The writes of the moment's revision that have not happened yet.
#[derive(Clone)]
enum Undone {
    None,
    /// The moment still differs from the previous revision, by the keys that the entry has expired first (C-50).
    All,
    /// The transaction's writes, and the number of those that have happened.
    After(Arc<FirstWrites>, usize),
}

/// A walk over the keys of a range at a [`Moment`].
pub struct MomentKeys<'a> {
    pub range: Range<'a>,
    later: Option<LaterWrites<'a>>,
}

/// Tells for ascending keys whether their writes are still to come.
struct LaterWrites<'a> {
    /// The first is the stretch of the last key. Without any, all writes are to come.
    stretches: &'a [Stretch],
    earlier: usize,
}

impl FirstWrites {
    /// `writes` are the executed writes, in their order.
    pub fn of(writes: &[KeyRange<'_>]) -> Arc<FirstWrites> {
        let mut bounds = Vec::with_capacity(2 * writes.len());
        for (position, write) in writes.iter().enumerate().filter(|(_, write)| write.contains(write.key)) {
            bounds.push((Cow::Borrowed(write.key), position));
            bounds.extend(Some(write.to()).filter(|to| !to.is_empty()).map(|to| (to, position)));
        }
        bounds.sort_unstable();
        let (mut stretches, mut open) = (Vec::<Stretch>::new(), BTreeSet::new());
        for same in bounds.chunk_by(|one, next| one.0 == next.0) {
            // The first bound of a write opens it, and the second closes it.
            for (_, position) in same {
                if !open.insert(*position) {
                    open.remove(position);
                }
            }
            stretches.extend(open.first().map(|first| (Box::from(&*same[0].0), *first)));
        }
        let bytes =
            size_of::<FirstWrites>() + stretches.iter().map(|(from, _)| stretch_bytes(from.len())).sum::<usize>();
        Arc::new(FirstWrites { stretches: stretches.into(), writes: writes.len(), bytes })
    }

    pub fn held(&self) -> usize {
        self.bytes
    }

    /// The state of a range after the first `earlier` writes of the transaction at `revision`.
    pub fn moment(self: &Arc<Self>, span: &Span, earlier: usize, revision: Index) -> Moment {
        if earlier >= self.writes {
            return Moment::at(revision);
        }
        let stretches = from_key(&self.stretches, &span.from);
        let stretches = &stretches[..stretches.partition_point(|(from, _)| span.to.is_empty() || **from < *span.to)];
        match stretches {
            [] => Moment::at(revision),
            [(_, position)] if *position < earlier => Moment::at(revision),
            _ if earlier == 0 || stretches.len() == 1 => Moment { revision, undone: Undone::All },
            _ => Moment { revision, undone: Undone::After(Arc::clone(self), earlier) },
        }
    }
}

impl Moment {
    pub fn at(revision: Index) -> Moment {
        Moment { revision, undone: Undone::None }
    }

    /// The revision, unless the moment is inside of one.
    pub fn whole_revision(&self) -> Option<Index> {
        matches!(self.undone, Undone::None).then_some(self.revision)
    }

    /// Whether the moment holds on to the transaction's writes.
    pub fn keeps_writes(&self) -> bool {
        matches!(self.undone, Undone::After(..))
    }

    pub fn oldest_revision(&self) -> Index {
        self.whole_revision().unwrap_or_else(|| self.revision.previous())
    }

    /// This moment's part of the memory of the writes, which all moments of a transaction share.
    pub fn held(&self) -> usize {
        let Undone::After(writes, _) = &self.undone else { return 0 };
        writes.held().div_ceil(Arc::strong_count(writes))
    }

    pub fn found<'a>(&self, history: History<'a>, key: &[u8]) -> Result<Option<Found<'a>>, Status> {
        let Some(mut later) = self.later_writes() else { return Ok(history.at(self.revision)?.found(key)) };
        history.at(self.oldest_revision())?;
        let first = history.at(self.revision)?.range(key, None).at_most(1).next_undoing(|key| later.has(key));
        Ok(first.filter(|(item, _)| item.key == key).map(|(item, ends)| Found { versioned: item.versioned, ends }))
    }

    /// Begins a walk that visits at most `visits_max` keys.
    #[inline]
    pub fn keys<'a>(
        &'a self,
        history: History<'a>,
        (from, to): (&[u8], Option<&'a [u8]>),
        visits_max: u64,
    ) -> Result<MomentKeys<'a>, Status> {
        history.at(self.oldest_revision())?;
        Ok(MomentKeys {
            range: history.at(self.revision)?.range(from, to).at_most(visits_max),
            later: self.later_writes(),
        })
    }

    fn later_writes(&self) -> Option<LaterWrites<'_>> {
        match &self.undone {
            Undone::None => None,
            Undone::All => Some(LaterWrites { stretches: &[], earlier: 0 }),
            Undone::After(writes, earlier) => Some(LaterWrites { stretches: &writes.stretches, earlier: *earlier }),
        }
    }
}

impl<'a> Iterator for MomentKeys<'a> {
    type Item = StoredKey<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<StoredKey<'a>> {
        let (Item { key, versioned }, ends) = match &mut self.later {
            None => self.range.next_with_expiry()?,
            Some(later) => self.range.next_undoing(|key| later.has(key))?,
        };
        Some(StoredKey { key, found: Found { versioned, ends } })
    }
}

impl LaterWrites<'_> {
    #[inline]
    fn has(&mut self, key: &[u8]) -> bool {
        // The next changed key is mostly that of the next put, or in the same removed range.
        match self.stretches.get(1).map(|(from, _)| (**from).cmp(key)) {
            None | Some(Ordering::Greater) => {}
            Some(Ordering::Equal) => self.stretches = &self.stretches[1..],
            Some(Ordering::Less) => self.stretches = from_key(self.stretches, key),
        }
        self.stretches.first().is_none_or(|(_, position)| *position >= self.earlier)
    }
}

/// The memory of a stretch whose first key has this length, with the allocator's header.
pub fn stretch_bytes(key_bytes: usize) -> usize {
    size_of::<Stretch>() + key_bytes + 24
}

/// The stretches from that of `key` on.
fn from_key<'a>(stretches: &'a [Stretch], key: &[u8]) -> &'a [Stretch] {
    &stretches[stretches.partition_point(|(from, _)| **from <= *key).saturating_sub(1)..]
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: [&[u8]; 5] = [b"a", b"a\0", b"b", b"c", b"d"];

    /// Single keys, ranges without an end, empty ranges and ordinary ones.
    fn ranges() -> Vec<KeyRange<'static>> {
        let ends: [&[u8]; 4] = [b"", b"\0", b"b", b"d"];
        KEYS[..4].iter().flat_map(|key| ends.map(|end| KeyRange { key, end })).collect()
    }

    #[test]
    fn each_key_is_read_as_its_first_write_demands_c91() {
        let ranges = ranges();
        let triples = (0..ranges.len().pow(3)).map(|n| [n % 16, n / 16 % 16, n / 256].map(|place| ranges[place]));
        for writes in triples {
            let first_writes = FirstWrites::of(&writes);
            for (range, earlier) in ranges.iter().flat_map(|range| [0, 1, 2, 3].map(|earlier| (*range, earlier))) {
                let moment = first_writes.moment(&range.span(), earlier, Index(9));
                let mut later = moment.later_writes();
                for key in KEYS.into_iter().filter(|key| range.contains(key)) {
                    let Some(first) = writes.iter().position(|write| write.contains(key)) else { continue };
                    let is_undone = later.as_mut().is_some_and(|later| later.has(key));
                    assert_eq!(is_undone, first >= earlier, "{writes:?} {range:?}");
                }
            }
        }
    }
}
