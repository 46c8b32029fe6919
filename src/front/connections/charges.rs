//! Charges a connection's input and output to the clients' account, including what its transport holds (C-180).
//!
//! Sent bytes stay charged until the transport reports that they have reached the client. That costs a system call, so
//! transports are measured only once per sweep, unless memory is getting scarce.

use base::account::{CONNECTION_BYTES, LIGHT_BYTES, Ledger, PREPAID_BYTES, Share};
use base::pool::Buffers;
use base::time::{Span, Time};
use engine::replica::ConnectionId;
use engine::service::{Answer, Service};

use super::timers::Timer;
use super::{Accepted, Client, Connections};
use crate::protocols::Admission;
use crate::{Host, limits};

/// How often in a row a transport is measured while it holds output. That outlasts a delayed acknowledgement.
const MEASUREMENTS_MAX: u8 = 16;

/// The bytes that the loop has charged for one connection. Its front end has charges of its own.
#[derive(Debug, Default)]
pub(super) struct Charges {
    connection: usize,
    buffer: usize,
    buffer_use: BufferUse,
    /// The input that waits outside a read buffer, here and in the transport.
    unasked: usize,
    output: usize,
    surplus: usize,
    /// The input that the transport held when it was last measured.
    in_transport: usize,
    /// The connection is listed in [`Unmeasured`] while this is not 0.
    measurements_left: u8,
}

/// The terms on which a connection has its read buffer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum BufferUse {
    /// Memory is ample, so the connection reads as much as the buffer takes.
    #[default]
    ReadAhead,
    /// The buffer is for one request, which may have waited for it.
    Request,
    /// The connection reads only its prepaid bytes, and returns the buffer within its turn.
    Borrowed,
}

/// The connections whose transports may hold more or less than is charged.
#[derive(Debug, Default)]
pub(super) struct Unmeasured {
    ids: Vec<ConnectionId>,
    /// The bytes that were sent since the last measurement, and an estimate of those that were left unread.
    sent: usize,
    unread: usize,
    not_before: Time,
}

impl Connections {
    /// Decides whether a new connection fits. Half of the headroom is for probes and renewals, and the rest is for the
    /// Unix socket.
    pub(super) fn admission(&self, accepted: &Accepted, transport_bytes: usize) -> Admission {
        let ledger = &self.service.ledger;
        let bytes = CONNECTION_BYTES + transport_bytes;
        let is_local = accepted.caller.address.is_none();
        if bytes <= ledger.free(Share::Connections) || is_local && ledger.fits_headroom(Share::Connections, bytes) {
            Admission::Full
        } else if ledger.fits_headroom(Share::Connections, bytes + ledger.headroom(Share::Connections) / 2) {
            Admission::Brief
        } else {
            Admission::Refused
        }
    }

    /// Measures the transports that have been used, if their estimates could soon make a charge wait.
    #[inline]
    pub(super) fn measure_if_scarce(&mut self, host: &dyn Host) {
        if !self.service.ledger.is_ample(Share::Replies, self.unmeasured.unread) {
            self.measure_listed(host);
        }
    }

    #[cold]
    fn measure_listed(&mut self, host: &dyn Host) {
        let Connections { service, clients, unmeasured, .. } = self;
        let has_sent_much = unmeasured.sent >= service.ledger.headroom(Share::Replies) / 4;
        if unmeasured.ids.is_empty() || service.now() < unmeasured.not_before && !has_sent_much {
            return;
        }
        unmeasured.ids.retain(|id| {
            let Some(client) = clients.get_mut(*id) else { return false };
            client.measure(service, host);
            let left = &mut client.charges.measurements_left;
            *left = if client.output.pending() > 0 { *left - 1 } else { 0 };
            *left > 0
        });
        (unmeasured.sent, unmeasured.unread) = (0, 0);
        unmeasured.not_before = service.now() + Span::millis(limits::TRANSPORT_MEASURED_MS);
        self.may_resume = true;
    }

    /// Measures every transport that may hold anything.
    pub(super) fn measure_all(&mut self, host: &dyn Host) {
        for client in self.clients.iter_mut() {
            let is_listed = std::mem::take(&mut client.charges.measurements_left) > 0;
            if is_listed || client.charges.in_transport > 0 || client.output.pending() > 0 {
                client.measure(&mut self.service, host);
            }
        }
        self.unmeasured.ids.clear();
        (self.unmeasured.sent, self.unmeasured.unread) = (0, 0);
    }

    /// Charges the thread's queues and scratch buffers, or frees them if memory is not ample.
    #[inline]
    pub(super) fn settle_buffers(&mut self) {
        let bytes = self.buffer_bytes();
        if self.service.may_keep_buffers(bytes) {
            self.service.count_buffers(bytes);
        } else {
            self.release_buffers();
        }
    }

    #[cold]
    pub(super) fn release_buffers(&mut self) {
        self.service.release_buffers();
        self.front_ends.release_buffers();
        self.backlog.release_buffers();
        self.due = Vec::new();
        self.service.count_buffers(self.buffer_bytes());
    }

    #[inline]
    fn buffer_bytes(&self) -> usize {
        let answers = self.due.capacity() * size_of::<Answer>();
        answers + self.service.buffer_bytes() + self.front_ends.buffer_bytes() + self.backlog.buffer_bytes()
    }

    /// Charges the input that a connection keeps after its turn.
    #[inline]
    pub(super) fn settle_input(&mut self, id: ConnectionId) {
        let Some(client) = self.clients.get_mut(id) else { return };
        client.input.release(&mut self.buffers);
        if client.charges.buffer_use == BufferUse::Borrowed {
            client.input.park(&mut self.buffers);
        }
        client.count_input(&mut self.service);
        self.service.count_queues(&mut client.connection);
        if client.readiness.has_unread() || client.charges.in_transport > 0 {
            self.unmeasured.unread += if self.unmeasured.note(client) { LIGHT_BYTES } else { 0 };
        }
    }
}

