//! Watches of one key, a prefix or a range.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_core::Stream;
use protocol::Index;
use protocol::keys::prefix_end;
use protocol::request::Request;
use protocol::watch::Start;

use super::AsyncClient;
use crate::background::{Reader, Subscription, race};
use crate::caller::Call;
use crate::coordination::POLL_INTERVAL;
use crate::error::Error;
use crate::scan::key_after;
use crate::watch::{Event, WatchOptions};

/// A stream of the changes to a range of keys, in order. It begins when it is first read, and ends when it is dropped.
///
/// By default, the watch first delivers [`Event::Reset`] and the current keys, so no change can be missed before it has
/// begun. [`Event::Complete`] follows each group of events; an idle watch delivers nothing.
///
/// The watch outlasts failed and restarted nodes, and waits while none is reachable. A watch that is not read delays
/// nothing else: it pauses once 1 MiB of events wait, and later resumes where it stopped. If the node no longer has
/// those changes, the watch delivers another reset. It ends with an error only if no node will serve it, as when the
/// user lacks the permission.
///
/// If the client has never reached a node, its endpoints may be wrong. The watch then delivers one error after the
/// client's timeout, and goes on waiting if it is read again.
///
/// ```no_run
/// use raftkv_client::{AsyncClient, Error, Event};
///
/// async fn example(kv: &AsyncClient) -> Result<(), Error> {
///     let mut changes = kv.watch("app/port");
///     while let Some(event) = changes.next().await {
///         if let Event::Written { entry, .. } = event? {
///             println!("the port is {}", entry.text());
///         }
///     }
///     Ok(())
/// }
/// ```
#[must_use = "a watch does not begin until it is read"]
pub struct AsyncWatch {
    /// This is `None` until the watch is first read. It is dropped before the client, which may end the thread.
    subscription: Option<Subscription>,
    client: AsyncClient,
    options: WatchOptions,
    reader: Reader,
}

impl AsyncClient {
    /// Watches one key.
    pub fn watch(&self, key: impl AsRef<[u8]>) -> AsyncWatch {
        self.watch_range(&key, key_after(key.as_ref()))
    }

    /// Watches the keys that begin with `prefix`.
    pub fn watch_prefix(&self, prefix: impl AsRef<[u8]>) -> AsyncWatch {
        self.watch_range(&prefix, prefix_end(prefix.as_ref()))
    }

    /// Watches the keys from `from` up to `to`, exclusive. An empty `to` means unbounded.
    pub fn watch_range(&self, from: impl AsRef<[u8]>, to: impl AsRef<[u8]>) -> AsyncWatch {
        let from = from.as_ref().to_vec();
        let options = WatchOptions { from, to: to.as_ref().to_vec(), start: Start::State, ..WatchOptions::default() };
        AsyncWatch { reader: Reader::Program, ..self.watch_with(options) }
    }

    /// Returns a watch that the client reads itself.
    pub(super) fn watch_with(&self, options: WatchOptions) -> AsyncWatch {
        AsyncWatch { subscription: None, client: self.clone(), options, reader: Reader::Client }
    }

    /// Returns the watch that a blocking [`Watch`](crate::Watch) wraps.
    pub(crate) fn watch_for_blocking(&self, options: WatchOptions) -> AsyncWatch {
        AsyncWatch { reader: Reader::Blocking, ..self.watch_with(options) }
    }

    /// Ends after the client's timeout, with the error for a watch that has not begun by then. A watch waits for a node
    /// without failing, so a read finds out why none answers. If that read succeeds, the error has `message`.
    pub(super) async fn watch_timeout(&self, message: impl FnOnce() -> String) -> Error {
        let timeout = self.sleep(self.shared.settings.timeout);
        // This is the cheapest read that needs a majority and no permission.
        let error = match self.call_once(Request::History, Call::default(), |_| ()).await {
            Err(error) if error.is_transient() => return error,
            Err(error) => error,
            Ok(_) => Error::timed_out(message()),
        };
        // The watch has its own connection, which may lead to a node that serves it.
        timeout.await;
        error
    }

    /// Waits until a key of the range may have changed since the start of `options`.
    pub(super) async fn wait_for_change(&self, options: WatchOptions) -> Result<(), Error> {
        let mut watch = self.watch_with(options);
        while let Some(event) = watch.next().await.transpose()? {
            match event {
                Event::Written { .. } | Event::Removed { .. } => break,
                // The node does not have the changes. The pause prevents a busy loop if that happens again.
                Event::Reset => {
                    self.sleep(POLL_INTERVAL).await;
                    break;
                }
                Event::Previous(_) | Event::Complete(_) => {}
            }
        }
        Ok(())
    }
}

impl AsyncWatch {
    /// Delivers the changes after `revision` instead of the current keys.
    pub fn after(self, revision: Index) -> Self {
        self.with(|options| options.start = Start::After(revision))
    }

    /// Leaves the values empty.
    pub fn keys_only(self) -> Self {
        self.with(|options| options.keys_only = true)
    }

    /// Announces each change of an existing key with [`Event::Previous`]. Needs history.
    pub fn with_previous(self) -> Self {
        self.with(|options| options.with_previous = true)
    }

    /// Begins the watch without the current keys. It delivers every change that is made after this call has returned.
    /// Set the other options first. Fails if no node begins the watch within the client's timeout.
    pub async fn from_now(self) -> Result<Self, Error> {
        let client = self.client.clone();
        let mut watch = self.with(|options| options.start = Start::Now);
        let timeout = async { Err(client.watch_timeout(|| "no node has begun the watch in time".to_owned()).await) };
        race(poll_fn(|context| watch.subscription().poll_begun(context)), timeout).await?;
        Ok(watch)
    }

    /// Returns the next event, or `None` after the error that has ended the watch. No event is lost if this future is dropped.
    pub async fn next(&mut self) -> Option<Result<Event, Error>> {
        poll_fn(|context| self.subscription().poll_next(context)).await
    }

    pub(crate) fn client(&self) -> &AsyncClient {
        &self.client
    }

    /// Changes the options. A watch that has already been read begins again.
    fn with(mut self, change: impl FnOnce(&mut WatchOptions)) -> Self {
        change(&mut self.options);
        self.subscription = None;
        self
    }

    fn subscription(&mut self) -> &Subscription {
        let Self { subscription, client, options, reader } = self;
        subscription.get_or_insert_with(|| client.background().subscribe(options.clone(), client.cluster, *reader))
    }
}

impl Stream for AsyncWatch {
    type Item = Result<Event, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.subscription().poll_next(context)
    }
}

impl fmt::Debug for AsyncWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AsyncWatch").field("options", &self.options).finish_non_exhaustive()
    }
}
