//! The load of three API servers on a filled store, from one thread and without an allocation per request.
//!
//! ```text
//! schedule --> Load sends --> lines --> the store --> lines --> state --> audit, tally
//! ```
//!
//! Each API server has a line for each resource, with one watch. One more line carries compactions, logins and the
//! extra counts. In an open loop, latency counts from the time at which a write was due.

mod audit;
mod lines;
mod schedule;
mod state;
mod tally;
mod upkeep;

use std::io;
use std::time::Duration;

use etcd_wire::messages::TxnRequest;
use net::Caller;
use net::grpc::{Method, path};
use net::nanos;

pub use tally::Tally;

use super::dataset::Dataset;
use super::objects::Stamp;
use super::plan::{API_SERVERS, Action, EVENTS_PER_LEASE, Pace, Plan, RESOURCES, Resource};
use crate::interrupt;
use crate::machine::process::{Monitored, Usage};
use crate::messages::{Delete, Get, HasRevision, Operation, Put};
use crate::progress::{Progress, Whole};
use audit::Stage;
use lines::Lines;
use schedule::Schedule;
use state::{State, Task};
use upkeep::Upkeep;

struct Load<'a, 'd> {
    plan: &'d Plan,
    lines: Lines<'d>,
    state: State<'a, 'd>,
    upkeep: Upkeep,
    schedule: Schedule,
    txn: Method,
    /// The API server that sends the next write.
    next_server: usize,
    /// Until when each resource last had to wait for the store, or `u64::MAX` while it waits. That time is not the
    /// generator's lateness.
    blocked_at: [u64; Resource::ALL.len()],
    /// The end of the measured interval.
    end: u64,
}

/// The interval of the work that needs no exact time.
const SWEEP_NS: u64 = 100_000_000;
/// How long after the end an open loop still sends the writes that were due before it.
const GRACE: Duration = Duration::from_secs(5);

/// Runs the load and returns what it has counted, with the resources that were used in the measured interval.
pub fn run(dataset: &mut Dataset<'_>, servers: &Monitored) -> io::Result<(Tally, Usage)> {
    let mut load = Load::new(dataset)?;
    load.start_watches()?;
    let mut progress = Progress::start("kubernetes", Whole::Time(load.plan.warm_up + load.plan.duration));
    load.write_until(nanos(load.plan.warm_up), &mut progress)?;
    let before = servers.read();
    load.write_until(load.end, &mut progress)?;
    let used = servers.used_since(&before);
    drop(progress);
    let tally = load.drain()?;
    interrupt::check()?;
    Ok((tally, used))
}

impl<'a, 'd> Load<'a, 'd> {
    fn new(dataset: &'a mut Dataset<'d>) -> io::Result<Self> {
        let plan = dataset.plan;
        let caller = Caller::connect(dataset.endpoints, 0)?;
        let clients = (0..API_SERVERS * RESOURCES).map(|line| line / RESOURCES).chain([0]);
        let end = nanos(plan.warm_up + plan.duration);
        Ok(Load {
            plan,
            lines: Lines::new(dataset.endpoints, clients)?,
            upkeep: Upkeep::new(dataset, caller.token()),
            state: State::new(dataset, Tally::new(nanos(plan.warm_up)..end)),
            // A closed loop takes only the order of the writes from the schedule.
            schedule: Schedule::new(if let Pace::Rate(rate) = plan.pace { rate } else { 1.0 }),
            txn: Method::new(path::TXN, caller.token()),
            next_server: 0,
            blocked_at: [0; Resource::ALL.len()],
            end,
        })
    }

    /// Opens all lines and waits until their watches are created. The load's clock starts then.
    fn start_watches(&mut self) -> io::Result<()> {
        let timeout = self.state.dataset.endpoints.call_timeout();
        while self.state.watchers.iter().any(|watcher| watcher.stage != Stage::Created) {
            interrupt::check()?;
            if let Some(why) = self.state.tally.failures.keys().next() {
                return Err(io::Error::other(format!("the watches could not be started: {why}")));
            }
            if self.lines.now() > nanos(timeout) {
                let seconds = timeout.as_secs();
                return Err(io::Error::other(format!("the watches were not created within {seconds} s")));
            }
            self.lines.maintain(&mut self.state);
            self.upkeep.request_watches(&mut self.lines, &mut self.state);
            self.lines.exchange(self.lines.now() + SWEEP_NS, &mut self.state)?;
        }
        self.lines.restart_clock();
        Ok(())
    }

    fn write_until(&mut self, end: u64, progress: &mut Progress) -> io::Result<()> {
        let mut now = self.lines.now();
        while now < end && !interrupt::is_requested() {
            if self.upkeep.sweep_if_due(now, &mut self.lines, &mut self.state) {
                progress.show(self.state.tally.acknowledged);
            }
            if let Some(token) = self.state.token.take() {
                self.txn = Method::new(path::TXN, Some(&token));
                self.upkeep.use_token(&token);
            }
            self.upkeep.send_due(now, &mut self.lines, &mut self.state);
            let next_due = self.send_writes(now);
            self.lines.exchange(next_due.min(end).min(now + SWEEP_NS), &mut self.state)?;
            now = self.lines.now();
        }
        Ok(())
    }

