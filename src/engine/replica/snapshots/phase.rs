//! Shifts a voter's snapshots in time, so that a majority is not writing one at once (C-275).
//!
//! The schedule depends only on the log, so all nodes would take their snapshots together. Instead, each node runs a
//! *clock* that the applied entries advance, by one lap per period of the schedule. All clocks agree without a message,
//! and each voter has a *slot* on the clock:
//!
//! ```text
//! clock    0         1/3       2/3       1         4/3
//! voter 0  #######                       #######
//! voter 1                      #######
//! voter 2            #######                       #######
//! ```
//!
//! A voter that reaches its slot takes its next snapshot early. That is a *shift*. From then on the schedule itself
//! makes the snapshots due at the slot, until one comes out of turn, for example on request.
//!
//! A node that starts from a snapshot does not know the clock, and so keeps the phase that it has. It learns the clock
//! at the next *anchor*: an index that is a multiple of a large power of two, at which all clocks restart from 0.
//!
//! The turns are derived from the log because a message would need a new feature level.

use protocol::configuration::Configuration;
use protocol::{Index, NodeId};

use super::schedule::{Period, Replay};

/// The least number of laps between two anchors. Each anchor makes all voters shift, and some snapshots then overlap.
const LAPS_PER_ANCHOR: f64 = 48.0;
/// A snapshot that began at most this many laps before the slot counts as in phase.
const TOLERANCE: f64 = 1.0 / 32.0;
/// A slot stays open for this many laps, in case the previous snapshot is still being written.
const SLOT_LAPS: f64 = 1.0 / 3.0;
/// Shifts may cause one of this many snapshots.
const SNAPSHOTS_PER_SHIFT: u32 = 11;
/// The credit suffices for an anchor right after a snapshot out of turn.
const CREDIT_MAX: u32 = 2 * SNAPSHOTS_PER_SHIFT;
/// A state whose load cost is below the period's `log_bytes` divided by this number cannot lengthen the period.
const SMALL_STATE_SHARE: u64 = 8;

/// The position of a voter's slot on the clock, from 0 to below 1.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slot(f64);

impl Slot {
    /// A learner delays no commit, and a sole voter has no other to take turns with, so neither has a slot.
    pub(super) fn of(node: NodeId, members: &Configuration) -> Option<Slot> {
        let voters = members.voters.len();
        let rank = members.voters.iter().position(|voter| voter.id == node).filter(|_| voters > 1)?;
        Some(Slot(((voters - rank) % voters) as f64 / voters as f64))
    }
}

#[derive(Debug)]
pub(super) struct OwnPhase {
    clock: Clock,
    /// The entries that have not advanced the clock yet.
    uncounted: Replay,
    next_anchor: Option<Index>,
    /// The load cost when the state last grew by a quarter.
    grown_to: u64,
    /// The laps until that growth counts as over. Growth lengthens the period, which would undo a shift.
    settles_in: f64,
    /// Each snapshot adds 1, and a period's worth of shifts takes [`SNAPSHOTS_PER_SHIFT`].
    credit: u32,
    /// The periods by which snapshots may still come early without taking more credit.
    prepaid: f64,
    /// The part of the period that had passed at the last review, and whether a shift was due then.
    progress: f64,
    is_shift_due: bool,
}

#[derive(Debug, Default)]
struct Clock {
    /// The clock was 0 at this index.
    origin: Index,
    /// The other nodes have the same origin.
    is_common: bool,
    whole_laps: u64,
    /// The current lap by each of the period's two conditions. A lap ends when both are met.
    parts: [f64; 2],
}

impl Clock {
    fn part_of_lap(&self) -> f64 {
        self.parts[0].min(self.parts[1])
    }

    fn laps(&self) -> f64 {
        self.whole_laps as f64 + self.part_of_lap()
    }

    fn advance(&mut self, by: [f64; 2]) {
        self.parts = [self.parts[0] + by[0], self.parts[1] + by[1]];
        let laps = self.part_of_lap();
        if laps >= 1.0 {
            // The surplus counts for the next lap, or nodes with different batches would drift apart.
            self.whole_laps += laps as u64;
            self.parts = self.parts.map(|part| part / laps * laps.fract());
        }
    }
}

impl Default for OwnPhase {
    fn default() -> OwnPhase {
        OwnPhase::new(Index(0), true)
    }
}

