//! A node's monotonic clock: it runs fast or slow, and stands still at intervals, as in a virtual machine that is paused unawares.

use engine::time::{Span, Time};

use crate::profile::Profile;
use crate::random::Random;
use crate::world::START;

/// From one stall to the next at least: no lease meets two.
const PERIOD_MIN: Span = Span::millis(200);
const MILLION: u128 = 1_000_000;

/// All lengths are nanoseconds of true time.
pub struct Clock {
    /// In millionths of true time's.
    rate: u128,
    period: u64,
    /// The first part of each period, in which it runs.
    runs: u64,
    /// How far into its period it is at the start.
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

    /// What it says at a true time.
    pub fn local(&self, now: Time) -> Time {
        let elapsed = now.since(START).0 + self.phase;
        let run = elapsed / self.period * self.runs + (elapsed % self.period).min(self.runs) - self.phase;
        START + Span((u128::from(run) * self.rate / MILLION) as u64)
    }

    /// A true time at which it has just reached a moment.
    pub fn global(&self, local: Time) -> Time {
        if local == Time::NEVER {
            return local;
        }
        let run = (u128::from(local.since(START).0) * MILLION).div_ceil(self.rate) as u64 + self.phase;
        START + Span(run / self.runs * self.period + run % self.runs - self.phase)
    }
}
