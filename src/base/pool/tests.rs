#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "buffers change threads")]
use std::collections::VecDeque;

use proptest::prelude::*;

use super::SPAN_BYTES;
use super::*;
use crate::limits::POOL_CLASS_BYTES;
use crate::random::SplitMix64;

#[test]
fn an_exhausted_pool_refuses_and_recovers() {
    let pool = Pool::new(4 * POOL_CLASS_BYTES[0]);
    let mut buffers = pool.buffers();
    let mut out: Vec<Buffer> = (0..4).map(|_| buffers.take(1).expect("within the budget")).collect();
    assert!(buffers.take(1).is_none());
    assert_eq!(pool.used(), pool.budget());
    out.pop();
    assert!(buffers.take(1).is_some());
}

#[test]
fn a_buffer_beyond_the_classes_has_its_own_size_within_the_budget() {
    let pool = Pool::new(8 << 20);
    let mut buffers = pool.buffers();
    let large = buffers.take(5_000_000).expect("within the budget");
    assert!((5_000_000..5_100_000).contains(&large.capacity()));
    assert!(buffers.take(5_000_000).is_none());
    buffers.give(large);
    assert!(buffers.take(7_000_000).is_some());
}

#[test]
fn cached_buffers_are_reclaimed_for_another_size() {
    let pool = Pool::new(POOL_CLASS_BYTES[1]);
    let mut buffers = pool.buffers();
    let small: Vec<Buffer> = (0..4).map(|_| buffers.take(1).expect("within the budget")).collect();
    drop(small);
    assert_eq!(pool.used(), 0);
    assert!(buffers.take(POOL_CLASS_BYTES[1]).is_some());
    assert!(pool.allocated() <= pool.budget());
}

#[test]
fn a_buffer_is_filled_from_the_front() {
    let pool = Pool::new(POOL_CLASS_BYTES[0]);
    let mut buffers = pool.buffers();
    let mut buffer = buffers.take(10).expect("within the budget");
    assert_eq!(buffer.fill(b"hello raftkv"), 12);
    buffer.consume(6);
    assert_eq!(&*buffer, b"raftkv");
    let rest = buffer.capacity() - 6;
    assert_eq!((buffer.spare_mut().len(), buffer.fill(&vec![1; rest + 1])), (rest, rest));
    std::thread::spawn(move || drop(buffer)).join().expect("no panic");
    assert_eq!(pool.used(), 0);
}

#[test]
#[should_panic(expected = "more was written than the buffer holds")]
fn more_than_a_buffer_holds_is_refused() {
    let pool = Pool::new(POOL_CLASS_BYTES[0]);
    let mut buffer = pool.buffers().take(1).expect("within the budget");
    buffer.advance(POOL_CLASS_BYTES[0] + 1);
}

#[test]
fn a_buffer_goes_back_to_its_own_pool() {
    let (pool, other) = (Pool::new(POOL_CLASS_BYTES[0]), Pool::new(POOL_CLASS_BYTES[0]));
    let buffer = pool.buffers().take(1).expect("within the budget");
    other.buffers().give(buffer);
    assert_eq!((pool.used(), other.allocated()), (0, 0));
}

#[test]
fn a_thread_that_waits_keeps_nothing_from_the_others() {
    let pool = Pool::new(4 * POOL_CLASS_BYTES[0]);
    let (mut one, mut other) = (pool.buffers(), pool.buffers());
    let taken: Vec<Buffer> = (0..4).map(|_| one.take(1).expect("within the budget")).collect();
    taken.into_iter().for_each(|buffer| one.give(buffer));
    let seen: Vec<Buffer> = std::iter::from_fn(|| other.take(1)).collect();
    assert_eq!(seen.len(), 1, "a busy thread keeps three of a size");
    drop(seen);
    one.rest();
    let taken: Vec<Buffer> = (0..4).map(|_| other.take(1).expect("given back")).collect();
    assert_eq!(pool.used(), pool.budget());
    taken.into_iter().for_each(|buffer| other.give(buffer));
    other.settle();
    assert_eq!(pool.allocated(), pool.budget(), "it was used");
    other.settle();
    assert_eq!((pool.used(), pool.allocated()), (0, 0), "and then it was not");
}

/// Uses up the budget with each buffer size in turn. Idle memory must be unmapped when the size changes, and completely at the end.
#[test]
fn mapped_memory_follows_allocated_memory() {
    let pool = Pool::new(64 << 20);
    let mut buffers = pool.buffers();
    let most = pool.budget() * 8 / 7 + SPAN_BYTES; // seven of the third size fill a span, with an eighth left over
    for class in [3, 0, 1, 3, 2, 0, 3] {
        let held: Vec<Buffer> = std::iter::from_fn(|| buffers.take(POOL_CLASS_BYTES[class])).collect();
        assert!((pool.allocated()..=most).contains(&pool.mapped()), "class {class}: {} mapped", pool.mapped());
        drop(held);
    }
    buffers.settle();
    buffers.settle();
    assert_eq!((pool.allocated(), pool.mapped()), (0, 0));
}

/// Buffers of mixed sizes are allocated and freed in any order while the budget is used up. At most 1.5 times the budget is mapped.
#[test]
fn mixed_sizes_scatter_within_bounds() {
    let pool = Pool::new(64 << 20);
    let mut buffers = pool.buffers();
    let (mut held, mut random, mut most) = (Vec::new(), SplitMix64::new(7), 0);
    for _ in 0..testkit::amount(25_000, 100_000) {
        let class = [0, 0, 0, 0, 1, 1, 2, 3][random.below(8) as usize];
        match buffers.take(POOL_CLASS_BYTES[class]) {
            Some(buffer) => held.push(buffer),
            None => {
                (0..8.min(held.len())).for_each(|_| drop(held.swap_remove(random.below(held.len() as u64) as usize)))
            }
        }
        most = most.max(pool.mapped());
    }
    assert!(most <= pool.budget() * 3 / 2, "{most} mapped for {}", pool.budget());
}

