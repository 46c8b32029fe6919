//! A job queue with at-least-once delivery.
//!
//! | key | contents |
//! |---|---|
//! | `NAME/jobs/ID` | a job. The id starts with the revision at which the job was pushed, so the oldest job sorts first |
//! | `NAME/claims/ID` | a claim: marks the job as taken. The worker's lease owns this key, so the job becomes free again if the worker dies |
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "waiting needs a clock")]

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use protocol::command::Operation;
use protocol::transaction::{CompareTarget, Comparison, Condition, Step, Ttl};
use protocol::watch::Start;
use protocol::Index;

use crate::access::Access;
use crate::client::{Client, ScanOptions};
use crate::driver::{random, Settings};
use crate::error::{Cause, Error};
use crate::lease::{lost, Lease, POLL_INTERVAL};
use crate::watch::{Event, Watch, WatchOptions};

const JOBS: &[u8] = b"/jobs";
const CLAIMS: &[u8] = b"/claims";
/// The number of free jobs that a worker tries to claim before it scans the queue again.
const CANDIDATES: u64 = 16;

/// A producer's or worker's handle to a job queue. Each job is delivered at least once.
#[derive(Debug)]
pub struct Queue {
    client: Client,
    name: Vec<u8>,
}

/// A claimed job. [`Job::finish`] removes the job, and dropping it returns it to the queue.
#[derive(Debug)]
pub struct Job<'a> {
    client: &'a mut Client,
    lease: &'a Lease,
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
        Ok(Self { client: Client::with_access(settings, access)?, name: name.to_vec() })
    }

    /// Adds a job after all jobs that were pushed before this call, and returns the job's key.
    pub fn push(&mut self, value: &[u8]) -> Result<Vec<u8>, Error> {
        // Count an empty range to get the current revision: this is a linearizable read that needs no view.
        let nothing = ScanOptions { from: self.key(JOBS, b""), to: self.key(JOBS, &[0]), ..ScanOptions::default() };
        let (_, revision) = self.client.count(&nothing)?;
        let key = self.key(JOBS, format!("{:020}-{:016x}", revision.0, random()).as_bytes());
        self.client.put(&key, value)?;
        Ok(key)
    }

    /// Claims the oldest free job, waiting at most `timeout` for one. Returns `None` if there was no job or other workers claimed them first.
    pub fn claim<'a>(&'a mut self, lease: &'a Lease, timeout: Duration) -> Result<Option<Job<'a>>, Error> {
        let began = Instant::now();
        loop {
            let (claimed, revision) = self.ids(CLAIMS, 0)?;
            let (jobs, _) = self.ids(JOBS, claimed.len() as u64 + CANDIDATES)?;
            let mut free = jobs.difference(&claimed).peekable();
            let is_idle = free.peek().is_none();
            for id in free {
                let (key, claim) = (self.key(JOBS, id), self.key(CLAIMS, id));
                if let Some((token, value)) = self.try_claim(lease, &key, &claim)? {
                    return Ok(Some(Job { client: &mut self.client, lease, key, claim, token, value }));
                }
            }
            if !lease.is_alive() {
                return Err(lost());
            }
            let keep_waiting = || began.elapsed() < timeout;
            if !keep_waiting() || is_idle && !self.wait_for_change(lease, revision, keep_waiting)? {
                return Ok(None);
            }
        }
    }

    /// Tries to claim one job. Returns the claim's token and the job's value, or `None` if another worker was faster.
    fn try_claim(&mut self, lease: &Lease, key: &[u8], claim: &[u8]) -> Result<Option<(Index, Vec<u8>)>, Error> {
        if lease.is_being_removed(claim) {
            lease.wait_lost(POLL_INTERVAL);
            return Ok(None);
        }
        let Some(job) = self.client.get(key)? else { return Ok(None) };
        let is_free = [Condition::unchanged(key, job.revision), Condition::missing(claim)];
        let own = Step::change(Operation::Put { key: claim, value: b"" }).with_ttl(Ttl::With(lease.id()));
        let decision = self.client.apply_if(&is_free, &[own]).inspect_err(|error| lease.undo(claim, error))?;
        Ok(decision.held.then_some((decision.revision, job.value)))
    }

    /// Waits until the queue may have changed since `revision`, or the lease is lost. Returns `false` if `keep_waiting` stopped the wait.
    fn wait_for_change(
        &mut self,
        lease: &Lease,
        revision: Index,
        keep_waiting: impl Fn() -> bool,
    ) -> Result<bool, Error> {
        let (from, to) = self.range(b"");
        let options = WatchOptions { from, to, start: Start::After(revision), keys_only: true, with_previous: false };
        let pipeline = self.client.pipeline();
        let mut watch = Watch::with_access(pipeline.settings().endpoints.clone(), options, pipeline.access().clone());
        while keep_waiting() {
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

    /// Returns the first `limit` ids of jobs or claims (0 for all), and the revision of the scan.
    fn ids(&mut self, part: &[u8], limit: u64) -> Result<(BTreeSet<Vec<u8>>, Index), Error> {
        match self.scan(part, limit) {
            Err(error) if error.cause == Cause::ViewLost => self.scan(part, limit), // retry on another node
            scanned => scanned,
        }
    }

    fn scan(&mut self, part: &[u8], limit: u64) -> Result<(BTreeSet<Vec<u8>>, Index), Error> {
        let (from, to) = self.range(part);
        let prefix = from.len();
        let mut scan = self.client.scan(ScanOptions { from, to, limit, keys_only: true, ..ScanOptions::default() })?;
        let ids =
            scan.by_ref().map(|item| Ok(item?.key.into_iter().skip(prefix).collect())).collect::<Result<_, Error>>()?;
        Ok((ids, scan.revision().unwrap_or_default()))
    }

    fn key(&self, part: &[u8], id: &[u8]) -> Vec<u8> {
        [&self.name, part, b"/", id].concat()
    }

    fn range(&self, part: &[u8]) -> (Vec<u8>, Vec<u8>) {
        (self.key(part, b""), [&self.name, part, b"0"].concat())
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
        let is_held =
            Condition { key: &self.claim, fact: CompareTarget::CreateRevision(self.token), is: Comparison::Equal };
        let remove = |key| Step::change(Operation::Remove { key });
        let decision = self.client.apply_if(&[is_held], &[remove(&self.key[..]).or_not(), remove(&self.claim[..])])?;
        self.claim.clear();
        Ok(decision.held)
    }
}

impl Drop for Job<'_> {
    fn drop(&mut self) {
        if !self.claim.is_empty() {
            self.lease.give_up(self.client, std::mem::take(&mut self.claim), self.token);
        }
    }
}
