//! The async client against real clusters, on an executor that only parks its thread.

mod blocking;
mod calls;
mod cancellation;
mod clean_up;
mod contention;
mod coordination;
mod errors;
mod expiries;
mod health;
mod jobs;
mod mirrors;
mod recreated;
mod registration;
mod settling;
mod short_scans;
mod silence;
mod turns;
mod values;
mod watches;

use std::future::{Future, IntoFuture, poll_fn};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{Thread, ThreadId};
use std::time::{Duration, Instant};

use client::{Access, AsyncClient, Settings};

use crate::harness::{Cluster, LONG};

/// Returns a client for all nodes, with a timeout that suits a busy machine.
fn connect(cluster: &Cluster) -> AsyncClient {
    connect_with(cluster, &cluster.endpoints(), LONG).0
}

/// Returns a client, and a list with the thread of each connection that it opens. The client's thread has ended when it
/// no longer shares the list.
fn connect_with(cluster: &Cluster, endpoints: &str, timeout: Duration) -> (AsyncClient, Arc<Mutex<Vec<ThreadId>>>) {
    let connections = Arc::new(Mutex::new(Vec::new()));
    let own = Arc::clone(&connections);
    let dir = cluster.dir.clone();
    let access = Access::default().renewed_by(move || {
        // The thread may still be closing leases when the test is over, and other tests get the cluster's ports then.
        if !dir.exists() {
            std::panic::resume_unwind(Box::new(()));
        }
        own.lock().expect("no panic").push(std::thread::current().id());
        Access::default()
    });
    let settings = Settings { timeout, ..Settings::new(endpoints.split(',').map(str::to_owned).collect()) };
    (AsyncClient::with_access(settings, access).expect("a client"), connections)
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Runs a future until it ends or `limit` has passed. It is not polled at the limit, so that a lost wake-up shows.
fn within<F: IntoFuture>(limit: Duration, future: F) -> Option<F::Output> {
    let deadline = Instant::now() + limit;
    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
    let mut future = pin!(future.into_future());
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return Some(output);
        }
        std::thread::park_timeout(deadline.saturating_duration_since(Instant::now()));
        if Instant::now() >= deadline {
            return None;
        }
    }
}

/// Runs a future to its end. The bound makes the tests show that the client's futures can move between threads.
#[track_caller]
fn wait<F: IntoFuture<IntoFuture: Send>>(future: F) -> F::Output {
    within(LONG, future).expect("the future ends in time")
}

/// Polls a future once, and returns it unless it has ended.
fn polled_once<F: Future>(future: F) -> Option<Pin<Box<F>>> {
    let mut future = Box::pin(future);
    future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending().then_some(future)
}

/// Polls a future that has to wait.
#[track_caller]
fn started<F: Future>(future: F) -> Pin<Box<F>> {
    polled_once(future).expect("the future waits")
}

/// Runs futures at the same time, and returns their results in the order in which they end.
fn all<F: Future>(futures: impl IntoIterator<Item = F>) -> impl Future<Output = Vec<F::Output>> {
    let mut running: Vec<_> = futures.into_iter().map(Box::pin).collect();
    let mut outputs = Vec::new();
    poll_fn(move |context| {
        running.retain_mut(|future| future.as_mut().poll(context).map(|output| outputs.push(output)).is_pending());
        if running.is_empty() { Poll::Ready(std::mem::take(&mut outputs)) } else { Poll::Pending }
    })
}

fn count(kv: &AsyncClient, prefix: &str) -> u64 {
    wait(kv.scan_prefix(prefix).count()).expect("a count")
}
