//! The random arguments of requests: keys, ranges, values, counts, leases and revisions.

use base::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use base::random::SplitMix64;

/// The store is filled with one class of keys for each of these sizes of values.
pub const CLASS_VALUE_BYTES: [usize; 5] = [0, 100, 5_000, 100_000, VALUE_BYTES_MAX - 4_096];
/// The start and the end of the range that has all keys of the load. The keys of the steady clients are outside.
pub const ALL_KEYS: [&[u8]; 2] = [b"k/", b"k0"];
/// The leases with these names exist throughout, unless the load closes them. No name is the id of a member.
pub const STANDING_LEASES: std::ops::Range<u64> = 101..105;

/// What the load knows about the cluster.
#[derive(Clone, Debug, Default)]
pub struct Known {
    /// The number of keys in each class.
    pub keys: [u64; CLASS_VALUE_BYTES.len()],
    /// A revision that the steady watchers have passed.
    pub revision: u64,
    /// A member's peer URL. Requests to add or move a member name it, so they are refused and nothing is dialled.
    pub peer_url: String,
    /// The size of the large requests that the nodes accept, if the load has any.
    pub large_bytes: Option<usize>,
}

/// Draws the requests of one burst. They all have the same shape, and differ only in their keys and leases.
pub struct Draw<'a> {
    pub known: &'a Known,
    shape: u64,
    random: SplitMix64,
    class: usize,
    /// The number of the next key or lease.
    next: u64,
    /// This is 0 if all requests use the same key.
    stride: u64,
    /// The bytes that the keys and values of this request may still take.
    bytes_left: usize,
    bytes_max: usize,
}

pub fn key(class: usize, number: u64) -> Vec<u8> {
    format!("k/{class}/{number:08}").into_bytes()
}

pub fn pick<T: Copy>(random: &mut SplitMix64, choices: &[T]) -> T {
    choices[random.below(choices.len() as u64) as usize]
}

impl<'a> Draw<'a> {
    /// The keys and values of each request take about `bytes_max` bytes at most.
    pub fn new(known: &'a Known, seed: u64, bytes_max: usize) -> Draw<'a> {
        let mut random = SplitMix64::new(seed);
        let class = random.below(CLASS_VALUE_BYTES.len() as u64) as usize;
        let next = random.below(1 << 24);
        let stride = pick(&mut random, &[0, 1, 1, 1, 2]);
        Draw { known, shape: random.draw(), random, class, next, stride, bytes_left: bytes_max, bytes_max }
    }

    /// Begins the next request, which makes the same choices as the last one.
    pub fn repeat(&mut self) {
        self.random = SplitMix64::new(self.shape);
        self.bytes_left = self.bytes_max;
    }

    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        pick(&mut self.random, choices)
    }

    pub fn below(&mut self, bound: usize) -> usize {
        self.random.below(bound as u64) as usize
    }

    pub fn one_in(&mut self, cases: usize) -> bool {
        self.below(cases) == 0
    }

    /// Calls `element` for each element of a list of at most `most`. All elements make the same choices.
    pub fn list(&mut self, most: usize, mut element: impl FnMut(&mut Draw<'a>)) {
        let count = self.pick(&[1, 1, 2, 16, most / 4, most]).clamp(1, most);
        let shape = self.random.draw();
        for _ in 0..count {
            self.random = SplitMix64::new(shape);
            element(self);
            if self.bytes_left == 0 {
                return;
            }
        }
    }

    /// Returns a key that has usually been filled, and is sometimes new or as long as a key may be.
    pub fn key(&mut self) -> Vec<u8> {
        let number = self.number();
        let existing = number % self.known.keys[self.class].max(1);
        let mut key = match self.below(8) {
            0 => key(self.class, (1 << 25) + number),
            _ => key(self.class, existing),
        };
        if self.one_in(16) {
            key.resize(KEY_BYTES_MAX, b'.');
        }
        self.bytes_left = self.bytes_left.saturating_sub(key.len());
        key
    }

    /// Returns the start and the end of a range of a few keys, of a whole class, or of all classes.
    pub fn range(&mut self) -> [Vec<u8>; 2] {
        let first = self.number() % self.known.keys[self.class].max(1);
        self.bytes_left = self.bytes_left.saturating_sub(32);
        match self.below(4) {
            0 => ALL_KEYS.map(<[u8]>::to_vec),
            1 => [key(self.class, 0), key(self.class + 1, 0)],
            _ => [key(self.class, first), key(self.class, first + self.pick(&[2, 10, 1_000]))],
        }
    }

    pub fn value(&mut self) -> Vec<u8> {
        let own = CLASS_VALUE_BYTES[self.class];
        let bytes = match self.pick(&[1, 4, 4, own, own, 700, 30_000, VALUE_BYTES_MAX]) {
            VALUE_BYTES_MAX => self.known.large_bytes.filter(|_| self.one_in(2)).unwrap_or(VALUE_BYTES_MAX),
            bytes => bytes,
        };
        let bytes = bytes.min(self.bytes_left);
        self.bytes_left -= bytes;
        vec![b'7'; bytes]
    }

    /// Returns the name of a standing lease, or another name each time.
    pub fn lease(&mut self) -> u64 {
        match self.one_in(2) {
            true => self.standing_lease(),
            false => STANDING_LEASES.end + self.number(),
        }
    }

    pub fn standing_lease(&mut self) -> u64 {
        STANDING_LEASES.start + self.random.below(STANDING_LEASES.end - STANDING_LEASES.start)
    }

    /// Returns the name of a user, role, lock or channel.
    pub fn name(&mut self) -> String {
        format!("k/name/{}", self.number() % self.pick(&[4, 10_000]))
    }

    pub fn ttl_seconds(&mut self) -> u64 {
        self.pick(&[2, 10, 600])
    }

    pub fn past_revision(&mut self) -> u64 {
        self.known.revision.saturating_sub(self.pick(&[0, 10, 1_000, 100_000])).max(1)
    }

    /// Returns a limit on the keys of a reply, or 0 for none.
    pub fn limit(&mut self) -> u32 {
        self.pick(&[0, 0, 1, 500, 1_000_000])
    }

    fn number(&mut self) -> u64 {
        self.next += self.stride;
        self.next
    }
}
