//! Closes connections that are too slow, that have not logged in in time (C-62), or that the node cannot serve (C-41f).

use std::cmp::Reverse;

use base::metrics::Counter;
use base::time::{Span, Time};
use engine::slow::Ending;

use super::displacement::DISPLACED;
use super::life::Pause;
use super::timers::Timer;
use super::{Client, Connections};
use crate::protocols::NO_MEMORY;
use crate::{BARRED, Host, limits};

const NO_LOGIN: &str = "this cluster needs a login, and the connection has had none";
const NO_ANSWER: &str = "the client has not answered a ping in time (--grpc-keepalive-timeout)";
const LEFT_BEHIND: &str = "this node has fallen behind on a full or hung disk, so use another one";
const TOO_SLOW: &str = "the client is too slow to send its request or to read its replies";
/// How long a connection may make no progress after its client has hung up, in milliseconds.
const ABANDONED_AFTER_MS: u64 = 25_000;

/// The order in which connections are closed if too many have no login (C-250). Each has the connection's number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Surplus {
    /// Connections that may be displaced go first, from the oldest on.
    Displaced(u64),
    /// One that has a call does not make way for a newer one, so here the newest goes first.
    Refused(Reverse<u64>),
}

impl Connections {
    /// Checks all connections once a second, and their memory more often while it is short.
    pub(super) fn sweep(&mut self, host: &mut dyn Host) {
        let now = self.service.now();
        if now >= self.next_sweep.min(self.next_inspection()) {
            self.inspect(host);
        }
        if now < self.next_sweep {
            return;
        }
        self.next_sweep = now + Span::millis(limits::SWEEP_MS);
        let is_restricted = self.service.known_users().users.is_restricted();
        let is_left_behind = self.service.published().is_left_behind();
        let keepalive = self.settings.etcd.settings().access.keepalive;
        let mut late = Vec::new();
        let mut displaceable = Vec::new();
        let mut unauthenticated = Vec::new();
        for client in self.clients.iter_mut() {
            let unsent = client.output.unsent().len();
            let Client { state, connection, output, .. } = client;
            let after = self.front_ends.sweep(state, &mut self.service, connection, output.out());
            client.apply(after, &mut self.readable);
            client.keep_alive(now, keepalive, host);
            if client.output.unsent().len() > unsent {
                self.unsent.note(client);
            }
            client.state.report_unfinished(&mut self.service, &mut client.connection, Ending::Pending);
            client.connection.settle();
            self.service.count_queues(&mut client.connection);
            client.watch_for_abandonment(now);
            let must_log_in = self.service.must_log_in(&mut client.connection);
            if must_log_in && !client.is_silent() {
                client.timers.start(Timer::Login, now + self.settings.login_timeout);
            } else {
                client.timers.stop(Timer::Login);
            }
            let is_barred = client.needs_restricted_default && !is_restricted && !client.state.is_greeting();
            if is_barred {
                late.push((client.id(), BARRED));
            } else if is_left_behind && client.state.relies_on_state() {
                late.push((client.id(), LEFT_BEHIND));
            } else if let Some(why) = client.missed_deadline(now) {
                late.push((client.id(), why));
            } else if client.has_missed_ping(keepalive) {
                late.push((client.id(), NO_ANSWER));
            } else {
                let number = client.connection.number;
                let is_displaceable = client.is_displaceable(&mut self.service);
                displaceable.extend(is_displaceable.then(|| (number, client.id())));
                let rank = if is_displaceable { Surplus::Displaced(number) } else { Surplus::Refused(Reverse(number)) };
                unauthenticated.extend(must_log_in.then(|| (rank, client.id())));
            }
        }
        displaceable.sort_unstable_by_key(|(number, _)| *number);
        self.displaceable = displaceable.into_iter().map(|(_, id)| id).collect();
        unauthenticated.sort_unstable_by_key(|(rank, _)| *rank);
        let surplus = unauthenticated.len().saturating_sub(limits::UNAUTHENTICATED_CONNECTIONS_MAX);
        late.extend(unauthenticated.iter().take(surplus).map(|(_, id)| (*id, DISPLACED)));
        for (id, why) in late {
            self.recorder.count(Counter::ClientConnectionsRefused);
            self.dismiss(id, why, host);
        }
        self.relieve_memory(now, host);
        self.buffers.settle();
        self.service.settle();
        if self.service.has_charged_buffers() {
            self.release_buffers();
        }
        self.limiter.settle(now);
    }
}

impl Client {
    /// Returns the reason to close the connection, if one of its timers has expired while it counts.
    fn missed_deadline(&self, now: Time) -> Option<&'static str> {
        let timeouts = [
            (Timer::Input, self.pause != Some(Pause::ForNode), TOO_SLOW),
            (Timer::Linger, true, TOO_SLOW),
            (Timer::Brief, true, NO_MEMORY),
            // Clients that time out and reconnect would otherwise fill the queue with requests that nobody waits for.
            (Timer::RateLimit, self.readiness.has_hung_up, "the client has hung up while it waited for its rate limit"),
            (Timer::Abandoned, true, "the client has hung up while its request waited"),
            (Timer::Login, true, NO_LOGIN),
        ];
        let missed = timeouts.into_iter().find(|&(timer, counts, _)| counts && self.timers.deadline(timer) <= now);
        missed.map(|(_, _, why)| why)
    }

    /// Runs a timer while the client has hung up and nothing is in flight. A connection that waits for its turn or for
    /// the end of a watch does not read, so it would never reach the end of its input. It gets some time, because a
    /// client that has only half closed expects its replies.
    fn watch_for_abandonment(&mut self, now: Time) {
        if self.readiness.has_hung_up && !self.has_unfinished() {
            self.timers.start(Timer::Abandoned, now + Span::millis(ABANDONED_AFTER_MS));
        } else {
            self.timers.stop(Timer::Abandoned);
        }
    }
}
