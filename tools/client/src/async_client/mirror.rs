//! A copy of the keys under a prefix, which the client's thread keeps up to date.

mod staging;

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use log::Level;
use protocol::keys::prefix_end;
use protocol::reply::{Effect, Status};
use protocol::watch::Start;

use super::{AsyncClient, Entries};
use crate::background::{Observed, Reader, Subscription, closed, race, stopped, unless};
use crate::error::{Cause, Error};
use crate::limits::MIRROR_BYTES_MAX;
use crate::pipeline::Settings;
use crate::text::Text;
use crate::watch::WatchOptions;
use staging::{Contents, Staging};

/// A copy of the keys under a prefix, which is read without awaiting. It shows only whole revisions, so never a part of a
/// transaction. Like a watch, it outlasts faults, and it may be a moment behind the cluster and behind this client's own
/// writes. Clones share the copy, which is kept up to date until the last one is dropped.
///
/// ```no_run
/// use raftkv_client::{AsyncClient, Error};
///
/// async fn example(kv: &AsyncClient) -> Result<(), Error> {
///     let mut instances = kv.mirror("web/").await?;
///     loop {
///         for (_, entry) in instances.read()?.iter() {
///             println!("{} is up", entry.text());
///         }
///         instances.changed().await?;
///     }
/// }
/// ```
#[derive(Clone)]
pub struct Mirror {
    handle: Arc<Handle>,
    /// The last version that this clone has waited for.
    seen: u64,
}

/// Ends the watch when the program no longer has the mirror.
struct Handle {
    state: Arc<Observed<State>>,
    prefix: Vec<u8>,
    /// Keeps the client's thread running.
    client: AsyncClient,
}

#[derive(Default)]
struct State {
    contents: Contents,
    /// The number of times that `contents` has changed, which is 0 until the keys have first arrived.
    version: u64,
    is_connected: bool,
    is_dropped: bool,
    /// The error that has ended the mirror.
    error: Option<Error>,
}

/// The thread's end of a mirror. However it ends, the mirror fails then.
struct Follower {
    state: Arc<Observed<State>>,
    subscription: Subscription,
    staging: Staging,
    prefix: Vec<u8>,
    bytes_max: usize,
}

impl AsyncClient {
    /// Mirrors the keys that begin with `prefix`, and returns when they have arrived. Fails if that takes longer than the
    /// client's timeout. The mirror holds up to 16 MiB: see [`Self::mirror_with_limit`].
    pub async fn mirror(&self, prefix: impl AsRef<[u8]>) -> Result<Mirror, Error> {
        self.mirror_with_limit(prefix, MIRROR_BYTES_MAX).await
    }

    /// Like [`Self::mirror`], with another limit. Each key counts with its length, that of its value, and 192 bytes. If
    /// the keys exceed the limit, now or later, the mirror fails with [`Status::TooLarge`].
    pub async fn mirror_with_limit(&self, prefix: impl AsRef<[u8]>, bytes_max: usize) -> Result<Mirror, Error> {
        let prefix = prefix.as_ref().to_vec();
        let options = WatchOptions {
            from: prefix.clone(),
            to: prefix_end(&prefix),
            start: Start::State,
            ..WatchOptions::default()
        };
        let state = Arc::<Observed<State>>::default();
        let follower = Follower {
            state: Arc::clone(&state),
            subscription: self.background().subscribe(options, self.cluster, Reader::Client),
            staging: Staging::default(),
            prefix: prefix.clone(),
            bytes_max,
        };
        self.background().spawn(follower.run());
        let mut mirror =
            Mirror { handle: Arc::new(Handle { state, prefix: prefix.clone(), client: self.clone() }), seen: 0 };
        let Settings { timeout, endpoints, .. } = &self.shared.settings;
        let late = || {
            format!("the keys under {} have not arrived from {} within {timeout:?}", Text(&prefix), endpoints.join(","))
        };
        race(mirror.changed(), async { Err(self.watch_timeout(late).await) }).await?;
        Ok(mirror)
    }
}

