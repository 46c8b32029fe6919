//! Scans in pages. A range that fits one page costs no view; otherwise a view is opened, and all pages show it (C-21).
//!
//! A scan has its permission before anything of the range is looked at (C-18), and the view is opened after it: it shows the
//! permitted state or a later one, and needs no permission of its own.

use bytes::Bytes;
use protocol::reply::{Item, Page, Reason, Status};
use protocol::request::{Scan, ViewId};
use protocol::transaction::Ends;
use protocol::{LogTime, RequestId};

use super::replies;
use crate::kv::{Pinned, Range};
use crate::limits;
use crate::replica::Request;

/// A scan that waits for a permission or a view.
#[derive(Clone, Debug)]
pub(super) struct PendingScan {
    pub(super) view: Option<ViewId>,
    pub(super) from: Bytes,
    /// Empty: to the end.
    pub(super) to: Bytes,
    limit: u32,
    keys_only: bool,
    count_only: bool,
    /// The log time from which the keys' times to live are counted; none if they are not wanted.
    ends_at: Option<LogTime>,
}

/// A page, and whether the range ends with it.
struct Built<'a> {
    items: Vec<Item<'a>>,
    count: u64,
    /// The first key that was not looked at.
    resume: Option<&'a [u8]>,
    /// The ends of the keys, encoded.
    trailer: Vec<u8>,
}

/// Looks ranges up, and bounds how much of a turn that takes.
#[derive(Debug, Default)]
pub(super) struct Pages {
    /// Keys that scans have looked at in this turn.
    looked: u64,
}

impl Pages {
    /// False once this turn's scan budget is used up: other connections have their turn first.
    pub(super) fn may_scan(&self) -> bool {
        self.looked < limits::SCANNED_KEYS_PER_TURN
    }

    pub(super) fn charge(&mut self, keys: u64) {
        self.looked += keys;
    }

    pub(super) fn end_turn(&mut self) {
        self.looked = 0;
    }

    /// Answers a permitted scan that has no view. False: the range does not fit one page, and a view is to be opened.
    pub(super) fn answer_whole(
        &mut self,
        out: &mut Vec<u8>,
        request: RequestId,
        scan: &PendingScan,
        pinned: &Pinned<'_>,
    ) -> bool {
        let built = self.build(scan, pinned.range(&scan.from, scan.end()));
        let is_last = built.is_last();
        if is_last {
            let (page, trailer) = built.into_page(None);
            replies::page(out, request, page, pinned.applied(), &trailer);
        }
        is_last
    }

    /// Answers with a page of an open view. Returns what the replica is to be told of the view; none if it has expired.
    pub(super) fn answer_view(
        &mut self,
        out: &mut Vec<u8>,
        request: RequestId,
        scan: &PendingScan,
        view: ViewId,
        pinned: &Pinned<'_>,
    ) -> Option<Request> {
        let Some(at) = pinned.at_view(view) else {
            let text = "the view has expired; start the scan again";
            replies::refused(out, request, Status::ViewExpired, Reason::None, text);
            return None;
        };
        let built = self.build(scan, at.range(&scan.from, scan.end()));
        let end = if built.is_last() { Request::CloseView { view } } else { Request::TouchView { view } };
        let (page, trailer) = built.into_page(Some(view));
        replies::page(out, request, page, at.revision(), &trailer);
        Some(end)
    }

    fn build<'a>(&mut self, scan: &PendingScan, range: Range<'a>) -> Built<'a> {
        let mut range = range.at_most(limits::PAGE_LOOKED_KEYS_MAX);
        let built = scan.build(std::iter::from_fn(|| range.next_with_ends()));
        self.looked += range.looked();
        built.ends_at(range.rest())
    }
}

impl PendingScan {
    /// `keep` copies a key out of the frame.
    pub(super) fn new(scan: &Scan<'_>, ends_at: Option<LogTime>, mut keep: impl FnMut(&[u8]) -> Bytes) -> PendingScan {
        let Scan { view, from, to, limit, keys_only, count_only } = *scan;
        PendingScan { view, from: keep(from), to: keep(to), limit, keys_only, count_only, ends_at }
    }

