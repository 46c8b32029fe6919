//! Pings HTTP/2 clients that have been quiet, and finds those that no longer answer (C-252).
//!
//! A ping shows proxies that the connection is in use. It also finds a frozen client, whose kernel still answers TCP's
//! own probes. Any input counts as the answer.

use base::time::{Span, Time};

use super::Client;
use super::life::Life;
use crate::etcd::Keepalive;
use crate::{Host, http, limits};

const SWEEP: Span = Span::millis(limits::SWEEP_MS);

/// The signs of life that a client has given, as of the last sweep.
///
/// Times are counted in sweeps and not by the clock, so that a pause of the node is not held against its clients.
#[derive(Debug, Default)]
pub(super) struct Liveness {
    /// The bytes that have been read from the connection.
    received: u64,
    /// The position in the output up to which the client has acknowledged it.
    acknowledged: u64,
    /// The time for which the client has neither sent nor acknowledged anything.
    silent: Span,
    /// The ping that has no answer yet.
    ping: Option<Ping>,
}

#[derive(Clone, Copy, Debug)]
enum Ping {
    /// The ping is still in the node, and ends at the position `end` of the output. It stays there if the host is lost
    /// or has no route, or if the client has stopped reading.
    Queued { end: u64 },
    /// The ping has left, and the node has listened for this long.
    Sent(Span),
}

impl Client {
    /// Sends a ping if one is due, and counts the time of the last one. Call this in each sweep.
    pub(super) fn keep_alive(&mut self, now: Time, keepalive: Keepalive, host: &dyn Host) {
        if !self.state.answers_pings() || self.life != Life::Open {
            self.liveness.note_input(self.activity.received);
            return;
        }
        let id = self.connection.id;
        let accepted = self.output.accepted();
        if !self.liveness.note_input(self.activity.received) {
            self.liveness.note_output(accepted, || host.unacknowledged(id));
        }
        // The ping goes in the sweep that is nearest to its time.
        let is_due = now.since(self.connection.received).0 + SWEEP.0 / 2 >= keepalive.interval.0;
        let is_listening = self.activity.awaits_input && self.readiness.is_drained;
        self.liveness.ping = match self.liveness.ping {
            None if is_due => {
                http::put_ping(self.output.out());
                Some(Ping::Queued { end: accepted + self.output.unsent().len() as u64 })
            }
            Some(Ping::Queued { end }) if accepted >= end + host.unsent(id) as u64 => Some(Ping::Sent(Span::ZERO)),
            Some(Ping::Sent(waited)) if is_listening => Some(Ping::Sent(waited + SWEEP)),
            unchanged => unchanged,
        };
    }

    pub(super) fn has_missed_ping(&self, keepalive: Keepalive) -> bool {
        match self.liveness.ping {
            None => false,
            Some(Ping::Queued { .. }) => self.liveness.silent >= keepalive.interval + keepalive.timeout,
            Some(Ping::Sent(waited)) => waited >= keepalive.timeout,
        }
    }
}

impl Liveness {
    /// Takes the bytes that have been read so far. Returns whether some are new, which answers a ping.
    fn note_input(&mut self, received: u64) -> bool {
        let is_new = received != self.received;
        if is_new {
            *self = Liveness { received, acknowledged: self.acknowledged, ..Liveness::default() };
        }
        is_new
    }

    /// Counts a sweep without input. The transport has `accepted` so many bytes, and is asked about them only if the
    /// client may have acknowledged more, so that an idle connection costs no system call.
    fn note_output(&mut self, accepted: u64, unacknowledged: impl FnOnce() -> usize) {
        let before = self.acknowledged;
        if before != accepted {
            self.acknowledged = accepted.saturating_sub(unacknowledged() as u64);
        }
        self.silent = if self.acknowledged > before { Span::ZERO } else { self.silent + SWEEP };
    }
}
