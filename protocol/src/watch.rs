//! Watches, which deliver every change to a range of keys, in order.

use crate::ids::{ClusterId, Index, RequestId};
use crate::reply::Versioned;

/// The key range and starting point of a watch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Watch<'a> {
    /// The start of the range, inclusive.
    pub from: &'a [u8],
    /// The end of the range, exclusive. Empty means unbounded.
    pub to: &'a [u8],
    /// The starting point.
    pub start: Start,
    /// The cluster that the revision in `start` belongs to, or 0 to accept any cluster.
    pub cluster: ClusterId,
    /// Whether to omit the values.
    pub keys_only: bool,
}

/// The starting point of a watch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Start {
    /// Sends only future changes.
    #[default]
    Now,
    /// Sends all current keys in the range, then their changes.
    State,
    /// Sends the changes after this revision. If the node no longer has those changes, this behaves like [`Start::State`].
    After(Index),
}

/// One frame of a watch's events. Each frame continues where the previous one stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Events<'a> {
    /// The id of the request that started the watch.
    pub request: RequestId,
    /// With [`Part::Changes`], all changes up to this revision have been sent. Otherwise, the revision at which the keys were read.
    pub revision: Index,
    /// Whether the frame contains changes or current keys.
    pub part: Part,
    /// The changes in revision order, or the current keys.
    pub changes: Vec<Change<'a>>,
}

/// The contents of an [`Events`] frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Part {
    /// Changes to keys. An empty frame reports that all changes up to the frame's revision have been sent.
    Changes = 1,
    /// The first current keys of the range. The client must discard its previous copy of the range.
    First = 2,
    /// More current keys, all greater than those already sent. Changes to keys already sent may arrive between these frames.
    ///
    /// After a frame of [`Part::Changes`], this part instead holds changes that stop in the middle of a very large revision.
    More = 3,
}

/// A changed key, or a current key when a watch sends the whole range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The kind of change.
    pub what: Happened<'a>,
}

/// The kind of change to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Happened<'a> {
    /// The key was written, at the revision given with the value.
    Written(Versioned<'a>),
    /// The key was removed at this revision.
    Removed(Index),
    /// The key expired at this revision.
    Expired(Index),
    /// The key was removed at this revision because its lease expired or was closed.
    OwnerEnded(Index),
    /// Not a change, but the value that the next change in the frame replaces. Its own key is empty. Sent only to a watch that asks for
    /// previous values, and only if the key existed.
    Previous(Versioned<'a>),
}

impl Happened<'_> {
    /// Returns the revision of the change.
    pub fn revision(&self) -> Index {
        match *self {
            Self::Written(versioned) | Self::Previous(versioned) => versioned.revision,
            Self::Removed(revision) | Self::Expired(revision) | Self::OwnerEnded(revision) => revision,
        }
    }
}
