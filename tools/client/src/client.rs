//! The simple, blocking interface: one request at a time.

use std::borrow::Cow;
use std::time::Duration;

use protocol::command::{Batch, Command, Operation};
use protocol::receipt::Receipt;
use protocol::reply::{Fate, MemberStatus, NodeStatus, Reply, ReplyBody, Status};
use protocol::request::{LogLevel, Request};
use protocol::transaction::Action;
use protocol::{ClusterId, Index};

use crate::access::Access;
use crate::caller::{self, Call, run};
use crate::error::Error;
use crate::machine::{EndpointId, Number, Token};
use crate::opened_leases::OpenedLeases;
use crate::pipeline::{Completion, Pipeline, Settings, Submission};
use crate::text::debug_with_text;

/// A blocking client for one thread.
#[derive(Debug)]
pub struct Client {
    pipeline: Pipeline,
    last_token: u64,
    pub(crate) opened_leases: OpenedLeases,
}

/// The result of a successful write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Written {
    /// Whether the write created the key.
    pub created: bool,
    /// The log index of the write.
    pub revision: Index,
}

/// The result of a successful request, with its timing breakdown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explained {
    /// For a write: whether the write created the key.
    pub created: bool,
    /// The log index of a write, or the applied index that a read saw.
    pub revision: Index,
    /// The timing breakdown, or `None` if the node was already tracing another request.
    pub receipt: Option<Receipt>,
}

/// A key's value with its revisions and version.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// The value.
    pub value: Vec<u8>,
    /// The log index of the last write to the key.
    pub revision: Index,
    /// The log index at which the key was created.
    pub create_revision: Index,
    /// The number of writes to the key since its creation. A new key has version 1.
    pub version: u64,
}

debug_with_text!(Entry { value as Text, revision, create_revision, version });

impl Entry {
    /// Returns the value as text. Bytes that are not UTF-8 become replacement characters.
    pub fn text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.value)
    }
}

/// One node in a cluster's status.
#[derive(Clone, Debug)]
pub struct NodeReport {
    /// The node's `host:port` for clients.
    pub address: String,
    /// The node's status, or the error that prevented reading it.
    pub status: Result<NodeStatus, Error>,
}

impl Client {
    /// Creates a client. Connections are opened when an operation first needs them.
    ///
    /// Fails with [`std::io::ErrorKind::InvalidInput`] if all endpoints are malformed. Panics if `settings` has no endpoint.
    pub fn new(settings: Settings) -> std::io::Result<Self> {
        Self::with_access(settings, Access::default())
    }

    /// Like [`Client::new`], but with TLS or a login.
    pub fn with_access(settings: Settings, access: Access) -> std::io::Result<Self> {
        Ok(Self {
            pipeline: Pipeline::with_access(settings, access)?,
            last_token: 0,
            opened_leases: OpenedLeases::default(),
        })
    }

    /// Returns the underlying pipeline.
    pub fn pipeline(&mut self) -> &mut Pipeline {
        &mut self.pipeline
    }

    /// Creates a key. Fails with [`Status::Exists`] if the key exists, unlike [`Self::update`].
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<Written, Error> {
        self.write(Command::Put { key, value })
            .map_err(|error| error.about(Action::Change(Operation::Put { key, value })))
    }

    /// Creates or replaces a key.
    pub fn update(&mut self, key: &[u8], value: &[u8]) -> Result<Written, Error> {
        self.write(Command::Update { key, value })
    }

    /// Removes a key. Fails with [`Status::NotFound`] if the key does not exist.
    pub fn remove(&mut self, key: &[u8]) -> Result<Written, Error> {
        run(caller::remove(self, key))
    }

    /// Removes a key if it exists, and returns whether it did.
    pub fn remove_if_exists(&mut self, key: &[u8]) -> Result<bool, Error> {
        run(caller::remove_if_exists(self, key))
    }

    /// Creates or replaces a key if its revision is `expected`, where 0 means that the key must not exist. Otherwise fails with
    /// [`Status::ConditionFailed`].
    pub fn compare_and_set(&mut self, key: &[u8], expected: Index, value: &[u8]) -> Result<Written, Error> {
        self.write(Command::CompareAndSet { key, expected, value })
    }

    /// Adds `by` to a value that is stored as decimal text and returns the sum. A missing key counts as 0.
    pub fn increment(&mut self, key: &[u8], by: i64) -> Result<(i64, Written), Error> {
        self.call(Request::Write(Command::Increment { key, by }), Call::default(), sum)?
    }

