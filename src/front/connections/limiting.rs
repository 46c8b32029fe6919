//! The loop's part in rate limits: it resumes the requests that have waited, and counts bytes (C-142, C-143).

use base::pool::Buffers;
use base::time::{Span, Time};

use super::{Client, Connections};
use crate::limits::LIMITED_AFTER_END_MS;

impl Connections {
    #[inline]
    pub(super) fn resume_limited(&mut self) {
        self.limiter.refresh();
        while let Some((id, stream)) = self.limiter.next_due(self.service.now()) {
            let Some(client) = self.clients.get_mut(id) else { continue };
            client.limited_since = None;
            client.state.resume(stream);
            client.note_readable(&mut self.readable);
        }
    }
}

impl Client {
    #[inline]
    pub(super) fn count_received(&mut self, now: Time, bytes: usize) {
        self.connection.received = now;
        self.received += bytes as u64;
        self.meter.bytes += bytes as u64;
    }

    #[inline]
    pub(super) fn count_sent(&mut self, now: Time, bytes: usize) {
        self.output.note_accepted(bytes);
        self.has_sent = true;
        self.abandoned_since.take_if(|_| bytes > 0);
        self.meter.bytes += bytes as u64;
        self.meter.charge_bytes(now, self.state.chargeable(bytes));
    }

    pub(super) fn wait_for_limit(&mut self, now: Time, buffers: &mut Buffers) {
        self.limited_since.get_or_insert(now);
        self.input_deadline = Time::NEVER;
        self.input.park(buffers);
    }

    /// Whether the client has hung up while its connection waits for a limit. Clients that time out and reconnect would
    /// otherwise fill the queue with requests that nobody waits for.
    pub(super) fn has_given_up(&self, now: Time) -> bool {
        self.is_ending && self.limited_since.is_some_and(|since| now.since(since) >= Span::millis(LIMITED_AFTER_END_MS))
    }
}
