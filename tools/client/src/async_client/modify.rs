//! Read, modify, write: a closure over some keys, whose writes are committed only if those keys are unchanged.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use protocol::command::Operation;
use protocol::transaction::{Action, Step, Ttl};
use protocol::{ClusterId, Index};

use super::entries::shared_keys;
use super::keys::after;
use super::{AsyncClient, AsyncJob, AsyncLease, AsyncLock, AsyncQueue, AsyncTransaction, Entries};
use crate::clock::uptime;
use crate::coordination::keys::is_held;
use crate::coordination::safe_time::lost;
use crate::driver::random;
use crate::error::Error;
use crate::text::Text;

/// The longest pause after a conflict. The bound on the pause begins at the duration of one round, and doubles up to this.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The keys that the closure of [`AsyncClient::modify`] reads and writes. Its reads see its own writes. Several
/// writes of one key are committed as one, with the last value and the last expiry.
///
/// ```no_run
/// use raftkv_client::{AsyncClient, Error};
///
/// /// Renames a key. Returns `false` if it is missing, or if the new name is taken.
/// async fn rename(kv: &AsyncClient, old: &str, new: &str) -> Result<bool, Error> {
///     kv.modify([old, new], |keys| {
///         let (Some(value), None) = (keys.get(old)?, keys.get(new)?) else { return Ok(false) };
///         keys.update(new, value.to_vec());
///         keys.remove(old);
///         Ok(true)
///     })
///     .await
/// }
/// ```
pub struct Draft {
    /// The keys that were read, in bytewise order. Those that exist are in `read`.
    named: Arc<[Arc<[u8]>]>,
    read: Entries,
    writes: BTreeMap<Vec<u8>, Write>,
    fences: Vec<Fence>,
    /// The clusters of the leases that the closure has given to keys.
    lease_clusters: BTreeSet<ClusterId>,
    /// The place of the next job that the closure pushes, among those with the same revision.
    next_job: u64,
}

/// A lock, or the claim of a job, that must be held at the commit.
struct Fence {
    key: Vec<u8>,
    token: Index,
    cluster: ClusterId,
    kind: FenceKind,
}

enum FenceKind {
    Lock,
    /// The flag tells the job's handle that the commit has finished the job.
    Job(Arc<AtomicBool>),
}

/// The sum of a closure's writes of one key.
#[derive(Default)]
struct Write {
    /// Whether the stored key is removed. The other fields then describe a new key, which exists if it has a value.
    removes: bool,
    value: Option<Vec<u8>>,
    ttl: Ttl,
}

impl AsyncClient {
    /// Reads `keys` at one revision, like [`Self::get_many`], and passes them to `change`. Commits its writes at one
    /// revision if none of the keys has been written, created or removed since, and returns its result. If `change` fails,
    /// nothing is written.
    ///
    /// After a conflict, the keys are read again and `change` runs again, after a random pause. Once the client's timeout
    /// has passed, the call fails instead. No other error runs `change` again, and one with an unknown outcome has the
    /// [number](crate::More::Number) of the commit, for [`Self::settle`].
    ///
    /// Calls of this client that conflict on a key take turns at it. The wait for a turn does not count towards the
    /// timeout.
    pub async fn modify<T, E: From<Error>>(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        mut change: impl FnMut(&mut Draft) -> Result<T, E>,
    ) -> Result<T, E> {
        let named: Arc<[Arc<[u8]>]> = shared_keys(keys).into();
        let mut left = if self.persists { Duration::MAX } else { self.shared.settings.timeout };
        let mut pause_max = Duration::ZERO;
        let mut contended = Vec::new();
        loop {
            let mut turn = self.shared.turns.join(&named, &contended);
            turn.wait(self.background()).await;
            let began = uptime();
            let (read, cluster) = self.read_keys(&named).await?;
            let mut draft = Draft::new(&named, read);
            let result = change(&mut draft)?;
            draft.check_cluster(cluster)?;
            // The revisions that were read mean nothing in another cluster.
            let client = self.bound_to(cluster);
            turn.record_writes(|key| draft.writes.contains_key(key));
            if draft.writes.is_empty() {
                // The closure has seen one revision, which needs no confirmation. A lock that is held now was held
                // then.
                drop(turn);
                draft.check_fences(&client).await?;
                return Ok(result);
            }
            if draft.commit(client.transaction()).await?.held {
                draft.mark_jobs_finished();
                return Ok(result);
            }
            drop(turn);
            // A lock or a claim never returns to its holder, so a later read shows whether another round is of any use.
            draft.check_fences(&client).await?;
            let round = uptime() - began;
            pause_max = (2 * pause_max).max(round).min(PAUSE_MAX);
            let pause = pause_max.mul_f64(f64::from(random() as u32) / f64::from(u32::MAX));
            left = left.saturating_sub(round + pause);
            if left.is_zero() {
                return Err(draft.outrun().into());
            }
            contended = named.iter().filter(|key| draft.writes.contains_key(&key[..])).cloned().collect();
            self.sleep(pause).await;
        }
    }
}

