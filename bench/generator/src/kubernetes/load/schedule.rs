//! The times at which writes are due. Each resource has a schedule of its own, so that one that must wait delays no
//! other.

use crate::kubernetes::plan::{Resource, rate_of};

/// The writes of one millisecond are due together, so that they share a wake-up and the writes to the sockets.
const TICK: u64 = 1_000_000;

pub(super) struct Schedule {
    /// The nanoseconds between two writes of each resource.
    intervals: [f64; Resource::ALL.len()],
    sent: [u64; Resource::ALL.len()],
}

impl Schedule {
    /// Creates a schedule with this many writes per second in all.
    pub(super) fn new(rate: f64) -> Schedule {
        let intervals = Resource::ALL.map(|resource| 1e9 * rate_of(1) / (rate * resource.rate_per_node()));
        Schedule { intervals, sent: [0; Resource::ALL.len()] }
    }

    /// Returns how many writes of a resource have been sent.
    pub(super) fn sent(&self, resource: Resource) -> u64 {
        self.sent[resource as usize]
    }

    pub(super) fn advance(&mut self, resource: Resource) {
        self.sent[resource as usize] += 1;
    }

    /// Returns when the next write of a resource is due.
    pub(super) fn due(&self, resource: Resource) -> u64 {
        self.exactly_due(resource) as u64 / TICK * TICK
    }

    /// Returns the resource whose write is next in the mix.
    pub(super) fn next(&self) -> Resource {
        let earlier = |a: &Resource, b: &Resource| self.exactly_due(*a).total_cmp(&self.exactly_due(*b));
        Resource::ALL.into_iter().min_by(earlier).expect("there are resources")
    }

    /// Counts the writes that are due before `end` and have not been sent.
    pub(super) fn unsent_before(&self, end: u64) -> u64 {
        let of = |resource: Resource| {
            let all = (end as f64 / self.intervals[resource as usize]).round() as u64;
            all.saturating_sub(self.sent(resource)).max(1)
        };
        Resource::ALL.into_iter().filter(|resource| self.due(*resource) < end).map(of).sum()
    }

    fn exactly_due(&self, resource: Resource) -> f64 {
        (self.sent(resource) as f64 + 0.5) * self.intervals[resource as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_has_the_writes_of_each_resource_in_whole_ticks() {
        const SECOND: u64 = 1_000_000_000;
        let mut schedule = Schedule::new(rate_of(100_000));
        assert_eq!(schedule.unsent_before(SECOND), 20_333);
        let mut last = 0;
        while schedule.unsent_before(SECOND) > 0 {
            let due = schedule.due(schedule.next());
            assert!(due >= last && due.is_multiple_of(TICK));
            last = due;
            schedule.advance(schedule.next());
        }
        assert_eq!(Resource::ALL.map(|resource| schedule.sent(resource)), [10_000, 333, 6_000, 4_000]);
    }
}
