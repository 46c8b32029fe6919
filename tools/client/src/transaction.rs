//! Transactions, key expiry and leases.

use std::fmt;
use std::num::NonZeroU64;
use std::time::Duration;

use protocol::command::{Command, Leases};
use protocol::reply::{Effect, KeyExpiry, OpenLease, Reason, Reply, ReplyBody, SessionTerms};
use protocol::request::Request;
use protocol::transaction::{Action, Condition, Results, Step, StepResult, Transaction, TransactionBuilder};
use protocol::{Index, SessionId};

use crate::caller::{Call, Caller, InOneCluster, Read, if_found, run};
use crate::client::{Client, owned};
use crate::error::Error;

/// The result of a transaction.
#[derive(Clone, PartialEq, Eq)]
#[must_use = "a transaction whose conditions have failed is no error; check `held`"]
#[non_exhaustive]
pub struct Decision {
    /// Whether all conditions were met. If so, the first list of steps was executed, otherwise the second.
    pub held: bool,
    /// The log index of the transaction, or the revision that it saw if it only reads.
    pub revision: Index,
    results: Option<Vec<u8>>,
}

impl Decision {
    /// Returns the result of each step, in order. Returns `None` if the original reply was lost and the session no longer stored the
    /// results when the retry arrived. A session stores 16 KiB of results.
    #[doc(hidden)]
    pub fn results(&self) -> Option<Results<'_>> {
        self.results.as_deref().map(|results| Results::decode(results).expect("they were read before"))
    }
}

impl fmt::Debug for Decision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let results = self.results().map(|results| Vec::from_iter(results.map(Shown)));
        f.debug_struct("Decision")
            .field("held", &self.held)
            .field("revision", &self.revision)
            .field("results", &results)
            .finish()
    }
}

/// A step's result, with the value of a key as text.
struct Shown<'a>(StepResult<'a>);

impl fmt::Debug for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            StepResult::Found { versioned, ends } => {
                f.debug_tuple("Found").field(&owned(versioned)).field(ends).finish()
            }
            other => other.fmt(f),
        }
    }
}

impl Client {
    /// Executes a transaction atomically at one revision. If a required step is refused, nothing is applied, and the error contains the
    /// step's position ([`More::Refused`](crate::More::Refused)). Positions count through the first list of steps and continue in the second.
    #[doc(hidden)]
    pub fn transaction(&mut self, transaction: Transaction<'_>) -> Result<Decision, Error> {
        run(execute(self, transaction))
    }

    /// Executes a transaction that does not [write](Transaction::writes) as a linearizable read, which any node serves without a log entry.
    #[doc(hidden)]
    pub fn read_transaction(&mut self, transaction: Transaction<'_>) -> Result<Decision, Error> {
        self.call(Request::ReadTransaction(transaction), Call::default(), decision)?
    }

    /// Removes all keys from `from` up to `to`, exclusive, atomically at one revision. An empty `to` means unbounded. Returns the number of removed
    /// keys and the revision. The number is `None` in the rare case that the reply was lost, and the session no longer
    /// had it.
    pub fn remove_range(&mut self, from: &[u8], to: &[u8]) -> Result<(Option<u64>, Index), Error> {
        run(remove_range(self, from, to))
    }

    /// Returns the expiry of a key, or `None` if the key does not exist.
    pub fn expiry_of(&mut self, key: &[u8]) -> Result<Option<KeyExpiry>, Error> {
        run(expiry_of(self, key))
    }

    /// Opens a lease that expires unless it is renewed within `ttl`. Use [`Lease`](crate::Lease) for a lease that is renewed automatically.
    pub fn open_lease(&mut self, ttl: Duration) -> Result<SessionTerms, Error> {
        self.open(Command::OpenLease { ttl_ms: millis(ttl) })
    }

    /// Opens a [named lease](Command::OpenNamedLease), to which writes attach keys with
    /// [`Ttl::Named`](protocol::transaction::Ttl::Named). It is renewed and closed by its id, like any lease. Fails
    /// with [`Status::Exists`](crate::Status::Exists) if an open lease has this name. The error's effect is unknown if
    /// an earlier attempt, whose reply was lost, may have opened that lease.
    #[doc(hidden)]
    pub fn open_named_lease(&mut self, name: NonZeroU64, ttl: Duration) -> Result<SessionTerms, Error> {
        self.open(Command::OpenNamedLease { name: name.get(), ttl_ms: millis(ttl) })
    }

    fn open(&mut self, command: Command<'_>) -> Result<SessionTerms, Error> {
        let (terms, origin) = run(self.ask(Request::Write(command), Call::repeatable(), terms))?;
        let terms = terms?;
        self.opened_leases.add(terms.id, origin.cluster);
        Ok(terms)
    }

