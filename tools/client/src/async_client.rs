//! The handle that tasks share. Its calls, watches and leases all run on one [background](crate::background) thread.

mod election;
mod entries;
mod history;
mod items;
mod keys;
mod lease;
mod leased_key;
mod leases;
mod lock;
mod mirror;
mod modify;
mod queue;
mod registration;
mod scan;
mod settling;
mod transaction;
mod turns;
mod watch;

use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use protocol::ClusterId;
use protocol::reply::{Effect, Status};
use protocol::request::{Request, ViewId};

use crate::access::Access;
use crate::address::{check_endpoint, check_some_endpoint, split_endpoints};
use crate::background::{Background, ConnectionState, unless};
use crate::caller::{Call, Caller, Read};
use crate::clock::uptime;
use crate::driver::Origin;
use crate::driver::random;
use crate::error::Error;
use crate::machine::EndpointId;
use crate::pipeline::Settings;
pub use election::{AsyncElection, Leader};
pub use entries::Entries;
pub use items::Items;
pub use keys::KeyWrite;
pub use lease::AsyncLease;
pub use lock::AsyncLock;
pub use mirror::Mirror;
pub use modify::Draft;
pub use queue::{AsyncJob, AsyncQueue};
pub use registration::Registration;
pub use scan::AsyncScan;
pub use transaction::AsyncTransaction;
pub use watch::AsyncWatch;

/// A client that any number of tasks share, on any async runtime. Clone it freely.
///
/// All clones use one thread, which sends the tasks' requests in batches, serves the watches and renews the leases. The
/// thread ends after the last clone, and everything that was made from one, has been dropped. No drop blocks.
///
/// Keys and values are anything that gives bytes, such as `&str`, `String` or `Vec<u8>`.
///
/// * A write is executed at most once, although the client retries it. Calls that run at the same time may be executed in
///   any order.
/// * After a future has been dropped, no further attempt of its call is sent. An attempt that is already on its way may
///   still be executed, even after a later write.
/// * Up to 512 writes and 1,024 reads are in flight, with 8 MiB of requests for each kind. Further calls wait for their
///   turn, and [`Settings::timeout`] counts from that turn. While the cluster serves no call at all, the waiting ones
///   fail too. Lease renewals never wait behind other calls.
///
/// ```no_run
/// use raftkv_client::{AsyncClient, Error};
/// use std::time::Duration;
///
/// async fn example() -> Result<(), Error> {
///     let kv = AsyncClient::from_env()?;
///     kv.update("app/port", "8080").await?;
///     kv.put("web/1", "up").ttl(Duration::from_secs(15)).await?;
///     for item in kv.scan_prefix("app/").await? {
///         println!("{}", item.entry.text());
///     }
///     Ok(())
/// }
/// ```
#[derive(Clone)]
pub struct AsyncClient {
    shared: Arc<Shared>,
    /// The only cluster that this clone's calls may reach, or 0 for any. A lease's own clone has its cluster, because a
    /// new cluster at the same addresses may have given the lease's id to another client.
    cluster: ClusterId,
    /// Whether this clone's calls go on after their timeout: see [`Self::until_settled`].
    persists: bool,
}

/// The state that all clones share. The thread's own futures hold clones too, so it runs until they have cleaned up.
struct Shared {
    background: Arc<Background>,
    settings: Settings,
    leases: leases::Leases,
    turns: turns::Turns,
}

impl AsyncClient {
    /// Creates a client with the default settings for a list of nodes, such as `"db1:7400,db2:7400,db3:7400"`.
    /// Connections are opened when they are first needed. Fails if any endpoint is malformed.
    pub fn new(endpoints: &str) -> Result<Self, Error> {
        Self::with_access(Settings::new(split_endpoints(endpoints)), Access::default())
    }

    /// Creates a client from the variables that the command line uses: see [`Settings::from_env`] and [`Access::from_env`].
    pub fn from_env() -> Result<Self, Error> {
        Self::with_access(Settings::from_env()?, Access::from_env()?)
    }

