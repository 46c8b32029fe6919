//! Distributions that choose the key of each request.

use std::sync::atomic::Ordering;

use clap::ValueEnum;

use crate::load::workload::Fresh;
use crate::random::{Random, mix};

/// How requests are distributed over the key set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Spread {
    /// All keys are equally likely
    Uniform,
    /// A few keys, scattered over the set, get most requests (Zipf's law, exponent 0.99)
    Zipfian,
    /// All keys in order, repeatedly
    Sequential,
    /// 90 % of the requests go to 1 % of the keys
    Hot,
    /// The newest keys get most requests (Zipf's law)
    Latest,
}

/// A [`Spread`] with its constants precomputed for a given number of keys. Each thread has a copy.
#[derive(Clone, Debug)]
pub struct Distribution {
    spread: Spread,
    keys: u64,
    zipf: Option<Zipf>,
    /// The current position of a sequential distribution.
    at: u64,
}

/// The fraction of requests that go to hot keys. `HOT_KEYS` is the fraction of keys that are hot.
const HOT_REQUESTS: f64 = 0.9;
const HOT_KEYS: f64 = 0.01;

impl Distribution {
    /// Creates a distribution over `keys` keys. A Zipfian distribution computes its sum over all keys here, once.
    pub fn new(spread: Spread, keys: u64) -> Distribution {
        let ranked = matches!(spread, Spread::Zipfian | Spread::Latest);
        Distribution { spread, keys: keys.max(1), zipf: ranked.then(|| Zipf::new(keys.max(1))), at: 0 }
    }

    /// Makes a sequential distribution begin at a key that depends on `seed`.
    pub(crate) fn seeded(self, seed: u64) -> Distribution {
        Distribution { at: mix(seed) % self.keys, ..self }
    }

    /// Returns the number of the next key.
    pub(crate) fn next(&mut self, random: &mut Random, fresh: &Fresh) -> u64 {
        let keys = self.keys;
        match (self.spread, &self.zipf) {
            (Spread::Zipfian, Some(zipf)) => mix(zipf.rank(random)) % keys,
            (Spread::Latest, Some(zipf)) => {
                let end = match fresh {
                    Fresh::Counted(end) => end.load(Ordering::Relaxed),
                    Fresh::Scattered { .. } => keys,
                };
                end.saturating_sub(1 + zipf.rank(random))
            }
            (Spread::Sequential, _) => {
                self.at = (self.at + 1) % keys;
                self.at
            }
            (Spread::Hot, _) => {
                let hot = (keys as f64 * HOT_KEYS).ceil() as u64;
                let among = if random.unit() < HOT_REQUESTS { hot } else { keys };
                // Scatter the hot keys over the set.
                mix(random.below(among)) % keys
            }
            _ => random.below(keys),
        }
    }
}

/// Zipf's law over zero-based ranks, by the method of Gray et al., "Quickly generating billion-record synthetic
/// databases" (1994).
#[derive(Clone, Debug)]
struct Zipf {
    ranks: f64,
    zeta: f64,
    alpha: f64,
    eta: f64,
}

const THETA: f64 = 0.99;

impl Zipf {
    fn new(ranks: u64) -> Zipf {
        let zeta_of = |n: u64| (1..=n).map(|rank| (rank as f64).powf(-THETA)).sum::<f64>();
        let (zeta, n) = (zeta_of(ranks), ranks as f64);
        let eta = (1.0 - (2.0 / n).powf(1.0 - THETA)) / (1.0 - zeta_of(2) / zeta);
        Zipf { ranks: n, zeta, alpha: 1.0 / (1.0 - THETA), eta }
    }

    fn rank(&self, random: &mut Random) -> u64 {
        let u = random.unit();
        let uz = u * self.zeta;
        if uz < 1.0 {
            return 0;
        }
        if uz < 1.0 + 0.5_f64.powf(THETA) {
            return 1;
        }
        let rank = self.ranks * (self.eta * u - self.eta + 1.0).powf(self.alpha);
        (rank as u64).min(self.ranks as u64 - 1)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;
    use std::sync::atomic::AtomicU64;

    use super::*;

    fn picked(spread: Spread, keys: u64, count: usize) -> BTreeMap<u64, usize> {
        let mut picker = Distribution::new(spread, keys).seeded(1);
        let mut random = Random::new(2);
        let fresh = Fresh::Counted(Arc::new(AtomicU64::new(keys)));
        let mut picked = BTreeMap::new();
        for _ in 0..count {
            *picked.entry(picker.next(&mut random, &fresh)).or_default() += 1;
        }
        picked
    }

    #[test]
    fn every_spread_stays_within_its_keys() {
        for spread in Spread::value_variants() {
            for keys in [1, 2, 3, 1000] {
                let picked = picked(*spread, keys, 2000);
                assert!(picked.keys().all(|key| *key < keys), "{spread:?} of {keys}: {picked:?}");
            }
        }
    }

    #[test]
    fn a_sequence_meets_all_keys_equally_often() {
        let picked = picked(Spread::Sequential, 10, 100);
        assert_eq!(picked.values().copied().collect::<Vec<_>>(), [10; 10]);
    }

    #[test]
    fn uniform_spreads_and_zipfian_does_not() {
        let most = |spread| picked(spread, 1000, 100_000).into_values().max().expect("some");
        assert!(most(Spread::Uniform) < 200);
        // The first of a thousand ranks has 1 / zeta(1000, 0.99) = 13 % of the requests.
        assert!((12_000..15_000).contains(&most(Spread::Zipfian)));
        let latest = picked(Spread::Latest, 1000, 100_000);
        assert!(latest[&999] > 12_000 && latest[&999] > 10 * latest[&900]);
    }

    #[test]
    fn hot_keys_have_nine_tenths() {
        let mut counts: Vec<usize> = picked(Spread::Hot, 1000, 100_000).into_values().collect();
        counts.sort_by_key(|count| std::cmp::Reverse(*count));
        let hot: usize = counts.iter().take(10).sum();
        assert!((89_000..92_000).contains(&hot), "{hot}");
    }
}
