//! Closes connections that are too slow, or that must log in and have not done so in time (C-62).

use engine::limits;
use engine::metrics::Counter;
use engine::time::Span;

use super::Connections;
use crate::protocols::Pressure;
use crate::Host;

impl Connections {
    /// Checks all connections, at most once a second.
    pub(super) fn sweep(&mut self, host: &mut dyn Host) {
        let now = self.service.now();
        if now < self.next_sweep {
            return;
        }
        self.next_sweep = now + Span::millis(limits::SWEEP_MS);
        // While the output budget is used up, a client that does not read blocks other clients, so its timeout is shorter.
        let output_cutoff = match self.unsent.pressure() {
            Pressure::Full => now + Span::millis(limits::CLIENT_SILENCE_MS - limits::CLIENT_SILENCE_UNDER_PRESSURE_MS),
            _ => now,
        };
        let is_restricted = self.service.known_users().users.is_restricted();
        let (mut late, mut unauthenticated) = (Vec::new(), Vec::new());
        for client in self.clients.iter_mut() {
            let after = client.state.sweep(now);
            client.apply(after, &mut self.readable);
            let waits_for_us = client.is_paused && !client.is_starved;
            let is_barred = client.needs_restricted_default && !is_restricted && !client.state.is_greeting();
            if client.input_deadline <= now && !waits_for_us || client.output_deadline <= output_cutoff || is_barred {
                late.push(client.id());
            } else if self.service.must_log_in(&mut client.connection) {
                unauthenticated.push((client.opened, client.id()));
            }
        }
        unauthenticated.sort_by_key(|(opened, _)| *opened);
        let overdue = unauthenticated.partition_point(|(opened, _)| *opened + self.settings.login_timeout <= now);
        let surplus = unauthenticated.len().saturating_sub(limits::UNAUTHENTICATED_CONNECTIONS_MAX);
        late.extend(unauthenticated.iter().take(overdue.max(surplus)).map(|(_, id)| *id));
        for id in late {
            self.recorder.count(Counter::ClientConnectionsRefused);
            self.close(id, host);
        }
        self.buffers.settle();
        self.service.settle();
    }
}
