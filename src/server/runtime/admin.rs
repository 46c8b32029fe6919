//! The admin thread serves the dashboard, `/metrics`, `/livez`, `/readyz` and `/status` over HTTP on a separate port. It reads values that the
//! other threads publish. No thread ever waits for the admin thread, so load on the admin port does not affect the others.

mod dashboard;
mod logins;
mod openness;
mod pages;
mod pending;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use base::account::Share;
use base::metrics::{Counter, Recorder};
use base::time::Time;
use log::{debug, info, warn};
use mio::{Events, Poll};
use protocol::reply::NodeStatus;

use super::handshakes;
use crate::logging::throttle::LogThrottle;
use crate::net::accept::Listeners;
use crate::net::discard::Turn;
use crate::net::http::{Answer, Connection};
use crate::net::listen::joined;
use crate::net::port::Port;
use crate::net::sockets::{Key, Socket as _, Sockets};
use crate::runtime::connections::revoked::Revoked;
use crate::runtime::passwords::Passwords;
use crate::runtime::plumbing::threads::ThreadHandle;
use crate::runtime::reporter::Reporter;
use crate::{limits, system};
use logins::Logins;
use pages::Pages;
use pending::Pending;

/// Starts the admin thread. It has no work to finish at shutdown and is never joined.
pub(super) fn spawn(
    mut listeners: Listeners,
    reporter: Arc<Reporter>,
    passwords: Arc<Passwords>,
    status_as_json: fn(&NodeStatus) -> String,
) -> io::Result<()> {
    let process = reporter.process.clone();
    let (addresses, probes) = (listeners.addresses(Port::Admin), listeners.addresses(Port::Probes));
    let scheme = if process.config.admin_policy().is_some() { "https" } else { "http" };
    let (handle, recorder) = (ThreadHandle::in_poll()?, process.recorder());
    handshakes::spawn_for(&handle, Port::Admin, &mut listeners, &process)?;
    let admin = AdminLoop::new(handle, listeners, Pages { process, reporter, status_as_json }, passwords, recorder)?;
    std::thread::Builder::new().name("admin".to_owned()).spawn(move || admin.run())?;
    if !addresses.is_empty() {
        info!(
            "admin endpoints on {scheme}://{}: the dashboard, /metrics, /livez, /readyz, /status",
            joined(&addresses)
        );
    }
    if !probes.is_empty() {
        info!("probes on http://{}: /livez, /readyz", joined(&probes));
    }
    Ok(())
}

struct AdminLoop {
    handle: ThreadHandle<Poll>,
    connections: Sockets<Connection>,
    /// Connections that may have something to do.
    ready: Vec<Key>,
    pages: Pages,
    revoked: Revoked,
    logins: Logins,
    reports: Pending<Answer>,
    /// The bytes of responses that are charged to the clients' account.
    charged: usize,
    throttle: LogThrottle,
    recorder: Recorder,
}

impl AdminLoop {
    fn new(
        handle: ThreadHandle<Poll>,
        listeners: Listeners,
        pages: Pages,
        passwords: Arc<Passwords>,
        recorder: Recorder,
    ) -> io::Result<AdminLoop> {
        let connections = Sockets::new(handle.wait.registry().try_clone()?, listeners)?;
        Ok(AdminLoop {
            logins: Logins::new(pages.process.clone(), passwords, handle.parking.clone()),
            reports: Pending::new(handle.parking.clone()),
            revoked: Revoked::new(&pages.process),
            handle,
            connections,
            ready: Vec::new(),
            pages,
            charged: 0,
            throttle: LogThrottle::default(),
            recorder,
        })
    }

    /// Runs until the process exits.
    fn run(mut self) {
        let mut events = Events::with_capacity(2 * limits::ADMIN_CONNECTIONS_MAX);
        loop {
            self.sleep(&mut events);
            let now = system::now();
            for event in &events {
                if let Some(ready) = self.connections.ready(event) {
                    self.note_ready(ready.key);
                }
            }
            // An idle connection may stay until its timeout, but it gets no further answer.
            for key in self.revoked.newly_among(&mut self.connections) {
                self.close(key);
            }
            self.accept(now);
            for key in self.finished().collect::<Vec<_>>() {
                self.note_ready(key);
            }
            for key in std::mem::take(&mut self.ready) {
                self.turn(now, key);
                self.charge_responses();
            }
            self.close_late(now);
            self.charge_responses();
        }
    }

