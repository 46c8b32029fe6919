//! The contenders for a lock or an election.
//!
//! Each contender creates a key under the lock's name, owned by its lease. The oldest key holds the lock. Each waiter
//! watches an older key, usually the one just before its own, so that a release wakes one waiter.
//!
//! The keys sort by the ids of their leases and not by age, so only the whole line shows a contender's exact place. If
//! every waiter read it, the work would grow with the square of the line. A contender therefore lets the node check
//! whether any key is older. If one is, any older contender is enough to wait for, and the keys just below its own
//! usually have the youngest of them, because most leases are opened for their lock. Waiters whose leases are in no
//! such order widen their search, at worst to the whole line.

use protocol::command::Operation;
use protocol::locks::{self, LockKey};
use protocol::reply::{Effect, Status};
use protocol::request::Request;
use protocol::transaction::{Action, CompareTarget, Comparison, Condition, Step, StepResult, TransactionBuilder};
use protocol::{Index, SessionId};

use super::keys;
use crate::caller::{Call, Caller};
use crate::error::Error;
use crate::scan::{ScanItem, ScanOptions, key_after, scan_all};
use crate::transaction::{apply, decision, only_if};
use crate::watch::{Event, WatchOptions};

/// The number of keys whose leases one request checks. So many of the longest keys fit into a transaction.
const CHECKED_KEYS_MAX: usize = 128;
/// The number of keys up to which a contender reads the whole line at once.
const SHORT_LINE_KEYS: u64 = 16;
/// The factor by which the search for an older contender widens its range of lease ids.
const SEARCH_GROWTH: u64 = 16;

/// A contender's place in the line, with the watch that reports when the place may have changed.
#[derive(Debug)]
pub(crate) enum PlaceInLine {
    /// The contender holds the lock, and watches its own key.
    First(WatchOptions),
    /// The contender waits, and watches the key of an older one.
    Behind(WatchOptions),
    /// The contender's key no longer exists.
    Gone,
}

/// Follows the events of a holder's own key. A watch that fails does not count as losing the lock.
#[derive(Debug)]
pub(crate) struct Guard {
    token: Index,
    /// This is `false` during a reset, until the key is listed.
    is_known: bool,
}

impl Guard {
    pub(crate) fn new(token: Index) -> Self {
        Self { token, is_known: true }
    }

    /// Returns whether the event shows that the key was removed or recreated.
    pub(crate) fn is_lost(&mut self, event: &Event) -> bool {
        match event {
            Event::Removed { .. } => true,
            Event::Written { entry, .. } => {
                self.is_known = true;
                entry.create_revision != self.token
            }
            Event::Reset => {
                self.is_known = false;
                false
            }
            Event::Complete(_) => !self.is_known,
            Event::Previous(_) => false,
        }
    }
}

/// Returns the transaction that creates a contender's key. A retry returns the original result, so if the condition
/// fails, other code that shares the lease has created the key.
pub(crate) fn queue_up(key: &[u8], value: &[u8], lease: SessionId) -> TransactionBuilder {
    only_if(&[Condition::missing(key)], &[keys::create(key, value, lease)])
}

/// Finds the place of the contender with this lease and token.
pub(crate) async fn place(
    caller: &mut impl Caller,
    name: &[u8],
    lease: SessionId,
    token: Index,
) -> Result<PlaceInLine, Error> {
    let key = locks::key(name, lease);
    let (from, to) = locks::range(name);
    let line = ScanOptions { from, to, keys_only: true, ..ScanOptions::default() };
    if let Some(revision) = revision_if_oldest(caller, &line, &key, token).await? {
        return Ok(PlaceInLine::First(watch_of(&key, revision)));
    }
    let (head, revision) = scan_all(caller, ScanOptions { limit: SHORT_LINE_KEYS + 1, ..line.clone() }, None).await?;
    if head.len() as u64 <= SHORT_LINE_KEYS {
        return Ok(place_among(&contenders(caller, name, head).await?, &key, token, revision));
    }
    let mut distance = 1_u64;
    loop {
        distance = distance.saturating_mul(SEARCH_GROWTH);
        let from = locks::key(name, SessionId(lease.0.saturating_sub(distance)));
        let is_last = from <= head[0].key || distance >= lease.0;
        let (near, revision) =
            scan_all(caller, ScanOptions { from, to: key_after(&key), ..line.clone() }, None).await?;
        match place_among(&contenders(caller, name, near).await?, &key, token, revision) {
            // A part of the line does not show that no contender is older.
            PlaceInLine::First(_) if is_last => break,
            PlaceInLine::First(_) => {}
            place => return Ok(place),
        }
    }
    let (all, revision) = scan_all(caller, line, None).await?;
    Ok(place_among(&contenders(caller, name, all).await?, &key, token, revision))
}

