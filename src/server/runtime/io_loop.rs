//! One io thread: it polls its clients' sockets and its mailboxes, and runs [`front::Connections`] over them.

mod discarding;
mod host;
mod newcomers;
mod threads;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use base::limits::memory::Budgets;
use base::mailbox::{Batch as _, Flush, Receiver, Sender};
use base::time::{Span, Time};
use engine::service::SizeLimits;
use front::{ClientInfo, Connections, Samples};
use kv::Reader;
use mio::{Events, Poll};

use super::memory;
use crate::logging::throttle::LogThrottle;
use crate::net::sockets::{Ready, WAKER};
use crate::net::timeout::timeout;
use crate::runtime::connections::revoked::Revoked;
use crate::runtime::plumbing::errands::Inbox;
use crate::runtime::plumbing::io_link::{Completions, Requests};
use crate::runtime::plumbing::threads::ThreadHandle;
use crate::runtime::shared::client_limits::Limit;
use crate::runtime::shared::live::Copied;
use crate::{limits, system};
use host::{Finished, IoHost};
use newcomers::{Newcomer, Source};
pub(super) use threads::{IoThreads, spawn_all};

pub(super) struct IoLoop {
    handle: ThreadHandle<Poll>,
    source: Source,
    requests: Sender<Requests>,
    completions: Receiver<Completions>,
    /// See [`IoLink::taken_bytes`](crate::runtime::plumbing::io_link::IoLink::taken_bytes).
    taken_bytes: Arc<AtomicU64>,
    host: IoHost,
    connections: Connections,
    errands: Inbox<IoLoop>,
    revoked: Revoked,
    /// The thread does not yield its core again before this time.
    next_yield: Time,
    /// The lowest memory limit so far.
    memory: u64,
    settings: Copied,
}

impl IoLoop {
    fn new(
        handle: ThreadHandle<Poll>,
        source: Source,
        (requests, completions): (Sender<Requests>, Receiver<Completions>),
        host: IoHost,
        reader: Reader,
        errands: Inbox<IoLoop>,
    ) -> io::Result<IoLoop> {
        let process = &host.process;
        let settings = front::Settings {
            node: process.config.id,
            io_loop: host.number,
            credits: process.config.credits,
            budgets: process.config.budgets,
            unsent_bytes_max: front::limits::CLIENT_OUT_BYTES_MAX,
            input_timeout: timeout(limits::CLIENT_TIMEOUT_MS),
            login_timeout: timeout(limits::UNAUTHENTICATED_TIMEOUT_MS),
            redis: process.redis.clone(),
            etcd: process.etcd.clone(),
            counts: process.gauges.counts[usize::from(host.number)].clone(),
            logs: process.live.logs.clone(),
            rates: process.live.rates.clone(),
            seed: system::random()?,
            wall_clock: system::wall_clock_ms,
        };
        let connections =
            Connections::new(settings, process.published.clone(), reader, process.pool.buffers(), process.recorder());
        let taken_bytes = Arc::default();
        let memory = process.config.budgets.memory;
        Ok(IoLoop {
            revoked: Revoked::new(process),
            handle,
            source,
            requests,
            completions,
            taken_bytes,
            host,
            connections,
            errands,
            next_yield: Time(0),
            memory,
            settings: Copied::default(),
        })
    }

    /// Returns the open connections, each with whether it uses TLS.
    pub(super) fn clients(&mut self) -> Vec<(ClientInfo, bool)> {
        let with_tls = |client: ClientInfo| {
            let has_tls = self.host.sockets[client.id].tls().is_some();
            (client, has_tls)
        };
        self.connections.list().map(with_tls).collect()
    }

    /// Closes the connections for which `is_selected` holds, and returns their number.
    pub(super) fn close_clients(&mut self, is_selected: impl Fn(&ClientInfo) -> bool) -> u64 {
        let selected: Vec<_> = self.connections.list().filter(is_selected).collect();
        for client in &selected {
            self.connections.dismiss(client.id, "an operator has closed the connection", &mut self.host);
        }
        selected.len() as u64
    }

    pub(super) fn take_samples(&mut self) -> Option<Samples> {
        self.connections.take_samples(system::now())
    }

    fn run(mut self) {
        self.host.process.cores.pin_io_thread(self.host.number);
        let mut events = Events::with_capacity(1024);
        let mut evictions = LogThrottle::default();
        while !self.handle.stop.is_asked() {
            let timeout = self.prepare_to_sleep();
            self.poll(&mut events, timeout);
            let now = system::now();
            self.follow_memory_limit();
            self.close_revoked();
            self.adopt(now);
            self.take_completions();
            self.read(now);
            self.connections.write(now, &mut self.host);
            if let Some(why) = self.connections.take_eviction() {
                evictions.warn(now, format!("ended connections or calls of clients: {why}"));
            }
            if self.connections.service().ledger.take_refusal() {
                self.host.process.reached_limits.note(now, Limit::Memory);
            }
            self.host.process.gauges.set_credits(self.host.number, self.connections.service().credits());
            self.host.process.gauges.set_watches(self.host.number, self.connections.service().open_watches());
            self.host.process.gauges.set_displaceable_since(self.host.number, self.connections.oldest_displaceable());
            self.host.end_late_discarding(now);
            if let Some(errand) = self.errands.take() {
                errand(&mut self);
            }
            if self.connections.has_backlog() {
                self.yield_core();
            }
        }
        self.finish(&mut events);
    }

    /// A thread with connections wakes up at least once a second, so this also closes idle ones in time.
    #[inline]
    fn close_revoked(&mut self) {
        for id in self.revoked.newly_among(&mut self.host.sockets) {
            self.connections.dismiss(id, "the client's certificate is revoked", &mut self.host);
        }
    }

