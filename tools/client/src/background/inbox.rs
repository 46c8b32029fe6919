//! The messages from the tasks to the thread. Only the first message to a sleeping thread costs a system call.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use super::call::Submitted;
use super::tasks::TaskId;
use super::watches::Command;
use super::{BoxFuture, Observed, lock};

pub(super) enum Message {
    Call(Submitted),
    Watch(Command),
    Spawn(BoxFuture<'static, ()>),
    Wake(TaskId),
    /// The thread must compute its timeout again.
    Reschedule,
    /// The program has asked for the connection's state for the first time.
    Monitor,
    /// The value is to be set when no call is in flight.
    Drain(Arc<Observed<bool>>),
    /// The last clone of the client is gone.
    Release,
}

pub(super) struct Inbox {
    state: Mutex<State>,
    bell: Arc<mio::Waker>,
    /// Whether a call has been cancelled. This is no message, so that the thread can check it before any step that retries.
    has_cancellations: AtomicBool,
}

#[derive(Default)]
struct State {
    messages: Vec<Message>,
    /// Whether the thread may be waiting in its poll, and the bell has not been rung since.
    is_asleep: bool,
    is_stopped: bool,
}

impl Inbox {
    pub(super) fn new(bell: Arc<mio::Waker>) -> Self {
        Self { state: Mutex::default(), bell, has_cancellations: AtomicBool::new(false) }
    }

    /// Queues a message. If the thread has stopped, the message is dropped, which fails its call or watch.
    pub(super) fn send(&self, message: Message) {
        let mut state = lock(&self.state);
        if state.is_stopped {
            // The message's destructor may send another one.
            drop(state);
            return;
        }
        state.messages.push(message);
        let is_asleep = std::mem::take(&mut state.is_asleep);
        drop(state);
        if is_asleep {
            // Waking fails only if the poll is gone, and the thread with it.
            let _ = self.bell.wake();
        }
    }

    /// Makes the thread look for cancelled calls.
    pub(super) fn report_cancellation(&self) {
        // Releases the call's own flag to `take_cancellations`.
        if !self.has_cancellations.swap(true, Ordering::Release) {
            self.send(Message::Reschedule);
        }
    }

    /// Returns whether a call has been cancelled since the last time.
    pub(super) fn take_cancellations(&self) -> bool {
        self.has_cancellations.swap(false, Ordering::Acquire)
    }

    /// Returns whether the thread may wait in its poll, because there is no message. The next one then rings the bell.
    pub(super) fn fall_asleep(&self) -> bool {
        let mut state = lock(&self.state);
        state.is_asleep = state.messages.is_empty();
        state.is_asleep
    }

    pub(super) fn wake_up(&self) {
        lock(&self.state).is_asleep = false;
    }

    /// Exchanges the messages for the empty `batch`.
    pub(super) fn take(&self, batch: &mut Vec<Message>) {
        std::mem::swap(&mut lock(&self.state).messages, batch);
    }

    /// Drops all messages, now and from now on.
    pub(super) fn stop(&self) {
        let mut state = lock(&self.state);
        state.is_stopped = true;
        let messages = std::mem::take(&mut state.messages);
        drop(state);
        drop(messages);
    }
}
