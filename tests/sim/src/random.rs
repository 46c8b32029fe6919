//! Independent random streams derived from one seed. Each component has its own stream, so a change in one does not affect the others.

use base::random::SplitMix64;

#[derive(Clone, Debug)]
pub struct Random(SplitMix64);

impl Random {
    /// Returns the stream named `concern` for a seed.
    pub fn of(seed: u64, concern: &str) -> Self {
        let mut state = seed ^ 0x5EED_0F4A_17C0_FFEE;
        for byte in concern.bytes() {
            state = SplitMix64::new(state ^ u64::from(byte)).draw();
        }
        Random(SplitMix64::new(state))
    }

    pub fn next(&mut self) -> u64 {
        self.0.draw()
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        self.0.below(bound.max(1))
    }

    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high - low + 1)
    }

    /// Returns true with a probability of `permille` in 1,000.
    pub fn chance(&mut self, permille: u64) -> bool {
        self.below(1000) < permille
    }

    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }

    /// Returns a roughly exponentially distributed number: usually near `mean`, and rarely up to eight times as large.
    pub fn around(&mut self, mean: u64) -> u64 {
        let tail = self.next().trailing_zeros().min(3);
        self.below(mean.max(1) << tail)
    }
}
