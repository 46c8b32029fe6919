//! Request generation: the mix of request kinds, the choice of keys and the value sizes.

use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::load::distribution::Distribution;
use crate::load::{PREFIX_BYTES, Prefix};
use crate::random::{Random, mix};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A write of a key that does not exist yet.
    Create,
    /// A write that creates or replaces a key.
    Update,
    /// A linearizable read.
    Read,
    /// A scan of one page of up to [`SCAN_KEYS_MAX`] keys.
    Scan,
    /// A read followed by an update of the same key, timed as one operation.
    ReadThenUpdate,
}

impl Kind {
    pub const ALL: [Kind; 5] = [Kind::Create, Kind::Update, Kind::Read, Kind::Scan, Kind::ReadThenUpdate];
}

/// The maximum scan length. Each scan covers between 1 and this many keys.
pub const SCAN_KEYS_MAX: u64 = 100;

/// The relative weights of the request kinds in a load.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Mix {
    parts: [(Kind, f64); 4],
}

impl Mix {
    pub fn only(kind: Kind) -> Mix {
        Mix::of(&[(kind, 1.0)])
    }

    /// Creates a mix in which the fraction `part` are reads and the rest are updates.
    pub fn reads(part: f64) -> Mix {
        Mix::of(&[(Kind::Read, part), (Kind::Update, 1.0 - part)])
    }

    /// Creates a mix of at most four kinds with their weights.
    pub fn of(kinds: &[(Kind, f64)]) -> Mix {
        let mut parts = [(Kind::Read, 0.0); 4];
        for (part, kind) in parts.iter_mut().zip(kinds) {
            *part = *kind;
        }
        Mix { parts }
    }

    /// Whether the mix includes this kind.
    pub fn asks(&self, kind: Kind) -> bool {
        self.parts.iter().any(|(of, part)| *of == kind && *part > 0.0)
    }

    /// Whether the key set must be written before the load runs. Updates also need existing keys, because creating a
    /// key costs a store more than overwriting one.
    pub fn needs_keys(&self) -> bool {
        [Kind::Update, Kind::Read, Kind::Scan, Kind::ReadThenUpdate].into_iter().any(|kind| self.asks(kind))
    }

    fn choose(&self, random: &mut Random) -> Kind {
        let mut point = random.unit() * self.parts.iter().map(|(_, part)| part).sum::<f64>();
        for (kind, part) in self.parts {
            if point < part {
                return kind;
            }
            point -= part;
        }
        self.parts[0].0
    }
}

/// The value size in bytes: fixed (`256`) or uniformly distributed over a range (`16..1024`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValueBytes {
    /// The minimum size.
    pub min: u32,
    /// The maximum size, inclusive.
    pub max: u32,
}

/// The largest value size that a load may use.
const VALUE_BYTES_MAX: u32 = 1024 * 1024;

impl From<u32> for ValueBytes {
    fn from(bytes: u32) -> Self {
        Self { min: bytes, max: bytes }
    }
}

impl std::fmt::Display for ValueBytes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.min == self.max { write!(f, "{}", self.min) } else { write!(f, "{}..{}", self.min, self.max) }
    }
}

impl FromStr for ValueBytes {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |text: &str| text.parse::<u32>().map_err(|_| format!("`{text}` is not a number of bytes"));
        let (min, max) = match text.split_once("..") {
            Some((min, max)) => (number(min)?, number(max)?),
            None => (number(text)?, number(text)?),
        };
        if min > max || max > VALUE_BYTES_MAX {
            return Err(format!("the range must be ascending and at most {VALUE_BYTES_MAX}"));
        }
        Ok(Self { min, max })
    }
}

/// A generated request, before its key and value are encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RequestSpec {
    pub kind: Kind,
    /// The key's number.
    pub key: u64,
    pub value_bytes: u32,
    /// The number of keys to scan.
    pub keys: u32,
}

/// Generates the requests of one thread.
pub struct Generator {
    source: Source,
    random: Random,
    value_bytes: ValueBytes,
}

