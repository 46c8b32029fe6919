//! Scans, which read a range of keys in pages at one revision.

use std::collections::VecDeque;

use protocol::Index;
use protocol::keys::prefix_end;
use protocol::reply::{KeyExpiry, Reply, ReplyBody};
use protocol::request::{self, ReadMode, Request, ViewId};

use crate::caller::{Call, Caller, InOneCluster, run};
use crate::client::{Client, Entry, owned};
use crate::driver::Origin;
use crate::error::{Cause, Error};
use crate::machine::EndpointId;
use crate::text::debug_with_text;

/// One key of a scan.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScanItem {
    /// Key.
    pub key: Vec<u8>,
    /// The key's value and revisions. The value is empty in a keys-only scan.
    pub entry: Entry,
}

debug_with_text!(ScanItem { key as Text, entry });

/// The range and options of a scan.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ScanOptions {
    /// The start of the range, inclusive.
    pub from: Vec<u8>,
    /// The end of the range, exclusive. Empty means unbounded.
    pub to: Vec<u8>,
    /// The maximum number of keys, or 0 for no limit.
    pub limit: u64,
    /// Whether to omit the values.
    pub keys_only: bool,
    /// Whether the scan is linearizable or reads the node's local state.
    pub read_mode: ReadMode,
    /// If set, the scan uses only the node at this address.
    pub only: Option<String>,
}

debug_with_text!(ScanOptions { from as Text, to as Text, limit, keys_only, read_mode, only });

/// An iterator over a range of keys in bytewise order. All pages are read at the same revision. Iteration stops after the first error.
#[derive(Debug)]
pub struct Scan<'a> {
    pager: Pager<&'a mut Client>,
    page: VecDeque<ScanItem>,
    /// The expiries of the keys in `page`, if requested.
    expiries: VecDeque<KeyExpiry>,
    last_expiry: Option<KeyExpiry>,
}

/// The position of a scan or a count between its pages. Dropping it releases the node's view.
#[derive(Debug)]
pub(crate) struct Pager<C: Caller> {
    caller: InOneCluster<C>,
    /// The scan's options, in which `from` is the first key of the next page.
    options: ScanOptions,
    /// The past revision to read, if any.
    at: Option<Index>,
    with_expiry: bool,
    /// Whether the requests say that their limit ends the scan, which spares the node a view.
    ends_at_limit: bool,
    count_only: bool,
    view: Option<ViewId>,
    /// The node that holds the scan's view (its pinned revision). No other node can serve the remaining pages.
    holder: Option<EndpointId>,
    received: u64,
    /// The revision that the scan reads, once the first page has arrived.
    revision: Option<Index>,
    has_ended: bool,
}

/// One page of a scan, owned.
#[derive(Default)]
pub(crate) struct Page {
    pub(crate) items: Vec<ScanItem>,
    revision: Index,
    view: Option<ViewId>,
    count: u64,
    /// The encoded expiries, if requested.
    trailer: Vec<u8>,
    resume: Vec<u8>,
}

impl Client {
    /// Returns the keys that begin with `prefix`, like [`Self::scan_range`].
    pub fn scan_prefix(&mut self, prefix: &[u8]) -> Result<Vec<ScanItem>, Error> {
        self.scan_range(prefix, &prefix_end(prefix))
    }

    /// Returns the keys from `from` up to `to`, exclusive, in bytewise order and at one revision. An empty `to` means
    /// unbounded.
    pub fn scan_range(&mut self, from: &[u8], to: &[u8]) -> Result<Vec<ScanItem>, Error> {
        let options = ScanOptions { from: from.to_vec(), to: to.to_vec(), ..ScanOptions::default() };
        Ok(run(scan_all(self, options, None))?.0)
    }

    /// Scans a range of keys in bytewise order, at a single revision.
    #[doc(hidden)]
    pub fn scan(&mut self, options: ScanOptions) -> Result<Scan<'_>, Error> {
        Ok(Scan {
            pager: self.pager(options, None),
            page: VecDeque::new(),
            expiries: VecDeque::new(),
            last_expiry: None,
        })
    }

    /// Returns the number of keys in the range of `options` and the revision at which they were counted.
    #[doc(hidden)]
    pub fn count(&mut self, options: &ScanOptions) -> Result<(u64, Index), Error> {
        run(self.pager(options.clone(), None).count())
    }

    /// Returns the number of keys that the range of `options` had at `revision`, which needs history.
    #[doc(hidden)]
    pub fn count_at(&mut self, options: &ScanOptions, revision: Index) -> Result<u64, Error> {
        run(self.pager(options.clone(), Some(revision)).count()).map(|(count, _)| count)
    }

    fn pager(&mut self, options: ScanOptions, at: Option<Index>) -> Pager<&mut Self> {
        let holder = options.only.as_deref().and_then(|address| self.pipeline().endpoint(address));
        let mut pager = Pager::new(self, options, at);
        pager.holder = holder;
        pager
    }
}

