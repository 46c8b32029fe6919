//! The loop's state for each connection.

use base::time::Time;
use engine::replica::ConnectionId;
use engine::service::{Answer, Connection, Service};
use kv::Pinned;

use super::charges::Charges;
use crate::buffers::{Input, Output};
use crate::pace::Pace;
use crate::protocols::{After, State};
use crate::rates::Meter;

pub(super) struct Client {
    pub(super) connection: Connection,
    pub(super) state: State,
    pub(super) input: Input,
    pub(super) output: Output,
    pub(super) meter: Meter,
    /// The time since which the connection's next request has waited for a rate limit.
    pub(super) limited_since: Option<Time>,
    /// The time since which the connection has made no progress although its client has hung up.
    pub(super) abandoned_since: Option<Time>,
    pub(super) opened: Time,
    /// The time from which the login timeout counts, or `None` if the last sweep found that no login is needed. An old
    /// connection that loses its permissions thus has as long to log in as a new one.
    pub(super) unauthenticated_since: Option<Time>,
    pub(super) needs_restricted_default: bool,
    /// The deadline for the handshake, or for the rest of a request that has started to arrive.
    pub(super) input_deadline: Time,
    /// The time at which the connection is closed, if it was admitted only briefly.
    pub(super) stays_until: Time,
    /// The time by which the client of a finished connection must have read more of what the transport holds.
    pub(super) lingers_until: Time,
    pub(super) charges: Charges,
    pub(super) pace: Pace,
    /// The bytes that were read from the connection.
    pub(super) received: u64,

    /// The last read emptied the socket, and no event has come since.
    pub(super) is_drained: bool,
    /// The transport held a partial record after the last read.
    pub(super) has_partial_input: bool,
    /// An event has reported end of stream or an error. No further event follows, so the socket is read until a read returns the end or the error.
    pub(super) is_ending: bool,
    /// No more input is taken. The connection is closed once all responses are sent.
    pub(super) is_closing: bool,
    /// Reading has failed, and the next flush closes the connection. If its memory were free before that, each of
    /// thousands of lost clients could get a large reply within one iteration.
    pub(super) is_lost: bool,
    /// The other side is a raftkv node that connected to the client port instead of the peer port.
    pub(super) is_peer: bool,
    /// The connection is paused because the pool has no buffer. Its input deadline keeps running, because connections
    /// that each hold a small buffer and wait for a large one would otherwise wait forever.
    pub(super) is_starved: bool,
    /// The node would take more input if the client sent it.
    pub(super) awaits_input: bool,
    /// Output was sent since the last inspection.
    pub(super) has_sent: bool,

    // Each flag says that the connection is in one of the loop's queues.
    pub(super) is_readable: bool,
    pub(super) is_paused: bool,
    pub(super) is_unsent: bool,
    pub(super) is_backlogged: bool,
}

/// The open connections, by slot.
#[derive(Default)]
pub(super) struct Clients {
    slots: Vec<Option<Client>>,
    len: usize,
}

impl Client {
    pub(super) fn new(now: Time, connection: Connection, state: State, needs_restricted_default: bool) -> Client {
        Client {
            connection,
            state,
            input: Input::default(),
            output: Output::default(),
            meter: Meter::default(),
            limited_since: None,
            abandoned_since: None,
            opened: now,
            unauthenticated_since: Some(now),
            needs_restricted_default,
            input_deadline: Time::NEVER,
            stays_until: Time::NEVER,
            lingers_until: Time::NEVER,
            charges: Charges::default(),
            pace: Pace::default(),
            received: 0,
            is_drained: false,
            has_partial_input: false,
            is_ending: false,
            is_closing: false,
            is_lost: false,
            is_peer: false,
            is_starved: false,
            awaits_input: false,
            has_sent: false,
            is_readable: false,
            is_paused: false,
            is_unsent: false,
            is_backlogged: false,
        }
    }

    pub(super) fn id(&self) -> ConnectionId {
        self.connection.id
    }

    pub(super) fn note_readable(&mut self, readable: &mut Vec<ConnectionId>) {
        if !std::mem::replace(&mut self.is_readable, true) {
            readable.push(self.id());
        }
    }

    #[inline]
    pub(super) fn apply(&mut self, after: After, readable: &mut Vec<ConnectionId>) {
        match after {
            After::Nothing => {}
            After::Read => self.note_readable(readable),
            After::Close => self.is_closing = true,
        }
    }

    /// Whether any input is still unprocessed: a whole or partial request, or a whole or partial TLS record.
    pub(super) fn holds_input(&self) -> bool {
        !self.input.untaken().is_empty() || self.has_partial_input
    }

    /// Whether `answer` may be encoded now, if the connection may have `unsent_max` bytes of unsent output. `staged`
    /// counts bytes that were produced but are not in its buffer yet.
    #[inline(always)]
    pub(super) fn has_capacity(
        &mut self,
        answer: &Answer,
        [staged, unsent_max]: [usize; 2],
        service: &mut Service,
        pinned: &Pinned<'_>,
    ) -> bool {
        if self.connection.has_postponed() || self.output.unsent().len() + staged >= unsent_max {
            return false;
        }
        let pending = self.output.pending() + staged;
        !self.state.encodes_answers() || service.admits_reply(answer, &mut self.connection, pending, pinned)
    }

    pub(super) fn has_unfinished(&self) -> bool {
        self.connection.in_flight() > 0 || !self.output.unsent().is_empty()
    }

    pub(super) fn is_finished(&self) -> bool {
        self.is_closing && !self.has_unfinished()
    }

    /// Whether the connection has postponed answers although all its output is sent. Such answers wait for memory or
    /// for the scan budget, so no event on this connection's socket will resume them.
    pub(super) fn waits_for_others(&self) -> bool {
        self.connection.has_postponed() && self.output.unsent().is_empty()
    }
}

impl Clients {
    pub(super) fn insert(&mut self, client: Client) {
        let slot = client.id().slot as usize;
        if slot >= self.slots.len() {
            self.slots.resize_with(slot + 1, || None);
        }
        assert!(self.slots[slot].replace(client).is_none(), "the host reused the slot of an open connection");
        self.len += 1;
    }

    /// Finds a connection, unless it is closed. A later connection in the same slot has another generation.
    #[inline]
    pub(super) fn get_mut(&mut self, id: ConnectionId) -> Option<&mut Client> {
        self.slots.get_mut(id.slot as usize)?.as_mut().filter(|client| client.id() == id)
    }

    pub(super) fn remove(&mut self, id: ConnectionId) -> Option<Client> {
        let client = self.slots.get_mut(id.slot as usize)?.take_if(|client| client.id() == id)?;
        self.len -= 1;
        Some(client)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Client> {
        self.slots.iter_mut().flatten()
    }

    /// Frees the slots after the last connection, if they are the greater part.
    pub(super) fn release_memory(&mut self) {
        let needed = self.slots.iter().rposition(Option::is_some).map_or(0, |last| last + 1);
        if self.slots.capacity() > 2 * needed {
            self.slots.truncate(needed);
            self.slots.shrink_to_fit();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }
}
