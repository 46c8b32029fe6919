//! Transactions, built in one expression.

use std::collections::BTreeMap;
use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::time::Duration;

use protocol::command::{Command, Operation};
use protocol::request::Request;
use protocol::transaction::{
    Action, CompareTarget, Comparison, Condition, STEPS_MAX, Step, Transaction, TransactionBuilder, Ttl,
};
use protocol::{ClusterId, Index};

use super::keys::after;
use super::{AsyncClient, AsyncLease, AsyncLock};
use crate::caller::Call;
use crate::coordination::keys::is_held;
use crate::coordination::safe_time::lost;
use crate::error::Error;
use crate::transaction::{Decision, decision};

/// A transaction that is executed when it is awaited. If all its conditions hold, its steps run at one revision. If not,
/// the steps after [`Self::otherwise`] run. [`Decision::held`] says which.
///
/// If a step is refused, such as the removal of a missing key, the transaction fails and nothing is applied.
///
/// ```no_run
/// use raftkv_client::{AsyncClient, Error};
///
/// async fn example(kv: &AsyncClient) -> Result<(), Error> {
///     let signup = kv.transaction().if_missing("users/ann").put("users/ann", "Ann").increment("signups", 1);
///     if !signup.await?.held {
///         println!("the name is taken");
///     }
///     Ok(())
/// }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a transaction is not sent until it is awaited"]
pub struct AsyncTransaction {
    client: AsyncClient,
    builder: TransactionBuilder,
    is_otherwise: bool,
    /// The number of steps in both lists.
    steps: usize,
    /// The position of the last step, if that writes a key and no `otherwise` has followed.
    last_write: Option<usize>,
    /// The expiries that were given to steps after the builder had encoded them, by the steps' positions.
    expiries: BTreeMap<usize, Ttl>,
    /// The first reason why the transaction cannot be sent.
    flaw: Option<Flaw>,
}

#[derive(Clone, Copy, Debug)]
enum Flaw {
    /// The builder has refused a condition or a step.
    Refused,
    ExpiryWithoutWrite,
    /// The transaction needs locks, leases or jobs of two clusters, of which at least one is lost.
    SpansClusters,
}

impl AsyncClient {
    /// Begins a transaction. One that only reads needs no log entry.
    pub fn transaction(&self) -> AsyncTransaction {
        AsyncTransaction {
            client: self.clone(),
            builder: TransactionBuilder::default(),
            is_otherwise: false,
            steps: 0,
            last_write: None,
            expiries: BTreeMap::new(),
            flaw: None,
        }
    }
}

impl AsyncTransaction {
    /// Requires that the key exists.
    pub fn if_exists(self, key: impl AsRef<[u8]>) -> Self {
        self.condition(Condition::exists(key.as_ref()))
    }

    /// Requires that the key does not exist.
    pub fn if_missing(self, key: impl AsRef<[u8]>) -> Self {
        self.condition(Condition::missing(key.as_ref()))
    }

    /// Requires that the key still has the revision at which it was read.
    pub fn if_unchanged(self, key: impl AsRef<[u8]>, revision: Index) -> Self {
        self.condition(Condition::unchanged(key.as_ref(), revision))
    }

    /// Requires that the key has this value.
    pub fn if_value(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        self.condition(Condition {
            key: key.as_ref(),
            fact: CompareTarget::Value(value.as_ref()),
            is: Comparison::Equal,
        })
    }

    /// Requires that the lock or the leadership has not passed to another holder.
    pub fn if_held(self, lock: &AsyncLock) -> Self {
        self.within(lock.cluster()).condition(is_held(lock.key(), lock.token()))
    }

    /// Adds any condition.
    #[doc(hidden)]
    pub fn condition(mut self, condition: Condition<'_>) -> Self {
        let is_accepted = self.builder.condition(condition);
        if !is_accepted {
            self.flaw.get_or_insert(Flaw::Refused);
        }
        self
    }

    /// Reads a key. Its value is among the [`Decision::results`].
    #[doc(hidden)]
    pub fn get(self, key: impl AsRef<[u8]>) -> Self {
        self.step(Step::get(key.as_ref()))
    }

    /// Creates a key that must not exist.
    pub fn put(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        self.step(Step::change(Operation::Put { key: key.as_ref(), value: value.as_ref() }))
    }

    /// Creates or replaces a key. An existing key keeps its expiry, unless [`Self::ttl`] or [`Self::lease`] follows.
    pub fn update(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        self.step(Step::change(Operation::Update { key: key.as_ref(), value: value.as_ref() }))
    }

    /// Removes a key that must exist.
    pub fn remove(self, key: impl AsRef<[u8]>) -> Self {
        self.step(Step::change(Operation::Remove { key: key.as_ref() }))
    }

    /// Removes a key if it exists.
    pub fn remove_if_exists(self, key: impl AsRef<[u8]>) -> Self {
        self.step(Step::change(Operation::Remove { key: key.as_ref() }).or_not())
    }

    /// Adds `by` to a value that is stored as decimal text.
    pub fn increment(self, key: impl AsRef<[u8]>, by: i64) -> Self {
        self.step(Step::change(Operation::Increment { key: key.as_ref(), by }))
    }