/// Returns the holder's key, if there is a holder, and the revision at which it was read.
pub(crate) async fn holder(caller: &mut impl Caller, name: &[u8]) -> Result<(Option<ScanItem>, Index), Error> {
    let (from, to) = locks::range(name);
    let (items, revision) = scan_all(caller, ScanOptions { from, to, ..ScanOptions::default() }, None).await?;
    Ok((contenders(caller, name, items).await?.into_iter().next(), revision))
}

/// Changes a holder's value. Returns `false` and writes nothing if its key is gone.
pub(crate) async fn proclaim(caller: &mut impl Caller, key: &[u8], token: Index, value: &[u8]) -> Result<bool, Error> {
    let update = only_if(&[keys::is_held(key, token)], &[Step::change(Operation::Update { key, value })]);
    Ok(apply(caller, update).await?.held)
}

/// Returns the error for a lease that already has a key for the lock.
pub(crate) fn taken() -> Error {
    Error {
        status: Status::Exists,
        effect: Effect::None,
        ..Error::unexpected("this lease already holds the lock or is waiting for it")
    }
}

/// Returns a revision at which the contender's key was the oldest of all keys in the `line`, if it is that now.
async fn revision_if_oldest(
    caller: &mut impl Caller,
    line: &ScanOptions,
    key: &[u8],
    token: Index,
) -> Result<Option<Index>, Error> {
    let before = CompareTarget::CreateRevision(Index(token.0.saturating_sub(1)));
    let none_is_older = Condition { key: &line.from, fact: before, is: Comparison::Greater }.up_to(&line.to);
    let mut check = only_if(&[keys::is_held(key, token), none_is_older], &[]);
    let (decision, _) = caller.ask(Request::ReadTransaction(check.transaction()), Call::default(), decision).await?;
    decision.map(|decision| decision.held.then_some(decision.revision))
}

/// Returns the place of a contender among `contenders`, which were read at `revision` from a range with its key.
fn place_among(contenders: &[ScanItem], key: &[u8], token: Index, revision: Index) -> PlaceInLine {
    if !contenders.iter().any(|item| item.key == key && item.entry.create_revision == token) {
        return PlaceInLine::Gone;
    }
    match contenders.iter().rfind(|item| item.entry.create_revision < token) {
        Some(before) => PlaceInLine::Behind(watch_of(&before.key, revision)),
        None => PlaceInLine::First(watch_of(key, revision)),
    }
}

fn watch_of(key: &[u8], revision: Index) -> WatchOptions {
    WatchOptions::of_keys_after(key.to_vec(), key_after(key), revision)
}

/// Returns those of the `items` that contend for the lock, oldest first.
async fn contenders(caller: &mut impl Caller, name: &[u8], items: Vec<ScanItem>) -> Result<Vec<ScanItem>, Error> {
    let mut contenders = Vec::new();
    let mut unsure = Vec::new();
    for item in items {
        // The range also has the keys of nested locks, such as NAME/MORE.
        let Some(lock_key) = LockKey::of(&item.key).filter(|lock_key| lock_key.name() == name) else { continue };
        if lock_key.always_contends() {
            contenders.push(item);
        } else {
            unsure.extend(lock_key.lease_names().map(|lease| (item.clone(), lease)));
        }
    }
    for keys in unsure.chunks(CHECKED_KEYS_MAX) {
        contenders.extend(with_their_named_leases(caller, keys).await?);
    }
    contenders.sort_by_key(|item| item.entry.create_revision);
    Ok(contenders)
}

/// Returns those of the keys that belong to the lease with the given name.
async fn with_their_named_leases(caller: &mut impl Caller, keys: &[(ScanItem, u64)]) -> Result<Vec<ScanItem>, Error> {
    let mut checks = TransactionBuilder::default();
    for (ScanItem { key, .. }, lease) in keys {
        let mut check = TransactionBuilder::default();
        check.condition(Condition { key, fact: CompareTarget::LeaseName(*lease), is: Comparison::Equal });
        checks.then(Step::new(Action::Nested(check.transaction())));
    }
    let decision = caller.ask(Request::ReadTransaction(checks.transaction()), Call::default(), decision).await?.0?;
    let results = decision.results().ok_or_else(|| Error::unexpected("a read has no results"))?;
    let checked = keys.iter().zip(results).filter(|(_, result)| *result == StepResult::Nested { held: true });
    Ok(checked.map(|((item, _), _)| item.clone()).collect())
}
