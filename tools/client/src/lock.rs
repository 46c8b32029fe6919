//! Locks and elections, granted to one holder at a time in order of arrival.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "waiting needs a clock")]

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use protocol::command::Operation;
use protocol::locks::{self, LockKey};
use protocol::reply::{Effect, Reason, Status};
use protocol::transaction::{Action, CompareTarget, Comparison, Condition, Step, StepResult, TransactionBuilder, Ttl};
use protocol::watch::Start;
use protocol::Index;

use crate::access::Access;
use crate::client::{Client, ScanItem, ScanOptions};
use crate::driver::Settings;
use crate::error::Error;
use crate::lease::{lost, Lease, POLL_INTERVAL};
use crate::watch::{Event, Watch, WatchOptions};

/// The number of keys whose leases one request checks. So many of the longest keys fit into a transaction.
const CHECKED_KEYS_MAX: usize = 128;

/// A held lock or a won election. Dropping the value releases the lock.
///
/// Each contender creates a key under the lock's name, owned by the contender's lease. The oldest key holds the lock. Each waiter
/// watches only the key before its own, so a release wakes exactly one waiter.
#[derive(Debug)]
pub struct Lock<'s> {
    lease: &'s Lease,
    client: Client,
    key: Vec<u8>,
    token: Index,
    /// Set when the key has been removed. The thread that watches the key exits when this `Arc` is dropped.
    is_removed: Arc<AtomicBool>,
}

impl<'s> Lock<'s> {
    /// Acquires the lock `name`, waiting at most `timeout`. Returns `None` if another client still holds the lock.
    ///
    /// `value` is visible to other clients and typically identifies the holder. Fails with [`Status::Exists`] if the lease already holds
    /// or is waiting for this lock. Connections use the lease's [`Access`].
    pub fn acquire(
        settings: &Settings,
        lease: &'s Lease,
        name: &[u8],
        value: &[u8],
        timeout: Duration,
    ) -> Result<Option<Self>, Error> {
        let began = Instant::now();
        Self::acquire_while(settings, lease, name, value, || began.elapsed() < timeout)
    }

    /// Like [`Lock::acquire`], but waits as long as `keep_waiting` returns `true`. The closure is called several times per second.
    pub fn acquire_while(
        settings: &Settings,
        lease: &'s Lease,
        name: &[u8],
        value: &[u8],
        keep_waiting: impl FnMut() -> bool,
    ) -> Result<Option<Self>, Error> {
        let mut client = Client::with_access(settings.clone(), lease.access().clone())
            .map_err(|error| Error::cannot_wait(&error))?;
        let key = locks::key(name, lease.id());
        if lease.is_being_removed(&key) {
            return Err(taken());
        }
        let token = queue_up(&mut client, lease, &key, value).inspect_err(|error| lease.undo(&key, error))?;
        // From here on, dropping `lock` gives up the place in the queue.
        let lock = Self { lease, client, key, token, is_removed: Arc::default() };
        lock.wait(settings, name, keep_waiting)
    }

    /// Returns the fencing token, which increases with each holder. A resource protected by the lock should reject tokens lower than the
    /// highest it has seen.
    pub fn token(&self) -> Index {
        self.token
    }

    /// The key that holds the lock.
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Returns whether the lock is still held: the lease is alive ([`Lease::is_alive`]) and no removal of the key has been observed. A
    /// removal by another client is detected after a short delay, and only while a node is reachable.
    pub fn is_held(&self) -> bool {
        self.lease.is_alive() && !self.is_removed.load(Ordering::Relaxed)
    }

    /// Changes the value that other clients see, keeping the token. Returns `false` and writes nothing if the lock was lost.
    pub fn proclaim(&mut self, value: &[u8]) -> Result<bool, Error> {
        let key = &self.key[..];
        let is_held = Condition { key, fact: CompareTarget::CreateRevision(self.token), is: Comparison::Equal };
        Ok(self.client.apply_if(&[is_held], &[Step::change(Operation::Update { key, value })])?.held)
    }

