//! Pings HTTP/2 clients that have been quiet, and finds those that no longer answer (C-252).
//!
//! A ping shows proxies that the connection is in use. It also finds a frozen client, whose kernel still answers TCP's
//! own probes. Any input counts as the answer.

use base::time::{Span, Time};

use super::life::Life;
use super::Client;
use crate::etcd::Keepalive;
use crate::{http, limits, Host};

const SWEEP: Span = Span::millis(limits::SWEEP_MS);

/// A ping that has no answer yet.
#[derive(Debug)]
pub(super) struct Ping {
    /// The bytes that had been read from the connection before it.
    received: u64,
    stage: Stage,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    /// The ping is still in the node, and ends at this position of the output.
    Queued(u64),
    /// The ping has left, and the node has listened for this long. That is counted in sweeps and not by the clock, so
    /// that a pause of the node itself is not held against its clients.
    Sent(Span),
}

impl Client {
    /// Sends a ping if one is due, and counts the time of the last one. Call this in each sweep.
    pub(super) fn keep_alive(&mut self, now: Time, keepalive: Keepalive, host: &dyn Host) {
        self.ping.take_if(|ping| ping.received != self.activity.received);
        if !self.state.answers_pings() || self.life != Life::Open {
            return;
        }
        let Some(Ping { stage, .. }) = &mut self.ping else {
            // The ping goes in the sweep that is nearest to its time.
            if now.since(self.connection.received).0 + SWEEP.0 / 2 >= keepalive.interval.0 {
                http::put_ping(self.output.out());
                let end = self.output.accepted() + self.output.unsent().len() as u64;
                self.ping = Some(Ping { received: self.activity.received, stage: Stage::Queued(end) });
            }
            return;
        };
        let has_left = |end| self.output.accepted() >= end + host.unsent(self.connection.id) as u64;
        let is_listening = self.activity.awaits_input && self.readiness.is_drained;
        match *stage {
            Stage::Queued(end) if has_left(end) => *stage = Stage::Sent(Span::ZERO),
            Stage::Sent(waited) if is_listening => *stage = Stage::Sent(Span(waited.0 + SWEEP.0)),
            Stage::Queued(_) | Stage::Sent(_) => {}
        }
    }

    pub(super) fn has_missed_ping(&self, keepalive: Keepalive) -> bool {
        matches!(self.ping, Some(Ping { stage: Stage::Sent(waited), .. }) if waited >= keepalive.timeout)
    }
}