    /// Applies all operations of a batch atomically at one revision. If one fails, none is applied.
    #[doc(hidden)]
    pub fn batch(&mut self, batch: Batch<'_>) -> Result<Written, Error> {
        self.write(Command::Batch(batch))
    }

    /// Queries the outcome of an earlier write. After the answer [`Fate::Never`], the write can no longer be executed.
    pub fn outcome(&mut self, number: Number) -> Result<Fate, Error> {
        run(caller::outcome(self, number))
    }

    pub(crate) fn write(&mut self, command: Command<'_>) -> Result<Written, Error> {
        self.call(Request::Write(command), Call::default(), written)
    }

    /// Reads a key. Returns `None` if the key does not exist.
    pub fn get(&mut self, key: &[u8]) -> Result<Option<Entry>, Error> {
        run(caller::get(self, key))
    }

    /// Returns the status of the node at `address`.
    #[doc(hidden)]
    pub fn status_of(&mut self, address: &str) -> Result<NodeStatus, Error> {
        let only = self.pipeline.endpoint(address);
        let call = Call { only, timeout: Some(self.pipeline.settings().timeout), ..Call::default() };
        self.call(Request::Status, call, |reply| match &reply.body {
            ReplyBody::Status(status) => (**status).clone(),
            _ => NodeStatus::default(),
        })
    }

    /// Executes a write or a single-key read and returns its timing breakdown. If `address` is given, only that node is used.
    #[doc(hidden)]
    pub fn explain(&mut self, request: Request<'_>, address: Option<&str>) -> Result<Explained, Error> {
        let only = address.and_then(|address| self.pipeline.endpoint(address));
        let call = Call { only, explain: true, ..Call::default() };
        let (done, receipt) = self.call(request, call, |reply| {
            let receipt = Some(reply.trailer).filter(|trailer| !trailer.is_empty()).map(Receipt::decode);
            (written(reply), receipt.transpose())
        })?;
        let receipt = receipt.map_err(|_| Error::unexpected("the receipt cannot be read"))?;
        Ok(Explained { created: done.created, revision: done.revision, receipt })
    }

    /// Reads or changes the server log filter of the node at `address`, and returns the active filter.
    #[doc(hidden)]
    pub fn log_level(&mut self, address: &str, wanted: LogLevel<'_>) -> Result<String, Error> {
        let only = self.pipeline.endpoint(address);
        let call = Call { only, repeatable: true, ..Call::default() };
        self.call(Request::LogLevel(wanted), call, |reply| match reply.body {
            ReplyBody::Message(filter) => filter.to_owned(),
            _ => String::new(),
        })
    }

    /// Asks the node at `address` for a report on what the cluster holds or does, and returns its JSON. The queries are those of the admin
    /// port's `/api/`, such as `clients`.
    #[doc(hidden)]
    pub fn diagnostics(&mut self, address: &str, query: &str) -> Result<String, Error> {
        let call = Call { only: self.pipeline.endpoint(address), ..Call::default() };
        let report = self.call(Request::Diagnostics { query }, call, |reply| match reply.body {
            ReplyBody::Message(json) => Some(json.to_owned()),
            _ => None,
        })?;
        report.ok_or_else(|| Error::unexpected("the reply has no report"))
    }

    /// Returns the status of every node. The configured endpoints are queried first, in parallel. Any other members that they report are
    /// then queried in the same way.
    #[doc(hidden)]
    pub fn status_all(&mut self) -> Vec<NodeReport> {
        let mut reports = self.ask_status(&self.pipeline.settings().endpoints.clone(), Pipeline::endpoint);
        loop {
            let named = not_asked(&reports);
            if named.is_empty() {
                return reports;
            }
            let addresses: Vec<String> = named.iter().map(|(_, member)| member.client_address.clone()).collect();
            let answers = self.ask_status(&addresses, Pipeline::named_endpoint);
            reports.extend(answers.into_iter().zip(named).map(|(report, (cluster, member))| {
                match report.status {
                    // From this client's network, the address reaches a different node than it does inside the cluster.
                    Ok(status) if !is_of(&status, cluster, &member) => {
                        NodeReport { status: Err(Error::wrong_node(&report.address)), ..report }
                    }
                    _ => report,
                }
            }));
        }
    }