#[test]
fn buffers_outlive_their_pool_and_its_handles() {
    let pool = Pool::new(1 << 20);
    let mut buffers = pool.buffers();
    let mut written = buffers.take(10).expect("within the budget");
    written.fill(b"still here");
    let kept = buffers.take(10).expect("within the budget");
    buffers.give(kept);
    drop((pool, buffers));
    assert_eq!(std::thread::spawn(move || written.to_vec()).join().expect("no panic"), b"still here");
}

#[derive(Clone, Debug)]
enum Step {
    Take { thread: usize, bytes: usize },
    Give { thread: usize },
    Drop,
    Rest { thread: usize },
    Trim { thread: usize },
}

fn step() -> impl Strategy<Value = Step> {
    let bytes = prop_oneof![4 => 1..16_000usize, 2 => 1..70_000usize, 1 => 1..1_200_000usize];
    prop_oneof![
        6 => (0..2usize, bytes).prop_map(|(thread, bytes)| Step::Take { thread, bytes }),
        3 => (0..2usize).prop_map(|thread| Step::Give { thread }),
        3 => Just(Step::Drop),
        1 => (0..2usize).prop_map(|thread| Step::Rest { thread }),
        1 => (0..2usize).prop_map(|thread| Step::Trim { thread }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(testkit::amount(24, 256)))]

    /// For any sequence of allocations and frees, contents are preserved, the budget holds and nothing leaks.
    #[test]
    fn buffers_keep_their_contents_and_the_budget_holds(steps in prop::collection::vec(step(), 1..200)) {
        check_steps(steps)?;
    }
}

#[test]
fn two_threads_take_the_largest_buffer_in_turn() {
    let steps = (0..2).flat_map(|thread| [Step::Take { thread, bytes: 262_145 }, Step::Give { thread }]);
    check_steps(steps.collect()).expect("the budget holds");
}

fn check_steps(steps: Vec<Step>) -> Result<(), TestCaseError> {
    let pool = Pool::new(4 << 20);
    let mut threads = [pool.buffers(), pool.buffers()];
    let mut written: VecDeque<(Buffer, u8)> = VecDeque::new();
    for (mark, step) in steps.into_iter().enumerate() {
        let mark = mark as u8;
        match step {
            Step::Take { thread, bytes } => match threads[thread].take(bytes) {
                Some(mut buffer) => {
                    prop_assert!(buffer.capacity() >= bytes && buffer.is_empty());
                    prop_assert_eq!(buffer.fill(&vec![mark; bytes]), bytes);
                    written.push_back((buffer, mark));
                }
                None => {
                    let largest = POOL_CLASS_BYTES[3];
                    prop_assert!(bytes > largest || pool.used() + largest > pool.budget());
                }
            },
            Step::Give { thread } => {
                if let Some((buffer, mark)) = written.pop_back() {
                    prop_assert!(buffer.iter().all(|&byte| byte == mark));
                    threads[thread].give(buffer);
                }
            }
            Step::Drop => {
                if let Some((buffer, mark)) = written.pop_front() {
                    prop_assert!(buffer.iter().all(|&byte| byte == mark));
                }
            }
            Step::Rest { thread } => threads[thread].rest(),
            Step::Trim { thread } => threads[thread].trim(),
        }
        let used: usize = written.iter().map(|(buffer, _)| buffer.capacity()).sum();
        let kept = 2 * 3 * POOL_CLASS_BYTES[..2].iter().sum::<usize>();
        prop_assert!((used..=used + kept).contains(&pool.used()));
        prop_assert!((pool.used()..=pool.budget()).contains(&pool.allocated()));
    }
    drop(written);
    threads.iter_mut().for_each(Buffers::trim);
    prop_assert_eq!((pool.used(), pool.allocated()), (0, 0));
    Ok(())
}

/// Buffers are taken on one thread and dropped on others.
#[test]
fn buffers_go_round_between_threads() {
    let pool = Pool::new(64 * POOL_CLASS_BYTES[0]);
    let mut buffers = pool.buffers();
    let rounds = 20_000u32;
    let channels: Vec<_> = (0..2).map(|_| std::sync::mpsc::sync_channel::<Buffer>(8)).collect();
    let (to, others): (Vec<_>, Vec<_>) = channels.into_iter().unzip();
    let read = |from: std::sync::mpsc::Receiver<Buffer>| {
        std::thread::spawn(move || from.iter().map(|buffer| u64::from(buffer[0]) + u64::from(buffer[3])).sum::<u64>())
    };
    let readers: Vec<_> = others.into_iter().map(read).collect();
    for round in 0..rounds {
        let mut buffer = buffers.take(100).expect("at most 18 are out");
        buffer.fill(&round.to_le_bytes());
        to[round as usize % 2].send(buffer).expect("it listens");
    }
    drop(to);
    let expected: u64 =
        (0..rounds).map(|round| u64::from(round.to_le_bytes()[0]) + u64::from(round.to_le_bytes()[3])).sum();
    assert_eq!(readers.into_iter().map(|reader| reader.join().expect("no panic")).sum::<u64>(), expected);
    assert_eq!(pool.used(), 0);
}