enum Source {
    /// Cycles through the listed keys until `stops` is set.
    Cycle { keys: Arc<[u64]>, next: usize, stops: Arc<AtomicBool> },
    /// Writes every key of the set once.
    Fill(std::ops::Range<u64>),
    /// Draws requests from a mix.
    Mix { mix: Mix, picker: Distribution, fresh: Fresh },
}

/// A source of numbers for new keys.
#[derive(Clone, Debug)]
pub enum Fresh {
    /// Consecutive numbers above those of the preloaded keys. All threads share the counter, so that reads can find the
    /// newest keys.
    Counted(Arc<AtomicU64>),
    /// Pseudo-random numbers that differ from those of other runs.
    Scattered { run: u64, next: u64, step: u64 },
}

impl Fresh {
    fn next(&mut self) -> u64 {
        match self {
            Fresh::Counted(end) => end.fetch_add(1, Ordering::Relaxed),
            Fresh::Scattered { run, next, step } => {
                *next += *step;
                mix(*run ^ mix(*next))
            }
        }
    }
}

impl Generator {
    /// Creates a generator that writes each key in the range once.
    pub fn fill(keys: std::ops::Range<u64>, value_bytes: ValueBytes) -> Generator {
        Generator { random: Random::new(keys.start), source: Source::Fill(keys), value_bytes }
    }

    /// Creates a generator that updates `keys` in a cycle until `stops` is set.
    pub fn cycle(keys: Arc<[u64]>, value_bytes: ValueBytes, stops: Arc<AtomicBool>) -> Generator {
        Generator { source: Source::Cycle { keys, next: 0, stops }, random: Random::new(0), value_bytes }
    }

    /// Creates an endless generator of requests from `mix`.
    pub fn mix(mix: Mix, keys: Distribution, fresh: Fresh, value_bytes: ValueBytes, seed: u64) -> Generator {
        let source = Source::Mix { mix, picker: keys.seeded(seed), fresh };
        Generator { source, random: Random::new(seed), value_bytes }
    }

    pub(crate) fn value_bytes_max(&self) -> u32 {
        self.value_bytes.max
    }

    /// Returns the next request, or `None` if the generator is exhausted.
    pub(crate) fn next(&mut self) -> Option<RequestSpec> {
        let (kind, key) = match &mut self.source {
            Source::Cycle { stops, .. } if stops.load(Ordering::Relaxed) => return None,
            Source::Cycle { keys, next, .. } => {
                *next = (*next + 1) % keys.len();
                (Kind::Update, keys[*next])
            }
            Source::Fill(keys) => (Kind::Update, keys.next()?),
            Source::Mix { mix, picker, fresh } => match mix.choose(&mut self.random) {
                // An earlier run may have created this key already. Use an update, which succeeds whether or not the
                // key exists.
                Kind::Create if matches!(fresh, Fresh::Counted(_)) => (Kind::Update, fresh.next()),
                Kind::Create => (Kind::Create, fresh.next()),
                kind => (kind, picker.next(&mut self.random, fresh)),
            },
        };
        let ValueBytes { min, max } = self.value_bytes;
        let value_bytes = min + self.random.below(u64::from(max - min) + 1) as u32;
        let keys = if kind == Kind::Scan { 1 + self.random.below(SCAN_KEYS_MAX) as u32 } else { 0 };
        Some(RequestSpec { kind, key, value_bytes, keys })
    }
}

/// The minimum key size: sixteen hexadecimal digits.
pub const KEY_BYTES_MIN: usize = 16;

/// Appends the key for `number` on a cluster that may have other keys: `prefix` and eleven digits of six bits, padded
/// to `length` bytes. Such keys have the same lengths and the same order as those of [`put_key`].
pub(crate) fn put_prefixed_key(out: &mut Vec<u8>, prefix: Prefix, number: u64, length: usize) {
    const DIGITS: &[u8; 64] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZ_abcdefghijklmnopqrstuvwxyz~";
    const PLACES: usize = KEY_BYTES_MIN - PREFIX_BYTES;
    const { assert!(6 * PLACES >= u64::BITS as usize) };
    let end = out.len() + length.max(KEY_BYTES_MIN);
    out.extend_from_slice(&prefix.0);
    out.extend((0..PLACES).rev().map(|place| DIGITS[(number >> (6 * place) & 63) as usize]));
    out.resize(end, b'k');
}

