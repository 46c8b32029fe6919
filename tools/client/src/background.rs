//! The thread of an [`AsyncClient`](crate::AsyncClient), and what the tasks share with it.
//!
//! A call waits at a [`Gate`] until it may be in flight, is encoded on its own task, and goes to the [`Inbox`]. The
//! thread takes the whole inbox in each turn, so the calls of many tasks share one system call. It copies each reply
//! into the call's slot and wakes the task. It also serves the [`watches`], and runs the futures that renew leases and
//! clean up after dropped values.

mod call;
mod event_loop;
mod feed;
mod gate;
mod health;
mod inbox;
mod observed;
mod tasks;
mod timers;
mod watches;

use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;

use protocol::ClusterId;
use protocol::reply::{Effect, Status};

use crate::access::Access;
use crate::error::{Cause, Error};
use crate::limits::{READS_MAX, RENEWALS_MAX, WRITES_MAX};
use crate::names::NAMES;
use crate::pipeline::Settings;
pub(crate) use call::Pending;
use event_loop::EventLoop;
pub(crate) use feed::{Reader, Subscription};
use gate::Gate;
pub use health::ConnectionState;
use inbox::{Inbox, Message};
pub(crate) use observed::Observed;
use timers::Timers;

pub(crate) type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The state that the tasks share with the thread.
pub(crate) struct Background {
    inbox: Arc<Inbox>,
    /// One gate for each [`Class`].
    gates: [Gate; 3],
    timers: Timers,
    /// The node that last acknowledged a write or a renewal: the leader, or a follower that forwards to it.
    way_to_leader: Mutex<Node>,
    state: Mutex<ConnectionState>,
    /// Whether the program has asked for `state`, so that the thread checks the cluster while there are no calls.
    is_monitored: AtomicBool,
    /// Whether any node has ever accepted a connection. Until then, the endpoints may be wrong.
    has_reached: AtomicBool,
    /// Whether the program has closed the client. Only the closing of leases is still sent then.
    is_closed: AtomicBool,
}

/// A node, as this client has reached it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Node {
    pub(crate) address: String,
    pub(crate) cluster: ClusterId,
}

/// The kinds of calls. Each has its own limits, so that none waits for another kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    Read,
    Write,
    Renewal,
}

impl Background {
    /// Starts the thread, which runs until [`Self::release`] is called and the calls in flight have completed.
    pub(crate) fn start(settings: &Settings, access: &Access) -> io::Result<Arc<Self>> {
        let poll = mio::Poll::new()?;
        let bell = Arc::new(mio::Waker::new(poll.registry(), NAMES)?);
        let background = Arc::new(Self {
            inbox: Arc::new(Inbox::new(Arc::clone(&bell))),
            gates: [READS_MAX, WRITES_MAX, RENEWALS_MAX].map(Gate::new),
            timers: Timers::default(),
            way_to_leader: Mutex::default(),
            state: Mutex::default(),
            is_monitored: AtomicBool::new(false),
            has_reached: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
        });
        let event_loop = EventLoop::new(Arc::clone(&background), poll, &bell, settings, access);
        std::thread::Builder::new().name("raftkv-client".to_owned()).spawn(move || event_loop.run())?;
        Ok(background)
    }

    pub(crate) fn release(&self) {
        self.inbox.send(Message::Release);
    }

    /// Refuses further calls, and ends all watches.
    pub(crate) fn close(&self) {
        // The mutex of the leases orders this against the opening of a lease.
        self.is_closed.store(true, Ordering::Relaxed);
        self.inbox.send(Message::Watch(watches::Command::Close));
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    pub(crate) fn has_reached(&self) -> bool {
        self.has_reached.load(Ordering::Relaxed)
    }

    /// Waits until no call is in flight, and the session has been closed. This never ends if the thread has stopped.
    pub(crate) async fn drain(&self) {
        let is_drained = Arc::new(Observed::new(false));
        self.inbox.send(Message::Drain(Arc::clone(&is_drained)));
        is_drained.until(|is_drained| *is_drained).await;
    }

    pub(crate) fn state(&self) -> ConnectionState {
        if self.is_closed() {
            return ConnectionState::Closed;
        }
        if !self.is_monitored.swap(true, Ordering::Relaxed) {
            self.inbox.send(Message::Monitor);
        }
        lock(&self.state).clone()
    }

    /// Runs a future on the thread.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.inbox.send(Message::Spawn(Box::pin(task)));
    }

    /// Waits until [`uptime`](crate::clock::uptime) has reached `time`.
    pub(crate) fn sleep_until(&self, time: Duration) -> impl Future<Output = ()> + '_ {
        self.timers.sleep_until(time, &self.inbox)
    }

    pub(crate) fn way_to_leader(&self) -> Node {
        lock(&self.way_to_leader).clone()
    }
}

/// Returns the result of the future that is ready first, and drops the other. If both are ready, `first` wins.
pub(crate) async fn race<T>(first: impl Future<Output = T>, second: impl Future<Output = T>) -> T {
    let mut first = pin!(first);
    let mut second = pin!(second);
    poll_fn(|context| match first.as_mut().poll(context) {
        Poll::Pending => second.as_mut().poll(context),
        ready => ready,
    })
    .await
}

/// Runs `work` until it ends, or returns `None` when `end` does. If both are ready, `end` wins.
pub(crate) async fn unless<T>(end: impl Future<Output = ()>, work: impl Future<Output = T>) -> Option<T> {
    let end = async {
        end.await;
        None
    };
    race(end, async { Some(work.await) }).await
}

/// Locks a mutex even if it is poisoned. Under these mutexes only the executor's wakers can panic, and the state is
/// consistent then.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the error for whatever needs a client that has been closed.
pub(crate) fn closed() -> Error {
    Error::new(
        Status::NotExecuted,
        Effect::None,
        Cause::Local,
        "the client has been closed; create a new client".to_owned(),
    )
}

/// Returns the error for a call that was cancelled before it was sent.
fn cancelled() -> Error {
    Error::new(Status::NotExecuted, Effect::None, Cause::Local, "the call was cancelled, and was not sent".to_owned())
}

/// Returns the error for whatever needs the thread after it has failed.
pub(crate) fn stopped(effect: Effect) -> Error {
    let status = if effect == Effect::None { Status::NotExecuted } else { Status::Unknown };
    Error::new(status, effect, Cause::Local, "the client's thread has stopped; create a new client".to_owned())
}
