//! Locks, granted to one holder at a time in order of arrival.

use std::fmt;
use std::future::{Future, pending, ready};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use protocol::{ClusterId, Index, locks};

use super::leased_key::LeasedKey;
use super::{AsyncClient, AsyncLease};
use crate::background::{Observed, race, unless};
use crate::coordination::POLL_INTERVAL;
use crate::coordination::contenders::{self, Guard, PlaceInLine, taken};
use crate::coordination::safe_time::lost;
use crate::error::Error;
use crate::text::Text;
use crate::watch::WatchOptions;

/// A held lock or a won election. It excludes the holders of the blocking [`Lock`](crate::Lock), of `raftkv lock` and of
/// etcd's clients too.
///
/// Dropping the value releases the lock in the background. A program that is about to exit should await
/// [`Self::release`], or the lock stays taken until its TTL has passed.
///
/// ```no_run
/// use raftkv_client::{AsyncClient, Error};
/// use std::time::Duration;
///
/// async fn example(kv: &AsyncClient) -> Result<(), Error> {
///     let lock = kv.lock("nightly", Duration::from_secs(10)).await?;
///     if !kv.transaction().if_held(&lock).update("report", "done").await?.held {
///         println!("the lock was lost, and nothing was written");
///     }
///     lock.release().await
/// }
/// ```
#[must_use = "the lock is released when this value is dropped"]
pub struct AsyncLock {
    key: LeasedKey,
    token: Index,
    /// Whether the key has been seen to be gone, or the holder has let go of it.
    is_over: Arc<Observed<bool>>,
    /// Whether the lease was opened only for this lock.
    owns_lease: bool,
}

impl AsyncClient {
    /// Waits for the lock `name`, with a lease of its own. If the process dies, the lock is released after `ttl`.
    ///
    /// Dropping the future gives up the place in the line, so your runtime's timeout can limit the wait. The call fails if
    /// the lease is lost meanwhile.
    pub async fn lock(&self, name: impl AsRef<[u8]>, ttl: Duration) -> Result<AsyncLock, Error> {
        self.lock_as(name.as_ref(), this_process().as_bytes(), ttl).await
    }

    /// Like [`Self::lock`], but returns `None` instead of waiting if the lock is taken.
    pub async fn try_lock(&self, name: impl AsRef<[u8]>, ttl: Duration) -> Result<Option<AsyncLock>, Error> {
        let lease = self.lease(ttl).await?;
        Ok(lease.try_lock(name, this_process()).await?.map(AsyncLock::owning_lease))
    }

    pub(super) async fn lock_as(&self, name: &[u8], value: &[u8], ttl: Duration) -> Result<AsyncLock, Error> {
        Ok(self.lease(ttl).await?.lock(name, value).await?.owning_lease())
    }
}

