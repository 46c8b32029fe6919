//! Decides when a snapshot is due, by the time that it would save the next start.
//!
//! A start loads the newest snapshot and replays the entries after it. Both costs are measured in bytes of state that
//! load in the same time.
//!
//! Inserts grow the log and the state alike, so a rule that compared only their sizes would replay millions of small
//! entries. With small values and a large state, a busy node's snapshots write about four times as many bytes as its
//! log. A login or change of users is slow to replay, and counts with the size of their table.
//!
//! An idle node takes its snapshot at a quarter of the threshold. Lease renewals must count as idle, so a steady light
//! load does too. A smaller share would wear the disk: at a sixteenth, 40 writes a second on a store of 1 GB cost 19
//! bytes on disk for each byte.

use std::ops::AddAssign;

use base::time::{Span, Time};

/// The cost of replaying an entry, beyond its bytes. An entry is decoded and its key is searched for, whereas a loaded
/// key is only appended.
const ENTRY_COST: u64 = 512;
/// Users and roles up to this size are rebuilt so quickly that their changes count like any other entry.
const SMALL_USERS_BYTES: usize = 4096;
/// Replaying the entries that grew the state is mostly work that loading a newer snapshot would take too. The load cost
/// that the state has gained is therefore taken this many times off the cost of the replay.
const GROWTH_WEIGHT: u64 = 2;
/// The log counts as idle if less than [`IDLE_COST`] is added to it within this time, which is longer than a failover
/// takes.
pub(super) const IDLE: Span = Span::secs(3);
/// About 1,000 small writes. Lease renewals and other light traffic do not prevent an idle snapshot.
pub(super) const IDLE_COST: u64 = 640 * 1024;
/// An idle node takes a snapshot at this fraction of the usual replay cost, because the snapshot then delays hardly any
/// write. A steady light load counts as idle too, so its snapshots write up to this many bytes for each byte of replay cost.
const IDLE_SHARE: u64 = 4;

/// The entries that a start would replay.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Replay {
    pub(super) entries: u64,
    pub(super) bytes: u64,
    /// The bytes of users and roles that the entries rebuild. They count as if the entries contained them.
    rebuilt: u64,
}

impl Replay {
    /// One entry of `bytes`, which rebuilds users and roles of the size `rebuilt`.
    pub(super) fn of_entry(bytes: usize, rebuilt: usize) -> Replay {
        Replay { entries: 1, bytes: bytes as u64, rebuilt: rebuilt.saturating_sub(SMALL_USERS_BYTES) as u64 }
    }

    fn size(self) -> u64 {
        self.bytes + self.rebuilt
    }

    pub(super) fn cost(self) -> u64 {
        self.size() + self.entries * ENTRY_COST
    }
}

/// The cost of loading a state of `bytes` bytes whose history has this many `changes`. The key of each change is
/// searched for.
pub(super) fn load_cost(bytes: u64, changes: u64) -> u64 {
    bytes + changes * ENTRY_COST
}

impl AddAssign for Replay {
    fn add_assign(&mut self, more: Replay) {
        self.entries += more.entries;
        self.bytes += more.bytes;
        self.rebuilt += more.rebuilt;
    }
}

/// The replay between two snapshots of a busy node whose state does not grow: the least bytes, and the least cost.
#[derive(Clone, Copy, Debug)]
pub(super) struct Period {
    pub(super) log_bytes: u64,
    pub(super) load_cost: u64,
}

impl Period {
    /// The parts of `log_bytes` and of `load_cost` that `replay` makes up.
    pub(super) fn parts(self, replay: Replay) -> [f64; 2] {
        let part = |amount: u64, whole: u64| amount as f64 / whole.max(1) as f64;
        [part(replay.size(), self.log_bytes), part(replay.cost(), self.load_cost)]
    }
}

/// A busy node takes a snapshot once the replay has at least `log_bytes` and costs at least `load_cost` beyond the
/// growth.
#[derive(Clone, Copy, Debug)]
pub(super) struct Threshold {
    pub(super) log_bytes: u64,
    pub(super) load_cost: u64,
    /// The part of `load_cost` that the state has gained since the last snapshot.
    pub(super) growth: u64,
}

impl Threshold {
    /// Whether the replay has reached twice the threshold.
    pub(super) fn is_far_exceeded_by(self, replay: Replay) -> bool {
        replay.size() / 2 >= self.log_bytes && replay.cost() / 2 >= self.busy_cost()
    }

