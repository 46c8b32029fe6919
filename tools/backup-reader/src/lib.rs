//! The interface through which commands read the keys and the history of a backup (C-194).
//!
//! The crate `archive` implements it, and the command line uses it. The command line therefore knows no format of
//! backups, and a change in the engine does not compile it again.

use client::internal::PastKey;
use client::{Entry, Index, KeyExpiry, Version};
use notation::Dated;
use protocol::timeline::{RevisionPage, Span, Stamp};

/// The keys and the history of a backup. Any call may replay a part of an archive, so the calls take batches.
pub trait BackupReader {
    /// The first and the last revision. There may be gaps between them.
    fn extent(&self) -> (Index, Index);
    /// Looks back as far as a revision. The first revision of a running cluster's line rises if that reveals a gap.
    fn reach(&mut self, revision: Index) -> Result<(), BackupError>;
    /// The first time that can be looked up, in seconds since 1970.
    fn first_time(&self) -> Option<u64>;
    fn date(&mut self, seconds: u64) -> Result<Dated, BackupError>;
    /// Passes the keys in `from..to` at a revision to `visit`, for as long as it returns true.
    fn keys(&mut self, at: Index, from: &[u8], to: &[u8], visit: &mut VisitKey<'_>) -> Result<(), BackupError>;
    fn revisions(&mut self, span: Span<'_>) -> Result<RevisionPage, BackupError>;
    /// Reads a page of each key's versions, which starts at the given revision, or at the newest version for 0.
    fn versions(&mut self, starts: &[(&[u8], Index)], with_stamps: bool) -> Result<Vec<KeyVersions>, BackupError>;
    /// Returns all keys that each span has changed.
    fn differences(&mut self, spans: &[Span<'_>]) -> Result<Vec<Vec<KeyDifference>>, BackupError>;
}

pub type VisitKey<'a> = dyn FnMut(&[u8], Entry, KeyExpiry) -> bool + 'a;

/// Consecutive versions of a key, newest first. A page may be empty although it is not the last.
#[derive(Clone, Debug, Default)]
pub struct KeyVersions {
    pub versions: Vec<(Version, Stamp)>,
    /// The revision at which the next page starts, or 0 if this is the last page.
    pub resume: Index,
}

/// A key before and after a span of revisions. It is like [`client::internal::Difference`], which only the client can
/// create.
#[derive(Clone, Debug, Default)]
pub struct KeyDifference {
    pub key: Vec<u8>,
    pub before: PastKey,
    pub after: PastKey,
    /// The key's newest change. A backup looks beyond the span only if it is continued up to the present.
    pub latest: Index,
}

/// The reason why a backup, or a point in it, cannot be read.
pub type BackupError = notation::Undated;
