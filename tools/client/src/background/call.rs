//! One request on its way from a task to the thread, and its result on the way back.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use protocol::command::Command;
use protocol::reply::{Effect, Reply, ReplyBody};
use protocol::request::{Request, ViewId};
use protocol::{ClusterId, SessionId};

use super::inbox::{Inbox, Message};
use super::{Background, Class, Node, closed, lock, stopped};
use crate::caller::{Call, Read};
use crate::driver::{Encoded, Origin};
use crate::error::Error;
use crate::machine::{EndpointId, Token};

/// A request's place among those in flight. It must be passed to [`Background::submit`] before the task waits again.
#[derive(Clone, Copy, Debug)]
#[must_use]
pub(crate) struct Turn {
    pub(super) class: Class,
    pub(super) bytes: usize,
}

/// A call in the inbox.
pub(super) struct Submitted {
    pub(super) encoded: Encoded,
    /// The address of the only node that may answer, for a question about the leases.
    pub(super) node: Option<String>,
    pub(super) responder: Responder,
}

/// The thread's end of a call. If it is dropped without a result, the call fails.
pub(super) struct Responder {
    /// This is `None` if nobody waits for the result.
    slot: Option<Arc<dyn Fill>>,
    /// This is `None` for the client's own few requests, which pass no gate.
    pub(super) turn: Option<Turn>,
    /// Whether the call has left the inbox.
    pub(super) is_submitted: bool,
}

/// The task's end of a call. Dropping it [cancels](Self::cancel) the call.
pub(crate) struct Pending<T> {
    slot: Arc<Slot<T>>,
    /// This is `None` once the call has ended or has been cancelled.
    inbox: Option<Arc<Inbox>>,
}

struct Slot<T> {
    read: Read<T>,
    state: Mutex<State<T>>,
    /// This is published by [`Inbox::report_cancellation`].
    is_cancelled: AtomicBool,
}

struct State<T> {
    result: Option<Result<(T, Origin), Error>>,
    leftover: Leftover,
    waker: Option<Waker>,
}

/// A slot without its result type.
trait Fill: Send + Sync {
    fn fill(&self, result: Result<(&Reply<'_>, Origin), Error>, leftover: Leftover) -> Option<Waker>;

    fn is_cancelled(&self) -> bool;
}

/// A resource that a reply has opened in the cluster. It is closed again unless the task takes the result.
struct Leftover(Option<(Opened, Arc<Inbox>)>);

enum Opened {
    View(ViewId, EndpointId),
    Lease(SessionId, ClusterId),
}

impl Background {
    /// Waits until the request may be in flight.
    pub(crate) async fn turn(&self, request: &Request<'_>) -> Result<Turn, Error> {
        let is_refused = || self.is_closed() && !matches!(request, Request::Write(Command::CloseLease { .. }));
        if is_refused() {
            return Err(closed());
        }
        let bytes = Encoded::measure(request)?;
        let class = match request {
            Request::Write(Command::KeepLeases(_)) => Class::Renewal,
            Request::Write(_) => Class::Write,
            _ => Class::Read,
        };
        let gate = &self.gates[class as usize];
        gate.enter(bytes, &self.inbox).await?;
        // Closing waits only for the calls in flight.
        if is_refused() {
            gate.leave(bytes);
            return Err(closed());
        }
        Ok(Turn { class, bytes })
    }

    /// Sends a request to a node of `cluster`, or of the call's own cluster if it has one. The id 0 allows all.
    pub(crate) fn submit<T: Send + 'static>(
        &self,
        turn: Turn,
        cluster: ClusterId,
        request: Request<'_>,
        call: Call,
        read: Read<T>,
    ) -> Pending<T> {
        let (pending, responder) = self.slot(read, Some(turn));
        let encoded = Encoded::new(&call.submission(Token(0), request), Vec::with_capacity(turn.bytes));
        let cluster = if call.cluster == ClusterId(0) { cluster } else { call.cluster };
        let encoded = encoded.bound_to(cluster).resuming(call.resumes);
        self.inbox.send(Message::Call(Submitted { encoded, node: None, responder }));
        pending
    }

    /// Sends a small read to one node, over a connection that neither calls nor renewals use.
    pub(crate) fn submit_to<T: Send + 'static>(
        &self,
        address: &str,
        request: Request<'_>,
        read: Read<T>,
    ) -> Pending<T> {
        self.submit_own_to(address, Submitted::own(request, Call::default()).encoded, read)
    }

