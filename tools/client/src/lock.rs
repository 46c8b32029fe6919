//! Locks and elections, granted to one holder at a time in order of arrival.

use std::marker::PhantomData;
use std::time::Duration;

use pollster::block_on;
use protocol::Index;

use crate::access::Access;
use crate::async_client::AsyncLock;
use crate::caller::run;
use crate::client::Client;
use crate::clock::uptime;
use crate::coordination::{POLL_INTERVAL, contenders};
use crate::error::Error;
use crate::lease::Lease;
use crate::pipeline::Settings;
use crate::text::debug_with_text;

/// A held lock or a won election. Dropping the value releases the lock.
///
/// Each contender creates a key under the lock's name, owned by the contender's lease. The oldest key holds the lock. Each waiter
/// watches one older key, so a release does not wake all waiters.
#[derive(Debug)]
pub struct Lock<'s> {
    lock: AsyncLock,
    lease: PhantomData<&'s Lease>,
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
        let end = uptime().saturating_add(timeout);
        Self::acquire_while(settings, lease, name, value, || uptime() < end)
    }

    /// Like [`Lock::acquire`], but waits as long as `keep_waiting` returns `true`. The closure is called several times per second.
    pub fn acquire_while(
        settings: &Settings,
        lease: &'s Lease,
        name: &[u8],
        value: &[u8],
        mut keep_waiting: impl FnMut() -> bool,
    ) -> Result<Option<Self>, Error> {
        let lease = lease.with_settings(settings)?;
        let give_up = async {
            while keep_waiting() {
                lease.client().sleep(POLL_INTERVAL).await;
            }
        };
        let lock = block_on(lease.lock_unless(name, value, give_up))?;
        Ok(lock.map(|lock| Self { lock, lease: PhantomData }))
    }

    /// Returns the fencing token, which increases with each holder. A resource protected by the lock should reject tokens lower than the
    /// highest it has seen.
    pub fn token(&self) -> Index {
        self.lock.token()
    }

    /// The key that holds the lock.
    pub fn key(&self) -> &[u8] {
        self.lock.key()
    }

    /// Returns whether the lock is still held: the lease is alive ([`Lease::is_alive`]) and no removal of the key has been observed. A
    /// removal by another client is detected after a short delay, and only while a node is reachable.
    pub fn is_held(&self) -> bool {
        self.lock.is_held()
    }

    /// Changes the value that other clients see, keeping the token. Returns `false` and writes nothing if the lock was lost.
    pub fn proclaim(&mut self, value: &[u8]) -> Result<bool, Error> {
        block_on(self.lock.proclaim(value))
    }
}

impl Drop for Lock<'_> {
    fn drop(&mut self) {
        // After a failure, or if the cluster has long been silent, the key is removed in the background.
        if self.lock.lease().is_alive() {
            let _ = block_on(self.lock.remove_key());
        }
    }
}

/// A leader election, implemented as a [`Lock`] whose value identifies the leader.
pub struct Election {
    client: Client,
    name: Vec<u8>,
}

debug_with_text!(Election { client, name as Text });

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
