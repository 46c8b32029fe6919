//! The effects of a dry run's steps so far, which its later steps see instead of the stored keys.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use protocol::Index;
use protocol::reply::{Item, Versioned};
use protocol::transaction::Expiry;

use crate::Range;
use crate::operations::{Decimal, Found, Write, Written};

/// The form in which an overlay holds a key or a value: borrowed from the entry and the store, or [`Copied`].
pub(super) trait Held: Borrow<[u8]> + Ord + Clone {
    fn bytes(&self) -> &[u8] {
        self.borrow()
    }
}

/// Bytes that outlast a turn.
pub(super) type Copied = Box<[u8]>;

impl Held for &[u8] {}
impl Held for Copied {}

#[derive(Debug)]
pub(super) struct Overlay<B> {
    /// The keys that were written or removed singly, after any removal of a range that contains them.
    drafts: BTreeMap<B, Option<Draft<B>>>,
    /// The start and end of each removed range. The ranges do not overlap.
    removed: BTreeMap<B, Option<B>>,
}

/// The state that a key would have after the steps so far.
#[derive(Debug)]
pub(super) struct Draft<B> {
    pub(super) value: Value<B>,
    revision: Index,
    create_revision: Index,
    version: u64,
    ends: Expiry,
}

#[derive(Clone, Debug)]
pub(super) enum Value<B> {
    Bytes(B),
    Number(Decimal),
}

fn is_before(key: &[u8], end: Option<&[u8]>) -> bool {
    end.is_none_or(|end| key < end)
}

impl<B> Default for Overlay<B> {
    fn default() -> Self {
        Overlay { drafts: BTreeMap::new(), removed: BTreeMap::new() }
    }
}

impl<B: Held> Draft<B> {
    /// The state of a key after a write at `revision`, or `None` if the write removes it. `found` is its current state,
    /// and `same` returns its current value.
    pub(super) fn after<'s>(
        found: Option<&Found<'_>>,
        write: &Write<'s>,
        revision: Index,
        same: impl FnOnce() -> Option<Value<B>>,
    ) -> Option<Self>
    where
        B: From<&'s [u8]>,
    {
        let value = match write.value {
            Written::Tombstone => return None,
            Written::Same => same().expect("a key that is kept is there"),
            Written::Value(bytes) => Value::Bytes(bytes.into()),
            Written::Number(number) => Value::Number(number),
        };
        let before = found.filter(|_| !write.resets_history).map(|found| found.versioned);
        let create_revision = before.map_or(revision, |before| before.create_revision);
        let version = 1 + before.map_or(0, |before| before.version);
        Some(Self { value, revision, create_revision, version, ends: write.ends })
    }

    pub(super) fn found(&self) -> Found<'_> {
        let Self { revision, create_revision, version, ends, .. } = *self;
        let value = match &self.value {
            Value::Bytes(bytes) => bytes.bytes(),
            Value::Number(number) => number.text(),
        };
        Found { versioned: Versioned { value, revision, create_revision, version }, ends }
    }
}

impl Overlay<&[u8]> {
    pub(super) fn copied(self) -> Overlay<Copied> {
        let copied = |Draft { value, revision, create_revision, version, ends }: Draft<&[u8]>| {
            let value = match value {
                Value::Bytes(bytes) => Value::Bytes(bytes.into()),
                Value::Number(number) => Value::Number(number),
            };
            Draft { value, revision, create_revision, version, ends }
        };
        Overlay {
            drafts: self.drafts.into_iter().map(|(key, draft)| (key.into(), draft.map(copied))).collect(),
            removed: self.removed.into_iter().map(|(from, to)| (from.into(), to.map(Into::into))).collect(),
        }
    }
}

impl<B: Held> Overlay<B> {
    /// Returns the state of `key`, or `None` if no step has changed it.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<&Draft<B>>> {
        self.drafts.get(key).map(Option::as_ref).or_else(|| self.removal_of(key).map(|_| None))
    }

    pub(super) fn insert(&mut self, key: B, draft: Option<Draft<B>>) {
        self.drafts.insert(key, draft);
    }

    pub(super) fn remove_range(&mut self, from: B, mut to: Option<B>) {
        if !is_before(from.bytes(), to.as_ref().map(B::bytes)) {
            return;
        }
        while take_first(&mut self.drafts, &from, &to).is_some() {}
        let from = self.removal_of(from.bytes()).map_or(from, |(start, _)| start.clone());
        while let Some(end) = take_first(&mut self.removed, &from, &to) {
            to = to.zip(end).map(|(to, end)| to.max(end));
        }
        self.removed.insert(from, to);
    }

    /// The start and the end of the removed range that contains `key`.
    fn removal_of(&self, key: &[u8]) -> Option<(&B, Option<&[u8]>)> {
        let (start, end) = self.removed.range::<[u8], _>((Unbounded, Included(key))).next_back()?;
        let end = end.as_ref().map(B::bytes);
        is_before(key, end).then_some((start, end))
    }

    /// Visits the `stored` keys and the drafts in order, from `from` up to where `stored` stops. Returns false if `visit` did.
    pub(super) fn merge(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        stored: &mut Range<'_>,
        mut visit: impl FnMut(&[u8], Found<'_>) -> bool,
    ) -> bool {
        let drafts = self.drafts.range::<[u8], _>((Included(from), Unbounded));
        let mut drafts = drafts.map(|(key, draft)| (key.bytes(), draft)).peekable();
        loop {
            let next = stored.next_with_expiry();
            let until = next.map(|(item, _)| item.key).or_else(|| stored.rest()).or(to);
            while let Some((key, draft)) = drafts.next_if(|(key, _)| is_before(key, until)) {
                if draft.as_ref().is_some_and(|draft| !visit(key, draft.found())) {
                    return false;
                }
            }
            let Some((Item { key, versioned }, ends)) = next else { return true };
            let is_drafted = drafts.peek().is_some_and(|(drafted, _)| *drafted == key);
            if !is_drafted && self.removal_of(key).is_none() && !visit(key, Found { versioned, ends }) {
                return false;
            }
        }
    }
}

/// Removes the first entry of `map` in `from..to`, and returns its value.
fn take_first<B: Held, V>(map: &mut BTreeMap<B, V>, from: &B, to: &Option<B>) -> Option<V> {
    let (key, _) = map.range::<B, _>(from..).next().filter(|(key, _)| to.as_ref().is_none_or(|to| *key < to))?;
    map.remove::<B>(&key.clone())
}
