//! The thread's loop: one poll for all connections, and one batch of messages in each turn.

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;
use std::time::Duration;

use mio::{Events, Poll};
use protocol::reply::{Effect, NodeStatus, ReplyBody};
use protocol::request::Request;
use slab::Slab;

use super::call::{Responder, Submitted};
use super::gate::{LAPSE, Load};
use super::health::{ConnectionState, Health};
use super::inbox::Message;
use super::tasks::Tasks;
use super::watches::Watches;
use super::{Background, Class, Observed, cancelled, lock, stopped};
use crate::access::Access;
use crate::caller::Call;
use crate::clock::uptime;
use crate::driver::{Driver, Origin};
use crate::error::Error;
use crate::limits::{READ_BYTES_PER_TURN_MAX, UNSENT_BYTES_MAX};
use crate::machine::Token;
use crate::names::{NAMES, Names};
use crate::pipeline::{Completion, Settings};
use crate::watch::MEMBERS_INTERVAL;

/// The number of poll tokens of each driver. The watches have the tokens after those of the lanes.
pub(super) const TOKENS_PER_DRIVER: usize = 1 << 20;
const EVENTS: usize = 256;

/// A driver with its own connections, which are opened when they are first needed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lane {
    Calls,
    /// A node reads a connection's requests in order, so a renewal would wait behind writes that it holds back.
    Renewals,
    /// The questions about late leases. Renewals close their connection when it is silent, and these must not.
    Probes,
}

const LANES: [Lane; 3] = [Lane::Calls, Lane::Renewals, Lane::Probes];

pub(super) struct EventLoop {
    poll: Poll,
    events: Events,
    /// One driver for each [`Lane`].
    drivers: [Driver; 3],
    calls: Calls,
    watches: Watches,
    tasks: Tasks,
    batch: Vec<Message>,
    members_due: Duration,
    /// The values to set when no call is in flight.
    drains: Vec<Arc<Observed<bool>>>,
    is_released: bool,
}

/// The calls in flight, and what their completions have brought in this turn.
struct Calls {
    background: Arc<Background>,
    /// The responders by token.
    responders: Slab<Responder>,
    /// One tally for each [`Class`].
    tallies: [Tally; 3],
    wakers: Vec<Waker>,
    health: Health,
    /// The node that has acknowledged a write or a renewal.
    way_to_leader: Option<(Lane, Origin)>,
    status: Option<Box<NodeStatus>>,
}

/// The completions of one class of calls.
#[derive(Default)]
struct Tally {
    completed: Load,
    /// Whether the cluster has served a call in this turn.
    is_served: bool,
    /// An error of this turn that shows that the cluster does not serve.
    outage: Option<Error>,
    last_served: Duration,
}

impl EventLoop {
    pub(super) fn new(
        background: Arc<Background>,
        poll: Poll,
        bell: &Arc<mio::Waker>,
        settings: &Settings,
        access: &Access,
    ) -> Self {
        let driver = |position: usize| {
            let names = Names::with_waker(Arc::clone(bell));
            Driver::new(settings.clone(), access.clone(), names, mio::Token(position * TOKENS_PER_DRIVER))
        };
        let mut drivers = LANES.map(|lane| driver(lane as usize));
        drivers.iter_mut().for_each(|driver| driver.read_bytes_max = READ_BYTES_PER_TURN_MAX);
        Self {
            poll,
            events: Events::with_capacity(EVENTS),
            drivers,
            calls: Calls {
                background,
                responders: Slab::new(),
                tallies: Default::default(),
                wakers: Vec::new(),
                health: Health::default(),
                way_to_leader: None,
                status: None,
            },
            watches: Watches::new(driver(LANES.len()), mio::Token((LANES.len() + 1) * TOKENS_PER_DRIVER)),
            tasks: Tasks::default(),
            batch: Vec::new(),
            members_due: Duration::ZERO,
            drains: Vec::new(),
            is_released: false,
        }
    }

    /// Runs until the client is released and its last calls, such as the closing of leases, have completed.
    pub(super) fn run(mut self) {
        let inbox = Arc::clone(&self.calls.background.inbox);
        loop {
            self.take_messages();
            let timeout = self.advance();
            let is_idle = inbox.fall_asleep();
            if is_idle && self.is_released && self.drivers[Lane::Calls as usize].pending() == 0 {
                return;
            }
            let timeout = if is_idle { timeout } else { Duration::ZERO };
            match self.poll.poll(&mut self.events, Some(timeout)) {
                Err(error) if error.kind() != ErrorKind::Interrupted => {
                    return log::error!("the client's thread stops, because it cannot wait for its sockets: {error}");
                }
                _ => inbox.wake_up(),
            }
            self.take_events();
        }
    }

