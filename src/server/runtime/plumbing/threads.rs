//! Starting, waking and stopping threads.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use base::mailbox::{Batch, Parking, Receiver, Sender, ThreadPark, Wake, link};
use mio::{Events, Poll, Waker};

use crate::net::sockets::WAKER;

/// The means by which a thread sleeps, is woken and is stopped. A handle is created before its thread starts, so that
/// links to the thread can be set up first.
pub(in crate::runtime) struct ThreadHandle<W> {
    /// The poll or park in which the thread sleeps.
    pub(in crate::runtime) wait: W,
    /// Wakes the thread.
    pub(in crate::runtime) parking: Arc<Parking>,
    pub(in crate::runtime) stop: StopSwitch,
}

/// The stop flag of one thread. It cannot be reset.
#[derive(Clone)]
pub struct StopSwitch {
    asked: Arc<AtomicBool>,
    parking: Arc<Parking>,
}

impl StopSwitch {
    /// Creates the flag for the thread that sleeps in `parking`.
    pub fn new(parking: Arc<Parking>) -> StopSwitch {
        StopSwitch { asked: Arc::new(AtomicBool::new(false)), parking }
    }

    /// Asks the thread to stop, and wakes it. The fence in `notify` ensures that a thread about to sleep sees the flag.
    pub fn ask(&self) {
        self.asked.store(true, Ordering::Release);
        self.parking.notify();
    }

    pub fn wake(&self) {
        self.parking.notify();
    }

    /// Whether the thread was asked to stop. The thread must also check this before it sleeps.
    pub fn is_asked(&self) -> bool {
        self.asked.load(Ordering::Acquire)
    }
}

/// A thread that is joined at shutdown.
pub(in crate::runtime) struct Running {
    thread: JoinHandle<()>,
    stop: StopSwitch,
}

/// Wakes a thread that sleeps in its poll.
struct PollWaker(Waker);

impl Wake for PollWaker {
    fn wake(&self) {
        if let Err(error) = self.0.wake() {
            // The eventfd cannot be written, so the thread would never wake up. There is no way to recover.
            panic!("a thread cannot be woken: {error}");
        }
    }
}

impl ThreadHandle<Poll> {
    /// Creates the waiting state for a thread that polls sockets.
    pub(in crate::runtime) fn in_poll() -> io::Result<ThreadHandle<Poll>> {
        let poll = Poll::new()?;
        let waker = Waker::new(poll.registry(), WAKER)?;
        Ok(ThreadHandle::new(poll, Parking::new(Arc::new(PollWaker(waker)))))
    }

    /// Waits for events, then marks the thread as awake. A signal ends the wait without events. `who` names the thread if it panics.
    pub(in crate::runtime) fn poll(&mut self, events: &mut Events, timeout: Option<Duration>, who: &str) {
        if let Err(error) = self.wait.poll(events, timeout) {
            assert!(error.kind() == io::ErrorKind::Interrupted, "{who} cannot poll: {error}");
            events.clear();
        }
        self.parking.awake();
    }
}

impl ThreadHandle<Arc<ThreadPark>> {
    /// Creates the waiting state for a thread without sockets.
    pub(in crate::runtime) fn in_park() -> ThreadHandle<Arc<ThreadPark>> {
        let park = Arc::new(ThreadPark::default());
        ThreadHandle::new(park.clone(), Parking::new(park))
    }
}

impl<W> ThreadHandle<W> {
    fn new(wait: W, parking: Arc<Parking>) -> ThreadHandle<W> {
        ThreadHandle { wait, stop: StopSwitch::new(parking.clone()), parking }
    }

    /// Creates a link from this thread to `other`.
    pub(in crate::runtime) fn link_to<B: Batch, O>(&self, other: &ThreadHandle<O>) -> (Sender<B>, Receiver<B>) {
        link(other.parking.clone(), self.parking.clone())
    }
}

pub(in crate::runtime) fn spawn(
    name: &str,
    stop: StopSwitch,
    run: impl FnOnce() + Send + 'static,
) -> io::Result<Running> {
    let thread = std::thread::Builder::new().name(name.to_owned()).spawn(run)?;
    Ok(Running { thread, stop })
}

impl Running {
    /// Wakes the thread, so that it notices a change in shared state.
    pub(in crate::runtime) fn wake(&self) {
        self.stop.wake();
    }
}

/// Stops a group of threads. All are signalled before the first is joined, so that they finish their requests in flight in parallel.
pub(in crate::runtime) fn end(group: Vec<Running>) {
    group.iter().for_each(|running| running.stop.ask());
    for Running { thread, .. } in group {
        // `join` cannot fail: a panic would already have exited the process.
        let _ = thread.join();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    /// Each of two threads exits only after the other was also asked to stop.
    #[test]
    fn the_threads_of_a_group_are_all_asked_before_one_is_waited_for() {
        let switches: Vec<StopSwitch> = (0..2).map(|_| ThreadHandle::in_park().stop).collect();
        let (sender, receiver) = std::sync::mpsc::channel();
        let group = (0..2).map(|number: usize| {
            let (other, sender) = (switches[1 - number].clone(), sender.clone());
            let run = move || {
                let deadline = Instant::now() + Duration::from_secs(10);
                while !other.is_asked() && Instant::now() < deadline {
                    std::thread::yield_now();
                }
                sender.send(other.is_asked()).expect("somebody listens");
            };
            spawn("test", switches[number].clone(), run).expect("a thread")
        });
        end(group.collect());
        assert_eq!(receiver.iter().take(2).collect::<Vec<_>>(), [true, true]);
    }
}
