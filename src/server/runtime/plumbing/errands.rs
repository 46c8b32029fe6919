//! Lets a slow thread run a short function on a thread that owns some state, without that thread ever waiting.

use std::sync::Arc;
use std::time::Duration;

use base::mailbox::Parking;
use crossbeam_channel::{Receiver, Sender, bounded};

use crate::limits::diagnostics::{QUERIES_WAITING_MAX, THREAD_WAIT_MS};

type Errand<T> = Box<dyn FnOnce(&mut T) + Send>;

/// The handle with which other threads run functions on the thread that owns a `T`.
pub(in crate::runtime) struct Errands<T> {
    sender: Sender<Errand<T>>,
    parking: Arc<Parking>,
}

/// The owner's end. The owner must not sleep unless this is empty.
pub(in crate::runtime) struct Inbox<T>(Receiver<Errand<T>>);

/// `parking` wakes the owner.
pub(in crate::runtime) fn errands<T>(parking: Arc<Parking>) -> (Errands<T>, Inbox<T>) {
    let (sender, receiver) = bounded(QUERIES_WAITING_MAX);
    (Errands { sender, parking }, Inbox(receiver))
}

impl<T> Clone for Errands<T> {
    fn clone(&self) -> Self {
        Errands { sender: self.sender.clone(), parking: self.parking.clone() }
    }
}

impl<T> Errands<T> {
    /// Runs `errand` on the owner's thread and waits for its result. Returns `None` if that thread does not get to it in time.
    pub(in crate::runtime) fn run<R: Send + 'static>(
        &self,
        errand: impl FnOnce(&mut T) -> R + Send + 'static,
    ) -> Option<R> {
        let (sender, result) = bounded(1);
        self.sender.try_send(Box::new(move |state| drop(sender.try_send(errand(state))))).ok()?;
        self.parking.notify();
        result.recv_timeout(Duration::from_millis(THREAD_WAIT_MS)).ok()
    }
}

impl<T> Inbox<T> {
    #[inline]
    pub(in crate::runtime) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[inline]
    pub(in crate::runtime) fn take(&self) -> Option<Errand<T>> {
        (!self.is_empty()).then(|| self.0.try_recv().ok())?
    }
}
