//! A lease that a background thread renews. Locks, elections and queues are built on it.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "this is where threads and clocks are")]

mod pauses;

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use protocol::{Index, SessionId};

use crate::access::Access;
use crate::caller::run;
use crate::client::Client;
use crate::clock::uptime;
use crate::coordination::keys::{self, Created};
use crate::coordination::safe_time::{is_gone, SafeTime};
use crate::coordination::POLL_INTERVAL;
use crate::error::Error;
use crate::pipeline::Settings;

/// A lease that a background thread renews. Dropping the value closes the lease and removes the keys that it owns. If the process
/// dies or cannot reach the cluster, the lease expires after its TTL.
#[derive(Debug)]
pub struct Lease {
    id: SessionId,
    access: Access,
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug)]
struct State {
    safe: SafeTime,
    /// The address of the node that last opened or renewed the lease.
    leader: String,
    is_lost: bool,
    /// Whether the handle was dropped, so that the thread should close the lease.
    is_closing: bool,
    /// The keys of released locks and released queue jobs that could not be removed immediately.
    left: Vec<ReleasedKey>,
    /// Whether the thread has work to do before the next renewal is due.
    has_work: bool,
}

/// A key of the lease that is waiting to be removed.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ReleasedKey {
    key: Vec<u8>,
    created: Created,
}

impl Lease {
    /// Opens a lease that expires if it is not renewed for `ttl`. The TTL must be between two seconds and one day.
    pub fn open(settings: Settings, ttl: Duration) -> Result<Self, Error> {
        Self::open_with(settings, Access::default(), ttl)
    }

    /// Like [`Lease::open`], but with TLS or a login. The lease belongs to the authenticated user.
    pub fn open_with(settings: Settings, access: Access, ttl: Duration) -> Result<Self, Error> {
        let mut client =
            Client::with_access(settings.clone(), access.clone()).map_err(|error| Error::cannot_start(&error))?;
        let sent = uptime();
        let id = client.open_lease(ttl)?.id;
        let state = Mutex::new(State {
            safe: SafeTime::new(ttl, sent),
            leader: last_answered(&mut client),
            is_lost: false,
            is_closing: false,
            left: Vec::new(),
            has_work: false,
        });
        let shared = Arc::new(Shared { state, changed: Condvar::new() });
        let own = Arc::clone(&shared);
        let keeper =
            std::thread::Builder::new().name("session".to_owned()).spawn(move || renew_until_closed(&own, client, id));
        let thread = Some(keeper.map_err(|error| Error::cannot_start(&error))?);
        let lease = Self { id, access: access.clone(), shared: Arc::clone(&shared), thread };
        let bridge = move || pauses::bridge(&shared, &settings, &access, id);
        let bridging = std::thread::Builder::new().name("lease-pauses".to_owned()).spawn(bridge);
        bridging.map(|_| lease).map_err(|error| Error::cannot_start(&error))
    }

    /// Returns the lease's id, which is used to attach keys to the lease.
    pub fn id(&self) -> SessionId {
        self.id
    }

    pub(crate) fn access(&self) -> &Access {
        &self.access
    }

    /// Schedules the removal of `key` after the transaction to create it returned `error`. Does nothing if that transaction definitely had no effect.
    pub(crate) fn undo(&self, key: &[u8], error: &Error) {
        if let Some(created) = Created::despite(error) {
            self.schedule_removal(ReleasedKey { key: key.to_vec(), created });
        }
    }

    /// Passes a key to the renewal thread, which removes the key when the cluster is reachable.
    fn schedule_removal(&self, left: ReleasedKey) {
        let mut state = self.shared.lock();
        state.left.push(left);
        state.has_work = true;
        drop(state);
        self.shared.changed.notify_all();
    }

    /// Returns whether `key` is scheduled for removal. Such a key may be removed at any moment and must not be reused yet.
    pub(crate) fn is_being_removed(&self, key: &[u8]) -> bool {
        self.shared.lock().left.iter().any(|left| left.key == key)
    }

    /// Removes a key of this lease now if possible, otherwise when the cluster is reachable again or the lease expires.
    pub(crate) fn give_up(&self, client: &mut Client, key: Vec<u8>, token: Index) {
        let left = ReleasedKey { key, created: Created::At(token) };
        if !self.is_alive() || release(client, self.id, &left).is_err() {
            self.schedule_removal(left);
        }
    }

    /// Returns whether the lease is guaranteed to exist right now. The process can be paused just after this call, so an action that
    /// must not happen twice should still carry the key's create revision as a fencing token.
    pub fn is_alive(&self) -> bool {
        let state = self.shared.lock();
        !state.is_lost && !state.safe.has_ended()
    }

    /// Waits at most `timeout` for the lease to be lost. Returns `true` if the lease is no longer guaranteed to exist.
    pub fn wait_lost(&self, timeout: Duration) -> bool {
        let end = uptime().saturating_add(timeout);
        let mut state = self.shared.lock();
        loop {
            let now = uptime();
            if state.is_lost || now >= state.safe.until() {
                return true;
            }
            if now >= end {
                return false;
            }
            // Wait in short steps, because the condition variable's timeout does not count system suspend.
            let left = POLL_INTERVAL.min(end.min(state.safe.until()) - now);
            state = self.shared.changed.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0;
        }
    }
}

/// Closes the lease, which removes its keys immediately if the cluster is reachable.
impl Drop for Lease {
    fn drop(&mut self) {
        let may_be_there = self.is_alive();
        let mut state = self.shared.lock();
        (state.is_closing, state.has_work) = (true, true);
        drop(state);
        self.shared.changed.notify_all();
        // Do not block on a cluster that has not answered for the lease's whole TTL.
        if let Some(thread) = self.thread.take().filter(|_| may_be_there) {
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Renews the lease until its handle is dropped or the lease is lost.
fn renew_until_closed(shared: &Shared, mut client: Client, id: SessionId) {
    let interval = shared.lock().safe.renewal_interval();
    let mut pause = interval;
    loop {
        let state = shared.lock();
        let wait = shared.changed.wait_timeout_while(state, pause, |state| !state.has_work);
        let (mut state, _) = wait.unwrap_or_else(PoisonError::into_inner);
        state.has_work = false;
        if state.is_closing {
            drop(state);
            // If this request is lost, the lease expires on its own.
            let _ = client.close_lease(id);
            return;
        }
        let left = state.left.clone();
        drop(state);
        let sent = uptime();
        let kept = client.keep_lease(id);
        let mut state = shared.lock();
        match &kept {
            Ok(()) => {
                state.safe.renewed(sent);
                state.leader = last_answered(&mut client);
            }
            Err(error) => {
                state.is_lost = is_gone(error) || state.safe.has_ended();
                pause = state.safe.retry_pause();
            }
        }
        let is_lost = state.is_lost;
        drop(state);
        shared.changed.notify_all();
        if is_lost {
            return;
        }
        if kept.is_ok() {
            // Use the time until the next renewal to remove released keys.
            let in_time = left.iter().take_while(|_| uptime() < sent + interval);
            let gone: Vec<&ReleasedKey> = in_time.filter(|left| release(&mut client, id, left).is_ok()).collect();
            shared.lock().left.retain(|left| !gone.contains(&left));
            pause = (sent + interval).saturating_sub(uptime());
        }
    }
}

fn last_answered(client: &mut Client) -> String {
    let pipeline = client.pipeline();
    pipeline.address(pipeline.last_answered()).to_owned()
}

fn release(client: &mut Client, lease: SessionId, left: &ReleasedKey) -> Result<(), Error> {
    run(keys::release(client, lease, &left.key, left.created))
}
