//! Timers on the clock that includes system suspend.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Mutex;
use std::task::{Poll, Waker};
use std::time::Duration;

use super::inbox::{Inbox, Message};
use super::lock;
use crate::clock::uptime;
use crate::coordination::POLL_INTERVAL;

#[derive(Default)]
pub(super) struct Timers(Mutex<State>);

#[derive(Default)]
struct State {
    /// The sleepers by their time and a serial number.
    sleepers: BTreeMap<(Duration, u64), Waker>,
    last_serial: u64,
    /// Whether the thread is gone. No sleep waits then.
    is_stopped: bool,
}

/// Removes its timer when the sleeping future is dropped.
struct Sleeper<'a> {
    timers: &'a Timers,
    key: Option<(Duration, u64)>,
}

impl Timers {
    pub(super) async fn sleep_until(&self, time: Duration, inbox: &Inbox) {
        let mut sleeper = Sleeper { timers: self, key: None };
        poll_fn(|context| {
            let mut state = lock(&self.0);
            if state.is_stopped || uptime() >= time {
                return Poll::Ready(());
            }
            let is_earliest = state.sleepers.first_key_value().is_none_or(|((first, _), _)| time < *first);
            state.last_serial += 1;
            let key = *sleeper.key.get_or_insert((time, state.last_serial));
            state.sleepers.insert(key, context.waker().clone());
            drop(state);
            if is_earliest {
                inbox.send(Message::Reschedule);
            }
            Poll::Pending
        })
        .await;
    }

    /// Collects the wakers of the timers that are due, and returns how long the thread may wait. That time is short
    /// while any timer runs, because the timeout of a poll does not count system suspend.
    pub(super) fn fire(&self, now: Duration, wakers: &mut Vec<Waker>) -> Duration {
        let mut state = lock(&self.0);
        while let Some(first) = state.sleepers.first_entry() {
            let (time, _) = *first.key();
            if time > now {
                return POLL_INTERVAL.min(time - now);
            }
            wakers.push(first.remove());
        }
        Duration::MAX
    }

    pub(super) fn stop(&self, wakers: &mut Vec<Waker>) {
        lock(&self.0).is_stopped = true;
        self.fire(Duration::MAX, wakers);
    }
}

impl Drop for Sleeper<'_> {
    fn drop(&mut self) {
        if let Some(key) = self.key {
            lock(&self.timers.0).sleepers.remove(&key);
        }
    }
}
