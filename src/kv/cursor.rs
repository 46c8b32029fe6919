//! A place in the sequence of all changes, from which a watch continues (C-88).

use protocol::Index;

/// A point between two changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    /// All changes up to this revision are before the cursor.
    pub revision: Index,
    /// The number of changes of the next revision that are before the cursor. This is 0 unless a walk has stopped
    /// inside that revision.
    pub skip: u64,
}

/// A change of a key, in the history or in the buffer of recent changes.
pub trait Revised {
    fn revision(&self) -> Index;
}

impl Cursor {
    pub fn after(revision: Index) -> Cursor {
        Cursor { revision, skip: 0 }
    }

    pub fn is_inside_revision(self) -> bool {
        self.skip > 0
    }

    /// Passes each change with the point before it to `accept`, and returns the point before the first one that it
    /// rejects. `changes` must be those from this cursor up to the revision `up_to`, after which the walk ends.
    #[inline]
    pub fn walk<C: Revised>(
        mut self,
        changes: impl Iterator<Item = C>,
        up_to: Index,
        mut accept: impl FnMut(C, Cursor) -> bool,
    ) -> Cursor {
        for change in changes {
            if change.revision() > self.revision.next() {
                self = Cursor::after(change.revision().previous());
            }
            if !accept(change, self) {
                return self;
            }
            self.skip += 1;
        }
        if up_to > self.revision {
            return Cursor::after(up_to);
        }
        self
    }
}

impl Revised for super::LoggedChange<'_> {
    #[inline]
    fn revision(&self) -> Index {
        self.revision
    }
}

impl Revised for super::RecordedChange<'_> {
    #[inline]
    fn revision(&self) -> Index {
        self.revision
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Revised for u64 {
        fn revision(&self) -> Index {
            Index(*self)
        }
    }

    #[test]
    fn a_walk_stops_before_the_rejected_change_or_after_its_last_revision() {
        let walk = |mut accepted: u32| {
            let accept = |_, _| accepted.checked_sub(1).map(|left| accepted = left).is_some();
            let Cursor { revision, skip } = Cursor::after(Index(2)).walk([3, 3, 7].into_iter(), Index(9), accept);
            (revision.0, skip)
        };
        assert_eq!([0, 1, 2, 3].map(walk), [(2, 0), (2, 1), (6, 0), (9, 0)]);
    }

    #[test]
    fn a_walk_never_moves_backwards() {
        let inside = Cursor { revision: Index(5), skip: 2 };
        assert_eq!(inside.walk(std::iter::empty::<u64>(), Index(4), |_, _| true), inside);
    }
}
