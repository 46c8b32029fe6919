//! The timeline of the history: the revision at a time, what each revision did, and how two revisions differ. All of
//! this needs history, and a node of version 0.4.0 or later. Any node can serve any page.

use std::collections::VecDeque;

use protocol::reply::{KeyExpiry, ReplyBody};
use protocol::request::Request;
use protocol::timeline::{KeyState, RevisionAt, RevisionSummary, Span};
use protocol::Index;

use crate::client::{owned, Call, Client, Entry};
use crate::error::Error;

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
#[derive(Clone, Debug, PartialEq, Eq)]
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

/// An iterator over the revisions of a span, newest first. Iteration stops after the first error.
#[derive(Debug)]
pub struct Revisions<'a> {
    client: &'a mut Client,
    /// The span of the next page, or `None` after the last page.
    next: Option<Span<'a>>,
    page: VecDeque<RevisionSummary>,
}

/// An iterator over the keys that a span has changed, in the order of their first changes. Iteration stops after the
/// first error.
#[derive(Debug)]
pub struct Differences<'a> {
    client: &'a mut Client,
    /// The span of the next page, or `None` after the last page.
    next: Option<Span<'a>>,
    page: VecDeque<Difference>,
    has_hidden: bool,
}

impl Client {
    /// Looks up the last revision at or before `time`, which is in seconds since 1970.
    pub fn revision_at(&mut self, time: u64) -> Result<RevisionAt, Error> {
        let found = self.call(Request::RevisionAt { time }, Call::default(), |reply| match reply.body {
            ReplyBody::RevisionAt(found) => Some(found),
            _ => None,
        })?;
        found.ok_or_else(|| Error::unexpected("the reply does not name a revision"))
    }

    /// Lists the revisions of a span that have changed its range, as far as the history has them.
    pub fn revisions<'a>(&'a mut self, span: Span<'a>) -> Revisions<'a> {
        Revisions { client: self, next: Some(span), page: VecDeque::new() }
    }

    /// Lists the keys that a span has changed. Fails with [`Reason::Compacted`](crate::Reason::Compacted) as soon as
    /// the history no longer has the revision before the span.
    pub fn differences<'a>(&'a mut self, span: Span<'a>) -> Differences<'a> {
        Differences { client: self, next: Some(span), page: VecDeque::new(), has_hidden: false }
    }
}

impl<'a> Revisions<'a> {
    /// Whether the first summary of the page is that of a whole revision.
    fn has_whole(&self) -> bool {
        let is_whole = |summary: &RevisionSummary| self.next.is_none_or(|next| next.up_to < summary.revision);
        self.page.front().is_some_and(is_whole)
    }

    fn fetch(&mut self, span: Span<'a>) -> Result<(), Error> {
        let page = self.client.call(Request::Revisions(span), Call::default(), |reply| match &reply.body {
            ReplyBody::Revisions(page) => Some(page.clone()),
            _ => None,
        })?;
        let page = page.ok_or_else(|| Error::unexpected("the reply does not list revisions"))?;
        self.next = (page.resume > Index(0)).then_some(Span { up_to: page.resume, skip: page.skip, ..span });
        for summary in page.revisions {
            match self.page.back_mut().filter(|last| last.revision == summary.revision) {
                Some(first_part) => first_part.add(summary),
                None => self.page.push_back(summary),
            }
        }
        Ok(())
    }
}

impl Iterator for Revisions<'_> {
    type Item = Result<RevisionSummary, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.has_whole() {
            let span = self.next.take()?;
            if let Err(error) = self.fetch(span) {
                self.page.clear();
                return Some(Err(error));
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
        let past = |state: KeyState<'_>| PastKey {
            since: state.since,
            value: state.value.map(|(versioned, expiry)| (owned(&versioned), expiry)),
        };
        let difference = |each: &protocol::timeline::Difference<'_>| Difference {
            key: each.key.to_vec(),
            before: past(each.before),
            after: past(each.after),
            latest: each.latest,
        };
        let page = self.client.call(Request::Differences(span), Call::default(), |reply| match &reply.body {
            ReplyBody::Differences(page) => {
                Some((page.skip, page.has_hidden, page.differences.iter().map(difference).collect()))
            }
            _ => None,
        })?;
        let (skip, has_hidden, page) = page.ok_or_else(|| Error::unexpected("the reply does not list differences"))?;
        self.next = (skip > 0).then_some(Span { skip, ..span });
        self.has_hidden |= has_hidden;
        self.page = page;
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
