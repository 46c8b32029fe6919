//! Transactions, built in one expression.

use std::future::{Future, IntoFuture};
use std::pin::Pin;

use protocol::command::{Command, Operation};
use protocol::request::Request;
use protocol::transaction::{CompareTarget, Comparison, Condition, STEPS_MAX, Step, Transaction, TransactionBuilder};
use protocol::{ClusterId, Index};

use super::modify::lock_lost;
use super::{AsyncClient, AsyncLock};
use crate::caller::Call;
use crate::coordination::keys::is_held;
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
    /// Whether the builder has accepted all conditions and steps.
    is_valid: bool,
    /// Whether the transaction needs locks of two clusters, of which at least one is lost.
    spans_clusters: bool,
}

impl AsyncClient {
    /// Begins a transaction. One that only reads needs no log entry.
    pub fn transaction(&self) -> AsyncTransaction {
        AsyncTransaction {
            client: self.clone(),
            builder: TransactionBuilder::default(),
            is_otherwise: false,
            is_valid: true,
            spans_clusters: false,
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
    pub fn if_held(mut self, lock: &AsyncLock) -> Self {
        self.spans_clusters |= ![ClusterId(0), lock.cluster()].contains(&self.client.cluster);
        self.client.cluster = lock.cluster();
        self.condition(is_held(lock.key(), lock.token()))
    }

    /// Adds any condition.
    #[doc(hidden)]
    pub fn condition(mut self, condition: Condition<'_>) -> Self {
        self.is_valid &= self.builder.condition(condition);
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

    /// Creates or replaces a key.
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

    /// Adds any step, such as one with a TTL or a range.
    #[doc(hidden)]
    pub fn step(mut self, step: Step<'_>) -> Self {
        self.is_valid &= if self.is_otherwise { self.builder.otherwise(step) } else { self.builder.then(step) };
        self
    }

    /// Makes the following steps run only if a condition does not hold.
    pub fn otherwise(self) -> Self {
        Self { is_otherwise: true, ..self }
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

    pub(super) fn built(&mut self) -> Result<Transaction<'_>, Error> {
        if self.spans_clusters {
            return Err(lock_lost());
        }
        if !self.is_valid {
            return Err(Error::invalid(format!(
                "the transaction has more than {STEPS_MAX} conditions or steps, is nested too deeply, or has a step with \
                 an invalid TTL; it was not sent"
            )));
        }
        Ok(self.builder.transaction())
    }
}

impl IntoFuture for AsyncTransaction {
    type Output = Result<Decision, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { Ok(self.execute().await?.0) })
    }
}
