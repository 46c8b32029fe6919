//! Leases, which the client's thread renews.

use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use log::Level;
use protocol::SessionId;
use protocol::command::Command;
use protocol::reply::Effect;
use protocol::request::Request;

use super::AsyncClient;
use super::leased_key::KeysInUse;
use crate::background::{Observed, race, stopped, unless};
use crate::caller::Call;
use crate::clock::uptime;
use crate::coordination::safe_time::{SafeTime, is_gone, lost};
use crate::coordination::{OUTAGE_PAUSE_MAX, POLL_INTERVAL};
use crate::error::Error;
use crate::transaction::{close_lease, keep_lease, millis, terms};

/// A lease that the client's thread renews, however busy the program's executor is. If the process dies or cannot reach
/// the cluster, the lease expires after its TTL, and its keys are removed.
///
/// When the last clone is dropped, and all locks and jobs of the lease too, the lease is closed in the background. During
/// an outage, the client keeps trying that for one TTL. A program that is about to exit should await [`Self::close`]
/// or [`AsyncClient::close`].
///
/// ```no_run
/// use raftkv_client::{AsyncClient, Error};
/// use std::time::Duration;
///
/// async fn example(kv: &AsyncClient) -> Result<(), Error> {
///     let lease = kv.lease(Duration::from_secs(15)).await?;
///     kv.update("uploads/cat.png", "running").lease(&lease).await?;
///     lease.close().await
/// }
/// ```
#[derive(Clone)]
pub struct AsyncLease {
    holder: Arc<Holder>,
    /// The client through which this handle takes locks and jobs. It is bound to the lease's cluster.
    client: AsyncClient,
}

/// Closes the lease when the program no longer holds it.
struct Holder(Arc<Core>);

/// A lease, as the program and the thread's futures share it.
pub(super) struct Core {
    pub(super) client: AsyncClient,
    pub(super) id: SessionId,
    pub(super) keys: KeysInUse,
    state: Observed<State>,
}

struct State {
    safe: SafeTime,
    is_lost: bool,
    is_closing: bool,
    /// The result of the last attempt to close the lease.
    closed: Option<Result<(), Error>>,
    /// Whether the thread will make no further attempt.
    has_ended: bool,
}

/// Renews and closes one lease. However it ends, the lease counts as lost then.
struct Keeper(Arc<Core>);

impl AsyncClient {
    /// Opens a lease that expires if it is not renewed for `ttl`. The TTL must be between two seconds and one day.
    pub async fn lease(&self, ttl: Duration) -> Result<AsyncLease, Error> {
        let request = Request::Write(Command::OpenLease { ttl_ms: millis(ttl) });
        let turn = self.background().turn(&request).await?;
        let mut sent = uptime();
        let (terms, origin) = self.background().submit(turn, self.cluster, request, Call::repeatable(), terms).await?;
        let id = terms?.id;
        // Renewals and clean-up have their own retries, which must end with the lease.
        let mut client = Self { persists: false, ..self.bound_to(origin.cluster) };
        // An opening that has waited through an election may have used up the safe time, and a loss is final.
        if uptime() >= SafeTime::new(ttl, sent).late_from() {
            sent = uptime();
            keep_lease(&mut client, id).await?;
        }
        let state =
            State { safe: SafeTime::new(ttl, sent), is_lost: false, is_closing: false, closed: None, has_ended: false };
        let core =
            Arc::new(Core { client: client.clone(), id, keys: KeysInUse::default(), state: Observed::new(state) });
        self.shared.leases.add(&core);
        self.background().spawn(Keeper(Arc::clone(&core)).run(sent));
        Ok(AsyncLease { holder: Arc::new(Holder(core)), client })
    }
}

impl AsyncLease {
    /// Returns the lease's id.
    pub fn id(&self) -> SessionId {
        self.core().id
    }

    /// Returns whether the lease is guaranteed to exist right now. The process can be paused just after this call, so an
    /// action that must not happen twice should still carry a fencing token.
    pub fn is_alive(&self) -> bool {
        self.core().is_alive()
    }

    /// Ends when [`Self::is_alive`] turns false: when the lease is found to be gone, or at nine tenths of the TTL after the
    /// last acknowledged renewal was sent. A lost lease is not renewed again, so open a new one.
    pub fn lost(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        let core = Arc::clone(self.core());
        async move { core.lost().await }
    }

    /// Closes the lease for all its clones, and waits until its keys have been removed. If that fails in an outage, the
    /// client goes on trying in the background.
    pub async fn close(self) -> Result<(), Error> {
        let state = &self.core().state;
        self.core().begin_closing();
        state.until(|state| state.closed.is_some()).await;
        state.read(|state| state.closed.clone()).expect("the lease has been closed")
    }

    pub(super) fn core(&self) -> &Arc<Core> {
        &self.holder.0
    }

    pub(crate) fn client(&self) -> &AsyncClient {
        &self.client
    }

