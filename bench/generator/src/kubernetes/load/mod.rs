//! The load of three API servers on a filled store, from one thread and without an allocation per request.
//!
//! ```text
//! schedule --> Load sends --> lines --> the store --> lines --> state --> audit, tally
//! ```
//!
//! A *line* is a connection to the store. Each API server has a line for each resource, with one watch. One more line
//! carries compactions, logins and the extra counts. A *slot* is one object, which has at most one write in flight.
//!
//! An open loop sends each write when the schedule says that it is due, and counts its latency from then. A closed loop
//! keeps a fixed number of writes in flight. All times are nanoseconds since the watches were created.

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
    /// Until when each resource last had to wait for the store, or [`NEVER`] while it waits. That time is not the
    /// generator's lateness.
    blocked_until: [u64; Resource::ALL.len()],
    /// The end of the measured interval.
    end: u64,
}

/// A time that does not come by itself, because it depends on a reply.
const NEVER: u64 = u64::MAX;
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
        // Each API server is one client, and the extra line belongs to the first.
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
            blocked_until: [0; Resource::ALL.len()],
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
            let is_swept = self.upkeep.sweep_if_due(now, &mut self.lines, &mut self.state);
            if is_swept {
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
            if is_silent || (is_answered && interrupt::is_requested()) {
                break;
            }
            // Looking at all slots is too slow for every iteration.
            if is_answered && is_swept && audit::undelivered(&self.state.dataset.slots) == 0 {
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

    /// Sends the writes that are due and can be sent. Returns when the next is due.
    fn send_writes(&mut self, now: u64) -> u64 {
        let mut next_due = NEVER;
        match self.plan.pace {
            Pace::Rate(_) => {
                for resource in Resource::ALL {
                    next_due = next_due.min(self.send_due(resource, now));
                }
            }
            Pace::FlatOut(depth) => self.fill_up(depth, now),
        }
        let lease_position = self.position(Resource::Event) / u64::from(EVENTS_PER_LEASE);
        self.upkeep.renew_lease(lease_position, now, &mut self.lines, &mut self.state);
        next_due
    }

    /// The open loop: sends a resource's writes up to `now`, and records how late the generator was with them. Returns
    /// when the next is due.
    fn send_due(&mut self, resource: Resource, now: u64) -> u64 {
        loop {
            let due = self.schedule.due(resource);
            if due >= self.end {
                return NEVER;
            }
            if due > now {
                return due;
            }
            let is_sent = self.try_send(resource, due);
            let blocked_until = &mut self.blocked_until[resource as usize];
            if !is_sent {
                *blocked_until = NEVER;
                return NEVER;
            }
            *blocked_until = now.min(*blocked_until);
            if self.state.tally.interval.contains(&due) {
                self.state.tally.lateness.record(now - due.max(*blocked_until));
            }
        }
    }

    /// The closed loop: sends writes until `depth` are in flight, or the next one must wait.
    fn fill_up(&mut self, depth: usize, now: u64) {
        if self.state.is_watch_far_behind() {
            return;
        }
        while self.state.writes < depth {
            let is_sent = self.try_send(self.schedule.next(), now);
            if !is_sent {
                return;
            }
        }
    }

    /// The position of a resource's next write. It goes on counting where the ring of slots starts again. The events
    /// continue after those with which the store was filled.
    fn position(&self, resource: Resource) -> u64 {
        let filled = if resource == Resource::Event { u64::from(self.plan.events) } else { 0 };
        filled + self.schedule.sent(resource)
    }

    /// Sends a resource's next write. Returns `false` if its slot, its lease or all lines must wait for the store.
    fn try_send(&mut self, resource: Resource, due: u64) -> bool {
        let position = self.position(resource);
        let number = (position % u64::from(self.plan.slots(resource))) as u32;
        let is_busy = self.state.dataset.slots.of_mut(resource)[number as usize].is_busy;
        let lacks_lease =
            resource == Resource::Event && position / u64::from(EVENTS_PER_LEASE) >= self.state.ready_leases;
        if is_busy || lacks_lease {
            return false;
        }
        // The API servers take turns, and one whose line is not ready is skipped.
        for _ in 0..API_SERVERS {
            self.next_server = (self.next_server + 1) % API_SERVERS;
            let is_sent = self.try_send_on(self.next_server * RESOURCES + resource as usize, resource, number, due);
            if is_sent {
                return true;
            }
        }
        false
    }

    /// Sends the next write of the slot `number`, unless the line is not ready. Like an API server, it changes the key
    /// only at the revision that it knows, and otherwise reads it.
    fn try_send_on(&mut self, line: usize, resource: Resource, number: u32, due: u64) -> bool {
        let Some(mut link) = self.lines.ready(line) else { return false };
        let lease = self.state.dataset.lease_of(resource, number);
        let Dataset { slots, objects, .. } = &mut *self.state.dataset;
        let slot = &mut slots.of_mut(resource)[number as usize];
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
        true
    }
}