    fn wait(
        mut self,
        settings: &Settings,
        name: &[u8],
        mut keep_waiting: impl FnMut() -> bool,
    ) -> Result<Option<Self>, Error> {
        loop {
            let (waiting, revision) = match holders(&mut self.client, name) {
                Ok(found) => found,
                Err(error) if error.denial().is_some() => return Err(error),
                // The place in the queue is kept as long as the lease is alive.
                Err(_) if keep_waiting() && !self.lease.wait_lost(POLL_INTERVAL) => continue,
                Err(error) => return Err(if self.lease.is_alive() { error } else { lost() }),
            };
            if !waiting.iter().any(|item| item.key == self.key && item.entry.create_revision == self.token) {
                return Err(lost());
            }
            let before = waiting.iter().rfind(|item| item.entry.create_revision < self.token);
            let key = before.map_or(&self.key, |before| &before.key);
            let start = Start::After(revision);
            let options = WatchOptions {
                from: key.clone(),
                to: [&key[..], &[0]].concat(),
                start,
                keys_only: true,
                with_previous: false,
            };
            let mut watch = Watch::with_access(settings.endpoints.clone(), options, self.lease.access().clone());
            if before.is_none() {
                let (token, is_removed) = (self.token, Arc::downgrade(&self.is_removed));
                let thread = std::thread::Builder::new().name("lock".to_owned());
                thread.spawn(move || guard(watch, token, &is_removed)).map_err(|error| Error::cannot_wait(&error))?;
                return Ok(Some(self));
            }
            loop {
                if !self.lease.is_alive() {
                    return Err(lost());
                }
                if !keep_waiting() {
                    return Ok(None);
                }
                match watch.next(POLL_INTERVAL) {
                    Ok(Some(Event::Removed { .. })) => break,
                    // The node no longer has the changes: scan again, after a pause that prevents a busy loop.
                    Ok(Some(Event::Reset)) => {
                        self.lease.wait_lost(POLL_INTERVAL);
                        break;
                    }
                    Ok(_) => {}
                    Err(error) if error.denial().is_some() => return Err(error),
                    Err(_) => {
                        self.lease.wait_lost(POLL_INTERVAL);
                    }
                }
            }
        }
    }
}

impl Drop for Lock<'_> {
    fn drop(&mut self) {
        self.lease.give_up(&mut self.client, std::mem::take(&mut self.key), self.token);
    }
}

/// Watches the key of a held lock until the key is removed or recreated, or the lock is dropped. A failed watch does not count as losing the lock.
fn guard(mut watch: Watch, token: Index, is_removed: &Weak<AtomicBool>) {
    // Wait first, so that a briefly held lock needs no watch connection. The watch starts at its original revision and misses nothing.
    std::thread::sleep(POLL_INTERVAL);
    let mut is_known = true;
    while is_removed.strong_count() > 0 {
        let is_lost = match watch.next(10 * POLL_INTERVAL) {
            Ok(Some(Event::Removed { .. })) => true,
            Ok(Some(Event::Written { entry, .. })) => {
                is_known = true;
                entry.create_revision != token
            }
            Ok(Some(Event::Reset)) => {
                is_known = false;
                false
            }
            Ok(Some(Event::Complete(_))) => !is_known,
            Ok(Some(Event::Previous(_)) | None) => false,
            Err(_) => {
                std::thread::sleep(10 * POLL_INTERVAL);
                false
            }
        };
        if let Some(is_removed) = is_removed.upgrade().filter(|_| is_lost) {
            return is_removed.store(true, Ordering::Relaxed);
        }
    }
}

/// A leader election, implemented as a [`Lock`] whose value identifies the leader.
#[derive(Debug)]
pub struct Election {
    client: Client,
    name: Vec<u8>,
}