    /// Returns a handle that takes its locks and jobs through another client. Renewals and clean-up stay with the first.
    pub(crate) fn through(&self, client: &AsyncClient) -> Self {
        Self { holder: Arc::clone(&self.holder), client: client.bound_to(self.client.cluster) }
    }

    /// Runs `work` until it ends or the lease is lost.
    pub(super) async fn while_alive<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        unless(self.core().lost(), work).await.unwrap_or_else(|| Err(lost()))
    }
}

impl fmt::Debug for AsyncLease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AsyncLease").field("id", &self.id()).field("is_alive", &self.is_alive()).finish()
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        self.0.begin_closing();
    }
}

impl Core {
    pub(super) fn is_alive(&self) -> bool {
        self.state.read(State::is_alive)
    }

    pub(super) async fn lost(&self) {
        self.state.until(|state| !state.is_alive()).await;
    }

    pub(super) fn begin_closing(&self) {
        self.state.update(|state| state.is_closing = true);
    }

    /// Waits for the result of the last attempt that the thread makes to close the lease.
    pub(super) async fn ended(&self) -> Result<(), Error> {
        self.state.until(|state| state.has_ended).await;
        self.state.read(|state| state.closed.clone()).expect("a lease ends with a result")
    }

    /// Waits until the program has closed or dropped the lease.
    pub(super) async fn closing(&self) {
        self.state.until(|state| state.is_closing).await;
    }

    pub(super) fn safe_time(&self) -> SafeTime {
        self.state.read(|state| state.safe)
    }

    /// Changes the safe time, unless it has ended. The program may have seen the loss, which must therefore be final.
    pub(super) fn prolong(&self, change: impl FnOnce(&mut SafeTime)) {
        self.state.update(|state| state.is_alive().then(|| change(&mut state.safe)));
    }

    /// Renews the lease, whose opening was sent at `opened`, until a renewal shows that it is gone.
    async fn renew(&self, opened: Duration) {
        let mut client = self.client.clone();
        let safe = self.safe_time();
        let mut is_failing = false;
        let mut due = opened + safe.renewal_interval();
        loop {
            client.background().sleep_until(due).await;
            let sent = uptime();
            match keep_lease(&mut client, self.id).await {
                Ok(()) => {
                    is_failing = false;
                    self.prolong(|safe| safe.renewed(sent));
                    due = sent + safe.renewal_interval();
                }
                Err(error) if is_gone(&error) => return,
                Err(error) => {
                    let level = if std::mem::replace(&mut is_failing, true) { Level::Debug } else { Level::Warn };
                    log::log!(level, "cannot renew the lease {}: {error}", self.id);
                    due = uptime() + safe.retry_pause();
                }
            }
        }
    }

    /// Tries to close the lease until the cluster answers, for at most one TTL. The lease does not expire during an outage,
    /// so its keys would block other clients for a whole TTL afterwards.
    async fn close(&self) {
        let mut client = self.client.clone();
        let end = uptime() + self.safe_time().ttl();
        let mut pause = POLL_INTERVAL;
        loop {
            let closed = match close_lease(&mut client, self.id).await {
                Err(error) if is_gone(&error) => Ok(()),
                closed => closed,
            };
            let tries_again = closed.as_ref().is_err_and(Error::is_transient) && uptime() < end;
            match &closed {
                Err(error) if tries_again => log::debug!("cannot close the lease {} yet: {error}", self.id),
                Err(error) => {
                    log::warn!("cannot close the lease {}, so its keys stay until it expires: {error}", self.id)
                }
                Ok(()) => {}
            }
            self.state.update(|state| state.closed = Some(closed));
            if !tries_again {
                return;
            }
            client.sleep(pause).await;
            pause = OUTAGE_PAUSE_MAX.min(2 * pause);
        }
    }

    /// Waits until the lease is no longer alive. Unlike [`Self::lost`], this notices the end of the safe time by itself.
    async fn expire(&self) {
        while self.is_alive() {
            race(self.lost(), self.client.background().sleep_until(self.safe_time().until())).await;
        }
    }
}

impl State {
    fn is_alive(&self) -> bool {
        !self.is_lost && !self.is_closing && !self.safe.has_ended()
    }
}

impl Keeper {
    async fn run(self, opened: Duration) {
        let core = &self.0;
        race(core.expire(), core.renew(opened)).await;
        if !core.state.read(|state| state.is_closing) {
            let cause =
                if core.safe_time().has_ended() { "was not renewed in time" } else { "has expired or was closed" };
            log::warn!("the lease {} is lost, with its locks and jobs: it {cause}", core.id);
        }
        core.state.update(|state| state.is_lost = true);
        // A lost lease is not closed at once, because the rest of its TTL is the holder's time to stop.
        core.closing().await;
        core.close().await;
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        self.0.client.shared.leases.remove(&self.0);
        self.0.state.update(|state| {
            state.is_lost = true;
            state.has_ended = true;
            state.closed.get_or_insert_with(|| Err(stopped(Effect::Unknown)));
        });
    }
}
