//! A value whose changes futures can wait for.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Mutex;
use std::task::{Poll, Waker};

use super::lock;

#[derive(Default)]
pub(crate) struct Observed<T>(Mutex<State<T>>);

#[derive(Default)]
struct State<T> {
    value: T,
    observers: BTreeMap<u64, Waker>,
    last_observer: u64,
}

/// Removes its waker when the waiting future is dropped, as `select!` does in each round of a loop.
struct Observer<'a, T> {
    observed: &'a Observed<T>,
    id: Option<u64>,
}

impl<T> Observed<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Mutex::new(State { value, observers: BTreeMap::new(), last_observer: 0 }))
    }

    pub(crate) fn read<R>(&self, read: impl FnOnce(&T) -> R) -> R {
        read(&lock(&self.0).value)
    }

    pub(crate) fn update<R>(&self, change: impl FnOnce(&mut T) -> R) -> R {
        let mut state = lock(&self.0);
        let result = change(&mut state.value);
        let observers = std::mem::take(&mut state.observers);
        drop(state);
        observers.into_values().for_each(Waker::wake);
        result
    }

    /// Waits until `holds` is true of the value. It is checked now and after each update.
    pub(crate) async fn until(&self, holds: impl Fn(&T) -> bool) {
        let mut observer = Observer { observed: self, id: None };
        poll_fn(|context| {
            let mut state = lock(&self.0);
            if holds(&state.value) {
                return Poll::Ready(());
            }
            state.last_observer += 1;
            let id = *observer.id.get_or_insert(state.last_observer);
            state.observers.insert(id, context.waker().clone());
            Poll::Pending
        })
        .await;
    }
}

impl<T> Drop for Observer<'_, T> {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            lock(&self.observed.0).observers.remove(&id);
        }
    }
}
