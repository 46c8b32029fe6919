//! Bounds the writes that one io thread has in flight (C-26).
//!
//! The *weight* of a write is its command, the stored values that applying it copies, and the keys that it visits. It
//! stands for both memory and time: a thousand requests of a few bytes that change the TTLs of large values keep the
//! raft thread busy for seconds. Heavy writes wait in their sockets while the window is full, and all writes do while
//! the batch is full or too much of the log is uncommitted.
//!
//! A turn among hundreds of waiting writers takes as long as all their writes, so small writes pass them through the
//! window's *reserve*. Each may take only a fraction of what is left there. A flood therefore always leaves space for
//! writes that are smaller than its own, and the reserve is too small to keep the waiting writers from their turn.
//!
//! Writes in flight anywhere in the cluster can make a stored value larger than it looks here. So a repeated use of one
//! key (`dependents.rs`) has a least weight, and the window admits only a few of them however small the value is.
//! Programs that return values all count as uses of one key. That costs no throughput, because forwarding sends even
//! fewer of them at once, and any other forwarded write would wait after the rest.

use kv::Pinned;
use protocol::accesses::{Access, AccessKind};
use protocol::command::Command;
use protocol::program::{Op, Property};

use super::dependents::{is_dependent, Dependents, USES_MAX};
use super::ranges::upper_bound;
use super::{Connection, Service};
use crate::limits::{FORWARD_OVERHEAD_BYTES, LIGHT_WRITE_BYTES_MAX, VISITED_KEY_BYTES};

/// A range is weighed by visiting this many keys at most. A longer one weighs as much as the whole window.
const WEIGHED_KEYS_MAX: u64 = 1024;
/// The reserve is this fraction of the window.
const RESERVE_PARTS: usize = 8;
/// A connection's writes may take this fraction of what is left of the reserve.
const RESERVE_SHARES: usize = 16;
/// A repeated use of a key weighs at least this fraction of the window, which is too much for the reserve.
const REPEATS_PER_WINDOW: usize = 64;
const _: () = assert!(REPEATS_PER_WINDOW < RESERVE_PARTS * RESERVE_SHARES);

#[derive(Debug)]
pub(super) struct Window {
    /// The writes in flight, also of closed connections. They exceed `weight_max` by less than one write.
    held: Weight,
    pub(super) weight_max: usize,
    dependents: Dependents,
}

/// The part of the window that one or more writes hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Weight {
    /// The weight of the heavy writes that have had their turn.
    in_turn: usize,
    of_reserve: usize,
    /// The number of programs that return values.
    returning: usize,
}

/// The write that a connection is about to submit.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Offer {
    weight: usize,
    needs_reserve: bool,
    /// The write has dependent accesses. Other writes are not decoded again.
    is_dependent: bool,
    /// The write is a program that returns values.
    is_returning: bool,
}

impl Weight {
    #[inline]
    pub(super) fn plus(self, other: Weight) -> Weight {
        Weight {
            in_turn: self.in_turn + other.in_turn,
            of_reserve: self.of_reserve + other.of_reserve,
            returning: self.returning + other.returning,
        }
    }
}

impl Window {
    pub(super) fn new(weight_max: usize) -> Window {
        Window { held: Weight::default(), weight_max, dependents: Dependents::new() }
    }

    /// Charges the write that [`Service::admits_write`] has admitted last for the connection, and returns its weight.
    #[inline]
    pub(super) fn charge(&mut self, connection: &mut Connection) -> Weight {
        let Offer { weight, needs_reserve, is_returning, .. } = std::mem::take(&mut connection.offer);
        let mut charged = Weight { returning: is_returning.into(), ..Weight::default() };
        if needs_reserve {
            charged.of_reserve = weight + FORWARD_OVERHEAD_BYTES;
        } else if weight > LIGHT_WRITE_BYTES_MAX {
            charged.in_turn = weight;
        }
        self.held = self.held.plus(charged);
        charged
    }

    #[inline]
    pub(super) fn release(&mut self, weight: Weight) {
        self.held.in_turn -= weight.in_turn;
        self.held.of_reserve -= weight.of_reserve;
        self.held.returning -= weight.returning;
    }

    /// Counts the dependent accesses of the connection's write, before it is charged. If it returns true,
    /// [`Window::forget_uses`] must follow at the write's end.
    #[inline]
    pub(super) fn count_uses(&mut self, connection: &Connection, body: &[u8]) -> bool {
        connection.offer.is_dependent && Command::decode(body).map(|command| self.dependents.add(&command)).is_ok()
    }

    pub(super) fn forget_uses(&mut self, body: &[u8]) {
        self.dependents.remove(&Command::decode(body).expect("it was decoded when its uses were counted"));
    }

