//! The loop's state for each connection.

use base::time::Time;
use engine::replica::ConnectionId;
use engine::service::{Answer, Connection, Service};
use kv::Pinned;

use super::charges::Charges;
use super::eviction::Activity;
use super::keepalive::Liveness;
use super::life::{Life, Pause, Queue, Queues, Readiness};
use super::timers::Timers;
use crate::buffers::{Input, Output};
use crate::protocols::{After, State};
use crate::rates::Meter;

pub(super) struct Client {
    pub(super) connection: Connection,
    pub(super) state: State,
    pub(super) input: Input,
    pub(super) output: Output,
    pub(super) meter: Meter,
    pub(super) life: Life,
    pub(super) readiness: Readiness,
    pub(super) pause: Option<Pause>,
    pub(super) queues: Queues,
    pub(super) timers: Timers,
    pub(super) liveness: Liveness,
    pub(super) opened: Time,
    pub(super) needs_restricted_default: bool,
    pub(super) charges: Charges,
    pub(super) activity: Activity,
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
            life: Life::Open,
            readiness: Readiness::default(),
            pause: None,
            queues: Queues::default(),
            timers: Timers::STOPPED,
            liveness: Liveness::default(),
            opened: now,
            needs_restricted_default,
            charges: Charges::default(),
            activity: Activity::default(),
        }
    }

    pub(super) fn id(&self) -> ConnectionId {
        self.connection.id
    }

    pub(super) fn note_readable(&mut self, readable: &mut Vec<ConnectionId>) {
        if self.queues.enter(Queue::Readable) {
            readable.push(self.id());
        }
    }

    #[inline]
    pub(super) fn apply(&mut self, after: After, readable: &mut Vec<ConnectionId>) {
        match after {
            After::Nothing => {}
            After::Read => self.note_readable(readable),
            After::Close => self.life.end(Life::Closing),
        }
    }

    /// Whether any input is still unprocessed: a whole or partial request, or a whole or partial TLS record.
    pub(super) fn holds_input(&self) -> bool {
        !self.input.untaken().is_empty() || self.readiness.has_partial_record
    }

    /// Whether the client must send more within the input timeout: the rest of a request, or of its handshake.
    pub(super) fn owes_input(&self) -> bool {
        self.holds_input() || self.state.is_greeting() && !self.is_silent()
    }

    /// Whether the client has got a reply, and seems to be still sending (C-251).
    pub(super) fn is_answered_early(&self) -> bool {
        let is_sending = self.holds_input() || self.readiness.has_unread() || self.state.is_inside_body();
        is_sending && !self.readiness.has_hung_up && self.output.accepted() > 0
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
        self.life != Life::Open && !self.has_unfinished()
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