impl Unmeasured {
    #[inline]
    pub(super) fn note_sent(&mut self, client: &mut Client, bytes: usize) {
        if bytes > 0 {
            self.sent += bytes;
            self.note(client);
        }
    }

    /// Lists a connection. Returns false if it was listed already.
    #[inline]
    fn note(&mut self, client: &mut Client) -> bool {
        let is_new = std::mem::replace(&mut client.charges.measurements_left, MEASUREMENTS_MAX) == 0;
        if is_new {
            self.ids.push(client.id());
        }
        is_new
    }
}

impl Client {
    pub(super) fn count_connection(&mut self, service: &mut Service, transport_bytes: usize) {
        let bytes = CONNECTION_BYTES + transport_bytes;
        service.holder(&mut self.connection).count(Share::Connections, &mut self.charges.connection, bytes);
    }

    /// Finds memory for a read buffer of `needed` bytes. Returns the most bytes to read, or `None` if the connection
    /// has to wait.
    #[inline]
    pub(super) fn admit_input(&mut self, service: &mut Service, buffers: &mut Buffers, needed: usize) -> Option<usize> {
        self.input.release(buffers);
        let has_buffer = self.input.capacity() >= needed && self.charges.buffer_use != BufferUse::Borrowed;
        if !has_buffer {
            let capacity = Buffers::capacity_for(needed);
            if service.ledger.is_ample(Share::Calls, capacity) {
                self.use_buffer(service, BufferUse::ReadAhead);
            } else {
                self.admit_scarce_input(service, buffers, needed)?;
            }
        }
        // A rate limit reads little ahead too, because the rest stays in memory while the connection waits.
        let ahead = match self.charges.buffer_use {
            BufferUse::ReadAhead if !self.meter.is_limited() => return Some(usize::MAX),
            BufferUse::ReadAhead => limits::LIMITED_READ_BYTES,
            BufferUse::Request | BufferUse::Borrowed => PREPAID_BYTES,
        };
        Some(needed.saturating_sub(self.input.untaken().len()).max(ahead))
    }

    /// Gives up a buffer that was for one request, once that request is taken.
    #[inline]
    pub(super) fn end_request(&mut self, buffers: &mut Buffers) {
        if self.charges.buffer_use == BufferUse::Request {
            self.input.park(buffers);
        }
    }

    /// The length of unsent output at which the account lets the connection produce no more.
    #[inline]
    pub(super) fn unsent_max(&self, ledger: &Ledger) -> usize {
        self.output.unsent().len() + ledger.allowance(Share::Replies, self.output.pending())
    }

    #[inline]
    pub(super) fn count_output(&mut self, service: &mut Service) {
        let surplus = self.output.surplus();
        let held = (self.output.held() - surplus).saturating_sub(PREPAID_BYTES);
        let mut holder = service.holder(&mut self.connection);
        holder.count(Share::Replies, &mut self.charges.output, held);
        holder.count(Share::Unasked, &mut self.charges.surplus, surplus);
    }

    /// Replaces the estimates of what the transport holds by its own figures.
    pub(super) fn measure(&mut self, service: &mut Service, host: &dyn Host) {
        let queued = host.queued(self.id());
        let delivered = self.output.delivered();
        self.output.set_in_transport(queued.output);
        // A slow client can read from the transport for a long time after the last write.
        if self.output.delivered() > delivered {
            self.timers.stop(Timer::Abandoned);
            if self.is_finished() {
                self.timers.restart(Timer::Linger, service.now() + Span::millis(limits::CLIENT_SILENCE_MS));
            }
        }
        self.charges.in_transport = queued.input;
        self.count_output(service);
        self.count_input(service);
    }

    #[cold]
    fn admit_scarce_input(&mut self, service: &mut Service, buffers: &mut Buffers, needed: usize) -> Option<()> {
        // Connections that waited with a smaller buffer could fill the share, and none of them could finish.
        self.input.park(buffers);
        self.count_input(service);
        if needed <= PREPAID_BYTES {
            self.use_buffer(service, BufferUse::Borrowed);
            return Some(());
        }
        let bytes = Buffers::capacity_for(needed);
        service.holder(&mut self.connection).admits(Share::Requests, 0, bytes).then_some(())?;
        self.use_buffer(service, BufferUse::Request);
        service.holder(&mut self.connection).count(Share::Requests, &mut self.charges.buffer, bytes);
        Some(())
    }

    #[inline]
    fn use_buffer(&mut self, service: &mut Service, buffer_use: BufferUse) {
        let share = std::mem::replace(&mut self.charges.buffer_use, buffer_use).share();
        service.holder(&mut self.connection).count(share, &mut self.charges.buffer, 0);
    }

    #[inline]
    fn count_input(&mut self, service: &mut Service) {
        let Charges { buffer, buffer_use, unasked, in_transport, .. } = &mut self.charges;
        let mut holder = service.holder(&mut self.connection);
        holder.count(buffer_use.share(), buffer, self.input.capacity());
        let waiting = self.input.parked_bytes() + *in_transport;
        holder.count(Share::Unasked, unasked, waiting.saturating_sub(PREPAID_BYTES));
    }
}

impl BufferUse {
    #[inline]
    fn share(self) -> Share {
        match self {
            BufferUse::ReadAhead | BufferUse::Borrowed => Share::Calls,
            BufferUse::Request => Share::Requests,
        }
    }
}