impl Mirror {
    /// Returns the newest keys that have arrived, without copying them. The result does not change afterwards. Drop it
    /// soon, because a change that arrives while it exists copies the index of all keys.
    ///
    /// An outage is no error: see [`Self::is_connected`]. This fails only if the mirror has ended for good, because the
    /// keys have outgrown its limit, the user may no longer read them, or the client has been closed.
    pub fn read(&self) -> Result<Entries, Error> {
        self.unless_ended(|state| state.contents.entries.clone())
    }

    /// Waits until the keys have changed since this method last returned, or since the mirror was created. Several changes
    /// may cause one return, and a fault may cause one without a change. Fails like [`Self::read`].
    pub async fn changed(&mut self) -> Result<(), Error> {
        let state = &self.handle.state;
        state.until(|state| state.version > self.seen || state.error.is_some()).await;
        self.seen = self.unless_ended(|state| state.version)?;
        Ok(())
    }

    /// Returns whether a node is sending the changes. If not, the keys may be stale. A node that hangs is noticed after
    /// five seconds.
    pub fn is_connected(&self) -> bool {
        self.unless_ended(|state| state.is_connected).unwrap_or(false)
    }

    fn unless_ended<T>(&self, read: impl FnOnce(&State) -> T) -> Result<T, Error> {
        // The thread may end the mirror only after `close` has returned.
        if self.handle.client.background().is_closed() {
            return Err(closed());
        }
        self.handle.state.read(|state| state.error.clone().map_or_else(|| Ok(read(state)), Err))
    }
}

impl fmt::Debug for Mirror {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let prefix = Text(&self.handle.prefix);
        f.debug_struct("Mirror")
            .field("prefix", &prefix)
            .field("is_connected", &self.is_connected())
            .finish_non_exhaustive()
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.state.update(|state| state.is_dropped = true);
    }
}

impl Follower {
    async fn run(mut self) {
        let state = Arc::clone(&self.state);
        let failure = poll_fn(|context| self.follow(context).map_or_else(Poll::Ready, |()| Poll::Pending));
        if let Some(error) = unless(state.until(|state| state.is_dropped), failure).await {
            // Only a closed client or a failed thread is local.
            let level = if error.cause == Cause::Local { Level::Debug } else { Level::Warn };
            log::log!(level, "the mirror of {} has ended: {error}", Text(&self.prefix));
            state.update(|state| state.error = Some(error));
        }
    }

    /// Takes all events that have arrived, and shows them in one step. A reader that keeps its entries therefore causes
    /// one copy of the map in a turn of the thread, and not one for each revision.
    fn follow(&mut self, context: &mut Context<'_>) -> Result<(), Error> {
        while let Poll::Ready(event) = self.subscription.poll_next(context) {
            self.staging.take(event.expect("a watch ends with an error")?);
            self.check_size(self.staging.arriving_bytes())?;
        }
        let is_connected = self.subscription.is_connected();
        // An update wakes this future too, so there must be none without a change.
        if !self.staging.has_whole_revision() && self.state.read(|state| state.is_connected) == is_connected {
            return Ok(());
        }
        Arc::clone(&self.state).update(|state| {
            state.is_connected = is_connected;
            if self.staging.has_whole_revision() {
                self.staging.apply(&mut state.contents);
                state.version += 1;
                state.error = self.check_size(state.contents.bytes).err();
            }
            state.error.clone().map_or(Ok(()), Err)
        })
    }

    fn check_size(&self, bytes: usize) -> Result<(), Error> {
        if bytes <= self.bytes_max {
            return Ok(());
        }
        let message = format!(
            "the keys under {} exceed the mirror's limit of {} bytes; use `mirror_with_limit` or a longer prefix",
            Text(&self.prefix),
            self.bytes_max
        );
        Err(Error::new(Status::TooLarge, Effect::None, Cause::Invalid, message))
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.state.update(|state| {
            state.error.get_or_insert_with(|| stopped(Effect::None));
            state.is_connected = false;
            state.contents = Contents::default();
        });
    }
}