    /// Lowers the bounds of the writes in flight with the limit. Like those of the log, they rise only at a restart.
    #[inline]
    fn follow_memory_limit(&mut self) {
        let limit = memory::limit();
        if limit < self.memory {
            let config = &self.host.process.config;
            let [before, budgets] = [self.memory, limit].map(|memory| Budgets::within(memory, config.budgets.shape));
            self.memory = limit;
            if config.sized_by_memory.contains(&"credits") {
                self.connections.service_mut().withdraw_credits(before.credits - budgets.credits);
                self.host.process.gauges.credits_limit.fetch_min(budgets.credits.into(), Ordering::Relaxed);
            }
            self.connections.service_mut().set_budgets(&budgets);
        }
    }

    /// Reads once more before stopping, to redirect the requests that arrived during the leadership transfer. Then sends responses for a short while.
    fn finish(&mut self, events: &mut Events) {
        let end = system::now() + Span::millis(limits::STOP_TIMEOUT_MS);
        self.read(system::now());
        self.connections.stop();
        loop {
            let now = system::now();
            self.take_completions();
            self.connections.finish_calls(&mut self.host);
            self.send_requests(now);
            self.connections.write(now, &mut self.host);
            if !self.connections.has_unfinished() || now >= end {
                return;
            }
            self.poll(events, Some(Duration::from_millis(5)));
        }
    }

    fn poll(&mut self, events: &mut Events, timeout: Option<Duration>) {
        self.handle.poll(events, timeout, "an io thread");
        for event in events.iter().filter(|event| event.token() != WAKER) {
            let Some(Ready { key, readable, writable, ends }) = self.host.sockets.ready(event) else { continue };
            if readable {
                self.connections.readable(key, ends);
                self.host.discard_input(key);
            }
            if writable {
                self.connections.writable(key);
            }
        }
    }

    /// Takes what the other threads have sent.
    fn take_completions(&mut self) {
        while let Some(mut batch) = self.completions.take() {
            batch.completions.drain(..).for_each(|completion| self.connections.complete(completion));
            if batch.applied_bytes > 0 {
                self.taken_bytes.fetch_add(batch.applied_bytes, Ordering::Relaxed);
            }
            if let Some(open) = batch.receipt.take() {
                self.connections.service_mut().set_receipt(open.reply_to, open.into_trailer(system::now()));
            }
        }
        while let Some(finished) = self.host.next_finished() {
            match finished {
                Finished::Login(login, result) => self.connections.finish_login(login, result, &self.host),
                Finished::Hash(id, tag, hash) => self.connections.finish_hashing(id, tag, hash, &self.host),
                Finished::BackupRead(read, part) => self.connections.finish_backup_read(read, part, &self.host),
                Finished::Report(id, tag, report) => self.connections.finish_diagnostics(id, tag, report, &self.host),
            }
        }
    }

    /// Decodes requests, and sends them to the raft thread in one batch.
    fn read(&mut self, now: Time) {
        if let Some(config) = self.host.process.live.newer_than(&mut self.settings) {
            let sizes = SizeLimits {
                key_bytes_max: config.key_bytes_max,
                value_bytes_max: config.value_bytes_max,
                request_bytes_max: self.host.process.config.etcd_request_bytes_max,
            };
            self.connections.service_mut().set_sizes(sizes);
        }
        self.connections.read(now, &mut self.host);
        self.send_requests(now);
    }

    fn send_requests(&mut self, now: Time) {
        let batch = self.requests.batch();
        if let Some(explained) = self.connections.take_requests(batch.requests(), &self.host) {
            batch.explain(explained);
        }
        if !batch.is_empty() {
            batch.note_turn(now);
        }
        if self.requests.flush_deferrable(Requests::deferrable_writes) != Flush::Busy {
            self.connections.batch_sent();
        }
        self.host.backups.flush();
    }

    /// Returns the timeout for the next poll.
    fn prepare_to_sleep(&mut self) -> Option<Duration> {
        let accepts = self.host.sockets.listeners.due();
        if accepts == Time(0) || self.connections.is_busy() || !self.may_sleep() {
            return Some(Duration::ZERO);
        }
        self.connections.rest();
        let due = accepts.min(self.host.discarding.next_deadline());
        let until_due = (due != Time::NEVER).then(|| due.since(system::now()));
        let timeout = self.connections.sleep_max(system::now).into_iter().chain(until_due).min();
        timeout.map(|timeout| timeout.max(Span::millis(1)).into())
    }

    fn may_sleep(&self) -> bool {
        self.handle.parking.may_sleep(|| {
            let has_sockets = match &self.source {
                Source::Accepts(others) => {
                    others.iter().any(Sender::can_flush) || self.host.sockets.listeners.has_arrivals()
                }
                Source::HandedOver(sockets) => !sockets.is_empty(),
            };
            let has_input = !self.completions.is_empty() || self.host.has_finished() || !self.errands.is_empty();
            let can_flush = self.requests.can_flush() || self.host.backups.can_flush();
            !has_sockets && !has_input && !can_flush && !self.handle.stop.is_asked()
        })
    }

    /// Yields the CPU, because an io thread with a backlog never sleeps, and the threads that commit writes would otherwise wait for the end of
    /// its time slice. The next yield is delayed in proportion to how long this yield took, so that another busy thread cannot starve the io thread.
    fn yield_core(&mut self) {
        let start = system::now();
        if start >= self.next_yield {
            std::thread::yield_now();
            let now = system::now();
            self.next_yield = now + Span(now.since(start).0 / limits::WATCH_YIELDED_PER_KEPT);
        }
    }
}