    /// Returns all leases, sorted by id. Leases that open, close or expire during the call may or may not be included.
    #[doc(hidden)]
    pub fn leases(&mut self) -> Result<Vec<OpenLease>, Error> {
        let mut all: Vec<OpenLease> = Vec::new();
        let mut caller = InOneCluster::new(self);
        loop {
            let after = all.last().map_or(SessionId(0), |lease| lease.id);
            let read: Read<_> = |reply| match &reply.body {
                ReplyBody::Leases(page) => Some(page.clone()),
                _ => None,
            };
            let page = run(caller.call(Request::Leases { after }, read))?;
            let page = page.filter(|page| page.iter().all(|lease| lease.id > after));
            match page.ok_or_else(|| Error::unexpected("the reply is not a valid page of leases"))? {
                page if page.is_empty() => return Ok(all),
                page => all.extend(page),
            }
        }
    }

    /// Renews a lease. Fails with [`Reason::SessionExpired`] if the lease no longer exists.
    pub fn keep_lease(&mut self, lease: SessionId) -> Result<(), Error> {
        run(keep_lease(self, lease)).map_err(gone_with_its_cluster)
    }

    /// Closes a lease and removes its keys. Fails with [`Reason::SessionExpired`] if the lease no longer exists.
    pub fn close_lease(&mut self, lease: SessionId) -> Result<(), Error> {
        run(close_lease(self, lease)).map_err(gone_with_its_cluster)
    }
}

/// Reports a lease whose cluster was replaced like any other that no longer exists.
fn gone_with_its_cluster(error: Error) -> Error {
    if error.reason != Reason::WrongCluster {
        return error;
    }
    let message = "another cluster has taken the place of the one that has opened the lease".to_owned();
    Error { reason: Reason::SessionExpired, message, ..error }
}

/// Builds a transaction of a few `steps` that run if all `conditions` hold.
pub(crate) fn only_if(conditions: &[Condition<'_>], steps: &[Step<'_>]) -> TransactionBuilder {
    let mut builder = TransactionBuilder::default();
    let fits = conditions.iter().all(|condition| builder.condition(*condition))
        && steps.iter().all(|step| builder.then(*step));
    assert!(fits, "there are few conditions and steps");
    builder
}

/// Executes a transaction as a write.
pub(crate) async fn apply(caller: &mut impl Caller, mut builder: TransactionBuilder) -> Result<Decision, Error> {
    execute(caller, builder.transaction()).await
}

async fn execute(caller: &mut impl Caller, transaction: Transaction<'_>) -> Result<Decision, Error> {
    let answer = caller.ask(Request::Write(Command::Transaction(transaction)), Call::default(), decision).await;
    answer.map_err(|error| error.about_step_of(transaction))?.0
}

pub(crate) async fn remove_range(
    caller: &mut impl Caller,
    from: &[u8],
    to: &[u8],
) -> Result<(Option<u64>, Index), Error> {
    let decision = apply(caller, only_if(&[], &[Step::new(Action::RemoveRange { from, to })])).await?;
    let count = match decision.results().and_then(|mut results| results.next()) {
        Some(StepResult::RemovedRange(count)) => Some(count),
        _ => None,
    };
    Ok((count, decision.revision))
}

pub(crate) async fn expiry_of(caller: &mut impl Caller, key: &[u8]) -> Result<Option<KeyExpiry>, Error> {
    let read: Read<_> = |reply| match reply.body {
        ReplyBody::KeyEnd(expiry) => Some(expiry),
        _ => None,
    };
    if_found(caller.ask(Request::GetEnd { key }, Call::default(), read).await)
}

pub(crate) async fn keep_lease(caller: &mut impl Caller, lease: SessionId) -> Result<(), Error> {
    let id = lease.0.to_le_bytes();
    caller.ask(Request::Write(Command::KeepLeases(Leases::one(&id))), Call::repeatable(), |_| ()).await.map(drop)
}

pub(crate) async fn close_lease(caller: &mut impl Caller, lease: SessionId) -> Result<(), Error> {
    match caller.ask(Request::Write(Command::CloseLease { lease }), Call::repeatable(), |_| ()).await {
        // An earlier attempt, whose reply was lost, has closed the lease.
        Err(error) if error.reason == Reason::SessionExpired && error.effect == Effect::Unknown => Ok(()),
        closed => closed.map(drop),
    }
}

/// Reads the reply to a transaction.
pub(crate) fn decision(reply: &Reply<'_>) -> Result<Decision, Error> {
    let ReplyBody::Decided(decided) = &reply.body else {
        return Err(Error::unexpected("the transaction got an unexpected reply"));
    };
    let encoded = |results: Results<'_>| {
        let mut encoded = Vec::new();
        results.for_each(|result| result.encode(&mut encoded));
        encoded
    };
    Ok(Decision { held: decided.held, revision: reply.header.revision, results: decided.results.map(encoded) })
}

/// Reads the reply to the opening of a lease.
pub(crate) fn terms(reply: &Reply<'_>) -> Result<SessionTerms, Error> {
    match reply.body {
        ReplyBody::Session(terms) => Ok(terms),
        _ => Err(Error::unexpected("the reply does not contain the new lease")),
    }
}

pub(crate) fn millis(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)
}