    /// Adds the weights of the dependent accesses of `command` to `weight`, until that fills the window.
    fn weigh_dependents(&mut self, command: &Command<'_>, pinned: &Pinned<'_>, mut weight: usize) -> usize {
        // One command can repeat a key too.
        self.dependents.add(command);
        for access in command.accesses().filter(|access| is_dependent(command, access)) {
            let is_repeated = self.dependents.is_repeated(access.key);
            let least = if is_repeated { self.weight_max / REPEATS_PER_WINDOW } else { 0 };
            weight += self.weight_in_store(&access, pinned).max(least);
            if weight >= self.weight_max {
                break;
            }
        }
        self.dependents.remove(command);
        weight
    }

    /// The weight of what a dependent access copies or visits in the store as it is now.
    fn weight_in_store(&self, access: &Access<'_>, pinned: &Pinned<'_>) -> usize {
        match access.to {
            // The write will wait in any case.
            Some(_) if self.is_full() => self.weight_max,
            Some(to) => {
                let mut range = pinned.range(access.key, upper_bound(to)).at_most(WEIGHED_KEYS_MAX);
                range.by_ref().for_each(drop);
                range.rest().map_or(range.looked() as usize * VISITED_KEY_BYTES, |_| self.weight_max)
            }
            // A value that is returned waits for the memory of its reply instead.
            None if access.kind == AccessKind::Read => 0,
            None => pinned.get(access.key).map_or(0, |found| found.value.len()),
        }
    }

    #[inline]
    fn is_full(&self) -> bool {
        self.held.in_turn >= self.weight_max - self.weight_max / RESERVE_PARTS
    }

    /// Whether the connection's next write fits into its share of the reserve. Its earlier writes count as equally
    /// heavy.
    #[cold]
    fn has_reserve_for(&self, connection: &Connection, weight: usize) -> bool {
        let free = (self.weight_max / RESERVE_PARTS).saturating_sub(self.held.of_reserve);
        weight + FORWARD_OVERHEAD_BYTES <= free / RESERVE_SHARES / (connection.writes.len() + 1)
    }
}

impl Service {
    /// Whether the connection may submit a write of this weight now. A front end asks just before it submits one. A
    /// renewal has the weight 0, and is always admitted.
    #[inline]
    pub fn admits_write(&self, connection: &mut Connection, weight: usize) -> bool {
        let needs_reserve = weight > 0 && !self.takes_in_turn(weight);
        connection.offer.weight = weight;
        connection.offer.needs_reserve = needs_reserve;
        !needs_reserve || self.window.has_reserve_for(connection, weight)
    }

    /// Repeats the last [`Service::admits_write`] for a request of `bytes`, so that a write which has to wait is
    /// neither received early nor decoded again and again.
    #[inline]
    pub fn admits_offered_write(&self, connection: &Connection, bytes: usize) -> bool {
        let weight = connection.offer.weight.max(bytes);
        self.takes_in_turn(weight) || self.window.has_reserve_for(connection, weight)
    }

    /// Whether the write that the connection has offered last had to wait, and still has to.
    #[inline]
    pub fn holds_back_write(&self, connection: &mut Connection) -> bool {
        let Offer { weight, needs_reserve, .. } = connection.offer;
        needs_reserve && !self.admits_write(connection, weight)
    }

    #[inline]
    fn takes_in_turn(&self, weight: usize) -> bool {
        let fits = weight <= LIGHT_WRITE_BYTES_MAX || !self.window.is_full();
        fits && !self.is_batch_full() && !self.published.paused()
    }

    /// The weight of what `command` copies and visits in the store. A front end asks just before it submits it.
    pub fn stored_weight(&mut self, connection: &mut Connection, command: &Command<'_>, pinned: &Pinned<'_>) -> usize {
        let window = &mut self.window;
        let offer = &mut connection.offer;
        let mut weight = pinned.users().weight_of(command);
        // Most commands are decoded only once.
        let mut has_read = false;
        offer.is_dependent = false;
        for access in command.accesses() {
            has_read |= access.kind == AccessKind::Read;
            offer.is_dependent |= is_dependent(command, &access);
        }
        offer.is_returning = has_read && is_returning_program(command);
        if offer.is_returning && window.held.returning >= usize::from(USES_MAX) {
            weight += window.weight_max / REPEATS_PER_WINDOW;
        }
        if offer.is_dependent {
            weight = window.weigh_dependents(command, pinned, weight);
        }
        weight
    }
}

#[inline]
fn is_returning_program(command: &Command<'_>) -> bool {
    let (Command::Program(program) | Command::DatedProgram(program)) = command else { return false };
    program.instructions().any(|instruction| instruction.op == Op::Get(Property::Value))
}
