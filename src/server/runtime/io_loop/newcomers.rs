//! Accepts clients, and shares them among the io threads. Without a free file, a newcomer goes to the thread that has a
//! connection which it may displace (C-250).

use std::sync::atomic::Ordering;

use base::mailbox::{Receiver, Sender};
use base::metrics::Counter;
use base::time::Time;
use log::warn;

use super::{IoHost, IoLoop};
use crate::limits;
use crate::net::port::Port;
use crate::net::refusals::Cause;
use crate::net::stream::Stream;
use crate::runtime::shared::client_limits::Limit;

/// The way in which an io thread gets its clients' sockets.
pub(super) enum Source {
    /// Thread 0 accepts the sockets. Holds the mailboxes of threads 1, 2, ...
    Accepts(Vec<Sender<Vec<Newcomer>>>),
    HandedOver(Receiver<Vec<Newcomer>>),
}

pub(super) struct Newcomer {
    stream: Stream,
    /// The node has too many clients with this one, so it must displace another or be closed.
    is_surplus: bool,
}

impl IoLoop {
    /// Takes new sockets, from the listeners or from thread 0.
    pub(super) fn adopt(&mut self, now: Time) {
        let mut adopted = Vec::new();
        match &mut self.source {
            Source::Accepts(others) => {
                self.host.accept(now, others, &mut adopted);
                for other in others {
                    other.flush();
                }
            }
            Source::HandedOver(sockets) => {
                while let Some(mut batch) = sockets.take() {
                    adopted.append(&mut batch);
                }
            }
        }
        for Newcomer { stream, is_surplus } in adopted {
            if self.revoked.must_close(&stream) {
                self.host.count_closed();
            } else if is_surplus && !self.connections.displace(&mut self.host) {
                self.host.count_closed();
                self.host.count_refused(now, 1);
            } else if let Err(error) = self.host.register(now, stream, &mut self.connections) {
                warn!("cannot use a client's connection: {error}");
            }
        }
    }
}

impl IoHost {
    /// Accepts sockets, and gives each to the thread with the fewest connections, if the node has a file for it.
    fn accept(&mut self, now: Time, others: &mut [Sender<Vec<Newcomer>>], adopted: &mut Vec<Newcomer>) {
        let listeners = &mut self.sockets.listeners;
        if now < listeners.due() && !listeners.has_arrivals() {
            return;
        }
        let process = &*self.process;
        let gauges = &process.gauges;
        let open_max = process.clients_max + limits::DISPLACING_CLIENTS_MAX;
        // Further newcomers wait in the backlog until the earlier ones have freed their files.
        let at_most = open_max.saturating_sub(gauges.clients_open()).min(limits::CLIENT_ACCEPTS_PER_TURN);
        let mut refused = 0;
        let accepted = listeners.accept(now, at_most, |mut stream| {
            if !process.admits(now, &mut stream) {
                return;
            }
            let counts = &gauges.clients;
            let open = gauges.clients_open();
            let is_surplus = open >= process.clients_max;
            let chosen = if is_surplus {
                process.reached_limits.note(now, Limit::OpenFiles);
                gauges.thread_to_displace_at().filter(|_| open < open_max)
            } else {
                (0..counts.len()).min_by_key(|i| counts[*i].load(Ordering::Relaxed))
            };
            let Some(chosen) = chosen else { return refused += 1 };
            counts[chosen].fetch_add(1, Ordering::Relaxed);
            let newcomer = Newcomer { stream, is_surplus };
            match chosen.checked_sub(1) {
                None => adopted.push(newcomer),
                Some(other) => others[other].batch().push(newcomer),
            }
        });
        if let Err(error) = accepted {
            gauges
                .refusals
                .refused(now, Port::Clients, Cause::Limit, 1, || format!("cannot accept a client ({error})"));
        }
        if refused > 0 {
            self.count_refused(now, refused);
        }
    }

    /// Reports newcomers that were closed because too many clients are open.
    fn count_refused(&mut self, now: Time, count: u64) {
        self.recorder.add(Counter::ClientConnectionsRefused, count);
        let what = || format!("closed a new connection, because {} are open", self.process.clients_max);
        self.process.gauges.refusals.refused(now, Port::Clients, Cause::Limit, count, what);
    }
}