impl Election {
    /// Creates a handle for the election `name`, without contacting the cluster.
    pub fn new(settings: Settings, name: &[u8]) -> std::io::Result<Self> {
        Self::with_access(settings, Access::default(), name)
    }

    /// Like [`Election::new`], but with TLS or a login. Leases used with this election must belong to the same user.
    pub fn with_access(settings: Settings, access: Access, name: &[u8]) -> std::io::Result<Self> {
        Ok(Self { client: Client::with_access(settings, access)?, name: name.to_vec() })
    }

    /// Waits at most `timeout` to become the leader. Returns `None` if another candidate still leads. Drop the lock to resign.
    pub fn campaign<'s>(
        &mut self,
        lease: &'s Lease,
        value: &[u8],
        timeout: Duration,
    ) -> Result<Option<Lock<'s>>, Error> {
        Lock::acquire(self.client.pipeline().settings(), lease, &self.name, value, timeout)
    }

    /// Returns the leader's value and fencing token, or `None` if there is no leader.
    pub fn leader(&mut self) -> Result<Option<(Vec<u8>, Index)>, Error> {
        holder(&mut self.client, &self.name)
    }
}

/// Returns the value and fencing token of the current holder of a lock or election, or `None` if there is no holder.
pub fn holder(client: &mut Client, name: &[u8]) -> Result<Option<(Vec<u8>, Index)>, Error> {
    let first = holders(client, name)?.0.into_iter().next();
    Ok(first.map(|item| (item.entry.value, item.entry.create_revision)))
}

/// Returns the keys of the holder and all waiters, oldest first, and the revision of the scan.
fn holders(client: &mut Client, name: &[u8]) -> Result<(Vec<ScanItem>, Index), Error> {
    let (from, to) = locks::range(name);
    let mut scan = client.scan(ScanOptions { from, to, ..ScanOptions::default() })?;
    let items = scan.by_ref().collect::<Result<Vec<_>, _>>()?;
    let revision = scan.revision().unwrap_or_default();
    drop(scan);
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
        contenders.extend(with_their_named_leases(client, keys)?);
    }
    contenders.sort_by_key(|item| item.entry.create_revision);
    Ok((contenders, revision))
}

/// Returns those of the keys that belong to the lease with the given name.
fn with_their_named_leases(client: &mut Client, keys: &[(ScanItem, u64)]) -> Result<Vec<ScanItem>, Error> {
    let mut checks = TransactionBuilder::default();
    for (ScanItem { key, .. }, lease) in keys {
        let mut check = TransactionBuilder::default();
        check.condition(Condition { key, fact: CompareTarget::LeaseName(*lease), is: Comparison::Equal });
        checks.then(Step::new(Action::Nested(check.transaction())));
    }
    let decision = match client.read_transaction(checks.transaction()) {
        // A server that does not know the request has no named leases either.
        Err(error) if error.reason == Reason::Unsupported => return Ok(Vec::new()),
        decision => decision?,
    };
    let results = decision.results().ok_or_else(|| Error::unexpected("a read has no results"))?;
    let checked = keys.iter().zip(results).filter(|(_, result)| *result == StepResult::Nested { held: true });
    Ok(checked.map(|((item, _), _)| item.clone()).collect())
}

/// Creates the lease's key for a lock and returns the key's create revision.
fn queue_up(client: &mut Client, lease: &Lease, key: &[u8], value: &[u8]) -> Result<Index, Error> {
    let own = Step::change(Operation::Put { key, value }).with_ttl(Ttl::With(lease.id()));
    let decision = client.apply_if(&[Condition::missing(key)], &[own])?;
    // A retry returns the original result, so this call did not create the existing key. Other code that shares the lease did.
    if decision.held {
        Ok(decision.revision)
    } else {
        Err(taken())
    }
}

/// Returns the error for a lease that already has a key for the lock.
fn taken() -> Error {
    Error {
        status: Status::Exists,
        effect: Effect::None,
        ..Error::unexpected("this lease already holds the lock or is waiting for it")
    }
}
