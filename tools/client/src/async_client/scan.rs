//! Scans of a prefix or a range.

use std::future::{Future, IntoFuture};
use std::pin::Pin;

use protocol::Index;
use protocol::keys::prefix_end;
use protocol::request::ReadMode;

use super::settling::Backoff;
use super::{AsyncClient, Items};
use crate::error::{Cause, Error};
use crate::scan::{Pager, ScanItem, ScanOptions, scan_all};

/// A scan of keys in bytewise order, all at one revision. Await it to get all keys at once, or use [`Self::stream`] if
/// they may not fit into memory.
///
/// ```no_run
/// use raftkv_client::{AsyncClient, Error};
///
/// async fn example(kv: &AsyncClient) -> Result<(), Error> {
///     for item in kv.scan_prefix("users/").limit(10).await? {
///         println!("{} is {}", String::from_utf8_lossy(&item.key), item.entry.text());
///     }
///     println!("there are {} users", kv.scan_prefix("users/").count().await?);
///     Ok(())
/// }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a scan is not sent until it is awaited"]
pub struct AsyncScan {
    client: AsyncClient,
    options: ScanOptions,
    at: Option<Index>,
}

impl AsyncClient {
    /// Scans the keys that begin with `prefix`.
    pub fn scan_prefix(&self, prefix: impl AsRef<[u8]>) -> AsyncScan {
        self.scan_range(&prefix, prefix_end(prefix.as_ref()))
    }

    /// Scans the keys from `from` up to `to`, exclusive. An empty `to` means unbounded.
    pub fn scan_range(&self, from: impl AsRef<[u8]>, to: impl AsRef<[u8]>) -> AsyncScan {
        let options = ScanOptions { from: from.as_ref().to_vec(), to: to.as_ref().to_vec(), ..ScanOptions::default() };
        AsyncScan { client: self.clone(), options, at: None }
    }
}

impl AsyncScan {
    /// Stops after this many keys. 0 means no limit.
    pub fn limit(mut self, keys: u64) -> Self {
        self.options.limit = keys;
        self
    }

    /// Leaves the values empty.
    pub fn keys_only(mut self) -> Self {
        self.options.keys_only = true;
        self
    }

    /// Reads one node's own state, which needs no leader and may be stale.
    pub fn local(mut self) -> Self {
        self.options.read_mode = ReadMode::Local;
        self
    }

    /// Reads the keys as they were at `revision`, which needs history.
    pub fn at(self, revision: Index) -> Self {
        Self { at: Some(revision), ..self }
    }

    /// Returns all keys, and the revision at which they were read.
    pub async fn with_revision(self) -> Result<(Vec<ScanItem>, Index), Error> {
        self.whole(|mut scan| async move { scan_all(&mut scan.client, scan.options, scan.at).await }).await
    }

    /// Returns the number of keys in the whole range, without fetching them.
    pub async fn count(self) -> Result<u64, Error> {
        Ok(self.whole(|scan| Pager::new(scan.client, scan.options, scan.at).count()).await?.0)
    }

    /// Fetches the keys page by page. Unless the scan is [`at`](Self::at) a revision, one node serves all pages, and the
    /// stream ends with [`Cause::ViewLost`](crate::Cause::ViewLost) if that node fails.
    pub fn stream(self) -> Items<ScanItem> {
        Items::new(Pager::new(self.client, self.options, self.at), |mut pager| async move {
            Ok(pager.next_page().await?.map_or((Vec::new(), None), |page| (page.items, Some(pager))))
        })
    }

    /// Runs the scan to its end. Only one node has its later pages, so a client that outlasts outages starts over if
    /// that node fails.
    async fn whole<T, F: Future<Output = Result<T, Error>>>(self, run: impl Fn(Self) -> F) -> Result<T, Error> {
        if !self.client.persists {
            return run(self).await;
        }
        let mut backoff = Backoff::new();
        loop {
            match run(self.clone()).await {
                Err(error) if error.is_retryable() && matches!(error.cause, Cause::Deadline | Cause::ViewLost) => {}
                result => return result,
            }
            backoff.pause(&self.client).await;
        }
    }
}

impl IntoFuture for AsyncScan {
    type Output = Result<Vec<ScanItem>, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { Ok(self.with_revision().await?.0) })
    }
}
