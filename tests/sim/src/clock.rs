//! A node's monotonic clock. It drifts and periodically stalls, like the clock of a virtual machine that is paused without noticing.

use base::time::{Span, Time};

use crate::profile::Profile;
use crate::random::Random;
use crate::world::START;

/// Minimum interval between stalls, so that at most one stall occurs during a read lease.
const PERIOD_MIN: Span = Span::millis(200);
const MILLION: u128 = 1_000_000;

/// A drifting, stalling clock. All durations are in nanoseconds of true time.
pub struct Clock {
    /// Speed relative to true time, in millionths.
    rate: u128,
    period: u64,
    /// Length of the first part of each period, during which the clock advances.
    runs: u64,
    /// How far into its period the clock is when the simulation begins.
    phase: u64,
}

impl Clock {
    pub fn new(profile: &Profile, id: u32) -> Self {
        let mut random = Random::of(profile.seed, &format!("clock {id}"));
        let rate = MILLION + u128::from(random.below(2 * profile.drift_ppm + 1)) - u128::from(profile.drift_ppm);
        let Span(period) = profile.clock_stall.times(3).max(PERIOD_MIN);
        let runs = period - profile.clock_stall.0;
        Self { rate, period, runs, phase: random.below(runs) }
    }

    /// Converts true time to this clock's reading.
    pub fn local(&self, now: Time) -> Time {
        let elapsed = now.since(START).0 + self.phase;
        let run = elapsed / self.period * self.runs + (elapsed % self.period).min(self.runs) - self.phase;
        START + Span((u128::from(run) * self.rate / MILLION) as u64)
    }

    /// Returns the true time at which this clock reaches `local`.
    pub fn global(&self, local: Time) -> Time {
        if local == Time::NEVER {
            return local;
        }
        let run = (u128::from(local.since(START).0) * MILLION).div_ceil(self.rate) as u64 + self.phase;
        START + Span(run / self.runs * self.period + run % self.runs - self.phase)
    }
}
