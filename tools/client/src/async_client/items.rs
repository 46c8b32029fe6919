//! A stream of results that arrive in pages.

use std::fmt;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;

use crate::background::BoxFuture;
use crate::error::Error;

/// A stream of results, such as the keys of a scan, which are fetched as they are needed. It ends after the first
/// error, unless the call that returns it says otherwise.
///
/// ```no_run
/// use raftkv_client::{AsyncClient, Error};
///
/// async fn example(kv: &AsyncClient) -> Result<(), Error> {
///     let mut users = kv.scan_prefix("users/").stream();
///     while let Some(user) = users.next().await {
///         println!("{}", user?.entry.text());
///     }
///     Ok(())
/// }
/// ```
#[must_use = "nothing is fetched until the stream is read"]
pub struct Items<T> {
    page: std::vec::IntoIter<T>,
    next_page: Option<NextPage<T>>,
}

struct NextPage<T>(BoxFuture<'static, Fetched<T, NextPage<T>>>);

/// A page or an error, and the position from which the stream goes on if there is any.
type Fetched<T, P> = (Result<Vec<T>, Error>, Option<P>);

impl<T: 'static> Items<T> {
    /// Creates the stream of the pages that `fetch` returns, from the position `first` on. An error ends it.
    pub(super) fn new<P, F>(first: P, fetch: fn(P) -> F) -> Self
    where
        P: Send + 'static,
        F: Future<Output = Result<(Vec<T>, Option<P>), Error>> + Send + 'static,
    {
        Self::outlasting_errors((first, fetch), |(position, fetch)| async move {
            match fetch(position).await {
                Ok((page, next)) => (Ok(page), next.map(|next| (next, fetch))),
                Err(error) => (Err(error), None),
            }
        })
    }

    /// Like [`Self::new`], but `fetch` decides whether the stream goes on after an error.
    pub(super) fn outlasting_errors<P, F>(first: P, fetch: fn(P) -> F) -> Self
    where
        P: Send + 'static,
        F: Future<Output = Fetched<T, P>> + Send + 'static,
    {
        Self { page: Vec::new().into_iter(), next_page: Some(NextPage::new(first, fetch)) }
    }
}

impl<T> Items<T> {
    /// Returns the next item, or `None` after the last one. No item is lost if this future is dropped.
    pub async fn next(&mut self) -> Option<Result<T, Error>> {
        poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// Returns all remaining items.
    pub async fn all(mut self) -> Result<Vec<T>, Error> {
        let mut all = Vec::new();
        while let Some(item) = self.next().await {
            all.push(item?);
        }
        Ok(all)
    }
}

impl<T: 'static> NextPage<T> {
    fn new<P, F>(position: P, fetch: fn(P) -> F) -> Self
    where
        P: Send + 'static,
        F: Future<Output = Fetched<T, P>> + Send + 'static,
    {
        Self(Box::pin(async move {
            let (page, next) = fetch(position).await;
            (page, next.map(|next| Self::new(next, fetch)))
        }))
    }
}

// The items are only moved out of the page, so they are never pinned.
impl<T> Unpin for Items<T> {}

impl<T> Stream for Items<T> {
    type Item = Result<T, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        while self.page.len() == 0 {
            let Some(NextPage(fetching)) = &mut self.next_page else { return Poll::Ready(None) };
            let (page, next_page) = ready!(fetching.as_mut().poll(context));
            self.next_page = next_page;
            self.page = page?.into_iter();
        }
        Poll::Ready(self.page.next().map(Ok))
    }
}

impl<T> fmt::Debug for Items<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Items").field("fetched", &self.page.len()).finish_non_exhaustive()
    }
}
