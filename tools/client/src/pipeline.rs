//! The pipelined interface: a [`Driver`] that polls its own sockets on the caller's thread.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "waiting needs a clock")]

use std::io;
use std::time::{Duration, Instant};

use mio::{Events, Poll};
use protocol::ClusterId;
use protocol::reply::Reply;
use protocol::request::{ReadMode, Request};

use crate::access::Access;
use crate::address::check_some_endpoint;
use crate::driver::{Driver, Encoded, Origin, deadline};
use crate::error::Error;
use crate::machine::{EndpointId, Token};
use crate::names::{NAMES, Names};

/// The settings of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The `host:port` or `unix:PATH` addresses of nodes, tried in this order. The client learns more addresses from redirects.
    pub endpoints: Vec<String>,
    /// The timeout of each operation, including retries. Less than 1.5 s may not outlast a failover.
    ///
    /// The client leaves a node that has been silent for a second, however short its calls are. After another second
    /// it connects anew, and so follows a name that has moved to another address.
    pub timeout: Duration,
    /// Whether to follow redirects to the leader. If `false`, a redirect is returned as an error that names the leader.
    pub follow_redirects: bool,
    /// Whether to number writes in a session, so that they can be retried and still execute only once. Without a session, a write
    /// whose reply is lost fails with "outcome unknown". Sessions require `follow_redirects`.
    pub sessions: bool,
    /// How long to wait for one connection.
    pub connect_timeout: Duration,
    /// How long all known endpoints must be unreachable before operations fail early. With `None`, operations wait until their deadline.
    pub unreachable_patience: Option<Duration>,
    /// The seed for the random jitter of retry delays. Any value is valid.
    pub seed: u64,
}

impl Settings {
    /// Returns the default settings: a timeout of five seconds, with redirects and sessions enabled.
    pub fn new(endpoints: Vec<String>) -> Self {
        Self {
            endpoints,
            timeout: Duration::from_secs(5),
            follow_redirects: true,
            sessions: true,
            connect_timeout: Duration::from_secs(1),
            unreachable_patience: None,
            seed: 0,
        }
    }
}

/// One operation for [`Pipeline::submit`].
#[derive(Clone, Copy, Debug)]
pub struct Submission<'a> {
    /// The caller's id for the operation, returned in its [`Completion`].
    pub token: Token,
    /// The request, which the pipeline copies.
    pub request: Request<'a>,
    /// The consistency level, if the request is a read.
    pub read_mode: ReadMode,
    /// Marks a write as safe to execute twice. Such a write needs no session and is retried after an unknown outcome until its deadline.
    pub repeatable: bool,
    /// If set, the request is sent only to this endpoint.
    pub only: Option<EndpointId>,
    /// Overrides [`Settings::timeout`].
    pub timeout: Option<Duration>,
    /// Requests a timing breakdown in the reply ([`protocol::receipt`]).
    pub explain: bool,
}

impl<'a> Submission<'a> {
    /// Creates a submission with default options.
    pub fn new(token: Token, request: Request<'a>) -> Self {
        Self {
            token,
            request,
            read_mode: ReadMode::Linearizable,
            repeatable: false,
            only: None,
            timeout: None,
            explain: false,
        }
    }
}

/// The result of one operation, borrowed from the connection's buffer.
#[derive(Debug)]
pub struct Completion<'a> {
    /// The token of the [`Submission`].
    pub token: Token,
    /// The node's reply if its status is 2xx, and otherwise an error.
    pub result: Result<Reply<'a>, Error>,
}

/// The connections and the session of a [`Client`](crate::Client). All work happens inside its method calls, except DNS
/// lookups, which run in background threads.
#[derive(Debug)]
pub struct Pipeline {
    driver: Driver,
    poll: Poll,
    events: Events,
    /// Operations that were too large to send and have not been returned to the caller yet.
    unsent: Vec<(Token, Error)>,
}

const EVENTS: usize = 64;

impl Pipeline {
    /// Creates a pipeline. Connections are opened when an operation first needs them.
    ///
    /// Fails with [`io::ErrorKind::InvalidInput`] if all endpoints are malformed. Panics if `settings` has no endpoint.
    #[doc(hidden)]
    pub fn new(settings: Settings) -> io::Result<Self> {
        Self::with_access(settings, Access::default())
    }

    /// Like [`Pipeline::new`], but with TLS or a login.
    #[doc(hidden)]
    pub fn with_access(settings: Settings, access: Access) -> io::Result<Self> {
        check_some_endpoint(&settings.endpoints).map_err(|why| io::Error::new(io::ErrorKind::InvalidInput, why))?;
        Ok(Self {
            driver: Driver::new(settings, access, Names::default(), mio::Token(0)),
            poll: Poll::new()?,
            events: Events::with_capacity(EVENTS),
            unsent: Vec::new(),
        })
    }

