//! Reads of the past, which need history.

use protocol::Index;
use protocol::command::Command;
use protocol::history::{HistoryAction, HistoryStatus};
use protocol::request::Request;
use protocol::timeline::{RevisionAt, RevisionSummary, Span};

use super::{AsyncClient, Items};
use crate::caller::InOneCluster;
use crate::client::Entry;
use crate::error::Error;
use crate::history::{Version, get_at, history_status, version_page};
use crate::timeline::{Difference, difference_page, next_revisions, revision_at};

/// The [`Span`] of a stream's next page, with its own copy of the bounds.
struct OwnedSpan {
    from: Vec<u8>,
    to: Vec<u8>,
    after: Index,
    up_to: Index,
    skip: u64,
}

impl AsyncClient {
    /// Reads a key as it was at `revision`. Returns `None` if the key did not exist then. Fails with
    /// [`Reason::Compacted`](crate::Reason::Compacted) if the history does not reach back that far, and with
    /// [`Reason::HistoryOff`](crate::Reason::HistoryOff) if there is none. [`AsyncScan::at`](crate::AsyncScan::at) reads a range.
    pub async fn get_at(&self, key: impl AsRef<[u8]>, revision: Index) -> Result<Option<Entry>, Error> {
        get_at(&mut self.clone(), key.as_ref(), revision).await
    }

    /// Lists the versions of a key that the history has, newest first.
    pub fn versions(&self, key: impl AsRef<[u8]>) -> Items<Version> {
        Items::new(
            (InOneCluster::new(self.clone()), key.as_ref().to_vec(), Index(0)),
            |(mut client, key, revision)| async move {
                let page = client.call(Request::Versions { key: &key, revision }, version_page).await??;
                Ok((page.versions, page.resume.map(|resume| (client, key, resume))))
            },
        )
    }

    /// Lists the revisions of a span that have changed its range, newest first.
    pub fn revisions(&self, span: Span<'_>) -> Items<RevisionSummary> {
        Items::new((InOneCluster::new(self.clone()), OwnedSpan::new(span)), |(mut client, owned)| async move {
            let (page, next) = next_revisions(&mut client, owned.span()).await?;
            let next = next.map(|next| (next.up_to, next.skip));
            Ok((page, next.map(|(up_to, skip)| (client, OwnedSpan { up_to, skip, ..owned }))))
        })
    }

    /// Lists the keys that a span has changed and that the user may read, in the order of their first changes.
    pub fn differences(&self, span: Span<'_>) -> Items<Difference> {
        Items::new((InOneCluster::new(self.clone()), OwnedSpan::new(span)), |(mut client, owned)| async move {
            let page = client.call(Request::Differences(owned.span()), difference_page).await??;
            Ok((page.differences, (page.skip > 0).then_some((client, OwnedSpan { skip: page.skip, ..owned }))))
        })
    }

    /// Looks up the last revision at or before `time`, which is in seconds since 1970.
    pub async fn revision_at(&self, time: u64) -> Result<RevisionAt, Error> {
        self.call(Request::RevisionAt { time }, revision_at).await?
    }

    /// Returns whether history is on, and how far back it reaches.
    pub async fn history(&self) -> Result<HistoryStatus, Error> {
        self.call(Request::History, history_status).await?
    }

    /// Turns history on or off, or compacts it. Returns the revision of the entry that did so. Needs the admin right on all keys.
    pub async fn change_history(&self, action: HistoryAction) -> Result<Index, Error> {
        self.call(Request::Write(Command::History(action)), |reply| reply.header.revision).await
    }
}

impl OwnedSpan {
    fn new(Span { from, to, after, up_to, skip }: Span<'_>) -> Self {
        Self { from: from.to_vec(), to: to.to_vec(), after, up_to, skip }
    }

    fn span(&self) -> Span<'_> {
        Span { from: &self.from, to: &self.to, after: self.after, up_to: self.up_to, skip: self.skip }
    }
}
