//! Bounds the calls in flight. Further calls wait in order of arrival, before their requests are copied.
//!
//! When there is free capacity, the thread *invites* as many waiters as fit. An invitation is not a reservation, because
//! a future may never be polled again: a buffered stream does not poll its futures while its consumer waits for another
//! call. Invitations therefore lapse, and a waiter that comes too late returns to its place in the line.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Mutex;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use protocol::reply::{Effect, Status};

use super::inbox::{Inbox, Message};
use super::lock;
use crate::clock::uptime;
use crate::error::{Error, More};
use crate::limits::IN_FLIGHT_BYTES_MAX;

/// The interval at which unused invitations lapse.
pub(super) const LAPSE: Duration = Duration::from_millis(10);

pub(super) struct Gate {
    calls_max: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    in_flight: Load,
    /// An estimate of the waiters that were invited and have not been polled since.
    invited: Load,
    next_lapse: Duration,
    waiting: BTreeMap<Ticket, Waiter>,
    last_serial: u64,
    /// The error of the waiters that arrived up to this time.
    failure: Option<(Duration, Error)>,
}

/// A number of calls and the size of their requests.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    calls: usize,
    bytes: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Ticket {
    arrived: Duration,
    serial: u64,
}

struct Waiter {
    bytes: usize,
    waker: Waker,
}

struct Enter<'a> {
    gate: &'a Gate,
    inbox: &'a Inbox,
    bytes: usize,
    /// The place in the line. If the line does not have the ticket, the waiter has been invited or has failed.
    ticket: Option<Ticket>,
}

impl Gate {
    pub(super) fn new(calls_max: usize) -> Self {
        Self { calls_max, state: Mutex::default() }
    }

    /// Waits until a request of this size fits, and counts it as in flight.
    pub(super) fn enter<'a>(&'a self, bytes: usize, inbox: &'a Inbox) -> impl Future<Output = Result<(), Error>> + 'a {
        Enter { gate: self, inbox, bytes, ticket: None }
    }

    /// Gives back the capacity of a call that has entered, but is not sent.
    pub(super) fn leave(&self, bytes: usize) {
        let mut wakers = Vec::new();
        self.invite(Load::of(bytes), uptime(), &mut wakers);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Frees the capacity of the `completed` calls, and invites waiters. Returns whether others still wait, in which case
    /// this must be called again within [`LAPSE`].
    pub(super) fn invite(&self, completed: Load, now: Duration, wakers: &mut Vec<Waker>) -> bool {
        let mut state = lock(&self.state);
        let State { in_flight, invited, next_lapse, waiting, .. } = &mut *state;
        *in_flight = in_flight.minus(completed);
        if now >= *next_lapse {
            *invited = Load::default();
            *next_lapse = now + LAPSE;
        }
        while let Some(first) = waiting.first_entry() {
            if !self.fits(in_flight.plus(*invited), first.get().bytes) {
                return true;
            }
            let Waiter { bytes, waker } = first.remove();
            *invited = invited.plus(Load::of(bytes));
            wakers.push(waker);
        }
        false
    }

    /// Fails the waiters that arrived up to `time`, with the cause of `error`. Their requests were not sent.
    pub(super) fn fail(&self, time: Duration, error: Error, wakers: &mut Vec<Waker>) {
        let mut state = lock(&self.state);
        let error =
            Error { status: Status::NotExecuted, effect: Effect::None, attempts: 0, more: More::Nothing, ..error };
        state.failure = Some((time, error));
        while let Some(first) = state.waiting.first_entry().filter(|first| first.key().arrived <= time) {
            wakers.push(first.remove().waker);
        }
    }

    fn fits(&self, load: Load, bytes: usize) -> bool {
        load.calls == 0 || load.calls < self.calls_max && load.bytes + bytes <= IN_FLIGHT_BYTES_MAX
    }
}

impl Load {
    pub(super) fn of(bytes: usize) -> Self {
        Self { calls: 1, bytes }
    }

    pub(super) fn plus(self, other: Self) -> Self {
        Self { calls: self.calls + other.calls, bytes: self.bytes + other.bytes }
    }

    fn minus(self, other: Self) -> Self {
        Self { calls: self.calls.saturating_sub(other.calls), bytes: self.bytes.saturating_sub(other.bytes) }
    }
}

impl Future for Enter<'_> {
    type Output = Result<(), Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { gate, inbox, bytes, ticket } = *self;
        let mut state = lock(&gate.state);
        if let Some(waiter) = ticket.and_then(|ticket| state.waiting.get_mut(&ticket)) {
            waiter.waker.clone_from(context.waker());
            return Poll::Pending;
        }
        self.ticket = None;
        let has_turn = if ticket.is_some() {
            state.invited = state.invited.minus(Load::of(bytes));
            gate.fits(state.in_flight, bytes)
        } else {
            state.waiting.is_empty() && gate.fits(state.in_flight.plus(state.invited), bytes)
        };
        let arrived = || ticket.map_or_else(uptime, |ticket| ticket.arrived);
        if (ticket.is_some() || !has_turn)
            && let Some((_, error)) = state.failure.as_ref().filter(|(time, _)| arrived() <= *time)
        {
            return Poll::Ready(Err(error.clone()));
        }
        if has_turn {
            state.in_flight = state.in_flight.plus(Load::of(bytes));
            return Poll::Ready(Ok(()));
        }
        state.last_serial += 1;
        let ticket = Ticket { arrived: arrived(), serial: state.last_serial };
        self.ticket = Some(ticket);
        state.waiting.insert(ticket, Waiter { bytes, waker: context.waker().clone() });
        let is_first = state.waiting.len() == 1;
        drop(state);
        if is_first {
            inbox.send(Message::Reschedule);
        }
        Poll::Pending
    }
}

impl Drop for Enter<'_> {
    fn drop(&mut self) {
        let Some(ticket) = self.ticket else { return };
        let mut state = lock(&self.gate.state);
        if state.waiting.remove(&ticket).is_none() {
            state.invited = state.invited.minus(Load::of(self.bytes));
        }
    }
}
