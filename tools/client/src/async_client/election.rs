//! Elections: locks whose value identifies the leader.

use std::time::Duration;

use protocol::{Index, locks};

use super::{AsyncClient, AsyncLock, Items};
use crate::caller::{Caller, InOneCluster};
use crate::coordination::{POLL_INTERVAL, contenders};
use crate::error::Error;
use crate::text::debug_with_text;
use crate::watch::WatchOptions;

/// A leader election. It has the same candidates as the blocking [`Election`](crate::Election) and `raftkv elect`.
///
/// ```no_run
/// use raftkv_client::{AsyncClient, Error};
/// use std::time::Duration;
///
/// async fn example(kv: &AsyncClient) -> Result<(), Error> {
///     let leadership = kv.election("scheduler").campaign("10.0.0.7:8080", Duration::from_secs(10)).await?;
///     println!("leading with the token {}", leadership.token());
///     leadership.lost().await;
///     Ok(())
/// }
/// ```
#[derive(Clone)]
pub struct AsyncElection {
    client: AsyncClient,
    name: Vec<u8>,
}

debug_with_text!(AsyncElection { client, name as Text });

/// The leader of an election, or the holder of a lock.
///
/// ```no_run
/// use raftkv_client::{AsyncClient, Error};
///
/// async fn example(kv: &AsyncClient) -> Result<(), Error> {
///     if let Some(leader) = kv.election("scheduler").leader().await? {
///         println!("{} leads with the token {}", String::from_utf8_lossy(&leader.value), leader.token);
///     }
///     Ok(())
/// }
/// ```
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// The value that the leader has campaigned with or proclaimed.
    pub value: Vec<u8>,
    /// The fencing token, which increases with each leader.
    pub token: Index,
}

debug_with_text!(Leader { value as Text, token });

/// The state of the stream of [`AsyncElection::leaders`].
struct Observer {
    election: AsyncElection,
    /// The last item, or `None` before the first.
    known: Option<Option<Leader>>,
    has_reported_outage: bool,
}

impl AsyncClient {
    /// Creates a handle for the election `name`, without contacting the cluster.
    pub fn election(&self, name: impl AsRef<[u8]>) -> AsyncElection {
        AsyncElection { client: self.clone(), name: name.as_ref().to_vec() }
    }
}

impl AsyncElection {
    /// Waits until this candidate leads, like [`AsyncClient::lock`]. It must stop its work when [`AsyncLock::lost`] ends,
    /// and resigns by releasing the lock.
    pub async fn campaign(&self, value: impl AsRef<[u8]>, ttl: Duration) -> Result<AsyncLock, Error> {
        self.client.lock_as(&self.name, value.as_ref(), ttl).await
    }

    /// Returns the leader, or `None` if there is no candidate.
    pub async fn leader(&self) -> Result<Option<Leader>, Error> {
        Ok(self.read(&mut self.client.clone()).await?.0)
    }

    /// Delivers the current leader, and then the new one after each change. `None` means that there is no candidate. Like
    /// a watch, the stream outlasts faults. It may skip a leader that has been replaced before it is read.
    ///
    /// If the client has never reached a node, its endpoints may be wrong. The stream then delivers one error after the
    /// client's timeout, and goes on waiting if it is read again.
    pub fn leaders(&self) -> Items<Option<Leader>> {
        // The observer has its own retries, and must see the errors.
        let election = Self { client: AsyncClient { persists: false, ..self.client.clone() }, name: self.name.clone() };
        let observer = Observer { election, known: None, has_reported_outage: false };
        Items::outlasting_errors(observer, |mut observer| async move {
            let leader = observer.next().await;
            let goes_on = leader.as_ref().err().is_none_or(Error::is_transient);
            (leader.map(|leader| vec![leader]), goes_on.then_some(observer))
        })
    }

    async fn other_than(&self, known: Option<&Option<Leader>>) -> Result<Option<Leader>, Error> {
        loop {
            let mut caller = InOneCluster::new(self.client.clone());
            let (leader, revision) = self.read(&mut caller).await?;
            if known != Some(&leader) {
                return Ok(leader);
            }
            let (from, to) = locks::range(&self.name);
            self.client
                .bound_to(caller.cluster)
                .wait_for_change(WatchOptions::of_keys_after(from, to, revision))
                .await?;
        }
    }

    async fn read(&self, caller: &mut impl Caller) -> Result<(Option<Leader>, Index), Error> {
        let (holder, revision) = contenders::holder(caller, &self.name).await?;
        Ok((holder.map(|item| Leader { value: item.entry.value, token: item.entry.create_revision }), revision))
    }
}

impl Observer {
    async fn next(&mut self) -> Result<Option<Leader>, Error> {
        loop {
            let error = match self.election.other_than(self.known.as_ref()).await {
                Ok(leader) => return Ok(self.known.insert(leader).clone()),
                Err(error) if error.is_transient() => error,
                Err(error) => return Err(error),
            };
            let client = &self.election.client;
            if !self.has_reported_outage && !client.background().has_reached() {
                self.has_reported_outage = true;
                return Err(error);
            }
            client.sleep(POLL_INTERVAL).await;
        }
    }
}
