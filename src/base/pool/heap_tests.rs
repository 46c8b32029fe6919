//! Tests of the heap: comparison with a model, reuse of freed blocks, and the bounds on idle memory.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "blocks change threads")]

use std::collections::BTreeMap;
use std::ptr::NonNull;
use std::sync::mpsc;
use std::thread;

use proptest::prelude::*;

use super::SPAN_BYTES;
use super::class::{CLASS_BYTES_MAX, CLASSES, class_bytes};
use super::heap::{Cache, Heap, Levels, block_bytes, charged_bytes};
use crate::random::SplitMix64;

/// A block and the byte that fills it.
struct Filled {
    block: NonNull<u8>,
    bytes: usize,
    mark: u8,
}

// SAFETY: no other code has a pointer to the block.
unsafe impl Send for Filled {}

impl Filled {
    fn take(cache: &mut Cache, bytes: usize, mark: u8) -> Option<Self> {
        let block = cache.alloc(bytes)?;
        assert_eq!(block.addr().get() % 8, 0);
        // SAFETY: we own the block, and it has at least this length.
        unsafe { block.as_ptr().write_bytes(mark, bytes) };
        Some(Self { block, bytes, mark })
    }

    /// Checks that the block was not overwritten, and frees it.
    fn give(self, cache: &mut Cache) {
        // SAFETY: the block was filled by `take`, and we own it until it is freed here.
        unsafe {
            let contents = std::slice::from_raw_parts(self.block.as_ptr(), self.bytes);
            assert!(contents.iter().all(|&byte| byte == self.mark), "a block was written to by another one's owner");
            cache.free(self.block, self.bytes);
        }
    }
}

#[derive(Clone, Debug)]
enum Step {
    Take {
        cache: usize,
        bytes: usize,
        count: usize,
    },
    /// Frees `count` blocks, starting with the oldest or with the newest.
    Give {
        cache: usize,
        count: usize,
        oldest: bool,
    },
    Trim {
        cache: usize,
    },
    Renew {
        cache: usize,
    },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let bytes = prop_oneof![6 => 1..400usize, 3 => 1..20_000usize, 1 => 1..2 * CLASS_BYTES_MAX];
    let take = (0..2usize, bytes, 1..200usize).prop_map(|(cache, bytes, count)| {
        let count = count.min(400_000 / bytes).max(1);
        Step::Take { cache, bytes, count }
    });
    let give =
        (0..2usize, 1..300usize, any::<bool>()).prop_map(|(cache, count, oldest)| Step::Give { cache, count, oldest });
    let trim = (0..2usize).prop_map(|cache| Step::Trim { cache });
    let renew = (0..2usize).prop_map(|cache| Step::Renew { cache });
    prop::collection::vec(prop_oneof![8 => take, 8 => give, 1 => trim, 1 => renew], 1..60)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(testkit::amount(32, 128)))]

    #[test]
    fn blocks_never_overlap_and_every_byte_is_counted_where_it_lies(steps in steps()) {
        let heap = Heap::new(usize::MAX);
        let mut caches = [heap.cache(), heap.cache()];
        let mut used: std::collections::VecDeque<Filled> = Default::default();
        for (mark, step) in steps.into_iter().enumerate() {
            match step {
                Step::Take { cache, bytes, count } => used.extend(
                    (0..count).map(|_| Filled::take(&mut caches[cache], bytes, mark as u8).expect("no limit"))
                ),
                Step::Give { cache, count, oldest } => for _ in 0..count {
                    let block = if oldest { used.pop_front() } else { used.pop_back() };
                    let Some(block) = block else { break };
                    block.give(&mut caches[cache]);
                },
                Step::Trim { cache } => caches[cache].trim(),
                Step::Renew { cache } => caches[cache] = heap.cache(),
            }
            let in_use: usize = used.iter().map(|filled| block_bytes(filled.bytes)).sum();
            let Levels { mapped, given, depot } = heap.levels();
            prop_assert_eq!(given, in_use + depot + caches.iter().map(Cache::bytes).sum::<usize>());
            prop_assert!(mapped >= given);
        }
        used.into_iter().for_each(|filled| filled.give(&mut caches[0]));
        drop(caches);
        heap.cache().trim();
        prop_assert_eq!(heap.levels(), Levels::default());
    }
}

