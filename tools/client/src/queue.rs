//! A job queue with at-least-once delivery.

use std::time::Duration;

use protocol::Index;

use crate::access::Access;
use crate::caller::run;
use crate::client::Client;
use crate::clock::uptime;
use crate::coordination::claims::{self, QueueName};
use crate::coordination::returned::Returned;
use crate::coordination::safe_time::lost;
use crate::coordination::POLL_INTERVAL;
use crate::error::Error;
use crate::lease::Lease;
use crate::pipeline::Settings;
use crate::watch::{Event, Watch};

/// A producer's or worker's handle to a job queue. Each job is delivered at least once.
#[derive(Debug)]
pub struct Queue {
    client: Client,
    name: QueueName,
    returned: Returned,
}

/// A claimed job. [`Job::finish`] removes the job, and dropping it returns it to the queue.
#[derive(Debug)]
pub struct Job<'a> {
    queue: &'a mut Queue,
    lease: &'a Lease,
    id: Vec<u8>,
    key: Vec<u8>,
    /// The key of the claim, or empty once the claim is gone.
    claim: Vec<u8>,
    token: Index,
    value: Vec<u8>,
}

impl Queue {
    /// Creates a handle for the queue `name`, without contacting the cluster.
    pub fn new(settings: Settings, name: &[u8]) -> std::io::Result<Self> {
        Self::with_access(settings, Access::default(), name)
    }

    /// Like [`Queue::new`], but with TLS or a login. Leases used with this queue must belong to the same user.
    pub fn with_access(settings: Settings, access: Access, name: &[u8]) -> std::io::Result<Self> {
        Ok(Self {
            client: Client::with_access(settings, access)?,
            name: QueueName(name.to_vec()),
            returned: Returned::default(),
        })
    }

    /// Adds a job after all jobs that were pushed before this call, and returns the job's key.
    pub fn push(&mut self, value: &[u8]) -> Result<Vec<u8>, Error> {
        run(self.name.push(&mut self.client, value))
    }

    /// Claims the oldest free job, waiting at most `timeout` for one. Returns `None` if there was no job or other workers claimed them first.
    ///
    /// Other free jobs go before one that this handle has returned. From its second return on, that job is also passed
    /// over for a delay, which doubles from 0.1 s to 5 s.
    pub fn claim<'a>(&'a mut self, lease: &'a Lease, timeout: Duration) -> Result<Option<Job<'a>>, Error> {
        let end = uptime().saturating_add(timeout);
        loop {
            let front = run(self.name.front(&mut self.client, self.returned.len()))?;
            let candidates = self.returned.candidates(&front, uptime());
            let is_idle = candidates.ids.is_empty();
            for id in candidates.ids {
                let claim = self.name.claim_key(&id);
                if let Some((token, value)) = self.try_claim(lease, &id, &claim)? {
                    self.returned.claimed(&id);
                    return Ok(Some(Job { key: self.name.job_key(&id), queue: self, lease, id, claim, token, value }));
                }
            }
            if !lease.is_alive() {
                return Err(lost());
            }
            if uptime() >= end {
                return Ok(None);
            }
            let until = candidates.next_due.map_or(end, |due| due.min(end));
            if is_idle && !self.wait_for_change(lease, front.revision, until)? && until == end {
                return Ok(None);
            }
        }
    }

    /// Tries to claim one job. Returns the claim's token and the job's value, or `None` if another worker was faster.
    fn try_claim(&mut self, lease: &Lease, id: &[u8], claim: &[u8]) -> Result<Option<(Index, Vec<u8>)>, Error> {
        if lease.is_being_removed(claim) {
            lease.wait_lost(POLL_INTERVAL);
            return Ok(None);
        }
        let Some(mut offer) = run(self.name.offer(&mut self.client, id, lease.id()))? else { return Ok(None) };
        let decision =
            self.client.transaction(offer.claim.transaction()).inspect_err(|error| lease.undo(claim, error))?;
        Ok(decision.held.then_some((decision.revision, offer.value)))
    }

    /// Waits until the queue may have changed since `revision`, or the lease is lost. Returns `false` if the [`uptime`]
    /// `until` came first.
    fn wait_for_change(&mut self, lease: &Lease, revision: Index, until: Duration) -> Result<bool, Error> {
        let options = self.name.changes_after(revision);
        let pipeline = self.client.pipeline();
        let mut watch = Watch::with_access(pipeline.settings().endpoints.clone(), options, pipeline.access().clone());
        while uptime() < until {
            let pause = match watch.next(POLL_INTERVAL) {
                Ok(Some(Event::Written { .. } | Event::Removed { .. } | Event::Reset)) => return Ok(true),
                Ok(_) => Duration::ZERO,
                Err(error) if error.denial().is_some() => return Err(error),
                Err(_) => POLL_INTERVAL,
            };
            if lease.wait_lost(pause) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl Job<'_> {
    /// Returns the value that was pushed.
    pub fn value(&self) -> &[u8] {
        &self.value
    }

    /// Returns the job's key, which is the same for every worker that claims the job.
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Returns the fencing token, which increases with each claim, like [`Lock::token`](crate::Lock::token).
    pub fn token(&self) -> Index {
        self.token
    }

    /// Removes the job from the queue. Returns `false` if the worker's lease was lost, and its claim with it. Another worker then repeats the job.
    pub fn finish(mut self) -> Result<bool, Error> {
        let is_finished = run(claims::finish(&mut self.queue.client, &self.key, &self.claim, self.token))?;
        self.claim.clear();
        Ok(is_finished)
    }
}

impl Drop for Job<'_> {
    fn drop(&mut self) {
        if !self.claim.is_empty() {
            self.lease.give_up(&mut self.queue.client, std::mem::take(&mut self.claim), self.token);
            self.queue.returned.returned(std::mem::take(&mut self.id), uptime());
        }
    }
}
