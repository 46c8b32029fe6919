//! Operations that the caller has given up. A retry of such a write could replace a later write of the same caller.

use std::collections::VecDeque;

use super::Machine;
use super::contract::{Time, Token};
use super::operation::{Operation, Origin};

impl Machine {
    /// Sends no further attempt of the operations for which `is_cancelled` is true. Those without an attempt in flight
    /// fail at once. The others complete when that attempt is answered or times out, which still makes the machine leave
    /// a silent node. Afterwards, drain the actions with [`Self::next_action`].
    pub fn cancel(&mut self, now: Time, is_cancelled: impl Fn(Token) -> bool) {
        let is_meant = |operation: &Operation| matches!(operation.origin, Origin::Caller(token) if is_cancelled(token));
        for operation in self.sent.values_mut().filter(|operation| is_meant(operation)) {
            operation.is_cancelled = true;
        }
        let mut unsent = Vec::new();
        for queue in [&mut self.waiting, &mut self.unnumbered] {
            let (cancelled, kept): (VecDeque<_>, _) = queue.drain(..).partition(is_meant);
            *queue = kept;
            unsent.extend(cancelled);
        }
        unsent.into_iter().for_each(|operation| self.fail(operation));
        // The numbers that have ended may let other writes into the session's window.
        self.advance(now);
    }
}
