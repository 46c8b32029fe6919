//! Closes connections that are too slow, that have not logged in in time (C-62), or that the node cannot serve (C-41).

use base::metrics::Counter;
use base::time::{Span, Time};
use engine::slow::Ending;

use super::{Client, Connections};
use crate::protocols::NO_MEMORY;
use crate::{limits, Host, BARRED};

const NO_LOGIN: &str = "this cluster needs a login, and the connection has had none";
const LEFT_BEHIND: &str = "this node has fallen behind on a full or hung disk, so use another one";
/// How long a connection may make no progress after its client has hung up, in milliseconds.
const ABANDONED_AFTER_MS: u64 = 25_000;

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
        let (mut late, mut unauthenticated) = (Vec::new(), Vec::new());
        for client in self.clients.iter_mut() {
            let after = self.front_ends.sweep(&mut client.state, &mut self.service, &mut client.connection);
            client.apply(after, &mut self.readable);
            client.state.report_unfinished(&mut self.service, &mut client.connection, Ending::Pending);
            client.connection.settle();
            self.service.count_queues(&mut client.connection);
            let waits_for_us = client.is_paused && !client.is_starved;
            let is_barred = client.needs_restricted_default && !is_restricted && !client.state.is_greeting();
            let reads_too_slowly = client.lingers_until <= now;
            if is_barred {
                late.push((client.id(), BARRED));
            } else if is_left_behind && client.state.relies_on_state() {
                late.push((client.id(), LEFT_BEHIND));
            } else if client.input_deadline <= now && !waits_for_us || reads_too_slowly {
                late.push((client.id(), "the client is too slow to send its request or to read its replies"));
            } else if client.stays_until <= now {
                late.push((client.id(), NO_MEMORY));
            } else if client.has_given_up(now) {
                late.push((client.id(), "the client has hung up while it waited for its rate limit"));
            } else if client.is_abandoned(now) {
                late.push((client.id(), "the client has hung up while its request waited"));
            } else if self.service.must_log_in(&mut client.connection) {
                unauthenticated.push((*client.unauthenticated_since.get_or_insert(now), client.id()));
            } else {
                client.unauthenticated_since = None;
            }
        }
        unauthenticated.sort_by_key(|(since, _)| *since);
        let overdue = unauthenticated.partition_point(|(since, _)| *since + self.settings.login_timeout <= now);
        let surplus = unauthenticated.len().saturating_sub(limits::UNAUTHENTICATED_CONNECTIONS_MAX);
        late.extend(unauthenticated.iter().take(overdue.max(surplus)).map(|(_, id)| (*id, NO_LOGIN)));
        for (id, why) in late {
            self.recorder.count(Counter::ClientConnectionsRefused);
            self.dismiss(id, why, host);
        }
        self.buffers.settle();
        self.service.settle();
        if self.service.has_charged_buffers() {
            self.release_buffers();
        }
        self.limiter.settle(now);
    }
}

impl Client {
    /// Whether the client has hung up, and its connection has since made no progress for too long. A connection that
    /// waits for its turn or for the end of a watch does not read, so it would never reach the end of its input. It
    /// gets some time, because a client that has only half closed expects its replies.
    fn is_abandoned(&mut self, now: Time) -> bool {
        let is_stuck = self.is_ending && !self.has_unfinished();
        self.abandoned_since = is_stuck.then_some(self.abandoned_since.unwrap_or(now));
        self.abandoned_since.is_some_and(|since| now.since(since) >= Span::millis(ABANDONED_AFTER_MS))
    }
}