    fn take_messages(&mut self) {
        let mut batch = std::mem::take(&mut self.batch);
        self.calls.background.inbox.take(&mut batch);
        // A call that was dropped before one of these was made must not be sent after it.
        self.cancel_calls();
        for message in batch.drain(..) {
            match message {
                Message::Call(submitted) => drop(self.submit(submitted)),
                Message::Watch(command) => self.watches.take_command(command),
                Message::Spawn(task) => self.tasks.spawn(task, &self.calls.background.inbox),
                Message::Wake(task) => self.tasks.poll(task),
                Message::Reschedule => {}
                Message::Monitor => self.calls.health.monitor(),
                Message::Drain(is_drained) => self.drains.push(is_drained),
                Message::Release => self.is_released = true,
            }
        }
        self.batch = batch;
    }

    /// Ends the retries of the calls that have been cancelled. One pass serves any number of them.
    fn cancel_calls(&mut self) {
        if self.calls.background.inbox.take_cancellations() {
            let is_cancelled = |token: Token| self.calls.responders[token.0 as usize].is_cancelled();
            self.drivers.iter_mut().for_each(|driver| driver.cancel(is_cancelled, self.poll.registry()));
        }
    }

    fn submit(&mut self, Submitted { mut encoded, node, mut responder }: Submitted) -> Token {
        let lane = match responder.turn {
            _ if node.is_some() => Lane::Probes,
            Some(turn) if turn.class == Class::Renewal => Lane::Renewals,
            _ => Lane::Calls,
        };
        let driver = &mut self.drivers[lane as usize];
        if let Some(address) = node {
            encoded.only = driver.endpoint(&address);
        }
        let is_cancelled = responder.is_cancelled();
        responder.is_submitted = !is_cancelled;
        let token = Token(self.calls.responders.insert(responder) as u64);
        if is_cancelled {
            let origin = driver.last_answered;
            self.calls.complete(lane, Completion { token, result: Err(cancelled()) }, origin);
        } else {
            driver.submit(token, encoded, self.poll.registry());
        }
        token
    }

    fn take_events(&mut self) {
        self.cancel_calls();
        let registry = self.poll.registry();
        for (lane, driver) in LANES.into_iter().zip(&mut self.drivers) {
            driver.read_on(registry, &mut |completion, origin| self.calls.complete(lane, completion, origin));
        }
        for event in &self.events {
            if event.token() == NAMES {
                self.drivers.iter_mut().for_each(|driver| driver.take_names(registry));
                self.watches.take_names(registry);
            } else if let Some(&lane) = LANES.get(event.token().0 / TOKENS_PER_DRIVER) {
                let done = &mut |completion: Completion<'_>, origin| self.calls.complete(lane, completion, origin);
                self.drivers[lane as usize].take_event(event, registry, done);
            } else {
                self.watches.take_event(event, registry);
            }
        }
    }

    /// Sends the requests, handles timeouts and wakes the tasks. Returns how long the thread may wait.
    fn advance(&mut self) -> Duration {
        self.cancel_calls();
        let now = uptime();
        if now >= self.members_due && self.calls.tallies.iter().any(|tally| tally.is_served) {
            self.members_due = now + MEMBERS_INTERVAL;
            self.submit(Submitted::own(Request::Status, Call::default()));
        }
        let registry = self.poll.registry();
        let has_reached = self.drivers.iter().any(Driver::has_reached) || self.watches.has_reached();
        self.calls.background.has_reached.store(has_reached, Ordering::Relaxed);
        let mut timeout = self.watches.advance(now, has_reached, registry, &mut self.calls.wakers);
        for (lane, driver) in LANES.into_iter().zip(&mut self.drivers) {
            driver.tick(registry);
            driver.close_congested(UNSENT_BYTES_MAX, registry);
            driver.flush(registry, &mut |completion, origin| self.calls.complete(lane, completion, origin));
            timeout = timeout.min(driver.time_to_next_deadline());
        }
        for status in self.calls.status.take().into_iter().chain(self.watches.take_status()) {
            self.drivers.iter_mut().for_each(|driver| driver.learn_members(&status));
            self.watches.learn_members(&status);
        }
        if let Some((lane, origin)) = self.calls.way_to_leader.take() {
            let mut node = lock(&self.calls.background.way_to_leader);
            self.drivers[lane as usize].address(origin.endpoint).clone_into(&mut node.address);
            node.cluster = origin.cluster;
        }
        timeout = timeout.min(self.check_health(now));
        self.publish_state();
        self.end_drains();
        timeout.min(self.calls.wake(now, self.drivers[Lane::Calls as usize].settings.timeout))
    }

