//! The key with which a lease holds a lock or a job, and which is removed wherever its future or its owner is dropped.

use std::collections::BTreeMap;
use std::sync::Arc;

use log::Level;
use protocol::Index;
use protocol::command::Command;
use protocol::request::Request;
use protocol::transaction::TransactionBuilder;

use super::lease::{AsyncLease, Core};
use crate::background::{Observed, Pending, race};
use crate::caller::Call;
use crate::clock::uptime;
use crate::coordination::keys::{Created, release};
use crate::coordination::{OUTAGE_PAUSE_MAX, POLL_INTERVAL};
use crate::error::Error;
use crate::text::Text;
use crate::transaction::{Decision, decision};

/// The keys of one lease that are reserved. Two users of one key would remove it from under each other.
#[derive(Default)]
pub(super) struct KeysInUse(Observed<BTreeMap<Vec<u8>, Use>>);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Use {
    Owned,
    /// The owner has been dropped, and the key is being removed.
    Leaving,
}

pub(super) struct LeasedKey {
    lease: AsyncLease,
    key: Vec<u8>,
    stage: Stage,
}

enum Stage {
    Absent,
    Creating(Pending<Result<Decision, Error>>),
    Present(Created),
}

impl LeasedKey {
    /// Reserves a key of the lease, without creating it. Returns `None` if the key is in use or being removed.
    pub(super) fn try_reserve(lease: &AsyncLease, key: &[u8]) -> Option<Self> {
        let is_free = lease
            .core()
            .keys
            .0
            .update(|keys| !keys.contains_key(key) && keys.insert(key.to_vec(), Use::Owned).is_none());
        is_free.then(|| Self { lease: lease.clone(), key: key.to_vec(), stage: Stage::Absent })
    }

    /// Like [`Self::try_reserve`], but first waits for the removal of the key's former use.
    pub(super) async fn reserve(lease: &AsyncLease, key: &[u8]) -> Option<Self> {
        lease.core().keys.0.until(|keys| keys.get(key) != Some(&Use::Leaving)).await;
        Self::try_reserve(lease, key)
    }

    pub(super) fn key(&self) -> &[u8] {
        &self.key
    }

    pub(super) fn lease(&self) -> &AsyncLease {
        &self.lease
    }

    /// Executes the transaction that creates the key. Returns the key's token, or `None` if a condition has failed.
    pub(super) async fn create(&mut self, mut builder: TransactionBuilder) -> Result<Option<Index>, Error> {
        let client = self.lease.client();
        let background = client.background();
        let request = Request::Write(Command::Transaction(builder.transaction()));
        let turn = background.turn(&request).await?;
        self.stage = Stage::Creating(background.submit(turn, client.cluster, request, Call::default(), decision));
        self.stage.settle().await
    }

    /// Removes the key now. If that fails, dropping the value tries again in the background.
    pub(super) async fn remove(&mut self) -> Result<(), Error> {
        if let Stage::Present(created) = self.stage {
            release(&mut self.lease.client().clone(), self.lease.id(), &self.key, created).await?;
            self.forget();
        }
        Ok(())
    }

    /// Records that the key has been removed in another way.
    pub(super) fn forget(&mut self) {
        self.stage = Stage::Absent;
    }
}

impl Drop for LeasedKey {
    fn drop(&mut self) {
        let core = self.lease.core();
        let key = std::mem::take(&mut self.key);
        match std::mem::replace(&mut self.stage, Stage::Absent) {
            Stage::Absent => drop(core.keys.0.update(|keys| keys.remove(&key))),
            mut stage => {
                if let Stage::Creating(pending) = &mut stage {
                    pending.cancel();
                }
                core.keys.0.update(|keys| keys.insert(key.clone(), Use::Leaving));
                core.client.background().spawn(clean_up(Arc::clone(core), key, stage));
            }
        }
    }
}

impl Stage {
    /// Waits for the transaction that is creating the key, if there is one, and returns the key's token.
    async fn settle(&mut self) -> Result<Option<Index>, Error> {
        let Self::Creating(pending) = self else { return Ok(None) };
        let decision = pending.await.and_then(|(decision, _)| decision);
        let token = decision.map(|decision| decision.held.then_some(decision.revision));
        let created = token.as_ref().map_or_else(Created::despite, |token| token.map(Created::At));
        *self = created.map_or(Self::Absent, Self::Present);
        token
    }
}

/// Removes a key as soon as the cluster can be reached, unless the lease is closed and takes the key with it.
async fn clean_up(core: Arc<Core>, key: Vec<u8>, mut stage: Stage) {
    let safe = core.safe_time();
    let end = uptime() + safe.ttl();
    let removal = async {
        let _ = stage.settle().await;
        let Stage::Present(created) = stage else { return };
        let mut client = core.client.clone();
        let mut pause = POLL_INTERVAL;
        while let Err(error) = release(&mut client, core.id, &key, created).await {
            let level = if pause == POLL_INTERVAL { Level::Warn } else { Level::Debug };
            log::log!(level, "cannot remove the key {} yet: {error}", Text(&key));
            let pause_max = if error.is_transient() { OUTAGE_PAUSE_MAX } else { safe.renewal_interval() };
            client.sleep(pause).await;
            pause = pause_max.min(2 * pause);
        }
    };
    // A lease that was lost in an outage still exists after it, and so does its key.
    let expiry = async {
        core.lost().await;
        core.client.background().sleep_until(end).await;
    };
    race(race(core.closing(), expiry), removal).await;
    core.keys.0.update(|keys| keys.remove(&key));
}