    /// Where the range ends, as the store wants it.
    fn end(&self) -> Option<&[u8]> {
        (!self.to.is_empty()).then_some(&self.to[..])
    }

    /// Walks the range until the page is full.
    fn build<'a>(&self, range: impl Iterator<Item = (Item<'a>, Ends)>) -> Built<'a> {
        let keys_max = match (self.limit, self.count_only) {
            (0, true) => limits::PAGE_COUNTED_KEYS_MAX,
            (limit, true) => u64::from(limit).min(limits::PAGE_COUNTED_KEYS_MAX),
            (0, false) => u64::MAX,
            (limit, false) => u64::from(limit),
        };
        let mut built = Built { items: Vec::new(), count: 0, resume: None, trailer: Vec::new() };
        let mut bytes = 0;
        for (mut item, ends) in range {
            if self.keys_only {
                item.versioned.value = &[];
            }
            bytes += item.encoded_len();
            let full = !self.count_only && bytes + built.trailer.len() > limits::PAGE_BYTES_MAX && built.count > 0;
            if built.count >= keys_max || full {
                built.resume = Some(item.key);
                break;
            }
            built.count += 1;
            if !self.count_only {
                if let Some(log_time) = self.ends_at.filter(|_| ends != Ends::Never) {
                    replies::end_at(ends, log_time).add_to_page(built.items.len() as u32, &mut built.trailer);
                }
                built.items.push(item);
            }
        }
        built
    }
}

impl<'a> Built<'a> {
    /// The walk ended here, though the page is not full: it looked at too many keys that are no part of the range's state.
    fn ends_at(self, rest: Option<&'a [u8]>) -> Built<'a> {
        Built { resume: self.resume.or(rest), ..self }
    }

    /// Nothing of the range is left.
    fn is_last(&self) -> bool {
        self.resume.is_none()
    }

    /// For the reply; `view` shows the next page, if there is one.
    fn into_page(self, view: Option<ViewId>) -> (Page<'a>, Vec<u8>) {
        let Built { items, count, resume, trailer } = self;
        (Page { view: view.filter(|_| resume.is_some()), count, items, resume: resume.unwrap_or(&[]) }, trailer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use protocol::reply::Versioned;
    use protocol::Index;

    fn wanted(limit: u32, count_only: bool) -> PendingScan {
        let scan = Scan { view: None, from: b"", to: b"", limit, keys_only: false, count_only };
        PendingScan::new(&scan, None, Bytes::copy_from_slice)
    }

    fn items<'a>(keys: &'a [&'a str], value: &'a [u8]) -> impl Iterator<Item = (Item<'a>, Ends)> {
        let versioned = Versioned { value, revision: Index(1), create_revision: Index(1), version: 1 };
        keys.iter().map(move |key| (Item { key: key.as_bytes(), versioned }, Ends::Never))
    }

    #[test]
    fn a_page_ends_at_its_limit_and_names_the_next_key() {
        let page = wanted(2, false).build(items(&["a", "b", "c"], b"v"));
        assert_eq!((page.count, page.resume), (2, Some(&b"c"[..])));
        let page = wanted(3, false).build(items(&["a", "b", "c"], b"v"));
        assert!(page.is_last());
        assert_eq!(page.into_page(None).0.items.len(), 3);
    }

    #[test]
    fn a_counted_page_is_bounded_whatever_the_limit() {
        let keys: Vec<String> = (0..=limits::PAGE_COUNTED_KEYS_MAX).map(|key| format!("{key:09}")).collect();
        let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
        for limit in [0, u32::MAX] {
            let page = wanted(limit, true).build(items(&keys, b"v"));
            assert_eq!(page.count, limits::PAGE_COUNTED_KEYS_MAX, "limit {limit}");
            assert!(!page.is_last());
        }
    }

    #[test]
    fn a_page_ends_when_it_is_full_but_has_one_key_at_least() {
        let large = vec![0; limits::PAGE_BYTES_MAX];
        let page = wanted(0, false).build(items(&["a", "b"], &large));
        assert_eq!((page.count, page.resume), (1, Some(&b"b"[..])));
        let counted = wanted(0, true).build(items(&["a", "b"], &large));
        assert_eq!((counted.count, counted.items.len()), (2, 0));
    }
}