    /// Sends a check if one is due, and returns how long the thread may wait.
    fn check_health(&mut self, now: Duration) -> Duration {
        if self.is_released || self.calls.background.is_closed() {
            return Duration::MAX;
        }
        let left = self.calls.health.take_check(now);
        if left.is_zero() {
            // This is the cheapest read that needs a majority and no permission.
            self.calls.health.check = Some(self.submit(Submitted::own(Request::History, Call::default())));
        }
        left
    }

    fn publish_state(&mut self) {
        let is_open = self.drivers.iter().any(Driver::is_any_open) || self.watches.is_any_open();
        if let Some(state) = self.calls.health.take_change(is_open) {
            *lock(&self.calls.background.state) = state;
        }
    }

    fn end_drains(&mut self) {
        if !self.drains.is_empty() && self.calls.responders.iter().all(|(_, responder)| responder.turn.is_none()) {
            self.drivers[Lane::Calls as usize].close_session();
            self.drains.drain(..).for_each(|is_drained| is_drained.update(|is_drained| *is_drained = true));
        }
    }
}

impl Calls {
    fn complete(&mut self, lane: Lane, Completion { token, result }: Completion<'_>, origin: Origin) {
        let responder = self.responders.remove(token.0 as usize);
        let is_check = self.health.check.take_if(|check| *check == token).is_some();
        if is_check || responder.turn.is_some() && !responder.is_cancelled() {
            self.health.record(result.as_ref().err());
        }
        if let Some(turn) = responder.turn {
            let tally = &mut self.tallies[turn.class as usize];
            tally.completed = tally.completed.plus(Load::of(turn.bytes));
            match &result {
                Err(_) if responder.is_cancelled() => {}
                Err(error) if error.is_transient() => tally.outage = Some(error.clone()),
                _ => tally.is_served = true,
            }
            if result.is_ok() && turn.class != Class::Read {
                self.way_to_leader = Some((lane, origin));
            }
        } else if let (Lane::Calls, Ok(ReplyBody::Status(status))) = (lane, result.as_ref().map(|reply| &reply.body)) {
            self.status = Some(status.clone());
        }
        self.wakers.extend(responder.respond(result, origin, &self.background.inbox));
    }

    /// Wakes the tasks whose calls, turns or timers have come. Returns how long the thread may wait for the others.
    fn wake(&mut self, now: Duration, call_timeout: Duration) -> Duration {
        let mut timeout = self.background.timers.fire(now, &mut self.wakers);
        for (gate, tally) in self.background.gates.iter().zip(&mut self.tallies) {
            if std::mem::take(&mut tally.is_served) {
                tally.last_served = now;
            }
            // A call waits for its turn as long as the line moves. In an outage, a long line would fail only bit by bit.
            let since = now.saturating_sub(call_timeout);
            if let Some(error) = tally.outage.take().filter(|_| tally.last_served <= since) {
                gate.fail(since, error, &mut self.wakers);
            }
            if gate.invite(std::mem::take(&mut tally.completed), now, &mut self.wakers) {
                timeout = timeout.min(LAPSE);
            }
        }
        self.wakers.drain(..).for_each(Waker::wake);
        timeout
    }
}

/// Leaves no task waiting, even if the thread ends with a panic. The calls and watches fail as they are dropped.
impl Drop for Calls {
    fn drop(&mut self) {
        *lock(&self.background.state) = ConnectionState::Closed;
        self.background.inbox.stop();
        self.background.timers.stop(&mut self.wakers);
        for gate in &self.background.gates {
            gate.fail(Duration::MAX, stopped(Effect::None), &mut self.wakers);
        }
        self.wakers.drain(..).for_each(Waker::wake);
    }
}