    /// Makes the key of the previous step expire this long after the transaction. That step must write a key.
    ///
    /// ```no_run
    /// # async fn example(kv: &raftkv_client::AsyncClient) -> Result<(), raftkv_client::Error> {
    /// let quarter = std::time::Duration::from_secs(900);
    /// let login = kv.transaction().if_exists("users/ann").update("sessions/ann", "token").ttl(quarter);
    /// println!("logged in: {}", login.increment("logins", 1).await?.held);
    /// # Ok(())
    /// # }
    /// ```
    pub fn ttl(self, ttl: Duration) -> Self {
        self.expiring(after(ttl))
    }

    /// Attaches the key of the previous step to a lease. That step must write a key. If the lease has ended, the
    /// transaction fails.
    pub fn lease(self, lease: &AsyncLease) -> Self {
        self.within(lease.client().cluster).expiring(Ttl::With(lease.id()))
    }

    /// Makes a key that must exist expire after `ttl`, or never for `None`. Its value stays.
    pub fn set_ttl(self, key: impl AsRef<[u8]>, ttl: impl Into<Option<Duration>>) -> Self {
        self.step(Step::new(Action::Keep { key: key.as_ref() }).with_ttl(ttl.into().map_or(Ttl::Forever, after)))
    }

    /// Attaches a key that must exist to a lease, like [`Self::lease`]. Its value stays.
    pub fn set_lease(self, key: impl AsRef<[u8]>, lease: &AsyncLease) -> Self {
        let step = Step::new(Action::Keep { key: key.as_ref() }).with_ttl(Ttl::With(lease.id()));
        self.within(lease.client().cluster).step(step)
    }

    /// Adds any step, such as one with a range.
    #[doc(hidden)]
    pub fn step(mut self, step: Step<'_>) -> Self {
        let is_accepted = if self.is_otherwise { self.builder.otherwise(step) } else { self.builder.then(step) };
        if !is_accepted {
            self.flaw.get_or_insert(Flaw::Refused);
        }
        let takes_expiry = step.with_ttl(Ttl::Forever).is_sound();
        self.last_write = if takes_expiry { Some(self.steps) } else { None };
        self.steps += 1;
        self
    }

    /// Makes the following steps run only if a condition does not hold.
    pub fn otherwise(self) -> Self {
        Self { is_otherwise: true, last_write: None, ..self }
    }

    /// Returns the result, and the cluster that has given it.
    pub(super) async fn execute(mut self) -> Result<(Decision, ClusterId), Error> {
        let client = self.client.clone();
        let transaction = self.built()?;
        let request = match transaction.writes() {
            true => Request::Write(Command::Transaction(transaction)),
            false => Request::ReadTransaction(transaction),
        };
        let answer = client.call_with(request, Call::default(), decision).await;
        let (decision, origin) = answer.map_err(|error| error.about_step_of(transaction))?;
        Ok((decision?, origin.cluster))
    }

    /// Keeps the transaction in the cluster of a lock, a lease or a job. In another, the same id means something else.
    pub(super) fn within(mut self, cluster: ClusterId) -> Self {
        if ![ClusterId(0), cluster].contains(&self.client.cluster) {
            self.flaw.get_or_insert(Flaw::SpansClusters);
        }
        self.client.cluster = cluster;
        self
    }

    pub(super) fn built(&mut self) -> Result<Transaction<'_>, Error> {
        if let Some(flaw) = self.flaw {
            return Err(flaw.error());
        }
        if !self.expiries.is_empty() {
            self.builder = with_expiries(self.builder.transaction(), &self.expiries);
        }
        Ok(self.builder.transaction())
    }

    fn expiring(mut self, ttl: Ttl) -> Self {
        if let Some(position) = self.last_write {
            self.expiries.insert(position, ttl);
        } else {
            self.flaw.get_or_insert(Flaw::ExpiryWithoutWrite);
        }
        self
    }
}

impl Flaw {
    fn error(self) -> Error {
        match self {
            Self::Refused => Error::invalid(format!(
                "the transaction has more than {STEPS_MAX} conditions or steps, is nested too deeply, or has a step with \
                 an invalid TTL; it was not sent"
            )),
            Self::ExpiryWithoutWrite => Error::invalid(
                "`ttl` and `lease` must follow a step that writes a key, such as `update`; the transaction was not sent",
            ),
            Self::SpansClusters => {
                let message =
                    "a lock, a lease or a job was lost with its cluster, so nothing was written; acquire it again";
                Error { message: message.to_owned(), ..lost() }
            }
        }
    }
}

impl IntoFuture for AsyncTransaction {
    type Output = Result<Decision, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { Ok(self.execute().await?.0) })
    }
}

/// Encodes a transaction again, and gives the steps at these positions their expiries.
fn with_expiries(transaction: Transaction<'_>, expiries: &BTreeMap<usize, Ttl>) -> TransactionBuilder {
    let mut builder = TransactionBuilder::default();
    for condition in transaction.conditions() {
        let is_accepted = builder.condition(condition);
        assert!(is_accepted, "a builder has accepted the same conditions");
    }
    for (position, step) in transaction.steps().enumerate() {
        let step = expiries.get(&position).map_or(step, |ttl| step.with_ttl(*ttl));
        let is_otherwise = position >= usize::from(transaction.then_count());
        let is_accepted = if is_otherwise { builder.otherwise(step) } else { builder.then(step) };
        assert!(is_accepted, "only a step that writes a key has got an expiry");
    }
    builder
}
