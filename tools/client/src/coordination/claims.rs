//! The keys of a job queue.
//!
//! | key | contents |
//! |---|---|
//! | `NAME/jobs/ID` | a job. The id starts with the revision at which the job was pushed, so the oldest job sorts first |
//! | `NAME/claims/ID` | a claim: marks the job as taken. The worker's lease owns this key, so the job becomes free again if the worker dies |

use std::collections::BTreeSet;
use std::fmt;

use protocol::command::{Command, Operation};
use protocol::request::Request;
use protocol::transaction::{Condition, Step, Transaction, TransactionBuilder};
use protocol::{Index, SessionId};

use super::keys;
use crate::caller::{Call, Caller, get};
use crate::driver::random;
use crate::error::Error;
use crate::scan::{Pager, ScanOptions, scan_all};
use crate::text::Text;
use crate::transaction::{apply, only_if};
use crate::watch::WatchOptions;

const JOBS: &[u8] = b"/jobs";
const CLAIMS: &[u8] = b"/claims";
/// The number of further jobs that a worker reads, because other tasks with its lease may be claiming some.
const SPARE_JOBS: u64 = 16;

/// The name of a queue, from which its keys are made.
#[derive(Clone)]
pub(crate) struct QueueName(pub(crate) Vec<u8>);

/// The ids at the front of a queue.
#[derive(Debug, Default)]
pub(crate) struct Front {
    pub(crate) jobs: BTreeSet<Vec<u8>>,
    pub(crate) claimed: BTreeSet<Vec<u8>>,
    /// Whether `jobs` has all jobs of the queue.
    pub(crate) is_whole: bool,
    /// A revision after which any change may have freed a job.
    pub(crate) revision: Index,
}

/// A job that seems to be free, with the transaction that claims it.
#[derive(Debug)]
pub(crate) struct Offer {
    pub(crate) value: Vec<u8>,
    pub(crate) claim: TransactionBuilder,
}

impl fmt::Debug for QueueName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&Text(&self.0), f)
    }
}

impl QueueName {
    pub(crate) fn job_key(&self, id: &[u8]) -> Vec<u8> {
        self.key(JOBS, id)
    }

    /// Returns the key of a job whose producer has read `revision`. It sorts after all jobs that existed then, and by
    /// `place` among those with the same revision.
    pub(crate) fn new_job_key(&self, revision: Index, place: u64) -> Vec<u8> {
        self.job_key(format!("{:020}-{place:016x}", revision.0).as_bytes())
    }

    pub(crate) fn claim_key(&self, id: &[u8]) -> Vec<u8> {
        self.key(CLAIMS, id)
    }

    /// Returns the watch of the queue's changes after `revision`.
    pub(crate) fn changes_after(&self, revision: Index) -> WatchOptions {
        let (from, to) = self.range(b"");
        WatchOptions::of_keys_after(from, to, revision)
    }

    /// Adds a job after all jobs that were pushed before this call, and returns the job's key.
    pub(crate) async fn push(&self, caller: &mut impl Caller, value: &[u8]) -> Result<Vec<u8>, Error> {
        // Count an empty range to get the current revision: this is a linearizable read that needs no view.
        let nothing = ScanOptions { from: self.job_key(b""), to: self.job_key(&[0]), ..ScanOptions::default() };
        let (_, revision) = Pager::new(&mut *caller, nothing, None).count().await?;
        let key = self.new_job_key(revision, random());
        caller.ask(Request::Write(Command::Put { key: &key, value }), Call::default(), |_| ()).await?;
        Ok(key)
    }

    /// Reads enough of the queue to find `free` jobs that are not claimed.
    pub(crate) async fn front(&self, caller: &mut impl Caller, free: usize) -> Result<Front, Error> {
        let (claimed, revision) = self.ids(caller, CLAIMS, 0).await?;
        let limit = (claimed.len() + free) as u64 + SPARE_JOBS;
        let (jobs, _) = self.ids(caller, JOBS, limit).await?;
        Ok(Front { is_whole: (jobs.len() as u64) < limit, jobs, claimed, revision })
    }

    /// Reads a job in order to claim it. Returns `None` if another worker has finished it.
    pub(crate) async fn offer(
        &self,
        caller: &mut impl Caller,
        id: &[u8],
        lease: SessionId,
    ) -> Result<Option<Offer>, Error> {
        let key = self.job_key(id);
        let claim = self.claim_key(id);
        let Some(job) = get(caller, &key).await? else { return Ok(None) };
        let is_free = [Condition::unchanged(&key, job.revision), Condition::missing(&claim)];
        Ok(Some(Offer { value: job.value, claim: only_if(&is_free, &[keys::create(&claim, b"", lease)]) }))
    }

    pub(crate) async fn is_claimed(&self, caller: &mut impl Caller, id: &[u8]) -> Result<bool, Error> {
        Ok(get(caller, &self.claim_key(id)).await?.is_some())
    }

    /// Returns the first `limit` ids of jobs or claims (0 for all), and the revision of the scan.
    async fn ids(
        &self,
        caller: &mut impl Caller,
        part: &[u8],
        limit: u64,
    ) -> Result<(BTreeSet<Vec<u8>>, Index), Error> {
        let (from, to) = self.range(part);
        let prefix = from.len();
        let options = ScanOptions { from, to, limit, keys_only: true, ..ScanOptions::default() };
        let (items, revision) = scan_all(caller, options, None).await?;
        Ok((items.into_iter().map(|item| item.key.into_iter().skip(prefix).collect()).collect(), revision))
    }

    fn key(&self, part: &[u8], id: &[u8]) -> Vec<u8> {
        [&self.0, part, b"/", id].concat()
    }

    fn range(&self, part: &[u8]) -> (Vec<u8>, Vec<u8>) {
        (self.key(part, b""), [&self.0, part, b"0"].concat())
    }
}

/// Removes a job and its claim, and executes the steps of `result`. Returns `false` and changes nothing if the claim with
/// this token is gone, or a condition of `result` does not hold.
pub(crate) async fn finish(
    caller: &mut impl Caller,
    job: &[u8],
    claim: &[u8],
    token: Index,
    result: Transaction<'_>,
) -> Result<bool, Error> {
    if result.otherwise().next().is_some() {
        return Err(Error::invalid(
            "a job's result cannot have steps for a failed condition, which would also run after the job was lost",
        ));
    }
    let remove = |key| Step::change(Operation::Remove { key });
    let mut all = TransactionBuilder::default();
    // The result's steps come first, so that an error has their positions.
    let fits = result.conditions().chain([keys::is_held(claim, token)]).all(|condition| all.condition(condition))
        && result.then().chain([remove(job).or_not(), remove(claim)]).all(|step| all.then(step));
    if !fits {
        return Err(Error::invalid("a job's result must leave space for one more condition and two more steps"));
    }
    Ok(apply(caller, all).await?.held)
}
