//! The keys with which a lease holds a lock or a job. A key's create revision is its fencing token.

use protocol::command::Operation;
use protocol::reply::{Effect, Fate};
use protocol::transaction::{CompareTarget, Comparison, Condition, Step, Ttl};
use protocol::{Index, SessionId};

use crate::caller::{Caller, outcome};
use crate::error::{Error, More};
use crate::machine::Number;
use crate::transaction::{apply, only_if};

/// Identifies when a key was created. Other code that shares the lease may create the same key again, and that newer key must not be removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Created {
    At(Index),
    /// The key was created, if at all, by the transaction with this number. That transaction may still be in flight.
    By(Number),
    Unknown,
}

impl Created {
    /// Returns what is known of a key whose transaction has failed, or `None` if that definitely had no effect.
    pub(crate) fn despite(error: &Error) -> Option<Self> {
        match error.more {
            _ if error.effect == Effect::None => None,
            More::Number(number) => Some(Self::By(number)),
            _ => Some(Self::Unknown),
        }
    }
}

/// Returns the step that creates a key of a lease.
pub(crate) fn create<'a>(key: &'a [u8], value: &'a [u8], lease: SessionId) -> Step<'a> {
    Step::change(Operation::Put { key, value }).with_ttl(Ttl::With(lease))
}

/// Returns the condition that the key with this token still exists.
pub(crate) fn is_held(key: &[u8], token: Index) -> Condition<'_> {
    Condition { key, fact: CompareTarget::CreateRevision(token), is: Comparison::Equal }
}

/// Removes a key, unless it is already gone or was recreated.
pub(crate) async fn release(
    caller: &mut impl Caller,
    lease: SessionId,
    key: &[u8],
    created: Created,
) -> Result<(), Error> {
    let fact = match created {
        Created::At(revision) => CompareTarget::CreateRevision(revision),
        // The query also prevents a delayed attempt from creating the key afterwards.
        Created::By(number) => match outcome(caller, number).await? {
            Fate::Executed(answer) => CompareTarget::CreateRevision(answer.revision),
            Fate::Never => return Ok(()),
            Fate::Forgotten | Fate::SessionExpired => CompareTarget::Owner(lease),
        },
        Created::Unknown => CompareTarget::Owner(lease),
    };
    let is_own = Condition { key, fact, is: Comparison::Equal };
    apply(caller, only_if(&[is_own], &[Step::change(Operation::Remove { key })])).await.map(drop)
}
