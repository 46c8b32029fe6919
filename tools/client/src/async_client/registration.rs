//! A key that exists for as long as its process runs, however often its lease is lost.

use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use log::Level;
use protocol::Index;
use protocol::reply::Reason;
use protocol::transaction::{Expiry, StepResult};

use super::settling::Backoff;
use super::{AsyncClient, AsyncLease};
use crate::background::{Observed, race};
use crate::coordination::OUTAGE_PAUSE_MAX;
use crate::coordination::keys::create;
use crate::error::{Cause, Error};
use crate::scan::key_after;
use crate::text::Text;
use crate::watch::WatchOptions;

/// A key that the client's thread keeps under a lease, and puts back whenever it is gone.
///
/// Dropping the value removes the key in the background. A program that is about to exit should await
/// [`AsyncClient::close`], or the key stays until its TTL has passed.
///
/// ```no_run
/// use raftkv_client::{AsyncClient, Error};
/// use std::time::Duration;
///
/// async fn example(kv: &AsyncClient) -> Result<(), Error> {
///     let _registration = kv.register("web/10.0.0.7", "up", Duration::from_secs(15)).await?;
///     std::future::pending().await
/// }
/// ```
#[must_use = "the key is removed when this value is dropped"]
pub struct Registration {
    key: Vec<u8>,
    is_dropped: Arc<Observed<bool>>,
}

/// What the thread needs to keep a key.
struct Registrar {
    client: AsyncClient,
    key: Vec<u8>,
    value: Vec<u8>,
    ttl: Duration,
}

impl AsyncClient {
    /// Creates a key that disappears `ttl` after its process has died, and keeps it until the result is dropped. The
    /// key is put back after its lease was lost, as in a long outage, and after another client has removed it.
    ///
    /// An existing key is never overwritten. This call waits until the key is free, also through an outage, and so does
    /// each later attempt to put it back. It fails only if waiting is of no use, as when a permission is missing.
    pub async fn register(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Registration, Error> {
        let key = key.as_ref().to_vec();
        let registrar = Registrar { client: self.clone(), key: key.clone(), value: value.as_ref().to_vec(), ttl };
        let lease = registrar.establish().await?;
        let is_dropped = Arc::new(Observed::new(false));
        let registration = Registration { key, is_dropped: Arc::clone(&is_dropped) };
        let dropped = async move { is_dropped.until(|is_dropped| *is_dropped).await };
        self.background().spawn(race(dropped, registrar.run(lease)));
        Ok(registration)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.is_dropped.update(|is_dropped| *is_dropped = true);
    }
}

impl fmt::Debug for Registration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registration").field("key", &Text(&self.key)).finish_non_exhaustive()
    }
}

impl Registrar {
    /// Keeps the key, which `lease` owns at first, until the client is closed.
    async fn run(self, mut lease: AsyncLease) {
        loop {
            let Err(error) = lease.while_alive(self.keep(&lease)).await;
            // Closing the lease frees the key, which it may still own after an outage.
            drop(lease);
            if self.client.background().is_closed() {
                return;
            }
            log::warn!("the key {} will be registered again: {error}", Text(&self.key));
            let Some(next) = self.establish_again().await else { return };
            lease = next;
        }
    }

    /// Like [`Self::establish`], but also outlasts refusals, because no caller is waiting. Gives up only with the
    /// client.
    async fn establish_again(&self) -> Option<AsyncLease> {
        let mut pause = Duration::ZERO;
        loop {
            match self.establish().await {
                Ok(lease) => return Some(lease),
                Err(error) if error.cause == Cause::Local => return None,
                Err(error) => log::warn!("cannot register the key {}: {error}", Text(&self.key)),
            }
            pause = (2 * pause).clamp(OUTAGE_PAUSE_MAX, self.ttl.max(OUTAGE_PAUSE_MAX));
            self.client.sleep(pause).await;
        }
    }

    /// Returns a new lease once that owns the key.
    async fn establish(&self) -> Result<AsyncLease, Error> {
        let mut backoff = Backoff::new();
        loop {
            let attempt = async {
                let lease = self.client.lease(self.ttl).await?;
                lease.while_alive(self.acquire(&lease)).await?;
                Ok::<_, Error>(lease)
            };
            match attempt.await {
                // Whatever the attempt has written belongs to its lease, and goes away with that.
                Err(error) if error.is_transient() || error.reason == Reason::OwnerEnded => {
                    backoff.pause(&self.client).await
                }
                result => return result,
            }
        }
    }

    /// Puts the key back each time that it is gone, until that fails.
    async fn keep(&self, lease: &AsyncLease) -> Result<Infallible, Error> {
        let mut backoff = Backoff::new();
        let mut is_reported = false;
        loop {
            let revision = self.acquire(lease).await?;
            // A refused watch is no reason to give up the key. The rounds then look at it themselves.
            if let Err(error) = self.changed_after(lease, revision).await {
                let level = if is_reported { Level::Debug } else { Level::Warn };
                log::log!(level, "cannot watch the registered key {}: {error}", Text(&self.key));
                is_reported = true;
            }
            // Another program may remove the key each time that it appears.
            backoff.pause(&self.client).await;
        }
    }

    /// Waits until the key is free, and creates it. Returns a revision at which the lease owns it.
    async fn acquire(&self, lease: &AsyncLease) -> Result<Index, Error> {
        let client = lease.client().until_settled();
        let mut is_reported = false;
        loop {
            let read = client.transaction().get(&self.key).await?;
            match read.results().and_then(|mut results| results.next()) {
                Some(StepResult::Found { ends, .. }) if ends == Expiry::With(lease.id()) => return Ok(read.revision),
                Some(StepResult::Found { .. }) => {
                    if !std::mem::replace(&mut is_reported, true) {
                        log::warn!("the key {} exists, so its registration waits until it is gone", Text(&self.key));
                    }
                    self.changed_after(lease, read.revision).await?;
                }
                _ => {
                    let creation = client.transaction().if_missing(&self.key);
                    let decision = creation.step(create(&self.key, &self.value, lease.id())).await?;
                    if decision.held {
                        return Ok(decision.revision);
                    }
                }
            }
        }
    }

    async fn changed_after(&self, lease: &AsyncLease, revision: Index) -> Result<(), Error> {
        let options = WatchOptions::of_keys_after(self.key.clone(), key_after(&self.key), revision);
        lease.client().wait_for_change(options).await
    }
}