    fn sleep(&mut self, events: &mut Events) {
        let deadlines = self.connections.iter().map(|(_, connection)| connection.deadline());
        let is_idle = || !self.connections.listeners.has_arrivals() && self.finished().next().is_none();
        let timeout = match deadlines.fold(self.connections.listeners.due(), Time::min) {
            _ if !self.ready.is_empty() || !self.handle.parking.may_sleep(is_idle) => Some(Duration::ZERO),
            Time::NEVER => None,
            Time(0) => Some(Duration::ZERO),
            deadline => Some(Duration::from(deadline.since(system::now())).max(Duration::from_millis(1))),
        };
        self.handle.poll(events, timeout, "the admin thread");
    }

    /// The connections for which another thread has finished its work.
    fn finished(&self) -> impl Iterator<Item = Key> + '_ {
        self.logins.pending.finished().chain(self.reports.finished())
    }

    fn note_ready(&mut self, key: Key) {
        if !self.ready.contains(&key) {
            self.ready.push(key);
        }
    }

    fn accept(&mut self, now: Time) {
        let mut streams = Vec::new(); // allocates only if a connection is accepted
        let listeners = &mut self.connections.listeners;
        let accepted = listeners.accept(now, limits::ADMIN_CONNECTIONS_MAX, |stream| streams.push(stream));
        streams.retain(|stream| !self.revoked.must_close(stream));
        streams.into_iter().for_each(|stream| self.add(Connection::new(now, stream)));
        if let Err(error) = accepted {
            self.throttle.warn(now, format!("cannot accept a connection to the admin port: {error}"));
        }
    }

    fn add(&mut self, mut connection: Connection) {
        self.evict_if_full();
        if let Err(error) = connection.stream().bound_buffers(self.pages.process.published.clients.limit()) {
            debug!("cannot bound the buffers of a connection to the admin port: {error}");
        }
        match self.connections.insert(None, connection) {
            Ok(key) => self.note_ready(key),
            Err((error, _)) => warn!("cannot use a connection to the admin port: {error}"),
        }
    }

    /// At the connection limit, closes the connection with the earliest deadline, so that an operator can always connect.
    fn evict_if_full(&mut self) {
        if self.connections.len() < limits::ADMIN_CONNECTIONS_MAX {
            return;
        }
        let oldest = self.connections.iter().min_by_key(|(_, connection)| connection.deadline());
        if let Some((key, _)) = oldest {
            self.recorder.count(Counter::AdminConnectionsClosed);
            self.close(key);
        }
    }

    fn turn(&mut self, now: Time, key: Key) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        let (pages, recorder) = (&mut self.pages, &mut self.recorder);
        let turn = connection.turn(now, |request, stream| {
            let answer = match self.reports.contains(key) {
                true => self.reports.take(key),
                false => {
                    let admit = |why_closed| self.logins.admit(now, key, request, stream, why_closed);
                    let ask = |query, caller| {
                        self.reports.begin(key, |respond| dashboard::ask(&pages.process, query, caller, respond))
                    };
                    pages.answer(now, request, stream, admit, ask)
                }
            };
            answer.inspect(|_| recorder.count(Counter::AdminRequests))
        });
        match turn {
            Turn::Waits => {}
            Turn::More => self.note_ready(key),
            Turn::Over => self.close(key),
        }
    }

    /// Charges the unsent responses to the clients' account. While several together exceed a quarter of it, the oldest
    /// is given up (C-181).
    fn charge_responses(&mut self) {
        loop {
            let account = &self.pages.process.published.clients;
            let holders = || self.connections.iter().filter(|(_, connection)| connection.response_bytes() > 0);
            let bytes: usize = holders().map(|(_, connection)| connection.response_bytes()).sum();
            account.count(Share::Unasked, &mut self.charged, bytes);
            let is_too_much = bytes as u64 > account.limit() / 4 && holders().count() > 1;
            let oldest = holders().min_by_key(|(_, connection)| connection.deadline());
            let Some(key) = oldest.filter(|_| is_too_much).map(|(key, _)| key) else { return };
            self.recorder.count(Counter::AdminConnectionsClosed);
            self.close(key);
        }
    }

    fn close_late(&mut self, now: Time) {
        let late = self.connections.iter().filter(|(_, connection)| connection.deadline() <= now);
        for key in late.map(|(key, _)| key).collect::<Vec<_>>() {
            self.recorder.count(Counter::AdminConnectionsClosed);
            self.close(key);
        }
    }

    fn close(&mut self, key: Key) {
        self.logins.pending.forget(key);
        self.reports.forget(key);
        drop(self.connections.take(key));
    }
}