    /// Encodes and queues an operation. [`Self::poll`] sends all queued operations in one write. A request that is too large for any
    /// node is not sent, and `poll` returns its error like any other completion.
    ///
    /// Panics if an operation with the same token is in flight.
    #[doc(hidden)]
    pub fn submit(&mut self, submission: Submission<'_>) {
        self.submit_to(ClusterId(0), submission);
    }

    /// Like [`Self::submit`], for an operation that only this cluster may get. The id 0 allows all.
    pub(crate) fn submit_to(&mut self, cluster: ClusterId, submission: Submission<'_>) {
        match Encoded::measure(&submission.request) {
            Ok(_) => {
                let encoded = Encoded::new(&submission, self.driver.spare_buffer()).bound_to(cluster);
                self.driver.submit(submission.token, encoded, self.poll.registry());
            }
            Err(error) => self.unsent.push((submission.token, error)),
        }
    }

    /// Sends queued requests and waits up to `wait` for at least one completion. Calls `done` for every available completion, in
    /// any order, and returns their number. With `Duration::ZERO`, this does not block.
    ///
    /// Fails only if polling the sockets fails.
    #[doc(hidden)]
    pub fn poll(&mut self, wait: Duration, done: &mut dyn FnMut(Completion<'_>)) -> io::Result<usize> {
        let until = deadline(wait);
        let mut count = self.unsent.len();
        for (token, error) in self.unsent.drain(..) {
            done(Completion { token, result: Err(error) });
        }
        let done = &mut |completion: Completion<'_>, _| done(completion);
        loop {
            count += self.driver.flush(self.poll.registry(), done);
            let left = until.saturating_duration_since(Instant::now());
            let timeout = if count > 0 { Duration::ZERO } else { left.min(self.driver.time_to_next_deadline()) };
            match self.poll.poll(&mut self.events, Some(timeout)) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => result?,
            }
            let registry = self.poll.registry();
            for event in &self.events {
                match event.token() {
                    NAMES => self.driver.take_names(registry),
                    _ => count += self.driver.take_event(event, registry, done),
                }
            }
            self.driver.tick(registry);
            count += self.driver.flush(registry, done);
            if count > 0 || Instant::now() >= until || self.driver.pending() == 0 {
                return Ok(count);
            }
        }
    }

    /// Hints that the next write is probably the only one. That write then needs one commit instead of three, because no entries are needed
    /// to open and close a session. The write is still executed only once. Further writes open a session as usual.
    pub fn expect_single_write(&mut self) {
        self.driver.expect_single_write();
    }

    /// Restricts the client to the cluster of the first node that answers, and treats endpoints of other clusters as unreachable. Use this
    /// when the endpoints are guessed. By default, the client accepts a new cluster at the same addresses, such as one restored from a backup.
    #[doc(hidden)]
    pub fn stay_in_one_cluster(&mut self) {
        self.driver.stays_in_cluster = true;
    }

    /// Sends all reads and writes to the cluster that gets the first of them. If another cluster takes its place, they fail with
    /// [`Reason::WrongCluster`](crate::Reason::WrongCluster). Use this if the operations are parts of one task.
    #[doc(hidden)]
    pub fn keep_data_in_one_cluster(&mut self) {
        self.driver.keeps_data_in_one_cluster = true;
    }

    /// Returns the id of the cluster that has answered, or 0 before the first answer.
    #[doc(hidden)]
    pub fn cluster(&self) -> ClusterId {
        self.driver.cluster
    }

    /// Returns the number of operations that have been submitted but not completed.
    #[doc(hidden)]
    pub fn pending(&self) -> usize {
        self.driver.pending() + self.unsent.len()
    }

    /// Returns the endpoint id of an address, for [`Submission::only`]. Returns `None` if the endpoint table is full.
    #[doc(hidden)]
    pub fn endpoint(&mut self, address: &str) -> Option<EndpointId> {
        self.driver.endpoint(address)
    }

    /// Like `endpoint`, for an address reported by a node. Such an endpoint is not used if it leads to another cluster.
    pub(crate) fn named_endpoint(&mut self, address: &str) -> Option<EndpointId> {
        self.driver.named_endpoint(address)
    }

    /// The `host:port` of an endpoint.
    #[doc(hidden)]
    pub fn address(&self, endpoint: EndpointId) -> &str {
        self.driver.address(endpoint)
    }

    /// Returns the endpoint whose reply was most recently returned to the caller.
    #[doc(hidden)]
    pub fn last_answered(&self) -> EndpointId {
        self.driver.last_answered.endpoint
    }

    pub(crate) fn last_origin(&self) -> Origin {
        self.driver.last_answered
    }

    /// Returns the pipeline's settings.
    #[doc(hidden)]
    pub fn settings(&self) -> &Settings {
        &self.driver.settings
    }

    /// Changes [`Settings::timeout`] for the operations that are submitted from now on.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.driver.settings.timeout = timeout;
    }

    /// Returns the pipeline's TLS settings and credentials.
    #[doc(hidden)]
    pub fn access(&self) -> &Access {
        &self.driver.access
    }
}
