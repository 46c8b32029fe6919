//! Walks over ranges of keys in steps of bounded work, and builds the pages of scans.
//!
//! A range that fits into one page is read directly. For a longer range a read view is opened, which pins one revision for all pages (C-21).
//! The view is opened after the scan has its read permit, so the view is recent enough for a linearizable read (C-18). A scan at a past
//! revision needs no view, because the history keeps that revision.

use bytes::Bytes;
use kv::limits;
use protocol::Index;
use protocol::downtime::KeyClock;
use protocol::reply::{Item, KeyExpiry, Page, Reason};
use protocol::request::{Scan, ViewId};
use protocol::transaction::Expiry;

use super::{Connection, Refusal, Respond, Response, Service, Tag};
pub use kv::upper_bound;
use kv::{Pinned, Range, RangeCounts, expiry_at};

use crate::replica::Request;

/// The result of [`walk`].
#[derive(Clone, Copy, Debug)]
pub struct Walked<'a> {
    /// The key at which the next step starts, or `None` at the end of the range.
    pub resume: Option<&'a [u8]>,
    /// The number of visited nodes, including those of removed keys.
    pub visited: u64,
}

/// Passes the keys of `range` to `accept`, until `accept` rejects a key or `visited_max` nodes have been visited.
#[inline]
pub fn walk<'a>(range: Range<'a>, visited_max: u64, mut accept: impl FnMut(Item<'a>, Expiry) -> bool) -> Walked<'a> {
    let mut range = range.at_most(visited_max);
    let resume = loop {
        match range.next_with_expiry() {
            None => break range.rest(),
            Some((item, ends)) if !accept(item, ends) => break Some(item.key),
            Some(_) => {}
        }
    };
    Walked { resume, visited: range.looked() }
}

/// A scan that waits for a read permit or a view.
#[derive(Clone, Debug)]
pub(super) struct PendingScan {
    pub(super) view: Option<ViewId>,
    /// The past revision to read, if any.
    revision: Option<Index>,
    pub(super) from: Bytes,
    pub(super) to: Bytes,
    limit: u32,
    /// Whether the client wants no page after the one that reaches `limit`.
    ends_at_limit: bool,
    keys_only: bool,
    count_only: bool,
    with_expiry: bool,
}

/// A page that is being filled.
#[derive(Default)]
struct PageBuilder<'a> {
    /// The time from which times to live are counted, if the scan asks for them.
    clock: Option<KeyClock>,
    items: Vec<Item<'a>>,
    expiries: Vec<(u32, KeyExpiry)>,
    count: u64,
    bytes: usize,
}

impl Service {
    /// The remembered sizes of ranges that are being listed page by page.
    pub fn range_counts(&mut self) -> &mut RangeCounts {
        &mut self.counts
    }

    /// Closes a view before its last page. The batch must not be full.
    pub fn close_view(&mut self, connection: &mut Connection, view: ViewId) -> Result<(), Refusal> {
        self.check_logged_in(connection).map(|()| self.push_uncredited(Request::CloseView { view }))
    }

    /// Responds with the scan's next page. Returns false instead if the scan has no view and needs more than one page.
    pub(super) fn respond_page(
        &mut self,
        tag: Tag,
        scan: &PendingScan,
        pinned: &Pinned<'_>,
        respond: Respond<'_>,
    ) -> bool {
        let expired = || Refusal::Expired(Reason::None, "the view has expired; start the scan again".into());
        let state = match (scan.view, scan.revision) {
            (Some(view), _) => pinned.at_view(view).ok_or_else(expired),
            (None, Some(revision)) => super::history::in_history(pinned, revision, |history| history.at(revision)),
            (None, None) => Ok(pinned.current()),
        };
        let (range, revision) = match state {
            Ok(state) => (state.range(&scan.from, upper_bound(&scan.to)), scan.revision.unwrap_or(state.revision())),
            Err(refusal) => {
                respond(tag, Response::Refused(refusal));
                return true;
            }
        };
        let clock = scan.with_expiry.then(|| self.published.key_clock(self.now));
        let mut built = PageBuilder { clock, ..PageBuilder::default() };
        let Walked { resume, visited } =
            walk(range, limits::PAGE_VISITED_KEYS_MAX, |item, ends| built.add(scan, item, ends));
        self.scans.visited += visited;
        // C-305
        let is_last_wanted = scan.ends_at_limit && built.has_reached_limit(scan);
        let resume = resume.filter(|_| !is_last_wanted);
        match (scan.view, resume) {
            (None, None) => {}
            (None, Some(_)) if scan.revision.is_some() => {}
            (None, Some(_)) => return false,
            (Some(view), None) => self.push_uncredited(Request::CloseView { view }),
            (Some(view), Some(_)) => self.push_uncredited(Request::TouchView { view }),
        }
        let PageBuilder { items, expiries, count, .. } = built;
        let page = Page { view: resume.and(scan.view), count, items, resume: resume.unwrap_or_default() };
        respond(tag, Response::Page { page, expiries: &expiries, revision });
        true
    }
}