/// The usual case in the server: one thread allocates and another frees.
#[test]
fn blocks_go_back_on_another_thread() {
    let heap = Heap::new(usize::MAX);
    let rounds = 50_000;
    let (to_other, blocks) = mpsc::sync_channel(1000);
    let mut cache = heap.cache();
    let mut others = heap.cache();
    let other = thread::spawn(move || blocks.into_iter().for_each(|filled: Filled| filled.give(&mut others)));
    let mut most = 0;
    for round in 0..rounds {
        let filled = Filled::take(&mut cache, 40 + round % 3 * 100, round as u8).expect("no limit");
        to_other.send(filled).expect("it listens");
        if round % 1000 == 0 {
            most = most.max(heap.levels().mapped);
        }
    }
    drop(to_other);
    other.join().expect("no panic");
    // At most 1,000 blocks are in flight and the depot recycles them, so more rounds map no more memory.
    assert!(most <= SPAN_BYTES, "{most} bytes are mapped");
    drop(cache);
    heap.cache().trim();
    assert_eq!(heap.levels(), Levels::default());
}

#[test]
fn the_limit_is_exact_and_freed_blocks_are_reused() {
    let heap = Heap::new(10 * class_bytes(4) + 300_000);
    let mut cache = heap.cache();
    let blocks: Vec<Filled> = std::iter::from_fn(|| Filled::take(&mut cache, class_bytes(4), 1)).take(10).collect();
    assert_eq!(blocks.len(), 10);
    // The cache holds a magazine full of small blocks.
    cache.trim();
    let large = Filled::take(&mut cache, 299_000, 2).expect("in whole pages it is below the limit");
    assert!(Filled::take(&mut cache, 299_000, 3).is_none());
    assert!(Filled::take(&mut cache, 4096, 3).is_none());
    large.give(&mut cache);
    Filled::take(&mut cache, 299_000, 4).expect("it came back").give(&mut cache);
    blocks.into_iter().for_each(|filled| filled.give(&mut cache));
    assert!(heap.levels().given <= 10 * class_bytes(4) + 300_000);
}

#[test]
fn spans_go_back_to_the_system_and_a_few_stay() {
    let heap = Heap::new(usize::MAX);
    let mut cache = heap.cache();
    let spans = 64;
    let count = spans * SPAN_BYTES / 1024;
    let mut blocks: Vec<Filled> = (0..count).map(|_| Filled::take(&mut cache, 1024, 9).expect("no limit")).collect();
    let full = heap.levels().mapped;
    assert!((count * 1024..=count * 1024 / 100 * 102 + SPAN_BYTES).contains(&full), "{full} bytes are mapped");
    // Growing and shrinking by one span maps and unmaps nothing.
    for _ in 0..3 {
        let some = blocks.split_off(blocks.len() - SPAN_BYTES / 1024);
        some.into_iter().for_each(|filled| filled.give(&mut cache));
        assert_eq!(heap.levels().mapped, full);
        blocks.extend((0..SPAN_BYTES / 1024).map(|_| Filled::take(&mut cache, 1024, 8).expect("no limit")));
        assert!(heap.levels().mapped <= full);
    }
    blocks.into_iter().for_each(|filled| filled.give(&mut cache));
    drop(cache);
    // One idle span remains, plus the spans that contain the depot's blocks.
    let left = heap.levels();
    assert!(left.mapped <= 3 * SPAN_BYTES, "{left:?}");
    heap.cache().trim();
    assert_eq!(heap.levels(), Levels::default());
}

/// Measures the overhead of span headers and unused slab space for typical keys and values.
#[test]
fn small_blocks_cost_little_more_than_themselves() {
    let heap = Heap::new(usize::MAX);
    let mut cache = heap.cache();
    let count: u64 = 500_000;
    let sizes = |number: u64| [40 + 8 * (number.trailing_ones() as usize / 2), 40 + 64];
    let blocks: Vec<Filled> =
        (0..count).flat_map(sizes).map(|bytes| Filled::take(&mut cache, bytes, 5).expect("no limit")).collect();
    let asked: usize = blocks.iter().map(|filled| filled.bytes).sum();
    let mapped = heap.levels().mapped;
    println!(
        "{:.1} bytes a key, {:.1} of them lost",
        mapped as f64 / count as f64,
        (mapped - asked) as f64 / count as f64
    );
    assert!(mapped < asked + asked / 50 + SPAN_BYTES, "{mapped} bytes are mapped for {asked}");
    blocks.into_iter().for_each(|filled| filled.give(&mut cache));
}