impl AsyncLease {
    /// Like [`AsyncClient::lock`], but with this lease, which may hold many locks. Other clients can read `value`. Fails
    /// with [`Status::Exists`](crate::Status::Exists) if the lease already holds the lock or is waiting for it.
    pub async fn lock(&self, name: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<AsyncLock, Error> {
        let lock = self.lock_unless(name.as_ref(), value.as_ref(), pending()).await?;
        Ok(lock.expect("the wait ends only with the lock"))
    }

    /// Like [`Self::lock`], but returns `None` instead of waiting if the lock is taken.
    pub async fn try_lock(&self, name: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Option<AsyncLock>, Error> {
        self.lock_unless(name.as_ref(), value.as_ref(), ready(())).await
    }

    /// Waits for the lock until `give_up` ends. That future is polled only while the lock cannot be had.
    pub(crate) async fn lock_unless(
        &self,
        name: &[u8],
        value: &[u8],
        give_up: impl Future<Output = ()>,
    ) -> Result<Option<AsyncLock>, Error> {
        self.while_alive(self.acquire(name, value, give_up)).await
    }

    async fn acquire(
        &self,
        name: &[u8],
        value: &[u8],
        give_up: impl Future<Output = ()>,
    ) -> Result<Option<AsyncLock>, Error> {
        let mut client = self.client().clone();
        let mut give_up = pin!(give_up);
        // The removal of the lease's former key for this lock gets the time of one call in any case.
        let too_late = async {
            client.sleep(client.shared.settings.timeout).await;
            give_up.as_mut().await;
        };
        // From here on, dropping `key` gives up the place in the line.
        let reserved = unless(too_late, LeasedKey::reserve(self, &locks::key(name, self.id()))).await;
        let mut key = reserved.flatten().ok_or_else(taken)?;
        let token = key.create(contenders::queue_up(key.key(), value, self.id())).await?.ok_or_else(taken)?;
        loop {
            let waited = match contenders::place(&mut client, name, self.id(), token).await {
                Ok(PlaceInLine::First(own_key)) => return Ok(Some(AsyncLock::new(key, token, own_key))),
                Ok(PlaceInLine::Behind(before)) => unless(give_up.as_mut(), client.wait_for_change(before)).await,
                Ok(PlaceInLine::Gone) => return Err(lost()),
                Err(error) => Some(Err(error)),
            };
            match waited {
                // The place in the line is kept as long as the lease is alive.
                Some(Err(error)) if error.is_transient() => {
                    unless(give_up.as_mut(), client.sleep(POLL_INTERVAL)).await.ok_or(error)?;
                }
                Some(waited) => waited?,
                None => {
                    // If this fails, the key is removed in the background.
                    let _ = key.remove().await;
                    return Ok(None);
                }
            }
        }
    }
}

impl AsyncLock {
    /// Returns the fencing token, which increases with each holder. A resource protected by the lock should reject tokens
    /// lower than the highest it has seen.
    pub fn token(&self) -> Index {
        self.token
    }

    /// The key that holds the lock.
    pub fn key(&self) -> &[u8] {
        self.key.key()
    }

    /// The lease that owns the lock's key. Keys that are attached to it go away with a dead holder too.
    pub fn lease(&self) -> &AsyncLease {
        self.key.lease()
    }

    /// The cluster in which the token has a meaning.
    pub(super) fn cluster(&self) -> ClusterId {
        self.lease().client().cluster
    }

    /// Returns whether the lock is still held: the lease is alive ([`AsyncLease::is_alive`]) and no removal of the key has
    /// been observed. A removal by another client is detected after a short delay, and only while a node is reachable.
    pub fn is_held(&self) -> bool {
        self.lease().is_alive() && !self.is_over.read(|is_over| *is_over)
    }

    /// Ends when [`Self::is_held`] turns false, or the lock is released. A failed node or connection alone is no loss.
    pub fn lost(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        let is_over = Arc::clone(&self.is_over);
        race(self.lease().lost(), async move { is_over.until(|is_over| *is_over).await })
    }

    /// Changes the value that other clients see, keeping the token. Returns `false` and writes nothing if the lock was lost.
    pub async fn proclaim(&self, value: impl AsRef<[u8]>) -> Result<bool, Error> {
        contenders::proclaim(&mut self.lease().client().clone(), self.key(), self.token, value.as_ref()).await
    }

    /// Releases the lock, and waits until the next contender can have it. After an error the lock is not held either, but
    /// may stay taken until its TTL has passed or the cluster can be reached again.
    pub async fn release(mut self) -> Result<(), Error> {
        if self.owns_lease {
            self.is_over.update(|is_over| *is_over = true);
            self.lease().clone().close().await
        } else {
            self.remove_key().await
        }
    }

    pub(crate) async fn remove_key(&mut self) -> Result<(), Error> {
        self.is_over.update(|is_over| *is_over = true);
        self.key.remove().await
    }

    fn new(key: LeasedKey, token: Index, own_key: WatchOptions) -> Self {
        let lock = Self { key, token, is_over: Arc::default(), owns_lease: false };
        let client = lock.lease().client();
        client.background().spawn(race(lock.lost(), guard(client.clone(), own_key, token, Arc::clone(&lock.is_over))));
        lock
    }

    fn owning_lease(mut self) -> Self {
        self.owns_lease = true;
        self
    }
}

impl Drop for AsyncLock {
    fn drop(&mut self) {
        self.is_over.update(|is_over| *is_over = true);
    }
}

impl fmt::Debug for AsyncLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AsyncLock")
            .field("key", &Text(self.key()))
            .field("token", &self.token)
            .field("is_held", &self.is_held())
            .finish()
    }
}

/// Watches the key of a held lock until it is removed or recreated.
async fn guard(client: AsyncClient, own_key: WatchOptions, token: Index, is_over: Arc<Observed<bool>>) {
    // Wait first, so that a briefly held lock needs no watch. The watch starts at its original revision and misses nothing.
    client.sleep(POLL_INTERVAL).await;
    loop {
        let mut watch = client.watch_with(own_key.clone());
        let mut guard = Guard::new(token);
        while let Some(Ok(event)) = watch.next().await {
            if guard.is_lost(&event) {
                log::warn!("the lock with the key {} is lost: the key was removed", Text(&own_key.from));
                return is_over.update(|is_over| *is_over = true);
            }
        }
        client.sleep(10 * POLL_INTERVAL).await;
    }
}

/// Returns the value by which `raftkv lock list` shows who holds a lock.
fn this_process() -> String {
    format!("process {} of {}", std::process::id(), rustix::system::uname().nodename().to_string_lossy())
}
