//! A job queue with at-least-once delivery.

use std::fmt;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use protocol::Index;
use protocol::transaction::{Transaction, TransactionBuilder};

use super::leased_key::LeasedKey;
use super::{AsyncClient, AsyncLease, AsyncTransaction};
use crate::background::{lock, unless};
use crate::clock::uptime;
use crate::coordination::POLL_INTERVAL;
use crate::coordination::claims::{self, QueueName};
use crate::coordination::returned::Returned;
use crate::coordination::safe_time::lost;
use crate::coordination::spread::Spread;
use crate::driver::random;
use crate::error::Error;
use crate::text::Text;

/// The pause before a worker looks again at jobs that other tasks with its lease were claiming or returning.
const CONTENDED_PAUSE: Duration = Duration::from_millis(10);

/// A producer's or worker's handle to a job queue, which it shares with the blocking [`Queue`](crate::Queue). Each job is
/// delivered at least once. Keep the handle, because it remembers which jobs it has returned, and how many workers
/// compete with it. Clones remember that together.
///
/// ```no_run
/// use raftkv_client::{AsyncClient, Error};
/// use std::time::Duration;
///
/// async fn example(kv: &AsyncClient) -> Result<(), Error> {
///     let queue = kv.queue("images");
///     queue.push("resize cat.png").await?;
///     let lease = kv.lease(Duration::from_secs(10)).await?;
///     while let Some(job) = queue.try_claim(&lease).await? {
///         println!("{}", String::from_utf8_lossy(job.value()));
///         job.finish().await?;
///     }
///     lease.close().await
/// }
/// ```
#[derive(Clone, Debug)]
pub struct AsyncQueue {
    client: AsyncClient,
    name: QueueName,
    returned: Arc<Mutex<Returned>>,
    spread: Arc<Mutex<Spread>>,
}

/// A claimed job. [`Self::finish`] removes the job, and dropping it returns it to the queue in the background.
///
/// ```no_run
/// use raftkv_client::{AsyncClient, AsyncJob, Error};
///
/// async fn count_bytes(kv: &AsyncClient, job: AsyncJob) -> Result<(), Error> {
///     let result = kv.transaction().increment("bytes", job.value().len() as i64);
///     if !job.finish_with(result).await? {
///         println!("another worker repeats the job");
///     }
///     Ok(())
/// }
/// ```
#[must_use = "the job returns to the queue when this value is dropped"]
pub struct AsyncJob {
    queue: AsyncQueue,
    /// The job's id, or `None` once the job is finished or counted as returned.
    id: Option<Vec<u8>>,
    key: Vec<u8>,
    claim: LeasedKey,
    token: Index,
    value: Vec<u8>,
    /// Whether a commit of `modify`, which only borrows the job, has finished it.
    pub(super) is_finished: Arc<AtomicBool>,
}

/// The result of one look at the queue.
enum Round {
    Claimed(AsyncJob),
    /// Another worker was faster, and further jobs may be free.
    Outrun,
    /// No job can be claimed until the queue changes after this revision, or until this time.
    Idle(Index, Option<Duration>),
}

impl AsyncClient {
    /// Creates a handle for the queue `name`, without contacting the cluster.
    pub fn queue(&self, name: impl AsRef<[u8]>) -> AsyncQueue {
        AsyncQueue {
            client: self.clone(),
            name: QueueName(name.as_ref().to_vec()),
            returned: Arc::default(),
            spread: Arc::default(),
        }
    }
}

impl AsyncQueue {
    /// Adds a job after all jobs that were pushed before this call, and returns the job's key.
    /// [`Draft::push`](crate::Draft::push) adds one together with other writes.
    pub async fn push(&self, value: impl AsRef<[u8]>) -> Result<Vec<u8>, Error> {
        self.name.push(&mut self.client.clone(), value.as_ref()).await
    }

