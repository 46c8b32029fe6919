//! The timeline of the [history](crate::history): when each revision was made and by whom, what it did, and how two
//! revisions differ.
//!
//! Times are seconds since 1970 by the leader's wall clock. They are recorded from [`STAMPS_LEVEL`] on. They decrease
//! from one revision to the next only from [`CLOCK_CORRECTION_LEVEL`] on, where that clock was set back.

use crate::ids::Index;
use crate::reply::{KeyExpiry, Versioned};
use crate::transaction::Expiry;

/// The feature level from which revisions have a time and an author.
pub const STAMPS_LEVEL: u32 = 7;
/// The feature level from which times follow a clock that is set back, instead of waiting for it to catch up.
pub const CLOCK_CORRECTION_LEVEL: u32 = 8;

/// The time and the author of a revision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stamp {
    /// The time, or `None` if it was not recorded.
    pub time: Option<u64>,
    /// A user's name, or a cause in parentheses, such as `(expiry)`. Only administrators get it.
    pub author: Option<String>,
}

/// The result of looking up a time in the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RevisionAt {
    /// The last revision whose time is not later than the given one.
    Found {
        /// The revision.
        revision: Index,
        /// The time of that revision.
        time: u64,
    },
    /// The given time precedes all recorded times.
    TooEarly {
        /// The oldest revision that has a time.
        revision: Index,
        /// The time of that revision.
        time: u64,
    },
    /// The leader's clock has shown the given time twice, because it was set back.
    Ambiguous {
        /// The first revision after the clock was set back.
        revision: Index,
        /// The time that the clock had reached.
        time: u64,
        /// The time to which the clock was set back.
        set_back_to: u64,
    },
    /// No revision in the history has a time.
    Unrecorded,
}

/// The changes that a run of revisions has made to a range of keys.
///
/// A range needs read permission on all its keys. The exception is the range of all keys, which stands for the keys
/// that the user may read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Span<'a> {
    /// The start of the range, inclusive.
    pub from: &'a [u8],
    /// The end of the range, exclusive. Empty means unbounded.
    pub to: &'a [u8],
    /// The revision before the first one.
    pub after: Index,
    /// The last revision.
    pub up_to: Index,
    /// The `skip` of the previous page, or 0 for the first page.
    pub skip: u64,
}

/// The changes of one revision to the keys of a [`Span`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RevisionSummary {
    /// The revision.
    pub revision: Index,
    /// Its time and author.
    pub stamp: Stamp,
    /// The number of keys that it has created.
    pub created: u64,
    /// The number of existing keys that it has written.
    pub changed: u64,
    /// The number of keys that it has removed.
    pub removed: u64,
    /// The longest common prefix of all those keys.
    pub prefix: Vec<u8>,
}

/// One page of the revisions of a [`Span`], newest first. A page may be empty although it is not the last.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RevisionPage {
    /// The `up_to` of the next page, or 0 if this is the last page.
    pub resume: Index,
    /// The `skip` of the next page. If it is not 0, this page has covered only a part of the revision `resume`.
    pub skip: u64,
    /// The revisions that have changed the range. [`RevisionSummary::add`] joins the parts of a revision.
    pub revisions: Vec<RevisionSummary>,
}

/// A key at one revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyState<'a> {
    /// The revision of the write or removal that led to this state, or 0 if the history has none.
    pub since: Index,
    /// The value and its expiry, or `None` if the key is missing. The time that is left counts from now.
    pub value: Option<(Versioned<'a>, KeyExpiry)>,
}

/// A key that a [`Span`] has changed. The changes may have cancelled each other out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Difference<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The key before the span.
    pub before: KeyState<'a>,
    /// The key at the span's last revision.
    pub after: KeyState<'a>,
    /// The revision of the key's newest change, which is after the span if the key has changed since.
    pub latest: Index,
}

/// One page of the keys that a [`Span`] has changed, in the order of their first changes. Each key appears once in
/// all pages. A page may be empty although it is not the last.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DifferencePage<'a> {
    /// The `skip` of the next page, or 0 if this is the last page.
    pub skip: u64,
    /// The page leaves out keys that the user may not read.
    pub has_hidden: bool,
    /// The keys.
    pub differences: Vec<Difference<'a>>,
}

impl Span<'_> {
    /// Whether `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.from <= key && (self.to.is_empty() || key < self.to)
    }
}

impl RevisionSummary {
    /// Returns the number of changes.
    pub fn changes(&self) -> u64 {
        self.created.saturating_add(self.changed).saturating_add(self.removed)
    }

    /// Shortens the common prefix for one more key. Call this before the key is counted.
    pub fn include(&mut self, key: &[u8]) {
        if self.changes() == 0 {
            self.prefix = key.to_vec();
        } else if !key.starts_with(&self.prefix) {
            let common = self.prefix.iter().zip(key).take_while(|(own, other)| own == other).count();
            self.prefix.truncate(common);
        }
    }

    /// Adds the next part of the same revision. Its author counts, because an entry removes overdue keys before it
    /// runs its command.
    pub fn add(&mut self, part: RevisionSummary) {
        self.include(&part.prefix);
        self.stamp = part.stamp;
        self.created = self.created.saturating_add(part.created);
        self.changed = self.changed.saturating_add(part.changed);
        self.removed = self.removed.saturating_add(part.removed);
    }
}

impl DifferencePage<'_> {
    /// Returns the trailer of the page's reply. It has a byte for each key, which is 1 if the earlier value has
    /// [`Expiry::AtLogTime`]. It is empty if none has.
    pub fn trailer(&self) -> Vec<u8> {
        let is_in_log_time = |(_, expiry): (_, KeyExpiry)| matches!(expiry.ends, Expiry::AtLogTime(_));
        let flags = self.differences.iter().map(|difference| difference.before.value.is_some_and(is_in_log_time));
        if flags.clone().any(|flag| flag) { flags.map(u8::from).collect() } else { Vec::new() }
    }

    /// Adds what [`DifferencePage::trailer`] says to a decoded page.
    #[must_use]
    pub fn with_trailer(mut self, trailer: &[u8]) -> Self {
        for (difference, _) in self.differences.iter_mut().zip(trailer).filter(|(_, flag)| **flag == 1) {
            if let Some((_, expiry)) = &mut difference.before.value
                && let Expiry::At(time) = expiry.ends
            {
                expiry.ends = Expiry::AtLogTime(time);
            }
        }
        self
    }
}