    fn ask_status(
        &mut self,
        addresses: &[String],
        endpoint: fn(&mut Pipeline, &str) -> Option<EndpointId>,
    ) -> Vec<NodeReport> {
        let mut tokens = Vec::new();
        for address in addresses {
            self.last_token += 1;
            let only = endpoint(&mut self.pipeline, address);
            tokens.push(Token(self.last_token));
            self.pipeline.submit(Submission { only, ..Submission::new(Token(self.last_token), Request::Status) });
        }
        let mut answers: Vec<Option<Result<NodeStatus, Error>>> = tokens.iter().map(|_| None).collect();
        while answers.iter().any(Option::is_none) {
            let mut done = |completion: Completion<'_>| {
                let Some(position) = tokens.iter().position(|token| *token == completion.token) else { return };
                answers[position] = Some(completion.result.map(|reply| match reply.body {
                    ReplyBody::Status(status) => *status,
                    _ => NodeStatus::default(),
                }));
            };
            if let Err(error) = self.pipeline.poll(POLL_TIMEOUT, &mut done) {
                let failed = || Some(Err(Error::cannot_wait(&error)));
                answers.iter_mut().filter(|answer| answer.is_none()).for_each(|answer| *answer = failed());
            }
        }
        let answers = answers.into_iter().flatten();
        addresses.iter().zip(answers).map(|(address, status)| NodeReport { address: address.clone(), status }).collect()
    }

    /// Submits one operation and waits until it completes. The state machine enforces the deadline.
    pub(crate) fn call<T>(
        &mut self,
        request: Request<'_>,
        call: Call,
        take: impl Fn(&Reply<'_>) -> T,
    ) -> Result<T, Error> {
        self.last_token += 1;
        let token = Token(self.last_token);
        let cluster = self.opened_leases.cluster_of(&request).unwrap_or(call.cluster);
        self.pipeline.submit_to(cluster, call.submission(token, request));
        let mut end = None;
        while end.is_none() {
            let mut done = |completion: Completion<'_>| {
                if completion.token == token {
                    end = Some(completion.result.map(|reply| take(&reply)));
                }
            };
            if let Err(error) = self.pipeline.poll(POLL_TIMEOUT, &mut done) {
                return Err(Error::cannot_wait(&error));
            }
        }
        end.expect("the loop ends with it")
    }
}

/// Returns the members listed in `reports` that have not answered and whose address has not been tried, each with its cluster id.
fn not_asked(reports: &[NodeReport]) -> Vec<(ClusterId, MemberStatus)> {
    let answers = || reports.iter().filter_map(|report| report.status.as_ref().ok());
    let mut missing: Vec<(ClusterId, MemberStatus)> = Vec::new();
    for (cluster, member) in answers().flat_map(|status| status.members.iter().map(|member| (status.cluster, member))) {
        let address = &member.client_address;
        let is_known = answers().any(|status| is_of(status, cluster, member))
            || reports.iter().any(|report| report.address == *address)
            || missing.iter().any(|(_, known)| known.client_address == *address);
        if !is_known {
            missing.push((cluster, member.clone()));
        }
    }
    missing
}

/// Returns whether `status` comes from `member`. The cluster id 0 (not formed yet) matches any cluster.
fn is_of(status: &NodeStatus, cluster: ClusterId, member: &MemberStatus) -> bool {
    let unformed = ClusterId(0);
    // A node under etcd's flags has no client address and no id of its own until it has joined.
    let is_empty_node = |own: &&MemberStatus| status.cluster == unformed && own.client_address.is_empty();
    let is_same = match status.members.iter().find(|own| own.id == status.id).filter(is_empty_node) {
        Some(own) => own.peer_address == member.peer_address,
        None => status.id == member.id,
    };
    is_same && (status.cluster == cluster || [status.cluster, cluster].contains(&unformed))
}

/// The timeout of a single poll. The caller keeps polling until its operation completes.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) fn written(reply: &Reply<'_>) -> Written {
    Written { created: reply.header.status == Status::Created, revision: reply.header.revision }
}

/// Reads the reply to an increment.
pub(crate) fn sum(reply: &Reply<'_>) -> Result<(i64, Written), Error> {
    match reply.body {
        ReplyBody::Number(sum) => Ok((sum, written(reply))),
        _ => Err(Error::unexpected("an increment was answered without its sum")),
    }
}

/// Copies an entry out of a reply.
pub fn owned(versioned: &protocol::reply::Versioned<'_>) -> Entry {
    Entry {
        value: versioned.value.to_vec(),
        revision: versioned.revision,
        create_revision: versioned.create_revision,
        version: versioned.version,
    }
}
