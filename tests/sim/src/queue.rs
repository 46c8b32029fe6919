//! The event queue, which defines virtual time. Events are ordered by time, and the seed breaks ties.

use std::collections::BTreeMap;

use base::time::{Span, Time};

use crate::random::Random;
use crate::world::START;

pub struct Queue<E> {
    now: Time,
    events: BTreeMap<(Time, u64, u64), E>,
    ties: Random,
    serial: u64,
}

impl<E> Queue<E> {
    pub fn new(seed: u64) -> Self {
        Self { now: START, events: BTreeMap::new(), ties: Random::of(seed, "ties"), serial: 0 }
    }

    pub fn now(&self) -> Time {
        self.now
    }

    pub fn at(&mut self, time: Time, event: E) {
        self.serial += 1;
        self.events.insert((time.max(self.now), self.ties.next(), self.serial), event);
    }

    pub fn after(&mut self, span: Span, event: E) {
        self.at(self.now + span, event);
    }

    /// Schedules an event after all others at the same time, without drawing a random number. The event therefore never changes the order
    /// of other events. As a result, a fault that had no effect can be removed from a schedule without changing the run.
    pub fn last_after(&mut self, span: Span, event: E) {
        self.serial += 1;
        self.events.insert((self.now + span, u64::MAX, self.serial), event);
    }

    pub fn next(&mut self) -> Option<E> {
        let ((time, ..), event) = self.events.pop_first()?;
        self.now = time;
        Some(event)
    }
}