    /// Like [`Self::submit_to`], for a query about the leases of `renewal`. The node forwards it unless it leads.
    pub(crate) fn query_leases<T: Send + 'static>(
        &self,
        node: &Node,
        renewal: Command<'_>,
        read: Read<T>,
    ) -> Pending<T> {
        let renewal = Submitted::own(Request::Write(renewal), Call::repeatable());
        self.submit_own_to(&node.address, renewal.encoded.into_lease_query().bound_to(node.cluster), read)
    }

    fn submit_own_to<T: Send + 'static>(&self, address: &str, encoded: Encoded, read: Read<T>) -> Pending<T> {
        let (pending, responder) = self.slot(read, None);
        self.inbox.send(Message::Call(Submitted { encoded, node: Some(address.to_owned()), responder }));
        pending
    }

    pub(crate) fn close_view(&self, view: ViewId, holder: EndpointId) {
        Opened::View(view, holder).close(&self.inbox);
    }

    fn slot<T: Send + 'static>(&self, read: Read<T>, turn: Option<Turn>) -> (Pending<T>, Responder) {
        let state = Mutex::new(State { result: None, leftover: Leftover(None), waker: None });
        let slot = Arc::new(Slot { read, state, is_cancelled: AtomicBool::new(false) });
        let pending = Pending { slot: Arc::clone(&slot), inbox: Some(Arc::clone(&self.inbox)) };
        (pending, Responder { slot: Some(slot), turn, is_submitted: false })
    }
}

impl Submitted {
    /// Creates a call of the client itself, whose result nobody waits for.
    pub(super) fn own(request: Request<'_>, call: Call) -> Self {
        let encoded = Encoded::new(&call.submission(Token(0), request), Vec::new());
        Self { encoded, node: None, responder: Responder { slot: None, turn: None, is_submitted: false } }
    }
}

impl Responder {
    pub(super) fn is_cancelled(&self) -> bool {
        self.slot.as_ref().is_some_and(|slot| slot.is_cancelled())
    }

    /// Stores the result, and returns the waker of the task that waits for it.
    pub(super) fn respond(
        mut self,
        result: Result<Reply<'_>, Error>,
        origin: Origin,
        inbox: &Arc<Inbox>,
    ) -> Option<Waker> {
        let slot = self.slot.take()?;
        let reply = match result {
            Ok(reply) => reply,
            Err(error) => return slot.fill(Err(error), Leftover(None)),
        };
        let opened = match &reply.body {
            ReplyBody::Page(page) => page.view.map(|view| Opened::View(view, origin.endpoint)),
            ReplyBody::Session(terms) => Some(Opened::Lease(terms.id, origin.cluster)),
            _ => None,
        };
        slot.fill(Ok((&reply, origin)), Leftover(opened.map(|opened| (opened, Arc::clone(inbox)))))
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        let Some(slot) = self.slot.take() else { return };
        let is_write = self.turn.is_some_and(|turn| turn.class == Class::Write);
        let error = stopped(if is_write && self.is_submitted { Effect::Unknown } else { Effect::None });
        if let Some(waker) = slot.fill(Err(error), Leftover(None)) {
            waker.wake();
        }
    }
}

impl<T> Pending<T> {
    /// Keeps any further attempt from being sent, even the first. The result still says what the earlier ones have done.
    pub(crate) fn cancel(&mut self) {
        if let Some(inbox) = self.inbox.take() {
            self.slot.is_cancelled.store(true, Ordering::Relaxed);
            inbox.report_cancellation();
        }
    }
}

impl<T> Future for Pending<T> {
    type Output = Result<(T, Origin), Error>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { slot, inbox } = self.get_mut();
        let mut state = lock(&slot.state);
        let Some(result) = state.result.take() else {
            state.waker = Some(context.waker().clone());
            return Poll::Pending;
        };
        state.leftover.0 = None;
        *inbox = None;
        Poll::Ready(result)
    }
}

impl<T> Drop for Pending<T> {
    fn drop(&mut self) {
        self.cancel();
    }
}

impl<T: Send> Fill for Slot<T> {
    fn fill(&self, result: Result<(&Reply<'_>, Origin), Error>, leftover: Leftover) -> Option<Waker> {
        let result = result.map(|(reply, origin)| ((self.read)(reply), origin));
        let mut state = lock(&self.state);
        state.result = Some(result);
        state.leftover = leftover;
        state.waker.take()
    }

    fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Ordering::Relaxed)
    }
}

impl Drop for Leftover {
    fn drop(&mut self) {
        if let Some((opened, inbox)) = self.0.take() {
            opened.close(&inbox);
        }
    }
}

impl Opened {
    fn close(self, inbox: &Inbox) {
        inbox.send(Message::Call(match self {
            Self::View(view, holder) => Submitted::own(Request::CloseView(view), Call::close_view(holder)),
            Self::Lease(lease, cluster) => {
                let close = Submitted::own(Request::Write(Command::CloseLease { lease }), Call::repeatable());
                Submitted { encoded: close.encoded.bound_to(cluster), ..close }
            }
        }));
    }
}