    /// Like [`AsyncClient::new`], but with other settings, TLS or a login.
    pub fn with_access(settings: Settings, access: Access) -> Result<Self, Error> {
        if settings.endpoints.is_empty() {
            return Err(Error::invalid("the client needs at least one endpoint, such as 127.0.0.1:7400"));
        }
        settings.endpoints.iter().try_for_each(|endpoint| check_endpoint(endpoint)).map_err(Error::invalid)?;
        Self::start(settings, &access)
    }

    /// Returns the state of the connection, without waiting.
    ///
    /// From the first use of this method on, the client checks the cluster with a read after each second without an
    /// answered call. The state then shows a node that hangs, or a lost majority, within about one timeout.
    pub fn connection_state(&self) -> ConnectionState {
        self.background().state()
    }

    /// Closes the client for all its clones. Await this before the program exits.
    ///
    /// All leases are closed, which releases their locks and returns their jobs. Watches end. Further calls fail without
    /// being sent, and so do those that still wait for capacity. This waits for at most one timeout until the cluster has
    /// closed the leases, and the calls in flight have ended. After an error, the client goes on closing the leases in the
    /// background.
    pub async fn close(self) -> Result<(), Error> {
        self.background().close();
        let leases = self.shared.leases.close_all();
        let finished = async {
            let mut result = Ok(());
            for lease in &leases {
                result = result.and(lease.ended().await);
            }
            self.background().drain().await;
            result
        };
        unless(self.sleep(self.shared.settings.timeout), finished).await.unwrap_or_else(|| {
            let message =
                "the cluster has not answered in time while the client was closing; its locks and jobs may stay \
                           taken until their leases expire";
            Err(Error { status: Status::Unknown, effect: Effect::Unknown, ..Error::timed_out(message.to_owned()) })
        })
    }

    /// Creates the client of a blocking type, which needs only one well-formed endpoint. Panics if there is no endpoint.
    pub(crate) fn start(mut settings: Settings, access: &Access) -> Result<Self, Error> {
        check_some_endpoint(&settings.endpoints).map_err(Error::invalid)?;
        if settings.seed == 0 {
            settings.seed = random();
        }
        let background = Background::start(&settings, access).map_err(|error| Error::cannot_start(&error))?;
        let shared = Arc::new(Shared {
            background,
            settings,
            leases: leases::Leases::default(),
            turns: turns::Turns::default(),
        });
        Ok(Self { shared, cluster: ClusterId(0), persists: false })
    }

    /// Returns a clone whose calls reach only this cluster.
    fn bound_to(&self, cluster: ClusterId) -> Self {
        Self { cluster, ..self.clone() }
    }

    fn background(&self) -> &Background {
        &self.shared.background
    }

    pub(crate) fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + '_ {
        self.background().sleep_until(uptime().saturating_add(duration))
    }

    /// Executes one request with the default options.
    async fn call<T: Send + 'static>(&self, request: Request<'_>, read: Read<T>) -> Result<T, Error> {
        Ok(self.call_with(request, Call::default(), read).await?.0)
    }

    async fn call_with<T: Send + 'static>(
        &self,
        request: Request<'_>,
        call: Call,
        read: Read<T>,
    ) -> Result<(T, Origin), Error> {
        // A request for one node, such as a scan's next page, cannot outlast that node.
        if self.persists && call.only.is_none() {
            // The box keeps the futures of all other calls small.
            return Box::pin(self.persist(request, call, read)).await;
        }
        self.call_once(request, call, read).await
    }

    /// Executes one request within one timeout.
    async fn call_once<T: Send + 'static>(
        &self,
        request: Request<'_>,
        call: Call,
        read: Read<T>,
    ) -> Result<(T, Origin), Error> {
        let background = self.background();
        let turn = background.turn(&request).await?;
        background.submit(turn, self.cluster, request, call, read).await
    }
}

impl Caller for AsyncClient {
    fn ask<T: Send + 'static>(
        &mut self,
        request: Request<'_>,
        call: Call,
        read: Read<T>,
    ) -> impl Future<Output = Result<(T, Origin), Error>> + Send {
        self.call_with(request, call, read)
    }

    fn close_view(&mut self, view: ViewId, holder: EndpointId) {
        self.background().close_view(view, holder);
    }
}

impl fmt::Debug for AsyncClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AsyncClient").field("settings", &self.shared.settings).finish_non_exhaustive()
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.background.release();
    }
}