    /// Waits for a free job, and claims it until the lease ends. The wait outlasts faults as long as the lease does.
    /// Dropping the future leaves no claim behind.
    ///
    /// A lone worker takes the oldest job at once. A worker that has lost jobs to others takes one of the oldest, and
    /// pauses for up to 0.25 s before an attempt if there are fewer jobs than workers.
    ///
    /// Other free jobs go before one that this handle has returned. From its second return on, that job is also passed
    /// over for a delay, which doubles from 0.1 s to 5 s.
    pub async fn claim(&self, lease: &AsyncLease) -> Result<AsyncJob, Error> {
        loop {
            match self.claim_until(lease, Duration::MAX).await {
                Ok(job) => return Ok(job.expect("the wait ends only with a job")),
                Err(error) if !error.is_transient() => return Err(error),
                Err(_) if !lease.is_alive() => return Err(lost()),
                Err(_) => self.client.sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Like [`Self::claim`], but returns `None` instead of waiting if no job is free.
    pub async fn try_claim(&self, lease: &AsyncLease) -> Result<Option<AsyncJob>, Error> {
        self.claim_until(lease, Duration::ZERO).await
    }

    pub(super) fn name(&self) -> &QueueName {
        &self.name
    }

    pub(crate) fn client(&self) -> &AsyncClient {
        &self.client
    }

    /// Claims a job. Returns `None` if none is free when [`uptime`] has reached `end`, and fails with the first fault.
    pub(crate) async fn claim_until(&self, lease: &AsyncLease, end: Duration) -> Result<Option<AsyncJob>, Error> {
        let claiming = async {
            loop {
                match self.round(lease).await? {
                    Round::Claimed(job) => return Ok(Some(job)),
                    Round::Outrun => {}
                    Round::Idle(revision, next_due) => {
                        let until = next_due.map_or(end, |due| due.min(end));
                        let client = self.client.bound_to(lease.client().cluster);
                        let change = client.wait_for_change(self.name.changes_after(revision));
                        let changed = unless(self.client.background().sleep_until(until), change).await.transpose()?;
                        if changed.is_none() && uptime() >= end {
                            return Ok(None);
                        }
                    }
                }
            }
        };
        lease.while_alive(claiming).await
    }

    /// Looks at the queue, and tries to claim one job.
    async fn round(&self, lease: &AsyncLease) -> Result<Round, Error> {
        let mut client = self.client.clone();
        let spread = *lock(&self.spread);
        let returned = lock(&self.returned).len();
        let front = self.name.front(&mut client, spread.width() + returned).await?;
        let mut candidates = lock(&self.returned).candidates(&front, uptime());
        if candidates.ids.is_empty() {
            return Ok(Round::Idle(front.revision, candidates.next_due));
        }
        let pick = spread.pick(candidates.preferred, front.claimed.len(), random());
        client.sleep(pick.pause).await;
        candidates.ids[..candidates.preferred].rotate_left(pick.position);
        let reserve = |id: Vec<u8>| LeasedKey::try_reserve(lease, &self.name.claim_key(&id)).map(|claim| (id, claim));
        let Some((id, mut claim)) = candidates.ids.into_iter().find_map(reserve) else {
            // Other tasks with this lease are claiming or returning all these jobs.
            return Ok(Round::Idle(front.revision, Some(uptime() + CONTENDED_PAUSE)));
        };
        let Some(offer) = self.name.offer(&mut client, &id, lease.id()).await? else { return Ok(Round::Outrun) };
        let began = uptime();
        // A read costs less than the log entry of a failed claim.
        if spread.has_rivals() && self.name.is_claimed(&mut client, &id).await? {
            return Ok(Round::Outrun);
        }
        let Some(token) = claim.create(offer.claim).await? else {
            lock(&self.spread).lost(spread, front.claimed.len(), uptime() - began);
            return Ok(Round::Outrun);
        };
        lock(&self.spread).won(uptime() - began);
        lock(&self.returned).claimed(&id);
        let key = self.name.job_key(&id);
        Ok(Round::Claimed(AsyncJob {
            queue: self.clone(),
            id: Some(id),
            key,
            claim,
            token,
            value: offer.value,
            is_finished: Arc::default(),
        }))
    }
}

impl AsyncJob {
    /// Returns the value that was pushed.
    pub fn value(&self) -> &[u8] {
        &self.value
    }

    /// Returns the job's key, which is the same for every worker that claims the job.
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Returns the fencing token, which increases with each claim, like [`AsyncLock::token`](crate::AsyncLock::token).
    pub fn token(&self) -> Index {
        self.token
    }

    /// Ends when the worker's lease is lost. Another worker may then get the job.
    pub fn lost(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.lease().lost()
    }

    /// Removes the job from the queue. Returns `false` if the worker's lease was lost, and its claim with it. Another
    /// worker then repeats the job.
    pub async fn finish(mut self) -> Result<bool, Error> {
        self.remove(TransactionBuilder::default().transaction()).await
    }

    /// Like [`Self::finish`], but executes `result` at the same revision, and only while this worker holds the job. The
    /// result of a job is therefore written once, however often the job runs. It must have no `otherwise` steps.
    ///
    /// Also returns `false` if a condition of `result` does not hold. Nothing is written then, and the job returns to the
    /// queue. For a result that depends on other keys, use [`Draft::finish`](crate::Draft::finish).
    pub async fn finish_with(mut self, result: AsyncTransaction) -> Result<bool, Error> {
        let mut result = result.within(self.lease().client().cluster);
        self.remove(result.built()?).await
    }

    /// Returns the job to the queue, and waits until other workers can claim it.
    pub async fn release(mut self) -> Result<(), Error> {
        self.give_back().await
    }

    pub(super) fn claim_key(&self) -> &[u8] {
        self.claim.key()
    }

    pub(crate) fn lease(&self) -> &AsyncLease {
        self.claim.lease()
    }

    pub(crate) async fn remove(&mut self, result: Transaction<'_>) -> Result<bool, Error> {
        let mut client = self.queue.client.bound_to(self.lease().client().cluster);
        let is_finished = claims::finish(&mut client, &self.key, self.claim.key(), self.token, result).await?;
        // If one of the result's own conditions may have failed, the claim may still exist.
        if is_finished || result.conditions().next().is_none() {
            self.forget();
        }
        Ok(is_finished)
    }

    pub(crate) async fn give_back(&mut self) -> Result<(), Error> {
        self.count_return();
        self.claim.remove().await
    }

    /// Records that the claim is gone, so that there is nothing to return.
    fn forget(&mut self) {
        self.id = None;
        self.claim.forget();
    }

    /// Counts the job as returned, unless it was finished.
    fn count_return(&mut self) {
        if self.is_finished.load(Ordering::Relaxed) {
            self.forget();
        }
        if let Some(id) = self.id.take() {
            lock(&self.queue.returned).returned(id, uptime());
        }
    }
}

impl Drop for AsyncJob {
    fn drop(&mut self) {
        self.count_return();
    }
}

impl fmt::Debug for AsyncJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AsyncJob")
            .field("key", &Text(&self.key))
            .field("value", &Text(&self.value))
            .field("token", &self.token)
            .finish_non_exhaustive()
    }
}