/// Appends the key for `number` on a benchmark's own cluster: sixteen hexadecimal digits, padded to `length` bytes.
pub fn put_key(out: &mut Vec<u8>, number: u64, length: usize) {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let start = out.len();
    out.resize(start + length.max(KEY_BYTES_MIN), b'k');
    for (place, digit) in out[start..start + KEY_BYTES_MIN].iter_mut().enumerate() {
        *digit = DIGITS[(number >> (60 - 4 * place) & 15) as usize];
    }
}

/// Recovers the number from a key that [`put_key`] built.
pub(crate) fn number_of_key(key: &[u8]) -> u64 {
    let digit = |digit: &u8| char::from(*digit).to_digit(16).expect("a key begins with hexadecimal digits");
    key[..KEY_BYTES_MIN].iter().fold(0, |number, next| number << 4 | u64::from(digit(next)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::load::distribution::Spread;

    #[test]
    fn new_keys_are_never_named_twice() {
        let mut seen = BTreeSet::new();
        for thread in 0..2 {
            let fresh = Fresh::Scattered { run: 7, next: thread, step: 2 };
            let keys = Distribution::new(Spread::Uniform, 1);
            let mut generator = Generator::mix(Mix::only(Kind::Create), keys, fresh, 1.into(), thread);
            for _ in 0..1000 {
                let ask = generator.next().expect("without end");
                assert_eq!(ask.kind, Kind::Create);
                assert!(seen.insert(ask.key));
            }
        }
    }

    #[test]
    fn a_mix_generates_each_kind_in_proportion() {
        let fresh = Fresh::Counted(Arc::new(AtomicU64::new(100)));
        let sizes = ValueBytes { min: 10, max: 20 };
        let mut generator = Generator::mix(Mix::reads(0.9), Distribution::new(Spread::Uniform, 100), fresh, sizes, 3);
        let asks: Vec<RequestSpec> = (0..10_000).filter_map(|_| generator.next()).collect();
        let reads = asks.iter().filter(|ask| ask.kind == Kind::Read).count();
        assert!((8_800..9_200).contains(&reads), "{reads}");
        let sizes: BTreeSet<u32> = asks.iter().map(|ask| ask.value_bytes).collect();
        assert_eq!(sizes, (10..=20).collect());
    }

    #[test]
    fn a_fill_writes_each_key_once_and_ends() {
        let mut generator = Generator::fill(5..8, 1.into());
        let keys: Vec<u64> = std::iter::from_fn(|| generator.next().map(|ask| ask.key)).collect();
        assert_eq!(keys, [5, 6, 7]);
    }

    #[test]
    fn keys_have_their_length_and_are_in_the_order_of_their_numbers() {
        let key = |number, length| {
            let mut key = Vec::new();
            put_key(&mut key, number, length);
            key
        };
        assert_eq!(key(0xabc, 18), b"0000000000000abckk");
        assert!(key(9, 20) < key(10, 20) && key(u64::MAX, 20) > key(u64::MAX - 1, 20));
    }

    #[test]
    fn a_prefix_changes_neither_the_length_nor_the_order_of_keys() {
        let key = |number, length| {
            let mut key = Vec::new();
            put_prefixed_key(&mut key, Prefix(*b"~b7k/"), number, length);
            key
        };
        assert_eq!((key(65, 16), key(2, 18)), (b"~b7k/00000000011".to_vec(), b"~b7k/00000000002kk".to_vec()));
        let numbers = (0..200).chain((8..64).map(|bit| 1 << bit)).chain([u64::MAX]);
        assert!(numbers.map(|number| key(number, 16)).is_sorted_by(|lower, higher| lower < higher));
    }

    #[test]
    fn sizes_are_one_number_or_a_range() {
        assert_eq!("256".parse(), Ok(ValueBytes::from(256)));
        assert_eq!("16..1024".parse(), Ok(ValueBytes { min: 16, max: 1024 }));
        for wrong in ["", "x", "9..8", "1..2000000", "-1"] {
            assert!(wrong.parse::<ValueBytes>().is_err(), "{wrong}");
        }
    }
}
