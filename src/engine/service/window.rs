//! Bounds the heavy writes that one io thread has in flight (C-26).
//!
//! The *weight* of a write is its command, the stored values that applying it copies, and the keys that it visits. It
//! stands for both memory and time: a thousand requests of a few bytes that change the TTLs of large values keep the
//! raft thread busy for seconds. Heavy writes wait in their sockets while the window is full. Light ones pass them, and
//! only the credits bound those.

use protocol::accesses::AccessKind;
use protocol::command::Command;

use super::ranges::upper_bound;
use super::{Connection, Service};
use crate::kv::Pinned;
use crate::limits::{LIGHT_WRITE_BYTES_MAX, VISITED_KEY_BYTES};

/// A range is weighed by visiting this many keys at most. A longer one weighs as much as the whole window.
const WEIGHED_KEYS_MAX: u64 = 1024;

#[derive(Debug)]
pub(super) struct Window {
    /// The weight of the heavy writes in flight, also of closed connections. It exceeds `weight_max` by less than one
    /// write.
    weight: usize,
    pub(super) weight_max: usize,
}

impl Window {
    pub(super) fn new(weight_max: usize) -> Window {
        Window { weight: 0, weight_max }
    }

    /// Charges the write that [`Service::admits_write`] has admitted last for the connection, and returns its weight.
    #[inline]
    pub(super) fn charge(&mut self, connection: &mut Connection) -> usize {
        let weight = std::mem::take(&mut connection.offered_weight);
        self.weight += weight;
        weight
    }

    #[inline]
    pub(super) fn release(&mut self, weight: usize) {
        self.weight -= weight;
    }

    #[inline]
    fn is_full(&self) -> bool {
        self.weight >= self.weight_max
    }
}

impl Service {
    /// Whether the connection may submit a write of this weight now. A front end asks just before it submits one.
    #[inline]
    pub fn admits_write(&self, connection: &mut Connection, weight: usize) -> bool {
        connection.offered_weight = if weight > LIGHT_WRITE_BYTES_MAX { weight } else { 0 };
        self.admits_offered_write(connection)
    }

    /// Repeats the last [`Service::admits_write`], so that a write which has to wait is not decoded again and again.
    #[inline]
    pub fn admits_offered_write(&self, connection: &Connection) -> bool {
        connection.offered_weight == 0 || !self.window.is_full()
    }

    /// The weight of what `command` copies and visits in the store as it is now.
    pub fn stored_weight(&self, command: &Command<'_>, pinned: &Pinned<'_>) -> usize {
        let whole = self.window.weight_max;
        let mut weight = pinned.users().weight_of(command);
        for access in command.accesses() {
            weight += match (access.kind, access.to) {
                // The write will wait in any case.
                (_, Some(_)) if self.window.is_full() => whole,
                (_, Some(to)) => {
                    let mut range = pinned.range(access.key, upper_bound(to)).at_most(WEIGHED_KEYS_MAX);
                    range.by_ref().for_each(drop);
                    range.rest().map_or(range.looked() as usize * VISITED_KEY_BYTES, |_| whole)
                }
                (AccessKind::Copy | AccessKind::SetTtl, None) => {
                    pinned.get(access.key).map_or(0, |found| found.value.len())
                }
                (_, None) => 0,
            };
            if weight >= whole {
                break;
            }
        }
        weight
    }
}
