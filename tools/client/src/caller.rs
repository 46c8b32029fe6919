//! The interface that the blocking and the async client share: sending one request and getting its reply.
//!
//! Procedures of several requests, such as a scan or finding a lock's holder, are written once, as async functions over
//! a [`Caller`]. The futures of the blocking client are always ready, so [`run`] needs no executor for them.

use std::future::{Future, ready};
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use protocol::ClusterId;
use protocol::command::{Command, Operation};
use protocol::reply::{Fate, Reason, Reply, ReplyBody, Status};
use protocol::request::{ReadMode, Request, ViewId};
use protocol::transaction::Action;

use crate::client::{Client, Entry, Written, owned, written};
use crate::driver::Origin;
use crate::error::Error;
use crate::machine::{EndpointId, Number, Token};
use crate::pipeline::Submission;

/// How long the release of a view may take. If it fails, the node releases the idle view after a timeout.
const CLOSE_VIEW_TIMEOUT: Duration = Duration::from_millis(200);

/// Copies the wanted part of a successful reply out of the connection's buffer.
pub(crate) type Read<T> = fn(&Reply<'_>) -> T;

pub(crate) trait Caller: Send {
    /// Executes one request. Returns what `read` made of the reply, and the node that answered.
    fn ask<T: Send + 'static>(
        &mut self,
        request: Request<'_>,
        call: Call,
        read: Read<T>,
    ) -> impl Future<Output = Result<(T, Origin), Error>> + Send;

    /// Releases the view of an unfinished scan.
    fn close_view(&mut self, view: ViewId, holder: EndpointId);
}

/// Per-call overrides of the client's settings.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Call {
    pub(crate) read_mode: ReadMode,
    pub(crate) repeatable: bool,
    pub(crate) only: Option<EndpointId>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) explain: bool,
    /// The number under which this write has failed with an unknown outcome before. Only the async client sets it.
    pub(crate) resumes: Option<Number>,
    /// The cluster that has given the ids or revisions in the request, or 0 if it has none.
    pub(crate) cluster: ClusterId,
}

/// The caller of a procedure that carries ids or revisions from one request to the next. All its requests go to the
/// cluster that has answered the first.
#[derive(Debug)]
pub(crate) struct InOneCluster<C> {
    caller: C,
    pub(crate) cluster: ClusterId,
}

impl<C: Caller> InOneCluster<C> {
    pub(crate) fn new(caller: C) -> Self {
        Self { caller, cluster: ClusterId(0) }
    }

    /// Executes one request with the default options.
    pub(crate) async fn call<T: Send + 'static>(&mut self, request: Request<'_>, read: Read<T>) -> Result<T, Error> {
        Ok(self.ask(request, Call::default(), read).await?.0)
    }
}

impl<C: Caller> Caller for InOneCluster<C> {
    async fn ask<T: Send + 'static>(
        &mut self,
        request: Request<'_>,
        call: Call,
        read: Read<T>,
    ) -> Result<(T, Origin), Error> {
        let (value, origin) = self.caller.ask(request, Call { cluster: self.cluster, ..call }, read).await?;
        self.cluster = origin.cluster;
        Ok((value, origin))
    }

    fn close_view(&mut self, view: ViewId, holder: EndpointId) {
        self.caller.close_view(view, holder);
    }
}

impl Call {
    /// Returns the options for a request that is safe to execute twice.
    pub(crate) fn repeatable() -> Self {
        Self { repeatable: true, ..Self::default() }
    }

    /// Returns the options for releasing a view.
    pub(crate) fn close_view(holder: EndpointId) -> Self {
        Self { only: Some(holder), timeout: Some(CLOSE_VIEW_TIMEOUT), ..Self::default() }
    }

    pub(crate) fn submission(self, token: Token, request: Request<'_>) -> Submission<'_> {
        let Self { read_mode, repeatable, only, timeout, explain, resumes: _, cluster: _ } = self;
        Submission { token, request, read_mode, repeatable, only, timeout, explain }
    }
}

impl Caller for Client {
    fn ask<T: Send + 'static>(
        &mut self,
        request: Request<'_>,
        call: Call,
        read: Read<T>,
    ) -> impl Future<Output = Result<(T, Origin), Error>> + Send {
        ready(self.call(request, call, read).map(|value| (value, self.pipeline().last_origin())))
    }

    fn close_view(&mut self, view: ViewId, holder: EndpointId) {
        let _ = self.call(Request::CloseView(view), Call::close_view(holder), |_| ());
    }
}

impl<C: Caller> Caller for &mut C {
    fn ask<T: Send + 'static>(
        &mut self,
        request: Request<'_>,
        call: Call,
        read: Read<T>,
    ) -> impl Future<Output = Result<(T, Origin), Error>> + Send {
        C::ask(self, request, call, read)
    }

    fn close_view(&mut self, view: ViewId, holder: EndpointId) {
        C::close_view(self, view, holder);
    }
}

/// Runs a procedure whose caller is a blocking [`Client`].
pub(crate) fn run<T>(procedure: impl Future<Output = T>) -> T {
    match pin!(procedure).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => unreachable!("the blocking client answers before it returns"),
    }
}

/// Reads a key. Returns `None` if the key does not exist.
pub(crate) async fn get(caller: &mut impl Caller, key: &[u8]) -> Result<Option<Entry>, Error> {
    let read: Read<_> = |reply| match &reply.body {
        ReplyBody::Value(versioned) => Some(owned(versioned)),
        _ => None,
    };
    if_found(caller.ask(Request::Get { key }, Call::default(), read).await)
}

/// Turns the error for a missing key into `None`.
pub(crate) fn if_found<T>(answer: Result<(Option<T>, Origin), Error>) -> Result<Option<T>, Error> {
    match answer {
        Ok((found, _)) => Ok(found),
        Err(error) if error.status == Status::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Queries the outcome of an earlier write.
pub(crate) async fn outcome(caller: &mut impl Caller, number: Number) -> Result<Fate, Error> {
    let Number { cluster, session, sequence } = number;
    let query = Request::Write(Command::QueryOutcome { session, sequence });
    match caller.ask(query, Call { cluster, ..Call::default() }, fate).await {
        Ok((fate, _)) => fate,
        // The session has ended with its cluster.
        Err(error) if error.reason == Reason::WrongCluster => Ok(Fate::SessionExpired),
        Err(error) => Err(error),
    }
}

pub(crate) fn fate(reply: &Reply<'_>) -> Result<Fate, Error> {
    match reply.body {
        ReplyBody::Fate(fate) => Ok(fate),
        _ => Err(Error::unexpected("the outcome query got an unexpected reply")),
    }
}

/// Removes a key that must exist.
pub(crate) async fn remove(caller: &mut impl Caller, key: &[u8]) -> Result<Written, Error> {
    let answer = caller.ask(Request::Write(Command::Remove { key }), Call::default(), written).await;
    Ok(answer.map_err(|error| error.about(Action::Change(Operation::Remove { key })))?.0)
}

/// Removes a key, and returns whether it existed.
pub(crate) async fn remove_if_exists(caller: &mut impl Caller, key: &[u8]) -> Result<bool, Error> {
    let answer = caller.ask(Request::Write(Command::Remove { key }), Call::default(), |_| Some(())).await;
    Ok(if_found(answer)?.is_some())
}