/// Memory freed by one class can be used by another.
#[test]
fn slabs_that_are_empty_serve_any_class() {
    let heap = Heap::new(usize::MAX);
    let mut cache = heap.cache();
    for class in 0..CLASSES {
        let bytes = class_bytes(class);
        let blocks: Vec<Filled> =
            (0..200_000 / bytes + 1).map(|_| Filled::take(&mut cache, bytes, class as u8).expect("no limit")).collect();
        blocks.into_iter().for_each(|filled| filled.give(&mut cache));
        cache.trim();
        assert_eq!(heap.levels().given, 0);
    }
    assert_eq!(heap.levels().mapped, 0);
}

/// Free pages are found in any span, even after many spans with too few free pages.
#[test]
fn freed_pages_are_reused_in_any_span() {
    const SMALL: usize = 1024;
    const LARGE: usize = 4352;
    let heap = Heap::new(usize::MAX);
    let mut cache = heap.cache();
    let mut spans: BTreeMap<usize, BTreeMap<usize, Filled>> = BTreeMap::new();
    for _ in 0..60 * SPAN_BYTES / SMALL {
        let filled = Filled::take(&mut cache, SMALL, 3).expect("no limit");
        let address = filled.block.addr().get();
        spans.entry(address / SPAN_BYTES).or_default().insert(address, filled);
    }
    // Free a slab at the front of each span, in this order. The gaps are too small for the later allocations.
    let slab_blocks = (spans.values().next().expect("a span").len() / 51).max(1);
    for blocks in spans.values_mut() {
        for _ in 0..slab_blocks {
            blocks.pop_first().expect("a full span").1.give(&mut cache);
        }
        cache.trim();
    }
    // Then free all but one block of the first spans.
    let emptied = spans.len() - 20;
    for blocks in spans.values_mut().take(emptied) {
        while blocks.len() > 1 {
            blocks.pop_first().expect("several").1.give(&mut cache);
        }
    }
    cache.trim();
    let before = heap.levels().mapped;
    let large: Vec<Filled> = (0..(emptied / 2) * SPAN_BYTES / LARGE)
        .map(|_| Filled::take(&mut cache, LARGE, 4).expect("no limit"))
        .collect();
    let grown = (heap.levels().mapped - before) / SPAN_BYTES;
    assert!(grown <= 2, "{grown} spans were mapped beside {emptied} that are nearly empty");
    large.into_iter().for_each(|filled| filled.give(&mut cache));
    spans.into_values().flatten().for_each(|(_, filled)| filled.give(&mut cache));
}

#[test]
#[should_panic(expected = "bytes were still allocated")]
fn a_lost_block_is_noticed_at_the_end() {
    let heap = Heap::new(usize::MAX);
    let _lost = heap.cache().alloc(100).expect("no limit");
    drop(heap);
}

#[test]
#[should_panic(expected = "was not allocated with this size")]
fn a_block_that_comes_back_as_another_class_is_noticed() {
    let heap = Heap::new(usize::MAX);
    let mut cache = heap.cache();
    let block = cache.alloc(100).expect("no limit");
    // SAFETY: the block is unused. The length is wrong on purpose, and the pages detect that before they touch any memory.
    unsafe { cache.free(block, 200) };
    cache.trim();
}

