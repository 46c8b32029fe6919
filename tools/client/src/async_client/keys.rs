//! Reads and writes of keys.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use protocol::command::{Command, Operation};
use protocol::keys::prefix_end;
use protocol::reply::KeyExpiry;
use protocol::request::Request;
use protocol::transaction::{Action, Step, StepResult, Ttl};
use protocol::{ClusterId, Index};

use super::{AsyncClient, AsyncLease};
use crate::background::BoxFuture;
use crate::caller;
use crate::client::{Entry, Written, sum, written};
use crate::error::Error;
use crate::transaction::{self, millis};

/// The future of a write of one key. Give the key an expiry with [`Self::ttl`] or [`Self::lease`] before you await it.
/// Otherwise an existing key keeps its expiry, and a new key has none.
///
/// ```no_run
/// use raftkv_client::{AsyncClient, Error};
/// use std::time::Duration;
///
/// async fn example(kv: &AsyncClient) -> Result<(), Error> {
///     let written = kv.update("sessions/ann", "token").ttl(Duration::from_secs(900)).await?;
///     println!("written at the revision {}", written.revision);
///     Ok(())
/// }
/// ```
#[must_use = "a write is not sent until it is awaited"]
pub struct KeyWrite<'a, K, V> {
    client: &'a AsyncClient,
    kind: Kind,
    ttl: Ttl,
    /// The cluster of the key's lease, or 0. In another cluster, the same id means another lease.
    cluster: ClusterId,
    /// The key and the value, until the first poll moves them into `running`.
    operands: Option<(K, V)>,
    running: Option<BoxFuture<'a, Result<Written, Error>>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Put,
    Update,
    CompareAndSet(Index),
}

impl AsyncClient {
    /// Reads a key. Returns `None` if the key does not exist.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Entry>, Error> {
        caller::get(&mut self.clone(), key.as_ref()).await
    }

    /// Creates a key. Fails with [`Status::Exists`](crate::Status::Exists) if the key exists, unlike [`Self::update`].
    pub fn put<K: AsRef<[u8]>, V: AsRef<[u8]>>(&self, key: K, value: V) -> KeyWrite<'_, K, V> {
        KeyWrite::new(self, Kind::Put, key, value)
    }

    /// Creates or replaces a key.
    pub fn update<K: AsRef<[u8]>, V: AsRef<[u8]>>(&self, key: K, value: V) -> KeyWrite<'_, K, V> {
        KeyWrite::new(self, Kind::Update, key, value)
    }

    /// Creates or replaces a key if its revision is `expected`, where 0 means that the key must not exist. Otherwise fails
    /// with [`Status::ConditionFailed`](crate::Status::ConditionFailed).
    pub fn compare_and_set<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        key: K,
        expected: Index,
        value: V,
    ) -> KeyWrite<'_, K, V> {
        KeyWrite::new(self, Kind::CompareAndSet(expected), key, value)
    }

    /// Removes a key. Fails with [`Status::NotFound`](crate::Status::NotFound) if the key does not exist.
    pub async fn remove(&self, key: impl AsRef<[u8]>) -> Result<Written, Error> {
        caller::remove(&mut self.clone(), key.as_ref()).await
    }

    /// Removes a key if it exists, and returns whether it did.
    pub async fn remove_if_exists(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        caller::remove_if_exists(&mut self.clone(), key.as_ref()).await
    }

    /// Removes all keys that begin with `prefix`, like [`Self::remove_range`]. An empty prefix is refused, because
    /// it usually comes from a variable that was not set.
    pub async fn remove_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<(Option<u64>, Index), Error> {
        let prefix = prefix.as_ref();
        if prefix.is_empty() {
            return Err(Error::invalid(
                "the prefix is empty, which would remove all keys; nothing was removed, and \
                 `remove_range(\"\", \"\")` does that on purpose",
            ));
        }
        self.remove_range(prefix, prefix_end(prefix)).await
    }

    /// Removes all keys from `from` up to `to`, exclusive, at one revision. An empty `to` means unbounded. Returns the number
    /// of removed keys and the revision. The number is `None` in the rare case that the reply was lost, and the session
    /// no longer had it.
    pub async fn remove_range(
        &self,
        from: impl AsRef<[u8]>,
        to: impl AsRef<[u8]>,
    ) -> Result<(Option<u64>, Index), Error> {
        transaction::remove_range(&mut self.clone(), from.as_ref(), to.as_ref()).await
    }

    /// Adds `by` to a value that is stored as decimal text and returns the sum. A missing key counts as 0.
    pub async fn increment(&self, key: impl AsRef<[u8]>, by: i64) -> Result<(i64, Written), Error> {
        self.call(Request::Write(Command::Increment { key: key.as_ref(), by }), sum).await?
    }

    /// Makes an existing key expire after `ttl`, or never for `None`. Its value stays.
    pub async fn set_ttl(&self, key: impl AsRef<[u8]>, ttl: impl Into<Option<Duration>>) -> Result<Written, Error> {
        Ok(Written { created: false, revision: self.transaction().set_ttl(key, ttl).await?.revision })
    }

    /// Returns the expiry of a key, or `None` if the key does not exist.
    pub async fn expiry_of(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyExpiry>, Error> {
        transaction::expiry_of(&mut self.clone(), key.as_ref()).await
    }

    async fn write(
        &self,
        kind: Kind,
        key: &[u8],
        value: &[u8],
        ttl: Ttl,
        cluster: ClusterId,
    ) -> Result<Written, Error> {
        let (command, operation) = match kind {
            Kind::Put => (Command::Put { key, value }, Operation::Put { key, value }),
            Kind::Update => (Command::Update { key, value }, Operation::Update { key, value }),
            Kind::CompareAndSet(expected) => {
                (Command::CompareAndSet { key, expected, value }, Operation::CompareAndSet { key, expected, value })
            }
        };
        if ttl == Ttl::AsBefore {
            return self
                .call(Request::Write(command), written)
                .await
                .map_err(|error| error.about(Action::Change(operation)));
        }
        // Only a transaction can give a key an expiry.
        let decision = self.bound_to(cluster).transaction().step(Step::change(operation).with_ttl(ttl)).await?;
        let created = match decision.results().and_then(|mut results| results.next()) {
            Some(result) => result == StepResult::Created,
            None => matches!(kind, Kind::Put | Kind::CompareAndSet(Index(0))),
        };
        Ok(Written { created, revision: decision.revision })
    }
}