impl Scan<'_> {
    /// Returns the revision that the scan reads, or `None` before the first page has arrived.
    pub fn revision(&self) -> Option<Index> {
        self.pager.revision
    }

    /// Also requests each key's TTL or lease: see [`Scan::last_expiry`]. Call this before reading the first key.
    pub fn with_expiry(mut self) -> Self {
        self.pager.with_expiry = self.pager.revision.is_none();
        self
    }

    /// Reads the keys as they were at `revision`, which needs history. Call this before reading the first key. Any node can continue such a
    /// scan. It fails with [`Reason::Compacted`](crate::Reason::Compacted) as soon as the history no longer has the
    /// revision.
    pub fn at(mut self, revision: Index) -> Self {
        self.pager.at = self.pager.revision.is_none().then_some(revision);
        self
    }

    /// Returns the expiry of the most recently returned key. Returns `None` without [`Scan::with_expiry`].
    pub fn last_expiry(&self) -> Option<KeyExpiry> {
        self.last_expiry
    }
}

impl Iterator for Scan<'_> {
    type Item = Result<ScanItem, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.page.is_empty() {
            let page = match run(self.pager.next_page()).transpose()? {
                Ok(page) => page,
                Err(error) => return Some(Err(error)),
            };
            if self.pager.with_expiry {
                let Ok(expiries) = KeyExpiry::of_page(page.items.len(), &page.trailer) else {
                    self.pager.has_ended = true;
                    return Some(Err(Error::unexpected("the page has invalid expiries")));
                };
                self.expiries = expiries.into();
            }
            self.page = page.items.into();
        }
        self.last_expiry = self.expiries.pop_front();
        self.page.pop_front().map(Ok)
    }
}

impl<C: Caller> Pager<C> {
    /// Begins a scan that any node may serve.
    pub(crate) fn new(caller: C, options: ScanOptions, at: Option<Index>) -> Self {
        Self {
            caller: InOneCluster::new(caller),
            ends_at_limit: options.limit != 0,
            options,
            at,
            with_expiry: false,
            count_only: false,
            view: None,
            holder: None,
            received: 0,
            revision: None,
            has_ended: false,
        }
    }

    /// Returns the next page, which may be empty, or `None` after the last page or an error.
    pub(crate) async fn next_page(&mut self) -> Result<Option<Page>, Error> {
        if self.has_ended {
            return Ok(None);
        }
        let answer = self.fetch().await;
        let had_view = self.view.take().is_some();
        self.has_ended = true;
        let (mut page, origin) = answer.map_err(|error| if had_view { error.of_next_page() } else { error })?;
        self.revision = Some(page.revision);
        self.view = page.view;
        self.holder = page.view.map(|_| origin.endpoint).or(self.holder);
        self.options.from = std::mem::take(&mut page.resume);
        self.received += page.items.len() as u64;
        let is_last = self.options.from.is_empty() && self.view.is_none();
        self.has_ended = is_last || (1..=self.received).contains(&self.options.limit);
        Ok(Some(page))
    }

    /// Returns the number of keys in the whole range, and the revision at which they were counted.
    pub(crate) async fn count(mut self) -> Result<(u64, Index), Error> {
        self.count_only = true;
        self.options.keys_only = true;
        self.options.limit = 0;
        self.ends_at_limit = false;
        let mut count = 0;
        while let Some(page) = self.next_page().await? {
            count += page.count;
        }
        Ok((count, self.revision.unwrap_or_default()))
    }

    async fn collect(mut self) -> Result<(Vec<ScanItem>, Index), Error> {
        let mut items = Vec::new();
        while let Some(page) = self.next_page().await? {
            items.extend(page.items);
        }
        Ok((items, self.revision.unwrap_or_default()))
    }

    async fn fetch(&mut self) -> Result<(Page, Origin), Error> {
        let left = self.options.limit.saturating_sub(self.received);
        let scan = request::Scan {
            view: self.view,
            from: &self.options.from,
            to: &self.options.to,
            limit: u32::try_from(left).unwrap_or(u32::MAX),
            keys_only: self.options.keys_only,
            count_only: self.count_only,
        };
        let request = match self.at {
            Some(revision) => Request::ScanAt { scan, revision, with_expiry: self.with_expiry },
            None if self.ends_at_limit => Request::ScanToLimit { scan, with_expiry: self.with_expiry },
            None if self.with_expiry => Request::ScanWithExpiry(scan),
            None => Request::Scan(scan),
        };
        let call = Call { read_mode: self.options.read_mode, only: self.holder, ..Call::default() };
        self.caller.ask(request, call, page).await
    }
}

impl<C: Caller> Drop for Pager<C> {
    fn drop(&mut self) {
        if let Some((view, holder)) = self.view.zip(self.holder) {
            self.caller.close_view(view, holder);
        }
    }
}

/// Returns all keys of a scan and its revision. If the node fails between two pages, another node repeats the scan.
pub(crate) async fn scan_all<C: Caller>(
    caller: &mut C,
    options: ScanOptions,
    at: Option<Index>,
) -> Result<(Vec<ScanItem>, Index), Error> {
    match Pager::new(&mut *caller, options.clone(), at).collect().await {
        Err(error) if error.cause == Cause::ViewLost => Pager::new(caller, options, at).collect().await,
        scanned => scanned,
    }
}

/// Returns the first key that sorts after `key`, which ends the range of only that key.
pub(crate) fn key_after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

fn page(reply: &Reply<'_>) -> Page {
    let revision = reply.header.revision;
    let ReplyBody::Page(page) = &reply.body else { return Page { revision, ..Page::default() } };
    let items = page.items.iter().map(|item| ScanItem { key: item.key.to_vec(), entry: owned(&item.versioned) });
    Page {
        items: items.collect(),
        revision,
        view: page.view,
        count: page.count,
        trailer: reply.trailer.to_vec(),
        resume: page.resume.to_vec(),
    }
}
