//! Locks and elections, granted to one holder at a time in order of arrival.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "waiting needs a clock")]

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use protocol::{locks, Index};

use crate::access::Access;
use crate::caller::run;
use crate::client::Client;
use crate::coordination::contenders::{self, taken, Guard, Place};
use crate::coordination::safe_time::lost;
use crate::coordination::POLL_INTERVAL;
use crate::error::Error;
use crate::lease::Lease;
use crate::pipeline::Settings;
use crate::watch::{Event, Watch};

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
    /// `value` is visible to other clients and typically identifies the holder. Fails with [`Status::Exists`](crate::Status::Exists) if the lease already holds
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
            .map_err(|error| Error::cannot_start(&error))?;
        let key = locks::key(name, lease.id());
        if lease.is_being_removed(&key) {
            return Err(taken());
        }
        let mut entry = contenders::queue_up(&key, value, lease.id());
        let decision = client.transaction(entry.transaction()).inspect_err(|error| lease.undo(&key, error))?;
        if !decision.held {
            return Err(taken());
        }
        // From here on, dropping `lock` gives up the place in the queue.
        let lock = Self { lease, client, key, token: decision.revision, is_removed: Arc::default() };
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
        run(contenders::proclaim(&mut self.client, &self.key, self.token, value))
    }

    fn wait(
        mut self,
        settings: &Settings,
        name: &[u8],
        mut keep_waiting: impl FnMut() -> bool,
    ) -> Result<Option<Self>, Error> {
        loop {
            let (options, is_first) = match run(contenders::place(&mut self.client, name, &self.key, self.token)) {
                Ok(Place::First(options)) => (options, true),
                Ok(Place::Behind(options)) => (options, false),
                Ok(Place::Gone) => return Err(lost()),
                Err(error) if error.denial().is_some() => return Err(error),
                // The place in the queue is kept as long as the lease is alive.
                Err(_) if keep_waiting() && !self.lease.wait_lost(POLL_INTERVAL) => continue,
                Err(error) => return Err(if self.lease.is_alive() { error } else { lost() }),
            };
            let mut watch = Watch::with_access(settings.endpoints.clone(), options, self.lease.access().clone());
            if is_first {
                let (token, is_removed) = (self.token, Arc::downgrade(&self.is_removed));
                let thread = std::thread::Builder::new().name("lock".to_owned());
                thread.spawn(move || guard(watch, token, &is_removed)).map_err(|error| Error::cannot_start(&error))?;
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
    let mut guard = Guard::new(token);
    while is_removed.strong_count() > 0 {
        let is_lost = match watch.next(10 * POLL_INTERVAL) {
            Ok(event) => event.is_some_and(|event| guard.is_lost(&event)),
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
    let first = run(contenders::holder(client, name))?.0;
    Ok(first.map(|item| (item.entry.value, item.entry.create_revision)))
}
