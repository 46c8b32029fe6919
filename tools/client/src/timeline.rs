//! The timeline of the history: the revision at a time, what each revision did, and how two revisions differ. All of
//! this needs history. Any node can serve any page.

use std::collections::VecDeque;

use protocol::Index;
use protocol::reply::{KeyExpiry, Reply, ReplyBody};
use protocol::request::Request;
use protocol::timeline::{KeyState, RevisionAt, RevisionSummary, Span};

use crate::caller::{Call, Caller, InOneCluster, Read, run};
use crate::client::{Client, Entry, owned};
use crate::error::Error;
use crate::text::debug_with_text;

/// A key at one revision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PastKey {
    /// The revision of the write or removal that led to this state, or 0 if the history has none.
    pub since: Index,
    /// The value and its expiry, or `None` if the key was missing. The time that is left counts from now.
    pub value: Option<(Entry, KeyExpiry)>,
}

/// A key that a [`Span`] has changed. The changes may have cancelled each other out.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Difference {
    /// The key.
    pub key: Vec<u8>,
    /// The key before the span.
    pub before: PastKey,
    /// The key at the span's last revision.
    pub after: PastKey,
    /// The revision of the key's newest change, which is after the span if the key has changed since.
    pub latest: Index,
}

debug_with_text!(Difference { key as Text, before, after, latest });

/// An iterator over the revisions of a span, newest first. Iteration stops after the first error.
#[derive(Debug)]
pub struct Revisions<'a> {
    client: InOneCluster<&'a mut Client>,
    /// The span of the next page, or `None` after the last page.
    next: Option<Span<'a>>,
    page: VecDeque<RevisionSummary>,
}

/// An iterator over the keys that a span has changed, in the order of their first changes. Iteration stops after the
/// first error.
#[derive(Debug)]
pub struct Differences<'a> {
    client: InOneCluster<&'a mut Client>,
    /// The span of the next page, or `None` after the last page.
    next: Option<Span<'a>>,
    page: VecDeque<Difference>,
    has_hidden: bool,
}

/// One page of differences, owned.
struct DifferencePage {
    differences: Vec<Difference>,
    /// The `skip` of the next page, or 0 on the last page.
    skip: u64,
    has_hidden: bool,
}

impl Client {
    /// Looks up the last revision at or before `time`, which is in seconds since 1970.
    #[doc(hidden)]
    pub fn revision_at(&mut self, time: u64) -> Result<RevisionAt, Error> {
        self.call(Request::RevisionAt { time }, Call::default(), revision_at)?
    }

    /// Lists the revisions of a span that have changed its range, as far as the history has them.
    #[doc(hidden)]
    pub fn revisions<'a>(&'a mut self, span: Span<'a>) -> Revisions<'a> {
        Revisions { client: InOneCluster::new(self), next: Some(span), page: VecDeque::new() }
    }

    /// Lists the keys that a span has changed. Fails with [`Reason::Compacted`](crate::Reason::Compacted) as soon as
    /// the history no longer has the revision before the span.
    #[doc(hidden)]
    pub fn differences<'a>(&'a mut self, span: Span<'a>) -> Differences<'a> {
        Differences { client: InOneCluster::new(self), next: Some(span), page: VecDeque::new(), has_hidden: false }
    }
}

impl Iterator for Revisions<'_> {
    type Item = Result<RevisionSummary, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.page.is_empty() {
            match run(next_revisions(&mut self.client, self.next.take()?)) {
                Ok((page, next)) => {
                    self.page = page.into();
                    self.next = next;
                }
                Err(error) => return Some(Err(error)),
            }
        }
        self.page.pop_front().map(Ok)
    }
}

impl<'a> Differences<'a> {
    /// Whether keys have been left out so far because the user may not read them.
    pub fn has_hidden(&self) -> bool {
        self.has_hidden
    }

    fn fetch(&mut self, span: Span<'a>) -> Result<(), Error> {
        let DifferencePage { differences, skip, has_hidden } =
            run(self.client.call(Request::Differences(span), difference_page))??;
        self.next = (skip > 0).then_some(Span { skip, ..span });
        self.has_hidden |= has_hidden;
        self.page = differences.into();
        Ok(())
    }
}

impl Iterator for Differences<'_> {
    type Item = Result<Difference, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.page.is_empty() {
            let span = self.next.take()?;
            if let Err(error) = self.fetch(span) {
                return Some(Err(error));
            }
        }
        self.page.pop_front().map(Ok)
    }
}

/// Returns the summaries of the span's newest revisions, and the span of the others if any are left. A revision that
/// takes several pages is read to its end.
async fn next_revisions<'a>(
    caller: &mut impl Caller,
    mut span: Span<'a>,
) -> Result<(Vec<RevisionSummary>, Option<Span<'a>>), Error> {
    let read: Read<_> = |reply| match &reply.body {
        ReplyBody::Revisions(page) => Ok(page.clone()),
        _ => Err(Error::unexpected("the reply does not list revisions")),
    };
    let mut summaries: Vec<RevisionSummary> = Vec::new();
    loop {
        let page = caller.ask(Request::Revisions(span), Call::default(), read).await?.0?;
        for summary in page.revisions {
            match summaries.last_mut().filter(|last| last.revision == summary.revision) {
                Some(first_part) => first_part.add(summary),
                None => summaries.push(summary),
            }
        }
        span = Span { up_to: page.resume, skip: page.skip, ..span };
        if page.resume == Index(0) {
            return Ok((summaries, None));
        }
        if summaries.last().is_none_or(|last| page.resume < last.revision) {
            return Ok((summaries, Some(span)));
        }
    }
}

fn difference_page(reply: &Reply<'_>) -> Result<DifferencePage, Error> {
    let ReplyBody::Differences(page) = &reply.body else {
        return Err(Error::unexpected("the reply does not list differences"));
    };
    let past = |state: KeyState<'_>| PastKey {
        since: state.since,
        value: state.value.map(|(versioned, expiry)| (owned(&versioned), expiry)),
    };
    let differences = page.differences.iter().map(|each| Difference {
        key: each.key.to_vec(),
        before: past(each.before),
        after: past(each.after),
        latest: each.latest,
    });
    Ok(DifferencePage { differences: differences.collect(), skip: page.skip, has_hidden: page.has_hidden })
}

fn revision_at(reply: &Reply<'_>) -> Result<RevisionAt, Error> {
    match reply.body {
        ReplyBody::RevisionAt(found) => Ok(found),
        _ => Err(Error::unexpected("the reply does not name a revision")),
    }
}