impl Draft {
    /// Returns the value of a key, or `None` if the key does not exist. Fails if the key was neither named in the call nor
    /// written by the closure.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<&[u8]>, Error> {
        let key = key.as_ref();
        match self.writes.get(key) {
            Some(Write { value: Some(value), .. }) => return Ok(Some(value)),
            Some(Write { removes: true, .. }) => return Ok(None),
            Some(_) | None => {}
        }
        if self.named.binary_search_by(|named| (**named).cmp(key)).is_err() {
            return Err(Error::invalid(format!("the key {} was not read; name it in the call of `modify`", Text(key))));
        }
        Ok(self.read.get(key).map(|entry| &entry.value[..]))
    }

    /// Creates or replaces any key. An existing key keeps its TTL or lease, unless the closure has removed it.
    pub fn update(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.write_of(key.as_ref()).value = Some(value.as_ref().to_vec());
    }

    /// Makes any key expire `ttl` after the commit, or never for `None`. A key that does not exist then stays missing.
    pub fn set_ttl(&mut self, key: impl AsRef<[u8]>, ttl: impl Into<Option<Duration>>) {
        self.write_of(key.as_ref()).ttl = ttl.into().map_or(Ttl::Forever, after);
    }

    /// Like [`Self::set_ttl`], but attaches the key to a lease. If the lease has ended, `modify` fails.
    pub fn set_lease(&mut self, key: impl AsRef<[u8]>, lease: &AsyncLease) {
        self.lease_clusters.insert(lease.client().cluster);
        self.write_of(key.as_ref()).ttl = Ttl::With(lease.id());
    }

    /// Removes any key, if it exists. A later [`Self::update`] creates a new key, without the old one's TTL or lease.
    pub fn remove(&mut self, key: impl AsRef<[u8]>) {
        *self.write_of(key.as_ref()) = Write { removes: true, ..Write::default() };
    }

    /// Requires that the lock or the leadership has not passed to another holder. Otherwise `modify` fails with
    /// [`Reason::SessionExpired`](crate::Reason::SessionExpired), even if the closure writes nothing.
    pub fn if_held(&mut self, lock: &AsyncLock) {
        let key = lock.key().to_vec();
        self.fences.push(Fence { key, token: lock.token(), cluster: lock.cluster(), kind: FenceKind::Lock });
    }

    /// Adds a job to a queue with the commit, and returns the job's key. The job comes after all that were pushed
    /// before the call of `modify`, and after the closure's earlier ones. Each run of the closure gives it another key.
    ///
    /// Only the name of `queue` counts. Like every write of the closure, the job goes to the cluster of `modify`.
    ///
    /// ```no_run
    /// # async fn example(kv: &raftkv_client::AsyncClient) -> Result<(), raftkv_client::Error> {
    /// let shipping = kv.queue("shipping");
    /// kv.modify(["orders/7"], |keys| {
    ///     if keys.get("orders/7")?.is_none() {
    ///         keys.update("orders/7", "paid");
    ///         keys.push(&shipping, "orders/7");
    ///     }
    ///     Ok(())
    /// })
    /// .await
    /// # }
    /// ```
    pub fn push(&mut self, queue: &AsyncQueue, value: impl AsRef<[u8]>) -> Vec<u8> {
        let key = queue.name().new_job_key(self.read.revision, self.next_job);
        self.next_job += 1;
        self.update(&key, value);
        key
    }

    /// Removes a job from its queue with the commit, so that the closure's writes happen once, however often the job
    /// runs. If the worker no longer holds the job, `modify` fails with
    /// [`Reason::SessionExpired`](crate::Reason::SessionExpired), and nothing is written.
    ///
    /// Drop the job after `modify`, whatever its result. That returns the job to the queue unless it was finished.
    /// After an unknown outcome or a dropped future, either the commit or that return takes effect, but never both.
    ///
    /// ```no_run
    /// # async fn example(kv: &raftkv_client::AsyncClient, job: raftkv_client::AsyncJob) -> Result<(), raftkv_client::Error> {
    /// kv.modify([job.value()], |keys| {
    ///     if keys.get(job.value())?.is_some() {
    ///         keys.update(job.value(), "shipped");
    ///     }
    ///     keys.finish(&job);
    ///     Ok(())
    /// })
    /// .await
    /// # }
    /// ```
    pub fn finish(&mut self, job: &AsyncJob) {
        self.remove(job.key());
        self.remove(job.claim_key());
        self.fences.push(Fence {
            key: job.claim_key().to_vec(),
            token: job.token(),
            cluster: job.lease().client().cluster,
            kind: FenceKind::Job(Arc::clone(&job.is_finished)),
        });
    }

    fn new(named: &Arc<[Arc<[u8]>]>, read: Entries) -> Self {
        // Other producers may read the same revision, so the places begin at random. Half the range is left for
        // counting.
        Self {
            named: Arc::clone(named),
            read,
            writes: BTreeMap::new(),
            fences: Vec::new(),
            lease_clusters: BTreeSet::new(),
            next_job: random() / 2,
        }
    }

    fn write_of(&mut self, key: &[u8]) -> &mut Write {
        self.writes.entry(key.to_vec()).or_default()
    }

    /// Fails if a lock, a job or a lease is of another cluster than the keys. Its id would mean something else there.
    fn check_cluster(&self, cluster: ClusterId) -> Result<(), Error> {
        let is_foreign = |own: &ClusterId| ![ClusterId(0), cluster].contains(own);
        if let Some(foreign) = self.fences.iter().find(|fence| is_foreign(&fence.cluster)) {
            return Err(foreign.lost());
        }
        if self.lease_clusters.iter().any(is_foreign) {
            let message = "the lease was lost with its cluster, so nothing was written; open a new one";
            return Err(Error { message: message.to_owned(), ..lost() });
        }
        Ok(())
    }

    /// Fails if a lock or a job is lost.
    async fn check_fences(&self, client: &AsyncClient) -> Result<(), Error> {
        if self.fences.is_empty() {
            return Ok(());
        }
        let held = client.get_many(self.fences.iter().map(|fence| &fence.key)).await?;
        for fence in &self.fences {
            let token = held.get(&fence.key).map(|entry| entry.create_revision);
            if token != Some(fence.token) {
                return Err(fence.lost());
            }
        }
        Ok(())
    }

    fn mark_jobs_finished(&self) {
        for fence in &self.fences {
            if let FenceKind::Job(is_finished) = &fence.kind {
                is_finished.store(true, Ordering::Relaxed);
            }
        }
    }

    fn commit(&self, transaction: AsyncTransaction) -> AsyncTransaction {
        let fenced = self
            .fences
            .iter()
            .fold(transaction, |transaction, fence| transaction.condition(is_held(&fence.key, fence.token)));
        let guarded = self.named.iter().fold(fenced, |transaction, key| match self.read.get(key) {
            Some(entry) => transaction.if_unchanged(key, entry.revision),
            None => transaction.if_missing(key),
        });
        self.writes.iter().fold(guarded, |transaction, (key, write)| write.add_steps(key, transaction))
    }

    /// Returns the error for conflicts that have lasted for the whole timeout.
    fn outrun(&self) -> Error {
        let first = Text(self.named.first().map_or(&[], |key| key));
        let others = if self.named.len() > 1 { " or another of the keys" } else { "" };
        Error::timed_out(format!(
            "other writes kept changing {first}{others} until the timeout; nothing was written, so try again"
        ))
    }
}

impl Write {
    fn add_steps(&self, key: &[u8], mut transaction: AsyncTransaction) -> AsyncTransaction {
        if self.removes {
            transaction = transaction.remove_if_exists(key);
        }
        let step = match &self.value {
            Some(value) => Step::change(Operation::Update { key, value }),
            None if self.removes => return transaction,
            None => Step::new(Action::Keep { key }).or_not(),
        };
        transaction.step(step.with_ttl(self.ttl))
    }
}

impl Fence {
    fn lost(&self) -> Error {
        let message = match self.kind {
            FenceKind::Lock => "the lock was lost, so nothing was written; acquire it again first",
            FenceKind::Job(_) => "the job is finished already, or was lost with its lease, so nothing was written",
        };
        Error { message: message.to_owned(), ..lost() }
    }
}

impl fmt::Debug for Draft {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let writes = Vec::from_iter(self.writes.iter().map(|(key, write)| (Text(key), write)));
        f.debug_struct("Draft").field("read", &self.read).field("writes", &writes).finish_non_exhaustive()
    }
}

impl fmt::Debug for Write {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.value.as_deref().map(Text);
        f.debug_struct("Write").field("removes", &self.removes).field("value", &value).field("ttl", &self.ttl).finish()
    }
}
