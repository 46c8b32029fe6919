//! A job queue with at-least-once delivery.

use std::marker::PhantomData;
use std::time::Duration;

use pollster::block_on;
use protocol::Index;
use protocol::transaction::{Transaction, TransactionBuilder};

use crate::access::Access;
use crate::async_client::{AsyncClient, AsyncJob, AsyncQueue};
use crate::caller::run;
use crate::client::Client;
use crate::clock::uptime;
use crate::coordination::claims::QueueName;
use crate::error::Error;
use crate::lease::Lease;
use crate::pipeline::Settings;

/// A producer's or worker's handle to a job queue. Each job is delivered at least once.
#[derive(Debug)]
pub struct Queue {
    client: Client,
    name: QueueName,
    /// The handle that claims jobs. The first claim creates it, so that a producer has no thread.
    worker: Option<AsyncQueue>,
}

/// A claimed job. [`Job::finish`] removes the job, and dropping it returns it to the queue.
#[derive(Debug)]
pub struct Job<'a> {
    job: AsyncJob,
    borrowed: PhantomData<(&'a mut Queue, &'a Lease)>,
}

impl Queue {
    /// Creates a handle for the queue `name`, without contacting the cluster.
    pub fn new(settings: Settings, name: &[u8]) -> std::io::Result<Self> {
        Self::with_access(settings, Access::default(), name)
    }

    /// Like [`Queue::new`], but with TLS or a login. Leases used with this queue must belong to the same user.
    pub fn with_access(settings: Settings, access: Access, name: &[u8]) -> std::io::Result<Self> {
        Ok(Self { client: Client::with_access(settings, access)?, name: QueueName(name.to_vec()), worker: None })
    }

    /// Adds a job after all jobs that were pushed before this call, and returns the job's key.
    pub fn push(&mut self, value: &[u8]) -> Result<Vec<u8>, Error> {
        run(self.name.push(&mut self.client, value))
    }

    /// Claims a free job, waiting at most `timeout` for one. Returns `None` if no job was free.
    ///
    /// A lone worker takes the oldest job at once. A worker that has lost jobs to others takes one of the oldest, and
    /// pauses for up to 0.25 s before an attempt if there are fewer jobs than workers. That pause may exceed `timeout`.
    ///
    /// Other free jobs go before one that this handle has returned. From its second return on, that job is also passed
    /// over for a delay, which doubles from 0.1 s to 5 s.
    pub fn claim<'a>(&'a mut self, lease: &'a Lease, timeout: Duration) -> Result<Option<Job<'a>>, Error> {
        let end = uptime().saturating_add(timeout);
        let worker = match &mut self.worker {
            Some(worker) => worker,
            none => {
                let pipeline = self.client.pipeline();
                none.insert(AsyncClient::start(pipeline.settings().clone(), pipeline.access())?.queue(&self.name.0))
            }
        };
        let job = block_on(worker.claim_until(&lease.as_async().through(worker.client()), end))?;
        Ok(job.map(|job| Job { job, borrowed: PhantomData }))
    }
}

impl Job<'_> {
    /// Returns the value that was pushed.
    pub fn value(&self) -> &[u8] {
        self.job.value()
    }

    /// Returns the job's key, which is the same for every worker that claims the job.
    pub fn key(&self) -> &[u8] {
        self.job.key()
    }

    /// Returns the fencing token, which increases with each claim, like [`Lock::token`](crate::Lock::token).
    pub fn token(&self) -> Index {
        self.job.token()
    }

    /// Removes the job from the queue. Returns `false` if the worker's lease was lost, and its claim with it. Another worker then repeats the job.
    pub fn finish(self) -> Result<bool, Error> {
        self.finish_with(TransactionBuilder::default().transaction())
    }

    /// Like [`Self::finish`], but executes `result` at the same revision: see [`AsyncJob::finish_with`].
    #[doc(hidden)]
    pub fn finish_with(mut self, result: Transaction<'_>) -> Result<bool, Error> {
        block_on(self.job.remove(result))
    }
}

impl Drop for Job<'_> {
    fn drop(&mut self) {
        // After a failure, or if the cluster has long been silent, the claim is removed in the background.
        if self.job.lease().is_alive() {
            let _ = block_on(self.job.give_back());
        }
    }
}