impl OwnPhase {
    /// `is_common` says whether the other nodes have begun with the state at `applied` too.
    pub(super) fn new(applied: Index, is_common: bool) -> OwnPhase {
        OwnPhase {
            clock: Clock { origin: applied, is_common, ..Clock::default() },
            uncounted: Replay::default(),
            next_anchor: None,
            grown_to: 0,
            settles_in: 0.0,
            credit: SNAPSHOTS_PER_SHIFT,
            prepaid: 0.0,
            progress: 0.0,
            is_shift_due: false,
        }
    }

    #[inline]
    pub(super) fn note_applied(&mut self, index: Index, entry: Replay) {
        self.uncounted += entry;
        if self.next_anchor == Some(index) {
            self.restart_clock(index, true);
        }
    }

    /// Forgets the clock, because a fetched snapshot has skipped the entries up to `applied`.
    pub(super) fn note_installed(&mut self, applied: Index) {
        self.restart_clock(applied, false);
        self.prepaid = 0.0;
    }

    #[cold]
    fn restart_clock(&mut self, origin: Index, is_common: bool) {
        self.clock = Clock { origin, is_common, ..Clock::default() };
        self.uncounted = Replay::default();
        self.next_anchor = None;
    }

    /// Advances the clock by the entries up to `applied`. Call this also while no snapshot can begin.
    pub(super) fn advance(&mut self, applied: Index, period: Period) {
        if self.uncounted.entries == 0 {
            return;
        }
        let before = self.clock.laps();
        self.clock.advance(period.parts(std::mem::take(&mut self.uncounted)));
        let laps = self.clock.laps();
        self.settles_in -= laps - before;
        if period.load_cost / 5 * 4 > self.grown_to.max(period.log_bytes / SMALL_STATE_SHARE) {
            self.grown_to = period.load_cost;
            self.settles_in = 1.0;
        }
        if laps >= 1.0 {
            // Nodes whose estimates round differently still meet at every other anchor, and agree from then on.
            let entries_per_lap = (applied.0 - self.clock.origin.0) as f64 / laps;
            let distance = ((entries_per_lap * LAPS_PER_ANCHOR) as u64).checked_next_power_of_two();
            self.next_anchor =
                distance.and_then(|distance| (applied.0 + 1).checked_next_multiple_of(distance)).map(Index);
        }
    }

    /// Whether a snapshot is due early, when the schedule's period has passed by `progress`.
    pub(super) fn is_shift_due(&mut self, slot: Option<Slot>, progress: f64) -> bool {
        self.progress = progress;
        self.is_shift_due = slot.is_some_and(|slot| self.is_out_of_phase(slot)) && self.can_afford_shift();
        self.is_shift_due
    }

    fn is_out_of_phase(&self, Slot(slot): Slot) -> bool {
        let part = self.clock.part_of_lap();
        let since_slot = if part < slot { part + 1.0 - slot } else { part - slot };
        let is_open = self.clock.is_common && self.settles_in <= 0.0 && since_slot < SLOT_LAPS;
        is_open && (since_slot + TOLERANCE..1.0).contains(&self.progress)
    }

    fn can_afford_shift(&self) -> bool {
        self.prepaid >= 1.0 - self.progress || self.credit >= SNAPSHOTS_PER_SHIFT
    }

    /// Accounts for a snapshot that begins after the last review. `is_for_space` says whether the disk needs it
    /// (C-41b).
    pub(super) fn note_begun(&mut self, is_for_space: bool) {
        let is_shift = std::mem::take(&mut self.is_shift_due) && !is_for_space;
        let early_by = 1.0 - self.progress;
        if is_shift {
            if self.prepaid < early_by {
                self.credit -= SNAPSHOTS_PER_SHIFT;
                self.prepaid += 1.0;
            }
            self.prepaid -= early_by;
        } else if early_by > 0.0 {
            // The schedule starts over, so even the smallest shift before this may have cost a whole snapshot.
            self.prepaid = 0.0;
        }
        // While the disk sets a shorter period than the clock's, further shifts would only scatter the voters.
        if !is_for_space {
            self.credit = (self.credit + 1).min(CREDIT_MAX);
        }
    }
}

#[cfg(test)]
mod tests;