impl PendingScan {
    /// `keep` copies a key out of the read buffer.
    pub(super) fn new(
        scan: &Scan<'_>,
        revision: Option<Index>,
        with_expiry: bool,
        ends_at_limit: bool,
        mut keep: impl FnMut(&[u8]) -> Bytes,
    ) -> PendingScan {
        let Scan { view, from, to, limit, keys_only, count_only } = *scan;
        PendingScan {
            view,
            revision,
            from: keep(from),
            to: keep(to),
            limit,
            ends_at_limit,
            keys_only,
            count_only,
            with_expiry,
        }
    }
}

impl<'a> PageBuilder<'a> {
    fn has_reached_limit(&self, scan: &PendingScan) -> bool {
        scan.limit != 0 && self.count >= scan.limit.into()
    }

    /// Adds a key, unless the page is full. The first key always fits.
    fn add(&mut self, scan: &PendingScan, mut item: Item<'a>, ends: Expiry) -> bool {
        if self.has_reached_limit(scan) {
            return false;
        }
        if scan.count_only {
            let fits = self.count < limits::PAGE_COUNTED_KEYS_MAX;
            self.count += u64::from(fits);
            return fits;
        }
        if scan.keys_only {
            item.versioned.value = &[];
        }
        self.bytes += item.encoded_len();
        if self.bytes > limits::PAGE_BYTES_MAX && self.count > 0 {
            return false;
        }
        if let Some(clock) = self.clock.filter(|_| ends != Expiry::Never) {
            self.expiries.push((self.items.len() as u32, expiry_at(ends, clock)));
            self.bytes += size_of::<(u32, KeyExpiry)>();
        }
        self.items.push(item);
        self.count += 1;
        true
    }
}

#[cfg(test)]
mod tests {
    use protocol::reply::Versioned;

    use super::*;

    /// Offers the given number of keys, all with this value, to a page. Returns how many keys the page counted and how many it holds.
    fn fill(limit: u32, count_only: bool, keys: u64, value: &[u8]) -> (u64, usize) {
        let scan = Scan { view: None, from: b"", to: b"", limit, keys_only: false, count_only };
        let (scan, mut page) =
            (PendingScan::new(&scan, None, false, false, Bytes::copy_from_slice), PageBuilder::default());
        let versioned = Versioned { value, revision: Index(1), create_revision: Index(1), version: 1 };
        let accepted = (0..keys).take_while(|_| page.add(&scan, Item { key: b"k", versioned }, Expiry::Never)).count();
        assert_eq!(accepted as u64, page.count);
        (page.count, page.items.len())
    }

    #[test]
    fn a_page_stops_at_its_limit() {
        assert_eq!((fill(2, false, 3, b"v"), fill(3, false, 3, b"v")), ((2, 2), (3, 3)));
    }

    #[test]
    fn a_counted_page_is_bounded_whatever_the_limit() {
        for limit in [0, u32::MAX] {
            assert_eq!(fill(limit, true, limits::PAGE_COUNTED_KEYS_MAX + 1, b"v"), (limits::PAGE_COUNTED_KEYS_MAX, 0));
        }
    }

    #[test]
    fn a_full_page_has_at_least_one_key() {
        let large = vec![0; limits::PAGE_BYTES_MAX];
        assert_eq!((fill(0, false, 2, &large), fill(0, true, 2, &large)), ((1, 1), (2, 0)));
    }
}