#[test]
fn drained_spans_take_no_new_blocks_and_are_unmapped_with_their_last_block() {
    let heap = Heap::new(usize::MAX);
    let mut cache = heap.cache();
    let all: Vec<Filled> = (0..4_000).map(|number| Filled::take(&mut cache, 4_000, number as u8).unwrap()).collect();
    let (kept, freed): (Vec<_>, Vec<_>) = all.into_iter().partition(|filled| filled.mark % 8 == 0);
    freed.into_iter().for_each(|filled| filled.give(&mut cache));
    let before = heap.mapped();
    let draining = cache.begin_drain(4 * SPAN_BYTES, usize::MAX);
    let (mut moving, mut kept): (Vec<_>, Vec<_>) = kept.into_iter().partition(|filled| draining.contains(filled.block));
    kept.extend(moving.pop());
    for original in moving {
        let copy = Filled::take(&mut cache, original.bytes, original.mark).unwrap();
        assert!(!draining.contains(copy.block));
        kept.push(copy);
        // SAFETY: the block came from this cache with this size, and is not used again.
        unsafe { cache.free_uncached(original.block, original.bytes) };
    }
    assert_eq!((cache.end_drain(), heap.mapped()), (1, before - 4 * SPAN_BYTES));
    kept.into_iter().for_each(|filled| filled.give(&mut cache));
    cache.trim();
    assert_eq!(heap.mapped(), 0);
}

#[test]
fn a_charge_covers_its_block_and_grows_with_it() {
    let charges: Vec<usize> = (0..CLASSES).map(|class| charged_bytes(class_bytes(class))).collect();
    assert!(charges.is_sorted());
    for (class, charge) in charges.into_iter().enumerate() {
        let bytes = class_bytes(class);
        let waste_max = if bytes <= 1024 { bytes / 20 + 1 } else { bytes / 5 };
        assert!((bytes + 1..=bytes + waste_max).contains(&charge), "{bytes} bytes are charged as {charge}");
    }
}

/// Each seed has other classes, and frees another share of the blocks. The drains get the least memory that they can
/// have, or little more.
#[test]
fn repeated_drains_stay_within_their_memory_and_end_with_every_span_paid_for_c186() {
    for seed in 0..testkit::amount(24, 2_000) {
        let mut random = SplitMix64::new(seed);
        let heap = Heap::new(usize::MAX);
        let mut cache = heap.cache();
        let mut draw = |count: usize| random.below(count as u64) as usize;
        let sizes: Vec<usize> = (0..=draw(20)).map(|_| class_bytes(CLASSES - 1 - draw(CLASSES - 48))).collect();
        let mut blocks = Vec::new();
        while heap.mapped() < 24 * SPAN_BYTES {
            let bytes = sizes[draw(sizes.len())];
            blocks.push((cache.alloc(bytes).expect("no limit"), bytes));
        }
        let freed_percent = [0, 3, 20, 50, 95][draw(5)];
        for (block, bytes) in blocks.extract_if(.., |_| draw(100) < freed_percent) {
            // SAFETY: the block came from this cache with this size, and is not used again.
            unsafe { cache.free(block, bytes) };
        }

        let free_bytes = draw(4) * SPAN_BYTES;
        for drains in 0.. {
            let draining = cache.begin_drain(usize::MAX, free_bytes);
            if draining.is_empty() {
                break;
            }
            assert!(drains < 24, "seed {seed}: C-186: a span is drained twice");
            let before = heap.mapped();
            let moving: Vec<_> = blocks.extract_if(.., |(block, _)| draining.contains(*block)).collect();
            blocks.extend(moving.iter().map(|&(_, bytes)| (cache.alloc_uncached(bytes).expect("no limit"), bytes)));
            assert!(heap.mapped() <= before + free_bytes.max(SPAN_BYTES), "seed {seed}: C-186: the moves map too much");
            // SAFETY: as above.
            moving.into_iter().for_each(|(block, bytes)| unsafe { cache.free_uncached(block, bytes) });
            assert_eq!(cache.end_drain(), 0);
        }
        let charged = blocks.iter().map(|(_, bytes)| charged_bytes(*bytes)).sum::<usize>() + heap.untouched();
        assert!(heap.mapped() <= charged + SPAN_BYTES / 7 * 8, "seed {seed}: C-186: {heap:?} for {charged} bytes");
        // SAFETY: as above.
        blocks.into_iter().for_each(|(block, bytes)| unsafe { cache.free(block, bytes) });
        cache.trim();
        assert_eq!((heap.mapped(), heap.untouched()), (0, 0));
    }
}