    /// Sends the writes that are overdue, and waits for all replies and events, for as long as some keep arriving.
    fn drain(mut self) -> io::Result<Tally> {
        let endpoints = self.state.dataset.endpoints;
        let began = self.lines.now();
        loop {
            let now = self.lines.now();
            let is_swept = self.upkeep.sweep_if_due(now, &mut self.lines, &mut self.state);
            let may_send = !interrupt::is_requested() && now < self.end + nanos(GRACE);
            let is_sending = may_send && self.unsent() > 0;
            if is_sending {
                self.send_writes(now);
            }
            let is_answered = !is_sending && self.state.calls == 0;
            let timeout = if is_answered { endpoints.timeout } else { endpoints.call_timeout() };
            let is_silent = now > self.state.progressed_at.max(began) + nanos(timeout);
            // Looking at all slots is too slow for every iteration.
            let is_delivered = || is_swept && audit::undelivered(&self.state.dataset.slots) == 0;
            if is_silent || is_answered && (interrupt::is_requested() || is_delivered()) {
                break;
            }
            self.lines.exchange(now + SWEEP_NS, &mut self.state)?;
        }
        self.state.tally.unsent = self.unsent();
        self.lines.close(&mut self.state);
        self.state.tally.undelivered = audit::undelivered(&self.state.dataset.slots);
        Ok(self.state.tally)
    }

    fn unsent(&self) -> u64 {
        match self.plan.pace {
            Pace::Rate(_) => self.schedule.unsent_before(self.end),
            Pace::FlatOut(_) => 0,
        }
    }

    /// Sends the writes that are due and can be sent. Returns when the next is due, unless it waits for a reply.
    fn send_writes(&mut self, now: u64) -> u64 {
        let next_due = match self.plan.pace {
            Pace::Rate(_) => {
                Resource::ALL.map(|resource| self.send_due(resource, now)).into_iter().fold(u64::MAX, u64::min)
            }
            Pace::FlatOut(_) if self.state.is_watch_far_behind() => u64::MAX,
            Pace::FlatOut(depth) => {
                while self.state.writes < depth && self.send_write(self.schedule.next(), now) {}
                u64::MAX
            }
        };
        self.upkeep.renew_lease(self.next_event() / u64::from(EVENTS_PER_LEASE), now, &mut self.lines, &mut self.state);
        next_due
    }

    fn send_due(&mut self, resource: Resource, now: u64) -> u64 {
        loop {
            let due = self.schedule.due(resource);
            if due >= self.end {
                return u64::MAX;
            }
            if due > now {
                return due;
            }
            if !self.send_write(resource, due) {
                self.blocked_at[resource as usize] = u64::MAX;
                return u64::MAX;
            }
            let blocked_at = &mut self.blocked_at[resource as usize];
            *blocked_at = now.min(*blocked_at);
            if self.state.tally.interval.contains(&due) {
                self.state.tally.lateness.record(now - due.max(*blocked_at));
            }
        }
    }

    /// The position of the next event. It goes on counting where the ring of leases starts again.
    fn next_event(&self) -> u64 {
        u64::from(self.plan.events) + self.schedule.sent(Resource::Event)
    }

    /// Sends a resource's next write. Returns `false` if its slot, its lease or all lines must wait for the store.
    fn send_write(&mut self, resource: Resource, due: u64) -> bool {
        let position = if resource == Resource::Event { self.next_event() } else { self.schedule.sent(resource) };
        let lacks_lease =
            resource == Resource::Event && position / u64::from(EVENTS_PER_LEASE) >= self.state.ready_leases;
        let number = (position % u64::from(self.plan.slots(resource))) as u32;
        let lease = self.state.dataset.lease_of(resource, number);
        let Dataset { slots, objects, .. } = &mut *self.state.dataset;
        let slot = &mut slots.of_mut(resource)[number as usize];
        if slot.is_busy || lacks_lease {
            return false;
        }
        for _ in 0..API_SERVERS {
            self.next_server = (self.next_server + 1) % API_SERVERS;
            let Some(mut link) = self.lines.ready(self.next_server * RESOURCES + resource as usize) else { continue };
            let write = slot.writes + 1;
            let (key, value) = objects.build(resource, number, Stamp { write, due });
            let (revision, change) = match resource.action(write) {
                Action::Create => (0, Operation::Put(Put { key, value, lease })),
                Action::Update => (slot.revision, Operation::Put(Put { key, value, lease })),
                Action::Delete => (slot.revision, Operation::Delete(Delete(key))),
            };
            link.call(&self.txn, Task::Write { resource, slot: number, due }, &mut |out| {
                let read = Operation::Get(Get(key));
                TxnRequest::write(out).compare(&HasRevision(key, revision)).success(&change).failure(&read);
            });
            slot.is_busy = true;
            self.state.calls += 1;
            self.state.writes += 1;
            self.schedule.advance(resource);
            return true;
        }
        false
    }
}
