//! Admin requests that wait for another thread. Other requests, such as `/livez`, are answered in the meantime.

use std::sync::{Arc, OnceLock};

use base::mailbox::Parking;

use crate::net::sockets::Key;

/// The results that connections wait for.
pub(super) struct Pending<T> {
    waiting: Vec<(Key, Arc<OnceLock<T>>)>,
    parking: Arc<Parking>,
}

impl<T: Clone + Send + Sync + 'static> Pending<T> {
    /// `parking` wakes the admin thread.
    pub(super) fn new(parking: Arc<Parking>) -> Pending<T> {
        Pending { waiting: Vec::new(), parking }
    }

    /// Returns the connections whose result has arrived.
    pub(super) fn finished(&self) -> impl Iterator<Item = Key> + '_ {
        self.waiting.iter().filter(|(_, result)| result.get().is_some()).map(|(key, _)| *key)
    }

    pub(super) fn contains(&self, key: Key) -> bool {
        self.waiting.iter().any(|(other, _)| *other == key)
    }

    pub(super) fn forget(&mut self, key: Key) {
        self.waiting.retain(|(other, _)| *other != key);
    }

    /// Takes the connection's result, if it has arrived.
    pub(super) fn take(&mut self, key: Key) -> Option<T> {
        let result = self.waiting.iter().find(|(other, _)| *other == key)?.1.get()?.clone();
        self.forget(key);
        Some(result)
    }

    /// Begins work with `start`, which either returns the result at once, or has another thread pass it to the given function.
    pub(super) fn begin(&mut self, key: Key, start: impl FnOnce(Box<dyn FnOnce(T) + Send>) -> Option<T>) -> Option<T> {
        let (slot, parking) = (Arc::new(OnceLock::new()), self.parking.clone());
        let filled = slot.clone();
        let result = start(Box::new(move |result| {
            filled.get_or_init(|| result);
            parking.notify();
        }));
        self.waiting.extend(result.is_none().then_some((key, slot)));
        result
    }
}