    /// The part of the threshold that `replay` has reached.
    pub(super) fn progress(self, replay: Replay) -> f64 {
        let [by_size, by_cost] = Period { log_bytes: self.log_bytes, load_cost: self.busy_cost() }.parts(replay);
        by_size.min(by_cost)
    }

    fn busy_cost(self) -> u64 {
        self.load_cost.saturating_add(self.growth.saturating_mul(GROWTH_WEIGHT))
    }
}

#[derive(Debug, Default)]
pub(super) struct Schedule {
    /// Set while a snapshot only waits for an idle log: the end of the period being watched, and the replay cost at its
    /// beginning.
    watched: Option<(Time, u64)>,
}

impl Schedule {
    /// Whether a snapshot is due.
    pub(super) fn is_due(&mut self, now: Time, replay: Replay, threshold: Threshold) -> bool {
        let cost = replay.cost();
        let watched = self.watched.take();
        if replay.size() < threshold.log_bytes || cost < threshold.load_cost / IDLE_SHARE {
            return false;
        }
        match watched {
            _ if cost >= threshold.busy_cost() => return true,
            Some((end, _)) if now < end => self.watched = watched,
            Some((_, before)) if cost.saturating_sub(before) < IDLE_COST => return true,
            _ => self.watched = Some((now + IDLE, cost)),
        }
        false
    }

    /// Stops watching the log, because no snapshot can start now.
    pub(super) fn pause(&mut self) {
        self.watched = None;
    }

    /// When [`Schedule::is_due`] must be called even if nothing is written.
    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.watched.map(|(end, _)| end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const LARGE_STATE: Threshold = Threshold { log_bytes: 64 * MIB, load_cost: 2_000 * MIB, growth: 0 };

    fn entries(mib: u64, entry_bytes: u64) -> Replay {
        Replay { entries: mib * MIB / entry_bytes, bytes: mib * MIB, rebuilt: 0 }
    }

    #[test]
    fn small_entries_make_a_snapshot_due_sooner_than_large_ones() {
        let is_due = |replay| Schedule::default().is_due(Time(0), replay, LARGE_STATE);
        assert_eq!([entries(450, 170), entries(550, 170)].map(is_due), [false, true]);
        assert_eq!([entries(1_900, 65_536), entries(2_000, 65_536)].map(is_due), [false, true]);
    }

    #[test]
    fn the_snapshots_of_a_fill_write_less_than_one_and_a_half_times_the_state() {
        let mut last = 0;
        let mut written = 0;
        for keys in (1..=1_000).map(|step| step * 10_000) {
            let replay = Replay { entries: keys - last, bytes: (keys - last) * 170, rebuilt: 0 };
            let threshold = Threshold { log_bytes: 64 * MIB, load_cost: keys * 200, growth: (keys - last) * 200 };
            if Schedule::default().is_due(Time(0), replay, threshold) {
                last = keys;
                written += keys;
            }
            assert!(2 * written < 3 * keys && (keys < 1_000_000 || 4 * last > keys), "{written} at {keys}");
        }
    }

    #[test]
    fn a_light_load_has_snapshots_of_at_most_four_times_its_bytes() {
        let (mut schedule, mut replay) = (Schedule::default(), Replay::default());
        let due = (0..).find(|second| {
            replay += Replay { entries: 40, bytes: 40 * 3_000, rebuilt: 0 };
            schedule.is_due(Time(0) + Span::secs(*second), replay, LARGE_STATE)
        });
        let part = LARGE_STATE.load_cost as f64 / replay.cost() as f64;
        assert!((3.9..=4.0).contains(&part), "{part} after {due:?} s");
    }

    #[test]
    fn an_idle_node_takes_a_snapshot_early_and_a_busy_one_does_not() {
        let mut schedule = Schedule::default();
        let mut at = |periods, replay| schedule.is_due(Time(0) + IDLE.times(periods), replay, LARGE_STATE);
        assert!(!at(0, entries(63, 170)) && !at(60, entries(63, 170)), "the minimum holds for an idle node too");
        assert!((61..70).all(|period| !at(period, entries(period + 70, 170))), "writes go on");
        let mut nearly_idle = entries(139, 170);
        nearly_idle += Replay { entries: 20, bytes: 2_000, rebuilt: 0 };
        assert!(!at(69, nearly_idle) && at(70, nearly_idle));
        assert_eq!(schedule.next_deadline(), None);
    }
}