impl<'a, K, V> KeyWrite<'a, K, V> {
    fn new(client: &'a AsyncClient, kind: Kind, key: K, value: V) -> Self {
        Self { client, kind, ttl: Ttl::AsBefore, cluster: client.cluster, operands: Some((key, value)), running: None }
    }

    /// Makes the key expire this long after the write.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl: after(ttl), ..self }
    }

    /// Attaches the key to a lease, so that it is removed when the lease is dropped or expires.
    pub fn lease(self, lease: &AsyncLease) -> Self {
        Self { ttl: Ttl::With(lease.id()), cluster: lease.client().cluster, ..self }
    }
}

// The key and the value are moved before they are used, so they are never pinned here.
impl<K, V> Unpin for KeyWrite<'_, K, V> {}

impl<'a, K, V> Future for KeyWrite<'a, K, V>
where
    K: AsRef<[u8]> + Send + 'a,
    V: AsRef<[u8]> + Send + 'a,
{
    type Output = Result<Written, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Some((key, value)) = self.operands.take() {
            let Self { client, kind, ttl, cluster, .. } = *self;
            self.running = Some(Box::pin(async move {
                let write = client.write(kind, key.as_ref(), value.as_ref(), ttl, cluster);
                write.await
            }));
        }
        self.running.as_mut().expect("the first poll has started the write").as_mut().poll(context)
    }
}

impl<K, V> fmt::Debug for KeyWrite<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyWrite").field("kind", &self.kind).field("ttl", &self.ttl).finish_non_exhaustive()
    }
}

/// Returns the TTL of a key that expires after `ttl`. The cluster counts in milliseconds, and the shortest TTL is one.
pub(super) fn after(ttl: Duration) -> Ttl {
    Ttl::For(millis(ttl).max(1))
}
