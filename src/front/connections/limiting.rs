//! The loop's part in rate limits: it resumes the requests that have waited, and counts bytes (C-142, C-143).

use base::pool::Buffers;
use base::time::{Span, Time};

use super::timers::Timer;
use super::{Client, Connections};
use crate::limits::LIMITED_AFTER_END_MS;

impl Connections {
    #[inline]
    pub(super) fn resume_limited(&mut self) {
        self.limiter.refresh();
        while let Some((id, stream)) = self.limiter.next_due(self.service.now()) {
            let Some(client) = self.clients.get_mut(id) else { continue };
            client.timers.stop(Timer::RateLimit);
            client.state.resume(stream);
            client.note_readable(&mut self.readable);
        }
    }
}

impl Client {
    #[inline]
    pub(super) fn count_received(&mut self, now: Time, bytes: usize) {
        self.connection.received = now;
        self.activity.received += bytes as u64;
        self.meter.bytes += bytes as u64;
    }

    #[inline]
    pub(super) fn count_sent(&mut self, now: Time, bytes: usize) {
        self.output.note_accepted(bytes);
        self.activity.has_sent = true;
        if bytes > 0 {
            self.timers.stop(Timer::Abandoned);
        }
        self.meter.bytes += bytes as u64;
        self.meter.charge_bytes(now, self.state.chargeable(bytes));
    }

    pub(super) fn wait_for_limit(&mut self, now: Time, buffers: &mut Buffers) {
        self.timers.start(Timer::RateLimit, now + Span::millis(LIMITED_AFTER_END_MS));
        self.timers.stop(Timer::Input);
        self.input.park(buffers);
    }
}
