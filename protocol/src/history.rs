//! History: the earlier versions of keys. While history is on, every node can read any revision from the *compaction revision* on, and report
//! every change since then.

use std::fmt;

use crate::ids::Index;
use crate::watch::Happened;

/// The feature level that history, transactions over ranges and named leases need.
pub const HISTORY_LEVEL: u32 = 6;

/// As the revision of a compaction: the revision of the compaction's own entry, which discards all history.
pub const EVERYTHING: Index = Index(u64::MAX);

/// A change to the history as a whole. Needs the admin right on all keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HistoryAction {
    /// Starts keeping history. Has no effect if history is on.
    On,
    /// Discards all history and stops keeping it. Has no effect if history is off.
    Off,
    /// Discards the history before this revision, which becomes the compaction revision.
    Compact(Index),
    /// A compaction that a node proposes because history has reached its size limit. Only servers write this action.
    Trim(Index),
}

/// Formats the action as the command that performs it.
impl fmt::Display for HistoryAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::On => write!(f, "history on"),
            Self::Off => write!(f, "history off"),
            Self::Compact(EVERYTHING) => write!(f, "history compact --all"),
            Self::Compact(revision) | Self::Trim(revision) => write!(f, "history compact {revision}"),
        }
    }
}

/// The extent of the history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HistoryStatus {
    /// Whether history is on. If not, all other fields except `bytes_max` are 0.
    pub is_on: bool,
    /// The compaction revision, which is the oldest revision that can be read.
    pub compacted: Index,
    /// The store revision: that of the last change to a key, or the revision at which the history begins if that is later.
    pub revision: Index,
    /// The number of changes in the history.
    pub changes: u64,
    /// The size of the history in bytes.
    pub bytes: u64,
    /// The answering node's limit for `bytes`.
    pub bytes_max: u64,
    /// How far back the history reaches, in seconds of log time.
    pub seconds: u64,
}

/// One page of the versions of a key, newest first. If an entry changed the key several times, only its last change is listed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Versions<'a> {
    /// The compaction revision. The oldest version may have been written earlier, if the key still had that value at this revision.
    pub compacted: Index,
    /// The revision at which the next page starts, or 0 if this is the last page.
    pub resume: Index,
    /// The writes and removals.
    pub changes: Vec<Happened<'a>>,
}
